//! `holdfast log append`: appends one message, or each line of stdin.

use std::cell::{Cell, RefCell};
use std::ffi::OsString;
use std::io::Write;
use std::pin::pin;

use bytes::Bytes;
use client::{AppendOptions, Error, Producer, ProducerOptions, Receipt};
use protocol::{Certainty, ErrorCode};
use support::text::counted;
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::target::{LogArgs, name_arg};
use crate::connect::{block_on, position_arg};
use crate::lines::{self, Lines};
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
the message is read from stdin.

With --lines, each line of stdin is a message, and its position is printed once it is stored. CRLF \
and a byte order mark are removed, and UTF-16 is converted to UTF-8. The command waits for \
--timeout through an outage, or for 30s without that flag. A failure says which lines are stored, \
and which are in doubt.

With --lines and --as, the cluster counts the producer's stored messages, and the command skips \
that many lines. After a failure, run it again with the same input to store each line exactly \
once. Use another name for another input. A single VALUE is never skipped. A second command with \
the same name makes the first one fail with `fenced` (exit code 4).";

const AFTER_HELP: &str = "\
Examples:
  holdfast log append orders 'order 17 was paid'
  holdfast log append reports < report.json                     read the message from stdin
  tail -f app.log | holdfast log append app --lines --timeout 10m
  holdfast log append orders --lines --as import < orders.txt   resume an interrupted import
  holdfast log append account-1 closed --after 17               fail unless 17 is the last position";

/// Append messages, and print their positions
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(super) struct Args {
    /// Append each line of stdin, without its line ending, as one message
    #[arg(long, conflicts_with = "value")]
    lines: bool,
    /// Append as this producer; with --lines, skip the lines that it has already stored
    #[arg(long = "as", value_name = "PRODUCER", value_parser = name_arg)]
    producer: Option<String>,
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
    if args.lines {
        return block_on(append_lines(args));
    }
    let value = value_or_stdin(args.value.clone())?;
    let (position, mut line) = (block_on(append_value(args, value))?, Vec::new());
    push_position(&mut line, position, args.target.output.format);
    Output::stdout().write(&line)?;
    Ok(Exit::Done)
}

async fn append_value(args: &Args, value: Bytes) -> Result<u64, Failure> {
    if args.producer.is_some() {
        let producer = open_producer(args).await?;
        return producer.send(value).await?.await.map_err(failure_of);
    }
    let mut session = WriteSession::new(&args.target.connect, "holdfast log append")?;
    let log = session.get().await?.log(&args.target.name);
    let options = args.after.into_iter().fold(AppendOptions::new(), AppendOptions::after);
    let positions = log.append_with([value], options).await;
    session.close().await;
    Ok(positions.map_err(failure_of)?.start)
}

async fn open_producer(args: &Args) -> Result<Producer, Failure> {
    let mut options = ProducerOptions::new().timeout(args.target.connect.timeout_max());
    if let Some(name) = &args.producer {
        options = options.named(name);
    }
    args.target.log()?.producer(options).await.map_err(failure_of)
}

async fn append_lines(args: &Args) -> Result<Exit, Failure> {
    // Until the producer is open, the lines that earlier commands have stored are unknown.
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
    let skipped = producer.resumed_count();
    if let Some(name) = args.producer.as_ref().filter(|_| skipped > 0) {
        notice(&format!("skipping {} that producer `{name}` has stored", counted(skipped, "line")));
    }
    let stream = LineStream {
        producer,
        printer: Printer::stdout(),
        format: args.target.output.format,
        sent: Cell::new(skipped),
        stored: Cell::new(skipped),
        unprinted: RefCell::default(),
    };
    let result = stream.run(&mut signals).await;
    let (stored, sent) = (stream.stored.get(), stream.sent.get());
    stream.printer.finish(stream.unprinted.take()).await;
    if stored == sent {
        // Closing only removes the cursor of an unnamed producer, which would otherwise expire.
        timeout(CLEANUP_TIMEOUT, stream.producer.close()).await.ok();
    }
    let Err(mut failure) = result else { return Ok(Exit::Done) };
    if stored > skipped {
        crate::steps::record(format!("appended {}", counted(stored - skipped, "message")));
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
struct LineStream {
    producer: Producer,
    printer: Printer,
    format: Format,
    /// The number of the last line that may be stored.
    sent: Cell<u64>,
    /// The number of the last line that is known to be stored.
    stored: Cell<u64>,
    /// The positions that the printer has not received yet.
    unprinted: RefCell<Vec<u8>>,
}

impl LineStream {
    async fn run(&self, signals: &mut Signals) -> Result<(), Failure> {
        let (sender, receipts) = mpsc::channel(UNPRINTED_MAX);
        let mut confirm = pin!(self.confirm(receipts));
        let (sent, is_interrupted) = tokio::select! {
            signal = signals.next() => (Err(lines::interrupted(signal)), true),
            confirmed = &mut confirm => return confirmed,
            sent = self.send(sender) => (sent, false),
        };
        // Wait for the lines in flight, so that none stays in doubt.
        tokio::select! {
            signal = signals.next() => Err(lines::interrupted(signal)),
            confirmed = confirm => confirmed.and(sent),
            () = sleep(CLEANUP_TIMEOUT), if is_interrupted => sent,
        }
    }

    /// Sends the lines that the producer has not stored yet.
    async fn send(&self, receipts: mpsc::Sender<Receipt>) -> Result<(), Failure> {
        let (mut lines, mut number) = (Lines::stdin(), 0);
        while let Some(batch) = lines.next().await? {
            for line in batch {
                number += 1;
                if number <= self.producer.resumed_count() {
                    continue;
                }
                let room = receipts.reserve().await.expect("`run` drops this future first");
                room.send(self.producer.send(line).await.map_err(|error| {
                    let failure = failure_of(error);
                    Failure { message: format!("line {number}: {}", failure.message), ..failure }
                })?);
                self.sent.set(number);
            }
        }
        if number < self.producer.resumed_count() {
            let message = format!(
                "the input has only {}, so it differs from the producer's earlier input",
                counted(number, "line")
            );
            return Err(Failure::failed(message).hint(
                "nothing was appended; for another input, pass another name to --as, or remove \
                 the producer with `holdfast log forget`",
            ));
        }
        Ok(())
    }

    /// Prints the position of each line once it is stored. A closed stdout does not stop the
    /// appends.
    async fn confirm(&self, mut receipts: mpsc::Receiver<Receipt>) -> Result<(), Failure> {
        let mut waiting = Vec::new();
        while receipts.recv_many(&mut waiting, PRINTED_AT_ONCE).await > 0 {
            for receipt in waiting.drain(..) {
                let position = receipt.await.map_err(|error| {
                    // If this batch was not applied, no later batch was, so no line is in doubt.
                    if error.certainty() == Certainty::NotDone {
                        self.sent.set(self.stored.get());
                    }
                    failure_of(error)
                })?;
                self.stored.set(self.stored.get() + 1);
                push_position(&mut self.unprinted.borrow_mut(), position, self.format);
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

fn failure_of(error: Error) -> Failure {
    let limit = if error.is_quota_exceeded() {
        "raise the limit with `holdfast quota set`"
    } else {
        "add disk space or memory to the nodes"
    };
    let hint = format!("free space with `holdfast log trim` or `holdfast log retain`, or {limit}");
    Failure::from(error).hint_if(ErrorCode::ResourceExhausted, hint)
}
