//! Searches a run of deferred frames for one entry, so that a read need not scan the run from its
//! start.
//!
//! Frames start at block boundaries, and each header describes the log before it. A header anywhere
//! in a run therefore splits the run in two. The search estimates the entry's offset from its
//! index, and looks backwards from there for a header. Every third step halves the run instead,
//! which bounds the cost for entries of very different sizes.
//!
//! Invariant: a split verifies nothing but one header. Both halves stay deferred, and their chain
//! of checksums is verified when they are indexed.

use crate::format::BLOCK_BYTES;
use crate::segment::frame::{FrameHeader, LogTag};
use crate::segment::reader::block_of;
use crate::segment::scan::{FrameRun, StatedEnd};

use super::indexing::{CHUNK_BYTES_MAX, CHUNK_BYTES_MIN};

const BLOCK: u64 = BLOCK_BYTES as u64;
/// The size of the first disk read. Each further one is twice as large.
const WINDOW_BYTES_MIN: u64 = 64 << 10;

/// A window of a run in which to look for a frame header.
#[derive(Clone, Copy, Debug)]
pub(super) struct Seek {
    pub(super) run: FrameRun,
    pub(super) offset: u64,
    pub(super) bytes: u64,
}

impl Seek {
    /// Starts step number `step` of the search for entry `wanted`. Returns `None` if the entry is
    /// probably near the start of the run, so that a scan is cheaper.
    pub(super) fn new(run: FrameRun, wanted: u64, step: u32) -> Option<Seek> {
        let is_first = wanted == run.before.last.index + 1;
        let bytes = if step % 3 == 2 && !is_first {
            (run.end.end - run.offset) / 2
        } else {
            run.estimated_bytes_before(wanted)
        };
        let end = run.offset + bytes / BLOCK * BLOCK + BLOCK;
        Seek::ending_at(run, end, WINDOW_BYTES_MIN).filter(|_| bytes >= CHUNK_BYTES_MIN)
    }

    /// Returns the window before this one, unless only the run's first frame can start there.
    pub(super) fn earlier(self) -> Option<Seek> {
        Seek::ending_at(self.run, self.offset, CHUNK_BYTES_MAX.min(2 * self.bytes))
    }

    /// Splits the run at the header in `window` that is nearest to entry `wanted`, and preferably
    /// before it. Returns `None` if the window has no usable header.
    pub(super) fn split(
        &self,
        window: &[u8],
        wanted: u64,
        tag: LogTag,
    ) -> Option<(FrameRun, FrameRun)> {
        let run = &self.run;
        let blocks = (self.offset..).step_by(BLOCK_BYTES).zip(window.as_chunks::<BLOCK_BYTES>().0);
        let mut splits = blocks.filter_map(|(end, block)| {
            let (header, _) = FrameHeader::decode(tag, block).ok()?;
            let is_own =
                (header.salt, header.slot, header.block) == (run.salt, run.slot, block_of(end));
            let at = StatedEnd { end, last_seq: header.seq.checked_sub(1)?, last: header.prev };
            run.split_at(at).filter(|_| is_own)
        });
        let first = splits.next()?;
        splits.take_while(|(_, rest)| rest.before.last.index < wanted).last().or(Some(first))
    }

    fn ending_at(run: FrameRun, end: u64, bytes: u64) -> Option<Seek> {
        let offset = end.saturating_sub(bytes).max(run.offset + BLOCK);
        (offset < end).then(|| Seek { run, offset, bytes: end - offset })
    }
}
