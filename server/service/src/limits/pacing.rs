//! Makes a connection's task yield in proportion to its work.
//!
//! The runtime preempts a task only after 128 socket operations, whatever their size. Until then a
//! client that keeps its socket busy would delay the other connections of its thread.
//!
//! Yielding alone lets a small request wait for one turn of every busy connection. Connections with
//! large transfers therefore also pass a queue, which releases only one of them per core each time
//! that the other tasks have run. An occasional large value skips that queue.

use std::thread::available_parallelism;
use std::time::Duration;

use tokio::sync::Semaphore;
use tokio::task::yield_now;
use tokio::time::Instant;

/// A task yields after it has read and written this many bytes.
const TURN_BYTES: usize = 32 << 10;
/// A read or write of this many bytes is large.
const LARGE_BYTES_MIN: usize = 16 << 10;
/// A task joins the queue after large transfers of this many bytes.
const QUEUED_TURN_BYTES: usize = 128 << 10;
/// The large transfers that skip the queue in each interval.
const BURST_BYTES: usize = 2 << 20;
const BURST_INTERVAL: Duration = Duration::from_secs(1);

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
    /// The end of the current burst interval, and the large transfers within it.
    burst: Option<(Instant, usize)>,
}

impl Default for BusyQueue {
    fn default() -> BusyQueue {
        BusyQueue(Semaphore::new(available_parallelism().map_or(1, usize::from)))
    }
}

impl BusyQueue {
    /// Returns the pacer of one connection.
    pub fn pacer(&self) -> Pacer<'_> {
        Pacer { queue: self, bytes: 0, large_bytes: 0, burst: None }
    }
}

impl Pacer<'_> {
    /// Records bytes that were read or written, and lets the other tasks run if that is due.
    pub async fn advance(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.large_bytes += if bytes >= LARGE_BYTES_MIN { bytes } else { 0 };
        if self.large_bytes >= QUEUED_TURN_BYTES {
            let is_busy = self.exceeds_burst();
            (self.bytes, self.large_bytes) = (0, 0);
            let _permit = if is_busy { self.queue.0.acquire().await.ok() } else { None };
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

    /// Counts this turn's large transfers against the current burst interval.
    fn exceeds_burst(&mut self) -> bool {
        let now = Instant::now();
        self.burst.take_if(|(end, _)| now >= *end);
        let (_, bytes) = self.burst.get_or_insert((now + BURST_INTERVAL, 0));
        *bytes += self.large_bytes;
        *bytes > BURST_BYTES
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Starts 32 busy tasks, and returns their queue and the count of their turns.
    fn crowd() -> (Arc<BusyQueue>, Arc<AtomicUsize>) {
        let (queue, turns) =
            (Arc::new(BusyQueue(Semaphore::new(1))), Arc::new(AtomicUsize::new(0)));
        for _ in 0..32 {
            let (queue, turns) = (Arc::clone(&queue), Arc::clone(&turns));
            tokio::spawn(async move {
                let mut pacer = queue.pacer();
                loop {
                    pacer.advance(2 * BURST_BYTES).await;
                    turns.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        (queue, turns)
    }

    /// Regression: a value of 1 MB waited for eight turns of every busy connection, which took longer
    /// than its client's session timeout.
    #[tokio::test]
    async fn occasional_large_value_skips_the_queue() {
        let (queue, turns) = crowd();
        let mut pacer = queue.pacer();
        for _ in 0..8 {
            pacer.advance(QUEUED_TURN_BYTES).await;
        }
        assert!(turns.load(Ordering::Relaxed) <= 2 * 8);
    }

    /// Regression: a small request waited for one large reply of every other connection.
    #[tokio::test]
    async fn light_task_waits_for_few_of_the_busy_ones() {
        let (queue, turns) = crowd();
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
