//! Caches the newest entries for replication and for applying.
//!
//! Sizes are computed as differences of running totals, so truncating the log cannot leave a stale
//! sum.

use std::collections::VecDeque;

use crate::batch::take_front;
use crate::{Batch, LogIndex};

/// The approximate memory overhead of a cached batch, so that empty entries also count towards the
/// cache limit.
const BATCH_OVERHEAD_BYTES: u64 = 128;

#[derive(Clone, PartialEq, Eq, Hash, Debug)]
struct Cached {
    batch: Batch,
    /// The number of bytes ever added to the cache, up to and including this batch. Includes the
    /// per-batch overhead.
    total: u64,
}

/// An in-memory suffix of the log.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Cache {
    batches: VecDeque<Cached>,
    /// The number of bytes that have left the front of the cache. Subtracting it from the newest
    /// running total gives the cache's current size.
    base: u64,
    /// The number of bytes ever added to the cache, up to the commit index. Used to compute the
    /// size of the uncommitted entries.
    committed: u64,
}

impl Cache {
    /// The first cached index, if any.
    pub(crate) fn first(&self) -> Option<LogIndex> {
        self.batches.front().map(|cached| cached.batch.first())
    }

    pub(super) fn push(&mut self, batch: Batch) {
        if let Some(newest) = self.batches.back() {
            assert_eq!(newest.batch.last().next(), batch.first());
        }
        let total = self.total() + cost(&batch);
        self.batches.push_back(Cached { batch, total });
    }

    /// Removes the entries from `from` on.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        while let Some(cut) = self.batches.pop_back_if(|newest| newest.batch.last() >= from) {
            if cut.batch.first() < from {
                self.push(cut.batch.slice(cut.batch.first(), from.prev()));
            }
        }
    }

    /// Removes the batches that end at or before `upto`.
    pub(super) fn purge(&mut self, upto: LogIndex) {
        while self.pop_front(upto) {}
    }

    /// Removes batches that end at or before `upto` while the cache exceeds `bytes_max`.
    pub(super) fn evict(&mut self, upto: LogIndex, bytes_max: u64) {
        while self.bytes() > bytes_max && self.pop_front(upto) {}
    }

    /// Updates the count of uncommitted bytes after the commit index has advanced to `index`.
    /// Entries that are not cached are not counted.
    pub(in crate::core) fn commit(&mut self, index: LogIndex) {
        let after = self.partition_point(|batch| batch.first() <= index);
        let Some(cached) = after.checked_sub(1).map(|at| &self.batches[at]) else { return };
        let rest = match cached.batch.last() {
            last if last <= index => 0,
            last => u64::from(cached.batch.slice(index.next(), last).bytes()),
        };
        self.committed = cached.total - rest;
    }

    /// The size of all cached entries, including overhead.
    pub(crate) fn bytes(&self) -> u64 {
        self.total() - self.base
    }

    /// The size of the cached entries above the commit index, including overhead.
    pub(crate) fn uncommitted_bytes(&self) -> u64 {
        self.total() - self.committed.max(self.base)
    }

    /// Appends the entries `first..=upto` to `taken` while they fit into `bytes_max`, and always at
    /// least one. Returns their size.
    ///
    /// Requires: the cache holds `first`.
    pub(crate) fn take(
        &self,
        first: LogIndex,
        upto: LogIndex,
        bytes_max: u64,
        taken: &mut Vec<Batch>,
    ) -> u64 {
        assert!(self.first().is_some_and(|held| held <= first));
        let at = self.partition_point(|batch| batch.first() <= first) - 1;
        let batches = self.batches.range(at..).map(|cached| &cached.batch);
        take_front(batches, first, upto, bytes_max, taken)
    }

    /// Asserts that the batches are contiguous and end at the log's `last` index.
    pub(super) fn assert_invariants(&self, last: LogIndex) {
        assert!(self.batches.back().is_none_or(|newest| newest.batch.last() == last));
        let follows = |a: &Cached, b: &Cached| a.batch.last().next() == b.batch.first();
        debug_assert!(self.batches.iter().is_sorted_by(|a, b| follows(a, b)));
    }

    /// The number of leading batches that satisfy `is_before`. Usually these are all of them.
    fn partition_point(&self, is_before: impl Fn(&Batch) -> bool) -> usize {
        if self.batches.back().is_some_and(|newest| is_before(&newest.batch)) {
            return self.batches.len();
        }
        self.batches.partition_point(|cached| is_before(&cached.batch))
    }

    fn total(&self) -> u64 {
        self.batches.back().map_or(self.base, |cached| cached.total)
    }

    /// Removes the first batch if it ends at or before `upto`.
    fn pop_front(&mut self, upto: LogIndex) -> bool {
        let first = self.batches.pop_front_if(|cached| cached.batch.last() <= upto);
        self.base = first.as_ref().map_or(self.base, |cached| cached.total);
        first.is_some()
    }
}

fn cost(batch: &Batch) -> u64 {
    u64::from(batch.bytes()) + BATCH_OVERHEAD_BYTES
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Kind, Term};

    fn batch(first: u64, sizes: &[usize]) -> Batch {
        let payloads: Vec<Bytes> = sizes.iter().map(|&n| Bytes::from(vec![0; n])).collect();
        Batch::new(Term(1), LogIndex(first), Kind::Normal, &payloads)
    }

    fn cache() -> Cache {
        let mut cache = Cache::default();
        cache.push(batch(5, &[10, 20]));
        cache.push(batch(7, &[30]));
        cache.push(batch(8, &[40, 50, 60]));
        cache
    }

    #[test]
    fn uncommitted_bytes_are_those_above_the_commit_index() {
        let mut cache = cache();
        assert_eq!(cache.uncommitted_bytes(), 210 + 3 * BATCH_OVERHEAD_BYTES);
        cache.commit(LogIndex(6));
        assert_eq!(cache.uncommitted_bytes(), 180 + 2 * BATCH_OVERHEAD_BYTES);
        cache.commit(LogIndex(9));
        assert_eq!(cache.uncommitted_bytes(), 60);
        cache.commit(LogIndex(10));
        assert_eq!(cache.uncommitted_bytes(), 0);
    }

    #[test]
    fn truncation_reduces_uncommitted_bytes() {
        let mut cache = cache();
        cache.commit(LogIndex(7));
        cache.truncate(LogIndex(9));
        assert_eq!(cache.uncommitted_bytes(), 40 + BATCH_OVERHEAD_BYTES);
        cache.truncate(LogIndex(8));
        assert_eq!(cache.uncommitted_bytes(), 0);
    }

    #[test]
    fn eviction_stops_at_the_limit_and_at_upto() {
        let mut cache = cache();
        cache.evict(LogIndex(10), 500);
        assert_eq!(cache.first(), Some(LogIndex(7)));
        cache.evict(LogIndex(9), 0);
        assert_eq!(cache.first(), Some(LogIndex(8)));
        cache.evict(LogIndex(10), 0);
        assert_eq!(cache.first(), None);
        assert_eq!(cache.uncommitted_bytes(), 0);
    }

    #[test]
    fn take_crosses_batches_and_cuts_inside_them() {
        let mut taken = Vec::new();
        assert_eq!(cache().take(LogIndex(6), LogIndex(10), 100, &mut taken), 90);
        let borders: Vec<(u64, u64)> = taken.iter().map(|b| (b.first().0, b.last().0)).collect();
        assert_eq!(borders, [(6, 6), (7, 7), (8, 8)]);
    }
}
