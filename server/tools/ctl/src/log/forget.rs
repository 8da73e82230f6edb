//! `holdfast log forget`: removes a consumer or a producer.

use serde_json::json;

use super::target::{LogArgs, find_producer, has_consumer, name_arg};
use crate::outcome::{Exit, Failure};

const LONG_ABOUT: &str = "\
Removes a consumer with its position, or a named producer with its count of stored messages. The \
messages stay. A running consumer or producer with that name fails with `fenced`.";

const AFTER_HELP: &str = "\
Examples:
  holdfast log forget orders --consumer billing
  holdfast log forget orders --producer import-2026";

/// Remove a consumer or a producer
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(super) struct Args {
    #[command(flatten)]
    cursor: CursorArgs,
    #[command(flatten)]
    target: LogArgs,
}

#[derive(Debug, clap::Args)]
#[group(required = true, multiple = false)]
struct CursorArgs {
    /// The consumer to remove
    #[arg(long, value_name = "CONSUMER", value_parser = name_arg)]
    consumer: Option<String>,
    /// The producer to remove
    #[arg(long, value_name = "PRODUCER", value_parser = name_arg)]
    producer: Option<String>,
}

pub(super) async fn run(args: &Args) -> Result<Exit, Failure> {
    let (log, status) = args.target.existing().await?;
    let missing = |kind: &str, name: &str| {
        Failure::new(Exit::NotFound, format!("log `{}` has no {kind} `{name}`", args.target.name))
    };
    if let Some(name) = &args.cursor.consumer {
        if !has_consumer(&status, name) {
            return Err(missing("consumer", name).hint("`holdfast log list` shows the consumers"));
        }
        log.forget_consumer(name).await?;
        return args.target.report(json!({ "consumer": name, "removed": true }));
    }
    let name = args.cursor.producer.as_deref().expect("clap requires one of the two flags");
    if find_producer(&log, name).await?.is_none() {
        return Err(missing("producer", name).hint("`holdfast log list` shows the producers"));
    }
    log.forget_producer(name).await?;
    args.target.report(json!({ "producer": name, "removed": true }))
}
