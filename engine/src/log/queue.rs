//! The changes to the log that are queued but not yet part of a frame.

use std::collections::VecDeque;

use crate::segment::row::record_bytes;
use crate::segment::run::Run;
use crate::types::{Entry, HardState, Position};

/// One queued change.
#[derive(Debug)]
pub(super) enum Queued {
    HardState(HardState),
    Reset(Position),
    /// Removes the entries after this position.
    Truncate(Position),
    Entry(Entry),
    Run(Run),
    /// A replacement copy of an entry whose stored copy is corrupt.
    Repair(Entry),
    /// Marks the end of the write with this number, which is durable once all earlier items are.
    End(u64),
}

impl Queued {
    /// Returns whether this item is a hard state, a reset or a truncation. Such items may be
    /// written to the reserved log files, so that a full disk does not block them.
    pub(super) fn is_essential(&self) -> bool {
        matches!(self, Queued::HardState(_) | Queued::Reset(_) | Queued::Truncate(_))
    }

    /// Returns the number and the size of the records for which a frame must have room, in order to
    /// take this item. Returns `None` if the item needs no record.
    pub(super) fn records(&self) -> Option<(usize, usize)> {
        match self {
            Queued::Entry(entry) | Queued::Repair(entry) => {
                Some((1, record_bytes(entry.payload.len())))
            }
            Queued::Reset(_) | Queued::Truncate(_) => Some((1, record_bytes(0))),
            Queued::Run(run) => Some((run.count(), run.body_bytes())),
            Queued::HardState(_) | Queued::End(_) => None,
        }
    }
}

/// Tracks which entries are replaced by items in the queue: entries, truncations or resets. A
/// replaced entry is still written, but its payload location is not recorded, because its index now
/// refers to the replacement.
#[derive(Debug, Default)]
pub(super) struct Replacements {
    /// `queued` counts the entries, runs, truncations and resets ever queued, and `staged` those
    /// moved from the queue into a disk write.
    queued: u64,
    staged: u64,
    /// The queued items that replace earlier entries. Each element is the item's queue number and
    /// the first index that it replaces, which is 0 for a reset.
    waiting: VecDeque<(u64, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Fate {
    Stays,
    IsReplaced,
}

impl Replacements {
    pub(super) fn queue(&mut self) {
        self.queued += 1;
    }

    /// Forgets the newest queued entry or run, which must replace nothing.
    pub(super) fn unqueue(&mut self) {
        assert!(self.waiting.back().is_none_or(|(number, _)| *number < self.queued));
        self.queued -= 1;
    }

    pub(super) fn queue_replacing(&mut self, from: u64) {
        self.queued += 1;
        self.waiting.push_back((self.queued, from));
    }

    /// Returns whether a queued item replaces the entry at `index`.
    pub(super) fn will_replace(&self, index: u64) -> bool {
        self.waiting.iter().any(|(number, from)| *number > self.staged && *from <= index)
    }

    /// Returns the lowest index that a queued entry or truncation replaces.
    pub(super) fn first_replaced(&self) -> Option<u64> {
        self.waiting.iter().map(|(_, from)| *from).filter(|from| *from > 0).min()
    }

    /// Records that the next counted item was moved into a disk write. Returns whether the
    /// entry at `index` will be replaced by an item that is still queued.
    pub(super) fn stage(&mut self, index: u64) -> Fate {
        self.staged += 1;
        while self.waiting.front().is_some_and(|(number, _)| *number <= self.staged) {
            self.waiting.pop_front();
        }
        if self.will_replace(index) { Fate::IsReplaced } else { Fate::Stays }
    }
}
