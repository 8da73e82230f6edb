//! Applies log entries: decodes them, prefetches what their commands touch, and runs the commands
//! within a budget.

use std::sync::Arc;

use engine::tree::Hint;
use engine::{Location, ValueRequest};
use smallvec::SmallVec;
use znode::EntryResults;
use znode::keys::KeyList;

use super::execute::Hints;
use super::purge::OUT_OF_ORDER_COST;
use super::{State, tree};
use mutant::Mutant;

use crate::budget::{ApplyBudget, PartialEntry, Progress};
use crate::command::{CommandRef, Origin};
use crate::compare;
use crate::compare::{ComparedValue, Ranges};
use crate::entry::{CommandWork, DecodedCommand, EntryError, EntryReader, time_of};
use crate::item::LoadedValues;
use crate::keys::DeleteSet;
use crate::lease::LeaseCommand;
use crate::level::{CREDENTIAL_LEVEL, FIRST_LEVEL, LEASE_LEVEL, SUPPORTED_LEVEL};
use crate::lock::ReleaseSet;
use crate::outcome::{Applied, Outcome};
use crate::rbac::Credential;
use crate::source::EntrySource;
use crate::store::ZnodeHints;
use engine::bytes_reader::length_u32;

/// Minimum number of requests in a batch for which prefetching pays off.
const PREFETCH_REQUESTS_MIN: usize = 4;

/// The number of commands whose keys are prefetched together. With more, prefetched
/// data would be evicted from the L1 cache before use.
const PREFETCH_GROUP: usize = 64;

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

impl State {
    /// Returns the values that the next entry's conditions compare and that are stored in the log.
    /// The caller must load them before applying the entry. Values written by the entry itself need
    /// no loading.
    pub fn values_to_load(&self, payload: &[u8]) -> Vec<ValueRequest> {
        self.values_to_compare(payload).into_iter().map(|value| value.request).collect()
    }

    /// Like [`State::values_to_load`], with the prefix of each value that suffices for the entry.
    pub fn values_to_compare(&self, payload: &[u8]) -> Vec<ComparedValue> {
        // Test whether the entry's first command has already been applied. Only that command may
        // compare the values of a range, so those values need no loading afterwards.
        let is_past_first =
            self.partial_entry.as_ref().is_some_and(|partial_entry| partial_entry.commands > 0);
        let ranges = if is_past_first { Ranges::Without } else { Ranges::With };
        compare::values_to_load(&self.store.keys, payload, ranges)
    }

    /// Returns the values that a later entry will probably compare, for prefetching. Omits the
    /// values of conditions that compare a whole key range.
    pub fn values_to_prefetch(&self, payload: &[u8]) -> Vec<ComparedValue> {
        compare::values_to_load(&self.store.keys, payload, Ranges::Without)
    }

    /// Returns true if the entry's range deletes, TTL expiries and session ends would delete more
    /// keys and locks than the budget allows in one step of applying the entry. Inside
    /// transactions, only the deletes without a key limit are counted. Also returns true if an
    /// import would wait for the purge of an earlier delete.
    pub fn exceeds_budget(&self, payload: &[u8], budget: &ApplyBudget) -> bool {
        let now_ms = self.time_ms.max(time_of(payload));
        let cost = |set| {
            let locks = match set {
                DeleteSet::Session(session) => self.release_cost(session, budget.keys_max()),
                DeleteSet::Range(..) | DeleteSet::Expired(_) => 0,
            };
            self.store.keys.count_delete_set(set) + locks
        };
        let (mut keys, mut expired) = (0, 0_u64);
        for decoded in EntryReader::deleting(payload) {
            if let CommandRef::ExpireBatch { keys_max } = decoded.command {
                expired = expired.saturating_add(keys_max);
            }
            let ranges = decoded.operations().unlimited_deletes();
            keys += ranges.map(|(start, end)| cost(DeleteSet::Range(start, end))).sum::<u64>();
            keys += self.delete_set_of(&decoded.command, now_ms).map_or(0, cost);
        }
        if expired > 0 {
            keys += expired.min(self.expiring_keys(now_ms));
        }
        let waits = |entry: EntryReader<'_>| {
            entry.commands().any(|it| matches!(it.command, CommandRef::Import { .. }))
        };
        !budget.covers(keys)
            || !budget.covers(self.unpurged()) && EntryReader::open(payload).is_ok_and(waits)
    }

    /// Returns the cost of releasing the locks of a session, in the unit of [`ApplyBudget`]. Stops
    /// counting above `cost_max`.
    pub fn release_cost(&self, session: u64, cost_max: u64) -> u64 {
        self.locks.release_cost(ReleaseSet::Closed(session), self.time_ms, cost_max)
    }

    /// Returns the number of command bytes that take about as long as `work` would take now.
    pub fn weigh(&self, work: &CommandWork<'_>) -> usize {
        work.weigh(&self.store.keys, &self.sessions.leases)
    }

    /// Applies one entry. `place` is the location of its payload in this node's log.
    ///
    /// Appends the outcomes to `out` in command order. If a command grants or ends waiting lock
    /// acquisitions, their outcomes follow that command's outcome.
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
            self.tree_results.clear();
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
        assert!(
            self.resolved.is_empty() && self.withdrawn.is_empty(),
            "a command reports the acquires that it resolves"
        );
        assert!(
            self.incremental_delete.is_none() && self.paused_release.is_none(),
            "a delete or a release ends within its entry"
        );
        self.applied_index = index;
        Ok(Progress::Whole)
    }

    /// Takes the results of the znode writes in the entry that was just applied, if it has any.
    pub fn take_tree_results(&mut self) -> Option<Arc<EntryResults>> {
        assert!(!self.is_within_entry(), "a partially applied entry has no results yet");
        self.tree_results.take()
    }

    /// Skips entries that are internal to Raft.
    ///
    /// Requires: `index` is greater than [`State::applied_index`].
    pub fn set_applied_index(&mut self, index: u64) {
        assert!(index > self.applied_index, "the applied index must increase");
        assert!(!self.is_within_entry(), "a partially applied entry cannot be skipped");
        self.applied_index = index;
    }

    /// Returns whether an entry is partially applied.
    pub fn is_within_entry(&self) -> bool {
        self.partial_entry.is_some()
    }

    /// Prefetches the index nodes for `keys` into the CPU cache. `requests` is the number of
    /// requests in the batch. Returns each key's probable index position, or an empty vector if the
    /// batch or the index is too small to benefit.
    pub fn prefetch<'a>(&self, requests: usize, keys: impl Iterator<Item = &'a [u8]>) -> Vec<Hint> {
        if !self.pays_to_prefetch(requests) {
            return Vec::new();
        }
        self.store.keys.warm(&keys.collect::<SmallVec<_, 64>>())
    }

    /// Prefetches the value at a position that [`State::prefetch`] has returned. If the value is in
    /// the log, returns its location and length instead.
    pub fn prefetch_value(&self, hint: Hint) -> Option<(Location, usize)> {
        let item = self.store.keys.warm_value(hint)?;
        Some((item.location()?, item.value.bytes() as usize))
    }

    /// Like [`State::prefetch`], for the records and the data of the znodes at `paths`. Each path
    /// has two positions: that of its record, then that of its data.
    pub fn locate_znodes<'a>(
        &self,
        requests: usize,
        paths: impl Iterator<Item = &'a [u8]>,
    ) -> Vec<Hint> {
        if !self.pays_to_prefetch(requests) {
            return Vec::new();
        }
        let mut keys = KeyList::with_capacity(2 * requests);
        for path in paths {
            // The root stands in for an overlong path, so that later paths keep their positions.
            let record =
                keys.push_node(if path.len() <= znode::path::BYTES_MAX { path } else { b"/" });
            keys.push_data_of(record);
        }
        self.prefetch(requests, keys.iter())
    }

    /// Returns the keys that a range delete, an unlimited TTL expiry or a session end deletes.
    fn delete_set_of<'a>(&self, command: &CommandRef<'a>, now_ms: u64) -> Option<DeleteSet<'a>> {
        if let CommandRef::DeleteRange { start, end } = *command {
            Some(DeleteSet::Range(start, end))
        } else if let CommandRef::Lease(LeaseCommand::Revoke { id }) = *command {
            self.sessions.leases.session_of(id).map(DeleteSet::Session)
        } else if let CommandRef::SessionClose { session }
        | CommandRef::SessionExpire { session, .. }
        | CommandRef::Lease(LeaseCommand::Expire { session, .. }) = *command
        {
            Some(DeleteSet::Session(session))
        } else {
            matches!(command, CommandRef::Expire).then_some(DeleteSet::Expired(now_ms))
        }
    }

    fn pays_to_prefetch(&self, requests: usize) -> bool {
        let keys = &self.store.keys;
        requests >= PREFETCH_REQUESTS_MIN && keys.len() >= keys.tuning.prefetch_keys_min
    }

    /// Checks that the cluster's feature level permits the entry's commands, then applies the
    /// entry's header: the cluster time and any new feature level.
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
        // The commands of lower feature levels were checked above.
        let allowed = self.level.max(LEASE_LEVEL - 1);
        if allowed < SUPPORTED_LEVEL
            && let Some(position) =
                commands.iter().position(|it| it.command.format_level() > allowed)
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
        let keys = commands.iter().filter_map(DecodedCommand::first_key);
        let mut keys = self.prefetch(commands.len(), keys).into_iter();
        let has_znodes = commands.first().is_some_and(|it| it.command.to_tree().is_some());
        let is_worthwhile = has_znodes && self.pays_to_prefetch(commands.len());
        let znodes = if is_worthwhile { tree::prefetch(&self.store, commands) } else { Vec::new() };
        let mut znodes = znodes.iter();
        for (position, decoded) in (first..).zip(commands) {
            let Origin { session, sequence, .. } = decoded.origin;
            let hints = Hints {
                key: decoded.first_key().and_then(|_| keys.next()).unwrap_or(Hint::NONE),
                znode: znodes.next().unwrap_or(&ZnodeHints::NONE),
            };
            let purged = self.store.purged_out_of_order;
            let outcome =
                if budget.is_spent() { None } else { self.execute(decoded, hints, source, budget) };
            budget.spend((self.store.purged_out_of_order - purged) * OUT_OF_ORDER_COST);
            let Some(outcome) = outcome else { return Some(position) };
            if let Outcome::Tree(_) = outcome {
                self.tree_results.end_command(position);
            }
            out.push(Applied { session, sequence, position, outcome });
            out.append(&mut self.resolved);
        }
        None
    }
}
