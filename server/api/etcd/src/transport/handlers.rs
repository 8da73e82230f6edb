//! Runs the asynchronous handlers of a connection's streams, inside the connection's task.
//!
//! A handler is a stream of the parts of its response. It is polled only when it was woken and its
//! response has room, and it is dropped when the client cancels the call or the deadline passes.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::task::AtomicWaker;
use futures_util::{FutureExt, StreamExt};
use http2::{Field, StreamId};
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;
use tokio::time::Instant;

use super::inbound::Inbound;
use super::outgoing::Message;
use super::responder::Responder;
use super::slots::Slots;
use crate::errors;
use crate::memory::{Charge, Memory, Usage};
use crate::message::{Requests, Responses};
use crate::status::Status;

/// The estimated memory of a handler with a small request.
const HANDLER_BYTES: usize = 4 << 10;

/// One part of a response.
pub(super) enum Part {
    /// The start of a streaming gRPC response, with the future that interrupts the call.
    StreamHead(BoxFuture<'static, Status>),
    Message(Message),
    /// The status and the headers of a plain HTTP response.
    PlainHead(Box<http::response::Parts>),
    /// Bytes of the body of a plain HTTP response.
    Bytes(Bytes),
}

/// The handlers of one connection.
#[derive(Default)]
pub(super) struct Handlers {
    running: Slots<Running>,
    woken: Arc<Woken>,
    /// An empty buffer, reused for the next streams taken from `woken`.
    batch: Vec<StreamId>,
}

struct Running {
    parts: Responses<Part>,
    interruption: Option<BoxFuture<'static, Status>>,
    inbound: Inbound,
    waker: Waker,
    deadline: Option<Instant>,
    _charge: Charge,
}

/// The streams whose handlers must be polled, and the task that polls them.
#[derive(Default)]
struct Woken {
    streams: Mutex<Vec<StreamId>>,
    task: AtomicWaker,
}

struct StreamWaker {
    stream: StreamId,
    woken: Arc<Woken>,
}

impl Handlers {
    pub(super) fn is_empty(&self) -> bool {
        self.running.len() == 0
    }

    /// See [`Slots::spare_bytes`].
    pub(super) fn spare_bytes(&self) -> usize {
        self.running.spare_bytes()
    }

    /// Starts the handler that `handler` builds from the request's body. Fails if the memory budget
    /// has no room for a handler that holds `request_bytes` of its request.
    pub(super) fn start(
        &mut self,
        stream: StreamId,
        deadline: Option<Instant>,
        memory: &Arc<Memory>,
        usage: Usage,
        request_bytes: usize,
        handler: impl FnOnce(Requests<Bytes>) -> Responses<Part>,
    ) -> Result<(), Status> {
        let charge = memory.reserve_for(usage, HANDLER_BYTES + request_bytes)?;
        let waker = Waker::from(Arc::new(StreamWaker { stream, woken: Arc::clone(&self.woken) }));
        let (inbound, body) = Inbound::new(memory, waker.clone());
        let running = Running {
            parts: handler(body),
            interruption: None,
            inbound,
            waker,
            deadline,
            _charge: charge,
        };
        self.running.insert(stream, running);
        self.woken.streams.lock().push(stream);
        Ok(())
    }

    /// Passes bytes of a request's body to its handler. Returns false if the stream has none.
    pub(super) fn receive(&mut self, stream: StreamId, bytes: &[u8], is_end: bool) -> bool {
        self.running.get_mut(stream).map(|running| running.inbound.push(bytes, is_end)).is_some()
    }

    pub(super) fn cancel(&mut self, stream: StreamId) {
        self.running.remove(stream);
    }

    /// Schedules the handlers that waited for room in their responses. Returns whether any handler
    /// must be polled.
    pub(super) fn resume(&mut self, responder: &mut Responder) -> bool {
        let mut streams = self.woken.streams.lock();
        streams.extend(responder.take_resumed());
        if self.is_empty() {
            streams.clear();
        }
        !streams.is_empty()
    }

    /// Ends the calls whose deadline has passed, and returns the next deadline.
    pub(super) fn expire(&mut self, now: Instant, responder: &mut Responder) -> Option<Instant> {
        let expired = self.running.iter().filter(|(_, it)| it.deadline.is_some_and(|it| it <= now));
        for stream in expired.map(|(stream, _)| stream).collect::<Vec<_>>() {
            self.running.remove(stream);
            responder.end(stream, Err(errors::DEADLINE_EXCEEDED));
        }
        self.running.iter().filter_map(|(_, running)| running.deadline).min()
    }

    /// Polls each handler that was woken once.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, responder: &mut Responder) {
        if self.is_empty() {
            return;
        }
        // A handler that wakes itself meanwhile is found by `resume`, so it need not wake the task.
        self.woken.task.take();
        let mut batch = std::mem::take(&mut self.batch);
        std::mem::swap(&mut *self.woken.streams.lock(), &mut batch);
        batch.sort_unstable_by_key(|stream| stream.number());
        batch.dedup();
        for stream in batch.drain(..) {
            let Some(running) = self.running.get_mut(stream) else { continue };
            if let Poll::Ready(result) = running.poll(stream, responder) {
                self.running.remove(stream);
                responder.end(stream, result);
            } else {
                responder.send(stream);
            }
        }
        self.batch = batch;
        self.woken.task.register(cx.waker());
    }
}

impl Running {
    /// Moves parts to the response until the handler waits or ends, or the response is full.
    fn poll(&mut self, stream: StreamId, responder: &mut Responder) -> Poll<Result<(), Status>> {
        let mut cx = Context::from_waker(&self.waker);
        while responder.has_room(stream) {
            // Poll outside Tokio's cooperative budget, which all handlers of this task share. Once
            // the budget was spent, the remaining handlers would be polled without making progress.
            let Poll::Ready(part) = pin!(unconstrained(self.parts.next())).poll_unpin(&mut cx)
            else {
                break;
            };
            match part.transpose()? {
                Some(Part::StreamHead(interruption)) => {
                    self.interruption = Some(interruption);
                    responder.send_call_head(stream);
                }
                Some(Part::Message(message)) => responder.push_message(stream, message)?,
                Some(Part::PlainHead(head)) => {
                    let status = Field::literal(b":status", head.status.as_str().as_bytes());
                    let fields = head.headers.iter();
                    let fields =
                        fields.map(|(name, it)| Field::literal(name.as_ref(), it.as_ref()));
                    let fields: Vec<_> = std::iter::once(status).chain(fields).collect();
                    responder.send_plain_head(stream, &fields);
                }
                Some(Part::Bytes(bytes)) => responder.push_bytes(stream, bytes),
                None => return Poll::Ready(Ok(())),
            }
        }
        responder.http2.release(stream, self.inbound.take_consumed());
        let Some(interruption) = &mut self.interruption else { return Poll::Pending };
        pin!(unconstrained(interruption)).poll(&mut cx).map(Err)
    }
}

impl Wake for StreamWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let mut streams = self.woken.streams.lock();
        if streams.last() != Some(&self.stream) {
            streams.push(self.stream);
        }
        drop(streams);
        self.woken.task.wake();
    }
}
