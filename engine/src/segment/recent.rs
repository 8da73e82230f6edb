//! Recent frames kept in memory, so that readers of the log's end need no disk: the loop finds them by their number,
//! readers on other threads by a location in them.
//!
//! Invariant: a frame that is not durable is never dropped, so a read never finds a place on disk that is not written.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::RwLock;

use crate::buffer::Frame;
use crate::format::BLOCK_BYTES;
use crate::mutant::{self, Mutant};
use crate::segment::frame::FrameHeader;
use crate::types::Location;

/// A frame in memory.
#[derive(Clone, Debug)]
pub(crate) struct RecentFrame {
    pub(crate) header: FrameHeader,
    pub(crate) frame: Arc<Frame>,
    /// Where the frame starts in the buffer: a segment header may precede it.
    pub(crate) start: usize,
    /// What the buffer takes in memory.
    pub(crate) held_bytes: usize,
}

/// Bytes of a frame in memory.
#[derive(Clone, Debug)]
pub(crate) struct Cached {
    pub(crate) frame: Arc<Frame>,
    /// Where they start in the frame's buffer.
    pub(crate) start: usize,
}

/// The tail, and whoever looks into it.
pub(crate) type SharedFrames = Arc<RwLock<RecentFrames>>;

/// The newest frames with records, oldest first.
#[derive(Debug)]
pub(crate) struct RecentFrames {
    frames: VecDeque<RecentFrame>,
    /// The same by the number of their slot.
    slots: Vec<Life>,
    held_bytes: usize,
    bytes_max: usize,
}

/// The frames of the segment that a slot has now.
#[derive(Default, Debug)]
struct Life {
    salt: u64,
    /// Where each begins, ascending. Apart from the frames, so that a search passes few lines of the processor's cache.
    blocks: VecDeque<u32>,
    frames: VecDeque<Cached>,
}

impl RecentFrames {
    pub(crate) fn new(bytes_max: usize) -> RecentFrames {
        RecentFrames { frames: VecDeque::new(), slots: Vec::new(), held_bytes: 0, bytes_max }
    }

    pub(crate) fn held_bytes(&self) -> usize {
        self.held_bytes
    }

    /// Requires: it follows the frames of its slot's life.
    pub(crate) fn push(&mut self, frame: RecentFrame) {
        let life = self.life_mut(frame.header.slot);
        assert!(life.blocks.back().is_none_or(|last| *last < frame.header.block));
        life.blocks.push_back(frame.header.block);
        life.frames.push_back(Cached { frame: Arc::clone(&frame.frame), start: frame.start });
        self.held_bytes += frame.held_bytes;
        self.frames.push_back(frame);
    }

    /// The slot has a segment with this salt from now on. What was kept of an earlier life is not its own.
    pub(crate) fn begin_life(&mut self, slot: u32, salt: u64) {
        *self.life_mut(slot) = Life { salt, ..Life::default() };
    }

    /// Drops what is too much, oldest first, as far as it is durable.
    pub(crate) fn trim(&mut self, durable_seq: u64) {
        while self.held_bytes > self.bytes_max
            && !mutant::is(Mutant::TailKept)
            && self.frames.front().is_some_and(|frame| frame.header.seq <= durable_seq)
        {
            let dropped = self.frames.pop_front().expect("it was just seen");
            self.held_bytes -= dropped.held_bytes;
            self.life_mut(dropped.header.slot).forget(&dropped.frame);
        }
    }

    pub(crate) fn find(&self, seq: u64) -> Option<&RecentFrame> {
        let at = self.frames.binary_search_by_key(&seq, |frame| frame.header.seq).ok()?;
        self.frames.get(at)
    }

    /// The salt of the segment in a slot; 0 of one that the open has found and that nothing is written to.
    pub(crate) fn life(&self, slot: u32) -> u64 {
        self.slots.get(slot as usize).map_or(0, |life| life.salt)
    }

    /// The bytes from `location` on, if a frame in memory holds `bytes` of them.
    pub(crate) fn at(&self, location: Location, bytes: usize) -> Option<Cached> {
        let (frame, start) = self.locate(location, bytes)?;
        Some(Cached { frame: Arc::clone(frame), start })
    }

    /// The same, for as long as no frame comes or goes.
    pub(crate) fn bytes_at(&self, location: Location, bytes: usize) -> Option<&[u8]> {
        let (frame, start) = self.locate(location, bytes)?;
        Some(&frame.as_slice()[start..start + bytes])
    }

    /// The frame, and where in its buffer the bytes begin.
    fn locate(&self, location: Location, bytes: usize) -> Option<(&Arc<Frame>, usize)> {
        let life = self.slots.get(location.slot() as usize)?;
        let offset_of = |block: u32| u64::from(block) * BLOCK_BYTES as u64;
        let later = life.blocks.partition_point(|block| offset_of(*block) <= location.offset());
        let at = later.checked_sub(1)?;
        let Cached { frame, start } = &life.frames[at];
        let start = start + usize::try_from(location.offset() - offset_of(life.blocks[at])).ok()?;
        (start + bytes <= frame.as_slice().len()).then_some((frame, start))
    }

    fn life_mut(&mut self, slot: u32) -> &mut Life {
        let slot = slot as usize;
        if slot >= self.slots.len() {
            self.slots.resize_with(slot + 1, Life::default);
        }
        &mut self.slots[slot]
    }
}

impl Life {
    /// The oldest of all frames goes. It may be of an earlier life.
    fn forget(&mut self, frame: &Arc<Frame>) {
        if self.frames.front().is_some_and(|first| Arc::ptr_eq(&first.frame, frame)) {
            self.blocks.pop_front();
            self.frames.pop_front();
        }
        if self.frames.is_empty() {
            // A slot may rest for long, and there may be thousands.
            *self = Life { salt: self.salt, ..Life::default() };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::FramePool;
    use crate::segment::frame::{FrameKind, Predecessor};
    use crate::types::{HardState, Position};

    const BLOCK: u64 = BLOCK_BYTES as u64;

    /// A frame of so many blocks that are filled with its number.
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

    /// A value in the second block of a new frame was looked for in an older one that started
    /// there when the slot was used before, and called damaged.
    #[test]
    fn frames_of_an_earlier_life_of_a_slot_do_not_hide_those_of_this_one() {
        let mut tail = RecentFrames::new(100);
        for older in [frame(1, 1, 1), frame(2, 2, 1), frame(3, 3, 2)] {
            tail.push(older);
        }
        tail.begin_life(2, 7);
        tail.push(frame(4, 1, 3));
        let found = [1, 2, 3].map(|block| at(&tail, block * BLOCK + 32));
        assert_eq!(found, [Some(4); 3]);
    }

    /// A value of the new life was looked for in a frame of the old one that lay at its place: the reader found another
    /// key there, and went to the disk.
    #[test]
    fn nothing_of_a_slot_is_found_when_a_segment_of_values_is_opened_in_it() {
        let mut tail = RecentFrames::new(100);
        tail.push(frame(1, 1, 1));
        tail.push(frame(2, 2, 2));
        tail.begin_life(2, 9);
        assert_eq!([1, 2, 3].map(|block| at(&tail, block * BLOCK + 32)), [None; 3]);
        assert!(tail.find(2).is_some(), "a reader of the log still has its entries");
        assert_eq!((tail.life(2), tail.held_bytes()), (9, 2));
        // Used by the log again.
        tail.begin_life(2, 10);
        tail.push(frame(3, 1, 1));
        tail.begin_life(1, 8);
        assert_eq!((at(&tail, BLOCK + 32), at(&tail, 2 * BLOCK + 32)), (Some(3), None));
    }

    #[test]
    fn what_was_dropped_or_reaches_beyond_a_frame_is_not_found() {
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
    fn frame_of_an_earlier_life_that_goes_takes_none_of_this_life_along() {
        let mut tail = RecentFrames::new(1);
        tail.push(frame(1, 1, 1));
        tail.begin_life(2, 7);
        tail.push(frame(2, 1, 1));
        tail.trim(2);
        assert_eq!((at(&tail, BLOCK), tail.life(2), tail.held_bytes()), (Some(2), 7, 1));
    }
}
