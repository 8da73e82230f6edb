//! The deterministic state machine: keys, their history, sessions with cached responses, and locks.
//!
//! [`State::apply`] depends only on the entry and the preceding state. It uses no clock, random
//! number, floating point or hash order, and does no I/O. Replicas that have applied the same
//! entries therefore have the same state, outcomes, [`State::hash`] and snapshot bytes.
//!
//! Invariants:
//! - An entry is applied completely or, if it is invalid, not at all. If applying takes several
//!   [steps](ApplyBudget), readers see each command either completely or not at all.
//! - The revision starts at 1 and increases by one for each command that changes a key. Only an
//!   explicit revision bump increases it otherwise.
//! - The cluster time is the maximum time of all applied entries, so it never decreases.
//! - The feature level never decreases.
//! - An acquire is in a lock's queue exactly while its live session records it as `Queued`.

mod authorizer;
mod budget;
pub mod bytes_reader;
mod changes;
mod codec;
mod command;
mod compare;
mod consumers;
mod deferred_drop;
mod entry;
mod expiry_index;
mod hash;
mod history;
mod item;
mod key;
mod keys;
mod lock;
#[doc(hidden)]
pub mod mutant;
mod operation;
mod outcome;
mod rbac;
mod restore;
mod revision_bump;
mod self_check;
mod session;
mod snapshot;
mod store;
mod transaction;
mod value;

use std::mem;
use std::sync::Arc;

use authorizer::Authorizer;
pub use budget::{ApplyBudget, Progress};
use budget::{IncrementalDelete, PartialEntry};
use bytes::Bytes;
use changes::Change;
pub use changes::ChangeRef;
use command::LockNames;
pub use command::{
    Command, CommandError, CommandRef, Expect, ExpectRef, KEY_BYTES_MAX, LockTerms, NUMBER_MAX,
    Origin, SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, SESSION_WINDOW, VALUE_BYTES_MAX, Wait,
    encode_lock_names,
};
use compare::Ranges;
use consumers::Consumers;
pub use consumers::{CONSUMER_NAME_BYTES_MAX, CONSUMERS_MAX};
pub use deferred_drop::DeferredDrop;
use engine::tree::Hint;
use engine::{Location, ValueRequest};
pub use entry::Compaction;
pub use entry::{
    COMMAND_ALIGN_BYTES, COMMAND_HEADER_BYTES, DecodedCommand, ENTRY_HEADER_BYTES, ENTRY_VERSION,
    EntryBuilder, EntryError, EntryReader, NewItem, encode_command, encode_command_ref,
    encode_raise, open_command, set_principal, strip_credential, time_of,
};
use hash::{Domain, ItemHash};
use history::History;
pub use history::{HistoryExtent, Retention, RevisionMeta};
pub use item::{INLINE_BYTES_MAX, ItemRef, LoadedValues};
use item::{Item, NewValue};
use keys::DeleteSet;
pub use keys::prefix_end;
pub use lock::{Claim, Holder, Lock, LockView, Queue, Waiter};
use lock::{LockGrant, Locks};
use mutant::Mutant;
pub use operation::{
    ConditionRef, LocatedOperation, OPERATION_HEADER_BYTES, Operation, Operations,
    encode_operations,
};
pub use outcome::{AbortReason, Applied, Outcome, RESOLVED};
use protocol::{ChangePosition, Expiry};
pub use rbac::{
    ADMIN_ROLE, ADMINISTRATOR, ADMINISTRATOR_NAME, AccessControl, Credential, Denial, Grant,
    NAME_BYTES_MAX, Permission, RESERVED_KEYS, Record, ResourceKind, Target, UserPermissions, Verb,
    Verbs, is_valid_name,
};
pub use restore::{ReceivedPrefix, RestoreError, Restorer};
pub use revision_bump::bump_counter;
#[cfg(any(test, feature = "simulated"))]
pub use self_check::BitFlip;
pub use self_check::CheckStatus;
pub use session::SessionView;
use session::{Admission, CachedResponse, Sessions};
use smallvec::SmallVec;
pub use snapshot::{Expander, Piece, SNAPSHOT_VERSION, ViewProgress};
use store::Store;
pub use store::{Order, RevisionError, ScannedKey};
pub use transaction::sequential_key;
pub use value::ValueRef;

use crate::bytes_reader::length_u32;

/// The initial feature level. At this level, entries and snapshots have the format of the first
/// release.
pub const FIRST_LEVEL: u16 = 0;

/// The feature level that enables revision history and the detection of reused sequence numbers.
pub const HISTORY_LEVEL: u16 = 1;

/// From this feature level on, a command is applied only if its [`Credential`] is still valid.
pub const CREDENTIAL_LEVEL: u16 = 2;

/// The highest feature level that this release supports.
pub const SUPPORTED_LEVEL: u16 = CREDENTIAL_LEVEL;

/// Minimum number of requests in a batch for which prefetching pays off.
const PREFETCH_REQUESTS_MIN: usize = 4;
const PREFETCH_KEYS_MIN: u64 = 50_000;
/// Minimum number of sessions for which prefetching pays off. It is low because each session's
/// window is a separate allocation.
const PREFETCH_SESSIONS_MIN: u64 = 100;

/// Commands that are prefetched together. With more, prefetched data would be evicted from the L1
/// cache before use.
const PREFETCH_GROUP: usize = 64;

/// The replicated state. All reads take `&State`.
#[derive(Clone)]
pub struct State {
    applied_index: u64,
    level: u16,
    time_ms: u64,
    store: Store,
    sessions: Sessions,
    locks: Locks,
    consumers: Consumers,
    view: Option<snapshot::View>,
    check: self_check::Check,
    /// Progress within the entry that is partially applied, if any.
    partial_entry: Option<PartialEntry>,
    incremental_delete: Option<Box<IncrementalDelete>>,
    /// The store as it was before the last incremental delete, awaiting a deferred drop.
    replaced_store: Option<Box<Store>>,
    /// Outcomes of queued acquires that the current command has resolved. Empty between commands.
    resolved: Vec<Applied>,
    /// Sequence numbers of queued acquires that the current command has evicted from its session's
    /// window. Empty between commands.
    withdrawn: Vec<u64>,
}

/// An entry is invalid, and none of it was applied. The node must halt, because no leader of this
/// release writes such an entry.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("entry {index} of the log cannot be applied; this node must stop")]
pub struct ApplyError {
    /// The index of the entry.
    pub index: u64,
    /// The reason why the entry is invalid.
    #[source]
    pub source: EntryError,
}

/// Prefetched index positions of a command's key and session.
#[derive(Clone, Copy)]
struct Hints {
    key: Hint,
    session: Hint,
}

fn to_usize(count: u64) -> usize {
    usize::try_from(count).expect("a count of in-memory items fits in a usize")
}

impl Default for State {
    fn default() -> State {
        State::new()
    }
}

impl State {
    /// Creates the empty state that precedes the first entry, at revision 1.
    pub fn new() -> State {
        State {
            applied_index: 0,
            level: FIRST_LEVEL,
            time_ms: 0,
            store: Store::new(),
            sessions: Sessions::new(),
            locks: Locks::new(),
            consumers: Consumers::default(),
            view: None,
            check: self_check::Check::default(),
            partial_entry: None,
            incremental_delete: None,
            replaced_store: None,
            resolved: Vec::new(),
            withdrawn: Vec::new(),
        }
    }

    /// Returns the values that must be loaded from the log before the next entry is applied,
    /// because its conditions compare them. Values that the entry itself writes need no loading.
    pub fn values_to_load(&self, payload: &[u8]) -> Vec<ValueRequest> {
        // Only the first command of an entry may compare the values of a range.
        let is_past_first =
            self.partial_entry.as_ref().is_some_and(|partial_entry| partial_entry.commands > 0);
        let ranges = if is_past_first { Ranges::Without } else { Ranges::With };
        compare::values_to_load(&self.store.keys, payload, ranges)
    }

    /// Returns the values that a later entry will probably compare, for prefetching. Ranges are
    /// left out.
    pub fn values_to_prefetch(&self, payload: &[u8]) -> Vec<ValueRequest> {
        compare::values_to_load(&self.store.keys, payload, Ranges::Without)
    }

    /// Returns whether applying the entry now would delete more keys than the budget allows in one
    /// step.
    pub fn exceeds_budget(&self, payload: &[u8], budget: &ApplyBudget) -> bool {
        let delete_set = EntryReader::delete_set(payload, self.time_ms);
        !budget
            .covers(delete_set.map(|delete_set| self.store.keys.count_delete_set(delete_set)).sum())
    }

    /// Applies one entry whose payload is stored at `place` in this node's log. Appends the
    /// outcomes to `out` in command order, each followed by the outcomes of the queued acquires
    /// that the command resolved.
    ///
    /// Requires: `index` is [`State::applied_index`] plus one, and `loaded` contains the values
    /// that [`State::values_to_load`] returns.
    pub fn apply(
        &mut self,
        index: u64,
        payload: &[u8],
        place: Location,
        loaded: &LoadedValues,
        out: &mut Vec<Applied>,
    ) -> Result<(), ApplyError> {
        let source = EntrySource { payload, place, loaded };
        let progress = self.apply_step(index, &source, &mut ApplyBudget::ALL.clone(), out)?;
        assert_eq!(progress, Progress::Whole);
        Ok(())
    }

    /// Like [`State::apply`], but stops when the budget is spent. After [`Progress::Part`], `out`
    /// has no outcomes of this entry yet, and the next call must pass the same entry.
    pub fn apply_step(
        &mut self,
        index: u64,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
        out: &mut Vec<Applied>,
    ) -> Result<Progress, ApplyError> {
        assert_eq!(index, self.applied_index + 1, "entries must be applied in order without gaps");
        let (entry, commands) =
            EntryReader::decode(source.payload).map_err(|source| ApplyError { index, source })?;
        let first = out.len();
        let mut partial_entry = if let Some(partial_entry) = self.partial_entry.take() {
            partial_entry
        } else {
            let begin = self.begin(&entry, &commands, source.place);
            begin.map_err(|source| ApplyError { index, source })?;
            PartialEntry::default()
        };
        out.append(&mut partial_entry.outcomes);
        let commands = &commands[partial_entry.commands as usize..];
        for (position, group) in
            (partial_entry.commands..).step_by(PREFETCH_GROUP).zip(commands.chunks(PREFETCH_GROUP))
        {
            if let Some(next) = self.apply_group(position, group, source, budget, out) {
                self.partial_entry =
                    Some(PartialEntry { commands: next, outcomes: out.split_off(first) });
                return Ok(Progress::Part);
            }
        }
        self.applied_index = index;
        Ok(Progress::Whole)
    }

    /// Applies `commands`, the first of which is at position `first` in the entry. If the budget
    /// runs out, returns the position at which to resume.
    fn apply_group(
        &mut self,
        first: u32,
        commands: &[DecodedCommand<'_>],
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
        out: &mut Vec<Applied>,
    ) -> Option<u32> {
        let keys = commands.iter().filter_map(|decoded| Some(decoded.command.change()?.0));
        let mut keys = self.prefetch(commands.len(), keys).into_iter();
        let mut sessions = self.prefetch_sessions(commands).into_iter();
        for (position, decoded) in (first..).zip(commands) {
            let Origin { session, sequence, .. } = decoded.origin;
            let hints = Hints {
                key: decoded.command.change().and_then(|_| keys.next()).unwrap_or(Hint::NONE),
                session: if session == 0 { None } else { sessions.next() }.unwrap_or(Hint::NONE),
            };
            let outcome =
                if budget.is_spent() { None } else { self.execute(decoded, hints, source, budget) };
            let Some(outcome) = outcome else { return Some(position) };
            out.push(Applied { session, sequence, position, outcome });
            out.append(&mut self.resolved);
        }
        None
    }

    /// Returns whether an entry is partially applied.
    pub fn is_within_entry(&self) -> bool {
        self.partial_entry.is_some()
    }

    /// Takes the store that an incremental delete has replaced, so that the caller can drop it in
    /// steps.
    pub fn take_deferred_drop(&mut self) -> Option<DeferredDrop> {
        self.replaced_store.take().map(|replaced_store| replaced_store.dismantle())
    }

    /// Checks the entry against the feature level, then applies its header: the time and a new
    /// feature level.
    fn begin(
        &mut self,
        entry: &EntryReader<'_>,
        commands: &[DecodedCommand<'_>],
        place: Location,
    ) -> Result<(), EntryError> {
        if self.level == FIRST_LEVEL
            && let Some(position) = entry.first_needing_history()
        {
            return Err(EntryError::TooEarly { position });
        }
        if self.level < CREDENTIAL_LEVEL
            && let Some(position) = commands.iter().position(|it| it.credential != Credential::NONE)
        {
            return Err(EntryError::TooEarly { position: length_u32(position) });
        }
        self.time_ms = self.time_ms.max(entry.time_ms());
        if let Some(level) = entry.raises_to() {
            self.level = self.level.max(level);
            self.store.begin_history();
        }
        if mutant::is(Mutant::LocalPlaceInState) {
            self.time_ms += u64::from(place.slot());
        }
        Ok(())
    }

    /// Prefetches the index nodes for the keys of a batch of `requests`. Returns one hint per key,
    /// or no hints if the batch or the index is too small to benefit.
    pub fn prefetch<'a>(&self, requests: usize, keys: impl Iterator<Item = &'a [u8]>) -> Vec<Hint> {
        if requests < PREFETCH_REQUESTS_MIN || self.store.keys.len() < PREFETCH_KEYS_MIN {
            return Vec::new();
        }
        self.store.keys.warm(&keys.collect::<SmallVec<[_; 64]>>())
    }

    /// Prefetches the sessions of `commands`. Returns one hint per command that has a session, or
    /// no hints if prefetching does not pay off.
    fn prefetch_sessions(&self, commands: &[DecodedCommand<'_>]) -> Vec<Hint> {
        if commands.len() < PREFETCH_REQUESTS_MIN
            || self.sessions.table.len() < PREFETCH_SESSIONS_MIN
        {
            return Vec::new();
        }
        let sessions = commands.iter().map(|decoded| decoded.origin.session);
        self.sessions.warm(sessions.filter(|session| *session != 0))
    }

    /// Returns the index of the last applied entry, or 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// Skips entries that are internal to Raft.
    ///
    /// Requires: `index` is greater than [`State::applied_index`].
    pub fn set_applied_index(&mut self, index: u64) {
        assert!(index > self.applied_index, "the applied index must increase");
        self.applied_index = index;
    }

    /// Returns the feature level, which all members support and which determines the formats that
    /// may be written. A binary that supports only a lower level must not use this state.
    pub fn level(&self) -> u16 {
        self.level
    }

    /// Returns the current revision. It starts at 1 and increases with every command that changes a
    /// key.
    pub fn revision(&self) -> u64 {
        self.store.revision
    }

    /// Returns the number of keys.
    pub fn keys(&self) -> usize {
        to_usize(self.store.keys.len())
    }

    /// Splits the state into parts that can be dropped in steps, because dropping a large state is
    /// slow.
    pub fn into_deferred_drops(self) -> impl Iterator<Item = DeferredDrop> {
        let incremental_delete =
            self.incremental_delete.map(|incremental_delete| incremental_delete.into_store());
        let replaced_store = self.replaced_store.map(|replaced_store| *replaced_store);
        let stores = [Some(self.store), incremental_delete, replaced_store].into_iter().flatten();
        let tables = DeferredDrop::default().with(self.sessions.table).with(self.locks.table);
        stores.map(Store::dismantle).chain([tables])
    }

    /// Returns the cluster time in milliseconds: the maximum leader time of all applied entries.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Returns the greatest fencing token granted so far.
    pub fn grants(&self) -> u64 {
        self.locks.grants
    }

    /// Returns the current item of a key.
    pub fn get(&self, key: &[u8]) -> Option<ItemRef<'_>> {
        self.store.keys.item(key).map(Item::to_ref)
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
            f(key, item);
        }
        false
    }

    /// Iterates over the items in `start..end` in key order; `end: None` is unbounded.
    pub fn scan<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], ItemRef<'a>)> + use<'a> {
        self.store.keys.range(start, end).map(|(key, item)| (key, item.to_ref()))
    }

    /// Checks that `revision` can be read and returns it, resolving 0 to the current revision.
    pub fn readable(&self, revision: u64) -> Result<u64, RevisionError> {
        self.store.readable(revision)
    }

    /// Returns the item of a key at a revision.
    ///
    /// Requires: the revision is [readable](State::readable).
    pub fn get_at(&self, key: &[u8], revision: u64) -> Option<ItemRef<'_>> {
        self.get_hinted(key, Hint::NONE, revision)
    }

    /// Like [`State::get_at`], with a hint from [`State::prefetch`].
    pub fn get_hinted(&self, key: &[u8], hint: Hint, revision: u64) -> Option<ItemRef<'_>> {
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
        self.store.scan_at(range, order, at)
    }

    /// Iterates over the changes after a position, in order. Fails if some of them have been
    /// compacted.
    pub fn changes_after(
        &self,
        after: ChangePosition,
    ) -> Result<impl Iterator<Item = ChangeRef<'_>>, RevisionError> {
        Ok(self.store.changes_after(after)?.map(Change::to_ref))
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

    /// Counts the keys in `start..end` without visiting them; `end: None` is unbounded.
    pub fn count(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.store.keys.count(start, end)
    }

    /// Returns the oldest revision that can be read.
    pub fn oldest_revision(&self) -> u64 {
        self.store.oldest_revision()
    }

    /// Returns the extent of the history, or `None` if the feature level keeps no history.
    pub fn retained(&self) -> Option<HistoryExtent> {
        self.store.history.as_ref().map(History::retained)
    }

    /// Returns the revision to compact to so that the history meets the retention limits, or `None`
    /// if it already does.
    pub fn compactable(&self, keep: &Retention) -> Option<u64> {
        self.store.history.as_ref()?.compactable(keep, self.store.revision + 1)
    }

    /// Like [`State::compactable`], but also retains the revisions that consumers and a scan at
    /// revision `scan` still need. This protection ends when old versions outnumber the keys or old
    /// values take more space than the current ones.
    pub fn compactable_with_pins(&self, scan: Option<u64>, keep: &Retention) -> Option<u64> {
        let upto = self.compactable(keep)?;
        // A consumer or scan whose revision is already compacted retains nothing.
        let readable = self.oldest_revision()..upto;
        let read = self.consumers().map(|(_, revision)| revision).chain(scan);
        let Some(revision) = read.filter(|read| readable.contains(read)).min() else {
            return Some(upto);
        };
        let Store { keys, history, .. } = &self.store;
        let most = Retention {
            since_ms: 0,
            changes: keep.changes.max(keys.len()),
            value_bytes: keep.value_bytes.max(keys.located_bytes()),
        };
        let upto = self.compactable(&most).map_or(revision, |upto| upto.max(revision));
        Some(upto)
            .filter(|upto| history.as_ref().is_some_and(|history| history.kept_from() < *upto))
    }

    /// Returns the number of compacted changes that [`State::trim`] has not yet freed.
    pub fn untrimmed(&self) -> u64 {
        self.store.history.as_ref().map_or(0, History::untrimmed)
    }

    /// Frees up to `changes_max` compacted changes. The progress of trimming affects neither reads
    /// nor the hash.
    pub fn trim(&mut self, changes_max: u64) {
        if let Some(history) = &mut self.store.history {
            history.trim(changes_max);
        }
    }

    /// Returns the bytes that current values occupy in a log slot of this node.
    pub fn live_bytes(&self, slot: u32) -> u64 {
        self.store.keys.live().of(slot)
    }

    /// Returns the bytes that values of old revisions occupy in a log slot of this node.
    pub fn superseded_bytes(&self, slot: u32) -> u64 {
        self.store.history.as_ref().map_or(0, |history| history.slots().of(slot))
    }

    /// Returns whether the key's current value has this checksum and is stored at `location`.
    pub fn is_stored_at(&self, key: &[u8], location: Location, checksum: u32) -> bool {
        self.is_stored_at_hinted((key, Hint::NONE), location, checksum)
    }

    /// Like [`State::is_stored_at`], with a hint from [`State::prefetch`].
    pub fn is_stored_at_hinted(
        &self,
        key: (&[u8], Hint),
        location: Location,
        checksum: u32,
    ) -> bool {
        self.store.keys.is_stored_at(key, location, checksum)
    }

    /// Records that the key's current value has moved to `to`, provided that it is still at `from`.
    /// Locations are node-local, so the replicated state does not change.
    pub fn relocate(&mut self, key: &[u8], from: Location, to: Location, checksum: u32) {
        self.store.relocate(key, from, to, checksum);
        if let Some(incremental_delete) = &mut self.incremental_delete {
            incremental_delete.relocate(key, from, to, checksum);
        }
    }

    /// Returns the earliest cluster time at which an [`Expire`](Command::Expire) has work to do: a
    /// key's TTL or a lock delay ends.
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let (key, lock) =
            (self.store.keys.expiry_index().first_time(), self.locks.next_delay_end_ms());
        key.into_iter().chain(lock).min()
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

    /// Iterates over the consumers in name order as (name, offset).
    pub fn consumers(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.consumers.iter().map(|(name, revision)| (name.as_slice(), revision))
    }

    /// Returns the access control table.
    pub fn access_control(&self) -> &Arc<AccessControl> {
        self.store.access_control()
    }

    /// Returns a counter that increases whenever [`State::access_control`] may have changed.
    pub fn access_control_version(&self) -> u64 {
        self.store.access_control_version()
    }

    /// Returns the live session with this ID.
    pub fn session(&self, session: u64) -> Option<SessionView<'_>> {
        self.sessions.view(session)
    }

    /// Returns the holder of a lock, or `None` if the lock is not held.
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

    /// Returns the state hash, which is equal on replicas that have applied the same entries. It
    /// excludes the applied index and the history. The hash is maintained incrementally, so the
    /// call is cheap.
    pub fn hash(&self) -> u128 {
        self.hash_items().wrapping_add(self.hash_scalars())
    }

    /// Returns the contribution of keys, sessions and locks to the state hash.
    fn hash_items(&self) -> u128 {
        self.store.keys.sum().wrapping_add(self.sessions.sum()).wrapping_add(self.locks.sum())
    }

    /// Recomputes [`State::hash`] from all items. A different result indicates memory corruption or
    /// a bug.
    pub fn recompute_hash(&self) -> u128 {
        let keys = self.store.keys.recompute_sum();
        let sum = keys.wrapping_add(self.sessions.recompute_sum());
        sum.wrapping_add(self.locks.recompute_sum()).wrapping_add(self.hash_scalars())
    }

    /// Returns a hash of the history, which [`State::hash`] excludes. It is equal on replicas that
    /// have applied the same entries. Visits every retained change.
    pub fn hash_history(&self) -> u128 {
        self.store.history.as_ref().map_or(0, History::hash)
    }

    fn hash_scalars(&self) -> u128 {
        let words = [self.time_ms, self.store.revision, self.locks.grants, self.sessions.opened];
        let scalars = ItemHash::new(Domain::Scalars).words(words);
        // At the first feature level, the hash must equal the one that the first release computes.
        let Some(history) = &self.store.history else { return scalars.finish() };
        let scalars = scalars.words([self.level.into(), history.floor(), history.kept_from()]);
        scalars.finish().wrapping_add(self.consumers.sum())
    }

    /// Executes a command. Returns `None` if the budget ran out; executing the command again
    /// resumes it.
    fn execute(
        &mut self,
        decoded: &DecodedCommand<'_>,
        hints: Hints,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        if decoded.command.is_deduplicated() {
            return self.execute_once(decoded, hints, source, budget);
        }
        let authorizer = self.authorizer();
        let denial = authorizer.sender_denial(decoded).or_else(|| authorizer.denial(decoded));
        if let Some(denial) = denial {
            return Some(Outcome::Forbidden(denial));
        }
        let meta = self.meta(decoded);
        let outcome = match decoded.command {
            CommandRef::Compact { revision, by_leader } => self.compact(revision, by_leader),
            CommandRef::Expire => {
                let deleted = self.remove(DeleteSet::expired(self.time_ms), meta, budget)?;
                let grants = self.locks.end_delays(self.time_ms);
                self.grant_all(grants);
                Outcome::Deleted { revision: self.store.revision, deleted }
            }
            CommandRef::JumpAhead { number } => self.bump_if_empty(number),
            CommandRef::KeepPlace { reader, revision } => {
                self.consumers.commit_offset(reader, revision, self.store.revision)
            }
            CommandRef::SessionOpen { ttl_ms, nonce, label } => {
                self.sessions.open(ttl_ms, nonce, label, decoded.user)
            }
            CommandRef::SessionClose { session } => {
                return self.end_session(session, lock::EndReason::Closed, meta, budget);
            }
            CommandRef::SessionExpire { session, generation } => {
                match self.sessions.view(session) {
                    Some(view)
                        if view.generation == generation
                            || mutant::is(Mutant::ExpiryIgnoresGeneration) =>
                    {
                        return self.end_session(session, lock::EndReason::Expired, meta, budget);
                    }
                    _ => Outcome::SessionClosed { session, existed: false },
                }
            }
            CommandRef::LockCancel { name, session, sequence } => {
                self.cancel(name, Claim { session, sequence })
            }
            CommandRef::LockRevoke { name, token } => self.release(name, None, token),
            CommandRef::Put { .. }
            | CommandRef::Delete { .. }
            | CommandRef::DeleteRange { .. }
            | CommandRef::CompareAndSet { .. }
            | CommandRef::Transaction { .. }
            | CommandRef::LockAcquire { .. }
            | CommandRef::LockRelease { .. } => {
                unreachable!("deduplicated commands are handled above")
            }
        };
        Some(outcome)
    }

    /// Executes a command at most once, using its session's deduplication window. A partially
    /// executed command has no cached response yet, so the window admits it again when it resumes.
    fn execute_once(
        &mut self,
        decoded: &DecodedCommand<'_>,
        hints: Hints,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        // Authorize before touching the window: only the session's owner may read or advance it.
        if let Some(denial) = self.authorizer().sender_denial(decoded) {
            return Some(Outcome::Forbidden(denial));
        }
        let origin = decoded.origin;
        if origin.session == 0 {
            return match self.authorizer().denial(decoded) {
                Some(denial) => Some(Outcome::Forbidden(denial)),
                None => self.perform(decoded, hints.key, source, budget),
            };
        }
        // The first release stores no request fingerprints.
        let is_compared = self.level > FIRST_LEVEL && !mutant::is(Mutant::SequenceNotCompared);
        let fingerprint = if is_compared { decoded.fingerprint() } else { 0 };
        let admission =
            self.sessions.admit((origin, hints.session), fingerprint, &mut self.withdrawn);
        self.withdraw_evicted(origin.session);
        match admission {
            Admission::Reply(Outcome::SessionUnknown) => {
                let denial = self.authorizer().denial(decoded).map(Outcome::Forbidden);
                Some(denial.unwrap_or(Outcome::SessionUnknown))
            }
            // A retry gets the cached response even if the permission has since been revoked.
            Admission::Reply(outcome) => Some(outcome),
            Admission::Execute => {
                if let Some(denial) = self.authorizer().denial(decoded) {
                    return Some(Outcome::Forbidden(denial));
                }
                let outcome = self.perform(decoded, hints.key, source, budget)?;
                self.sessions
                    .record((origin, hints.session), CachedResponse { outcome, fingerprint });
                Some(outcome)
            }
        }
    }

    fn authorizer(&self) -> Authorizer<'_> {
        Authorizer::new(self.level, &self.store, &self.sessions)
    }

    /// Returns the time and user to record for the revision that this command creates.
    fn meta(&self, decoded: &DecodedCommand<'_>) -> RevisionMeta {
        RevisionMeta { ms: self.time_ms, user: decoded.user }
    }

    fn perform(
        &mut self,
        decoded: &DecodedCommand<'_>,
        hint: Hint,
        source: &EntrySource<'_>,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        let (Origin { session, sequence, .. }, meta) = (decoded.origin, self.meta(decoded));
        let new_value = |value| source.new_value(decoded.key_offset, value, decoded.value_checksum);
        let outcome = match decoded.command {
            CommandRef::Put { key, value } => self.put(key, hint, new_value(value), meta),
            CommandRef::Delete { key } => self.delete(key, meta),
            CommandRef::DeleteRange { start, end } => {
                let deleted = self.remove(DeleteSet::Range(start, end), meta, budget)?;
                Outcome::Deleted { revision: self.store.revision, deleted }
            }
            CommandRef::CompareAndSet { key, expect, value } => {
                let swapped = transaction::is_as_expected(&self.store.keys, key, expect, source);
                if swapped {
                    match value {
                        Some(value) => self.put(key, hint, new_value(value), meta),
                        None => self.delete(key, meta),
                    };
                }
                let mod_revision = self.store.keys.mod_revision(key);
                Outcome::CompareAndSet { revision: self.store.revision, swapped, mod_revision }
            }
            CommandRef::Transaction { .. } => {
                let State { store, locks, sessions, .. } = self;
                transaction::execute(
                    store,
                    locks,
                    sessions,
                    decoded.operations(),
                    meta,
                    source,
                    budget,
                )
            }
            CommandRef::LockAcquire { name: first, others, terms, wait } => {
                let (names, claim) = (LockNames { first, others }, Claim { session, sequence });
                self.locks.acquire(names, claim, (terms, wait), self.lock_ms())
            }
            CommandRef::LockRelease { name, token } => self.release(name, Some(session), token),
            CommandRef::Compact { .. }
            | CommandRef::JumpAhead { .. }
            | CommandRef::KeepPlace { .. }
            | CommandRef::Expire
            | CommandRef::SessionOpen { .. }
            | CommandRef::SessionClose { .. }
            | CommandRef::SessionExpire { .. }
            | CommandRef::LockRevoke { .. }
            | CommandRef::LockCancel { .. } => {
                unreachable!("these commands bypass the deduplication window")
            }
        };
        Some(outcome)
    }

    fn put(&mut self, key: &[u8], hint: Hint, value: NewValue<'_>, meta: RevisionMeta) -> Outcome {
        let mut edit = self.store.edit(meta);
        edit.put(key, hint, value);
        Outcome::Put { revision: edit.finish() }
    }

    fn delete(&mut self, key: &[u8], meta: RevisionMeta) -> Outcome {
        let mut edit = self.store.edit(meta);
        let deleted = u64::from(edit.delete(key));
        Outcome::Deleted { revision: edit.finish(), deleted }
    }

    /// Deletes a set of keys in one revision and returns their number. Returns `None` if the budget
    /// ran out before the last key.
    fn remove(
        &mut self,
        delete_set: DeleteSet<'_>,
        meta: RevisionMeta,
        budget: &mut ApplyBudget,
    ) -> Option<u64> {
        let mut incremental_delete = match self.incremental_delete.take() {
            Some(incremental_delete) => incremental_delete,
            None if budget.covers(self.store.keys.count_delete_set(delete_set)) => {
                let mut edit = self.store.edit(meta);
                let deleted = edit.delete_first(delete_set, u64::MAX);
                edit.finish();
                budget.spend(deleted);
                return Some(deleted);
            }
            None => Box::new(IncrementalDelete::of(&self.store)),
        };
        incremental_delete.resume(meta, delete_set, budget);
        if !incremental_delete.is_done(delete_set) {
            if mutant::is(Mutant::DeleteSeenInPart) {
                self.store = incremental_delete.clone().into_store();
            }
            self.incremental_delete = Some(incremental_delete);
            return None;
        }
        let (store, deleted) = incremental_delete.finish(meta);
        self.replaced_store = Some(Box::new(mem::replace(&mut self.store, store)));
        Some(deleted)
    }

    fn compact(&mut self, revision: u64, by_leader: bool) -> Outcome {
        let newest = self.store.revision;
        if revision > newest + u64::from(by_leader) {
            return Outcome::RevisionAhead { revision: newest };
        }
        let oldest = self.store.history.as_mut().map(|history| history.compact(revision, newest));
        Outcome::Compacted { revision: oldest.unwrap_or(newest) }
    }

    /// Returns the time to record in locks. It is 0 at the first feature level, whose snapshots
    /// store no lock times.
    fn lock_ms(&self) -> u64 {
        if self.level > FIRST_LEVEL { self.time_ms } else { 0 }
    }

    /// Releases the grant with this token. With `session: None`, revokes it from whichever session
    /// holds it.
    fn release(&mut self, name: &[u8], session: Option<u64>, token: u64) -> Outcome {
        match self.locks.release(name, session, token, self.lock_ms()) {
            Err(lock::NotHolder) => Outcome::NotHolder,
            Ok((holder, grants)) => {
                self.grant_all(grants);
                session.map_or(Outcome::Revoked { session: holder }, |_| Outcome::Released)
            }
        }
    }

    fn cancel(&mut self, name: &[u8], claim: Claim) -> Outcome {
        let Some(grants) = self.locks.withdraw(name, claim, self.lock_ms()) else {
            return Outcome::Cancelled { existed: false };
        };
        self.sessions.resolve(claim.session, claim.sequence, Outcome::NotAcquired);
        self.push_resolved(claim, Outcome::NotAcquired);
        self.grant_all(grants);
        Outcome::Cancelled { existed: true }
    }

    /// Ends a session: deletes its ephemeral keys in one revision, withdraws its queued acquires
    /// and releases its locks.
    fn end_session(
        &mut self,
        session: u64,
        end: lock::EndReason,
        meta: RevisionMeta,
        budget: &mut ApplyBudget,
    ) -> Option<Outcome> {
        let existed = self.sessions.view(session).is_some();
        if existed {
            self.remove(DeleteSet::of_session(session), meta, budget)?;
            self.sessions.end(session);
            let ended = self.locks.end_session(session, end, self.lock_ms());
            budget.spend((ended.withdrawn.len() + ended.grants.len()) as u64);
            for claim in ended.withdrawn {
                self.push_resolved(claim, Outcome::SessionEnded);
            }
            self.grant_all(ended.grants);
        }
        Some(Outcome::SessionClosed { session, existed })
    }

    /// Withdraws the queued acquires that the client has abandoned by advancing its session's
    /// window past them.
    fn withdraw_evicted(&mut self, session: u64) {
        let sequences = mem::take(&mut self.withdrawn);
        if sequences.is_empty() {
            return;
        }
        let claims = || sequences.iter().map(|&sequence| Claim { session, sequence });
        let grants = self.locks.withdraw_all(claims(), self.lock_ms());
        claims().for_each(|claim| self.push_resolved(claim, Outcome::NotAcquired));
        self.grant_all(grants);
    }

    fn grant_all(&mut self, grants: impl IntoIterator<Item = LockGrant>) {
        for LockGrant { claim, token } in grants {
            self.sessions.resolve(claim.session, claim.sequence, Outcome::Granted { token });
            self.push_resolved(claim, Outcome::Granted { token });
        }
    }

    fn push_resolved(&mut self, claim: Claim, outcome: Outcome) {
        let Claim { session, sequence } = claim;
        self.resolved.push(Applied { session, sequence, position: RESOLVED, outcome });
    }
}

/// An entry to apply, with the location and loaded values that applying it needs.
#[derive(Clone, Copy, Debug)]
pub struct EntrySource<'a> {
    /// The encoded entry.
    pub payload: &'a [u8],
    /// The location of `payload` in this node's log.
    pub place: Location,
    /// The values that [`State::values_to_load`] returned for this entry.
    pub loaded: &'a LoadedValues,
}

impl<'a> EntrySource<'a> {
    fn new_value<'v>(&self, key_offset: usize, bytes: &'v [u8], checksum: u32) -> NewValue<'v> {
        let place = self.place.plus(key_offset);
        NewValue { bytes, checksum, place, end: Some(Expiry::Never) }
    }

    /// Returns the value that is stored after `key` at `location`, from the entry itself or from
    /// the loaded values.
    fn value_at(&self, key: &[u8], location: Location, value_bytes: u32) -> &'a [u8] {
        let loaded = || self.loaded.get(&location).map(Bytes::as_ref);
        let value = self.own_value_at(key, location, value_bytes).or_else(loaded);
        value.expect("compared values are loaded before the entry is applied")
    }

    fn own_value_at(&self, key: &[u8], location: Location, value_bytes: u32) -> Option<&'a [u8]> {
        if location.slot() != self.place.slot() {
            return None;
        }
        let within = location.offset().checked_sub(self.place.offset())?;
        let start = usize::try_from(within).ok()? + key.len();
        self.payload.get(start..start + value_bytes as usize)
    }
}
