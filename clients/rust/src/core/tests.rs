//! Scenario tests of the core, with a manual clock and scripted nodes.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};

use bytes::{Bytes, BytesMut};
use protocol::{
    Certainty, Error as Refusal, ErrorCode, Expect, Header, Hello, IfNotLeader, LeaderHint, Limits,
    LogRequest, MemberChange, Origin, PROTOCOL_VERSION, Request, Response, SESSION_WINDOW,
    StreamRequest, Wait, Welcome, frame,
};

use super::conn::Phase;
use super::session::RESERVED_SEQUENCES;
use super::{Call, ConnId, Core, Micros, Output, SessionKey, Target, Ticket};
use crate::Error;

mod balancer;
mod discovery;
mod forwarding;
mod lanes;
mod leader_probe;
mod locks;
mod logins;
mod logs;
mod recovery;
mod revisions;
mod sessions;
mod silence;
mod slow;
mod streams;
mod watches;

const CLUSTER: u128 = 77;
const MS: u64 = 1_000;
/// The deadline of every loop that advances the clock until a condition holds.
const TIME_MAX: Micros = Micros(3_600_000 * MS);

/// A request that a scripted node has received.
#[derive(Clone, Debug)]
struct ReceivedRequest {
    id: u64,
    if_not_leader: IfNotLeader,
    request: Request,
}

struct World {
    core: Core,
    now: Micros,
    /// The oldest open or opening connection to each node, by address.
    links: BTreeMap<String, ConnId>,
    /// The address of every connection. A node that has completed one handshake completes the
    /// others automatically, and lists all of its requests under the connection in `links`.
    addrs: BTreeMap<ConnId, String>,
    arrived: BTreeMap<ConnId, Vec<ReceivedRequest>>,
    /// The requests to open, cancel or query a watch stream that the nodes have received, with
    /// their request IDs.
    stream_requests: BTreeMap<ConnId, Vec<(u64, StreamRequest)>>,
    /// The requests for logs that the nodes have received, with their request IDs.
    log_requests: Vec<(u64, LogRequest)>,
    done: BTreeMap<Ticket, Result<Response, Error>>,
    lost: Vec<SessionKey>,
    /// The `SessionInJeopardy` and `SessionSafe` outputs so far.
    state_changes: Vec<Output>,
    connects: Vec<String>,
    /// The protocol version that the scripted nodes announce.
    version: u16,
}

impl World {
    fn new(endpoints: &[&str]) -> World {
        let endpoints: Vec<String> = endpoints.iter().map(|addr| (*addr).to_owned()).collect();
        let mut core = Core::new(Hello::new("test"), &endpoints, 1).unwrap();
        core.endpoints.set_leader(0);
        // Turn off the discovery of the other nodes' addresses, which has its own test.
        core.needs_discovery = false;
        World {
            core,
            now: Micros(1_000_000),
            links: BTreeMap::new(),
            addrs: BTreeMap::new(),
            arrived: BTreeMap::new(),
            stream_requests: BTreeMap::new(),
            log_requests: Vec::new(),
            done: BTreeMap::new(),
            lost: Vec::new(),
            state_changes: Vec::new(),
            connects: Vec::new(),
            version: PROTOCOL_VERSION,
        }
    }

    /// Creates a client that is connected to a single leader.
    fn with_leader() -> World {
        let mut world = World::new(&["a:1"]);
        let ping = world.call(Request::Ping, 5_000 * MS);
        world.welcome("a:1", 1, None);
        world.answer("a:1", Response::Pong);
        assert_eq!(world.result(ping), Ok(Response::Pong));
        world
    }

    /// Creates a client that is connected to a single leader and has a session with a 10 s TTL.
    fn with_session() -> (World, SessionKey) {
        let mut world = World::with_leader();
        let deadline = world.now.plus(5_000 * MS);
        let (key, ticket) = world.core.open_session(world.now, 10_000, Bytes::new(), deadline);
        world.drain_outputs();
        let opened = Response::SessionOpened { session: 9, generation: 1, ttl_ms: 10_000 };
        world.answer("a:1", opened.clone());
        assert_eq!(world.result(ticket), Ok(opened));
        (world, key)
    }

    fn call(&mut self, request: Request, timeout_us: u64) -> Ticket {
        let call = Call::to_leader(request, self.now.plus(timeout_us));
        self.submit(call)
    }

    fn call_in(&mut self, session: SessionKey, request: Request, timeout_us: u64) -> Ticket {
        let deadline = self.now.plus(timeout_us);
        self.submit(Call { session: Some(session), ..Call::to_leader(request, deadline) })
    }

    fn submit(&mut self, call: Call) -> Ticket {
        let ticket = self.core.submit(self.now, call);
        self.drain_outputs();
        ticket
    }

    /// Processes all pending outputs of the core.
    fn drain_outputs(&mut self) {
        while let Some(output) = self.core.poll_output() {
            match output {
                Output::Connect { conn, addr } => {
                    self.addrs.insert(conn, addr.clone());
                    if !self.links.contains_key(&addr) {
                        self.connects.push(addr.clone());
                        self.links.insert(addr, conn);
                    }
                }
                Output::Close { conn } => self.forget(conn),
                Output::Send { conn, bytes } => self.receive(conn, bytes),
                Output::Done { ticket, result } => {
                    assert!(self.done.insert(ticket, result).is_none(), "one result per call");
                }
                Output::SessionOpened { .. } => {}
                Output::SessionInJeopardy { .. } | Output::SessionSafe { .. } => {
                    self.state_changes.push(output);
                }
                Output::SessionLost { session, .. } => self.lost.push(session),
            }
        }
        self.welcome_further_connection();
    }

    /// Completes a pending handshake with a node that has already completed one.
    fn welcome_further_connection(&mut self) {
        let further = self.addrs.iter().find_map(|(conn, addr)| {
            let first = self.core.conn(self.links[addr]);
            let is_due = first.phase == Phase::Ready && self.core.conn(*conn).phase != Phase::Ready;
            is_due.then_some((*conn, first.node))
        });
        if let Some((conn, node)) = further {
            self.core.connected(self.now, conn);
            self.deliver_on(conn, self.encoded_welcome(node, None));
        }
    }

    /// Forgets a closed connection and its requests.
    fn forget(&mut self, conn: ConnId) {
        let addr = self.addrs.remove(&conn).expect("the connection is open");
        let first = self.links.remove(&addr).expect("the connection is open");
        if let Some((next, _)) = self.addrs.iter().find(|(_, other)| **other == addr) {
            let mut arrived = self.arrived.remove(&first).unwrap_or_default();
            arrived.retain(|arrived| conn_of(arrived.id) != Some(conn));
            self.arrived.insert(*next, arrived);
            self.links.insert(addr, *next);
        }
    }

    fn receive(&mut self, conn: ConnId, bytes: Bytes) {
        let (tag, conn) = (conn.0 << 32, self.links[&self.addrs[&conn]]);
        let mut bytes = BytesMut::from(bytes);
        while let Some(frame) = frame::decode(&mut bytes, u32::MAX).unwrap() {
            let kind = frame.header.kind;
            if StreamRequest::has_kind(kind) {
                let request = StreamRequest::decode(kind, frame.body).unwrap();
                let id = tag | frame.header.request_id;
                self.stream_requests.entry(conn).or_default().push((id, tag_stream(request, tag)));
            } else if LogRequest::has_kind(kind) {
                let request = LogRequest::decode(kind, frame.body).unwrap();
                self.log_requests.push((tag | frame.header.request_id, request));
            } else if Hello::decode(kind, frame.body.clone()).is_err() {
                let request = Request::decode(kind, frame.body).unwrap();
                let Header { request_id: id, if_not_leader, .. } = frame.header;
                let arrived = ReceivedRequest { id: tag | id, if_not_leader, request };
                self.arrived.entry(conn).or_default().push(arrived);
            }
        }
        assert!(bytes.is_empty(), "only complete frames are sent");
    }

    fn link(&self, addr: &str) -> ConnId {
        *self.links.get(addr).unwrap_or_else(|| panic!("no connection to {addr}"))
    }

    fn accept(&mut self, addr: &str) {
        self.core.connected(self.now, self.link(addr));
        self.drain_outputs();
    }

    fn welcome(&mut self, addr: &str, node: u64, leader: Option<(u64, &str)>) {
        self.accept(addr);
        self.send_welcome(addr, node, leader);
    }

    /// Responds to the client's hello with a welcome.
    fn send_welcome(&mut self, addr: &str, node: u64, leader: Option<(u64, &str)>) {
        self.deliver(addr, self.encoded_welcome(node, leader));
    }

    fn encoded_welcome(&self, node: u64, leader: Option<(u64, &str)>) -> BytesMut {
        let leader = leader.map(|(node, addr)| LeaderHint { node, addr: addr.to_owned() });
        let (version, limits) = (self.version, Limits::default());
        let welcome = Welcome { version, cluster_id: CLUSTER, node, leader, limits };
        let mut wire = BytesMut::new();
        welcome.encode_into(1, &mut wire);
        wire
    }

    /// Advances the clock until the core has a connection, and returns that connection's address.
    fn next_link(&mut self) -> String {
        while self.links.is_empty() {
            self.advance(MS);
        }
        self.links.keys().next().cloned().expect("a connection exists")
    }

    /// Accepts the connection and responds to the client's hello with an error.
    fn refuse(&mut self, addr: &str, code: ErrorCode) {
        self.accept(addr);
        let mut wire = BytesMut::new();
        Refusal::not_done(code, "no").encode_into(1, &mut wire);
        self.deliver(addr, wire);
    }

    fn deliver(&mut self, addr: &str, wire: BytesMut) {
        self.deliver_on(self.link(addr), wire);
    }

    /// Delivers a frame on `conn`, or on the connection that the frame's request ID is tagged with.
    fn deliver_on(&mut self, conn: ConnId, mut wire: BytesMut) {
        let mut frame = frame::decode(&mut wire, self.core.body_bytes_max(conn)).unwrap().unwrap();
        let conn = conn_of(frame.header.request_id).unwrap_or(conn);
        frame.header.request_id &= u64::from(u32::MAX);
        self.core.received(self.now, conn, &frame);
        self.drain_outputs();
    }

    /// Removes and returns the oldest unanswered request at the node `addr`.
    fn take(&mut self, addr: &str) -> ReceivedRequest {
        let conn = self.link(addr);
        let arrived = self.arrived.get_mut(&conn).filter(|arrived| !arrived.is_empty());
        arrived.unwrap_or_else(|| panic!("{addr} has no pending request")).remove(0)
    }

    /// Returns the unanswered requests at the node `addr`.
    fn requests_at(&self, addr: &str) -> Vec<ReceivedRequest> {
        self.arrived.get(&self.link(addr)).cloned().unwrap_or_default()
    }

    fn has_request(&self, addr: &str) -> bool {
        let conn = self.links.get(addr);
        conn.and_then(|conn| self.arrived.get(conn)).is_some_and(|arrived| !arrived.is_empty())
    }

    fn answer(&mut self, addr: &str, response: impl Borrow<Response>) -> Request {
        let ReceivedRequest { id, request, .. } = self.take(addr);
        self.answer_to(addr, id, response.borrow());
        request
    }

    fn answer_to(&mut self, addr: &str, id: u64, response: &Response) {
        let mut wire = BytesMut::new();
        response.encode_into(id, &mut wire);
        self.deliver(addr, wire);
    }

    fn break_link(&mut self, addr: &str) {
        self.link(addr);
        let conns = self.addrs.iter().filter(|(_, other)| *other == addr).map(|(conn, _)| *conn);
        let conns: Vec<ConnId> = conns.collect();
        for conn in &conns {
            self.core.disconnected(self.now, *conn, "connection reset");
        }
        // The core itself closes the idle connections to a node that has failed.
        for conn in conns {
            if !self.core.outputs.contains(&Output::Close { conn }) {
                self.forget(conn);
            }
        }
        self.drain_outputs();
    }

    /// Advances the clock by `micros`, and ticks the core whenever one of its timers expires on the
    /// way.
    fn advance(&mut self, micros: u64) {
        let until = self.now.plus(micros);
        assert!(until < TIME_MAX, "the test still waits after an hour of simulated time");
        let mut turns = 0;
        while self.core.wake_at() <= until {
            assert!(self.core.wake_at() > self.now || turns < 1_000, "the core is busy-looping");
            turns += 1;
            self.now = self.now.max(self.core.wake_at());
            self.core.tick(self.now);
            self.drain_outputs();
        }
        self.now = until;
    }

    fn result(&mut self, ticket: Ticket) -> Result<Response, Error> {
        self.done.remove(&ticket).unwrap_or_else(|| panic!("{ticket:?} has no outcome yet"))
    }

    fn certainty(&mut self, ticket: Ticket) -> Certainty {
        self.result(ticket).expect_err("the call failed").certainty()
    }
}

/// Returns the connection of a request. The scripted nodes keep it in the high half of the ID.
fn conn_of(id: u64) -> Option<ConnId> {
    Some(ConnId(id >> 32)).filter(|conn| conn.0 != 0)
}

/// Adds the connection to the ID of the stream that `request` refers to.
fn tag_stream(request: StreamRequest, tag: u64) -> StreamRequest {
    let StreamRequest::Cancel { stream } = request else { return request };
    StreamRequest::Cancel { stream: tag | stream }
}

fn put() -> Request {
    Request::Put {
        origin: Origin::NONE,
        key: Bytes::from_static(b"k"),
        value: Bytes::from_static(b"v"),
    }
}

fn get() -> Request {
    Request::Get { consistency: protocol::Consistency::Linearizable, key: Bytes::from_static(b"k") }
}

fn acquire(wait: Wait) -> Request {
    Request::LockAcquire { origin: Origin::NONE, name: Bytes::from_static(b"l"), wait }
}

fn refusal(code: ErrorCode, certainty: Certainty) -> Response {
    Response::Error(Refusal::new(code, certainty, "no"))
}

fn not_leader(leader: Option<(u64, &str)>) -> Response {
    let hint = leader.map(|(node, addr)| LeaderHint { node, addr: addr.to_owned() });
    Response::Error(Refusal::not_leader(hint))
}

const PUT_DONE: Response = Response::Put { revision: 2 };

#[test]
fn malformed_endpoints_are_rejected() {
    let new = |endpoints: &[&str]| {
        let endpoints: Vec<String> = endpoints.iter().map(|addr| (*addr).to_owned()).collect();
        Core::new(Hello::new("test"), &endpoints, 1).map(|_| ())
    };
    assert_eq!(new(&[]), Err(Error::NoEndpoints));
    for bad in ["", "host", "host:", ":7400", "host:0", "host:65536", "host:port"] {
        assert_eq!(new(&[bad]), Err(Error::BadEndpoint { endpoint: bad.to_owned() }), "{bad}");
    }
    assert_eq!(new(&["host:1", "127.0.0.1:7400", "[::1]:7400"]), Ok(()));
}

#[test]
fn client_connects_lazily() {
    let mut world = World::new(&["a:1", "b:1"]);
    world.advance(60_000 * MS);
    assert!(world.connects.is_empty());
    assert_eq!(world.core.wake_at(), Micros::NEVER);
}

#[test]
fn calls_are_pipelined_on_one_connection_and_matched_by_id() {
    let mut world = World::with_leader();
    let first = world.call(put(), 5_000 * MS);
    let second = world.call(get(), 5_000 * MS);
    let (put, get) = (world.take("a:1"), world.take("a:1"));
    let got = Response::Get { revision: 2, item: None };
    world.answer_to("a:1", get.id, &got);
    world.answer_to("a:1", put.id, &PUT_DONE);
    assert_eq!(world.result(second), Ok(got));
    assert_eq!(world.result(first), Ok(PUT_DONE));
}

#[test]
fn leader_hint_in_welcome_is_followed_to_new_address() {
    let mut world = World::new(&["a:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    world.welcome("a:1", 1, Some((2, "elsewhere:2")));
    world.welcome("elsewhere:2", 2, Some((2, "elsewhere:2")));
    world.answer("elsewhere:2", PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
    assert!(!world.has_request("a:1"));
}

#[test]
fn write_is_retried_on_hinted_leader() {
    let mut world = World::with_leader();
    let ticket = world.call(put(), 5_000 * MS);
    world.answer("a:1", not_leader(Some((2, "b:1"))));
    world.welcome("b:1", 2, None);
    world.answer("b:1", PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

#[test]
fn concurrent_redirects_change_leader_once() {
    let mut world = World::new(&["a:1", "b:1", "c:1"]);
    let tickets: Vec<Ticket> = (0..10).map(|_| world.call(put(), 5_000 * MS)).collect();
    world.welcome("a:1", 1, None);
    for _ in 0..10 {
        world.answer("a:1", not_leader(Some((3, "c:1"))));
    }
    world.welcome("c:1", 3, None);
    for ticket in tickets {
        world.answer("c:1", PUT_DONE);
        assert_eq!(world.result(ticket), Ok(PUT_DONE));
    }
    assert_eq!(world.connects, ["a:1", "c:1"]);
}

#[test]
fn concurrent_errors_increase_backoff_once() {
    let mut world = World::with_leader();
    for _ in 0..50 {
        world.call(put(), 5_000 * MS);
    }
    for _ in 0..50 {
        world.answer("a:1", refusal(ErrorCode::Unavailable, Certainty::NotDone));
    }
    assert!(!world.has_request("a:1"), "the client backs off");
    world.advance(10 * MS);
    assert!(world.has_request("a:1"), "the first backoff is short");
}

#[test]
fn redirect_loop_backs_off() {
    let mut world = World::new(&["a:1", "b:1"]);
    let ticket = world.call(put(), 1_000 * MS);
    world.welcome("a:1", 1, None);
    let mut answers = 0;
    for _ in 0..200 {
        for (addr, other) in [("a:1", (2, "b:1")), ("b:1", (1, "a:1"))] {
            if world.links.contains_key(addr) && world.core.conn(world.link(addr)).node == 0 {
                world.welcome(addr, if addr == "a:1" { 1 } else { 2 }, None);
            }
            if world.has_request(addr) {
                answers += 1;
                world.answer(addr, not_leader(Some(other)));
            }
        }
        world.advance(5 * MS);
    }
    assert_eq!(world.certainty(ticket), Certainty::NotDone);
    assert!((5..80).contains(&answers), "{answers} responses in one second");
}

#[test]
fn nodes_are_tried_in_turn_until_leader_is_elected() {
    let mut world = World::new(&["a:1", "b:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    world.welcome("a:1", 1, None);
    world.answer("a:1", refusal(ErrorCode::Unavailable, Certainty::NotDone));
    world.advance(100 * MS);
    world.welcome("b:1", 2, None);
    world.answer("b:1", refusal(ErrorCode::Unavailable, Certainty::NotDone));
    world.advance(100 * MS);
    world.answer("a:1", PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

#[test]
fn retry_after_is_honored() {
    let mut world = World::with_leader();
    let ticket = world.call(put(), 5_000 * MS);
    let busy = Refusal::not_done(ErrorCode::TooManyRequests, "busy").with_retry_after_ms(700);
    world.answer("a:1", Response::Error(busy));
    world.advance(699 * MS);
    assert!(!world.has_request("a:1"));
    world.advance(MS);
    world.answer("a:1", PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

#[test]
fn unreachable_cluster_times_out_with_cause() {
    let mut world = World::new(&["a:1"]);
    let ticket = world.call(put(), 1_000 * MS);
    while !world.done.contains_key(&ticket) {
        if world.links.contains_key("a:1") {
            world.break_link("a:1");
        }
        world.advance(10 * MS);
    }
    let error = world.result(ticket).expect_err("no node responded");
    assert_eq!(error.certainty(), Certainty::NotDone);
    assert!(error.to_string().contains("a:1: connection reset"), "{error}");
    assert!((4..60).contains(&world.connects.len()), "{} attempts", world.connects.len());
}

/// Regression: every node had a corrupt entry, so each one failed after it became the leader. The
/// timeout error showed only the last response, a redirect or "no leader", and hid the corruption.
#[test]
fn timeout_reports_last_error_of_every_node_despite_redirects() {
    let mut world = World::new(&["a:1", "b:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    let damaged = Refusal::not_done(ErrorCode::Unavailable, "entries from 2 on are damaged");
    let (mut answers, mut greeted) = (0, BTreeSet::new());
    while !world.done.contains_key(&ticket) {
        for (addr, node, other) in [("a:1", 1, (2, "b:1")), ("b:1", 2, (1, "a:1"))] {
            if world.links.contains_key(addr) && greeted.insert(addr) {
                world.welcome(addr, node, None);
            }
            if world.has_request(addr) {
                answers += 1;
                let is_led = answers > 4;
                let damaged = Response::Error(damaged.clone());
                world.answer(addr, if is_led { not_leader(Some(other)) } else { damaged });
            }
        }
        world.advance(10 * MS);
    }
    assert!(answers > 6, "{answers}");
    let error = world.result(ticket).expect_err("no node could serve the request").to_string();
    assert!(error.contains("a:1: entries from 2 on are damaged; b:1: entries from 2"), "{error}");
}

#[test]
fn sessionless_write_is_not_retried_after_disconnect() {
    let mut world = World::with_leader();
    let ticket = world.call(put(), 5_000 * MS);
    world.break_link("a:1");
    assert_eq!(world.certainty(ticket), Certainty::Unknown);
    world.advance(1_000 * MS);
    assert_eq!(world.core.pending_calls(), 0);
    assert!(world.links.is_empty(), "nothing is left to send");
}

#[test]
fn sessionless_write_is_not_retried_after_unknown_outcome() {
    for code in [ErrorCode::LeadershipLost, ErrorCode::Timeout, ErrorCode::Unavailable] {
        let mut world = World::with_leader();
        let ticket = world.call(put(), 5_000 * MS);
        world.answer("a:1", refusal(code, Certainty::Unknown));
        assert_eq!(world.certainty(ticket), Certainty::Unknown);
        world.advance(1_000 * MS);
        assert!(!world.has_request("a:1"), "{code}");
    }
}

#[test]
fn sessionless_write_is_retried_if_not_applied() {
    for code in [ErrorCode::NotLeader, ErrorCode::Unavailable, ErrorCode::ShuttingDown] {
        let mut world = World::with_leader();
        let ticket = world.call(put(), 5_000 * MS);
        world.answer("a:1", refusal(code, Certainty::NotDone));
        world.advance(1_000 * MS);
        world.answer("a:1", PUT_DONE);
        assert_eq!(world.result(ticket), Ok(PUT_DONE), "{code}");
    }
}

/// Regression: a put arrived after a node that was shutting down had stopped reading. The put was
/// not applied, but its outcome was reported as unknown.
#[test]
fn unanswered_write_is_retried_after_a_planned_close() {
    for code in [ErrorCode::ShuttingDown, ErrorCode::Unavailable] {
        let mut world = World::with_leader();
        let ticket = world.call(put(), 5_000 * MS);
        world.answer_to("a:1", 0, &refusal(code, Certainty::NotDone));
        world.advance(50 * MS);
        world.welcome("a:1", 1, None);
        world.answer("a:1", PUT_DONE);
        assert_eq!(world.result(ticket), Ok(PUT_DONE));
    }
}

#[test]
fn unanswered_write_is_unknown_after_any_other_connection_error() {
    for error in [
        refusal(ErrorCode::ShuttingDown, Certainty::Unknown),
        refusal(ErrorCode::BadFrame, Certainty::NotDone),
    ] {
        let mut world = World::with_leader();
        let write = world.call(put(), 5_000 * MS);
        world.answer_to("a:1", 0, &error);
        assert_eq!(world.certainty(write), Certainty::Unknown, "{error:?}");
    }
}

#[test]
fn applied_write_is_not_retried_after_a_retryable_error() {
    let mut world = World::with_leader();
    let write = world.call(put(), 5_000 * MS);
    world.answer("a:1", refusal(ErrorCode::Unavailable, Certainty::Done));
    assert_eq!(world.certainty(write), Certainty::Done);
}

#[test]
fn read_is_retried_after_any_outcome() {
    let mut world = World::with_leader();
    let ticket = world.call(get(), 5_000 * MS);
    world.break_link("a:1");
    world.advance(50 * MS);
    world.welcome("a:1", 1, None);
    world.answer("a:1", refusal(ErrorCode::LeadershipLost, Certainty::Unknown));
    world.advance(200 * MS);
    let got = Response::Get { revision: 5, item: None };
    world.answer("a:1", got.clone());
    assert_eq!(world.result(ticket), Ok(got));
}

#[test]
fn read_that_timed_out_is_not_unknown() {
    let mut world = World::with_leader();
    let ticket = world.call(get(), 300 * MS);
    world.advance(300 * MS);
    assert_eq!(world.certainty(ticket), Certainty::NotDone);
}

#[test]
fn timed_out_write_is_unknown_and_late_response_is_ignored() {
    let mut world = World::with_leader();
    let ticket = world.call(put(), 300 * MS);
    world.advance(300 * MS);
    assert_eq!(world.certainty(ticket), Certainty::Unknown);
    world.answer("a:1", PUT_DONE);
    assert!(world.done.is_empty());
}

/// Regression: a member removal that timed out was reported as not done, but had been applied. The
/// operator assumed three voters and stopped one, and the cluster lost its quorum.
#[test]
fn timed_out_membership_change_is_unknown() {
    let mut world = World::with_leader();
    let remove = Request::ChangeMembers(MemberChange::Remove { node: 3 });
    let tickets = [remove, Request::Transfer { node: None }].map(|ask| world.call(ask, 300 * MS));
    world.advance(300 * MS);
    assert_eq!(tickets.map(|ticket| world.certainty(ticket)), [Certainty::Unknown; 2]);
}

#[test]
fn permanent_error_is_reported_immediately() {
    let mut world = World::with_leader();
    let ticket = world.call(put(), 5_000 * MS);
    world.answer("a:1", refusal(ErrorCode::ResourceExhausted, Certainty::NotDone));
    let error = world.result(ticket).expect_err("the request was rejected");
    assert_eq!(error.code(), ErrorCode::ResourceExhausted);
    assert_eq!(error.certainty(), Certainty::NotDone);
}

#[test]
fn oversized_value_is_rejected_before_sending() {
    let mut world = World::with_leader();
    let value = Bytes::from(vec![0; protocol::VALUE_BYTES_MAX_DEFAULT + 1]);
    let key = Bytes::from_static(b"k");
    let ticket = world.call(Request::Put { origin: Origin::NONE, key, value }, 5_000 * MS);
    let error = world.result(ticket).expect_err("the value is too large");
    assert_eq!(error.code(), ErrorCode::TooLarge);
    assert!(!world.has_request("a:1"));
}

#[test]
fn read_fails_over_after_ping_timeout() {
    let mut world = World::new(&["a:1", "b:1"]);
    let ticket = world.call(get(), 5_000 * MS);
    world.welcome("a:1", 1, None);
    world.take("a:1");
    world.advance(500 * MS);
    assert_eq!(world.take("a:1").request, Request::Ping);
    world.advance(400 * MS);
    world.welcome("b:1", 2, None);
    // Node 2 receives the status request that looks for a new leader. The test leaves that request
    // unanswered, so only the ping timeout triggers the failover.
    assert_eq!(world.take("b:1").request, Request::Status);
    world.advance(200 * MS);
    assert!(!world.links.contains_key("a:1"));
    let got = Response::Get { revision: 5, item: None };
    world.answer("b:1", got.clone());
    assert_eq!(world.result(ticket), Ok(got));
}

#[test]
fn slow_response_keeps_connection_while_pings_succeed() {
    let mut world = World::with_leader();
    let ticket = world.call(put(), 60_000 * MS);
    let slow = world.take("a:1");
    for _ in 0..20 {
        world.advance(450 * MS);
        while world.has_request("a:1") {
            assert_eq!(world.answer("a:1", Response::Pong), Request::Ping);
        }
    }
    world.answer_to("a:1", slow.id, &PUT_DONE);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

#[test]
fn node_of_another_cluster_is_rejected() {
    let mut world = World::new(&["a:1", "b:1"]);
    let ticket = world.call(put(), 5_000 * MS);
    world.core.cluster_id = Some(CLUSTER + 1);
    world.welcome("a:1", 1, None);
    assert!(!world.has_request("a:1"));
    assert!(world.connects.contains(&"b:1".to_owned()));
    world.advance(5_000 * MS);
    let error = world.result(ticket).expect_err("no node of the cluster answered");
    assert_eq!(error.certainty(), Certainty::NotDone);
}

/// Regression: a permanent rejection was retried until the deadline and reported as a timeout.
#[test]
fn call_fails_when_every_node_permanently_rejects_client() {
    let mut world = World::new(&["a:1", "b:1"]);
    let call = world.call(put(), 5_000 * MS);
    world.refuse("a:1", ErrorCode::UnsupportedVersion);
    assert!(!world.done.contains_key(&call), "the other node may run another release");
    world.refuse("b:1", ErrorCode::UnsupportedVersion);
    let error = world.result(call).expect_err("every node rejected the client");
    assert_eq!(error.code(), ErrorCode::UnsupportedVersion);
    assert_eq!(error.certainty(), Certainty::NotDone);
    assert!(error.to_string().starts_with("b:1: no; if the node is older"), "{error}");

    let later = world.call(put(), 5_000 * MS);
    let first = world.next_link();
    world.refuse(&first, ErrorCode::UnsupportedVersion);
    let second = world.next_link();
    assert_ne!(first, second);
    world.welcome(&second, 2, None);
    world.answer(&second, PUT_DONE);
    assert_eq!(world.result(later), Ok(PUT_DONE), "the node may have been replaced");
}

/// Regression: a revoked token was reported as a timeout unless every node had rejected it.
#[test]
fn rejected_login_is_reported_although_a_node_is_down() {
    let mut world = World::new(&["a:1", "b:1"]);
    let call = world.call(put(), 1_000 * MS);
    world.refuse("a:1", ErrorCode::Unauthenticated);
    world.advance(1_000 * MS);
    let error = world.result(call).expect_err("no node accepted the client");
    assert_eq!((error.code(), error.certainty()), (ErrorCode::Unauthenticated, Certainty::NotDone));
}

#[test]
fn unavailable_node_is_not_a_permanent_rejection() {
    let mut world = World::new(&["a:1", "b:1"]);
    let call = world.call(put(), 5_000 * MS);
    world.refuse("a:1", ErrorCode::Unavailable);
    world.refuse("b:1", ErrorCode::WrongCluster);
    for _ in 0..10 {
        match world.next_link().as_str() {
            "a:1" => world.break_link("a:1"),
            other => world.refuse(other, ErrorCode::WrongCluster),
        }
    }
    assert!(!world.done.contains_key(&call));
}

#[test]
fn permanent_rejection_keeps_earlier_attempt_unknown() {
    let (mut world, session) = World::with_session();
    let call = world.call_in(session, put(), 5_000 * MS);
    world.break_link("a:1");
    world.advance(1_000 * MS);
    world.refuse("a:1", ErrorCode::WrongCluster);
    assert_eq!(world.certainty(call), Certainty::Unknown);
}

#[test]
fn pinned_call_fails_with_rejection_of_its_node() {
    let mut world = World::with_leader();
    let target = Target::Endpoint("z:9".to_owned());
    let call = Call { target, ..Call::to_leader(Request::Status, world.now.plus(5_000 * MS)) };
    let ticket = world.submit(call);
    world.refuse("z:9", ErrorCode::WrongCluster);
    let error = world.result(ticket).expect_err("the request was rejected");
    assert_eq!(error.code(), ErrorCode::WrongCluster);
}

#[test]
fn response_with_unknown_id_closes_connection() {
    let mut world = World::with_leader();
    world.answer_to("a:1", 999_999, &Response::Pong);
    assert!(world.links.is_empty());
}

#[test]
fn pinned_call_is_not_retried() {
    let mut world = World::with_leader();
    let target = Target::Endpoint("z:9".to_owned());
    let call = Call { target, ..Call::to_leader(Request::Status, world.now.plus(5_000 * MS)) };
    let ticket = world.submit(call);
    world.break_link("z:9");
    let error = world.result(ticket).expect_err("the node is unreachable");
    assert_eq!(error.certainty(), Certainty::NotDone);
    assert!(error.to_string().contains("z:9"), "{error}");
    assert_eq!(world.core.endpoints.leader(), 0, "the presumed leader is unchanged");
}

/// Regression: a call to a specific endpoint waited until its deadline, because no timer woke the
/// core when the reconnect backoff expired.
#[test]
fn pinned_call_connects_when_backoff_expires() {
    let mut world = World::with_leader();
    let status = |world: &World| {
        let target = Target::Endpoint("z:9".to_owned());
        Call { target, ..Call::to_leader(Request::Status, world.now.plus(5_000 * MS)) }
    };
    let first = world.submit(status(&world));
    world.break_link("z:9");
    assert!(world.result(first).is_err());
    world.submit(status(&world));
    assert!(!world.links.contains_key("z:9"));
    world.advance(100 * MS);
    assert!(world.links.contains_key("z:9"));
}

#[test]
fn server_in_flight_limit_is_respected() {
    let mut world = World::with_leader();
    let limit = Limits::default().inflight_requests_max;
    let tickets: Vec<Ticket> = (0..limit + 10).map(|_| world.call(put(), 5_000 * MS)).collect();
    let sent = limit as usize - 8;
    assert_eq!(
        world.requests_at("a:1").len(),
        sent,
        "slots are reserved for pings and keep-alives"
    );
    world.answer("a:1", PUT_DONE);
    assert_eq!(world.requests_at("a:1").len(), sent, "one answered, one sent");
    assert!(world.result(tickets[0]).is_ok());
}

/// Regression: blocking acquires filled a connection's in-flight limit, and the server stopped
/// reading. Pings then timed out, the connection was closed, and the sessions expired.
#[test]
fn blocking_acquires_leave_slots_for_pings_and_keep_alives() {
    let (mut world, first) = World::with_session();
    let mut sessions = vec![first];
    while sessions.len() < 5 {
        let deadline = world.now.plus(5_000 * MS);
        sessions.push(world.core.open_session(world.now, 10_000, Bytes::new(), deadline).0);
        world.drain_outputs();
        let opened = Response::SessionOpened { session: 10, generation: 1, ttl_ms: 10_000 };
        world.answer("a:1", opened);
    }
    for session in &sessions {
        for _ in 0..1000 {
            world.call_in(*session, acquire(Wait::Forever), 60_000 * MS);
        }
    }
    let mut kept_alive = 0;
    for _ in 0..300 {
        world.advance(100 * MS);
        let arrived = world.requests_at("a:1");
        for conn in world.addrs.keys() {
            let sent = arrived.iter().filter(|arrived| conn_of(arrived.id) == Some(*conn));
            assert!(sent.count() <= Limits::default().inflight_requests_max as usize);
        }
        let is_acquire =
            |arrived: &ReceivedRequest| matches!(arrived.request, Request::LockAcquire { .. });
        for ReceivedRequest { id, request, .. } in
            arrived.into_iter().filter(|one| !is_acquire(one))
        {
            let alive = matches!(request, Request::SessionKeepAlive { .. });
            kept_alive += u32::from(alive);
            let response =
                if alive { Response::SessionAlive { ttl_ms: 10_000 } } else { Response::Pong };
            let conn = world.link("a:1");
            world.arrived.get_mut(&conn).unwrap().retain(|arrived| arrived.id != id);
            world.answer_to("a:1", id, &response);
        }
    }
    assert!(world.lost.is_empty());
    assert!(kept_alive >= 5 * 8, "{kept_alive}");
    assert_eq!(world.connects, ["a:1"]);
}

#[test]
fn session_write_is_retried_with_same_sequence_after_disconnect() {
    let (mut world, session) = World::with_session();
    let ticket = world.call_in(session, put(), 5_000 * MS);
    let first = world.take("a:1").request;
    world.break_link("a:1");
    world.advance(50 * MS);
    world.welcome("a:1", 1, None);
    let second = world.answer("a:1", PUT_DONE);
    assert_eq!(first.origin().map(|origin| (origin.session, origin.sequence)), Some((9, 1)));
    assert_eq!(first, second);
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

#[test]
fn rejected_retry_keeps_first_attempt_unknown() {
    for code in [ErrorCode::SessionUnknown, ErrorCode::ResourceExhausted, ErrorCode::TooLarge] {
        let (mut world, session) = World::with_session();
        let ticket = world.call_in(session, put(), 5_000 * MS);
        world.break_link("a:1");
        world.advance(50 * MS);
        world.welcome("a:1", 1, None);
        world.answer("a:1", refusal(code, Certainty::NotDone));
        assert_eq!(world.certainty(ticket), Certainty::Unknown, "{code}");
    }
}

#[test]
fn rejection_from_log_is_certain_even_for_retry() {
    let (mut world, session) = World::with_session();
    let name = Bytes::from_static(b"l");
    let release = Request::LockRelease { origin: Origin::NONE, name, token: 3 };
    let ticket = world.call_in(session, release, 5_000 * MS);
    world.break_link("a:1");
    world.advance(50 * MS);
    world.welcome("a:1", 1, None);
    world.answer("a:1", refusal(ErrorCode::NotHolder, Certainty::NotDone));
    assert_eq!(world.certainty(ticket), Certainty::NotDone);
}

#[test]
fn session_write_that_times_out_after_being_sent_is_unknown() {
    let (mut world, session) = World::with_session();
    let ticket = world.call_in(session, put(), 1_000 * MS);
    world.break_link("a:1");
    world.advance(1_000 * MS);
    assert_eq!(world.certainty(ticket), Certainty::Unknown);
}

#[test]
fn lowest_unanswered_advances_with_responses() {
    let (mut world, session) = World::with_session();
    for _ in 0..3 {
        world.call_in(session, put(), 5_000 * MS);
    }
    let sent: Vec<ReceivedRequest> = (0..3).map(|_| world.take("a:1")).collect();
    world.answer_to("a:1", sent[1].id, &PUT_DONE);
    world.call_in(session, put(), 5_000 * MS);
    let fourth = world.take("a:1");
    world.answer_to("a:1", sent[0].id, &PUT_DONE);
    world.call_in(session, put(), 5_000 * MS);
    let fifth = world.take("a:1");
    let origin = |arrived: &ReceivedRequest| arrived.request.origin().unwrap();
    assert_eq!(origin(&fourth), Origin { session: 9, sequence: 4, lowest_unanswered: 1 });
    assert_eq!(origin(&fifth), Origin { session: 9, sequence: 5, lowest_unanswered: 3 });
}

#[test]
fn full_window_holds_calls_back_until_the_oldest_is_answered() {
    let (mut world, session) = World::with_session();
    let window = usize::try_from(SESSION_WINDOW - RESERVED_SEQUENCES).unwrap();
    let tickets: Vec<Ticket> =
        (0..window + 2).map(|_| world.call_in(session, put(), 5_000 * MS)).collect();
    let sent: Vec<ReceivedRequest> = (0..window).map(|_| world.take("a:1")).collect();
    assert!(!world.has_request("a:1"));
    world.answer_to("a:1", sent[1].id, &PUT_DONE);
    assert!(!world.has_request("a:1"));
    world.answer_to("a:1", sent[0].id, &PUT_DONE);
    world.answer("a:1", PUT_DONE);
    world.answer("a:1", PUT_DONE);
    assert_eq!(world.result(tickets[window + 1]), Ok(PUT_DONE));
}

#[test]
fn full_window_behind_blocking_acquire_rejects_writes() {
    let (mut world, session) = World::with_session();
    world.call_in(session, acquire(Wait::Forever), 60_000 * MS);
    world.take("a:1");
    for _ in 1..SESSION_WINDOW - RESERVED_SEQUENCES {
        world.call_in(session, put(), 5_000 * MS);
        world.answer("a:1", PUT_DONE);
    }
    let early = world.call_in(session, put(), 5_000 * MS);
    slow::answer_pings(&mut world, 900);
    assert!(!world.done.contains_key(&early), "the lock may be free");
    slow::answer_pings(&mut world, 100);
    let late = world.call_in(session, put(), 5_000 * MS);
    for ticket in [early, late] {
        let error = world.result(ticket).expect_err("the window is full");
        assert_eq!(error.code(), ErrorCode::SequenceTooFar);
        assert_eq!(error.certainty(), Certainty::NotDone);
    }
}

#[test]
fn calls_made_while_a_session_opens_are_sent_when_it_is_open() {
    let mut world = World::with_leader();
    let deadline = world.now.plus(5_000 * MS);
    let (key, _) = world.core.open_session(world.now, 10_000, Bytes::new(), deadline);
    let ticket = world.call_in(key, put(), 5_000 * MS);
    let opened = Response::SessionOpened { session: 4, generation: 1, ttl_ms: 10_000 };
    assert!(matches!(world.answer("a:1", opened), Request::SessionOpen { .. }));
    assert_eq!(world.answer("a:1", PUT_DONE).origin().map(|origin| origin.session), Some(4));
    assert_eq!(world.result(ticket), Ok(PUT_DONE));
}

#[test]
fn session_open_is_retried_with_same_nonce() {
    let mut world = World::with_leader();
    let deadline = world.now.plus(5_000 * MS);
    world.core.open_session(world.now, 10_000, Bytes::new(), deadline);
    world.drain_outputs();
    let first = world.take("a:1").request;
    world.break_link("a:1");
    world.advance(50 * MS);
    world.welcome("a:1", 1, None);
    assert_eq!(world.take("a:1").request, first);
}

#[test]
fn session_is_kept_alive_three_times_within_its_ttl() {
    let (mut world, _) = World::with_session();
    let mut keep_alives = 0;
    for _ in 0..600 {
        world.advance(100 * MS);
        while world.has_request("a:1") {
            let alive = Response::SessionAlive { ttl_ms: 10_000 };
            assert_eq!(world.answer("a:1", alive), Request::SessionKeepAlive { session: 9 });
            keep_alives += 1;
        }
    }
    assert!((17..=19).contains(&keep_alives), "{keep_alives} in a minute");
    assert!(world.lost.is_empty());
}

#[test]
fn session_is_lost_one_ttl_after_last_acknowledged_keep_alive_was_sent() {
    let (mut world, session) = World::with_session();
    world.advance(4_000 * MS);
    let sent_at = Micros(world.now.0 - 4_000 * MS + 10_000 * MS / 3);
    // Hold the keep-alive at the node for 300 ms before answering it. The delay counts against the
    // renewed TTL.
    let keep_alive = world.take("a:1");
    world.advance(300 * MS);
    while world.has_request("a:1") {
        world.answer("a:1", Response::Pong);
    }
    world.answer_to("a:1", keep_alive.id, &Response::SessionAlive { ttl_ms: 10_000 });
    let until = sent_at.plus(10_000 * MS);
    world.advance(until.0 - world.now.0 - 1);
    assert!(world.lost.is_empty());
    world.advance(1);
    assert_eq!(world.lost, [session]);
}

#[test]
fn calls_of_lost_session_fail_with_correct_certainty() {
    let (mut world, session) = World::with_session();
    let sent = world.call_in(session, put(), 60_000 * MS);
    world.break_link("a:1");
    let unsent = world.call_in(session, put(), 60_000 * MS);
    world.advance(10_000 * MS);
    assert_eq!(world.lost, [session]);
    assert_eq!(world.certainty(sent), Certainty::Unknown);
    assert_eq!(world.certainty(unsent), Certainty::NotDone);
    let late = world.call_in(session, put(), 1_000 * MS);
    world.advance(1_000 * MS);
    assert_eq!(world.certainty(late), Certainty::NotDone);
}

/// Regression: a server returned the invalid session ID 0. Each keep-alive failed validation and
/// was immediately due again, so the core spun.
#[test]
fn unsendable_keep_alive_backs_off() {
    let mut world = World::with_leader();
    let deadline = world.now.plus(5_000 * MS);
    world.core.open_session(world.now, 10_000, Bytes::new(), deadline);
    world.drain_outputs();
    world.answer("a:1", Response::SessionOpened { session: 0, generation: 1, ttl_ms: 10_000 });
    world.advance(20_000 * MS);
    assert_eq!(world.lost.len(), 1);
}

#[test]
fn session_unknown_to_server_is_lost_immediately() {
    let (mut world, session) = World::with_session();
    let waiting = world.call_in(session, acquire(Wait::Forever), 60_000 * MS);
    world.take("a:1");
    let ticket = world.call_in(session, put(), 5_000 * MS);
    world.answer("a:1", refusal(ErrorCode::SessionUnknown, Certainty::NotDone));
    assert_eq!(world.lost, [session]);
    assert_eq!(world.certainty(ticket), Certainty::NotDone);
    assert_eq!(world.certainty(waiting), Certainty::Unknown);
    assert_eq!(world.core.pending_calls(), 0);
}

#[test]
fn close_ends_the_session_once() {
    let (mut world, session) = World::with_session();
    let deadline = world.now.plus(5_000 * MS);
    let ticket = world.core.close_session(world.now, session, deadline);
    world.drain_outputs();
    let closed = Response::SessionClosed { existed: true };
    assert_eq!(world.answer("a:1", closed.clone()), Request::SessionClose { session: 9 });
    assert_eq!(world.result(ticket), Ok(closed));
    assert_eq!(world.lost, [session]);
    world.advance(60_000 * MS);
    assert!(!world.has_request("a:1"), "no keep-alive is sent");
}

#[test]
fn session_opened_after_abandonment_is_closed() {
    let mut world = World::with_leader();
    let deadline = world.now.plus(5_000 * MS);
    let (session, ticket) = world.core.open_session(world.now, 10_000, Bytes::new(), deadline);
    world.drain_outputs();
    world.core.abandon(world.now, ticket);
    world.drain_outputs();
    assert_eq!(world.lost, [session]);
    world.answer("a:1", Response::SessionOpened { session: 4, generation: 1, ttl_ms: 10_000 });
    assert_eq!(world.take("a:1").request, Request::SessionClose { session: 4 });
}

#[test]
fn acquire_is_retried_with_same_sequence() {
    let (mut world, session) = World::with_session();
    let ticket = world.call_in(session, acquire(Wait::Forever), 60_000 * MS);
    let first = world.take("a:1").request;
    world.break_link("a:1");
    world.advance(50 * MS);
    world.welcome("a:1", 1, None);
    let granted = Response::LockGranted { token: 12 };
    assert_eq!(world.answer("a:1", granted.clone()), first);
    assert_eq!(world.result(ticket), Ok(granted));
}

#[test]
fn lock_granted_to_abandoned_acquire_is_released() {
    let (mut world, session) = World::with_session();
    let ticket = world.call_in(session, acquire(Wait::Forever), 60_000 * MS);
    world.take("a:1");
    world.core.abandon(world.now, ticket);
    world.drain_outputs();
    // The lock is granted before the server processes the cancellation of the acquire.
    world.answer("a:1", Response::LockGranted { token: 12 });
    let release = world.answer("a:1", Response::LockReleased);
    assert!(matches!(release, Request::LockRelease { token: 12, .. }), "{release:?}");
    assert!(world.done.is_empty());
    assert_eq!(world.core.pending_calls(), 0);
}

#[test]
fn timed_out_acquire_is_unknown_and_late_grant_is_released() {
    let (mut world, session) = World::with_session();
    let ticket = world.call_in(session, acquire(Wait::Millis(200)), 300 * MS);
    world.take("a:1");
    world.advance(300 * MS);
    assert_eq!(world.certainty(ticket), Certainty::Unknown);
    world.answer("a:1", Response::LockGranted { token: 12 });
    let release = world.take("a:1").request;
    assert!(matches!(release, Request::LockRelease { token: 12, .. }), "{release:?}");
}

#[test]
fn abandoned_call_has_no_outcome_and_frees_its_sequence() {
    let (mut world, session) = World::with_session();
    let ticket = world.call_in(session, put(), 5_000 * MS);
    let abandoned = world.take("a:1");
    world.core.abandon(world.now, ticket);
    world.call_in(session, put(), 5_000 * MS);
    let origin = world.take("a:1").request.origin().unwrap();
    assert_eq!((origin.sequence, origin.lowest_unanswered), (2, 2));
    world.answer_to("a:1", abandoned.id, &PUT_DONE);
    assert!(world.done.is_empty());
}

#[test]
fn idle_connection_to_follower_is_closed() {
    let mut world = World::with_leader();
    let target = Target::Endpoint("b:1".to_owned());
    let call = Call { target, ..Call::to_leader(Request::Ping, world.now.plus(5_000 * MS)) };
    world.submit(call);
    world.welcome("b:1", 2, Some((1, "a:1")));
    world.answer("b:1", Response::Pong);
    world.advance(60_000 * MS);
    assert_eq!(world.links.keys().collect::<Vec<_>>(), ["a:1"]);
}

/// Property tests of retries under arbitrary schedules. A write without a session is never resent
/// once it may have been applied. All attempts of a write in a session have the same sequence
/// number. Every call gets exactly one result.
mod any_schedule {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Copy, Debug)]
    enum Step {
        Answer,
        Refuse(ErrorCode, Certainty),
        Break,
        Advance(u64),
        Submit,
    }

    fn step() -> impl Strategy<Value = Step> {
        let code = prop_oneof![
            Just(ErrorCode::NotLeader),
            Just(ErrorCode::Unavailable),
            Just(ErrorCode::LeadershipLost),
            Just(ErrorCode::TooManyRequests),
            Just(ErrorCode::Internal),
        ];
        let certainty = prop_oneof![Just(Certainty::NotDone), Just(Certainty::Unknown)];
        prop_oneof![
            3 => Just(Step::Answer),
            3 => (code, certainty).prop_map(|(code, certainty)| Step::Refuse(code, certainty)),
            1 => Just(Step::Break),
            3 => (1..400_u64).prop_map(|ms| Step::Advance(ms * MS)),
            2 => Just(Step::Submit),
        ]
    }

    /// Returns true if the scripted node may have applied a request. `step` is the node's reaction
    /// to the request; `None` means that the connection broke before the response.
    fn may_have_executed(step: Option<Step>) -> bool {
        matches!(step, None | Some(Step::Answer | Step::Refuse(_, Certainty::Unknown)))
    }

    fn unique_put(number: usize) -> Request {
        let key = Bytes::from(number.to_string());
        Request::CompareAndSet {
            origin: Origin::NONE,
            key: key.clone(),
            expect: Expect::Absent,
            value: Some(key),
        }
    }

    fn run(steps: &[Step], in_session: bool) {
        let (mut world, session) = World::with_session();
        let mut tickets = Vec::new();
        let mut executed: BTreeMap<Bytes, Vec<Origin>> = BTreeMap::new();
        for step in steps {
            match step {
                Step::Submit => {
                    let request = unique_put(tickets.len());
                    tickets.push(if in_session {
                        world.call_in(session, request, 3_000 * MS)
                    } else {
                        world.call(request, 3_000 * MS)
                    });
                }
                Step::Answer | Step::Refuse(..) => serve(&mut world, *step, &mut executed),
                Step::Break if world.links.contains_key("a:1") => {
                    let conn = world.link("a:1");
                    for arrived in world.arrived.remove(&conn).unwrap_or_default() {
                        record(&arrived.request, None, &mut executed);
                    }
                    world.break_link("a:1");
                }
                Step::Break => {}
                Step::Advance(micros) => world.advance(*micros),
            }
        }
        world.advance(60_000 * MS);
        for ticket in &tickets {
            assert!(world.done.contains_key(ticket), "every call has an outcome");
        }
        for origins in executed.values() {
            if in_session {
                let first = (origins[0].session, origins[0].sequence);
                assert!(origins.iter().all(|origin| (origin.session, origin.sequence) == first));
            } else {
                assert_eq!(origins.len(), 1, "executed at most once");
            }
        }
    }

    fn serve(world: &mut World, step: Step, executed: &mut BTreeMap<Bytes, Vec<Origin>>) {
        if let Some(conn) = world.links.get("a:1")
            && world.core.conn(*conn).node == 0
        {
            world.welcome("a:1", 1, None);
        }
        if !world.has_request("a:1") {
            return;
        }
        let ReceivedRequest { id, request, .. } = world.take("a:1");
        record(&request, Some(step), executed);
        let response = match (step, &request) {
            (Step::Refuse(code, certainty), _) => refusal(code, certainty),
            (_, Request::SessionKeepAlive { .. }) => Response::SessionAlive { ttl_ms: 10_000 },
            (_, Request::Ping) => Response::Pong,
            _ => Response::CompareAndSet { revision: 2, swapped: true, mod_revision: 2 },
        };
        world.answer_to("a:1", id, &response);
    }

    fn record(request: &Request, step: Option<Step>, executed: &mut BTreeMap<Bytes, Vec<Origin>>) {
        if let Request::CompareAndSet { origin, key, .. } = request
            && may_have_executed(step)
        {
            executed.entry(key.clone()).or_default().push(*origin);
        }
    }

    proptest! {
        #[test]
        fn write_without_a_session_is_executed_at_most_once(
            steps in prop::collection::vec(step(), 1..60),
        ) {
            run(&steps, false);
        }

        #[test]
        fn write_in_a_session_keeps_its_sequence(steps in prop::collection::vec(step(), 1..60)) {
            run(&steps, true);
        }
    }
}
