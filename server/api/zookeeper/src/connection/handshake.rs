//! Opens or resumes the session of a new connection.
//!
//! A client must never see an older state than it has seen before. If it reports a zxid or a
//! session that this node has not applied, the node first catches up with the leader.
//!
//! Moving a session takes a commit, but a client allows only a fraction of its session timeout for
//! a handshake. If the commit is slow, the node therefore replies once the leader has renewed the
//! session, which needs no disk. It then answers pings, and starts no request until the commit. So
//! no write of the previous connection takes effect after a request of this one.
//!
//! Only a client that may use the tree can move a session. But a client sends its password or SASL
//! proof only after the handshake. For such a client, the node catches up with the leader, replies
//! once the leader has renewed the session provisionally, and moves the session after the login. A
//! reply therefore never promises time that the leader has not granted, and a client without a
//! valid login loses its session after at most two timeouts.
//!
//! In both cases, and if it does not wait for the reply, a client can send requests and give up the
//! connection before the session has moved to it. A late move then takes the session from the
//! client's next connection, which may have seen that those requests had no effect. The connection
//! therefore closes without starting them if another move has come first. That move may also be the
//! one of an earlier connection, which costs the client one more reconnect.

use std::sync::Arc;

use bytes::Bytes;
use service::Znodes;
use service::transport::HANDSHAKE_TIMEOUT;
use service::znodes::{ZnodeOp, ZnodeReply, ZnodeResult};
use service::{Availability, Service};
use znode::codes::op;

use super::backoff::{Backoff, Reaction, is_refusal};
use super::{Admission, Connection, Phase};
use crate::options::{Options, millis};
use crate::reply::ConnectResponse;
use crate::request::ConnectRequest;

/// How long a handshake waits for a starting node before the client must try another node, in
/// milliseconds. A node usually starts to serve one round trip after it has found its leader.
const STARTING_MS_MAX: u64 = 1_000;
/// The time after which the commit that moves a session counts as slow, in milliseconds.
const SLOW_COMMIT_MS: u64 = 100;

/// The interval between checks that a session still exists while its client has not logged in.
const SESSION_CHECK_MS: u64 = 100;

/// A handshake in progress.
#[derive(Debug)]
pub(super) struct Handshake {
    request: ConnectRequest,
    /// The timeout to ask for, within the configured limits.
    timeout_ms: u64,
    /// The password of the session: the client's, or a random one for a new session.
    password: u128,
    in_flight: Option<ZnodeOp>,
    backoff: Backoff,
    /// The timeout that a renewal before the move grants.
    renewed_ms: u64,
    /// While the client has not logged in: when to check the session again.
    check_at_ms: Option<u64>,
    /// If the client can send requests before the move: the session's generation on this node from
    /// which it can.
    sending_generation: Option<u64>,
}

impl Handshake {
    fn new(request: ConnectRequest, new_password: u128, options: &Options) -> Handshake {
        let timeout_ms = request.timeout_ms.max(options.session_timeout_ms_min);
        let timeout_ms = timeout_ms.min(options.session_timeout_ms_max);
        Handshake {
            request,
            timeout_ms,
            renewed_ms: timeout_ms,
            password: if request.session == 0 { new_password.max(1) } else { request.password },
            in_flight: None,
            backoff: Backoff::default(),
            check_at_ms: None,
            sending_generation: None,
        }
    }

    /// Returns when the next operation may start.
    pub(super) fn due_ms(&self) -> Option<u64> {
        self.in_flight.is_none().then(|| self.check_at_ms.unwrap_or(self.backoff.retry_at_ms()))
    }

    /// Returns whether the session is new, or this node knows it and its password.
    fn is_known(&self, service: &Service) -> bool {
        self.request.session == 0
            || Znodes::of(service).has_session(self.request.session, self.password)
    }

    fn is_resuming(&self) -> bool {
        matches!(self.in_flight, Some(ZnodeOp::Resume { .. }))
    }

    fn awaits_login(&self) -> bool {
        self.check_at_ms.is_some()
    }

    /// Records that the client can send requests, if it could not so far.
    fn expect_requests(&mut self, service: &Service) {
        // A node that has yet to apply the session must assume its first generation.
        let generation = Znodes::of(service).generation(self.request.session).max(1);
        self.sending_generation.get_or_insert(generation);
    }

    /// Returns whether another move may fall between the requests and the move to `generation`.
    fn is_overtaken(&self, generation: u64) -> bool {
        self.sending_generation.is_some_and(|sending| generation > sending + 1)
    }

    fn next_op(&self, service: &Service, may_resume: bool) -> ZnodeOp {
        let Handshake { request, timeout_ms, password, .. } = *self;
        let catch_up = ZnodeOp::Read { reads: Vec::new(), catches_up: true };
        match request.session {
            _ if request.seen > service.revision() || !self.is_known(service) => catch_up,
            0 => ZnodeOp::Open { password, timeout_ms },
            session if may_resume => ZnodeOp::Resume { session, password, timeout_ms },
            _ => catch_up,
        }
    }

    /// Returns the reply that accepts the client.
    fn accept(&self, session: u64, timeout_ms: u64, is_read_only: bool) -> ConnectResponse {
        let is_read_only = self.request.accepts_read_only.map(|_| is_read_only);
        ConnectResponse { timeout_ms, session, password: self.password, is_read_only }
    }

    /// Returns the reply that tells the client that its session has expired.
    fn expired(&self) -> ConnectResponse {
        let is_read_only = self.request.accepts_read_only.map(|_| false);
        ConnectResponse { is_read_only, ..ConnectResponse::default() }
    }
}

impl Connection {
    pub(super) fn begin_handshake(&mut self, packet: Bytes, now_ms: u64) {
        let Ok(request) = ConnectRequest::decode(packet) else {
            return self.close("the handshake is malformed");
        };
        let mut handshake = Handshake::new(request, self.new_password, &self.options);
        if !self.input.is_empty() {
            handshake.expect_requests(self.znodes.service());
        }
        self.timeout_ms = handshake.timeout_ms;
        // Opening a session takes a commit, for which the client waits up to its timeout.
        self.deadline_ms = self.deadline_ms.max(now_ms + self.timeout_ms);
        self.output.zxid = request.seen;
        self.is_reconnect = request.session != 0;
        let service = Arc::clone(self.znodes.service());
        let availability = service.availability();
        if matches!(availability, Availability::Serving | Availability::Starting) {
            (self.phase, self.handshake) = (Phase::Connecting, Some(handshake));
            return;
        }
        let may_read = self.options.serves_read_only
            && request.accepts_read_only == Some(true)
            && request.seen <= service.revision();
        if !(may_read && handshake.is_known(&service) && self.znodes.begin_read_only()) {
            return self.close(availability.description());
        }
        // A new client gets a placeholder that no session has, and that it never tries to resume.
        let session = if request.session == 0 { i64::MAX.cast_unsigned() } else { request.session };
        handshake.accept(session, handshake.timeout_ms, true).encode(&mut self.output.bytes);
        self.begin_serving(Phase::ReadOnly, now_ms);
    }

    /// Returns the handshake's next operation if one is due. The caller must submit it.
    pub(super) fn next_handshake_op(&mut self, now_ms: u64) -> Option<ZnodeOp> {
        let may_resume = self.handshake.is_some() && self.qualifies();
        if let Some(handshake) = self.handshake.as_mut().filter(|it| it.awaits_login()) {
            if !handshake.is_known(self.znodes.service()) {
                self.close("the session has expired before the client logged in");
                return None;
            }
            handshake.check_at_ms = (!may_resume).then_some(now_ms + SESSION_CHECK_MS);
        }
        let is_due = |it: &&mut Handshake| it.due_ms().is_some_and(|due_ms| due_ms <= now_ms);
        let handshake = self.handshake.as_mut().filter(is_due)?;
        let service = self.znodes.service();
        match service.availability() {
            Availability::Serving | Availability::Leaderless => {
                handshake.in_flight = Some(handshake.next_op(service, may_resume));
                if handshake.is_resuming() && matches!(self.phase, Phase::Connecting) {
                    self.heartbeat.want_at(now_ms + SLOW_COMMIT_MS);
                }
                return handshake.in_flight.clone();
            }
            Availability::Starting if handshake.backoff.fail(now_ms, STARTING_MS_MAX) => {}
            other @ (Availability::Starting
            | Availability::Restoring
            | Availability::Behind
            | Availability::Stopping) => self.close(other.description()),
        }
        None
    }

    /// Handles the result of the handshake's operation.
    pub(super) fn continue_handshake(&mut self, result: ZnodeResult, now_ms: u64) {
        let (retrying_ms, may_resume) = (self.retrying_ms(), self.qualifies());
        let Some(handshake) = &mut self.handshake else { return };
        handshake.in_flight = None;
        let ConnectRequest { seen, session: resumed, .. } = handshake.request;
        let rejection = match result {
            Ok(ZnodeReply::Connected { generation, .. }) if handshake.is_overtaken(generation) => {
                return self.close("another connection has resumed the session meanwhile");
            }
            Ok(ZnodeReply::Connected { session, timeout_ms, .. }) => {
                self.accept(session, timeout_ms, now_ms);
                self.handshake = None;
                return;
            }
            Ok(ZnodeReply::Found { revision, .. }) if seen > revision => {
                format!("it has seen zxid {seen:#x}, and the cluster is at {revision:#x}")
            }
            Ok(ZnodeReply::Found { .. }) if handshake.is_known(self.znodes.service()) => {
                if !may_resume
                    && let Some(ttl_ms) =
                        self.znodes.renew_provisionally(resumed, handshake.password)
                {
                    handshake.renewed_ms = handshake.timeout_ms.min(ttl_ms);
                    handshake.check_at_ms = Some(now_ms + SESSION_CHECK_MS);
                    self.heartbeat.want_at(now_ms);
                }
                return;
            }
            Ok(_) => {
                if matches!(self.phase, Phase::Connecting) {
                    handshake.expired().encode(&mut self.output.bytes);
                }
                format!("session {resumed:#x} has expired, or its password is wrong")
            }
            Err(error) if is_refusal(&error) => format!("a session: {}", error.message),
            Err(error)
                if Reaction::to(&error) == Reaction::Retry
                    && handshake.backoff.fail(now_ms, retrying_ms) =>
            {
                return;
            }
            Err(error) => return self.close(&error.message),
        };
        self.znodes.audit_rejection(&rejection);
        self.close(&rejection);
    }

    /// Accepts a client whose session has yet to move, and which the leader has just renewed for
    /// `granted_ms`. A concurrent handshake may have shortened the timeout that this node knows.
    pub(super) fn accept_before_move(&mut self, granted_ms: u64, now_ms: u64) {
        let (Phase::Connecting, Some(handshake)) = (&self.phase, &mut self.handshake) else {
            return;
        };
        if handshake.is_resuming() || handshake.awaits_login() {
            let session = handshake.request.session;
            let timeout_ms = handshake.renewed_ms.min(granted_ms);
            handshake.expect_requests(self.znodes.service());
            self.accept(session, timeout_ms, now_ms);
        }
    }

    /// Sends the reply that accepts the client, unless the client has it already.
    fn accept(&mut self, session: u64, timeout_ms: u64, now_ms: u64) {
        let (Phase::Connecting, Some(handshake)) = (&self.phase, &self.handshake) else { return };
        handshake.accept(session, timeout_ms, false).encode(&mut self.output.bytes);
        self.registration.connected(session, timeout_ms);
        self.admission = Admission::Pending { owns_session: handshake.request.session == 0 };
        self.timeout_ms = timeout_ms;
        self.heartbeat.begin(now_ms, timeout_ms);
        self.begin_serving(Phase::Serving, now_ms);
    }

    fn begin_serving(&mut self, phase: Phase, now_ms: u64) {
        self.phase = phase;
        let is_admitted = self.admit(op::PING);
        self.deadline_ms =
            now_ms + if is_admitted { self.timeout_ms } else { millis(HANDSHAKE_TIMEOUT) };
    }
}
