//! Runs the [lease workload](crate::sim::leases) in a node's process.

use super::{Node, Phase};
use crate::sim::context::Context;
use crate::sim::leases::LeaseClient;

impl Node {
    /// Checks the results of this process's lease operations, and submits the next one.
    pub(super) fn run_lease_workload(&mut self, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        let Phase::Serving { serving, .. } = &process.phase else { return };
        let Some(pause_us_max) = self.plan.lease_pause_us_max else { return };
        // A bit flip may change the cluster time, from which the guarantees are derived.
        if ctx.oracle.is_flipped(self.id, self.start) {
            return;
        }
        let client = process
            .lease_client
            .get_or_insert_with(|| LeaseClient::new(serving, self.random.split()));
        let (node, now_us) = (self.id, ctx.now_us());
        if !ctx.faults_stopped {
            client.submit(now_us, pause_us_max);
        }
        while let Some((submitted, result)) = client.poll() {
            ctx.counters.lease_results += 1;
            ctx.note(&[node.0], || format!("node {node}: {submitted:?} returns {result:?}"));
            let committed = ctx.oracle.committed();
            if let Err(reason) = ctx.lease_checker.record(submitted, &result, committed, now_us) {
                ctx.oracle.fail(|| format!("node {node}: {reason}"));
            }
        }
        self.take_requests(now_us);
    }
}
