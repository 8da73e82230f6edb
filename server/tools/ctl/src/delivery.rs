//! Delivers the lines of a [`Source`] to stdout or to a command, and commits the position of a
//! named reader. `holdfast log read` and `holdfast tail` share it.
//!
//! Invariant: a committed position never passes a line that its receiver has not received. A line
//! on stdout is received once the next program has read it from the pipe. A line for a command is
//! received once the command has exited with 0.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::pin::pin;
use std::time::Duration;

use protocol::ErrorCode;
use rustix::process::Signal;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};

use self::destination::Destination;
use crate::exec::child::{self, ChildExit, exit_by_signal};
use crate::outcome::{Exit, Failure};
use crate::output::{Escaping, notice, reader_gone};
use crate::printer::Printer;
use crate::signals::{Signals, exit_of};
use crate::timing::{CURSOR_INTERVAL, LOCAL_POLL_INTERVAL};

mod destination;

/// How long a stopping command waits for the next program to read more, and for its last commit.
const STALL_MAX: Duration = Duration::from_secs(5);

/// The part of a command's help that describes its delivery.
pub(crate) const HELP: &str = "\
With --as, delivery is at least once. The stored position advances once per second and on exit, and \
only past lines that the next program has read from the pipe. The command therefore exits only \
when the pipe is empty or closed. After SIGINT, SIGTERM or SIGHUP, it stops waiting when nothing is \
read for 5 s or a second signal arrives, and the next run repeats the unread lines.

Most programs read ahead of their work, so run a worker as COMMAND. COMMAND then runs once for each \
line, or for up to --batch lines, which it receives on stdin. The position advances only when \
COMMAND exits with 0. Any other exit code ends the read with that code, and the next run repeats \
the batch. SIGINT, SIGTERM and SIGHUP are forwarded to COMMAND, and its batch is repeated too.";

/// The arguments that choose the receiver of the lines.
#[derive(Debug, clap::Args)]
pub(crate) struct DeliveryArgs {
    /// Pass up to N lines to each run of COMMAND [default: 1]
    #[arg(long, value_name = "N", requires = "command")]
    batch: Option<NonZeroUsize>,
    /// The command to run for each batch of lines, and its arguments
    #[arg(value_name = "COMMAND", last = true)]
    command: Vec<OsString>,
}

/// A sequence of lines, with a position that the cluster stores if the reader has a name.
pub(crate) trait Source {
    /// What identifies a line in an error message, such as `revision`.
    const UNIT: &str;

    /// Returns the stored position, or `None` if the reader has no name.
    fn committed(&self) -> Option<u64>;

    /// Waits for the next lines. Must be cancel safe.
    async fn next(&mut self) -> Result<Page, Failure>;

    /// Stores a position of an earlier page. After a cancelled call, only this method is called.
    async fn commit(&mut self, position: u64) -> Result<(), Failure>;
}

/// Consecutive lines of a [`Source`].
pub(crate) struct Page {
    text: Vec<u8>,
    lines: Vec<Line>,
    /// The position to commit after all lines, of which there may be none.
    resume: u64,
    is_last: bool,
}

struct Line {
    /// The line's position or revision.
    id: u64,
    /// The offset of the line's end in the page's text.
    end: usize,
    /// The position to commit after this line.
    resume: u64,
}

/// The reason why a delivery ends before its source does.
enum Stop {
    Signal(Signal),
    /// The next program has closed stdout.
    Closed,
    Failed(Failure),
}

/// The state of a running delivery.
struct Delivery<S> {
    source: S,
    signals: Signals,
    /// The number of lines that `--limit` still allows.
    left: usize,
}

/// Tracks how far the next program has read stdout.
struct Progress {
    printer: Printer,
    destination: Destination,
    /// The position after the lines that have been read, or `None` if the reader has no name.
    received: Option<u64>,
    /// The total number of bytes that were passed to the printer.
    submitted: u64,
    /// The lines that may be unread, as the offset of their end in the output and the position to
    /// commit after them.
    unread: VecDeque<(u64, u64)>,
    commit_timer: Interval,
}

impl DeliveryArgs {
    /// Returns the escaping that suits the receiver.
    pub(crate) fn escaping(&self) -> Escaping {
        if self.command.is_empty() { Escaping::for_stdout() } else { Escaping::Pipe }
    }

    /// Delivers the lines of `source`, at most `limit` of them.
    pub(crate) async fn run(
        &self,
        source: impl Source,
        limit: Option<u64>,
    ) -> Result<Exit, Failure> {
        let left = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        let mut delivery = Delivery { source, signals: Signals::catch()?, left };
        if self.command.is_empty() {
            delivery.print().await
        } else {
            delivery.execute(&self.command, self.batch.map_or(1, NonZeroUsize::get)).await
        }
    }
}

impl Page {
    /// Creates a page without lines. `resume` is the position to commit after all its lines.
    pub(crate) fn new(resume: u64, is_last: bool) -> Page {
        Page { text: Vec::new(), lines: Vec::new(), resume, is_last }
    }

    /// Adds the line that `write` produces, after which the position `resume` may be committed.
    pub(crate) fn push(&mut self, id: u64, resume: u64, write: impl FnOnce(&mut Vec<u8>)) {
        write(&mut self.text);
        self.text.push(b'\n');
        self.lines.push(Line { id, end: self.text.len(), resume });
    }

    /// Keeps at most `left` lines, and subtracts them from `left`.
    fn limit(&mut self, left: &mut usize) {
        if self.lines.len() > *left {
            self.lines.truncate(*left);
            let last = self.lines.last().expect("no page is read once the limit is reached");
            self.text.truncate(last.end);
            self.resume = last.resume;
        }
        *left -= self.lines.len();
        self.is_last |= *left == 0;
    }
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

impl<S: Source> Delivery<S> {
    async fn print(&mut self) -> Result<Exit, Failure> {
        let mut progress = Progress::new(self.source.committed());
        let printed = tokio::select! {
            biased;
            () = reader_gone() => Err(Stop::Closed),
            printed = self.print_pages(&mut progress) => printed,
        };
        progress.printer.stop();
        let (result, waits) = match printed {
            Ok(()) => return Ok(Exit::Done),
            Err(Stop::Closed) => (Ok(Exit::Done), false),
            Err(Stop::Signal(signal)) => (Ok(exit_of(signal.as_raw())), true),
            // A successor owns the position.
            Err(Stop::Failed(failure)) if failure.code == Some(ErrorCode::Fenced) => {
                return Err(failure);
            }
            Err(Stop::Failed(failure)) => (Err(failure), true),
        };
        if waits {
            tokio::select! {
                biased;
                () = reader_gone() => {}
                () = self.drain_after_stop(&progress) => {}
            }
        }
        if !waits {
            // The printer counts a write only after the next program may have read it.
            progress.printer.finish(Vec::new()).await;
        }
        let committed = match progress.position() {
            Ok(Some(position)) => self.commit_after_stop(position).await,
            other => other.map(drop),
        };
        result.and_then(|exit| committed.map(|()| exit))
    }

    async fn print_pages(&mut self, progress: &mut Progress) -> Result<(), Stop> {
        loop {
            let committed = self.source.committed();
            let mut page = tokio::select! {
                biased;
                signal = self.signals.next() => return Err(Stop::Signal(signal)),
                () = progress.commit_due(committed) => {
                    self.commit_received(progress).await?;
                    continue;
                }
                page = self.source.next() => page?,
            };
            page.limit(&mut self.left);
            let is_last = page.is_last;
            let written = progress.write(page);
            if !self.during(written, progress).await?? {
                return Err(Stop::Closed);
            }
            if is_last {
                break;
            }
        }
        if progress.received.is_some() {
            self.during(drained(progress.destination), progress).await?;
        }
        self.commit_received(progress).await
    }

    /// Awaits `awaited`. Meanwhile, handles signals and commits the position.
    async fn during<T>(
        &mut self,
        awaited: impl Future<Output = T>,
        progress: &mut Progress,
    ) -> Result<T, Stop> {
        let mut awaited = pin!(awaited);
        loop {
            tokio::select! {
                biased;
                signal = self.signals.next() => return Err(Stop::Signal(signal)),
                outcome = &mut awaited => return Ok(outcome),
                () = progress.commit_due(self.source.committed()) => {}
            }
            self.commit_received(progress).await?;
        }
    }

    async fn commit_received(&mut self, progress: &mut Progress) -> Result<(), Stop> {
        if let Some(position) = progress.position()? {
            self.commit(position).await?;
        }
        // After a slow commit, the next one would be due at once, and would starve the output.
        progress.commit_timer.reset();
        Ok(())
    }

    /// Lets the printer finish its line, and the next program empty the pipe, so that the next run
    /// repeats nothing. Gives up when a signal arrives or that program stalls.
    async fn drain_after_stop(&mut self, progress: &Progress) {
        let has_name = progress.received.is_some();
        if !has_name {
            return progress.printer.finish(Vec::new()).await;
        }
        if progress.destination.unread_bytes().is_some_and(|unread| unread > 0) {
            notice(
                "waiting for the reader to empty the pipe; send another signal to exit immediately",
            );
        }
        let mut emptied = pin!(async {
            // The command already has a reason to stop, which matters more than a failed write.
            progress.printer.write(Vec::new()).await.ok();
            drained(progress.destination).await;
        });
        loop {
            let read = progress.bytes_read();
            tokio::select! {
                biased;
                () = &mut emptied => return,
                _ = self.signals.next() => break,
                () = sleep(STALL_MAX) => if progress.bytes_read() <= read { break },
            }
        }
        notice("warning: not all output was read; the next run with this name repeats the rest");
    }

    async fn execute(&mut self, command: &[OsString], lines_max: usize) -> Result<Exit, Failure> {
        let mut received = None;
        match self.execute_pages(command, lines_max, &mut received).await {
            Ok(()) | Err(Stop::Closed) => Ok(Exit::Done),
            Err(Stop::Failed(failure)) => Err(failure),
            Err(Stop::Signal(signal)) => {
                if let Some(position) = received {
                    self.commit_after_stop(position).await?;
                }
                exit_by_signal(signal)
            }
        }
    }

    /// Keeps `received` at the position after the last successful run.
    async fn execute_pages(
        &mut self,
        command: &[OsString],
        lines_max: usize,
        received: &mut Option<u64>,
    ) -> Result<(), Stop> {
        loop {
            let mut page = unless_signaled(&mut self.signals, self.source.next()).await??;
            page.limit(&mut self.left);
            let mut start = 0;
            for batch in page.lines.chunks(lines_max) {
                let (first, last) = (&batch[0], &batch[batch.len() - 1]);
                let input = &page.text[start..last.end];
                match child::run(command, &[], input, &mut self.signals).await? {
                    ChildExit::Signaled(signal) => return Err(Stop::Signal(signal)),
                    ChildExit::Exited(exit) if exit.code() == 0 => {}
                    ChildExit::Exited(exit) => return Err(self.failed(exit, first, last).into()),
                }
                start = last.end;
                let position = if start == page.text.len() { page.resume } else { last.resume };
                self.commit(*received.insert(position)).await?;
            }
            self.commit(*received.insert(page.resume)).await?;
            if page.is_last {
                return Ok(());
            }
        }
    }

    fn failed(&self, exit: Exit, first: &Line, last: &Line) -> Failure {
        let (unit, first, last) = (S::UNIT, first.id, last.id);
        let batch = if first == last {
            format!("{unit} {first}")
        } else {
            format!("{unit}s {first} to {last}")
        };
        let message = format!("the command exited with code {} for {batch}", exit.code());
        Failure::new(exit, message).hint(if self.source.committed().is_some() {
            format!("the next run with this name starts at {unit} {first}")
        } else {
            format!("`--from {first}` repeats the failed batch")
        })
    }

    async fn commit(&mut self, position: u64) -> Result<(), Stop> {
        if self.source.committed().is_some_and(|committed| committed != position) {
            unless_signaled(&mut self.signals, self.source.commit(position)).await??;
        }
        Ok(())
    }

    /// Like [`Delivery::commit`], but does not wait through an outage.
    async fn commit_after_stop(&mut self, position: u64) -> Result<(), Failure> {
        match timeout(STALL_MAX, self.commit(position)).await {
            Ok(Ok(())) => {}
            Ok(Err(Stop::Failed(failure))) => return Err(failure),
            Ok(Err(Stop::Signal(_) | Stop::Closed)) | Err(_) => {
                notice("warning: the next run with this name may repeat the last lines");
            }
        }
        Ok(())
    }
}

impl Progress {
    fn new(committed: Option<u64>) -> Progress {
        let destination = Destination::of_stdout();
        let printer = if destination.is_buffered() && committed.is_some() {
            Printer::in_atomic_writes()
        } else {
            Printer::stdout()
        };
        let mut commit_timer = interval(CURSOR_INTERVAL);
        commit_timer.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let unread = VecDeque::new();
        Progress { printer, destination, received: committed, submitted: 0, unread, commit_timer }
    }

    /// Starts to write a page. The result is `false` if the next program has closed stdout.
    fn write(&mut self, page: Page) -> impl Future<Output = Result<bool, Failure>> + use<> {
        if self.received.is_some() {
            self.advance();
            let start = self.submitted;
            self.unread.extend(page.lines.iter().map(|it| (start + it.end as u64, it.resume)));
            self.submitted += page.text.len() as u64;
            self.unread.push_back((self.submitted, page.resume));
        }
        self.printer.write(page.text)
    }

    /// Waits until a periodic commit would change the position.
    async fn commit_due(&mut self, committed: Option<u64>) {
        loop {
            self.commit_timer.tick().await;
            self.advance();
            if self.received != committed {
                return;
            }
        }
    }

    /// Returns the position that may be committed, if the reader has a name.
    fn position(&mut self) -> Result<Option<u64>, Failure> {
        if self.received.is_some() {
            self.advance();
            self.destination.sync()?;
        }
        Ok(self.received)
    }

    fn advance(&mut self) {
        let read = self.bytes_read();
        while let Some((_, position)) = self.unread.pop_front_if(|(end, _)| *end <= read) {
            self.received = Some(position);
        }
    }

    /// Returns a lower bound of the bytes that the next program has read.
    fn bytes_read(&self) -> u64 {
        // In this order, a concurrent write can only lower the result.
        let written = self.printer.written();
        self.destination.unread_bytes().map_or(0, |unread| written.saturating_sub(unread))
    }
}

async fn drained(destination: Destination) {
    while destination.unread_bytes().is_some_and(|unread| unread > 0) {
        sleep(LOCAL_POLL_INTERVAL).await;
    }
}

async fn unless_signaled<T>(
    signals: &mut Signals,
    awaited: impl Future<Output = T>,
) -> Result<T, Stop> {
    tokio::select! {
        biased;
        signal = signals.next() => Err(Stop::Signal(signal)),
        outcome = awaited => Ok(outcome),
    }
}
