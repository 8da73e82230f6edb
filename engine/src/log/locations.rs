//! The payload locations of entries that the caller has not applied yet.
//!
//! The caller looks up a location when it applies an entry, and applies entries once and in order.
//! This module therefore keeps only unapplied entries that were built into frames or found by
//! recovery.
//!
//! Invariant: the locations belong to consecutive entries, ending with the newest entry in a frame.
//! An entry whose replacement is queued has no location. A faulty entry has a placeholder until it
//! is repaired.

use std::collections::VecDeque;

use crate::types::Location;

/// The disk locations of the payloads of unapplied entries, by entry index.
#[derive(Clone, Default, Debug)]
pub(crate) struct EntryLocations {
    /// The index of the last applied entry.
    applied: u64,
    /// The entry index of `locations[0]`.
    first: u64,
    locations: VecDeque<Option<Location>>,
}

impl EntryLocations {
    /// Creates an empty table that tracks only entries after `applied`.
    pub(crate) fn starting_after(applied: u64) -> EntryLocations {
        EntryLocations { applied, first: applied + 1, locations: VecDeque::new() }
    }

    /// Sets the location of entry `index` and drops all later entries.
    pub(crate) fn push(&mut self, index: u64, location: Location) {
        self.push_any(index, Some(location));
    }

    /// Records entry `index` as corrupt, and so without a location, and drops all later entries.
    pub(crate) fn push_faulty(&mut self, index: u64) {
        self.push_any(index, None);
    }

    /// Sets the location of a repaired entry. Does nothing if the entry's replacement is already
    /// queued.
    pub(crate) fn repair(&mut self, index: u64, location: Location) {
        let at = index.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        if let Some(faulty) = at.and_then(|at| self.locations.get_mut(at)) {
            faulty.get_or_insert(location);
        }
    }

    fn push_any(&mut self, index: u64, location: Option<Location>) {
        if index <= self.applied {
            return;
        }
        let at = index.checked_sub(self.first).and_then(|at| usize::try_from(at).ok());
        if let Some(at) = at.filter(|at| *at <= self.locations.len()) {
            self.locations.truncate(at);
        } else {
            // `index` is not adjacent to the tracked entries: either a log reset skipped the
            // indices in between, or this entry replaces all tracked ones.
            self.locations.clear();
            self.first = index;
        }
        self.locations.push_back(location);
    }

    /// Drops the entries from `index` on, which are being replaced.
    pub(crate) fn truncate_from(&mut self, index: u64) {
        let kept = usize::try_from(index.saturating_sub(self.first));
        self.locations.truncate(kept.unwrap_or(usize::MAX));
    }

    pub(crate) fn find(&self, index: u64) -> Option<Location> {
        let at = usize::try_from(index.checked_sub(self.first)?).ok()?;
        self.locations.get(at).copied().flatten()
    }

    /// Drops the entries up to and including `index`, which are applied.
    pub(crate) fn forget_upto(&mut self, index: u64) {
        self.applied = self.applied.max(index);
        while self.first <= index {
            self.first += 1;
            if self.locations.pop_front().is_none() {
                self.first = index + 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(block: u64) -> Location {
        Location::new(1, block * 4096)
    }

    #[test]
    fn replacing_entry_drops_later_locations() {
        let mut locations = EntryLocations::starting_after(4);
        (5..=9).for_each(|index| locations.push(index, at(index)));
        locations.push(7, at(70));
        assert_eq!(locations.find(6), Some(at(6)));
        assert_eq!(locations.find(7), Some(at(70)));
        assert_eq!(locations.find(8), None);
    }

    /// Regression: a new leader's entry was committed while it was still queued for writing. It was
    /// applied with the disk location of the old entry at that index, so its value was read from
    /// the wrong offset.
    #[test]
    fn entry_with_queued_replacement_has_no_location() {
        let mut locations = EntryLocations::starting_after(4);
        (5..=9).for_each(|index| locations.push(index, at(index)));
        locations.truncate_from(7);
        assert_eq!((locations.find(6), locations.find(7)), (Some(at(6)), None));
        locations.truncate_from(2);
        assert_eq!(locations.find(5), None);
        locations.push(5, at(50));
        assert_eq!(locations.find(5), Some(at(50)));
    }

    #[test]
    fn repair_sets_location_unless_entry_is_replaced() {
        let mut locations = EntryLocations::starting_after(4);
        locations.push(5, at(5));
        locations.push_faulty(6);
        locations.push_faulty(7);
        locations.push(8, at(8));
        assert_eq!((locations.find(6), locations.find(8)), (None, Some(at(8))));
        locations.repair(6, at(60));
        locations.repair(8, at(80));
        assert_eq!((locations.find(6), locations.find(8)), (Some(at(60)), Some(at(8))));
        locations.truncate_from(7);
        locations.repair(7, at(70));
        locations.repair(3, at(30));
        assert_eq!((locations.find(6), locations.find(7)), (Some(at(60)), None));
    }

    #[test]
    fn only_applied_entries_are_forgotten() {
        let mut locations = EntryLocations::starting_after(4);
        (5..=9).for_each(|index| locations.push(index, at(index)));
        locations.forget_upto(7);
        assert_eq!((locations.find(7), locations.find(8)), (None, Some(at(8))));
        locations.push(3, at(3));
        assert_eq!((locations.find(3), locations.find(9)), (None, Some(at(9))));
        locations.forget_upto(20);
        locations.push(21, at(21));
        assert_eq!((locations.find(9), locations.find(21)), (None, Some(at(21))));
    }

    /// Regression: a segment began after entry 13 and later replaced all entries from 12 on.
    /// Recovery needed no earlier segment, so it saw entry 14 first. It then mistook 12 and 13 for
    /// applied entries and dropped their locations, and the node could not apply them.
    #[test]
    fn entry_before_first_location_replaces_all() {
        let mut locations = EntryLocations::starting_after(11);
        (14..=15).for_each(|index| locations.push(index, at(index)));
        locations.push(12, at(2));
        assert_eq!((locations.find(12), locations.find(14)), (Some(at(2)), None));
        locations.push(13, at(3));
        locations.push(11, at(1));
        assert_eq!((locations.find(13), locations.find(11)), (Some(at(3)), None));
    }

    #[test]
    fn index_gap_drops_earlier_locations() {
        let mut locations = EntryLocations::starting_after(0);
        locations.push(1, at(1));
        locations.push(100, at(2));
        assert_eq!((locations.find(1), locations.find(100)), (None, Some(at(2))));
    }
}
