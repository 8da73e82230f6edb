//! The checks at the end of a run: convergence, the history and the disk contents.

use raft::{NodeId, Raft, RoleKind};

use super::World;
use crate::sim::client::Client;
use crate::sim::fault_budget::Guarantee;
use crate::sim::healing::Healing;
use crate::sim::logs::Pipeline;
use crate::sim::operator::Operator;
use crate::sim::{access, disk_reader};

impl World {
    /// Whether the cluster has converged: there is one leader, all members have applied their
    /// committed entries and have the same state, the operator is done, and no membership change is
    /// in progress.
    ///
    /// Removed nodes must have exited. The exception is a node that knows none of the current
    /// members, because it cannot learn of its removal.
    pub(super) fn has_converged(&self) -> bool {
        let mut views = Vec::new();
        let mut leaders = 0;
        let members = self.ctx.oracle.members();
        let Some(membership) = members.committed().filter(|_| members.is_settled()) else {
            return false;
        };
        let is_done = self.operator.as_ref().is_none_or(Operator::is_done)
            && self.healing.as_ref().is_none_or(Healing::is_done);
        for (id, node) in (1..).map(NodeId).zip(&self.nodes) {
            let is_member = membership.contains(id);
            let is_lost =
                |raft: &Raft| raft.role() != RoleKind::Leader && !node.has_heard_of(membership);
            let replica = match node.replica() {
                Some(replica) if is_member => replica,
                None if !is_member => continue,
                Some(replica) if !is_member && is_lost(replica.raft()) => continue,
                Some(_) | None => return false,
            };
            let state = replica.state();
            let state = state.read();
            let hashes = (state.hash(), state.hash_history());
            views.push((state.applied_index(), hashes, state.recompute_hash()));
            leaders += u64::from(replica.raft().role() == RoleKind::Leader);
            if replica.raft().commit_index().0 != state.applied_index()
                || state.missing_history().is_some()
                || !node.has_replayed()
            {
                return false;
            }
        }
        let first = views.first().copied();
        is_done
            && leaders == 1
            && views.iter().all(|view| Some(*view) == first && view.1.0 == view.2)
    }

    pub(super) fn describe_pending(&self) -> String {
        let outstanding = |client: &Client| client.outstanding(&self.ctx.watch_checker);
        let mut text: Vec<String> = self.clients.iter().flat_map(outstanding).collect();
        text.extend(self.operator.as_ref().map(Operator::state));
        text.extend(self.healing.as_ref().map(Healing::state));
        text.extend(self.pipeline.as_ref().map(Pipeline::describe));
        text.push(format!("members: {:?}", self.ctx.oracle.members().committed()));
        for (at, node) in self.nodes.iter().enumerate() {
            let requests = node.requests();
            let state = match node.replica() {
                Some(replica) => {
                    let raft = replica.raft();
                    let state = replica.state();
                    let state = state.read();
                    format!(
                        "{:?} of term {}, last {}, commit {}, applied {}, state {:032x}, \
                         history {:x?}, missing history {:?}, has replayed {}",
                        raft.role(),
                        raft.term(),
                        raft.last_index(),
                        raft.commit_index(),
                        state.applied_index(),
                        state.hash(),
                        state.hash_history(),
                        state.missing_history(),
                        node.has_replayed()
                    )
                }
                None => "no replica".to_owned(),
            };
            text.push(format!("node {}: {requests} requests unanswered, {state}", at + 1));
            text.extend(node.describe_overload());
        }
        text.join("; ")
    }

    pub(super) fn check_results(&mut self) -> Result<(), String> {
        self.recorder.check(self.ctx.fault_budget.guarantee() == Guarantee::Survival)?;
        self.recorder.check_changes(&self.ctx.watch_checker)?;
        self.ctx.watch_checker.end()?;
        self.ctx.lock_grants.check()?;
        access::check(self.ctx.watch_checker.keys())?;
        if self.plan.preserves_durable_data() { self.check_disks() } else { Ok(()) }
    }

    /// Checks every member's disk with the independent reader. The disk must hold the member's
    /// votes and acknowledged entries. Each committed entry after the newest checkpoint must match
    /// what the leader sent.
    fn check_disks(&mut self) -> Result<(), String> {
        let oracle = &mut self.ctx.oracle;
        let members = oracle.members().committed().cloned();
        for node in &self.nodes {
            let (id, Some(replica)) = (node.id(), node.replica()) else { continue };
            if !members.as_ref().is_some_and(|members| members.contains(id)) {
                continue;
            }
            let (durable, durable_seq) = replica.engine().durable();
            let found = disk_reader::read(node.disk(), durable_seq, node.keyring().is_some());
            let found = found.map_err(|error| format!("the disk of node {id}: {error}"))?;
            oracle.started(id, (found.term, found.vote), found.last_index);
            // Check only up to this node's durable index: the node may have applied a committed
            // entry that is not yet on its own disk.
            let upto = durable.index.min(oracle.committed());
            for index in found.checkpoint + 1..=upto {
                let held = found.entries.get(&index);
                oracle.holds(id, index, held.copied());
            }
        }
        oracle.failure().map_or(Ok(()), |reason| Err(reason.to_owned()))
    }
}
