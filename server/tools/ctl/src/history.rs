//! `holdfast history`: shows the retained revisions of a key.

use std::ffi::OsString;

use bytes::Bytes;
use protocol::{Consistency, ErrorCode, KeyChange, Request, Response};
use serde_json::{Map, Value, json};
use support::json::Values;
use support::json::insert_bytes;
use support::json::item_json;

use crate::connect::{
    Cluster, ConnectArgs, FreshnessArgs, block_on, bytes_of, escaped, unexpected, word_parser,
};
use crate::events::verb;
use crate::outcome::{Exit, Failure};
use crate::output::{Escaping, ListOutputArgs, Listing};
use crate::range::INCOMPLETE_HINT;
use crate::table::cell;

const HEADINGS: [&str; 3] = ["REVISION", "CHANGE", "VALUE"];

const LONG_ABOUT: &str = "\
Shows the retained MVCC history of a key, newest change first. Each line has the revision, the \
kind of change (created, set or deleted) and the value. A value with a line break is \
escaped, and so are all control characters on a terminal; `get --raw --revision` prints the exact bytes.

The exit code is 3 if the key has no retained history.";

const AFTER_HELP: &str = "\
Examples:
  holdfast history city
  holdfast history city --limit 1     show only the latest change
  holdfast history city -o table      print a table with column headings
  holdfast history city -o json       {\"changes\":[…],\"compacted\":1,\"more\":false,\"revision\":7}";

/// Show the revision history of a key
#[derive(Debug, clap::Args)]
#[command(long_about = LONG_ABOUT, after_help = AFTER_HELP)]
pub struct Args {
    /// The key
    #[arg(value_name = "KEY", value_parser = word_parser())]
    key: OsString,
    /// Maximum number of changes to print
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    #[command(flatten)]
    freshness: FreshnessArgs,
    #[command(flatten)]
    connect: ConnectArgs,
    #[command(flatten)]
    output: ListOutputArgs,
}

/// Runs `holdfast history`.
pub fn run(args: Args) -> Result<Exit, Failure> {
    let mut pages = Pages {
        key: bytes_of(args.key),
        consistency: args.freshness.consistency(),
        before: 0,
        left: args.limit.unwrap_or(u64::MAX),
        revision: 0,
        compacted: 0,
        more: true,
    };
    let key = pages.key.clone();
    block_on(async {
        let cluster = args.connect.cluster()?;
        let mut listing = Listing::stdout(args.output.format, "changes", &HEADINGS);
        let escaping = Escaping::for_stdout();
        let line = |text: &mut Vec<u8>, change: &KeyChange| line(text, change, escaping);
        while let Some(changes) = pages.next(&cluster).await? {
            if !listing.write(&changes, line, |change| object(&key, change), row)? {
                break;
            }
        }
        let Pages { revision, compacted, more, .. } = pages;
        listing.finish(&json!({ "compacted": compacted, "more": more, "revision": revision }))
    })?;
    if pages.before == 0 {
        let (key, since) = (escaped(&key), pages.compacted);
        let message =
            format!("key `{key}` does not exist and has no history since revision {since}");
        return Err(Failure::new(Exit::NotFound, message));
    }
    Ok(Exit::Done)
}

fn line(line: &mut Vec<u8>, change: &KeyChange, escaping: Escaping) {
    line.extend_from_slice(
        format!("{}\t{}", change.revision, verb(change.revision, change.item.as_ref())).as_bytes(),
    );
    if let Some(item) = &change.item {
        line.push(b'\t');
        line.extend_from_slice(&escaping.field(&item.value));
    }
}

fn row(change: &KeyChange) -> Vec<String> {
    let value = change.item.as_ref().map(|item| cell(&item.value));
    let verb = verb(change.revision, change.item.as_ref()).to_owned();
    vec![change.revision.to_string(), verb, value.unwrap_or_default()]
}

fn object(key: &[u8], change: &KeyChange) -> Map<String, Value> {
    let mut object = Map::new();
    insert_bytes(&mut object, "key", key);
    if let Some(item) = &change.item {
        object = item_json(key, item, Values::Shown);
    }
    object.insert("revision".to_owned(), Value::from(change.revision));
    object.insert("change".to_owned(), Value::from(verb(change.revision, change.item.as_ref())));
    object
}

/// A cursor that reads a key's history page by page, newest first.
struct Pages {
    key: Bytes,
    consistency: Consistency,
    /// The revision of the last change read, or 0 before the first page.
    before: u64,
    /// The number of changes that `--limit` still allows.
    left: u64,
    /// The store revision at which the first page was read.
    revision: u64,
    compacted: u64,
    /// Whether older changes remain.
    more: bool,
}

impl Pages {
    /// Reads the next page. Returns `None` at the end of the history or when the limit is reached.
    async fn next(&mut self, cluster: &Cluster) -> Result<Option<Vec<KeyChange>>, Failure> {
        if !self.more || self.left == 0 {
            return Ok(None);
        }
        let (consistency, key, before) = (self.consistency, self.key.clone(), self.before);
        let limit = u32::try_from(self.left).unwrap_or(0);
        let request = Request::History { consistency, key, before, limit };
        let response = cluster.read(consistency, request).await?;
        let Response::History { revision, compacted, changes, more } = response else {
            return Err(unexpected(&response));
        };
        if before == 0 {
            self.revision = revision;
        } else if compacted >= before && compacted > self.compacted {
            let message = format!(
                "the changes before revision {before} were compacted while they were being listed"
            );
            let error = protocol::Error::not_done(ErrorCode::Compacted, message);
            return Err(Failure::from(client::Error::from(error)).hint(INCOMPLETE_HINT));
        }
        self.compacted = compacted;
        self.left = self.left.saturating_sub(u64::try_from(changes.len()).unwrap_or(u64::MAX));
        self.before = changes.last().map_or(before, |last| last.revision);
        self.more = more && !changes.is_empty();
        Ok(Some(changes))
    }
}

#[cfg(test)]
mod tests {
    use protocol::Item;

    use super::*;

    fn change(revision: u64, item: Option<(u64, &'static [u8])>) -> KeyChange {
        let item = item.map(|(create_revision, value)| Item {
            value: Bytes::from_static(value),
            create_revision,
            mod_revision: revision,
            version: 1,
            session: 0,
        });
        KeyChange { revision, item }
    }

    #[test]
    fn each_change_is_escaped_to_one_line() {
        let text = |change: &KeyChange| {
            let mut bytes = Vec::new();
            line(&mut bytes, change, Escaping::Terminal);
            String::from_utf8(bytes).unwrap()
        };
        assert_eq!(text(&change(9, None)), "9\tdeleted");
        assert_eq!(text(&change(7, Some((2, b"two\nlines")))), "7\tset\ttwo\\nlines");
        assert_eq!(text(&change(2, Some((2, b"")))), "2\tcreated\t");
    }

    #[test]
    fn change_json_includes_the_item_at_that_revision() {
        let deleted = Value::from(object(b"k", &change(9, None)));
        assert_eq!(deleted, json!({ "key": "k", "revision": 9, "change": "deleted" }));
        let set = object(b"k", &change(7, Some((2, b"v"))));
        assert_eq!((&set["change"], &set["value"]), (&json!("set"), &json!("v")));
    }
}
