//! Rebuilds a follower from a snapshot, interrupts the transfer once, and checks that the follower
//! recovers with few attempts.

use raft::NodeId;

use crate::sim::context::Context;
use crate::sim::node::Node;
use crate::sim::profile::FaultAction;

/// How long the log grows before the follower loses its disk, in microseconds.
const GROWTH_US: u64 = 4_000_000;
/// One offer before the interruption and one after it. A third may cross the interruption.
const OFFERS_MAX: u64 = 3;

pub(super) struct Rebuild {
    node: NodeId,
    step: Step,
}

/// What the rebuild waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    DiskLoss { at_us: u64 },
    FirstChunk,
    Recovery,
    Done,
}

impl Rebuild {
    pub(super) fn new(node: NodeId, now_us: u64) -> Rebuild {
        Rebuild { node, step: Step::DiskLoss { at_us: now_us + GROWTH_US } }
    }

    /// Returns the fault that is due, if any.
    pub(super) fn tick(&mut self, nodes: &[Node], ctx: &mut Context) -> Option<FaultAction> {
        let node = self.node;
        match self.step {
            Step::DiskLoss { at_us } if at_us <= ctx.now_us() => {
                assert!(ctx.fault_budget.admit(node), "the scenario has no other corruption");
                self.step = Step::FirstChunk;
                Some(FaultAction::Rebuild { node })
            }
            Step::FirstChunk if ctx.counters.snapshot_chunks > 0 => {
                self.step = Step::Recovery;
                Some(FaultAction::Down { node, is_power: false, for_us: 100_000 })
            }
            Step::Recovery => {
                let raft = nodes.iter().find(|it| it.id() == node)?.replica()?.raft();
                if raft.recovery_id().is_none() && raft.applied_index().0 > 0 {
                    self.step = Step::Done;
                }
                None
            }
            Step::DiskLoss { .. } | Step::FirstChunk | Step::Done => None,
        }
    }

    /// Checks the outcome at the end of the condition.
    pub(super) fn check(&self, ctx: &Context) -> Result<(), String> {
        let (node, step, offers) = (self.node, self.step, ctx.counters.snapshots_offered);
        if step == Step::Done && offers <= OFFERS_MAX {
            return Ok(());
        }
        Err(format!(
            "the rebuild of node {node} is at step {step:?} after {offers} snapshot offers"
        ))
    }
}
