//! The simulation's main loop, which runs the cluster, the clients and the faults for one seed.
//!
//! A run has five phases. In the first, clients send requests while faults are injected. Then
//! injection stops, machines restart and partitions heal. The other four phases must each finish
//! within a time limit: all requests complete, all sessions close, every key is read a final time,
//! and all nodes converge to the same state. Finally the history, the watch responses, the use of
//! credentials and the disk contents are checked.

use engine::disk::simulated::SimFaults;
use raft::NodeId;

use super::access::Access;
use super::capacity::Capacity;
use super::client::{Client, ClientPhase};
use super::context::{Context, Event};
use super::degraded::Degraded;
use super::fault_budget::{Guarantee, StartAction};
use super::healing::Healing;
use super::links::host_of;
use super::logs::Pipeline;
use super::mutant::Mutant;
use super::nemesis::Nemesis;
use super::network::{Host, NetEvent, NetFaults, NetOutput, Network, Power};
use super::node::{Exit, Node};
use super::old_terms::OldTerms;
use super::operator::{MachineAction, Operator};
use super::profile::healing::Episode;
use super::profile::{FaultAction, Plan, Profile};
use super::random::Random;
use super::recorder::Recorder;
use super::report::Report;
use super::script::Script;
use super::trace::Trace;

mod drivers;
mod feeds;
mod outcome;
mod partition;

/// Time limit of each phase that follows the end of fault injection, in simulated microseconds.
/// [`World::allow_for_history`] can extend it.
const PHASE_TIMEOUT_US: u64 = 20_000_000;
/// Interval between checks for the end of a phase, in microseconds.
const POLL_US: u64 = 100_000;
/// Interval between the operator's steps, in microseconds.
const OPERATOR_US: u64 = 20_000;
/// Number of failures tolerated on a node with a corrupt disk before it is rebuilt.
const FAILURES_MAX: u32 = 1;
/// Restart delay for a corrupt node in the `ruin` profile, which allows unlimited disk corruption,
/// in microseconds. Such a node may fail to start forever. Without the delay, the run would do
/// nothing but restart that node.
const REFUSED_US: u64 = 2_000_000;
/// More event-loop iterations than this in one simulated second indicate a busy loop.
const TURNS_PER_SECOND_MAX: u64 = 40_000;

/// Options of one simulation run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The seed from which the whole run is derived.
    pub seed: u64,
    /// The profile, which selects the allowed faults and workloads.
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
enum Phase {
    Faults,
    Answers,
    Leaving,
    Audit,
    Convergence,
    Over,
}

struct World {
    plan: Plan,
    ctx: Context,
    nodes: Vec<Node>,
    /// The workload clients, followed by the operator's client if there is one.
    clients: Vec<Client>,
    operator: Option<Operator>,
    /// The episodes of the `heal` profile. A run with them has no operator.
    healing: Option<Healing>,
    /// The credential rotation workload of the `access` profile. Its clients are the last elements
    /// of `clients`. A run with this workload has no operator.
    access: Option<Access>,
    /// Whether some node of the `outsider` profile has yet to enforce authentication. No disk is
    /// replaced until then.
    awaits_enforcement: bool,
    /// The scenario of the `degraded` profile, while it lasts. Its clients are the last elements of
    /// `clients`.
    degraded: Option<Degraded>,
    /// The cycles of the `capacity` profile, while they last. Their client is the last element of
    /// `clients`.
    capacity: Option<Capacity>,
    /// The workload of the `logs` profile. Its clients are the last elements of `clients`.
    pipeline: Option<Pipeline>,
    nemesis: Nemesis,
    random: Random,
    recorder: Recorder,
    phase: Phase,
    phase_ends_us: u64,
    /// How long the phases have waited for history on a slow link.
    history_wait_us: u64,
    /// Number of faults that may still be injected.
    faults_left: u64,
    /// End of the current fault-free period.
    quiet_ends_us: u64,
    /// Whether the run's one final rebuild has happened. That rebuild covers the nodes whose disks
    /// were still corrupt after fault injection stopped.
    has_rebuilt_unhealed: bool,
    /// The indexes of the nodes that stay connected while a minority is cut off after the faults.
    majority: Vec<u64>,
}

/// Runs one seed to completion. The report is returned even if the seed fails.
pub fn run(options: Options) -> (Report, Result<(), Failure>) {
    World::new(options, Plan::new(options.profile, options.seed), None).run_and_report(options)
}

/// Runs one episode of the `heal` profile on a cluster of `nodes`, without other faults.
pub fn run_episode(episode: Episode, nodes: usize, seed: u64) -> (Report, Result<(), Failure>) {
    let options = Options::new(Profile::Heal, seed);
    World::new(options, Plan::of_episode(episode, nodes, seed), None).run_and_report(options)
}

/// Runs a fuzzer input; see [`Script`]. `None` if the input is too short.
pub fn run_script(bytes: &[u8], trace: bool) -> Option<(Report, Result<(), Failure>)> {
    let script = Script::read(bytes)?;
    let plan = script.plan();
    let options = Options { trace, ..Options::new(plan.profile, script.seed) };
    Some(World::new(options, plan, Some(script)).run_and_report(options))
}

impl World {
    /// Runs to completion, applies the final checks, and builds the report.
    fn run_and_report(mut self, options: Options) -> (Report, Result<(), Failure>) {
        let result = self.run().and_then(|()| self.check_results());
        let failure = result.map_err(|reason| Failure { at_us: self.ctx.now_us(), reason });
        (self.report(options), failure)
    }

    fn new(options: Options, mut plan: Plan, script: Option<Script>) -> World {
        if options.mutant == Some(Mutant::DiskLosesWrites) {
            plan.disk.lost_write_ppm = 5_000;
        }
        let mut random = Random::new(options.seed);
        let network = Network::new(plan.net.clone(), random.split());
        let mut ctx = Context::new(network, Trace::new(options.trace), &plan);
        let nodes: Vec<Node> = (0..plan.machines())
            .map(|at| Node::new(at, &plan, options.mutant, random.split()))
            .collect();
        for id in 1..=nodes.len() as u64 {
            let node = NodeId(id);
            ctx.network.set_power(host_of(node), Power::Off);
            ctx.schedule.at(random.below(500_000), Event::Boot { node });
        }
        let mut clients: Vec<Client> =
            (0..plan.clients).map(|at| Client::new(at, &plan, random.split(), 0)).collect();
        for client in &mut clients {
            client.begin(&mut ctx);
        }
        let operator = plan.operator_plan.clone().map(|operator_plan| {
            clients.push(Client::without_workers(plan.clients, &plan, random.split()));
            ctx.schedule.at(0, Event::Operator);
            Operator::new(operator_plan, random.split())
        });
        let healing = plan.healing_plan.clone().map(|healing_plan| {
            ctx.schedule.at(0, Event::Operator);
            Healing::new(&plan, healing_plan, random.split())
        });
        let access = plan.has_users.then(|| {
            let (access, own_clients) = Access::new(plan.clients, &plan, random.split());
            clients.extend(own_clients);
            ctx.schedule.at(0, Event::Access);
            access
        });
        let degraded = plan.scenario.map(|scenario| {
            let (degraded, own_clients) = Degraded::new(scenario, &plan, random.split());
            clients.extend(own_clients);
            ctx.schedule.at(0, Event::Degraded);
            degraded
        });
        let capacity = plan.capacity.map(|capacity_plan| {
            clients.push(Client::driven(plan.clients, &plan, random.split()));
            ctx.schedule.at(0, Event::Capacity);
            Capacity::new(capacity_plan, random.split())
        });
        let pipeline = plan.has_logs.then(|| {
            let (pipeline, own_clients) = Pipeline::new(&plan, random.split());
            clients.extend(own_clients);
            ctx.schedule.at(0, Event::Logs);
            pipeline
        });
        ctx.old_terms = (plan.profile == Profile::Terms).then(|| OldTerms::new(random.split()));
        let is_script = script.is_some();
        let mut nemesis = Nemesis::new(&plan, random.split(), script);
        if let Some(pause_us) = nemesis.pause_us() {
            ctx.schedule.at(pause_us, Event::Fault);
        }
        if let Some(quiet_period) = &plan.quiet_period {
            ctx.schedule.at(random.within(&quiet_period.pause_us), Event::QuietPeriod);
        }
        ctx.schedule.at(plan.duration_us, Event::CheckPhase);
        ctx.note(&[options.seed], || format!("{plan:#?}"));
        World {
            phase_ends_us: if is_script { plan.duration_us } else { 2 * plan.duration_us },
            history_wait_us: 0,
            phase: Phase::Faults,
            faults_left: options.faults_max.unwrap_or(u64::MAX),
            quiet_ends_us: 0,
            has_rebuilt_unhealed: false,
            majority: Vec::new(),
            awaits_enforcement: plan.has_outsiders,
            plan,
            ctx,
            nodes,
            clients,
            operator,
            healing,
            access,
            degraded,
            capacity,
            pipeline,
            nemesis,
            random,
            recorder: Recorder::default(),
        }
    }

    fn run(&mut self) -> Result<(), String> {
        let (mut second, mut turns) = (0, 0);
        while self.phase != Phase::Over {
            let event = self.ctx.schedule.pop().ok_or("the event queue is empty")?;
            self.ctx.network.advance(self.ctx.now_us());
            self.ctx.oracle.advance(self.ctx.now_us());
            self.handle(event)?;
            self.take_scheduled();
            if let Some(reason) = self.ctx.oracle.failure() {
                return Err(reason.to_owned());
            }
            if self.ctx.now_us() / 1_000_000 != second {
                second = self.ctx.now_us() / 1_000_000;
                turns = self.ctx.counters.turns;
                self.check_feeds()?;
            }
            if self.ctx.counters.turns - turns > TURNS_PER_SECOND_MAX {
                return Err("a replica is busy-looping".to_owned());
            }
        }
        Ok(())
    }

    fn take_scheduled(&mut self) {
        let Context { schedule, network, .. } = &mut self.ctx;
        for (at_us, event) in network.scheduled() {
            schedule.at(at_us, Event::Net(event));
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::Net(event) => self.handle_net(event),
            Event::Boot { node } => self.boot(node),
            Event::Turn { node, start } => {
                self.with_process(node, start, Node::turn)?;
                if let Some(healing) = &mut self.healing {
                    healing.interrupt(&mut self.nodes, &mut self.ctx);
                }
                Ok(())
            }
            Event::Links { node, start, event } => {
                self.with_process(node, start, |process, ctx| process.link_event(event, ctx))
            }
            Event::Replies { node, start, conn } => {
                self.with_process(node, start, |process, ctx| {
                    process.answers(conn, ctx);
                    Ok(())
                })
            }
            Event::Client { client } => {
                self.clients[client].tick(&mut self.ctx, &mut self.recorder);
                Ok(())
            }
            Event::Operator => {
                self.operate();
                Ok(())
            }
            Event::Access => {
                self.run_access();
                Ok(())
            }
            Event::Degraded => {
                self.run_degraded();
                Ok(())
            }
            Event::Capacity => {
                self.run_capacity();
                Ok(())
            }
            Event::Logs => {
                self.run_pipeline();
                Ok(())
            }
            Event::Fault => {
                self.inject();
                Ok(())
            }
            Event::Resume { node, start } => self.with_process(node, start, |process, ctx| {
                if process.is_paused() {
                    ctx.note(&[node.0], || format!("node {node} resumes"));
                    ctx.network.set_power(host_of(node), Power::Up);
                    process.resume(ctx);
                }
                Ok(())
            }),
            // Ignore the scheduled heal: all partitions were already healed when fault injection
            // stopped.
            Event::Heal { .. } if self.ctx.faults_stopped => Ok(()),
            Event::Heal { cut } => {
                self.ctx.note(&[cut as u64], || format!("partition {cut} is healed"));
                self.nemesis.heal(cut, &mut self.ctx);
                Ok(())
            }
            Event::SpaceFreed { node } => {
                self.ctx.note(&[node.0], || format!("node {node} has free space again"));
                self.node(node).disk().set_capacity(None);
                Ok(())
            }
            Event::QuietPeriod => {
                self.begin_quiet_period();
                Ok(())
            }
            Event::CheckPhase => self.check_phase(),
        }
    }

    fn handle_net(&mut self, event: NetEvent) -> Result<(), String> {
        let mut outputs = Vec::new();
        self.ctx.network.handle(event, &mut outputs);
        for output in outputs {
            let to = note_output(&output, &mut self.ctx);
            match to {
                Host::Client(at) => {
                    self.clients[at].receive(output, &mut self.ctx, &mut self.recorder);
                }
                Host::Node(at) => {
                    let id = NodeId(at as u64 + 1);
                    let start = self.nodes[at].start();
                    self.with_process(id, start, |process, ctx| process.receive(output, ctx))?;
                }
            }
        }
        Ok(())
    }

    // Nodes.

    fn node(&mut self, id: NodeId) -> &mut Node {
        &mut self.nodes[index_of(id)]
    }

    /// Runs `action` on a node's process, unless the process identified by `start` is gone. If
    /// `action` makes the process exit, handles the exit.
    fn with_process(
        &mut self,
        id: NodeId,
        start: u64,
        action: impl FnOnce(&mut Node, &mut Context) -> Result<(), Exit>,
    ) -> Result<(), String> {
        let node = &mut self.nodes[index_of(id)];
        if !node.is_up() || node.start() != start {
            return Ok(());
        }
        match action(node, &mut self.ctx) {
            Ok(()) => Ok(()),
            Err(end) => self.ended(id, &end),
        }
    }

    fn boot(&mut self, id: NodeId) -> Result<(), String> {
        let node = &mut self.nodes[index_of(id)];
        if node.is_up() || node.is_retired() {
            return Ok(());
        }
        match self.ctx.fault_budget.start_action(id) {
            StartAction::None => {}
            StartAction::Rebuild => {
                self.ctx.note(&[id.0], || format!("node {id} is rebuilt"));
                self.ctx.counters.rebuilds += 1;
                self.ctx.oracle.rebuilt(id);
                node.rebuild();
            }
            StartAction::GiveUp => return Ok(()),
        }
        self.ctx.counters.starts += 1;
        let start = node.start() + 1;
        self.ctx.note(&[id.0, start], || format!("node {id} starts (process {start})"));
        match node.boot(&mut self.ctx) {
            Ok(()) => Ok(()),
            Err(end) => {
                self.ctx.counters.crashed_starts += u64::from(matches!(end, Exit::Power));
                self.ended(id, &end)
            }
        }
    }

    fn ended(&mut self, id: NodeId, end: &Exit) -> Result<(), String> {
        self.ctx.note(&[id.0], || format!("node {id} exits: {end:?}"));
        let node = self.node(id);
        let may_fail = node.may_fail();
        match end {
            Exit::Power => self.ended_down(id, true, true),
            Exit::Stopped | Exit::Discarded => self.ended_down(id, false, false),
            Exit::Left(reason) => self.left(id, reason)?,
            Exit::Reloaded(finding) => {
                let start = self.node(id).start();
                self.ctx.oracle.check_reload(id, start, *finding);
                self.ctx.counters.state_reloads += 1;
                let soon_us = self.random.below(100_000);
                self.down(id, (false, false), soon_us);
            }
            Exit::Failed(reason) if self.ctx.fault_budget.is_victim(id) => {
                self.ctx.counters.refusals += 1;
                self.ctx.note(&[], || format!("node {id} cannot continue: {reason}"));
                let failures_max = if self.ctx.faults_stopped { 0 } else { FAILURES_MAX };
                self.ctx.fault_budget.failed(id, failures_max);
                match self.ctx.fault_budget.guarantee() {
                    Guarantee::Survival => self.ended_down(id, false, false),
                    Guarantee::NoWrongAnswer => self.down(id, (false, false), REFUSED_US),
                }
            }
            Exit::Failed(reason) if may_fail => {
                self.ctx.counters.failures += 1;
                self.ctx.note(&[], || format!("node {id} cannot continue: {reason}"));
                self.ended_down(id, false, false);
            }
            Exit::Failed(reason) => return Err(format!("node {id} exited unexpectedly: {reason}")),
        }
        Ok(())
    }

    /// Schedules a restart after a process has exited.
    fn ended_down(&mut self, id: NodeId, is_power: bool, disk_knows: bool) {
        let for_us = match self.ctx.fault_budget.guarantee() {
            _ if !self.ctx.faults_stopped => self.nemesis.fault_us(),
            Guarantee::Survival => 100_000,
            Guarantee::NoWrongAnswer => REFUSED_US,
        };
        self.down(id, (is_power, disk_knows), for_us);
    }

    /// Handles a process that exited because its node was removed from the cluster. Some removed
    /// nodes are restarted anyway.
    fn left(&mut self, id: NodeId, reason: &str) -> Result<(), String> {
        let member = self.node(id).member();
        if member.is_some_and(|member| self.ctx.oracle.members().contains(member)) {
            return Err(format!("node {id} exited although it is still a member: {reason}"));
        }
        if self.healing.is_some() || self.random.chance(700_000) {
            self.node(id).retire();
        }
        self.ended_down(id, false, false);
        Ok(())
    }

    /// Terminates a node's process and schedules a restart after `for_us`.
    fn down(&mut self, id: NodeId, (is_power, disk_knows): (bool, bool), for_us: u64) {
        let is_power = self.node(id).end_process(is_power, disk_knows);
        let power = if is_power { Power::Off } else { Power::NoProcess };
        self.ctx.network.set_power(host_of(id), power);
        let disk_us = self.node(id).disk().now_us();
        let boot_us = (self.ctx.now_us() + for_us).max(disk_us);
        self.ctx.schedule.at(boot_us, Event::Boot { node: id });
    }

    // The operator.

    fn operate(&mut self) {
        if let Some(healing) = &mut self.healing {
            if !self.awaits_enforcement {
                healing.tick(&mut self.nodes, &mut self.ctx);
            }
            self.ctx.schedule.after(OPERATOR_US, Event::Operator);
        }
        let Some(operator) = &mut self.operator else { return };
        let client = self.clients.last_mut().expect("the operator has a client");
        let actions = operator.tick(client, &self.nodes, &mut self.ctx);
        self.ctx.schedule.after(OPERATOR_US, Event::Operator);
        for action in actions {
            self.change_machine(action);
        }
    }

    fn change_machine(&mut self, action: MachineAction) {
        self.ctx.note(&[], || format!("operator action: {action:?}"));
        match action {
            MachineAction::Install(node, peers) => {
                self.destroy(node);
                let faults = self.disk_faults();
                self.node(node).replace_disk(peers, faults);
                let soon_us = self.random.below(500_000);
                self.ctx.schedule.after(soon_us, Event::Boot { node });
            }
            MachineAction::Destroy(node) => self.destroy(node),
        }
    }

    /// Destroys a machine and its disk.
    fn destroy(&mut self, id: NodeId) {
        self.node(id).end_process(true, false);
        self.node(id).retire();
        self.ctx.network.set_power(host_of(id), Power::Off);
        self.ctx.oracle.lost(id);
    }

    // Faults.

    fn inject(&mut self) {
        if self.ctx.faults_stopped {
            return;
        }
        if let Some(pause_us) = self.nemesis.pause_us() {
            self.ctx.schedule.after(pause_us, Event::Fault);
        }
        if self.ctx.now_us() < self.quiet_ends_us || self.faults_left == 0 {
            return;
        }
        self.faults_left -= 1;
        for action in self.nemesis.inject(&mut self.nodes, &mut self.ctx) {
            self.carry_out(action);
        }
    }

    fn carry_out(&mut self, action: FaultAction) {
        match action {
            FaultAction::Down { node, is_power, for_us } => {
                if self.node(node).is_up() {
                    self.down(node, (is_power, false), for_us);
                }
            }
            FaultAction::Client(at) => {
                self.clients[at].crash(&mut self.ctx, &mut self.recorder);
            }
            FaultAction::Rebuild { node } => self.schedule_rebuild(node),
        }
    }

    /// Stops a node and schedules it to be rebuilt and restarted.
    fn schedule_rebuild(&mut self, id: NodeId) {
        self.ctx.fault_budget.rebuild(id);
        if self.node(id).is_up() {
            self.down(id, (false, false), 100_000);
        }
    }

    /// Starts a fault-free period and revives all nodes. Without such periods, the harshest seeds
    /// would make no progress and test only safety.
    fn begin_quiet_period(&mut self) {
        let Some(quiet_period) = &self.plan.quiet_period else { return };
        if self.ctx.faults_stopped {
            return;
        }
        let now_us = self.ctx.now_us();
        self.quiet_ends_us = now_us + self.random.within(&quiet_period.length_us);
        let pause_us = self.random.within(&quiet_period.pause_us);
        self.ctx.schedule.at(self.quiet_ends_us + pause_us, Event::QuietPeriod);
        let until_us = self.quiet_ends_us;
        self.ctx.note(&[until_us], || "truce".to_owned());
        self.revive();
    }

    /// Heals all partitions, frees full disks, and resumes or restarts every node.
    fn revive(&mut self) {
        self.ctx.network.heal();
        self.nemesis.healed();
        for at in 0..self.nodes.len() {
            let id = NodeId(at as u64 + 1);
            let node = &mut self.nodes[at];
            node.disk().set_capacity(None);
            if node.is_paused() {
                self.ctx.network.set_power(host_of(id), Power::Up);
                node.resume(&mut self.ctx);
            }
            if !node.is_up() {
                let soon_us = self.random.below(500_000);
                self.ctx.schedule.after(soon_us, Event::Boot { node: id });
            }
        }
    }

    fn stop_faults(&mut self) {
        self.ctx.faults_stopped = true;
        self.ctx.old_terms = None;
        let faults = NetFaults { loss_ppm: 0, reset_ppm: 0, ..self.plan.net.clone() };
        self.ctx.network.set_faults(faults);
        let faults = self.disk_faults();
        for node in &mut self.nodes {
            node.disk().set_faults(faults.clone());
            node.disk().clear_pending_faults();
            node.burn_fuse(u64::MAX);
            node.stop_discarding();
        }
        self.revive();
        self.keep_partition();
    }

    /// The current disk fault parameters. Stalls stop when fault injection stops.
    fn disk_faults(&self) -> SimFaults {
        let stall_ppm = if self.ctx.faults_stopped { 0 } else { self.plan.disk.stall_ppm };
        SimFaults { stall_ppm, ..self.plan.disk.clone() }
    }

    // Phases.

    fn check_phase(&mut self) -> Result<(), String> {
        self.allow_for_history();
        let is_late = self.ctx.now_us() >= self.phase_ends_us + self.election_allowance_us();
        let may_fail = self.ctx.fault_budget.guarantee() == Guarantee::NoWrongAnswer;
        if self.is_phase_done() || (is_late && may_fail) {
            self.next_phase();
        } else if is_late {
            return Err(format!(
                "{:?} did not finish in time: {}",
                self.phase,
                self.describe_pending()
            ));
        } else if self.ctx.faults_stopped
            && self.ctx.now_us() + PHASE_TIMEOUT_US / 2 >= self.phase_ends_us
        {
            self.rebuild_unhealed();
            self.reconnect_for_history();
        }
        if self.phase != Phase::Over {
            self.ctx.schedule.after(POLL_US, Event::CheckPhase);
        }
        Ok(())
    }

    /// Postpones the phase's deadline while a node fetches history over a slow link, because a
    /// client that can reach only this node must wait for it. The clients wrote this history over
    /// links of the same rate, so the transfer may take as long again, but no longer.
    fn allow_for_history(&mut self) {
        let lacks_history = |node: &Node| {
            node.replica().is_some_and(|replica| replica.state().read().missing_history().is_some())
        };
        if self.ctx.faults_stopped
            && self.plan.net.bytes_per_second.is_some()
            && self.history_wait_us < self.plan.duration_us
            && self.nodes.iter().any(lacks_history)
        {
            self.history_wait_us += POLL_US;
            self.phase_ends_us += POLL_US;
        }
    }

    /// How long a node with a slow disk awaits an election before it is leaderless and fails its
    /// requests, as the manual states.
    fn election_allowance_us(&self) -> u64 {
        const FLUSH_US_MAX: u64 = 4_000_000;
        let rafts = self.nodes.iter().filter_map(|node| Some(node.replica()?.raft()));
        let waiting = rafts.filter(|raft| raft.leader().is_none() && raft.has_links_to_quorum());
        let flush_us = waiting.map(|raft| raft.disk_latency().0).max().unwrap_or(0);
        flush_us.min(FLUSH_US_MAX) * replica::ELECTION_FLUSHES
    }

    /// Rebuilds the nodes whose disks may still be corrupt, using their peers' data. Runs once per
    /// run, when a phase is taking too long.
    fn rebuild_unhealed(&mut self) {
        let is_first = !std::mem::replace(&mut self.has_rebuilt_unhealed, true);
        for id in self.ctx.fault_budget.victims().into_iter().filter(|_| is_first) {
            let committed = self.ctx.oracle.committed();
            let replica = self.node(id).replica();
            let faulty = replica.map_or_default(|replica| replica.raft().faulty());
            if !faulty.is_empty() && self.ctx.fault_budget.guarantee() == Guarantee::Survival {
                let reason =
                    || format!("no peer repaired the corrupt entries of node {id}: {faulty:?}");
                self.ctx.oracle.fail(reason);
            }
            if self.ctx.fault_budget.is_persistent(id) || !self.node(id).is_healed(committed) {
                self.schedule_rebuild(id);
            }
        }
    }

    fn is_phase_done(&self) -> bool {
        match self.phase {
            Phase::Faults if self.capacity.is_some() => false,
            Phase::Faults => {
                let has_time = self.ctx.now_us() < self.phase_ends_us;
                self.ctx.now_us() >= self.plan.duration_us && !(has_time && self.is_below_minimum())
            }
            Phase::Answers | Phase::Audit => self.are_clients_done(),
            Phase::Leaving => {
                self.are_clients_done() && self.nodes.iter().all(|node| node.requests() == 0)
            }
            Phase::Convergence => self.has_converged(),
            Phase::Over => true,
        }
    }

    fn are_clients_done(&self) -> bool {
        self.clients.iter().all(|client| client.is_done(&self.ctx.watch_checker))
            && self.pipeline.as_ref().is_none_or(Pipeline::is_done)
    }

    /// Whether the run still has too few successful requests or injected faults to be meaningful.
    fn is_below_minimum(&self) -> bool {
        !self.plan.minimum().is_reached(&self.ctx.counters)
    }

    fn next_phase(&mut self) {
        self.phase_ends_us = self.ctx.now_us() + PHASE_TIMEOUT_US;
        self.phase = match self.phase {
            Phase::Faults => {
                self.stop_faults();
                self.set_phase(ClientPhase::Finishing);
                Phase::Answers
            }
            Phase::Answers => {
                self.set_phase(ClientPhase::Leaving);
                Phase::Leaving
            }
            Phase::Leaving => {
                self.set_phase(ClientPhase::Finishing);
                if self.plan.final_crash {
                    self.crash_all();
                }
                let auditor = self.clients.first_mut().expect("there is a client");
                auditor.set_phase(ClientPhase::Auditing, &mut self.ctx);
                if let Some(pipeline) = &mut self.pipeline {
                    pipeline.audit();
                }
                Phase::Audit
            }
            Phase::Audit => {
                self.ctx.network.heal();
                Phase::Convergence
            }
            Phase::Convergence | Phase::Over => Phase::Over,
        };
        let phase = self.phase;
        self.ctx.note(&[phase as u64], || format!("phase: {phase:?}"));
    }

    /// Cuts the power of all nodes, so that the reads at the end of the run see only what is on
    /// disk.
    fn crash_all(&mut self) {
        for id in (1..=self.nodes.len() as u64).map(NodeId) {
            if self.node(id).is_up() {
                let for_us = self.random.below(1_000_000);
                self.down(id, (true, false), for_us);
            }
        }
    }

    fn set_phase(&mut self, phase: ClientPhase) {
        for client in &mut self.clients {
            client.set_phase(phase, &mut self.ctx);
        }
    }

    fn report(&self, options: Options) -> Report {
        Report::new(options.seed, &self.plan, &self.ctx, &self.recorder, &self.nodes)
    }
}

fn index_of(id: NodeId) -> usize {
    usize::try_from(id.0 - 1).expect("node ids are small")
}

fn note_output(output: &NetOutput, ctx: &mut Context) -> Host {
    let (conn, to, what, bytes) = match output {
        NetOutput::Accepted { conn, to, .. } => (conn, to, (1, "accepted"), 0),
        NetOutput::Connected { conn, to } => (conn, to, (2, "connected"), 0),
        NetOutput::Closed { conn, to } => (conn, to, (3, "closed"), 0),
        NetOutput::Data { conn, to, bytes } => (conn, to, (4, "bytes:"), bytes.len() as u64),
    };
    let (number, word) = what;
    ctx.note(&[conn.0, number, bytes], || format!("conn {} at {to:?}: {word} {bytes}", conn.0));
    *to
}
