//! `holdfast get`: reads a key.

use std::ffi::OsString;

use bytes::Bytes;
use protocol::{Item, KeyRange, Request, Response, Scan};
use serde_json::Value;
use support::json::{Values, item_json};

use crate::connect::{
    ConnectArgs, FreshnessArgs, RevisionArgs, block_on, bytes_of, escaped, unexpected, word_parser,
};
use crate::outcome::{Exit, Failure};
use crate::output::{Escaping, ListFormat, ListOutputArgs, Output};
use crate::range::{self, PrefixArgs};
use crate::table::{Table, item_row};

const LONG_ABOUT: &str = "\
Reads a key and prints its value byte for byte, followed by a newline. --raw omits the newline. \
On a terminal, control characters other than newlines and tabs are escaped, unless --raw is \
given. The exit code is 3 if the key does not exist.

Reads are linearizable: every node returns the latest acknowledged value. With --stale, one node \
reads its local state, which may be out of date. Stale reads also work without a quorum.

--prefix reads all keys that start with P. `holdfast range` does the same and has more options.";

const AFTER_HELP: &str = "\
Examples:
  holdfast get city
  holdfast get photo --raw > photo.jpg
  holdfast get city -o json        include the revisions and the version
  holdfast get city --stale        read even without a quorum
  holdfast get city --revision 7   read the value at revision 7
  holdfast get --prefix user/      read all keys with the prefix user/, and their values
  holdfast get user/ --prefix      the same, in etcdctl's argument order";

const ZNODE_HINT: &str = "znodes are separate from keys; `holdfast znode get PATH` reads a znode";

/// Read a key
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The key to read
    #[arg(value_name = "KEY", value_parser = word_parser(), required_unless_present = "prefix")]
    key: Option<OsString>,
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Print only the value, without escaping or a trailing newline
    #[arg(long, conflicts_with_all = ["format", "prefix"])]
    raw: bool,
    /// With --prefix: maximum number of keys to print
    #[arg(long, value_name = "N", requires = "prefix", conflicts_with = "raw")]
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// With --prefix: print only keys, without values
    #[arg(long, requires = "prefix", conflicts_with = "raw")]
    keys_only: bool,
    /// etcdctl's flag for the default output of one key
    #[arg(long, hide = true)]
    print_value_only: bool,
    #[command(flatten)]
    revision: RevisionArgs,
    #[command(flatten)]
    freshness: FreshnessArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: ListOutputArgs,
}

/// Runs `holdfast get`.
pub fn run(args: Args) -> Result<Exit, Failure> {
    let (consistency, revision) = (args.freshness.consistency(), args.revision.revision());
    if let Some(prefix) = args.prefix.resolve(args.key.as_ref(), "holdfast range")? {
        if args.print_value_only {
            return Err(Failure::usage("--print-value-only cannot be used with --prefix")
                .hint("each line has a key, a tab and the value; `-o json` has them as fields"));
        }
        let (range, keys_only) = (KeyRange::prefix(prefix), args.keys_only);
        let scan = Scan { consistency, revision, keys_only, ..Scan::new(range) };
        return range::list(
            scan,
            args.limit.unwrap_or(u64::MAX),
            &args.connect,
            args.output.format,
        );
    }
    let key = bytes_of(args.key.expect("clap requires a key without --prefix"));
    let request = match revision {
        0 => Request::Get { consistency, key: key.clone() },
        _ => Request::GetAt { consistency, revision, key: key.clone() },
    };
    let response =
        block_on(async { Ok(args.connect.cluster()?.read(consistency, request).await?) })?;
    let Response::Get { revision, item } = response else { return Err(unexpected(&response)) };
    let Some(item) = item else {
        let message = format!("key `{}` does not exist at revision {revision}", escaped(&key));
        let hint = key.starts_with(b"/").then(|| ZNODE_HINT.to_owned());
        return Err(Failure { hint, ..Failure::new(Exit::NotFound, message) });
    };
    if args.raw {
        Output::stdout().write(&item.value)?;
    } else {
        write(&key, revision, &item, args.output.format)?;
    }
    Ok(Exit::Done)
}

fn write(key: &Bytes, revision: u64, item: &Item, format: ListFormat) -> Result<(), Failure> {
    let mut output = Output::stdout();
    match format {
        ListFormat::Plain => {
            output.write(&Escaping::for_stdout().text(&item.value))? && output.write(b"\n")?
        }
        ListFormat::Json => {
            let mut object = item_json(key, item, Values::Shown);
            object.insert("revision".to_owned(), Value::from(revision));
            output.json(&Value::from(object))?
        }
        ListFormat::Table => {
            let mut table = Table::new(Values::Shown.headings());
            output.write(table.lines(vec![item_row(key, item, Values::Shown)]).as_bytes())?
        }
    };
    Ok(())
}
