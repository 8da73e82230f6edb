//! Runs the [workload of etcd-style watches](crate::sim::local_watches) in a node's process.

use super::{Node, Phase};
use crate::sim::context::Context;
use crate::sim::local_watches::LocalWatchClient;

impl Node {
    /// Checks the output of this process's etcd-style watches, and submits the next operation.
    pub(super) fn run_local_watch_workload(&mut self, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        let Phase::Serving { serving, .. } = &process.phase else { return };
        // Skip the workload on a node with an injected bit flip, because that node's events cannot
        // be checked.
        if !self.plan.has_local_watch_workload || ctx.oracle.is_flipped(self.id, self.start) {
            return;
        }
        let client = process
            .local_watch_client
            .get_or_insert_with(|| LocalWatchClient::new(serving, self.random.split()));
        if let Err(reason) = client.run(ctx) {
            ctx.oracle.fail(|| format!("node {}: {reason}", self.id));
        }
        self.take_requests(ctx.now_us());
    }
}
