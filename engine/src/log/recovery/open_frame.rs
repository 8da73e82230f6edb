//! Restores the frame in the tail file to its place in the newest segment, before that is scanned.
//!
//! | the frame's place holds | a watermark covers the frame | result                     |
//! |-------------------------|------------------------------|----------------------------|
//! | the frame, intact       | either                       | the tail's copy is ignored |
//! | anything else           | no                           | the tail's copy is used    |
//! | anything else           | yes                          | corruption                 |
//!
//! In the last row, the copy may lack records that were added and acknowledged later.

use super::{Recovery, Verdict, decide};
use crate::damage::{Check, Proof, TornTail};
use crate::error::OpenError;
use crate::format::BLOCK_BYTES;
use crate::mutant::{self, Mutant};
use crate::segment::frame::{FrameHeader, LogTag, decode_records};
use crate::segment::header::SegmentHeader;
use crate::segment::open_frame::FrameVersion;
use crate::segment::reader::{is_header_remnant, log_headers};
use crate::segment::scan::Failure;

/// A frame that recovery has taken from the tail file. Its slot does not have it yet.
#[derive(Clone, Debug)]
pub(crate) struct Restored {
    pub(crate) frame: FrameVersion,
    /// Set if a later write to the segment was interrupted.
    torn: Option<TornTail>,
}

impl Restored {
    /// Returns `frame` if it belongs in `bytes`, which are the slot with the header `segment`.
    pub(crate) fn of(
        frame: &FrameVersion,
        segment: &SegmentHeader,
        bytes: &[u8],
        tag: LogTag,
    ) -> Option<Restored> {
        let FrameHeader { salt, seq, slot, block, prev, .. } = frame.header;
        let rest = bytes.get(offset_of(frame)..).filter(|rest| !rest.is_empty())?;
        let is_placed = FrameHeader::decode(tag, rest).is_ok_and(|(it, _)| {
            (it.salt, it.seq, it.block, it.prev) == (salt, seq, block, prev)
                && decode_records(&it, rest).is_ok_and(|all| all.iter().all(|it| it.is_intact))
        });
        let later = log_headers(bytes, slot, tag).filter(|it| it.salt == salt && it.block >= block);
        let watermark = later.map(|it| it.durable_seq).max();
        let is_covered = watermark >= Some(seq) && !mutant::is(Mutant::StaleFrameRestored);
        if (salt, slot) != (segment.salt, segment.slot) || is_placed || is_covered {
            return None;
        }
        let offset = (offset_of(frame) + BLOCK_BYTES) as u64;
        let torn = TornTail { slot, offset, seq: seq + 1, check: Check::Chain };
        let is_torn = watermark.is_some() || is_header_remnant(rest, salt, seq);
        Some(Restored { frame: frame.clone(), torn: is_torn.then_some(torn) })
    }

    /// Copies the frame to its place in `bytes`.
    pub(crate) fn copy_into(&self, bytes: &mut [u8]) {
        bytes[offset_of(&self.frame)..][..BLOCK_BYTES].copy_from_slice(self.frame.block.as_slice());
    }

    fn failure(&self) -> Failure {
        let (offset, seq) = (offset_of(&self.frame) as u64, self.frame.header.seq);
        Failure { offset, seq, check: Check::Chain, indices: None, has_remnants: true }
    }
}

impl Recovery<'_> {
    /// Returns how much of the newest segment can be scanned before the frame is restored.
    pub(super) fn bytes_before_open_frame(&self, segment: &SegmentHeader) -> usize {
        let frame = self.input.tail.and_then(|tail| tail.frame.as_ref());
        frame.filter(|frame| frame.header.salt == segment.salt).map_or(usize::MAX, offset_of)
    }

    /// Requires: `self.bytes` holds the newest segment, whose `unreadable` blocks are given.
    pub(super) fn restore_open_frame(
        &mut self,
        segment: &SegmentHeader,
        unreadable: &[u64],
    ) -> Result<(), OpenError> {
        let frame = self.input.tail.and_then(|tail| tail.frame.as_ref());
        let restored = frame.and_then(|it| Restored::of(it, segment, &self.bytes, self.tag));
        let Some(restored) = restored.filter(|it| !unreadable.contains(&it.failure().offset))
        else {
            return Ok(());
        };
        self.confirm_bad(segment, restored.failure())?;
        restored.copy_into(&mut self.bytes);
        self.restored = Some(restored);
        Ok(())
    }

    /// Fails if a watermark outside its segment shows that the restored frame had been durable in
    /// its place. Otherwise records a torn write after it.
    pub(super) fn classify_restored(&mut self, witnesses: &[Proof]) -> Result<(), OpenError> {
        let Some(restored) = &self.restored else { return Ok(()) };
        if let Verdict::Corrupt(proof) = decide(restored.frame.header.seq, witnesses)
            && !mutant::is(Mutant::StaleFrameRestored)
        {
            return Err(self.damaged(restored.frame.header.slot, restored.failure(), proof));
        }
        self.torn = self.torn.or(restored.torn);
        Ok(())
    }
}

fn offset_of(frame: &FrameVersion) -> usize {
    frame.header.block as usize * BLOCK_BYTES
}
