//! Makes a connection's task yield in proportion to its work.
//!
//! The runtime preempts a task only after 128 socket operations, whatever their size. Until then a
//! client that keeps its socket busy would delay the other connections of its thread.
//!
//! Yielding alone lets a small request wait for one turn of every busy connection. Connections with
//! large transfers therefore also pass a queue, which releases only one of them per core each time
//! that the other tasks have run.

use std::thread::available_parallelism;

use tokio::sync::Semaphore;
use tokio::task::yield_now;

/// A task yields after it has read and written this many bytes.
const TURN_BYTES: usize = 32 << 10;
/// A read or write of this many bytes is large.
const LARGE_BYTES_MIN: usize = 16 << 10;
/// A task joins the queue after large transfers of this many bytes.
const QUEUED_TURN_BYTES: usize = 128 << 10;

/// The queue of a node's connections with large transfers.
#[derive(Debug)]
pub struct BusyQueue(Semaphore);

/// Counts the bytes that a task has transferred since it last yielded.
#[derive(Debug)]
pub struct Pacer<'a> {
    queue: &'a BusyQueue,
    bytes: usize,
    /// The bytes of the large transfers since the task last passed the queue.
    large_bytes: usize,
}

impl Default for BusyQueue {
    fn default() -> BusyQueue {
        BusyQueue(Semaphore::new(available_parallelism().map_or(1, usize::from)))
    }
}

impl BusyQueue {
    /// Returns the pacer of one connection.
    pub fn pacer(&self) -> Pacer<'_> {
        Pacer { queue: self, bytes: 0, large_bytes: 0 }
    }
}

impl Pacer<'_> {
    /// Records bytes that were read or written, and lets the other tasks run if that is due.
    pub async fn advance(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.large_bytes += if bytes >= LARGE_BYTES_MIN { bytes } else { 0 };
        if self.large_bytes >= QUEUED_TURN_BYTES {
            (self.bytes, self.large_bytes) = (0, 0);
            let _permit = self.queue.0.acquire().await;
            yield_now().await;
        } else if self.bytes >= TURN_BYTES {
            self.bytes = 0;
            yield_now().await;
        }
    }

    /// Like [`Pacer::advance`], but always lets the other tasks run.
    pub async fn end_turn(&mut self, bytes: usize) {
        self.bytes = TURN_BYTES;
        self.advance(bytes).await;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Regression: a small request waited for one large reply of every other connection.
    #[tokio::test]
    async fn light_task_waits_for_few_of_the_busy_ones() {
        let (queue, turns) =
            (Arc::new(BusyQueue(Semaphore::new(1))), Arc::new(AtomicUsize::new(0)));
        for _ in 0..32 {
            let (queue, turns) = (Arc::clone(&queue), Arc::clone(&turns));
            tokio::spawn(async move {
                let mut pacer = queue.pacer();
                loop {
                    pacer.advance(1 << 20).await;
                    turns.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        let mut pacer = queue.pacer();
        while turns.load(Ordering::Relaxed) < 100 {
            let before = turns.load(Ordering::Relaxed);
            for _ in 0..TURN_BYTES >> 10 {
                pacer.advance(1 << 10).await;
            }
            assert!(turns.load(Ordering::Relaxed) - before <= 2);
        }
    }
}
