//! `holdfast log delete`: deletes a log.

use serde_json::json;

use super::target::LogArgs;
use crate::outcome::{Exit, Failure};

const LONG_ABOUT: &str = "\
Deletes a log with its messages, retention limits, producers and consumers. Running producers and \
consumers fail. Deleting also works if the cluster is full.";

const AFTER_HELP: &str = "\
Examples:
  holdfast log delete orders";

/// Delete a log with its messages, producers and consumers
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub(super) struct Args {
    #[command(flatten)]
    target: LogArgs,
}

pub(super) async fn run(args: &Args) -> Result<Exit, Failure> {
    let (log, _) = args.target.existing().await?;
    log.delete().await?;
    args.target.report(json!({ "deleted": true }))
}
