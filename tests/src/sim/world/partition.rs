//! The partitions that stay in place after fault injection has stopped.

use raft::NodeId;

use super::World;
use super::feeds::common_gap;
use crate::sim::links::host_of;
use crate::sim::node::Node;

impl World {
    /// Sometimes partitions the network from the end of fault injection until the final reads are
    /// done. This checks that a majority makes progress on its own. It applies to half of the
    /// eligible seeds.
    pub(super) fn keep_partition(&mut self) {
        let minority = (self.plan.nodes as u64 - 1) / 2;
        // Do not partition a cluster that has not bootstrapped yet, because bootstrapping requires
        // all initial members.
        let is_founded = self.ctx.oracle.members().committed().is_some();
        let needs_all =
            !self.plan.preserves_durable_data() || self.plan.changes_members() || !is_founded;
        if minority == 0 || needs_all || self.random.chance(500_000) {
            return;
        }
        // Either split the nodes other than node 1 into two groups, or cut off a minority. Both
        // partitions keep node 1 connected to a majority, because some clients know only its
        // address.
        if self.random.chance(300_000) { self.split() } else { self.isolate(minority) }
    }

    /// Cuts off a minority of the nodes, in one or both directions. Node 1 stays in the majority,
    /// because some clients know no other node.
    fn isolate(&mut self, minority: u64) {
        let nodes = self.plan.nodes as u64;
        let start = self.random.below(nodes - 1);
        let absent: Vec<u64> = (0..minority).map(|at| 1 + (start + at) % (nodes - 1)).collect();
        let (talks, listens) = *self.random.pick(&[(false, false), (true, false), (false, true)]);
        let present = (0..nodes).filter(|at| !absent.contains(at)).collect::<Vec<_>>();
        if self.is_quorum(&present) {
            self.cut(&absent, &present, talks, listens);
            self.ctx.counters.count_fault("left-out");
            self.majority = present;
        }
    }

    /// Reconnects the minority if every node of the majority lacks the same changes, as after a
    /// shortage of disk space. The leader compacts those changes only if no member has them, so a
    /// watch that needs them must wait for the minority.
    pub(super) fn reconnect_for_history(&mut self) {
        let is_connected = |node: &&Node| self.majority.contains(&(node.id().0 - 1));
        if let Some(gap) = common_gap(&self.nodes.iter().filter(is_connected).collect::<Vec<_>>()) {
            self.majority.clear();
            self.ctx.network.heal();
            self.ctx.note(&[], || format!("reconnected: the majority lacks the changes {gap:?}"));
        }
    }

    /// Partitions all nodes except node 1 into two groups. Both groups can still reach node 1.
    fn split(&mut self) {
        let others: Vec<u64> = (1..self.plan.nodes as u64).collect();
        let (some, rest) = others.split_at(others.len() / 2);
        if [some, rest].iter().any(|group| self.is_quorum(&[&[0], *group].concat())) {
            self.cut(some, rest, false, false);
            self.ctx.counters.count_fault("split");
        }
    }

    /// Whether the nodes with these indexes are a majority. A voter that has discarded its data does
    /// not count, because it recovers only from a quorum of the others.
    fn is_quorum(&self, group: &[u64]) -> bool {
        let counts = |node: &&Node| group.contains(&(node.id().0 - 1)) && !node.has_given_up_data();
        2 * self.nodes.iter().filter(counts).count() > self.plan.nodes
    }

    /// Blocks traffic between the node groups `some` and `rest`. With `talks`, the nodes in `some`
    /// can still send; with `listens`, they can still receive.
    fn cut(&mut self, some: &[u64], rest: &[u64], talks: bool, listens: bool) {
        let host = |at: &u64| host_of(NodeId(at + 1));
        for (one, other) in some.iter().flat_map(|one| rest.iter().map(move |other| (one, other))) {
            let out = [(host(one), host(other))];
            let back = [(host(other), host(one))];
            self.ctx.network.block(if talks { &[] } else { &out });
            self.ctx.network.block(if listens { &[] } else { &back });
        }
        self.ctx.note(some, || {
            format!(
                "isolated: {some:?} (zero-based), can send {talks}, can receive {listens}, peers \
                 {rest:?}"
            )
        });
    }
}
