//! Adapts a client's stream for the HTTP/1.1 library: replays the bytes that identified the protocol,
//! and reports the traffic and the library's read buffer to the memory budget.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes};
use service::budget::Traffic;
use tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::memory::{Charge, Memory, Usage};

/// A stream whose first bytes have already been read.
pub(super) struct Socket {
    stream: Stream,
    unread: Bytes,
    /// The account of the connection, and the charge for the read buffer, which never shrinks.
    memory: Option<(Arc<Memory>, Charge)>,
}

impl Socket {
    pub(super) fn new(stream: Stream, unread: Bytes) -> Socket {
        Socket { stream, unread, memory: None }
    }

    pub(super) fn charged_to(self, memory: Arc<Memory>) -> Socket {
        let charge = memory.charge(Usage::OpenStream, 0);
        Socket { memory: Some((memory, charge)), ..self }
    }

    fn count(&self, received: usize, sent: usize) {
        if let Some((memory, _)) = &self.memory {
            let (received_bytes, sent_bytes) = (received as u64, sent as u64);
            memory.holder().count(Traffic { requests: 0, received_bytes, sent_bytes });
        }
    }
}

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if let Some((_, charge)) = &mut self.memory {
            charge.resize(charge.bytes().max(buffer.capacity()));
        }
        if self.unread.is_empty() {
            let before = buffer.filled().len();
            ready!(Pin::new(&mut self.stream).poll_read(cx, buffer))?;
            self.count(buffer.filled().len() - before, 0);
            return Poll::Ready(Ok(()));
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
        let sent = ready!(Pin::new(&mut self.stream).poll_write(cx, bytes))?;
        self.count(0, sent);
        Poll::Ready(Ok(sent))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let sent = ready!(Pin::new(&mut self.stream).poll_write_vectored(cx, parts))?;
        self.count(0, sent);
        Poll::Ready(Ok(sent))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
