//! Rereads data before recovery discards it. A device can silently return misdirected, zeroed or
//! stale data once. A frame misread this way looks torn, and a segment with a misread header looks
//! absent. Both are intact on disk, so truncating them would lose acknowledged writes (pitfalls
//! P12, P13, P15).
//!
//! See "The second reading" in `docs/internals/durability.md` for what is reread and how the result
//! is used.
//!
//! Invariant: data is truncated only after two reads returned the same invalid bytes.

use super::Recovery;
use crate::error::OpenError;
use crate::format::BLOCK_BYTES;
use crate::mutant::{self, Mutant};
use crate::segment::frame::FrameHeader;
use crate::segment::header::{FirstBlock, SegmentHeader};
use crate::segment::kind::SegmentKind;
use crate::segment::scan::Failure;

impl Recovery<'_> {
    /// Rereads an invalid frame and checks that both reads agree. Reads the whole frame if its
    /// header is valid, and otherwise only the header block.
    ///
    /// Requires: `self.bytes` holds the segment.
    pub(super) fn confirm_bad(
        &mut self,
        segment: &SegmentHeader,
        failure: Failure,
    ) -> Result<(), OpenError> {
        if mutant::is(Mutant::ReadOnceIsCut) {
            return Ok(());
        }
        let (slot, offset) = (segment.slot, failure.offset);
        let start = usize::try_from(offset).expect("a slot is at most 1 GiB");
        let first = self.bytes.get(start..).unwrap_or_default();
        // Decode the frame's header to decide how much to reread. The body is reread only if the
        // header belongs to this segment. A header left from an earlier use of the log file makes
        // the frame invalid regardless of its body.
        let header = FrameHeader::decode(self.tag, first).ok();
        let own = header.filter(|(header, _)| header.salt == segment.salt);
        let bytes = own.map_or(BLOCK_BYTES, |(header, _)| header.frame_bytes());
        let first = &first[..bytes.min(first.len())];
        if first.is_empty() {
            // The segment fills its file, so there is no invalid frame to reread.
            return Ok(());
        }
        let mut second = Vec::new();
        self.bytes_scanned += first.len() as u64;
        let refused = self.slots.read(slot, offset, first.len() as u64, &mut second);
        match (first == second, refused.first()) {
            (true, _) if self.suspect != Some((slot, offset)) => Ok(()),
            (false, Some(refused)) => Err(self.unreadable(slot, *refused)),
            _ => Err(self.unsteady(slot, offset)),
        }
    }

    /// Confirms that log file `slot` does not hold a segment that is newer than `newest`.
    ///
    /// Requires: `self.bytes` holds a second read of the start of `slot`, and `slot` is not the
    /// newest segment's file.
    pub(super) fn confirm_older(
        &self,
        slot: u32,
        newest: Option<SegmentHeader>,
    ) -> Result<(), OpenError> {
        if mutant::is(Mutant::ReadOnceIsCut) {
            return Ok(());
        }
        let newest = newest.map_or(0, |header| header.number);
        let (log_id, slot_bytes) = (self.input.log_id, self.input.slot_bytes);
        let is_newer = match SegmentHeader::classify(&self.bytes, log_id, slot, slot_bytes) {
            FirstBlock::Segment(header) => {
                header.kind == SegmentKind::Log && header.number > newest
            }
            FirstBlock::Blank | FirstBlock::Bad(_) => false,
        };
        let is_confirmed = !is_newer && self.suspect != Some((slot, 0));
        if is_confirmed { Ok(()) } else { Err(self.unsteady(slot, 0)) }
    }

    pub(super) fn unsteady(&self, slot: u32, offset: u64) -> OpenError {
        OpenError::Unsteady { dir: self.input.dir.to_owned(), slot, offset }
    }
}
