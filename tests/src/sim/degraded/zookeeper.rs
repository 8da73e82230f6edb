//! A ZooKeeper client that writes and watches, or contends for a lock, through the production
//! connection. Like the Java client, it pings after a third of its session timeout, and tries the
//! next node after two thirds without a packet.

use std::collections::VecDeque;

use zookeeper::Options;
use zookeeper::simulated::{Client, Packet, Reply, Request, Session, peer};

use super::endpoint::Endpoint;
use super::liveness::{Api, Liveness};
use crate::sim::context::Context;
use crate::sim::node::Node;
use crate::sim::profile::degraded::Scenario;

const DATA_PATH: &str = "/data";
const LOCK_PATH: &str = "/lock";
const EPHEMERAL_SEQUENTIAL: i32 = 3;
/// The number of digits that a sequential znode's name ends with.
const SEQUENCE_DIGITS: usize = 10;

const OK: i32 = 0;
const NO_NODE: i32 = -101;
const NODE_EXISTS: i32 = -110;

/// What a client does with its session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Job {
    /// Sets a znode's data, and reads the znode again after each event.
    Write,
    /// Runs the recipe for a fair lock, in which one stuck waiter blocks all others.
    Lock,
}

pub(super) struct ZooKeeperClient {
    endpoint: Endpoint<Link>,
    application: Application,
}

/// The part of a client that outlives its connections.
struct Application {
    number: usize,
    job: Job,
    scenario: Scenario,
    session: Session,
    /// The highest zxid in any reply.
    zxid: u64,
    has_parent: bool,
    /// When the client last received a packet or changed its node.
    heard_us: u64,
}

/// One connection.
struct Link {
    client: Client,
    is_established: bool,
    pending: VecDeque<Call>,
    /// Whether the watch has fired or was never set.
    must_read: bool,
    /// The next write and its earliest time.
    next_write: Option<(u64, Request)>,
    sent_us: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Call {
    CreateParent,
    Write,
    Read,
    Ping,
}

impl ZooKeeperClient {
    /// Creates a client that first connects to the node with index `at`.
    pub(super) fn new(at: usize, job: Job, scenario: Scenario) -> ZooKeeperClient {
        let application = Application {
            number: at,
            job,
            scenario,
            session: new_session(scenario),
            zxid: 0,
            has_parent: false,
            heard_us: 0,
        };
        ZooKeeperClient { endpoint: Endpoint::new(at), application }
    }

    pub(super) fn tick(&mut self, nodes: &mut [Node], liveness: &mut Liveness, ctx: &mut Context) {
        let (now_us, application) = (ctx.now_us(), &mut self.application);
        let mut is_closed = false;
        let connect = |node: &Node| application.connect(node, ctx);
        if let Some((node, link)) = self.endpoint.poll(nodes, now_us, connect) {
            application.send(link, now_us);
            while let Some(packet) = link.client.poll(node.clock_ms(now_us)) {
                let (job, number, id) = (application.job, application.number, node.id());
                ctx.note(&[], || format!("ZooKeeper {job:?} {number} at node {id}: {packet:?}"));
                application.receive(packet, link, liveness, now_us);
                application.send(link, now_us);
            }
            is_closed = link.client.connection.is_closed();
            node.submit_requests(ctx);
        }
        if is_closed || now_us - application.heard_us > application.timeout_us() * 2 / 3 {
            let what = if is_closed { "the node closes the connection" } else { "no ping reply" };
            ctx.note(&[], || {
                format!("ZooKeeper {:?} {}: {what}", application.job, application.number)
            });
            liveness.error(Api::ZooKeeper, what);
            application.heard_us = now_us;
            self.endpoint.move_on(now_us);
        }
    }
}

impl Application {
    fn timeout_us(&self) -> u64 {
        self.scenario.ttl_s() * 1_000_000
    }

    fn connect(&mut self, node: &Node, ctx: &mut Context) -> Link {
        let now_us = ctx.now_us();
        let service = node.service(now_us).expect("the node serves clients");
        let peer = peer(ctx.znode_checker.next_connection());
        let mut client = Client::new(service, &Options::default(), &peer, node.clock_ms(now_us));
        client.send_handshake(self.session, self.zxid);
        self.heard_us = now_us;
        Link {
            client,
            is_established: false,
            pending: VecDeque::new(),
            must_read: true,
            next_write: (self.job == Job::Write).then(|| (now_us, set_data())),
            sent_us: now_us,
        }
    }

    fn send(&self, link: &mut Link, now_us: u64) {
        if !link.is_established {
            return;
        }
        let path = if self.job == Job::Write { DATA_PATH } else { LOCK_PATH };
        if !self.has_parent {
            if link.pending.is_empty() {
                link.send(Call::CreateParent, &Request::create(path, b"", 0), now_us);
            }
            return;
        }
        if let Some((_, request)) = link.next_write.take_if(|(at_us, _)| *at_us <= now_us) {
            link.send(Call::Write, &request, now_us);
        }
        let is_busy = link.next_write.is_some() || link.pending.iter().any(|it| *it != Call::Ping);
        if (self.job == Job::Write || !is_busy) && std::mem::take(&mut link.must_read) {
            let read =
                if self.job == Job::Write { Request::get_data } else { Request::get_children };
            link.send(Call::Read, &read(path, true), now_us);
        }
        if now_us - link.sent_us > self.timeout_us() / 3 {
            link.send(Call::Ping, &Request::ping(), now_us);
        }
    }

    fn receive(&mut self, packet: Packet, link: &mut Link, liveness: &mut Liveness, now_us: u64) {
        self.heard_us = now_us;
        match packet {
            Packet::Handshake(Session { id: 0, .. }) => {
                liveness.session_lost(Api::ZooKeeper, "the handshake reports an expiry");
                self.session = new_session(self.scenario);
            }
            Packet::Handshake(session) => (self.session, link.is_established) = (session, true),
            Packet::Event(_) => link.must_read = true,
            Packet::Reply(reply) => self.handle_reply(reply, link, liveness, now_us),
        }
    }

    fn handle_reply(
        &mut self,
        reply: Reply,
        link: &mut Link,
        liveness: &mut Liveness,
        now_us: u64,
    ) {
        let Reply { zxid, code, mut body, .. } = reply;
        let call = link.pending.pop_front().expect("a reply has a request");
        let later_us = now_us + self.scenario.think_us();
        self.zxid = self.zxid.max(zxid);
        match (call, self.job, code) {
            (Call::Ping, _, OK) | (Call::Write, Job::Lock, OK | NO_NODE) => {}
            (Call::CreateParent, _, OK | NODE_EXISTS) => self.has_parent = true,
            (Call::Write, Job::Write, OK) => liveness.write_acknowledged(Api::ZooKeeper, zxid),
            (Call::Read, Job::Write, OK) => liveness.delivered(Api::ZooKeeper, self.number, zxid),
            (Call::Read, Job::Lock, OK) => {
                let count = body.i32().expect("the reply lists the children");
                let mut name = || body.string().expect("the reply lists the children");
                let names = (0..count).map(|_| String::from_utf8_lossy(&name()).into_owned());
                link.next_write = self.contend(&names.collect::<Vec<_>>(), liveness, now_us);
            }
            _ => {
                liveness.error(Api::ZooKeeper, format_args!("{call:?} fails with code {code}"));
                link.must_read = true;
            }
        }
        match (call, self.job) {
            (Call::Write, Job::Write) => link.next_write = Some((later_us, set_data())),
            (Call::Write, Job::Lock) => link.must_read = true,
            _ => {}
        }
    }

    /// Returns the next write of the lock recipe and its time, given the children of the lock's
    /// znode. The names contain the session, so the recipe continues after a lost reply.
    fn contend(
        &self,
        names: &[String],
        liveness: &mut Liveness,
        now_us: u64,
    ) -> Option<(u64, Request)> {
        let prefix = format!("{}-", self.session.id);
        if !names.iter().any(|name| name.starts_with(&prefix)) {
            let path = format!("{LOCK_PATH}/{prefix}");
            return Some((now_us, Request::create(&path, b"", EPHEMERAL_SEQUENTIAL)));
        }
        let first = names.iter().min_by_key(|name| &name[name.len() - SEQUENCE_DIGITS..]);
        let own = first.filter(|name| name.starts_with(&prefix))?;
        liveness.lock_granted(Api::ZooKeeper);
        Some((
            now_us + self.scenario.think_us(),
            Request::delete(&format!("{LOCK_PATH}/{own}"), -1),
        ))
    }
}

impl Link {
    fn send(&mut self, call: Call, request: &Request, now_us: u64) {
        self.client.send(request);
        self.pending.push_back(call);
        self.sent_us = now_us;
    }
}

fn new_session(scenario: Scenario) -> Session {
    let timeout_ms = u32::try_from(scenario.ttl_s() * 1_000).expect("the TTL is short");
    Session { timeout_ms, ..Session::default() }
}

fn set_data() -> Request {
    Request::set_data(DATA_PATH, b"v", -1)
}
