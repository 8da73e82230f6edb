//! The engine's methods that read the log.

use super::Engine;
use crate::disk::Disk;

impl<D: Disk> Engine<D> {
    /// Requests the entries `first..=last` from memory or disk. [`crate::Event::Entries`] delivers the
    /// result with `id`.
    ///
    /// The result ends once the payloads reach `bytes_max`, which the last entry may exceed. It
    /// also ends before an unreadable entry, and is an error if that is the first entry.
    ///
    /// Requires: `1 <= first <= last`.
    pub fn read_entries(&mut self, id: u64, first: u64, last: u64, bytes_max: usize) {
        assert!(first > 0);
        assert!(first <= last);
        self.reads.begin_entries(id, first, last, bytes_max);
    }
}
