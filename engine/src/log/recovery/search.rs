//! Searches the other slots for durability watermarks. Any of them could hold a newer segment that
//! has lost its header, and whose frames prove that the log continues.
//!
//! A segment's header and first frame are one write, of at most one block plus a quarter of the
//! slot. That bounds how much must be read:
//!
//! | first two blocks of the slot     | possible content           | read                   |
//! |----------------------------------|----------------------------|------------------------|
//! | a header and its first frame,    | that segment               | nothing more           |
//! | and a checkpoint needs the slot  |                            |                        |
//! | the same, but no checkpoint      | a newer segment whose      | up to the start of the |
//! | needs the slot                   | first write was lost       | second frame           |
//! | blank                            | a segment without a header | the whole slot         |
//! | anything else                    | a segment without a header | the whole slot         |
//!
//! A slot that shows a newer frame is then read completely. A slot with a corrupt header is read
//! twice, unless a watermark there proves a loss.
//!
//! With [`crate::Options::defers_verification`], a valid or blank slot is only probed if the writer
//! cannot have taken it next:
//!
//! - The writer leaves a segment only if the largest frame would not fit, or if recovery found a
//!   torn write or a peer's checkpoint. Otherwise it has taken no slot. A truncation of a
//!   [`Wal`](crate::Wal) can take one too, but then the tail file gets a copy of its header.
//! - It never takes a slot that holds log after the older checkpoint.
//! - It takes the lowest free slot. Of the lower blank slots, only one can have been in use: by a
//!   value segment whose first write was in flight.
//! - That order does not hold for a directory that returns slots, because a lower slot may have
//!   been created again after the writer's choice. Every blank slot is then read completely.
//!
//! Except in the table's first row, this is the second read of the slot's start. There, a wrong
//! first read is harmless, because the checkpoint's watermark covers the slot's content.

use std::collections::VecDeque;

use super::{Recovery, START_BYTES, Scanned, Start};
use crate::damage::Proof;
use crate::error::OpenError;
use crate::format::BLOCK_BYTES;
use crate::mutant::{self, Mutant};
use crate::segment::header::SegmentHeader;
use crate::segment::reader::log_headers;

/// A probe reads this fraction (1/N) of a slot. By default, that reaches the second frame unless
/// the first is one very large entry.
const PROBE_DIVISOR: u64 = 64;

impl Recovery<'_> {
    /// Adds the watermarks of the slots that may hold a newer segment, which would start at frame
    /// `seq`.
    ///
    /// The search includes the slots of the segments being recovered. The newest surviving header
    /// and the older checkpoint determine how far back recovery goes. Without them, recovery can
    /// reach into slots that have since been reused.
    pub(super) fn collect_slot_watermarks(
        &mut self,
        segments: &VecDeque<Scanned>,
        newest: Option<SegmentHeader>,
        seq: u64,
        witnesses: &mut Vec<Proof>,
    ) -> Result<(), OpenError> {
        let is_full_search = !self.input.defers_verification;
        let may_have_rolled = is_full_search || self.may_have_rolled(segments.back());
        let slot_bytes = self.input.slot_bytes;
        let mut blanks = 0;
        for slot in self.slots.numbers() {
            let segment = segments.iter().find(|segment| segment.header.slot == slot);
            let shown = segment.and_then(|segment| segment.newest_seq);
            if newest.is_some_and(|of| of.slot == slot) || shown.is_some_and(|shown| shown < seq) {
                continue;
            }
            let start = self.starts[&slot];
            blanks += u32::from(start == Start::Blank);
            let may_be_next = blanks == 1 || self.input.has_returned;
            let is_deferred = segment.is_some_and(|segment| segment.deferred.is_some());
            let bytes = match start {
                Start::Valid if self.input.held.contains(&slot) => continue,
                Start::Valid if may_have_rolled && !is_deferred => self.second_frame_bytes(),
                Start::Blank if is_full_search || (may_have_rolled && may_be_next) => slot_bytes,
                Start::Blank if may_have_rolled && blanks == 2 => self.second_frame_bytes(),
                Start::Valid | Start::Blank => {
                    START_BYTES + (slot_bytes / PROBE_DIVISOR).next_multiple_of(BLOCK_BYTES as u64)
                }
                Start::BadFrame | Start::BadHeader => slot_bytes,
            };
            if bytes < slot_bytes {
                let may_hold_newer = self.may_hold_newer(slot, bytes, seq);
                self.confirm_older(slot, newest)?;
                if !may_hold_newer {
                    continue;
                }
            }
            let mut watermark = self.watermark_in(slot, newest)?;
            if start == Start::BadHeader && watermark < Some(seq) {
                watermark = watermark.max(self.watermark_in(slot, newest)?);
            }
            witnesses.extend(watermark.map(|durable_seq| Proof::OtherSlot { slot, durable_seq }));
        }
        Ok(())
    }

    /// Returns whether the writer may have opened another segment after `newest`.
    fn may_have_rolled(&self, newest: Option<&Scanned>) -> bool {
        let Some(Scanned { scan, .. }) = newest else { return true };
        let slot_bytes = self.input.slot_bytes;
        let is_full = slot_bytes - scan.end < slot_bytes / 4 + BLOCK_BYTES as u64;
        let is_torn = scan.first_failure().is_some_and(|failure| failure.has_remnants);
        let is_installed = self.input.checkpoints.first().is_some_and(|info| info.installed);
        (is_full && !mutant::is(Mutant::FullSegmentIsLast))
            || (is_torn && !mutant::is(Mutant::TornSegmentIsLast))
            || (is_installed && !mutant::is(Mutant::ResetSegmentIsLast))
    }

    /// Returns the highest durability watermark in log file `slot`. A frame's watermark is the last
    /// sequence number that it records as durable. `slot` must not hold the newest segment.
    fn watermark_in(
        &mut self,
        slot: u32,
        newest: Option<SegmentHeader>,
    ) -> Result<Option<u64>, OpenError> {
        // Read the whole log file, and ignore its unreadable blocks: they matter only if the device
        // also lost an acknowledged write.
        self.read(slot, self.input.slot_bytes);
        self.confirm_older(slot, newest)?;
        Ok(log_headers(&self.bytes, slot, self.tag).map(|frame| frame.durable_seq).max())
    }

    /// Returns whether the first `bytes` of `slot` contain a frame numbered `seq` or higher, such as
    /// the second frame of a newer segment. Also returns true if a block there is unreadable.
    fn may_hold_newer(&mut self, slot: u32, bytes: u64, seq: u64) -> bool {
        let unreadable = self.read(slot, bytes);
        let mut frames = log_headers(&self.bytes, slot, self.tag);
        !unreadable.is_empty() || frames.any(|frame| frame.seq >= seq)
    }

    /// Returns how many bytes to read from the start of a log file in order to be sure of seeing
    /// the header of its second frame.
    pub(super) fn second_frame_bytes(&self) -> u64 {
        START_BYTES + self.input.slot_bytes / 4
    }
}
