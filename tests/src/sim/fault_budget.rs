//! Limits which disks may be corrupted, so that acknowledged data survives.
//!
//! A cluster keeps its acknowledged data as long as one voter has an intact copy of every committed
//! record. A *victim* is a node whose disk may be corrupt. Two rules apply:
//!
//! - There are always fewer victims than members of a commit quorum.
//! - A node stops being a victim only when it has a readable copy of everything committed.
//!
//! These rules suffice: with a commit quorum of q and v victims, at least q − v non-victims hold
//! each committed record. This is true at commit time; a new victim lowers both sides by at most
//! one, and a healed victim raises both by one.
//!
//! Some corruption is indistinguishable from an incomplete write (`docs/internals/durability.md`,
//! "What cannot be decided"). The disk acknowledges but loses its newest writes, and the process
//! exits before a later write records them as durable. The product does not claim to detect this.
//! Such a node is rebuilt before it restarts, or stays down in profiles without rebuilds.

use std::collections::BTreeMap;

use raft::NodeId;

/// The maximum number of log writes (frames) in flight, plus one. Frame `n + FRAMES_UNCOVERED_MAX`
/// therefore always records that frame `n` is durable.
const FRAMES_UNCOVERED_MAX: u64 = 5;

/// The guarantee that must hold under a profile's disk corruption.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Guarantee {
    /// All acknowledged data survives and the cluster stays available.
    Survival,
    /// No response is wrong, but the cluster may become unavailable.
    NoWrongAnswer,
}

/// What the simulated operator must do about possible disk corruption before a node starts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum StartAction {
    /// The node starts normally.
    None,
    /// The node is rebuilt from its peers.
    Rebuild,
    /// The node stays down for the rest of the run.
    GiveUp,
}

/// A node whose disk may be corrupt.
#[derive(Clone, Copy, Debug, Default)]
struct Victim {
    /// Whether only a rebuild is certain to remove the corruption.
    is_persistent: bool,
    /// Set after the disk has silently lost a write. Holds the sequence number of a later log write
    /// (frame). Recovery is certain to detect the loss only once that frame is durable.
    uncovered_upto: Option<u64>,
    /// Number of consecutive processes that failed to start or hit a fatal error.
    failures: u32,
    is_to_be_rebuilt: bool,
}

/// Tracks the nodes whose disks may be corrupt, and limits their number.
#[derive(Clone, Debug)]
pub struct FaultBudget {
    guarantee: Guarantee,
    victims_max: usize,
    victims: BTreeMap<NodeId, Victim>,
}

impl FaultBudget {
    /// Creates a fault budget, the limit on how many nodes may have corrupt disks at once. No disk
    /// is corrupt yet.
    pub fn new(guarantee: Guarantee, nodes: usize) -> FaultBudget {
        let victims_max = match guarantee {
            Guarantee::Survival => nodes / 2,
            Guarantee::NoWrongAnswer => nodes,
        };
        FaultBudget { guarantee, victims_max, victims: BTreeMap::new() }
    }

    /// The guarantee that the run must uphold.
    pub fn guarantee(&self) -> Guarantee {
        self.guarantee
    }

    /// Whether a node's disk may be corrupt.
    pub fn is_victim(&self, node: NodeId) -> bool {
        self.victims.contains_key(&node)
    }

    /// All nodes whose disks may be corrupt.
    pub fn victims(&self) -> Vec<NodeId> {
        self.victims.keys().copied().collect()
    }

    /// Allows corruption of `node`'s disk, unless too many nodes are corrupt already. Returns
    /// whether the disk may be corrupted.
    pub fn admit(&mut self, node: NodeId) -> bool {
        if self.victims.len() < self.victims_max {
            self.victims.entry(node).or_default();
        }
        self.is_victim(node)
    }

    /// Stops counting `node` as corrupt, because it has a readable copy of everything committed and
    /// no other corruption.
    pub fn healed(&mut self, node: NodeId) {
        assert!(!self.is_persistent(node));
        self.victims.remove(&node);
    }

    /// Whether only a rebuild from peers is certain to remove the corruption on `node`'s disk.
    pub fn is_persistent(&self, node: NodeId) -> bool {
        self.victims.get(&node).is_some_and(|victim| victim.is_persistent)
    }

    /// Records that `node` counts as corrupt until it is rebuilt. Used for corruption that an
    /// inspection of the data directory may miss.
    pub fn mark_persistent(&mut self, node: NodeId) {
        self.change(node, |victim| victim.is_persistent = true);
    }

    /// Records that `node`'s disk will lose or misdirect its next write. `seq` is the highest
    /// sequence number that the affected log write (frame) can have. The node counts as corrupt
    /// until it is rebuilt, because the loss may not show in an inspection.
    pub fn record_lost_write(&mut self, node: NodeId, seq: u64) {
        self.mark_persistent(node);
        self.change(node, |victim| victim.uncovered_upto = Some(seq + FRAMES_UNCOVERED_MAX));
    }

    /// Records that `node` considers all log frames up to sequence number `durable_seq` durable.
    pub fn durable(&mut self, node: NodeId, durable_seq: u64) {
        if let Some(victim) = self.victims.get_mut(&node) {
            victim.uncovered_upto = victim.uncovered_upto.filter(|upto| *upto > durable_seq);
        }
    }

    /// Records a fatal error on a node whose disk may be corrupt. After more than `failures_max`
    /// failures, the node is scheduled for a rebuild.
    pub fn failed(&mut self, node: NodeId, failures_max: u32) {
        self.change(node, |victim| {
            victim.failures += 1;
            victim.is_to_be_rebuilt |= victim.failures > failures_max;
        });
    }

    /// Schedules a rebuild from peers for a corrupt node, before its next start.
    pub fn rebuild(&mut self, node: NodeId) {
        self.change(node, |victim| victim.is_to_be_rebuilt = true);
    }

    /// Returns the action to take before `node` starts. A rebuild removes all corruption, but the
    /// node counts as corrupt until it has caught up with its peers.
    pub fn start_action(&mut self, node: NodeId) -> StartAction {
        let Some(victim) = self.victims.get_mut(&node) else { return StartAction::None };
        let is_undecidable = victim.uncovered_upto.is_some();
        match self.guarantee {
            Guarantee::NoWrongAnswer if is_undecidable => StartAction::GiveUp,
            Guarantee::Survival if is_undecidable || victim.is_to_be_rebuilt => {
                *victim = Victim::default();
                StartAction::Rebuild
            }
            Guarantee::NoWrongAnswer | Guarantee::Survival => StartAction::None,
        }
    }

    fn change(&mut self, node: NodeId, change: impl FnOnce(&mut Victim)) {
        change(self.victims.get_mut(&node).expect("only the disks of victims are corrupted"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of_three() -> FaultBudget {
        FaultBudget::new(Guarantee::Survival, 3)
    }

    #[test]
    fn new_victim_is_admitted_only_after_the_previous_one_heals() {
        let mut fault_budget = of_three();
        assert!(fault_budget.admit(NodeId(1)) && fault_budget.admit(NodeId(1)));
        assert!(!fault_budget.admit(NodeId(2)));
        fault_budget.healed(NodeId(1));
        assert!(fault_budget.admit(NodeId(2)) && !fault_budget.is_victim(NodeId(1)));
    }

    #[test]
    fn lost_write_without_a_watermark_forces_a_rebuild() {
        let mut fault_budget = of_three();
        fault_budget.admit(NodeId(1));
        fault_budget.record_lost_write(NodeId(1), 10);
        fault_budget.durable(NodeId(1), 14);
        assert_eq!(fault_budget.start_action(NodeId(1)), StartAction::Rebuild);
        assert_eq!(fault_budget.start_action(NodeId(1)), StartAction::None);
        fault_budget.record_lost_write(NodeId(1), 10);
        fault_budget.durable(NodeId(1), 15);
        assert_eq!(fault_budget.start_action(NodeId(1)), StartAction::None);
    }

    #[test]
    fn unlimited_corruption_never_rebuilds_a_node() {
        let mut fault_budget = FaultBudget::new(Guarantee::NoWrongAnswer, 3);
        assert!((1..=3).all(|id| fault_budget.admit(NodeId(id))));
        fault_budget.rebuild(NodeId(1));
        assert_eq!(fault_budget.start_action(NodeId(1)), StartAction::None);
        fault_budget.record_lost_write(NodeId(1), 1);
        assert_eq!(fault_budget.start_action(NodeId(1)), StartAction::GiveUp);
    }
}
