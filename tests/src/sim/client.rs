//! A simulated client process: the production client core over simulated connections, and workers
//! that each send one request at a time and record the results.

use std::collections::BTreeMap;

use bytes::BytesMut;
use client::Error;
use client::core::{Call, ConnId as CoreConn, Core, Micros, Output, SessionKey, Ticket};
use protocol::{Hello, Login, Response, frame};
use raft::NodeId;

use super::book::Book;
use super::chronicle::Chronicle;
use super::ground::{Event, Ground};
use super::links::host_of;
use super::network::{ConnId, Host, NetOutput, Port, Power};
use super::node::{address_of, node_at};
use super::profile::{OpKind, Plan, Profile};
use super::random::Random;

mod asking;
mod follower;
mod worker;

use asking::{BALLAST_KEYS, ballast, key_of};
use follower::Follower;
use worker::{Session, What, Worker, outcome_of};

/// Divisor of the think time while the run is behind its target number of successful requests.
const HASTE: u64 = 8;
/// Multiplier of the think time while the run is on target.
const LEISURE: u64 = 2;

/// The phase of a client's workers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mood {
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
    life: u64,
    core: Core,
    random: Random,
    conns: BTreeMap<CoreConn, ConnId>,
    names: BTreeMap<ConnId, CoreConn>,
    inputs: BTreeMap<ConnId, BytesMut>,
    workers: Vec<Worker>,
    followers: Vec<Follower>,
    wake_us: Option<u64>,
    mood: Mood,
    to_audit: Vec<String>,
    /// The in-flight request from `order`, and its result.
    errand: Option<Ticket>,
    answer: Option<Result<Response, Error>>,
    plan: Plan,
    /// The only node that this client can reach, if a firewall blocks the others.
    tie: Option<Tie>,
}

/// Restricts a client to a single node.
#[derive(Clone, Copy, Debug)]
struct Tie {
    node: NodeId,
    /// Whether connections to other nodes are refused. Otherwise they hang.
    refuses: bool,
}

impl Tie {
    fn draw(plan: &Plan, random: &mut Random) -> Option<Tie> {
        let is_tied = plan.tied_ppm > 0 && random.chance(plan.tied_ppm);
        is_tied.then(|| Tie {
            node: NodeId(random.index(plan.nodes) as u64 + 1),
            refuses: random.chance(500_000),
        })
    }
}

impl Client {
    /// Creates a client process with its workers.
    pub fn new(at: usize, plan: &Plan, mut random: Random, now_us: u64) -> Client {
        let tie = Tie::draw(plan, &mut random);
        let core = new_core(plan, tie, &mut random);
        let mut client = Client {
            at,
            life: 0,
            core,
            random,
            conns: BTreeMap::new(),
            names: BTreeMap::new(),
            inputs: BTreeMap::new(),
            workers: Vec::new(),
            followers: Vec::new(),
            wake_us: None,
            mood: Mood::Working,
            to_audit: Vec::new(),
            errand: None,
            answer: None,
            plan: plan.clone(),
            tie,
        };
        client.hire(now_us);
        let follower = |_| Follower::new(plan, client.random.split(), now_us);
        client.followers = (0..plan.followers).map(follower).collect();
        client
    }

    fn hire(&mut self, now_us: u64) {
        self.life += 1;
        let first = (self.at as u64 + 1) * 1_000_000 + self.life * 1_000;
        let workers = (0..self.plan.workers as u64).map(|worker| {
            let has_session = self.random.chance(self.plan.sessions_ppm);
            Worker {
                id: first + worker,
                seq: 0,
                random: self.random.split(),
                session: if has_session { Session::Wanted } else { Session::None },
                waiting: None,
                next_us: now_us + self.random.below(200_000),
                held: Vec::new(),
                granted: None,
                seen: BTreeMap::new(),
            }
        });
        self.workers = workers.collect();
    }

    fn host(&self) -> Host {
        Host::Client(self.at)
    }

    /// Starts the client by scheduling its first wake-up.
    pub fn begin(&mut self, ground: &mut Ground) {
        self.plan_wake(ground);
    }

    /// Crashes and restarts the client process, without closing its sessions.
    pub fn die(&mut self, ground: &mut Ground, book: &mut Book) {
        for worker in &mut self.workers {
            let asked =
                worker.waiting.take().into_iter().flat_map(|waiting| waiting.what.into_asked());
            asked.for_each(|asked| book.unknown(asked, "the client died"));
        }
        self.replace_core(ground);
        self.followers.iter_mut().for_each(Follower::outlives_its_process);
        self.hire(ground.now_us());
        self.plan_wake(ground);
    }

    /// Drops all connections, and authenticates the next ones with `login`.
    ///
    /// Requires: no call is in flight.
    pub fn log_in(&mut self, login: Login, ground: &mut Ground) {
        self.replace_core(ground);
        self.core.log_in(login, true);
    }

    fn replace_core(&mut self, ground: &mut Ground) {
        ground.network.set_power(self.host(), Power::NoProcess);
        ground.network.set_power(self.host(), Power::Up);
        self.core = new_core(&self.plan, self.tie, &mut self.random);
        self.conns.clear();
        self.names.clear();
        self.inputs.clear();
    }

    /// Creates a client process that sends only the requests passed to [`Client::order`].
    pub fn without_workers(at: usize, plan: &Plan, random: Random) -> Client {
        Client::new(at, &Plan { workers: 0, followers: 0, tied_ppm: 0, ..plan.clone() }, random, 0)
    }

    /// Sends a request on behalf of the caller. Only one such request may be in flight.
    pub fn order(&mut self, call: Call, ground: &mut Ground) {
        self.errand = Some(self.core.submit(Micros(ground.now_us()), call));
        self.schedule_wake(ground.now_us(), ground);
    }

    /// Takes the result of the last request passed to [`Client::order`], if it has completed.
    pub fn answer(&mut self) -> Option<Result<Response, Error>> {
        self.answer.take()
    }

    /// Moves the workers to another phase.
    pub fn set_mood(&mut self, mood: Mood, ground: &mut Ground) {
        self.mood = mood;
        // Nodes other than node 1 may stay down at the end; see `World::leave_some_out`.
        self.tie = self.tie.filter(|tie| mood == Mood::Working || tie.node == NodeId(1));
        if mood == Mood::Auditing {
            let is_large = self.plan.ops.iter().any(|(kind, _)| *kind == OpKind::Ballast);
            let ballast = (0..BALLAST_KEYS).filter(|_| is_large).map(ballast);
            self.to_audit = (0..self.plan.keys).map(key_of).chain(ballast).collect();
        }
        for worker in &mut self.workers {
            worker.next_us = ground.now_us();
        }
        self.schedule_wake(ground.now_us(), ground);
    }

    /// Whether every worker has completed the current phase and every watcher has caught up.
    pub fn is_done(&self, chronicle: &Chronicle) -> bool {
        let has_session = |worker: &Worker| {
            matches!(worker.session, Session::Opening(_) | Session::Open(..) | Session::Closing)
        };
        self.workers.iter().all(|worker| worker.waiting.is_none())
            && (self.mood != Mood::Leaving || !self.workers.iter().any(has_session))
            && self.to_audit.is_empty()
            && self.followers.iter().all(|follower| follower.is_level(chronicle))
    }

    /// Describes the outstanding requests and lagging watchers, for a failure message.
    pub fn unanswered(&self, chronicle: &Chronicle) -> Vec<String> {
        let waiting = self.workers.iter().filter_map(|worker| worker.waiting.as_ref());
        let waiting = waiting.map(|waiting| format!("client {}: {:?}", self.at, waiting.what));
        let behind = self.followers.iter().filter(|follower| !follower.is_level(chronicle));
        waiting.chain(behind.map(|follower| format!("client {}: {follower:?}", self.at))).collect()
    }

    // Inputs.

    /// Handles a scheduled wake-up: runs timers and sends the requests that are due.
    pub fn tick(&mut self, ground: &mut Ground, book: &mut Book) {
        let now_us = ground.now_us();
        if self.wake_us != Some(now_us) {
            return;
        }
        self.wake_us = None;
        self.core.tick(Micros(now_us));
        self.carry_out(ground, book);
        for at in 0..self.workers.len() {
            self.maybe_abandon(at, ground, book);
            self.maybe_ask(at, ground, book);
        }
        for follower in &mut self.followers {
            follower.tick(&mut self.core, &self.plan, ground);
        }
        self.carry_out(ground, book);
        self.plan_wake(ground);
    }

    /// Handles a network event.
    pub fn receive(&mut self, output: NetOutput, ground: &mut Ground, book: &mut Book) {
        let now = Micros(ground.now_us());
        match output {
            NetOutput::Accepted { .. } => unreachable!("clients accept no connections"),
            NetOutput::Connected { conn, .. } => {
                if let Some(name) = self.names.get(&conn) {
                    self.core.connected(now, *name);
                }
            }
            NetOutput::Closed { conn, .. } => {
                if let Some(name) = self.forget(conn) {
                    self.core.disconnected(now, name, "the connection ended");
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
        self.carry_out(ground, book);
        self.plan_wake(ground);
    }

    fn read_frames(&mut self, now: Micros, conn: ConnId) {
        while let Some(name) = self.names.get(&conn).copied() {
            let Some(input) = self.inputs.get_mut(&conn) else { return };
            match frame::decode(input, self.core.body_bytes_max(name)) {
                Ok(Some(frame)) => self.core.received(now, name, frame),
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

    fn schedule_wake(&mut self, at_us: u64, ground: &mut Ground) {
        let at_us = at_us.max(ground.now_us());
        if at_us < u64::MAX && self.wake_us.is_none_or(|wake_us| at_us < wake_us) {
            self.wake_us = Some(at_us);
            ground.schedule.at(at_us, Event::Client { client: self.at });
        }
    }

    fn plan_wake(&mut self, ground: &mut Ground) {
        let abandons = self.workers.iter().filter_map(|worker| worker.waiting.as_ref()?.abandon_us);
        let idle = self.workers.iter().filter(|worker| worker.waiting.is_none());
        let asks = idle.filter(|worker| self.wants(worker)).map(|worker| worker.next_us);
        let follows = self.followers.iter().map(Follower::wake_us);
        let worker_us = abandons.chain(asks).chain(follows).min().unwrap_or(u64::MAX);
        self.schedule_wake(worker_us.min(self.core.wake_at().0), ground);
    }

    fn wants(&self, worker: &Worker) -> bool {
        match self.mood {
            Mood::Working => true,
            Mood::Finishing => false,
            Mood::Leaving => matches!(worker.session, Session::Open(..)),
            Mood::Auditing => !self.to_audit.is_empty(),
        }
    }

    // Outputs.

    fn carry_out(&mut self, ground: &mut Ground, book: &mut Book) {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Connect { conn, addr } => self.connect(conn, &addr, ground),
                Output::Close { conn } => {
                    if let Some(id) = self.conns.get(&conn).copied() {
                        ground.network.close(id, self.host());
                        self.forget(id);
                    }
                }
                Output::Send { conn, bytes } => {
                    if let Some(id) = self.conns.get(&conn) {
                        ground.network.send(*id, self.host(), bytes);
                    }
                }
                Output::Done { ticket, result } => self.done(ticket, result, ground, book),
                Output::SessionOpened { session, id, .. } => {
                    self.session_opened(session, id, ground);
                }
                Output::SessionInJeopardy { .. } => {
                    if self.plan.profile == Profile::Calm && self.mood == Mood::Working {
                        ground.oracle.fail(|| "a session was in jeopardy in the calm".to_owned());
                    }
                }
                Output::SessionSafe { .. } => {}
                Output::SessionLost { session, reason } => {
                    self.session_lost(session, &reason, ground);
                }
            }
        }
    }

    fn connect(&mut self, conn: CoreConn, addr: &str, ground: &mut Ground) {
        let Some(to) = node_at(addr) else {
            return ground.oracle.fail(|| format!("a client was sent to the address {addr:?}"));
        };
        if let Some(Tie { refuses, .. }) = self.tie.filter(|tie| host_of(tie.node) != to) {
            if refuses {
                self.core.disconnected(Micros(ground.now_us()), conn, "there is a wall");
            }
            return;
        }
        let id = ground.network.dial(self.host(), to, Port::Clients);
        self.conns.insert(conn, id);
        self.names.insert(id, conn);
    }

    fn session_opened(&mut self, key: SessionKey, id: u64, ground: &mut Ground) {
        ground.counters.sessions += 1;
        for worker in &mut self.workers {
            if worker.session == Session::Opening(key) {
                worker.session = Session::Open(key, id);
            }
        }
    }

    fn session_lost(&mut self, key: SessionKey, reason: &str, ground: &mut Ground) {
        ground.counters.sessions_lost += 1;
        if self.plan.profile == Profile::Calm && self.mood == Mood::Working {
            ground.oracle.fail(|| format!("a session was lost in the calm: {reason}"));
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
        ground: &mut Ground,
        book: &mut Book,
    ) {
        if self.errand.take_if(|errand| *errand == ticket).is_some() {
            self.answer = Some(result);
            return;
        }
        if let Some(follower) =
            self.followers.iter_mut().find(|follower| follower.waits_for(ticket))
        {
            return follower.answered(result, ground);
        }
        let is_behind = ground.counters.ops_with("ok") < self.plan.requests_by(ground.now_us());
        let pause_us = self.random.skewed(&self.plan.think_us);
        let think_us = match self.mood {
            Mood::Auditing => 0,
            Mood::Working | Mood::Finishing | Mood::Leaving if is_behind => pause_us / HASTE,
            Mood::Working | Mood::Finishing | Mood::Leaving => pause_us * LEISURE,
        };
        let workers = self.workers.iter_mut();
        let mut waiting_for = workers.filter_map(|worker| {
            let waiting = worker.waiting.take_if(|waiting| waiting.ticket == ticket)?;
            Some((worker, waiting))
        });
        let Some((worker, waiting)) = waiting_for.next() else {
            return ground.oracle.fail(|| format!("a call that nobody made has ended: {result:?}"));
        };
        worker.next_us = ground.now_us() + think_us;
        match waiting.what {
            What::Session => worker.session_done(&result),
            What::Recorded(asked) => worker.recorded(asked, result, ground, book),
            What::Locks(asked) => worker.locked(asked, &result, ground, book),
            What::Transaction(asked) => Worker::transacted(asked, &result, ground, book),
            What::Dropped(asked) => Worker::dropped(asked, &result, ground, book),
            What::Number { call_ns, register } => {
                Worker::numbered((call_ns, register), &result, ground, book);
            }
            What::Range { call_ns } => worker.range_read(call_ns, result, &self.plan, ground, book),
            What::Stale { kind, key } => {
                Worker::stale_read((kind, key), result, ground, book);
            }
            What::Ledger(question) => Worker::ledger_answered(&question, &result, ground, book),
            What::Counted(kind) => ground.counters.count_op(kind.name(), outcome_of(&result)),
        }
    }
}

fn new_core(plan: &Plan, tie: Option<Tie>, random: &mut Random) -> Core {
    let endpoints = (1..=plan.machines() as u64).map(|id| address_of(NodeId(id)));
    let mut endpoints: Vec<String> = endpoints.collect();
    if let Some(tie) = tie {
        endpoints.sort_by_key(|endpoint| *endpoint != address_of(tie.node));
    }
    let known = random.index(plan.nodes) + 1;
    // A firewalled client may never learn of other nodes, and its own node may stay down at the
    // end.
    let known = if tie.is_some_and(|tie| tie.node != NodeId(1)) { known.max(2) } else { known };
    // With membership changes, the client needs all endpoints so that some of them remain members.
    let known = if plan.habits.is_some() { plan.machines() } else { known };
    let endpoints = endpoints.get(..known).expect("the count is within bounds");
    Core::new(Hello::new("sim"), endpoints, random.number()).expect("the endpoints are valid")
}
