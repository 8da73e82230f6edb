//! A fixed-bucket latency histogram. Recording a sample costs two additions.
//!
//! The upper bounds are 32 µs, 48 µs, 64 µs, 96 µs and so on, two per doubling, up to 8.4 s. All
//! histograms use the same buckets, so they can be summed.

/// The number of buckets with an upper bound.
const BOUNDED: usize = 37;

/// A histogram of latencies in microseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Latencies {
    counts: [u64; Latencies::BUCKETS],
    sum_us: u64,
}

impl Default for Latencies {
    fn default() -> Latencies {
        Latencies { counts: [0; Latencies::BUCKETS], sum_us: 0 }
    }
}

impl Latencies {
    /// The number of buckets, including the last, unbounded one.
    pub const BUCKETS: usize = BOUNDED + 1;

    /// Builds a histogram from per-bucket counts and the sum of all samples.
    pub fn from_counts(counts: [u64; Latencies::BUCKETS], sum_us: u64) -> Latencies {
        Latencies { counts, sum_us }
    }

    /// Records one sample, in microseconds.
    pub fn record(&mut self, us: u64) {
        self.counts[Latencies::bucket_of(us)] += 1;
        self.sum_us = self.sum_us.wrapping_add(us);
    }

    /// Returns the first bucket whose upper bound is at least `us`.
    pub fn bucket_of(us: u64) -> usize {
        let us = us.saturating_sub(1).max(24);
        let doublings = us.ilog2();
        let is_upper_half = us >> (doublings - 1) & 1;
        (2 * doublings as usize + is_upper_half as usize - 9).min(BOUNDED)
    }

    /// Returns a bucket's inclusive upper bound in microseconds, or `None` for the last bucket.
    pub fn end_us(bucket: usize) -> Option<u64> {
        let halves = if bucket.is_multiple_of(2) { 2 } else { 3 };
        // The bound of an odd bucket is halfway between two powers of two.
        (bucket < BOUNDED).then(|| (halves * 16) << (bucket / 2))
    }

    /// Returns the number of samples in each bucket.
    pub fn counts(&self) -> &[u64; Latencies::BUCKETS] {
        &self.counts
    }

    /// Returns the total number of samples.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of all samples, in microseconds.
    pub fn sum_us(&self) -> u64 {
        self.sum_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_is_counted_in_first_bucket_that_bounds_it() {
        let ends: Vec<u64> = (0..Latencies::BUCKETS).filter_map(Latencies::end_us).collect();
        assert_eq!(ends[..6], [32, 48, 64, 96, 128, 192]);
        assert_eq!(ends.last(), Some(&8_388_608));
        let expected = |us| ends.iter().position(|end| us <= *end).unwrap_or(BOUNDED);
        let around = ends.iter().flat_map(|end| [end - 1, *end, end + 1]);
        for us in around.chain([0, 1, 1 << 40, u64::MAX]) {
            assert_eq!(Latencies::bucket_of(us), expected(us), "{us}");
        }
    }
}
