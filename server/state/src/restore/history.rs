//! Rebuilds the history from snapshot records. A change record omits the key's previous item, which
//! is taken from the key's preceding change.
#![deny(clippy::indexing_slicing)]

use std::hash::{BuildHasher, RandomState};

use engine::tree::{CompactKey, Key, StoredKey};
use hashbrown::HashTable;

use crate::history::{History, MetaRun, RevisionMeta};
use crate::item::Item;
use crate::keys::Keys;
use crate::snapshot::records::{HistoryBounds, Problem};

pub(super) struct HistoryBuilder {
    history: History,
    /// The store's revision, which no change may exceed.
    revision: u64,
    /// The time and user of the next change, if they differ from those of the previous change.
    meta: Option<RevisionMeta>,
    /// The key and item from a pending "previous version" record. Such a record precedes a key's
    /// first change in the history, and holds the item that the change replaces.
    previous: Option<(Key, Item)>,
    /// The keys for which a change has been restored so far. The table is never iterated, so its
    /// random order cannot affect the result.
    seen: HashTable<ChangedKey>,
    hasher: RandomState,
    /// The number of restored changes that wrote their key's current item.
    newest: u64,
    /// The number of keys whose restored history does not yet end at their current item. It must be
    /// 0 when the restore finishes.
    open: u64,
}

/// Tracks one key that has at least one restored change. The key's bytes are not stored here; they
/// are in its latest change.
struct ChangedKey {
    hash: u64,
    /// The position in the change list of the key's latest restored change.
    last: u64,
    /// The `mod_revision` of the key's current item, cached so that most changes need no index
    /// lookup.
    newest_revision: Option<u64>,
}

impl HistoryBuilder {
    pub(super) fn new(past: HistoryBounds, revision: u64) -> HistoryBuilder {
        HistoryBuilder {
            history: History::new(past.floor, past.kept_from),
            revision,
            meta: None,
            previous: None,
            seen: HashTable::new(),
            hasher: RandomState::new(),
            newest: 0,
            open: 0,
        }
    }

    pub(super) fn add_revision_meta(&mut self, meta: RevisionMeta) {
        self.meta = Some(meta);
    }

    pub(super) fn add_previous(&mut self, key: Key, item: Item) -> Result<(), Problem> {
        if item.mod_revision >= self.history.kept_from() {
            return Err("its revision must be older than the retained history, but is not");
        }
        match self.previous.replace((key, item)) {
            None => Ok(()),
            Some(_) => Err("two previous versions are adjacent; a change must follow each one"),
        }
    }

    /// Validates and appends a change. `keys` must contain all keys of the snapshot.
    pub(super) fn add_change(
        &mut self,
        keys: &Keys,
        key: &Key,
        mut after: Item,
    ) -> Result<(), Problem> {
        let number = self.check_position(&after)?;
        let (shared, last, newest_revision) = self.record_change(keys, key, number);
        let as_newest = |item: &Item| {
            let found = newest_revision.filter(|revision| *revision == item.mod_revision);
            found.and_then(|_| keys.item(key.as_slice())).filter(|it| it.is_same_version(item))
        };
        let is_open = |item: &Item| match newest_revision {
            Some(_) => as_newest(item).is_none(),
            None => !item.is_absent(),
        };
        match as_newest(&after) {
            Some(newest) => {
                after.value = newest.value.clone();
                self.newest += 1;
            }
            None if after.lacks_value() => {
                return Err("it omits its value but does not match the key's current version");
            }
            None => self.open += u64::from(is_open(&after)),
        }
        let last = last.and_then(|last| self.history.changes().get(last)).map(|last| &last.after);
        self.open -= u64::from(last.is_some_and(is_open));
        let before = match (self.previous.take(), last) {
            (None, last) => last.filter(|item| !item.is_absent()).cloned(),
            (Some((previous, item)), None) if previous == *key => Some(item),
            (Some(_), _) => return Err("the previous version of its key is recorded twice"),
        };
        if !follows(before.as_ref(), &after) {
            return Err(
                "its version or create revision is inconsistent with the key's previous version",
            );
        }
        if let Some(meta) = self.meta.take() {
            self.history.record_meta(MetaRun { revision: after.mod_revision, meta });
        }
        self.history.add(shared, before, after);
        Ok(())
    }

    /// Records change `number` as the latest change of `key`. Returns a copy of the key that
    /// shares memory with the index and earlier changes, the number of the key's previous change,
    /// and the `mod_revision` of its current item ([`ChangedKey::newest_revision`]).
    fn record_change(
        &mut self,
        keys: &Keys,
        key: &[u8],
        number: u64,
    ) -> (CompactKey, Option<u64>, Option<u64>) {
        let (hash, changes) = (self.hasher.hash_one(key), self.history.changes());
        let is_it = |seen: &ChangedKey| {
            seen.hash == hash && changes.get(seen.last).is_some_and(|last| last.key == *key)
        };
        if let Some(seen) = self.seen.find_mut(hash, is_it) {
            let shared = changes.get(seen.last).expect("the lookup compared its key").key.clone();
            return (shared, Some(std::mem::replace(&mut seen.last, number)), seen.newest_revision);
        }
        let (stored, newest) = keys.entry(key).unzip();
        let newest_revision = newest.map(|item| item.mod_revision);
        self.seen.insert_unique(hash, ChangedKey { hash, last: number, newest_revision }, |seen| {
            seen.hash
        });
        // The keys of a range delete follow each other, and can share a prefix.
        let deleted = || CompactKey::beside(key, || changes.last().map(|last| &last.key));
        (stored.map_or_else(deleted, CompactKey::clone), None, newest_revision)
    }

    /// Checks that the next change is in order, and returns its number in the change list. `after`
    /// is the item that the change wrote. It must follow the last restored change, both by revision
    /// and by position within the revision.
    fn check_position(&self, after: &Item) -> Result<u64, Problem> {
        let changes = self.history.changes();
        let (number, revision) = (changes.end(), after.mod_revision);
        if !(self.history.kept_from()..=self.revision).contains(&revision)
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
        Ok(number)
    }

    /// Returns the history, after checking that each key's last change matches its current item.
    /// `recent` is the number of current keys that were modified within the history.
    pub(super) fn finish(self, recent: u64) -> Result<History, Problem> {
        if self.previous.is_some() || self.open > 0 || self.newest != recent {
            return Err("the latest changes in the history do not match the current keys");
        }
        Ok(self.history)
    }
}

/// Returns whether one put or delete can turn `before` into `after`.
fn follows(before: Option<&Item>, after: &Item) -> bool {
    match before {
        None => after.version_word.version() == 1 && after.create_revision == after.mod_revision,
        Some(_) if after.is_absent() => true,
        Some(before) => {
            after.version_word.version() == before.version_word.version() + 1
                && after.create_revision == before.create_revision
        }
    }
}
