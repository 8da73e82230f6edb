//! Clean shutdown: first wait for pending proposals, then make queued writes durable.
//!
//! If the next start would replay a long log, a checkpoint is written first. A leader transfers
//! leadership before that checkpoint, and the node keeps serving during it, because an unresponsive
//! node is worse for clients than an absent one.

use engine::disk::Disk;
use protocol::Certainty;
use raft::{LogIndex, Micros};
use state::mutant::{self, Mutant};

use crate::answers::shutting_down;
use crate::{Answer, Outbox, Replica};

/// How long shutdown may wait for a checkpoint. Container runtimes kill a process after 10 seconds.
const CHECKPOINT_US: u64 = 5_000_000;

/// How long shutdown waits for pending proposals.
const DRAIN_US: u64 = 500_000;

/// The phase of a clean shutdown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stop {
    /// No shutdown was requested, or it is waiting for a checkpoint.
    No,
    /// New requests are rejected. Pending proposals may complete before `until`.
    Draining { until: Micros },
    /// All clients have been answered and peers are ignored. Queued writes are becoming durable.
    Settling,
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Handles the operator's request to shut down.
    pub(crate) fn ask_stop(&mut self) {
        if self.stops_by.is_some() || self.stop != Stop::No {
            return;
        }
        self.stops_by = Some(Micros(self.now.0 + CHECKPOINT_US));
        self.checkpointer.request_last();
        self.maybe_stop();
        if self.stop == Stop::No {
            tracing::info!("writing a checkpoint before shutdown to speed up the next start");
            // The last checkpoint is not rate-limited, and would delay every client of a leader.
            self.step_aside();
        }
    }

    /// Begins a requested shutdown, unless it should wait for a checkpoint.
    pub(crate) fn maybe_stop(&mut self) {
        let Some(by) = self.stops_by.filter(|_| self.stop == Stop::No) else { return };
        if self.has_checkpoint_to_finish() {
            if self.now < by {
                return;
            }
            tracing::warn!(
                "shutting down without a checkpoint because it is taking too long; no data is \
                 lost, and the next start replays the log"
            );
        }
        self.handle_stop();
    }

    pub(crate) fn handle_stop(&mut self) {
        if self.stop != Stop::No {
            return;
        }
        self.stop = Stop::Draining { until: Micros(self.now.0 + DRAIN_US) };
        self.checkpointer.cancel_last();
        self.step_aside();
        self.refuse_watches();
        for reader in self.reads.drain() {
            self.answer_reader(reader, Answer::Error(shutting_down(Certainty::NotDone)));
        }
    }

    /// Transfers leadership, so that the cluster need not wait for an election timeout.
    fn step_aside(&mut self) {
        // Propose the open entry first, because a leader rejects proposals during a transfer.
        self.propose_entry();
        self.raft.transfer(None).ok();
    }

    /// Ends the drain phase once no proposal is pending or the timeout has passed. A healthy
    /// cluster decides proposals within milliseconds; any that remain fail with an unknown outcome.
    pub(crate) fn maybe_settle(&mut self) {
        let Stop::Draining { until } = self.stop else { return };
        let is_handing_over = self.raft.transfer_target().is_some();
        // A quarantined state applies nothing, so its proposals cannot complete.
        let has_pending = self.waiters.has_pending() && !self.is_quarantined();
        let has_pending = has_pending || self.forwarder.has_pending();
        if (has_pending || is_handing_over) && self.now < until {
            return;
        }
        self.stop = Stop::Settling;
        // Peer responses are ignored from now on.
        for read in self.fetches.give_up() {
            self.deliver(read);
        }
        let is_mutant = mutant::is(Mutant::StopToldNotDone);
        let certainty = if is_mutant { Certainty::NotDone } else { Certainty::Unknown };
        // Queued acquires need a reply too, because an unanswered request would count as not
        // executed.
        let queued = self.waiters.lost_queued();
        let asked = self.forwarder.drain();
        for reply_to in self.waiters.lost(LogIndex(0)).into_iter().chain(queued).chain(asked) {
            self.out.answer(reply_to, Answer::Error(shutting_down(certainty)));
        }
    }
}
