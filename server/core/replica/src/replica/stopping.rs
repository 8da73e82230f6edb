//! The steps of a shutdown, which the operator requests or a corrupt state forces.

use engine::disk::Disk;
use protocol::Certainty;
use raft::LogIndex;

use super::Replica;
use crate::answers::shutting_down;
use crate::error::Finding;
use crate::forwarder::Forwarder;
use crate::input::{Answer, Notice, Outbox};
use crate::shutdown::{Stop, StopRequest};
use crate::space::request_entry;
use crate::timing::DRAIN;

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Handles a state that has failed verification. Stops all use of the state, transfers
    /// leadership, and begins to shut the replica down.
    pub(super) fn quarantine(&mut self, finding: Finding) {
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
        if self.checkpointer.must_save_window() {
            request_entry(&mut context!(self));
        }
        self.begin_requested_shutdown();
        if matches!(self.stop_request, StopRequest::Checkpoint { .. }) {
            tracing::info!("writing a checkpoint before shutdown to speed up the next start");
            // Transfer leadership first: the checkpoint before shutdown is not rate-limited, and on
            // a leader it would delay every client.
            self.transfer_leadership();
        }
    }

    /// Begins a requested shutdown, unless it should wait for a checkpoint or for clients.
    pub(super) fn begin_requested_shutdown(&mut self) {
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
        self.needs_maintenance = true;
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
    pub(super) fn finish_drain(&mut self) {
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
