//! Runs the [import workload](crate::sim::import) in a node's process.

use super::{Node, Phase};
use crate::sim::context::Context;
use crate::sim::import::{ImportClient, Submitted};

impl Node {
    /// Checks the results of this process's import operations, and submits the next one.
    pub(super) fn run_import_workload(&mut self, ctx: &mut Context) {
        let Some(process) = self.process.as_mut().filter(|_| self.plan.has_import) else { return };
        let Phase::Serving { serving, .. } = &process.phase else { return };
        let client = process
            .import_client
            .get_or_insert_with(|| ImportClient::new(serving, self.random.split()));
        let (node, now_us) = (self.id, ctx.now_us());
        if !ctx.faults_stopped {
            client.submit(&ctx.import_checker, now_us);
        }
        while let Some((submitted, result)) = client.poll() {
            ctx.counters.import_batches += u64::from(matches!(submitted, Submitted::Batch(_)));
            ctx.note(&[node.0], || format!("node {node}: {submitted:?} returns {result:?}"));
            if let Err(reason) = ctx.import_checker.record(submitted, &result) {
                ctx.oracle.fail(|| format!("node {node}: {reason}"));
            }
        }
        self.take_requests(now_us);
    }
}
