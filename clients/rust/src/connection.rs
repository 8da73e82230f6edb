//! A low-level pipelined connection for high-throughput tools.
//!
//! A [`Connection`] has no background task, timer, channel or lock. Unlike
//! [`Client`](crate::Client), it leaves retries, leader discovery and sessions to the caller. It
//! batches all queued requests into one write and reads all available responses together.
//!
//! ```no_run
//! # async fn example() -> Result<(), holdfast_client::Error> {
//! use holdfast_client::Connection;
//! use holdfast_client::protocol::{Hello, Origin};
//!
//! let mut connection = Connection::connect("127.0.0.1:7400", &Hello::new("load")).await?;
//! let mut replies = Vec::new();
//! for _ in 0..64 {
//!     connection.submit_put(Origin::NONE, b"key", b"value");
//! }
//! let mut answered = 0;
//! while answered < 64 {
//!     connection.exchange(&mut replies).await?;
//!     for reply in replies.drain(..) {
//!         answered += 1;
//!         println!("{}: {:?}", reply.request_id, reply.response);
//!     }
//! }
//! # Ok(()) }
//! ```

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, BytesMut};
use protocol::{
    BulkRequest, BulkResponse, Certainty, Consistency, ErrorCode, Frame, HANDSHAKE_BODY_BYTES_MAX,
    Hello, Login, Origin, Request, Response, Welcome, frame,
};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncReadExt, AsyncWrite};
use tokio::net::TcpStream;

use crate::Error;
use crate::core::{decode_welcome, reply_body_bytes_max};
use crate::resolver::{self, NodeAddr};
use crate::tls::{Connector, Stream, Tls, refusal, wrap_stream};

/// How much space the input buffer reserves for socket reads, in bytes.
const READ_BYTES: usize = 64 * 1024;

/// A response and the ID of its request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reply {
    /// The ID returned when the request was submitted; 0 for a connection-level error.
    pub request_id: u64,
    /// The node's decoded response to the request.
    pub response: Response,
}

/// A pipelined connection to one node, without retries, timeouts, leader discovery or sessions.
///
/// Queue requests with [`Connection::submit`], then call [`Connection::exchange`] to send them and
/// collect the responses. Applications should use [`Client`](crate::Client).
///
/// The keys and values of responses share a read buffer of 64 KiB or more. Copy those that you keep.
pub struct Connection {
    stream: Stream,
    addr: String,
    welcome: Welcome,
    out: BytesMut,
    input: BytesMut,
    next_request_id: u64,
}

impl Connection {
    /// Connects to the node at `addr` (`host:port`) without TLS, and performs the handshake.
    pub async fn connect(addr: &str, hello: &Hello) -> Result<Connection, Error> {
        Connection::connect_with(addr, hello, None).await
    }

    /// Connects to the node at `addr` (`host:port`), over TLS if `tls` is set, and performs the
    /// handshake.
    pub async fn connect_with(
        addr: &str,
        hello: &Hello,
        tls: Option<&Tls>,
    ) -> Result<Connection, Error> {
        Connection::log_in(addr, hello, tls, None).await
    }

    /// Like [`Connection::connect_with`], but also authenticates with `login` if it is set.
    pub(crate) async fn log_in(
        addr: &str,
        hello: &Hello,
        tls: Option<&Tls>,
        login: Option<&Login>,
    ) -> Result<Connection, Error> {
        let tls = tls.map(Tls::connector).transpose()?;
        let addrs =
            NodeAddr::of(addr).addresses().await.map_err(|error| unreachable(addr, &error))?;
        let mut out = BytesMut::new();
        match login {
            Some(login) => login.encode_into(hello, 1, &mut out),
            None => hello.encode_into(1, &mut out),
        }
        // The first node that responds or fails decides, so that the error of an address without a
        // node cannot hide a rejected certificate.
        let greeted = resolver::race(addrs, |peer| {
            let (tls, addr, out) = (tls.clone(), addr.to_owned(), out.clone());
            async move {
                let stream = TcpStream::connect(peer).await?;
                Ok(Handshake::run(stream, tls.as_ref(), &addr, out).await)
            }
        });
        let (wire, reply) = greeted.await.flatten().map_err(|error| unreachable(addr, &error))?;
        let welcome = decode_welcome(reply.header.kind, reply.body)
            .map_err(|error| Error::UnexpectedReply { problem: format!("{addr}: {error}") })??;
        let Handshake { stream, out, input } = wire;
        let addr = addr.to_owned();
        Ok(Connection { stream, addr, welcome, out, input, next_request_id: 2 })
    }

    /// Returns the server's handshake response, including its limits.
    pub fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    /// Returns the address of the connected node.
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Queues a request and returns its request ID.
    pub fn submit(&mut self, request: &Request) -> u64 {
        let id = self.take_id();
        request.encode_into(id, &mut self.out);
        id
    }

    /// Queues a put from borrowed bytes and returns its request ID.
    pub fn submit_put(&mut self, origin: Origin, key: &[u8], value: &[u8]) -> u64 {
        let id = self.take_id();
        protocol::encode_put_request(id, origin, key, value, &mut self.out);
        id
    }

    /// Queues a get of a borrowed key and returns its request ID.
    pub fn submit_get(&mut self, consistency: Consistency, key: &[u8]) -> u64 {
        let id = self.take_id();
        protocol::encode_get_request(id, consistency, key, &mut self.out);
        id
    }

    /// Returns the number of queued bytes that have not been sent yet.
    pub fn queued_bytes(&self) -> usize {
        self.out.len()
    }

    /// Sends the queued requests, waits for at least one response, and appends all received
    /// responses to `replies`.
    ///
    /// This method is cancel safe. After an error the connection is unusable, and the outcome of
    /// every unanswered request is unknown.
    pub async fn exchange(&mut self, replies: &mut Vec<Reply>) -> Result<(), Error> {
        poll_fn(|cx| self.poll_exchange(cx, replies)).await
    }

    /// The polling form of [`Connection::exchange`], for manually implemented futures.
    pub fn poll_exchange(
        &mut self,
        cx: &mut Context<'_>,
        replies: &mut Vec<Reply>,
    ) -> Poll<Result<(), Error>> {
        loop {
            ready!(self.poll_input(cx))?;
            if self.take_replies(replies)? > 0 {
                return Poll::Ready(Ok(()));
            }
        }
    }

    /// Sends `requests` and returns their responses in the same order, or the first error. After an
    /// error the connection is unusable.
    ///
    /// Requires: no other request is unanswered.
    pub(crate) async fn call_bulk(
        &mut self,
        requests: &[BulkRequest],
    ) -> Result<Vec<BulkResponse>, Error> {
        for request in requests {
            let id = self.take_id();
            request.encode_into(id, &mut self.out);
        }
        let mut responses = BTreeMap::new();
        while responses.len() < requests.len() {
            let Some(Frame { header, body }) = self.take_frame()? else {
                poll_fn(|cx| self.poll_input(cx)).await?;
                continue;
            };
            if let Ok(Response::Error(error)) = Response::decode(header.kind, body.clone()) {
                return Err(error.into());
            }
            let response = BulkResponse::decode(header.kind, body).map_err(malformed)?;
            responses.insert(header.request_id, response);
        }
        Ok(responses.into_values().collect())
    }

    /// Sends the queued requests, and waits until more input has arrived.
    fn poll_input(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Error>> {
        // Only a write error returns here. If the write is still blocked, go on to read: the server
        // may be waiting for this client to read its responses, so waiting for the write could
        // deadlock.
        if let Poll::Ready(Err(error)) = self.poll_send(cx) {
            return Poll::Ready(Err(self.lost(&error)));
        }
        self.poll_receive(cx).map_err(|error| self.lost(&error))
    }

    fn take_id(&mut self) -> u64 {
        let id = self.next_request_id;
        self.next_request_id += 1;
        id
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        poll_write_all(&mut self.stream, cx, &mut self.out)
    }

    fn poll_receive(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        poll_read_some(&mut self.stream, cx, &mut self.input)
    }

    /// Appends every fully received response to `replies` and returns the number appended.
    fn take_replies(&mut self, replies: &mut Vec<Reply>) -> Result<usize, Error> {
        let before = replies.len();
        while let Some(Frame { header, body }) = self.take_frame()? {
            let response = Response::decode(header.kind, body).map_err(malformed)?;
            replies.push(Reply { request_id: header.request_id, response });
        }
        Ok(replies.len() - before)
    }

    fn take_frame(&mut self) -> Result<Option<Frame>, Error> {
        frame::decode(&mut self.input, reply_body_bytes_max()).map_err(malformed)
    }

    fn lost(&self, error: &io::Error) -> Error {
        Error::Disconnected {
            certainty: Certainty::Unknown,
            problem: format!("{}: {error}", self.addr),
        }
    }
}

impl fmt::Debug for Connection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Connection").field("addr", &self.addr).finish_non_exhaustive()
    }
}

/// A connection that has not completed the handshake yet.
struct Handshake {
    stream: Stream,
    out: BytesMut,
    input: BytesMut,
}

impl Handshake {
    /// Sends the hello in `out`, and returns the node's first frame.
    async fn run(
        stream: TcpStream,
        tls: Option<&Connector>,
        addr: &str,
        out: BytesMut,
    ) -> io::Result<(Handshake, Frame)> {
        configure_socket(&stream)?;
        let stream = wrap_stream(tls, addr, stream).await?;
        let mut wire = Handshake { stream, out, input: BytesMut::new() };
        let reply = wire.first_frame().await?;
        Ok((wire, reply))
    }

    async fn first_frame(&mut self) -> io::Result<Frame> {
        loop {
            if let Some(frame) = frame::decode(&mut self.input, HANDSHAKE_BODY_BYTES_MAX)
                .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?
            {
                return Ok(frame);
            }
            poll_fn(|cx| {
                if let Poll::Ready(Err(error)) = poll_write_all(&mut self.stream, cx, &mut self.out)
                {
                    return Poll::Ready(Err(error));
                }
                poll_read_some(&mut self.stream, cx, &mut self.input)
            })
            .await?;
        }
    }
}

/// Enables `TCP_NODELAY` and TCP keepalive. Keepalive detects a dead peer after 90 s, even on an
/// idle connection.
pub(crate) fn configure_socket(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keep_alive = TcpKeepalive::new()
        .with_time(Duration::from_mins(1))
        .with_interval(Duration::from_secs(10))
        .with_retries(3);
    SockRef::from(stream).set_tcp_keepalive(&keep_alive)
}

/// Writes `out` until it is empty or the socket is full.
pub(crate) fn poll_write_all(
    stream: &mut Stream,
    cx: &mut Context<'_>,
    out: &mut impl Buf,
) -> Poll<io::Result<()>> {
    while out.has_remaining() {
        match ready!(Pin::new(&mut *stream).poll_write(cx, out.chunk()))? {
            0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
            written => out.advance(written),
        }
    }
    // Flush the stream, because the TLS layer may still hold the last bytes in its buffer.
    Pin::new(stream).poll_flush(cx)
}

/// Reads from the socket once. End of stream is an error.
pub(crate) fn poll_read_some(
    stream: &mut Stream,
    cx: &mut Context<'_>,
    input: &mut BytesMut,
) -> Poll<io::Result<()>> {
    if input.capacity() - input.len() < READ_BYTES / 2 {
        input.reserve(READ_BYTES);
    }
    match ready!(pin!(stream.read_buf(input)).poll(cx))? {
        0 => Poll::Ready(Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "the server closed the connection",
        ))),
        _ => Poll::Ready(Ok(())),
    }
}

fn malformed(error: impl Display) -> Error {
    Error::UnexpectedReply { problem: error.to_string() }
}

fn unreachable(addr: &str, error: &io::Error) -> Error {
    if let Some(why) = refusal(error) {
        let refusal = format!("{addr}: {why}");
        return Error::Refused(protocol::Error::not_done(ErrorCode::Unauthenticated, refusal));
    }
    Error::Disconnected {
        certainty: Certainty::NotDone,
        problem: format!("cannot reach {addr}: {error}"),
    }
}
