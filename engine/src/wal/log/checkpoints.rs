//! The checkpoints of a [`SharedLog`], and the log start that follows from them.

use super::SharedLog;
use super::reads::{READ_BYTES_MAX, take_read};
use crate::disk::Disk;
use crate::disk::relay::Claim;
use crate::wal::commit::TERM;
use crate::wal::driver::Guard;
use crate::wal::{Checkpoint, Error};
use crate::{CheckpointOrigin, Engine, Event, Position, ValueSlots};

impl<D: Disk> SharedLog<D> {
    pub(crate) fn checkpoint(&self, index: u64, body: &[u8]) -> Result<(), Error> {
        self.check_state(index, body)?;
        let (kept, _) = self.track_last_index();
        self.make_durable(index)?;
        let _checkpoints = self.checkpoints.lock();
        let mut state = self.driver.lock();
        if index == state.engine.newest_checkpoint_index() {
            return Ok(());
        }
        check_not_trimmed(&state.engine, index)?;
        self.prepare_checkpoint(&mut state, body)?;
        // Another thread may have truncated the log while this one was waiting.
        kept.check(index)?;
        self.write_checkpoint(&mut state, index, CheckpointOrigin::Local, body)?;
        self.await_space(&mut state)?;
        self.await_marks(&mut state)?;
        self.release_trimmed(state);
        Ok(())
    }

    pub(crate) fn last_checkpoint(&self) -> Result<Option<Checkpoint>, Error> {
        let _checkpoints = self.checkpoints.lock();
        let mut state = self.driver.lock();
        if let Some(index) = state.engine.lost_checkpoint() {
            let what = format!(
                "the checkpoint at entry {index} is corrupt or missing, and a trim has discarded \
                 its fallback"
            );
            return Err(Error::Corrupt { what, entries: None });
        }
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
        self.drop_fallback(&mut state)?;
        self.release_trimmed(state);
        Ok(())
    }

    pub(crate) fn trim_before(&self, first: u64) -> Result<(), Error> {
        let (index, (kept, _)) = (first.saturating_sub(1), self.track_last_index());
        self.make_durable(index)?;
        let checkpoints = self.checkpoints.lock();
        let mut state = self.driver.lock();
        kept.check(index)?;
        state.missing_files().map_or(Ok(()), Err)?;
        let newest = state.engine.checkpoints().first().filter(|info| info.body_bytes > 0);
        if let Some(checkpoint) = newest.map(|info| info.at.index).filter(|at| *at < index) {
            return Err(Error::NotCheckpointed { index: first, checkpoint });
        }
        state.engine.trim_upto(Position { index, term: TERM });
        drop(checkpoints);
        self.await_marks(&mut state)?;
        // Only a log that is short of space waits until the files are free.
        if state.engine.lacks_next_slot() {
            self.await_space(&mut state)?;
        }
        self.release_trimmed(state);
        Ok(())
    }

    /// Checks that a checkpoint at `index` can have the state `body`.
    pub(super) fn check_state(&self, index: u64, body: &[u8]) -> Result<(), Error> {
        if index == 0 && !body.is_empty() {
            return Err(Error::Beyond { index, last: self.last_index() });
        }
        Ok(())
    }

    /// Waits until an aborted checkpoint has ended, and until free log files and earlier
    /// checkpoints have given up their space for `body`.
    ///
    /// Requires: the caller holds `self.checkpoints`.
    pub(super) fn prepare_checkpoint(
        &self,
        state: &mut Guard<'_, D>,
        body: &[u8],
    ) -> Result<(), Error> {
        self.driver.run_until(state, Claim::Nothing, |state| {
            let has_ended = state.engine.checkpoint_in_progress().is_none();
            state.missing_files().map(Err).or(has_ended.then_some(Ok(())))
        })??;
        state.engine.expect_checkpoint(self.checkpoint_bytes.max(body.len() as u64));
        self.await_space(state)
    }

    /// Writes a [prepared](SharedLog::prepare_checkpoint) checkpoint, and returns once it is
    /// durable.
    pub(super) fn write_checkpoint(
        &self,
        state: &mut Guard<'_, D>,
        index: u64,
        origin: CheckpointOrigin,
        mut body: &[u8],
    ) -> Result<(), Error> {
        state.checkpoint_end = None;
        let at = Position { index, term: TERM };
        state.engine.checkpoint_begin(at, origin, body.len() as u64, ValueSlots::default())?;
        let end = self.driver.run_until(state, Claim::Nothing, |state| {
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
            Ok(_) => Ok(()),
            Err(error) => {
                state.engine.checkpoint_abort(origin);
                if origin == CheckpointOrigin::Installed {
                    // The file may exist, and would replace later entries at the next open.
                    self.driver.stop(state, error.clone());
                }
                Err(error)
            }
        }
    }

    /// Durably discards everything that the newest checkpoint contains.
    ///
    /// Requires: the caller holds `self.checkpoints`.
    pub(super) fn drop_fallback(&self, state: &mut Guard<'_, D>) -> Result<(), Error> {
        state.engine.drop_fallback();
        self.await_space(state)?;
        self.await_marks(state)
    }

    /// Waits until superseded checkpoints are deleted, the log files that they needed are free, and
    /// the next checkpoint has all the space that it can get.
    pub(super) fn await_space(&self, state: &mut Guard<'_, D>) -> Result<(), Error> {
        // After a torn write, the engine keeps the newest log file until a new segment is open.
        if state.engine.lacks_next_slot() {
            state.engine.ensure_open_segment();
        }
        self.driver.run_until(state, Claim::Nothing, |state| {
            let engine = &mut state.engine;
            let mut is_done = !engine.is_moving_space();
            if is_done && engine.lacks_next_slot() && !engine.is_stuck() {
                // The engine frees the files of an empty log only while no write is in flight.
                is_done = engine.is_idle() && !engine.leave_full_segment(self.driver.now_us());
            }
            state.missing_files().map(Err).or(is_done.then_some(Ok(())))
        })?
    }
}

/// Checks that the log continues from entry `index`, unless a checkpoint has a better error.
pub(super) fn check_not_trimmed(engine: &Engine<impl Disk>, index: u64) -> Result<(), Error> {
    let start = engine.log_start().index;
    let is_trimmed = (engine.newest_checkpoint_index()..start).contains(&index);
    if is_trimmed { Err(Error::Trimmed { first: start + 1 }) } else { Ok(()) }
}

/// Reserves space for a checkpoint of the newest one's size, but at least `bytes_min`.
pub(super) fn expect_newest_size(engine: &mut Engine<impl Disk>, bytes_min: u64) {
    let newest = engine.checkpoints().first().map_or(0, |info| info.body_bytes);
    engine.expect_checkpoint(newest.max(bytes_min));
}
