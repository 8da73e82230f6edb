//! The operations of a [`Wal`](super::Wal), which documents them. They are generic over the disk,
//! so that crash tests run them on the simulated one.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::commit::{Runs, WhenBusy};
use super::driver::{Clock, Driver, Guard};
use super::reader::Reader;
use super::{Durable, Error, METADATA_BYTES_MAX, Options, Space};
use crate::disk::Disk;
use crate::disk::relay::{Claim, Relay};
use crate::format::WAL_NODE;
use crate::opening::open_read_only;
use crate::segment::row::record_bytes;
use crate::segment::run::Run;
use crate::{Engine, Report};

mod checkpoints;
pub(super) mod reads;
pub(super) mod truncation;

/// An append syncs first if more than this is queued, which bounds the memory of unsynced entries.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// A batch that is not atomic is split into runs of at most this fraction of a frame.
const RUNS_PER_FRAME: usize = 8;

pub(crate) struct SharedLog<D: Disk> {
    driver: Driver<D>,
    reader: Reader,
    /// Held while a thread writes, reads or deletes a checkpoint.
    checkpoints: Mutex<()>,
    /// The [`Kept`](truncation::Kept) index of each cursor and each checkpoint call.
    tracked: Mutex<Vec<Weak<AtomicU64>>>,
    limits: crate::Options,
    /// See [`Options::checkpoint_bytes`].
    checkpoint_bytes: u64,
}

impl<D: Disk> SharedLog<D> {
    /// Takes over an engine that was opened with [`Options::for_engine`]. With a `relay`, a
    /// background thread must call [`SharedLog::turn_in_background`].
    pub(crate) fn new(
        mut engine: Engine<D>,
        options: &Options,
        relay: Option<Arc<Relay>>,
        clock: Clock,
    ) -> SharedLog<D> {
        checkpoints::expect_newest_size(&mut engine, options.checkpoint_bytes);
        engine.allow_returning_slots();
        let limits = options.for_engine();
        SharedLog {
            reader: Reader::new(&engine, options),
            driver: Driver::new(engine, &limits, relay, clock),
            checkpoints: Mutex::new(()),
            tracked: Mutex::default(),
            limits,
            checkpoint_bytes: options.checkpoint_bytes,
        }
    }

    /// Opens the log on `disk` without modifying it. Only the methods that read may be called.
    pub(crate) fn read_only(
        disk: D,
        dir: &Path,
        options: &Options,
    ) -> Result<(SharedLog<D>, Report), Error> {
        let for_engine = crate::Options { space_bytes_max: 0, ..options.for_engine() };
        let opened = open_read_only(disk, dir, for_engine, WAL_NODE)?;
        Ok((SharedLog::new(opened.engine, options, None, Box::new(|| 0)), opened.recovered.report))
    }

    pub(crate) fn entry_bytes_max(&self) -> usize {
        self.limits.entry_bytes_max()
    }

    pub(crate) fn first_index(&self) -> u64 {
        self.driver.lock().engine.log_start().index + 1
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.driver.commit.last()
    }

    pub(crate) fn durable_index(&self) -> u64 {
        self.driver.durable()
    }

    pub(crate) fn space(&self) -> Space {
        let engine = &mut self.driver.lock().engine;
        let queued = self.driver.commit.queued_bytes() as u64;
        Space {
            used_bytes: engine.used_bytes() + queued,
            free_bytes: engine.room_bytes().map(|bytes| bytes.saturating_sub(queued)),
        }
    }

    pub(crate) fn append(
        &self,
        payloads: &[impl AsRef<[u8]>],
    ) -> Result<RangeInclusive<u64>, Error> {
        self.push(self.split_into_runs(payloads)?, WhenBusy::Wait)
    }

    pub(crate) fn append_atomic(
        &self,
        payloads: &[impl AsRef<[u8]>],
    ) -> Result<RangeInclusive<u64>, Error> {
        self.push(self.atomic_run(payloads)?, WhenBusy::Wait)
    }

    pub(crate) fn try_append(
        &self,
        payloads: &[impl AsRef<[u8]>],
    ) -> Result<RangeInclusive<u64>, Error> {
        self.push(self.atomic_run(payloads)?, WhenBusy::Fail)
    }

    pub(crate) fn start_sync(&self) -> Durable {
        self.driver.start_sync()
    }

    pub(crate) fn when_durable(&self, index: u64) -> Durable {
        self.driver.when_durable(index)
    }

    pub(crate) fn sync(&self) -> Result<(), Error> {
        if self.driver.is_refusing() {
            // A truncation that has failed may still be queued.
            self.await_truncation(&mut self.driver.lock())?;
        }
        self.sync_upto(self.driver.commit.last())
    }

    /// Waits until the appended entry `index` is durable.
    pub(super) fn sync_upto(&self, index: u64) -> Result<(), Error> {
        if index <= self.driver.durable() {
            return Ok(());
        }
        let flushed = self.driver.commit.flush(index, |leader| self.driver.write(leader));
        // A flush can fail after it has made this thread's entries durable.
        if index <= self.driver.durable() { Ok(()) } else { flushed }
    }

    pub(crate) fn metadata(&self) -> Vec<u8> {
        self.driver.lock().engine.metadata()
    }

    pub(crate) fn set_metadata(&self, value: &[u8]) -> Result<(), Error> {
        if value.len() > METADATA_BYTES_MAX {
            return Err(Error::TooLarge { bytes: value.len(), bytes_max: METADATA_BYTES_MAX });
        }
        let (value, mut state) = (Bytes::copy_from_slice(value), self.driver.lock());
        state.missing_files().map_or(Ok(()), Err)?;
        state.engine.set_metadata(value);
        self.await_marks(&mut state)
    }

    /// Syncs, and waits until the log has recorded that its last write is durable.
    pub(crate) fn finish(&self) -> Result<(), Error> {
        self.sync()?;
        let mut state = self.driver.lock();
        self.await_truncation(&mut state)?;
        state.engine.prepare_close();
        self.driver.run_until(&mut state, Claim::LogWrite, |state| {
            (state.engine.is_idle() || state.engine.is_stuck()).then_some(())
        })
    }

    /// See [`Driver::turn_in_background`].
    pub(super) fn turn_in_background(&self) -> Duration {
        self.driver.turn_in_background()
    }

    /// See [`Driver::stop`].
    pub(super) fn stop(&self, error: Error) {
        self.driver.stop(&mut self.driver.lock(), error);
    }

    /// See [`Wakers::close`](super::wakers::Wakers::close).
    pub(super) fn close_wakers(&self) {
        self.driver.wakers.close();
    }

    /// See [`Driver::check_process`].
    pub(super) fn check_process(&self) -> Result<(), Error> {
        self.driver.check_process()
    }

    fn push(&self, mut runs: Runs, when_busy: WhenBusy) -> Result<RangeInclusive<u64>, Error> {
        // The queue must fit into the file that is reserved for a full disk.
        let bytes_max = QUEUED_BYTES_MAX.min(self.limits.entry_bytes_max());
        loop {
            match when_busy {
                WhenBusy::Wait => self.driver.check_appendable()?,
                WhenBusy::Fail => self.driver.check_appendable_now()?,
            }
            match (self.driver.commit.push(&mut runs, bytes_max, when_busy), when_busy) {
                (Some(indices), _) => return Ok(indices),
                (None, WhenBusy::Wait) => self.sync()?,
                (None, WhenBusy::Fail) => {
                    drop(self.start_sync());
                    return Err(Error::WouldBlock);
                }
            }
        }
    }

    /// Encodes a batch that a crash may split. Its runs are small, so that they fill their frames.
    fn split_into_runs(&self, mut payloads: &[impl AsRef<[u8]>]) -> Result<Runs, Error> {
        self.check_entry_sizes(payloads)?;
        let (mut runs, bytes_max) = (Runs::new(), self.limits.batch_limit() / RUNS_PER_FRAME);
        while !payloads.is_empty() {
            let mut bytes = 0;
            let exceeding = payloads.iter().position(|payload| {
                bytes += record_bytes(payload.as_ref().len());
                bytes > bytes_max
            });
            let (run, rest) = payloads.split_at(exceeding.map_or(payloads.len(), |at| at.max(1)));
            runs.push(Run::new(run));
            payloads = rest;
        }
        Ok(runs)
    }

    /// Encodes an atomic batch as one run, or as none if it is empty.
    fn atomic_run(&self, payloads: &[impl AsRef<[u8]>]) -> Result<Runs, Error> {
        let sizes = payloads.iter().map(|it| record_bytes(it.as_ref().len()));
        let (entries, bytes) = (payloads.len(), sizes.fold(0, usize::saturating_add));
        if !self.limits.fits_frame(entries, bytes) {
            let bytes_max = self.limits.body_bytes_max();
            return Err(Error::BatchTooLarge { entries, bytes, bytes_max });
        }
        self.check_entry_sizes(payloads)?;
        Ok((entries > 0).then(|| Run::new(payloads)).into_iter().collect())
    }

    fn check_entry_sizes(&self, payloads: &[impl AsRef<[u8]>]) -> Result<(), Error> {
        let bytes_max = self.limits.entry_bytes_max();
        let too_large =
            payloads.iter().map(|it| it.as_ref().len()).find(|bytes| *bytes > bytes_max);
        too_large.map_or(Ok(()), |bytes| Err(Error::TooLarge { bytes, bytes_max }))
    }

    /// Waits until the log start, the index of the newest checkpoint and the metadata are durable.
    fn await_marks(&self, state: &mut Guard<'_, D>) -> Result<(), Error> {
        let version = state.engine.marks_version();
        self.driver.run_until(state, Claim::LogWrite, |state| {
            let is_durable = state.engine.are_marks_durable(version);
            // Writes are acknowledged in order, so the marks wait for a frame without a descriptor.
            let stalled = || state.engine.health().awaits_descriptor.then(|| state.full());
            is_durable.then_some(Ok(())).or_else(|| state.missing_files().or_else(stalled).map(Err))
        })?
    }

    /// Like [`SharedLog::sync_upto`], for an index from the caller.
    fn make_durable(&self, index: u64) -> Result<(), Error> {
        match self.driver.commit.last() {
            last if index > last => Err(Error::Beyond { index, last }),
            _ => self.sync_upto(index),
        }
    }
}

#[cfg(test)]
mod damage_tests;
#[cfg(test)]
mod tests;
