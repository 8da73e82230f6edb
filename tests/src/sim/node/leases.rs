//! Runs the [lease workload](crate::sim::leases) in a node's process, and also makes random changes
//! to the cluster metadata.

use bytes::BytesMut;
use protocol::IfNotLeader;
use replica::{ClientId, Input, Proposal, ReplyTo, SpaceNeed};
use service::OpResult;
use state::{CommandRef, MetadataChange, MetadataKey, MetadataKind, Origin, encode_command_ref};

use super::{Node, Phase};
use crate::sim::context::Context;
use crate::sim::leases::LeaseClient;
use crate::sim::random::Random;

impl Node {
    /// Checks the results of this process's lease operations, and submits the next one.
    pub(super) fn run_lease_workload(&mut self, ctx: &mut Context) {
        let Some(process) = &mut self.process else { return };
        let Phase::Serving { serving, .. } = &process.phase else { return };
        let Some(pause_us_max) = self.plan.lease_pause_us_max else { return };
        // Skip the workload on a node with an injected bit flip, which may corrupt the cluster time
        // from which the guarantees are derived.
        if ctx.oracle.is_flipped(self.id, self.start) {
            return;
        }
        let client = process
            .lease_client
            .get_or_insert_with(|| LeaseClient::new(serving, self.random.split()));
        let (node, now_us) = (self.id, ctx.now_us());
        if !ctx.faults_stopped {
            let cluster_ms = serving.state().read().time_ms();
            client.submit(now_us, cluster_ms, pause_us_max);
        }
        while let Some((submitted, result)) = client.poll() {
            let OpResult::Lease(reply) = result else {
                panic!("a lease operation returns {result:?}")
            };
            let result = reply.result;
            ctx.counters.lease_results += 1;
            ctx.note(&[node.0], || format!("node {node}: {submitted:?} returns {result:?}"));
            if !ctx.faults_stopped && self.random.chance(250_000) {
                serving.inbox().push(metadata_change(&mut self.random));
            }
            let committed = ctx.oracle.committed();
            if let Err(reason) = ctx.lease_checker.record(submitted, &result, committed, now_us) {
                ctx.oracle.fail(|| format!("node {node}: {reason}"));
            }
        }
        self.take_requests(now_us);
    }
}

/// Builds a random change to the cluster metadata, whose reply is discarded. The state hash covers
/// the metadata, so the simulator's comparison of node states notices if a restart or a snapshot
/// loses the change.
fn metadata_change(random: &mut Random) -> Input {
    // The last kind is as opaque as the first, but needs the highest feature level.
    let [kinds @ .., _] = MetadataKind::ALL;
    let key = MetadataKey { kind: *random.pick(&kinds), node: random.below(3) };
    let value = random.below(1_000).to_le_bytes();
    let changes =
        [MetadataChange::Put(&value[..]), MetadataChange::Create(&value), MetadataChange::Delete];
    let change = CommandRef::SetMetadata { key, change: *random.pick(&changes), by_node: true };
    let mut command = BytesMut::new();
    encode_command_ref(Origin::NONE, &change, &mut command);
    Input::Propose(Proposal {
        reply_to: ReplyTo::new(ClientId(u64::MAX), 0),
        if_not_leader: IfNotLeader::Relay,
        command: command.freeze(),
        room: SpaceNeed::Frees,
        wait: None,
        level: change.level(),
        party: 0,
    })
}
