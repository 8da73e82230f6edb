//! Formats watch events as text and JSON, and keeps a watch running across outages.

use std::io::Write;

use client::{Client, Error, ErrorCode, Event, Watch, Watcher};
use protocol::{Item, KeyRange};
use serde_json::{Map, Value};
use support::json::Values;
use support::json::insert_bytes;
use support::json::item_json;

use crate::outcome::{Exit, Failure};
use crate::output::Escaping;
use crate::timing::OUTAGE_PAUSE;

const COMPACTED_HINT: &str = "resynchronize from the current state: run `holdfast watch --now`, or \
    run `holdfast range -o json` and resume after the revision that it reports";

/// Names the net effect of a revision on a key: `created`, `set` or `deleted`.
pub(crate) fn verb(revision: u64, item: Option<&Item>) -> &'static str {
    match item {
        None => "deleted",
        Some(item) if item.create_revision == revision => "created",
        Some(_) => "set",
    }
}

/// Names the effect of one event: `created`, `set` or `deleted`. One revision can write a new key
/// several times, and only the first write counts as `created`.
fn verb_of(event: &Event) -> &'static str {
    let item = event.item.as_ref();
    if item.is_some_and(|item| item.version > 1) { "set" } else { verb(event.revision, item) }
}

/// Formats an event as tab-separated revision, change type, key and value, without a newline.
pub(crate) fn line(event: &Event, values: Values, escaping: Escaping) -> Vec<u8> {
    let mut line = format!("{}\t{}\t", event.revision, verb_of(event)).into_bytes();
    // The rest of a key after a tab would pass for the value.
    let key_escaping = if event.key.contains(&b'\t') { Escaping::Terminal } else { escaping };
    line.extend_from_slice(&key_escaping.field(&event.key));
    if let Some(item) = event.item.as_ref().filter(|_| values == Values::Shown) {
        line.push(b'\t');
        line.extend_from_slice(&escaping.field(&item.value));
    }
    line
}

/// Converts an event to a JSON object without its revision, time and user.
pub(crate) fn change(event: &Event, values: Values) -> Map<String, Value> {
    let mut object = Map::new();
    insert_bytes(&mut object, "key", &event.key);
    if let Some(item) = &event.item {
        object = item_json(&event.key, item, values);
    }
    let verb = verb_of(event);
    object.insert("change".to_owned(), Value::from(verb));
    if let Some(previous) = &event.previous {
        let mut previous = item_json(&event.key, previous, values);
        previous.remove("key");
        object.insert("previous".to_owned(), Value::from(previous));
    }
    object
}

/// Converts an event to a JSON object that includes its revision, time and user.
pub(crate) fn object(event: &Event, values: Values) -> Value {
    let mut object = change(event, values);
    object.insert("revision".to_owned(), Value::from(event.revision));
    if event.time_ms > 0 {
        object.insert("time_ms".to_owned(), Value::from(event.time_ms));
    }
    if !event.user.is_empty() {
        object.insert("user".to_owned(), Value::from(event.user.as_str()));
    }
    Value::from(object)
}

/// A watch that keeps retrying while the cluster is unavailable.
pub(crate) struct RetryingWatch {
    watcher: Watcher,
    /// The events received so far for an incomplete revision. The initial listing of existing keys
    /// is also buffered here until it is complete.
    partial: Vec<Event>,
    /// Whether the cluster has responded at least once.
    has_connected: bool,
    /// Whether the last response reported that the login is no longer valid.
    is_logged_out: bool,
}

impl RetryingWatch {
    /// Starts a watch at the position that `watch` specifies. Fails if the cluster is unreachable.
    pub(crate) async fn watch(client: &Client, watch: Watch) -> Result<RetryingWatch, Failure> {
        let watcher = client.watch(watch).await.map_err(failure_of)?;
        Ok(RetryingWatch {
            watcher,
            partial: Vec::new(),
            has_connected: true,
            is_logged_out: false,
        })
    }

    /// Starts a watch that first reports every existing key in `range`, and then all changes.
    pub(crate) fn mirror(client: &Client, range: KeyRange) -> RetryingWatch {
        let watcher = client.mirror(range);
        RetryingWatch { watcher, partial: Vec::new(), has_connected: false, is_logged_out: false }
    }

    /// Waits for the next batch of events.
    pub(crate) async fn next(&mut self) -> Result<Vec<Event>, Failure> {
        loop {
            match self.watcher.next().await {
                Ok(events) => {
                    (self.has_connected, self.is_logged_out) = (true, false);
                    return Ok(events);
                }
                Err(error) if !self.has_connected => return Err(failure_of(error)),
                // Retry once after an authentication error. The next connection reads the password
                // or token file again, and the file may have new credentials.
                Err(error) if error.code() == ErrorCode::Unauthenticated && !self.is_logged_out => {
                    self.is_logged_out = true;
                }
                Err(error) => wait_if_unavailable(failure_of(error)).await?,
            }
        }
    }

    /// Waits for one or more complete revisions, and returns their events grouped by revision. The
    /// initial listing of existing keys counts as one revision, even if it is empty. A watch that
    /// does not wait for new events returns an empty list once it has caught up.
    pub(crate) async fn next_revisions(&mut self) -> Result<Vec<Vec<Event>>, Failure> {
        loop {
            let is_snapshot = self.watcher.upto().is_none();
            let events = self.next().await?;
            if events.is_empty() && !is_snapshot {
                return Ok(Vec::new());
            }
            self.partial.extend(events);
            let Some(upto) = self.watcher.upto() else { continue };
            if is_snapshot {
                return Ok(vec![std::mem::take(&mut self.partial)]);
            }
            let complete = self.partial.partition_point(|event| event.revision <= upto.revision);
            let rest = self.partial.split_off(complete);
            let complete = std::mem::replace(&mut self.partial, rest);
            if !complete.is_empty() {
                let same = |one: &Event, next: &Event| one.revision == next.revision;
                return Ok(complete.chunk_by(same).map(<[Event]>::to_vec).collect());
            }
        }
    }

    /// The revision up to which all events have been received.
    pub(crate) fn revision(&self) -> u64 {
        self.watcher.upto().map_or(0, |upto| upto.revision)
    }
}

/// Decides whether to retry after `failure`. If the cluster is unavailable, prints a warning,
/// pauses and returns `Ok`. Returns any other failure as an error, because a retry would not fix
/// it.
pub(crate) async fn wait_if_unavailable(failure: Failure) -> Result<(), Failure> {
    if failure.exit != Exit::Unavailable {
        return Err(failure);
    }
    // A failed write to stderr cannot be reported anywhere.
    writeln!(std::io::stderr(), "warning: {}; still waiting", failure.message).ok();
    tokio::time::sleep(OUTAGE_PAUSE).await;
    Ok(())
}

/// Converts a watch error to a `Failure`. If the requested events were compacted, no retry can
/// succeed, so this adds a hint on how to resynchronize.
fn failure_of(error: Error) -> Failure {
    let is_compacted = error.code() == ErrorCode::Compacted;
    let failure = Failure::from(error);
    if is_compacted { failure.hint(COMPACTED_HINT) } else { failure }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use serde_json::json;

    use super::*;

    fn event(item: Option<Item>, previous: Option<Item>) -> Event {
        let (user, key) = ("ada".to_owned(), Bytes::from_static(b"a\tb"));
        Event { revision: 9, time_ms: 5, user, key, item, previous }
    }

    fn line(event: &Event, values: Values) -> String {
        String::from_utf8(super::line(event, values, Escaping::Pipe)).unwrap()
    }

    fn item(create_revision: u64) -> Item {
        let value = Bytes::from_static(b"two\nlines");
        Item { value, create_revision, mod_revision: 9, version: 3, session: 0 }
    }

    #[test]
    fn each_event_is_escaped_to_one_line() {
        assert_eq!(line(&event(None, None), Values::Shown), "9\tdeleted\ta\\tb");
        let first = Item { version: 1, ..item(9) };
        assert_eq!(line(&event(Some(first), None), Values::Left), "9\tcreated\ta\\tb");
        let set = line(&event(Some(item(2)), None), Values::Shown);
        assert_eq!(set, "9\tset\ta\\tb\ttwo\\nlines");
    }

    /// Regression test: when a transaction put a new key twice, both events were reported as
    /// `created`.
    #[test]
    fn second_put_in_the_revision_that_creates_a_key_sets_it() {
        let second = event(Some(Item { version: 2, ..item(9) }), None);
        assert_eq!(line(&second, Values::Left), "9\tset\ta\\tb");
        assert_eq!(change(&second, Values::Left)["change"], "set");
    }

    #[test]
    fn event_json_includes_the_user_and_the_previous_item() {
        let deleted = object(&event(None, Some(item(2))), Values::Left);
        let previous = json!({ "create_revision": 2, "mod_revision": 9, "version": 3 });
        let expected = json!({
            "key": "a\tb", "change": "deleted", "revision": 9, "time_ms": 5, "user": "ada",
            "previous": previous,
        });
        assert_eq!(deleted, expected);
    }
}
