//! The socket of an HTTP/2 connection, and its read buffer.

use std::io::{self, IoSlice};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use service::budget::Traffic;
use service::socket::{adopt, finish};
use service::transport::{READ_BYTES_MAX, READ_BYTES_MIN};
use tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The most slices of one vectored write.
const SLICES_MAX: usize = 64;

/// The bytes between a client and the node: a socket, or a pipe of the simulator.
pub(crate) trait ByteStream: AsyncRead + AsyncWrite + Unpin + Send + 'static {
    /// Registers the stream with the current runtime.
    fn adopt(&mut self) {}
}

impl ByteStream for Stream {
    fn adopt(&mut self) {
        adopt(self);
    }
}

/// A client's socket.
pub(super) struct Wire<S> {
    pub(super) stream: S,
    /// The bytes that were read but not parsed.
    pub(super) input: BytesMut,
    /// The size of the allocation behind `input`, which `BytesMut` does not report after a split.
    input_bytes: usize,
    /// Earlier read buffers with their sizes, while requests in flight hold slices of them.
    retired: Vec<(BytesMut, usize)>,
    read_bytes: usize,
    /// Whether the client has closed its side.
    is_ended: bool,
    /// The bytes since the last [`Wire::take_traffic`].
    traffic: Traffic,
}

impl<S: ByteStream> Wire<S> {
    pub(super) fn new(stream: S, input: BytesMut) -> Wire<S> {
        let input_bytes = input.capacity();
        let (retired, read_bytes) = (Vec::new(), READ_BYTES_MIN);
        Wire {
            stream,
            input,
            input_bytes,
            retired,
            read_bytes,
            is_ended: false,
            traffic: Traffic::default(),
        }
    }

    pub(super) fn is_ended(&self) -> bool {
        self.is_ended
    }

    pub(super) fn take_traffic(&mut self) -> Traffic {
        std::mem::take(&mut self.traffic)
    }

    /// Frees the read buffers that are no longer used, and returns the size of the others.
    pub(super) fn memory_bytes(&mut self) -> usize {
        // Reclaiming a whole buffer succeeds only if no slice of it remains.
        self.retired.retain_mut(|(buffer, bytes)| !buffer.try_reclaim(*bytes));
        self.input_bytes + self.retired.iter().map(|(_, bytes)| bytes).sum::<usize>()
    }

    /// Frees the spare part of the read buffer.
    pub(super) fn shrink(&mut self) {
        self.read_bytes = READ_BYTES_MIN;
        self.replace_input(0);
    }

    /// Appends the bytes that have arrived to `input`. Returns `Ready` if more may have arrived, so
    /// that no wake-up follows.
    pub(super) fn poll_read(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut total = 0;
        while self.input.len() < READ_BYTES_MAX && !self.is_ended {
            if self.input.capacity() - self.input.len() < self.read_bytes / 2
                && !self.input.try_reclaim(self.read_bytes)
            {
                self.replace_input(self.read_bytes);
            }
            let bytes = ready!(pin!(self.stream.read_buf(&mut self.input)).poll(cx))?;
            total += bytes;
            self.traffic.received_bytes += bytes as u64;
            self.is_ended = bytes == 0;
            self.read_bytes = self.read_bytes.max(4 * total).min(READ_BYTES_MAX);
        }
        Poll::Ready(Ok(()))
    }

    /// Writes some of `output`, and returns the number of bytes. If `output` is empty, flushes the
    /// TLS layer instead.
    pub(super) fn poll_write(
        &mut self,
        cx: &mut Context<'_>,
        output: &mut impl Buf,
    ) -> Poll<io::Result<usize>> {
        let stream = Pin::new(&mut self.stream);
        if !output.has_remaining() {
            return stream.poll_flush(cx).map_ok(|()| 0);
        }
        // `writev` costs more than `send`.
        let bytes = if output.chunk().len() == output.remaining() {
            ready!(stream.poll_write(cx, output.chunk()))?
        } else {
            let mut slices = [IoSlice::new(&[]); SLICES_MAX];
            let count = output.chunks_vectored(&mut slices);
            ready!(stream.poll_write_vectored(cx, &slices[..count]))?
        };
        output.advance(bytes);
        self.traffic.sent_bytes += bytes as u64;
        Poll::Ready(if bytes == 0 { Err(io::ErrorKind::WriteZero.into()) } else { Ok(bytes) })
    }

    /// Writes the last output, and closes the connection.
    pub(super) async fn finish(&mut self, output: &mut impl Buf) -> io::Result<()> {
        self.stream.write_all_buf(output).await?;
        finish(&mut self.stream, &[]).await
    }

    /// Moves the unparsed bytes to a new buffer, which has room for `spare_bytes` more.
    fn replace_input(&mut self, spare_bytes: usize) {
        let mut input = BytesMut::with_capacity(self.input.len() + spare_bytes);
        input.extend_from_slice(&self.input);
        self.input.clear();
        let bytes = std::mem::replace(&mut self.input_bytes, input.capacity());
        self.retired.push((std::mem::replace(&mut self.input, input), bytes));
    }
}
