//! The order of work within a turn (one event-loop iteration), a Raft tick and a shutdown.

use bytes::BytesMut;
use engine::SpaceLevel;
use engine::disk::Disk;
use protocol::Certainty;
use raft::{LogIndex, Micros, RoleKind};
use state::{Command, Origin, State, encode_command};

use super::Replica;
use crate::answers::shutting_down;
use crate::checkpointer::{Conditions, Streamed};
use crate::cleanable::{collect_garbage, prefault_cache};
use crate::compactor::MemoryShortage;
use crate::error::{Finding, ReplicaError};
use crate::forwarder::Forwarder;
use crate::input::{Answer, Input, Notice, Outbox};
use crate::members;
use crate::shutdown::{Stop, StopRequest};
use crate::timing::{COMPACTION, DRAIN};

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Runs one iteration of the event loop at monotonic time `now`, draining `inputs`. `wall_ms`
    /// is the machine's wall clock.
    pub fn turn(
        &mut self,
        now: Micros,
        wall_ms: u64,
        inputs: &mut Vec<Input>,
    ) -> Result<(), ReplicaError> {
        self.process(now, wall_ms, inputs)?;
        self.submit(now)
    }

    /// Runs the first half of [`Replica::turn`], which ends by flushing the outbox. The caller may
    /// then send the output, and must call [`Replica::submit`] next.
    pub fn process(
        &mut self,
        now: Micros,
        wall_ms: u64,
        inputs: &mut Vec<Input>,
    ) -> Result<(), ReplicaError> {
        self.begin_turn(now, wall_ms);
        self.handle_engine_events()?;
        for input in inputs.drain(..) {
            self.handle_input(input);
        }
        self.begin_requested_shutdown();
        self.dequeue_commands();
        if self.clock.take_tick() && self.takes_part() {
            self.tick();
        }
        self.levels.check(&mut context!(self), self.clock.timestamp_ms())?;
        self.levels.publish(&context!(self), self.applier.is_replaying(), self.published.signals());
        self.expire_keys();
        self.propose_entry();
        self.reads.request(|token| self.raft.read(token));
        if self.stop == Stop::No {
            self.availability.probe(&mut self.raft, now);
        }
        self.publish_floors();
        self.published.update_sole_voter(&self.raft, self.applier.applied());
        self.handle_ready()?;
        self.quotas.step(&context!(self), self.applier.budget().keys_max());
        self.capacity.step(&context!(self), &self.memory);
        if self.recovery.is_discarding() && self.stop == Stop::No {
            self.begin_shutdown();
        }
        let commits = self.availability.commits();
        self.snapshots.advance_streams(
            &mut context!(self),
            &mut self.values,
            &self.run_writer,
            commits,
        );
        self.replays.advance(&mut context!(self), &mut self.values, commits);
        self.publish_availability();
        self.update_scheduler();
        self.notifier.report(self.applier.index(), self.raft.term(), &mut self.out);
        self.maintain_storage();
        self.finish_drain();
        self.out.flush();
        Ok(())
    }

    /// Runs the second half of [`Replica::turn`], which submits I/O to the disk.
    pub fn submit(&mut self, now: Micros) -> Result<(), ReplicaError> {
        self.engine.turn(now.0, &mut self.events)?;
        // Replay the log only after `Engine::turn` has submitted its I/O. The disk then reads the
        // next entries while the current ones are being applied.
        self.replay()?;
        self.jobs.run_next();
        Ok(())
    }

    /// Prepares the event loop to sleep; call it when no input is ready. Returns the latest time
    /// at which the next iteration must run, or `None` if it is due now. New input or a disk
    /// completion should end the sleep earlier.
    pub fn rest(&mut self, now: Micros) -> Option<Micros> {
        self.engine.poll();
        self.clock.set_idle();
        Some(self.next_due()).filter(|due| *due > now)
    }

    /// When the next event-loop turn is due even if nothing arrives.
    pub fn next_due(&self) -> Micros {
        if self.has_work() {
            return self.now;
        }
        let timers = [
            self.engine.next_due_us().map(Micros),
            self.scheduler.next_due(),
            self.compactor.next_due(),
            self.snapshots.next_due(),
            self.replays.next_due(),
            self.key_expiry.next_due(),
        ];
        timers.into_iter().flatten().fold(self.clock.next_tick(), Micros::min)
    }

    /// Whether this node is the leader, and waits for an entry to commit.
    pub fn is_committing(&self) -> bool {
        self.raft.role() == RoleKind::Leader && self.raft.commit_index() < self.raft.last_index()
    }

    /// Whether this node waits for a read index.
    pub fn is_confirming_reads(&self) -> bool {
        self.reads.has_unconfirmed()
    }

    fn has_work(&self) -> bool {
        !self.events.is_empty()
            || self.jobs.is_busy()
            || self.scheduler.has_work()
            || self.applier.is_busy()
            || self.quotas.is_busy()
            || self.key_expiry.is_busy(self.applier.index(), self.now)
            || self.checkpointer.is_busy(&self.engine, self.now)
            || self.engine.is_cleaning_busy()
            || self.snapshots.is_busy(&self.engine)
    }

    fn begin_turn(&mut self, now: Micros, wall_ms: u64) {
        self.now = now;
        self.clock.begin_turn(now, wall_ms);
        if self.applier.budget().is_spent() {
            self.waiting_readers.let_pass();
        }
        self.applier.begin_turn(&self.tuning);
        // Update the Raft core's time for lease reads. All inputs arrived before `now`, so a lease
        // that is valid at `now` covers every read among them.
        self.raft.set_now(now);
    }

    /// Runs the periodic work of all components.
    fn tick(&mut self) {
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
        self.promoter.tick(&mut context!(self));
        let can_lead = self.can_lead();
        self.placement.tick(&mut context!(self), can_lead);
        let conditions = self.conditions();
        self.health.tick(&mut context!(self), conditions);
        self.automatic.tick(&context!(self));
        members::disconnect_removed(&mut context!(self), applied);
        if let Some(announcement) = self.compactor.tick(&mut context!(self), timestamp_ms) {
            self.push_own(&announcement);
        }
        let incoming_bytes = self.snapshots.incoming_bytes();
        self.memory.tick(&mut context!(self), self.applier.is_replaying(), incoming_bytes);
        let compaction = self.compactor.due_compaction(&context!(self), timestamp_ms, &self.memory);
        if let Some(compaction) = self.snapshots.due_compaction(&context!(self)).or(compaction) {
            self.push_own(&compaction);
        }
        self.tick_availability();
        self.forwarder.tick(&mut context!(self), applied, &mut self.waiters);
        self.expire_queued_commands();
        if let Some(finding) = self.self_check.tick(&mut context!(self), applied) {
            self.quarantine(finding);
        }
        for expiry in self.deadlines.take_due(&context!(self)) {
            self.push_own(&expiry);
        }
        self.maintain_logs();
    }

    /// Proposes the trims and merges of logs that are due.
    fn maintain_logs(&mut self) {
        let (applied, timestamp_ms) = (self.applier.index(), self.clock.timestamp_ms());
        let commands =
            self.logs.take_due(&mut context!(self), &mut self.values, applied, timestamp_ms);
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

    /// Adds a command that the leader itself issues to the entry being built.
    pub(super) fn push_own(&mut self, command: &Command) {
        self.quotas.observe_own(command);
        self.proposer.push_own(&self.clock, command);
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

    /// Proposes the commands that have been accepted so far as one entry. Does nothing if there are
    /// none.
    pub(super) fn propose_entry(&mut self) {
        let placed = self.proposer.flush(
            &mut context!(self),
            self.applier.budget(),
            &mut self.waiters,
            &mut self.stage_times,
        );
        if let Some(placed) = placed {
            self.scheduler.place(placed);
        }
    }

    /// Runs one step each of reclaiming deleted keys and compacted history, checkpointing,
    /// writing runs and garbage collection. Called once per event-loop turn.
    fn maintain_storage(&mut self) {
        let is_urgent = || {
            self.checkpointer.is_pressing(&self.engine)
                || self.memory.is_full()
                || self.memory.is_history_too_large()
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
        let may_apply = self.memory.limit_copies(&self.state, &mut self.checkpointer);
        if self.run_writer.advance(&mut context!(self)) || may_apply {
            self.applier.end_turn();
        }
        if !self.applier.is_replaying() {
            collect_garbage(&mut context!(self));
            prefault_cache(&mut context!(self));
        }
    }

    fn checkpoint_conditions(&self) -> Conditions {
        Conditions {
            applied: self.applier.applied(),
            is_replaying: self.applier.is_replaying(),
            is_blocked: self.snapshots.is_receiving() || self.self_check.is_quarantined(),
        }
    }

    /// Handles a state that has failed verification. Stops all use of the state, transfers
    /// leadership, and begins to shut the replica down.
    fn quarantine(&mut self, finding: Finding) {
        if !self.self_check.quarantine(&mut context!(self), finding, self.applier.index()) {
            return;
        }
        self.state.write().quarantine();
        self.checkpointer.cancel(&mut self.engine);
        // Discard the outcomes that were retained for forwarded commands, because they were
        // computed from the corrupt state.
        self.forwarder.forget_outcomes();
        self.begin_shutdown();
    }

    /// Handles the operator's request to shut down.
    pub(super) fn request_shutdown(&mut self) {
        if self.stop != Stop::No || !self.stop_request.set(self.now) {
            return;
        }
        self.checkpointer.request_last();
        self.begin_requested_shutdown();
        if matches!(self.stop_request, StopRequest::Checkpoint { .. }) {
            tracing::info!("writing a checkpoint before shutdown to speed up the next start");
            // Transfer leadership first: the checkpoint before shutdown is not rate-limited, and on
            // a leader it would delay every client.
            self.transfer_leadership();
        }
    }

    /// Begins a requested shutdown, unless it should wait for a checkpoint or for clients.
    fn begin_requested_shutdown(&mut self) {
        if self.stop != Stop::No {
            return;
        }
        if let StopRequest::Checkpoint { until } = self.stop_request {
            let conditions = self.checkpoint_conditions();
            if self.checkpointer.delays_shutdown(&context!(self), conditions) {
                if self.now < until {
                    return;
                }
                tracing::warn!(
                    "shutting down without a checkpoint because it is taking too long; no data is \
                     lost, and the next start replays the log"
                );
            }
            self.stop_request.await_clients(self.now);
            self.out.notify(Notice::DrainClients);
        }
        if let StopRequest::Clients { until } = self.stop_request
            && (self.out.are_clients_drained() || self.now >= until)
        {
            self.begin_shutdown();
        }
    }

    /// Begins the shutdown: rejects new requests, transfers leadership, and gives pending proposals
    /// a short time to complete.
    pub(super) fn begin_shutdown(&mut self) {
        if !self.stop.begin(self.now, self.timing.limit_us(DRAIN)) {
            return;
        }
        self.checkpointer.cancel_last();
        self.transfer_leadership();
        self.publish_availability();
        self.reads.reject_all(&mut context!(self));
    }

    /// Transfers leadership, so that the cluster need not wait for an election timeout.
    fn transfer_leadership(&mut self) {
        // Propose the commands admitted so far first, because a leader rejects proposals during a
        // transfer.
        self.propose_entry();
        let preferred = self.placement.successor(&self.raft, self.now);
        self.raft.transfer(preferred).or_else(|_| self.raft.transfer(None)).ok();
    }

    /// Moves a shutdown to its last phase once all pending proposals, forwarded requests and any
    /// leadership transfer have completed, or the wait has timed out. Any remaining requests fail
    /// with an unknown outcome. A healthy cluster completes proposals within milliseconds.
    fn finish_drain(&mut self) {
        let is_busy = || {
            // Do not wait for proposals if the state has failed verification. No more entries are
            // applied, so the proposals cannot complete.
            let has_proposals = self.waiters.has_pending() && !self.self_check.is_quarantined();
            let has_requests = has_proposals || self.forwarder.has_pending();
            // A node that discards its data must not vote or acknowledge for another turn.
            (has_requests || self.raft.transfer_target().is_some())
                && !self.recovery.is_discarding()
        };
        if !self.stop.finish_drain(self.now, is_busy) {
            return;
        }
        self.engine.prepare_close();
        Forwarder::announce_stop(&mut context!(self));
        // Peer responses are ignored from now on, so fail the reads that wait for a value from a
        // peer.
        for read in self.repair.abandon_fetches() {
            self.deliver(read);
        }
        // Collect the queued lock acquires, so that they fail with an unknown outcome too. An
        // unanswered request would count as not executed.
        let queued = self.waiters.lost_queued();
        let forwarded = self.forwarder.drain();
        for reply_to in self.waiters.lost(LogIndex(0)).into_iter().chain(queued).chain(forwarded) {
            self.out.answer(reply_to, Answer::Error(shutting_down(Certainty::Unknown)));
        }
    }
}
