//! The socket of a connection, with its buffers and their charge to the node's memory budget.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use service::budget::{Holder, Pool, Reservation, SMALL_BYTES, Traffic};
use service::pacing::Pacer;
use service::socket::{finish, write_some};
use service::transport::{READ_BYTES_MAX, READ_BYTES_MIN, TRANSFER_TIMEOUT};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadHalf, WriteHalf};
use tokio::time::{Instant, sleep, sleep_until};

use crate::wire::LENGTH_BYTES;

/// How often a large request asks for memory again.
const RESERVE_RETRY: Duration = Duration::from_millis(20);

pub(super) struct Transport<S> {
    read: ReadHalf<S>,
    write: WriteHalf<S>,
    pub(super) input: BytesMut,
    pub(super) output: BytesMut,
    is_unflushed: bool,
    /// The size of the large frame that is arriving, or 0.
    reserved: usize,
    /// The memory of the unanswered requests.
    request_bytes: usize,
    /// Since when the node has waited for the client to continue a frame or to read a response.
    awaited_since: Option<Instant>,
    memory: Reservation,
    pacer: Pacer,
}

impl<S: AsyncRead + AsyncWrite + Unpin> Transport<S> {
    pub(super) fn new(stream: S, holder: Arc<Holder>) -> Transport<S> {
        let (read, write) = tokio::io::split(stream);
        Transport {
            read,
            write,
            input: BytesMut::new(),
            output: BytesMut::new(),
            is_unflushed: false,
            reserved: 0,
            request_bytes: 0,
            awaited_since: None,
            memory: Reservation::of(holder),
            pacer: Pacer::default(),
        }
    }

    pub(super) fn holder(&self) -> &Arc<Holder> {
        self.memory.holder()
    }

    pub(super) fn has_output(&self) -> bool {
        self.is_unflushed || !self.output.is_empty()
    }

    /// Removes a complete frame of `bytes` from the input, and returns it without its length. It stays
    /// charged until the next call of [`Transport::set_request_bytes`].
    pub(super) fn take_frame(&mut self, bytes: usize) -> Bytes {
        let mut frame = self.input.split_to(bytes).freeze();
        if std::mem::take(&mut self.reserved) > 0 {
            self.input = BytesMut::from(&self.input[..]);
        }
        self.request_bytes = bytes;
        frame.advance(LENGTH_BYTES);
        frame
    }

    /// Sets the memory that the unanswered requests take.
    pub(super) fn set_request_bytes(&mut self, bytes: usize) {
        self.request_bytes = bytes;
    }

    /// Writes some output, or reads some input while that is shorter than `wanted` bytes. If
    /// `is_expected`, the client has begun a frame of that size, and must continue it.
    ///
    /// Fails with [`io::ErrorKind::UnexpectedEof`] when the client closes the connection. This method is
    /// cancel safe.
    pub(super) async fn transfer(&mut self, wanted: usize, is_expected: bool) -> io::Result<()> {
        let (has_output, lacks_input) = (self.has_output(), self.input.len() < wanted);
        let may_read = lacks_input && self.make_room(wanted);
        if !has_output {
            self.output = BytesMut::new();
        }
        let input_bytes = self.reserved.max(self.input.len());
        self.memory.hold(input_bytes + self.request_bytes + self.output.len());
        let is_awaited = has_output || lacks_input && is_expected;
        self.awaited_since = is_awaited.then(|| self.awaited_since.unwrap_or_else(Instant::now));
        let stalled = self.awaited_since.map(|since| since + TRANSFER_TIMEOUT);
        let (holder, mut traffic) = (self.memory.holder(), Traffic::default());
        let bytes = tokio::select! {
            biased;
            error = poll_fn(|cx| holder.poll_eviction(cx)) => {
                (self.input, self.output) = (BytesMut::new(), BytesMut::new());
                return Err(io::Error::other(error));
            }
            written = write_some(&mut self.write, &mut self.output, &mut self.is_unflushed), if has_output => {
                let bytes = written?;
                traffic.sent_bytes = bytes as u64;
                bytes
            }
            read = self.read.read_buf(&mut self.input), if may_read => {
                let bytes = Some(read?).filter(|it| *it > 0).ok_or(io::ErrorKind::UnexpectedEof)?;
                traffic.received_bytes = bytes as u64;
                bytes
            }
            () = async { sleep_until(stalled.unwrap_or_else(Instant::now)).await }, if is_awaited => {
                let message = "the client has stalled, or the node has no memory for its request";
                return Err(io::Error::new(io::ErrorKind::TimedOut, message));
            }
            () = async { sleep(RESERVE_RETRY).await }, if lacks_input && !may_read => return Ok(()),
        };
        holder.count(traffic);
        self.awaited_since = None;
        self.pacer.advance(bytes).await;
        Ok(())
    }

    /// Writes the remaining output, and closes the connection.
    pub(super) async fn close(self) -> io::Result<()> {
        finish(&mut self.read.unsplit(self.write), &self.output).await
    }

    /// Prepares the input for `wanted` bytes. Returns false if the memory budget has no room for them.
    fn make_room(&mut self, wanted: usize) -> bool {
        if wanted <= SMALL_BYTES {
            let missing = wanted - self.input.len();
            self.input.reserve(missing.clamp(READ_BYTES_MIN, READ_BYTES_MAX));
        } else if self.reserved < wanted {
            if !self.memory.has_room(Pool::Requests, wanted) {
                return false;
            }
            self.reserved = wanted;
            self.input.reserve(wanted - self.input.len() + READ_BYTES_MIN);
        }
        true
    }
}
