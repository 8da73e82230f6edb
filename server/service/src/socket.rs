//! Socket options for long-lived client and peer connections, and the orderly close of a client's.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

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

/// How long the node waits for a client after it has decided to close the connection.
pub(crate) const LINGER_TIMEOUT: Duration = Duration::from_millis(250);
/// How long a client may take to read each [`LAST_PART_BYTES`] of its last output.
const LAST_PART_TIMEOUT: Duration = Duration::from_secs(5);
const LAST_PART_BYTES: usize = 64 << 10;

/// Writes the last bytes of a connection, and closes it.
pub async fn finish(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    output: &[u8],
) -> io::Result<()> {
    for part in output.chunks(LAST_PART_BYTES) {
        timeout(LAST_PART_TIMEOUT, stream.write_all(part)).await??;
    }
    timeout(LAST_PART_TIMEOUT, stream.shutdown()).await??;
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
