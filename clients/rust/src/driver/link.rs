//! The socket and the buffers of an established connection.

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::task::{Context, Poll, ready};

use bytes::{Buf, Bytes, BytesMut};
use protocol::{HANDSHAKE_BODY_BYTES_MAX, Header, frame};

use super::Event;
use crate::connection::{poll_read_some, poll_write_all};
use crate::core::reply_body_bytes_max;
use crate::tls::Stream;

pub(super) struct Link {
    stream: Stream,
    peer: SocketAddr,
    input: BytesMut,
    /// The header and the size of each verified frame at the front of `input`.
    frames: Vec<(Header, usize)>,
    body_bytes_max: u32,
    /// The bytes that the socket has not accepted yet.
    unsent: VecDeque<Bytes>,
    /// Whether the last write did not complete because the socket was full.
    is_full: bool,
    is_open: bool,
}

impl Link {
    pub(super) fn new(stream: Stream, peer: SocketAddr) -> Link {
        Link {
            stream,
            peer,
            input: BytesMut::new(),
            frames: Vec::new(),
            body_bytes_max: HANDSHAKE_BODY_BYTES_MAX,
            unsent: VecDeque::new(),
            is_full: false,
            is_open: true,
        }
    }

    pub(super) fn peer(&self) -> SocketAddr {
        self.peer
    }

    /// Returns false once the link has reported a failure.
    pub(super) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(super) fn queue(&mut self, bytes: Bytes) {
        self.unsent.push_back(bytes);
    }

    /// Reads from the socket once, and verifies the frames that are complete.
    ///
    /// Requires: [`Link::take_frames`] has run since the last read.
    pub(super) fn poll_read(
        &mut self,
        cx: &mut Context<'_>,
        mut report: impl FnMut(Event),
    ) -> Poll<()> {
        if let Err(error) = ready!(poll_read_some(&mut self.stream, cx, &mut self.input)) {
            self.is_open = false;
            report(Event::Disconnected(error));
            return Poll::Ready(());
        }
        let after_handshake = reply_body_bytes_max();
        report(Event::Progressed);
        let mut rest = &self.input[..];
        loop {
            match frame::verify(rest, self.body_bytes_max) {
                Ok(Some((header, frame_bytes))) => {
                    self.frames.push((header, frame_bytes));
                    rest = &rest[frame_bytes..];
                }
                Ok(None) => return Poll::Ready(()),
                Err(error) => {
                    self.is_open = false;
                    report(Event::Garbage(error));
                    return Poll::Ready(());
                }
            }
            self.body_bytes_max = after_handshake;
        }
    }

    /// Passes the header and the body of each verified frame to `handle`.
    pub(super) fn take_frames(&mut self, mut handle: impl FnMut(Header, &[u8])) {
        for (header, frame_bytes) in self.frames.drain(..) {
            handle(header, &self.input[frame::HEADER_BYTES..frame_bytes]);
            self.input.advance(frame_bytes);
        }
    }

    /// Writes the queued bytes until the socket is full.
    pub(super) fn poll_write(&mut self, cx: &mut Context<'_>, report: impl FnOnce(Event)) {
        let first_unsent = |link: &Link| (link.unsent.len(), link.unsent.front().map(Bytes::len));
        let before = first_unsent(self);
        let written = self.poll_flush(cx);
        let was_full = std::mem::replace(&mut self.is_full, written.is_pending());
        if let Poll::Ready(Err(error)) = written {
            self.is_open = false;
            report(Event::Disconnected(error));
        } else if was_full && first_unsent(self) != before {
            report(Event::Progressed);
        }
    }

    fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let Some(bytes) = self.unsent.front_mut() {
            ready!(poll_write_all(&mut self.stream, cx, bytes))?;
            self.unsent.pop_front();
        }
        Poll::Ready(Ok(()))
    }
}
