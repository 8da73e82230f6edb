//! The socket operations that all ports share: options, writes and the orderly close.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use bytes::{Buf, BytesMut};
use socket2::{SockRef, TcpKeepalive};
use tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::limits::transport::{CLOSE_TIMEOUT, LINGER_TIMEOUT};

/// Idle time before TCP keep-alive probes start. With the probes, a dead host is detected after 90
/// s.
const IDLE: Duration = Duration::from_mins(1);
const INTERVAL: Duration = Duration::from_secs(10);
const RETRIES: u32 = 3;

/// Disables Nagle's algorithm and enables TCP keep-alive.
pub fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keep_alive =
        TcpKeepalive::new().with_time(IDLE).with_interval(INTERVAL).with_retries(RETRIES);
    SockRef::from(stream).set_tcp_keepalive(&keep_alive)
}

/// Limit on unsent bytes in the kernel's socket buffer.
///
/// Urgent messages cannot overtake these bytes. The kernel also keeps sending them after the
/// process dies, so without a limit a dead node on a slow link would appear alive for seconds.
const UNSENT_BYTES_MAX: u32 = 128 << 10;

/// Limits the unsent data in the kernel's socket buffer, so that any backlog stays in this process.
/// The limit does not reduce throughput.
pub fn limit_unsent_bytes(stream: &TcpStream) {
    // Some sandboxes do not support the option, and the connection works without it.
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES_MAX).ok();
}

/// Registers the socket with the current runtime, after its connection has moved to this thread.
pub fn adopt(stream: &mut Stream) {
    if let Err(error) = stream.move_here() {
        tracing::debug!(%error, "cannot move the client socket; its previous thread polls it");
    }
}

/// Writes some of `output` and returns the number of bytes, or flushes the TLS layer if `output` is
/// empty. The caller must call again while `is_unflushed` is set. This function is cancel safe.
pub async fn write_some(
    write: &mut (impl AsyncWrite + Unpin),
    output: &mut BytesMut,
    is_unflushed: &mut bool,
) -> io::Result<usize> {
    if output.is_empty() {
        write.flush().await?;
        *is_unflushed = false;
        return Ok(0);
    }
    *is_unflushed = true;
    // `write_buf` would call `writev`, which costs more than `send`.
    let bytes = write.write(output).await?;
    output.advance(bytes);
    // Do not wait for the flush, because a canceled wait would lose the number of bytes.
    let flushed = poll_fn(|cx| Poll::Ready(Pin::new(&mut *write).poll_flush(cx))).await?;
    *is_unflushed = flushed.is_pending();
    Ok(bytes)
}

/// The part of its last output that a client must read within [`CLOSE_TIMEOUT`].
const LAST_PART_BYTES: usize = 64 << 10;

/// Writes the last bytes of a connection, and closes it.
pub async fn finish(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    output: &[u8],
) -> io::Result<()> {
    for part in output.chunks(LAST_PART_BYTES) {
        timeout(CLOSE_TIMEOUT, stream.write_all(part)).await??;
    }
    timeout(CLOSE_TIMEOUT, stream.shutdown()).await??;
    linger(stream).await
}

/// Waits for the client to close its side. Closing a socket with unread input resets the
/// connection, which can discard output that the client has not read yet.
pub(crate) async fn linger(read: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    let discarded = timeout(LINGER_TIMEOUT, tokio::io::copy(read, &mut tokio::io::sink())).await;
    discarded.unwrap_or(Ok(0)).map(drop)
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn prepared_socket_has_keep_alive_and_no_delay() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        prepare(&stream).unwrap();
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().unwrap() && stream.nodelay().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), IDLE);
        assert_eq!(socket.tcp_keepalive_interval().unwrap(), INTERVAL);
        assert_eq!(socket.tcp_keepalive_retries().unwrap(), RETRIES);
    }
}
