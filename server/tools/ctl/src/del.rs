//! `holdfast del`: delete a key or a range of keys.

use std::ffi::OsString;

use client::DeleteReply;
use protocol::KeyRange;
use serde_json::json;

use crate::connect::{ConnectArgs, block_on, bytes_of, word_parser};
use crate::outcome::{Exit, Failure};
use crate::output::{Format, Output, OutputArgs};
use crate::range::RangeArgs;
use crate::shell;

const LONG_ABOUT: &str = "\
Deletes one key, or atomically deletes all keys in a range, and prints the number of deleted \
keys. The exit code is 3 if no key matched.

The prefix must follow --prefix. etcdctl's order, `del P --prefix`, is rejected: a script that \
runs `del KEY --prefix $P` with P unset would otherwise delete every key that starts with KEY.";

const AFTER_HELP: &str = "\
Examples:
  holdfast del city
  holdfast del --prefix user/     delete all keys with the prefix user/
  holdfast del --from a --to c    delete from a (inclusive) to c (exclusive)
  holdfast del --from a --to-end  delete a and all later keys
  holdfast del --all              delete all keys";

/// Delete a key or a range of keys
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
#[command(mut_arg("prefix", |prefix| prefix.help("Delete all keys with the prefix P (required)")))]
pub struct Args {
    /// The key to delete
    #[arg(value_name = "KEY", value_parser = word_parser(), conflicts_with_all = ["from", "to", "all"])]
    #[arg(required_unless_present_any = ["prefix", "from", "to", "all"])]
    key: Option<OsString>,
    #[command(flatten)]
    range: RangeArgs,
    /// With --from, delete all later keys
    #[arg(long, requires = "from", conflicts_with_all = ["key", "prefix", "to", "all"])]
    to_end: bool,
    /// Delete all keys
    #[arg(long, conflicts_with_all = ["prefix", "from", "to"])]
    all: bool,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs `holdfast del`.
pub fn run(args: Args) -> Result<Exit, Failure> {
    if args.range.has_bare_prefix() {
        let prefix = args.key.map_or_else(|| "P".to_owned(), |key| shell::word(key.display()));
        // Suggest `--prefix=P` if the prefix begins with a dash, because clap accepts such a value
        // only after an equals sign.
        let separator = if prefix.trim_start_matches('\'').starts_with('-') { '=' } else { ' ' };
        let hint = format!(
            "the prefix must follow the flag; `holdfast count --prefix{separator}{prefix}` shows \
             how many keys it selects"
        );
        return Err(
            Failure::usage("a value is required for --prefix; nothing was deleted").hint(hint)
        );
    }
    // An empty argument usually comes from an unset variable, so the hint must not offer `--all`.
    let range = args.range.select(args.key.as_ref(), KeyRange::key, "holdfast range").map_err(
        |failure| {
            failure.hint("nothing was deleted; give one key, or one non-empty prefix or range")
        },
    )?;
    if args.range.has_only_start() && !args.to_end {
        return Err(Failure::usage("--from needs the end of the range; nothing was deleted")
            .hint("add --to B, or --to-end to delete all later keys; a single key needs no flag"));
    }
    let key = args.key.map(bytes_of);
    let reply = block_on(async {
        let client = args.connect.cluster()?.client;
        let reply = match key {
            Some(key) => client.delete(key).await,
            None => client.delete_range(range).await,
        };
        Ok(reply?)
    })?;
    report(reply, args.output.format)
}

fn report(reply: DeleteReply, format: Format) -> Result<Exit, Failure> {
    let DeleteReply { revision, deleted } = reply;
    let mut output = Output::stdout();
    match format {
        Format::Plain => output.line(&format!("deleted {deleted}"))?,
        Format::Json => output.json(&json!({ "deleted": deleted, "revision": revision }))?,
    };
    Ok(if deleted == 0 { Exit::NotFound } else { Exit::Done })
}
