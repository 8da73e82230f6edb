//! `holdfast compact`: discards the MVCC history before a revision.

use serde_json::json;

use crate::connect::{ConnectArgs, block_on, revision_arg};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};

const LONG_ABOUT: &str = "\
Discards the MVCC history before a revision to free its space, and prints the oldest revision \
that is still readable. The current value of every key is kept. Compaction is idempotent, so it \
is safe to retry.";

const AFTER_HELP: &str = "\
Examples:
  holdfast compact 1200     discard the revisions before 1200
  holdfast status           show how much history is retained";

/// Compact the history before a revision
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The oldest revision to keep
    #[arg(value_name = "REVISION", value_parser = revision_arg)]
    revision: u64,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast compact`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let compacting = async { Ok(args.connect.cluster()?.client.compact(args.revision).await?) };
    let revision = block_on(compacting)?;
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => output.line(&format!("revision {revision}"))?,
        Format::Json => output.json(&json!({ "revision": revision }))?,
    };
    Ok(Exit::Done)
}
