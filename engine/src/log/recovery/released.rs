//! Decides how much log to keep before a sole checkpoint.
//!
//! The writer releases the log up to the older of two checkpoints, but a segment header records
//! that log start only when the next segment opens. If one of the two checkpoints is then lost, the
//! newest header can name segments whose slots were reused. A directory that has only ever had one
//! checkpoint looks the same, and its earlier log is the fallback for that checkpoint.
//!
//! | segment                                  | intact | missing        | corrupt            |
//! |------------------------------------------|--------|----------------|--------------------|
//! | has entries after the checkpoint         | kept   | recovery fails | a hole, or failure |
//! | earlier, in a slot the checkpoint lists  | kept   | dropped        | a hole, or failure |
//! | earlier, in any other slot               | kept   | dropped        | dropped            |
//!
//! If a segment is dropped, the log starts at the checkpoint.
//!
//! A [`crate::Wal`] records its start before it releases a segment, so none of this applies once it
//! has a tail file. Before that, a `Wal` that has recorded a clean close drops no corrupt segment.
//!
//! In the last row, the first write of the slot's next segment may have been torn or lost, which
//! leaves the old header in front of new bytes. Such a segment is therefore never deferred.
//!
//! Invariants:
//! - Only entries that the checkpoint contains are dropped. The report says so, unless the segment
//!   is missing from a directory that returns its free slots, where that is normal after a trim.
//! - A single read never drops a segment.

use super::{Recovery, Scanned};
use crate::error::OpenError;
use crate::format::SEGMENT_HEADER_BYTES;
use crate::mutant::{self, Mutant};
use crate::segment::header::{FirstBlock, SegmentHeader};
use crate::segment::kind::SegmentKind;
use crate::types::Position;

impl Recovery<'_> {
    /// Returns whether there is exactly one valid checkpoint, and it needs no segment before
    /// `segment`.
    pub(super) fn reaches_sole_checkpoint(&self, segment: &Scanned) -> bool {
        let [only] = self.input.checkpoints else { return false };
        if self.input.keeps_marks && self.input.tail.is_some() {
            return false;
        }
        let start = only.keeps_after;
        // A peer's checkpoint may contradict the log, so the log's term at its index is needed too.
        let reaches = if only.installed {
            segment.header.prev.last.index <= start.index
                || segment.covers(Position { index: start.index.saturating_sub(1), ..start })
        } else {
            segment.covers(start)
        };
        reaches && !mutant::is(Mutant::ReleasedLogRequired)
    }

    /// Scans the predecessor of `successor`, which the writer may have released. `header` is `None`
    /// if no slot has that segment. Returns `None` if the log must start at the checkpoint.
    pub(super) fn scan_if_retained(
        &mut self,
        header: Option<SegmentHeader>,
        successor: SegmentHeader,
    ) -> Result<Option<Scanned>, OpenError> {
        let Some(header) = header else {
            return self.confirm_missing(successor.before.number).map(|()| None);
        };
        let has_marked_trims = self.input.keeps_marks && self.input.closed_seq > 0;
        if self.input.held.contains(&header.slot) || has_marked_trims {
            return self.scan_sealed(header, successor).map(Some);
        }
        let scanned = if mutant::is(Mutant::DeferredAfterFallback) {
            self.scan_sealed(header, successor)
        } else {
            self.scan_segment(header, Some(successor))
        };
        match scanned {
            Ok(scanned) => Ok(scanned.scan.holes.is_empty().then_some(scanned)),
            Err(OpenError::Damaged { .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Rereads the header of every slot, and checks that none is that of log segment `number`.
    fn confirm_missing(&mut self, number: u64) -> Result<(), OpenError> {
        for slot in self.slots.numbers() {
            if !self.read(slot, SEGMENT_HEADER_BYTES as u64).is_empty() {
                return Err(self.unreadable(slot, 0));
            }
            let (log_id, slot_bytes) = (self.input.log_id, self.input.slot_bytes);
            if let FirstBlock::Segment(header) =
                SegmentHeader::classify(&self.bytes, log_id, slot, slot_bytes)
                && (header.kind, header.number) == (SegmentKind::Log, number)
            {
                return Err(self.unsteady(slot, 0));
            }
        }
        Ok(())
    }
}
