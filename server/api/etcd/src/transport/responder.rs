//! The sending side of an HTTP/2 connection: the response of each open stream, and the order in
//! which the responses share the connection.
//!
//! A small response goes straight into the connection's output. Anything that must wait is charged
//! to the memory budget, and joins one of two queues. Small responses overtake large ones, which
//! take turns in steps.
//!
//! Invariants:
//! - Every stream that is open in the HTTP/2 layer has a response here.
//! - A response that waits for its own window is *blocked*: it is in no queue, and delays no other.
//! - Body bytes enter the output only while it holds less than [`OUTPUT_BYTES_MAX`].

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{BufMut, Bytes};
use http2::{ErrorCode, Field, StreamId};
use tokio::time::Instant;

use super::grpc;
use super::outgoing::{Message, Outgoing};
use super::slots::Slots;
use crate::counters::{Completion, OpenCall};
use crate::memory::{Charge, Memory, Usage};
use crate::message::{Encoder, Frame, PREFIX_BYTES, prefix};
use crate::route::Route;
use crate::status::Status;

/// A response with at most this many unsent bytes counts as small.
const SMALL_BYTES_MAX: usize = 16 << 10;
/// A large response sends this many bytes per step.
const STEP_BYTES: usize = 64 << 10;
/// Small responses wait while the output holds this many bytes.
const OUTPUT_BYTES_MAX: usize = 4 * STEP_BYTES;
/// Large responses wait while the output holds this many bytes, which leaves room for small ones.
const LARGE_OUTPUT_BYTES_MAX: usize = 2 * STEP_BYTES;
/// Small responses overtake a large one by at most this many bytes per step.
const OVERTAKING_BYTES_MAX: usize = 4 * STEP_BYTES;
/// A stream's handler pauses while the stream has this many unsent bytes.
const UNSENT_BYTES_MAX: usize = 32 << 10;

/// An HTTP/2 connection with the responses of its open streams.
pub(super) struct Responder {
    pub(super) http2: http2::Connection,
    memory: Arc<Memory>,
    responses: Slots<Response>,
    /// The streams that can send when the connection has room. May contain closed streams.
    small: VecDeque<StreamId>,
    large: VecDeque<StreamId>,
    /// The bytes of small responses since the last step of a large response.
    overtaking_bytes: usize,
    /// The streams whose handlers were paused, and may continue.
    resumed: Vec<StreamId>,
    /// The unary calls that have completed since the last [`Responder::account`].
    completions: Vec<Completion>,
    /// The charge for the unsent output.
    output_charge: Charge,
    /// Whether a response was blocked since the last [`Responder::take_has_blocked`].
    has_blocked: bool,
}

struct Response {
    /// The gRPC call, or `None` for a plain HTTP request.
    call: Option<GrpcCall>,
    has_head: bool,
    body: Outgoing,
    /// The charge for `body`, while it waits.
    charge: Option<Charge>,
    /// Whether the stream is in `small` or `large`.
    is_queued: bool,
    /// If the response is blocked, when it last made progress.
    blocked_at: Option<Instant>,
    /// The result that follows `body`.
    end: Option<Result<(), Status>>,
}

struct GrpcCall {
    route: &'static Route,
    open: OpenCall,
    started_at: Instant,
    is_gzip: bool,
}

impl Responder {
    pub(super) fn new(http2: http2::Connection, memory: Arc<Memory>) -> Responder {
        Responder {
            http2,
            output_charge: memory.charge(Usage::Stream, 0),
            memory,
            responses: Slots::default(),
            small: VecDeque::new(),
            large: VecDeque::new(),
            overtaking_bytes: 0,
            resumed: Vec::new(),
            completions: Vec::new(),
            has_blocked: false,
        }
    }

    /// See [`Slots::spare_bytes`].
    pub(super) fn spare_bytes(&self) -> usize {
        self.responses.spare_bytes()
    }

    /// Whether a call has no result yet. Calls that may stay open indefinitely do not count.
    pub(super) fn awaits_results(&self) -> bool {
        self.responses.iter().any(|(_, response)| match &response.call {
            Some(call) => response.end.is_none() && !call.route.may_stay_open(),
            None => !response.has_head,
        })
    }

    /// Begins the response to a gRPC call, and counts the call as started.
    pub(super) fn open_call(&mut self, stream: StreamId, head: &grpc::Head, now: Instant) {
        let grpc::Head { route, is_gzip, .. } = *head;
        let call = GrpcCall { route, open: route.counters.start(), started_at: now, is_gzip };
        self.responses.insert(stream, Response::new(Some(call)));
    }

    /// Begins the response to a plain HTTP request.
    pub(super) fn open_plain(&mut self, stream: StreamId) {
        self.responses.insert(stream, Response::new(None));
    }

    /// Sends the headers of a gRPC response, unless they were sent.
    pub(super) fn send_call_head(&mut self, stream: StreamId) {
        if let Some(Response { call: Some(call), has_head, .. }) = self.responses.get_mut(stream)
            && !std::mem::replace(has_head, true)
        {
            self.http2.send_headers(stream, grpc::response_head(call.is_gzip), false);
        }
    }

    /// Sends the headers of a plain HTTP response.
    pub(super) fn send_plain_head(&mut self, stream: StreamId, fields: &[Field<'_>]) {
        if let Some(response) = self.responses.get_mut(stream) {
            response.has_head = true;
            self.http2.send_headers(stream, fields, false);
        }
    }

    /// Sends the only message of a call, and ends the call. A small message is encoded straight
    /// into the output.
    pub(super) fn reply(&mut self, stream: StreamId, mut message: impl Encoder) {
        let (length, bytes) = (message.remaining(), PREFIX_BYTES + message.remaining());
        if !self.may_send_now(bytes) || self.http2.send_capacity(stream) < bytes {
            let result = self.push_message(stream, Frame::Deferred(Box::new(message)).into());
            return self.end(stream, result);
        }
        self.begin_message(stream, length);
        let prefix = prefix(false, length).expect("the message is small");
        self.http2.send_data_with(stream, bytes, false, |out| {
            out.put_slice(&prefix);
            message.write(out, length);
        });
        self.count_small(bytes);
        self.end(stream, Ok(()));
    }

    /// Appends a message to a gRPC response. [`Responder::send`] or [`Responder::end`] must follow.
    pub(super) fn push_message(
        &mut self,
        stream: StreamId,
        message: Message,
    ) -> Result<(), Status> {
        self.begin_message(stream, message.plain_bytes);
        self.responses.get_mut(stream).map_or(Ok(()), |it| it.body.push_message(message))
    }

    /// Appends bytes to a plain HTTP response. [`Responder::send`] or [`Responder::end`] must
    /// follow.
    pub(super) fn push_bytes(&mut self, stream: StreamId, bytes: Bytes) {
        if let Some(response) = self.responses.get_mut(stream) {
            response.body.push_bytes(bytes);
        }
    }

    /// Whether the stream's handler may append more. Otherwise the stream appears in
    /// [`Responder::take_resumed`] later.
    pub(super) fn has_room(&mut self, stream: StreamId) -> bool {
        self.responses.get_mut(stream).is_some_and(|it| it.body.unsent_bytes() < UNSENT_BYTES_MAX)
    }

    /// Ends a response with `result`, after the part of its body that was appended.
    pub(super) fn end(&mut self, stream: StreamId, result: Result<(), Status>) {
        if let Some(response) = self.responses.get_mut(stream) {
            response.end.get_or_insert(result);
            self.send(stream);
        }
    }

    /// Sends what was appended to a response if it is small, and queues the rest.
    pub(super) fn send(&mut self, stream: StreamId) {
        let Some(response) = self.responses.get_mut(stream) else { return };
        let bytes = response.body.unsent_bytes();
        let sent = self.step(stream, if self.may_send_now(bytes) { bytes } else { 0 });
        self.count_small(sent);
    }

    /// Forgets the response of a stream that was reset.
    pub(super) fn cancel(&mut self, stream: StreamId) {
        self.remove(stream);
        // Without this, a client that reads nothing could grow the queues by canceling calls.
        if self.small.len() + self.large.len() > 2 * self.responses.len() {
            self.small.retain(|stream| self.http2.is_open(*stream));
            self.large.retain(|stream| self.http2.is_open(*stream));
        }
    }

    /// The blocked responses, each with the time of its last progress.
    pub(super) fn blocked(&self) -> impl Iterator<Item = (StreamId, Instant)> {
        self.responses.iter().filter_map(|(stream, it)| Some((stream, it.blocked_at?)))
    }

    pub(super) fn take_has_blocked(&mut self) -> bool {
        std::mem::take(&mut self.has_blocked)
    }

    /// Queues all responses that waited for the window of their stream.
    pub(super) fn unblock_all(&mut self) {
        let is_blocked = |it: &Response| !it.is_queued && it.body.unsent_bytes() > 0;
        let blocked = self.responses.iter().filter(|(_, response)| is_blocked(response));
        for stream in blocked.map(|(stream, _)| stream).collect::<Vec<_>>() {
            self.send(stream);
        }
    }

    /// Moves queued responses to the output while it has room.
    pub(super) fn fill_output(&mut self) {
        while self.http2.connection_send_capacity() > 0 {
            let unsent = self.http2.unsent_bytes();
            let is_small = !self.small.is_empty() && !self.is_large_due();
            let bytes_max = if is_small || self.is_large_due() {
                OUTPUT_BYTES_MAX
            } else {
                LARGE_OUTPUT_BYTES_MAX
            };
            let queue = if is_small { &mut self.small } else { &mut self.large };
            let Some(stream) = queue.pop_front_if(|_| unsent < bytes_max) else { return };
            let Some(response) = self.responses.get_mut(stream) else { continue };
            response.is_queued = false;
            if is_small {
                let sent = self.step(stream, SMALL_BYTES_MAX);
                self.count_small(sent);
            } else {
                self.overtaking_bytes = 0;
                self.step(stream, STEP_BYTES);
            }
        }
    }

    pub(super) fn take_resumed(&mut self) -> impl Iterator<Item = StreamId> {
        self.resumed.drain(..)
    }

    /// Records the durations of the completed calls, and charges the unsent output.
    pub(super) fn account(&mut self) {
        Completion::record_all(&self.completions);
        self.completions.clear();
        self.output_charge.resize(self.http2.unsent_bytes());
    }

    fn begin_message(&mut self, stream: StreamId, length: usize) {
        self.send_call_head(stream);
        if let Some(Response { call: Some(call), .. }) = self.responses.get_mut(stream) {
            call.route.counters.sent(length);
        }
    }

    fn may_send_now(&self, bytes: usize) -> bool {
        bytes <= SMALL_BYTES_MAX
            && self.http2.unsent_bytes() < OUTPUT_BYTES_MAX
            && self.small.is_empty()
            && !self.is_large_due()
    }

    fn is_large_due(&self) -> bool {
        !self.large.is_empty() && self.overtaking_bytes >= OVERTAKING_BYTES_MAX
    }

    fn count_small(&mut self, bytes: usize) {
        self.overtaking_bytes =
            if self.large.is_empty() { 0 } else { self.overtaking_bytes + bytes };
    }

    /// Sends at most `bytes_max` bytes of a response. Then finishes the response, or charges and
    /// queues its rest. Returns the number of bytes sent.
    fn step(&mut self, stream: StreamId, bytes_max: usize) -> usize {
        let Some(response) = self.responses.get_mut(stream) else { return 0 };
        let was_paused = response.end.is_none() && response.body.unsent_bytes() >= UNSENT_BYTES_MAX;
        let sent = response.body.send(&mut self.http2, stream, bytes_max);
        let unsent = response.body.unsent_bytes();
        if was_paused && unsent < UNSENT_BYTES_MAX {
            self.resumed.push(stream);
        }
        if unsent == 0 {
            (response.charge, response.blocked_at) = (None, None);
            if response.end.is_some() {
                self.finish(stream);
            }
            return sent;
        }
        // A blocked response is queued again when its window grows.
        let is_blocked = self.http2.is_blocked(stream);
        let blocked_at = response.blocked_at.filter(|_| sent == 0);
        response.blocked_at = is_blocked.then(|| blocked_at.unwrap_or_else(Instant::now));
        self.has_blocked |= is_blocked;
        let usage = if response.is_unary() && !is_blocked { Usage::Reply } else { Usage::Stream };
        let charge = response.charge.get_or_insert_with(|| self.memory.charge(usage, 0));
        charge.replace(usage, response.body.held_bytes());
        if !is_blocked && !std::mem::replace(&mut response.is_queued, true) {
            let queue = if unsent <= SMALL_BYTES_MAX { &mut self.small } else { &mut self.large };
            queue.push_back(stream);
        }
        sent
    }

    /// Closes a stream whose body is completely sent.
    fn finish(&mut self, stream: StreamId) {
        let Some(response) = self.responses.get_mut(stream) else { return };
        let result = response.end.take().expect("the response has ended");
        match (&mut response.call, result) {
            (Some(call), result) => {
                let error = result.err().map(|status| grpc::resumable(call.route, status));
                call.open.finish(error.as_ref());
                grpc::send_status(&mut self.http2, stream, response.has_head, error.as_ref());
            }
            (None, Ok(())) => self.http2.send_data(stream, &[], true),
            (None, Err(_)) => self.http2.reset(stream, ErrorCode::CANCEL),
        }
        self.remove(stream);
    }

    fn remove(&mut self, stream: StreamId) {
        let call = self.responses.remove(stream).and_then(|response| response.call);
        if let Some(GrpcCall { route, started_at, .. }) = call.filter(|it| it.route.is_unary()) {
            self.completions.push(Completion { counters: &route.counters, started_at });
        }
    }
}

impl Response {
    fn new(call: Option<GrpcCall>) -> Response {
        let body = Outgoing::default();
        Response {
            call,
            has_head: false,
            body,
            charge: None,
            is_queued: false,
            blocked_at: None,
            end: None,
        }
    }

    fn is_unary(&self) -> bool {
        self.call.as_ref().is_some_and(|call| call.route.is_unary())
    }
}
