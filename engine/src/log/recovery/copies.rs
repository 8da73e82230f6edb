//! Replaces a lost segment header with its copy, in a log that keeps marks. The header of the next
//! segment has that copy, and the tail file has the copy of the newest header.
//!
//! The segment's frames are then verified as usual. If its file is blank or missing, they are one
//! hole.

use std::collections::{BTreeMap, VecDeque};

use super::{Recovery, Scanned, Start};
use crate::segment::header::SegmentHeader;

impl Recovery<'_> {
    /// Adds the copies of the headers that their slots lack to `headers`.
    pub(super) fn restore_headers(&self, headers: &mut BTreeMap<u64, SegmentHeader>) {
        let newest = self.input.tail.and_then(|tail| tail.marks.segment.as_ref());
        let is_needed = |copy: &&SegmentHeader| {
            self.input.keeps_marks
                && copy.belongs_to(self.input.log_id, self.input.slot_bytes)
                && self.is_header_lost(copy.slot)
        };
        for copy in self.copies.iter().chain(newest).filter(is_needed) {
            headers.entry(copy.number).or_insert(*copy);
        }
    }

    pub(super) fn is_header_lost(&self, slot: u32) -> bool {
        matches!(self.starts.get(&slot), None | Some(Start::Blank | Start::BadHeader))
    }

    /// Returns the slots of the `segments` whose header is a copy.
    pub(super) fn lost_headers(&self, segments: &VecDeque<Scanned>) -> Vec<u32> {
        let slots = segments.iter().map(|segment| segment.header.slot);
        slots.filter(|slot| self.is_header_lost(*slot)).collect()
    }
}
