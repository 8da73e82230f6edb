//! A native connection after its handshake, without the socket: bytes in and bytes out.

use std::sync::Arc;

use bytes::BytesMut;
use protocol::{
    BulkRequest, Error, ErrorCode, Frame, FrameError, Header, IfNotLeader, LogRequest, Request,
    Response, StreamRequest,
};
use replica::{ClientId, Input, ReplyTo};

use super::frames::Frames;
use super::intake::{Intake, Received};
use crate::api::op::{Envelope, Op};
use crate::api::sink::ReplySink;
use crate::authenticator::Caller;
use crate::dispatcher::Dispatcher;
use crate::limits::budget::SMALL_BYTES;
use crate::limits::inline_slots::Load;
use crate::queue::ClientQueue;
use crate::service::Service;

/// A client that stalls while sending a request or reading replies is disconnected after this many
/// consecutive checks without progress.
pub(crate) const STALLS_MAX: u32 = 4;
/// A client must transfer at least this many bytes between two stall checks to count as making
/// progress. Otherwise a client that sends an occasional byte could hold the memory of a large
/// request for days.
const PROGRESS_BYTES: usize = 10 << 10;

/// Decodes a client's frames into operations, and encodes the replies.
pub struct Connection {
    pub(crate) dispatcher: Dispatcher<Frames>,
    pub(crate) intake: Intake,
    /// The client's progress in sending its current request.
    pub(crate) sending: Transfer,
    /// The client's progress in reading its replies.
    reading: Transfer,
    /// Whether the TLS layer may still hold bytes that were written to it.
    pub(super) is_unflushed: bool,
}

/// Detects a client that stalls while sending a request or while reading its replies.
#[derive(Debug, Default)]
pub(crate) struct Transfer {
    /// The bytes transferred since the last stall check.
    pub(crate) bytes: usize,
    /// The number of consecutive checks that found too little progress.
    stalls: u32,
    /// Whether any bytes were transferred since the last [`Connection::renew_sessions`].
    has_moved: bool,
}

impl Transfer {
    /// Records that the client has read `bytes`.
    fn advance(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.has_moved |= bytes > 0;
    }

    /// Runs one stall check. Returns false if the client has made too little progress for too long
    /// and must be disconnected.
    fn check(&mut self) -> bool {
        let bytes = std::mem::take(&mut self.bytes);
        self.stalls = if bytes < PROGRESS_BYTES { self.stalls + 1 } else { 0 };
        self.stalls < STALLS_MAX
    }
}

impl Connection {
    /// Opens a connection for an authenticated client. `input` holds the bytes that arrived after
    /// the client's hello frame.
    pub fn new(service: &Arc<Service>, caller: Caller, input: BytesMut) -> Connection {
        Connection {
            dispatcher: service.open(caller, Frames::default()),
            intake: Intake::new(input),
            sending: Transfer::default(),
            reading: Transfer::default(),
            is_unflushed: false,
        }
    }

    /// Records the name in the client's hello frame, by which an importer identifies itself.
    pub fn set_client_name(&mut self, name: &str) {
        self.dispatcher.set_client_name(name);
    }

    /// The ID under which the replica answers this connection.
    pub fn client(&self) -> ClientId {
        self.dispatcher.queue().client()
    }

    /// The queue that signals when [`Connection::take_answers`] must be called.
    pub fn queue(&self) -> Arc<ClientQueue> {
        self.dispatcher.queue()
    }

    /// Buffers bytes from the client.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.intake.buffer.extend_from_slice(bytes);
    }

    /// Handles queued answers from the replica and wakeups for waiting watches; see
    /// [`Dispatcher::receive`].
    pub fn take_answers(&mut self) {
        self.dispatcher.receive();
    }

    /// Takes the output that must be sent to the client. This frees buffer space, so
    /// [`Connection::work`] may then produce more output.
    pub fn take_output(&mut self) -> BytesMut {
        let output = self.output().split();
        self.reading.advance(output.len());
        output
    }

    /// Whether the client has sessions, and the node does not read its keep-alives.
    pub fn holds_back_keep_alives(&self) -> bool {
        !self.dispatcher.sink().renewals.is_empty() && !self.dispatcher.has_capacity()
    }

    /// Renews the client's sessions on its behalf, unless it has replies to read and reads none, or
    /// its login is no longer valid.
    /// Call it every 250 ms while the connection [holds back
    /// keep-alives](Connection::holds_back_keep_alives).
    pub fn renew_sessions(&mut self, now_ms: u64) {
        if !self.dispatcher.is_logged_in() {
            return;
        }
        let is_alive = std::mem::take(&mut self.reading.has_moved) || !self.has_unsent_output();
        for session in self.dispatcher.sink_mut().renewals.take_due(now_ms, is_alive) {
            // No client has the ID 0, so the answer is discarded.
            let (reply_to, if_not_leader) = (ReplyTo::new(ClientId(0), 0), IfNotLeader::Relay);
            let keep_alive = Input::KeepAlive { reply_to, if_not_leader, session };
            self.dispatcher.service().inbox.push(keep_alive);
        }
    }

    /// The number of unanswered requests, without the watches that wait for changes.
    pub fn requests(&self) -> usize {
        self.dispatcher.requests()
    }

    /// Whether [`Connection::work`] has more to do, without new input.
    pub fn is_unfinished(&self) -> bool {
        self.dispatcher.is_unfinished() || self.dispatcher.has_ready_work()
    }

    /// Writes replies and parses requests while the connection has capacity. Returns false if the
    /// connection must be closed once its output is sent: the client has sent an invalid frame, or
    /// must log in again.
    pub fn work(&mut self) -> bool {
        let parsed = loop {
            // Write replies before parsing, so that a full output buffer stops the connection from
            // accepting more reads.
            self.dispatcher.process();
            let parsed = self.parse();
            // The loop ends unless the parsed requests include reads that can be answered without
            // waiting for the replica. It also ends if a long read must yield to other tasks.
            let is_done = self.dispatcher.is_unfinished() || !self.dispatcher.has_ready_work();
            if parsed.is_err() || is_done {
                break parsed;
            }
        };
        let may_continue = parsed.is_ok() && !self.dispatcher.is_login_over();
        if !may_continue {
            let error = parsed.err().map_or_else(|| self.dispatcher.end_login(), Error::from);
            self.write_error(error);
        }
        self.dispatcher.account(self.intake.held_bytes());
        may_continue
    }

    /// Submits the complete frames in the input, while there is capacity.
    #[inline]
    pub(crate) fn parse(&mut self) -> Result<(), FrameError> {
        if !self.intake.has_partial_request() {
            self.intake.reserve();
            return Ok(());
        }
        if self.dispatcher.has_capacity() { self.parse_frames() } else { Ok(()) }
    }

    /// Parses and submits the buffered request frames.
    ///
    /// Requires: the connection has capacity for at least one request.
    fn parse_frames(&mut self) -> Result<(), FrameError> {
        let limits = self.dispatcher.service().limits();
        self.dispatcher.expect_batch(self.intake.buffer.len());
        let result = loop {
            match self.intake.next(&limits, |bytes| self.dispatcher.has_memory_for(bytes)) {
                Ok(Some(Received::Frame(frame))) => self.submit(frame),
                Ok(Some(Received::Rejected { header, error })) => {
                    self.dispatcher.reject_frame(header.request_id, header.kind, error);
                }
                Ok(None) => break Ok(()),
                Err(error) => break Err(error),
            }
            self.sending = Transfer::default();
            if self.intake.buffer.is_empty() || !self.dispatcher.has_capacity() {
                break Ok(());
            }
        };
        self.intake.reserve();
        self.dispatcher.flush();
        result
    }

    fn submit(&mut self, Frame { header, body }: Frame) {
        self.dispatcher.traffic.requests += 1;
        let Header { kind, request_id: id, body_bytes, if_not_leader } = header;
        let envelope = Envelope { id, bytes: u64::from(body_bytes), if_not_leader };
        let submitted = if StreamRequest::has_kind(kind) {
            StreamRequest::decode(kind, body)
                .map(|request| self.dispatcher.start(envelope, request.into()))
        } else if LogRequest::has_kind(kind) {
            LogRequest::decode(kind, body)
                .map(|request| self.dispatcher.start(envelope, Op::Log(request)))
        } else if BulkRequest::has_kind(kind) {
            BulkRequest::decode(kind, body)
                .map(|request| self.dispatcher.start(envelope, request.into()))
        } else {
            Request::decode(kind, body).map(|request| {
                self.dispatcher.sink_mut().renewals.observe_request(id, &request);
                self.dispatcher.submit_request(envelope, kind, request);
            })
        };
        if let Err(error) = submitted {
            self.dispatcher.reject_frame(id, kind, error.into());
        }
        if body_bytes as usize > SMALL_BYTES {
            self.dispatcher.account(self.intake.held_bytes());
        }
    }

    /// The frames that have not been written to the socket.
    pub(crate) fn output(&mut self) -> &mut BytesMut {
        &mut self.dispatcher.sink_mut().output
    }

    /// Writes an error about the whole connection, which is then closed.
    pub(super) fn write_error(&mut self, error: Error) {
        self.dispatcher.sink_mut().reply(0, &Response::Error(error));
    }

    /// The connection's load, including the input that is not parsed yet.
    #[inline]
    pub(super) fn load(&self) -> Load {
        let (load, next_bytes) = (self.dispatcher.load(), self.intake.next_bytes());
        let has_more = load.has_more || self.intake.buffer.len() > next_bytes;
        Load { bytes: load.bytes.saturating_add(next_bytes), has_more, ..load }
    }

    pub(super) fn has_unsent_output(&self) -> bool {
        self.dispatcher.sink().unwritten_bytes() > 0 || self.is_unflushed
    }

    /// Records that the socket has taken `bytes` of the output.
    pub(super) fn record_write(&mut self, bytes: usize) {
        self.dispatcher.traffic.sent_bytes += bytes as u64;
        self.reading.advance(bytes);
        if !self.is_unflushed && self.output().is_empty() {
            // The client has read all replies, so the stall checks restart.
            (self.reading.bytes, self.reading.stalls) = (0, 0);
        }
    }

    /// Whether a buffer is larger than an idle connection needs.
    pub(super) fn has_spare_memory(&self) -> bool {
        self.intake.has_spare_memory() || self.dispatcher.sink().peak.bytes() > 0
    }

    /// Frees the buffers that are empty, and returns their memory to the budget. Call it every
    /// [`SHRINK_INTERVAL`](crate::transport::SHRINK_INTERVAL).
    pub fn shrink(&mut self) {
        self.intake.shrink();
        let Frames { output, peak, .. } = self.dispatcher.sink_mut();
        peak.shrink(output, 0);
        self.dispatcher.account(self.intake.held_bytes());
    }

    /// Returns true if the node is waiting for the client, either to read its replies or to send
    /// the rest of a request.
    pub(crate) fn is_client_awaited(&self) -> bool {
        self.has_unsent_output() || self.is_request_awaited()
    }

    /// Runs the periodic check for a stalled client. Fails after too many consecutive checks in
    /// which the client was too slow to send its request or to read its replies.
    pub(crate) fn check_stall(&mut self) -> Result<(), Error> {
        let activity = if self.is_request_awaited() && !self.sending.check() {
            "sending its request"
        } else if self.has_unsent_output() && !self.reading.check() {
            "reading its responses"
        } else {
            return Ok(());
        };
        let message = format!("the client stalled or was too slow while {activity}");
        Err(Error::unknown(ErrorCode::Timeout, message))
    }

    fn is_request_awaited(&self) -> bool {
        self.intake.has_partial_request() && self.dispatcher.has_capacity()
    }
}
