//! The deterministic state: keys, sessions, locks, and what every session was answered.
//!
//! [`State::apply`] reads the entry and the state before it, and nothing else: no clock, no random
//! number, no float, no order that depends on a hash. Replicas that applied the same entries hold
//! the same state, answer the same outcomes, show the same [`State::hash`] and stream the same
//! snapshot bytes.
//!
//! Invariants:
//! - an entry is applied whole or, when its bytes are not sound, not at all; where that takes several [portions](Portion),
//!   every command is done or not to be seen;
//! - the revision rises by one for a command that changed a key, and by nothing else, but that an empty store can jump ahead;
//!   it begins at 1;
//! - time never goes back: it is the greatest that any entry carried;
//! - the feature level never falls;
//! - a waiting claim has a living session in whose window it is `Queued`, and the other way round.

mod ahead;
mod changes;
mod check;
mod codec;
mod command;
mod compared;
mod entry;
mod hash;
mod history;
mod item;
mod key;
mod keys;
mod lock;
mod mortal;
mod operation;
mod outcome;
mod portion;
mod readers;
mod remains;
mod restore;
mod rights;
mod session;
mod snapshot;
mod store;
mod transaction;
mod value;

pub use ahead::ahead_of;
pub use changes::ChangeRef;
pub use check::Checked;
#[cfg(any(test, feature = "simulated"))]
pub use check::Flip;
pub use command::{
    Command, CommandError, CommandRef, Expect, ExpectRef, KEY_BYTES_MAX, LockTerms, NUMBER_MAX,
    Origin, SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, SESSION_WINDOW, VALUE_BYTES_MAX, Wait,
    encode_lock_names,
};
pub(crate) use entry::Compaction;
pub use entry::{
    COMMAND_ALIGN_BYTES, COMMAND_HEADER_BYTES, Decoded, ENTRY_HEADER_BYTES, ENTRY_VERSION,
    EntryBuilder, EntryError, EntryReader, NewItem, encode_command, encode_command_ref,
    encode_raise, open_command, sign_command, strip_credential, time_of,
};
pub use history::{Keep, Retained, Stamp};
pub use item::{INLINE_BYTES_MAX, ItemRef, Loaded};
pub use keys::prefix_end;
pub use lock::{Claim, Holder, Lock, LockView, Queue, Waiter};
pub use operation::{
    ConditionRef, OPERATION_HEADER_BYTES, Operation, Operations, Placed, encode_operations,
};
pub use outcome::{Applied, Outcome, RESOLVED, Undone};
pub use portion::{Portion, Progress};
pub use readers::{READER_BYTES_MAX, READERS_MAX};
pub use remains::Remains;
pub use restore::{Arrived, RestoreError, Restorer};
pub use rights::{
    ADMIN_ROLE, ADMINISTRATOR, ADMINISTRATOR_NAME, Credential, Demand, Granted, NAME_BYTES_MAX,
    OWN_KEYS, Over, Record, Refused, Right, Rights, Target, Verb, Verbs, is_name,
};
pub use session::SessionView;
pub use snapshot::{Expander, Piece, SNAPSHOT_VERSION, ViewProgress};
pub use store::{Order, RevisionError, Seen};
pub use transaction::sequential_key;
pub use value::ValueRef;

use crate::bytes_reader::length_u32;
use crate::mutant::{self, Mutant};
use bytes::Bytes;
use changes::Change;
use command::LockNames;
use compared::Ranges;
use engine::tree::Hint;
use engine::{Location, Wanted};
use hash::{Domain, ItemHash};
use history::History;
use item::{Item, NewValue};
use keys::Doomed;
use lock::{Grant, Locks};
use portion::{Begun, Removal};
use protocol::{ChangePosition, Expiry};
use readers::Readers;
use session::{Admission, Answer, Sessions};
use smallvec::SmallVec;
use std::mem;
use std::sync::Arc;
use store::Store;

/// The feature level of every state until it is raised: what is written then is what the first release wrote.
pub const FIRST_LEVEL: u16 = 0;

/// The feature level from which on old revisions are kept, and a sequence is held against the request that has used it.
pub const HISTORY_LEVEL: u16 = 1;

/// From this feature level on, a command is applied only if its [`Credential`] is still valid.
pub const CREDENTIAL_LEVEL: u16 = 2;

/// The highest feature level that this release supports.
pub const SUPPORTED_LEVEL: u16 = CREDENTIAL_LEVEL;

/// Commands of an entry whose searches are worth being made together, in an index of so many keys.
const WARM_REQUESTS_MIN: usize = 4;
const WARM_KEYS_MIN: u64 = 50_000;
/// The same for sessions, each of which has a window elsewhere in memory.
const WARM_SESSIONS_MIN: u64 = 100;

/// Commands whose keys are searched together: what more of them bring would have left the nearest cache before its turn.
const WARM_GROUP: usize = 64;

/// The replicated state. Reading needs `&State` only.
#[derive(Clone)]
pub struct State {
    applied_index: u64,
    level: u16,
    time_ms: u64,
    store: Store,
    sessions: Sessions,
    locks: Locks,
    readers: Readers,
    view: Option<snapshot::View>,
    check: check::Check,
    /// The entry that is applied in portions, and the delete at which it stands.
    begun: Option<Begun>,
    removal: Option<Box<Removal>>,
    /// The store before the last such delete, to be dropped in steps.
    former: Option<Box<Store>>,
    /// Late outcomes of the command at hand; empty between commands.
    resolved: Vec<Applied>,
    /// Sequences that fell out of a window at the command at hand; empty between commands.
    withdrawn: Vec<u64>,
}

/// An entry that cannot be applied. Nothing of it was: the node must halt, because its log holds
/// what no leader of this release writes.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("entry {index} of the log cannot be applied; this node must stop")]
pub struct ApplyError {
    /// The entry's index.
    pub index: u64,
    /// What is wrong with its bytes.
    #[source]
    pub source: EntryError,
}

/// Where the key and the session of a command probably are.
#[derive(Clone, Copy)]
struct Hints {
    key: Hint,
    session: Hint,
}

fn in_memory(count: u64) -> usize {
    usize::try_from(count).expect("as many as memory holds")
}

impl Default for State {
    fn default() -> State {
        State::new()
    }
}

impl State {
    /// The state before the first entry, at revision 1.
    pub fn new() -> State {
        State {
            applied_index: 0,
            level: FIRST_LEVEL,
            time_ms: 0,
            store: Store::new(),
            sessions: Sessions::new(),
            locks: Locks::new(),
            readers: Readers::default(),
            view: None,
            check: check::Check::default(),
            begun: None,
            removal: None,
            former: None,
            resolved: Vec::new(),
            withdrawn: Vec::new(),
        }
    }

    /// The values that the next entry compares with others and that do not lie in the state: they must be loaded before it is
    /// applied. What the entry itself brings need not be.
    pub fn compared(&self, payload: &[u8]) -> Vec<Wanted> {
        // Only its first command goes over ranges.
        let is_past_first = self.begun.as_ref().is_some_and(|begun| begun.commands > 0);
        let ranges = if is_past_first { Ranges::Without } else { Ranges::With };
        compared::wanted(&self.store.keys, payload, ranges)
    }

    /// Those that a later entry is likely to need, as far as they are worth asking for ahead.
    pub fn compared_later(&self, payload: &[u8]) -> Vec<Wanted> {
        compared::wanted(&self.store.keys, payload, Ranges::Without)
    }

    /// Whether an entry would remove more keys than a portion holds, if it was applied now.
    pub fn takes_portions(&self, payload: &[u8], portion: &Portion) -> bool {
        let doomed = EntryReader::doomed(payload, self.time_ms);
        !portion.holds(doomed.map(|doomed| self.store.keys.count_doomed(doomed)).sum())
    }

    /// Applies one entry, whose payload lies at `place` in this node's log. The outcomes are appended to `out` in the
    /// order of the commands, each followed by the late outcomes that it brought about.
    ///
    /// Requires: `index` follows [`State::applied_index`]; `loaded` holds what [`State::compared`] names.
    pub fn apply(
        &mut self,
        index: u64,
        payload: &[u8],
        place: Location,
        loaded: &Loaded,
        out: &mut Vec<Applied>,
    ) -> Result<(), ApplyError> {
        let source = Source { payload, place, loaded };
        let progress = self.apply_portion(index, &source, &mut Portion::ALL.clone(), out)?;
        assert_eq!(progress, Progress::Whole);
        Ok(())
    }

    /// The same as far as the portion goes. Where that is not to the end, there are no outcomes yet, and nothing but the
    /// same entry is to be applied next.
    pub fn apply_portion(
        &mut self,
        index: u64,
        source: &Source<'_>,
        portion: &mut Portion,
        out: &mut Vec<Applied>,
    ) -> Result<Progress, ApplyError> {
        assert_eq!(index, self.applied_index + 1, "entries are applied in order, none left out");
        let (entry, commands) =
            EntryReader::decode(source.payload).map_err(|source| ApplyError { index, source })?;
        let first = out.len();
        let mut begun = if let Some(begun) = self.begun.take() {
            begun
        } else {
            let begin = self.begin(&entry, &commands, source.place);
            begin.map_err(|source| ApplyError { index, source })?;
            Begun::default()
        };
        out.append(&mut begun.outcomes);
        let commands = &commands[begun.commands as usize..];
        for (position, group) in
            (begun.commands..).step_by(WARM_GROUP).zip(commands.chunks(WARM_GROUP))
        {
            if let Some(next) = self.apply_group(position, group, source, portion, out) {
                self.begun = Some(Begun { commands: next, outcomes: out.split_off(first) });
                return Ok(Progress::Part);
            }
        }
        self.applied_index = index;
        Ok(Progress::Whole)
    }

    /// Applies commands from the one at position `first` on. Where the portion ends before them, which one is next.
    fn apply_group(
        &mut self,
        first: u32,
        commands: &[Decoded<'_>],
        source: &Source<'_>,
        portion: &mut Portion,
        out: &mut Vec<Applied>,
    ) -> Option<u32> {
        let keys = commands.iter().filter_map(|decoded| Some(decoded.command.change()?.0));
        let mut keys = self.warm(commands.len(), keys).into_iter();
        let mut sessions = self.warm_sessions(commands).into_iter();
        for (position, decoded) in (first..).zip(commands) {
            let Origin { session, sequence, .. } = decoded.origin;
            let hints = Hints {
                key: decoded.command.change().and_then(|_| keys.next()).unwrap_or(Hint::NONE),
                session: if session == 0 { None } else { sessions.next() }.unwrap_or(Hint::NONE),
            };
            let outcome = if portion.is_spent() {
                None
            } else {
                self.execute(decoded, hints, source, portion)
            };
            let Some(outcome) = outcome else { return Some(position) };
            out.push(Applied { session, sequence, position, outcome });
            out.append(&mut self.resolved);
        }
        None
    }

    /// Whether an entry has been applied in part.
    pub fn is_within_entry(&self) -> bool {
        self.begun.is_some()
    }

    /// What a delete in portions has left behind, to be dropped in steps.
    pub fn take_remains(&mut self) -> Option<Remains> {
        self.former.take().map(|former| former.dismantle())
    }

    /// What an entry does before its first command.
    fn begin(
        &mut self,
        entry: &EntryReader<'_>,
        commands: &[Decoded<'_>],
        place: Location,
    ) -> Result<(), EntryError> {
        if self.level == FIRST_LEVEL
            && let Some(position) = entry.first_of_history()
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

    /// Searches the keys of so many requests all at once, where the index is larger than the caches. A hint for each key, or
    /// none at all.
    pub fn warm<'a>(&self, requests: usize, keys: impl Iterator<Item = &'a [u8]>) -> Vec<Hint> {
        if requests < WARM_REQUESTS_MIN || self.store.keys.len() < WARM_KEYS_MIN {
            return Vec::new();
        }
        self.store.keys.warm(&keys.collect::<SmallVec<[_; 64]>>())
    }

    /// A hint for each command that has a session, or none at all.
    fn warm_sessions(&self, commands: &[Decoded<'_>]) -> Vec<Hint> {
        if commands.len() < WARM_REQUESTS_MIN || self.sessions.table.len() < WARM_SESSIONS_MIN {
            return Vec::new();
        }
        let sessions = commands.iter().map(|decoded| decoded.origin.session);
        self.sessions.warm(sessions.filter(|session| *session != 0))
    }

    /// The index of the last applied entry, 0 before the first.
    pub fn applied_index(&self) -> u64 {
        self.applied_index
    }

    /// Passes over entries that are not for the state machine (raft's own).
    ///
    /// Requires: `index` is above [`State::applied_index`].
    pub fn set_applied_index(&mut self, index: u64) {
        assert!(index > self.applied_index, "the applied index only grows");
        self.applied_index = index;
    }

    /// The feature level: what every member understands, and so what may be written. Whoever supports less must not go
    /// on with this state.
    pub fn level(&self) -> u16 {
        self.level
    }

    /// The store's revision: 1 when empty, raised by every change of a key.
    pub fn revision(&self) -> u64 {
        self.store.revision
    }

    /// How many keys there are.
    pub fn keys(&self) -> usize {
        in_memory(self.store.keys.len())
    }

    /// Ends the state in steps, because a large one takes a while.
    pub fn dismantle(self) -> impl Iterator<Item = Remains> {
        let removal = self.removal.map(|removal| removal.into_store());
        let former = self.former.map(|former| *former);
        let stores = [Some(self.store), removal, former].into_iter().flatten();
        let tables = Remains::default().with(self.sessions.table).with(self.locks.table);
        stores.map(Store::dismantle).chain([tables])
    }

    /// The replicated time: the greatest leader's time of any applied entry, in milliseconds.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// The greatest fencing token granted so far.
    pub fn grants(&self) -> u64 {
        self.locks.grants
    }

    /// What a key holds.
    pub fn get(&self, key: &[u8]) -> Option<ItemRef<'_>> {
        self.store.keys.item(key).map(Item::to_ref)
    }

    /// Passes the items from `start` to before `end` (`None`: no end) to `f` in key order, at most
    /// `limit` of them and at most `bytes_max` bytes of keys and values, but always the first.
    /// Says whether items of the range were left out.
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

    /// The items from `start` to before `end` (`None`: no end), in key order.
    pub fn scan<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = (&'a [u8], ItemRef<'a>)> + use<'a> {
        self.store.keys.range(start, end).map(|(key, item)| (key, item.to_ref()))
    }

    /// Holds a revision against those that can be read; 0 is the newest. Answers which one it is.
    pub fn readable(&self, revision: u64) -> Result<u64, RevisionError> {
        self.store.readable(revision)
    }

    /// What a key held at a revision.
    ///
    /// Requires: it is [readable](State::readable).
    pub fn get_at(&self, key: &[u8], revision: u64) -> Option<ItemRef<'_>> {
        self.get_hinted(key, Hint::NONE, revision)
    }

    /// The same with what [`State::warm`] has found.
    pub fn get_hinted(&self, key: &[u8], hint: Hint, revision: u64) -> Option<ItemRef<'_>> {
        self.store.get_at(key, hint, revision)
    }

    /// What the keys of a range held at a revision, in either order. One that was absent then may come, too, and each says what
    /// it has cost: whoever looks at many of them can stop at any, and go on behind it later.
    ///
    /// Requires: it is [readable](State::readable).
    pub fn scan_at<'a>(
        &'a self,
        range: (&[u8], Option<&[u8]>),
        order: Order,
        at: ChangePosition,
    ) -> impl Iterator<Item = Seen<'a>> + use<'a> {
        self.store.scan_at(range, order, at)
    }

    /// What became of which key after a moment, in order. An error if not all of that is kept.
    pub fn changes_after(
        &self,
        after: ChangePosition,
    ) -> Result<impl Iterator<Item = ChangeRef<'_>>, RevisionError> {
        Ok(self.store.changes_after(after)?.map(Change::to_ref))
    }

    /// When a revision was made and by whom; zeros where that is no longer known.
    pub fn stamp_of(&self, revision: u64) -> Stamp {
        let history = self.store.history.as_ref();
        history.and_then(|history| history.stamp_of(revision)).unwrap_or_default()
    }

    /// The versions of a key from the newest to the oldest that can be read, as they were at the end of each revision that
    /// changed it: the revision, and no item where the key was removed. Only revisions below `before`, if that is not 0.
    pub fn versions<'a>(
        &'a self,
        key: &'a [u8],
        before: u64,
    ) -> impl Iterator<Item = (u64, Option<ItemRef<'a>>)> {
        self.store.versions(key, before)
    }

    /// How many keys there are from `start` to before `end` (`None`: no end), without a walk over them.
    pub fn count(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.store.keys.count(start, end)
    }

    /// The oldest revision that can be read.
    pub fn oldest_revision(&self) -> u64 {
        self.store.oldest_revision()
    }

    /// What there is of history.
    pub fn retained(&self) -> Option<Retained> {
        self.store.history.as_ref().map(History::retained)
    }

    /// From which revision on changes have to be kept for there to be enough history, if more are kept than that.
    pub fn compactable(&self, keep: &Keep) -> Option<u64> {
        self.store.history.as_ref()?.compactable(keep, self.store.revision + 1)
    }

    /// The same for whoever still has to read: a scan of an old revision, and readers that come back. For them revisions are
    /// kept on, until there are more old versions than keys, or old values take more than the others.
    pub fn compactable_beside(&self, scan: Option<u64>, keep: &Keep) -> Option<u64> {
        let upto = self.compactable(keep)?;
        // Whoever comes too late for its own revision keeps none for others.
        let readable = self.oldest_revision()..upto;
        let read = self.readers().map(|(_, revision)| revision).chain(scan);
        let Some(revision) = read.filter(|read| readable.contains(read)).min() else {
            return Some(upto);
        };
        let Store { keys, history, .. } = &self.store;
        let most = Keep {
            since_ms: 0,
            changes: keep.changes.max(keys.len()),
            value_bytes: keep.value_bytes.max(keys.located_bytes()),
        };
        let upto = self.compactable(&most).map_or(revision, |upto| upto.max(revision));
        Some(upto)
            .filter(|upto| history.as_ref().is_some_and(|history| history.kept_from() < *upto))
    }

    /// How many changes nobody can read any more: they are to be [dropped](State::trim).
    pub fn untrimmed(&self) -> u64 {
        self.store.history.as_ref().map_or(0, History::untrimmed)
    }

    /// Drops some changes that nobody can read any more. How far this has got shows nowhere.
    pub fn trim(&mut self, changes_max: u64) {
        if let Some(history) = &mut self.store.history {
            history.trim(changes_max);
        }
    }

    /// What the values that lie in a slot of this node's take there, those of old revisions left out.
    pub fn live_bytes(&self, slot: u32) -> u64 {
        self.store.keys.live().of(slot)
    }

    /// What the values in a slot take there that only old revisions have.
    pub fn superseded_bytes(&self, slot: u32) -> u64 {
        self.store.history.as_ref().map_or(0, |history| history.slots().of(slot))
    }

    /// Whether this value of this key lies at this location of this node's.
    pub fn lies_at(&self, key: &[u8], location: Location, checksum: u32) -> bool {
        self.lies_at_hinted((key, Hint::NONE), location, checksum)
    }

    /// The same with what [`State::warm`] has found.
    pub fn lies_at_hinted(&self, key: (&[u8], Hint), location: Location, checksum: u32) -> bool {
        self.store.keys.lies_at(key, location, checksum)
    }

    /// The value lies at `to` from now on, if it lies at `from` now. What is replicated does not change.
    pub fn relocate(&mut self, key: &[u8], from: Location, to: Location, checksum: u32) {
        self.store.relocate(key, from, to, checksum);
        if let Some(removal) = &mut self.removal {
            removal.relocate(key, from, to, checksum);
        }
    }

    /// When the next [`Expire`](Command::Expire) has something to do, on the replicated clock: a key ends that has a time to
    /// live, or a closed lock opens.
    pub fn first_end_ms(&self) -> Option<u64> {
        let (key, lock) = (self.store.keys.mortal().first_time(), self.locks.first_opening());
        key.into_iter().chain(lock).min()
    }

    /// Every lock from this name on, with all of its claims.
    pub fn locks<'a>(
        &'a self,
        start: &[u8],
    ) -> impl Iterator<Item = (&'a [u8], &'a Lock)> + use<'a> {
        self.locks.table.range(start, None)
    }

    /// How many locks somebody holds, waits for or keeps closed.
    pub fn locks_count(&self) -> usize {
        in_memory(self.locks.table.len())
    }

    /// How many waits for a lock there are: a claim on several locks waits for each.
    pub fn lock_waits(&self) -> usize {
        self.locks.waits
    }

    /// The living sessions as (number, generation, time to live in milliseconds), in order.
    pub fn sessions(&self) -> impl Iterator<Item = (u64, u64, u64)> {
        self.sessions.iter().map(|view| (view.session, view.generation, view.ttl_ms))
    }

    /// The living sessions with higher numbers than this, in order.
    pub fn sessions_after(&self, session: u64) -> impl Iterator<Item = SessionView<'_>> {
        self.sessions.from(session.saturating_add(1))
    }

    /// How many sessions live.
    pub fn sessions_count(&self) -> usize {
        in_memory(self.sessions.table.len())
    }

    /// Who may do what.
    pub fn rights(&self) -> &Arc<Rights> {
        self.store.rights()
    }

    /// Grows when [`State::rights`] may have changed.
    pub fn rights_changes(&self) -> u64 {
        self.store.rights_changes()
    }

    /// One living session.
    pub fn session(&self, session: u64) -> Option<SessionView<'_>> {
        self.sessions.view(session)
    }

    /// Who holds a lock; `None` when it is free.
    pub fn lock(&self, name: &[u8]) -> Option<LockView> {
        self.locks.view(name)
    }

    /// How many acquires wait for a lock, also while nobody holds it.
    pub fn lock_waiters(&self, name: &[u8]) -> usize {
        self.locks.table.get(name).map_or(0, |lock| lock.queue().waiters.len())
    }

    /// The queued acquires as (session, sequence, lock name), lock after lock, each queue in order.
    pub fn waiters(&self) -> impl Iterator<Item = (u64, u64, &[u8])> {
        self.locks.waiters().map(|(claim, name)| (claim.session, claim.sequence, name))
    }

    /// The hash of everything but the applied index: equal on replicas that applied the same
    /// entries. Kept up to date with each change, so that asking is cheap.
    pub fn hash(&self) -> u128 {
        self.hash_items().wrapping_add(self.hash_scalars())
    }

    /// What keys, sessions and locks add to it.
    fn hash_items(&self) -> u128 {
        self.store.keys.sum().wrapping_add(self.sessions.sum()).wrapping_add(self.locks.sum())
    }

    /// The same, computed anew from every item; differs from [`State::hash`] only if memory or
    /// this code is at fault.
    pub fn recompute_hash(&self) -> u128 {
        let keys = self.store.keys.recompute_sum();
        let sum = keys.wrapping_add(self.sessions.recompute_sum());
        sum.wrapping_add(self.locks.recompute_sum()).wrapping_add(self.hash_scalars())
    }

    /// A hash of the history, which [`State::hash`] leaves out: equal on the same replicas. A walk over all changes.
    pub fn hash_history(&self) -> u128 {
        self.store.history.as_ref().map_or(0, History::hash)
    }

    fn hash_scalars(&self) -> u128 {
        let words = [self.time_ms, self.store.revision, self.locks.grants, self.sessions.opened];
        let scalars = ItemHash::new(Domain::Scalars).words(words);
        // The hash of a state at the first level is the one that the first release computes.
        let Some(history) = &self.store.history else { return scalars.finish() };
        let scalars = scalars.words([self.level.into(), history.floor(), history.kept_from()]);
        scalars.finish().wrapping_add(self.readers.sum())
    }

    /// Carries out a command, or a part of it: then there is no outcome yet, and it goes on when it is executed again.
    fn execute(
        &mut self,
        decoded: &Decoded<'_>,
        hints: Hints,
        source: &Source<'_>,
        portion: &mut Portion,
    ) -> Option<Outcome> {
        if decoded.command.has_window() {
            return self.execute_once(decoded, hints, source, portion);
        }
        let refused = self.refused_sender(decoded).or_else(|| self.refused(decoded));
        if let Some(refused) = refused {
            return Some(Outcome::Forbidden(refused));
        }
        let stamp = self.stamp(decoded);
        let outcome = match decoded.command {
            CommandRef::Compact { revision, by_leader } => self.compact(revision, by_leader),
            CommandRef::Expire => {
                let deleted = self.remove(Doomed::due(self.time_ms), stamp, portion)?;
                let grants = self.locks.open(self.time_ms);
                self.grant_all(grants);
                Outcome::Deleted { revision: self.store.revision, deleted }
            }
            CommandRef::JumpAhead { number } => self.go_on_behind(number),
            CommandRef::KeepPlace { reader, revision } => self.keep_place(reader, revision),
            CommandRef::SessionOpen { ttl_ms, nonce, label } => {
                self.sessions.open(ttl_ms, nonce, label, decoded.user)
            }
            CommandRef::SessionClose { session } => {
                return self.end_session(session, lock::End::Closed, stamp, portion);
            }
            CommandRef::SessionExpire { session, generation } => {
                match self.sessions.view(session) {
                    Some(view)
                        if view.generation == generation
                            || mutant::is(Mutant::ExpiryIgnoresGeneration) =>
                    {
                        return self.end_session(session, lock::End::Died, stamp, portion);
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
            | CommandRef::LockRelease { .. } => unreachable!("these pass by the window"),
        };
        Some(outcome)
    }

    /// Executes a command unless its session's window says that it was, or must not be. That says so once more while the
    /// command is done in part.
    fn execute_once(
        &mut self,
        decoded: &Decoded<'_>,
        hints: Hints,
        source: &Source<'_>,
        portion: &mut Portion,
    ) -> Option<Outcome> {
        // Before its session's window is looked at, or moved: that is for whoever has opened it.
        if let Some(refused) = self.refused_sender(decoded) {
            return Some(Outcome::Forbidden(refused));
        }
        let origin = decoded.origin;
        if origin.session == 0 {
            return match self.refused(decoded) {
                Some(refused) => Some(Outcome::Forbidden(refused)),
                None => self.perform(decoded, hints.key, source, portion),
            };
        }
        // The first release remembers nothing of a request.
        let is_compared = self.level > FIRST_LEVEL && !mutant::is(Mutant::SequenceNotCompared);
        let fingerprint = if is_compared { decoded.fingerprint() } else { 0 };
        let admission =
            self.sessions.admit((origin, hints.session), fingerprint, &mut self.withdrawn);
        self.withdraw_fallen(origin.session);
        match admission {
            Admission::Answered(Outcome::SessionUnknown) => {
                let refused = self.refused(decoded).map(Outcome::Forbidden);
                Some(refused.unwrap_or(Outcome::SessionUnknown))
            }
            // What was done before is answered even if the right to it has gone since.
            Admission::Answered(outcome) => Some(outcome),
            Admission::Execute => {
                if let Some(refused) = self.refused(decoded) {
                    return Some(Outcome::Forbidden(refused));
                }
                let outcome = self.perform(decoded, hints.key, source, portion)?;
                self.sessions.record((origin, hints.session), Answer { outcome, fingerprint });
                Some(outcome)
            }
        }
    }

    /// The rights that a command is held against. None once there are users but for an administrator, and for what the leader's
    /// own driver sends.
    fn asked_rights(&self, decoded: &Decoded<'_>) -> Option<&Rights> {
        let Decoded { user, command, .. } = *decoded;
        let rights = self.store.rights();
        let is_free = self.level == FIRST_LEVEL || !rights.has_users() || user == ADMINISTRATOR;
        let is_free = is_free || user == 0 && command.is_of_leader();
        (!is_free && !mutant::is(Mutant::RightsIgnored)).then_some(rights)
    }

    /// Checks that the sender is a user with a valid credential, and that it owns the session.
    fn refused_sender(&self, decoded: &Decoded<'_>) -> Option<Refused> {
        let rights = self.asked_rights(decoded)?;
        let Decoded { user, credential, command, origin, .. } = *decoded;
        if !rights.knows(user) {
            return Some(Refused::Everything);
        }
        let is_checked =
            self.level >= CREDENTIAL_LEVEL && !mutant::is(Mutant::CredentialNotChecked);
        if is_checked && !rights.is_valid(credential) {
            return Some(Refused::Credential);
        }
        let session = if let CommandRef::SessionClose { session } = command {
            session
        } else {
            origin.session
        };
        (session != 0 && !rights.may_use(user, self.owner_of(session))).then_some(Refused::Session)
    }

    /// The user who has opened a session; 0 if nobody had to say who he is, or there is no such session.
    fn owner_of(&self, session: u64) -> u64 {
        self.sessions.view(session).map_or(0, |view| view.user)
    }

    /// What the command does that its sender has no right to.
    fn refused(&self, decoded: &Decoded<'_>) -> Option<Refused> {
        let rights = self.asked_rights(decoded)?;
        let Decoded { user, command, .. } = *decoded;
        let refused = command.refused(|demand| rights.permits(user, demand));
        if refused.is_some() || !matches!(command, CommandRef::Transaction { .. }) {
            return refused;
        }
        let is_others = |session| !rights.may_use(user, self.owner_of(session));
        command.ends_of_keys().any(is_others).then_some(Refused::Session)
    }

    /// What a command changes now is stamped so.
    fn stamp(&self, decoded: &Decoded<'_>) -> Stamp {
        Stamp { ms: self.time_ms, user: decoded.user }
    }

    fn perform(
        &mut self,
        decoded: &Decoded<'_>,
        hint: Hint,
        source: &Source<'_>,
        portion: &mut Portion,
    ) -> Option<Outcome> {
        let (Origin { session, sequence, .. }, stamp) = (decoded.origin, self.stamp(decoded));
        let new_value = |value| source.new_value(decoded.key_offset, value, decoded.value_checksum);
        let outcome = match decoded.command {
            CommandRef::Put { key, value } => self.put(key, hint, new_value(value), stamp),
            CommandRef::Delete { key } => self.delete(key, stamp),
            CommandRef::DeleteRange { start, end } => {
                let deleted = self.remove(Doomed::Range(start, end), stamp, portion)?;
                Outcome::Deleted { revision: self.store.revision, deleted }
            }
            CommandRef::CompareAndSet { key, expect, value } => {
                let swapped = transaction::is_as_expected(&self.store.keys, key, expect, source);
                if swapped {
                    match value {
                        Some(value) => self.put(key, hint, new_value(value), stamp),
                        None => self.delete(key, stamp),
                    };
                }
                let mod_revision = self.store.keys.mod_revision(key);
                Outcome::CompareAndSet { revision: self.store.revision, swapped, mod_revision }
            }
            CommandRef::Transaction { .. } => {
                self.transact(decoded.operations(), stamp, source, portion)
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
            | CommandRef::LockCancel { .. } => unreachable!("these pass by no window"),
        };
        Some(outcome)
    }

    fn put(&mut self, key: &[u8], hint: Hint, value: NewValue<'_>, stamp: Stamp) -> Outcome {
        let mut edit = self.store.edit(stamp);
        edit.put(key, hint, value);
        Outcome::Put { revision: edit.finish() }
    }

    fn delete(&mut self, key: &[u8], stamp: Stamp) -> Outcome {
        let mut edit = self.store.edit(stamp);
        let deleted = u64::from(edit.delete(key));
        Outcome::Deleted { revision: edit.finish(), deleted }
    }

    /// Removes keys by one revision, and says how many they were; nothing while some are left for the next portion.
    fn remove(&mut self, doomed: Doomed<'_>, stamp: Stamp, portion: &mut Portion) -> Option<u64> {
        let mut removal = match self.removal.take() {
            Some(removal) => removal,
            None if portion.holds(self.store.keys.count_doomed(doomed)) => {
                let mut edit = self.store.edit(stamp);
                let deleted = edit.delete_first(doomed, u64::MAX);
                edit.finish();
                portion.spend(deleted);
                return Some(deleted);
            }
            None => Box::new(Removal::of(&self.store)),
        };
        removal.go_on(stamp, doomed, portion);
        if !removal.is_done(doomed) {
            if mutant::is(Mutant::DeleteSeenInPart) {
                self.store = removal.clone().into_store();
            }
            self.removal = Some(removal);
            return None;
        }
        let (store, deleted) = removal.finish(stamp);
        self.former = Some(Box::new(mem::replace(&mut self.store, store)));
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

    /// The time as locks know it: the first release has none in its snapshots.
    fn lock_ms(&self) -> u64 {
        if self.level > FIRST_LEVEL { self.time_ms } else { 0 }
    }

    /// Without a session, whoever holds it.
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
        self.answer_later(claim, Outcome::NotAcquired);
        self.grant_all(grants);
        Outcome::Cancelled { existed: true }
    }

    /// Ends a session: its keys go by one revision, then it leaves all queues, and its locks pass on.
    fn end_session(
        &mut self,
        session: u64,
        end: lock::End,
        stamp: Stamp,
        portion: &mut Portion,
    ) -> Option<Outcome> {
        let existed = self.sessions.view(session).is_some();
        if existed {
            self.remove(Doomed::of_session(session), stamp, portion)?;
            self.sessions.end(session);
            let ended = self.locks.end_session(session, end, self.lock_ms());
            portion.spend((ended.withdrawn.len() + ended.grants.len()) as u64);
            for claim in ended.withdrawn {
                self.answer_later(claim, Outcome::SessionEnded);
            }
            self.grant_all(ended.grants);
        }
        Some(Outcome::SessionClosed { session, existed })
    }

    /// Takes the queued acquires out of their queues that their client has given up, by moving its
    /// window past them.
    fn withdraw_fallen(&mut self, session: u64) {
        let sequences = mem::take(&mut self.withdrawn);
        if sequences.is_empty() {
            return;
        }
        let claims = || sequences.iter().map(|&sequence| Claim { session, sequence });
        let grants = self.locks.withdraw_all(claims(), self.lock_ms());
        claims().for_each(|claim| self.answer_later(claim, Outcome::NotAcquired));
        self.grant_all(grants);
    }

    fn grant_all(&mut self, grants: impl IntoIterator<Item = Grant>) {
        for Grant { claim, token } in grants {
            self.sessions.resolve(claim.session, claim.sequence, Outcome::Granted { token });
            self.answer_later(claim, Outcome::Granted { token });
        }
    }

    fn answer_later(&mut self, claim: Claim, outcome: Outcome) {
        let Claim { session, sequence } = claim;
        self.resolved.push(Applied { session, sequence, position: RESOLVED, outcome });
    }
}

/// An entry, and where the values come from that it brings or compares.
#[derive(Clone, Copy, Debug)]
pub struct Source<'a> {
    /// Its bytes.
    pub payload: &'a [u8],
    /// Where they lie in this node's log.
    pub place: Location,
    /// What [`State::compared`] names.
    pub loaded: &'a Loaded,
}

impl<'a> Source<'a> {
    fn new_value<'v>(&self, key_offset: usize, bytes: &'v [u8], checksum: u32) -> NewValue<'v> {
        let place = self.place.plus(key_offset);
        NewValue { bytes, checksum, place, end: Some(Expiry::Never) }
    }

    /// The value behind its key at `location`.
    fn value_at(&self, key: &[u8], location: Location, value_bytes: u32) -> &'a [u8] {
        let loaded = || self.loaded.get(&location).map(Bytes::as_ref);
        let value = self.own_value_at(key, location, value_bytes).or_else(loaded);
        value.expect("what an entry compares is loaded before it is applied")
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
