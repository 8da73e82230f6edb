//! Seeded tests against the `h2` crate, as a client and as a second server. They poll `h2` without
//! a runtime, so a seed always gives the same run. `HOLDFAST_HTTP2_SEEDS=N` runs N seeds.

mod client;
mod server;

use std::cell::RefCell;
use std::io;
use std::ops::Range;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use bytes::BytesMut;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

fn seeds(default: u64) -> Range<u64> {
    0..std::env::var("HOLDFAST_HTTP2_SEEDS").map_or(default, |seeds| seeds.parse().unwrap())
}

fn context() -> Context<'static> {
    Context::from_waker(Waker::noop())
}

/// The socket of `h2`. It never wakes a task, because the tests poll in a loop.
#[derive(Clone, Default)]
struct Pipe {
    to_h2: Rc<RefCell<BytesMut>>,
    from_h2: Rc<RefCell<BytesMut>>,
}

impl AsyncRead for Pipe {
    fn poll_read(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        out: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut unread = self.to_h2.borrow_mut();
        let bytes = unread.len().min(out.remaining());
        out.put_slice(&unread.split_to(bytes));
        if bytes == 0 { Poll::Pending } else { Poll::Ready(Ok(())) }
    }
}

impl AsyncWrite for Pipe {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        data: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.from_h2.borrow_mut().extend_from_slice(data);
        Poll::Ready(Ok(data.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
