//! Keeps the log within the allocated part of its [first slot](crate::segment::first_slot), and
//! that part ahead of the log.

use super::Engine;
use crate::disk::Disk;
use crate::format::BLOCK_BYTES;
use crate::segment::first_slot::Demand;
use crate::segment::frame::padded_frame_bytes;
use crate::segment::slots::Purpose;

/// What a write takes apart from its entries: a segment header or the open frame, a frame without
/// entries, and the place of the NOTE in the tail file.
const OVERHEAD_BYTES: u64 = 3 * BLOCK_BYTES as u64;
/// The space that entries leave for the frames that record truncations and resets.
const MARGIN_BYTES: u64 = 4 * BLOCK_BYTES as u64;

impl<D: Disk> Engine<D> {
    pub(super) fn grow_first_slot(&mut self, now_us: u64) {
        if self.first_slot.is_finished() {
            return;
        }
        let demand = Demand {
            open: self.log.open_segment().map(|open| (open.slot, open.end)),
            wanted_end: self.wanted_end(),
            wants_next_slot: self.has_grown(),
            wants_zeros: self.slots.has_small_frames()
                && self.log.consumed_bytes() > 0
                && !self.log.is_disk_slow(),
        };
        self.first_slot.advance(now_us, demand, &mut self.disk);
    }

    /// Whether the queued writes must wait for blocks, or for a write of zeros.
    pub(super) fn awaits_first_slot(&self) -> bool {
        let end = self.first_slot.writable_end();
        end < u64::MAX && end < self.wanted_end()
    }

    /// Whether writes wait for blocks that the disk has refused.
    pub(super) fn lacks_blocks(&self) -> bool {
        self.first_slot.is_starved()
            && self.awaits_first_slot()
            && self.log.in_flight() == 0
            && (self.log.queued_bytes() > 0 || self.log.purpose() == Purpose::Essential)
    }

    /// Returns the offset that the next frame may reach, including the margin.
    fn wanted_end(&self) -> u64 {
        let end = self.log.open_segment().map_or(0, |open| open.end) + OVERHEAD_BYTES;
        match self.log.queued_bytes() {
            0 => end,
            bytes => end + padded_frame_bytes(bytes) as u64 + MARGIN_BYTES,
        }
    }
}
