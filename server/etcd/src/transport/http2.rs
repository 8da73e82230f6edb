//! Serves an HTTP/2 connection.
//!
//! One task runs the connection and all its calls. Each wakeup reads all requests that have
//! arrived, advances the calls, and sends all their output in one write. While the client makes one
//! small call at a time, the task may run on the replica's thread.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures_util::future::BoxFuture;
use futures_util::stream::{self, FuturesUnordered};
use futures_util::{FutureExt, StreamExt};
use h2::RecvStream;
use h2::server::{Builder, SendResponse};
use http::{Method, Request, Response};
use service::inline_slots::{INLINE_TERM, LIGHT_BYTES_MAX, Load, Move, Placement};
use tokio::runtime::Handle;
use tokio::task::coop::unconstrained;
use tokio::time::{Instant, sleep, timeout};

use super::grpc;
use super::reader::{STREAM_WINDOW_BYTES, next_chunk};
use super::socket::{Batching, DRAIN_TIMEOUT, Socket};
use super::writer::{Chunk, send_all};
use crate::connection::Connection;
use crate::counters::Completion;
use crate::http::Body;
use crate::memory::Usage;
use crate::message::Requests;

/// The flow control window for all requests of a connection together.
const CONNECTION_WINDOW_BYTES: u32 = 4 << 20;
/// The maximum size of the headers of one request.
const HEADERS_BYTES_MAX: u32 = 16 << 10;
/// A stream pauses while `h2` buffers this many bytes of its output.
const SEND_BUFFER_BYTES_MAX: usize = 128 << 10;
/// The estimated memory of an open call with a small request.
const CALL_BYTES: usize = 4 << 10;

struct Task {
    connection: Arc<Connection>,
    h2: h2::server::Connection<Batching, Chunk>,
    socket: Batching,
    calls: FuturesUnordered<BoxFuture<'static, Option<Completion>>>,
    /// A buffer for the unary calls that complete in one wakeup.
    completions: Vec<Completion>,
    placement: Placement,
    /// Whether the newest call belongs to the KV service. No other call starts on the replica's
    /// thread.
    is_kv_call: bool,
    /// Whether the replica has begun to stop, so that only the calls in flight complete.
    is_draining: bool,
}

/// Serves a connection until the client closes it or the replica begins to stop.
pub(super) async fn serve(socket: Socket, connection: Arc<Connection>) -> io::Result<()> {
    let (socket, streams_max) = (Batching::new(socket), connection.options.streams_max);
    let handshake = Builder::new()
        .initial_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEADERS_BYTES_MAX)
        .max_send_buffer_size(SEND_BUFFER_BYTES_MAX)
        .max_concurrent_streams(streams_max)
        // Allow as many pending resets as there can be streams, because a well-behaved client may
        // cancel all its calls at once, and may do so repeatedly.
        .max_pending_accept_reset_streams(streams_max as usize)
        .max_local_error_reset_streams(None)
        .handshake(socket.clone());
    let h2 = handshake.await.map_err(io::Error::other)?;
    let memory = Arc::clone(&connection.memory);
    let (mut stopping, mut stall) = (pin!(connection.service.stopping()), pin!(memory.stall()));
    let (calls, placement) = (FuturesUnordered::new(), Placement::ClientThread { waits: 0 });
    let mut task = Box::new(Task {
        connection,
        h2,
        socket,
        calls,
        completions: Vec::new(),
        placement,
        is_kv_call: false,
        is_draining: false,
    });
    loop {
        let next = tokio::select! {
            biased;
            () = &mut stopping => break,
            next = poll_fn(|cx| task.poll_until_move(cx)) => next?,
            error = &mut stall => return Err(error),
        };
        let Move::Inline(slot) = next else { return Ok(()) };
        let Some(back) = slot.run(task.run_inline(Handle::current())).await?? else {
            return Ok(());
        };
        task = back;
        task.settle(Placement::ClientThread { waits: 0 });
    }
    task.connection.sequential.close();
    // GOAWAY makes the client send new calls to another node, or reconnect to the new replica.
    task.h2.graceful_shutdown();
    task.is_draining = true;
    timeout(DRAIN_TIMEOUT, poll_fn(|cx| task.poll_calls(cx))).await?
}

impl Task {
    /// Serves the connection on the replica's thread. Returns the connection if it must move back
    /// to a client thread, or `None` if it has closed.
    async fn run_inline(mut self: Box<Self>, clients: Handle) -> io::Result<Option<Box<Task>>> {
        self.settle(Placement::Inline);
        let stopping = self.connection.service.stopping();
        let served = poll_fn(|cx| {
            // Create the calls' timers and tasks on the clients' runtime, because they may outlive
            // the replica's runtime.
            let _guard = clients.enter();
            self.poll_until_move(cx)
        });
        let next = tokio::select! {
            biased;
            next = served => next?,
            () = sleep(INLINE_TERM) => Move::ToClientThread,
            () = stopping => Move::ToClientThread,
        };
        Ok(matches!(next, Move::ToClientThread).then_some(self))
    }

    /// Records that the connection has moved to the current thread.
    fn settle(&mut self, placement: Placement) {
        self.placement = placement;
        self.socket.adopt();
    }

    /// Serves the connection until it closes or must move to another thread.
    fn poll_until_move(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Move>> {
        if self.poll_h2(cx)?.is_ready() {
            return Poll::Ready(Ok(Move::End));
        }
        let is_light = self.calls.len() <= 1 && self.connection.memory.bytes() <= LIGHT_BYTES_MAX;
        if self.placement == Placement::Inline && !(is_light && self.is_kv_call) {
            return Poll::Ready(Ok(Move::ToClientThread));
        }
        self.connection.sequential.permit(is_light);
        if self.poll_calls(cx)?.is_ready() {
            return Poll::Ready(Ok(Move::End));
        }
        let Connection { service, memory, sequential, .. } = &*self.connection;
        let waits = sequential.is_running();
        let has_more = self.calls.len() > usize::from(waits);
        let load = Load { waits, bytes: memory.bytes(), has_more, requests: service.requests() };
        let next = self.placement.review(load, service.inline_slots());
        next.map_or(Poll::Pending, |next| Poll::Ready(Ok(next)))
    }

    /// Advances the calls and sends their output. Returns `Ready` once the connection has closed.
    fn poll_calls(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        // Poll the calls outside Tokio's cooperative budget, which all calls of this task share.
        // Once the budget was spent, every remaining call would be polled without making progress.
        // Streaming calls yield explicitly instead.
        let calls = poll_fn(|cx| {
            while let Poll::Ready(Some(completion)) = self.calls.poll_next_unpin(cx) {
                self.completions.extend(completion);
            }
            Poll::Ready(())
        });
        assert!(pin!(unconstrained(calls)).poll(cx).is_ready());
        Completion::record_all(&self.completions);
        self.completions.clear();
        let started = self.calls.len();
        if self.poll_h2(cx)?.is_ready() {
            return Poll::Ready(Ok(()));
        }
        if self.calls.len() > started {
            cx.waker().wake_by_ref();
        }
        match self.socket.poll_send(cx) {
            Poll::Ready(Err(error)) => Poll::Ready(Err(error)),
            Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
        }
    }

    /// Lets `h2` read and write frames, and starts the calls that have arrived. Returns `Ready`
    /// once the connection has closed.
    fn poll_h2(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut now = None;
        while let Some(accepted) = std::task::ready!(self.h2.poll_accept(cx)) {
            let (request, responder) = accepted.map_err(io::Error::other)?;
            self.start(request, responder, *now.get_or_insert_with(Instant::now));
        }
        Poll::Ready(Ok(()))
    }

    fn start(
        &mut self,
        request: Request<RecvStream>,
        mut responder: SendResponse<Chunk>,
        now: Instant,
    ) {
        if self.is_draining {
            // Refuse the stream, which makes gRPC repeat the call on another connection. An error
            // status would end the watches of a Go client whose new login it answers.
            return responder.send_reset(h2::Reason::REFUSED_STREAM);
        }
        let (connection, is_grpc) = (Arc::clone(&self.connection), grpc::is_call(&request));
        self.is_kv_call = request.uri().path().starts_with("/etcdserverpb.KV/");
        match connection.memory.reserve(CALL_BYTES) {
            Ok(charge) if is_grpc => self.calls.push(Box::pin(async move {
                let completion = grpc::serve(&connection, request, responder, now).await;
                drop(charge);
                completion
            })),
            Ok(charge) => {
                let served = serve_http(connection, request, responder);
                self.calls.push(Box::pin(served.map(|_| {
                    drop(charge);
                    None
                })));
            }
            Err(status) if is_grpc => grpc::reject(&request, responder, status),
            Err(_) => responder.send_reset(h2::Reason::REFUSED_STREAM),
        }
    }
}

/// Serves an HTTP request that is not a gRPC call. Fails if the client has canceled the request.
async fn serve_http(
    connection: Arc<Connection>,
    request: Request<RecvStream>,
    mut responder: SendResponse<Chunk>,
) -> Result<(), h2::Error> {
    let (memory, is_head) = (Arc::clone(&connection.memory), request.method() == Method::HEAD);
    let request = request.map(|body| -> Requests<_> {
        let next = |mut body| async move { Some((next_chunk(&mut body).await?, body)) };
        Box::pin(stream::unfold(body, next).fuse())
    });
    let (head, body) = tokio::select! {
        response = crate::http::handle(connection, request) => response.into_parts(),
        reset = poll_fn(|cx| responder.poll_reset(cx)) => return reset.map(drop),
    };
    let mut stream = responder.send_response(Response::from_parts(head, ()), is_head)?;
    let last = match body {
        _ if is_head => return Ok(()),
        Body::Full(bytes) => bytes,
        Body::Stream(parts) => match send_all(&mut stream, parts, &memory).await {
            Ok(()) => bytes::Bytes::new(),
            // Return without ending the stream. Dropping an unfinished stream resets it, which
            // aborts the response.
            Err(_) => return Ok(()),
        },
    };
    stream.send_data(Chunk::new(last, Usage::Reply, &memory), true)
}
