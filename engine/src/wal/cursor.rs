//! Iterates over a range of entries in batches.

use std::ops::{Bound, RangeBounds, RangeInclusive};
use std::vec;

use super::log::SharedLog;
use super::log::truncation::Kept;
use super::{Entry, Error};
use crate::disk::Disk;

/// Batches double in size within these bounds, so that a caller that stops early reads little.
const BATCH_ENTRIES_MIN: u64 = 64;
const BATCH_ENTRIES_MAX: u64 = 16_384;

pub(crate) struct Cursor<'a, D: Disk> {
    log: &'a SharedLog<D>,
    batch: vec::IntoIter<Entry>,
    /// The entries `next..=last` follow `batch`.
    next: u64,
    last: u64,
    kept: Kept,
    batch_entries: u64,
}

impl<'a, D: Disk> Cursor<'a, D> {
    pub(crate) fn new(log: &'a SharedLog<D>, range: impl RangeBounds<u64>) -> Cursor<'a, D> {
        let next = match range.start_bound() {
            Bound::Included(first) => *first,
            Bound::Excluded(before) => before.saturating_add(1),
            Bound::Unbounded => log.first_index(),
        };
        let last = match range.end_bound() {
            Bound::Included(last) => *last,
            Bound::Excluded(end) => end.saturating_sub(1),
            Bound::Unbounded => u64::MAX,
        };
        let (kept, log_last) = log.track_last_index();
        // No entry has index 0, so a range from 0 means the same as one from 1.
        let (next, last) = (next.max(1), last.min(log_last));
        let batch = Vec::new().into_iter();
        Cursor { log, batch, next, last, kept, batch_entries: BATCH_ENTRIES_MIN }
    }

    /// Requires: the entry `next` is durable, unless a truncation has removed it.
    fn next_indices(&mut self) -> RangeInclusive<u64> {
        let last = self.last.min(self.log.durable_index()).min(self.next + self.batch_entries - 1);
        self.batch_entries = BATCH_ENTRIES_MAX.min(2 * self.batch_entries);
        self.next..=last.max(self.next)
    }

    /// Returns the next entry. Never returns one that has replaced a truncated entry.
    fn next_entry(&mut self) -> Result<Option<Entry>, Error> {
        if self.batch.len() == 0 && self.next <= self.last {
            self.kept.check(self.next)?;
            self.fill()?;
        }
        let Some(entry) = self.batch.next() else { return Ok(None) };
        self.kept.check(entry.index)?;
        Ok(Some(entry))
    }

    fn fill(&mut self) -> Result<(), Error> {
        self.log.sync_upto(self.next)?;
        let entries = self.log.read_entries(self.next_indices())?;
        self.next += entries.len() as u64;
        self.batch = entries.into_iter();
        Ok(())
    }
}

impl<D: Disk> Iterator for Cursor<'_, D> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Self::Item> {
        let next = self.next_entry();
        if next.is_err() {
            (self.batch, self.last) = (Vec::new().into_iter(), 0);
        }
        next.transpose()
    }
}
