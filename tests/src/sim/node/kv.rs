//! Runs the [key-value workload](crate::sim::kv) in a node's process.

use service::OpResult;

use super::{Node, Phase};
use crate::sim::context::Context;
use crate::sim::kv::KvClient;

impl Node {
    /// Checks the results of this process's key-value operations, and submits the next one.
    pub(super) fn run_kv_workload(&mut self, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        let Phase::Serving { serving, .. } = &process.phase else { return };
        let Some(pause_us_max) = self.plan.lease_pause_us_max else { return };
        // Skip the workload on a node with an injected bit flip, which may corrupt an item before
        // the node detects the flip.
        if ctx.oracle.is_flipped(self.id, self.start) {
            return;
        }
        let client =
            process.kv_client.get_or_insert_with(|| KvClient::new(serving, self.random.split()));
        let (node, now_us) = (self.id, ctx.now_us());
        if !ctx.faults_stopped {
            client.submit(&ctx.kv_checker, now_us, pause_us_max);
        }
        while let Some((submitted, result)) = client.poll() {
            let OpResult::Kv(result) = result else { panic!("{submitted:?} returns {result:?}") };
            ctx.counters.kv_results += 1;
            ctx.note(&[node.0], || format!("node {node}: {submitted:?} returns {result:?}"));
            if let Err(reason) = ctx.kv_checker.record(&submitted, &result) {
                ctx.oracle.fail(|| format!("node {node}: {reason}"));
            }
        }
        self.take_requests(now_us);
    }
}
