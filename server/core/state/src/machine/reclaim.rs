//! Supports the node in reclaiming memory and log space: compaction targets, trimming, deferred
//! drops and value relocation. No method here changes the replicated state or its hash.

use engine::Location;
use engine::tree::Hint;

use super::State;
use crate::deferred_drop::DeferredDrop;
use crate::history::History;
use crate::history::retention::Retention;
use crate::store::Store;

impl State {
    /// Returns the revision to compact to so that the history meets the retention limits, or `None`
    /// if it already does.
    pub fn compactable(&self, keep: &Retention) -> Option<u64> {
        self.store.history.as_ref()?.compactable(keep)
    }

    /// Returns the floor of a window that has fewer than `changes` changes, and fewer than now. It
    /// also passes the revision that straddles the limit, which may be a large delete.
    pub fn floor_within(&self, changes: u64) -> u64 {
        self.store.history.as_ref().map_or(0, |history| history.floor_within(changes))
    }

    /// Returns the floor of a history that keeps `revisions` revisions before the current one. It
    /// keeps at least as many changes, so that revisions without changes do not displace them.
    pub fn floor_by_revisions(&self, revisions: u64) -> u64 {
        let by_changes = self.store.history.as_ref().map_or(0, |it| it.floor_by_changes(revisions));
        self.store.revision.saturating_sub(revisions).min(by_changes)
    }

    /// Like [`State::compactable`], but also keeps the revisions that readers still need. The
    /// readers are the change feed consumers, and a paginated scan at revision `scan`.
    ///
    /// This protection ends when old versions outnumber the keys, or when old values take more
    /// space than the current ones.
    pub fn compactable_with_pins(&self, scan: Option<u64>, keep: &Retention) -> Option<u64> {
        self.compactable_to_with_pins(self.compactable(keep)?, scan, keep)
    }

    /// Returns `revision` if a compaction to it would remove history.
    pub fn compactable_to(&self, revision: u64) -> Option<u64> {
        (self.store.history.as_ref()?.kept_from() < revision).then_some(revision)
    }

    /// Like [`State::compactable_with_pins`], but tries to compact up to the revision `upto`.
    /// `keep` only bounds how much history the consumers and scans can hold back.
    pub fn compactable_to_with_pins(
        &self,
        upto: u64,
        scan: Option<u64>,
        keep: &Retention,
    ) -> Option<u64> {
        let upto = self.compactable_to(upto)?;
        // These are the revisions that the compaction would make unreadable. A consumer or scan
        // below this range is ignored: its revision is already compacted, so retaining more history
        // cannot help it.
        let readable = self.oldest_revision()..upto;
        let read = self.consumers().map(|(_, revision)| revision).chain(scan);
        let Some(revision) = read.filter(|read| readable.contains(read)).min() else {
            return Some(upto);
        };
        let keys = &self.store.keys;
        let most = Retention {
            since_ms: 0,
            changes: keep.changes.max(keys.len()),
            value_bytes: keep.value_bytes.max(keys.located_bytes()),
        };
        self.compactable_to(self.compactable(&most).unwrap_or(0).clamp(revision, upto))
    }

    /// Returns the number of compacted changes that [`State::trim`] has not yet freed.
    pub fn untrimmed(&self) -> u64 {
        self.store.history.as_ref().map_or(0, History::untrimmed)
    }

    /// Frees the memory of up to `changes_max` compacted changes. Neither reads nor the state hash
    /// depend on how many have been freed. The deletes of [unpurged](State::unpurged) keys and
    /// all later changes stay. So do the changes of the feed that no run holds yet.
    pub fn trim(&mut self, changes_max: u64) {
        self.store.trim(changes_max.min(self.trimmable()));
    }

    /// Returns how many of the [untrimmed](State::untrimmed) changes do not wait for a run.
    pub fn trimmable(&self) -> u64 {
        match self.untrimmed() {
            0 => 0,
            untrimmed => untrimmed.min(self.feed().written_changes()),
        }
    }

    /// Returns the revision to compact the feed to so that at most `leases_max` ended leases
    /// remain. The state keeps a lease while a retained change may refer to it.
    pub fn compactable_leases(&self, leases_max: u64) -> Option<u64> {
        self.sessions.leases.compactable(leases_max)
    }

    /// Returns the number of keys of large deletes that [`State::purge`] has not yet passed.
    pub fn unpurged(&self) -> u64 {
        self.store.keys.unpurged_count()
    }

    /// Moves up to `keys_max` deleted keys from the index to the history. Neither reads nor the
    /// state hash depend on how many have been moved.
    pub fn purge(&mut self, keys_max: u64) {
        // The clone of a paused delete will replace the store, and would undo the purge.
        if self.incremental_delete.is_none() {
            self.store.purge(keys_max);
        }
    }

    /// Returns the number of changes that the purge has passed, or that precede it, and that
    /// [`State::trim`] has not freed. It is 0 unless keys are [unpurged](State::unpurged).
    pub fn purge_backlog(&self) -> u64 {
        self.store.purge_backlog()
    }

    /// Returns the number of changes recorded so far, without the deletes of
    /// [unpurged](State::unpurged) keys. Only the difference between two calls is meaningful.
    pub fn recorded_changes(&self) -> u64 {
        let end = self.store.history.as_ref().map_or(0, |history| history.changes().end());
        end.saturating_sub(self.unpurged())
    }

    /// Returns how many keys this state has purged out of order, for commands that needed them.
    pub fn purged_out_of_order(&self) -> u64 {
        self.store.purged_out_of_order
    }

    /// Takes the old key-value store and lock table that a large delete or release has replaced
    /// with an edited copy, so that the caller can free them in steps.
    pub fn take_deferred_drop(&mut self) -> Option<DeferredDrop> {
        let store = self.replaced_store.take().map(|replaced_store| replaced_store.dismantle());
        let Some(locks) = self.replaced_locks.take() else { return store };
        Some(store.unwrap_or_default().with(locks))
    }

    /// Splits the state into parts that can be dropped in steps, because dropping a large state is
    /// slow.
    pub fn into_deferred_drops(self) -> impl Iterator<Item = DeferredDrop> {
        let incremental_delete =
            self.incremental_delete.map(|incremental_delete| incremental_delete.into_store());
        let replaced_store = self.replaced_store.map(|replaced_store| *replaced_store);
        let stores = [Some(self.store), incremental_delete, replaced_store].into_iter().flatten();
        let tables = DeferredDrop::default().with(self.sessions.table).with(self.locks.table);
        let locks = [self.paused_release.map(|paused| paused.1.table), self.replaced_locks];
        let tables = locks.into_iter().flatten().fold(tables, DeferredDrop::with);
        stores.map(Store::dismantle).chain([tables.with(self.sessions.leases.table)])
    }

    /// Returns the bytes that current values occupy in one log slot (log file) of this node.
    pub fn live_bytes(&self, slot: u32) -> u64 {
        self.store.keys.live().of(slot) + self.store.logs.totals.live.of(slot)
    }

    /// Like [`State::live_bytes`], without the bulk data of logs, which is not worth a cache.
    pub fn cacheable_bytes(&self, slot: u32) -> u64 {
        self.store.keys.live().of(slot) + self.store.logs.totals.small.of(slot)
    }

    /// Returns the bytes that values of old revisions occupy in one log slot (log file) of this
    /// node.
    pub fn superseded_bytes(&self, slot: u32) -> u64 {
        self.store.history.as_ref().map_or(0, |history| history.slots().of(slot))
    }

    /// Returns whether the key's current value has this checksum and is stored at `location`.
    pub fn is_stored_at(&self, key: &[u8], location: Location, checksum: u32) -> bool {
        self.is_stored_at_hinted((key, Hint::NONE), location, checksum)
    }

    /// Like [`State::is_stored_at`], but starts the lookup at the index position that
    /// [`State::prefetch`] found.
    pub fn is_stored_at_hinted(
        &self,
        key: (&[u8], Hint),
        location: Location,
        checksum: u32,
    ) -> bool {
        self.store.keys.is_stored_at(key.0, key.1, location, checksum)
            || self.store.logs.is_stored_at(key.0, location, checksum)
    }

    /// Records that the key's current value has moved to `to`, provided that it is still at `from`.
    /// Locations are node-local, so the replicated state does not change.
    pub fn relocate(&mut self, key: &[u8], from: Location, to: Location, checksum: u32) {
        self.store.relocate(key, from, to, checksum);
        if let Some(incremental_delete) = &mut self.incremental_delete {
            incremental_delete.relocate(key, from, to, checksum);
        }
    }
}
