//! The repeated attempts of a leader to hand over, because another voter could serve better.
//!
//! The leader cannot see why a transfer failed, so the attempts go to the voters in turn.

use raft::{Micros, NodeId, PeerStatus, Raft};

use crate::timing::HANDOVER_RETRY_US;

/// The schedule and the targets of the attempts for one reason to hand over.
#[derive(Debug, Default)]
pub(crate) struct Handover {
    /// When the next attempt may start; `None` while the reason does not hold.
    due: Option<Micros>,
    /// The target of the last attempt.
    last: Option<NodeId>,
}

impl Handover {
    /// Records that the reason holds, and returns whether an attempt is due. `first_at` counts only
    /// in the first call after [`Handover::cancel`].
    pub(crate) fn is_due(&mut self, now: Micros, first_at: Micros) -> bool {
        now >= *self.due.get_or_insert(first_at)
    }

    /// Records that the reason no longer holds.
    pub(crate) fn cancel(&mut self) {
        self.due = None;
    }

    /// Starts a leadership transfer to the next voter that `is_suitable`, and returns that voter.
    /// The first attempt begins after this node's own ID, so that leadership cannot alternate
    /// between two nodes that both hand over.
    pub(crate) fn attempt(
        &mut self,
        raft: &mut Raft,
        now: Micros,
        is_suitable: impl Fn(&PeerStatus) -> bool,
    ) -> Option<NodeId> {
        let last = self.last.unwrap_or(raft.id());
        let mut peers: Vec<NodeId> = raft.peers().filter(is_suitable).map(|it| it.id).collect();
        peers.sort_unstable_by_key(|id| (*id <= last, *id));
        let target = peers.into_iter().find_map(|id| raft.transfer(Some(id)).ok())?;
        (self.due, self.last) = (Some(now.plus(HANDOVER_RETRY_US)), Some(target));
        Some(target)
    }
}
