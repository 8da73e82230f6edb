//! The core's state for one connection: its phase, in-flight requests and liveness timers.

use bytes::BytesMut;
use protocol::{
    Error as Refusal, ErrorCode, IfNotLeader, Limits, LogRequest, PROTOCOL_VERSION_MIN,
};

use super::class::{Class, Lane};
use super::id_map::IdMap;
use super::link_estimate::LinkEstimate;
use super::window::{CallWindow, Charge};
use super::{Micros, Pending, Ticket};

/// The DNS resolution timeout, in microseconds. A resolver may query several servers, for a few
/// seconds each.
const RESOLVING_US_MAX: u64 = 30_000_000;
/// How long a step of connecting may be silent before the client tries an alternative in parallel,
/// in microseconds: the cached addresses, the next address, another node, or the same load balancer
/// again. A short wait helps to keep sessions from expiring.
pub(crate) const HEDGE_AFTER_US: u64 = 200_000;
/// Replaces `HEDGE_AFTER_US` before other nodes are tried, if the node has not failed before and no
/// other node is connected or slow.
pub(super) const SLOW_CONNECT_US: u64 = 1_000_000;
/// The client pings a node that has requests in flight after this much silence, in microseconds.
const PING_AFTER_US: u64 = 400_000;
/// The maximum ping interval of a connection that carries only watches, in microseconds. Each ping
/// doubles the interval up to this limit. The value balances fast failure detection against the
/// ping rate of an idle client.
const WATCH_PING_AFTER_US_MAX: u64 = 1_500_000;
/// The minimum ping timeout of a former leader, in microseconds. It is short, because a node that
/// is silent and has been replaced has almost certainly failed.
const REPLACED_PING_TIMEOUT_US: u64 = 100_000;
/// How long a response from the leader may be overdue before the client asks the other nodes about
/// a new leader, in microseconds. With the default election timeout, an election cannot finish
/// sooner.
const PROBE_AFTER_US: u64 = 250_000;
/// Sets how often the client looks for a new leader while the current leader is silent. The
/// interval is the duration of the silence divided by this number.
const PROBE_INTERVAL_DIVISOR: u64 = 10;
/// The idle timeout of a connection to a follower, in microseconds.
const IDLE_US_MAX: u64 = 10_000_000;

/// How long the client sends its requests through a follower, in microseconds. Afterwards, the
/// client tries again to reach the leader directly.
const RELAYING_US: u64 = 5_000_000;

/// The number of in-flight requests per connection that are reserved for keep-alives and pings.
/// Without a reserve, the connection and its sessions could time out. `RESERVED_BYTES` is the
/// matching reserve in bytes.
const RESERVED_REQUESTS: usize = 8;
const RESERVED_BYTES: usize = 64 << 10;

/// The request ID of a connection's first message.
pub(super) const HELLO_REQUEST_ID: u64 = 1;

/// The lifecycle phase of a connection. Once a connection reaches `Handshaking`, its phase only
/// advances.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Phase {
    /// DNS resolution is in progress.
    Resolving,
    /// The connection is being established.
    Connecting,
    /// The client has sent its `Hello` message and awaits the node's `Welcome`.
    Handshaking,
    /// The handshake is complete, and requests may be sent.
    Ready,
}

impl Phase {
    /// Returns the error text for a connection that is stuck in this phase.
    pub(super) fn stall_message(self) -> &'static str {
        match self {
            Phase::Resolving => "DNS resolution has not completed",
            Phase::Connecting => "connection not established",
            Phase::Handshaking | Phase::Ready => "not responding",
        }
    }
}

/// When an unfinished attempt to connect makes calls start another one to the same address.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Redial {
    Never,
    /// Once a phase of connecting has taken this many microseconds.
    After(u64),
    Now,
}

/// A request in flight.
#[derive(Clone, Copy, Debug)]
struct Sent {
    kind: SentKind,
    bytes: usize,
    at: Micros,
    /// Whether the response may contain keys and values.
    is_read: bool,
    /// Whether the request is a write whose caller has stopped waiting.
    is_abandoned_write: bool,
}

impl Sent {
    /// Returns what the request occupies of the window, if flow control applies to it.
    fn charge(self) -> Option<Charge> {
        let charge = Charge { request_bytes: self.bytes as u64, is_read: self.is_read };
        (self.kind.class() == Some(Class::Ordinary)).then_some(charge)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum SentKind {
    Request(Ticket, Class),
    /// An earlier attempt of a call that has since been resent. An error response to this attempt
    /// is ignored.
    Superseded(Ticket, Class),
    /// A ping to a silent node.
    Ping,
    /// A ping that measures the queueing delay for the [`CallWindow`].
    WindowCheck,
    /// An open watch stream. The ticket identifies the call that receives the stream's events. It
    /// is `None` once the stream is being canceled.
    Stream(Option<Ticket>),
    /// A request to cancel a watch stream. `stream` is the ID of the request that opened the
    /// stream.
    Cancel {
        stream: u64,
    },
    /// A request for the current revision, to report a watch's progress. `stream` is the ID of the
    /// request that opened the watch's stream.
    Progress {
        stream: u64,
    },
}

impl SentKind {
    /// Returns the ID of the call that this request belongs to. Returns `None` if the request has
    /// no call, or if the call has since been resent.
    pub(super) fn current_attempt(self) -> Option<Ticket> {
        match self {
            SentKind::Request(ticket, _) => Some(ticket),
            SentKind::Stream(ticket) => ticket,
            SentKind::Superseded(..)
            | SentKind::Ping
            | SentKind::WindowCheck
            | SentKind::Cancel { .. }
            | SentKind::Progress { .. } => None,
        }
    }

    fn is_ping(self) -> bool {
        matches!(self, SentKind::Ping | SentKind::WindowCheck)
    }

    fn is_stream(self) -> bool {
        matches!(self, SentKind::Stream(_))
    }

    /// Returns the request's priority class, or `None` if the request bypasses the send queue.
    fn class(self) -> Option<Class> {
        match self {
            SentKind::Request(_, class) | SentKind::Superseded(_, class) => Some(class),
            SentKind::Stream(_) => Some(Class::Watch),
            SentKind::Ping
            | SentKind::WindowCheck
            | SentKind::Cancel { .. }
            | SentKind::Progress { .. } => None,
        }
    }

    /// Returns true if the request is a blocking lock acquisition or a watch. The node may delay
    /// the response to these indefinitely.
    fn may_wait(self) -> bool {
        self.class().is_some_and(Class::may_wait)
    }
}

/// The state of one connection.
///
/// Invariants: `sent_bytes` is the total size of the requests in `sent`, `waiting` is the number of
/// blocking acquires and watches in `sent`, `watches` is the number of watches in `sent`, and
/// `streams` is the number of those watches that are streams.
#[derive(Clone, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(super) struct Conn {
    pub(super) endpoint: usize,
    pub(super) lane: Lane,
    pub(super) phase: Phase,
    /// Whether a ping has timed out, and the connection stays only for the responses to writes that
    /// cannot be repeated. It then belongs to no lane's list, and takes no further call.
    pub(super) is_draining: bool,
    pub(super) node: u64,
    /// The negotiated protocol version.
    pub(super) version: u16,
    pub(super) limits: Limits,
    pub(super) out: BytesMut,
    pub(super) window: CallWindow,
    /// The size of the responses that no caller wanted, since the last one that a caller did.
    pub(super) unwanted_bytes: usize,
    next_request_id: u64,
    sent: IdMap<Sent>,
    abandoned_writes: usize,
    sent_bytes: usize,
    waiting: usize,
    watches: usize,
    streams: usize,
    estimate: LinkEstimate,
    /// The time after which an unfinished handshake counts as slow, so that the client also tries
    /// other nodes.
    slow_at: Micros,
    redial: Redial,
    phase_began_at: Micros,
    /// Whether the handshake is slow, so that other nodes are tried in parallel.
    is_slow: bool,
    /// The start of the node's current silence, from which the connection's timers are measured. It
    /// is reset by a phase change, by activity of the node, and by the first send on an idle
    /// connection.
    quiet_since: Micros,
    /// The time since which the client has been waiting for a response with no activity from the
    /// node. Blocking lock acquisitions and watches do not count, because they may wait
    /// indefinitely.
    response_due_since: Micros,
    /// The time at which the client last asked the other nodes whether one of them has replaced
    /// this node as the leader.
    probed_at: Micros,
    /// When the current ping timeout started, if it is running.
    pinged_at: Option<Micros>,
    /// Whether another node has become the leader during this node's current silence.
    is_replaced: bool,
    /// Whether a ping is unanswered. It may be queued behind earlier requests.
    has_ping: bool,
    /// The ping interval while only watches are in flight, in microseconds. Each ping doubles it; a
    /// new request or a batch of events resets it.
    watch_ping_after_us: u64,
    /// The round-trip time of the handshake or the last ping, or of a faster request since then, in
    /// microseconds.
    round_trip_us: u64,
    /// Until this time, requests on this connection ask the node to forward them to the leader.
    relays_until: Micros,
}

impl Conn {
    pub(super) fn new(
        endpoint: usize,
        lane: Lane,
        estimate: LinkEstimate,
        window: CallWindow,
        now: Micros,
        slow_after_us: u64,
        overdue_after_us: Option<u64>,
    ) -> Conn {
        Conn {
            endpoint,
            lane,
            phase: Phase::Connecting,
            is_draining: false,
            node: 0,
            version: PROTOCOL_VERSION_MIN,
            limits: Limits::default(),
            out: BytesMut::new(),
            window,
            unwanted_bytes: 0,
            next_request_id: HELLO_REQUEST_ID + 1,
            sent: IdMap::default(),
            abandoned_writes: 0,
            sent_bytes: 0,
            waiting: 0,
            watches: 0,
            streams: 0,
            estimate,
            slow_at: now.plus(slow_after_us),
            redial: overdue_after_us.map_or(Redial::Never, Redial::After),
            phase_began_at: now,
            is_slow: false,
            quiet_since: now,
            response_due_since: now,
            probed_at: now,
            pinged_at: None,
            is_replaced: false,
            has_ping: false,
            watch_ping_after_us: PING_AFTER_US,
            round_trip_us: 0,
            relays_until: Micros(0),
        }
    }

    /// Starts a period in which the client asks this node to forward requests to the leader.
    /// Returns `false` if such a period is already running.
    pub(super) fn begin_relaying(&mut self, now: Micros) -> bool {
        let begins = now >= self.relays_until;
        if begins {
            self.relays_until = now.plus(RELAYING_US);
        }
        begins
    }

    /// Returns what a request should ask the node to do if the node is not the leader: forward the
    /// request or reject it.
    pub(super) fn if_not_leader(&self, now: Micros) -> IfNotLeader {
        if now < self.relays_until { IfNotLeader::Relay } else { IfNotLeader::Refuse }
    }

    /// Moves the connection to `phase` and restarts its timers.
    pub(super) fn enter(&mut self, phase: Phase, now: Micros) {
        if phase == Phase::Ready {
            self.redial = Redial::Never;
            self.round_trip_us = now.since(self.phase_began_at);
            self.estimate.record_handshake(self.round_trip_us);
            self.window.record_handshake(self.round_trip_us);
            self.estimate.round_trip.record(now, self.round_trip_us);
        }
        self.phase = phase;
        self.phase_began_at = now;
        self.quiet_since = now;
    }

    /// Returns the latest round-trip time, in microseconds.
    pub(super) fn round_trip_us(&self) -> u64 {
        self.round_trip_us
    }

    /// Returns whether this attempt to connect is so slow that calls should start another one.
    pub(super) fn is_overdue(&self) -> bool {
        self.redial == Redial::Now
    }

    /// Returns whether the connection is established and takes calls.
    pub(super) fn is_usable(&self) -> bool {
        self.phase == Phase::Ready && !self.is_draining
    }

    /// Returns true if the connection has no requests in flight.
    pub(super) fn is_idle(&self) -> bool {
        self.sent.is_empty()
    }

    /// Returns whether the connection carries enough data to delay others on the same link.
    pub(super) fn is_loaded(&self, now: Micros) -> bool {
        self.window.is_loaded() || self.watches > 0 && self.silent_us(now) < PING_AFTER_US
    }

    /// Returns for how long the node has been silent, in microseconds.
    pub(super) fn silent_us(&self, now: Micros) -> u64 {
        now.since(self.quiet_since)
    }

    /// Returns the tickets of the calls whose latest attempt is in flight here. Some of these calls
    /// may have timed out or been abandoned.
    pub(super) fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.sent.iter().filter_map(|(_, sent)| sent.kind.current_attempt())
    }

    pub(super) fn has_abandoned_writes(&self) -> bool {
        self.abandoned_writes > 0
    }

    /// Records that the caller of the in-flight write `id` has stopped waiting.
    pub(super) fn mark_abandoned_write(&mut self, id: u64) {
        if let Some(sent) = self.sent.get_mut(id) {
            sent.is_abandoned_write = true;
            self.abandoned_writes += 1;
        }
    }

    /// Returns the latency and bandwidth estimate to use for the next connection to this node. If
    /// this connection timed out, the estimate gives the next connection more time than this one
    /// had.
    pub(super) fn estimate(&self, now: Micros, reason: CloseReason) -> LinkEstimate {
        let mut estimate = self.estimate;
        if reason == CloseReason::Unresponsive {
            estimate.record_timeout(now, self.phase == Phase::Ready);
        }
        estimate
    }

    /// Returns whether the window and the server's in-flight limits allow another request of
    /// `class`.
    pub(super) fn has_room(&self, class: Class) -> bool {
        if class == Class::Ordinary && !self.window.has_room() {
            return false;
        }
        let requests_max = self.limits.inflight_requests_max as usize;
        let bytes_max = self.limits.inflight_bytes_max as usize;
        // Exclude watch streams from the count, because `accepts_stream` limits them separately.
        let sent = self.sent.len() - self.streams;
        // A keep-alive leaves room for one more request, so that a ping can always be sent.
        let (requests, bytes) = if class == Class::KeepAlive {
            (1, 0)
        } else {
            // Waiting requests may take half of the limit, and a release must still fit.
            (RESERVED_REQUESTS.min(requests_max / 4), RESERVED_BYTES)
        };
        sent == 0 || sent + requests < requests_max && self.sent_bytes + bytes < bytes_max
    }

    /// Returns whether the connection may take another blocking acquire or watch. These may use
    /// half of the in-flight limit. The rest stays free for other requests, such as the lock
    /// release that a waiter needs.
    pub(super) fn accepts_waits(&self) -> bool {
        self.waiting - self.streams < (self.limits.inflight_requests_max as usize / 2).max(1)
    }

    /// Returns whether a watch may open a stream instead of a long poll.
    ///
    /// A stream counts against the node's limit on waiting requests for as long as it is open, so
    /// streams may use only half of that limit. [`Conn::accepts_waits`] gives the other half to
    /// blocking acquires and long polls.
    pub(super) fn accepts_stream(&self, streams_max: usize) -> bool {
        self.streams < streams_max.min(self.limits.inflight_requests_max as usize / 2)
    }

    /// Returns the ID of the call that receives the events of watch stream `id`. Returns `None` if
    /// the stream has ended or is being canceled.
    pub(super) fn stream_call(&self, id: u64) -> Option<Ticket> {
        self.sent_kind(id).filter(|kind| kind.is_stream())?.current_attempt()
    }

    /// Detaches the watch stream `id` from its call, so that later events are ignored. Returns
    /// `false` if `id` is not a stream or is already detached.
    pub(super) fn detach_stream(&mut self, id: u64) -> bool {
        let sent = self.sent.get_mut(id);
        let stream = sent.filter(|sent| matches!(sent.kind, SentKind::Stream(Some(_))));
        stream.map(|sent| sent.kind = SentKind::Stream(None)).is_some()
    }

    /// Records that a batch of events has arrived on the watch stream `id`.
    pub(super) fn record_batch(&mut self, id: u64) {
        self.watch_ping_after_us = PING_AFTER_US;
        // The node has evidently read the request that opened the stream. Stop counting that
        // request's bytes as in flight.
        if let Some(sent) = self.sent.get_mut(id) {
            self.sent_bytes -= std::mem::take(&mut sent.bytes);
        }
    }

    /// Returns the kind of the in-flight request `id`.
    pub(super) fn sent_kind(&self, id: u64) -> Option<SentKind> {
        self.sent.get(id).map(|sent| sent.kind)
    }

    /// Checks that the node's protocol version and limits allow the request of `call`.
    pub(super) fn check(&self, call: &Pending) -> Result<(), Refusal> {
        let speaks = self.version;
        let since = call.log.as_deref().map_or_else(|| call.request.since(), LogRequest::since);
        if speaks < since {
            let message = format!(
                "node {} speaks protocol version {speaks}, and this request needs version {since}; \
                 upgrade the node",
                self.node
            );
            return Err(Refusal::not_done(ErrorCode::UnsupportedVersion, message));
        }
        match &call.log {
            Some(log) => log.validate(&self.limits),
            None => call.request.validate(&self.limits),
        }
    }

    /// Appends a request to `out` with `encode`, and returns the request's ID. `is_read` says
    /// whether the response may contain keys and values.
    pub(super) fn send(
        &mut self,
        now: Micros,
        kind: SentKind,
        is_read: bool,
        encode: impl FnOnce(u64, &mut BytesMut),
    ) -> u64 {
        let (id, before) = (self.next_request_id, self.out.len());
        self.next_request_id += 1;
        encode(id, &mut self.out);
        let bytes = self.out.len() - before;
        self.record_sent(
            now,
            id,
            Sent { kind, bytes, at: now, is_read, is_abandoned_write: false },
        );
        id
    }

    fn record_sent(&mut self, now: Micros, id: u64, sent: Sent) {
        let kind = sent.kind;
        if self.sent.is_empty() {
            self.quiet_since = now;
        }
        if !self.expects_response() {
            self.response_due_since = now;
        }
        if kind.is_ping() {
            self.has_ping = true;
            self.window.record_ping();
            self.watch_ping_after_us = WATCH_PING_AFTER_US_MAX.min(self.watch_ping_after_us * 2);
        } else {
            self.watch_ping_after_us = PING_AFTER_US;
        }
        self.waiting += usize::from(kind.may_wait());
        self.watches += usize::from(kind.class() == Some(Class::Watch));
        self.streams += usize::from(kind.is_stream());
        if let Some(charge) = sent.charge() {
            self.window.record_request(now, charge);
        }
        self.sent.insert(id, sent);
        self.sent_bytes += sent.bytes;
    }

    /// Records activity by the node: data arrived, or a blocked write made progress.
    pub(super) fn record_activity(&mut self, now: Micros) {
        self.quiet_since = now;
        self.response_due_since = now;
        self.pinged_at = None;
        self.is_replaced = false;
    }

    /// Records that another node has become the leader, which shortens the ping timeout until this
    /// node responds. Returns false if that was already known.
    pub(super) fn mark_replaced(&mut self) -> bool {
        !std::mem::replace(&mut self.is_replaced, true)
    }

    pub(super) fn is_replaced(&self) -> bool {
        self.is_replaced
    }

    fn expects_response(&self) -> bool {
        self.sent.len() > self.waiting
    }

    /// Returns the time at which the client starts to suspect that this silent node has been
    /// replaced as the leader. Returns `Micros::NEVER` if no response is due.
    pub(super) fn suspected_at(&self) -> Micros {
        if self.expects_response() {
            self.response_due_since.plus(PROBE_AFTER_US.max(self.round_trip_us.saturating_mul(2)))
        } else {
            Micros::NEVER
        }
    }

    /// Returns when to next probe the other nodes for a new leader.
    pub(super) fn next_probe_at(&self) -> Micros {
        let silent_us = self.probed_at.since(self.response_due_since);
        self.suspected_at().max(self.probed_at.plus(silent_us / PROBE_INTERVAL_DIVISOR))
    }

    pub(super) fn record_probe(&mut self, now: Micros) {
        self.probed_at = now;
    }

    /// Removes the in-flight requests, except a ping and those of the calls that `stays` selects,
    /// and returns their calls. No response to a removed request may be handled afterwards.
    pub(super) fn take_unanswered(
        &mut self,
        now: Micros,
        stays: impl Fn(Ticket) -> bool,
    ) -> Vec<Ticket> {
        let is_kept = |kind: SentKind| kind.is_ping() || kind.current_attempt().is_some_and(&stays);
        let leaving = self.sent.iter().filter(|(_, sent)| !is_kept(sent.kind));
        let ids: Vec<u64> = leaving.map(|(id, _)| id).collect();
        ids.into_iter().filter_map(|id| self.take_sent(now, id)?.current_attempt()).collect()
    }

    /// Removes and returns the in-flight request `id` when its response arrives.
    pub(super) fn take_sent(&mut self, now: Micros, id: u64) -> Option<SentKind> {
        self.take_answered(now, id, None).map(|(kind, _)| kind)
    }

    /// Like [`Conn::take_sent`], with the size of the response if it is a success. Also returns the
    /// latency of a call that cannot wait indefinitely, in microseconds.
    pub(super) fn take_answered(
        &mut self,
        now: Micros,
        id: u64,
        reply_bytes: Option<u64>,
    ) -> Option<(SentKind, Option<u64>)> {
        let sent = self.sent.remove(id)?;
        self.abandoned_writes -= usize::from(sent.is_abandoned_write);
        self.sent_bytes -= sent.bytes;
        self.waiting -= usize::from(sent.kind.may_wait());
        self.watches -= usize::from(sent.kind.class() == Some(Class::Watch));
        self.streams -= usize::from(sent.kind.is_stream());
        let took_us = now.since(sent.at);
        if let Some(charge) = sent.charge() {
            self.window.record_response(now, sent.at, charge, reply_bytes);
        } else if sent.kind.is_ping() {
            self.has_ping = false;
            self.window.record_pong(now, took_us);
        }
        self.estimate.record_transfer(sent.bytes as u64, took_us);
        if sent.kind == SentKind::Ping {
            self.round_trip_us = took_us;
            self.estimate.round_trip.record(now, took_us);
        } else {
            // The duration of any other request includes the node's work, such as a disk flush.
            self.round_trip_us = self.round_trip_us.min(took_us);
            self.estimate.round_trip.record_bound(now, took_us);
        }
        let is_prompt = sent.kind.class().is_some_and(|class| !class.may_wait());
        Some((sent.kind, is_prompt.then_some(took_us)))
    }

    /// Marks the in-flight request `id` as superseded by a resend.
    pub(super) fn supersede(&mut self, id: u64) {
        if let Some(sent) = self.sent.get_mut(id)
            && let SentKind::Request(ticket, class) = sent.kind
        {
            sent.kind = SentKind::Superseded(ticket, class);
        }
    }

    /// Starts the ping timeout. Returns true if the caller must send a ping, and false if a ping is
    /// already in flight.
    pub(super) fn expect_pong(&mut self, now: Micros) -> bool {
        self.pinged_at = Some(now);
        !self.has_ping
    }

    /// Returns the action that the connection's timers require at `now`.
    pub(super) fn due(&mut self, now: Micros) -> TimerAction {
        if self.overdue_at() <= now {
            self.redial = Redial::Now;
        }
        if now < self.liveness_wake_at() {
            let is_check_due = self.window_wake_at() <= now;
            return if is_check_due { TimerAction::CheckWindow } else { TimerAction::Nothing };
        }
        match (self.phase, self.pinged_at) {
            (Phase::Resolving | Phase::Connecting | Phase::Handshaking, _) => {
                if std::mem::replace(&mut self.is_slow, true) && now >= self.timeout_at() {
                    TimerAction::TimedOut
                } else {
                    TimerAction::Slow
                }
            }
            (Phase::Ready, Some(_)) => TimerAction::TimedOut,
            (Phase::Ready, None) if self.sent.is_empty() => TimerAction::Idle,
            (Phase::Ready, None) => TimerAction::Ping,
        }
    }

    /// Returns the earliest time at which [`Conn::due`] has an effect.
    pub(super) fn wake_at(&self) -> Micros {
        self.liveness_wake_at().min(self.window_wake_at()).min(self.overdue_at())
    }

    fn overdue_at(&self) -> Micros {
        match self.redial {
            Redial::After(us) if self.phase != Phase::Resolving => self.phase_began_at.plus(us),
            Redial::After(_) | Redial::Never | Redial::Now => Micros::NEVER,
        }
    }

    fn window_wake_at(&self) -> Micros {
        if self.has_ping { Micros::NEVER } else { self.window.check_at() }
    }

    fn liveness_wake_at(&self) -> Micros {
        match (self.phase, self.pinged_at) {
            (Phase::Ready, None) if self.sent.is_empty() => self.quiet_since.plus(IDLE_US_MAX),
            (Phase::Ready, None) if self.watches == self.sent.len() => {
                self.quiet_since.plus(self.watch_ping_after_us)
            }
            (Phase::Ready, None) => self.quiet_since.plus(PING_AFTER_US),
            (Phase::Ready, Some(_)) => self.timeout_at(),
            (Phase::Resolving | Phase::Connecting | Phase::Handshaking, _) if self.is_slow => {
                self.timeout_at()
            }
            (Phase::Resolving | Phase::Connecting | Phase::Handshaking, _) => self.slow_at,
        }
    }

    /// Returns the time at which the connection times out in its current phase.
    fn timeout_at(&self) -> Micros {
        match self.phase {
            Phase::Resolving => self.quiet_since.plus(RESOLVING_US_MAX),
            Phase::Connecting | Phase::Handshaking => {
                self.quiet_since.plus(self.estimate.handshake_us_max)
            }
            Phase::Ready => {
                let pong_us = if self.is_replaced {
                    REPLACED_PING_TIMEOUT_US.max(self.round_trip_us.saturating_mul(2))
                } else {
                    self.estimate.ping_timeout_us()
                };
                let transit_us = self.estimate.transit_us(self.sent_bytes);
                self.pinged_at.unwrap_or(self.quiet_since).plus(pong_us + transit_us)
            }
        }
    }

    /// Restarts the idle timer of a connection that should stay open.
    pub(super) fn restart_idle_timer(&mut self, now: Micros) {
        self.quiet_since = now;
    }
}

/// The action that a connection's timers require.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum TimerAction {
    /// No timer has expired.
    Nothing,
    /// Ping the node.
    Ping,
    /// Ping the node, to measure the queueing delay.
    CheckWindow,
    /// The connection is slow to establish: try other nodes in parallel.
    Slow,
    /// The connection has had no request in flight for `IDLE_US_MAX`.
    Idle,
    /// The node has timed out: close or drain the connection.
    TimedOut,
}

/// The reason that a connection was closed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum CloseReason {
    /// The node did not respond in time.
    Unresponsive,
    /// The connection closed for any reason other than a timeout.
    Other,
}
