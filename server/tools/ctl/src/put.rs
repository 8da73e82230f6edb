//! `holdfast put`: sets a key, unconditionally or as a compare-and-swap.

use std::ffi::OsString;
use std::io::Read;

use bytes::Bytes;
use client::{Client, CompareAndSetReply, Error, TransactionReply};
use protocol::{
    Condition, ErrorCode, Expect, KEY_TTL_MS_MAX, KEY_TTL_MS_MIN, KeyRange, Lifetime, Operation,
    OperationResult, Scan, VALUE_BYTES_MAX,
};
use serde_json::json;

use crate::connect::{
    Cluster, ConnectArgs, block_on, bytes_of, duration_within, escaped, word_parser,
};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};

const LONG_ABOUT: &str = "\
Sets a key and prints the revision of the write. The command returns once the write is durable \
on a majority of the nodes.

--if-absent, --if-value and --if-revision make the write an atomic compare-and-swap. If the \
condition is false, nothing changes and the exit code is 4. The exit code is 3 if the session \
given with --session has expired or was closed.

If VALUE is `-`, the value is read from stdin. After `--`, every argument is taken literally, \
including `-`. Use `--` in scripts that pass arbitrary keys or values.";

const AFTER_HELP: &str = "\
Examples:
  holdfast put city Berlin
  holdfast put config - < config.json         read the value from stdin
  while read -r key value; do holdfast put -- \"$key\" \"$value\"; done < list
  holdfast put seen/10.0.0.7 yes --ttl 60s    expire the key after 60 s
  holdfast put workers/7 up --session 17      attach the key to a session (`holdfast session`)
  holdfast put leader node-1 --if-absent      only if the key does not exist
  holdfast put counter 8 --if-value 7         only if the value is still 7
  holdfast put counter 8 --if-revision 1234   only if last modified at revision 1234";

/// Set a key, optionally with a TTL or as a compare-and-swap
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The key, 1 to 4096 bytes
    #[arg(value_name = "KEY", value_parser = word_parser())]
    key: OsString,
    /// The value; `-` reads it from stdin, except after `--`
    #[arg(value_name = "VALUE", allow_negative_numbers = true)]
    value: OsString,
    /// Expire the key after this TTL (1s to 3650d), or slightly later. Each put restarts the TTL,
    /// and a put without --ttl removes it
    #[arg(long, value_name = "TIME", value_parser = ttl_arg, conflicts_with = "session")]
    ttl: Option<Lifetime>,
    /// Attach the key to session N, so that it is deleted when the session closes or expires (an
    /// ephemeral key). A put without --session detaches it
    #[arg(long, value_name = "N", value_parser = session_arg)]
    session: Option<Lifetime>,
    #[command(flatten)]
    condition: OnlyIf,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, clap::Args)]
#[group(multiple = false)]
struct OnlyIf {
    /// Set the key only if it does not exist
    #[arg(id = "if_absent", long = "if-absent")]
    absent: bool,
    /// Set the key only if its current value is V
    #[arg(id = "if_value", long = "if-value", value_name = "V", allow_negative_numbers = true)]
    value: Option<OsString>,
    /// Set the key only if it was last modified at revision N
    #[arg(id = "if_revision", long = "if-revision", value_name = "N")]
    revision: Option<u64>,
}

impl OnlyIf {
    fn expect(self) -> Option<Expect> {
        let absent = self.absent.then_some(Expect::Absent);
        let value = self.value.map(|value| Expect::Value(bytes_of(value)));
        absent.or(value).or(self.revision.map(Expect::Revision))
    }
}

/// Runs `holdfast put`.
pub fn run(args: Args) -> Result<Exit, Failure> {
    let key = bytes_of(args.key);
    let is_stdin = args.value == "-" && !is_after_double_dash(std::env::args_os());
    let value = if is_stdin { from_stdin()? } else { bytes_of(args.value) };
    let (life, format) = (args.ttl.or(args.session).unwrap_or_default(), args.output.format);
    block_on(async {
        let cluster = args.connect.cluster()?;
        match args.condition.expect() {
            None => put(&cluster, key, value, life, format).await,
            Some(expect) => put_if(&cluster, key, expect, value, life, format).await,
        }
    })
}

fn ttl_arg(text: &str) -> Result<Lifetime, String> {
    duration_within(text, KEY_TTL_MS_MIN..=KEY_TTL_MS_MAX, "1s to 3650d").map(Lifetime::from)
}

fn session_arg(text: &str) -> Result<Lifetime, String> {
    let session = text.parse().ok().filter(|session| *session > 0).map(Lifetime::Session);
    session.ok_or_else(|| "expected a session ID, as printed by `holdfast session`".to_owned())
}

/// Whether the last argument comes after a `--` separator, which makes a `-` argument a literal
/// value.
pub(crate) fn is_after_double_dash(mut words: impl Iterator<Item = OsString>) -> bool {
    words.any(|word| word == "--") && words.next().is_some()
}

async fn put(
    cluster: &Cluster,
    key: Bytes,
    value: Bytes,
    life: Lifetime,
    format: Format,
) -> Result<Exit, Failure> {
    let revision = match life {
        Lifetime::Endless => cluster.client.put(key, value).await?,
        Lifetime::Session(_) | Lifetime::Millis(_) => {
            let put = Operation::put_for(life, key, value);
            let put = cluster.client.transaction([put]).await;
            put.map_err(|error| put_failure(error, life))?.revision
        }
    };
    report(revision, format)?;
    Ok(Exit::Done)
}

async fn put_if(
    cluster: &Cluster,
    key: Bytes,
    expect: Expect,
    value: Bytes,
    life: Lifetime,
    format: Format,
) -> Result<Exit, Failure> {
    let reply = match life {
        Lifetime::Endless => {
            cluster.client.compare_and_set(key.clone(), expect, Some(value)).await?
        }
        Lifetime::Session(_) | Lifetime::Millis(_) => {
            let put = put_for_if(&cluster.client, &key, expect, value, life).await;
            put.map_err(|error| put_failure(error, life))?
        }
    };
    if reply.swapped {
        report(reply.revision, format)?;
        return Ok(Exit::Done);
    }
    if format == Format::Json {
        let done = json!({ "swapped": false, "mod_revision": reply.mod_revision });
        Output::stdout().json(&done)?;
    }
    Err(condition_false(&key, reply.mod_revision))
}

async fn put_for_if(
    client: &Client,
    key: &Bytes,
    expect: Expect,
    value: Bytes,
    life: Lifetime,
) -> client::Result<CompareAndSetReply> {
    let condition = match expect {
        Expect::Absent => Condition::absent(key.clone()),
        Expect::Value(value) => Condition::value(key.clone(), value),
        Expect::Revision(revision) => Condition::unchanged(key.clone(), revision),
    };
    let read_back = Scan { keys_only: true, ..Scan::new(KeyRange::key(key.clone())) };
    let choice = Operation::If {
        conditions: vec![condition],
        then: vec![Operation::put_for(life, key.clone(), value)],
        otherwise: vec![Operation::Read(read_back)],
    };
    let TransactionReply { revision, results } = client.transaction([choice]).await?;
    let [OperationResult::If { held: swapped, results }] = &results[..] else {
        unreachable!("one result for each operation")
    };
    let mod_revision = match &results[..] {
        [OperationResult::Read { items, .. }] => items.first().map_or(0, |it| it.item.mod_revision),
        _ => revision,
    };
    Ok(CompareAndSetReply { revision, swapped: *swapped, mod_revision })
}

/// Converts the error of a put. A failed condition can only mean that the session given with
/// `--session` has ended.
fn put_failure(error: Error, life: Lifetime) -> Failure {
    match life {
        Lifetime::Session(session) if error.code() == ErrorCode::ConditionFailed => {
            let message =
                format!("nothing was set: session {session} is closed, expired or unknown");
            Failure::new(Exit::NotFound, message)
                .hint("`holdfast session` opens a session and prints its ID")
        }
        Lifetime::Session(_) | Lifetime::Endless | Lifetime::Millis(_) => error.into(),
    }
}

fn report(revision: u64, format: Format) -> Result<(), Failure> {
    let mut output = Output::stdout();
    match format {
        Format::Plain => output.line(&format!("revision {revision}"))?,
        Format::Json => output.json(&json!({ "swapped": true, "revision": revision }))?,
    };
    Ok(())
}

fn condition_false(key: &[u8], mod_revision: u64) -> Failure {
    let key = escaped(key);
    let message = match mod_revision {
        0 => format!("nothing was set: key `{key}` does not exist"),
        _ => format!("nothing was set: key `{key}` was last changed at revision {mod_revision}"),
    };
    Failure::new(Exit::ConditionFalse, message)
}

pub(crate) fn from_stdin() -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    let limit = u64::try_from(VALUE_BYTES_MAX).expect("8 MiB fits in a `u64`") + 1;
    std::io::stdin()
        .lock()
        .take(limit)
        .read_to_end(&mut value)
        .map_err(|error| Failure::failed(format!("cannot read the value from stdin: {error}")))?;
    if value.len() > VALUE_BYTES_MAX {
        let message = format!("the value on stdin exceeds the limit of {VALUE_BYTES_MAX} bytes");
        return Err(Failure::failed(message)
            .hint("no setting raises this limit; split the value across several keys"));
    }
    Ok(Bytes::from(value))
}

/// Returns the value in an optional argument. Without one, or for `-`, reads stdin.
pub(crate) fn value_or_stdin(argument: Option<OsString>) -> Result<Bytes, Failure> {
    match argument {
        Some(value) if value != "-" || is_after_double_dash(std::env::args_os()) => {
            Ok(bytes_of(value))
        }
        _ => from_stdin(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dash_means_stdin_except_after_double_dash() {
        let is_after = |line: &str| is_after_double_dash(line.split(' ').map(OsString::from));
        assert!(!is_after("holdfast put k -"));
        assert!(!is_after("holdfast put k - --"));
        assert!(is_after("holdfast put -- k -"));
        assert!(is_after("holdfast put k -- -"));
    }
}
