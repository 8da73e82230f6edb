//! An in-memory cache of recent log writes (frames), so that the log's tail can be read without
//! I/O. The event loop looks up a frame by sequence number. Readers on other threads look it up by
//! disk location.
//!
//! A frame that was encoded in the segment cache stays here only until it is durable. It would
//! otherwise keep the memory of its whole segment after that segment is evicted.
//!
//! Invariant: a frame is evicted only once it is durable in its slot, so a read never goes to a disk location
//! that has not been written.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::buffer::Frame;
use crate::format::BLOCK_BYTES;
use crate::mutant::{self, Mutant};
use crate::segment::frame::FrameHeader;
use crate::types::Location;

/// The largest capacity of an empty index of one log file that is kept for reuse.
const KEPT_CAPACITY_MAX: usize = 8;

/// A log write (frame) in the in-memory cache.
#[derive(Clone, Debug)]
pub(crate) struct RecentFrame {
    pub(crate) header: FrameHeader,
    pub(crate) frame: Arc<Frame>,
    /// The frame's offset in its buffer. The offset is nonzero if a segment header precedes the
    /// frame.
    pub(crate) start: usize,
    /// The memory that the frame's buffer occupies, in bytes; 0 for a frame in the segment cache.
    pub(crate) held_bytes: usize,
}

/// A reference to data in a cached frame.
#[derive(Clone, Debug)]
pub(crate) struct Cached {
    pub(crate) frame: Arc<Frame>,
    /// The data's offset in the frame's buffer.
    pub(crate) start: usize,
}

/// The cache of recent log writes, shared between the segment writers and reader threads.
pub(crate) type SharedFrames = Arc<RwLock<RecentFrames>>;

/// An in-memory cache of the newest log writes (frames) that contain records, oldest first.
#[derive(Debug)]
pub(crate) struct RecentFrames {
    frames: VecDeque<RecentFrame>,
    /// A second index of the cached frames, by log file number, for lookups by disk location.
    slots: Vec<SlotFrames>,
    held_bytes: usize,
    bytes_max: usize,
    /// The sequence number of the newest frame in the segment cache.
    shared_seq: u64,
}

/// The cached frames of the current segment in one log file.
#[derive(Default, Debug)]
struct SlotFrames {
    salt: u64,
    /// The start block of each frame, ascending. Separate from `frames`, so that a binary search
    /// touches few CPU cache lines.
    blocks: VecDeque<u32>,
    frames: VecDeque<Cached>,
}

impl RecentFrames {
    pub(crate) fn new(bytes_max: usize) -> RecentFrames {
        let (frames, slots) = Default::default();
        RecentFrames { frames, slots, held_bytes: 0, bytes_max, shared_seq: 0 }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Caches the frame with `header`, which is at `start` in `frame`, if it has records.
    pub(crate) fn push_written(&mut self, header: FrameHeader, frame: &Arc<Frame>, start: usize) {
        if header.record_count > 0 {
            let (held_bytes, frame) = (frame.own_bytes().unwrap_or(0), Arc::clone(frame));
            self.push(RecentFrame { header, frame, start, held_bytes });
        }
    }

    /// Caches a frame, in place of its earlier version if it was open.
    ///
    /// Requires: the frame follows all other cached frames of its segment.
    fn push(&mut self, frame: RecentFrame) {
        if let Some(earlier) = self.frames.pop_back_if(|last| last.header.seq == frame.header.seq) {
            self.held_bytes -= earlier.held_bytes;
            let slot_frames = self.slot_frames_mut(earlier.header.slot);
            slot_frames.blocks.pop_back();
            slot_frames.frames.pop_back();
        }
        debug_assert!(
            self.frames.back().is_none_or(|last| last.header.seq < frame.header.seq),
            "frames must be cached in sequence order"
        );
        let slot_frames = self.slot_frames_mut(frame.header.slot);
        assert!(slot_frames.blocks.back().is_none_or(|last| *last < frame.header.block));
        slot_frames.blocks.push_back(frame.header.block);
        slot_frames
            .frames
            .push_back(Cached { frame: Arc::clone(&frame.frame), start: frame.start });
        self.held_bytes += frame.held_bytes;
        if frame.held_bytes == 0 {
            self.shared_seq = frame.header.seq;
        }
        self.frames.push_back(frame);
    }

    /// Records that log file `slot` now holds the new segment identified by `salt`. Frames from the
    /// file's earlier use can no longer be found by location.
    pub(crate) fn begin_segment(&mut self, slot: u32, salt: u64) {
        *self.slot_frames_mut(slot) = SlotFrames { salt, ..SlotFrames::default() };
    }

    /// Evicts durable frames, oldest first, until the cache is within its size limit and shares no
    /// frame with the segment cache.
    pub(crate) fn trim(&mut self, durable_seq: u64) {
        while let Some(seq) = self.frames.front().map(|frame| frame.header.seq)
            && seq <= durable_seq
            && (self.held_bytes > self.bytes_max || seq <= self.shared_seq)
            && !mutant::is(Mutant::TailKept)
        {
            let dropped = self.frames.pop_front().expect("the queue is not empty");
            self.held_bytes -= dropped.held_bytes;
            self.slot_frames_mut(dropped.header.slot).forget(&dropped.frame);
        }
    }

    pub(crate) fn find(&self, seq: u64) -> Option<&RecentFrame> {
        let at = self.frames.binary_search_by_key(&seq, |frame| frame.header.seq).ok()?;
        self.frames.get(at)
    }

    /// Returns the salt of log file `slot`: the random value that identifies the file's current
    /// segment. Returns 0 if no segment was opened in the file since startup.
    pub(crate) fn segment_salt(&self, slot: u32) -> u64 {
        self.slots.get(slot as usize).map_or(0, |slot_frames| slot_frames.salt)
    }

    /// Returns a reference to the data at `location`, if a cached frame holds all `bytes` of it.
    pub(crate) fn at(&self, location: Location, bytes: usize) -> Option<Cached> {
        let (frame, start) = self.locate(location, bytes)?;
        Some(Cached { frame: Arc::clone(frame), start })
    }

    /// Like [`RecentFrames::at`], but borrows the bytes instead of cloning the frame's `Arc`.
    pub(crate) fn bytes_at(&self, location: Location, bytes: usize) -> Option<&[u8]> {
        let (frame, start) = self.locate(location, bytes)?;
        Some(&frame.as_slice()[start..start + bytes])
    }

    /// Returns the cached frame that holds `bytes` at `location`, and their offset in its buffer.
    fn locate(&self, location: Location, bytes: usize) -> Option<(&Arc<Frame>, usize)> {
        let slot_frames = self.slots.get(location.slot() as usize)?;
        let offset_of = |block: u32| u64::from(block) * BLOCK_BYTES as u64;
        let later =
            slot_frames.blocks.partition_point(|block| offset_of(*block) <= location.offset());
        let at = later.checked_sub(1)?;
        let Cached { frame, start } = &slot_frames.frames[at];
        let start =
            start + usize::try_from(location.offset() - offset_of(slot_frames.blocks[at])).ok()?;
        (start + bytes <= frame.as_slice().len()).then_some((frame, start))
    }

    fn slot_frames_mut(&mut self, slot: u32) -> &mut SlotFrames {
        let slot = slot as usize;
        if slot >= self.slots.len() {
            self.slots.resize_with(slot + 1, SlotFrames::default);
        }
        &mut self.slots[slot]
    }
}

impl SlotFrames {
    /// Removes an evicted frame, unless it belongs to an earlier use of the log file.
    fn forget(&mut self, frame: &Arc<Frame>) {
        if self.frames.front().is_some_and(|first| Arc::ptr_eq(&first.frame, frame)) {
            self.blocks.pop_front();
            self.frames.pop_front();
        }
        if self.frames.is_empty() && self.frames.capacity() > KEPT_CAPACITY_MAX {
            // Release the deques' memory: there can be thousands of log files, each idle for a long
            // time.
            *self = SlotFrames { salt: self.salt, ..SlotFrames::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::FramePool;
    use crate::segment::frame::Predecessor;
    use crate::segment::kind::FrameKind;
    use crate::types::{HardState, Position};

    const BLOCK: u64 = BLOCK_BYTES as u64;

    /// Builds a frame of `blocks` blocks, filled with its sequence number.
    fn frame(seq: u8, block: u32, blocks: usize) -> RecentFrame {
        let pool = FramePool::default();
        let mut buf = pool.take(blocks * BLOCK_BYTES);
        buf.as_mut_slice().fill(seq);
        let header = FrameHeader {
            salt: 1,
            seq: seq.into(),
            durable_seq: 0,
            slot: 2,
            block,
            body_bytes: u32::try_from((blocks - 1) * BLOCK_BYTES).unwrap(),
            table_crc: 0,
            record_count: 1,
            kind: FrameKind::Data,
            replaces: false,
            is_packed: false,
            hard_state: HardState::default(),
            first_index: 0,
            last: Position::default(),
            prev: Predecessor::default(),
        };
        RecentFrame {
            header,
            frame: pool.freeze(buf, blocks * BLOCK_BYTES),
            start: 0,
            held_bytes: 1,
        }
    }

    fn at(tail: &RecentFrames, offset: u64) -> Option<u8> {
        let Cached { frame, start } = tail.at(Location::new(2, offset), 16)?;
        Some(frame.as_slice()[start])
    }

    /// Regression: the cache still held a stale frame from a log file's earlier use. A value in the
    /// second block of a new frame was looked up in that stale frame, which started at the same
    /// block. The value was reported as corrupt.
    #[test]
    fn stale_frames_do_not_hide_frames_of_reused_slot() {
        let mut tail = RecentFrames::new(100);
        for older in [frame(1, 1, 1), frame(2, 2, 1), frame(3, 3, 2)] {
            tail.push(older);
        }
        tail.begin_segment(2, 7);
        tail.push(frame(4, 1, 3));
        let found = [1, 2, 3].map(|block| at(&tail, block * BLOCK + 32));
        assert_eq!(found, [Some(4); 3]);
    }

    /// Regression: a value in a reused log file was looked up in a stale cached frame at the same
    /// location. The reader found another key there and fell back to the disk.
    #[test]
    fn stale_frames_are_not_found_by_location_after_slot_reuse() {
        let mut tail = RecentFrames::new(100);
        tail.push(frame(1, 1, 1));
        tail.push(frame(2, 2, 2));
        tail.begin_segment(2, 9);
        assert_eq!([1, 2, 3].map(|block| at(&tail, block * BLOCK + 32)), [None; 3]);
        assert!(tail.find(2).is_some(), "the frame is still found by sequence number");
        assert_eq!((tail.segment_salt(2), tail.held_bytes()), (9, 2));
        // The log reuses file 2 for another segment, whose frames must be found.
        tail.begin_segment(2, 10);
        tail.push(frame(3, 1, 1));
        tail.begin_segment(1, 8);
        assert_eq!((at(&tail, BLOCK + 32), at(&tail, 2 * BLOCK + 32)), (Some(3), None));
    }

    #[test]
    fn evicted_or_out_of_range_location_is_not_found() {
        let mut tail = RecentFrames::new(1);
        tail.push(frame(1, 1, 1));
        tail.push(frame(2, 2, 1));
        assert_eq!(at(&tail, 2 * BLOCK - 8 - 8), Some(1));
        assert_eq!(tail.at(Location::new(2, 2 * BLOCK - 16), 17).map(|cached| cached.start), None);
        assert_eq!(tail.at(Location::new(1, BLOCK), 1).map(|cached| cached.start), None);
        tail.trim(1);
        assert_eq!((at(&tail, BLOCK), at(&tail, 2 * BLOCK)), (None, Some(2)));
    }

    #[test]
    fn frame_of_the_segment_cache_stays_exactly_until_it_is_durable() {
        let mut tail = RecentFrames::new(100);
        tail.push(frame(1, 1, 1));
        tail.push(RecentFrame { held_bytes: 0, ..frame(2, 2, 1) });
        tail.push(frame(3, 3, 1));
        tail.trim(1);
        assert_eq!(at(&tail, 2 * BLOCK), Some(2));
        tail.trim(3);
        assert_eq!([2, 3].map(|block| at(&tail, block * BLOCK)), [None, Some(3)]);
    }

    #[test]
    fn evicting_stale_frame_keeps_current_frames() {
        let mut tail = RecentFrames::new(1);
        tail.push(frame(1, 1, 1));
        tail.begin_segment(2, 7);
        tail.push(frame(2, 1, 1));
        tail.trim(2);
        assert_eq!((at(&tail, BLOCK), tail.segment_salt(2), tail.held_bytes()), (Some(2), 7, 1));
    }
}
