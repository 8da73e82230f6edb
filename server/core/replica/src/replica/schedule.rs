//! Passes commands through the [scheduler](crate::scheduler) on their way to the proposer or the
//! forwarder.

use engine::SpaceLevel;
use engine::disk::Disk;
use parking_lot::RwLock;
use protocol::ErrorCode;
use raft::RoleKind;
use state::{CommandWork, State};

use super::Replica;
use crate::context::Requester;
use crate::input::{Outbox, Proposal};
use crate::peer_message::Forward;
use crate::scheduler::{Progress, Queued, Sender};
use crate::shutdown::Stop;
use crate::space::cluster_space_level;
use crate::timing::PEER_REQUEST;

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Returns whether commands of earlier turns were proposed or forwarded since the last call.
    pub fn take_has_dequeued(&mut self) -> bool {
        self.scheduler.take_has_dequeued()
    }

    /// Handles or queues a client's command. A command that this node must reject does not wait.
    pub(super) fn schedule_local(&mut self, proposal: Proposal) {
        let reply_to = proposal.reply_to;
        let has_route = self.is_leading() || self.should_forward(proposal.if_not_leader);
        if !has_route || self.passes(Sender::Client(reply_to.client), &proposal.command) {
            self.handle_proposal(proposal);
        } else if let Err(error) = self.scheduler.push_local(proposal) {
            context!(self).fail(reply_to, error);
        }
    }

    /// Handles or queues a request that a peer forwarded. Only commands wait.
    pub(super) fn schedule_forwarded(&mut self, requester: Requester, relay: Forward) {
        let (sender, command) = (Sender::Peer(requester.peer), relay.command());
        if command.is_empty() || !self.is_leading() || self.passes(sender, command) {
            self.handle_forward(requester, relay);
        } else {
            self.scheduler.push_forwarded(requester, relay);
        }
    }

    /// Handles the queued commands whose turn has come, or all of them if this node rejects them.
    pub(super) fn dequeue_commands(&mut self) {
        if self.scheduler.is_empty() {
            return;
        }
        self.hold_if_unready();
        let rejects_all = self.stop != Stop::No || self.is_too_far_behind(false);
        let mut run = Vec::new();
        while self.scheduler.has_work() || rejects_all && !self.scheduler.is_empty() {
            self.scheduler.pop_run(self.now, &mut run, |command| weigh(&self.state, command));
            for queued in run.drain(..) {
                match queued {
                    Queued::Local(proposal) => self.handle_proposal(proposal),
                    Queued::Forwarded(requester, relay) => self.handle_forward(requester, relay),
                }
            }
        }
    }

    /// Decides whether the next turn takes commands. Runs after this turn's entries are applied.
    pub(super) fn update_scheduler(&mut self) {
        let is_leader = self.is_leading();
        let progress = Progress {
            leadership: (self.raft.term(), self.raft.leader()),
            applied: self.applier.index(),
            unplaced_bytes: if is_leader { 0 } else { self.forwarder.unplaced_bytes() },
        };
        let unapplied_bytes = self.scheduler.observe(self.now, progress);
        let is_blocked = !is_leader && self.forwarder.is_full();
        self.scheduler.plan_turn(self.now, unapplied_bytes, is_blocked);
        self.hold_if_unready();
    }

    /// Fails the queued commands of a follower that has been unable to forward any for the timeout
    /// of a forwarded request. A leader needs no timeout, because it steps down if it cannot
    /// commit.
    pub(super) fn expire_queued_commands(&mut self) {
        let Some(since) = self.scheduler.waiting_since() else { return };
        if self.is_leading() || self.now < self.timing.deadline(since, PEER_REQUEST) {
            return;
        }
        let message = "the writes that this node has forwarded to the leader are not completing";
        let error = protocol::Error::not_done(ErrorCode::Unavailable, message);
        let mut run = Vec::new();
        while !self.scheduler.is_empty() {
            self.scheduler.pop_run(self.now, &mut run, |_| 0);
            for queued in run.drain(..) {
                let mut cx = context!(self);
                match queued {
                    Queued::Local(proposal) => cx.fail(proposal.reply_to, error.clone()),
                    Queued::Forwarded(requester, _) => cx.reject(requester, error.clone()),
                }
            }
        }
    }

    /// Returns whether an encoded command may go ahead at once, and charges it if so.
    #[inline]
    fn passes(&mut self, sender: Sender, command: &[u8]) -> bool {
        self.hold_if_unready();
        self.scheduler.passes(self.now, sender, command.len(), || weigh(&self.state, command))
    }

    /// Keeps commands queued until a new leader has applied the entries that it inherits, because
    /// those may define quotas or append records, and any raise to the minimum feature level. A
    /// cluster without space may never commit, and rejects writes instead.
    #[inline]
    fn hold_if_unready(&mut self) {
        if self.is_leading()
            && (self.applier.applied().term != self.raft.term()
                || !self.levels.allows_commands(&self.state))
            && cluster_space_level(&self.raft, &self.engine) != SpaceLevel::Full
        {
            self.scheduler.plan_turn(self.now, 0, true);
        }
    }

    fn is_leading(&self) -> bool {
        self.raft.role() == RoleKind::Leader
    }
}

/// Returns the weight of an encoded command in addition to its bytes. Most need no state lock.
#[inline]
fn weigh(state: &RwLock<State>, command: &[u8]) -> usize {
    CommandWork::of(command).map_or(0, |work| state.read().weigh(&work))
}
