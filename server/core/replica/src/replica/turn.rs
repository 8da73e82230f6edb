//! The path of a request through one turn (one iteration of the event loop).
//!
//! Every turn pays for what this module calls. Background work belongs in
//! [`maintenance`](super::maintenance).

use engine::disk::Disk;
use raft::{Micros, RoleKind};
use state::Command;

use super::Replica;
use crate::error::ReplicaError;
use crate::input::{Input, Outbox};
use crate::shutdown::Stop;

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
        self.needs_maintenance |= self.maintenance_due() <= now;
        self.begin_turn(now, wall_ms);
        self.handle_engine_events()?;
        for input in inputs.drain(..) {
            self.needs_maintenance |= !input.is_on_request_path();
            self.handle_input(input);
        }
        self.begin_requested_shutdown();
        self.dequeue_commands();
        self.has_maintained = std::mem::take(&mut self.needs_maintenance);
        if self.has_maintained {
            self.maintain()?;
        }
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
        self.publish_availability();
        self.update_scheduler();
        self.notifier.report(self.applier.index(), self.raft.term(), &mut self.out);
        self.finish_drain();
        self.out.flush();
        Ok(())
    }

    /// Runs the second half of [`Replica::turn`], which submits I/O to the disk.
    pub fn submit(&mut self, now: Micros) -> Result<(), ReplicaError> {
        if self.has_maintained || self.stop != Stop::No {
            self.engine.turn(now.0, &mut self.events)?;
        } else {
            self.engine.turn_foreground(now.0, &mut self.events)?;
        }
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
        if !self.events.is_empty() || self.scheduler.has_work() || self.quotas.is_busy() {
            return self.now;
        }
        let timers = [self.engine.next_due_us().map(Micros), self.scheduler.next_due()];
        timers.into_iter().flatten().fold(self.maintenance_due(), Micros::min)
    }

    /// Whether this node is the leader, and waits for an entry to commit.
    pub fn is_committing(&self) -> bool {
        self.raft.role() == RoleKind::Leader && self.raft.commit_index() < self.raft.last_index()
    }

    /// Whether this node waits for a read index.
    pub fn is_confirming_reads(&self) -> bool {
        self.reads.has_unconfirmed()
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

    /// Adds a command that the leader itself issues to the entry being built.
    pub(super) fn push_own(&mut self, command: &Command) {
        assert!(self.levels.allows_commands(&self.state), "the raise precedes every command");
        self.quotas.observe_own(command);
        self.proposer.push_own(&self.clock, command);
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
}
