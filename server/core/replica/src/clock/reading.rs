//! A wall clock reading that the monotonic clock carries forward.

use raft::Micros;

/// What a clock showed, in Unix milliseconds, at a monotonic time of this node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Reading {
    pub(super) ms: u64,
    pub(super) taken: Micros,
}

impl Reading {
    /// What the clock shows at `now`, unless it has been set since.
    pub(super) fn ms_at(self, now: Micros) -> u64 {
        self.ms.saturating_add(now.since(self.taken) / 1_000)
    }
}
