//! Keeps the last few frames of which a read has taken only some entries, so that reading their
//! neighbors needs neither the disk nor another verification.
//!
//! Invariant: only a frame without corruption is kept, so a transient read error has no lasting
//! effect.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use crate::segment::frame::{FrameExtent, Record};

/// The number of frames, which bounds the cost of a lookup.
const COUNT_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct PartialFrames {
    /// The most recently used frame is first.
    frames: VecDeque<Kept>,
    /// The limit on the frames' size. The first frame stays even if it is larger.
    bytes_max: usize,
}

#[derive(Debug)]
struct Kept {
    extent: FrameExtent,
    /// The frame's live entries, in order.
    records: Vec<Record>,
    bytes: Vec<u8>,
}

impl PartialFrames {
    pub(super) fn new(bytes_max: usize) -> PartialFrames {
        PartialFrames { frames: VecDeque::new(), bytes_max }
    }

    /// Keeps a copy of the frame at the start of `bytes`. `records` returns its live entries.
    pub(super) fn keep(
        &mut self,
        extent: FrameExtent,
        bytes: &[u8],
        records: impl FnOnce() -> Vec<Record>,
    ) {
        if self.bytes_max == 0 || self.frames.iter().any(|kept| kept.extent == extent) {
            return;
        }
        let records = records();
        if !records.iter().all(|record| record.is_intact) {
            return;
        }
        let bytes = bytes[..extent.bytes as usize].to_vec();
        let mut held = bytes.len();
        let fits = |kept: &&Kept| {
            held += kept.bytes.len();
            held <= self.bytes_max
        };
        let count = self.frames.iter().take(COUNT_MAX - 1).take_while(fits).count();
        self.frames.truncate(count);
        self.frames.push_front(Kept { extent, records, bytes });
    }

    /// Returns the records of the entries `indices` in the frame at `extent`, and its bytes.
    pub(super) fn find(
        &mut self,
        extent: FrameExtent,
        indices: &RangeInclusive<u64>,
    ) -> Option<(&[Record], &[u8])> {
        let at = self.frames.iter().position(|kept| kept.extent == extent)?;
        let kept = self.frames.remove(at)?;
        self.frames.push_front(kept);
        let Kept { records, bytes, .. } = self.frames.front()?;
        let start = records.partition_point(|record| record.at.index < *indices.start());
        let end = records.partition_point(|record| record.at.index <= *indices.end());
        Some((records.get(start..end)?, bytes))
    }
}
