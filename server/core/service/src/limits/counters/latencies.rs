//! A latency histogram that threads update without a lock.

use std::sync::atomic::{AtomicU64, Ordering};

use engine::Latencies;

/// A latency histogram that several threads update.
#[derive(Debug)]
pub struct AtomicLatencies {
    counts: [AtomicU64; Latencies::BUCKETS],
    sum_us: AtomicU64,
}

impl Default for AtomicLatencies {
    fn default() -> AtomicLatencies {
        let counts = std::array::from_fn(|_| AtomicU64::new(0));
        AtomicLatencies { counts, sum_us: AtomicU64::new(0) }
    }
}

impl AtomicLatencies {
    /// Records `count` samples of `us` microseconds each.
    #[inline]
    pub fn record(&self, us: u64, count: u64) {
        self.counts[Latencies::bucket_of(us)].fetch_add(count, Ordering::Relaxed);
        self.sum_us.fetch_add(us.wrapping_mul(count), Ordering::Relaxed);
    }

    /// Returns the samples that have been recorded so far.
    pub fn load(&self) -> Latencies {
        let counts = self.counts.each_ref().map(|count| count.load(Ordering::Relaxed));
        Latencies::from_counts(counts, self.sum_us.load(Ordering::Relaxed))
    }
}
