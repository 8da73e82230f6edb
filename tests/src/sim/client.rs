//! A simulated client process. It runs the production client core over simulated connections. Each
//! of its workers sends one request at a time and records the results.

use std::collections::BTreeMap;

use bytes::BytesMut;
use client::Error;
use client::core::{Call, ConnId as CoreConn, Core, Micros, Output, SessionKey, Ticket, WatchId};
use protocol::{Hello, Login, Response, frame};
use raft::NodeId;

use super::context::{Context, Event};
use super::links::host_of;
use super::network::{ConnId, Host, NetOutput, Port, Power};
use super::node::{address_of, node_at};
use super::profile::{OpKind, Plan, Profile};
use super::random::Random;
use super::recorder::Recorder;
use super::watch_checker::WatchChecker;

mod driven;
mod names;
mod requests;
mod watcher;
mod worker;

pub use driven::CoreEvent;
use names::{BALLAST_KEYS, ballast, key_of};
use watcher::Watcher;
use worker::{RequestKind, Session, Worker, outcome_of};

/// Speeds up the workload: a worker's pause between requests is divided by this while the run has
/// fewer successful requests than planned.
const THINK_TIME_DIVISOR: u64 = 8;
/// Slows down the workload: a worker's pause between requests is multiplied by this once the run
/// has as many successful requests as planned.
const THINK_TIME_MULTIPLIER: u64 = 2;

/// The phase of a simulated client's workers, the tasks that each send one request at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ClientPhase {
    /// Workers send new requests.
    Working,
    /// Workers only wait for their in-flight requests.
    Finishing,
    /// Workers close their sessions.
    Leaving,
    /// Workers read every key a final time.
    Auditing,
}

/// One client process.
pub struct Client {
    at: usize,
    generation: u64,
    core: Core,
    random: Random,
    conns: BTreeMap<CoreConn, ConnId>,
    names: BTreeMap<ConnId, CoreConn>,
    inputs: BTreeMap<ConnId, BytesMut>,
    workers: Vec<Worker>,
    watchers: Vec<Watcher>,
    wake_us: Option<u64>,
    phase: ClientPhase,
    to_audit: Vec<String>,
    /// The client core's handle for the request passed to [`Client::send_request`], while that
    /// request is in flight.
    external_ticket: Option<Ticket>,
    external_result: Option<Result<Response, Error>>,
    /// The outputs for the application, if the process is [driven](Client::driven) from outside.
    events: Option<Vec<CoreEvent>>,
    plan: Plan,
    /// The only node that this client can reach, if a firewall blocks the others.
    pin: Option<NodePin>,
}

/// Restricts a client to a single node.
#[derive(Clone, Copy, Debug)]
struct NodePin {
    node: NodeId,
    /// Whether connection attempts to other nodes are refused. Otherwise the attempts hang.
    refuses: bool,
}

impl NodePin {
    fn draw(plan: &Plan, random: &mut Random) -> Option<NodePin> {
        let is_pinned = plan.pinned_ppm > 0 && random.chance(plan.pinned_ppm);
        is_pinned.then(|| NodePin {
            node: NodeId(random.index(plan.nodes) as u64 + 1),
            refuses: random.chance(500_000),
        })
    }
}

impl Client {
    /// Creates a client process with its watchers and its workers. A worker sends one random
    /// request at a time.
    pub fn new(at: usize, plan: &Plan, mut random: Random, now_us: u64) -> Client {
        let pin = NodePin::draw(plan, &mut random);
        let core = new_core(plan, pin, &mut random);
        let mut client = Client {
            at,
            generation: 0,
            core,
            random,
            conns: BTreeMap::new(),
            names: BTreeMap::new(),
            inputs: BTreeMap::new(),
            workers: Vec::new(),
            watchers: Vec::new(),
            wake_us: None,
            phase: ClientPhase::Working,
            to_audit: Vec::new(),
            external_ticket: None,
            external_result: None,
            events: None,
            plan: plan.clone(),
            pin,
        };
        client.spawn_workers(now_us);
        let watcher = |id| Watcher::new(WatchId(id), plan, client.random.split(), now_us);
        client.watchers = (0..plan.watchers as u64).map(watcher).collect();
        client
    }

    fn spawn_workers(&mut self, now_us: u64) {
        self.generation += 1;
        let first = (self.at as u64 + 1) * 1_000_000 + self.generation * 1_000;
        let workers = (0..self.plan.workers as u64).map(|worker| {
            let has_session = self.random.chance(self.plan.sessions_ppm);
            Worker {
                id: first + worker,
                seq: 0,
                random: self.random.split(),
                session: if has_session { Session::Wanted } else { Session::None },
                in_flight: None,
                next_us: now_us + self.random.below(200_000),
                held: Vec::new(),
                granted: None,
                seen: BTreeMap::new(),
            }
        });
        self.workers = workers.collect();
    }

    /// The machine that the client runs on.
    pub fn host(&self) -> Host {
        Host::Client(self.at)
    }

    /// Starts the client by scheduling its first wake-up.
    pub fn begin(&mut self, ctx: &mut Context) {
        self.schedule_next_wake(ctx);
    }

    /// Crashes and restarts the client process, without closing its sessions.
    pub fn crash(&mut self, ctx: &mut Context, recorder: &mut Recorder) {
        for worker in &mut self.workers {
            let pending = worker
                .in_flight
                .take()
                .into_iter()
                .flat_map(|in_flight| in_flight.request_kind.into_pending());
            pending.for_each(|pending| recorder.unknown(pending, "the client died"));
        }
        self.replace_core(ctx);
        self.watchers.iter_mut().for_each(Watcher::restart);
        self.spawn_workers(ctx.now_us());
        self.schedule_next_wake(ctx);
    }

    /// Drops all connections, and authenticates the next ones with `login`.
    ///
    /// Requires: no call is in flight.
    pub fn log_in(&mut self, login: Login, ctx: &mut Context) {
        self.replace_core(ctx);
        self.core.log_in(login, true);
    }

    /// Drops all connections, calls, sessions and watches.
    pub fn replace_core(&mut self, ctx: &mut Context) {
        ctx.network.set_power(self.host(), Power::NoProcess);
        ctx.network.set_power(self.host(), Power::Up);
        self.core = new_core(&self.plan, self.pin, &mut self.random);
        self.conns.clear();
        self.names.clear();
        self.inputs.clear();
    }

    /// Creates a client process that sends only the requests passed to [`Client::send_request`].
    pub fn without_workers(at: usize, plan: &Plan, random: Random) -> Client {
        Client::new(at, &Plan { workers: 0, watchers: 0, pinned_ppm: 0, ..plan.clone() }, random, 0)
    }

    /// Sends a request on behalf of the caller. Only one such request may be in flight.
    pub fn send_request(&mut self, call: Call, ctx: &mut Context) {
        self.external_ticket = Some(self.core.submit(Micros(ctx.now_us()), call));
        self.schedule_wake(ctx.now_us(), ctx);
    }

    /// Takes the result of the last request passed to [`Client::send_request`], if it has
    /// completed.
    pub fn take_result(&mut self) -> Option<Result<Response, Error>> {
        self.external_result.take()
    }

    /// Moves the workers to another phase.
    pub fn set_phase(&mut self, phase: ClientPhase, ctx: &mut Context) {
        self.phase = phase;
        // A simulated firewall may restrict the client to one node. Lift the restriction in the
        // final phases of a run, unless that node is node 1. Only node 1 is then certain to be
        // reachable (see `World::keep_partition`).
        self.pin = self.pin.filter(|pin| phase == ClientPhase::Working || pin.node == NodeId(1));
        if phase == ClientPhase::Auditing {
            let is_large = self.plan.ops.iter().any(|(kind, _)| *kind == OpKind::Ballast);
            let ballast = (0..BALLAST_KEYS).filter(|_| is_large).map(ballast);
            self.to_audit = (0..self.plan.keys).map(key_of).chain(ballast).collect();
        }
        for worker in &mut self.workers {
            worker.next_us = ctx.now_us();
        }
        self.schedule_wake(ctx.now_us(), ctx);
    }

    /// Whether every worker has completed the current phase and every watcher has caught up.
    pub fn is_done(&self, watch_checker: &WatchChecker) -> bool {
        let has_session = |worker: &Worker| {
            matches!(worker.session, Session::Opening(_) | Session::Open(..) | Session::Closing)
        };
        self.workers.iter().all(|worker| worker.in_flight.is_none())
            && (self.phase != ClientPhase::Leaving || !self.workers.iter().any(has_session))
            && self.to_audit.is_empty()
            && self.watchers.iter().all(|watcher| watcher.is_caught_up(watch_checker))
    }

    /// Describes the outstanding requests and lagging watchers, for a failure message.
    pub fn outstanding(&self, watch_checker: &WatchChecker) -> Vec<String> {
        let in_flight = self.workers.iter().filter_map(|worker| worker.in_flight.as_ref());
        let in_flight =
            in_flight.map(|in_flight| format!("client {}: {:?}", self.at, in_flight.request_kind));
        let behind = self.watchers.iter().filter(|watcher| !watcher.is_caught_up(watch_checker));
        in_flight.chain(behind.map(|watcher| format!("client {}: {watcher:?}", self.at))).collect()
    }

    // Event handlers.

    /// Handles a scheduled wake-up: runs timers and sends the requests that are due.
    pub fn tick(&mut self, ctx: &mut Context, recorder: &mut Recorder) {
        let now_us = ctx.now_us();
        if self.wake_us != Some(now_us) {
            return;
        }
        self.wake_us = None;
        self.core.tick(Micros(now_us));
        self.process_outputs(ctx, recorder);
        for at in 0..self.workers.len() {
            self.maybe_abandon(at, ctx, recorder);
            self.maybe_send(at, ctx, recorder);
        }
        for watcher in &mut self.watchers {
            watcher.tick(&mut self.core, &self.plan, ctx);
        }
        self.process_outputs(ctx, recorder);
        self.schedule_next_wake(ctx);
    }

    /// Handles a network event.
    pub fn receive(&mut self, output: NetOutput, ctx: &mut Context, recorder: &mut Recorder) {
        let now = Micros(ctx.now_us());
        match output {
            NetOutput::Accepted { .. } => unreachable!("clients accept no connections"),
            NetOutput::Connected { conn, .. } => {
                if let Some(name) = self.names.get(&conn) {
                    self.core.connected(now, *name);
                }
            }
            NetOutput::Closed { conn, .. } => {
                if let Some(name) = self.forget(conn) {
                    self.core.disconnected(now, name, "the connection closed");
                }
            }
            NetOutput::Data { conn, bytes, .. } => {
                self.inputs.entry(conn).or_default().extend_from_slice(&bytes);
                if let Some(name) = self.names.get(&conn) {
                    self.core.progressed(now, *name);
                }
                self.read_frames(now, conn);
            }
        }
        self.process_outputs(ctx, recorder);
        self.schedule_next_wake(ctx);
    }

    fn read_frames(&mut self, now: Micros, conn: ConnId) {
        while let Some(name) = self.names.get(&conn).copied() {
            let Some(input) = self.inputs.get_mut(&conn) else { return };
            match frame::decode(input, self.core.body_bytes_max(name)) {
                Ok(Some(frame)) => self.core.received(now, name, &frame),
                Ok(None) => return,
                Err(error) => {
                    self.core.received_garbage(now, name, &error);
                    return;
                }
            }
        }
    }

    fn forget(&mut self, conn: ConnId) -> Option<CoreConn> {
        self.inputs.remove(&conn);
        let name = self.names.remove(&conn)?;
        self.conns.remove(&name);
        Some(name)
    }

    fn schedule_wake(&mut self, at_us: u64, ctx: &mut Context) {
        let at_us = at_us.max(ctx.now_us());
        if at_us < u64::MAX && self.wake_us.is_none_or(|wake_us| at_us < wake_us) {
            self.wake_us = Some(at_us);
            ctx.schedule.at(at_us, Event::Client { client: self.at });
        }
    }

    fn schedule_next_wake(&mut self, ctx: &mut Context) {
        let abandons =
            self.workers.iter().filter_map(|worker| worker.in_flight.as_ref()?.abandon_us);
        let idle = self.workers.iter().filter(|worker| worker.in_flight.is_none());
        let asks = idle.filter(|worker| self.has_work(worker)).map(|worker| worker.next_us);
        let follows = self.watchers.iter().map(Watcher::wake_us);
        let worker_us = abandons.chain(asks).chain(follows).min().unwrap_or(u64::MAX);
        self.schedule_wake(worker_us.min(self.core.wake_at().0), ctx);
    }

    fn has_work(&self, worker: &Worker) -> bool {
        match self.phase {
            ClientPhase::Working => true,
            ClientPhase::Finishing => false,
            ClientPhase::Leaving => matches!(worker.session, Session::Open(..)),
            ClientPhase::Auditing => !self.to_audit.is_empty(),
        }
    }

    // Handling of the client core's outputs.

    fn process_outputs(&mut self, ctx: &mut Context, recorder: &mut Recorder) {
        while let Some(output) = self.core.poll_output() {
            let is_io = matches!(
                output,
                Output::Connect { .. } | Output::Close { .. } | Output::Send { .. }
            );
            if let Some(events) = self.events.as_mut().filter(|_| !is_io) {
                events.push(CoreEvent::Call(output));
                continue;
            }
            match output {
                Output::Connect { conn, addr } => self.connect(conn, &addr, ctx),
                Output::Close { conn } => {
                    if let Some(id) = self.conns.get(&conn).copied() {
                        ctx.network.close(id, self.host());
                        self.forget(id);
                    }
                }
                Output::Send { conn, bytes } => {
                    if let Some(id) = self.conns.get(&conn) {
                        ctx.network.send(*id, self.host(), bytes);
                    }
                }
                Output::Done { ticket, result } => self.done(ticket, result, ctx, recorder),
                Output::SessionOpened { session, id, .. } => {
                    self.session_opened(session, id, ctx);
                }
                Output::SessionInJeopardy { .. } => {
                    if self.plan.profile == Profile::Calm && self.phase == ClientPhase::Working {
                        ctx.oracle.fail(|| {
                            "a session was in jeopardy while no faults were injected".to_owned()
                        });
                    }
                }
                Output::SessionSafe { .. } => {}
                Output::SessionLost { session, reason } => {
                    self.session_lost(session, &reason, ctx);
                }
            }
        }
        while let Some((id, output)) = self.core.poll_watch_output() {
            if let Some(events) = &mut self.events {
                events.push(CoreEvent::Watch(output));
                continue;
            }
            let watcher = self.watchers.iter_mut().find(|watcher| watcher.id() == id);
            watcher.expect("only watchers open watches").handle_output(output, ctx);
        }
    }

    fn connect(&mut self, conn: CoreConn, addr: &str, ctx: &mut Context) {
        let Some(to) = node_at(addr) else {
            return ctx
                .oracle
                .fail(|| format!("a client was redirected to the unknown address {addr:?}"));
        };
        if let Some(NodePin { refuses, .. }) = self.pin.filter(|pin| host_of(pin.node) != to) {
            if refuses {
                self.core.disconnected(Micros(ctx.now_us()), conn, "blocked by the firewall");
            }
            return;
        }
        let id = ctx.network.dial(self.host(), to, Port::Clients);
        self.conns.insert(conn, id);
        self.names.insert(id, conn);
    }

    fn session_opened(&mut self, key: SessionKey, id: u64, ctx: &mut Context) {
        ctx.counters.sessions += 1;
        for worker in &mut self.workers {
            if worker.session == Session::Opening(key) {
                worker.session = Session::Open(key, id);
            }
        }
    }

    fn session_lost(&mut self, key: SessionKey, reason: &str, ctx: &mut Context) {
        ctx.counters.sessions_lost += 1;
        if self.plan.profile == Profile::Calm && self.phase == ClientPhase::Working {
            ctx.oracle
                .fail(|| format!("a session was lost while no faults were injected: {reason}"));
        }
        for worker in &mut self.workers {
            if matches!(worker.session, Session::Opening(of) | Session::Open(of, _) if of == key) {
                worker.session = Session::Wanted;
                worker.held.clear();
            }
        }
    }

    fn done(
        &mut self,
        ticket: Ticket,
        result: Result<Response, Error>,
        ctx: &mut Context,
        recorder: &mut Recorder,
    ) {
        if self.external_ticket.take_if(|external_ticket| *external_ticket == ticket).is_some() {
            self.external_result = Some(result);
            return;
        }
        if let Some(watcher) = self.watchers.iter_mut().find(|watcher| watcher.waits_for(ticket)) {
            return watcher.handle_response(result, ctx);
        }
        let is_behind = ctx.counters.ops_with("ok") < self.plan.requests_by(ctx.now_us());
        let pause_us = self.random.skewed(&self.plan.think_us);
        let think_us = match self.phase {
            ClientPhase::Auditing => 0,
            ClientPhase::Working | ClientPhase::Finishing | ClientPhase::Leaving if is_behind => {
                pause_us / THINK_TIME_DIVISOR
            }
            ClientPhase::Working | ClientPhase::Finishing | ClientPhase::Leaving => {
                pause_us * THINK_TIME_MULTIPLIER
            }
        };
        let workers = self.workers.iter_mut();
        let mut waiting_for = workers.filter_map(|worker| {
            let in_flight = worker.in_flight.take_if(|in_flight| in_flight.ticket == ticket)?;
            Some((worker, in_flight))
        });
        let Some((worker, in_flight)) = waiting_for.next() else {
            return ctx.oracle.fail(|| format!("an unknown call completed: {result:?}"));
        };
        worker.next_us = ctx.now_us() + think_us;
        match in_flight.request_kind {
            RequestKind::Session => worker.session_done(&result),
            RequestKind::Recorded(pending) => {
                worker.handle_recorded(pending, result, ctx, recorder);
            }
            RequestKind::Locks(pending) => worker.handle_lock(pending, &result, ctx, recorder),
            RequestKind::Transaction(pending) => {
                Worker::handle_transaction(pending, &result, ctx, recorder);
            }
            RequestKind::Dropped(pending) => {
                Worker::handle_range_delete(pending, &result, ctx, recorder);
            }
            RequestKind::Number { call_ns, register, .. } => {
                Worker::handle_sequential((call_ns, register), &result, ctx, recorder);
            }
            RequestKind::Range { call_ns } => {
                worker.handle_range(call_ns, result, &self.plan, ctx, recorder);
            }
            RequestKind::Stale { kind, key } => {
                Worker::handle_stale_read((kind, key), result, ctx, recorder);
            }
            RequestKind::Ledger(ledger_request) => {
                Worker::handle_ledger(&ledger_request, &result, ctx, recorder);
            }
            RequestKind::Counted(kind) => ctx.counters.count_op(kind.name(), outcome_of(&result)),
        }
    }
}

fn new_core(plan: &Plan, pin: Option<NodePin>, random: &mut Random) -> Core {
    let endpoints = (1..=plan.machines() as u64).map(|id| address_of(NodeId(id)));
    let mut endpoints: Vec<String> = endpoints.collect();
    if let Some(pin) = pin {
        endpoints.sort_by_key(|endpoint| *endpoint != address_of(pin.node));
    }
    let known = random.index(plan.nodes) + 1;
    // A firewall may restrict the client to one node, which may stay down at the end of the run.
    // Give such a client a second endpoint, because it may never learn of other nodes.
    let known = if pin.is_some_and(|pin| pin.node != NodeId(1)) { known.max(2) } else { known };
    // If the membership changes during the run, give the client all endpoints. It then always knows
    // at least one current member.
    let known = if plan.changes_members() { plan.machines() } else { known };
    let endpoints = endpoints.get(..known).expect("the count is within bounds");
    let seed = random.number();
    let mut core = Core::new(Hello::new("sim"), endpoints, seed).expect("the endpoints are valid");
    // One client process in five watches with long polls, as if streams had filled its window.
    if seed.is_multiple_of(5) && !plan.has_logs {
        core.set_streams_max(0);
    }
    core
}
