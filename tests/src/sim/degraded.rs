//! The `degraded` profile: one lasting [condition](Condition), during which the cluster must serve.
//!
//! The other profiles require progress only after their faults have ended. Here, clients of all
//! three APIs write, watch, keep sessions alive and contend for locks throughout the fault, and
//! `Liveness` checks what they get against the scenario's bounds.
//!
//! Each node starts with etcd and ZooKeeper clients of its own. Like real ones, they move to the
//! next node only if their node ends the connection or stays silent for too long.

use engine::disk::simulated::SimFaults;
use raft::{NodeId, RoleKind};

use self::etcd::EtcdClient;
use self::liveness::Liveness;
use self::native::NativeClient;
use self::overload::OverloadedClient;
use self::rebuild::Rebuild;
use self::zookeeper::{Job, ZooKeeperClient};
use super::client::Client;
use super::context::{Context, Event};
use super::links::host_of;
use super::network::{Host, Power};
use super::node::Node;
use super::profile::degraded::{Condition, Scenario, Topology, Victim};
use super::profile::{FaultAction, Plan};
use super::random::Random;

mod endpoint;
mod etcd;
mod liveness;
mod native;
mod overload;
mod rebuild;
mod zookeeper;

/// Interval at which the clients act and the bounds are checked, in microseconds.
pub const TICK_US: u64 = 5_000;
/// How long before the condition the clients start, in microseconds.
const CONNECT_US: u64 = 500_000;
/// The one-way delay between the sites of a partitioned cluster, in microseconds.
const SITE_DELAY_US: u64 = 5_000;
/// The number of native clients.
const NATIVE_CLIENTS: usize = 2;

/// Runs one scenario.
pub struct Degraded {
    scenario: Scenario,
    disk_faults: SimFaults,
    random: Random,
    end_us: u64,
    /// When the condition is next applied: at its start, and again in each of its periods.
    next_us: u64,
    /// How often the condition has been applied.
    rounds: usize,
    /// When the leader is killed, if that is still to come.
    kill_us: Option<u64>,
    /// When the links deliver packets again, during a dropout.
    reconnect_us: Option<u64>,
    /// The rebuild of a follower, once a condition with one has begun.
    rebuild: Option<Rebuild>,
    liveness: Liveness,
    native: Vec<NativeClient>,
    /// The client that overloads its link, if the scenario has one. Its process is the last.
    overloaded: Option<OverloadedClient>,
    etcd: Vec<EtcdClient>,
    zookeeper: Vec<ZooKeeperClient>,
}

impl Degraded {
    /// Returns the driver and the processes of its native clients, whose host indexes follow those
    /// of the ordinary clients.
    pub fn new(scenario: Scenario, plan: &Plan, mut random: Random) -> (Degraded, Vec<Client>) {
        let process = |at| Client::driven(plan.clients + at, plan, random.split());
        let begin_us = plan.duration_us - scenario.duration_us();
        let overloaded = OverloadedClient::of(scenario, begin_us);
        let count = NATIVE_CLIENTS + usize::from(overloaded.is_some());
        let processes = (0..count).map(process).collect();
        // An early kill finds the timeouts at their minimum, and a late one finds them adapted.
        let kill_us = begin_us + random.below(10 * scenario.step_us() + 1);
        let jobs = |at| [Job::Write, Job::Lock].map(|job| ZooKeeperClient::new(at, job, scenario));
        let degraded = Degraded {
            scenario,
            disk_faults: plan.disk.clone(),
            random,
            end_us: plan.duration_us,
            next_us: begin_us,
            rounds: 0,
            kill_us: scenario.kills_leader.then_some(kill_us),
            reconnect_us: None,
            rebuild: None,
            liveness: Liveness::new(scenario.bounds()),
            native: (0..NATIVE_CLIENTS).map(|at| NativeClient::new(at, scenario)).collect(),
            overloaded,
            etcd: (0..plan.nodes).map(|at| EtcdClient::new(at, scenario)).collect(),
            zookeeper: (0..plan.nodes).flat_map(jobs).collect(),
        };
        (degraded, processes)
    }

    /// Runs the clients, checks the bounds and injects the faults that are due. Returns an action
    /// that the caller must carry out.
    pub fn tick(
        &mut self,
        nodes: &mut [Node],
        processes: &mut [Client],
        ctx: &mut Context,
    ) -> Option<FaultAction> {
        let (now_us, liveness) = (ctx.now_us(), &mut self.liveness);
        if self.rounds == 0 && now_us + CONNECT_US < self.next_us {
            return None;
        }
        liveness.advance(now_us);
        for (client, process) in self.native.iter_mut().zip(&mut *processes) {
            client.tick(process, liveness, ctx);
        }
        if let Some(client) = &mut self.overloaded {
            client.tick(&mut processes[NATIVE_CLIENTS], liveness, ctx);
        }
        self.etcd.iter_mut().for_each(|client| client.tick(nodes, liveness, ctx));
        self.zookeeper.iter_mut().for_each(|client| client.tick(nodes, liveness, ctx));
        // A sole node serves no client while it opens its log, however its timeouts are set.
        if let [node] = nodes
            && node.service(now_us).is_none()
        {
            liveness.excuse_outage();
        }
        let term = nodes.iter().filter_map(|node| Some(node.replica()?.raft().term().0)).max();
        if let Err(reason) = liveness.check(term.unwrap_or(0)) {
            ctx.oracle.fail(|| format!("{}: {reason}", self.scenario));
        }
        if self.reconnect_us.take_if(|at_us| *at_us <= now_us).is_some() {
            ctx.network.unblock(&links(nodes));
        }
        if now_us >= self.next_us {
            self.liveness.begin();
            ctx.note(&[], || format!("condition: {}", self.scenario));
            self.next_us = self.apply(nodes, ctx).map_or(u64::MAX, |period_us| now_us + period_us);
            self.rounds += 1;
        }
        if let Some(rebuild) = &mut self.rebuild {
            return rebuild.tick(nodes, ctx);
        }
        let node = leader(nodes).filter(|_| self.kill_us.is_some_and(|at_us| at_us <= now_us))?;
        self.kill_us = None;
        self.liveness.restart_pauses();
        ctx.counters.count_fault("kill");
        ctx.note(&[node.0], || format!("fault: kill (node {node})"));
        let for_us = if nodes.len() == 1 { 100_000 } else { self.end_us - now_us };
        Some(FaultAction::Down { node, is_power: false, for_us })
    }

    /// Disconnects the clients at the end of the condition.
    pub fn finish(self, processes: &mut [Client], ctx: &mut Context) {
        ctx.note(&[], || format!("measured: {}: {}", self.scenario, self.liveness));
        ctx.oracle.expect(self.kill_us.is_none(), || format!("{}: no leader", self.scenario));
        if let Some(client) = &self.overloaded {
            client.check_throughput(ctx);
        }
        if let Some(Err(reason)) = self.rebuild.map(|rebuild| rebuild.check(ctx)) {
            ctx.oracle.fail(|| format!("{}: {reason}", self.scenario));
        }
        for process in processes {
            process.replace_core(ctx);
        }
    }

    /// Applies the condition. Returns its period in microseconds, if it repeats.
    fn apply(&mut self, nodes: &mut [Node], ctx: &mut Context) -> Option<u64> {
        let (now_us, rest_us) = (ctx.now_us(), self.end_us.saturating_sub(ctx.now_us()));
        let stall = |node: &Node, for_us| {
            node.disk().advance(now_us);
            node.disk().stall(for_us);
        };
        match self.scenario.condition {
            Condition::Healthy | Condition::OverloadedClient(_) => {}
            Condition::SlowDisks(flush_us) => {
                let (write_us, sync_us) = (flush_us..=flush_us, flush_us..=flush_us);
                for node in nodes {
                    let (write_us, sync_us) = (write_us.clone(), sync_us.clone());
                    node.disk().set_faults(SimFaults {
                        write_us,
                        sync_us,
                        ..self.disk_faults.clone()
                    });
                }
            }
            Condition::SlowLinks(delay_us) => delay(&links(nodes), delay_us, rest_us, ctx),
            Condition::DistantRebuild(delay_us) => {
                delay(&links(nodes), delay_us, rest_us, ctx);
                self.rebuild = Some(Rebuild::new(self.pick(Victim::Follower, nodes).id(), now_us));
            }
            Condition::Partition(topology) => self.partition(topology, nodes, ctx),
            Condition::RepeatedStalls => {
                for node in nodes {
                    stall(node, 1_000_000);
                }
                return Some(3_000_000);
            }
            Condition::LongStall => {
                for node in nodes {
                    stall(node, 4_000_000);
                }
            }
            Condition::Pauses => {
                let at = self.rounds % nodes.len();
                pause(&mut nodes[at], 700_000, ctx);
                return Some(1_000_000);
            }
            Condition::Dropouts => {
                ctx.network.block(&links(nodes));
                self.reconnect_us = Some(now_us + 300_000);
                return Some(2_000_000);
            }
            Condition::HungDisk(victim) => stall(self.pick(victim, nodes), rest_us),
            Condition::FullDisk(victim) => {
                let disk = self.pick(victim, nodes).disk();
                disk.set_capacity(Some(disk.used_bytes()));
            }
            Condition::HungLeader => pause(self.pick(Victim::Leader, nodes), rest_us, ctx),
        }
        None
    }

    fn partition(&mut self, topology: Topology, nodes: &mut [Node], ctx: &mut Context) {
        let leader = host_of(self.pick(Victim::Leader, nodes).id());
        let follower = host_of(self.pick(Victim::Follower, nodes).id());
        let has = |(from, to): (Host, Host), host| from == host || to == host;
        let is_between = |link| has(link, leader) && has(link, follower);
        let mut cut = links(nodes);
        match topology {
            Topology::LeaderLosesFollower => cut.retain(|&link| is_between(link)),
            Topology::LeaderReceivesNothing => cut.retain(|&(_, to)| to == leader),
            Topology::LeaderKeepsOneFollower => {
                let mut hosts = nodes.iter().map(|node| host_of(node.id()));
                let isolated = hosts.find(|&host| host != leader && host != follower);
                let isolated = isolated.expect("the cluster has five nodes");
                cut.retain(|&link| !is_between(link));
                delay(&cut, SITE_DELAY_US, self.end_us - ctx.now_us(), ctx);
                cut.retain(|&link| has(link, leader) || has(link, isolated));
            }
        }
        ctx.network.block(&cut);
    }

    fn pick<'a>(&mut self, victim: Victim, nodes: &'a mut [Node]) -> &'a mut Node {
        let leader = leader(nodes).expect("a healthy cluster has a leader after the warm-up");
        let at = nodes.iter().position(|node| node.id() == leader).expect("the leader is a node");
        let offset = match victim {
            Victim::Leader => 0,
            Victim::Follower => 1 + self.random.index(nodes.len() - 1),
        };
        &mut nodes[(at + offset) % nodes.len()]
    }
}

fn leader(nodes: &[Node]) -> Option<NodeId> {
    let rafts = nodes.iter().filter_map(|node| Some(node.replica()?.raft()));
    let leaders = rafts.filter(|raft| raft.role() == RoleKind::Leader);
    leaders.max_by_key(|raft| raft.term()).map(raft::Raft::id)
}

/// Both directions between all pairs of nodes.
fn links(nodes: &[Node]) -> Vec<(Host, Host)> {
    let hosts = || nodes.iter().map(|node| host_of(node.id()));
    let pairs = hosts().flat_map(|from| hosts().map(move |to| (from, to)));
    pairs.filter(|(from, to)| from != to).collect()
}

fn delay(links: &[(Host, Host)], delay_us: u64, for_us: u64, ctx: &mut Context) {
    for &(from, to) in links {
        ctx.network.clog(from, to, delay_us, for_us);
    }
}

fn pause(node: &mut Node, for_us: u64, ctx: &mut Context) {
    node.pause();
    ctx.network.set_power(host_of(node.id()), Power::Paused);
    ctx.schedule.after(for_us, Event::Resume { node: node.id(), start: node.start() });
}
