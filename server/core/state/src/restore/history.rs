//! Rebuilds the history from snapshot records. A change omits the key's previous item, which is
//! taken from the key's preceding change. A packed change names that change; for a plain record, a
//! hash table finds it.
//!
//! The changes that no later change replaces must be the current items of the recently modified
//! keys. Comparing two sums of hashes verifies this without looking up the keys.
#![deny(clippy::indexing_slicing)]

use std::hash::{BuildHasher, RandomState};

use engine::tree::{CompactKey, Key, StoredKey};
use hashbrown::HashTable;

use crate::changes::{Change, Changes};
use crate::history::backfill::follows;
use crate::history::{History, MetaSpan, RevisionMeta};
use crate::item::Item;
use crate::keys::Keys;
use crate::snapshot::bitmap::Bitmap;
use crate::snapshot::packed::Links;
use crate::snapshot::records::{HistoryBounds, Problem};

/// The number of changes that are prefetched together. They fit in the first-level cache.
pub(super) const PREFETCH_GROUP: usize = 32;

const UNMATCHED_END: Problem = "the latest changes in the history do not match the current keys";

pub(super) struct HistoryBuilder {
    history: History,
    /// The store's revision, which no change may exceed.
    revision: u64,
    /// The time and user of the next change, if they differ from those of the previous change.
    meta: Option<RevisionMeta>,
    /// The key and item from a pending "previous version" record. Such a record precedes a key's
    /// first change in the history, and holds the item that the change replaces.
    previous: Option<(Key, Item)>,
    /// The keys of the plain records so far. The table is never iterated, so its random order
    /// cannot affect the result.
    seen: HashTable<ChangedKey>,
    hasher: RandomState,
    /// The changes that a later change of their key follows, counted from the first change.
    replaced: Bitmap,
}

/// Tracks one key that has at least one restored change. The key's bytes are not stored here; they
/// are in its latest change.
struct ChangedKey {
    hash: u64,
    /// The position in the change list of the key's latest restored change.
    last: u64,
}

impl HistoryBuilder {
    pub(super) fn new(past: HistoryBounds, revision: u64) -> HistoryBuilder {
        let mut history = History::partial(past.floor, past.kept_from, past.held_from);
        history.set_feed_from(past.feed_from);
        HistoryBuilder {
            history,
            revision,
            meta: None,
            previous: None,
            seen: HashTable::new(),
            hasher: RandomState::new(),
            replaced: Bitmap::default(),
        }
    }

    pub(super) fn add_revision_meta(&mut self, meta: RevisionMeta) {
        self.meta = Some(meta);
    }

    pub(super) fn add_previous(&mut self, key: Key, item: Item) -> Result<(), Problem> {
        if item.mod_revision >= self.history.held_from() {
            return Err("its revision must be older than the retained history, but is not");
        }
        match self.previous.replace((key, item)) {
            None => Ok(()),
            Some(_) => Err("two previous versions are adjacent; a change must follow each one"),
        }
    }

    /// Validates and appends the change of a plain record. `keys` must contain all keys of the
    /// snapshot.
    pub(super) fn add_change(
        &mut self,
        keys: &Keys,
        key: &Key,
        mut after: Item,
    ) -> Result<(), Problem> {
        let key = key.as_slice();
        if after.lacks_value() {
            let current = keys.item(key).filter(|current| current.is_same_version(&after));
            let mismatch = "it omits its value but does not match the key's current version";
            after.value = current.ok_or(mismatch)?.value.clone();
        }
        let last = self.record_change(key);
        self.append(keys, key, after, last)
    }

    /// Like [`HistoryBuilder::add_change`], for a packed change.
    pub(super) fn add_linked(
        &mut self,
        keys: &Keys,
        key: &[u8],
        after: Item,
        links: Links,
    ) -> Result<(), Problem> {
        let last = self.history.changes().end().checked_sub(links.distance);
        let last = last.ok_or("it refers to a change before the history")?;
        self.append(keys, key, after, (links.distance > 0).then_some(last))
    }

    /// Returns the changes so far.
    pub(super) fn changes(&self) -> &Changes {
        self.history.changes()
    }

    /// Like [`HistoryBuilder::add_change`], for a change that has its previous item. If the history
    /// holds that item's revision, `start` is the number of the revision's first change.
    pub(super) fn add_whole(
        &mut self,
        keys: &Keys,
        Change { key, before, after }: Change,
        start: Option<u64>,
    ) -> Result<(), Problem> {
        let key = &*key.bytes();
        let last = match Some(before).filter(|item| !item.is_absent()) {
            Some(before) if before.mod_revision >= self.history.held_from() => {
                let changes = self.history.changes();
                let number = start.and_then(|it| changes.try_find(key, &before, it..changes.end()));
                let last = number.and_then(|number| self.history.change_mut(number));
                let last = last.filter(|last| last.after.is_same_version(&before));
                // The value may have moved between the two changes.
                last.ok_or("it replaces an item that no change wrote")?.after.value = before.value;
                number
            }
            Some(before) => self.add_previous(Key::new(key), before).map(|()| None)?,
            None => None,
        };
        self.append(keys, key, after, last)
    }

    /// Records the next change as the latest one of `key`, and returns the number of the key's
    /// previous change.
    fn record_change(&mut self, key: &[u8]) -> Option<u64> {
        let (hash, changes) = (self.hasher.hash_one(key), self.history.changes());
        let is_it = |seen: &ChangedKey| {
            seen.hash == hash && changes.get(seen.last).is_some_and(|last| last.key == *key)
        };
        if let Some(seen) = self.seen.find_mut(hash, is_it) {
            return Some(std::mem::replace(&mut seen.last, changes.end()));
        }
        self.seen.insert_unique(hash, ChangedKey { hash, last: changes.end() }, |seen| seen.hash);
        None
    }

    /// Appends a change. `last` is the number of the key's previous change.
    fn append(
        &mut self,
        keys: &Keys,
        key: &[u8],
        after: Item,
        last: Option<u64>,
    ) -> Result<(), Problem> {
        self.check_position(&after)?;
        let (shared, before) = match (last, self.previous.take()) {
            (Some(number), None) => {
                let changes = self.history.changes();
                let last = changes.get(number).filter(|last| last.key == *key);
                let last = last.filter(|_| self.replaced.insert(number - changes.first()));
                let last = last.ok_or("it does not refer to the latest change of its key")?;
                (last.key.clone(), Some(&last.after).filter(|item| !item.is_absent()).cloned())
            }
            (None, None) => (self.shared_key(keys, key), None),
            (None, Some((previous, item))) if previous.as_slice() == key => {
                (self.shared_key(keys, key), Some(item))
            }
            (_, Some(_)) => return Err("the previous version of its key is recorded twice"),
        };
        if !follows(before.as_ref(), &after) {
            return Err(
                "its version or create revision is inconsistent with the key's previous version",
            );
        }
        if let Some(meta) = self.meta.take() {
            self.history.record_meta(MetaSpan { revision: after.mod_revision, meta });
        }
        self.history.add(shared, before, after);
        Ok(())
    }

    /// Returns a copy of `key`. A long key shares its prefix with the index or, as the keys of a
    /// range delete do, with the change before.
    fn shared_key(&self, keys: &Keys, key: &[u8]) -> CompactKey {
        let copy = CompactKey::beside(key, || self.history.changes().last().map(|last| &last.key));
        let stored = if copy.heap_bytes() == 0 { None } else { keys.entry(key) };
        stored.map_or(copy, |(stored, _)| stored.clone())
    }

    /// Checks that the next change is in order. `after` is the item that the change wrote. It must
    /// follow the last restored change, both by revision and by position within the revision.
    fn check_position(&self, after: &Item) -> Result<(), Problem> {
        let changes = self.history.changes();
        let revision = after.mod_revision;
        if !(self.history.held_from()..=self.revision).contains(&revision)
            || changes.last().is_some_and(|last| last.revision() > revision)
        {
            return Err("its revision is out of order");
        }
        let before = changes.last().filter(|last| last.revision() == revision);
        let sub_revision =
            before.map_or(0, |before| (before.after.version_word.sub_revision() + 1) & 0xFFFF);
        if after.version_word.sub_revision() != sub_revision {
            return Err("its position among the changes of its revision is wrong");
        }
        Ok(())
    }

    /// Returns the history, after checking that each key's last change matches its current item.
    /// `recent` is the sum of the version hashes of the keys that were modified within the history.
    /// Without it, each key is looked up, which also finds the values that have moved.
    pub(super) fn finish(self, keys: &Keys, recent: Option<u128>) -> Result<History, Problem> {
        let HistoryBuilder { mut history, previous, replaced, .. } = self;
        let mut latest = 0_u128;
        let (first, end) = (history.changes().first(), history.changes().end());
        let numbers = (first..end).filter(|number| !replaced.contains(number - first));
        let mut upcoming = numbers.clone();
        for (count, number) in numbers.enumerate() {
            if recent.is_none() && count % PREFETCH_GROUP == 0 {
                prefetch_items(keys, history.changes(), upcoming.by_ref().take(PREFETCH_GROUP));
            }
            let change = history.change_mut(number).expect("no change has been compacted");
            let (key, after) = (&*change.key.bytes(), &mut change.after);
            if after.is_absent() {
                // The key may exist only if it was created again.
                if keys.item(key).is_some_and(|item| item.create_revision < after.mod_revision) {
                    return Err(UNMATCHED_END);
                }
                continue;
            }
            if recent.is_some() {
                latest = latest.wrapping_add(after.version_hash(key));
            }
            // Share an inline value with the index, as the state did before the checkpoint.
            if after.location().is_none() || recent.is_none() {
                let current = keys.item(key).filter(|current| current.is_same_version(after));
                after.value = current.ok_or(UNMATCHED_END)?.value.clone();
            }
        }
        if previous.is_some() || recent.is_some_and(|recent| latest != recent) {
            return Err(UNMATCHED_END);
        }
        Ok(history)
    }
}

/// Prefetches the changes with these numbers, and the current items of their keys.
fn prefetch_items(keys: &Keys, changes: &Changes, numbers: impl Iterator<Item = u64>) {
    let numbers: Vec<_> = numbers.collect();
    changes.prefetch(&numbers);
    let changes = numbers.iter().filter_map(|number| changes.get(*number));
    let wanted: Vec<_> = changes.map(|change| change.key.bytes()).collect();
    keys.warm(&wanted.iter().map(|key| &**key).collect::<Vec<_>>());
}
