//! `holdfast range`: lists the keys of a range in order.

use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

use bytes::Bytes;
use protocol::{ErrorCode, KeyRange, Order, RangeItem, Request, Response, Scan};
use serde_json::json;
use support::json::{Values, item_json};

use crate::connect::{
    Cluster, ConnectArgs, FreshnessArgs, RevisionArgs, block_on, bytes_of, escaped, unexpected,
};
use crate::outcome::{Exit, Failure};
use crate::output::{Escaping, ListFormat, ListOutputArgs, Listing};
use crate::table::item_row;

const LONG_ABOUT: &str = "\
Reads keys in byte order and prints one line per key: the key, a tab and the value. A key or value \
with a line break is escaped, as are all control characters and invalid UTF-8 on a terminal. \
`-o json` carries any bytes.

All keys are read at one revision: the current revision when the command starts, or the one \
given with --revision. If that revision is compacted during a long scan, the command fails with \
`compacted` (exit code 1).";

const AFTER_HELP: &str = "\
Examples:
  holdfast range                            list all keys
  holdfast range user/                      list keys with the prefix user/ (as --prefix user/ does)
  holdfast range --from a --to c            list from a (inclusive) to c (exclusive)
  holdfast range user/ --keys-only --limit 10
  holdfast range user/ --reverse --limit 1  show the last key with the prefix
  holdfast range --revision 7               list all keys at revision 7
  holdfast range user/ -o table             print a table with revisions and versions
  holdfast range user/ -o json              {\"items\":[…],\"more\":false,\"revision\":7}";

/// The command that lists all keys. Error hints suggest this command.
const EVERY_KEY: &str = "holdfast range";

/// The hint for a listing that a compaction has interrupted.
pub(crate) const INCOMPLETE_HINT: &str = "the output is incomplete; run the command again, and write its \
    output to a file if its reader is slow";

/// List a range of keys in order
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    #[command(flatten)]
    keys: KeysArgs,
    /// Maximum number of keys to print
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// Print only keys, without values
    #[arg(long)]
    keys_only: bool,
    /// List in descending key order
    #[arg(long)]
    reverse: bool,
    #[command(flatten)]
    revision: RevisionArgs,
    #[command(flatten)]
    freshness: FreshnessArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: ListOutputArgs,
}

/// The arguments that select keys for read-only commands.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct KeysArgs {
    /// The key prefix [default: all keys]
    #[arg(value_name = "PREFIX", conflicts_with_all = ["from", "to", "all"])]
    beginning: Option<OsString>,
    /// Select all keys (the default)
    #[arg(long, conflicts_with_all = ["prefix", "from", "to"])]
    all: bool,
    #[command(flatten)]
    range: RangeArgs,
}

impl KeysArgs {
    /// Returns the selected key range, which defaults to all keys. `every_key` is a command line
    /// that selects all keys; error hints suggest it.
    pub(crate) fn range(&self, every_key: &str) -> Result<KeyRange, Failure> {
        reject_empty("PREFIX", self.beginning.as_ref(), every_key)?;
        self.range.select(self.beginning.as_ref(), KeyRange::prefix, every_key)
    }
}

/// The `--prefix`, `--from` and `--to` flags, which select a key range.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct RangeArgs {
    #[command(flatten)]
    prefix: PrefixArgs,
    /// Start of the key range (inclusive)
    #[arg(long, value_name = "A", conflicts_with = "prefix")]
    from: Option<OsString>,
    /// End of the key range (exclusive)
    #[arg(long, value_name = "B", conflicts_with = "prefix")]
    to: Option<OsString>,
}

impl RangeArgs {
    /// Returns the key range that the flags and the `positional` argument select. The default is
    /// all keys. If there is a positional argument but no `--prefix`, `alone` converts that
    /// argument to a range.
    ///
    /// An empty argument is rejected: it usually comes from an unset shell variable, and would
    /// select every key. The error's hint suggests the command line `every_key`, which selects all
    /// keys on purpose.
    pub(crate) fn select(
        &self,
        positional: Option<&OsString>,
        alone: impl FnOnce(Bytes) -> KeyRange,
        every_key: &str,
    ) -> Result<KeyRange, Failure> {
        for (flag, word) in [("--from", &self.from), ("--to", &self.to)] {
            reject_empty(flag, word.as_ref(), every_key)?;
        }
        if let Some(prefix) = self.prefix.resolve(positional, every_key)? {
            return Ok(KeyRange::prefix(prefix));
        }
        if let Some(word) = positional {
            return Ok(alone(bytes_of(word.clone())));
        }
        let start = self.from.clone().map_or_default(bytes_of);
        Ok(KeyRange { start, end: self.to.clone().map(bytes_of) })
    }

    /// Whether `--from` was given without `--to`.
    pub(crate) fn has_only_start(&self) -> bool {
        self.from.is_some() && self.to.is_none()
    }

    /// Whether `--prefix` was given without a value.
    pub(crate) fn has_bare_prefix(&self) -> bool {
        self.prefix.prefix == Some(None)
    }
}

/// The prefix flag, accepted as `--prefix P` or in etcdctl's order, `P --prefix`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct PrefixArgs {
    /// Select by the prefix P; `P --prefix` is equivalent
    #[arg(long, value_name = "P")]
    #[expect(clippy::option_option, reason = "clap's type for a flag with an optional value")]
    prefix: Option<Option<OsString>>,
}

impl PrefixArgs {
    /// Returns the prefix, or `None` if `--prefix` was not given. If the flag has no value, the
    /// `positional` argument is the prefix. `every_key` is a command line that selects everything;
    /// error hints suggest it.
    pub(crate) fn resolve(
        &self,
        positional: Option<&OsString>,
        every_key: &str,
    ) -> Result<Option<Bytes>, Failure> {
        let Some(value) = &self.prefix else { return Ok(None) };
        match (value.as_ref(), positional) {
            (Some(prefix), None) | (None, Some(prefix)) => {
                reject_empty("--prefix", Some(prefix), every_key)?;
                Ok(Some(bytes_of(prefix.clone())))
            }
            (Some(prefix), Some(word)) => Err(Failure::usage(format!(
                "the argument `{}` cannot be used with `--prefix {}`",
                escaped(word.as_bytes()),
                escaped(prefix.as_bytes())
            ))
            .hint("give the prefix once: `--prefix P`")),
            (None, None) => {
                Err(Failure::usage("a value is required for --prefix; is a variable not set?")
                    .hint(format!("to select everything, run `{every_key}`")))
            }
        }
    }
}

fn reject_empty(name: &str, word: Option<&OsString>, every_key: &str) -> Result<(), Failure> {
    if word.is_none_or(|word| !word.is_empty()) {
        return Ok(());
    }
    Err(Failure::usage(format!("{name} must not be empty; is a variable not set?"))
        .hint(format!("to select everything, run `{every_key}`")))
}

/// Runs `holdfast range`.
pub fn run(args: &Args) -> Result<Exit, Failure> {
    let scan = Scan {
        consistency: args.freshness.consistency(),
        revision: args.revision.revision(),
        order: if args.reverse { Order::Descending } else { Order::Ascending },
        keys_only: args.keys_only,
        ..Scan::new(args.keys.range(EVERY_KEY)?)
    };
    list(scan, args.limit.unwrap_or(u64::MAX), &args.connect, args.output.format)
}

/// Prints at most `limit` keys of a scan.
pub(crate) fn list(
    scan: Scan,
    limit: u64,
    connect: &ConnectArgs,
    format: ListFormat,
) -> Result<Exit, Failure> {
    let values = if scan.keys_only { Values::Left } else { Values::Shown };
    let mut pages = Pages { rest: Some(scan), left: limit, revision: 0 };
    let escaping = Escaping::for_stdout();
    let line = |line: &mut Vec<u8>, RangeItem { key, item }: &RangeItem| {
        line.extend_from_slice(&escaping.field(key));
        if values == Values::Shown {
            line.push(b'\t');
            line.extend_from_slice(&escaping.field(&item.value));
        }
    };
    let object = |RangeItem { key, item }: &RangeItem| item_json(key, item, values);
    let row = |RangeItem { key, item }: &RangeItem| item_row(key, item, values);
    block_on(async {
        let cluster = connect.cluster()?;
        let mut listing = Listing::stdout(format, "items", values.headings());
        while let Some(items) = pages.next(&cluster).await? {
            if !listing.write(&items, line, object, row)? {
                break;
            }
        }
        listing.finish(&json!({ "more": pages.rest.is_some(), "revision": pages.revision }))
    })?;
    Ok(Exit::Done)
}

/// A cursor that reads a key range page by page.
struct Pages {
    /// The scan for the remaining keys, or `None` at the end of the range.
    rest: Option<Scan>,
    /// The number of keys that `--limit` still allows.
    left: u64,
    /// The revision at which the pages are read, or 0 before the first page.
    revision: u64,
}

impl Pages {
    /// Reads the next page. Returns `None` at the end of the range or when the limit is reached.
    async fn next(&mut self, cluster: &Cluster) -> Result<Option<Vec<RangeItem>>, Failure> {
        let Some(rest) = self.rest.clone().filter(|_| self.left > 0) else { return Ok(None) };
        let scan = Scan { limit: u32::try_from(self.left).unwrap_or(0), ..rest };
        let response = cluster.read(scan.consistency, Request::Scan(scan.clone())).await;
        let response = response.map_err(|error| match Failure::from(error) {
            failure if self.revision == 0 => failure,
            failure => failure.hint_if(ErrorCode::Compacted, INCOMPLETE_HINT),
        })?;
        let Response::Range { revision, items, more } = response else {
            return Err(unexpected(&response));
        };
        self.revision = revision;
        self.left = self.left.saturating_sub(u64::try_from(items.len()).unwrap_or(u64::MAX));
        self.rest = items.last().filter(|_| more).map(|last| scan.after_page(revision, &last.key));
        Ok(Some(items))
    }
}
