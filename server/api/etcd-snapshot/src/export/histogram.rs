//! Estimates which range of mod revisions fills a window, so that a scan can skip the other keys.

use std::collections::BTreeMap;
use std::mem;

const BUCKETS_MAX: usize = 1 << 16;

/// The size of the keys by mod revision. A bucket covers 2^`shift` consecutive revisions, and only
/// buckets with keys are stored.
#[derive(Default)]
pub(super) struct Histogram {
    buckets: BTreeMap<u64, usize>,
    shift: u32,
}

impl Histogram {
    pub(super) fn add(&mut self, revision: u64, bytes: usize) {
        *self.buckets.entry(revision >> self.shift).or_default() += bytes;
        while self.buckets.len() > BUCKETS_MAX {
            self.shift += 1;
            for (bucket, bytes) in mem::take(&mut self.buckets) {
                *self.buckets.entry(bucket >> 1).or_default() += bytes;
            }
        }
    }

    /// Returns a revision such that the keys after `revision`, up to and including the result, have
    /// at least `bytes` bytes. Returns 0, meaning no limit, if all later keys are smaller in total.
    pub(super) fn window_end(&self, revision: u64, bytes: usize) -> u64 {
        let mut total = 0;
        for (bucket, bucket_bytes) in self.buckets.range((revision >> self.shift) + 1..) {
            total += bucket_bytes;
            if total >= bytes {
                return ((bucket + 1) << self.shift) - 1;
            }
        }
        0
    }
}
