//! `holdfast log move`: sets the position of a consumer.

use protocol::{LogStart, prefix_of_log_name};
use serde_json::json;

use super::target::{LogArgs, has_consumer, name_arg, not_found, start_arg};
use crate::outcome::{Exit, Failure};
use crate::output::notice;

const LONG_ABOUT: &str = "\
Sets the position from which a consumer continues, to replay or to skip messages. A running \
consumer with that name fails with `fenced`. The consumer is created if it does not exist.";

const AFTER_HELP: &str = "\
Examples:
  holdfast log move orders billing --to beginning   replay the retained messages
  holdfast log move orders billing --to end         skip the backlog";

/// Set the position of a consumer
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(super) struct Args {
    /// The new position: a number, `beginning` or `end`
    #[arg(long, value_name = "POSITION", value_parser = start_arg)]
    to: LogStart,
    #[command(flatten)]
    target: LogArgs,
    /// The name of the consumer
    #[arg(value_name = "CONSUMER", value_parser = name_arg, index = 2)]
    consumer: String,
}

pub(super) async fn run(args: &Args) -> Result<Exit, Failure> {
    let (log, name) = (args.target.log()?, &args.target.name);
    let status = log.status().await?;
    // The first consumer of a prefix creates the log that stores it.
    if status.is_none() && prefix_of_log_name(name.as_bytes()).is_none() {
        return Err(not_found(name));
    }
    log.move_consumer(&args.consumer, args.to).await?;
    if !status.is_some_and(|it| has_consumer(&it, &args.consumer)) {
        notice(&format!("consumer `{}` is new", args.consumer));
    }
    args.target.report(json!({ "consumer": args.consumer, "moved": true }))
}
