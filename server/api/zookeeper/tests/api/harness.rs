//! A simulated cluster, and clients whose calls run it until they have their reply.

use std::cell::{Cell, RefCell, RefMut};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use protocol::{Error, Origin, Response};
use service::Znodes;
use service::authenticator::Caller;
use service::simulated::Cluster;
use service::{Op, Output, OutputQueue, Service};
use znode::Stat;
pub(crate) use znode::client::flags::{EPHEMERAL, PERSISTENT, SEQUENTIAL};
use znode::jute::Decoder;
pub(crate) use zookeeper::simulated::{Packet, Reply, Request, Session};
use zookeeper::{Options, Peer, simulated};

// The error codes.
pub(crate) const OK: i32 = 0;
pub(crate) const RUNTIME_INCONSISTENCY: i32 = -2;
pub(crate) const MARSHALLING_ERROR: i32 = -5;
pub(crate) const UNIMPLEMENTED: i32 = -6;
pub(crate) const BAD_ARGUMENTS: i32 = -8;
pub(crate) const NO_NODE: i32 = -101;
pub(crate) const NO_AUTH: i32 = -102;
pub(crate) const BAD_VERSION: i32 = -103;
pub(crate) const NO_CHILDREN_FOR_EPHEMERALS: i32 = -108;
pub(crate) const NODE_EXISTS: i32 = -110;
pub(crate) const NOT_EMPTY: i32 = -111;
pub(crate) const INVALID_ACL: i32 = -114;
pub(crate) const AUTH_FAILED: i32 = -115;
pub(crate) const NOT_READ_ONLY: i32 = -119;
pub(crate) const NO_WATCHER: i32 = -121;
pub(crate) const RECONFIG_DISABLED: i32 = -123;
pub(crate) const AUTHENTICATION_REQUIRED: i32 = -124;

/// The request for a new session that outlives every test.
pub(crate) const NEW: Session =
    Session { id: 0, password: 0, timeout_ms: 40_000, is_read_only: false };

pub(crate) struct Ensemble {
    cluster: Rc<RefCell<Cluster>>,
    /// The settings for new connections.
    pub(crate) options: Options,
    connections: Cell<u64>,
}

pub(crate) struct Client {
    pub(crate) raw: simulated::Client,
    cluster: Rc<RefCell<Cluster>>,
    pub(crate) session: Session,
    /// The highest zxid in a reply.
    pub(crate) seen: u64,
    /// The events so far, in the form `created /a`.
    events: Vec<String>,
}

impl Ensemble {
    pub(crate) fn start(nodes: u64) -> Ensemble {
        Ensemble::of(Cluster::start(nodes))
    }

    pub(crate) fn of(cluster: Cluster) -> Ensemble {
        let options = Options { session_timeout_ms_min: 1_000, ..Options::default() };
        Ensemble { cluster: Rc::new(RefCell::new(cluster)), options, connections: Cell::new(0) }
    }

    pub(crate) fn cluster(&self) -> RefMut<'_, Cluster> {
        self.cluster.borrow_mut()
    }

    pub(crate) fn service(&self, node: u64) -> Arc<Service> {
        Arc::clone(self.cluster().service(node))
    }

    /// Counts the sessions and their ephemeral znodes on node 1.
    pub(crate) fn sessions_and_ephemerals(&self) -> (usize, usize) {
        Znodes::of(&self.service(1)).count_sessions()
    }

    /// Counts the watches on node 1.
    pub(crate) fn watches(&self) -> usize {
        Znodes::of(&self.service(1)).stats().watches
    }

    /// Returns the leader and the two followers of three nodes.
    pub(crate) fn roles(&self) -> [u64; 3] {
        let leader = self.cluster().leader();
        [leader, leader % 3 + 1, (leader + 1) % 3 + 1]
    }

    /// Lets time pass. No connection runs.
    pub(crate) fn wait(&self, ms: u64) {
        (0..ms).for_each(|_| self.cluster().step());
    }

    /// Cuts a node off, and waits until it has noticed.
    pub(crate) fn isolate(&self, node: u64) {
        self.cluster().isolate(node);
        self.cluster()
            .run_until(|it| it.service(node).availability().sends_clients_away().then_some(()));
    }

    /// Connects without a handshake. `describe` may change what the transport knows of the client.
    pub(crate) fn dial(&self, node: u64, describe: impl FnOnce(&mut Peer)) -> Client {
        self.connections.set(self.connections.get() + 1);
        let mut peer = simulated::peer(self.connections.get());
        describe(&mut peer);
        let now_ms = self.cluster().now_ms();
        let raw = simulated::Client::new(&self.service(node), &self.options, &peer, now_ms);
        Client { raw, cluster: Rc::clone(&self.cluster), session: NEW, seen: 0, events: Vec::new() }
    }

    /// Returns `None` if the node closes the connection without answering the handshake.
    pub(crate) fn connect(&self, node: u64, session: Session, seen: u64) -> Option<Client> {
        self.dial(node, |_| {}).handshake(session, seen)
    }

    pub(crate) fn open(&self, node: u64) -> Client {
        self.connect(node, NEW, 0).unwrap()
    }

    /// Resumes the session of `client` on another connection.
    pub(crate) fn resume(&self, node: u64, client: &Client) -> Client {
        self.connect(node, client.session, client.seen).unwrap()
    }

    /// Executes an operation of another API on node 1.
    pub(crate) fn execute(&self, caller: Caller, op: impl Into<Op>) -> Output {
        let mut dispatcher = self.service(1).open(caller, OutputQueue::default());
        dispatcher.submit(1, op).unwrap();
        self.cluster().run_until(|_| dispatcher.poll())
    }

    pub(crate) fn native(&self, by: Caller, request: protocol::Request) -> Result<Response, Error> {
        let output = self.execute(by, request);
        let Output::Reply { result, .. } = output else { panic!("{output:?}") };
        result
    }

    /// Stores a user, role or grant. The first user turns access control on.
    pub(crate) fn store(&self, record: state::Record<'_>) {
        let (origin, key, value) = (Origin::NONE, record.to_key().into(), Bytes::new());
        self.native(Caller::Administrator, protocol::Request::Put { origin, key, value }).unwrap();
    }
}

impl Client {
    pub(crate) fn handshake(mut self, session: Session, seen: u64) -> Option<Client> {
        self.raw.send_handshake(session, seen);
        let Packet::Handshake(session) = self.next()? else { panic!("no handshake") };
        Some(Client { session, seen, ..self })
    }

    pub(crate) fn next(&mut self) -> Option<Packet> {
        self.raw.next(&mut self.cluster.borrow_mut())
    }

    /// Sends a request, and lets the connection start it.
    pub(crate) fn send(&mut self, request: &Request) -> i32 {
        let xid = self.raw.send(request);
        self.run();
        xid
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.cluster.borrow().now_ms()
    }

    /// Runs the connection, but not the cluster.
    pub(crate) fn run(&mut self) {
        self.raw.run(self.cluster.borrow().now_ms());
    }

    /// Returns the next reply, or `None` once the connection has closed. Collects earlier events.
    pub(crate) fn reply(&mut self) -> Option<Reply> {
        loop {
            match self.next()? {
                Packet::Reply(reply) => {
                    self.seen = self.seen.max(reply.zxid);
                    return Some(reply);
                }
                packet @ (Packet::Event(_) | Packet::Handshake(_)) => {
                    self.events.push(describe(&packet));
                }
            }
        }
    }

    /// Waits for an event without sending a request.
    pub(crate) fn event(&mut self) -> String {
        describe(&self.next().unwrap())
    }

    /// Takes the events that have preceded the replies so far.
    pub(crate) fn take_events(&mut self) -> Vec<String> {
        std::mem::take(&mut self.events)
    }

    /// Takes the events of all changes that the cluster has acknowledged.
    pub(crate) fn sync_events(&mut self) -> Vec<String> {
        self.ok(&Request::sync("/"));
        self.take_events()
    }

    #[track_caller]
    pub(crate) fn call(&mut self, request: &Request) -> Reply {
        let xid = self.send(request);
        let reply = self.reply().expect("the connection stays open");
        assert_eq!(reply.xid, xid);
        reply
    }

    #[track_caller]
    pub(crate) fn code(&mut self, request: &Request) -> i32 {
        self.call(request).code
    }

    /// Returns the body of a reply that must report success.
    #[track_caller]
    pub(crate) fn ok(&mut self, request: &Request) -> Decoder {
        let reply = self.call(request);
        assert_eq!(reply.code, OK);
        reply.body
    }

    /// Creates a znode without data, and returns its path.
    #[track_caller]
    pub(crate) fn create(&mut self, path: &str, flags: i32) -> String {
        text(&mut self.ok(&Request::create(path, b"", flags)))
    }

    #[track_caller]
    pub(crate) fn set(&mut self, path: &str, data: &[u8]) -> Stat {
        self.ok(&Request::set_data(path, data, -1)).stat().unwrap()
    }

    #[track_caller]
    pub(crate) fn data(&mut self, path: &str) -> Bytes {
        self.ok(&Request::get_data(path, false)).buffer().unwrap().unwrap()
    }

    pub(crate) fn stat(&mut self, path: &str) -> Option<Stat> {
        self.call(&Request::exists(path, false)).body.stat().ok()
    }

    #[track_caller]
    pub(crate) fn children(&mut self, path: &str) -> Vec<String> {
        texts(&mut self.ok(&Request::get_children(path, false)))
    }

    /// Asserts that the node closes the connection within five seconds, without another reply.
    #[track_caller]
    pub(crate) fn assert_closes(&mut self) {
        let start_ms = self.cluster.borrow().now_ms();
        let reply = self.reply();
        assert!(reply.is_none(), "{reply:?}");
        assert!(self.cluster.borrow().now_ms() < start_ms + 5_000, "it has merely timed out");
    }
}

pub(crate) fn text(body: &mut Decoder) -> String {
    String::from_utf8(body.string().unwrap().into()).unwrap()
}

pub(crate) fn texts(body: &mut Decoder) -> Vec<String> {
    body.list(|body| Ok(text(body))).unwrap()
}

/// Reads the type and the error code that precede a result in the reply to a `multi`.
pub(crate) fn result_header(body: &mut Decoder) -> Option<(i32, i32)> {
    znode::client::result_header(body).unwrap()
}

fn describe(packet: &Packet) -> String {
    let Packet::Event(event) = packet else { panic!("{packet:?} is not an event") };
    let kinds = ["none", "created", "deleted", "changed", "children"];
    format!("{} {}", kinds[usize::try_from(event.kind).unwrap()], event.path)
}
