//! Serves a series of reads with consecutive indices from one batch.
//!
//! Each thread uses one of a few lanes, so the memory does not grow with the number of threads. A
//! thread whose lane is busy does without.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::vec;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};

use crate::wal::Entry;

const LANES: usize = 16;
/// Each batch of a series is this many times as long as the one before, up to the maximum.
const GROWTH: u64 = 4;
const BATCH_ENTRIES_MAX: u64 = 1024;

#[derive(Default)]
pub(in crate::wal) struct Neighbors([Lane; LANES]);

/// Aligned, so that two lanes share no cache line.
#[derive(Default)]
#[repr(align(128))]
struct Lane(Mutex<Series>);

#[derive(Default)]
struct Series {
    /// The index that continues the series.
    next: u64,
    /// The entries from `next` on, as they were in `generation`.
    batch: vec::IntoIter<Entry>,
    generation: u64,
    /// The number of entries that were requested last.
    entries: u64,
}

impl Neighbors {
    /// Returns the payload of entry `index`, or else how many entries the caller should read.
    #[inline]
    pub(in crate::wal) fn take(&self, index: u64, generation: u64) -> Result<Bytes, u64> {
        let Some(mut series) = self.lane() else { return Err(1) };
        let is_next = std::mem::replace(&mut series.next, index + 1) == index;
        if is_next
            && series.generation == generation
            && let Some(entry) = series.batch.next()
        {
            return Ok(entry.payload);
        }
        series.batch = vec::IntoIter::default();
        let entries = if is_next { series.entries * GROWTH } else { 1 };
        series.entries = entries.clamp(1, BATCH_ENTRIES_MAX);
        Err(series.entries)
    }

    /// Keeps the rest of a batch, unless another thread has used the lane meanwhile.
    pub(in crate::wal) fn keep(&self, batch: vec::IntoIter<Entry>, generation: u64) {
        if let Some(first) = batch.as_slice().first()
            && let Some(mut series) = self.lane().filter(|series| series.next == first.index)
        {
            (series.batch, series.generation) = (batch, generation);
        }
    }

    #[inline]
    fn lane(&self) -> Option<MutexGuard<'_, Series>> {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static LANE: usize = THREADS.fetch_add(1, Ordering::Relaxed) % LANES);
        self.0[LANE.with(|lane| *lane)].0.try_lock()
    }
}
