//! Limits which disks may be corrupted, so that acknowledged data survives.
//!
//! A cluster keeps its acknowledged data as long as one voter has an intact copy of every committed
//! record. A *victim* is a node whose disk may be corrupt. There are always fewer victims than
//! members of a commit quorum, and a node stops being a victim only when it has a readable copy of
//! everything committed. These two rules suffice: with a commit quorum of q and v victims, at least
//! q − v non-victims hold each committed record. This is true at commit time; a new victim lowers
//! both sides by at most one, and a healed victim raises both by one.
//!
//! Some corruption is indistinguishable from an incomplete write (`docs/internals/durability.md`,
//! "What cannot be decided"): the disk acknowledges but loses its newest writes, and the process
//! exits before a later frame's durability watermark covers them. The product does not claim to
//! detect this, so such a node is rebuilt before it restarts, or stays down in profiles without
//! rebuilds.

use std::collections::BTreeMap;

use raft::NodeId;

/// The maximum number of frames in flight, plus one. A frame this far after a write has a
/// durability watermark that covers the write.
const FRAMES_UNPROMISED_MAX: u64 = 5;

/// The guarantee that must hold under a profile's disk corruption.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Claim {
    /// All acknowledged data survives and the cluster stays available.
    Survival,
    /// No response is wrong, but the cluster may become unavailable.
    NoWrongAnswer,
}

/// The operator's action before a node starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Care {
    /// The node starts normally.
    None,
    /// The node is rebuilt from its peers.
    Rebuild,
    /// The node never starts again.
    GiveUp,
}

/// A node whose disk may be corrupt.
#[derive(Clone, Copy, Debug, Default)]
struct Victim {
    /// Whether only a rebuild is certain to remove the corruption.
    is_lasting: bool,
    /// Set after a lost write: no durability watermark covers the write until this frame is
    /// durable.
    unpromised_upto: Option<u64>,
    /// Number of consecutive processes that failed to start or hit a fatal error.
    failures: u32,
    is_to_be_rebuilt: bool,
}

/// Tracks the nodes whose disks may be corrupt, and limits their number.
#[derive(Clone, Debug)]
pub struct Atlas {
    claim: Claim,
    victims_max: usize,
    victims: BTreeMap<NodeId, Victim>,
}

impl Atlas {
    /// Creates a budget with no victims.
    pub fn new(claim: Claim, nodes: usize) -> Atlas {
        let victims_max = match claim {
            Claim::Survival => nodes / 2,
            Claim::NoWrongAnswer => nodes,
        };
        Atlas { claim, victims_max, victims: BTreeMap::new() }
    }

    /// The guarantee that the run must uphold.
    pub fn claim(&self) -> Claim {
        self.claim
    }

    /// Whether a node's disk may be corrupt.
    pub fn is_victim(&self, node: NodeId) -> bool {
        self.victims.contains_key(&node)
    }

    /// All nodes whose disks may be corrupt.
    pub fn victims(&self) -> Vec<NodeId> {
        self.victims.keys().copied().collect()
    }

    /// Makes `node` a victim if the budget allows. Returns whether it is a victim now.
    pub fn admit(&mut self, node: NodeId) -> bool {
        if self.victims.len() < self.victims_max {
            self.victims.entry(node).or_default();
        }
        self.is_victim(node)
    }

    /// Removes a victim that has a readable copy of everything committed and no other corruption.
    pub fn healed(&mut self, node: NodeId) {
        assert!(!self.is_lasting(node));
        self.victims.remove(&node);
    }

    /// Whether only a rebuild is certain to remove a victim's corruption.
    pub fn is_lasting(&self, node: NodeId) -> bool {
        self.victims.get(&node).is_some_and(|victim| victim.is_lasting)
    }

    /// Marks a victim's corruption as persistent: inspecting its directory may not reveal it.
    pub fn lasts(&mut self, node: NodeId) {
        self.change(node, |victim| victim.is_lasting = true);
    }

    /// Records that a victim's disk will lose or misdirect its next write, which is frame `seq` or
    /// something before it. The affected bytes may not be verifiable.
    pub fn lies(&mut self, node: NodeId, seq: u64) {
        self.lasts(node);
        self.change(node, |victim| victim.unpromised_upto = Some(seq + FRAMES_UNPROMISED_MAX));
    }

    /// Records that a node considers all frames up to `durable_seq` durable.
    pub fn durable(&mut self, node: NodeId, durable_seq: u64) {
        if let Some(victim) = self.victims.get_mut(&node) {
            victim.unpromised_upto = victim.unpromised_upto.filter(|upto| *upto > durable_seq);
        }
    }

    /// Records a fatal error of a victim's process. After more than `patience` failures, the node
    /// is scheduled for a rebuild.
    pub fn failed(&mut self, node: NodeId, patience: u32) {
        self.change(node, |victim| {
            victim.failures += 1;
            victim.is_to_be_rebuilt |= victim.failures > patience;
        });
    }

    /// Schedules a rebuild of a victim before its next start.
    pub fn rebuild(&mut self, node: NodeId) {
        self.change(node, |victim| victim.is_to_be_rebuilt = true);
    }

    /// The action to take before `node` starts. A rebuild removes all corruption, but the node
    /// remains a victim until it has caught up.
    pub fn care(&mut self, node: NodeId) -> Care {
        let Some(victim) = self.victims.get_mut(&node) else { return Care::None };
        let is_undecidable = victim.unpromised_upto.is_some();
        match self.claim {
            Claim::NoWrongAnswer if is_undecidable => Care::GiveUp,
            Claim::Survival if is_undecidable || victim.is_to_be_rebuilt => {
                *victim = Victim::default();
                Care::Rebuild
            }
            Claim::NoWrongAnswer | Claim::Survival => Care::None,
        }
    }

    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut Victim)) {
        change(self.victims.get_mut(&node).expect("only the disks of victims are damaged"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_three() -> Atlas {
        Atlas::new(Claim::Survival, 3)
    }

    #[test]
    fn next_victim_waits_until_the_one_before_has_healed() {
        let mut atlas = of_three();
        assert!(atlas.admit(NodeId(1)) && atlas.admit(NodeId(1)));
        assert!(!atlas.admit(NodeId(2)));
        atlas.healed(NodeId(1));
        assert!(atlas.admit(NodeId(2)) && !atlas.is_victim(NodeId(1)));
    }

    #[test]
    fn write_that_was_lost_and_not_promised_yet_makes_a_rebuild_of_the_next_start() {
        let mut atlas = of_three();
        atlas.admit(NodeId(1));
        atlas.lies(NodeId(1), 10);
        atlas.durable(NodeId(1), 14);
        assert_eq!(atlas.care(NodeId(1)), Care::Rebuild);
        assert_eq!(atlas.care(NodeId(1)), Care::None);
        atlas.lies(NodeId(1), 10);
        atlas.durable(NodeId(1), 15);
        assert_eq!(atlas.care(NodeId(1)), Care::None);
    }

    #[test]
    fn nobody_is_rebuilt_where_no_copy_is_kept() {
        let mut atlas = Atlas::new(Claim::NoWrongAnswer, 3);
        assert!((1..=3).all(|id| atlas.admit(NodeId(id))));
        atlas.rebuild(NodeId(1));
        assert_eq!(atlas.care(NodeId(1)), Care::None);
        atlas.lies(NodeId(1), 1);
        assert_eq!(atlas.care(NodeId(1)), Care::GiveUp);
    }
}
