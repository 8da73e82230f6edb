//! Finds the revision to which a limit compacts the window.
//!
//! Every limit counts changes, and ends at the last change that it expires. The revisions without
//! changes after that one cost nothing, and a watch that has missed nothing can resume there.

use super::History;
use crate::changes::Change;

/// The retention limits of the history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retention {
    /// Changes before this cluster time, in milliseconds, may be compacted.
    pub since_ms: u64,
    /// The maximum number of retained changes.
    pub changes: u64,
    /// The maximum total size, in bytes, of the overwritten and deleted values that the history
    /// retains.
    pub value_bytes: u64,
}

impl History {
    /// Returns the revision to compact to so that the history meets the retention limits, or `None`
    /// if it already does.
    pub(crate) fn compactable(&self, keep: &Retention) -> Option<u64> {
        let (first, end) = (self.changes.first(), self.changes.end());
        // Find the first revisions that were created at or after the time `since_ms`. The change
        // just before them gives the state at that time, so its revision must stay readable.
        let later = self.meta_spans.partition_point(|span| span.meta.ms < keep.since_ms);
        let by_age = match self.meta_spans.get(later) {
            // The missing changes may be just as recent.
            Some(_) if later == 0 && !self.is_complete() => 0,
            Some(span) => self.floor_before(self.changes.first_of(span.revision)).saturating_sub(1),
            None => self.floor_before(end),
        };
        let by_count = match self.len().saturating_sub(keep.changes) {
            0 => 0,
            excess => {
                let straddling = self.changes.get(first + excess).map(Change::revision);
                self.floor_before(straddling.map_or(end, |it| self.changes.first_of(it)))
            }
        };
        // If overwritten and deleted values exceed their size limit, half of the changes go. The
        // test waits until earlier compactions are freed, because their values still count.
        let has_too_much = self.superseded.slot_bytes > keep.value_bytes && self.untrimmed() == 0;
        let by_bytes =
            if has_too_much { self.floor_before(first + self.len().div_ceil(2)) } else { 0 };
        let kept_from = by_age.max(by_count).max(by_bytes);
        (kept_from > self.kept_from).then_some(kept_from)
    }

    /// See [`State::floor_within`](crate::State::floor_within).
    pub(crate) fn floor_within(&self, changes: u64) -> u64 {
        let end = self.changes.end();
        self.floor_before((end.saturating_sub(changes).max(self.first_kept) + 1).min(end))
    }

    /// See [`State::floor_by_revisions`](crate::State::floor_by_revisions).
    pub(crate) fn floor_by_changes(&self, changes: u64) -> u64 {
        let held = self.changes.end() - self.first_kept;
        match changes.checked_sub(held) {
            None => self.floor_before(self.changes.end() - changes) - 1,
            // Below the window, every revision is assumed to have a change.
            Some(older) => self.held_from.saturating_sub(older).saturating_sub(1),
        }
    }

    /// Returns the lowest floor that removes all changes before the one with this number, or 0 if
    /// there are none.
    fn floor_before(&self, number: u64) -> u64 {
        match number.checked_sub(1).and_then(|last| self.changes.get(last)) {
            Some(last) => last.revision() + 1,
            None if self.is_complete() => 0,
            None => self.held_from,
        }
    }
}
