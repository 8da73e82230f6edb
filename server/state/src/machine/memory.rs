//! Estimates the heap that the state uses, from counts and maintained totals.
//!
//! The estimate is node-local and never affects the result of a command. It excludes the old tree
//! nodes that a checkpoint, a snapshot or a large delete retains while it runs.

/// The estimated heap usage of a [`State`](super::State), in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemoryUsage {
    /// The key index, the inline values and the expiry index.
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
