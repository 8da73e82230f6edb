//! Picks the step sizes and thresholds of a process.

use raft::NodeId;
use replica::Tuning;
use state::{LEVEL_MIN, StateTuning};

use crate::sim::context::Context;
use crate::sim::profile::degraded::{Condition, Scenario};
use crate::sim::profile::{Plan, Profile};

/// Returns the tuning of one process. `variant` differs between nodes, and between their starts.
pub(super) fn pick(plan: &Plan, node: NodeId, variant: u64, ctx: &Context) -> Tuning {
    let mut tuning = Tuning { turn_keys: plan.turn_keys, ..Tuning::default() };
    if node == NodeId(1) && ctx.now_us() < plan.upgrade_us {
        tuning.level_max = LEVEL_MIN;
    }
    if plan.capacity.is_some() {
        // The states are large enough for the step sizes and thresholds of production.
        return tuning;
    }
    if plan.scenario.is_none() && plan.turn_keys.is_multiple_of(4) {
        // A small window makes the few clients of a run queue in the scheduler.
        tuning.window_bytes_max = 64 * usize::try_from(plan.turn_keys).unwrap_or(1);
    }
    if plan.has_overload {
        tuning.window_bytes_max = 4 << 10;
    }
    if !variant.is_multiple_of(5) {
        // The states of a run are small. The other processes show that replicas may differ.
        tuning.state = StateTuning::SMALL;
    }
    if plan.has_replay_workload {
        // Runs of one change split revisions. Long ones are written only when they must be.
        tuning.run_changes = [1, 8, 64][usize::try_from(variant % 3).unwrap_or(0)];
    }
    let rebuilds = |it: Scenario| matches!(it.condition, Condition::DistantRebuild(_));
    if plan.scenario.map_or(variant.is_multiple_of(3), rebuilds) {
        // The logs of a run are short.
        tuning.snapshot_lag_bytes_min = 16 << 10;
    }
    if plan.profile == Profile::Capacity {
        // The disks are really full, and the driver waits for a node that has discarded its data.
        return tuning;
    }
    // The other runs destroy or rebuild nodes without counting one that has discarded its data.
    let may_discard =
        matches!(plan.profile, Profile::Disk | Profile::Chaos) && plan.healing_plan.is_none();
    if !may_discard || ctx.faults_stopped {
        tuning.discard_failures_min = u32::MAX;
    } else if variant.is_multiple_of(2) {
        // A snapshot is rarely too large for a disk, so discard the data for every snapshot.
        tuning.discard_failures_min = 0;
    }
    tuning
}
