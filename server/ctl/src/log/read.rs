//! `holdfast log read`: prints the messages of a log, optionally as a consumer.

use std::io::Write;
use std::pin::pin;

use bytes::Bytes;
use client::{Error, Log, LogReader, Message};
use protocol::{CursorKind, ErrorCode, LogAction, LogStart};
use serde_json::Map;
use support::clock::Clock;
use support::json::insert_bytes;
use tokio::time::timeout;

use super::target::{LogArgs, name_arg, start_arg};
use crate::date::parse_time;
use crate::events::wait_if_unavailable;
use crate::outcome::{Exit, Failure};
use crate::output::{Escaping, Format, json_text, notice, reader_gone};
use crate::printer::Printer;
use crate::signals::{Signals, exit_of};
use crate::timing::CLEANUP_TIMEOUT;

/// The limits of one write to stdout, after which a consumer commits its position.
const BATCH_MESSAGES_MAX: usize = 10_000;
const BATCH_BYTES_MAX: usize = 1 << 20;

const LONG_ABOUT: &str = "\
Prints the messages of a log in order, one per line: the position, a tab and the value. Values are \
escaped only on a terminal, so use `-o json` for messages that contain newlines.

Without --follow, the command stops after the last message that the log had at the start, and the \
exit code is 3 if the log does not exist. With --follow, it waits for new messages, also through \
an outage.

If unread messages were trimmed, or their log was deleted or restored, the command fails with \
`messages_missed` (exit code 1). --skip-missed prints a warning instead.

With --as, the cluster stores the consumer's position after the messages were written to stdout, \
and the next read with that name continues there. Delivery is at least once: after a crash, the \
last messages may be repeated. --from and --since move the consumer first. A second command with \
the same name makes the first one fail with `fenced` (exit code 4).";

const AFTER_HELP: &str = "\
Examples:
  holdfast log read orders                          print all retained messages
  holdfast log read orders --from end --follow      print only new messages
  holdfast log read orders --since '15m ago' -o json
  holdfast log read orders --as billing --limit 10  take the consumer's next ten messages";

/// Print the messages of a log
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(super) struct Args {
    /// Start at this position, or at the `beginning` or `end` [default: the consumer's position, or
    /// the beginning]
    #[arg(long, value_name = "POSITION", value_parser = start_arg)]
    from: Option<LogStart>,
    /// Start at this time, such as 2026-03-14T09:26:53Z or '15m ago'
    #[arg(long, value_name = "TIME", value_parser = time_arg, conflicts_with = "from")]
    since: Option<u64>,
    /// Wait for new messages
    #[arg(short, long)]
    follow: bool,
    /// Store the position in the cluster under this consumer name, and resume from it
    #[arg(long = "as", value_name = "CONSUMER", value_parser = name_arg)]
    consumer: Option<String>,
    /// Continue at the oldest retained message if messages were missed
    #[arg(long)]
    skip_missed: bool,
    /// Exit after N messages
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    target: LogArgs,
}

pub(super) async fn run(args: &Args) -> Result<Exit, Failure> {
    let mut reading = Reading::open(args).await?;
    let (mut signals, mut stdout_closed) = (Signals::catch()?, pin!(reader_gone()));
    loop {
        let messages = tokio::select! {
            biased;
            signal = signals.next() => return Ok(exit_of(signal.as_raw())),
            () = &mut stdout_closed => return Ok(Exit::Done),
            messages = reading.next() => messages?,
        };
        let mut deliver = pin!(reading.deliver(&messages));
        let signal = tokio::select! {
            biased;
            continues = &mut deliver => if continues? { continue } else { return Ok(Exit::Done) },
            signal = signals.next() => signal,
        };
        let delivered = timeout(CLEANUP_TIMEOUT, deliver).await;
        if args.consumer.is_some() && !delivered.is_ok_and(|result| result.is_ok()) {
            notice("warning: the next read with this name may repeat the last messages");
        }
        return Ok(exit_of(signal.as_raw()));
    }
}

/// The state of a running read.
struct Reading<'a> {
    args: &'a Args,
    reader: LogReader,
    cursor: Option<Cursor>,
    printer: Printer,
    /// The highest position to print.
    last: u64,
    /// The number of messages that `--limit` still allows.
    left: usize,
}

/// The stored position of a consumer.
///
/// [`client::Consumer`] commits all messages that it has delivered, and ends after a failed commit.
/// This command stops within a batch, and repeats a commit until an outage is over.
struct Cursor {
    log: Log,
    name: Bytes,
    epoch: u64,
    sequence: u64,
    position: u64,
}

impl Reading<'_> {
    async fn open(args: &Args) -> Result<Reading<'_>, Failure> {
        let log = args.target.log()?;
        let status = log.status().await?;
        let last = if args.follow {
            if status.is_none() {
                notice(&format!("log `{}` does not exist yet; waiting", args.target.name));
            }
            u64::MAX
        } else {
            status.ok_or_else(|| args.target.not_found())?.last
        };
        let mut start = args.since.map(LogStart::Time).or(args.from);
        let mut cursor = None;
        if let Some(name) = &args.consumer {
            if let Some(start) = start {
                log.move_consumer(name, start).await?;
            }
            let opened = Cursor::open(log.clone(), name.clone().into()).await?;
            start = Some(LogStart::Position(opened.position));
            cursor = Some(opened);
        }
        let mut reader = log.reader(start.unwrap_or(LogStart::Beginning));
        reader.set_limits(BATCH_MESSAGES_MAX, BATCH_BYTES_MAX);
        let left = args.limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
        Ok(Reading { args, reader, cursor, printer: Printer::stdout(), last, left })
    }

    /// Returns the next messages. Without `--follow`, returns none at the end of the log.
    async fn next(&mut self) -> Result<Vec<Message>, Failure> {
        let mut retries = Retries::new(self.args);
        loop {
            let next = if self.args.follow {
                self.reader.next().await
            } else {
                self.reader.try_next().await
            };
            match next {
                Ok(messages) => return Ok(messages),
                Err(error)
                    if error.code() == ErrorCode::MessagesMissed && self.args.skip_missed =>
                {
                    // The consumer of a log that was deleted or restored is fenced.
                    if let Some(cursor) = &mut self.cursor {
                        while let Err(error) = cursor.advance(cursor.position).await {
                            retries.after(error).await?;
                        }
                    }
                    notice(&format!("warning: {error}; continuing at the oldest retained message"));
                    self.reader.skip_missed();
                }
                Err(error) => retries.after(error).await?,
            }
        }
    }

    /// Prints the messages up to the limits, and then commits exactly the printed ones. Returns
    /// whether the read continues.
    async fn deliver(&mut self, messages: &[Message]) -> Result<bool, Failure> {
        let count = messages.partition_point(|it| it.position <= self.last).min(self.left);
        let (printed, rest) = messages.split_at(count);
        if !self.printer.write(render(printed, self.args.target.output.format)).await? {
            return Ok(false);
        }
        self.left -= count;
        if let Some(cursor) = &mut self.cursor {
            let position = rest.first().map_or(self.reader.position(), |next| next.position);
            let mut retries = Retries::new(self.args);
            while position > cursor.position
                && let Err(error) = cursor.advance(position).await
            {
                retries.after(error).await?;
            }
        }
        Ok(self.left > 0 && messages.last().is_some_and(|it| it.position < self.last))
    }
}

impl Cursor {
    async fn open(log: Log, name: Bytes) -> Result<Cursor, Error> {
        let open = LogAction::Open { kind: CursorKind::Consumer, name: name.clone() };
        let (epoch, position) = log.write(vec![open]).await?;
        Ok(Cursor { log, name, epoch, sequence: 0, position })
    }

    /// Stores the position. After a failure, it may be called again with the same position.
    async fn advance(&mut self, progress: u64) -> Result<(), Error> {
        let (kind, name) = (CursorKind::Consumer, self.name.clone());
        let (epoch, sequence) = (self.epoch, self.sequence);
        self.log.write(vec![LogAction::Advance { kind, name, epoch, sequence, progress }]).await?;
        (self.sequence, self.position) = (sequence + 1, progress);
        Ok(())
    }
}

/// Decides whether a failed request is repeated, which only `--follow` does.
struct Retries {
    follows: bool,
    is_logged_out: bool,
}

impl Retries {
    fn new(args: &Args) -> Retries {
        Retries { follows: args.follow, is_logged_out: false }
    }

    /// Waits until the request may be repeated, or fails.
    async fn after(&mut self, error: Error) -> Result<(), Failure> {
        let failure = Failure::from(error).hint_if(
            ErrorCode::FutureRevision,
            "the position may belong to another cluster; `holdfast log list` shows the last one",
        );
        if !self.follows {
            return Err(failure);
        }
        // The next connection reads the password or token file again, which may have changed.
        if failure.code == Some(ErrorCode::Unauthenticated) && !self.is_logged_out {
            self.is_logged_out = true;
            return Ok(());
        }
        wait_if_unavailable(failure).await
    }
}

fn render(messages: &[Message], format: Format) -> Vec<u8> {
    let (escaping, mut output) = (Escaping::for_stdout(), Vec::new());
    for message in messages {
        match format {
            Format::Plain => {
                write!(output, "{}\t", message.position).expect("writing to memory succeeds");
                output.extend_from_slice(&escaping.field(&message.value));
            }
            Format::Json => {
                let mut fields = Map::new();
                fields.insert("position".to_owned(), message.position.into());
                fields.insert("time_ms".to_owned(), message.time_ms.into());
                insert_bytes(&mut fields, "value", &message.value);
                output.extend_from_slice(json_text(&fields.into()).as_bytes());
            }
        }
        output.push(b'\n');
    }
    output
}

fn time_arg(text: &str) -> Result<u64, String> {
    parse_time(text, Clock::start().wall_ms())
}
