//! Runs the [workload of the feed](crate::sim::replay) in a node's process.

use super::{Node, Phase};
use crate::sim::context::Context;
use crate::sim::replay::Replayer;

impl Node {
    /// Checks the output of this process's replay, and starts the next one.
    pub(super) fn run_replay_workload(&mut self, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        let Phase::Serving { serving, replica } = &process.phase else { return };
        if !self.plan.has_replay_workload || ctx.oracle.is_flipped(self.id, self.start) {
            return;
        }
        if replica.unreadable_runs() > 0 {
            ctx.report_missing_data(self.id, "a run or one of its values");
        }
        if let Err(reason) = process.replayer.get_or_insert_with(|| Replayer::new(serving)).run(ctx)
        {
            ctx.oracle.fail(|| format!("node {}: {reason}", self.id));
        }
        if ctx.faults_stopped {
            // A replay takes thousands of reads in a row, so late ones would outlast the run.
            process.take_requests(|| None);
        } else {
            self.take_requests(ctx.now_us());
        }
    }

    /// Whether this node has replayed its whole history since the faults stopped, if it must.
    /// Corruption may destroy every copy of an old value.
    pub fn has_replayed(&self) -> bool {
        let replayer = self.process.as_ref().and_then(|process| process.replayer.as_ref());
        !(self.plan.has_replay_workload && self.plan.preserves_durable_data())
            || replayer.is_some_and(Replayer::is_finished)
    }
}
