//! The reads of a [`SharedLog`]: from the [reader](crate::wal::reader) if possible, and otherwise
//! from the engine.

use std::ops::RangeInclusive;
use std::path::Path;
use std::thread;

use bytes::Bytes;

use super::SharedLog;
use crate::Event;
use crate::disk::Disk;
use crate::disk::relay::Claim;
use crate::disk::signal_mask::block_signals;
use crate::wal::driver::{Driver, Guard};
use crate::wal::reader::BATCH_BYTES_MAX;
use crate::wal::{Entry, Error, Options};

/// A read of the engine ends once its payloads reach this size.
pub(super) const READ_BYTES_MAX: usize = 1 << 20;
/// The number of entries that a preload requests at once, and skips after an error.
const PRELOAD_ENTRIES: u64 = 4096;

impl<D: Disk> SharedLog<D> {
    /// Reads the files in `dir` through the page cache from now on, and preloads them if the
    /// `options` ask for that.
    pub(in crate::wal) fn use_page_cache(&self, dir: &Path, options: &Options)
    where
        Self: Sync,
    {
        let key = self.driver.lock().engine.meta().data_key;
        self.reader.attach(dir, key.as_ref(), options);
        if !options.preload {
            return;
        }
        let end = self.durable_index() + 1;
        let first = self.first_index().max(end.saturating_sub(self.reader.capacity()));
        let middle = first.midpoint(end);
        thread::scope(|scope| {
            let helper = thread::Builder::new().spawn_scoped(scope, || {
                block_signals();
                self.preload(first, middle);
            });
            self.preload(if helper.is_ok() { middle } else { first }, end);
        });
    }

    pub(crate) fn read(&self, index: u64) -> Result<Bytes, Error> {
        if index > self.driver.durable() {
            self.make_durable(index)?;
        }
        let generation = self.reader.generation();
        let count = match self.reader.neighbors.take(index, generation) {
            Ok(payload) if !self.reader.is_trimmed(index) => return Ok(payload),
            Ok(_) => 1,
            Err(count) => count,
        };
        if count == 1
            && let Some(payload) = self.reader.read(index)
        {
            return Ok(payload);
        }
        let last = (index + count - 1).min(self.driver.durable()).max(index);
        let mut batch = self.read_entries(index..=last)?.into_iter();
        let entry = batch.next().expect("a read returns its first entry");
        self.reader.neighbors.keep(batch, generation);
        Ok(entry.payload)
    }

    /// Reads at least the first of the entries `indices`, which was durable unless a truncation has
    /// removed it.
    pub(in crate::wal) fn read_entries(
        &self,
        indices: RangeInclusive<u64>,
    ) -> Result<Vec<Entry>, Error> {
        self.check_process()?;
        let place = || {
            let state = self.driver.lock();
            let placement = state.engine.placement(indices.clone(), BATCH_BYTES_MAX)?;
            Some((placement, self.reader.generation()))
        };
        match self.reader.read_batch(indices.clone(), place) {
            Some(entries) => Ok(entries),
            None => self.read_from_engine(indices),
        }
    }

    /// Unlocks the engine, and frees what the reader holds for trimmed entries.
    pub(super) fn release_trimmed(&self, state: Guard<'_, D>) {
        let unneeded = state.engine.unneeded_of(self.reader.segments());
        drop(state);
        self.reader.release(&unneeded);
    }

    /// Reads the entries `next..end`. A later read reports any corruption among them.
    fn preload(&self, mut next: u64, end: u64) {
        while next < end {
            let read = self.read_entries(next..=end.min(next + PRELOAD_ENTRIES) - 1);
            next += read.map_or(PRELOAD_ENTRIES, |entries| entries.len() as u64);
        }
    }

    fn read_from_engine(&self, indices: RangeInclusive<u64>) -> Result<Vec<Entry>, Error> {
        let (index, last) = indices.into_inner();
        let mut state = self.driver.lock();
        if index == 0 {
            return Err(Error::Trimmed { first: state.engine.log_start().index + 1 });
        }
        let id = state.expect_read();
        state.engine.read_entries(id, index, last, READ_BYTES_MAX);
        let Event::Entries { result, .. } = take_read(&self.driver, &mut state, id)? else {
            unreachable!("a read of entries returns entries")
        };
        // After a concurrent truncation, the read can find new entries that are not durable yet.
        let last = self.driver.durable();
        let durable = result?.into_iter().take_while(|entry| entry.index <= last);
        let entries = durable.map(|crate::Entry { index, payload, .. }| Entry { index, payload });
        if index <= last { Ok(entries.collect()) } else { Err(Error::Beyond { index, last }) }
    }
}

/// Waits for the event of the read `id`.
pub(super) fn take_read<D: Disk>(
    driver: &Driver<D>,
    state: &mut Guard<'_, D>,
    id: u64,
) -> Result<Event, Error> {
    let event = driver.run_until(state, Claim::Read, |state| state.reads.get_mut(&id)?.take());
    state.reads.remove(&id);
    event
}
