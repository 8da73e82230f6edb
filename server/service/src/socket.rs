//! Options of the sockets that stay open: those of clients and of peers.

use std::io;
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::net::TcpStream;

/// A machine that went away without a word is noticed after a minute and a half.
const IDLE: Duration = Duration::from_mins(1);
const INTERVAL: Duration = Duration::from_secs(10);
const RETRIES: u32 = 3;

/// Small frames leave at once, and a connection whose other end is gone does not stay for ever.
pub fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let keep_alive =
        TcpKeepalive::new().with_time(IDLE).with_interval(INTERVAL).with_retries(RETRIES);
    SockRef::from(stream).set_tcp_keepalive(&keep_alive)
}

/// What the kernel holds and has not sent can be overtaken by nothing, and is sent even when this
/// process has died: on a slow line the other end would hear it for seconds.
const UNSENT_BYTES: u32 = 128 << 10;

/// Keeps what is to be sent in this process, as far as that costs no speed.
pub fn keep_unsent_low(stream: &TcpStream) {
    // Not every sandbox knows the option, and a link works without it.
    SockRef::from(stream).set_tcp_notsent_lowat(UNSENT_BYTES).ok();
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn prepared_socket_asks_whether_the_other_end_is_there() {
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
