//! `holdfast log retain`: changes or shows the retention limits of a log.

use protocol::LogRetention;
use support::units::{parse_bytes, parse_duration};

use super::retention::{limit_texts, retention_json};
use super::target::LogArgs;
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output};

const LONG_ABOUT: &str = "\
Changes the given retention limits of a log, keeps the other one, and prints both. Setting a limit \
creates the log if needed. Without a flag, the command only prints the limits.

The cluster trims the oldest messages beyond either limit, at once and from then on, even if a \
consumer has not read them. It trims whole batches, and the size limit keeps the newest batch.";

const AFTER_HELP: &str = "\
Examples:
  holdfast log retain orders --age 7d --bytes 1GiB
  holdfast log retain orders --age none    remove the age limit
  holdfast log retain orders               show the limits";

/// Change or show the retention limits of a log
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(super) struct Args {
    /// Trim messages that are older, such as 7d; `none` or 0 removes the limit
    #[arg(long, value_name = "TIME", value_parser = age_arg)]
    age: Option<u64>,
    /// Trim the log to this size, such as 1GiB; `none` or 0 removes the limit
    #[arg(long, value_name = "SIZE", value_parser = size_arg)]
    bytes: Option<u64>,
    #[command(flatten)]
    target: LogArgs,
}

pub(super) async fn run(args: &Args) -> Result<Exit, Failure> {
    let log = args.target.log()?;
    let current = log.status().await?.map(|status| status.retention);
    let retention = if args.age.is_none() && args.bytes.is_none() {
        current.ok_or_else(|| args.target.not_found())?
    } else {
        let LogRetention { age_ms, bytes } = current.unwrap_or_default();
        let retention =
            LogRetention { age_ms: args.age.unwrap_or(age_ms), bytes: args.bytes.unwrap_or(bytes) };
        log.retain(retention).await?;
        retention
    };
    if args.target.output.format == Format::Plain {
        let [age, bytes] = limit_texts(retention).map(|it| it.unwrap_or_else(|| "none".to_owned()));
        Output::stdout().line(&format!("age {age}\nbytes {bytes}"))?;
    }
    args.target.report(retention_json(retention))
}

fn age_arg(text: &str) -> Result<u64, String> {
    limit_arg(text, |text| {
        parse_duration(text).map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
    })
}

fn size_arg(text: &str) -> Result<u64, String> {
    limit_arg(text, parse_bytes)
}

fn limit_arg(text: &str, parse: fn(&str) -> Result<u64, String>) -> Result<u64, String> {
    if text == "none" {
        return Ok(0);
    }
    parse(text).map_err(|allowed| format!("expected `none` or {allowed}"))
}
