//! Chooses the targets of a leader's repeated attempts to hand over.
//!
//! The leader cannot see why a transfer failed, so the attempts go to the voters in turn.

use raft::{NodeId, PeerStatus, Raft};

/// The rotation among the voters.
#[derive(Debug, Default)]
pub(crate) struct Successors {
    /// The target of the last attempt.
    last: Option<NodeId>,
}

impl Successors {
    /// Starts a leadership transfer to the next voter that `is_suitable`, and returns that voter.
    /// The first attempt begins after this node's own ID, so that leadership cannot alternate
    /// between two nodes that both hand over.
    pub(crate) fn transfer(
        &mut self,
        raft: &mut Raft,
        is_suitable: impl Fn(&PeerStatus) -> bool,
    ) -> Option<NodeId> {
        let last = self.last.unwrap_or(raft.id());
        let mut peers: Vec<NodeId> = raft.peers().filter(is_suitable).map(|it| it.id).collect();
        peers.sort_unstable_by_key(|id| (*id <= last, *id));
        let target = peers.into_iter().find_map(|id| raft.transfer(Some(id)).ok())?;
        self.last = Some(target);
        Some(target)
    }
}
