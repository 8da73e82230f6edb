//! `holdfast trim`: deletes the oldest records of a prefix.

use std::ffi::OsString;

use serde_json::json;

use crate::connect::{ConnectArgs, block_on, bytes_of, position_arg, word_parser};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};

const LONG_ABOUT: &str = "\
Deletes the records that `holdfast append` has appended to PREFIX below a position, oldest first, \
and prints their number. Only keys that consist of PREFIX and 20 digits are deleted, so trimming \
`account-1` keeps the records of `account-10`. A range delete would remove them too.

A large trim takes several transactions. If it fails, run it again. To trim a log, use \
`holdfast log trim`.";

const AFTER_HELP: &str = "\
Examples:
  holdfast trim orders/ --before 5000   keep the records from position 5000 on";

/// Delete the records of a prefix below a position
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The prefix that was given to `holdfast append`
    #[arg(value_name = "PREFIX", value_parser = word_parser())]
    prefix: OsString,
    /// The lowest position that stays
    #[arg(long, value_name = "POSITION", value_parser = position_arg)]
    before: u64,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast trim`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let deleted = block_on(async {
        let (client, prefix) = (args.connect.cluster()?.client, bytes_of(args.prefix.clone()));
        client.trim_records(prefix, args.before).await.map_err(|error| {
            let failure = Failure::from(error);
            let message = format!("{}; the oldest records may have been deleted", failure.message);
            Failure { message, ..failure }
        })
    })?;
    let mut output = Output::stdout();
    match args.output.format {
        Format::Plain => output.line(&format!("deleted {deleted}"))?,
        Format::Json => output.json(&json!({ "deleted": deleted }))?,
    };
    Ok(Exit::Done)
}
