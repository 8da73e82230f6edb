//! The versioned key-value store. [`Edit`] is the only way to modify keys, except in an import.
//!
//! Invariants:
//! - The revision increases by one for each [`Edit`] that changes a key or
//!   [takes a revision](Edit::take_revision). Only a revision bump or an import increases it
//!   otherwise.
//! - The first feature level keeps no history, so that its state matches that of the first release.

use std::cmp::Ordering;
use std::sync::{Arc, OnceLock};
use std::{iter, mem};

use engine::Location;
use engine::tree::{CompactKey, Hint};
use protocol::{ChangePosition, Expiry};

use mutant::Mutant;

use crate::change_reader::{self, ChangeRef, ChangeSlice};
use crate::changes::FillOrder;
use crate::deferred_drop::DeferredDrop;
use crate::history::{History, MetaSpan, RevisionMeta};
use crate::import::ImportMarker;
use crate::item::{Item, ItemRef, NewValue, WrittenAt};
use crate::keys::{DeleteSet, Keys, PurgedKey};
use crate::layer::{KeyEntry, merged};
use crate::log_format::LOG_KEYS;
use crate::logs::Logs;
use crate::rbac::{AccessControl, LogRange, RESERVED_KEYS, Record};
use crate::value::ValueRef;

mod error;
mod tree;

pub use error::RevisionError;
pub(crate) use error::compacted;
pub(crate) use tree::{TreeEdit, ZnodeHints};

#[derive(Clone)]
pub(crate) struct Store {
    pub(crate) revision: u64,
    pub(crate) keys: Keys,
    pub(crate) logs: Logs,
    pub(crate) history: Option<History>,
    /// The revision below which etcd's `Compact` call has hidden the history from etcd clients; see
    /// [`Store::visible`].
    pub(crate) hidden_below: Option<u64>,
    access_control: AccessControlCache,
    /// The number of keys that this node has purged out of order.
    pub(crate) purged_out_of_order: u64,
    /// Whether the unfinished edit, which may be paused, takes a revision even without a change.
    is_revision_taken: bool,
}

/// The access control table, built on first use and invalidated when one of the reserved keys that
/// store users and roles changes.
#[derive(Clone, Default)]
struct AccessControlCache {
    table: OnceLock<Arc<AccessControl>>,
    changes: u64,
}

/// The order in which a scan visits keys.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// Lexicographic byte order.
    Ascending,
    /// Reverse lexicographic byte order.
    Descending,
}

/// A key that a scan has visited.
#[derive(Clone, Copy, Debug)]
pub struct ScannedKey<'a> {
    /// The visited key.
    pub key: &'a CompactKey,
    /// The item at the scanned revision, or `None` if the key was absent.
    pub item: Option<ItemRef<'a>>,
    /// The number of versions and changes visited to find the item. In a scan of the current
    /// revision, it is 1 for an absent key and 0 otherwise.
    pub cost: usize,
}

/// The revision of a new store. No change has this revision.
const FIRST_REVISION: u64 = 1;

impl Store {
    pub(crate) fn new() -> Store {
        Store {
            revision: FIRST_REVISION,
            keys: Keys::new(),
            logs: Logs::default(),
            history: None,
            hidden_below: None,
            access_control: AccessControlCache::default(),
            purged_out_of_order: 0,
            is_revision_taken: false,
        }
    }

    /// Returns the access control table, and rebuilds it if one of the reserved keys that store
    /// users and roles has changed.
    pub(crate) fn access_control(&self) -> &Arc<AccessControl> {
        self.access_control.table.get_or_init(|| {
            let items = self.keys.range(RESERVED_KEYS, self.records_end());
            let reserved: Vec<_> = items.map(|(key, item)| (key.to_vec(), item)).collect();
            let revisions = |of: fn(&Item) -> u64| {
                reserved.iter().map(move |(key, item)| (key.as_slice(), of(item)))
            };
            let access_control = AccessControl::of(revisions(|item| item.create_revision));
            let access_control = access_control
                .with_tree(self.records_end().is_some())
                .with_log_range(self.log_range())
                .with_restoring(self.import_marker().is_some_and(ImportMarker::is_blocking));
            Arc::new(access_control.with_credentials(revisions(|item| item.mod_revision)))
        })
    }

    fn log_range(&self) -> LogRange {
        match self.keys.range(LOG_KEYS, Some(RESERVED_KEYS)).next() {
            None => LogRange::Empty,
            Some((key, _)) if *key.bytes() == *LOG_KEYS => LogRange::Logs,
            Some(_) => LogRange::ApplicationKeys,
        }
    }

    /// Returns whether access control is enforced, without rebuilding the table.
    pub(crate) fn enforces_access_control(&self) -> bool {
        AccessControl::is_enforced_by(|| {
            self.keys.range(RESERVED_KEYS, self.records_end()).map(|(key, _)| key.bytes())
        })
    }

    /// Returns the marker of the unfinished import, if it exists and is well formed.
    pub(crate) fn import_marker(&self) -> Option<ImportMarker> {
        match self.keys.item(&Record::Import.to_key())?.value.to_ref() {
            ValueRef::Inline(value) => ImportMarker::from_bytes(value),
            ValueRef::At(_) => None,
        }
    }

    /// Returns the exclusive end of the reserved keys that store users and roles. The znode tree
    /// follows them, once it exists.
    pub(crate) fn records_end(&self) -> Option<&'static [u8]> {
        self.keys.item(znode::keys::ROOT).map(|_| znode::keys::PREFIX)
    }

    /// Returns the number of writes to the reserved keys, which store users and roles, since this
    /// store was created.
    pub(crate) fn access_control_version(&self) -> u64 {
        self.access_control.changes
    }

    /// Starts recording history, if it is not already on.
    pub(crate) fn begin_history(&mut self) {
        // History starts after the current revision, whose changes were not recorded. A new store
        // has no changes yet, so its history is complete.
        let kept_from =
            if self.revision == FIRST_REVISION { FIRST_REVISION } else { self.revision + 1 };
        self.history.get_or_insert_with(|| History::new(self.revision, kept_from));
    }

    /// Starts an edit, which collects the changes of the next revision. `meta` is that revision's
    /// time and user.
    pub(crate) fn edit(&mut self, meta: RevisionMeta) -> Edit<'_> {
        self.resume(meta, 0)
    }

    /// Resumes an edit. `changes` is the count that [`Edit::pause`] returned.
    pub(crate) fn resume(&mut self, meta: RevisionMeta, changes: u64) -> Edit<'_> {
        Edit { store: self, meta, changes }
    }

    /// Sets or removes a key without recording a change. The caller must call [`Store::skip_to`]
    /// before the store is read again, because the history no longer leads to the current keys.
    pub(crate) fn overwrite(&mut self, key: &[u8], item: Option<Item>) {
        self.invalidate_if_reserved(key);
        if item.is_some() || self.keys.item(key).is_some() {
            self.keys.replace(&self.keys.shared_key(key), item);
        }
        if let Some(history) = &mut self.history {
            history.forget_tombstone(key);
        }
    }

    /// Raises the revision, and compacts all changes. Earlier revisions become unreadable.
    pub(crate) fn skip_to(&mut self, revision: u64) {
        assert!(revision > self.revision, "a revision must not show two different states");
        self.revision = revision;
        if let Some(history) = &mut self.history {
            history.compact(revision + 1, revision);
        }
    }

    /// Invalidates the access control table if `key` is reserved, or may change what the range of
    /// logs holds.
    fn invalidate_if_reserved(&mut self, key: &[u8]) {
        let has_logs = || self.access_control.table.get().is_some_and(|table| table.has_logs());
        // The first byte rules out nearly all keys, without a call of `memcmp`.
        let is_high = key.first() == LOG_KEYS.first() && key >= LOG_KEYS;
        if is_high && (key >= RESERVED_KEYS || key == LOG_KEYS || !has_logs()) {
            let changes = self.access_control.changes + 1;
            self.access_control = AccessControlCache { table: OnceLock::new(), changes };
        }
    }

    /// Checks that `revision` can be read and returns it, resolving 0 to the current revision.
    pub(crate) fn readable(&self, revision: u64) -> Result<u64, RevisionError> {
        let newest = self.revision;
        if revision == 0 || revision == newest {
            return Ok(newest);
        }
        if revision > newest {
            return Err(RevisionError::Future { revision, newest });
        }
        let history = self.history.as_ref().ok_or(RevisionError::NoHistory)?;
        let oldest = history.floor();
        if revision < oldest {
            return Err(compacted(history, revision, oldest));
        }
        if revision < history.held_floor() {
            return Err(RevisionError::Missing { revision });
        }
        Ok(revision)
    }

    /// Like [`Store::readable`], but also rejects a revision that is retained and hidden.
    pub(crate) fn visible(&self, revision: u64) -> Result<u64, RevisionError> {
        if revision != 0 && Some(revision) < self.hidden_below {
            return Err(RevisionError::Compacted { revision, oldest: self.oldest_visible() });
        }
        self.readable(revision)
    }

    /// Returns the oldest revision that is neither compacted nor hidden.
    pub(crate) fn oldest_visible(&self) -> u64 {
        self.oldest_revision().max(self.hidden_below.unwrap_or(0))
    }

    /// Iterates over the changes after a position, in order. Fails if some of them have been
    /// compacted.
    pub(crate) fn changes_after(
        &self,
        after: ChangePosition,
    ) -> Result<impl Iterator<Item = ChangeRef<'_>>, RevisionError> {
        let revision = after.revision.saturating_add(1);
        let history = self.history.as_ref().ok_or(RevisionError::NoHistory)?;
        let oldest = history.kept_from();
        if revision.max(FIRST_REVISION + 1) < oldest {
            return Err(compacted(history, revision, oldest));
        }
        if revision < history.held_from()
            && !history.is_complete()
            && !mutant::is(Mutant::MissingHistorySkipped)
        {
            return Err(RevisionError::Missing { revision });
        }
        Ok(change_reader::changes_after(history.changes(), &self.keys, after))
    }

    /// Returns at most `len_max` retained changes. They follow the position `after`, and none is
    /// newer than `revision`.
    pub(crate) fn change_slice(
        &self,
        after: ChangePosition,
        revision: u64,
        len_max: usize,
    ) -> ChangeSlice {
        let Some(history) = &self.history else { return ChangeSlice::empty(revision) };
        let is_retained = self.changes_after(after).is_ok();
        let start = if is_retained { after } else { (history.held_from() - 1).into() };
        ChangeSlice::new(history.changes(), &self.keys, start, revision, len_max)
    }

    /// Returns the oldest revision that can be read.
    pub(crate) fn oldest_revision(&self) -> u64 {
        self.history.as_ref().map_or(self.revision, History::floor)
    }

    /// Returns the item of a key at a revision, and the number of versions and changes visited.
    ///
    /// Requires: the revision is readable.
    #[inline]
    pub(crate) fn get_at(
        &self,
        key: &[u8],
        hint: Hint,
        revision: u64,
    ) -> (Option<ItemRef<'_>>, usize) {
        let stored = self.keys.stored_item(key, hint);
        let newest = stored.filter(|item| !self.is_deleted_at(key, item, revision.into()));
        let (item, cost) = match &self.history {
            Some(history) if revision < self.revision => {
                history.as_of(key, newest, revision.into())
            }
            _ => (newest, 0),
        };
        (item.map(Item::to_ref), cost)
    }

    /// See [`State::versions`](super::State::versions).
    pub(crate) fn versions<'a>(
        &'a self,
        key: &'a [u8],
        before: u64,
    ) -> impl Iterator<Item = (u64, Option<ItemRef<'a>>)> {
        let newest = self.keys.stored_item(key, Hint::NONE);
        let deleted = newest.and_then(|item| self.keys.delete_of(key, item)).map(|it| it.revision);
        let mut deleted = deleted.filter(|revision| before == 0 || *revision < before);
        let versions: Box<dyn Iterator<Item = &'a Item> + 'a> = match &self.history {
            // The stored item of an unpurged key is unreadable once the floor reaches the delete.
            Some(history) if deleted.is_some_and(|revision| revision <= history.floor()) => {
                deleted.take_if(|revision| *revision < history.kept_from());
                Box::new(iter::empty())
            }
            Some(history) => Box::new(history.versions(key, newest, before)),
            None => Box::new(
                newest.into_iter().filter(move |item| before == 0 || item.mod_revision < before),
            ),
        };
        let mut later = deleted.unwrap_or(0);
        let versions = versions
            .filter(move |item| mem::replace(&mut later, item.mod_revision) != item.mod_revision)
            .map(|item| (item.mod_revision, (!item.is_absent()).then(|| item.to_ref())));
        deleted.map(|revision| (revision, None)).into_iter().chain(versions)
    }

    /// See [`State::scan_at`](super::State::scan_at).
    ///
    /// Requires: the revision is readable.
    pub(crate) fn scan_at<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
        order: Order,
        at: ChangePosition,
    ) -> Box<dyn Iterator<Item = ScannedKey<'a>> + 'a> {
        let is_past = at.revision < self.revision || mutant::is(Mutant::DeleteSeenInPart);
        let history = self.history.as_ref().filter(|_| is_past);
        let Some(history) = history else {
            let newest = self.keys.scan(start, end).map(|(key, item)| ScannedKey {
                key,
                item: item.map(Item::to_ref),
                cost: item.is_none().into(),
            });
            return match order {
                Order::Ascending => Box::new(newest),
                Order::Descending => Box::new(newest.rev()),
            };
        };
        let newest = self.keys.stored_range(start, end).map(|(key, item)| (key, Some(item)));
        let tombstones = history.tombstones(start, end).map(|(key, _)| (key, None));
        let as_of = move |(key, newest): KeyEntry<'a>| {
            let bytes = key.bytes();
            let newest = newest.filter(|item| !self.is_deleted_at(&bytes, item, at));
            let (item, cost) = history.as_of(&bytes, newest, at);
            ScannedKey { key, item: item.map(Item::to_ref), cost }
        };
        match order {
            Order::Ascending => {
                let order = Ordering::Less;
                let deleted = merged(self.keys.detached(start, end, order), tombstones, order);
                Box::new(merged(newest, deleted, order).map(as_of))
            }
            Order::Descending => {
                let (order, tombstones) = (Ordering::Greater, tombstones.rev());
                let deleted = merged(self.keys.detached(start, end, order), tombstones, order);
                Box::new(merged(newest.rev(), deleted, order).map(as_of))
            }
        }
    }

    /// Returns whether `item` is unpurged, and its delete is at or before the position `at`.
    #[inline]
    fn is_deleted_at(&self, key: &[u8], item: &Item, at: ChangePosition) -> bool {
        let Some(delete) = self.keys.delete_of(key, item) else { return false };
        let is_within = at.revision + 1 == delete.revision && at.changes > 0;
        let is_deleted = at.revision >= delete.revision
            || is_within && delete.position_of(key).offset < at.changes;
        is_deleted && !mutant::is(Mutant::DeleteSeenInPart)
    }

    /// Returns whether a delete of this set can be [deferred](Edit::defer_delete), once there is
    /// room for it. The delete of a znode cannot, because it changes further keys.
    pub(crate) fn can_defer(&self, delete_set: DeleteSet<'_>) -> bool {
        self.history.is_some() && self.count_from(delete_set, znode::keys::PREFIX) == Some(0)
    }

    /// Counts the keys of a range or a session from `first` on.
    fn count_from(&self, delete_set: DeleteSet<'_>, first: &[u8]) -> Option<u64> {
        match delete_set {
            DeleteSet::Range(start, end) => Some(self.keys.count(start.max(first), end)),
            DeleteSet::Session(id) => Some(self.keys.count_of_session(id, first, None)),
            DeleteSet::Expired(_) => None,
        }
    }

    /// Continues the purge for up to `keys_max` keys. It starts with the oldest delete, because
    /// that one holds back the freeing of compacted changes.
    pub(crate) fn purge(&mut self, mut keys_max: u64) {
        while keys_max > 0 && !self.keys.deferred().is_empty() {
            keys_max -= self.purge_delete(0, keys_max);
        }
    }

    /// Continues the purge of the smallest delete for up to `keys_max` keys, to make room for
    /// another delete. Returns the number of keys that it has passed.
    pub(crate) fn purge_smallest(&mut self, keys_max: u64) -> u64 {
        let deletes = self.keys.deferred().iter().enumerate();
        let smallest = deletes.min_by_key(|(_, delete)| delete.len()).map(|(at, _)| at);
        smallest.map_or(0, |at| self.purge_delete(at, keys_max))
    }

    /// Purges a key out of order, if it waits for the purge.
    #[inline(never)]
    pub(crate) fn purge_key(&mut self, key: &[u8]) {
        if let Some((purged, history)) = self.keys.purge_key(key).zip(self.history.as_mut()) {
            record_purged(history, purged, FillOrder::Scattered);
            self.purged_out_of_order += 1;
        }
    }

    fn purge_delete(&mut self, at: usize, keys_max: u64) -> u64 {
        let history = self.history.as_mut().expect("a deferred delete requires history");
        self.keys
            .purge(at, keys_max, |purged| record_purged(history, purged, FillOrder::Sequential))
    }

    /// See [`State::purge_backlog`](super::State::purge_backlog).
    pub(crate) fn purge_backlog(&self) -> u64 {
        let oldest = self.keys.deferred().first().zip(self.history.as_ref());
        oldest.map_or(0, |(delete, history)| delete.changes.start - history.changes().first())
    }

    /// Frees up to `changes_max` compacted changes, but none that the purge has not passed.
    pub(crate) fn trim(&mut self, changes_max: u64) {
        let Some(history) = &mut self.history else { return };
        let first_reserved = self.keys.deferred().first().map_or(u64::MAX, |it| it.changes.start);
        history.trim(changes_max.min(first_reserved - history.changes().first()));
    }

    /// Converts the store into parts that are freed in steps, because dropping a large store at
    /// once is slow.
    pub(crate) fn dismantle(self) -> DeferredDrop {
        let Store { keys, logs, history, .. } = self;
        let (changes, tombstones) = history.map_or_default(History::into_parts);
        logs.dismantle_into(keys.dismantle()).with(tombstones).with_changes(changes)
    }

    /// Records that the key's current value has moved to `to`, provided that it is still at `from`.
    pub(crate) fn relocate(&mut self, key: &[u8], from: Location, to: Location, checksum: u32) {
        self.logs.relocate(key, from, to, checksum);
        let item = self.keys.relocate(key, from, to, checksum);
        if let Some((history, item)) = self.history.as_mut().zip(item) {
            history.relocated(key, &item);
        }
    }
}

/// The changes of one revision. Dropping an edit without [`Edit::finish`] or [`Edit::undo`] leaves
/// the store inconsistent.
#[must_use]
pub(crate) struct Edit<'a> {
    store: &'a mut Store,
    /// The time and user of the revision.
    meta: RevisionMeta,
    /// The number of changes so far.
    changes: u64,
}

impl Edit<'_> {
    pub(crate) fn put(&mut self, key: &[u8], hint: Hint, value: NewValue<'_>) {
        self.store.invalidate_if_reserved(key);
        self.record_put(key, hint, value);
    }

    #[inline]
    fn record_put(&mut self, key: &[u8], hint: Hint, value: NewValue<'_>) {
        // The history must record a delete before the put that follows it.
        if !self.store.keys.deferred().is_empty() {
            self.store.purge_key(key);
        }
        let (key, before, after) = self.store.keys.put(key, hint, self.next_position(), value);
        if let Some(history) = &mut self.store.history {
            history.add(key, before, after);
        }
        self.changes += 1;
    }

    /// Writes a new version of a key with its current value. A value in the log is not copied: both
    /// versions refer to its location. `end` is the new expiry, or `None` to keep the current
    /// expiry.
    ///
    /// Requires: the key exists.
    pub(crate) fn put_same_value(&mut self, key: &[u8], end: Option<Expiry>) {
        self.store.invalidate_if_reserved(key);
        let (key, before) = self.store.keys.entry(key).expect("the key exists");
        let (key, before) = (key.clone(), before.clone());
        let after = before.with_same_value(self.next_position(), end);
        self.store.keys.replace(&key, Some(after.clone()));
        if let Some(history) = &mut self.store.history {
            history.add(key, Some(before), after);
        }
        self.changes += 1;
    }

    /// Deletes a key and returns whether it existed.
    pub(crate) fn delete(&mut self, key: &[u8]) -> bool {
        self.delete_returning_expiry(key).is_some()
    }

    /// Deletes a key and returns its expiry, or `None` if the key did not exist.
    fn delete_returning_expiry(&mut self, key: &[u8]) -> Option<Expiry> {
        let end = self.record_delete(key, Hint::NONE)?;
        self.store.invalidate_if_reserved(key);
        Some(end)
    }

    fn record_delete(&mut self, key: &[u8], hint: Hint) -> Option<Expiry> {
        let (stored, before) = self.store.keys.remove(key, hint)?;
        let end = Expiry::from_word(before.end);
        let WrittenAt { revision, sub_revision } = self.next_position();
        if let Some(history) = &mut self.store.history {
            history.add(stored, Some(before), Item::absent(revision, sub_revision));
        }
        self.changes += 1;
        Some(end)
    }

    /// Deletes up to `keys_max` of the keys that `delete_set` selects. Returns how many were
    /// deleted, not counting the further keys that the delete of a znode changes.
    pub(crate) fn delete_first(&mut self, delete_set: DeleteSet<'_>, keys_max: u64) -> u64 {
        let keys = self.store.keys.delete_set(delete_set, keys_max);
        keys.iter().for_each(|(end, key)| self.delete_selected(key, end));
        keys.len()
    }

    /// Deletes keys that `delete_set` selects until the edit has at least `changes_max` changes.
    pub(crate) fn delete_until(&mut self, delete_set: DeleteSet<'_>, changes_max: u64) {
        for (end, key) in self.store.keys.delete_set(delete_set, changes_max).iter() {
            if self.changes >= changes_max {
                break;
            }
            self.delete_selected(key, end);
        }
    }

    /// Deletes a key that has been selected with the expiry `end`.
    fn delete_selected(&mut self, key: &[u8], end: Expiry) {
        if tree::remove(self, key).or_else(|| self.delete_returning_expiry(key)) != Some(end) {
            // After memory corruption, the key may be missing or have a different expiry. Remove
            // its entry from the expiry index anyway, so that the delete terminates.
            self.store.keys.expiry_index_mut().remove(end.to_word(), key);
        }
    }

    /// Deletes a set of keys without visiting them, and returns their number. The edit can no
    /// longer be [undone](Edit::undo).
    ///
    /// Requires: [`Store::can_defer`], and the set is not empty.
    pub(crate) fn defer_delete(&mut self, delete_set: DeleteSet<'_>) -> u64 {
        if self.store.count_from(delete_set, RESERVED_KEYS) != Some(0) {
            self.store.invalidate_if_reserved(RESERVED_KEYS);
        } else if let DeleteSet::Range(start, _) = delete_set
            && start > LOG_KEYS
        {
            self.store.invalidate_if_reserved(start);
        } else if self.store.count_from(delete_set, LOG_KEYS) != Some(0) {
            self.store.invalidate_if_reserved(LOG_KEYS);
        }
        let (revision, count) = (self.revision(), self.store.keys.count_delete_set(delete_set));
        let history = self.store.history.as_mut().expect("a deferred delete requires history");
        let changes = history.reserve(revision, count);
        self.store.keys.defer(delete_set, revision, changes.start - self.changes, changes);
        self.changes += count;
        count
    }

    /// Returns the cluster time of the revision, in milliseconds.
    pub(crate) fn ms(&self) -> u64 {
        self.meta.ms
    }

    /// Returns the revision that this edit creates.
    pub(crate) fn revision(&self) -> u64 {
        self.store.revision + 1
    }

    /// Returns the keys, including this edit's changes so far.
    pub(crate) fn keys(&self) -> &Keys {
        &self.store.keys
    }

    /// Returns the store that is being edited. The store's revision does not include this edit yet.
    pub(crate) fn store(&self) -> &Store {
        self.store
    }

    /// Returns the number of changes so far.
    pub(crate) fn changes(&self) -> u64 {
        self.changes
    }

    /// Makes the edit create a revision even if it changes no key.
    pub(crate) fn take_revision(&mut self) {
        self.store.is_revision_taken = true;
    }

    /// Returns the table of logs, whose changes are committed or undone with this edit.
    pub(crate) fn logs(&mut self) -> &mut Logs {
        &mut self.store.logs
    }

    /// Returns whether [`Edit::finish`] will create a revision.
    pub(crate) fn is_changed(&self) -> bool {
        self.changes > 0 || self.store.is_revision_taken
    }

    /// Rolls back all changes in reverse order.
    ///
    /// Requires: the store keeps history.
    pub(crate) fn undo(self) {
        self.store.is_revision_taken = false;
        self.store.logs.roll_back();
        let Store { keys, history, .. } = self.store;
        let history = history.as_mut().expect("transactions require history");
        for _ in 0..self.changes {
            let (key, before) = history.undo();
            keys.replace(&key, before);
        }
    }

    /// Suspends the edit and returns the number of changes so far. The store must not be read until
    /// the edit is resumed and finished.
    pub(crate) fn pause(self) -> u64 {
        self.changes
    }

    /// Commits the edit and returns the store's revision, which is incremented if the edit
    /// [is changed](Edit::is_changed).
    pub(crate) fn finish(self) -> u64 {
        let Store { revision, keys, logs, history, is_revision_taken, .. } = self.store;
        logs.commit(*revision + 1, keys.quota_usage_mut());
        if (mem::take(is_revision_taken) || self.changes > 0) && !mutant::is(Mutant::RevisionReused)
        {
            *revision += 1;
            // A revision without changes has no events, and so usually needs no time.
            if let Some(history) = history
                && (self.changes > 0 || history.begins_with(*revision))
            {
                history.record_meta(MetaSpan { revision: *revision, meta: self.meta });
            }
        }
        *revision
    }

    fn next_position(&self) -> WrittenAt {
        WrittenAt { revision: self.revision(), sub_revision: sub_revision(self.changes) }
    }
}

/// Converts the position of a change within its revision to the stored form, which is modulo
/// 65,536; see `VersionWord`.
fn sub_revision(position: u64) -> u64 {
    position & 0xFFFF
}

/// Records the delete of a purged key at its reserved position.
fn record_purged(history: &mut History, purged: PurgedKey, order: FillOrder) {
    let PurgedKey { position, key, item: before } = purged;
    let after = Item::absent(position.revision, sub_revision(position.offset));
    history.fill(position.number, key, before, after, order);
}
