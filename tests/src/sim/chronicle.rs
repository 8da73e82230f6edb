//! What became of the keys, as the first node to apply each change has it; and whether those who watch were told exactly that.
//!
//! Nodes that have applied the same index have the same state, which the oracle sees to, so it does not matter who was first.

use std::fmt;

use bytes::Bytes;
use protocol::{ChangePosition, Event, Item, Watch};
use server::state_machine::{ItemRef, OWN_KEYS, RevisionError, State};

use super::values::expand;

/// A change of a key, whoever tells it.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Change {
    revision: u64,
    time_ms: u64,
    key: Bytes,
    before: Option<Held>,
    after: Option<Held>,
}

/// What a key held.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Held {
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

impl Held {
    fn stored(item: ItemRef<'_>) -> Held {
        let ItemRef { value_bytes, checksum, create_revision, mod_revision, version, .. } = item;
        let value = (value_bytes as usize, checksum);
        Held { value, create_revision, mod_revision, version }
    }

    fn told(item: &Item) -> Held {
        let Item { create_revision, mod_revision, version, .. } = *item;
        Held { value: digest(&item.value), create_revision, mod_revision, version }
    }

    fn without_value(self) -> Held {
        Held { value: digest(&[]), ..self }
    }
}

impl Change {
    fn told(event: &Event) -> Change {
        Change {
            revision: event.revision,
            time_ms: event.time_ms,
            key: event.key.clone(),
            before: event.previous.as_ref().map(Held::told),
            after: event.item.as_ref().map(Held::told),
        }
    }

    /// As a watch is to tell it, if it wants it.
    fn wanted_by(&self, watch: &Watch) -> Option<Change> {
        let is_visible = *self.key < *OWN_KEYS && watch.range.contains(&self.key);
        let is_wanted = is_visible && watch.kind.includes(self.after.is_some());
        let shown = |held: Held| if watch.keys_only { held.without_value() } else { held };
        is_wanted.then(|| Change {
            before: self.before.filter(|_| watch.previous).map(shown),
            after: self.after.map(shown),
            ..self.clone()
        })
    }
}

/// What a client was told: an answer to its watch.
#[derive(Clone, Debug)]
pub struct Told {
    /// What it had asked, and from where on.
    pub watch: Watch,
    /// Where that was.
    pub after: ChangePosition,
    /// Up to where it was told everything.
    pub upto: ChangePosition,
    /// All of that.
    pub events: Vec<Event>,
}

/// All changes, in the order in which they happened.
#[derive(Debug, Default)]
pub struct Chronicle {
    /// Each with the moment right after it. The first are missing: those from before there was a history.
    changes: Vec<(ChangePosition, Change)>,
    newest: u64,
    /// The newest revision of a node whose memory has flipped. Nothing is learnt from such a node.
    overlooked: u64,
    /// Answers of nodes that have applied what is not known here yet.
    early: Vec<Told>,
}

impl Chronicle {
    /// A node has applied entries.
    pub fn learn(&mut self, state: &State) -> Result<(), String> {
        if state.revision() <= self.newest {
            return Ok(());
        }
        let first = match state.changes_after(self.newest.into()).err() {
            None => self.newest + 1,
            Some(RevisionError::Compacted { oldest, .. }) if self.changes.is_empty() => oldest,
            Some(RevisionError::NoHistory) => return Ok(()),
            Some(error) => return Err(format!("nobody has seen what became of keys: {error}")),
        };
        let mut at = ChangePosition::default();
        for change in state.changes_after((first - 1).into()).map_err(|error| error.to_string())? {
            let before = change.revision - 1;
            at = if at.revision == before { at } else { before.into() };
            at.changes += 1;
            let change = Change {
                revision: change.revision,
                time_ms: state.stamp_of(change.revision).ms,
                key: Bytes::copy_from_slice(change.key),
                before: change.before.map(Held::stored),
                after: change.after.map(Held::stored),
            };
            self.changes.push((at, change));
        }
        self.newest = state.revision();
        let (known, early) = std::mem::take(&mut self.early)
            .into_iter()
            .partition(|told| told.upto.revision <= self.newest);
        self.early = early;
        known.iter().try_for_each(|told: &Told| self.check(told))
    }

    /// A node whose state may be wrong has come up to a revision. Perhaps no other ever will.
    pub fn overlook(&mut self, revision: u64) {
        self.overlooked = self.overlooked.max(revision);
    }

    /// Whether a revision was applied, but only by nodes from which nothing is learnt.
    fn is_overlooked(&self, revision: u64) -> bool {
        self.newest < revision && revision <= self.overlooked
    }

    /// The revision, the cluster time and the key of every change, in order.
    pub fn keys(&self) -> impl Iterator<Item = (u64, u64, &[u8])> {
        self.changes.iter().map(|(_, change)| (change.revision, change.time_ms, &*change.key))
    }

    /// Whether any node has kept history yet.
    pub fn has_begun(&self) -> bool {
        self.newest > 0
    }

    /// A client was told something.
    pub fn hear(&mut self, told: Told) -> Result<(), String> {
        if told.upto.revision > self.newest {
            self.early.push(told);
            return Ok(());
        }
        self.check(&told)
    }

    /// What a watch has to tell after a moment.
    fn wanted(
        &self,
        watch: &Watch,
        after: ChangePosition,
    ) -> impl Iterator<Item = (ChangePosition, Change)> {
        let first = self.changes.partition_point(|(at, _)| *at <= after);
        let later = self.changes.iter().skip(first);
        later.filter_map(|(at, change)| Some((*at, change.wanted_by(watch)?)))
    }

    /// Whether there is something to tell to who was told everything up to a moment.
    pub fn has_more(&self, watch: &Watch, after: ChangePosition) -> bool {
        self.wanted(watch, after).next().is_some()
    }

    /// Everything between the two moments that the watch wants was told, once, in order, and nothing else.
    fn check(&self, told: &Told) -> Result<(), String> {
        let Told { watch, after, upto, events } = told;
        let mut happened =
            self.wanted(watch, *after).take_while(|(at, _)| at <= upto).map(|(_, change)| change);
        let mut heard = events.iter().map(Change::told);
        loop {
            match (happened.next(), heard.next()) {
                (None, None) if upto >= after => return Ok(()),
                (happened, heard) if happened == heard && happened.is_some() => {}
                (happened, heard) => {
                    return Err(format!(
                        "{watch:?} was told {heard:?} between {after:?} and {upto:?} where {happened:?} happened"
                    ));
                }
            }
        }
    }

    /// Nobody was told what has never happened.
    pub fn end(&self) -> Result<(), String> {
        let told = self.early.iter().find(|told| !self.is_overlooked(told.upto.revision));
        told.map_or(Ok(()), |told| {
            Err(format!("nobody has applied what a client was told: {told:?}"))
        })
    }

    /// Whether a client that was told of a write was told the truth: this revision left this value in the key, or removed it.
    pub fn has(&self, key: &str, revision: u64, value: Option<&String>) -> bool {
        let value = value.map(|name| digest(&expand(name)));
        let first = self.changes.partition_point(|(_, change)| change.revision < revision);
        let mut own = self.changes.iter().skip(first);
        let is_known = self.changes.first().is_some_and(|(_, first)| first.revision <= revision);
        !is_known
            || self.is_overlooked(revision)
            || own.any(|(_, change)| {
                change.revision == revision
                    && *change.key == *key.as_bytes()
                    && change.after.map(|held| held.value) == value
            })
    }
}

impl fmt::Display for Told {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Told { after, upto, events, .. } = self;
        write!(f, "{} events between {after:?} and {upto:?}", events.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_revisions_that_no_sound_node_has_applied_are_passed_over() {
        let key = Bytes::from_static(b"a");
        let removal = Change { revision: 1, time_ms: 0, key, before: None, after: None };
        let changes = vec![(ChangePosition::from(1), removal)];
        let mut chronicle = Chronicle { changes, newest: 2, ..Chronicle::default() };
        chronicle.overlook(3);
        let believed = [1, 2, 3, 4].map(|revision| chronicle.has("a", revision, None));
        assert_eq!(believed, [true, false, true, false]);
    }
}
