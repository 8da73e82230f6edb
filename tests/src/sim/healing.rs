//! Takes disks away from a cluster that changes its own membership, and checks what it does.
//!
//! One [`Episode`] runs at a time, concurrently with the workload and the faults. A disk that is
//! taken away is kept, so that it can return. The checks, in addition to those of every run:
//!
//! - Only a member whose disk was taken loses its vote, however long the others are unreachable.
//! - A member is not demoted before the configured delay has passed.
//! - Without a surviving quorum, no empty node becomes a member of any cluster.
//! - A member that the operator removed does not return by itself.
//! - Every episode ends with all members as voters; otherwise the run does not converge.
//!
//! Not simulated: two incarnations that run at the same time, because each ID is one machine.

use engine::disk::simulated::{SimDisk, SimFaults};
use protocol::MemberChange;
use raft::{Membership, NodeId, Raft, RoleKind};
use replica::membership::{ClusterId, Member, MemberTable};

use super::context::{Context, Event};
use super::links::host_of;
use super::network::Power;
use super::node::Node;
use super::oracle::DiskRecord;
use super::profile::Plan;
use super::profile::healing::{Episode, HealingPlan, Interruption, Stage};
use super::random::Random;

/// How long the cluster is watched, beyond the replacement delay, while it must change nothing.
const WATCH_US: u64 = 4_000_000;
/// Interval between the operator's repeated requests, in microseconds.
const RETRY_US: u64 = 300_000;

/// Runs the episodes of the `heal` profile.
pub struct Healing {
    plan: HealingPlan,
    disk_faults: SimFaults,
    /// The shortest simulated time in which a node's clock can measure the replacement delay.
    delay_us_min: u64,
    random: Random,
    /// The number of machines in use. Between episodes, all of them are voters.
    size: usize,
    running: Option<Running>,
    next_us: u64,
    has_begun: bool,
}

/// The state of the current episode.
struct Running {
    episode: Episode,
    victims: Vec<Victim>,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    /// The operator asks for the removal of a member.
    Removing(NodeId),
    /// No empty node may become a member until this time.
    Watching { until_us: u64 },
    /// The operator asks to add a node.
    Adding(NodeId),
    /// The cluster is on its way back to a full set of voters.
    Healing(Option<(Stage, Interruption)>),
}

/// A machine whose disk was exchanged.
struct Victim {
    /// The member on the original disk.
    old: Member,
    /// The disk that is not in the machine, and what its incarnation has promised.
    spare: Option<(SimDisk, DiskRecord)>,
    /// The earliest time at which the member may be demoted.
    due_us: u64,
}

impl Healing {
    /// Creates the driver of a run with `healing`, before any node has started.
    pub fn new(plan: &Plan, healing: HealingPlan, random: Random) -> Healing {
        Healing {
            delay_us_min: healing.policy.replace_after.0 * 1_000_000 / (1_000_000 + plan.drift_ppm),
            plan: healing,
            disk_faults: plan.disk.clone(),
            random,
            size: plan.nodes,
            running: None,
            next_us: 0,
            has_begun: false,
        }
    }

    /// Whether no episode is running or still to come.
    pub fn is_done(&self) -> bool {
        self.running.is_none() && (self.has_begun || self.plan.only.is_none())
    }

    /// Describes the current episode, for a failure message.
    pub fn state(&self) -> String {
        let running = self.running.as_ref().map(|running| {
            let victims: Vec<Member> = running.victims.iter().map(|victim| victim.old).collect();
            (running.episode, running.phase, victims)
        });
        format!("episode: {running:?}")
    }

    /// Begins, checks or advances an episode.
    pub fn tick(&mut self, nodes: &mut [Node], ctx: &mut Context) {
        if self.plan.grows_at_bootstrap && self.size < nodes.len() {
            // As in a rolling update, the highest initial member has the longer list first.
            nodes[self.size - 1].list_peers(nodes.len());
            ctx.oracle.count("growths during bootstrap");
            self.begin(Episode::Grow, nodes, ctx);
        }
        let Some(committed) = ctx.oracle.members().committed().cloned() else { return };
        self.check(&committed, nodes, ctx);
        if let Some(running) = self.running.take() {
            self.running = self.advance(running, &committed, nodes, ctx);
            return;
        }
        let is_wanted =
            if self.plan.only.is_some() { !self.has_begun } else { !ctx.faults_stopped };
        // Only an operator may replace a member that had the last copy of the feed.
        let has_feed = |node: &Node| {
            node.replica().is_none_or(|replica| replica.state().read().feed().gap().is_none())
        };
        if is_wanted
            && ctx.now_us() >= self.next_us
            && self.is_whole(nodes, ctx)
            && nodes[..self.size].iter().all(has_feed)
        {
            let episode = self.plan.only.unwrap_or_else(|| Episode::draw(&mut self.random));
            self.begin(episode, nodes, ctx);
        }
    }

    /// Interrupts the current replacement once it has reached the planned stage. Called after every
    /// event-loop iteration, because some stages last only one round trip.
    pub fn interrupt(&mut self, nodes: &mut [Node], ctx: &mut Context) {
        let Some(Running { phase: Phase::Healing(Some((wanted, interruption))), victims, .. }) =
            &self.running
        else {
            return;
        };
        let (interruption, old) = (*interruption, victims[0].old);
        let Some(leader) = leader(nodes) else { return };
        let stage = stage_of(leader.membership(), old, &nodes[index(old.id)]);
        let Some(stage) = stage.filter(|stage| stage >= wanted) else { return };
        let leader = leader.id();
        ctx.note(&[stage as u64], || format!("{interruption:?} at stage {stage:?}"));
        ctx.oracle.count(mark(stage, interruption));
        let mut running = self.running.take().expect("an episode is running");
        running.phase = Phase::Healing(None);
        match interruption {
            Interruption::LeaderDies => {
                power_off(&mut nodes[index(leader)], ctx);
                ctx.schedule.after(self.random.below(3_000_000), Event::Boot { node: leader });
            }
            Interruption::OldDiskReturns => self.exchange(&mut running.victims[0], nodes, ctx),
        }
        self.running = Some(running);
    }

    fn begin(&mut self, episode: Episode, nodes: &mut [Node], ctx: &mut Context) {
        let until_us = ctx.now_us() + self.plan.policy.replace_after.0 + WATCH_US;
        let (count, phase) = match episode {
            Episode::LoseOne(interruption) => (1, Phase::Healing(interruption)),
            Episode::LoseTwo if self.size >= 5 => (2, Phase::Healing(None)),
            Episode::LoseMajority => (self.size / 2 + 1, Phase::Watching { until_us }),
            Episode::LoseAll => (self.size, Phase::Watching { until_us }),
            Episode::Grow if self.size < nodes.len() => (0, Phase::Healing(None)),
            Episode::Remove => (0, Phase::Removing(self.any_members(1)[0])),
            Episode::LoseTwo | Episode::Grow => return,
        };
        ctx.note(&[count as u64], || format!("episode begins: {episode:?}"));
        if episode == Episode::Grow {
            let spares = std::mem::replace(&mut self.size, nodes.len())..nodes.len();
            for node in &mut nodes[spares] {
                self.install(node, None, ctx);
            }
        } else if self.plan.pins_cluster_id || episode == Episode::LoseAll {
            let replica = nodes[0].replica().expect("all members are running");
            let cluster_id = ClusterId(replica.node_status().cluster_id);
            for node in nodes.iter_mut() {
                node.pin_cluster(cluster_id);
            }
        }
        let ids = self.any_members(count);
        let victims = ids.into_iter().map(|id| self.wipe(id, nodes, ctx)).collect();
        self.running = Some(Running { episode, victims, phase });
        self.has_begun |= self.plan.only == Some(episode);
    }

    /// Returns the episode's next state, or `None` if it has ended.
    fn advance(
        &mut self,
        mut running: Running,
        committed: &Membership,
        nodes: &mut [Node],
        ctx: &mut Context,
    ) -> Option<Running> {
        let now_us = ctx.now_us();
        match running.phase {
            Phase::Removing(id) if !committed.contains(id) => {
                power_off(&mut nodes[index(id)], ctx);
                let old = Member { id, incarnation: 0 };
                running.victims.push(Victim { old, spare: None, due_us: 0 });
                self.exchange(&mut running.victims[0], nodes, ctx);
                running.phase = Phase::Watching { until_us: now_us + WATCH_US };
            }
            Phase::Removing(id) => self.request(MemberChange::Remove { node: id.0 }, nodes, ctx),
            Phase::Watching { until_us } if now_us < until_us => {}
            Phase::Watching { .. } if running.episode == Episode::Remove => {
                running.phase = Phase::Adding(running.victims[0].old.id);
            }
            Phase::Watching { .. } => {
                running.victims.iter_mut().for_each(|victim| self.exchange(victim, nodes, ctx));
                running.phase = Phase::Healing(None);
            }
            Phase::Adding(id) if committed.contains(id) => running.phase = Phase::Healing(None),
            Phase::Adding(id) => {
                self.request(MemberChange::Add { node: id.0, votes: true }, nodes, ctx);
            }
            Phase::Healing(_) if self.is_whole(nodes, ctx) => {
                count_outcome(&running, ctx);
                self.next_us = now_us + self.random.within(&self.plan.pause_us);
                return None;
            }
            // An old disk that has returned too late was rejected, so the new one goes back in.
            Phase::Healing(_) => {
                for victim in &mut running.victims {
                    if nodes[index(victim.old.id)].is_retired() {
                        ctx.oracle.count("old disks rejected");
                        self.exchange(victim, nodes, ctx);
                    }
                }
            }
        }
        Some(running)
    }

    fn check(&self, committed: &Membership, nodes: &[Node], ctx: &mut Context) {
        let (now_us, running) = (ctx.now_us(), self.running.as_ref());
        let victims = running.map_or(&[][..], |running| &running.victims);
        let phase = running.map(|running| running.phase);
        let is_growing = running.is_some_and(|running| running.episode == Episode::Grow);
        for id in self.ids().filter(|id| !committed.voters.ids.contains(id)) {
            let victim = victims.iter().find(|victim| victim.old.id == id);
            let is_expected = is_growing
                || phase == Some(Phase::Removing(id))
                || victim.is_some_and(|victim| now_us >= victim.due_us);
            ctx.oracle.expect(is_expected, || match victim {
                Some(_) => format!("node {id} was demoted before the delay had passed"),
                None => format!("node {id} lost its vote although it has its disk"),
            });
        }
        if matches!(phase, Some(Phase::Watching { .. })) {
            for id in victims.iter().map(|victim| victim.old.id) {
                ctx.oracle.expect(nodes[index(id)].replica().is_none(), || {
                    format!("the empty node {id} became a member in {}", self.state())
                });
            }
        }
    }

    /// Whether all machines in use are running voters that the leader hears from, and no change is
    /// in progress. The cluster then survives the loss of any minority.
    fn is_whole(&self, nodes: &[Node], ctx: &Context) -> bool {
        let members = ctx.oracle.members();
        let is_voter = |node: &Node| {
            members.committed().is_some_and(|it| it.voters.ids.contains(&node.id()))
                && node.member().is_some_and(|member| members.contains(member))
                && node.replica().is_some_and(|replica| replica.raft().recovery_id().is_none())
        };
        members.is_settled()
            && nodes[..self.size].iter().all(is_voter)
            && leader(nodes).is_some_and(|leader| {
                leader.is_leader_ready() && leader.peers().all(|peer| peer.active)
            })
    }

    /// Restarts a member with an empty disk. The leader was connected to it until now.
    fn wipe(&mut self, id: NodeId, nodes: &mut [Node], ctx: &mut Context) -> Victim {
        let old = nodes[index(id)].member().expect("all members are running");
        let mut victim = Victim { old, spare: None, due_us: ctx.now_us() + self.delay_us_min };
        self.exchange(&mut victim, nodes, ctx);
        victim
    }

    /// Restarts a machine with its other disk, which is an empty one at first.
    fn exchange(&mut self, victim: &mut Victim, nodes: &mut [Node], ctx: &mut Context) {
        let node = &mut nodes[index(victim.old.id)];
        victim.spare = Some(self.install(node, victim.spare.take(), ctx));
    }

    fn install(
        &mut self,
        node: &mut Node,
        disk: Option<(SimDisk, DiskRecord)>,
        ctx: &mut Context,
    ) -> (SimDisk, DiskRecord) {
        let (id, (disk, record)) = (node.id(), disk.unzip());
        ctx.note(&[id.0], || format!("node {id} gets another disk; empty: {}", disk.is_none()));
        power_off(node, ctx);
        node.list_peers(self.size);
        let removed = node.exchange_disk(disk, self.disk_faults.clone());
        let boot_us = ctx.now_us().max(node.disk().now_us()) + self.random.skewed(&(1..=500_000));
        ctx.schedule.at(boot_us, Event::Boot { node: id });
        (removed, ctx.oracle.exchange_disk(id, record))
    }

    fn request(&mut self, change: MemberChange, nodes: &mut [Node], ctx: &mut Context) {
        if let Some(leader) = leader(nodes).map(Raft::id).filter(|_| ctx.now_us() >= self.next_us) {
            self.next_us = ctx.now_us() + RETRY_US;
            ctx.note(&[leader.0], || format!("operator requests: {change:?}"));
            nodes[index(leader)].request_change(change, ctx);
        }
    }

    fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        (1..=self.size as u64).map(NodeId)
    }

    fn any_members(&mut self, count: usize) -> Vec<NodeId> {
        let mut ids: Vec<NodeId> = self.ids().collect();
        (0..count).map(|_| ids.swap_remove(self.random.index(ids.len()))).collect()
    }
}

fn index(id: NodeId) -> usize {
    usize::try_from(id.0 - 1).expect("node ids are small")
}

/// The running leader with the highest term.
fn leader(nodes: &[Node]) -> Option<&Raft> {
    let rafts = nodes.iter().filter_map(|node| Some(node.replica()?.raft()));
    rafts.filter(|raft| raft.role() == RoleKind::Leader).max_by_key(|raft| raft.term())
}

fn power_off(node: &mut Node, ctx: &mut Context) {
    node.end_process(true, false);
    ctx.network.set_power(host_of(node.id()), Power::Off);
}

/// The stage of the replacement of `old`, which ran on `node`. `None` before the empty node runs.
fn stage_of(membership: &Membership, old: Member, node: &Node) -> Option<Stage> {
    let table = MemberTable::from_membership(membership).unwrap_or_default();
    let is_recorded = table.get(old.id).is_some_and(|info| info.member != old);
    Some(match (is_recorded, membership.voters.ids.contains(&old.id)) {
        (false, true) => node.is_up().then_some(Stage::Waiting)?,
        (false, false) if membership.is_joint() => Stage::Demoting,
        (false, false) => Stage::Demoted,
        (true, false) if node.replica().is_none() => Stage::Recorded,
        (true, false) => Stage::Admitted,
        (true, true) => Stage::Promoting,
    })
}

/// The name under which an interruption is counted.
pub fn mark(stage: Stage, interruption: Interruption) -> &'static str {
    let (leader_dies, old_disk_returns) = match stage {
        Stage::Waiting => ("leader died before demotion", "old disk back before demotion"),
        Stage::Demoting => ("leader died during demotion", "old disk back during demotion"),
        Stage::Demoted => ("leader died after demotion", "old disk back after demotion"),
        Stage::Recorded => ("leader died before admission", "old disk back before admission"),
        Stage::Admitted => ("leader died after admission", "old disk back after admission"),
        Stage::Promoting => ("leader died during promotion", "old disk back during promotion"),
    };
    match interruption {
        Interruption::LeaderDies => leader_dies,
        Interruption::OldDiskReturns => old_disk_returns,
    }
}

fn count_outcome(running: &Running, ctx: &mut Context) {
    ctx.note(&[], || format!("episode ends: {:?}", running.episode));
    ctx.oracle.count(match running.episode {
        Episode::LoseOne(_) if ctx.oracle.members().contains(running.victims[0].old) => {
            "old disks kept"
        }
        Episode::LoseOne(_) => "members replaced automatically",
        Episode::LoseTwo => "pairs replaced automatically",
        Episode::LoseMajority => "majorities lost",
        Episode::LoseAll => "clusters lost",
        Episode::Grow => "growths",
        Episode::Remove => "removed members kept out",
    });
}
