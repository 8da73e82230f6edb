//! Staggers the regular checkpoints of the members, so that a quorum is not busy with checkpoints
//! at the same time.
//!
//! All members write the same log, and take a checkpoint after the same amount of it. They would
//! therefore start together. Instead, each member shortens its first interval according to its rank
//! among the member IDs, and the equal intervals that follow keep the offsets:
//!
//! ```text
//! log       0     1/3   2/3   1     4/3   5/3   2 intervals
//! rank 0          ●                 ●
//! rank 1                ●                 ●
//! rank 2                      ●                 ●
//! ```
//!
//! The members exchange no messages about checkpoints. An urgent checkpoint, or the restart of a
//! single member, moves that member's offset to an arbitrary point.

use raft::{Membership, NodeId};

/// This node's place in the rotation of checkpoints.
#[derive(Debug)]
pub(super) struct Rotation {
    rank: u64,
    members: u64,
    /// Whether the next interval is the shortened one.
    is_first: bool,
}

impl Default for Rotation {
    fn default() -> Rotation {
        Rotation { rank: 0, members: 1, is_first: true }
    }
}

impl Rotation {
    pub(super) fn set_members(&mut self, node: NodeId, membership: &Membership) {
        let others = || membership.members().into_iter().filter(|member| *member != node);
        self.rank = others().filter(|member| *member < node).count() as u64;
        self.members = others().count() as u64 + 1;
    }

    /// Whether this node is the only member.
    pub(super) fn is_alone(&self) -> bool {
        self.members == 1
    }

    /// Returns the bytes of log after which the next checkpoint is due, given the full interval.
    pub(super) fn due_bytes(&self, interval_bytes: u64) -> u64 {
        let later_shares = if self.is_first { self.members - 1 - self.rank } else { 0 };
        interval_bytes - later_shares * self.share_bytes(interval_bytes)
    }

    /// Returns the bytes of log between the checkpoints of two consecutive members.
    pub(super) fn share_bytes(&self, interval_bytes: u64) -> u64 {
        interval_bytes / self.members
    }

    /// Records the start of a checkpoint. All members may take an urgent one together, for example
    /// on request, so the interval after it is shortened again.
    pub(super) fn began(&mut self, is_urgent: bool) {
        self.is_first = is_urgent;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the log sizes at which a member of the cluster 2, 5, 9 begins three checkpoints.
    fn starts(node: u64, urgent: [bool; 3]) -> [u64; 3] {
        let (mut rotation, mut log_bytes) = (Rotation::default(), 0);
        rotation.set_members(NodeId(node), &Membership::of_voters([2, 5, 9].map(NodeId)));
        urgent.map(|is_urgent| {
            log_bytes += rotation.due_bytes(900);
            rotation.began(is_urgent);
            log_bytes
        })
    }

    #[test]
    fn members_keep_their_offsets() {
        let starts = [2, 5, 9].map(|node| starts(node, [false; 3]));
        assert_eq!(starts, [[300, 1_200, 2_100], [600, 1_500, 2_400], [900, 1_800, 2_700]]);
    }

    #[test]
    fn interval_after_an_urgent_checkpoint_is_shortened_again() {
        assert_eq!(starts(2, [true, false, false]), [300, 600, 1_500]);
    }

    #[test]
    fn single_node_uses_the_full_interval() {
        assert_eq!(Rotation::default().due_bytes(900), 900);
    }
}
