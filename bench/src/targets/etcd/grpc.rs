//! A gRPC client that works in batches, so that it costs less than the server that it measures.
//!
//! Calls are appended to one buffer, which one socket write sends. One socket read yields the
//! [`Event`]s of all its frames. A call has no future, and allocates only if flow control delays it.
//! The client neither retries nor cancels calls.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use etcd_api::client::method::Method;
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) use self::calls::{CallId, Event};
use self::session::Session;
use super::protobuf::Encode;
use crate::targets::dial;
use crate::targets::pipeline::read_some;

mod calls;
mod headers;
mod session;
#[cfg(test)]
mod tests;

/// The receive window of the connection and of each call. It never blocks the server.
const WINDOW_BYTES: u32 = 1 << 30;

/// An HTTP/2 connection without TLS. Each call carries a tag `T`, which its last event returns.
pub(crate) struct Connection<T> {
    socket: TcpStream,
    input: BytesMut,
    session: Session<T>,
}

impl<T> Connection<T> {
    pub(crate) async fn open(addr: &str) -> io::Result<Connection<T>> {
        Connection::handshake(dial(addr).await?, addr, WINDOW_BYTES).await
    }

    /// Like [`Connection::open`], on a connected socket.
    pub(crate) async fn over(socket: TcpStream) -> io::Result<Connection<T>> {
        let addr = socket.peer_addr()?.to_string();
        Connection::handshake(socket, &addr, WINDOW_BYTES).await
    }

    /// Returns after the handshake, so that the server does not time out an idle connection.
    async fn handshake(
        socket: TcpStream,
        addr: &str,
        window_bytes: u32,
    ) -> io::Result<Connection<T>> {
        let session = Session::new(addr, window_bytes);
        let mut connection = Connection { socket, input: BytesMut::new(), session };
        poll_fn(|cx| connection.poll_until(cx, Session::has_settings)).await?;
        Ok(connection)
    }

    /// Queues a unary call.
    pub(crate) fn call(&mut self, method: Method, request: &dyn Encode, tag: T) {
        self.session.start(method, request, true, tag);
    }

    /// Queues a call with streams of requests and responses, and its first request.
    pub(crate) fn stream(&mut self, method: Method, request: &dyn Encode, tag: T) -> CallId {
        self.session.start(method, request, false, tag)
    }

    /// Queues another request of a streaming call. Does nothing if the call has ended.
    pub(crate) fn send(&mut self, call: CallId, request: &dyn Encode) {
        self.session.send(call, request);
    }

    /// Sends the queued requests, and returns `Poll::Ready` once [`Connection::next_event`] has an
    /// event. After an error, the connection is unusable.
    pub(crate) fn poll_exchange(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_until(cx, Session::has_events)
    }

    /// Sends the queued requests that flow control admits, without reading.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        self.socket.write_all_buf(self.session.output()).await
    }

    /// Removes the oldest received event. Its bytes share the read buffer, which is reused only if
    /// they are dropped before the next exchange.
    pub(crate) fn next_event(&mut self) -> Option<Event<T>> {
        self.session.next_event()
    }

    /// Waits for the next event. This method is cancel safe.
    pub(crate) async fn event(&mut self) -> io::Result<Event<T>> {
        poll_fn(|cx| self.poll_exchange(cx)).await?;
        Ok(self.next_event().expect("the exchange has yielded an event"))
    }

    /// Performs a unary call. Requires: no other call is open.
    pub(crate) async fn call_alone(
        &mut self,
        method: Method,
        request: &(impl Encode + Sync),
        tag: T,
    ) -> io::Result<Bytes> {
        self.call(method, request, tag);
        match self.event().await? {
            Event::Ended(_, response) => Ok(response?),
            Event::Message(_) => unreachable!("no streaming call is open"),
        }
    }

    fn poll_until(
        &mut self,
        cx: &mut Context<'_>,
        is_ready: fn(&Session<T>) -> bool,
    ) -> Poll<io::Result<()>> {
        loop {
            // Do not wait for a full send buffer to drain, because the server may be blocked on
            // writing its responses.
            let out = self.session.output();
            while !out.is_empty()
                && let Poll::Ready(written) = Pin::new(&mut self.socket).poll_write(cx, out)
            {
                out.advance(written?);
            }
            if is_ready(&self.session) {
                return Poll::Ready(Ok(()));
            }
            ready!(pin!(read_some(&mut self.socket, &mut self.input)).poll(cx))?;
            self.session.receive(&mut self.input)?;
        }
    }
}
