//! `holdfast append`: appends records to a prefix.

use std::ffi::OsString;
use std::io::{BufRead, Read};
use std::time::Duration;

use bytes::Bytes;
use client::Client;
use protocol::{
    ErrorCode, Lifetime, Operation, OperationResult, SESSION_TTL_MS_DEFAULT, VALUE_BYTES_MAX,
    record_position,
};
use serde_json::Map;
use support::json::insert_bytes;
use support::text::counted;
use tokio::sync::mpsc;

use crate::connect::{ConnectArgs, block_on, bytes_of, word_parser};
use crate::outcome::{Exit, Failure};
use crate::output::{Escaping, Format, Output, OutputArgs, json_text};
use crate::put::{from_stdin, is_after_double_dash, ttl_arg};

/// `--lines` sends the lines that are ready as one batch, until they have this size.
const BATCH_BYTES: usize = 64 << 10;

const LONG_ABOUT: &str = "\
Appends a record to a prefix, and prints its key: the prefix, followed by a position of 20 digits. \
The cluster assigns the positions, which rise in commit order and have gaps. The command retries \
through a failover, and never appends a record twice.

Records are ordinary keys: `get` and `range` read them, `watch` follows them, and `del` trims them.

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
    /// Append each line of stdin, without its newline, as one record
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
struct Appender<'a> {
    client: &'a Client,
    prefix: Bytes,
    life: Lifetime,
    format: Format,
    /// Makes retries safe. It is opened again if it ends while stdin is idle.
    session: Option<client::Session>,
    /// How many records the cluster has acknowledged.
    appended: u64,
}

/// Runs `holdfast append`.
pub fn run(args: Args) -> Result<Exit, Failure> {
    let is_stdin = |value: &OsString| value == "-" && !is_after_double_dash(std::env::args_os());
    let value = match args.value {
        Some(value) if !is_stdin(&value) => Some(bytes_of(value)),
        _ if args.lines => None,
        _ => Some(from_stdin()?),
    };
    let (prefix, life) = (bytes_of(args.prefix), args.ttl.unwrap_or_default());
    block_on(async {
        let (cluster, format) = (args.connect.cluster()?, args.output.format);
        let mut appender =
            Appender { client: &cluster.client, prefix, life, format, session: None, appended: 0 };
        let result = match value {
            Some(value) => appender.append(&[value]).await,
            None => appender.append_lines().await,
        };
        if appender.appended > 0 {
            crate::steps::record(format!("appended {}", counted(appender.appended, "record")));
        }
        if let Some(session) = appender.session.filter(|_| result.is_ok()) {
            // The records are stored, and a session that stays open expires after its TTL.
            session.close().await.ok();
        }
        result.map(|()| Exit::Done)
    })
}

impl Appender<'_> {
    async fn append_lines(&mut self) -> Result<(), Failure> {
        let (sender, mut batches) = mpsc::channel(1);
        std::thread::spawn(move || {
            let mut stdin = std::io::BufReader::with_capacity(BATCH_BYTES, std::io::stdin().lock());
            while let Some(batch) = read_batch(&mut stdin).transpose()
                && sender.blocking_send(batch).is_ok()
            {}
        });
        while let Some(batch) = batches.recv().await {
            self.append(&batch?).await?;
        }
        Ok(())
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
            match self.session().await?.append_transaction(operations).await {
                Err(error) if error.code() == ErrorCode::TooLarge && count > 1 => count /= 2,
                reply => {
                    let reply = reply?;
                    self.appended += batch.len() as u64;
                    self.report(&reply)?;
                    values = rest;
                }
            }
        }
        Ok(())
    }

    async fn session(&mut self) -> Result<&client::Session, Failure> {
        let ttl = Duration::from_millis(SESSION_TTL_MS_DEFAULT);
        let session = match self.session.take().filter(|session| !session.is_lost()) {
            Some(session) => session,
            None => self.client.session(ttl, "holdfast append").await?,
        };
        Ok(self.session.insert(session))
    }

    fn report(&self, reply: &client::TransactionReply) -> Result<(), Failure> {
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
        Output::stdout().write(&lines).map(drop)
    }
}

/// Waits for one line, and returns it with the complete lines that are buffered after it. Returns
/// `None` at the end of the input.
fn read_batch(input: &mut std::io::BufReader<impl Read>) -> Result<Option<Vec<Bytes>>, Failure> {
    let mut batch = Vec::new();
    while batch.is_empty() || input.buffer().contains(&b'\n') {
        let (mut line, limit) = (Vec::new(), VALUE_BYTES_MAX as u64 + 1);
        let read = input.by_ref().take(limit).read_until(b'\n', &mut line);
        if read.map_err(|error| Failure::failed(format!("cannot read stdin: {error}")))? == 0 {
            return Ok(None);
        }
        line.pop_if(|last| *last == b'\n');
        if line.len() > VALUE_BYTES_MAX {
            let message = format!("a line on stdin exceeds the limit of {VALUE_BYTES_MAX} bytes");
            return Err(Failure::failed(message).hint("the lines before it were appended"));
        }
        batch.push(line.into());
    }
    Ok(Some(batch))
}
