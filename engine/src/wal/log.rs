//! The operations of a [`Wal`](super::Wal), which documents them. They are generic over the disk,
//! so that crash tests run them on the simulated one.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::commit::{GroupCommit, TERM};
use super::driver::{Clock, Driver, Guard};
use super::{Checkpoint, Error, Options};
use crate::disk::Disk;
use crate::disk::relay::Relay;
use crate::{Append, CheckpointOrigin, Engine, Entry, Event, Position, ValueSlots};

/// An append syncs first if more than this is queued, which bounds the memory of unsynced entries.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// A read of several entries ends once their payloads reach this size.
const READ_BYTES_MAX: usize = 8 << 20;

pub(crate) struct SharedLog<D: Disk> {
    driver: Driver<D>,
    commit: GroupCommit,
    /// Held while a thread writes, reads or deletes a checkpoint.
    checkpoints: Mutex<()>,
    entry_bytes_max: usize,
    /// See [`Options::checkpoint_bytes`].
    checkpoint_bytes: u64,
}

/// A read that the engine has begun. Dropping it discards its result.
pub(super) struct PendingRead<'a, D: Disk> {
    driver: &'a Driver<D>,
    id: u64,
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
        expect_newest_size(&mut engine, options.checkpoint_bytes);
        engine.allow_returning_slots();
        SharedLog {
            commit: GroupCommit::after(engine.durable().0.index, &options.for_engine()),
            checkpoints: Mutex::new(()),
            entry_bytes_max: engine.entry_bytes_max(),
            checkpoint_bytes: options.checkpoint_bytes,
            driver: Driver::new(engine, relay, clock),
        }
    }

    pub(crate) fn first_index(&self) -> u64 {
        self.driver.lock().engine.log_start().index + 1
    }

    pub(crate) fn last_index(&self) -> u64 {
        self.commit.last()
    }

    pub(crate) fn durable_index(&self) -> u64 {
        self.driver.durable()
    }

    pub(crate) fn append(
        &self,
        payloads: &[impl AsRef<[u8]>],
    ) -> Result<RangeInclusive<u64>, Error> {
        let (mut sizes, bytes_max) =
            (payloads.iter().map(|it| it.as_ref().len()), self.entry_bytes_max);
        if let Some(bytes) = sizes.find(|bytes| *bytes > bytes_max) {
            return Err(Error::TooLarge { bytes, bytes_max });
        }
        loop {
            self.driver.check_appendable()?;
            // The queue must fit into the file that is reserved for a full disk.
            match self.commit.push(payloads, QUEUED_BYTES_MAX.min(bytes_max)) {
                Some(indices) => return Ok(indices),
                None => self.sync()?,
            }
        }
    }

    pub(crate) fn sync(&self) -> Result<(), Error> {
        self.sync_upto(self.commit.last())
    }

    /// Waits until the appended entry `index` is durable.
    pub(super) fn sync_upto(&self, index: u64) -> Result<(), Error> {
        if index <= self.driver.durable() {
            return Ok(());
        }
        let flushed = self.commit.flush(index, |leader| {
            let mut state = self.driver.lock();
            let (entries, last) = leader.take();
            state.engine.append(Append { write: last, entries, ..Append::default() });
            self.driver.run_until(&mut state, |state| {
                if self.driver.durable() >= last {
                    return Some(Ok(()));
                }
                state
                    .engine
                    .is_stuck()
                    .then(|| Err(state.refusal().unwrap_or_else(|| state.full())))
            })?
        });
        // A flush can fail after it has made this thread's entries durable.
        if index <= self.driver.durable() { Ok(()) } else { flushed }
    }

    pub(crate) fn read(&self, index: u64) -> Result<Bytes, Error> {
        self.make_durable(index)?;
        let mut entries = self.read_entries(index..=index)?;
        Ok(entries.swap_remove(0).payload)
    }

    /// Reads at least the first of the durable entries `indices`.
    pub(super) fn read_entries(&self, indices: RangeInclusive<u64>) -> Result<Vec<Entry>, Error> {
        let mut state = self.driver.lock();
        if *indices.start() == 0 {
            return Err(Error::Trimmed { first: state.engine.log_start().index + 1 });
        }
        let id = state.expect_read();
        state.engine.read_entries(id, *indices.start(), *indices.end(), READ_BYTES_MAX);
        entries_of(take_read(&self.driver, &mut state, id)?)
    }

    /// Like [`SharedLog::read_entries`], but the backend reads while this thread continues.
    pub(super) fn read_ahead(&self, indices: RangeInclusive<u64>) -> PendingRead<'_, D> {
        let mut state = self.driver.lock();
        let id = state.expect_read();
        state.engine.read_entries(id, *indices.start(), *indices.end(), READ_BYTES_MAX);
        self.driver.turn(&mut state);
        PendingRead { driver: &self.driver, id }
    }

    pub(crate) fn checkpoint(&self, index: u64, mut body: &[u8]) -> Result<(), Error> {
        if index == 0 && !body.is_empty() {
            return Err(Error::Beyond { index, last: self.last_index() });
        }
        self.make_durable(index)?;
        let _checkpoints = self.checkpoints.lock();
        let mut state = self.driver.lock();
        if index == state.engine.checkpoints().first().map_or(0, |newest| newest.at.index) {
            return Ok(());
        }
        let (at, origin) = (Position { index, term: TERM }, CheckpointOrigin::Local);
        // Free log files and earlier checkpoints give up their space for this one.
        state.engine.expect_checkpoint(self.checkpoint_bytes.max(body.len() as u64));
        self.await_space(&mut state)?;
        state.checkpoint_end = None;
        state.engine.checkpoint_begin(at, origin, body.len() as u64, ValueSlots::default())?;
        let end = self.driver.run_until(&mut state, |state| {
            if let Some(end) =
                state.checkpoint_end.take().map(Ok).or(state.missing_files().map(Err))
            {
                return Some(end);
            }
            let (part, rest) = body.split_at(state.engine.checkpoint_room(origin).min(body.len()));
            state.engine.checkpoint_push(origin, part);
            body = rest;
            if body.is_empty() {
                state.engine.checkpoint_finish(origin);
            }
            None
        })?;
        expect_newest_size(&mut state.engine, self.checkpoint_bytes);
        match end {
            Ok(Event::CheckpointFailed { error, .. }) => Err(error.into()),
            Ok(_) => self.await_space(&mut state),
            Err(error) => {
                state.engine.checkpoint_abort(origin);
                Err(error)
            }
        }
    }

    pub(crate) fn last_checkpoint(&self) -> Result<Option<Checkpoint>, Error> {
        let _checkpoints = self.checkpoints.lock();
        let mut state = self.driver.lock();
        let Some(info) = state.engine.checkpoints().first().copied() else { return Ok(None) };
        let mut body = Vec::new();
        while (body.len() as u64) < info.body_bytes {
            let id = state.expect_read();
            state.engine.read_checkpoint(id, info.at.index, body.len() as u64, READ_BYTES_MAX);
            let Event::CheckpointBytes { result, .. } = take_read(&self.driver, &mut state, id)?
            else {
                unreachable!("a read of a checkpoint returns its bytes")
            };
            body.extend_from_slice(&result?);
        }
        Ok(Some(Checkpoint { index: info.at.index, state: body }))
    }

    pub(crate) fn trim(&self) -> Result<(), Error> {
        let _checkpoints = self.checkpoints.lock();
        let mut state = self.driver.lock();
        state.engine.drop_fallback();
        self.await_space(&mut state)
    }

    /// Syncs, and waits until the log has recorded that its last write is durable.
    pub(crate) fn finish(&self) -> Result<(), Error> {
        self.sync()?;
        let mut state = self.driver.lock();
        state.engine.prepare_close();
        self.driver.run_until(&mut state, |state| {
            (state.engine.is_idle() || state.engine.is_stuck()).then_some(())
        })
    }

    /// See [`Driver::turn_in_background`].
    pub(super) fn turn_in_background(&self) -> Duration {
        self.driver.turn_in_background()
    }

    /// See [`Driver::stop`].
    pub(super) fn stop(&self, error: Error) {
        self.driver.stop(error);
    }

    /// Like [`SharedLog::sync_upto`], for an index from the caller.
    fn make_durable(&self, index: u64) -> Result<(), Error> {
        match self.commit.last() {
            last if index > last => Err(Error::Beyond { index, last }),
            _ => self.sync_upto(index),
        }
    }

    /// Waits until superseded checkpoints are deleted, the log files that they needed are free, and
    /// the next checkpoint has all the space that it can get.
    fn await_space(&self, state: &mut Guard<'_, D>) -> Result<(), Error> {
        // After a torn write, the engine frees no log file until a new segment is open.
        if state.engine.lacks_slots() {
            state.engine.ensure_open_segment();
        }
        self.driver.run_until(state, |state| {
            let engine = &mut state.engine;
            let mut is_done = !engine.is_moving_space();
            if is_done && engine.lacks_slots() && !engine.is_stuck() {
                // The engine frees the files of an empty log only while no write is in flight.
                is_done = engine.is_idle() && !engine.leave_full_segment(self.driver.now_us());
            }
            state.missing_files().map(Err).or(is_done.then_some(Ok(())))
        })?
    }
}

impl<D: Disk> PendingRead<'_, D> {
    pub(super) fn wait(self) -> Result<Vec<Entry>, Error> {
        let event = take_read(self.driver, &mut self.driver.lock(), self.id)?;
        entries_of(event)
    }
}

impl<D: Disk> Drop for PendingRead<'_, D> {
    fn drop(&mut self) {
        self.driver.lock().reads.remove(&self.id);
    }
}

/// Reserves space for a checkpoint of the newest one's size, but at least `bytes_min`.
fn expect_newest_size(engine: &mut Engine<impl Disk>, bytes_min: u64) {
    let newest = engine.checkpoints().first().map_or(0, |info| info.body_bytes);
    engine.expect_checkpoint(newest.max(bytes_min));
}

/// Waits for the event of the read `id`.
fn take_read<D: Disk>(
    driver: &Driver<D>,
    state: &mut Guard<'_, D>,
    id: u64,
) -> Result<Event, Error> {
    let event = driver.run_until(state, |state| state.reads.get_mut(&id)?.take());
    state.reads.remove(&id);
    event
}

fn entries_of(event: Event) -> Result<Vec<Entry>, Error> {
    let Event::Entries { result, .. } = event else {
        unreachable!("a read of entries returns entries")
    };
    Ok(result?)
}

#[cfg(test)]
mod tests;
