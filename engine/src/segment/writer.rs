//! Builds segment headers and frames, and computes payload locations. It does no I/O.
//!
//! The log has one writer, and so does each producer of value segments. A writer has at most one
//! open segment.
//!
//! Invariants:
//! - A frame's blocks are never rewritten during the lifetime of its segment.
//! - A segment header is written together with the segment's first frame.
//! - The open frame goes to its place before or with the next frame, and before the segment ends.
//! - When a log file is reused, the cache of recent frames is notified before any of the new
//!   segment is written.

use std::mem;
use std::sync::Arc;

use bytes::Bytes;

use crate::buffer::{Frame, FramePool};
use crate::format::{BLOCK_BYTES, FRAME_HEADER_BYTES, RECORD_HEADER_BYTES};
use crate::segment::commit_mark;
use crate::segment::frame::{
    FrameExtent, FrameHeader, LogTag, Predecessor, Staged, encode, padded_frame_bytes, record_count,
};
use crate::segment::header::{Segment, SegmentHeader, ValidEnd};
use crate::segment::kind::{FrameKind, SegmentKind};
use crate::segment::open_frame::{FrameVersion, OpenFrame};
use crate::segment::reader::block_of;
use crate::segment::recent::SharedFrames;
use crate::types::{HardState, Location, Position};

/// Builds the segments and frames for one stream of writes. The Raft log has one such writer, and
/// so does each producer of values that are stored outside log entries.
pub(crate) struct SegmentWriter {
    log_id: u128,
    tag: LogTag,
    kind: SegmentKind,
    slot_bytes: u64,
    epoch: u64,
    pool: FramePool,
    tail: SharedFrames,
    /// The sequence number of the last frame built, which `prev` describes.
    last_seq: u64,
    prev: Predecessor,
    open: Option<OpenSegment>,
    /// The final version of the frame before the next one, if it is not written to its slot yet.
    closed: Option<FrameVersion>,
}

/// A cache of whole segments. A frame of a cached segment is encoded in the cache's memory, and
/// needs no buffer of its own.
pub(crate) trait FrameCache {
    /// Records that log file `slot` holds a new segment.
    fn begin_segment(&mut self, slot: u32);

    /// Lets `encode` write the `bytes` at `offset` of log file `slot`, and returns them. Returns
    /// `None`, without calling `encode`, if the segment is not cached.
    fn append(
        &mut self,
        slot: u32,
        kind: SegmentKind,
        offset: u64,
        bytes: usize,
        encode: &mut dyn FnMut(&mut [u8]),
    ) -> Option<Bytes>;
}

/// Caches nothing.
pub(crate) struct NoCache;

impl FrameCache for NoCache {
    fn begin_segment(&mut self, _: u32) {}

    fn append(
        &mut self,
        _: u32,
        _: SegmentKind,
        _: u64,
        _: usize,
        _: &mut dyn FnMut(&mut [u8]),
    ) -> Option<Bytes> {
        None
    }
}

/// The segment being written.
#[derive(Clone, Copy, Debug)]
struct OpenSegment {
    segment: Segment,
    /// Whether the header is still to be written, with the first frame.
    is_new: bool,
    /// The header of the segment before it, if the header repeats that.
    copy: Option<SegmentHeader>,
}

/// The log state that a segment header carries over from earlier segments. All zero for segments
/// that hold only values.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct CarriedState {
    pub(crate) before: ValidEnd,
    /// A copy of the header of the segment `before`.
    pub(crate) copy: Option<SegmentHeader>,
    pub(crate) hard_state: HardState,
    pub(crate) log_start: Position,
}

/// The frame header fields that the caller supplies. The writer adds the frame's address and its
/// link to the previous frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameContent {
    pub(crate) kind: FrameKind,
    pub(crate) durable_seq: u64,
    pub(crate) replaces: bool,
    pub(crate) hard_state: HardState,
    pub(crate) first_index: u64,
    pub(crate) last: Position,
    /// The index for the frame's [commit mark](commit_mark); 0 for none.
    pub(crate) committed: u64,
}

/// A frame ready to be written, with the segment header or the closed frame before it.
#[derive(Debug)]
pub(crate) struct BuiltFrame {
    pub(crate) seq: u64,
    pub(crate) slot: u32,
    pub(crate) offset: u64,
    pub(crate) frame: Arc<Frame>,
    /// If this frame opens a new segment, the random value (salt) that identifies that segment.
    pub(crate) opens: Option<u64>,
}

impl SegmentWriter {
    /// Creates a writer that has written no frames and has no open segment.
    pub(crate) fn new(
        kind: SegmentKind,
        log_id: u128,
        slot_bytes: u64,
        epoch: u64,
        tail: SharedFrames,
    ) -> SegmentWriter {
        SegmentWriter {
            log_id,
            tag: LogTag::of(log_id),
            kind,
            slot_bytes,
            epoch,
            pool: FramePool::default(),
            tail,
            last_seq: 0,
            prev: Predecessor::default(),
            open: None,
            closed: None,
        }
    }

    /// Continues a recovered log after frame `last_seq`. If `open` gives a segment, writing
    /// continues in it.
    pub(crate) fn resume(
        self,
        last_seq: u64,
        prev: Predecessor,
        open: Option<&Segment>,
    ) -> SegmentWriter {
        if let Some(segment) = open {
            self.tail.write().begin_segment(segment.slot, segment.header.salt);
        }
        let open = open.map(|&segment| OpenSegment { segment, is_new: false, copy: None });
        SegmentWriter { last_seq, prev, open, ..self }
    }

    pub(crate) fn tag(&self) -> LogTag {
        self.tag
    }

    /// Returns the sequence number of the last frame built.
    pub(crate) fn last_seq(&self) -> u64 {
        self.last_seq
    }

    /// Returns the open segment, if any.
    pub(crate) fn segment(&self) -> Option<&Segment> {
        self.open.as_ref().map(|open| &open.segment)
    }

    /// Returns the free bytes in the open segment, or 0 if none is open.
    pub(crate) fn bytes_left(&self) -> u64 {
        self.segment().map_or(0, |segment| self.slot_bytes - segment.end)
    }

    /// Opens a new segment in log file `slot`.
    ///
    /// Requires: no segment is open, and `number` and `salt` differ from those of every segment in
    /// use.
    pub(crate) fn open(&mut self, slot: u32, number: u64, salt: u64, carried: &CarriedState) {
        assert!(self.open.is_none());
        if self.kind == SegmentKind::Values {
            (self.last_seq, self.prev) = (0, Predecessor::default());
        }
        let CarriedState { before, copy, hard_state, log_start } = *carried;
        let header = SegmentHeader {
            log_id: self.log_id,
            slot,
            kind: self.kind,
            number,
            salt,
            slot_bytes: self.slot_bytes,
            epoch: self.epoch,
            first_seq: self.last_seq + 1,
            before,
            prev: self.prev,
            hard_state,
            log_start,
        };
        self.open = Some(OpenSegment { segment: Segment::empty(header), is_new: true, copy });
        self.tail.write().begin_segment(slot, salt);
    }

    /// Describes the last frame.
    pub(crate) fn prev(&self) -> Predecessor {
        self.prev
    }

    /// Makes the next segment's header state that the log ends at `last`.
    ///
    /// Requires: no segment is open.
    pub(crate) fn truncate_after(&mut self, last: Position) {
        assert!(self.open.is_none());
        self.prev.last = last;
    }

    /// Ends writing to the open segment, if any, and returns that segment.
    pub(crate) fn seal(&mut self) -> Option<Segment> {
        self.open.take().map(|open| open.segment)
    }

    /// Returns the sequence number, disk position and size that the next frame would have with a
    /// body of `body_bytes`.
    ///
    /// Requires: a segment is open.
    pub(crate) fn next_extent(&self, body_bytes: usize) -> FrameExtent {
        let segment = self.segment().expect("a segment is open");
        FrameExtent {
            seq: self.last_seq + 1,
            slot: segment.slot,
            block: block_of(segment.end),
            bytes: u32::try_from(padded_frame_bytes(body_bytes)).expect("at most 1 GiB"),
            salt: segment.header.salt,
        }
    }

    /// Encodes a version of the next frame for the tail file, and makes its records readable.
    ///
    /// Requires: a segment is open, has its first frame, and has a free block.
    pub(crate) fn encode_version(&self, content: FrameContent, frame: &OpenFrame) -> FrameVersion {
        assert!(self.open.as_ref().is_some_and(|open| !open.is_new) && self.bytes_left() > 0);
        let header = self.frame_header(self.next_extent(0), content);
        let version = frame.encode(self.tag, header, content.committed);
        self.tail.write().push_written(version.header, &version.block, 0);
        version
    }

    /// Makes `version` the final one of the next frame. The next write takes it to its slot.
    pub(crate) fn close_frame(&mut self, version: FrameVersion) {
        assert!(self.closed.is_none() && version.header.extent() == self.next_extent(0));
        self.advance(&version.header, version.crc);
        self.closed = Some(version);
    }

    /// Builds a write of the [closed](SegmentWriter::close_frame) frame alone.
    pub(crate) fn write_closed(&mut self, cache: &mut dyn FrameCache) -> BuiltFrame {
        let FrameVersion { header, block, .. } = self.closed.take().expect("a frame was closed");
        let (FrameHeader { seq, slot, .. }, offset) = (header, header.extent().offset());
        let mut fill = |buf: &mut [u8]| buf.copy_from_slice(block.as_slice());
        let cached = cache.append(slot, self.kind, offset, BLOCK_BYTES, &mut fill);
        let frame = cached.map_or(block, Frame::cached);
        self.tail.write().push_written(header, &frame, 0);
        BuiltFrame { seq, slot, offset, frame, opens: None }
    }

    /// Builds the next frame.
    ///
    /// Requires: a segment is open and has enough free space for the frame.
    pub(crate) fn write(
        &mut self,
        content: FrameContent,
        records: &[Staged],
        cache: &mut dyn FrameCache,
    ) -> BuiltFrame {
        debug_assert!(self.kind.allows(content.kind), "the frame kind must match the segment");
        let extent = self.next_extent(body_bytes(records));
        let mut header = self.frame_header(extent, content);
        let is_new = mem::take(&mut self.open.as_mut().expect("a segment is open").is_new);
        let opened = self.open.as_ref().filter(|_| is_new);
        let closed = self.closed.take();
        let start = if opened.is_some() || closed.is_some() { BLOCK_BYTES } else { 0 };
        let (bytes, offset) = (extent.bytes as usize, extent.offset() - start as u64);
        if opened.is_some() {
            cache.begin_segment(extent.slot);
        }
        let mut crc = 0;
        let mut fill = |buf: &mut [u8]| {
            let (head, rest) = buf.split_at_mut(start);
            if let Some(OpenSegment { segment, copy, .. }) = opened {
                segment.header.encode_into(copy.as_ref(), head);
            } else if let Some(closed) = &closed {
                head.copy_from_slice(closed.block.as_slice());
            }
            let frame = &mut rest[..bytes];
            crc = encode(self.tag, &mut header, records, frame);
            commit_mark::encode(self.tag, &header, crc, content.committed, frame);
        };
        let cached = cache.append(extent.slot, self.kind, offset, start + bytes, &mut fill);
        let frame = if let Some(cached) = cached {
            Frame::cached(cached)
        } else {
            let mut buf = self.pool.take(start + bytes);
            fill(buf.as_mut_slice());
            self.pool.freeze(buf, start + bytes)
        };
        self.advance(&header, crc);
        if content.kind == FrameKind::Data {
            let mut recent = self.tail.write();
            if let Some(closed) = closed {
                recent.push_written(closed.header, &frame, 0);
            }
            recent.push_written(header, &frame, start);
        }
        let opens = is_new.then_some(extent.salt);
        BuiltFrame { seq: extent.seq, slot: extent.slot, offset, frame, opens }
    }

    /// Moves the end of the segment past the frame with this header and header checksum.
    fn advance(&mut self, header: &FrameHeader, crc: u32) {
        (self.last_seq, self.prev) = (header.seq, header.as_predecessor(crc));
        let segment = &mut self.open.as_mut().expect("a segment is open").segment;
        segment.end += header.frame_bytes() as u64;
        assert!(segment.end <= self.slot_bytes);
        (segment.last_seq, segment.last) = (self.last_seq, self.prev);
        segment.has_records |= header.record_count > 0;
    }

    fn frame_header(&self, extent: FrameExtent, content: FrameContent) -> FrameHeader {
        let FrameContent { kind, durable_seq, replaces, hard_state, first_index, last, .. } =
            content;
        FrameHeader {
            salt: extent.salt,
            seq: extent.seq,
            durable_seq,
            slot: extent.slot,
            block: extent.block,
            body_bytes: 0,
            table_crc: 0,
            record_count: 0,
            kind,
            replaces,
            is_packed: false,
            hard_state,
            first_index,
            last,
            prev: self.prev,
        }
    }
}

/// Returns the size of a frame body that holds `records`.
pub(crate) fn body_bytes(records: &[Staged]) -> usize {
    records.iter().map(Staged::body_bytes).sum()
}

/// Yields the location of the first payload of each item of `records`, which `frame` stores.
pub(crate) fn payload_locations(
    frame: FrameExtent,
    records: &[Staged],
) -> impl Iterator<Item = Location> + '_ {
    let first = FRAME_HEADER_BYTES + record_count(records) * RECORD_HEADER_BYTES;
    let first = Location::new(frame.slot, frame.offset()).plus(first);
    records.iter().scan(first, |next, record| {
        let location = *next;
        *next = location.plus(record.padded_payload_bytes());
        Some(location)
    })
}
