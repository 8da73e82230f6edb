//! The simulation's main loop, which runs the cluster, the clients and the faults for one seed.
//!
//! A run has five phases. In the first, clients send requests while faults are injected. Then
//! injection stops, machines restart and partitions heal. The other four phases must each finish
//! within a time limit: all requests complete, all sessions close, every key is read a final time,
//! and all nodes converge to the same state. Finally the history is checked.

use engine::disk::simulated::SimFaults;
use raft::{NodeId, Raft, RoleKind};

use super::access::{self, Access};
use super::atlas::{Care, Claim};
use super::book::Book;
use super::client::{Client, Mood};
use super::ground::{Event, Ground};
use super::links::host_of;
use super::mutant::Mutant;
use super::nemesis::{Blow, Nemesis};
use super::network::{Host, NetEvent, NetFaults, NetOutput, Network, Power};
use super::node::{End, Node};
use super::operator::{Operator, Order};
use super::profile::{Plan, Profile};
use super::random::Random;
use super::reader;
use super::report::Report;
use super::script::Script;
use super::trace::Trace;

/// Time limit of each phase after the fault phase, in simulated microseconds.
const ACT_US: u64 = 20_000_000;
/// Interval between checks for the end of a phase, in microseconds.
const LOOK_US: u64 = 100_000;
/// Interval between the operator's steps, in microseconds.
const OPERATOR_US: u64 = 20_000;
/// How often the administrator and the tenants act, in microseconds.
const ACCESS_US: u64 = 5_000;
/// Number of failures tolerated on a node with a corrupt disk before it is rebuilt.
const PATIENCE_FAILURES: u32 = 1;
/// Restart delay under unlimited corruption, where a node may fail to start forever. Without it,
/// the run would do nothing but restart that node.
const REFUSED_US: u64 = 2_000_000;
/// More event-loop iterations than this in one simulated second indicate a busy loop.
const TURNS_PER_SECOND_MAX: u64 = 40_000;

/// Options of one simulation run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The seed.
    pub seed: u64,
    /// The profile.
    pub profile: Profile,
    /// Whether every event is printed.
    pub trace: bool,
    /// A deliberate bug to run with.
    pub mutant: Option<Mutant>,
    /// Maximum number of faults to inject.
    pub faults_max: Option<u64>,
}

impl Options {
    /// Default options: no trace output, no mutant and no fault limit.
    pub fn new(profile: Profile, seed: u64) -> Options {
        Options { seed, profile, trace: false, mutant: None, faults_max: None }
    }
}

/// Why a seed failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Failure {
    /// The time of the failure, in simulated microseconds.
    pub at_us: u64,
    /// A description of the violation.
    pub reason: String,
}

/// The phases of a run, in order.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Act {
    Faults,
    Answers,
    Leaving,
    Audit,
    Convergence,
    Over,
}

struct World {
    plan: Plan,
    ground: Ground,
    nodes: Vec<Node>,
    /// The workload clients, followed by the operator's client if there is one.
    clients: Vec<Client>,
    operator: Option<Operator>,
    /// The workload of the `access` profile, which uses the last clients. Such a run has no
    /// operator.
    access: Option<Access>,
    nemesis: Nemesis,
    random: Random,
    book: Book,
    act: Act,
    act_ends_us: u64,
    /// Number of faults that may still be injected.
    faults_left: u64,
    /// End of the current fault-free period.
    truce_ends_us: u64,
    /// Whether the final rebuild of unhealed disks has happened.
    has_lost_patience: bool,
}

/// Runs one seed to completion. The report is returned even if the seed fails.
pub fn run(options: Options) -> (Report, Result<(), Failure>) {
    World::new(options, Plan::new(options.profile, options.seed), None).play(options)
}

/// Runs a fuzzer input; see [`Script`]. `None` if the input is too short.
pub fn run_script(bytes: &[u8], trace: bool) -> Option<(Report, Result<(), Failure>)> {
    let script = Script::read(bytes)?;
    let plan = script.plan();
    let options = Options { trace, ..Options::new(plan.profile, script.seed) };
    Some(World::new(options, plan, Some(script)).play(options))
}

impl World {
    /// Runs to completion, applies the final checks, and builds the report.
    fn play(mut self, options: Options) -> (Report, Result<(), Failure>) {
        let result = self.run().and_then(|()| self.judge());
        let failure = result.map_err(|reason| Failure { at_us: self.ground.now_us(), reason });
        (self.report(options), failure)
    }

    fn new(options: Options, mut plan: Plan, script: Option<Script>) -> World {
        if options.mutant == Some(Mutant::DiskLosesWrites) {
            plan.disk.lost_write_ppm = 5_000;
        }
        let mut random = Random::new(options.seed);
        let network = Network::new(plan.net.clone(), random.split());
        let mut ground = Ground::new(network, Trace::new(options.trace), &plan);
        let nodes: Vec<Node> = (0..plan.machines())
            .map(|at| Node::new(at, &plan, options.mutant, random.split()))
            .collect();
        for id in 1..=nodes.len() as u64 {
            let node = NodeId(id);
            ground.network.set_power(host_of(node), Power::Off);
            ground.schedule.at(random.below(500_000), Event::Boot { node });
        }
        let mut clients: Vec<Client> =
            (0..plan.clients).map(|at| Client::new(at, &plan, random.split(), 0)).collect();
        for client in &mut clients {
            client.begin(&mut ground);
        }
        let operator = plan.habits.clone().map(|habits| {
            clients.push(Client::without_workers(plan.clients, &plan, random.split()));
            ground.schedule.at(0, Event::Operator);
            Operator::new(habits, random.split())
        });
        let access = plan.has_users.then(|| {
            let (access, own_clients) = Access::new(plan.clients, &plan, random.split());
            clients.extend(own_clients);
            ground.schedule.at(0, Event::Access);
            access
        });
        let is_script = script.is_some();
        let mut nemesis = Nemesis::new(&plan, random.split(), script);
        if let Some(pause_us) = nemesis.pause_us() {
            ground.schedule.at(pause_us, Event::Fault);
        }
        if let Some(truce) = &plan.truce {
            ground.schedule.at(random.within(&truce.pause_us), Event::Truce);
        }
        ground.schedule.at(plan.duration_us, Event::Look);
        ground.note(&[options.seed], || format!("{plan:#?}"));
        World {
            act_ends_us: if is_script { plan.duration_us } else { 2 * plan.duration_us },
            act: Act::Faults,
            faults_left: options.faults_max.unwrap_or(u64::MAX),
            truce_ends_us: 0,
            has_lost_patience: false,
            plan,
            ground,
            nodes,
            clients,
            operator,
            access,
            nemesis,
            random,
            book: Book::default(),
        }
    }

    fn run(&mut self) -> Result<(), String> {
        let (mut second, mut turns) = (0, 0);
        while self.act != Act::Over {
            let event = self.ground.schedule.pop().ok_or("nothing is left to happen")?;
            self.ground.network.advance(self.ground.now_us());
            self.ground.oracle.advance(self.ground.now_us());
            self.handle(event)?;
            self.take_scheduled();
            if let Some(reason) = self.ground.oracle.failure() {
                return Err(reason.to_owned());
            }
            if self.ground.now_us() / 1_000_000 != second {
                second = self.ground.now_us() / 1_000_000;
                turns = self.ground.counters.turns;
            }
            if self.ground.counters.turns - turns > TURNS_PER_SECOND_MAX {
                return Err("a replica turns without end and never waits".to_owned());
            }
        }
        Ok(())
    }

    fn take_scheduled(&mut self) {
        let Ground { schedule, network, .. } = &mut self.ground;
        for (at_us, event) in network.scheduled() {
            schedule.at(at_us, Event::Net(event));
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Net(event) => self.handle_net(event),
            Event::Boot { node } => self.boot(node),
            Event::Turn { node, start } => self.with_process(node, start, Node::turn),
            Event::Links { node, start, event } => {
                self.with_process(node, start, |process, ground| process.link_event(event, ground))
            }
            Event::Answers { node, start, conn } => {
                self.with_process(node, start, |process, ground| {
                    process.answers(conn, ground);
                    Ok(())
                })
            }
            Event::Client { client } => {
                let (ground, book) = (&mut self.ground, &mut self.book);
                self.clients
                    .get_mut(client)
                    .expect("the index is within bounds")
                    .tick(ground, book);
                Ok(())
            }
            Event::Operator => {
                self.operate();
                Ok(())
            }
            Event::Access => {
                if let Some(access) = &mut self.access {
                    access.act(&mut self.clients[self.plan.clients..], &mut self.ground);
                    self.ground.schedule.after(ACCESS_US, Event::Access);
                }
                Ok(())
            }
            Event::Fault => {
                self.strike();
                Ok(())
            }
            Event::Resume { node, start } => self.with_process(node, start, |process, ground| {
                if process.is_paused() {
                    ground.note(&[node.0], || format!("node {node} goes on"));
                    ground.network.set_power(host_of(node), Power::Up);
                    process.resume(ground);
                }
                Ok(())
            }),
            // All partitions were healed when fault injection stopped.
            Event::Heal { .. } if self.ground.is_calm => Ok(()),
            Event::Heal { cut } => {
                self.ground.note(&[cut as u64], || format!("cut {cut} is healed"));
                self.nemesis.heal(cut, &mut self.ground);
                Ok(())
            }
            Event::Room { node } => {
                self.ground.note(&[node.0], || format!("node {node} has room again"));
                self.node(node).disk().set_capacity(None);
                Ok(())
            }
            Event::Truce => {
                self.begin_truce();
                Ok(())
            }
            Event::Look => self.look(),
        }
    }

    fn handle_net(&mut self, event: NetEvent) -> Result<(), String> {
        let mut outputs = Vec::new();
        self.ground.network.handle(event, &mut outputs);
        for output in outputs {
            let to = note_output(&output, &mut self.ground);
            match to {
                Host::Client(at) => {
                    let (ground, book) = (&mut self.ground, &mut self.book);
                    self.clients
                        .get_mut(at)
                        .expect("the index is within bounds")
                        .receive(output, ground, book);
                }
                Host::Node(at) => {
                    let id = NodeId(at as u64 + 1);
                    let start = self.nodes.get(at).expect("the index is within bounds").start();
                    self.with_process(id, start, |process, ground| {
                        process.receive(output, ground)
                    })?;
                }
            }
        }
        Ok(())
    }

    // Nodes.

    fn node(&mut self, id: NodeId) -> &mut Node {
        let at = usize::try_from(id.0 - 1).expect("node ids are small");
        self.nodes.get_mut(at).expect("the index is within bounds")
    }

    /// Runs `act` on a process if it still exists, and handles the exit if `act` ends it.
    fn with_process(
        &mut self,
        id: NodeId,
        start: u64,
        act: impl FnOnce(&mut Node, &mut Ground) -> Result<(), End>,
    ) -> Result<(), String> {
        let at = usize::try_from(id.0 - 1).expect("node ids are small");
        let node = self.nodes.get_mut(at).expect("the index is within bounds");
        if !node.is_up() || node.start() != start {
            return Ok(());
        }
        match act(node, &mut self.ground) {
            Ok(()) => Ok(()),
            Err(end) => self.ended(id, &end),
        }
    }

    fn boot(&mut self, id: NodeId) -> Result<(), String> {
        let at = usize::try_from(id.0 - 1).expect("node ids are small");
        let node = self.nodes.get_mut(at).expect("the index is within bounds");
        if node.is_up() || node.is_retired() {
            return Ok(());
        }
        match self.ground.atlas.care(id) {
            Care::None => {}
            Care::Rebuild => {
                self.ground.note(&[id.0], || format!("node {id} is rebuilt"));
                self.ground.counters.rebuilds += 1;
                self.ground.oracle.rebuilt(id);
                node.rebuild();
            }
            Care::GiveUp => return Ok(()),
        }
        self.ground.counters.starts += 1;
        let start = node.start() + 1;
        self.ground.note(&[id.0, start], || format!("node {id} starts (process {start})"));
        match node.boot(&mut self.ground) {
            Ok(()) => Ok(()),
            Err(end) => {
                self.ground.counters.crashed_starts += u64::from(matches!(end, End::Power));
                self.ended(id, &end)
            }
        }
    }

    fn ended(&mut self, id: NodeId, end: &End) -> Result<(), String> {
        self.ground.note(&[id.0], || format!("node {id} ends: {end:?}"));
        let node = self.node(id);
        let may_fail = node.may_fail();
        match end {
            End::Power => self.ended_down(id, true, true),
            End::Stopped => self.ended_down(id, false, false),
            End::Left(reason) => self.left(id, reason)?,
            End::Renewed(finding) => {
                let start = self.node(id).start();
                self.ground.oracle.renews(id, start, *finding);
                self.ground.counters.renewals += 1;
                let soon_us = self.random.below(100_000);
                self.down(id, (false, false), soon_us);
            }
            End::Failed(reason) if self.ground.atlas.is_victim(id) => {
                self.ground.counters.refusals += 1;
                self.ground.note(&[], || format!("node {id} could not go on: {reason}"));
                let patience = if self.ground.is_calm { 0 } else { PATIENCE_FAILURES };
                self.ground.atlas.failed(id, patience);
                match self.ground.atlas.claim() {
                    Claim::Survival => self.ended_down(id, false, false),
                    Claim::NoWrongAnswer => self.down(id, (false, false), REFUSED_US),
                }
            }
            End::Failed(reason) if may_fail => {
                self.ground.counters.failures += 1;
                self.ground.note(&[], || format!("node {id} could not go on: {reason}"));
                self.ended_down(id, false, false);
            }
            End::Failed(reason) => return Err(format!("node {id} ended by itself: {reason}")),
        }
        Ok(())
    }

    /// Schedules a restart after a process has exited.
    fn ended_down(&mut self, id: NodeId, is_power: bool, disk_knows: bool) {
        let for_us = match self.ground.atlas.claim() {
            _ if !self.ground.is_calm => self.nemesis.fault_us(),
            Claim::Survival => 100_000,
            Claim::NoWrongAnswer => REFUSED_US,
        };
        self.down(id, (is_power, disk_knows), for_us);
    }

    /// Handles a process that exited because its node was removed. Sometimes the node is restarted
    /// anyway.
    fn left(&mut self, id: NodeId, reason: &str) -> Result<(), String> {
        let member = self.node(id).member();
        if member.is_some_and(|member| self.ground.oracle.members().contains(member)) {
            return Err(format!("node {id} is a member and has ended by itself: {reason}"));
        }
        if self.random.chance(700_000) {
            self.node(id).retire();
        }
        self.ended_down(id, false, false);
        Ok(())
    }

    /// Terminates a node's process and schedules a restart after `for_us`.
    fn down(&mut self, id: NodeId, (is_power, disk_knows): (bool, bool), for_us: u64) {
        let is_power = self.node(id).end_process(is_power, disk_knows);
        let power = if is_power { Power::Off } else { Power::NoProcess };
        self.ground.network.set_power(host_of(id), power);
        let disk_us = self.node(id).disk().now_us();
        let boot_us = (self.ground.now_us() + for_us).max(disk_us);
        self.ground.schedule.at(boot_us, Event::Boot { node: id });
    }

    // The operator.

    fn operate(&mut self) {
        let Some(operator) = &mut self.operator else { return };
        let client = self.clients.last_mut().expect("the operator has a client");
        let orders = operator.look(client, &self.nodes, &mut self.ground);
        self.ground.schedule.after(OPERATOR_US, Event::Operator);
        for order in orders {
            self.ground.note(&[], || format!("the operator's hands: {order:?}"));
            match order {
                Order::Install(node, peers) => {
                    self.scrap(node);
                    let faults = self.disk_faults();
                    self.node(node).replace_disk(peers, faults);
                    let soon_us = self.random.below(500_000);
                    self.ground.schedule.after(soon_us, Event::Boot { node });
                }
                Order::Scrap(node) => self.scrap(node),
            }
        }
    }

    /// Destroys a machine and its disk.
    fn scrap(&mut self, id: NodeId) {
        self.node(id).end_process(true, false);
        self.node(id).retire();
        self.ground.network.set_power(host_of(id), Power::Off);
        self.ground.oracle.lost(id);
    }

    // Faults.

    fn strike(&mut self) {
        if self.ground.is_calm {
            return;
        }
        if let Some(pause_us) = self.nemesis.pause_us() {
            self.ground.schedule.after(pause_us, Event::Fault);
        }
        if self.ground.now_us() < self.truce_ends_us || self.faults_left == 0 {
            return;
        }
        self.faults_left -= 1;
        for blow in self.nemesis.strike(&mut self.nodes, &mut self.ground) {
            match blow {
                Blow::Down { node, is_power, for_us } => {
                    if self.node(node).is_up() {
                        self.down(node, (is_power, false), for_us);
                    }
                }
                Blow::Client(at) => {
                    let (ground, book) = (&mut self.ground, &mut self.book);
                    self.clients.get_mut(at).expect("the index is within bounds").die(ground, book);
                }
                Blow::Rebuild { node } => self.have_rebuilt(node),
            }
        }
    }

    /// Stops a node and schedules it to be rebuilt and restarted.
    fn have_rebuilt(&mut self, id: NodeId) {
        self.ground.atlas.rebuild(id);
        if self.node(id).is_up() {
            self.down(id, (false, false), 100_000);
        }
    }

    /// Starts a fault-free period and revives all nodes. Without such periods, the harshest seeds
    /// would make no progress and test only safety.
    fn begin_truce(&mut self) {
        let Some(truce) = &self.plan.truce else { return };
        if self.ground.is_calm {
            return;
        }
        let now_us = self.ground.now_us();
        self.truce_ends_us = now_us + self.random.within(&truce.length_us);
        let pause_us = self.random.within(&truce.pause_us);
        self.ground.schedule.at(self.truce_ends_us + pause_us, Event::Truce);
        let until_us = self.truce_ends_us;
        self.ground.note(&[until_us], || "truce".to_owned());
        self.revive();
    }

    /// Heals all partitions, frees full disks, and resumes or restarts every node.
    fn revive(&mut self) {
        self.ground.network.heal();
        self.nemesis.healed();
        for at in 0..self.nodes.len() {
            let id = NodeId(at as u64 + 1);
            let node = self.nodes.get_mut(at).expect("the index is within bounds");
            node.disk().set_capacity(None);
            if node.is_paused() {
                self.ground.network.set_power(host_of(id), Power::Up);
                node.resume(&mut self.ground);
            }
            if !node.is_up() {
                let soon_us = self.random.below(500_000);
                self.ground.schedule.after(soon_us, Event::Boot { node: id });
            }
        }
    }

    fn calm_down(&mut self) {
        self.ground.is_calm = true;
        let faults = NetFaults { loss_ppm: 0, reset_ppm: 0, ..self.plan.net.clone() };
        self.ground.network.set_faults(faults);
        let faults = self.disk_faults();
        for node in &mut self.nodes {
            node.disk().set_faults(faults.clone());
            node.disk().forgive();
            node.burn_fuse(u64::MAX);
        }
        self.revive();
        self.leave_some_out();
    }

    /// In half of the eligible seeds, keeps a partition in place until the final reads are done, so
    /// that a majority must make progress alone.
    fn leave_some_out(&mut self) {
        let minority = (self.plan.nodes as u64 - 1) / 2;
        // Bootstrapping a cluster requires all initial members.
        let is_founded = self.ground.oracle.members().committed().is_some();
        let needs_all =
            !self.plan.keeps_what_is_durable() || self.operator.is_some() || !is_founded;
        if minority == 0 || needs_all || self.random.chance(500_000) {
            return;
        }
        // Some clients know only node 1, so both partition shapes keep it connected to a majority.
        if self.random.chance(300_000) { self.split() } else { self.isolate(minority) }
    }

    /// Cuts off a minority that excludes node 1, in one or both directions.
    fn isolate(&mut self, minority: u64) {
        let nodes = self.plan.nodes as u64;
        let start = self.random.below(nodes - 1);
        let absent: Vec<u64> = (0..minority).map(|at| 1 + (start + at) % (nodes - 1)).collect();
        let (talks, listens) = *self.random.pick(&[(false, false), (true, false), (false, true)]);
        let present = (0..nodes).filter(|at| !absent.contains(at)).collect::<Vec<_>>();
        self.cut(&absent, &present, talks, listens);
        self.ground.counters.count_fault("left-out");
    }

    /// Partitions the other nodes into two groups that can both reach node 1.
    fn split(&mut self) {
        let others: Vec<u64> = (1..self.plan.nodes as u64).collect();
        let (some, rest) = others.split_at(others.len() / 2);
        self.cut(some, rest, false, false);
        self.ground.counters.count_fault("split");
    }

    /// Blocks traffic between `some` and `rest`. With `talks`, `some` can still send; with
    /// `listens`, they can still receive.
    fn cut(&mut self, some: &[u64], rest: &[u64], talks: bool, listens: bool) {
        let host = |at: &u64| host_of(NodeId(at + 1));
        for (one, other) in some.iter().flat_map(|one| rest.iter().map(move |other| (one, other))) {
            let out = [(host(one), host(other))];
            let back = [(host(other), host(one))];
            self.ground.network.block(if talks { &[] } else { &out });
            self.ground.network.block(if listens { &[] } else { &back });
        }
        self.ground.note(some, || {
            format!("left out: {some:?} from 0 on, heard {talks}, hearing {listens}, by {rest:?}")
        });
    }

    /// The current disk fault parameters. Stalls stop when fault injection stops.
    fn disk_faults(&self) -> SimFaults {
        let stall_ppm = if self.ground.is_calm { 0 } else { self.plan.disk.stall_ppm };
        SimFaults { stall_ppm, ..self.plan.disk.clone() }
    }

    // Phases.

    fn look(&mut self) -> Result<(), String> {
        let is_late = self.ground.now_us() >= self.act_ends_us;
        let may_fail = self.ground.atlas.claim() == Claim::NoWrongAnswer;
        if self.is_act_done() || (is_late && may_fail) {
            self.next_act();
        } else if is_late {
            return Err(format!("{:?} did not end in time: {}", self.act, self.what_is_missing()));
        } else if self.ground.is_calm && self.ground.now_us() + ACT_US / 2 >= self.act_ends_us {
            self.lose_patience();
        }
        if self.act != Act::Over {
            self.ground.schedule.after(LOOK_US, Event::Look);
        }
        Ok(())
    }

    /// Rebuilds the victims that have not healed, once per run, when a phase is taking too long.
    fn lose_patience(&mut self) {
        let is_first = !std::mem::replace(&mut self.has_lost_patience, true);
        for id in self.ground.atlas.victims().into_iter().filter(|_| is_first) {
            let committed = self.ground.oracle.committed();
            let replica = self.node(id).replica();
            let faulty = replica.map(|replica| replica.raft().faulty()).unwrap_or_default();
            if !faulty.is_empty() && self.ground.atlas.claim() == Claim::Survival {
                let reason = || format!("nobody has given node {id} back {faulty:?}");
                self.ground.oracle.fail(reason);
            }
            if self.ground.atlas.is_lasting(id) || !self.node(id).is_healed(committed) {
                self.have_rebuilt(id);
            }
        }
    }

    fn is_act_done(&self) -> bool {
        match self.act {
            Act::Faults => {
                let has_time = self.ground.now_us() < self.act_ends_us;
                self.ground.now_us() >= self.plan.duration_us && !(has_time && self.is_thin())
            }
            Act::Answers | Act::Audit => self.are_clients_done(),
            Act::Leaving => {
                self.are_clients_done() && self.nodes.iter().all(|node| node.requests() == 0)
            }
            Act::Convergence => self.has_converged(),
            Act::Over => true,
        }
    }

    fn are_clients_done(&self) -> bool {
        self.clients.iter().all(|client| client.is_done(&self.ground.chronicle))
    }

    /// Whether the run is still below its minimum activity.
    fn is_thin(&self) -> bool {
        !self.plan.floor().is_reached(&self.ground.counters)
    }

    fn next_act(&mut self) {
        self.act_ends_us = self.ground.now_us() + ACT_US;
        self.act = match self.act {
            Act::Faults => {
                self.calm_down();
                self.set_mood(Mood::Finishing);
                Act::Answers
            }
            Act::Answers => {
                self.set_mood(Mood::Leaving);
                Act::Leaving
            }
            Act::Leaving => {
                self.set_mood(Mood::Finishing);
                if self.plan.final_crash {
                    self.crash_all();
                }
                let auditor = self.clients.first_mut().expect("there is a client");
                auditor.set_mood(Mood::Auditing, &mut self.ground);
                Act::Audit
            }
            Act::Audit => {
                self.ground.network.heal();
                Act::Convergence
            }
            Act::Convergence | Act::Over => Act::Over,
        };
        let act = self.act;
        self.ground.note(&[act as u64], || format!("act: {act:?}"));
    }

    /// Cuts the power of all nodes, so that the final reads see only what is on disk.
    fn crash_all(&mut self) {
        for id in (1..=self.nodes.len() as u64).map(NodeId) {
            if self.node(id).is_up() {
                let for_us = self.random.below(1_000_000);
                self.down(id, (true, false), for_us);
            }
        }
    }

    fn set_mood(&mut self, mood: Mood) {
        for client in &mut self.clients {
            client.set_mood(mood, &mut self.ground);
        }
    }

    /// Whether there is one leader, all members have the same state, and no membership change is in
    /// progress. A removed node may still be running only if it knows none of the current members,
    /// because then it cannot learn of its removal.
    fn has_converged(&self) -> bool {
        let mut looks = Vec::new();
        let mut leaders = 0;
        let members = self.ground.oracle.members();
        let Some(membership) = members.committed().filter(|_| members.is_settled()) else {
            return false;
        };
        let is_done = self.operator.as_ref().is_none_or(Operator::is_done);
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
            looks.push((state.applied_index(), hashes, state.recompute_hash()));
            leaders += u64::from(replica.raft().role() == RoleKind::Leader);
            if replica.raft().commit_index().0 != state.applied_index() {
                return false;
            }
        }
        let first = looks.first().copied();
        is_done
            && leaders == 1
            && looks.iter().all(|look| Some(*look) == first && look.1.0 == look.2)
    }

    fn what_is_missing(&self) -> String {
        let unanswered = |client: &Client| client.unanswered(&self.ground.chronicle);
        let mut text: Vec<String> = self.clients.iter().flat_map(unanswered).collect();
        text.extend(self.operator.as_ref().map(Operator::state));
        text.push(format!("members: {:?}", self.ground.oracle.members().committed()));
        for (at, node) in self.nodes.iter().enumerate() {
            let requests = node.requests();
            let state = match node.replica() {
                Some(replica) => {
                    let raft = replica.raft();
                    let state = replica.state();
                    let state = state.read();
                    format!(
                        "{:?} of term {}, last {}, commit {}, applied {}, state {:032x}",
                        raft.role(),
                        raft.term(),
                        raft.last_index(),
                        raft.commit_index(),
                        state.applied_index(),
                        state.hash()
                    )
                }
                None => "no replica".to_owned(),
            };
            text.push(format!("node {}: {requests} requests unanswered, {state}", at + 1));
        }
        text.join("; ")
    }

    // Final checks.

    fn judge(&mut self) -> Result<(), String> {
        self.book.check(self.ground.atlas.claim() == Claim::Survival)?;
        self.book.check_changes(&self.ground.chronicle)?;
        self.ground.chronicle.end()?;
        access::check(&self.ground.chronicle)?;
        if self.plan.keeps_what_is_durable() { self.look_at_disks() } else { Ok(()) }
    }

    /// Checks that every member's disk holds its votes and acknowledged entries and, after its
    /// newest checkpoint, every committed entry as it was sent.
    fn look_at_disks(&mut self) -> Result<(), String> {
        let oracle = &mut self.ground.oracle;
        let members = oracle.members().committed().cloned();
        for node in &self.nodes {
            let (id, Some(replica)) = (node.id(), node.replica()) else { continue };
            if !members.as_ref().is_some_and(|members| members.contains(id)) {
                continue;
            }
            let (durable, durable_seq) = replica.engine().durable();
            let found = reader::read(node.disk(), durable_seq);
            let found = found.map_err(|error| format!("the disk of node {id}: {error}"))?;
            oracle.started(id, (found.term, found.vote), found.last_index);
            // An entry committed by other nodes may be applied here before it is durable here.
            let upto = durable.index.min(oracle.committed());
            for index in found.checkpoint + 1..=upto {
                let held = found.entries.get(&index);
                oracle.holds(id, index, held.copied());
            }
        }
        oracle.failure().map_or(Ok(()), |reason| Err(reason.to_owned()))
    }

    fn report(&self, options: Options) -> Report {
        Report::new(options.seed, &self.plan, &self.ground, &self.book, &self.nodes)
    }
}

fn note_output(output: &NetOutput, ground: &mut Ground) -> Host {
    let (conn, to, what, bytes) = match output {
        NetOutput::Accepted { conn, to, .. } => (conn, to, (1, "accepted"), 0),
        NetOutput::Connected { conn, to } => (conn, to, (2, "connected"), 0),
        NetOutput::Closed { conn, to } => (conn, to, (3, "closed"), 0),
        NetOutput::Data { conn, to, bytes } => (conn, to, (4, "bytes:"), bytes.len() as u64),
    };
    let (number, word) = what;
    ground.note(&[conn.0, number, bytes], || format!("conn {} at {to:?}: {word} {bytes}", conn.0));
    *to
}
