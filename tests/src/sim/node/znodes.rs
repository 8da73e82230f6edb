//! Runs the [ZooKeeper workload](crate::sim::znodes) in a node's process.

use super::{Node, Phase};
use crate::sim::context::Context;
use crate::sim::lock_holders::LockHolder;
use crate::sim::znodes::ZnodeClient;

impl Node {
    /// Checks the packets for this process's ZooKeeper clients, and sends their next requests.
    pub(super) fn run_znode_workload(&mut self, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        let Phase::Serving { serving, .. } = &process.phase else { return };
        // Skip the workload on a node with an injected bit flip, whose changes are not recorded.
        if !self.plan.has_znode_workload || ctx.oracle.is_flipped(self.id, self.start) {
            return;
        }
        let client = process
            .znode_client
            .get_or_insert_with(|| ZnodeClient::new(serving, self.random.split()));
        if let Err(reason) = client.run(process.clock.now(ctx.now_us()).0 / 1_000, ctx) {
            ctx.oracle.fail(|| format!("node {}: {reason}", self.id));
        }
        if self.plan.has_lock_holders {
            let holders = process.lock_holders.get_or_insert_with(|| {
                std::array::from_fn(|_| LockHolder::new(serving, self.random.split()))
            });
            for holder in holders {
                holder.run(process.clock.now(ctx.now_us()).0 / 1_000, ctx);
            }
        }
        self.take_requests(ctx.now_us());
    }
}
