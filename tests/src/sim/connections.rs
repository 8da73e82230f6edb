//! The client connections of one process: the production connection logic over the simulated
//! network.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Waker};

use bytes::BytesMut;
use protocol::{
    Error, ErrorCode, HELLO_BODY_BYTES_MAX, Limits, Login, Request, Response, frame, kind,
};
use raft::Micros;
use replica::{Answer, ClientId, Outbox, ReplyTo};
use service::Service;
use service::authenticator::{Caller, Proof};
use service::native::{Connection, answer_hello};
use service::outbox::ClientOutbox;
use service::transport::SHRINK_INTERVAL;
use state::{Record, State};

use super::network::{ConnId, Host, Network};
use super::ttl_checker::SessionEvent;

struct Conn {
    /// Bytes received before the handshake has completed.
    greeting: BytesMut,
    /// The production connection logic, present once the handshake has completed.
    connection: Option<Connection>,
    observer: SessionObserver,
}

/// All client connections of one process.
pub struct Connections {
    host: Host,
    /// Whether clients are authenticated.
    has_users: bool,
    conns: BTreeMap<ConnId, Conn>,
    by_client: BTreeMap<ClientId, ConnId>,
    /// When the connections next free their empty buffers.
    shrink_at: Micros,
    /// The session events seen on the connections: confirmed opens and keep-alives, closes, and
    /// reports of expiry. They feed the check that sessions do not expire early.
    pub session_events: Vec<SessionEvent>,
}

impl Connections {
    /// Creates an instance without connections.
    pub fn new(host: Host, has_users: bool) -> Connections {
        Connections {
            host,
            has_users,
            conns: BTreeMap::new(),
            by_client: BTreeMap::new(),
            shrink_at: Micros(0),
            session_events: Vec::new(),
        }
    }

    /// Registers a new client connection.
    pub fn accepted(&mut self, id: ConnId) {
        let (greeting, observer) = (BytesMut::new(), SessionObserver::default());
        self.conns.insert(id, Conn { greeting, connection: None, observer });
    }

    /// Removes a closed connection.
    pub fn closed(&mut self, id: ConnId) {
        if let Some(connection) = self.conns.remove(&id).and_then(|conn| conn.connection) {
            self.by_client.remove(&connection.client());
        }
    }

    /// Number of outstanding requests on all connections.
    pub fn requests(&self) -> usize {
        let connections = self.conns.values().filter_map(|conn| conn.connection.as_ref());
        connections.map(Connection::requests).sum()
    }

    /// Handles bytes from a client. Without `serving`, the handshake fails because the node is
    /// still starting.
    pub fn data(
        &mut self,
        id: ConnId,
        bytes: &[u8],
        serving: Option<&Arc<Service>>,
        network: &mut Network,
    ) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let Some(connection) = &mut conn.connection else {
            conn.greeting.extend_from_slice(bytes);
            return self.greet(id, serving, network);
        };
        conn.observer.observe_requests(bytes, network.now_us(), &mut self.session_events);
        connection.receive(bytes);
        self.work(id, network);
    }

    /// Responds to the client's hello once it is complete.
    fn greet(&mut self, id: ConnId, serving: Option<&Arc<Service>>, network: &mut Network) {
        let conn = self.conns.get_mut(&id).expect("the caller checked that the connection exists");
        let first = frame::decode_request(&mut conn.greeting, HELLO_BODY_BYTES_MAX);
        let Some(first) = first.transpose() else { return };
        let starting = || Error::not_done(ErrorCode::Unavailable, "this node is starting");
        let mut output = BytesMut::new();
        let caller = match (&first, serving) {
            (Ok(hello), Some(service)) if self.has_users => {
                let login = Login::of_hello(hello.body.clone()).expect("clients send valid logins");
                identify(login, &service.state().read())
            }
            _ => Ok(Caller::Nobody),
        };
        let welcome = |hello: &_| caller.clone().and(serving.ok_or_else(starting)?.welcome(hello));
        let is_welcome = answer_hello(first, welcome, &mut output);
        network.send(id, self.host, output.freeze());
        let Some(service) = serving.filter(|_| is_welcome) else {
            network.close(id, self.host);
            return self.closed(id);
        };
        let rest = conn.greeting.split();
        conn.observer.observe_requests(&rest, network.now_us(), &mut self.session_events);
        let connection = Connection::new(service, caller.unwrap_or_default(), rest);
        self.by_client.insert(connection.client(), id);
        conn.connection = Some(connection);
        self.work(id, network);
    }

    /// Queues a reply from the replica. Returns the connection if it must be woken to send the
    /// reply.
    pub fn answer(&mut self, to: ReplyTo, answer: Answer, serving: &Service) -> Option<ConnId> {
        let Some(conn) = self.by_client.get(&to.client) else {
            // A client inside the process waits for the signal of its queue, as in production.
            let mut outbox = ClientOutbox::new(Arc::clone(serving.clients()));
            outbox.answer(to, answer);
            outbox.flush();
            return None;
        };
        serving.clients().answer(to, answer).then_some(*conn)
    }

    /// Matches the open watches against new changes, and returns the connections that must be woken
    /// to send events.
    ///
    /// A progress request also matches changes, and wakes other connections only through their
    /// queues. So every queue is polled, as the connection's task does in production.
    pub fn match_watches(&self, now: Micros, serving: &Service) -> Vec<ConnId> {
        let pass = serving.match_watches(now);
        let mut woken: Vec<ConnId> = (pass.woken.iter())
            .filter_map(|queue| self.by_client.get(&queue.client()).copied())
            .collect();
        let mut context = Context::from_waker(Waker::noop());
        for (id, conn) in &self.conns {
            let Some(queue) = conn.connection.as_ref().map(Connection::queue) else { continue };
            if pin!(queue.ready()).poll(&mut context).is_ready() && !woken.contains(id) {
                woken.push(*id);
            }
        }
        woken
    }

    /// Frees the empty buffers of all connections at intervals, as their tasks do in production.
    pub fn shrink(&mut self, now: Micros) {
        if now >= self.shrink_at {
            let interval_us = u64::try_from(SHRINK_INTERVAL.as_micros()).unwrap_or(0);
            self.shrink_at = Micros(now.0 + interval_us);
            let connections = self.conns.values_mut().filter_map(|conn| conn.connection.as_mut());
            connections.for_each(Connection::shrink);
        }
    }

    /// Wakes a connection so that it sends its queued replies.
    pub fn wake(&mut self, id: ConnId, network: &mut Network) {
        let conn = self.conns.get_mut(&id);
        if let Some(connection) = conn.and_then(|conn| conn.connection.as_mut()) {
            connection.take_answers();
            self.work(id, network);
        }
    }

    fn work(&mut self, id: ConnId, network: &mut Network) {
        let conn = self.conns.get_mut(&id).expect("the caller checked that the connection exists");
        let connection =
            conn.connection.as_mut().expect("the caller checked that the connection exists");
        let mut output = BytesMut::new();
        let is_open = loop {
            let is_open = connection.work();
            output.unsplit(connection.take_output());
            if !is_open || !connection.is_unfinished() {
                break is_open;
            }
        };
        conn.observer.observe_responses(&output, &mut self.session_events);
        network.send(id, self.host, output.freeze());
        if !is_open {
            assert!(self.has_users, "only a revoked credential closes a connection here");
            network.close(id, self.host);
            self.closed(id);
        }
    }
}

/// Decodes a connection's traffic to observe session requests and responses.
#[derive(Default)]
struct SessionObserver {
    input: BytesMut,
    /// In-flight session opens and keep-alives by request id: arrival time and session id.
    pending: BTreeMap<u64, (u64, u64)>,
}

impl SessionObserver {
    fn observe_requests(
        &mut self,
        bytes: &[u8],
        now_us: u64,
        session_events: &mut Vec<SessionEvent>,
    ) {
        const WHOLE: &str = "clients of the simulator send requests";
        self.input.extend_from_slice(bytes);
        let cap = Limits::default().request_body_bytes_max();
        while let Some(frame) = frame::decode_request(&mut self.input, cap).expect(WHOLE) {
            let kind = frame.header.kind;
            if !matches!(kind, kind::SESSION_OPEN | kind::SESSION_KEEP_ALIVE | kind::SESSION_CLOSE)
            {
                continue;
            }
            let request = Request::decode(kind, frame.body).expect(WHOLE);
            if let Request::SessionClose { session } = request {
                session_events.push(SessionEvent::Closed { session });
                continue;
            }
            let session =
                if let Request::SessionKeepAlive { session } = request { session } else { 0 };
            self.pending.insert(frame.header.request_id, (now_us, session));
        }
    }

    fn observe_responses(&mut self, frames: &BytesMut, session_events: &mut Vec<SessionEvent>) {
        const WHOLE: &str = "the server writes complete responses";
        if self.pending.is_empty() {
            return;
        }
        let mut frames = frames.clone();
        while let Some(frame) = frame::decode(&mut frames, u32::MAX).expect(WHOLE) {
            let pending = self.pending.remove(&frame.header.request_id);
            let Some((requested_us, pending)) = pending else { continue };
            let reply = Response::decode(frame.header.kind, frame.body).expect(WHOLE);
            if let Response::SessionOpened { session, ttl_ms, .. } = reply {
                session_events.push(SessionEvent::Lives { session, ttl_ms, requested_us });
            } else if let Response::SessionAlive { ttl_ms } = reply {
                session_events.push(SessionEvent::Lives { session: pending, ttl_ms, requested_us });
            } else if let Response::Error(error) = reply
                && error.code == ErrorCode::SessionUnknown
            {
                session_events.push(SessionEvent::Ended { session: pending });
            }
        }
    }
}

/// Authenticates a client against one node's state. Passwords are stored as plain text here,
/// because Argon2 would dominate the run time. A client without a login is an administrator.
fn identify(login: Option<Login>, state: &State) -> Result<Caller, Error> {
    let caller = match login {
        None => Some(Caller::Administrator),
        Some(Login::Token(token)) => Caller::from_token(&token, state),
        Some(Login::Password { user, password }) => {
            let stored = state.get(&Record::User(&user).to_key());
            let stored = stored.filter(|it| it.checksum == crc32fast::hash(password.as_bytes()));
            let proof = stored.map(|it| Proof::Password { revision: it.mod_revision });
            proof.map(|proof| Caller::User { name: user, proof })
        }
    };
    caller.ok_or_else(|| Error::not_done(ErrorCode::Unauthenticated, "unknown credential"))
}
