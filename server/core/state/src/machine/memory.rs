//! Estimates the heap that the state uses, from counts and maintained totals.
//!
//! The estimate is node-local and never affects the result of a command. It excludes the old tree
//! nodes that a checkpoint, a snapshot or a large delete retains while it runs; a checkpoint's are
//! [counted separately](State::copied_bytes).

use super::State;
use crate::history::History;

/// The estimated heap usage of a [`State`], in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryUsage {
    /// The key index, the inline values, the expiry index and the extents of logs.
    pub keys: u64,
    /// The change list and the tombstones, with the keys and inline values that only they retain.
    pub history: u64,
    /// Sessions with their cached responses, leases, locks and the directory of runs.
    pub other: u64,
}

impl MemoryUsage {
    /// Returns the sum of all parts.
    pub fn total(&self) -> u64 {
        self.keys + self.history + self.other
    }
}

impl State {
    /// Returns a slightly conservative estimate of the state's heap usage, in constant time.
    pub fn memory_bytes(&self) -> MemoryUsage {
        let released = self.paused_release.as_ref().map_or(0, |paused| paused.1.memory_bytes());
        MemoryUsage {
            keys: self.store.keys.memory_bytes() + self.store.logs.memory_bytes(),
            history: self.store.history.as_ref().map_or(0, History::memory_bytes),
            other: self.sessions.memory_bytes()
                + self.locks.memory_bytes().max(released)
                + self.runs.memory_bytes(),
        }
    }

    /// Starts to count [`State::copied_bytes`] from 0 when a view opens, or stops.
    pub fn count_copies(&mut self, is_on: bool) {
        self.store.keys.count_copies(is_on);
    }

    /// Estimates how much of the key index writes have copied because a view shared it. The view
    /// [frees](crate::View::freed_bytes) the originals as it is encoded.
    pub fn copied_bytes(&self) -> u64 {
        self.store.keys.copied_bytes()
    }
}
