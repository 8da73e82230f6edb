//! Serves an HTTP/2 connection.
//!
//! One task runs the connection and all its calls, in turns. A turn reads the requests that have
//! arrived, advances the calls, and sends all their output in one write. While the client makes one
//! small call at a time, the task may run on the replica's thread.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::future::ready;
use futures_util::{StreamExt, stream};
use http2::frame::WINDOW_BYTES_MAX;
use http2::{ErrorCode, Event, GrownWindow, Limits, StreamId};
use mutant::Mutant;
use service::drain::DrainGuard;
use service::inline_slots::{INLINE_TERM, LIGHT_BYTES_MAX, Load, Move, Placement};
use service::transport::{CLOSE_TIMEOUT, SHRINK_INTERVAL};
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::direct::{Direct, DirectCall, Progress};
use super::grpc::Head;
use super::handlers::Handlers;
use super::parts;
use super::rejections::log_rejection;
use super::responder::Responder;
use super::wire::{ByteStream, Wire};
use crate::connection::Connection;
use crate::memory::{Charge, Usage};

/// The flow control window for the request of one stream.
const STREAM_WINDOW_BYTES: u32 = 256 << 10;
/// The maximum size of the headers of one request.
const HEADERS_BYTES_MAX: u32 = 256 << 10;
/// The connection reads nothing while it has this much unsent output. Only headers and control
/// frames can take the output that far.
const UNSENT_BYTES_MAX: usize = 1 << 20;
/// A turn ends after it has written this many bytes.
const TURN_BYTES_MAX: usize = 256 << 10;
/// The buffers of a lightly loaded connection, which the fixed cost of a connection covers.
const IDLE_BUFFER_BYTES: usize = 12 << 10;
/// A response that stays blocked for this long is reset if other calls need its memory.
const STALL_TIMEOUT: Duration = Duration::from_secs(1);

struct Task<S> {
    connection: Arc<Connection>,
    wire: Wire<S>,
    responder: Responder,
    direct: Direct,
    handlers: Handlers,
    /// Fires at `due`, when a call expires or stalls, or the buffers shrink. One serves all calls.
    timer: Pin<Box<Sleep>>,
    due: Option<Instant>,
    /// The charge for the buffers and the direct calls.
    charge: Charge,
    placement: Placement,
    /// Whether the connection has sent GOAWAY.
    is_draining: bool,
    /// Keeps a draining node serving, until the client has left and its calls have their results.
    drain_guard: Option<DrainGuard>,
}

/// How a turn has ended, unless the connection waits for a wake-up.
enum PollOutcome {
    /// There is more to do after other tasks have run.
    Unfinished,
    Move(Move),
}

/// Serves a connection until the client closes it, its login is overdue, or the node drains its
/// connections. `input` holds the bytes that were already read.
pub(crate) async fn serve(
    stream: impl ByteStream,
    input: BytesMut,
    connection: Arc<Connection>,
) -> io::Result<()> {
    let memory = Arc::clone(&connection.memory);
    let mut draining = pin!(connection.service.drain().begun());
    let mut overdue = pin!(connection.login_overdue());
    let mut task = Box::new(Task::new(Wire::new(stream, input), Arc::clone(&connection)));
    loop {
        let next = tokio::select! {
            biased;
            () = &mut draining => break,
            error = memory.eviction() => {
                if memory.holder().survives_eviction(|| task.reset_blocked(Duration::ZERO)) {
                    continue;
                }
                return task.abort(error).await;
            }
            () = &mut overdue => break,
            next = task.run() => next?,
        };
        let Move::Inline(slot) = next else { return task.close().await };
        let next;
        (task, next) = slot.run(task.run_inline()).await??;
        task.settle(Placement::ClientThread { waits: 0 });
        if matches!(next, Move::End) {
            return task.close().await;
        }
    }
    // GOAWAY makes the client send new calls to another node, or reconnect to the new replica. The
    // calls that cross it are served for as long as the replica accepts them.
    task.responder.http2.go_away();
    task.is_draining = true;
    if connection.service.drain().has_begun() {
        tokio::select! {
            biased;
            () = connection.service.stopping() => {}
            error = memory.eviction() => return task.abort(error).await,
            ended = task.run() => {
                ended?;
                return task.close().await;
            }
        }
    }
    // gRPC repeats the calls above the last stream on another connection. An error status would
    // reach the caller, and end the watches of a Go client whose new login it answers.
    task.responder.http2.refuse_new_streams();
    tokio::select! {
        biased;
        error = memory.eviction() => return task.abort(error).await,
        ended = timeout(CLOSE_TIMEOUT, task.run()) => ended??,
    };
    task.close().await
}

impl<S: ByteStream> Task<S> {
    fn new(wire: Wire<S>, connection: Arc<Connection>) -> Task<S> {
        let http2 = http2::Connection::new(Limits {
            streams_max: connection.options.streams_max,
            header_list_bytes_max: HEADERS_BYTES_MAX,
            stream_window_bytes: STREAM_WINDOW_BYTES,
            // Streams whose handlers do not read would use up a smaller window, and block all other
            // requests. The memory budget bounds their sum instead.
            connection_window_bytes: WINDOW_BYTES_MAX,
            ..Limits::default()
        });
        Task {
            wire,
            responder: Responder::new(http2, Arc::clone(&connection.memory)),
            direct: Direct::default(),
            handlers: Handlers::default(),
            timer: Box::pin(sleep(Duration::ZERO)),
            due: None,
            charge: connection.memory.charge(Usage::Request, 0),
            placement: Placement::ClientThread { waits: 0 },
            is_draining: false,
            drain_guard: Some(connection.service.drain().guard()),
            connection,
        }
    }

    /// Serves the connection until it ends or must move to another thread. Cancel safe.
    async fn run(&mut self) -> io::Result<Move> {
        loop {
            match poll_fn(|cx| self.poll_turn(cx)).await? {
                PollOutcome::Unfinished => yield_now().await,
                PollOutcome::Move(next) => return Ok(next),
            }
        }
    }

    /// Serves the connection on the replica's thread, until it ends or must move back.
    async fn run_inline(mut self: Box<Self>) -> io::Result<(Box<Self>, Move)> {
        self.settle(Placement::Inline);
        let drain = Arc::clone(self.connection.service.drain());
        let next = tokio::select! {
            biased;
            next = self.run() => next?,
            () = sleep(INLINE_TERM) => Move::ToClientThread,
            () = drain.begun() => Move::ToClientThread,
        };
        Ok((self, next))
    }

    /// Records that the connection has moved to the current thread.
    fn settle(&mut self, placement: Placement) {
        self.placement = placement;
        self.wire.stream.adopt();
    }

    /// Cancels the remaining calls. If this side ends the connection, also writes its last frames.
    async fn close(self: Box<Self>) -> io::Result<()> {
        let Task { mut wire, mut responder, direct, handlers, .. } = *self;
        drop((direct, handlers));
        if !responder.http2.is_finished() {
            return Ok(());
        }
        timeout(CLOSE_TIMEOUT, wire.finish(responder.http2.output())).await?
    }

    /// Ends the connection with `error`, which the client gets only if it has read its earlier output.
    async fn abort(self: Box<Self>, error: io::Error) -> io::Result<()> {
        let mut wire = self.into_aborted_wire(&error.to_string());
        wire.finish(&mut Bytes::new()).await?;
        Err(error)
    }

    /// Writes GOAWAY as far as the socket takes it at once, and frees everything but the socket.
    fn into_aborted_wire(mut self, reason: &str) -> Wire<S> {
        self.responder.http2.abort(ErrorCode::ENHANCE_YOUR_CALM, reason);
        let (mut cx, output) = (Context::from_waker(Waker::noop()), self.responder.http2.output());
        while let Poll::Ready(Ok(1..)) = self.wire.poll_write(&mut cx, output) {}
        self.wire
    }

    fn poll_turn(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<PollOutcome>> {
        const MOVE_BACK: Poll<io::Result<PollOutcome>> =
            Poll::Ready(Ok(PollOutcome::Move(Move::ToClientThread)));
        let is_inline = self.placement == Placement::Inline;
        let read = if self.is_throttled() { Poll::Pending } else { self.wire.poll_read(cx)? };
        // A connection that gets busier leaves the replica's thread before it does the new work.
        if is_inline && self.wire.input.len() > LIGHT_BYTES_MAX {
            return MOVE_BACK;
        }
        if let Err(error) = self.receive() {
            log_rejection(&self.connection, &error);
            return Poll::Ready(Ok(PollOutcome::Move(Move::End)));
        }
        let was_throttled = self.is_throttled();
        if is_inline && self.responder.http2.open_streams() > 1
            || !self.direct.submit(&self.connection, &mut self.responder, is_inline)
        {
            return MOVE_BACK;
        }
        let progress = self.direct.poll(cx, &self.connection, &mut self.responder);
        self.start_handed_over();
        if is_inline && !self.handlers.is_empty() {
            return MOVE_BACK;
        }
        self.handlers.poll(cx, &mut self.responder);
        let has_output = self.write(cx)?;
        self.connection.memory.holder().count(self.wire.take_traffic());
        self.account();
        if self.is_draining {
            self.continue_drain();
        }
        if self.wire.is_ended() || self.responder.http2.is_finished() {
            return Poll::Ready(Ok(PollOutcome::Move(Move::End)));
        }
        if let Some(next) = self.review_placement() {
            return Poll::Ready(Ok(PollOutcome::Move(next)));
        }
        let has_expired = self.poll_timer(cx).is_ready();
        let has_handlers = self.handlers.resume(&mut self.responder);
        let has_input = read.is_ready() || was_throttled && !self.is_throttled();
        let has_replies = progress == Progress::Unfinished
            || progress == Progress::Paused && self.connection.memory.has_room_for_reply();
        if has_input || has_replies || has_handlers || has_output || has_expired {
            return Poll::Ready(Ok(PollOutcome::Unfinished));
        }
        Poll::Pending
    }

    /// Releases what a stopping node waits for, as far as the remaining calls allow.
    fn continue_drain(&mut self) {
        self.direct.close_idle();
        if !self.responder.http2.accepts_new_streams() {
            self.drain_guard.take_if(|_| !self.responder.awaits_results());
        }
    }

    fn is_throttled(&self) -> bool {
        self.responder.http2.unsent_bytes() >= UNSENT_BYTES_MAX
    }

    /// Handles the complete frames in the input.
    fn receive(&mut self) -> Result<(), http2::Error> {
        let (mut arrival, mut have_windows_grown) = (None, false);
        while !self.is_throttled()
            && let Some(event) = self.responder.http2.next_event(&mut self.wire.input)?
        {
            match event {
                Event::Request { stream, is_end } => {
                    let observe = || (Instant::now(), self.connection.memory.is_nearly_full());
                    let (now, is_memory_short) = *arrival.get_or_insert_with(observe);
                    self.open(stream, now, is_memory_short);
                    if is_end {
                        self.receive_body(stream, Bytes::new(), true);
                    }
                }
                Event::Data { stream, data, is_end } => self.receive_body(stream, data, is_end),
                Event::Reset { stream, violation, .. } => {
                    violation.inspect(|violation| log_rejection(&self.connection, violation));
                    self.cancel(stream);
                }
                Event::Rejected { violation } => log_rejection(&self.connection, &violation),
                Event::Writable(GrownWindow::Stream(_))
                    if mutant::is(Mutant::BlockedResponseForgotten) => {}
                Event::Writable(GrownWindow::Stream(stream)) => self.responder.send(stream),
                Event::Writable(GrownWindow::AllStreams) => have_windows_grown = true,
                Event::Writable(GrownWindow::Connection) | Event::GoAway { .. } => {}
            }
        }
        if have_windows_grown {
            self.responder.unblock_all();
        }
        Ok(())
    }

    /// Ends the work of a stream that was reset.
    fn cancel(&mut self, stream: StreamId) {
        self.direct.cancel(stream);
        self.handlers.cancel(stream);
        self.responder.cancel(stream);
    }

    /// Frees the memory of the responses that have waited for their own windows for `duration`.
    fn reset_blocked(&mut self, duration: Duration) {
        let now = Instant::now();
        let stalled = self.responder.blocked().filter(|(_, since)| *since + duration <= now);
        for stream in stalled.map(|(stream, _)| stream).collect::<Vec<_>>() {
            // etcd's Go client resumes a watch after this code, but not after `ENHANCE_YOUR_CALM`.
            self.responder.http2.reset(stream, ErrorCode::INTERNAL_ERROR);
            self.cancel(stream);
        }
    }

    fn open(&mut self, stream: StreamId, now: Instant, is_memory_short: bool) {
        let head = match Head::parse(&self.connection, self.responder.http2.headers()) {
            Ok(Some(head)) => head,
            Ok(None) => return self.open_plain(stream),
            Err(rejection) => {
                if rejection.is_malformed() {
                    log_rejection(&self.connection, &rejection.status.message());
                }
                return rejection.send(&mut self.responder.http2, stream);
            }
        };
        self.responder.open_call(stream, &head, now);
        // Only a handler reserves its memory before it starts.
        if let Some(method) = head.route.kv_method.filter(|_| !head.is_gzip && !is_memory_short) {
            let expiry = self.direct.open(stream, head, method, now);
            self.wake_at(expiry);
        } else {
            let deadline = head.deadline(now);
            self.start_handler(stream, head, deadline, Bytes::new());
        }
    }

    fn open_plain(&mut self, stream: StreamId) {
        let Some(request) = parts::plain_request(self.responder.http2.headers()) else {
            log_rejection(&self.connection, &"the method, the path or a header is invalid");
            return self.responder.http2.reset(stream, ErrorCode::PROTOCOL_ERROR);
        };
        let bytes = parts::plain_request_bytes(self.responder.http2.headers());
        let connection = Arc::clone(&self.connection);
        let handler = |body| parts::of_plain_request(connection, request.map(|()| body));
        let memory = &self.connection.memory;
        match self.handlers.start(stream, None, memory, Usage::Request, bytes, handler) {
            Ok(()) => self.responder.open_plain(stream),
            Err(_) => self.responder.http2.reset(stream, ErrorCode::REFUSED_STREAM),
        }
    }

    /// Starts the handler of a gRPC call, whose request begins with `received`.
    fn start_handler(
        &mut self,
        stream: StreamId,
        head: Head,
        deadline: Option<Instant>,
        received: Bytes,
    ) {
        let usage = if head.route.may_stay_open() { Usage::OpenStream } else { Usage::Request };
        let (memory, bytes) = (&self.connection.memory, received.len());
        let handler =
            |rest| parts::of_call(head, Box::pin(stream::once(ready(Ok(received))).chain(rest)));
        match self.handlers.start(stream, deadline, memory, usage, bytes, handler) {
            Ok(()) => self.wake_at(deadline),
            Err(status) => self.responder.end(stream, Err(status)),
        }
    }

    fn start_handed_over(&mut self) {
        while let Some((stream, call)) = self.direct.take_handed_over() {
            let DirectCall { head, deadline, body, is_end, .. } = call;
            // Copy the body, because a call that waits would keep a whole read buffer alive.
            self.start_handler(stream, head, deadline, Bytes::copy_from_slice(&body));
            self.handlers.receive(stream, &[], is_end);
        }
    }

    fn receive_body(&mut self, stream: StreamId, body: Bytes, is_end: bool) {
        if !self.handlers.receive(stream, &body, is_end) {
            self.responder.http2.release(stream, body.len());
            self.direct.receive(stream, body, is_end);
            self.start_handed_over();
        }
    }

    /// Writes the output, and refills it from the queued responses. Returns whether the socket
    /// could have taken more.
    fn write(&mut self, cx: &mut Context<'_>) -> io::Result<bool> {
        let mut written = 0;
        while written < TURN_BYTES_MAX {
            self.responder.fill_output();
            match self.wire.poll_write(cx, self.responder.http2.output())? {
                Poll::Ready(bytes @ 1..) => written += bytes,
                Poll::Ready(0) | Poll::Pending => return Ok(false),
            }
        }
        Ok(true)
    }

    fn account(&mut self) {
        self.responder.account();
        let spare_bytes =
            self.responder.spare_bytes() + self.direct.spare_bytes() + self.handlers.spare_bytes();
        let buffer_bytes =
            self.wire.memory_bytes() + self.responder.http2.memory_bytes() + spare_bytes;
        let excess_bytes = buffer_bytes.saturating_sub(IDLE_BUFFER_BYTES);
        let has_grown = excess_bytes + self.direct.held_bytes() > self.charge.bytes();
        self.charge.resize(excess_bytes + self.direct.held_bytes());
        if has_grown && excess_bytes > 0 {
            self.wake_at(Some(Instant::now() + SHRINK_INTERVAL));
        }
        if self.responder.take_has_blocked() {
            self.wake_at(Some(Instant::now() + STALL_TIMEOUT));
        }
    }

    fn review_placement(&mut self) -> Option<Move> {
        let service = &self.connection.service;
        let load = Load {
            waits: self.direct.is_waiting(),
            bytes: self.direct.held_bytes() + self.responder.http2.unsent_bytes(),
            has_more: self.is_draining
                || self.direct.has_costly()
                || self.responder.http2.open_streams() > self.direct.len().min(1),
            requests: service.requests(),
        };
        self.placement.review(load, service.inline_slots())
    }

    /// Makes the timer fire no later than `time`.
    fn wake_at(&mut self, time: Option<Instant>) {
        if let Some(time) = time.filter(|time| self.due.is_none_or(|due| *time < due)) {
            self.due = Some(time);
            self.timer.as_mut().reset(time);
        }
    }

    /// When the timer fires, ends the expired and the stalled calls, and frees spare memory.
    fn poll_timer(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.due.is_none() || self.timer.as_mut().poll(cx).is_pending() {
            return Poll::Pending;
        }
        self.due = None;
        let now = Instant::now();
        let direct = self.direct.expire(now, &mut self.responder);
        let handlers = self.handlers.expire(now, &mut self.responder);
        self.wake_at(direct);
        self.wake_at(handlers);
        if self.responder.blocked().next().is_some() {
            self.wake_at(Some(now + STALL_TIMEOUT));
            if self.connection.memory.holder().must_yield() {
                self.reset_blocked(STALL_TIMEOUT);
            }
        }
        self.wire.shrink();
        self.responder.http2.shrink();
        Poll::Ready(())
    }
}
