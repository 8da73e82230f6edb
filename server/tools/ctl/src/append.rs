//! `holdfast append`: appends records to a prefix.

use std::ffi::OsString;

use bytes::Bytes;
use protocol::{Certainty, ErrorCode, Lifetime, Operation, OperationResult, record_position};
use serde_json::Map;
use support::json::insert_bytes;
use support::text::counted;

use crate::connect::{ConnectArgs, block_on, bytes_of, word_parser};
use crate::lines::{self, Lines};
use crate::outcome::{Exit, Failure};
use crate::output::{Escaping, Format, OutputArgs, json_text};
use crate::printer::Printer;
use crate::put::{ttl_arg, value_or_stdin};
use crate::signals::Signals;
use crate::write_session::WriteSession;

const LONG_ABOUT: &str = "\
Appends a record to a prefix, and prints its key: the prefix, followed by a position of 20 digits. \
The cluster assigns the positions, which rise in commit order and have gaps. The command retries \
through a failover, and never appends a record twice.

Records are ordinary keys: `get` and `range` read them, and `watch` follows them. `trim` deletes the \
oldest ones; a range delete could also remove the records of a longer prefix. For retention limits, \
consumers and higher throughput, use `holdfast log`.

With --lines, CRLF and a byte order mark are removed, and UTF-16 is converted to UTF-8. The command \
waits for --timeout through an outage. A failure says which lines are stored, and which are in doubt.

Without VALUE, or if VALUE is `-`, the value is read from stdin. After `--`, every argument is \
taken literally, including `-`.";

const AFTER_HELP: &str = "\
Examples:
  holdfast append orders/ 'order 17 was paid'
  holdfast append reports/ < report.json          read the value from stdin
  tail -f app.log | holdfast append app/ --lines  append each line
  holdfast append alerts/ disk-full --ttl 24h     expire the record after a day";

/// Append a record to a prefix, and print its key
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The start of the record's key, such as `orders/`
    #[arg(value_name = "PREFIX", value_parser = word_parser())]
    prefix: OsString,
    /// The value [default: stdin]
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Append each line of stdin, without its line ending, as one record
    #[arg(long, conflicts_with = "value")]
    lines: bool,
    /// Expire each record after this TTL (1s to 3650d), or slightly later
    #[arg(long, value_name = "TIME", value_parser = ttl_arg)]
    ttl: Option<Lifetime>,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Appends records in order, and prints their keys.
struct Appender {
    session: WriteSession,
    printer: Printer,
    prefix: Bytes,
    life: Lifetime,
    format: Format,
    /// How many records the cluster has acknowledged.
    appended: u64,
    /// How many further records may have been appended.
    in_doubt: u64,
}

/// Runs `holdfast append`.
pub fn run(args: Args) -> Result<Exit, Failure> {
    let value = if args.lines { None } else { Some(value_or_stdin(args.value)?) };
    block_on(async {
        let mut appender = Appender {
            session: WriteSession::new(&args.connect, "holdfast append")?,
            printer: Printer::stdout(),
            prefix: bytes_of(args.prefix),
            life: args.ttl.unwrap_or_default(),
            format: args.output.format,
            appended: 0,
            in_doubt: 0,
        };
        let result = match value {
            Some(value) => appender.append(&[value]).await,
            None => appender.append_lines().await,
        };
        if appender.appended > 0 {
            crate::steps::record(format!("appended {}", counted(appender.appended, "record")));
        }
        appender.session.close().await;
        result.map(|()| Exit::Done)
    })
}

impl Appender {
    async fn append_lines(&mut self) -> Result<(), Failure> {
        let (mut signals, mut lines) = (Signals::catch()?, Lines::stdin());
        let append_all = async {
            while let Some(batch) = lines.next().await? {
                self.append(&batch).await?;
            }
            Ok(())
        };
        let result = tokio::select! {
            signal = signals.next() => Err(lines::interrupted(signal)),
            result = append_all => result,
        };
        // A signal may have interrupted the wait for the last write to stdout.
        self.printer.finish(Vec::new()).await;
        let (stored, sent) = (self.appended, self.appended + self.in_doubt);
        result.map_err(|failure| lines::explain(failure, stored, sent))
    }

    /// Appends `values`, in smaller batches if they exceed the cluster's limits together.
    async fn append(&mut self, mut values: &[Bytes]) -> Result<(), Failure> {
        let mut count = values.len();
        while !values.is_empty() {
            let (batch, rest) = values.split_at(count.min(values.len()));
            let record = |value: &Bytes| {
                Operation::put_sequential(self.life, self.prefix.clone(), value.clone())
            };
            let operations: Vec<Operation> = batch.iter().map(record).collect();
            let session = self.session.get().await?;
            self.in_doubt = batch.len() as u64;
            let reply = session.append_transaction(operations).await;
            if !reply.as_ref().is_err_and(|error| error.certainty() == Certainty::Unknown) {
                self.in_doubt = 0;
            }
            match reply {
                Err(error) if error.code() == ErrorCode::TooLarge && count > 1 => count /= 2,
                reply => {
                    let reply = reply?;
                    self.appended += batch.len() as u64;
                    self.printer.write(self.render(&reply)).await?;
                    values = rest;
                }
            }
        }
        Ok(())
    }

    fn render(&self, reply: &client::TransactionReply) -> Vec<u8> {
        let (escaping, mut lines) = (Escaping::for_stdout(), Vec::new());
        for result in &reply.results {
            let OperationResult::Created(key) = result else { continue };
            match self.format {
                Format::Plain => lines.extend_from_slice(&escaping.field(key)),
                Format::Json => {
                    let mut fields = Map::new();
                    insert_bytes(&mut fields, "key", key);
                    fields.insert("position".to_owned(), record_position(&self.prefix, key).into());
                    fields.insert("revision".to_owned(), reply.revision.into());
                    lines.extend_from_slice(json_text(&fields.into()).as_bytes());
                }
            }
            lines.push(b'\n');
        }
        lines
    }
}
