//! `holdfast count`: counts the keys in a range.

use protocol::{Request, Response};
use serde_json::json;

use crate::connect::{ConnectArgs, FreshnessArgs, RevisionArgs, block_on, unexpected};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};
use crate::range::KeysArgs;

const LONG_ABOUT: &str = "\
Prints the number of keys in a range, without transferring the keys or their values.";

const AFTER_HELP: &str = "\
Examples:
  holdfast count                      count all keys
  holdfast count user/                count keys with the prefix user/ (as --prefix user/ does)
  holdfast count --from a --to c      count from a (inclusive) to c (exclusive)
  holdfast count user/ --revision 7   count at revision 7";

/// Count the keys in a range
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(flatten)]
    keys: KeysArgs,
    #[command(flatten)]
    revision: RevisionArgs,
    #[command(flatten)]
    freshness: FreshnessArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast count`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let range = args.keys.range("holdfast count")?;
    let (consistency, revision) = (args.freshness.consistency(), args.revision.revision());
    let request = Request::Count { consistency, revision, range };
    let response =
        block_on(async { Ok(args.connect.cluster()?.read(consistency, request).await?) })?;
    let Response::Counted { revision, count } = response else {
        return Err(unexpected(&response));
    };
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => output.line(&count.to_string())?,
        Format::Json => output.json(&json!({ "count": count, "revision": revision }))?,
    };
    Ok(Exit::Done)
}
