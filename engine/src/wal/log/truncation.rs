//! The calls that move the end of a [`SharedLog`]: truncations and resets.
//!
//! Invariant: each of them pauses appends and syncs first, so no sync or notification confuses an
//! entry with a later one at the same index. Only a full log drops entries without writing them.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use super::SharedLog;
use super::checkpoints::check_not_trimmed;
use crate::disk::Disk;
use crate::disk::relay::Claim;
use crate::format::NUMBER_MAX;
use crate::wal::Error;
use crate::wal::commit::{Pause, TERM};
use crate::wal::driver::Guard;
use crate::{Append, CheckpointOrigin, Engine, Position};

/// The highest index of a reset. The rest of the format's range is for the entries after it.
const RESET_INDEX_MAX: u64 = NUMBER_MAX.div_ceil(2);

/// The last index of the log at some time, which each later truncation lowers.
pub(in crate::wal) struct Kept(Arc<AtomicU64>);

impl<D: Disk> SharedLog<D> {
    pub(crate) fn truncate_after(&self, last: u64) -> Result<(), Error> {
        self.truncate_paused(&self.driver.commit.pause(), last)
    }

    /// The checkpoint is the commit point: recovery treats one beyond the last entry as a reset.
    /// The truncation before it ensures that the checkpoint is beyond the last entry (pitfall P32).
    pub(crate) fn reset(&self, index: u64, body: &[u8]) -> Result<(), Error> {
        if index > RESET_INDEX_MAX {
            return Err(Error::IndexTooLarge { index, index_max: RESET_INDEX_MAX });
        }
        self.check_state(index, body)?;
        // Lock the checkpoints before pausing appends, so that appends do not wait for another
        // thread's checkpoint.
        let (_checkpoints, pause) = (self.checkpoints.lock(), self.driver.commit.pause());
        let (newest, start) = {
            let engine = &self.driver.lock().engine;
            check_not_trimmed(engine, index)?;
            (engine.newest_checkpoint_index(), engine.log_start().index)
        };
        if index < newest {
            return Err(Error::StaleCheckpoint { index, newest });
        }
        let synced = self.sync_unless_full()?;
        let last = synced.min(index.saturating_sub(1)).max(newest).max(start);
        if index > newest {
            self.check_room(&mut self.driver.lock(), body, last)?;
        }
        self.truncate_paused(&pause, last)?;
        let mut state = self.driver.lock();
        if index > newest {
            self.prepare_checkpoint(&mut state, body)?;
            self.write_checkpoint(&mut state, index, CheckpointOrigin::Installed, body)?;
            let (write, reset) = (state.next_write(), Some(Position { index, term: TERM }));
            state.engine.append(Append { write, reset, ..Append::default() });
            state.truncation = write;
            self.driver.continue_after(&pause, &mut state, 0, index);
            // On a full disk, the old entries must make room for the record of the reset.
            self.drop_fallback(&mut state)?;
            self.await_truncation(&mut state)?;
        }
        self.drop_fallback(&mut state)?;
        self.release_trimmed(state);
        Ok(())
    }

    /// Starts to track which entries no truncation removes. Also returns the last index.
    pub(in crate::wal) fn track_last_index(&self) -> (Kept, u64) {
        let mut tracked = self.tracked.lock();
        let last = self.last_index();
        let kept = Arc::new(AtomicU64::new(last));
        tracked.retain(|it| it.strong_count() > 0);
        tracked.push(Arc::downgrade(&kept));
        (Kept(kept), last)
    }

    /// Also waits for an earlier truncation or reset that has failed, and is still queued.
    fn truncate_paused(&self, pause: &Pause<'_>, last: u64) -> Result<(), Error> {
        if last < self.last_index() {
            check_after_checkpoints(&self.driver.lock().engine, last)?;
            self.sync_unless_full()?;
            let mut state = self.driver.lock();
            self.driver.run_until(&mut state, Claim::Nothing, |state| {
                let has_room = state.engine.can_truncate(last);
                let room = has_room.map(|has| if has { Ok(()) } else { Err(state.full()) });
                state.missing_files().map(Err).or(room)
            })??;
            check_after_checkpoints(&state.engine, last)?;
            state.append(pause.take());
            state.truncation = state.next_write();
            let (write, term) = (state.truncation, if last == 0 { 0 } else { TERM });
            state.engine.truncate(write, Position { index: last, term });
            let tracked = self.tracked.lock();
            for kept in tracked.iter().filter_map(Weak::upgrade) {
                kept.fetch_min(last, Ordering::Relaxed);
            }
            self.driver.continue_after(pause, &mut state, last, last);
            self.reader.truncate_after(last);
        }
        self.await_truncation(&mut self.driver.lock())
    }

    /// Fails if a checkpoint of `body` would not fit, even without the entries after `last`.
    fn check_room(&self, state: &mut Guard<'_, D>, body: &[u8], last: u64) -> Result<(), Error> {
        self.await_space(state)?;
        let may_fit = state.engine.checkpoint_may_fit(body.len() as u64, last);
        if may_fit { Ok(()) } else { Err(state.full()) }
    }

    /// Waits until the last truncation or reset is durable.
    pub(super) fn await_truncation(&self, state: &mut Guard<'_, D>) -> Result<(), Error> {
        let write = state.truncation;
        self.driver.await_write(state, write)
    }

    /// Syncs as many entries as the log has room for, and returns the index of the last of them.
    fn sync_unless_full(&self) -> Result<u64, Error> {
        match self.sync() {
            Ok(()) | Err(Error::Full) => Ok(self.durable_index()),
            Err(error) => Err(error),
        }
    }
}

impl Kept {
    /// Fails if the entry `index` was truncated, or was appended after the tracking began.
    pub(in crate::wal) fn check(&self, index: u64) -> Result<(), Error> {
        let last = self.0.load(Ordering::Relaxed);
        if index > last { Err(Error::Beyond { index, last }) } else { Ok(()) }
    }
}

/// Checks that no checkpoint, durable or in progress, contains an entry after `last`, and that no
/// such entry is trimmed.
fn check_after_checkpoints(engine: &Engine<impl Disk>, last: u64) -> Result<(), Error> {
    let checkpoint =
        engine.newest_checkpoint_index().max(engine.checkpoint_in_progress().unwrap_or(0));
    if last < checkpoint {
        Err(Error::Checkpointed { index: last, checkpoint })
    } else {
        check_not_trimmed(engine, last)
    }
}
