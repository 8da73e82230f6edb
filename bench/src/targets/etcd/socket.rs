//! Opens gRPC connections that cost the load generator as little as possible.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use etcd_api::client::{Channel, Scheme};
use tokio::io::AsyncWrite;
use tokio::net::tcp::OwnedWriteHalf;

use crate::targets::dial;

/// HTTP/2 receive window, large enough that flow control never blocks the server.
const WINDOW_BYTES: u32 = 1 << 30;

pub(in crate::targets) async fn open_channel(addr: &str) -> io::Result<Channel> {
    let origin = (Scheme::HTTP, addr.parse().map_err(io::Error::other)?);
    let (read, write) = dial(addr).await?.into_split();
    Ok(Channel::open(tokio::io::join(read, Unvectored(write)), origin, WINDOW_BYTES).await?)
}

/// Hides a socket's support for vectored writes, to save system calls. With vectored writes, `h2`
/// uses a separate system call for every body of 256 bytes or more. Without them, it coalesces
/// bodies below 1 KiB.
struct Unvectored(OwnedWriteHalf);

impl AsyncWrite for Unvectored {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(cx, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(cx)
    }
}
