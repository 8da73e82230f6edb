//! Checks that watchers receive exactly the key changes that the cluster applied.
//!
//! Each change is recorded from the first node that applies it. It does not matter which node that
//! is, because the [oracle](super::oracle) checks that nodes have the same state at the same
//! applied index.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use protocol::{ChangePosition, Event, Item, Watch};
use state::{ChangeRef, ItemRef, LOG_KEYS, RESERVED_KEYS, RevisionError, State};

use super::values::expand;

/// A key change, built either from a node's state or from a watch event.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Change {
    revision: u64,
    time_ms: u64,
    key: Bytes,
    before: Option<KeyVersion>,
    after: Option<KeyVersion>,
}

/// One version of a key: its value digest and metadata.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct KeyVersion {
    value: Digest,
    create_revision: u64,
    mod_revision: u64,
    version: u64,
}

/// The length and the checksum of a value.
type Digest = (usize, u32);

fn digest(value: &[u8]) -> Digest {
    (value.len(), crc32fast::hash(value))
}

impl KeyVersion {
    fn stored(item: ItemRef<'_>) -> KeyVersion {
        let ItemRef { value_bytes, checksum, create_revision, mod_revision, version, .. } = item;
        let value = (value_bytes as usize, checksum);
        KeyVersion { value, create_revision, mod_revision, version }
    }

    fn received(item: &Item) -> KeyVersion {
        let Item { create_revision, mod_revision, version, .. } = *item;
        KeyVersion { value: digest(&item.value), create_revision, mod_revision, version }
    }

    fn without_value(self) -> KeyVersion {
        KeyVersion { value: digest(&[]), ..self }
    }
}

impl Change {
    fn stored(change: &ChangeRef<'_>, state: &State) -> Change {
        Change {
            revision: change.revision,
            time_ms: state.revision_meta(change.revision).ms,
            key: Bytes::copy_from_slice(&change.key.bytes()),
            before: change.before.map(KeyVersion::stored),
            after: change.after.map(KeyVersion::stored),
        }
    }

    fn from_event(event: &Event) -> Change {
        Change {
            revision: event.revision,
            time_ms: event.time_ms,
            key: event.key.clone(),
            before: event.previous.as_ref().map(KeyVersion::received),
            after: event.item.as_ref().map(KeyVersion::received),
        }
    }

    /// Returns this change in the form in which `watch` must report it. `None` if the watch filters
    /// it out.
    fn wanted_by(&self, watch: &Watch) -> Option<Change> {
        // Only a watch that ends exactly at the reserved keys includes the keys of logs.
        let has_logs = watch.range.end.as_deref() == Some(RESERVED_KEYS);
        let end = if has_logs { RESERVED_KEYS } else { LOG_KEYS };
        let is_visible = *self.key < *end && watch.range.contains(&self.key);
        let is_wanted = is_visible && watch.kind.includes(self.after.is_some());
        let shown = |held: KeyVersion| if watch.keys_only { held.without_value() } else { held };
        is_wanted.then(|| Change {
            before: self.before.filter(|_| watch.previous).map(shown),
            after: self.after.map(shown),
            ..self.clone()
        })
    }
}

/// A response to a watch request, as received by the client.
#[derive(Clone, Debug)]
pub struct WatchResponse {
    /// The watch request.
    pub watch: Watch,
    /// The watch position before this response. The response's events all come after it.
    pub after: ChangePosition,
    /// The watch position after this response. The response contains every matching event up to
    /// this position.
    pub upto: ChangePosition,
    /// The events in the response.
    pub events: Vec<Event>,
}

/// All key changes in order, against which watch responses are checked.
#[derive(Debug, Default)]
pub struct WatchChecker {
    /// All recorded key changes, each with the watch position right after it. Changes made before
    /// the cluster began to keep history are not included.
    changes: Vec<(ChangePosition, Change)>,
    newest: u64,
    /// The newest revision applied by a node with corrupt memory.
    untrusted_revision: u64,
    /// The changes that nodes with corrupt memory have applied, in order.
    untrusted_changes: Vec<Change>,
    /// Responses whose check is deferred because they include revisions not recorded yet.
    early: Vec<WatchResponse>,
    /// Whether changes may be compacted before they are recorded, as an import batch does.
    allows_gaps: bool,
    /// The revisions that were compacted before they were recorded.
    gaps: Vec<Range<u64>>,
}

impl WatchChecker {
    /// Creates a checker. With `allows_gaps`, the run must have no watches and no historical reads,
    /// because they cannot be checked against an incomplete record.
    pub fn new(allows_gaps: bool) -> WatchChecker {
        WatchChecker { allows_gaps, ..WatchChecker::default() }
    }

    /// Records the new changes in a node's state and checks the responses that were waiting for
    /// them.
    pub fn record(&mut self, state: &State) -> Result<(), String> {
        if state.revision() <= self.newest {
            return Ok(());
        }
        let first = match state.changes_after(self.newest.into()).err() {
            None => self.newest + 1,
            Some(
                RevisionError::Compacted { oldest, .. }
                | RevisionError::BeforeWindow { oldest, .. },
            ) if self.changes.is_empty() || self.allows_gaps => oldest,
            Some(RevisionError::NoHistory) => return Ok(()),
            Some(error) => {
                return Err(format!("the checker missed part of the change history: {error}"));
            }
        };
        if first > self.newest + 1 {
            self.gaps.push(self.newest + 1..first);
        }
        let mut at = ChangePosition::default();
        for change in state.changes_after((first - 1).into()).map_err(|error| error.to_string())? {
            let before = change.revision - 1;
            at = if at.revision == before { at } else { before.into() };
            at.changes += 1;
            self.changes.push((at, Change::stored(&change, state)));
        }
        self.newest = state.revision();
        let (known, early) = std::mem::take(&mut self.early)
            .into_iter()
            .partition(|response| response.upto.revision <= self.newest);
        self.early = early;
        known.iter().try_for_each(|response: &WatchResponse| self.check(response))
    }

    /// Records the new changes in a possibly corrupt state. Their revisions are exempt from checks
    /// until an intact node applies them, which may never happen.
    pub fn record_untrusted(&mut self, state: &State) {
        if state.revision() <= self.untrusted_revision {
            return;
        }
        let after = match state.changes_after(self.untrusted_revision.into()).err() {
            Some(
                RevisionError::Compacted { oldest, .. }
                | RevisionError::BeforeWindow { oldest, .. },
            ) => oldest - 1,
            _ => self.untrusted_revision,
        };
        let changes = state.changes_after(after.into()).into_iter().flatten();
        self.untrusted_changes.extend(changes.map(|change| Change::stored(&change, state)));
        self.untrusted_revision = state.revision();
    }

    /// Whether a node with corrupt memory made other changes than the intact nodes in a revision
    /// that `response` covers. A bit flip can decide a condition of a transaction, and the node
    /// sends the resulting events until its self-check finds the flip.
    fn covers_diverged_revision(&self, response: &WatchResponse) -> bool {
        let WatchResponse { after, upto, .. } = response;
        let covered = after.revision + 1..=upto.revision + u64::from(upto.changes > 0);
        self.untrusted_changes.chunk_by(|a, b| a.revision == b.revision).any(|untrusted| {
            let revision = untrusted[0].revision;
            let intact = self.changes.iter().map(|(_, change)| change);
            covered.contains(&revision) && intact.filter(|it| it.revision == revision).ne(untrusted)
        })
    }

    /// Whether a revision was applied only by nodes with possibly corrupt state.
    fn is_untrusted(&self, revision: u64) -> bool {
        self.newest < revision && revision <= self.untrusted_revision
    }

    /// The revision, the log entry timestamp in milliseconds, and the key of every change, in
    /// order.
    pub fn keys(&self) -> impl Iterator<Item = (u64, u64, &[u8])> {
        self.changes.iter().map(|(_, change)| (change.revision, change.time_ms, &*change.key))
    }

    /// Whether any change has been recorded, which requires a node that keeps revision history.
    pub fn has_begun(&self) -> bool {
        self.newest > 0
    }

    /// Returns the oldest revision that a linearizable read may return if it starts now. Returns 0
    /// once any node's state machine may be corrupt, because such a node's revisions are not
    /// reliable.
    pub fn linearizable_revision_min(&self) -> u64 {
        if self.untrusted_revision == 0 { self.newest } else { 0 }
    }

    /// Checks a watch response, or defers the check until its revisions are recorded.
    pub fn check_response(&mut self, response: WatchResponse) -> Result<(), String> {
        if response.upto.revision > self.newest {
            self.early.push(response);
            return Ok(());
        }
        self.check(&response)
    }

    /// The changes that `watch` must report after the position `after`.
    fn wanted(
        &self,
        watch: &Watch,
        after: ChangePosition,
    ) -> impl Iterator<Item = (ChangePosition, Change)> {
        let first = self.changes.partition_point(|(at, _)| *at <= after);
        let later = self.changes.iter().skip(first);
        later.filter_map(|(at, change)| Some((*at, change.wanted_by(watch)?)))
    }

    /// Whether `watch` has changes to report after the position `after`.
    pub fn has_more(&self, watch: &Watch, after: ChangePosition) -> bool {
        self.wanted(watch, after).next().is_some()
    }

    /// Checks that a response has exactly the matching changes between its two positions, in order.
    fn check(&self, response: &WatchResponse) -> Result<(), String> {
        let WatchResponse { watch, after, upto, events } = response;
        let mut happened =
            self.wanted(watch, *after).take_while(|(at, _)| at <= upto).map(|(_, change)| change);
        let mut received = events.iter().map(Change::from_event);
        loop {
            match (happened.next(), received.next()) {
                (None, None) if upto >= after => return Ok(()),
                (happened, received) if happened == received && happened.is_some() => {}
                _ if self.covers_diverged_revision(response) => return Ok(()),
                (happened, received) => {
                    return Err(format!(
                        "{watch:?} received {received:?} between {after:?} and {upto:?}, \
                         expected {happened:?}"
                    ));
                }
            }
        }
    }

    /// Checks at the end of a run that no client received a revision that was never applied.
    pub fn end(&self) -> Result<(), String> {
        let response =
            self.early.iter().find(|response| !self.is_untrusted(response.upto.revision));
        response.map_or(Ok(()), |response| {
            Err(format!("a client received a revision that no node applied: {response:?}"))
        })
    }

    /// The first revision after `revision` that has changed a key with this `prefix`.
    pub fn next_change(&self, prefix: &str, revision: u64) -> Option<u64> {
        let first = self.changes.partition_point(|(_, change)| change.revision <= revision);
        let mut later = self.changes[first..].iter().map(|(_, change)| change);
        later.find(|change| change.key.starts_with(prefix.as_bytes())).map(|change| change.revision)
    }

    /// Whether `revision` set `key` to `value`, or deleted it for `None`. Also true if the
    /// revision's changes could not be recorded.
    pub fn has(&self, key: &str, revision: u64, value: Option<&String>) -> bool {
        self.has_value(key.as_bytes(), revision, value.map(|name| expand(name)).as_deref())
    }

    /// Like [`WatchChecker::has`], for any bytes.
    pub fn has_value(&self, key: &[u8], revision: u64, value: Option<&[u8]>) -> bool {
        let value = value.map(digest);
        let first = self.changes.partition_point(|(_, change)| change.revision < revision);
        let mut own = self.changes.iter().skip(first);
        let is_known = self.changes.first().is_some_and(|(_, first)| first.revision <= revision);
        !is_known
            || self.gaps.iter().any(|gap| gap.contains(&revision))
            || self.is_untrusted(revision)
            || own.any(|(_, change)| {
                change.revision == revision
                    && *change.key == *key
                    && change.after.map(|held| held.value) == value
            })
    }
}

impl fmt::Display for WatchResponse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let WatchResponse { after, upto, events, .. } = self;
        write!(f, "{} events between {after:?} and {upto:?}", events.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_revisions_applied_solely_by_corrupt_nodes_are_skipped() {
        let key = Bytes::from_static(b"a");
        let removal = Change { revision: 1, time_ms: 0, key, before: None, after: None };
        let changes = vec![(ChangePosition::from(1), removal)];
        let watch_checker =
            WatchChecker { changes, newest: 2, untrusted_revision: 3, ..WatchChecker::default() };
        let believed = [1, 2, 3, 4].map(|revision| watch_checker.has("a", revision, None));
        assert_eq!(believed, [true, false, true, false]);
    }

    #[test]
    fn missing_event_is_excused_only_in_a_revision_that_diverged() {
        let removal = |revision, key: &'static str| Change {
            revision,
            time_ms: 0,
            key: key.into(),
            before: None,
            after: None,
        };
        let changes = (1..=4)
            .map(|revision| {
                (ChangePosition { revision: revision - 1, changes: 1 }, removal(revision, "a"))
            })
            .collect();
        let untrusted_changes = vec![removal(2, "a"), removal(3, "b"), removal(4, "a")];
        let mut watch_checker =
            WatchChecker { changes, newest: 4, untrusted_changes, ..WatchChecker::default() };
        let watch = Watch::new(protocol::KeyRange { start: Bytes::new(), end: None });
        let is_excused = [1, 2, 3, 4].map(|revision: u64| {
            let (after, upto) = ((revision - 1).into(), revision.into());
            let response = WatchResponse { watch: watch.clone(), after, upto, events: Vec::new() };
            watch_checker.check_response(response).is_ok()
        });
        assert_eq!(is_excused, [false, false, true, false]);
    }
}
