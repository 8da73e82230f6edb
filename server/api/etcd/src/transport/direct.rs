//! Serves the usual KV calls as the native protocol serves its requests: without a future, a
//! channel or a buffer per call.
//!
//! The calls of one read are submitted together, and each reply is encoded straight into the
//! output. A call that needs anything else is handed over to its asynchronous handler, which gives
//! the same result:
//!
//! - its message spans several frames, or is compressed;
//! - its user is not verified yet, or an alarm, a quota or a lack of leader or history stops it;
//! - the node or the connection has no room for it;
//! - its operation had no effect, and must be retried.

use std::task::{Context, Poll};

use bytes::Bytes;
use etcd_api::ResponseHeader;
use http2::StreamId;
use mutant::Mutant;
use protocol::Error;
use service::auth::Identity;
use service::kv::KvOp;
use service::transport::TRANSFER_TIMEOUT;
use service::{Handle, Op, OpResult, Retry};
use tokio::time::Instant;

use super::grpc::Head;
use super::responder::Responder;
use super::slots::Slots;
use crate::connection::Connection;
use crate::errors;
use crate::identity::USERS_MAX;
use crate::kv::{self, Prepared, Shape};
use crate::message::{PREFIX_BYTES, prefix};
use crate::multiplexer::Reply;
use crate::status::Status;

/// A larger request must be measured before it is decoded, which its handler does.
const REQUEST_BYTES_MAX: usize = 16 << 10;
/// The estimated memory of a call, without its request and its operation.
const CALL_BYTES: usize = 1 << 10;
/// An operation may start on the replica's thread if it names at most this many keys, and no range.
/// That covers a compare-and-swap, and bounds the work on that thread.
const INLINE_KEYS_MAX: usize = 4;

/// The direct calls of one connection.
#[derive(Default)]
pub(super) struct Direct {
    calls: Slots<DirectCall>,
    /// The calls whose requests have arrived since the last [`Direct::submit`].
    arrived: Vec<StreamId>,
    /// The size of the arrived requests that are not ranges.
    arrived_write_bytes: usize,
    users: Vec<User>,
    users_opened: u64,
    handed_over: Vec<(StreamId, DirectCall)>,
}

/// A KV call, from its headers until its reply.
pub(super) struct DirectCall {
    pub(super) head: Head,
    pub(super) deadline: Option<Instant>,
    /// The received part of the request's body, and whether the body has ended.
    pub(super) body: Bytes,
    pub(super) is_end: bool,
    method: kv::Method,
    stage: Stage,
}

enum Stage {
    /// The request must arrive before this time.
    Opened(Instant),
    Arrived,
    Submitted {
        user: u64,
        shape: Shape,
    },
}

/// The service handle that the direct calls of one identity share.
struct User {
    number: u64,
    identity: Identity,
    handle: Handle,
    /// The operations without a reply, including those of canceled calls.
    inflight: usize,
    /// Whether one of those operations may be too costly for the replica's thread.
    has_costly: bool,
    /// Whether the handle knows the size of the current batch.
    expects_batch: bool,
}

/// The state of the operations after [`Direct::poll`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Progress {
    /// The next reply wakes the task.
    Waiting,
    /// A long read has more steps.
    Unfinished,
    /// The connection has too many unsent replies. No wake-up follows when it has room again.
    Paused,
}

/// The outcome of the checks of a call whose request has arrived.
enum Admission {
    Submit(Prepared, Identity),
    Fail(Status),
    HandOver,
}

impl Direct {
    pub(super) fn len(&self) -> usize {
        self.calls.len()
    }

    /// The memory of the calls, without their requests, which are slices of the read buffers.
    pub(super) fn held_bytes(&self) -> usize {
        self.calls.len() * CALL_BYTES
    }

    /// See [`Slots::spare_bytes`].
    pub(super) fn spare_bytes(&self) -> usize {
        self.calls.spare_bytes()
    }

    /// Whether an operation waits for its reply.
    pub(super) fn is_waiting(&self) -> bool {
        self.users.iter().any(|user| user.inflight > 0)
    }

    /// Whether an operation in flight may be too costly for the replica's thread.
    pub(super) fn has_costly(&self) -> bool {
        self.users.iter().any(|user| user.inflight > 0 && user.has_costly)
    }

    /// Opens a call whose request has not arrived yet. Returns the time at which the call expires.
    pub(super) fn open(
        &mut self,
        stream: StreamId,
        head: Head,
        method: kv::Method,
        now: Instant,
    ) -> Option<Instant> {
        let deadline = head.deadline(now);
        let (body, stage) = (Bytes::new(), Stage::Opened(now + TRANSFER_TIMEOUT));
        let call = DirectCall { head, deadline, body, is_end: false, method, stage };
        let expiry = call.expiry();
        self.calls.insert(stream, call);
        expiry
    }

    /// Takes bytes of a request's body. As in etcd, anything after the first message is ignored.
    pub(super) fn receive(&mut self, stream: StreamId, body: Bytes, is_end: bool) {
        let Some(call) = self.calls.get_mut(stream) else { return };
        if !matches!(call.stage, Stage::Opened(_)) {
            return;
        }
        let length = body.len().checked_sub(PREFIX_BYTES).filter(|it| *it <= REQUEST_BYTES_MAX);
        let is_whole = length
            .and_then(|it| prefix(false, it).ok())
            .is_some_and(|it| body[..PREFIX_BYTES] == it);
        self.arrived_write_bytes += if call.method == kv::Method::Range { 0 } else { body.len() };
        (call.body, call.is_end, call.stage) = (body, is_end, Stage::Arrived);
        if is_whole {
            self.arrived.push(stream);
        } else {
            self.hand_over(stream);
        }
    }

    /// Forgets a call that has no reply yet. A read stops, but a write may still take effect.
    pub(super) fn cancel(&mut self, stream: StreamId) -> Option<DirectCall> {
        let call = self.calls.remove(stream)?;
        if let Stage::Submitted { user: number, .. } = call.stage
            && let Some(user) = self.users.iter_mut().find(|user| user.number == number)
        {
            user.handle.abandon(operation_id(stream));
        }
        Some(call)
    }

    /// Takes the next call that its handler must serve.
    pub(super) fn take_handed_over(&mut self) -> Option<(StreamId, DirectCall)> {
        self.handed_over.pop()
    }

    /// Ends the calls that have expired, and returns when the next one expires.
    pub(super) fn expire(&mut self, now: Instant, responder: &mut Responder) -> Option<Instant> {
        let expired = self.calls.iter().filter(|(_, it)| it.expiry().is_some_and(|it| it <= now));
        for stream in expired.map(|(stream, _)| stream).collect::<Vec<_>>() {
            let is_late =
                self.cancel(stream).and_then(|it| it.deadline).is_some_and(|it| it <= now);
            let status = if is_late { errors::DEADLINE_EXCEEDED } else { errors::TIMEOUT };
            responder.end(stream, Err(status));
        }
        self.calls.iter().filter_map(|(_, call)| call.expiry()).min()
    }

    /// Submits the calls whose requests have arrived. If `is_inline`, stops before a call that is
    /// too costly for the replica's thread, and returns false.
    pub(super) fn submit(
        &mut self,
        connection: &Connection,
        responder: &mut Responder,
        is_inline: bool,
    ) -> bool {
        if self.arrived.is_empty() {
            return true;
        }
        for index in 0..self.arrived.len() {
            let stream = self.arrived[index];
            let Some(call) = self.calls.get_mut(stream) else { continue };
            match call.admit() {
                Admission::Submit(Prepared { op, .. }, _) if is_inline && is_costly(&op) => {
                    self.arrived.drain(..index);
                    return false;
                }
                Admission::Submit(prepared, identity) => {
                    self.submit_one(connection, stream, prepared, identity);
                }
                Admission::Fail(status) => self.reject(stream, status, responder),
                Admission::HandOver => self.hand_over(stream),
            }
        }
        self.arrived.clear();
        self.arrived_write_bytes = 0;
        self.users.iter_mut().for_each(|user| user.expects_batch = false);
        true
    }

    /// Sends the submitted operations to the replica, and answers the calls that have completed.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        connection: &Connection,
        responder: &mut Responder,
    ) -> Progress {
        let (mut progress, mut header) = (Progress::Waiting, None);
        for index in (0..self.users.len()).rev() {
            loop {
                if !connection.memory.has_room_for_reply() {
                    // Let another user go first next time.
                    self.users.rotate_right(usize::from(header.is_some()));
                    return Progress::Paused;
                }
                let Poll::Ready(output) = self.users[index].handle.poll_next(cx) else { break };
                let Some(output) = output else {
                    progress = Progress::Unfinished;
                    break;
                };
                match Reply::from_output(output) {
                    Ok((id, reply)) => {
                        self.users[index].inflight -= 1;
                        let header = header.get_or_insert_with(|| connection.header(0));
                        self.answer(id, reply, header, responder);
                    }
                    Err(error) => {
                        self.close_user(index, &error, responder);
                        break;
                    }
                }
            }
        }
        progress
    }

    /// Releases the idle handles, for which a stopping node waits.
    pub(super) fn close_idle(&mut self) {
        self.users.retain(|user| user.inflight > 0);
    }

    fn submit_one(
        &mut self,
        connection: &Connection,
        stream: StreamId,
        Prepared { op, shape, .. }: Prepared,
        identity: Identity,
    ) {
        let (is_costly, op, batch_bytes) = (is_costly(&op), Op::Kv(op), self.arrived_write_bytes);
        let user = self.user(connection, identity);
        let Some(user) = user.filter(|user| user.handle.has_capacity()) else {
            return self.hand_over(stream);
        };
        if !std::mem::replace(&mut user.expects_batch, true) {
            user.handle.expect_batch(batch_bytes);
        }
        user.has_costly = is_costly || user.has_costly && user.inflight > 0;
        user.inflight += 1;
        user.handle.submit_accepted(operation_id(stream), op);
        let stage = Stage::Submitted { user: user.number, shape };
        self.calls.get_mut(stream).expect("the call was just admitted").stage = stage;
    }

    /// Returns the handle of `identity`, or `None` if the connection has too many busy handles.
    fn user(&mut self, connection: &Connection, identity: Identity) -> Option<&mut User> {
        if let Some(index) = self.users.iter().position(|it| it.identity.is_same_caller(&identity))
        {
            return Some(&mut self.users[index]);
        }
        if self.users.len() == USERS_MAX {
            self.users.remove(self.users.iter().position(|user| user.inflight == 0)?);
        }
        self.users_opened += 1;
        let (number, handle) = (self.users_opened, connection.connect(&identity));
        self.users.push(User {
            number,
            identity,
            handle,
            inflight: 0,
            has_costly: false,
            expects_batch: false,
        });
        self.users.last_mut()
    }

    fn answer(
        &mut self,
        id: u64,
        reply: Result<Reply, Error>,
        header: &ResponseHeader,
        responder: &mut Responder,
    ) {
        let slot = usize::try_from(id >> u32::BITS).expect("the ID holds a slot");
        // The call may have been canceled, and its slot reused.
        let is_own =
            |it: &StreamId| operation_id(*it) == id || mutant::is(Mutant::CanceledReplyDelivered);
        let Some(stream) = self.calls.stream_at(slot).filter(is_own) else {
            return;
        };
        let result = match reply {
            Ok(Reply { response: OpResult::Kv(result), .. }) => result,
            Ok(_) => unreachable!("a key-value operation has a key-value result"),
            Err(error) => return self.fail(stream, error, responder),
        };
        let Some(DirectCall { stage: Stage::Submitted { shape, .. }, .. }) = self.complete(stream)
        else {
            unreachable!("only a submitted call gets a reply")
        };
        responder.reply(stream, kv::respond(shape, result, header));
    }

    /// Ends a call whose operation has failed, unless the operation must be retried.
    fn fail(&mut self, stream: StreamId, error: Error, responder: &mut Responder) {
        let Some(DirectCall { head: Head { call, .. }, .. }) = self.calls.get_mut(stream) else {
            return;
        };
        match Retry::new(call.requires_leader()).permits_second(call.service(), error) {
            Ok(()) => self.hand_over(stream),
            Err(error) => self.reject(stream, kv::status_of(error), responder),
        }
    }

    /// Drops a handle that has ended with `error`, and fails its calls.
    fn close_user(&mut self, index: usize, error: &Error, responder: &mut Responder) {
        let number = self.users.remove(index).number;
        let is_affected =
            |it: &DirectCall| matches!(it.stage, Stage::Submitted { user, .. } if user == number);
        let affected = self.calls.iter().filter(|(_, call)| is_affected(call));
        for stream in affected.map(|(stream, _)| stream).collect::<Vec<_>>() {
            self.fail(stream, error.clone(), responder);
        }
    }

    fn reject(&mut self, stream: StreamId, status: Status, responder: &mut Responder) {
        self.complete(stream);
        responder.end(stream, Err(status));
    }

    /// Removes a call that needs no handler, and counts its request as a handler would.
    fn complete(&mut self, stream: StreamId) -> Option<DirectCall> {
        let count = |it: &DirectCall| it.head.route.counters.received(it.body.len() - PREFIX_BYTES);
        self.calls.remove(stream).inspect(count)
    }

    fn hand_over(&mut self, stream: StreamId) {
        let call = self.calls.remove(stream);
        self.handed_over.extend(call.map(|call| (stream, call)));
    }
}

impl DirectCall {
    fn expiry(&self) -> Option<Instant> {
        let Stage::Opened(limit) = self.stage else { return self.deadline };
        Some(self.deadline.map_or(limit, |deadline| deadline.min(limit)))
    }

    /// Runs the checks of [`kv::unary`] that need no waiting.
    fn admit(&self) -> Admission {
        let call = &self.head.call;
        let identity = call.verified_identity().filter(|_| call.check_leader().is_ok());
        let Some(identity) = identity else { return Admission::HandOver };
        let prepared =
            match kv::prepare(self.method, self.body.slice(PREFIX_BYTES..), call.options()) {
                Ok(prepared) => prepared,
                Err(status) => return Admission::Fail(status),
            };
        let is_allowed = prepared.alarm_check.fits(call).unwrap_or(false);
        if is_allowed { Admission::Submit(prepared, identity) } else { Admission::HandOver }
    }
}

fn is_costly(op: &KvOp) -> bool {
    op.key_count().is_none_or(|keys| keys > INLINE_KEYS_MAX)
}

/// The ID under which a call's operation is submitted. No two streams of a connection share it.
fn operation_id(stream: StreamId) -> u64 {
    (stream.slot() as u64) << u32::BITS | u64::from(stream.number())
}
