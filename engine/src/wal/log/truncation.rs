//! The calls that move the end of a [`SharedLog`]: truncations and resets.
//!
//! Invariant: each of them pauses appends and syncs first. Every sync and notification for an entry
//! from before the call therefore succeeds, and none confuses that entry with a later one at the
//! same index.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use super::SharedLog;
use super::checkpoints::newest_index;
use crate::disk::Disk;
use crate::engine::MetaChange;
use crate::format::NUMBER_MAX;
use crate::wal::Error;
use crate::wal::commit::{Pause, TERM};
use crate::wal::driver::State;
use crate::{Append, CheckpointOrigin, Position};

/// The highest index of a reset. The rest of the format's range is for the entries after it.
const RESET_INDEX_MAX: u64 = NUMBER_MAX.div_ceil(2);

impl<D: Disk> SharedLog<D> {
    pub(crate) fn truncate_after(&self, last: u64) -> Result<(), Error> {
        self.truncate_paused(&self.driver.commit.pause(), last)
    }

    /// The checkpoint is the commit point: recovery treats one beyond the last entry as a reset.
    /// The truncation before it makes sure that it is beyond (pitfall P32).
    pub(crate) fn reset(&self, index: u64, body: &[u8]) -> Result<(), Error> {
        if index > RESET_INDEX_MAX {
            return Err(Error::IndexTooLarge { index, index_max: RESET_INDEX_MAX });
        }
        self.check_state(index, body)?;
        // In this order, appends do not wait for another thread's checkpoint.
        let (_checkpoints, pause) = (self.checkpoints.lock(), self.driver.commit.pause());
        let newest = newest_index(&self.driver.lock().engine);
        if index < newest {
            return Err(Error::StaleCheckpoint { index, newest });
        }
        self.sync()?;
        self.truncate_paused(&pause, if index == newest { index } else { index - 1 })?;
        let mut state = self.driver.lock();
        if index > newest {
            self.write_checkpoint(&mut state, index, CheckpointOrigin::Installed, body)?;
            let (write, reset) = (state.next_write(), Some(Position { index, term: TERM }));
            state.engine.append(Append { write, reset, ..Append::default() });
            state.truncation = write;
            self.driver.continue_after(&pause, &mut state, index);
            self.driver.await_write(&mut state, write)?;
        }
        self.drop_fallback(&mut state)
    }

    /// Returns a cell that each later truncation lowers, and its initial value: the last index.
    pub(in crate::wal) fn track_last_index(&self) -> (Arc<AtomicU64>, u64) {
        let mut cursors = self.cursors.lock();
        let last = self.last_index();
        let kept = Arc::new(AtomicU64::new(last));
        cursors.retain(|cursor| cursor.strong_count() > 0);
        cursors.push(Arc::downgrade(&kept));
        (kept, last)
    }

    /// Also waits for an earlier truncation or reset that a full disk has left in the queue.
    fn truncate_paused(&self, pause: &Pause<'_>, last: u64) -> Result<(), Error> {
        if last < self.last_index() {
            self.prepare_truncation(last)?;
            let mut state = self.driver.lock();
            check_after_checkpoints(&state, last)?;
            state.truncation = state.next_write();
            let (write, term) = (state.truncation, if last == 0 { 0 } else { TERM });
            state.engine.truncate(write, Position { index: last, term });
            let cursors = self.cursors.lock();
            for kept in cursors.iter().filter_map(std::sync::Weak::upgrade) {
                kept.fetch_min(last, Ordering::Relaxed);
            }
            self.driver.continue_after(pause, &mut state, last);
        }
        let mut state = self.driver.lock();
        let write = state.truncation;
        self.driver.await_write(&mut state, write)
    }

    fn prepare_truncation(&self, last: u64) -> Result<(), Error> {
        let is_format_raised = {
            let state = self.driver.lock();
            check_after_checkpoints(&state, last)?;
            state.engine.meta().may_have_tombstones()
        };
        self.sync()?;
        if is_format_raised { Ok(()) } else { self.change_meta(MetaChange::RaiseFormat) }
    }
}

/// Checks that no checkpoint, durable or in progress, contains an entry after `last`.
fn check_after_checkpoints<D: Disk>(state: &State<D>, last: u64) -> Result<(), Error> {
    let checkpoint = newest_index(&state.engine).max(state.checkpointing);
    if last < checkpoint { Err(Error::Checkpointed { index: last, checkpoint }) } else { Ok(()) }
}
