//! Leadership transfer (thesis, section 3.10). The leader rejects new proposals until all entries
//! are committed and the target has them, then tells the target to campaign immediately. The
//! outcome of every accepted proposal is therefore known. If no other node takes over within an
//! election timeout, plus the time that the target needs for its writes, the leader resumes.
//!
//! A leader starts a transfer automatically if its disk stalls while other voters are healthier, if
//! its log has unreadable entries, or if it is no longer a voter.

use crate::core::Core;
use crate::leader::Leader;
use crate::leader::progress::Progress;
use crate::{Event, Link, Message, NodeId, TransferError};

/// A leadership transfer in progress.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Transfer {
    pub(crate) target: NodeId,
    /// The tick at which the transfer times out.
    deadline: u64,
    /// The link on which `TimeoutNow` was sent.
    requested_on: Option<Link>,
}

impl Leader {
    pub(crate) fn transfer(
        &mut self,
        core: &Core,
        target: Option<NodeId>,
    ) -> Result<NodeId, TransferError> {
        if let Some(Transfer { target, .. }) = self.transfer {
            return Err(TransferError::Pending { target });
        }
        let voters = core.log.membership().voters.ids.iter();
        let others: Vec<NodeId> = voters.copied().filter(|&id| id != core.config.id).collect();
        let target = match target {
            Some(target) if self.can_take_over(core, target) => target,
            Some(target) if others.contains(&target) => {
                return Err(TransferError::Unheard { target });
            }
            Some(target) => return Err(TransferError::NotEligible { target }),
            None if others.is_empty() => return Err(TransferError::Alone),
            None => self.furthest(core, None).ok_or(TransferError::Nobody)?,
        };
        let latency = self.peer(target).map_or(0, |peer| peer.ack_latency.at(core.ticks()));
        let deadline = core.ticks() + core.election_timeout() + core.allowance(latency);
        self.transfer = Some(Transfer { target, deadline, requested_on: None });
        Ok(target)
    }

    pub(crate) fn transfer_target(&self) -> Option<NodeId> {
        self.transfer.map(|transfer| transfer.target)
    }

    /// Whether a peer can become leader: it is a voter that is connected, responsive and not
    /// recovering from data loss.
    pub(super) fn can_take_over(&self, core: &Core, id: NodeId) -> bool {
        let is_heard =
            self.peer(id).is_some_and(|peer| !peer.is_recovering() && core.is_recent(peer.heard));
        let is_voter = core.log.membership().voters.ids.contains(&id);
        is_voter && is_heard && core.link_to(id).is_some()
    }

    /// Returns the eligible transfer target with the highest match index. On a tie, prefers
    /// `chosen`, the current target.
    fn furthest(&self, core: &Core, chosen: Option<NodeId>) -> Option<NodeId> {
        let able = self.progress.iter().filter(|progress| self.can_take_over(core, progress.id));
        let furthest =
            able.max_by_key(|progress| (progress.match_index, chosen == Some(progress.id)));
        furthest.map(|progress| progress.id)
    }

    /// See [`Raft::successor_with_credit`](crate::Raft::successor_with_credit).
    pub(crate) fn successor_with_credit(&self, core: &Core, bytes: u32) -> Option<NodeId> {
        let has_credit = |peer: &&Progress| {
            peer.is_confirmed
                && peer.report.credit_bytes > bytes
                && self.can_take_over(core, peer.id)
        };
        let able = self.progress.iter().filter(has_credit);
        let ids: Vec<NodeId> = able.clone().map(|peer| peer.id).collect();
        let furthest = able.max_by_key(|peer| peer.match_index);
        furthest.filter(|_| core.log.membership().elects(&ids)).map(|peer| peer.id)
    }

    /// Sends `TimeoutNow` to the target once it has the whole log. Sends it again on a new link,
    /// because the target may have restarted before it could campaign.
    pub(super) fn maybe_send_timeout_now(&mut self, core: &mut Core) {
        let Some(Transfer { target, requested_on, .. }) = self.transfer else { return };
        let link = core.link_to(target);
        if link.is_none() || link == requested_on {
            return;
        }
        let last = core.log.last_index();
        // The transfer waits until the whole log is committed, unless the leader has unreadable
        // entries. Such a leader may be unable to replicate them to a quorum, so it leaves the
        // commit to its successor.
        let is_committed = core.commit_index() == last || !core.log.faulty().is_empty();
        let holds_all = |progress: &Progress| progress.id == target && progress.match_index == last;
        if is_committed && self.progress.iter().any(holds_all) {
            self.transfer =
                self.transfer.map(|transfer| Transfer { requested_on: link, ..transfer });
            self.has_sent_timeout_now = true;
            core.send(target, Message::TimeoutNow { term: core.term() });
        }
    }

    /// Aborts a leadership transfer that has timed out, and starts one if this node should not
    /// lead. An automatic transfer may switch to a better target, because a new leader can start it
    /// before learning its peers' progress.
    pub(super) fn drive_transfer(&mut self, core: &mut Core) {
        let should_resign = self.reason_to_resign(core).is_some();
        match self.transfer {
            Some(Transfer { target, deadline, .. })
                if core.ticks() >= deadline && !core.bugs().transfer_never_ends() =>
            {
                self.transfer = None;
                core.emit(Event::TransferFailed { target });
            }
            Some(transfer) if should_resign && transfer.requested_on.is_none() => {
                let furthest = self.furthest(core, Some(transfer.target));
                let target = furthest.unwrap_or(transfer.target);
                self.transfer = Some(Transfer { target, ..transfer });
            }
            None if should_resign => {
                // Start a leadership transfer. Ignore the error if there is no eligible target,
                // because the leader then steps down instead.
                self.transfer(core, None).ok();
            }
            Some(_) | None => {}
        }
    }
}
