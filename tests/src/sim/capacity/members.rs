//! Restarts and replaces the members of a full cluster.

use protocol::MemberChange;
use raft::{NodeId, RoleKind};

use crate::sim::context::{Context, Event};
use crate::sim::links::host_of;
use crate::sim::network::Power;
use crate::sim::node::Node;
use crate::sim::operator::MachineAction;
use crate::sim::profile::capacity::CapacityPlan;
use crate::sim::random::Random;

/// Interval between the operator's repeated requests, in microseconds.
const RETRY_US: u64 = 300_000;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Kind {
    None,
    RestartLeader,
    RestartAll,
    Replace,
    /// The follower keeps one full state, and must catch up with another in the next cycle.
    StopFollower,
    StartFollower,
}

const KINDS: [Kind; CapacityPlan::CYCLES] = [
    Kind::None,
    Kind::RestartLeader,
    Kind::Replace,
    Kind::StopFollower,
    Kind::StartFollower,
    Kind::RestartAll,
    Kind::StopFollower,
    Kind::StartFollower,
    Kind::RestartAll,
    Kind::Replace,
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// Waits until the cluster can tolerate the disturbance.
    Waiting,
    Removing(NodeId),
    Adding(NodeId),
    Recovering,
    Ended,
}

/// What happens to the members in one cycle.
#[derive(Debug)]
pub(super) struct Disturbance {
    kind: Kind,
    stage: Stage,
    /// The earliest time of the operator's next request.
    next_us: u64,
}

impl Disturbance {
    pub(super) fn of(cycle: usize) -> Disturbance {
        let kind = KINDS[cycle];
        Disturbance { kind, stage: Stage::Waiting, next_us: 0 }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.stage == Stage::Ended
    }

    /// Takes the next step. The caller must carry out the returned action.
    pub(super) fn advance(
        &mut self,
        nodes: &mut [Node],
        random: &mut Random,
        ctx: &mut Context,
    ) -> Option<MachineAction> {
        let members = ctx.oracle.members();
        let is_member = |id| members.committed().is_some_and(|it| it.contains(id));
        match self.stage {
            Stage::Waiting if self.kind == Kind::StartFollower || is_whole(nodes, ctx) => {
                return self.begin(nodes, random, ctx);
            }
            Stage::Removing(id) if is_member(id) => {
                self.request(MemberChange::Remove { node: id.0 }, nodes, ctx);
            }
            Stage::Removing(id) => {
                self.stage = Stage::Adding(id);
                let peers = nodes.iter().map(Node::id).filter(|peer| *peer != id);
                return Some(MachineAction::Install(id, peers.collect()));
            }
            Stage::Adding(id) if is_member(id) => self.stage = Stage::Recovering,
            Stage::Adding(id) => {
                self.request(MemberChange::Add { node: id.0, votes: true }, nodes, ctx);
            }
            Stage::Recovering if is_whole(nodes, ctx) => self.stage = Stage::Ended,
            Stage::Waiting | Stage::Recovering | Stage::Ended => {}
        }
        None
    }

    fn begin(
        &mut self,
        nodes: &mut [Node],
        random: &mut Random,
        ctx: &mut Context,
    ) -> Option<MachineAction> {
        let leader = nodes.iter().position(leads)?;
        let follower = (leader + 1) % nodes.len();
        ctx.note(&[self.kind as u64], || format!("at the limit: {:?}", self.kind));
        self.stage = Stage::Recovering;
        match self.kind {
            Kind::None => {}
            Kind::RestartLeader => restart(&mut nodes[leader], random, ctx),
            Kind::RestartAll => nodes.iter_mut().for_each(|node| restart(node, random, ctx)),
            Kind::Replace => {
                ctx.counters.count_fault("replace-when-full");
                self.stage = Stage::Removing(nodes[follower].id());
                return Some(MachineAction::Destroy(nodes[follower].id()));
            }
            Kind::StopFollower => {
                end_process(&mut nodes[follower], random, ctx);
                self.stage = Stage::Ended;
            }
            Kind::StartFollower => nodes.iter().for_each(|node| schedule_boot(node, 0, ctx)),
        }
        None
    }

    fn request(&mut self, change: MemberChange, nodes: &mut [Node], ctx: &mut Context) {
        let is_due = ctx.now_us() >= self.next_us;
        let is_history_lost = nodes.iter().filter_map(Node::replica).all(|replica| {
            let state = replica.state();
            let state = state.read();
            state.feed().gap().is_some() || state.missing_history().is_some()
        });
        if let Some(leader) = nodes.iter_mut().find(|node| is_due && leads(node)) {
            self.next_us = ctx.now_us() + RETRY_US;
            // A lost member with the last copy of the history can leave only after a compaction.
            if is_history_lost && matches!(change, MemberChange::Remove { .. }) {
                leader.request_compaction(ctx);
            }
            leader.request_change(change, ctx);
        }
    }
}

/// Describes the progress and the disk of each node, for a failure message.
pub(super) fn describe(nodes: &[Node]) -> String {
    let describe_node = |node: &Node| {
        let progress = node.replica().map(|replica| {
            let applied = replica.state().read().applied_index();
            let (raft, engine) = (replica.raft(), replica.engine());
            let status = engine.status();
            let checkpoints: Vec<_> =
                engine.checkpoints().iter().map(|it| (it.at.index, it.body_bytes)).collect();
            format!(
                "{:?}, log {} to {}, applied {applied}, {:?}, {} log files ({} live, {} held, {} \
                 free), spare {}, checkpoints {checkpoints:?}, relief {}, quorum credit {:?}",
                raft.role(),
                status.log_start.index,
                status.last.index,
                status.room,
                status.slots,
                status.slots_live,
                status.slots_held,
                status.slots_ready,
                status.spare_bytes,
                engine.expects_relief(),
                raft.quorum_credit_bytes(),
            )
        });
        format!("node {}: {progress:?}, {} bytes on disk", node.id(), node.disk().used_bytes())
    };
    nodes.iter().map(describe_node).collect::<Vec<_>>().join("; ")
}

fn leads(node: &Node) -> bool {
    node.replica().is_some_and(|replica| replica.raft().role() == RoleKind::Leader)
}

/// Whether every node is a voter that has applied all committed entries.
fn is_whole(nodes: &[Node], ctx: &Context) -> bool {
    let members = ctx.oracle.members();
    let is_current = |node: &Node| {
        members.committed().is_some_and(|it| it.voters.ids.contains(&node.id()))
            && node.replica().is_some_and(|replica| {
                replica.raft().recovery_id().is_none()
                    && replica.state().read().applied_index() >= ctx.oracle.committed()
            })
    };
    members.is_settled() && nodes.iter().any(leads) && nodes.iter().all(is_current)
}

fn restart(node: &mut Node, random: &mut Random, ctx: &mut Context) {
    end_process(node, random, ctx);
    schedule_boot(node, random.below(500_000), ctx);
}

/// Kills a node's process, or cuts its power.
fn end_process(node: &mut Node, random: &mut Random, ctx: &mut Context) {
    ctx.counters.count_fault("down-when-full");
    let is_power = node.end_process(random.chance(500_000), false);
    ctx.network.set_power(host_of(node.id()), if is_power { Power::Off } else { Power::NoProcess });
}

/// Starts a node after `after_us`, unless it is running by then.
fn schedule_boot(node: &Node, after_us: u64, ctx: &mut Context) {
    let boot_us = (ctx.now_us() + after_us).max(node.disk().now_us());
    ctx.schedule.at(boot_us, Event::Boot { node: node.id() });
}
