//! A TLS connection that fails once the remote certificate is revoked, or its CA is removed.
//!
//! A read or write costs one atomic load and one comparison of wakers. No list is consulted: the
//! reload that revokes the certificate sets a flag and wakes the connection's task.

use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::task::{Context, Poll, Waker};

use rustls::pki_types::{CertificateDer, UnixTime};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::crl::Link;

/// A TLS connection whose reads and writes fail once the remote certificate is revoked, including
/// those that are waiting.
#[derive(Debug)]
pub struct Revocable {
    pub(crate) stream: TlsStream<TcpStream>,
    watch: Arc<Watch>,
    /// A copy of the wakers in `watch`, which can be compared without a lock.
    registered: Wakers,
}

/// The part of a connection that a reload of the lists or of the CA file can reach.
#[derive(Debug)]
pub(crate) struct Watch {
    /// The verified chain, as revocation lists identify it. Empty without such lists.
    pub(crate) chain: Vec<Link>,
    /// The remote side's certificates, and the time of the handshake that verified them.
    pub(crate) presented: Vec<CertificateDer<'static>>,
    pub(crate) verified_at: UnixTime,
    pub(crate) local: SocketAddr,
    pub(crate) remote: SocketAddr,
    is_revoked: AtomicBool,
    wakers: Mutex<Wakers>,
}

/// The open connections whose remote side has presented a certificate.
#[derive(Debug, Default)]
pub(crate) struct Watches(Mutex<Vec<Weak<Watch>>>);

/// The last task that used each [`Direction`].
type Wakers = [Option<Waker>; 2];

#[derive(Clone, Copy)]
enum Direction {
    Read,
    Write,
}

impl Watch {
    pub(crate) fn new(
        chain: Vec<Link>,
        presented: &[CertificateDer<'static>],
        socket: &TcpStream,
    ) -> io::Result<Watch> {
        Ok(Watch {
            chain,
            presented: presented.to_vec(),
            verified_at: UnixTime::now(),
            local: socket.local_addr()?,
            remote: socket.peer_addr()?,
            is_revoked: AtomicBool::new(false),
            wakers: Mutex::default(),
        })
    }

    /// Makes the connection fail. Returns false if it was revoked before.
    pub(crate) fn revoke(&self) -> bool {
        let was_revoked = self.is_revoked.swap(true, Ordering::AcqRel);
        let wakers =
            std::mem::take(&mut *self.wakers.lock().unwrap_or_else(PoisonError::into_inner));
        wakers.into_iter().flatten().for_each(Waker::wake);
        !was_revoked
    }
}

impl Watches {
    pub(crate) fn add(&self, watch: &Arc<Watch>) {
        let mut watches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if watches.len() == watches.capacity() {
            watches.retain(|watch| watch.strong_count() > 0);
            // Leave room for as many again, so that the cost per connection stays constant.
            let open = watches.len();
            watches.reserve(open);
        }
        watches.push(Arc::downgrade(watch));
    }

    pub(crate) fn open(&self) -> Vec<Arc<Watch>> {
        let watches = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        watches.iter().filter_map(Weak::upgrade).collect()
    }
}

impl Revocable {
    pub(crate) fn new(stream: TlsStream<TcpStream>, watch: Arc<Watch>) -> Revocable {
        Revocable { stream, watch, registered: Wakers::default() }
    }

    /// Returns the stream unless the certificate is revoked. The waker is registered before the
    /// flag is read, so a concurrent revocation is either seen or wakes the task.
    fn checked(
        &mut self,
        direction: Direction,
        cx: &Context<'_>,
    ) -> io::Result<Pin<&mut TlsStream<TcpStream>>> {
        let registered = &mut self.registered[direction as usize];
        if !registered.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            *registered = Some(cx.waker().clone());
            let mut wakers = self.watch.wakers.lock().unwrap_or_else(PoisonError::into_inner);
            wakers[direction as usize].clone_from(registered);
        }
        if self.watch.is_revoked.load(Ordering::Acquire) {
            let reason = "the remote certificate is revoked or no longer trusted";
            return Err(io::Error::new(io::ErrorKind::ConnectionAborted, reason));
        }
        Ok(Pin::new(&mut self.stream))
    }
}

impl AsyncRead for Revocable {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.get_mut().checked(Direction::Read, cx)?.poll_read(cx, buffer)
    }
}

impl AsyncWrite for Revocable {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().checked(Direction::Write, cx)?.poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.get_mut().checked(Direction::Write, cx)?.poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(Direction::Write, cx)?.poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.get_mut().checked(Direction::Write, cx)?.poll_shutdown(cx)
    }
}
