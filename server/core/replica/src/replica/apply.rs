//! Applies committed entries and installed snapshots to the state, and notifies the other
//! components.

use crate::notifier::Notifier;
use crate::waiters::AppliedEntry;
use std::sync::Arc;

use engine::disk::Disk;
use raft::{Batch, Kind, LogId, LogIndex};
use state::{EntrySource, Outcome, State, time_of};

use super::Replica;
use crate::answers::leadership_lost;
use crate::error::ReplicaError;
use crate::input::{Answer, Outbox};
use crate::members;
use crate::snapshots::Installed;
use crate::values::Loading;

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Continues the replay of the entries that were in the log at startup.
    pub(super) fn replay(&mut self) -> Result<(), ReplicaError> {
        let before = self.applier.index();
        if self.applier.is_replaying() {
            self.apply_committed()?;
        }
        self.applier.set_replayed(self.applier.index() > before);
        Ok(())
    }

    /// Applies queued committed entries. Stops early in these cases:
    ///
    /// - The work budget of this event-loop turn is spent.
    /// - Too many changes wait for their runs, or writes have copied too much during a checkpoint.
    /// - New keys need the memory that the purge of a large delete is freeing.
    /// - The next entry has no disk location yet.
    /// - The next entry compares against a stored value that is still being read.
    pub(super) fn apply_committed(&mut self) -> Result<(), ReplicaError> {
        if !self.applier.has_committed() || self.self_check.is_quarantined() {
            return Ok(());
        }
        let before = self.applier.index();
        let state = Arc::clone(&self.state);
        let mut state = state.write();
        while let Some(batch) = self.applier.next_batch() {
            for (index, payload) in batch.entries() {
                // Skip entries that are already applied, either in an earlier event-loop turn or
                // through a snapshot.
                if index != self.applier.index().next() {
                    continue;
                }
                let purge = self.compactor.running_purge(&state);
                let is_freeing = purge.is_some_and(|it| self.memory.awaits_purge(&state, it));
                if is_freeing && self.compactor.next_due().is_some() {
                    self.applier.end_turn();
                }
                if is_freeing || self.run_writer.is_outrun(&state) || self.memory.is_outrun(&state)
                {
                    // A compaction must not wait behind all the writes of a lone client.
                    self.scheduler.enforce_window(self.now);
                    break;
                }
                if self.applier.budget().is_spent()
                    || !self.apply_entry(&mut state, &batch, index, &payload)?
                {
                    break;
                }
            }
            if !self.applier.finish_batch(&batch) {
                break;
            }
        }
        self.checkpointer.defer_drop(state.take_deferred_drop());
        if self.applier.index() > before || self.applier.is_busy() {
            self.compactor.schedule_reclaim(&state, self.now);
        }
        if self.published.are_permissions_stale(&state) {
            self.publish_permissions(&state);
        }
        self.published.publish_alarm(&state);
        drop(state);
        let applied = self.applier.index();
        if applied > before {
            self.engine.forget_locations_upto(applied.0);
            self.values.applied(applied.0);
            self.raft.applied(applied);
            self.stage_times.applied(applied);
        }
        Ok(())
    }

    /// Applies the entry at `index` and replies to its clients. Returns `false` if the entry is not
    /// completely applied yet, because it waits for the disk or the work budget is spent.
    fn apply_entry(
        &mut self,
        state: &mut State,
        batch: &Batch,
        index: LogIndex,
        payload: &[u8],
    ) -> Result<bool, ReplicaError> {
        if batch.kind() == Kind::Normal {
            if index > self.raft.durable_index() && self.applier.needs_durability(state, payload) {
                return Ok(false);
            }
            let Some(place) = self.engine.location(index.0) else { return Ok(false) };
            let loaded = self.values.loaded(&mut self.engine, state, index.0, payload);
            let loaded = loaded.map_err(|source| ReplicaError::Value { index: index.0, source })?;
            let loaded = match loaded {
                Loading::Done(loaded) => loaded,
                Loading::AwaitsDisk => return Ok(false),
                Loading::AwaitsTurn => {
                    self.applier.end_turn();
                    return Ok(false);
                }
            };
            Notifier::before_apply(state, payload, &mut self.out);
            let source = EntrySource { payload, place, loaded: &loaded };
            if !self.applier.apply_commands(state, index, &source)? {
                return Ok(false);
            }
            self.clock.observe(time_of(payload));
        } else {
            state.set_applied_index(index.0);
        }
        let entry = LogId { term: batch.term(), index };
        self.applier.advance(entry);
        self.self_check.applied(index, state);
        if batch.kind() == Kind::Membership {
            self.publish_members()?;
        }
        // A connection must know of a restore before it gets the outcome of a later write.
        if self.published.are_permissions_stale(state) && state.is_restoring() {
            self.publish_permissions(state);
        }
        let results = state.take_tree_results();
        self.forwarder.applied(entry, self.applier.outcomes(), results.as_ref());
        // Only after a leader's first entry does its state show what the earlier leaders have done.
        if !self.clock.is_leading() && entry.term == self.raft.term() && self.raft.is_leader_ready()
        {
            self.clock.begin_leading(&context!(self));
            self.deadlines.begin_leases(self.now, state, self.clock.timestamp_ms());
        }
        for applied in self.applier.outcomes() {
            if let Outcome::Lease(outcome) = applied.outcome {
                self.deadlines.observe_lease(&context!(self), state, outcome);
            }
        }
        self.counters.commands += self.waiters.complete_entry(
            &mut context!(self),
            AppliedEntry { entry, payload, results: results.as_ref() },
            self.applier.drain_outcomes(),
            &mut self.deadlines,
            &self.stage_times,
        );
        Ok(true)
    }

    /// Replaces the state with the received snapshot, whose checkpoint is now durable and verified.
    pub(super) fn install_snapshot(&mut self, at: LogId) -> Result<(), ReplicaError> {
        let Some(Installed { id, last, state: new_state }) =
            self.snapshots.take_installed(&mut self.engine, at)
        else {
            return Ok(());
        };
        let state = Arc::clone(&self.state);
        let mut state = state.write();
        if last.index > self.applier.index() {
            self.checkpointer.cancel(&mut self.engine);
            self.run_writer.abandon(&mut self.engine);
            self.checkpointer.defer_drop_state(state.replace(new_state));
            self.applier.skip_to(last);
            self.publish_permissions(&state);
            self.published.publish_alarm(&state);
            self.clock.observe(state.time_ms());
            self.engine.forget_locations_upto(last.index.0);
            self.values.applied(last.index.0);
            // Discard the outcomes that were retained for forwarded commands. They now have a gap,
            // because this node never applies the entries that the snapshot covers. A client with a
            // session can retry to learn its outcome.
            self.forwarder.forget_outcomes();
            let skipped = self.waiters.skipped(last.index);
            // Fail the requests in the entries that the snapshot covers, and all queued lock
            // acquires, so that their clients retry. One of those entries may have granted a lock.
            for reply_to in skipped.into_iter().chain(self.waiters.lost_queued()) {
                self.out.answer(reply_to, Answer::Error(leadership_lost()));
            }
            tracing::info!(index = %last.index, "snapshot installed");
        }
        drop(state);
        self.values.kept_from(self.applier.index().0);
        self.snapshots.finish_install(&mut context!(self), id);
        self.publish_members()
    }

    /// Publishes the applied membership, and shuts this node down if it was removed.
    pub(super) fn publish_members(&mut self) -> Result<(), ReplicaError> {
        let is_removed =
            members::publish(&mut context!(self), self.applier.index(), self.recovery.admitted())?;
        self.checkpointer.set_members(self.raft.id(), self.raft.membership());
        if is_removed {
            self.begin_shutdown();
        }
        Ok(())
    }

    fn publish_permissions(&mut self, state: &State) {
        let is_replayed = self.applier.index() <= self.applier.replay_upto();
        self.published.publish_permissions(state, is_replayed);
    }
}
