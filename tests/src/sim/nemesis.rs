//! Injects faults into the simulated cluster and schedules their end.

use std::io;
use std::ops::RangeInclusive;

use engine::disk::simulated::OpKind as DiskOp;
use raft::{NodeId, RoleKind};

use super::context::{Context, Event};
use super::corruption::Corrupter;
use super::links::host_of;
use super::logs;
use super::network::{Host, Port, Power};
use super::node::Node;
use super::profile::{Cut, Down, Fault, FaultAction, Machine, Plan};
use super::random::Random;
use super::script::Script;
use super::trace::digest;
use super::wall_clock;

/// Duration of a fault that should leave a node far behind the leader's log, in microseconds.
const LONG_US: RangeInclusive<u64> = 2_500_000..=9_000_000;

/// Chooses and injects faults.
#[derive(Debug)]
pub struct Nemesis {
    random: Random,
    plan: Plan,
    cuts: Vec<Vec<(Host, Host)>>,
    corrupter: Corrupter,
    /// The fuzzer input that supplies the faults, if they do not come from the seed.
    script: Option<Script>,
}

impl Nemesis {
    /// Creates a fault injector for the faults of `plan`.
    pub fn new(plan: &Plan, mut random: Random, script: Option<Script>) -> Nemesis {
        let corrupter = Corrupter::new(random.split());
        Nemesis { random, plan: plan.clone(), cuts: Vec::new(), corrupter, script }
    }

    /// Returns the delay until the next fault, in microseconds. `None` if no more faults follow.
    pub fn pause_us(&mut self) -> Option<u64> {
        if self.plan.faults.is_empty() {
            return None;
        }
        let Some(script) = &mut self.script else {
            return Some(self.random.skewed(&self.plan.fault_pause_us));
        };
        if let Some(due) = script.due.take() {
            self.random = due;
            self.corrupter = Corrupter::new(self.random.split());
        }
        Some(script.next_fault()?.skewed(&self.plan.fault_pause_us))
    }

    /// Draws the duration of a fault.
    pub fn fault_us(&mut self) -> u64 {
        self.random.skewed(&self.plan.fault_us)
    }

    /// Injects one fault. Returns the actions that the caller must carry out.
    pub fn inject(&mut self, nodes: &mut [Node], ctx: &mut Context) -> Vec<FaultAction> {
        let fault = self.random.weighted(&self.plan.faults);
        let mut at = self.target(nodes);
        if fault == Fault::Machine(Machine::WallJump) {
            at %= self.plan.wrong_clocks.unwrap_or(nodes.len());
        }
        if let Fault::Corruption(corruption) = fault {
            return self.corrupter.inject(corruption, at, nodes, ctx).into_iter().collect();
        }
        let id = NodeId(at as u64 + 1);
        let node = nodes.get_mut(at).expect("the index is within bounds");
        // A full disk is a special case: it is injected only once the node runs a replica, because
        // a node needs free space to bootstrap.
        let is_full = fault == Fault::Machine(Machine::DiskFull);
        // Skip faults that do not apply to this run. A frozen clock is ruled out if leader leases
        // are enabled, because leases rely on bounded clock drift. A fault between peers needs more
        // than one machine.
        let is_excluded = (fault == Fault::Machine(Machine::Freeze) && self.plan.has_leases())
            || (fault.needs_peers() && self.plan.machines() == 1);
        let is_refused =
            (fault.needs_process() && !node.is_up()) || (is_full && node.replica().is_none());
        if is_refused || is_excluded {
            return Vec::new();
        }
        ctx.counters.count_fault(fault.name());
        ctx.note(&[digest(fault.name().as_bytes()), id.0], || {
            format!("fault: {} (node {id})", fault.name())
        });
        match fault {
            Fault::Down(down) => self.down(down, id, nodes.len()),
            Fault::Machine(machine) => {
                self.hit(machine, node, id, ctx);
                Vec::new()
            }
            Fault::Net(cut) => {
                self.cut(cut, at, ctx);
                Vec::new()
            }
            Fault::ClientDeath => vec![FaultAction::Client(self.random.index(self.plan.clients))],
            Fault::Corruption(_) => unreachable!("corruption is handled above"),
        }
    }

    /// Picks a random node, with a bias towards the leader.
    fn target(&mut self, nodes: &[Node]) -> usize {
        let any = self.random.index(nodes.len());
        let leader = nodes.iter().position(|node| {
            node.replica().is_some_and(|replica| replica.raft().role() == RoleKind::Leader)
        });
        leader.filter(|_| self.random.chance(self.plan.leader_ppm)).unwrap_or(any)
    }

    fn down(&mut self, down: Down, node: NodeId, nodes: usize) -> Vec<FaultAction> {
        let is_power = matches!(down, Down::Crash | Down::CrashAll | Down::Absence);
        let hit = match down {
            Down::Crash | Down::Kill | Down::Absence => vec![node],
            Down::CrashAll | Down::KillAll => (1..=nodes as u64).map(NodeId).collect(),
        };
        let for_us = |nemesis: &mut Nemesis| match down {
            Down::Absence => nemesis.random.within(&LONG_US),
            Down::Crash | Down::CrashAll | Down::Kill | Down::KillAll => nemesis.fault_us(),
        };
        hit.into_iter()
            .map(|node| FaultAction::Down { node, is_power, for_us: for_us(self) })
            .collect()
    }

    /// Injects a fault into one machine.
    fn hit(&mut self, machine: Machine, node: &mut Node, id: NodeId, ctx: &mut Context) {
        match machine {
            Machine::CrashSoon => node.burn_fuse(self.random.skewed(&(1..=100))),
            Machine::Stop => node.stop(ctx),
            Machine::Pause => self.pause(id, node, ctx),
            Machine::Stall => node.disk().stall(self.random.skewed(&(1_000..=8_000_000))),
            Machine::DiskError => self.disk_error(node),
            Machine::DiskFull => {
                let room = self.random.skewed(&(1..=3 << 20));
                node.disk().set_capacity(Some(node.disk().used_bytes() + room));
                let for_us = self.random.within(&LONG_US);
                ctx.schedule.after(for_us, Event::SpaceFreed { node: id });
            }
            Machine::WallJump => node.set_wall_error(wall_clock::error_ms(&mut self.random)),
            Machine::Freeze => node.freeze(self.fault_us(), ctx),
        }
    }

    fn pause(&mut self, id: NodeId, node: &mut Node, ctx: &mut Context) {
        node.pause();
        ctx.network.set_power(host_of(id), Power::Paused);
        let for_us = self.fault_us();
        ctx.schedule.after(for_us, Event::Resume { node: id, start: node.start() });
    }

    fn disk_error(&mut self, node: &mut Node) {
        let kinds = [
            (DiskOp::Write, 5),
            (DiskOp::Sync, 2),
            (DiskOp::SyncDir, 1),
            (DiskOp::Rename, 1),
            (DiskOp::Allocate, 1),
        ];
        let kind = self.random.weighted(&kinds);
        let errors = [io::ErrorKind::Other, io::ErrorKind::Other, io::ErrorKind::WriteZero];
        let error = if kind == DiskOp::Write { *self.random.pick(&errors) } else { errors[0] };
        node.disk().fail_after(kind, self.random.below(20), error);
        if matches!(kind, DiskOp::Sync | DiskOp::SyncDir) {
            node.must_cycle();
        }
    }

    fn cut(&mut self, cut: Cut, at: usize, ctx: &mut Context) {
        let count = self.plan.machines();
        let other = (at + 1 + self.random.index(count.max(2) - 1)) % count;
        let (one, other) = (Host::Node(at), Host::Node(other));
        let others = || (0..count).filter(|peer| *peer != at).map(Host::Node);
        let directions = match cut {
            Cut::Isolate | Cut::Exile => others().flat_map(|peer| both_ways(one, peer)).collect(),
            Cut::Mute => others().map(|peer| (one, peer)).collect(),
            Cut::Deaf => others().map(|peer| (peer, one)).collect(),
            Cut::OneWay => vec![(one, other)],
            Cut::Halves => self.halves((0..count).map(Host::Node).collect()),
            Cut::Bridge => self.halves(others().collect()),
            Cut::Pair => both_ways(one, other).to_vec(),
            Cut::Clients => {
                // The range includes one extra client host for the simulated operator, if there is
                // one, or the hosts of the pipeline of logs.
                let extra = if self.plan.has_logs { logs::PROCESSES } else { 1 };
                let clients = (0..self.plan.clients + extra).map(Host::Client);
                clients.flat_map(|client| both_ways(client, one)).collect()
            }
            Cut::Reset => return self.reset(ctx),
            Cut::Clog => {
                let (extra_us, for_us) = (self.random.skewed(&(1_000..=500_000)), self.fault_us());
                return ctx.network.clog(one, other, extra_us, for_us);
            }
        };
        ctx.network.block(&directions);
        let for_us = if cut == Cut::Exile { self.random.within(&LONG_US) } else { self.fault_us() };
        ctx.schedule.after(for_us, Event::Heal { cut: self.cuts.len() });
        self.cuts.push(directions);
    }

    /// Partitions `nodes` into two non-empty groups.
    fn halves(&mut self, mut nodes: Vec<Host>) -> Vec<(Host, Host)> {
        let first = nodes.swap_remove(self.random.index(nodes.len()));
        let second = nodes.pop();
        let (mut left, mut right): (Vec<Host>, Vec<Host>) =
            nodes.into_iter().partition(|_| self.random.chance(500_000));
        left.push(first);
        right.extend(second);
        let pairs = left.iter().flat_map(|one| right.iter().map(move |other| (*one, *other)));
        pairs.flat_map(|(one, other)| both_ways(one, other)).collect()
    }

    fn reset(&mut self, ctx: &mut Context) {
        let port = *self.random.pick(&[Port::Peers, Port::Peers, Port::Clients]);
        let conns = ctx.network.conns_on(port);
        if !conns.is_empty() {
            ctx.network.reset(*self.random.pick(&conns));
        }
    }

    /// Forgets all partitions, after the whole network has been healed. Their heal events are still
    /// scheduled, and would otherwise end newer partitions.
    pub fn healed(&mut self) {
        self.cuts.iter_mut().for_each(Vec::clear);
    }

    /// Ends the partition with index `cut`.
    pub fn heal(&self, cut: usize, ctx: &mut Context) {
        let cut = self.cuts.get(cut).expect("only existing partitions are healed");
        ctx.network.unblock(cut);
    }
}

fn both_ways(one: Host, other: Host) -> [(Host, Host); 2] {
    [(one, other), (other, one)]
}
