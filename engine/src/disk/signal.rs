//! A descriptor by which one thread, or the kernel, tells another that there is something to do.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::sync::Arc;

use rustix::event::{EventfdFlags, eventfd};

/// An eventfd that is never read: whoever waits for it waits for edges, and each raise is one.
#[derive(Clone, Debug)]
pub struct Signal(Arc<OwnedFd>);

impl Signal {
    /// One that has not been raised.
    pub fn new() -> io::Result<Signal> {
        Ok(Signal(Arc::new(eventfd(0, EventfdFlags::CLOEXEC)?)))
    }

    pub(super) fn raise(&self) {
        #[expect(clippy::host_endian_bytes, reason = "an eventfd counts in the machine's order")]
        let one = 1_u64.to_ne_bytes();
        // Only a counter that has reached 2^64 would refuse.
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
