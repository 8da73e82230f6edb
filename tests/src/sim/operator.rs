//! A simulated operator that changes the membership concurrently with the workload and the faults.
//!
//! The operator has spare machines and sends the requests of `holdfast member` through its own
//! client. It follows the documented procedure: it lists the members before each request, runs one
//! job at a time, waits for each step to complete, and retries when the outcome is unknown. A disk
//! is destroyed only if the cluster can survive that; the node then returns with an empty disk and
//! is replaced.
//!
//! Installing a machine wipes its disk. The operator reinstalls nodes that the cluster reports as
//! non-members, so a wrong report loses data and fails the seed.
//!
//! Not simulated: a replaced node that keeps running next to its successor, because each id is one
//! machine here.

use std::collections::VecDeque;

use client::core::{Call, Micros};
use protocol::{MemberChange, MemberRole, MemberStatus, Members, Request, Response};
use raft::NodeId;

use super::client::Client;
use super::context::Context;
use super::node::Node;
use super::profile::operator::{Kind, OperatorPlan};
use super::random::Random;

/// How often the operator polls the member list while it waits for a membership change, in
/// microseconds.
const POLL_US: u64 = 50_000;
/// Timeout of one operator request, in microseconds.
const DEADLINE_US: u64 = 2_000_000;
/// How long the operator waits for a membership change before it repeats the request, in
/// microseconds.
const RETRY_US: u64 = 2_000_000;
/// How long the operator waits for a joining node to contact the leader, in microseconds. After
/// that, the operator reinstalls the node, because its configured peers may be gone.
const SILENCE_US: u64 = 6_000_000;

/// A step of a job, which is one administrative task such as adding a voter. Each step is expressed
/// as the condition that completes it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Step {
    /// The node has an empty disk, and the leader lists it as waiting to join.
    Waiting(NodeId),
    /// The node is a voter.
    Voter(NodeId),
    /// The node is a member.
    Member(NodeId),
    /// The node is not a member.
    Removed(NodeId),
    /// The node is the leader.
    Leader(NodeId),
    /// The election quorum has this size; 0 means a majority.
    ElectionQuorum(u8),
}

#[derive(Debug)]
struct Job {
    kind: Kind,
    /// Whether the job destroyed a member's disk, in which case it must not be abandoned.
    loses_disk: bool,
    steps: VecDeque<Step>,
    begun_us: u64,
    /// When the operator last sent the request for the job's current step.
    requested_us: Option<u64>,
    /// When the job's current step began.
    step_us: u64,
}

/// An operator action on a machine, which the simulator's main loop carries out.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum MachineAction {
    /// Give the machine an empty disk and start a process that joins through these peers.
    Install(NodeId, Vec<NodeId>),
    /// Destroy the machine. It stays down until it is installed again.
    Destroy(NodeId),
}

/// The simulated operator, which runs one job at a time. A job is an administrative task, such as
/// adding or replacing a member.
#[derive(Debug)]
pub struct Operator {
    plan: OperatorPlan,
    random: Random,
    job: Option<Job>,
    has_request: bool,
    next_us: u64,
    /// Whether the operator is done: fault injection has stopped, and a later member list showed no
    /// pending change.
    is_finished: bool,
}

impl Operator {
    /// Creates an idle operator.
    pub fn new(plan: OperatorPlan, random: Random) -> Operator {
        let (job, has_request, is_finished) = (None, false, false);
        Operator { plan, random, job, has_request, next_us: 1_000_000, is_finished }
    }

    /// Whether the operator has finished all its work.
    pub fn is_done(&self) -> bool {
        self.is_finished
    }

    /// Describes the operator's current job (an administrative task, such as adding a voter), for a
    /// failure message.
    pub fn state(&self) -> String {
        format!("operator: {:?}, finished: {}", self.job, self.is_finished)
    }

    /// Takes the operator's next step, using its dedicated `client`. Returns the machine actions to
    /// carry out.
    pub fn tick(
        &mut self,
        client: &mut Client,
        nodes: &[Node],
        ctx: &mut Context,
    ) -> Vec<MachineAction> {
        if self.has_request {
            let Some(answer) = client.take_result() else { return Vec::new() };
            self.has_request = false;
            self.next_us = ctx.now_us() + POLL_US;
            ctx.note(&[u64::from(answer.is_ok())], || format!("operator receives: {answer:?}"));
            return match answer {
                Ok(Response::Members(members)) => self.advance(&members, client, nodes, ctx),
                Ok(_) | Err(_) => Vec::new(),
            };
        }
        if ctx.now_us() >= self.next_us && !self.is_finished {
            self.send(Request::Members, client, ctx);
        }
        Vec::new()
    }

    fn send(&mut self, request: Request, client: &mut Client, ctx: &mut Context) {
        ctx.note(&[], || format!("operator requests: {request:?}"));
        let deadline = Micros(ctx.now_us() + DEADLINE_US);
        client.send_request(Call::to_leader(request, deadline), ctx);
        self.has_request = true;
    }

    /// Continues the operator's current job (an administrative task, such as adding a voter), or
    /// begins a new one.
    fn advance(
        &mut self,
        members: &Members,
        client: &mut Client,
        nodes: &[Node],
        ctx: &mut Context,
    ) -> Vec<MachineAction> {
        let now_us = ctx.now_us();
        let Some(job) = &mut self.job else { return self.begin(members, nodes, ctx) };
        while job.steps.front().is_some_and(|step| step.is_done(members)) {
            job.steps.pop_front();
            (job.requested_us, job.step_us) = (None, now_us);
        }
        let Some(step) = job.steps.front().copied() else {
            ctx.note(&[job.kind as u64], || format!("operator finished: {:?}", job.kind));
            if job.loses_disk {
                ctx.oracle.count("lost disks replaced");
            }
            self.end_job(now_us);
            return Vec::new();
        };
        let is_late = now_us > job.begun_us + self.plan.job_timeout_us;
        if is_late && !job.loses_disk && !ctx.faults_stopped {
            ctx.note(&[job.kind as u64], || format!("operator aborts: {job:?}"));
            self.end_job(now_us);
            return Vec::new();
        }
        let is_due = job.requested_us.is_none_or(|requested_us| now_us >= requested_us + RETRY_US);
        if let Step::Waiting(id) = step {
            let is_silent = now_us > job.step_us + SILENCE_US;
            let has_to_be_installed = !node(nodes, id).waits() || is_silent;
            if has_to_be_installed && member(members, id).is_none() && !members.changing {
                job.step_us = now_us;
                return vec![MachineAction::Install(id, listed(members, id))];
            }
        } else if let Some(request) = step.request(members).filter(|_| is_due) {
            job.requested_us = Some(now_us);
            // A lost member with the last copy of the history can leave only after a compaction.
            let is_stuck = job.loses_disk
                && matches!(step, Step::Removed(_))
                && ctx.faults_stopped
                && now_us > job.step_us + SILENCE_US;
            let compaction = is_stuck.then(|| compaction_of_lost_history(members, nodes)).flatten();
            self.send(compaction.unwrap_or(request), client, ctx);
        }
        Vec::new()
    }

    fn end_job(&mut self, now_us: u64) {
        self.job = None;
        self.next_us = now_us + self.random.within(&self.plan.pause_us);
    }

    fn begin(
        &mut self,
        members: &Members,
        nodes: &[Node],
        ctx: &mut Context,
    ) -> Vec<MachineAction> {
        if members.changing {
            return Vec::new();
        }
        // Look for a node whose disk was wiped after it was added to the cluster, but before it
        // learned that it was a member. Such a node must be removed and added again.
        let is_reinstalled = |id: &NodeId| {
            members.waiting.contains(&id.0)
                && member(members, *id).is_some()
                && node(nodes, *id).waits()
        };
        let reinstalled = (1..=nodes.len() as u64).map(NodeId).find(is_reinstalled);
        let planned = match reinstalled {
            Some(id) => {
                let steps = vec![Step::Removed(id), Step::Waiting(id), Step::Voter(id)];
                Some((Kind::Replace, steps, Vec::new()))
            }
            None if ctx.faults_stopped => {
                let joins = |member: &MemberStatus| member.role == MemberRole::Joining;
                self.is_finished = !members.members.iter().any(joins);
                None
            }
            None => {
                let kind = self.random.weighted(&self.plan.jobs);
                let plan = self.plan(kind, members, nodes, ctx);
                plan.map(|(steps, actions)| (kind, steps, actions))
            }
        };
        let Some((kind, steps, actions)) = planned else { return Vec::new() };
        ctx.note(&[kind as u64], || format!("operator starts: {kind:?}: {steps:?}"));
        let (now_us, loses_disk) = (ctx.now_us(), reinstalled.is_some() || !actions.is_empty());
        if loses_disk {
            ctx.oracle.count("disks lost");
        }
        let (steps, begun_us, requested_us, step_us) = (steps.into(), now_us, None, now_us);
        self.job = Some(Job { kind, loses_disk, steps, begun_us, requested_us, step_us });
        actions
    }

    /// Plans a membership job. Returns its steps, and the machine actions to carry out first.
    /// `None` if no suitable node exists.
    fn plan(
        &mut self,
        kind: Kind,
        members: &Members,
        nodes: &[Node],
        ctx: &Context,
    ) -> Option<(Vec<Step>, Vec<MachineAction>)> {
        let of = |role| {
            let with = members.members.iter().filter(move |member| member.role == role);
            with.map(|member| NodeId(member.peer.node)).collect::<Vec<_>>()
        };
        let (voters, learners) = (of(MemberRole::Voter), of(MemberRole::Learner));
        let ids = (1..=nodes.len() as u64).map(NodeId);
        let others: Vec<NodeId> = ids.filter(|id| member(members, *id).is_none()).collect();
        let any =
            |ids: &[NodeId], random: &mut Random| (!ids.is_empty()).then(|| *random.pick(ids));
        let random = &mut self.random;
        let steps = match kind {
            Kind::AddVoter => {
                let id = any(&others, random)?;
                vec![Step::Waiting(id), Step::Voter(id)]
            }
            Kind::AddLearner => {
                let id = any(&others, random)?;
                vec![Step::Waiting(id), Step::Member(id)]
            }
            Kind::Promote => vec![Step::Voter(any(&learners, random)?)],
            Kind::Remove | Kind::RemoveLeader if voters.len() < 2 => return None,
            Kind::Remove => {
                let members: Vec<NodeId> = voters.iter().chain(&learners).copied().collect();
                vec![Step::Removed(any(&members, random)?)]
            }
            Kind::RemoveLeader => vec![Step::Removed(NodeId(members.leader))],
            Kind::Replace => {
                let id = any(&voters, random).filter(|id| may_lose(*id, nodes, ctx))?;
                let steps =
                    vec![Step::Waiting(id), Step::Removed(id), Step::Waiting(id), Step::Voter(id)];
                return Some((steps, vec![MachineAction::Install(id, listed(members, id))]));
            }
            Kind::Substitute => {
                let id = any(&voters, random).filter(|id| may_lose(*id, nodes, ctx))?;
                let new = any(&others, random)?;
                let steps = vec![Step::Waiting(new), Step::Voter(new), Step::Removed(id)];
                return Some((steps, vec![MachineAction::Destroy(id)]));
            }
            Kind::Transfer => vec![Step::Leader(any(&voters, random)?)],
            Kind::Quorum => {
                let count = voters.len() as u64;
                let election = random.below(count - count / 2 + 1);
                let election = if election == 0 { 0 } else { count / 2 + election };
                vec![Step::ElectionQuorum(
                    u8::try_from(election).expect("the voter count is small"),
                )]
            }
        };
        Some((steps, Vec::new()))
    }
}

impl Step {
    fn is_done(self, members: &Members) -> bool {
        let role = |id| member(members, id);
        match self {
            Step::Waiting(id) => members.waiting.contains(&id.0),
            Step::Voter(id) => role(id) == Some(MemberRole::Voter) && !members.changing,
            Step::Member(id) => role(id).is_some() && !members.changing,
            Step::Removed(id) => role(id).is_none() && !members.changing,
            Step::Leader(id) => members.leader == id.0,
            Step::ElectionQuorum(0) => !members.changing,
            // An abandoned membership change may have been applied after all. If the requested
            // quorum size is invalid for the resulting voters, the step counts as done.
            Step::ElectionQuorum(election) => {
                let is_so = members.election_quorum == election || !may_elect(election, members);
                is_so && !members.changing
            }
        }
    }

    /// The request that completes this step, if one is needed.
    fn request(self, members: &Members) -> Option<Request> {
        let change = match self {
            Step::Waiting(_) => return None,
            Step::Leader(id) => return Some(Request::Transfer { node: Some(id.0) }),
            // The node id still belongs to a member with an older data directory, which must be
            // removed before the waiting node can join.
            Step::Voter(NodeId(node)) | Step::Member(NodeId(node))
                if members.waiting.contains(&node) && member(members, NodeId(node)).is_some() =>
            {
                MemberChange::Remove { node }
            }
            Step::Voter(id) => match member(members, id) {
                None => MemberChange::Add { node: id.0, votes: true },
                Some(MemberRole::Learner) => MemberChange::Promote { node: id.0 },
                Some(MemberRole::Joining | MemberRole::Voter | MemberRole::Leaving) => return None,
            },
            Step::Member(id) => MemberChange::Add { node: id.0, votes: false },
            Step::Removed(id) => MemberChange::Remove { node: id.0 },
            Step::ElectionQuorum(election) => MemberChange::Quorum { election },
        };
        Some(Request::ChangeMembers(change))
    }
}

fn member(members: &Members, id: NodeId) -> Option<MemberRole> {
    members.members.iter().find(|member| member.peer.node == id.0).map(|member| member.role)
}

/// Whether `election` is a valid election quorum size: from a majority up to all voters.
fn may_elect(election: u8, members: &Members) -> bool {
    let voters = members.members.iter().filter(|member| member.role == MemberRole::Voter).count();
    (voters / 2 + 1..=voters).contains(&usize::from(election))
}

/// The peers to configure for a joining node: all members except `but`, the joining node itself.
fn listed(members: &Members, but: NodeId) -> Vec<NodeId> {
    let ids = members.members.iter().map(|member| NodeId(member.peer.node));
    ids.filter(|id| *id != but).collect()
}

fn node(nodes: &[Node], id: NodeId) -> &Node {
    let at = usize::try_from(id.0 - 1).expect("node ids are small");
    nodes.get(at).expect("the index is within bounds")
}

/// Returns the request that gives up the history, if no running member has all of it.
fn compaction_of_lost_history(members: &Members, nodes: &[Node]) -> Option<Request> {
    let ids = members.members.iter().map(|member| NodeId(member.peer.node));
    let mut revision = None;
    for replica in ids.filter_map(|id| node(nodes, id).replica()) {
        let state = replica.state();
        let state = state.read();
        if state.feed().gap().is_none() && state.missing_history().is_none() {
            return None;
        }
        revision = revision.max(Some(state.revision()));
    }
    revision.map(|revision| Request::Compact { revision })
}

/// Whether the cluster survives losing the disk of voter `id`. All members must be running,
/// committed data must have another copy, the remaining voters must be able to elect and commit,
/// and no membership change may be in progress.
fn may_lose(id: NodeId, nodes: &[Node], ctx: &Context) -> bool {
    let members = ctx.oracle.members();
    let Some(membership) = members.committed().filter(|_| members.is_settled()) else {
        return false;
    };
    let (left, quorums) = (membership.voters.ids.len() - 1, membership.voters.quorums);
    let is_there = |id: &NodeId| node(nodes, *id).replica().is_some();
    membership.voters.ids.contains(&id)
        && membership.members().iter().all(is_there)
        && quorums.commit > 1
        && left >= usize::from(quorums.election.max(quorums.commit))
}
