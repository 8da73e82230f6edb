//! `holdfast log retain`: changes or shows the retention limits of a log.

use client::RetentionChange;
use protocol::LogRetention;
use support::json::retention_json;
use support::units::{parse_bytes, parse_duration};

use super::discard::Discard;
use super::groups::status_with_groups;
use super::retention::limit_texts;
use super::target::LogArgs;
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output};

/// A smaller size without a unit is more likely a mistake than a number of bytes.
const PLAIN_BYTES_MIN: u64 = 1 << 20;

const LONG_ABOUT: &str = "\
Changes the given retention limits of a log, keeps the other one, and prints both. Setting a limit \
creates the log if needed. Without a flag, the command only prints the limits.

The cluster trims the oldest messages beyond either limit, at once and from then on, even if a \
consumer has not read them. It trims whole batches, small ones in groups of up to 256 KiB, and the size limit keeps the newest batch. The \
command reports how many messages it has discarded, and which consumers have missed them.

Changing a limit requires the permissions `manage` and `read`.";

const AFTER_HELP: &str = "\
Examples:
  holdfast log retain orders --age 7d --bytes 1GiB
  holdfast log retain orders --age 1h --dry-run
  holdfast log retain orders --age none    remove the age limit
  holdfast log retain orders               show the limits";

/// Change or show the retention limits of a log
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
#[command(group = clap::ArgGroup::new("limits").multiple(true))]
pub(super) struct Args {
    /// Trim messages that are older, such as 7d; `none` or 0 removes the limit
    #[arg(long, value_name = "TIME", value_parser = age_arg, group = "limits")]
    age: Option<u64>,
    /// Trim the log to this size, such as 1GiB; `none` or 0 removes the limit
    #[arg(long, value_name = "SIZE", value_parser = size_arg, group = "limits")]
    bytes: Option<u64>,
    /// Show what the limits would discard, and change nothing
    #[arg(long, requires = "limits")]
    dry_run: bool,
    #[command(flatten)]
    target: LogArgs,
}

pub(super) async fn run(args: &Args) -> Result<Exit, Failure> {
    if args.age.is_none() && args.bytes.is_none() {
        let (_, status) = args.target.existing().await?;
        print_limits(args, status.retention)?;
        return args.target.report(retention_json(status.retention));
    }
    let (client, name) = (args.target.connect.cluster()?.client, &args.target.name);
    let (log, change) = (client.log(name), RetentionChange { age_ms: args.age, bytes: args.bytes });
    let before = status_with_groups(&client, name).await?;
    let preview = log.preview_retention(change).await?;
    if !args.dry_run {
        log.retain(change).await?;
    }
    let discard = before.as_ref().zip(preview.as_ref());
    let discard = discard.map_or_default(|(before, after)| Discard::between(before, after));
    let LogRetention { age_ms, bytes } = before.map_or_default(|status| status.retention);
    let retention =
        LogRetention { age_ms: args.age.unwrap_or(age_ms), bytes: args.bytes.unwrap_or(bytes) };
    print_limits(args, retention)?;
    discard.notify(args.dry_run);
    args.target.report(discard.added_to(retention_json(retention), args.dry_run))
}

fn print_limits(args: &Args, retention: LogRetention) -> Result<(), Failure> {
    if args.target.output.format == Format::Plain {
        let [age, bytes] = limit_texts(retention).map(|it| it.unwrap_or_else(|| "none".to_owned()));
        Output::stdout().line(&format!("age {age}\nbytes {bytes}"))?;
    }
    Ok(())
}

fn age_arg(text: &str) -> Result<u64, String> {
    limit_arg(text, |text| {
        parse_duration(text).map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
    })
}

fn size_arg(text: &str) -> Result<u64, String> {
    let bytes = limit_arg(text, parse_bytes)?;
    if (1..PLAIN_BYTES_MIN).contains(&bytes) && !text.contains(char::is_alphabetic) {
        return Err(format!(
            "a size below 1 MiB needs a unit, such as {bytes}GiB, {bytes}MiB or {bytes}B"
        ));
    }
    Ok(bytes)
}

fn limit_arg(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<u64, String> {
    if text == "none" {
        return Ok(0);
    }
    parse(text).map_err(|allowed| format!("expected `none` or {allowed}"))
}
