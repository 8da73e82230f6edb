//! `holdfast tail`: streams the change feed of the whole cluster, for change data capture.

use std::collections::VecDeque;
use std::ffi::OsString;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use client::{Client, Event, Watch};
use protocol::KeyRange;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use serde_json::{Map, Value, json};
use support::json::Values;
use support::json::insert_bytes;
use tokio::task::yield_now;
use tokio::time::{Interval, interval, sleep, timeout};

use crate::connect::{ConnectArgs, block_on, bytes_of, escaped, revision_arg, word_parser};
use crate::events::{RetryingWatch, change};
use crate::leases::LeaseCache;
use crate::outcome::{Exit, Failure};
use crate::output::{Output, OutputArgs, json_text, notice, reader_gone, unread_bytes};
use crate::signals::{Signals, exit_of};
use crate::timing::{CURSOR_INTERVAL, LOCAL_POLL_INTERVAL};

/// How long `tail --as` waits for a stalled consumer after a signal or an error. If the consumer
/// reads nothing from the stdout pipe for this long, `tail` exits.
const READER_STALL_MAX: Duration = Duration::from_secs(5);

/// `PIPE_BUF`: a writable pipe accepts this many bytes without blocking.
const CHUNK_BYTES: usize = 4096;

/// Longest single wait for stdout to become writable. Between waits, `tail` handles signals and
/// saves its position in the change feed.
const WRITABLE_WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 50_000_000 };

const LONG_ABOUT: &str = "\
Streams the change feed of the whole cluster, for change data capture (CDC). Prints one JSON \
line per revision, in revision order, and then waits for new changes:

  {\"revision\":7,\"time_ms\":1766280000000,\"changes\":[{\"key\":\"city\",\"change\":\"created\",\"value\":\"Berlin\",…}]}

All changes of one transaction are on one line, in execution order. If authentication is \
enabled, \"user\" is the user who made the change. A user who has since been removed appears as \
# followed by a numeric ID. A key with an etcd lease has \"lease\", the ID in hexadecimal, and \
\"lease_ttl_s\".

With --as NAME, the cluster stores the position of that reader once per second and on exit. The \
next `tail` with the same name resumes there, from any machine. Delivery is at least once: after \
a crash, the last second of output may be repeated. An unknown name, for example after a \
restore, starts at the next revision unless --from is given, and a note is printed to stderr.

The saved position advances only past lines that the consumer has read from the pipe. Before it \
exits, `tail` therefore waits until the pipe is empty or closed, also after SIGINT, SIGTERM or SIGHUP. If the \
consumer then reads nothing for 5 s, or a second signal arrives, `tail` exits with a warning and \
the next `tail` repeats the unread lines.

The cluster retains changes that a named reader has not consumed for longer than other history: \
until the unread changes outnumber the keys.";

const AFTER_HELP: &str = "\
Examples:
  holdfast tail                        stream new changes
  holdfast tail --from 1               start at revision 1, unless it was compacted
  holdfast tail --from 7 --no-wait     print revision 7 up to the current one, then exit
  holdfast tail --as search-index      resume at this reader's saved position
  holdfast tail --readers              list the readers and their positions
  holdfast tail --forget search-index  remove the reader and stop retaining changes for it";

/// Stream the change feed as JSON lines
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
#[command(mut_arg("format", |format| format.help("Output format; both print JSON lines")))]
pub struct Args {
    /// Start at this revision [default: the reader's saved position, or the next revision]
    #[arg(long, value_name = "REV", value_parser = revision_arg)]
    from: Option<u64>,
    /// Save the position in the cluster under this reader name, and resume from it
    #[arg(long = "as", value_name = "NAME", value_parser = word_parser())]
    reader: Option<OsString>,
    /// Exit after the revision that is current when the command starts
    #[arg(long)]
    no_wait: bool,
    /// Exit after N revisions
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// List the named readers and their positions, then exit
    #[arg(long, conflicts_with_all = ["from", "reader", "no_wait", "limit", "forget"])]
    readers: bool,
    /// Remove a named reader and its position, then exit
    #[arg(long, value_name = "NAME", value_parser = word_parser())]
    #[arg(conflicts_with_all = ["from", "reader", "no_wait", "limit"])]
    forget: Option<OsString>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast tail`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    block_on(async {
        let client = args.connect.cluster()?.client;
        if args.readers {
            return list(&client).await;
        }
        if let Some(reader) = args.forget.clone() {
            return forget(&client, bytes_of(reader)).await;
        }
        Tail::begin(args, client).await?.run().await
    })
}

async fn list(client: &Client) -> Result<Exit, Failure> {
    let mut output = Output::stdout();
    for position in client.readers().await? {
        let mut object = Map::new();
        insert_bytes(&mut object, "reader", &position.name);
        object.insert("revision".to_owned(), Value::from(position.revision));
        output.json(&Value::from(object))?;
    }
    Ok(Exit::Done)
}

async fn forget(client: &Client, reader: Bytes) -> Result<Exit, Failure> {
    if saved_position(client, &reader).await?.is_none() {
        let message = format!("reader `{}` does not exist", escaped(&reader));
        return Err(Failure::new(Exit::NotFound, message));
    }
    client.commit_offset(reader, 0).await?;
    Ok(Exit::Done)
}

async fn saved_position(client: &Client, reader: &Bytes) -> Result<Option<u64>, Failure> {
    let readers = client.readers().await?;
    Ok(readers
        .into_iter()
        .find(|position| position.name == *reader)
        .map(|position| position.revision))
}

/// Fetches the cluster's current revision. Uses a watch request, so that `tail` needs no additional
/// permission.
async fn newest_revision(client: &Client) -> Result<u64, Failure> {
    let now = Watch { wait: false, ..Watch::new(KeyRange::all()) };
    Ok(RetryingWatch::watch(client, now).await?.revision())
}

/// The state of a running `tail`, which copies changes from a watch to stdout.
struct Tail {
    watcher: RetryingWatch,
    leases: LeaseCache,
    output: Output,
    /// The number of revisions that `--limit` still allows.
    left: u64,
    /// The last revision to print. With `--no-wait`, this is the newest revision at the time the
    /// command started. Otherwise it is `u64::MAX`.
    last: u64,
    /// The line that is being written.
    line: Option<Line>,
    position: Position,
}

/// The output for one revision.
struct Line {
    revision: u64,
    bytes: Vec<u8>,
    /// The number of bytes already written to stdout.
    written: usize,
}

/// The background work of `tail`, which runs whenever the command waits. The work is to handle
/// signals, and to save the change feed position in the cluster.
struct PeriodicTasks {
    signals: Signals,
    commit_timer: Interval,
}

/// The reason why `tail` stops before the end of the feed.
enum Stop {
    /// A signal arrived, or the consumer closed stdout.
    Requested(Exit),
    Failed(Failure),
}

impl From<Failure> for Stop {
    fn from(failure: Failure) -> Stop {
        Stop::Failed(failure)
    }
}

/// Tracks how far the process that consumes stdout has read the change feed. With `--as`, this
/// position is saved in the cluster as a revision.
struct Position {
    client: Client,
    /// The reader name from `--as`. Without a name, the position is not saved in the cluster.
    reader: Option<Bytes>,
    revision: u64,
    /// The revision last saved in the cluster as this reader's position.
    committed: u64,
    /// The total number of bytes written to stdout.
    written: u64,
    /// The output that the consumer may not have read yet, as `(end offset in bytes, revision)`.
    /// Once the consumer has read up to an offset, the position advances to that revision.
    unread: VecDeque<(u64, u64)>,
}

impl Tail {
    async fn begin(args: &Args, client: Client) -> Result<Tail, Failure> {
        let reader = args.reader.clone().map(bytes_of);
        let known = match &reader {
            Some(reader) => saved_position(&client, reader).await?,
            None => None,
        };
        let after = args.from.map(|revision| revision - 1).or(known);
        let last = if args.no_wait { newest_revision(&client).await? } else { u64::MAX };
        let watch = Watch {
            after: after.map(Into::into),
            wait: !args.no_wait,
            ..Watch::new(KeyRange::all())
        };
        let watcher = RetryingWatch::watch(&client, watch).await?;
        // A new reader's position starts at the revision where the watch starts.
        let (revision, committed) = (watcher.revision(), known.unwrap_or(0));
        if let (Some(reader), None) = (&reader, after) {
            let (reader, first) = (escaped(reader), revision + 1);
            notice(&format!("reader `{reader}` is new: starting at revision {first}"));
        }
        let position =
            Position { client, reader, revision, committed, written: 0, unread: VecDeque::new() };
        let left = args.limit.unwrap_or(u64::MAX);
        let leases = LeaseCache::new(args.connect.target()?.bulk_client(args.connect.timeout));
        Ok(Tail { watcher, leases, output: Output::stdout(), left, last, line: None, position })
    }

    async fn run(mut self) -> Result<Exit, Failure> {
        let mut tasks =
            PeriodicTasks { signals: Signals::catch()?, commit_timer: interval(CURSOR_INTERVAL) };
        let written = tokio::select! {
            biased;
            () = reader_gone() => Ok(()),
            written = self.write_all(&mut tasks) => written,
        };
        // Decide whether to wait for the consumer to empty the stdout pipe. Wait after a signal or
        // an error, unless the error left a line incomplete. Do not wait if the output has ended
        // normally or the pipe is closed.
        let can_drain = match &written {
            Ok(()) | Err(Stop::Requested(Exit::Done)) => false,
            Err(Stop::Requested(_)) => true,
            Err(Stop::Failed(_)) => self.line.is_none(),
        };
        if can_drain && self.position.reader.is_some() {
            tokio::select! {
                biased;
                () = reader_gone() => {}
                () = self.drain_after_stop(&mut tasks) => {}
            }
        }
        let committed = self.position.commit().await;
        match written {
            Ok(()) => committed.map(|()| Exit::Done),
            Err(Stop::Requested(exit)) => committed.map(|()| exit),
            Err(Stop::Failed(failure)) => Err(failure),
        }
    }

    async fn write_all(&mut self, tasks: &mut PeriodicTasks) -> Result<(), Stop> {
        while self.watcher.revision() < self.last {
            let revisions =
                tasks.during(self.watcher.next_revisions(), &mut self.position).await??;
            tasks.during(self.leases.load(&revisions), &mut self.position).await??;
            if !self.write(&revisions, tasks).await? {
                break;
            }
        }
        self.drain(tasks).await
    }

    /// Writes one line per revision. Returns whether `tail` should continue.
    async fn write(
        &mut self,
        revisions: &[Vec<Event>],
        tasks: &mut PeriodicTasks,
    ) -> Result<bool, Stop> {
        for events in revisions {
            let revision = events.first().map_or(0, |event| event.revision);
            if revision > self.last {
                break;
            }
            tasks.during(yield_now(), &mut self.position).await?;
            let bytes = (line(events, &self.leases) + "\n").into();
            self.line = Some(Line { revision, bytes, written: 0 });
            self.finish_line(tasks).await?;
            self.left -= 1;
            if self.left == 0 {
                return Ok(false);
            }
        }
        self.position.wrote(self.watcher.revision().min(self.last));
        Ok(!revisions.is_empty())
    }

    /// Writes the rest of the current line. Can be called again after a signal.
    async fn finish_line(&mut self, tasks: &mut PeriodicTasks) -> Result<(), Stop> {
        let Some(line) = &mut self.line else { return Ok(()) };
        for chunk in line.bytes[line.written..].chunks(CHUNK_BYTES) {
            while !is_stdout_writable() {
                tasks.during(yield_now(), &mut self.position).await?;
            }
            if !self.output.write(chunk)? {
                return Err(Stop::Requested(Exit::Done));
            }
            line.written += chunk.len();
            self.position.written += chunk.len() as u64;
        }
        self.position.wrote(line.revision);
        self.line = None;
        Ok(())
    }

    /// Finishes the current line, then waits until the consumer has emptied the stdout pipe. Unread
    /// lines would not advance the position that is saved in the cluster. Without `--as`, no
    /// position is saved and the wait is skipped.
    async fn drain(&mut self, tasks: &mut PeriodicTasks) -> Result<(), Stop> {
        self.finish_line(tasks).await?;
        while self.position.reader.is_some() && unread_bytes() > 0 {
            tasks.during(sleep(LOCAL_POLL_INTERVAL), &mut self.position).await?;
        }
        Ok(())
    }

    /// After a signal or an error, waits for the consumer to empty the stdout pipe. Gives up when
    /// another signal arrives or the consumer stalls.
    async fn drain_after_stop(&mut self, tasks: &mut PeriodicTasks) {
        self.line.take_if(|line| line.written == 0);
        if unread_bytes() > 0 {
            notice(
                "waiting for the reader to empty the pipe; send another signal to exit immediately",
            );
        }
        loop {
            let read = self.position.bytes_read();
            match timeout(READER_STALL_MAX, self.drain(tasks)).await {
                Ok(Ok(())) => return,
                Err(_) if self.position.bytes_read() > read => {}
                Ok(Err(_)) | Err(_) => break,
            }
        }
        notice("warning: not all output was read; the next `tail` with this name repeats the rest");
    }
}

impl PeriodicTasks {
    /// Awaits `awaited`. Meanwhile, handles signals and periodically saves the change feed
    /// `position` in the cluster.
    async fn during<T>(
        &mut self,
        awaited: impl Future<Output = T>,
        position: &mut Position,
    ) -> Result<T, Stop> {
        let mut awaited = pin!(awaited);
        loop {
            tokio::select! {
                biased;
                signal = self.signals.next() => return Err(Stop::Requested(exit_of(signal.as_raw()))),
                _ = self.commit_timer.tick() => {}
                outcome = &mut awaited => return Ok(outcome),
            }
            match position.commit().await {
                // Ignore a failure to save the position while the cluster is unavailable. The next
                // timer tick tries again.
                Err(failure) if failure.exit == Exit::Unavailable => {}
                committed => committed?,
            }
            // Restart the timer. If saving the position took longer than the interval, the next
            // tick would be due immediately and would starve `awaited`.
            self.commit_timer.reset();
        }
    }
}

impl Position {
    /// Records that the bytes written so far contain all changes up to `revision`.
    fn wrote(&mut self, revision: u64) {
        self.unread.push_back((self.written, revision));
    }

    /// The number of bytes that the consumer has read from the stdout pipe so far.
    fn bytes_read(&self) -> u64 {
        self.written.saturating_sub(unread_bytes())
    }

    async fn commit(&mut self) -> Result<(), Failure> {
        let arrived = self.bytes_read();
        while let Some((_, revision)) = self.unread.pop_front_if(|(end, _)| *end <= arrived) {
            self.revision = revision;
        }
        if let Some(reader) = &self.reader
            && self.committed != self.revision
        {
            self.client.commit_offset(reader.clone(), self.revision).await?;
            self.committed = self.revision;
        }
        Ok(())
    }
}

/// Waits briefly for stdout to become writable. Also returns `true` on an error, which the
/// following write then reports.
fn is_stdout_writable() -> bool {
    let stdout = rustix::stdio::stdout();
    let ready = poll(&mut [PollFd::new(&stdout, PollFlags::OUT)], Some(&WRITABLE_WAIT));
    ready != Ok(0) && ready != Err(Errno::INTR)
}

fn line(events: &[Event], leases: &LeaseCache) -> String {
    let describe = |event| {
        let mut change = change(event, Values::Shown);
        leases.annotate(event, &mut change);
        change
    };
    let changes: Vec<_> = events.iter().map(describe).collect();
    let (revision, time_ms, user) =
        events.first().map_or((0, 0, ""), |event| (event.revision, event.time_ms, &event.user));
    let mut line = json!({ "revision": revision, "time_ms": time_ms, "changes": changes });
    if !user.is_empty() {
        line["user"] = user.into();
    }
    json_text(&line)
}
