//! Computes the space level: how scarce disk space is, which determines what the caller may
//! propose. A slot is a preallocated log file.
//!
//! ```text
//! Plenty   slots are ready or can be created
//! Low      no slot can be created; the reserve accepts only entries that free space or keep the
//!          cluster running
//! Full     the budget for those entries is spent until the next checkpoint
//! ```
//!
//! An entry that frees space is itself written to the log, and its slot is freed only two
//! checkpoints later. Such entries therefore have a budget of half a slot. The budget starts when
//! space becomes low, and restarts at the beginning of each checkpoint that becomes durable. The
//! log after the older checkpoint then stays about one slot long. So the reserve never runs out,
//! even if the entries free very little.

use crate::mutant::{self, Mutant};
use crate::types::SpaceLevel;

/// The inputs that determine the space level, which tells how scarce disk space is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpaceInputs {
    /// Too few log files are free, and the disk has no space for more.
    pub(crate) is_starved: bool,
    /// The disk is full, and no further log file is available for entries.
    pub(crate) is_exhausted: bool,
    /// Free bytes in the active segment.
    pub(crate) open_bytes_left: u64,
    /// Log file bytes used up since the engine was opened.
    pub(crate) consumed_bytes: u64,
}

/// Tracks how scarce disk space is, as a [`SpaceLevel`].
#[derive(Debug)]
pub(crate) struct SpaceGauge {
    room: SpaceLevel,
    slot_bytes: u64,
    /// The total of log bytes written when the current low-space budget began. While space is low,
    /// this budget allows half a log file of entries that free space, such as deletions.
    budget_start: u64,
}

impl SpaceGauge {
    pub(crate) fn new(slot_bytes: u64) -> SpaceGauge {
        SpaceGauge { room: SpaceLevel::Plenty, slot_bytes, budget_start: 0 }
    }

    pub(crate) fn room(&self) -> SpaceLevel {
        self.room
    }

    /// Returns the remaining budget, in bytes, for entries that free space, such as deletions. The
    /// next checkpoint renews the budget. Meaningful only while space is low.
    pub(crate) fn budget_bytes_left(&self, consumed_bytes: u64) -> u64 {
        (self.slot_bytes / 2).saturating_sub(consumed_bytes - self.budget_start)
    }

    /// Renews the budget for space-freeing entries after a checkpoint became durable. That
    /// checkpoint began when `consumed_bytes` of log had been written.
    pub(crate) fn checkpoint_begun_at(&mut self, consumed_bytes: u64) {
        self.budget_start = self.budget_start.max(consumed_bytes);
    }

    /// Recomputes how scarce disk space is. Returns the new level if it changed.
    pub(crate) fn observe(&mut self, inputs: SpaceInputs) -> Option<SpaceLevel> {
        if self.room == SpaceLevel::Plenty {
            self.budget_start = inputs.consumed_bytes;
        }
        let room = self.of(inputs);
        (room != std::mem::replace(&mut self.room, room)).then_some(room)
    }

    /// Whether the log is in the last quarter of its segment, which is reserved for Raft's own
    /// entries if no further log file is available.
    pub(crate) fn is_in_raft_reserve(&self, open_bytes_left: u64) -> bool {
        open_bytes_left < self.slot_bytes / 4
    }

    fn of(&self, inputs: SpaceInputs) -> SpaceLevel {
        let is_spent = self.budget_bytes_left(inputs.consumed_bytes) == 0;
        let is_at_end = inputs.is_exhausted && self.is_in_raft_reserve(inputs.open_bytes_left);
        match inputs.is_starved {
            true if mutant::is(Mutant::PaceIgnored) => SpaceLevel::Low,
            false => SpaceLevel::Plenty,
            true if is_spent || is_at_end => SpaceLevel::Full,
            true => SpaceLevel::Low,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOT: u64 = 1 << 20;

    fn starved(consumed_bytes: u64) -> SpaceInputs {
        SpaceInputs { is_starved: true, is_exhausted: false, open_bytes_left: SLOT, consumed_bytes }
    }

    #[test]
    fn low_space_budget_is_renewed_by_checkpoints() {
        let mut gauge = SpaceGauge::new(SLOT);
        assert_eq!(gauge.observe(SpaceInputs { is_starved: false, ..starved(5 * SLOT) }), None);
        assert_eq!(
            gauge.observe(starved(6 * SLOT)),
            Some(SpaceLevel::Low),
            "the budget starts here"
        );
        assert_eq!(gauge.observe(starved(6 * SLOT + SLOT / 2 - 1)), None);
        assert_eq!(gauge.observe(starved(6 * SLOT + SLOT / 2)), Some(SpaceLevel::Full));
        gauge.checkpoint_begun_at(6 * SLOT - 1);
        assert_eq!(
            gauge.observe(starved(6 * SLOT + SLOT / 2)),
            None,
            "the checkpoint predates the budget"
        );
        gauge.checkpoint_begun_at(6 * SLOT + 1);
        assert_eq!(gauge.observe(starved(6 * SLOT + SLOT / 2)), Some(SpaceLevel::Low));
        let plenty = SpaceInputs { is_starved: false, ..starved(7 * SLOT) };
        assert_eq!(gauge.observe(plenty), Some(SpaceLevel::Plenty));
    }

    #[test]
    fn rest_of_active_segment_is_reserved_when_no_slot_is_left() {
        let mut gauge = SpaceGauge::new(SLOT);
        let inputs = SpaceInputs { is_exhausted: true, open_bytes_left: SLOT / 4, ..starved(0) };
        assert_eq!(gauge.observe(inputs), Some(SpaceLevel::Low));
        let inputs = SpaceInputs { open_bytes_left: SLOT / 4 - 1, ..inputs };
        assert_eq!(gauge.observe(inputs), Some(SpaceLevel::Full));
        assert_eq!(
            gauge.observe(SpaceInputs { is_exhausted: false, ..inputs }),
            Some(SpaceLevel::Low)
        );
    }
}
