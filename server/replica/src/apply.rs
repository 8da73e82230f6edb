//! Applies committed entries to the state, each once the values that it compares are loaded.
//!
//! An entry that deletes many keys takes several turns, so that messages, ticks and reads are not
//! delayed. A partly applied entry has no external effect: no reply, state hash, checkpoint or
//! report to the Raft core.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use engine::disk::Disk;
use raft::{Batch, Kind, LogId, LogIndex, Micros, RoleKind};
use state::{ApplyBudget, EntrySource, Progress, State, time_of};

use crate::{Outbox, Replica, ReplicaError, Stop, TURN_APPLY_BYTES};

/// How long a leader waits for a missing compared value before it transfers leadership.
const BLOCKED_TIMEOUT_US: u64 = 1_000_000;
const TRANSFER_RETRY_US: u64 = 5_000_000;

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Starts reading the values that newly appended entries compare.
    pub(crate) fn prefetch(&mut self, batches: &[Batch]) {
        let state = Arc::clone(&self.state);
        let state = state.read();
        for batch in batches.iter().filter(|batch| batch.kind() == Kind::Normal) {
            for (index, payload) in batch.entries() {
                self.values.prefetch(&mut self.engine, &state, index.0, &payload);
            }
        }
    }

    /// Sets the approximate number of keys deleted per turn, for tests.
    ///
    /// Must be called before the first turn.
    pub fn remove_in_portions_of(&mut self, keys: u64) {
        self.turn_portion = ApplyBudget::new(keys);
    }

    /// Applies committed entries until the turn's budget is spent, or an entry has no log location
    /// yet, or a compared value is still being read.
    pub(crate) fn apply_committed(&mut self) -> Result<(), ReplicaError> {
        if self.committed.is_empty() || self.is_quarantined() {
            return Ok(());
        }
        let before = self.applied.index;
        let state = Arc::clone(&self.state);
        let mut state = state.write();
        while self.applied_bytes < TURN_APPLY_BYTES
            && let Some(batch) = self.committed.front().cloned()
        {
            let last = batch.last();
            for (index, payload) in batch.entries() {
                let is_next = index == self.applied.index.next();
                let may_continue = !is_next
                    || !self.portion.is_spent()
                        && self.apply_entry(&mut state, &batch, index, &payload)?;
                if !may_continue {
                    break;
                }
            }
            if self.applied.index < last {
                break;
            }
            self.applied_bytes += u64::from(batch.bytes());
            self.committed.pop_front();
        }
        self.checkpointer.defer_drop(state.take_deferred_drop());
        if state.access_control_version() != self.rights_told {
            self.publish_rights(&state);
        }
        drop(state);
        if self.applied.index > before {
            self.engine.forget_locations_upto(self.applied.index.0);
            self.values.applied(self.applied.index.0);
            self.raft.applied(self.applied.index);
            self.stage_times.applied(self.applied.index);
        }
        Ok(())
    }

    /// Makes connections reload the permissions, and audits changes of the authentication mode.
    pub(crate) fn publish_rights(&mut self, state: &State) {
        self.rights_told = state.access_control_version();
        self.rights_changes.fetch_add(1, Ordering::Release);
        // A replay after a restart repeats old changes, which were logged when they happened.
        let revision = (self.applied.index > self.replay_upto).then(|| state.revision());
        self.authentication.update(state.access_control().is_enforced(), revision);
    }

    /// Returns whether the entry was applied completely.
    fn apply_entry(
        &mut self,
        state: &mut State,
        batch: &Batch,
        index: LogIndex,
        payload: &[u8],
    ) -> Result<bool, ReplicaError> {
        if batch.kind() == Kind::Normal {
            let Some(place) = self.engine.location(index.0) else { return Ok(false) };
            let loaded = self.values.loaded(&mut self.engine, state, index.0, payload);
            let loaded = loaded.map_err(|source| ReplicaError::Value { index: index.0, source })?;
            let Some(loaded) = loaded else { return Ok(false) };
            self.prepare_watches(state, payload);
            let source = EntrySource { payload, place, loaded: &loaded };
            let progress = state
                .apply_step(index.0, &source, &mut self.portion, &mut self.outcomes)
                .map_err(|source| ReplicaError::Apply { index, source })?;
            if progress == Progress::Part {
                return Ok(false);
            }
            self.time.observe(self.now, time_of(payload));
        } else {
            state.set_applied_index(index.0);
        }
        self.applied = LogId { term: batch.term(), index };
        self.self_check.applied(index, state);
        if batch.kind() == Kind::Membership {
            self.handle_members()?;
        }
        self.settle(self.applied, payload);
        Ok(true)
    }

    /// Transfers leadership if applying is blocked on a missing value. A blocked leader serves no
    /// client, and another member may have the value.
    pub(crate) fn mind_lack(&mut self) {
        let Some(since) = self.fetches.blocked_since() else { return };
        let waits = !self.committed.is_empty() && self.now.0 >= since.0 + BLOCKED_TIMEOUT_US;
        if !waits || self.now < self.hands_over_from {
            return;
        }
        self.hands_over_from = Micros(self.now.0 + TRANSFER_RETRY_US);
        let index = self.applied.index.next();
        tracing::warn!(
            %index,
            "an entry compares a value that this node cannot read; waiting for a member that has \
             a copy"
        );
        if self.stop == Stop::No && self.raft.role() == RoleKind::Leader {
            self.raft.transfer(None).ok();
        }
    }
}
