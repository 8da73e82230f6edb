//! The background work: the Raft tick, transfers to peers, and storage upkeep.
//!
//! A turn runs the maintenance only if a deadline of [`Replica::maintenance_due`] has passed, or
//! after an input or event that is not on the path of a request. Otherwise a step notices new work
//! at the next tick.
//!
//! Every step is short, and does nothing if it has no work. The maintenance runs before its turn
//! proposes and applies, so the same turn sends its commands and applies the entries that waited.

use bytes::BytesMut;
use engine::SpaceLevel;
use engine::disk::Disk;
use raft::Micros;
use state::{Origin, State, encode_command};

use super::Replica;
use crate::checkpointer::{Conditions, Streamed};
use crate::cleanable::{collect_garbage, prefault_cache};
use crate::compactor::MemoryShortage;
use crate::error::{Finding, ReplicaError};
use crate::input::Outbox;
use crate::logs::HoldConditions;
use crate::members;
use crate::space::is_short_of_space;
use crate::timing::COMPACTION;

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Returns the earliest deadline of all steps.
    pub(super) fn maintenance_due(&self) -> Micros {
        let is_busy = self.needs_maintenance
            || self.jobs.is_busy()
            || self.applier.is_busy()
            || self.key_expiry.is_busy(self.applier.index(), self.now)
            || self.checkpointer.is_busy(&self.engine, self.now)
            || self.engine.is_cleaning_busy()
            || self.snapshots.is_busy(&self.engine);
        if is_busy {
            return self.now;
        }
        let deadlines = [
            self.key_expiry.next_due(),
            self.snapshots.next_due(),
            self.replays.next_due(),
            self.compactor.next_due(),
        ];
        deadlines.iter().fold(self.clock.next_tick(), |due, it| it.map_or(due, |it| it.min(due)))
    }

    /// Runs the tick if it is due, and one step of all other background work.
    pub(super) fn maintain(&mut self) -> Result<(), ReplicaError> {
        self.snapshots.advance(&mut context!(self));
        if self.clock.take_tick() && self.takes_part() {
            self.tick();
        }
        self.levels.check(&mut context!(self), self.clock.timestamp_ms())?;
        self.levels.publish(&context!(self), self.applier.is_replaying(), self.published.signals());
        if self.levels.allows_commands(&self.state) {
            self.expire_keys();
        }
        let (cx, commits) = (&mut context!(self), self.availability.commits());
        self.snapshots.advance_streams(cx, &mut self.values, &self.run_writer, commits);
        self.replays.advance(cx, &mut self.values, commits);
        self.maintain_storage();
        Ok(())
    }

    /// Runs the periodic work of all components.
    fn tick(&mut self) {
        self.clock.tick(&mut context!(self));
        let (applied, timestamp_ms) = (self.applier.index(), self.clock.timestamp_ms());
        self.check_space();
        self.repair.check_unreadable(&mut context!(self), &mut self.checkpointer);
        let is_replaying = self.applier.is_replaying();
        self.run_writer.tick(&mut context!(self), is_replaying);
        self.snapshots.tick(&mut context!(self), applied, is_replaying, &mut self.checkpointer);
        self.tick_repairs();
        self.disk_monitor.check_progress(&mut context!(self));
        self.disk_monitor.hand_over_if_full(&mut context!(self));
        self.raft.tick(self.now);
        self.timing = self.availability.timing(&self.raft);
        self.published.set_timing(self.timing);
        self.timing_log.tick(&self.raft, self.now);
        self.retry_member_requests();
        self.promoter.tick(&mut context!(self));
        let can_lead = self.can_lead();
        self.placement.tick(&mut context!(self), can_lead);
        let conditions = self.conditions();
        self.health.tick(&mut context!(self), conditions);
        self.automatic.tick(&context!(self));
        members::disconnect_removed(&mut context!(self), applied);
        self.compactor.tick(&mut context!(self), timestamp_ms);
        let incoming_bytes = self.snapshots.incoming_bytes();
        self.memory.tick(&mut context!(self), self.applier.is_replaying(), incoming_bytes);
        self.tick_availability();
        self.forwarder.tick(&mut context!(self), applied, &mut self.waiters);
        self.expire_queued_commands();
        if let Some(finding) = self.self_check.tick(&mut context!(self), applied) {
            self.quarantine(finding);
        }
        if self.levels.allows_commands(&self.state) {
            self.propose_upkeep(timestamp_ms);
        }
    }

    /// Proposes the commands that the cluster needs from time to time.
    fn propose_upkeep(&mut self, timestamp_ms: u64) {
        if let Some(announcement) = self.compactor.announce(&mut context!(self)) {
            self.push_own(&announcement);
        }
        let compaction = self.compactor.due_compaction(&context!(self), timestamp_ms, &self.memory);
        if let Some(compaction) = self.snapshots.due_compaction(&context!(self)).or(compaction) {
            self.push_own(&compaction);
        }
        for expiry in self.deadlines.take_due(&context!(self)) {
            self.push_own(&expiry);
        }
        self.maintain_logs();
    }

    /// Proposes the commands for logs that are due.
    fn maintain_logs(&mut self) {
        let (applied, timestamp_ms) = (self.applier.index(), self.clock.timestamp_ms());
        let conditions = HoldConditions {
            scan: self.compactor.pinned_revision(self.now),
            is_short: self.memory.is_any_member_full()
                || is_short_of_space(&self.raft, &self.engine),
        };
        let (cx, values) = (&mut context!(self), &mut self.values);
        let commands = self.logs.take_due(cx, values, (applied, timestamp_ms), conditions);
        self.published.set_log_hold(self.logs.last_hold());
        if commands.is_empty() {
            return;
        }
        for command in &commands {
            self.quotas.observe_own(command);
            let mut encoded = BytesMut::new();
            encode_command(Origin::NONE, command, &mut encoded);
            self.add_command(&encoded, None, None);
        }
        self.propose_entry();
        self.logs.record_proposed(&context!(self));
    }

    /// Adds the next round of key expiry to the entry being built, if a round is due.
    fn expire_keys(&mut self) {
        let (applied, budget) = (self.applier.index(), self.applier.budget());
        let round =
            self.key_expiry.take_due(&context!(self), applied, budget, self.clock.timestamp_ms());
        for command in round.into_iter().flatten() {
            self.push_own(&command);
        }
    }

    fn tick_repairs(&mut self) {
        if !self.applier.is_replaying() {
            self.repair.scan(&mut context!(self), &mut self.values);
        }
        for read in self.repair.retry_fetches(&mut context!(self)) {
            self.deliver(read);
        }
        self.applier.transfer_if_blocked(&mut context!(self), self.repair.blocked_since());
        self.repair.request_entries(&mut context!(self));
        members::check_corrupt_entries(&mut context!(self));
    }

    /// Checks the free disk space on this node and on its followers. If space is short, requests a
    /// checkpoint or proposes an empty entry.
    pub(super) fn check_space(&mut self) {
        let applied = self.applier.index();
        if self.disk_monitor.check_space(&mut context!(self), applied, &mut self.checkpointer) {
            self.proposer.propose_empty_if_idle(&mut context!(self));
        }
    }

    /// Runs one step each of reclaiming deleted keys and compacted history, checkpointing, writing
    /// runs, packing and garbage collection.
    fn maintain_storage(&mut self) {
        let is_urgent = || {
            self.checkpointer.is_pressing(&self.engine)
                || self.memory.is_purge_urgent()
                || self.engine.is_short_of_slots()
                || self.engine.space_level() != SpaceLevel::Plenty
        };
        let shortage = |state: &State| {
            self.memory.is_short_for_purge(state).then(|| MemoryShortage {
                pause_us_max: self.raft.leader().map(|_| self.timing.limit_us(COMPACTION)),
            })
        };
        let budget = self.applier.budget();
        self.compactor.reclaim(&self.state, budget, &self.clock, is_urgent, shortage);
        let conditions = self.checkpoint_conditions();
        let streamed = self.checkpointer.step(&mut context!(self), conditions, &mut self.counters);
        if streamed == Streamed::Corrupt {
            self.quarantine(Finding::Rotten);
        }
        self.memory.limit_copies(&self.state, &mut self.checkpointer);
        self.run_writer.advance(&mut context!(self), &mut self.values);
        if !self.applier.is_replaying() {
            self.packer.advance(&mut context!(self), &mut self.values);
            collect_garbage(&mut context!(self));
            prefault_cache(&mut context!(self));
        }
    }

    pub(super) fn checkpoint_conditions(&self) -> Conditions {
        Conditions {
            applied: self.applier.applied(),
            is_replaying: self.applier.is_replaying(),
            is_blocked: self.snapshots.is_receiving() || self.self_check.is_quarantined(),
        }
    }
}
