//! Parses a segment frame by frame, resynchronizing after invalid frames. Recovery, the garbage
//! collector, the scrubber, `wal verify` and `wal dump` all use this reader. It reports what it
//! finds and makes no decisions.
//!
//! The reader holds no data. The caller supplies the available bytes from [`SegmentReader::offset`]
//! on.
//!
//! Invariants:
//! - The offset is block-aligned and never decreases.
//! - Every byte before the offset belongs to exactly one frame or run of invalid frames.
//! - Each returned frame chains to the previous frame, or to the recorded last frame of the
//!   preceding invalid run.

#![deny(clippy::indexing_slicing)]

use std::ops::Range;

use crate::damage::Check;
use crate::format::{BLOCK_BYTES, FRAME_MAGIC, SEGMENT_HEADER_BYTES};
use crate::segment::frame::{
    Expected, FrameHeader, LogTag, Predecessor, Record, RecordKind, decode_records_into,
};
use crate::segment::header::SegmentHeader;
use crate::segment::kind::{FrameKind, SegmentKind};
use crate::segment::{commit_mark, start_mark};
use crate::types::Position;

/// A cursor over the frames of a segment.
#[derive(Debug)]
pub(crate) struct SegmentReader {
    tag: LogTag,
    slot: u32,
    /// The byte offset at which reading stops.
    limit: u64,
    offset: u64,
    chain: Chain,
    /// The current run of frames with invalid headers. The next valid header ends the run.
    bad_run: Option<BadFrames>,
}

/// The result of [`SegmentReader::step`].
#[derive(Debug)]
pub(crate) enum Step {
    /// A frame with a valid header and record table. Payloads may still be corrupt; see
    /// [`corrupt_range`].
    Frame(FrameAt),
    /// A run of invalid frames.
    Bad(BadFrames),
    /// The reader needs more bytes.
    Wait,
    /// The reader has reached its limit.
    End,
}

/// A frame and its offset. The frame's records were appended to the vector passed to
/// [`SegmentReader::step`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct FrameAt {
    pub(crate) offset: u64,
    pub(crate) header: FrameHeader,
    /// The frame's header checksum.
    pub(crate) crc: u32,
    /// The index in the frame's [commit mark](commit_mark), or 0.
    pub(crate) committed: u64,
    /// The position in the frame's [start mark](start_mark).
    pub(crate) start: Option<Position>,
}

/// A run of consecutive invalid frames.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BadFrames {
    /// The byte offset of the first invalid frame, to which `seq` and `check` also refer.
    pub(crate) offset: u64,
    pub(crate) seq: u64,
    pub(crate) check: Check,
    /// The byte offset just past the last invalid frame.
    pub(crate) end: u64,
    /// The sequence number and description of the last frame in this run of invalid frames. They
    /// come from that frame's own header, or from the next valid header. `None` if neither is
    /// available.
    pub(crate) last: Option<(u64, Predecessor)>,
    /// The frame's header, if the run is a single frame with a valid header and an invalid record
    /// table.
    pub(crate) header: Option<FrameHeader>,
    /// Whether the first invalid frame looks like an interrupted write: it contains part of a frame
    /// header from this segment.
    pub(crate) has_remnant: bool,
}

impl BadFrames {
    /// Returns the first and last lost entry index for reports, if they are known.
    pub(crate) fn indices(&self) -> Option<(u64, u64)> {
        let (last_seq, last) = self.last?;
        (last_seq == self.seq).then(|| last.indices())
    }
}

impl SegmentReader {
    /// Creates a reader at the first frame of the segment with this header.
    pub(crate) fn new(tag: LogTag, header: &SegmentHeader, limit: u64) -> SegmentReader {
        SegmentReader::starting_with(tag, header.slot, Chain::of(header), limit)
    }

    /// Creates a reader for a segment whose header is lost. The first frame identifies the segment,
    /// because it was part of the same write.
    pub(crate) fn without_header(tag: LogTag, first: &FrameHeader, limit: u64) -> SegmentReader {
        SegmentReader::starting_with(tag, first.slot, Chain::before(first), limit)
    }

    /// Creates a reader within a log segment. The frame at `offsets.start` follows frame `last_seq`,
    /// which `last` describes.
    pub(crate) fn within(
        tag: LogTag,
        slot: u32,
        salt: u64,
        last_seq: u64,
        last: Predecessor,
        offsets: Range<u64>,
    ) -> SegmentReader {
        let chain = Chain { segment: SegmentKind::Log, salt, last_seq, last, durable_seq_min: 0 };
        SegmentReader {
            offset: offsets.start,
            ..Self::starting_with(tag, slot, chain, offsets.end)
        }
    }

    fn starting_with(tag: LogTag, slot: u32, chain: Chain, limit: u64) -> SegmentReader {
        let offset = SEGMENT_HEADER_BYTES as u64;
        SegmentReader { tag, slot, limit, offset, chain, bad_run: None }
    }

    /// Returns the offset of the first byte that the reader has not consumed.
    pub(crate) fn offset(&self) -> u64 {
        self.offset
    }

    /// Returns whether the reader is searching for a valid header after an invalid one.
    pub(crate) fn is_resyncing(&self) -> bool {
        self.bad_run.is_some()
    }

    /// Returns the sequence number and description of the most recently parsed frame. After a run
    /// of invalid frames, this is the last frame of that run.
    pub(crate) fn last(&self) -> (u64, Predecessor) {
        (self.chain.last_seq, self.chain.last)
    }

    /// Parses the next frame from `rest`, the bytes from the current offset on. Appends the frame's
    /// records to `records`.
    pub(crate) fn step(&mut self, mut rest: &[u8], records: &mut Vec<Record>) -> Step {
        loop {
            let left = usize::try_from(self.limit - self.offset).expect("a slot is at most 1 GiB");
            if left == 0 {
                return self
                    .bad_run
                    .take()
                    .map_or(Step::End, |bad_run| self.bad_upto_here(bad_run, None));
            }
            if rest.len() < left.min(BLOCK_BYTES) {
                return Step::Wait;
            }
            let next = FrameHeader::decode(self.tag, rest);
            if let Some(bad_run) = self.bad_run {
                if let Some(next) =
                    next.ok().map(|(next, _)| next).filter(|next| self.is_ahead(next))
                {
                    self.bad_run = None;
                    let durable_seq_min = self.chain.durable_seq_min;
                    self.chain = Chain { durable_seq_min, ..Chain::before(&next) };
                    return self.bad_upto_here(bad_run, Some(self.last()));
                }
            } else {
                let expected = self.chain.expected(self.slot, self.offset, left);
                match next.and_then(|(header, crc)| expected.check(&header).map(|()| (header, crc)))
                {
                    Ok((header, crc)) => return self.frame(&header, crc, rest, records),
                    Err(check) => self.begin_bad_run(check, rest),
                }
            }
            let block_bytes = left.min(BLOCK_BYTES);
            self.offset += block_bytes as u64;
            rest = rest.get(block_bytes..).unwrap_or_default();
        }
    }

    /// Consumes the frame with this header, or returns [`Step::Wait`] if `rest` does not contain
    /// all of it.
    fn frame(
        &mut self,
        header: &FrameHeader,
        crc: u32,
        rest: &[u8],
        records: &mut Vec<Record>,
    ) -> Step {
        let Some(frame) = rest.get(..header.frame_bytes()) else { return Step::Wait };
        let offset = self.offset;
        self.offset += frame.len() as u64;
        self.chain = self.chain.after(header, crc);
        let Err(check) = decode_own_records(header, frame, records) else {
            let committed = commit_mark::decode(self.tag, header, crc, frame);
            let start = start_mark::decode(self.tag, header, crc, frame);
            return Step::Frame(FrameAt { offset, header: *header, crc, committed, start });
        };
        Step::Bad(BadFrames {
            offset,
            seq: header.seq,
            check,
            end: self.offset,
            last: Some(self.last()),
            header: Some(*header),
            has_remnant: true,
        })
    }

    /// Starts a run of invalid frames at the current offset, whose header failed `check`.
    fn begin_bad_run(&mut self, check: Check, rest: &[u8]) {
        let (offset, seq) = (self.offset, self.chain.last_seq + 1);
        let has_remnant = is_header_remnant(rest, self.chain.salt, seq);
        let (end, last, header) = (offset, None, None);
        self.bad_run = Some(BadFrames { offset, seq, check, end, last, header, has_remnant });
    }

    fn bad_upto_here(&self, bad: BadFrames, last: Option<(u64, Predecessor)>) -> Step {
        Step::Bad(BadFrames { end: self.offset, last, ..bad })
    }

    /// Returns whether parsing can resume at `header` after invalid frames. The header must belong
    /// to a later frame of this segment, and must record the current offset as its address.
    fn is_ahead(&self, header: &FrameHeader) -> bool {
        let Chain { segment, salt, last_seq, durable_seq_min, .. } = self.chain;
        let address = (header.salt, header.slot, header.block);
        address == (salt, self.slot, block_of(self.offset))
            && segment.allows(header.kind)
            && header.seq > last_seq + 1
            && header.prev.replaced_seq < header.seq
            && (durable_seq_min..header.seq).contains(&header.durable_seq)
    }
}

/// What the reader remembers about the previous frame, in order to validate the next one.
#[derive(Clone, Copy, Debug)]
struct Chain {
    segment: SegmentKind,
    salt: u64,
    last_seq: u64,
    last: Predecessor,
    /// The lowest valid `durable_seq` for the next frame. It is the last frame's `durable_seq`,
    /// because that field never decreases.
    durable_seq_min: u64,
}

impl Chain {
    /// Builds the state for validating a segment's first frame, from the segment header.
    fn of(header: &SegmentHeader) -> Chain {
        let SegmentHeader { kind, salt, first_seq, prev, .. } = *header;
        let last_seq = first_seq - 1;
        Chain { segment: kind, salt, last_seq, last: prev, durable_seq_min: 0 }
    }

    /// Reconstructs the validation state just before a frame, from that frame's own header.
    fn before(header: &FrameHeader) -> Chain {
        let FrameHeader { kind, salt, seq, prev, .. } = *header;
        let segment = SegmentKind::for_frame(kind);
        Chain { segment, salt, last_seq: seq - 1, last: prev, durable_seq_min: 0 }
    }

    /// Advances the validation state past the frame with this `header`. `crc` is the header's
    /// checksum.
    fn after(self, header: &FrameHeader, crc: u32) -> Chain {
        let FrameHeader { seq, durable_seq, .. } = *header;
        let last = header.as_predecessor(crc);
        Chain { last_seq: seq, last, durable_seq_min: durable_seq, ..self }
    }

    /// Returns the header values required of the next frame, at `offset` in `slot`.
    fn expected(&self, slot: u32, offset: u64, bytes_max: usize) -> Expected {
        Expected {
            segment: self.segment,
            salt: self.salt,
            slot,
            block: block_of(offset),
            seq: self.last_seq + 1,
            durable_seq_min: self.durable_seq_min,
            prev: self.last,
            bytes_max,
        }
    }
}

/// Decodes a frame's records, and checks that the frame's kind allows them. Appends nothing on
/// error.
fn decode_own_records(
    header: &FrameHeader,
    frame: &[u8],
    records: &mut Vec<Record>,
) -> Result<(), Check> {
    let first = records.len();
    decode_records_into(header, frame, records)?;
    if records.iter().skip(first).all(|record| may_hold(header.kind, record.kind)) {
        return Ok(());
    }
    records.truncate(first);
    Err(Check::Kind)
}

/// Returns whether this kind of frame may contain this kind of record.
fn may_hold(frame: FrameKind, record: RecordKind) -> bool {
    match frame {
        FrameKind::Data => record != RecordKind::Values,
        FrameKind::Note => false,
        FrameKind::Values => record == RecordKind::Values,
    }
}

/// Returns the lowest and highest entry index of the records with corrupt payloads, if any. The
/// indices are `(0, 0)` in a VALUES frame, which stores values outside log entries.
pub(crate) fn corrupt_range(records: &[Record]) -> Option<(u64, u64)> {
    let damaged =
        || records.iter().filter(|record| !record.is_intact).map(|record| record.at.index);
    Some((damaged().min()?, damaged().max()?))
}

/// The byte offsets of two fields in a frame header: the salt, a random value that identifies the
/// frame's segment, and the sequence number.
const SALT_AT: usize = 8;
const SEQ_AT: usize = 16;
const SEQ_END: usize = 24;

/// Returns whether `bytes` look like a partly written frame header of the segment identified by
/// `salt`. That is the case if the salt or the sequence number matches. In a blank file, it is also
/// the case if the first few header bytes are followed only by zeros.
pub(crate) fn is_header_remnant(bytes: &[u8], salt: u64, seq: u64) -> bool {
    let field = |at: usize| bytes.get(at..at + 8);
    let is_start = || {
        let block = bytes.get(..BLOCK_BYTES).unwrap_or(bytes);
        let used = block.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
        let magic = block.get(..used.min(FRAME_MAGIC.len())).unwrap_or_default();
        (1..SEQ_END).contains(&used) && FRAME_MAGIC.starts_with(magic)
    };
    field(SALT_AT) == Some(&salt.to_le_bytes())
        || field(SEQ_AT) == Some(&seq.to_le_bytes())
        || is_start()
}

/// Yields every intact log frame header in a log file, including stale ones from earlier uses of
/// the file. A header counts only if it is stored at the address that it records. VALUES frames are
/// skipped, because their sequence numbers say nothing about the log.
pub(crate) fn log_headers(
    bytes: &[u8],
    slot: u32,
    tag: LogTag,
) -> impl Iterator<Item = FrameHeader> {
    (0..).zip(bytes.chunks(BLOCK_BYTES)).filter_map(move |(number, block)| {
        let (header, _) = FrameHeader::decode(tag, block).ok()?;
        let is_at_address = header.slot == slot && header.block == number;
        (is_at_address && header.kind != FrameKind::Values).then_some(header)
    })
}

/// Returns whether the header of the segment's first frame is intact. That frame was written
/// together with the segment header. If both are intact, the first write of a later segment has not
/// reached this file, even partly.
pub(crate) fn has_first_frame(bytes: &[u8], segment: &SegmentHeader, tag: LogTag) -> bool {
    let is_first = |frame: &FrameHeader| {
        let address = (frame.salt, frame.slot, frame.block, frame.seq);
        address
            == (
                segment.salt,
                segment.slot,
                block_of(SEGMENT_HEADER_BYTES as u64),
                segment.first_seq,
            )
    };
    let frame = bytes.get(SEGMENT_HEADER_BYTES..).unwrap_or_default();
    FrameHeader::decode(tag, frame).is_ok_and(|(frame, _)| is_first(&frame))
}

/// Returns the number of the block that starts at `offset`.
pub(crate) fn block_of(offset: u64) -> u32 {
    u32::try_from(offset / BLOCK_BYTES as u64).expect("a slot is at most 1 GiB")
}
