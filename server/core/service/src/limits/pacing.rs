//! Makes a connection's task yield in proportion to the bytes that it handles.
//!
//! The runtime preempts a task only after 128 socket operations, whatever their size. Until then a
//! client that keeps its socket busy would delay the other connections of its thread. Yielding also
//! ends its turn in the round robin.

use tokio::task::yield_now;

/// A task yields after it has handled this many bytes.
const TURN_BYTES: usize = 32 << 10;

/// Counts the bytes that a task has handled since it last yielded.
#[derive(Debug, Default)]
pub struct Pacer {
    bytes: usize,
}

impl Pacer {
    /// Records bytes that were read, written or encoded, and lets the other tasks run if that is
    /// due.
    pub async fn advance(&mut self, bytes: usize) {
        self.bytes += bytes;
        if self.bytes >= TURN_BYTES {
            self.bytes = 0;
            yield_now().await;
        }
    }
}
