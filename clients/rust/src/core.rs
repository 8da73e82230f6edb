//! The client's state machine, without sockets, clocks or threads. Its inputs are calls, protocol
//! frames and the time; its outputs are I/O actions and call results.
//!
//! The core discovers the leader, sends and retries requests, and keeps sessions and watches alive.
//! It is deterministic: the async [`Client`](crate::Client) drives it with real sockets, and a
//! simulator with simulated ones.
//!
//! Invariants:
//! - Every call gets exactly one result, unless it is abandoned.
//! - A write is retried only with the same (session, sequence), or after a response that reports it
//!   as not done. A write without a session whose response is lost has an *unknown* outcome
//!   (pitfall P45 in `docs/internals/pitfalls.md`). The exception is an
//!   [idempotent](protocol::LogWrite::is_idempotent) write of a log.
//! - Once an attempt may have been applied, "not done" from a later attempt leaves the outcome
//!   *unknown*, unless that response comes from the replicated log.
//! - A session's TTL is measured from the time its last acknowledged renewal was sent. After the
//!   TTL, the session is permanently lost, even if the server still has it.
//! - Requests for sessions and locks have their own connection, so they never wait behind data.
//! - Reads and writes wait in the client while the link is full, and are not sent once they can no
//!   longer meet their deadline.
//! - Silence alone does not fail a write that cannot be repeated: it waits for its response until
//!   its deadline, or until another node leads.
//! - A lock granted to an abandoned call is released immediately.
//! - A watch delivers each event exactly once and in order, across connections, and whether it
//!   uses a stream or long polls.

mod backoff;
mod calls;
mod class;
mod conn;
mod connections;
mod deadlines;
mod dispatch;
mod endpoints;
mod id_map;
mod last_errors;
mod latency;
mod leader;
mod leader_probe;
mod link_estimate;
mod login_grace;
mod logs;
mod orphans;
mod pending;
mod queue;
mod replies;
mod sequences;
mod session;
mod sessions;
mod watches;
mod window;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::IpAddr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use protocol::{Hello, IfNotLeader, Limits, LogRequest, Login, Request, Response, VALUE_BYTES_MAX};

use self::backoff::Jitter;
pub(crate) use self::backoff::LEADER_SEARCH_US_MAX;
pub(crate) use self::calls::{CallOptions, is_control, reads_state};
use self::class::Class;
use self::conn::Conn;
pub(crate) use self::conn::HEDGE_AFTER_US;
use self::deadlines::Deadlines;
pub(crate) use self::deadlines::EXTENSION_US_MAX;
use self::endpoints::Endpoints;
pub(crate) use self::id_map::IdMap;
use self::last_errors::LastErrors;
use self::latency::Latency;
pub(crate) use self::login_grace::LoginGrace;
pub use self::logs::log_response;
pub(crate) use self::logs::{is_long_poll, stand_in};
use self::queue::SendQueue;
pub(crate) use self::replies::decode_welcome;
pub(crate) use self::replies::{is_permanent, rejects_client};
use self::session::Session;
use self::watches::Watches;
pub use self::watches::{WatchId, WatchOutput, WatchSpec};
use crate::Error;

/// A time on the caller's monotonic clock, in microseconds since an arbitrary origin.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Micros(pub u64);

impl Micros {
    /// A time later than any other.
    pub const NEVER: Micros = Micros(u64::MAX);

    /// Returns the time `micros` microseconds later, saturating at [`Micros::NEVER`].
    #[must_use]
    pub fn plus(self, micros: u64) -> Micros {
        Micros(self.0.saturating_add(micros))
    }

    /// Returns the microseconds elapsed since `earlier`, or 0 if `earlier` is in the future.
    pub(crate) fn since(self, earlier: Micros) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The ID of a call. [`Output::Done`] carries this ID with the call's result. IDs are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

/// Identifies a connection. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnId(pub u64);

/// Identifies a session within this client, even before the server assigns the session's ID. Keys
/// are never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SessionKey(pub u64);

/// The node that a call is sent to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Target {
    /// Send the call to the cluster's current leader.
    Leader,
    /// Send the call to the node at this `host:port` address. The call is not retried.
    Endpoint(String),
}

/// A request with its session, target and deadline.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Call {
    /// The request to send. If `session` is set, the core fills in the request's session ID and
    /// sequence number.
    pub request: Request,
    /// The call's session, if any. A call in a session takes effect exactly once.
    pub session: Option<SessionKey>,
    /// The node to send the call to.
    pub target: Target,
    /// The time at which the call times out.
    pub deadline: Micros,
}

impl Call {
    /// Creates a call to the leader, outside any session.
    pub fn to_leader(request: Request, deadline: Micros) -> Call {
        Call { request, session: None, target: Target::Leader, deadline }
    }
}

/// An I/O action or an event from the client's state machine. The driver, which is the code that
/// owns the sockets, must handle each output.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Output {
    /// Open a connection, then call [`Core::connected`] or [`Core::disconnected`]. The core may
    /// have several connections to one address.
    Connect {
        /// The ID of the new connection.
        conn: ConnId,
        /// The address to connect to, as `host:port`.
        addr: String,
    },
    /// Close a connection or cancel the connection attempt. The driver must not report further
    /// events for this connection.
    Close {
        /// The connection to close.
        conn: ConnId,
    },
    /// Send bytes on a connection. The bytes must be written in the order of the `Send` outputs.
    Send {
        /// The connection to send the bytes on.
        conn: ConnId,
        /// One or more complete, encoded protocol frames.
        bytes: Bytes,
    },
    /// A call completed.
    Done {
        /// The ID that the core returned when the call was started.
        ticket: Ticket,
        /// The response or the error. A [`Response::Error`] is always converted to `Err`.
        result: Result<Response, Error>,
    },
    /// A session was opened.
    SessionOpened {
        /// The session that was opened.
        session: SessionKey,
        /// The session ID that the server assigned.
        id: u64,
        /// The session's TTL, in milliseconds.
        ttl_ms: u64,
    },
    /// No keep-alive has been acknowledged for two thirds of a session's TTL. The session is lost
    /// unless one is acknowledged in the remaining third.
    SessionInJeopardy {
        /// The session whose keep-alives are overdue.
        session: SessionKey,
    },
    /// The session is no longer about to expire: a keep-alive was acknowledged after
    /// [`Output::SessionInJeopardy`].
    SessionSafe {
        /// The session whose keep-alive was acknowledged.
        session: SessionKey,
    },
    /// A session was closed, has expired, or must be assumed to have expired. Its locks are lost.
    /// Reported once per session.
    SessionLost {
        /// The session that was lost.
        session: SessionKey,
        /// The reason the session was lost.
        reason: String,
    },
}

/// A call that has been submitted and has not completed.
#[derive(Clone, Debug)]
struct Pending {
    request: Request,
    /// The request for a log that is sent in place of `request`, which is then its [`stand_in`].
    log: Option<Box<LogRequest>>,
    role: Role,
    class: Class,
    /// The call's session, if any. The second element is the call's sequence number in that
    /// session, once the number has been assigned.
    session: Option<(SessionKey, Option<u64>)>,
    /// The index of the only endpoint that may receive this call. With `None`, the call goes to the
    /// leader.
    endpoint: Option<usize>,
    /// When the timeout of an application's call started.
    submitted_at: Micros,
    deadline: Micros,
    /// How far the deadline has been postponed because the cluster is slow, in microseconds. `None`
    /// if the deadline is fixed.
    extended_us: Option<u64>,
    /// When the request was last sent.
    sent_at: Micros,
    /// The time at which a lock acquisition stops waiting for its lock. It is set on the first
    /// send, so that retries do not extend the wait.
    wait_until: Option<Micros>,
    /// The connection and request ID of the attempt in flight, if any.
    sent_on: Option<(ConnId, u64)>,
    /// Whether the last attempt asked a follower to forward the request to the leader.
    if_not_leader: IfNotLeader,
    /// Whether an earlier attempt of this call may have been applied.
    maybe_done: bool,
}

/// The purpose of a call, which determines how its result is handled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Role {
    /// An application's call. The result is reported as [`Output::Done`].
    Caller,
    /// A background call without a caller, such as the release of a dropped lock guard. The call
    /// must still complete, so that no lock stays held.
    Orphan,
    /// Opens a session. The result is reported to the caller.
    Open(SessionKey),
    /// Closes a session. The result is reported to the caller.
    Close(SessionKey),
    /// Renews a session's TTL.
    KeepAlive(SessionKey),
    /// An internal status request that discovers the other nodes' addresses.
    Discovery,
    /// An internal status request that looks for the successor of an unresponsive leader.
    LeaderProbe,
    /// A call that delivers a watch's events, as a stream or as a long poll.
    Watch(WatchId),
    /// A single watch request that returns immediately. It checks whether a watch has caught up
    /// with the current revision.
    ProgressPoll(WatchId),
}

impl Role {
    fn belongs_to_watch(self) -> bool {
        matches!(self, Role::Watch(_) | Role::ProgressPoll(_))
    }
}

/// The client's state machine, without I/O. See the [module documentation](self).
#[derive(Clone, Debug)]
pub struct Core {
    hello: Hello,
    /// The credentials for new connections, and whether those connections are encrypted.
    login: Option<(Login, bool)>,
    login_grace: LoginGrace,
    cluster_id: Option<u128>,
    /// The cluster ID that this core and its [reader](Core::reader) must agree on, if it has one.
    common_cluster_id: Option<Arc<OnceLock<u128>>>,
    /// Whether this core looks for the leader. If not, the node that it presumes to be the leader
    /// is simply the configured endpoint that it currently uses.
    follows_leader: bool,
    jitter: Jitter,
    endpoints: Endpoints,
    /// Whether the client still has to ask a node for the other nodes' addresses. This is needed if
    /// the client was given only one endpoint, because failover requires more.
    needs_discovery: bool,
    conns: BTreeMap<ConnId, Conn>,
    /// The incomplete calls, by ticket.
    pending: IdMap<Pending>,
    /// The number of calls in `pending`, by class.
    class_calls: [usize; Class::ALL.len()],
    /// The limit on blocking lock acquisitions, and the separate limit on watches.
    waits_max: usize,
    /// The limit on the watch streams of one connection.
    streams_max: usize,
    /// The unsent calls that go to the leader.
    queue: SendQueue,
    /// The unsent calls that must go to a specific endpoint, with the index of that endpoint.
    pinned: BTreeSet<(usize, Ticket)>,
    deadlines: Deadlines,
    /// The sessions that are not lost.
    sessions: BTreeMap<SessionKey, Session>,
    /// The server's ID of each session whose end the cluster has not confirmed.
    session_ids: BTreeMap<SessionKey, u64>,
    /// The next timer of each open session, in time order. With this index, the core need not scan
    /// idle sessions on every call.
    session_timers: BTreeSet<(Micros, SessionKey)>,
    watches: Watches,
    /// The number of calls in `pending` that belong to a watch, or wait for the messages of a log.
    watch_calls: usize,
    /// No request is sent to the leader before this time. Set when no leader was found.
    leader_retry_at: Micros,
    /// The number of redirects and temporary errors since the leader's last successful response. It
    /// determines the backoff before the next request to the leader.
    leader_failures: u32,
    /// If true, the next node to complete a handshake becomes the presumed leader. Set when the
    /// handshake with the currently presumed leader is slow.
    adopts_next_ready: bool,
    last_errors: LastErrors,
    /// How long the cluster takes to complete a handshake or to respond to an ordinary request.
    latency: Latency,
    /// The error with which a node last refused to serve this client at all. Cleared when any node
    /// accepts the client, or the leader responds.
    rejection: Option<protocol::Error>,
    /// Until this time, a node counts as responsive, because it has refused a handshake for a
    /// reason that may pass.
    responsive_until: Micros,
    outputs: VecDeque<Output>,
    next_ticket: u64,
    /// The next ID for a connection or a session.
    next_id: u64,
}

impl Core {
    /// The default of [`Core::set_waits_max`].
    pub const WAITS_MAX_DEFAULT: usize = 65_536;

    /// Creates a core from a list of `host:port` endpoints. `seed` seeds its random number
    /// generator. The core opens no connection before the first call.
    ///
    /// Fails if `endpoints` is empty or an endpoint is malformed.
    pub fn new(hello: Hello, endpoints: &[String], seed: u64) -> Result<Core, Error> {
        if endpoints.is_empty() {
            return Err(Error::NoEndpoints);
        }
        if let Some(bad) = endpoints.iter().find(|endpoint| !is_host_and_port(endpoint)) {
            return Err(Error::BadEndpoint { endpoint: bad.clone() });
        }
        let mut jitter = Jitter::new(seed);
        let endpoints = Endpoints::new(endpoints, &mut jitter);
        Ok(Core {
            cluster_id: hello.cluster_id,
            common_cluster_id: None,
            follows_leader: true,
            hello,
            login: None,
            login_grace: LoginGrace::default(),
            jitter,
            needs_discovery: !endpoints.has_alternatives(),
            endpoints,
            conns: BTreeMap::new(),
            pending: IdMap::default(),
            class_calls: [0; Class::ALL.len()],
            waits_max: Core::WAITS_MAX_DEFAULT,
            streams_max: usize::MAX,
            queue: SendQueue::default(),
            pinned: BTreeSet::new(),
            deadlines: Deadlines::default(),
            sessions: BTreeMap::new(),
            session_ids: BTreeMap::new(),
            session_timers: BTreeSet::new(),
            watches: Watches::default(),
            watch_calls: 0,
            leader_retry_at: Micros(0),
            leader_failures: 0,
            adopts_next_ready: false,
            last_errors: LastErrors::default(),
            latency: Latency::default(),
            rejection: None,
            responsive_until: Micros(0),
            outputs: VecDeque::new(),
            next_ticket: 1,
            next_id: 1,
        })
    }

    /// Sets the credentials for future connections. `is_private` states whether connections are
    /// encrypted. If they are not, the core sends the credentials only to loopback addresses.
    pub fn log_in(&mut self, login: Login, is_private: bool) {
        self.login = Some((login, is_private));
    }

    /// Limits the number of blocking lock acquisitions, and separately the number of watches. One
    /// more fails immediately with [`ErrorCode::TooManyRequests`](crate::ErrorCode::TooManyRequests).
    pub fn set_waits_max(&mut self, waits_max: usize) {
        self.waits_max = waits_max;
    }

    /// Limits the watch streams of each connection below half of the node's request window. Further
    /// watches use long polls, which a simulator can thus reach without thousands of watches.
    pub fn set_streams_max(&mut self, streams_max: usize) {
        self.streams_max = streams_max;
    }

    /// Creates a second core for the same cluster, which sends its calls only to the configured
    /// endpoints. It has its own connections, queue and backoff, so a distant or failed leader does
    /// not delay its calls.
    ///
    /// Requires: this core has had no call yet.
    pub(crate) fn reader(&mut self) -> Core {
        assert!(self.pending.is_empty() && self.conns.is_empty());
        self.common_cluster_id = Some(Arc::default());
        Core { follows_leader: false, needs_discovery: false, ..self.clone() }
    }

    /// Returns the next output, if any. After every input, call this until it returns `None`.
    pub fn poll_output(&mut self) -> Option<Output> {
        self.poll_event().or_else(|| {
            let (conn, link) = self.conns.iter_mut().find(|(_, link)| !link.out.is_empty())?;
            Some(Output::Send { conn: *conn, bytes: link.out.split().freeze() })
        })
    }

    /// Like [`Core::poll_output`], but lets the bytes to send accumulate.
    #[inline]
    pub(crate) fn poll_event(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    /// Returns the latest time at which [`Core::tick`] must be called, or [`Micros::NEVER`] if no
    /// timer is pending.
    pub fn wake_at(&self) -> Micros {
        let deadline = self.deadlines.first().map_or(Micros::NEVER, |(deadline, _)| deadline);
        let conns = self.conns.values().map(Conn::wake_at);
        let sessions = self.session_timers.first().map(|(at, _)| *at);
        let earliest = conns.chain(sessions).fold(deadline, Micros::min);
        earliest.min(self.dispatch_wake_at()).min(self.probe_wake_at()).min(self.watches.wake_at())
    }

    /// Advances the time to `now`, and handles expired deadlines and timers.
    pub fn tick(&mut self, now: Micros) {
        self.expire_calls(now);
        self.tick_sessions(now);
        self.tick_conns(now);
        self.tick_leader_probe(now);
        self.tick_watches(now);
        self.send_waiting(now);
    }

    /// Returns the number of incomplete calls, including abandoned ones. Open watches and reads
    /// that wait for the messages of a log do not count.
    pub fn pending_calls(&self) -> usize {
        self.pending.len() - self.watch_calls
    }

    /// Returns whether no call is pending, and no abandoned write is in flight.
    pub(crate) fn is_settled(&self) -> bool {
        self.pending_calls() == 0 && !self.conns.values().any(Conn::has_abandoned_writes)
    }

    fn take_ticket(&mut self) -> Ticket {
        self.next_ticket += 1;
        Ticket(self.next_ticket - 1)
    }

    #[inline]
    fn call(&self, ticket: Ticket) -> &Pending {
        self.pending.get(ticket.0).expect("a call stays in `pending` until it is removed")
    }

    fn call_mut(&mut self, ticket: Ticket) -> &mut Pending {
        self.pending.get_mut(ticket.0).expect("a call stays in `pending` until it is removed")
    }

    fn take_id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }

    fn conn(&self, conn: ConnId) -> &Conn {
        self.conns.get(&conn).expect("a connection stays in `conns` until it is dropped")
    }

    fn conn_mut(&mut self, conn: ConnId) -> &mut Conn {
        self.conns.get_mut(&conn).expect("a connection stays in `conns` until it is dropped")
    }
}

/// Returns the maximum size of a response body after the handshake, in bytes. It does not depend on
/// the node's value limit, because a value may have been stored under a higher one.
pub(crate) fn reply_body_bytes_max() -> u32 {
    Limits::with_value_bytes_max(VALUE_BYTES_MAX).reply_body_bytes_max()
}

/// Returns whether `endpoint` is `localhost` or a loopback address.
pub(crate) fn is_loopback_endpoint(endpoint: &str) -> bool {
    let host = endpoint.rsplit_once(':').map_or(endpoint, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    host.eq_ignore_ascii_case("localhost")
        || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn is_host_and_port(endpoint: &str) -> bool {
    endpoint.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
    })
}

#[cfg(test)]
mod tests;
