//! The reads of a [`SharedLog`].

use std::ops::RangeInclusive;

use bytes::Bytes;

use super::SharedLog;
use crate::disk::Disk;
use crate::disk::relay::Claim;
use crate::wal::Error;
use crate::wal::driver::{Driver, Guard};
use crate::{Entry, Event};

/// A read of several entries ends once their payloads reach this size.
pub(super) const READ_BYTES_MAX: usize = 8 << 20;

/// A read that the engine has begun. Dropping it discards its result.
pub(in crate::wal) struct PendingRead<'a, D: Disk> {
    driver: &'a Driver<D>,
    id: u64,
}

impl<D: Disk> SharedLog<D> {
    pub(crate) fn read(&self, index: u64) -> Result<Bytes, Error> {
        self.make_durable(index)?;
        let mut entries = self.read_entries(index..=index)?;
        Ok(entries.swap_remove(0).payload)
    }

    /// Reads at least the first of the entries `indices`, which was durable unless a truncation has
    /// removed it.
    pub(in crate::wal) fn read_entries(
        &self,
        indices: RangeInclusive<u64>,
    ) -> Result<Vec<Entry>, Error> {
        let mut state = self.driver.lock();
        if *indices.start() == 0 {
            return Err(Error::Trimmed { first: state.engine.log_start().index + 1 });
        }
        let id = state.expect_read();
        state.engine.read_entries(id, *indices.start(), *indices.end(), READ_BYTES_MAX);
        take_entries(&self.driver, &mut state, id)
    }

    /// Like [`SharedLog::read_entries`], but the backend reads while this thread continues.
    pub(in crate::wal) fn read_ahead(&self, indices: RangeInclusive<u64>) -> PendingRead<'_, D> {
        let mut state = self.driver.lock();
        let id = state.expect_read();
        state.engine.read_entries(id, *indices.start(), *indices.end(), READ_BYTES_MAX);
        self.driver.turn(&mut state);
        PendingRead { driver: &self.driver, id }
    }
}

impl<D: Disk> PendingRead<'_, D> {
    pub(in crate::wal) fn wait(self) -> Result<Vec<Entry>, Error> {
        take_entries(self.driver, &mut self.driver.lock(), self.id)
    }
}

impl<D: Disk> Drop for PendingRead<'_, D> {
    fn drop(&mut self) {
        self.driver.lock().reads.remove(&self.id);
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

/// Waits for the entries of the read `id`.
fn take_entries<D: Disk>(
    driver: &Driver<D>,
    state: &mut Guard<'_, D>,
    id: u64,
) -> Result<Vec<Entry>, Error> {
    let Event::Entries { result, .. } = take_read(driver, state, id)? else {
        unreachable!("a read of entries returns entries")
    };
    // After a concurrent truncation, the read can find new entries that are not durable yet.
    let (mut entries, last) = (result?, driver.durable());
    let index = entries[0].index;
    entries.truncate(entries.partition_point(|entry| entry.index <= last));
    if entries.is_empty() { Err(Error::Beyond { index, last }) } else { Ok(entries) }
}
