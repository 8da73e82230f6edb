//! Adapts a client's stream for the HTTP libraries: replays the bytes that identified the protocol,
//! and batches writes.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::{Buf, Bytes};
use parking_lot::Mutex;
use tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// How long the requests in flight get to complete when a connection must close.
pub(super) const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// A batch is written to the socket once it has this size.
const BATCH_BYTES: usize = 64 << 10;
/// The largest write buffer that an idle connection keeps.
const KEPT_BYTES_MAX: usize = 4 << 10;

/// A stream whose first bytes have already been read.
pub(super) struct Socket {
    stream: Stream,
    unread: Bytes,
}

/// A socket that ignores flushes, and sends its output only in [`Batching::poll_send`] or when a
/// batch is full. `h2` flushes after every large frame, which would cost a system call and a TLS
/// record per response. Clones share the socket.
#[derive(Clone)]
pub(super) struct Batching(Arc<Mutex<Batch>>);

struct Batch {
    socket: Socket,
    output: Vec<u8>,
    /// The length of the part of `output` that the socket has accepted.
    written: usize,
}

impl Socket {
    pub(super) fn new(stream: Stream, unread: Bytes) -> Socket {
        Socket { stream, unread }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.unread.is_empty() {
            return Pin::new(&mut self.stream).poll_read(cx, buffer);
        }
        let length = self.unread.len().min(buffer.remaining());
        buffer.put_slice(&self.unread[..length]);
        self.unread.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

impl Batching {
    pub(super) fn new(socket: Socket) -> Batching {
        Batching(Arc::new(Mutex::new(Batch { socket, output: Vec::new(), written: 0 })))
    }

    /// Registers the socket with the current runtime.
    pub(super) fn adopt(&self) {
        if let Err(error) = self.0.lock().socket.stream.move_here() {
            tracing::debug!(%error, "cannot move the client socket to another thread");
        }
    }

    /// Sends all buffered output.
    pub(super) fn poll_send(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut batch = self.0.lock();
        ready!(batch.poll_drain(cx))?;
        if batch.output.capacity() > KEPT_BYTES_MAX {
            batch.output = Vec::new();
        }
        Pin::new(&mut batch.socket).poll_flush(cx)
    }
}

impl Batch {
    fn poll_drain(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.output.len() {
            let unwritten = &self.output[self.written..];
            match ready!(Pin::new(&mut self.socket).poll_write(cx, unwritten))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                bytes => self.written += bytes,
            }
        }
        self.output.clear();
        self.written = 0;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for Batching {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().socket).poll_read(cx, buffer)
    }
}

impl AsyncWrite for Batching {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let mut batch = self.0.lock();
        if batch.output.len() >= BATCH_BYTES {
            ready!(batch.poll_drain(cx))?;
        }
        let length = bytes.len().min(BATCH_BYTES - batch.output.len());
        batch.output.extend_from_slice(&bytes[..length]);
        Poll::Ready(Ok(length))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.0.lock().socket).poll_shutdown(cx)
    }
}
