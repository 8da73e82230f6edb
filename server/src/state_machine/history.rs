//! What the keys were: enough to read each of them as it was at any revision since the floor.
//!
//! A read goes from the newest version of its key backwards, change by change, until the revision is reached. The floor
//! moves in a command; changes that nobody can read any more are dropped in steps afterwards, which nobody sees, because
//! every read is held against the floor first.
//!
//! Invariants:
//! - `kept_from` is the floor or the revision after it, and the changes of that revision and of all later ones are there:
//!   whoever follows the changes may begin with it. `first_kept` is the number of the first of them, there or still to come;
//! - `gone` names the keys that were removed since then and are not there now, perhaps also some from before;
//! - `superseded` is what the values come to that a change in the list has replaced or removed.

use super::changes::{Change, Changes};
use super::item::{Item, hash_key};
use super::key::Key;
use super::keys::SlotBytes;
use super::snapshot::records;
use crate::mutant::{self, Mutant};
use engine::tree::{Range, Tree};
use protocol::ChangePosition;
use std::collections::VecDeque;

#[derive(Clone)]
pub(super) struct History {
    floor: u64,
    kept_from: u64,
    first_kept: u64,
    changes: Changes,
    gone: Gone,
    stamps: Stamps,
    superseded: Superseded,
    /// What the changes take in a checkpoint at most.
    encoded_bytes: u64,
}

/// Removed keys.
pub(super) type Gone = Tree<Item>;

/// Times closer to each other than this are taken for one.
const TIME_STEP_MS: u64 = 100;

/// When something was done, and who had it done.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stamp {
    /// On the replicated clock, in milliseconds.
    pub ms: u64,
    /// The number of a user; 0 if nobody had to say who he is, and for what the cluster does itself.
    pub user: u64,
}

/// What there is of history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retained {
    /// The oldest revision that can be read.
    pub revision: u64,
    /// When it was made, on the replicated clock in milliseconds; none if nothing has changed since.
    pub ms: Option<u64>,
    /// How many changes are kept.
    pub changes: u64,
}

/// How much history is enough.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Keep {
    /// What was made before this time on the replicated clock may go.
    pub since_ms: u64,
    /// The most changes.
    pub changes: u64,
    /// The most bytes of values that only old revisions have.
    pub value_bytes: u64,
}

/// When revisions were made, and by whom.
pub(super) type Stamps = VecDeque<Stamped>;

/// This revision, and those after it up to the next one that is stamped, were made then and by this user.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Stamped {
    pub(super) revision: u64,
    pub(super) stamp: Stamp,
}

/// Values that only old revisions have.
#[derive(Clone, Default)]
struct Superseded {
    /// What those that lie in the log take there.
    slots: SlotBytes,
    /// The same for all slots.
    slot_bytes: u64,
    /// What they add to a snapshot over a checkpoint.
    located_bytes: u64,
}

impl Superseded {
    fn add(&mut self, key: &[u8], item: &Item) {
        if let Some(location) = item.location() {
            let bytes = item.footprint(key);
            self.slots.add(location, bytes);
            self.slot_bytes += bytes;
            self.located_bytes += records::located_bytes(item.value.bytes());
        }
    }

    fn subtract(&mut self, key: &[u8], item: &Item) {
        if let Some(location) = item.location() {
            let bytes = item.footprint(key);
            self.slots.subtract(location, bytes);
            self.slot_bytes -= bytes;
            self.located_bytes -= records::located_bytes(item.value.bytes());
        }
    }
}

impl History {
    /// The history of a store that has none yet, and can be read from `floor` on.
    pub(super) fn new(floor: u64, kept_from: u64) -> History {
        History {
            floor,
            kept_from,
            first_kept: 0,
            changes: Changes::default(),
            gone: Gone::new(),
            stamps: Stamps::new(),
            superseded: Superseded::default(),
            encoded_bytes: 0,
        }
    }

    /// The oldest revision that can be read.
    pub(super) fn floor(&self) -> u64 {
        self.floor
    }

    /// The first revision whose changes are all kept.
    pub(super) fn kept_from(&self) -> u64 {
        self.kept_from
    }

    /// How many changes there are, those included that are about to be dropped.
    pub(super) fn len(&self) -> u64 {
        self.changes.end() - self.changes.first()
    }

    pub(super) fn changes(&self) -> &Changes {
        &self.changes
    }

    /// A hash of every change that can be read, computed anew.
    pub(super) fn hash(&self) -> u128 {
        let changes = self.changes.from(self.first_kept);
        let hash = |change: &Change| change.after.hash(hash_key(change.key.as_slice()));
        changes.map(hash).fold(0, u128::wrapping_add)
    }

    pub(super) fn change_mut(&mut self, number: u64) -> Option<&mut Change> {
        self.changes.get_mut(number)
    }

    pub(super) fn stamps(&self) -> &Stamps {
        &self.stamps
    }

    /// When a revision was made and by whom, where that is still known.
    pub(super) fn stamp_of(&self, revision: u64) -> Option<Stamp> {
        let later = self.stamps.partition_point(|stamped| stamped.revision <= revision);
        later.checked_sub(1).map(|last| self.stamps[last].stamp)
    }

    /// Old values in each slot, in bytes.
    pub(super) fn slots(&self) -> &SlotBytes {
        &self.superseded.slots
    }

    pub(super) fn encoded_bytes_max(&self) -> u64 {
        self.encoded_bytes
    }

    /// What old values add to a snapshot over a checkpoint.
    pub(super) fn located_bytes(&self) -> u64 {
        self.superseded.located_bytes
    }

    pub(super) fn into_parts(self) -> (Changes, Gone) {
        (self.changes, self.gone)
    }

    pub(super) fn retained(&self) -> Retained {
        let first = self.stamps.front().map(|stamped| stamped.stamp.ms);
        Retained { revision: self.floor, ms: first, changes: self.len() }
    }

    /// From which revision on changes have to be kept, if more are kept than that. `next` comes after the newest one.
    pub(super) fn compactable(&self, keep: &Keep, next: u64) -> Option<u64> {
        // What was there at that time was made before the first revision after it.
        let later = self.stamps.partition_point(|stamped| stamped.stamp.ms < keep.since_ms);
        let by_age = self.stamps.get(later).map_or(next, |stamped| stamped.revision - 1);
        let by_count = match self.len().saturating_sub(keep.changes) {
            0 => 0,
            many => self.changes.get(self.changes.first() + many).map_or(next, Change::revision),
        };
        // Half of it goes, until it is enough. What is being dropped counts still.
        let has_too_much = self.superseded.slot_bytes > keep.value_bytes && self.untrimmed() == 0;
        let by_bytes = if has_too_much { self.kept_from.midpoint(next + 1) } else { 0 };
        let kept_from = by_age.max(by_count).max(by_bytes);
        (kept_from > self.kept_from).then_some(kept_from)
    }

    /// Adds a change at the end.
    pub(super) fn add(&mut self, key: &[u8], before: Option<Item>, after: Item) {
        let key = Key::new(key);
        let before = match before {
            Some(item) => {
                self.superseded.add(key.as_slice(), &item);
                item
            }
            None => self.take_gone(&key),
        };
        if after.is_absent() {
            self.gone.insert(key.as_slice(), after.clone());
        }
        let change = Change { key, before, after };
        self.encoded_bytes += records::change_bytes_max(&change);
        self.changes.push(change);
    }

    /// Takes the last change back, as if it had never been made. Returns its key, and what that was before.
    pub(super) fn undo(&mut self) -> (Key, Option<Item>) {
        let change = self.changes.pop();
        self.encoded_bytes -= records::change_bytes_max(&change);
        let Change { key, before, after } = change;
        if after.is_absent() {
            self.gone.remove(key.as_slice());
        }
        if !before.is_absent() {
            self.superseded.subtract(key.as_slice(), &before);
            return (key, Some(before));
        }
        if before.mod_revision > 0 {
            self.gone.insert(key.as_slice(), before);
        }
        (key, None)
    }

    /// Since when a key that is made anew was absent. What was removed by a change that is not kept was never there.
    fn take_gone(&mut self, key: &Key) -> Item {
        let gone = if self.gone.is_empty() { None } else { self.gone.remove(key.as_slice()) };
        gone.filter(|gone| gone.mod_revision >= self.kept_from)
            .unwrap_or_else(|| Item::absent(0, 0))
    }

    /// Changes of this revision and later ones, up to the next call, were made by this user and at about this time.
    pub(super) fn note(&mut self, stamped: Stamped) {
        // The first change that is kept has its own time, whatever is still there of those before it.
        let is_first = stamped.revision <= self.kept_from;
        let Stamp { ms, user } = stamped.stamp;
        let is_other = |Stamped { stamp: last, .. }: &Stamped| {
            last.user != user || ms.saturating_sub(last.ms) >= TIME_STEP_MS
        };
        if is_first || self.stamps.back().is_none_or(is_other) {
            self.stamps.push_back(stamped);
        }
    }

    /// Revisions below this one can be read no more, and their changes may go. The newest can always be read. Answers the
    /// oldest that can.
    pub(super) fn compact(&mut self, revision: u64, newest: u64) -> u64 {
        self.kept_from = self.kept_from.max(revision);
        self.first_kept = self.changes.first_of(self.kept_from);
        self.floor = self.floor.max(revision.min(newest));
        self.floor
    }

    /// How many changes are to be dropped.
    pub(super) fn untrimmed(&self) -> u64 {
        self.first_kept - self.changes.first()
    }

    /// Drops some of the changes that are not kept.
    pub(super) fn trim(&mut self, changes_max: u64) {
        for _ in 0..changes_max.min(self.untrimmed()) {
            let first = self.changes.get(self.changes.first()).expect("what is not kept is there");
            if !first.before.is_absent() {
                self.superseded.subtract(first.key.as_slice(), &first.before);
            }
            if first.after.is_absent()
                && self
                    .gone
                    .get(first.key.as_slice())
                    .is_some_and(|gone| gone.is_same_version(&first.after))
            {
                self.gone.remove(first.key.as_slice());
            }
            self.encoded_bytes -= records::change_bytes_max(first);
            self.changes.drop_first();
        }
        while self.stamps.get(1).is_some_and(|second| second.revision <= self.kept_from) {
            self.stamps.pop_front();
        }
    }

    /// The value of the newest version of a key has moved.
    pub(super) fn relocated(&mut self, key: &[u8], item: &Item) {
        if item.mod_revision < self.kept_from {
            return;
        }
        let number = self.changes.find(key, item, self.changes.end());
        let change = self.change_mut(number).expect("it was just found");
        change.after.value = item.value.clone();
    }

    /// What a key was at a revision that can be read, if it is `newest` now, and how many versions and changes were looked at.
    ///
    /// Looks from both sides: back over the versions of the key, which is short for one that changes seldom, and forward over
    /// all changes to the next one of the key, which is short for one that changes often.
    pub(super) fn as_of<'a>(
        &'a self,
        key: &[u8],
        newest: Option<&'a Item>,
        at: ChangePosition,
    ) -> (Option<&'a Item>, usize) {
        let (version, looked_at) = self.version_at(key, newest, at);
        (version.filter(|item| !item.is_absent()), looked_at)
    }

    /// The same, or since when the key was absent.
    fn version_at<'a>(
        &'a self,
        key: &[u8],
        newest: Option<&'a Item>,
        at: ChangePosition,
    ) -> (Option<&'a Item>, usize) {
        let revision = at.revision + u64::from(mutant::is(Mutant::PastTooNew));
        let end = self.changes.first_of(revision + 1) + at.changes;
        // Changes of one revision are told apart by their numbers.
        let is_made = |item: &Item, before: u64| {
            item.mod_revision <= revision
                || at.changes > 0
                    && item.mod_revision == revision + 1
                    && self.changes.find(key, item, before) < end
        };
        let mut versions = self.all_versions(key, newest);
        let newest = versions.next();
        if newest.is_none_or(|newest| is_made(newest, versions.end)) {
            return (newest, 1);
        }
        let later = self.changes.from(end);
        for (looked_at, later) in (2..).zip(later) {
            if later.key.as_slice() == key {
                return (Some(&later.before), 2 * looked_at);
            }
            let earlier = versions.next();
            if earlier.is_none_or(|earlier| is_made(earlier, versions.end)) {
                return (earlier, 2 * looked_at);
            }
        }
        unreachable!("the key has changed since");
    }

    /// What a key was, backwards from before a revision (0: from now): once for each change since the floor, and what it was
    /// at the floor.
    pub(super) fn versions<'a, 'k>(
        &'a self,
        key: &'k [u8],
        newest: Option<&'a Item>,
        before: u64,
    ) -> Versions<'a, 'k> {
        if before == 0 {
            return self.all_versions(key, newest);
        }
        let first = if before > self.floor {
            self.version_at(key, newest, (before - 1).into()).0
        } else {
            None
        };
        Versions { newest: first, ..self.all_versions(key, None) }
    }

    fn all_versions<'a, 'k>(&'a self, key: &'k [u8], newest: Option<&'a Item>) -> Versions<'a, 'k> {
        let newest = newest.or_else(|| self.gone.get(key));
        Versions { history: self, key, newest, last: None, end: self.changes.end() }
    }

    /// The keys of a range that were removed since the floor, and some others that are not there.
    pub(super) fn gone<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Range<'a, Item> {
        self.gone.range(start, end)
    }
}

/// See [`History::versions`].
pub(super) struct Versions<'a, 'k> {
    history: &'a History,
    key: &'k [u8],
    /// What comes first.
    newest: Option<&'a Item>,
    /// What came last.
    last: Option<&'a Item>,
    /// Its change is the last of this key before the one with this number.
    end: u64,
}

impl<'a> Iterator for Versions<'a, '_> {
    type Item = &'a Item;

    fn next(&mut self) -> Option<&'a Item> {
        let History { floor, kept_from, changes, .. } = self.history;
        let item = match self.last {
            None => self.newest.take()?,
            Some(last) if last.mod_revision <= *floor => return None,
            Some(last) => {
                self.end = changes.find(self.key, last, self.end);
                &changes.get(self.end)?.before
            }
        };
        self.last = Some(item);
        // What was removed by a change that is not kept was never there.
        Some(item).filter(|item| !item.is_absent() || item.mod_revision >= *kept_from)
    }
}
