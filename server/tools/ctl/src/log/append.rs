//! `holdfast log append`: appends one message, or each line of stdin or of a followed file.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::future::ready;
use std::io::Write;
use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use client::{AppendOptions, NewMessage, Producer, ProducerOptions, Receipt, Resumption};
use protocol::Certainty;
use serde_json::json;
use support::text::counted;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::follow::{self, FollowArgs};
use super::json;
use super::producing::{MessageArgs, failure_of, value_of};
use super::target::{LogArgs, find_producer, name_arg};
use crate::connect::{block_on, duration_arg, position_arg};
use crate::lines::{self, Limit, Line, Lines};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, notice};
use crate::printer::Printer;
use crate::put::value_or_stdin;
use crate::signals::Signals;
use crate::timing::CLEANUP_TIMEOUT;
use crate::write_session::WriteSession;

/// How many lines may be sent before their positions are printed. It limits the memory while stdout
/// is blocked, and otherwise leaves room for the producer's batches in flight.
const UNPRINTED_MAX: usize = 1 << 17;

/// The maximum number of positions in one write to stdout.
const PRINTED_AT_ONCE: usize = 4_096;

const LONG_ABOUT: &str = "\
Appends a message to a log, and prints its position. The log is created if needed. The command \
retries through a failover, and never appends a message twice. Without VALUE, or if VALUE is `-`, \
the message is read from stdin. --message-key and --header add a key and headers, which \
`holdfast log read -o json` prints.

With --lines, each line of stdin is a message, and its position is printed once it is stored. CRLF \
and a byte order mark are removed, and UTF-16 is converted to UTF-8. The command waits for \
--timeout through an outage, or for 30s without that flag. A failure says which lines are stored, \
and which are in doubt.

With --lines and --as, the cluster keeps the count and a checksum of the producer's messages. After \
a failure, or when the input has grown, run the command again to store each line exactly once: it \
skips the stored lines, and refuses an input that does not start with them. A last line without an \
ending may be incomplete, so it is an error unless --complete is given. A single VALUE is never \
skipped. A second command with the same name makes the first one fail with `fenced` (exit code 4).

With --follow and --as, the command appends each line of FILE exactly once, prints no positions, \
and waits for more lines, also through an outage. A new producer starts at the beginning of FILE. \
The cluster stores the place in the file with each batch, so the next run continues there, even \
after several rotations by renaming or by `copytruncate`. If unread lines may have been deleted, \
compressed or given a name that --rotated does not match, the command fails unless --skip-missed is \
given. A file that replaces FILE is new, and is appended from its beginning.";

const AFTER_HELP: &str = "\
Examples:
  holdfast log append orders 'order 17 was paid'
  holdfast log append orders paid --message-key 17 --header source=shop
  holdfast log append reports < report.json                     read the message from stdin
  holdfast log append orders --lines --as import < orders.txt   resume an interrupted import
  holdfast log append app --follow app.log --as web-1           ship a file across its rotations
  holdfast log append account-1 closed --after 17               fail unless 17 is the last position
  holdfast log read a -o json | holdfast log append b --lines --from-json   copy any bytes";

/// Append messages, and print their positions
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
#[command(group = clap::ArgGroup::new("by_line").multiple(true))]
pub(super) struct Args {
    /// Append each line of stdin, without its line ending, as one message
    #[arg(long, conflicts_with = "value", group = "by_line")]
    lines: bool,
    #[command(flatten)]
    follow: FollowArgs,
    /// Append as this producer; with --lines or --follow, skip the lines that it has already stored
    #[arg(long = "as", value_name = "PRODUCER", value_parser = name_arg)]
    producer: Option<String>,
    /// The input is complete, so store its last line even if that has no ending
    #[arg(long, requires = "lines")]
    complete: bool,
    /// Each line is an object with a value and optionally a key and headers, as `log read -o json` prints it
    #[arg(long, requires = "lines", conflicts_with_all = ["oversized", "follow", "value", "after"])]
    from_json: bool,
    /// Wait this long for further lines before sending a batch [default: no wait]
    #[arg(long, value_name = "TIME", value_parser = duration_arg)]
    #[arg(requires = "lines", conflicts_with_all = ["follow", "value", "after"])]
    linger: Option<Duration>,
    #[command(flatten)]
    message: MessageArgs,
    /// Append only if this is the log's last position; 0 requires that it never had a message
    #[arg(long, value_name = "POSITION", value_parser = position_arg)]
    #[arg(conflicts_with_all = ["lines", "producer"])]
    after: Option<u64>,
    #[command(flatten)]
    target: LogArgs,
    /// The message [default: stdin]
    #[arg(value_name = "VALUE", allow_negative_numbers = true, index = 2)]
    value: Option<OsString>,
}

pub(super) fn run(args: &Args) -> Result<Exit, Failure> {
    if let (Some(files), Some(name)) = (args.follow.files(), &args.producer) {
        return block_on(follow::run(&args.follow, files, &args.message, &args.target, name));
    }
    if args.lines {
        return block_on(append_lines(args));
    }
    let message = args.message.message(value_or_stdin(args.value.clone())?);
    let (position, mut line) = (block_on(append_message(args, message))?, Vec::new());
    push_position(&mut line, position, args.target.output.format);
    Output::stdout().write(&line)?;
    Ok(Exit::Done)
}

async fn append_message(args: &Args, message: NewMessage) -> Result<u64, Failure> {
    if args.producer.is_some() {
        let producer = open_producer(args).await?;
        return producer.send(message).await?.await.map_err(failure_of);
    }
    let mut session = WriteSession::new(&args.target.connect, "holdfast log append")?;
    let log = session.get().await?.log(&args.target.name);
    let options = args.after.into_iter().fold(AppendOptions::new(), AppendOptions::after);
    let positions = log.append_with([message], options).await;
    session.close().await;
    let error = match positions {
        Ok(positions) => return Ok(positions.start),
        Err(error) => error,
    };
    if let (Some(last), Format::Json) = (error.last_position(), args.target.output.format) {
        Output::stdout().json(&json!({ "appended": false, "last_position": last }))?;
    }
    Err(failure_of(error))
}

async fn open_producer(args: &Args) -> Result<Producer, Failure> {
    let options = ProducerOptions::new().timeout(args.target.connect.timeout_max());
    let mut options = options.linger(args.linger.unwrap_or_default());
    let log = args.target.log()?;
    if let Some(name) = &args.producer {
        // The check precedes the open, which would fence a running `--follow`.
        let fingerprint = find_producer(&log, name).await?.and_then(|it| it.fingerprint);
        if fingerprint.is_some_and(|it| !it.source.is_empty()) {
            let message =
                format!("producer `{name}` follows a file, and would lose its place in it");
            return Err(Failure::failed(message).hint("pass another name to --as"));
        }
        options = options.named(name);
    }
    log.producer(options).await.map_err(failure_of)
}

async fn append_lines(args: &Args) -> Result<Exit, Failure> {
    // Until the producer has recognized its input, the lines that earlier commands have stored are unknown.
    let unsent = |failure: Failure| Failure {
        message: format!("{}; this command has appended no line", failure.message),
        ..failure
    };
    args.target.connect.target()?;
    let mut signals = Signals::catch()?;
    let producer = tokio::select! {
        signal = signals.next() => Err(lines::interrupted(signal)),
        producer = open_producer(args) => producer,
    };
    let producer = producer.map_err(unsent)?;
    let mut limit = args.message.limit(&producer);
    if args.from_json {
        limit = Limit { bytes_max: json::line_bytes_max(limit.bytes_max), hint: None, ..limit };
    }
    let stream = LineStream {
        args,
        limit,
        producer,
        printer: Printer::stdout(),
        is_resumed: Cell::new(false),
        sent: Cell::new(0),
        stored: Cell::new(0),
        appended: Cell::new(0),
        unprinted: RefCell::default(),
    };
    let result = stream.run(&mut signals).await;
    let (stored, sent, appended) = (stream.stored.get(), stream.sent.get(), stream.appended.get());
    stream.printer.finish(stream.unprinted.take()).await;
    if stored == sent {
        // Closing only removes the cursor of an unnamed producer, which would otherwise expire.
        timeout(CLEANUP_TIMEOUT, stream.producer.close()).await.ok();
    }
    let Err(mut failure) = result else { return Ok(Exit::Done) };
    if !stream.is_resumed.get() {
        return Err(unsent(failure));
    }
    if appended > 0 {
        crate::steps::record(format!("appended {}", counted(appended, "message")));
    }
    if sent > stored {
        failure = failure.hint(if args.producer.is_some() {
            "the same command with the same input continues after the last stored line"
        } else {
            "`holdfast log read` shows which lines are stored; with --as, the command can resume"
        });
    }
    Err(lines::explain(failure, stored, sent))
}

/// Copies the lines of stdin to a producer, and their positions to stdout.
struct LineStream<'a> {
    args: &'a Args,
    limit: Limit,
    producer: Producer,
    printer: Printer,
    /// Whether the input has been found to start with the producer's stored messages.
    is_resumed: Cell<bool>,
    /// The number of the last line that may be stored.
    sent: Cell<u64>,
    /// The number of the last line that is known to be stored.
    stored: Cell<u64>,
    /// The number of messages that this command has stored.
    appended: Cell<u64>,
    /// The positions that the printer has not received yet.
    unprinted: RefCell<Vec<u8>>,
}

impl LineStream<'_> {
    async fn run(&self, signals: &mut Signals) -> Result<(), Failure> {
        let (sender, receipts) = mpsc::channel(UNPRINTED_MAX);
        let mut confirm = pin!(self.confirm(receipts));
        let (sent, is_interrupted) = tokio::select! {
            signal = signals.next() => (Err(lines::interrupted(signal)), true),
            confirmed = &mut confirm => return confirmed,
            sent = self.send(sender) => (sent, false),
        };
        // Wait for the lines in flight, so that none stays in doubt. The flush ends a linger time.
        let confirm = async { tokio::join!(self.producer.flush(), confirm).1 };
        tokio::select! {
            signal = signals.next() => Err(lines::interrupted(signal)),
            confirmed = confirm => confirmed.and(sent),
            () = sleep(CLEANUP_TIMEOUT), if is_interrupted => sent,
        }
    }

    /// Sends the lines that the producer has not stored yet, and passes on their numbers and
    /// receipts.
    async fn send(&self, receipts: mpsc::Sender<(u64, Receipt)>) -> Result<(), Failure> {
        let (mut lines, mut number) = (Lines::stdin(self.limit), 0);
        let mut resumption = Some(self.producer.resumption());
        loop {
            let batch = if resumption.as_ref().is_some_and(Resumption::is_complete) {
                Some(Vec::new())
            } else {
                lines.next_lines().await?
            };
            let is_end = batch.is_none();
            let mut batch = batch.into_iter().flatten();
            while let Some(resumption) = resumption.as_mut().filter(|it| !it.is_complete())
                && let Some(line) = batch.next()
            {
                number += 1;
                if let Some(value) = value_of(line, self.limit, None::<fn() -> String>) {
                    resumption.skip(&self.decode(value, number)?);
                }
            }
            if let Some(resumption) = resumption.take_if(|it| is_end || it.is_complete()) {
                self.resume(resumption, number)?;
            }
            for line in batch {
                number += 1;
                if let Some(message) = self.message(line, number)? {
                    if self.args.linger.is_some() && receipts.capacity() == 0 {
                        // The receipts report a failure.
                        self.producer.flush().await.ok();
                    }
                    let room = receipts.reserve().await.expect("`run` drops this future first");
                    room.send((number, self.producer.send(message).await.map_err(failure_of)?));
                    self.sent.set(number);
                }
            }
            if is_end {
                return Ok(());
            }
        }
    }

    /// Checks that the first `lines` lines were the producer's stored messages.
    fn resume(&self, resumption: Resumption<'_>, lines: u64) -> Result<(), Failure> {
        let (name, count) =
            (self.args.producer.as_deref().unwrap_or(""), self.producer.resumed_count());
        let difference = if resumption.is_complete() {
            "the input does not start with".to_owned()
        } else {
            format!("the input has only {}, so it lacks some of", counted(lines, "line"))
        };
        if resumption.finish().is_err() {
            let stored = counted(count, "message");
            let message = format!("{difference} the {stored} that producer `{name}` has stored");
            return Err(Failure::failed(message).hint(
                "for another input, pass another name to --as, or remove the producer with \
                 `holdfast log forget`; for a file that is rotated, use --follow; --oversized, \
                 --message-key and --header must be the same as before",
            ));
        }
        if count > 0 {
            notice(&format!(
                "skipping {} that producer `{name}` has stored",
                counted(lines, "line")
            ));
            if !self.producer.has_fingerprint() {
                notice(
                    "warning: they were stored without a checksum, so only their number was checked",
                );
            }
        }
        self.is_resumed.set(true);
        self.sent.set(lines);
        self.stored.set(lines);
        Ok(())
    }

    /// Returns the message for a new line, or `None` if the line is skipped.
    fn message(&self, line: Line, number: u64) -> Result<Option<NewMessage>, Failure> {
        if !line.has_ending && self.args.producer.is_some() && !self.args.complete {
            let message = format!("line {number} has no line ending, so it may be incomplete");
            return Err(Failure::failed(message).hint(
                "run the command again when the line is complete, or pass --complete if it is",
            ));
        }
        let value = value_of(line, self.limit, Some(|| format!("line {number}")));
        value.map(|value| self.decode(value, number)).transpose()
    }

    fn decode(&self, line: Bytes, number: u64) -> Result<NewMessage, Failure> {
        if !self.args.from_json {
            return Ok(self.args.message.message(line));
        }
        json::parse(&line)
            .map_err(|why| Failure::failed(format!("line {number} is not a message: {why}")))
    }

    /// Prints the position of each line once it is stored. A closed stdout does not stop the
    /// appends.
    async fn confirm(&self, mut receipts: mpsc::Receiver<(u64, Receipt)>) -> Result<(), Failure> {
        let mut waiting = Vec::new();
        while receipts.recv_many(&mut waiting, PRINTED_AT_ONCE).await > 0 {
            for (number, receipt) in waiting.drain(..) {
                let mut receipt = pin!(receipt);
                let stored = tokio::select! {
                    biased;
                    stored = &mut receipt => stored,
                    () = ready(()) => {
                        self.printer.write(self.unprinted.take()).await?;
                        receipt.await
                    }
                };
                let position = stored.map_err(|error| {
                    // If this batch was not applied, no later batch was, so no line is in doubt.
                    if error.certainty() == Certainty::NotDone {
                        self.sent.set(self.stored.get());
                    }
                    failure_of(error)
                })?;
                self.stored.set(number);
                self.appended.set(self.appended.get() + 1);
                push_position(
                    &mut self.unprinted.borrow_mut(),
                    position,
                    self.args.target.output.format,
                );
            }
            self.printer.write(self.unprinted.take()).await?;
        }
        Ok(())
    }
}

fn push_position(output: &mut Vec<u8>, position: u64, format: Format) {
    let written = match format {
        Format::Plain => writeln!(output, "{position}"),
        Format::Json => writeln!(output, "{{\"position\":{position}}}"),
    };
    written.expect("writing to memory succeeds");
}
