//! Publishes the node's availability, and fails the requests that an unavailable node would keep
//! waiting.

use engine::disk::Disk;
use protocol::Certainty;
use raft::{LogIndex, ReadReady, RoleKind};
use support::availability::Availability;

use super::Replica;
use crate::answers::{leadership_lost, not_leader};
use crate::availability::Conditions;
use crate::input::{Answer, AvailabilityReport, Notice, Outbox};
use crate::shutdown::Stop;

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Passes a read index to every component that waits for one.
    pub(super) fn handle_read_index(&mut self, read: ReadReady) {
        if let Ok(index) = read.outcome {
            self.freshness.confirm(index);
        }
        self.availability.observe_read(&read, self.now);
        if let Some(staleness) = &mut self.staleness {
            staleness.observe_read(&read);
        }
        self.reads.indexed(read, self.now);
    }

    /// Publishes from which index on connections may rely on the state. Must run before a new
    /// leader's entries are applied, and before a read is confirmed to its connection.
    pub(super) fn publish_floors(&mut self) {
        let is_leaderless = self.availability.current() == Availability::Leaderless;
        let floors = self.freshness.floors(&self.raft, self.applier.replay_upto(), is_leaderless);
        self.published.set_floors(floors);
    }

    /// Recomputes the availability, and notifies the service layer of a change.
    pub(super) fn publish_availability(&mut self) {
        let applied = self.applier.index();
        if let Some(staleness) = &mut self.staleness {
            staleness.publish(applied);
        }
        let conditions = Conditions {
            applied,
            has_caught_up: self.freshness.has_caught_up(applied),
            is_restoring: self.published.is_restoring(),
            is_stopping: self.stop != Stop::No,
        };
        if let Some(availability) = self.availability.update(&self.raft, self.now, conditions) {
            let is_leaderless = availability == Availability::Leaderless;
            self.out.notify(Notice::Availability(AvailabilityReport {
                availability,
                is_partitioned: is_leaderless && self.availability.is_partitioned(),
                no_leader: is_leaderless.then(|| not_leader(&self.raft, &self.peers)),
            }));
        }
        if self.availability.current() == Availability::Leaderless {
            self.freshness.read_tail(&mut self.engine, &self.applier);
        }
    }

    /// Runs the periodic work that depends on the availability.
    pub(super) fn tick_availability(&mut self) {
        if self.stop != Stop::No {
            return;
        }
        if let Some(staleness) = &mut self.staleness {
            staleness.tick(&mut self.raft, self.now);
        }
        if self.availability.needs_witness(&self.raft, self.now) {
            self.raft.propose_noop().ok();
        }
        let availability = self.availability.current();
        // A leader keeps its waiters, because it also times the acquires of other nodes' clients.
        if !availability.sends_clients_away() || self.raft.role() == RoleKind::Leader {
            return;
        }
        // The cluster might grant a queued acquire, and this node would learn of that too late.
        let mut lost = self.waiters.lost_queued();
        if self.availability.is_stuck(self.now) {
            lost.extend(self.waiters.lost(LogIndex(0)));
            self.reads.reject_confirmed(&mut context!(self), &availability.error());
        }
        for reply_to in lost {
            let error = if availability == Availability::Behind {
                protocol::Error { certainty: Certainty::Unknown, ..availability.error() }
            } else {
                leadership_lost()
            };
            self.out.answer(reply_to, Answer::Error(error));
        }
    }

    /// Whether this node could serve all requests if it became the leader now.
    pub(super) fn can_lead(&self) -> bool {
        self.availability.current() == Availability::Serving
            && !self.applier.is_replaying()
            && !self.memory.is_full()
            && self.state.read().missing_history().is_none()
            && !self.stop_request.is_set()
            && !self.self_check.is_quarantined()
    }

    /// Whether a follower that is behind rejects a request at once. It does so if the request `waits`
    /// for later entries, or if no entries are being applied.
    pub(super) fn is_too_far_behind(&self, waits: bool) -> bool {
        self.availability.current() == Availability::Behind
            && self.raft.role() != RoleKind::Leader
            && (waits || self.availability.is_stuck(self.now))
    }
}
