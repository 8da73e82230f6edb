//! Executes the Raft core's output: its `Ready` and the events in it.

use engine::disk::Disk;
use raft::{Event, More, RoleKind};
use state::mutant::{self, Mutant};

use super::Replica;
use crate::answers::leadership_lost;
use crate::error::ReplicaError;
use crate::input::{Answer, Outbox};
use crate::log_store::append_of;
use crate::members;
use crate::peer_message::PeerMessage;

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Executes the Raft core's output until there is none left, then serves reads.
    pub(super) fn handle_ready(&mut self) -> Result<(), ReplicaError> {
        if !self.applier.is_replaying() {
            // First apply the committed entries that were waiting for a stored value or a disk
            // location. The Raft core returns no more committed entries until those are applied.
            self.apply_committed()?;
        }
        let mut ready = self.ready.take().unwrap_or_default();
        loop {
            self.recovery.persist(&mut context!(self))?;
            let more = self.raft.ready(&mut ready);
            self.needs_maintenance |= !ready.snapshots.is_empty() || !ready.events.is_empty();
            if let Some(write) = ready.write.take() {
                self.values.prefetch_batches(&mut context!(self), &write.batches);
                self.engine.append(append_of(write));
            }
            if self.recovery.is_discarding() {
                // The record of the discard covers no later promise.
                ready.messages.clear();
            }
            for envelope in ready.messages.drain(..) {
                let message = PeerMessage::Raft(envelope.message);
                self.out.send(envelope.to, envelope.link, envelope.lane, message);
            }
            if let Some(last) = self.applier.enqueue(&mut ready.committed) {
                self.stage_times.committed(last, self.now);
            }
            if !self.applier.is_replaying() {
                self.apply_committed()?;
            }
            for read in ready.reads.drain(..) {
                self.handle_read_index(read);
            }
            for load in ready.loads.drain(..) {
                let bytes_max = load.bytes_max as usize;
                self.engine.read_entries(load.id.0, load.first.0, load.last.0, bytes_max);
            }
            for order in ready.snapshots.drain(..) {
                self.snapshots.handle_order(&mut context!(self), order, &mut self.checkpointer);
            }
            for event in ready.events.drain(..) {
                self.handle_raft_event(&event);
            }
            if more == More::No {
                break;
            }
        }
        self.ready = Some(ready);
        let committed = self.raft.commit_index().min(self.raft.durable_index());
        self.engine.set_committed(committed.0, self.now.0);
        self.proposer.clear_pending_bytes();
        self.publish_floors();
        let (applied, now_ms) = (self.applier.index(), self.clock.timestamp_ms());
        self.reads.serve(&mut context!(self), applied, &mut self.deadlines, now_ms);
        Ok(())
    }

    fn handle_raft_event(&mut self, event: &Event) {
        match event {
            Event::RoleChanged { role, term, leader } => {
                tracing::info!(role = %role_name(*role), %term, leader = leader.map(|id| id.0), "role");
                self.counters.leads(*leader);
                if *role == RoleKind::Leader {
                    members::disconnect_replaced(&mut context!(self));
                } else {
                    self.end_leadership();
                }
                self.out.leader(self.peers.leader_hint(&self.raft));
            }
            Event::LeaderReady { .. } => self.begin_leadership(),
            Event::SteppedDown { term, cause } => {
                tracing::warn!(%term, cause = %cause_name(*cause), "leader is stepping down");
            }
            Event::ProposalsLost { first } => {
                let lost = self.waiters.lost(*first);
                for reply_to in lost.into_iter().filter(|_| !mutant::is(Mutant::LostNotTold)) {
                    self.out.answer(reply_to, Answer::Error(leadership_lost()));
                }
            }
            Event::Truncated { from } => {
                tracing::info!(%from, "log suffix replaced");
                self.applier.truncate(*from);
            }
            Event::MembershipChanged => members::disconnect_replaced(&mut context!(self)),
            Event::TransferFailed { target } => {
                tracing::warn!(to = %target, "leadership transfer failed");
            }
            Event::PeerForgot { peer, acknowledged, last } => {
                tracing::warn!(
                    %peer,
                    "peer has lost acknowledged entries: it acknowledged up to index \
                     {acknowledged}, but its log ends at {last}; it was rebuilt, an older copy of \
                     its data directory was restored, or two processes are running with its ID on \
                     copies of the directory; it does not count toward a quorum until it has \
                     caught up; if it does not catch up, stop every process with its ID and run \
                     `holdfast member rebuild`"
                );
            }
            Event::DoubtEnded { .. } => {
                tracing::info!("this node has caught up and can vote");
            }
        }
    }

    fn begin_leadership(&mut self) {
        if !mutant::is(Mutant::DeadlinesForgotten) {
            self.deadlines.begin(self.state.read().sessions());
        }
    }

    fn end_leadership(&mut self) {
        self.clock.end_leading();
        self.deadlines.clear();
        let queued = self.waiters.lost_queued();
        for reply_to in queued.into_iter().filter(|_| !mutant::is(Mutant::QueueNotTold)) {
            self.out.answer(reply_to, Answer::Error(leadership_lost()));
        }
    }
}

/// The name of a Raft role, for the `role` field of log messages.
fn role_name(role: RoleKind) -> &'static str {
    match role {
        RoleKind::Follower => "Follower",
        RoleKind::PreCandidate => "PreCandidate",
        RoleKind::Candidate => "Candidate",
        RoleKind::Leader => "Leader",
    }
}

/// The name of a leader's reason for stepping down, for the `cause` field of log messages.
fn cause_name(cause: raft::StepDownCause) -> &'static str {
    match cause {
        raft::StepDownCause::DiskStalled => "DiskStalled",
        raft::StepDownCause::QuorumSilent => "QuorumSilent",
        raft::StepDownCause::Removed => "Removed",
        raft::StepDownCause::Damaged => "Damaged",
    }
}
