//! Serves an HTTP/1.1 connection, which carries the JSON gateway and the plain HTTP routes.

use std::convert::Infallible;
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use futures_util::{StreamExt, stream};
use http::header::CONNECTION;
use http::{HeaderValue, Request, Response};
use hyper::body::{Body as _, Frame, Incoming, SizeHint};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use service::clients::closed;
use service::transport::{CLOSE_TIMEOUT, LINGER_TIMEOUT};
use tokio::time::timeout;

use super::socket::Socket;
use crate::connection::Connection;
use crate::errors;
use crate::http::{Body, handle, handle_while_starting};
use crate::memory::{Charge, Memory, Usage};
use crate::message::Requests;
use crate::status::Status;

/// The size of each of the connection's two buffers, which also limits the headers of a request.
const BUFFER_BYTES_MAX: usize = 64 << 10;
/// The most header fields of a request.
const HEADERS_MAX: usize = 1_024;
/// How long a connection may be idle between requests, or take to send a request's headers.
const IDLE_TIMEOUT: Duration = Duration::from_mins(5);

/// A response body whose chunks are charged to the connection's memory account.
struct ChargedBody {
    body: Option<Body>,
    memory: Arc<Memory>,
}

/// A part of a response body, which stays charged until the library has written it.
struct Chunk {
    bytes: Bytes,
    _charge: Charge,
}

/// Serves a connection until the client closes it or the node drains it. If the node is not serving
/// yet, `connection` is an error with the reason, and only one request is answered.
pub(super) async fn serve(
    socket: Socket,
    connection: Result<Arc<Connection>, String>,
) -> io::Result<()> {
    let mut builder = Builder::new();
    builder
        .max_buf_size(BUFFER_BYTES_MAX)
        // Otherwise the library copies each body into a buffer, which keeps its capacity.
        .writev(true)
        .max_headers(HEADERS_MAX)
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE_TIMEOUT);
    let connection = match connection {
        Ok(connection) => connection,
        Err(reason) => return serve_while_starting(socket, builder, &reason).await,
    };
    let socket = socket.charged_to(Arc::clone(&connection.memory));
    let (drain, mut closing) = (connection.service.drain(), connection.service.closing());
    let guard = drain.guard();
    let drained = async {
        drain.begun().await;
        // Wait for one more request. Only a response can tell the client to leave, and closing an
        // idle connection fails a request that is on its way.
        timeout(LINGER_TIMEOUT, closed(&mut closing)).await.ok();
    };
    let service = service_fn(|request| respond(Arc::clone(&connection), request));
    let mut served = pin!(builder.serve_connection(TokioIo::new(socket), service));
    tokio::select! {
        biased;
        result = served.as_mut() => return result.map_err(io::Error::other),
        error = connection.memory.eviction() => return Err(error),
        () = drained => served.as_mut().graceful_shutdown(),
        () = connection.login_overdue() => served.as_mut().graceful_shutdown(),
    }
    drop(guard);
    timeout(CLOSE_TIMEOUT, served).await?.map_err(io::Error::other)
}

async fn serve_while_starting(
    socket: Socket,
    mut builder: Builder,
    reason: &str,
) -> io::Result<()> {
    let service = service_fn(|request: Request<Incoming>| {
        std::future::ready(Ok::<_, Infallible>(handle_while_starting(request.uri().path(), reason)))
    });
    let served = builder.keep_alive(false).serve_connection(TokioIo::new(socket), service);
    timeout(CLOSE_TIMEOUT, served).await?.map_err(io::Error::other)
}

async fn respond(
    connection: Arc<Connection>,
    request: Request<Incoming>,
) -> Result<Response<ChargedBody>, Infallible> {
    let memory = Arc::clone(&connection.memory);
    let drain = Arc::clone(connection.service.drain());
    let _guard = drain.guard();
    let mut response = handle(connection, request.map(chunks)).await;
    if drain.has_begun() {
        response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    }
    Ok(response.map(|body| ChargedBody { body: Some(body), memory }))
}

fn chunks(body: Incoming) -> Requests<Bytes> {
    let next = |mut body: Incoming| async move {
        let frame = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await?;
        let chunk = frame.map(|frame| frame.into_data().unwrap_or_default());
        Some((chunk.map_err(|_| errors::CANCELED), body))
    };
    Box::pin(stream::unfold(body, next).fuse())
}

impl hyper::body::Body for ChargedBody {
    type Data = Chunk;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Chunk>, Status>>> {
        let next = match &mut self.body {
            Some(Body::Stream(parts)) => ready!(parts.poll_next_unpin(cx)),
            Some(Body::Full(bytes)) => {
                let bytes = std::mem::take(bytes);
                self.body = None;
                Some(Ok(bytes))
            }
            None => None,
        };
        let frame = |bytes| Frame::data(Chunk::new(bytes, &self.memory));
        Poll::Ready(next.map(|bytes| bytes.map(frame)))
    }

    fn size_hint(&self) -> SizeHint {
        match &self.body {
            Some(Body::Full(bytes)) => SizeHint::with_exact(bytes.len() as u64),
            Some(Body::Stream(_)) => SizeHint::default(),
            None => SizeHint::with_exact(0),
        }
    }
}

impl Chunk {
    fn new(bytes: Bytes, memory: &Arc<Memory>) -> Chunk {
        Chunk { _charge: memory.charge(Usage::Stream, size_of::<Chunk>() + bytes.len()), bytes }
    }
}

impl Buf for Chunk {
    fn remaining(&self) -> usize {
        self.bytes.len()
    }

    fn chunk(&self) -> &[u8] {
        &self.bytes
    }

    fn advance(&mut self, count: usize) {
        self.bytes.advance(count);
    }
}
