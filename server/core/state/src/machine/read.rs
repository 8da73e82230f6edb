//! Reads of the state: keys at any retained revision, changes, consumers, sessions, locks and
//! access control. No method here modifies the state.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use engine::tree::{CompactKey, Hint};
use engine::{Location, ValueRequest};
use protocol::{ChangePosition, Expiry, key_number, numbered_key};

use super::State;
use crate::authorizer::first_denied_key;
use crate::budget::ApplyBudget;
use crate::change_reader::{ChangeRef, ChangeSlice};
use crate::compare::{Ranges, add_values_to_load, merge_duplicates};
use crate::history::{History, HistoryExtent, RevisionMeta};
use crate::import::ImportMarker;
use crate::item::{Item, ItemRef, LoadedValues};
use crate::keys::DeleteSet;
use crate::lease::Lease;
use crate::lock::{Lock, LockView};
use crate::metadata::Metadata;
use crate::operation::Operations;
use crate::outcome::Outcome;
use crate::rbac::{AccessControl, UserPermissions, Verb};
use crate::session::SessionView;
use crate::snapshot::records::HEADER_BYTES_MIN;
use crate::source::EntrySource;
use crate::store::{Order, RevisionError, ScannedKey};
use crate::transaction::Transaction;

impl State {
    /// Returns the index of the last applied entry, or 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// Returns the cluster's feature level: a format version that all members support. It
    /// determines which formats may be written. A binary that supports only a lower level must not
    /// use this state.
    pub fn level(&self) -> u16 {
        self.level
    }

    /// Returns the current revision. It starts at 1 and increases with every command that changes a
    /// key.
    pub fn revision(&self) -> u64 {
        self.store.revision
    }

    /// Returns the cluster time in milliseconds: the maximum leader time of all applied entries.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Returns the greatest fencing token granted so far.
    pub fn grants(&self) -> u64 {
        self.locks.grants
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> usize {
        to_usize(self.store.keys.len())
    }

    /// Returns a copy-on-write state that has only the revision, the current keys and the leases by
    /// session number, in constant time. A long read uses it after releasing the state lock.
    #[must_use]
    pub fn freeze_keys(&self) -> State {
        let mut frozen = State::new();
        (frozen.store.revision, frozen.store.keys) = (self.store.revision, self.store.keys.clone());
        frozen.sessions.leases.table = self.sessions.leases.table.clone();
        frozen
    }

    /// Returns the current item of a key.
    pub fn get(&self, key: &[u8]) -> Option<ItemRef<'_>> {
        self.store.keys.item(key).map(Item::to_ref)
    }

    /// Like [`State::get`], but skips the search if `hint` is the key's index position.
    pub fn get_located(&self, key: &[u8], hint: Hint) -> Option<ItemRef<'_>> {
        self.store.keys.item_hinted(key, hint).map(Item::to_ref)
    }

    /// Calls `f` for the items in `start..end` in key order; `end: None` is unbounded. Stops after
    /// `limit` items or `bytes_max` bytes of keys and values; the first item is exempt from
    /// `bytes_max`. Returns whether the range has more items.
    pub fn range(
        &self,
        start: &[u8],
        end: Option<&[u8]>,
        limit: usize,
        bytes_max: usize,
        mut f: impl FnMut(&[u8], ItemRef<'_>),
    ) -> bool {
        let mut bytes = 0;
        for (count, (key, item)) in self.scan(start, end).enumerate() {
            bytes += key.len() + item.value_bytes as usize;
            if count >= limit || (count > 0 && bytes > bytes_max) {
                return true;
            }
            f(&key.bytes(), item);
        }
        false
    }

    /// Iterates over the items in `start..end` in key order; `end: None` is unbounded.
    pub fn scan<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a CompactKey, ItemRef<'a>)> + use<'a> {
        self.store.keys.range(start, end).map(|(key, item)| (key, item.to_ref()))
    }

    /// Returns the highest of `positions` at which `prefix` has a record. Examines only the last
    /// few keys of that range, because other keys may lie between records.
    pub fn last_record(&self, prefix: &[u8], positions: Range<u64>) -> Option<u64> {
        const KEYS_MAX: usize = 64;
        if positions.is_empty() {
            return None;
        }
        let [start, end] = [positions.start, positions.end].map(|it| numbered_key(prefix, it));
        let keys = self.store.keys.scan(&start, Some(&end)).rev().take(KEYS_MAX);
        keys.filter(|(_, item)| item.is_some())
            .find_map(|(key, _)| key_number(prefix, &key.bytes()))
    }

    /// Counts the keys in `start..end` without visiting them; `end: None` is unbounded.
    pub fn count(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.store.keys.count(start, end)
    }

    /// Checks that `revision` can be read and returns it, resolving 0 to the current revision.
    pub fn readable(&self, revision: u64) -> Result<u64, RevisionError> {
        self.store.readable(revision)
    }

    /// Returns the oldest revision that can be read.
    pub fn oldest_revision(&self) -> u64 {
        self.store.oldest_revision()
    }

    /// Like [`State::readable`], but also rejects a revision below [`State::hidden_below`]. Reads
    /// through the etcd API use this check.
    pub fn visible(&self, revision: u64) -> Result<u64, RevisionError> {
        self.store.visible(revision)
    }

    /// Returns the oldest revision that is [visible](State::visible).
    pub fn oldest_visible_revision(&self) -> u64 {
        self.store.oldest_visible()
    }

    /// Returns the oldest revision whose changes are all retained and not hidden. The feed counts
    /// unless the caller needs the `previous` items.
    pub fn oldest_visible_change(&self, previous: bool) -> u64 {
        let first = if previous { History::kept_from } else { History::oldest_watchable };
        let retained = self.store.history.as_ref().map_or(self.revision(), first);
        retained.max(self.hidden_below().unwrap_or(0))
    }

    /// Returns the revision of the last Compact call of the etcd API, if there was one. Older
    /// revisions are hidden from etcd clients, although backups and consumers may still read them.
    pub fn hidden_below(&self) -> Option<u64> {
        self.store.hidden_below
    }

    /// Returns the item of a key at a revision.
    ///
    /// Requires: the revision is [readable](State::readable).
    pub fn get_at(&self, key: &[u8], revision: u64) -> Option<ItemRef<'_>> {
        self.get_hinted(key, Hint::NONE, revision)
    }

    /// Like [`State::get_at`], but starts the lookup at `hint`, the index position that
    /// [`State::prefetch`] found.
    pub fn get_hinted(&self, key: &[u8], hint: Hint, revision: u64) -> Option<ItemRef<'_>> {
        self.store.get_at(key, hint, revision).0
    }

    /// Like [`State::get_hinted`], and also returns the number of versions and changes visited.
    pub fn get_with_cost(
        &self,
        key: &[u8],
        hint: Hint,
        revision: u64,
    ) -> (Option<ItemRef<'_>>, usize) {
        self.store.get_at(key, hint, revision)
    }

    /// Iterates over the keys of a range as of `at`, in the given order. The iterator may also
    /// yield keys that were absent then. Each result reports its lookup cost, so the caller can
    /// stop after any key and resume later.
    ///
    /// Requires: the revision is [readable](State::readable).
    pub fn scan_at<'a>(
        &'a self,
        range: (&[u8], Option<&[u8]>),
        order: Order,
        at: ChangePosition,
    ) -> impl Iterator<Item = ScannedKey<'a>> + use<'a> {
        self.store.scan_at(range.0, range.1, order, at)
    }

    /// Iterates over the changes after a position, in order. Fails if some of them have been
    /// compacted.
    pub fn changes_after(
        &self,
        after: ChangePosition,
    ) -> Result<impl Iterator<Item = ChangeRef<'_>>, RevisionError> {
        self.store.changes_after(after)
    }

    /// Returns up to `len_max` changes after a position, as a slice that outlives the borrow of the
    /// state. If some of those changes are compacted, the slice starts at the first retained one.
    pub fn change_slice(&self, after: ChangePosition, len_max: usize) -> ChangeSlice {
        self.store.change_slice(after, self.revision(), len_max)
    }

    /// Returns the time and the user of a revision, or zeros if they are no longer known.
    pub fn revision_meta(&self, revision: u64) -> RevisionMeta {
        let history = self.store.history.as_ref();
        history.and_then(|history| history.revision_meta(revision)).unwrap_or_default()
    }

    /// Iterates over the readable versions of a key, newest first. Yields each revision that
    /// changed the key, with the item at the end of that revision, or `None` for a delete. If
    /// `before` is not 0, yields only revisions below it.
    pub fn versions<'a>(
        &'a self,
        key: &'a [u8],
        before: u64,
    ) -> impl Iterator<Item = (u64, Option<ItemRef<'a>>)> {
        self.store.versions(key, before)
    }

    /// Returns the outcome that a transaction would have if it were applied now, and charges the
    /// work to `budget`. `load` supplies the compared values that are not inline. Permissions are
    /// not checked.
    ///
    /// Returns `None` if only the log can decide: `load` lacks a value, or the feature level is too
    /// low.
    ///
    /// Requires: `operations` are [encoded](crate::encode_operations), valid and without writes.
    pub fn evaluate(
        &self,
        operations: &[u8],
        load: impl Fn(&ValueRequest) -> Option<Bytes>,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        let (operations, keys) = (Operations::new(operations, 0), &self.store.keys);
        budget.spend(operations.walk().count() as u64);
        if operations.level() > self.level {
            return None;
        }
        let (mut values, mut loaded) = (Vec::new(), LoadedValues::new());
        add_values_to_load(keys, || operations.value_conditions(), Ranges::With, &mut values);
        merge_duplicates(&mut values);
        // Copying 1 KiB of a value takes about as long as visiting a key.
        budget.spend(values.iter().map(|it| 1 + u64::from(it.request.value_bytes >> 10)).sum());
        for value in &values {
            loaded.insert(value.request.location, value.prefix_of(load(&value.request)?));
        }
        let source = &EntrySource { payload: &[], place: Location::new(0, 0), loaded: &loaded };
        let (locks, sessions, hint) = (&self.locks, &self.sessions, Hint::NONE);
        Some(
            Transaction {
                operations,
                level: self.level,
                now_ms: self.time_ms(),
                locks,
                sessions,
                source,
                hint,
            }
            .evaluate(&self.store, budget),
        )
    }

    /// Returns the extent of the MVCC history, or `None` if the cluster's feature level is too low
    /// to keep history.
    pub fn retained(&self) -> Option<HistoryExtent> {
        self.store.history.as_ref().map(History::retained)
    }

    /// Iterates over the change feed consumers in name order as (name, offset). The offset is the
    /// last revision that the consumer has read completely.
    pub fn consumers(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.consumers.iter().map(|(name, revision)| (name.as_slice(), revision))
    }

    /// Returns the earliest cluster time at which an [`Expire`](crate::Command::Expire) has work to
    /// do: a key's TTL or a lock delay ends. Visits the [unpurged](State::unpurged) keys that
    /// expire earlier.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let (key, lock) = (self.store.keys.first_expiry_ms(), self.locks.next_delay_end_ms());
        key.into_iter().chain(lock).min()
    }

    /// Returns whether a key's TTL or a lock delay ends at or before the cluster time `ms`, without
    /// visiting any keys. [Unpurged](State::unpurged) keys count too.
    pub fn has_expiry_by(&self, ms: u64) -> bool {
        self.expiring_keys(ms) > 0 || self.locks.next_delay_end_ms().is_some_and(|end| end <= ms)
    }

    /// Counts the keys whose TTL ends at or before the cluster time `ms`, without visiting them.
    /// The count includes [unpurged](State::unpurged) keys.
    pub fn expiring_keys(&self, ms: u64) -> u64 {
        self.store.keys.count_delete_set(DeleteSet::Expired(ms))
    }

    /// Iterates over the live sessions in ID order as (ID, generation, TTL in milliseconds).
    pub fn sessions(&self) -> impl Iterator<Item = (u64, u64, u64)> {
        self.sessions.iter().map(|view| (view.session, view.generation, view.ttl_ms))
    }

    /// Iterates over the live sessions with an ID greater than `session`, in ID order.
    pub fn sessions_after(&self, session: u64) -> impl Iterator<Item = SessionView<'_>> {
        self.sessions.from(session.saturating_add(1))
    }

    /// Returns the number of live sessions.
    pub fn sessions_count(&self) -> usize {
        to_usize(self.sessions.table.len())
    }

    /// Returns the session with this ID, which may be [closing](SessionView::is_closing).
    pub fn session(&self, session: u64) -> Option<SessionView<'_>> {
        self.sessions.view(session)
    }

    /// Returns whether `session` is a live ZooKeeper session with this password.
    pub fn has_session_password(&self, session: u64, password: u128) -> bool {
        self.sessions.has_password(session, password)
    }

    /// Returns the session number of the live lease with this ID.
    pub fn lease_session(&self, id: i64) -> Option<u64> {
        self.sessions.leases.session_of(id)
    }

    /// Returns the live lease with this ID.
    pub fn lease(&self, id: i64) -> Option<Lease> {
        self.lease_of_session(self.lease_session(id)?)
    }

    /// Returns the live lease with this session number.
    pub fn lease_of_session(&self, session: u64) -> Option<Lease> {
        self.sessions.leases.get(session)
    }

    /// Returns the lease ID of an item with the expiry `end`, or 0 if the item has no lease. The
    /// item may be an old version or part of a retained change, and its lease may have ended.
    pub fn lease_id(&self, end: Expiry) -> i64 {
        self.sessions.leases.id_of(end)
    }

    /// Iterates over the leases whose session number is at least `session`, in that order. This
    /// includes the ended leases to which the retained history may refer.
    pub fn leases_from(&self, session: u64) -> impl Iterator<Item = (u64, Lease)> {
        self.sessions.leases.from(session)
    }

    /// Returns the number of leases that [`State::leases_from`] yields from 0 on.
    pub fn retained_leases_count(&self) -> u64 {
        self.sessions.leases.table.len()
    }

    /// Returns the number of live leases.
    pub fn leases_count(&self) -> usize {
        self.sessions.leases.live_count()
    }

    /// Iterates over the keys of the lease or other session with this number, in key order.
    pub fn lease_keys(&self, session: u64) -> impl Iterator<Item = &[u8]> {
        self.session_keys(session, (b"", None))
    }

    /// Like [`State::lease_keys`], for the keys in a range.
    pub fn session_keys<'a>(
        &'a self,
        session: u64,
        range: (&[u8], Option<&[u8]>),
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.store.keys.of_session(session, range.0, range.1)
    }

    /// Counts the keys of a lease or other session without visiting them.
    pub fn count_session_keys(&self, session: u64) -> u64 {
        self.store.keys.count_delete_set(DeleteSet::Session(session))
    }

    /// Returns the first key of a lease to which a user may not apply `verb`. The cost depends on
    /// the user's grants, not on the number of keys.
    pub fn first_denied_key(
        &self,
        session: u64,
        permissions: &UserPermissions,
        verb: Verb,
    ) -> Option<&[u8]> {
        first_denied_key(&self.store.keys, session, permissions, verb)
    }

    /// Iterates over the locks from the name `start` on, with their holders and waiters.
    pub fn locks<'a>(
        &'a self,
        start: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Lock)> + use<'a> {
        self.locks.table.range(start, None)
    }

    /// Returns the number of locks that are held, awaited or in their lock delay.
    pub fn locks_count(&self) -> usize {
        to_usize(self.locks.table.len())
    }

    /// Returns the total length of all lock queues. A multi-lock acquire counts once per lock.
    pub fn lock_waits(&self) -> usize {
        self.locks.waits
    }

    /// Returns the first holder of a lock and its number of waiters, or `None` if the lock is not
    /// held.
    pub fn lock(&self, name: &[u8]) -> Option<LockView> {
        self.locks.view(name)
    }

    /// Returns the number of acquires that wait for a lock, even if the lock is not held.
    pub fn lock_waiters(&self, name: &[u8]) -> usize {
        self.locks.table.get(name).map_or(0, |lock| lock.queue().waiters.len())
    }

    /// Iterates over the queued acquires as (session, sequence, lock name), ordered by lock and
    /// then by queue position.
    pub fn waiters(&self) -> impl Iterator<Item = (u64, u64, &[u8])> {
        self.locks.waiters().map(|(claim, name)| (claim.session, claim.sequence, name))
    }

    /// Returns the cluster metadata.
    pub fn metadata(&self) -> &Metadata {
        &self.metadata
    }

    /// Returns about how many bytes the keys, the values and the history take in a snapshot.
    pub fn data_bytes(&self) -> u64 {
        let history = self.store.history.as_ref();
        self.current_bytes() + history.map_or(0, |it| it.encoded_bytes_max() + it.located_bytes())
    }

    /// Returns about how many bytes a snapshot of only the current keys and values takes. The
    /// result includes a header, so it is never 0.
    pub fn current_bytes(&self) -> u64 {
        let (keys, logs) = (&self.store.keys, &self.store.logs.totals);
        HEADER_BYTES_MIN as u64
            + keys.encoded_bytes()
            + keys.located_bytes()
            + logs.snapshot_bytes()
    }

    /// Returns the marker of an unfinished restore or import.
    pub fn import_marker(&self) -> Option<ImportMarker> {
        self.store.import_marker()
    }

    /// Returns whether an unfinished restore or import keeps other clients from the data. The
    /// result changes only together with [`State::access_control_version`]. The nodes enforce it
    /// when they handle requests; it has no effect on how an entry is applied.
    pub fn is_restoring(&self) -> bool {
        self.import_marker().is_some_and(ImportMarker::is_blocking)
    }

    /// Returns the access control table.
    pub fn access_control(&self) -> &Arc<AccessControl> {
        self.store.access_control()
    }

    /// Returns whether access control is enforced. Unlike [`State::access_control`], this scans the
    /// reserved keys without building the table.
    pub fn enforces_access_control(&self) -> bool {
        self.store.enforces_access_control()
    }

    /// Returns a counter that increases whenever [`State::access_control`] may have changed.
    pub fn access_control_version(&self) -> u64 {
        self.store.access_control_version()
    }
}

fn to_usize(count: u64) -> usize {
    usize::try_from(count).expect("a count of in-memory items fits in a usize")
}
