//! Reads a run of frames that recovery has deferred, so that the log can index them. The run is
//! read in chunks, until it can be split after valid frames. Each chunk starts at a frame, and is
//! scanned in place.

use std::io;

use bytes::Bytes;

use crate::disk::Done;
use crate::format::BLOCK_BYTES;
use crate::segment::chunk::ChunkRead;
use crate::segment::frame::{FrameHeader, LogTag};
use crate::segment::scan::{FrameRun, Scan, Scanner};

/// The bounds on the size of one disk read, unless a frame is larger.
pub(super) const CHUNK_BYTES_MIN: u64 = 256 << 10;
pub(super) const CHUNK_BYTES_MAX: u64 = 1 << 20;

/// A scan of deferred frames that is in progress.
#[derive(Debug)]
pub(super) struct Indexing {
    run: FrameRun,
    tag: LogTag,
    scanner: Scanner,
    chunk: ChunkRead,
    /// The offset and bytes of the last complete chunk.
    scanned: (u64, Bytes),
}

impl Indexing {
    /// Starts a scan for a read that ends with entry `last`.
    pub(super) fn new(run: FrameRun, last: u64, tag: LogTag) -> Indexing {
        let wanted = run.estimated_bytes_before(last.saturating_add(1));
        let bytes = wanted.next_multiple_of(BLOCK_BYTES as u64).min(CHUNK_BYTES_MAX);
        let (scanner, chunk) = (Scanner::of_run(&run, tag), chunk_at(&run, run.offset, bytes));
        Indexing { run, tag, scanner, chunk, scanned: Default::default() }
    }

    pub(super) fn run(&self) -> FrameRun {
        self.run
    }

    /// The (offset, length) of the next disk read, or `None` if the scanned frames can be indexed.
    pub(super) fn next_read(&self) -> Option<(u64, usize)> {
        let can_split = self.run.split_after(self.scanner.scan()).is_some();
        (!can_split && !self.chunk.is_complete()).then(|| self.chunk.next_read())
    }

    /// Takes the result of the disk read. An unreadable block counts as a corrupt one.
    pub(super) fn take(&mut self, result: io::Result<Done>) {
        let Some(bytes) = self.chunk.take_whole(result) else { return };
        let (start, end) = (self.chunk.offset, self.chunk.offset + bytes.len() as u64);
        let rest =
            |offset: u64| usize::try_from(offset - start).ok().and_then(|it| bytes.get(it..));
        while self.scanner.step(rest(self.scanner.offset()).unwrap_or_default()) {}
        // The next chunk repeats the frame that this one has cut off.
        let next = if end == self.run.end.end { end } else { self.scanner.offset() };
        let cut = rest(next).unwrap_or_default();
        let header = FrameHeader::decode(self.tag, cut);
        let frame_bytes = header.map_or(0, |(header, _)| header.frame_bytes());
        self.chunk = chunk_at(&self.run, next, frame_bytes.max(cut.len() + BLOCK_BYTES) as u64);
        self.scanned = (start, bytes);
    }

    /// Returns the scan, and the offset and bytes of the last chunk.
    pub(super) fn finish(self) -> (Scan, u64, Bytes) {
        let (offset, bytes) = self.scanned;
        (self.scanner.into_scan(), offset, bytes)
    }
}

/// Returns the chunk at `offset`, which has at least `bytes_min` unless the run ends.
fn chunk_at(run: &FrameRun, offset: u64, bytes_min: u64) -> ChunkRead {
    let bytes = CHUNK_BYTES_MIN.max(bytes_min).min(run.end.end - offset);
    ChunkRead::new(offset, usize::try_from(bytes).expect("a slot is at most 1 GiB"))
}
