//! The session logic of one client connection. It performs no I/O and reads no clock, so the
//! simulator runs it unchanged.
//!
//! Its memory is bounded: it stops reading at a limit on unanswered requests, stops answering at a
//! limit on unread output, and closes if watch events exceed that limit several times over.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::{Buf, Bytes, BytesMut};
use protocol::ErrorCode;
use service::authenticator::Caller;
use service::budget::{BufferPeak, Reservation, SMALL_BYTES, Traffic};
use service::clients::Closing;
use service::drain::DrainGuard;
use service::transport::HANDSHAKE_TIMEOUT;
use service::znodes::{ZnodeOp, ZnodeReply, ZnodeResult};
use service::{Api, ClientCertificate, ClientQueue, Service, Source, ZnodeConnection};
use tls::CertificateDer;
use znode::codes::{Code, op};
use znode::jute::Decoder;
use znode::{Failure, Overflow, Write};

use self::admission::Awaited;
use self::backoff::Reaction;
use self::handshake::Handshake;
use self::heartbeat::Heartbeat;
use self::login::Authentication;
use self::memory::Upload;
use self::output::Output;
use self::pipeline::{Call, Outcome, Pipeline, State};
use self::silence::Buffers;
use crate::auth::user_names;
use crate::counters::{Counters, Registration};
use crate::options::{Options, millis};
use crate::reply::Header;
use crate::request::{Context, Request};

mod admission;
mod backoff;
mod handshake;
mod heartbeat;
mod login;
mod memory;
mod output;
mod pipeline;
mod silence;

/// The size of the length that precedes a packet.
const LENGTH_BYTES: usize = 4;
/// The maximum size of the first packet.
const CONNECT_BYTES_MAX: usize = 1 << 10;
/// The xid of a ping. Clients match its reply by this number, and not by its position.
const PING_XID: i32 = -2;

/// The limits on unanswered requests, and the memory that one holds in addition to its packet.
const CALLS_MAX: usize = 2_048;
const CALLS_BYTES_MAX: usize = 8 << 20;
const CALL_BYTES: usize = 256;
/// How much larger than its packet a list of operations or watches can be once it is decoded.
const LIST_GROWTH: usize = 12;
/// The unread output at which no further request starts.
const OUTPUT_BYTES_MAX: usize = 2 << 20;
/// The unread output at which a further watch event closes the connection.
const EVENT_BACKLOG_BYTES_MAX: usize = 96 << 20;

/// The IDs of the operations that belong to no request.
const HANDSHAKE_ID: u64 = u64::MAX;
const KEEP_ALIVE_ID: u64 = u64::MAX - 1;

/// What the transport knows about a client.
#[derive(Clone, Debug)]
pub struct Peer {
    /// The client's address.
    pub address: SocketAddr,
    /// The user that the client's certificate names.
    pub caller: Caller,
    /// The subject of the client's certificate.
    pub subject: Option<String>,
    /// Secret random bytes for the session's password and the SASL nonce.
    pub random: [u8; 32],
}

/// One client connection.
///
/// The transport calls [`Connection::process`] after it has appended to the input or consumed
/// output, when the [queue](Connection::queue) is ready, and at [`Connection::due_ms`].
pub struct Connection {
    znodes: ZnodeConnection,
    options: Arc<Options>,
    registration: Registration,
    memory: Reservation,
    phase: Phase,
    /// The handshake, until the connection owns its session. That may be after the reply.
    handshake: Option<Handshake>,
    input: BytesMut,
    /// The memory of `input`.
    input_peak: BufferPeak,
    upload: Upload,
    /// The traffic of the current [`Connection::process`].
    traffic: Traffic,
    output: Output,
    pipeline: Pipeline,
    heartbeat: Heartbeat,
    authentication: Authentication,
    admission: Admission,
    /// The `auth` or `sasl` request that waits for its result. No later request is read meanwhile.
    awaited_login: Option<Awaited>,
    /// Whether a login has failed that may succeed on a later connection.
    has_unchecked_login: bool,
    /// Whether the client has asked for an existing session.
    is_reconnect: bool,
    new_password: u128,
    timeout_ms: u64,
    /// When the connection closes unless the client makes progress.
    deadline_ms: u64,
    /// The buffers at the end of the last [`Connection::process`].
    previous: Buffers,
    /// Keeps a draining node serving, until the requests that were read have their replies.
    drain_guard: Option<DrainGuard>,
}

#[derive(Debug)]
enum Phase {
    AwaitingHandshake,
    Connecting,
    Serving,
    /// The node has no leader, and serves reads from its own state.
    ReadOnly,
    /// No further request is read, because the last one closes the connection.
    Draining,
    Closed,
}

/// Whether the client has been allowed to use the tree.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Admission {
    /// Not yet. If the connection has opened its session, the session ends with the connection.
    Pending {
        owns_session: bool,
    },
    Granted,
}

impl Peer {
    /// Describes a client. The TLS handshake must have verified `certificate`.
    pub fn new(
        service: &Service,
        address: SocketAddr,
        certificate: Option<&CertificateDer<'_>>,
        random: [u8; 32],
    ) -> Peer {
        let certificate = certificate.and_then(ClientCertificate::parse).unwrap_or_default();
        let source = Source { api: Api::ZooKeeper, address: Some(address) };
        let caller = service.identify_certificate(source, &certificate);
        Peer { address, caller, subject: certificate.subject, random }
    }
}

impl Connection {
    /// Creates a connection at the monotonic time `now_ms`.
    pub fn new(
        service: &Arc<Service>,
        options: Arc<Options>,
        counters: Arc<Counters>,
        peer: &Peer,
        now_ms: u64,
    ) -> Connection {
        let source = Source { api: Api::ZooKeeper, address: Some(peer.address) };
        let mut random = &peer.random[..];
        let znodes = ZnodeConnection::open(service, peer.caller.clone(), source);
        let mut connection = Connection {
            memory: Reservation::of(Arc::clone(znodes.holder())),
            znodes,
            options,
            registration: Registration::new(counters, peer.address),
            phase: Phase::AwaitingHandshake,
            handshake: None,
            input: BytesMut::new(),
            input_peak: BufferPeak::default(),
            upload: Upload::None,
            traffic: Traffic::default(),
            output: Output::default(),
            pipeline: Pipeline::default(),
            heartbeat: Heartbeat::default(),
            new_password: random.get_u128(),
            authentication: Authentication::new(peer, random),
            admission: Admission::Pending { owns_session: false },
            awaited_login: None,
            has_unchecked_login: false,
            is_reconnect: false,
            timeout_ms: millis(HANDSHAKE_TIMEOUT),
            deadline_ms: now_ms + millis(HANDSHAKE_TIMEOUT),
            previous: Buffers::default(),
            drain_guard: Some(service.drain().guard()),
        };
        connection.publish_identities();
        connection
    }

    /// The queue that signals when the service has news for this connection.
    pub fn queue(&self) -> Arc<ClientQueue> {
        self.znodes.queue()
    }

    /// The buffer to which the transport appends the client's bytes, and the buffer from which it
    /// consumes the bytes for the client.
    pub fn buffers(&mut self) -> (&mut BytesMut, &mut BytesMut) {
        (&mut self.input, &mut self.output.bytes)
    }

    /// Returns whether the transport should read from the client. It should not while a complete
    /// packet or an invalid length is waiting.
    pub fn wants_input(&self) -> bool {
        let bytes_max = self.options.packet_bytes_max.max(CONNECT_BYTES_MAX);
        let is_partial = |length| length <= bytes_max && self.input.len() < LENGTH_BYTES + length;
        self.next_length().is_none_or(|length| usize::try_from(length).is_ok_and(is_partial))
            && !matches!(self.phase, Phase::Draining | Phase::Closed)
            && self.upload.due_ms().is_none()
            && !self.is_node_draining()
    }

    /// Returns whether the transport must write the remaining output and close the connection.
    pub fn is_closed(&self) -> bool {
        matches!(self.phase, Phase::Closed)
    }

    /// Returns whether the client may use the tree.
    pub fn is_admitted(&self) -> bool {
        self.admission == Admission::Granted
    }

    /// Returns when [`Connection::process`] must be called even if nothing happens.
    pub fn due_ms(&self) -> u64 {
        let handshake = self.handshake.as_ref().and_then(Handshake::due_ms);
        let retry = self.pipeline.retry_at_ms().filter(|_| self.may_start());
        let login = self.awaited_login.as_ref().and_then(Awaited::due_ms);
        let timers = [handshake, login, self.heartbeat.due_ms(), retry];
        timers.into_iter().chain([self.upload.due_ms()]).flatten().fold(self.deadline_ms, u64::min)
    }

    /// Handles a stop or failure of the replica.
    pub fn replica_ended(&mut self, closing: Closing) {
        self.znodes.close(closing);
    }

    /// Handles new input and results, and starts the requests that may start.
    pub fn process(&mut self, now_ms: u64) {
        self.observe_buffers();
        if self.is_admitted() && !self.previous.was_silent_until(self.buffer_state()) {
            self.deadline_ms = now_ms + self.timeout_ms;
            if matches!(self.phase, Phase::Serving) {
                self.heartbeat.heard();
            }
        }
        if now_ms >= self.deadline_ms {
            self.close("the client has timed out");
        }
        self.continue_sasl(now_ms);
        while !self.is_closed() {
            let has_input = self.read_packets(now_ms);
            let has_started = self.start_operations(now_ms);
            let has_results = self.receive_results(now_ms);
            let has_replies = self.write_replies(now_ms);
            if !(has_input || has_started || has_results || has_replies) {
                break;
            }
        }
        if self.znodes.is_ended() && !self.pipeline.has_in_flight() {
            self.close("the session has ended or moved, or the node cannot serve it");
        }
        if self.is_node_draining() && self.pipeline.is_empty() {
            self.close("the node is shutting down");
        }
        self.account();
        self.previous = self.buffer_state();
        let tally = std::mem::take(&mut self.output.tally);
        self.registration.publish(&tally, self.pipeline.len() as u64);
    }

    fn close(&mut self, reason: &str) {
        if !self.is_closed() {
            tracing::debug!(reason, "closing a ZooKeeper connection");
            (self.phase, self.handshake, self.drain_guard) = (Phase::Closed, None, None);
        }
    }

    /// Returns whether the node will stop. The protocol cannot send a client away, so the
    /// connection reads no more input, and closes after its last reply.
    fn is_node_draining(&self) -> bool {
        self.znodes.service().drain().has_begun()
    }

    /// How long failed operations are retried. The client has pinged within the last third of its
    /// timeout, so this leaves it a third to reach another node.
    fn retrying_ms(&self) -> u64 {
        self.timeout_ms / 3
    }

    fn buffer_state(&self) -> Buffers {
        let is_blocked = !self.wants_input() || self.awaited_login.is_some();
        Buffers {
            input_bytes: self.input.len(),
            output_bytes: self.output.bytes.len(),
            waits_for_node: is_blocked && self.has_output_room(),
        }
    }

    fn has_output_room(&self) -> bool {
        let bytes = self.output.bytes.len();
        bytes < SMALL_BYTES || bytes < OUTPUT_BYTES_MAX && !self.memory.is_nearly_full()
    }
}

/// Input.
impl Connection {
    fn next_length(&self) -> Option<i32> {
        (&self.input[..]).try_get_i32().ok()
    }

    /// Handles the complete packets for which there is room. Returns whether there was one.
    fn read_packets(&mut self, now_ms: u64) -> bool {
        let mut has_read = false;
        while let Some(packet) = self.take_packet(now_ms) {
            has_read = true;
            if matches!(self.phase, Phase::AwaitingHandshake) {
                self.begin_handshake(packet, now_ms);
            } else {
                self.handle_request(packet, now_ms);
            }
        }
        has_read
    }

    fn take_packet(&mut self, now_ms: u64) -> Option<Bytes> {
        let bytes_max = match self.phase {
            Phase::AwaitingHandshake => CONNECT_BYTES_MAX,
            Phase::Serving | Phase::ReadOnly => self.options.packet_bytes_max,
            Phase::Connecting | Phase::Draining | Phase::Closed => return None,
        };
        let stated = self.next_length()?;
        let Some(length) = usize::try_from(stated).ok().filter(|length| *length <= bytes_max)
        else {
            let reason = format!("a packet has {stated} bytes, and the limit is {bytes_max}");
            self.znodes.audit_rejection(&reason);
            // The earlier requests get their replies before the connection closes.
            self.phase = Phase::Draining;
            return None;
        };
        if self.input.len() < LENGTH_BYTES + length {
            self.reserve_packet(LENGTH_BYTES + length, now_ms);
            return None;
        }
        let mut header = &self.input[LENGTH_BYTES..LENGTH_BYTES + length];
        let (xid, opcode) = (header.try_get_i32().ok(), header.try_get_i32().ok());
        // An identity must apply to exactly the requests that follow its `auth` request.
        let must_be_alone = matches!(opcode, Some(op::AUTH | op::SASL));
        let is_full = self.pipeline.len() >= CALLS_MAX
            || self.pipeline.bytes() >= CALLS_BYTES_MAX
            || self.pipeline.bytes() >= SMALL_BYTES && self.memory.is_nearly_full();
        // A client treats any reply as a renewal of its session, and these replies need no leader.
        let is_local = must_be_alone || opcode == Some(op::WHO_AM_I);
        let must_wait = if self.overtakes(xid.zip(opcode)) {
            self.heartbeat.pings() >= CALLS_MAX
        } else {
            is_full
                || must_be_alone && !self.pipeline.is_empty()
                || is_local && self.heartbeat.pings() > 0
                || !self.has_output_room()
        };
        if must_wait || self.awaited_login.is_some() {
            return None;
        }
        self.upload = Upload::None;
        self.input.advance(LENGTH_BYTES);
        Some(self.input.split_to(length).freeze())
    }

    /// Returns whether a request is a ping that bypasses the pipeline, so that neither a slow write
    /// nor a large reply makes the client or the node give up.
    fn overtakes(&self, header: Option<(i32, i32)>) -> bool {
        header == Some((PING_XID, op::PING)) && matches!(self.phase, Phase::Serving)
    }

    fn handle_request(&mut self, packet: Bytes, now_ms: u64) {
        let (packet_bytes, mut body) = (packet.len(), Decoder(packet));
        let (Ok(xid), Ok(opcode)) = (body.i32(), body.i32()) else {
            self.phase = Phase::Draining;
            return;
        };
        self.output.tally.request(opcode);
        self.traffic.requests += 1;
        if matches!(self.phase, Phase::Serving) {
            self.heartbeat.heard();
        }
        if matches!(opcode, op::AUTH | op::SASL) {
            return self.authenticate(Header { xid, opcode, zxid: 0 }, &mut body, now_ms);
        }
        let is_admitted = self.is_admitted() || self.admit(opcode);
        if is_admitted {
            self.deadline_ms = now_ms + self.timeout_ms;
        } else if self.has_unchecked_login && opcode != op::CLOSE_SESSION {
            // Clients give up after an authentication error, but reconnect after a closed socket.
            return self.close("the client's login could not be checked");
        }
        if self.overtakes(Some((xid, opcode))) {
            return self.heartbeat.push_ping(now_ms);
        }
        let identities = &self.authentication.identities;
        let context = Context { identities, options: &self.options };
        let request = match opcode {
            op::PING | op::CLOSE_SESSION => context.translate(opcode, &mut body),
            _ if is_admitted => context.translate(opcode, &mut body),
            _ => Err(Code::AuthenticationRequired),
        };
        let state = self.initial_state(request.as_ref());
        if matches!(state, State::Done { result: Outcome::Fatal(_), .. }) {
            self.phase = Phase::Draining;
        }
        let bytes = CALL_BYTES
            + match &request {
                Ok(Request::Write(it)) => packet_bytes
                    .max(it.operations.iter().map(|it| size_of::<Write>() + it.bytes()).sum()),
                _ if matches!(opcode, op::MULTI_READ | op::SET_WATCHES | op::SET_WATCHES2) => {
                    LIST_GROWTH * packet_bytes
                }
                _ => packet_bytes,
            };
        let request = request.ok();
        self.pipeline.push(Call { xid, opcode, arrived_ms: now_ms, bytes, request, state });
    }

    /// Returns the state in which a request enters the pipeline.
    fn initial_state(&mut self, request: Result<&Request, &Code>) -> State {
        let is_read_only = matches!(self.phase, Phase::ReadOnly);
        let result = match request {
            Err(Code::AuthenticationRequired) => Outcome::Fatal(Code::AuthenticationRequired),
            Ok(Request::Unknown) => Outcome::Fatal(Code::Unimplemented),
            Err(code) => Outcome::Code(*code),
            Ok(Request::WhoAmI) => Outcome::UserNames(user_names(&self.authentication.identities)),
            Ok(Request::Ping) if is_read_only => Outcome::Code(Code::Ok),
            Ok(Request::Close) if is_read_only => Outcome::Fatal(Code::Ok),
            Ok(Request::Write(_) | Request::Sync(_)) if is_read_only => {
                Outcome::Code(Code::NotReadOnly)
            }
            Ok(Request::Ping) => return State::Pinged(self.heartbeat.pinged()),
            Ok(Request::Close) => {
                self.phase = Phase::Draining;
                return State::Waiting;
            }
            Ok(Request::Write(_) | Request::Read(_) | Request::Sync(_)) => return State::Waiting,
        };
        State::Done { revision: 0, result }
    }
}

/// Operations and their results.
impl Connection {
    /// Returns whether the connection owns its session, and the client's unread output leaves room
    /// for another request to start.
    fn may_start(&self) -> bool {
        let owns_session = self.handshake.is_none() && !self.is_closed() && !self.znodes.is_ended();
        owns_session && self.has_output_room()
    }

    /// Submits every operation that may start. Returns whether there was one.
    fn start_operations(&mut self, now_ms: u64) -> bool {
        let mut has_started = false;
        let mut submit = |znodes: &mut ZnodeConnection, id, op| {
            znodes.submit(id, op);
            has_started = true;
        };
        if let Some(op) = self.next_handshake_op(now_ms) {
            submit(&mut self.znodes, HANDSHAKE_ID, op);
        }
        if self.heartbeat.take_due(now_ms) {
            submit(&mut self.znodes, KEEP_ALIVE_ID, ZnodeOp::KeepAlive);
        }
        if self.pipeline.has_waiting() {
            self.znodes.expect_batch(self.pipeline.waiting_write_bytes());
        }
        let is_stale = self.znodes.is_read_only();
        while self.pipeline.has_waiting() && self.may_start() {
            let Some((id, op)) = self.pipeline.start_next(now_ms, is_stale) else { break };
            submit(&mut self.znodes, id, op);
        }
        has_started
    }

    /// Handles the service's outputs. Returns whether there was one.
    fn receive_results(&mut self, now_ms: u64) -> bool {
        let (mut has_results, mut must_close) = (false, None);
        self.znodes.process();
        while let Some(output) = self.znodes.take_result().transpose() {
            has_results = true;
            let (id, result) = match output {
                Ok(completed) => completed,
                Err(error) => {
                    must_close = Some(error.message);
                    break;
                }
            };
            let handled = match id {
                HANDSHAKE_ID => {
                    self.continue_handshake(result, now_ms);
                    Ok(())
                }
                KEEP_ALIVE_ID => self.finish_keep_alive(result, now_ms),
                _ => self.finish_call(id, result, now_ms),
            };
            must_close = must_close.or(handled.err());
        }
        if let Some(reason) = must_close {
            self.write_replies(now_ms);
            self.close(&reason);
        }
        has_results
    }

    /// Handles the result of a keep-alive. An error is the reason to close the connection.
    fn finish_keep_alive(&mut self, result: ZnodeResult, now_ms: u64) -> Result<(), String> {
        match result {
            Ok(ZnodeReply::Alive { timeout_ms }) => {
                self.heartbeat.succeed();
                self.accept_before_move(timeout_ms, now_ms);
            }
            // The connection's own resume or close has the result that the client must get.
            Ok(_) if matches!(self.phase, Phase::Connecting | Phase::Draining) => {
                self.heartbeat.succeed();
            }
            // A session whose timeout changes cannot be renewed until it has moved.
            Ok(_) if self.handshake.is_some() => self.heartbeat.postpone(now_ms),
            Ok(_) => return Err("the session has expired".to_owned()),
            Err(error) if error.code == ErrorCode::Unauthenticated => {
                // A client without a valid login may still close its session.
                if !matches!(self.phase, Phase::Draining) {
                    return Err(error.message);
                }
                self.heartbeat = Heartbeat::default();
            }
            // A keep-alive is idempotent, so it is retried even if its outcome is unknown.
            Err(error) if !self.heartbeat.fail(now_ms, self.retrying_ms()) => {
                return Err(error.message);
            }
            Err(_) => {}
        }
        Ok(())
    }

    /// Handles the result of a request. An error is the reason to close the connection.
    fn finish_call(&mut self, id: u64, result: ZnodeResult, now_ms: u64) -> Result<(), String> {
        match result {
            Ok(ZnodeReply::Written { revision, results }) => {
                self.pipeline.executed(id, revision, Outcome::Written(results));
            }
            Ok(ZnodeReply::Closed { revision }) => {
                self.pipeline.executed(id, revision, Outcome::Fatal(Code::Ok));
            }
            Ok(ZnodeReply::Found { revision, results, .. }) => {
                self.pipeline.found(revision, results);
            }
            Ok(ZnodeReply::OutOfSequence) => self.pipeline.interrupt(id, None),
            Ok(ZnodeReply::SessionExpired) => {
                self.pipeline.interrupt(id, Some(Outcome::Fatal(Code::SessionExpired)));
            }
            Ok(ZnodeReply::SessionMoved) => return Err("the session has moved".to_owned()),
            Ok(reply @ (ZnodeReply::Connected { .. } | ZnodeReply::Alive { .. })) => {
                unreachable!("a request has no result {reply:?}")
            }
            Err(error) => match Reaction::to(&error) {
                // Beyond the staleness bound, a read-only client must turn to another node.
                Reaction::Retry
                    if matches!(self.phase, Phase::ReadOnly)
                        && self.znodes.service().is_too_stale() =>
                {
                    return Err(error.message);
                }
                Reaction::Retry if self.pipeline.back_off(now_ms, self.retrying_ms()) => {
                    self.pipeline.interrupt(id, None);
                }
                Reaction::Reject => {
                    self.znodes.audit_rejection(&error.message);
                    let is_too_large = error.code == ErrorCode::TooLarge;
                    let code = if is_too_large { Code::BadArguments } else { Code::SystemError };
                    let outcome = if error.is_quota_exceeded() {
                        Outcome::QuotaExceeded(error.exceeding_operation())
                    } else {
                        Outcome::Code(code)
                    };
                    self.pipeline.interrupt(id, Some(outcome));
                }
                Reaction::Retry | Reaction::Disconnect => return Err(error.message),
            },
        }
        Ok(())
    }

    /// Writes the replies that are next in order, and the events around them. Returns whether there
    /// was a reply.
    fn write_replies(&mut self, now_ms: u64) -> bool {
        if self.is_closed() {
            return false;
        }
        let known = self.output.events.len();
        let overflow = self.znodes.take_events(&mut self.output.events).err();
        let has_backlog = self.output.count_events(known) && self.has_event_backlog();
        if let Some(overflow) = overflow.or(has_backlog.then_some(Overflow::Events)) {
            let reason = match overflow {
                Overflow::Compacted => "the changes for its watches are no longer in the history",
                Overflow::Events => {
                    "its unread watch events exceed their share of the client memory \
                     (--client-bytes-max, or less while the node is short of memory)"
                }
                Overflow::Watches => {
                    "its watches exceed their share of the memory for watches \
                     (--watch-bytes-max, or less while the node is short of memory)"
                }
            };
            self.znodes.audit_rejection(reason);
            self.close(reason);
            return false;
        }
        if !self.output.events.is_empty() && !self.znodes.is_admitted() {
            self.znodes.audit_rejection("its watches have no valid login");
            self.close("the client's login is no longer valid");
            return false;
        }
        let mut has_replied = false;
        while self.has_output_room()
            && let Some(arrived_ms) = self.heartbeat.pop_confirmed_ping()
        {
            has_replied = true;
            self.output.tally.reply(now_ms.saturating_sub(arrived_ms));
            let header = Header { xid: PING_XID, opcode: op::PING, zxid: self.output.zxid };
            header.put_code(Code::Ok, &mut self.output.bytes);
        }
        while let Some(mut call) = self.pipeline.pop_answered(self.heartbeat.confirmed()) {
            has_replied = true;
            if let Some((read, found)) = call.read_result_mut() {
                self.options.ensemble.insert_into(read, found);
            }
            self.output.put_reply(&call, now_ms);
            let State::Done { result, .. } = &call.state else { continue };
            if is_denied(result) {
                self.znodes.audit_rejection("an ACL does not permit its request");
            }
            if matches!(result, Outcome::Fatal(_)) {
                self.heartbeat = Heartbeat::default();
                self.close("the last request has its reply");
                return true;
            }
        }
        if has_replied && self.is_admitted() {
            // A client may wait for its replies before it sends anything else.
            self.deadline_ms = now_ms + self.timeout_ms;
        }
        if !self.pipeline.is_busy() {
            self.output.put_some_events();
        }
        if matches!(self.phase, Phase::Draining) && self.pipeline.is_empty() {
            self.close("a packet is malformed or too large");
        }
        has_replied
    }

    /// Returns whether the client is too far behind to get further events.
    fn has_event_backlog(&self) -> bool {
        let bytes = self.output.held_bytes();
        bytes > EVENT_BACKLOG_BYTES_MAX || bytes > OUTPUT_BYTES_MAX && self.memory.is_nearly_full()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        // A client that never logged in must not leave sessions behind. For any other client, the
        // timeout must count from its last request.
        if self.admission == (Admission::Pending { owns_session: true }) {
            self.znodes.submit(HANDSHAKE_ID, ZnodeOp::Close);
        } else if self.heartbeat.is_wanted() {
            self.znodes.submit(KEEP_ALIVE_ID, ZnodeOp::KeepAlive);
        }
    }
}

fn is_denied(result: &Outcome) -> bool {
    matches!(
        result,
        Outcome::Found(Err(znode::Error::NoAuth))
            | Outcome::Written(Err(Failure { error: znode::Error::NoAuth, .. }))
    )
}
