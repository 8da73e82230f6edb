//! `holdfast log trim`: discards the oldest messages of a log.

use serde_json::json;

use super::target::LogArgs;
use crate::connect::position_arg;
use crate::outcome::{Exit, Failure};

const LONG_ABOUT: &str = "\
Discards the messages of a log below a position, even if a consumer has not read them. Such a \
consumer then fails with `messages_missed`. Trimming also works if the cluster is full.";

const AFTER_HELP: &str = "\
Examples:
  holdfast log trim orders --before 5000   keep the messages from position 5000 on";

/// Discard the messages below a position
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(super) struct Args {
    /// The lowest position that stays
    #[arg(long, value_name = "POSITION", value_parser = position_arg)]
    before: u64,
    #[command(flatten)]
    target: LogArgs,
}

pub(super) async fn run(args: &Args) -> Result<Exit, Failure> {
    let (log, _) = args.target.existing().await?;
    log.trim(args.before).await?;
    args.target.report(json!({ "before": args.before, "trimmed": true }))
}
