//! Collects the entries whose kind is [`crate::Options::marked_kind`], because the caller needs
//! them before it replays the log. Recovery copies these entries while their segment is in memory.
//! After its own replay, it discards the ones that are no longer in the log.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::{RecoveredLog, Recovery, record_location};
use crate::segment::frame::RecordKind;
use crate::segment::scan::Scan;
use crate::types::{Entry, Position};

impl Recovery<'_> {
    /// Copies the entries whose kind is [`crate::Options::marked_kind`] out of a segment. Skips
    /// corrupt entries, and entries that the newest checkpoint covers.
    ///
    /// Requires: `self.bytes` holds the segment.
    pub(super) fn copy_marked(&mut self, slot: u32, scan: &Scan) {
        let applied = self.applied();
        let frames = scan.frames.iter().map(|frame| (frame.offset, scan.records_of(frame)));
        let holes = scan.holes.iter().map(|hole| (hole.failure.offset, scan.records_in(hole)));
        let damaged = holes.filter_map(|(offset, records)| Some((offset, records?)));
        for (offset, records) in frames.chain(damaged) {
            for record in records.iter().filter(|record| record.is_intact) {
                let (RecordKind::Entry(kind) | RecordKind::Repair(kind)) = record.kind else {
                    continue;
                };
                let Position { index, term } = record.at;
                if Some(kind) != self.input.marked_kind || index <= applied {
                    continue;
                }
                let location = record_location(slot, offset, record);
                let start = usize::try_from(location.offset()).expect("a slot is at most 1 GiB");
                let payload = Bytes::copy_from_slice(&self.bytes[start..start + record.bytes]);
                self.marked.push((location, Entry { index, term, kind, payload }));
            }
        }
    }

    /// Returns the entries collected by `copy_marked` that are still in the log, in index order. An
    /// entry is left out if the recovered log has a different payload location for its index. That
    /// happens if the entry was truncated, replaced, dropped or corrupt.
    pub(super) fn live_marked(self, log: &RecoveredLog) -> Vec<Entry> {
        // An entry is still in the log if its payload location and its term both match. The
        // location is not enough: an empty payload has the same location as the next payload, which
        // may belong to the entry that replaced it.
        let is_live = |location, Entry { index, term, .. }: &Entry| {
            log.locations.find(*index) == Some(location) && log.index.term_at(*index) == Some(*term)
        };
        let marked = self.marked.into_iter();
        let live =
            marked.filter_map(|(location, entry)| is_live(location, &entry).then_some(entry));
        let by_index: BTreeMap<u64, Entry> = live.map(|entry| (entry.index, entry)).collect();
        by_index.into_values().collect()
    }
}
