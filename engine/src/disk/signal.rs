//! A pollable descriptor through which a thread, or the kernel, notifies another thread.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;

use rustix::event::{EventfdFlags, eventfd};

/// A descriptor that is never read: an eventfd, or an io_uring instance. Waiters must be
/// edge-triggered, and each raise is one edge.
#[derive(Clone, Debug)]
pub struct Signal(Arc<OwnedFd>);

impl Signal {
    /// Creates a signal that has not been raised.
    pub fn new() -> io::Result<Signal> {
        Ok(Signal(Arc::new(eventfd(0, EventfdFlags::CLOEXEC)?)))
    }

    /// Wraps the descriptor of an io_uring instance, which only the kernel raises.
    pub(super) fn of_ring(ring: OwnedFd) -> Signal {
        Signal(Arc::new(ring))
    }

    pub(super) fn raise(&self) {
        #[expect(clippy::host_endian_bytes, reason = "an eventfd uses native byte order")]
        let one = 1_u64.to_ne_bytes();
        // The write can fail only if the 64-bit counter overflows.
        rustix::io::write(self, &one).ok();
    }
}

impl AsFd for Signal {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for Signal {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}
