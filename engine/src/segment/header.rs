//! The segment header. A segment is one use of a slot (a preallocated log file), from when the
//! segment is opened until the slot is reused.
//!
//! The header repeats the state that earlier frames established: the hard state, the last entry,
//! the log start, and the valid end of the previous segment. It is written together with the first
//! frame.
//!
//! Invariant: a valid header proves that the previous segment is durable up to the recorded end.
//! This holds because a new segment waits for in-flight frames, and startup syncs every slot first.

#![deny(clippy::indexing_slicing)]

use crate::bytes_reader::Cursor;
use crate::codec::{Writer, crc};
use crate::damage::Check;
use crate::format::{
    ALIGN_SHIFT, BLOCK_BYTES, CHECKSUM_CRC32_IEEE, FORMAT_VERSION, NUMBER_MAX,
    SEGMENT_FIELDS_BYTES, SEGMENT_HEADER_BYTES, SEGMENT_MAGIC,
};
use crate::mutant::{self, Mutant};
use crate::segment::frame::Predecessor;
use crate::segment::kind::SegmentKind;
use crate::types::{HardState, Position};

/// Where the previous segment's valid data ends, as recorded in a segment header. All zero if no
/// previous segment is needed.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct ValidEnd {
    /// The previous segment's number, or 0 if there is none.
    pub(crate) number: u64,
    /// The byte offset just past the previous segment's last valid frame.
    pub(crate) end: u64,
    /// The sequence number of the previous segment's last valid frame.
    pub(crate) last_seq: u64,
    /// The header checksum of the previous segment's last valid frame.
    pub(crate) last_crc: u32,
    /// The last entry and the `replaced_seq` at the end of the previous segment, if a truncation
    /// has changed them since.
    pub(crate) truncated: Option<(Position, u64)>,
}

/// The extent of a segment, as far as it has been written or read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Segment {
    pub(crate) number: u64,
    pub(crate) slot: u32,
    pub(crate) first_seq: u64,
    pub(crate) last_seq: u64,
    /// Describes the last frame.
    pub(crate) last: Predecessor,
    /// The byte offset just past the last frame.
    pub(crate) end: u64,
    /// Whether any frame of the segment has records. A segment without records is obsolete once its
    /// successor's header is durable.
    pub(crate) has_records: bool,
    pub(crate) header: SegmentHeader,
}

impl Segment {
    /// Returns a segment without frames.
    pub(crate) fn empty(header: SegmentHeader) -> Segment {
        let SegmentHeader { number, slot, first_seq, prev, .. } = header;
        let (last_seq, end) = (first_seq - 1, SEGMENT_HEADER_BYTES as u64);
        Segment { number, slot, first_seq, last_seq, last: prev, end, has_records: false, header }
    }

    pub(crate) fn valid_end(&self) -> ValidEnd {
        let Segment { number, end, last_seq, last, .. } = *self;
        ValidEnd { number, end, last_seq, last_crc: last.crc, truncated: None }
    }
}

/// The first block of a segment.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct SegmentHeader {
    pub(crate) log_id: u128,
    pub(crate) slot: u32,
    pub(crate) kind: SegmentKind,
    /// The segment's number, which increases with every segment of the same kind. Never reused once
    /// the header is durable.
    pub(crate) number: u64,
    pub(crate) salt: u64,
    pub(crate) slot_bytes: u64,
    /// The number of engine runs that have written a segment, including the run that wrote this
    /// header.
    pub(crate) epoch: u64,
    pub(crate) first_seq: u64,
    pub(crate) before: ValidEnd,
    /// Describes the frame before `first_seq`, which is in an earlier segment.
    pub(crate) prev: Predecessor,
    pub(crate) hard_state: HardState,
    /// The log start when the segment was opened: the position just before the first entry that is
    /// still needed.
    pub(crate) log_start: Position,
}

/// What the first block of a log file contains.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(clippy::large_enum_variant, reason = "most log files have a header")]
pub(crate) enum FirstBlock {
    /// The block is all zeros, as in a preallocated log file that was never used.
    Blank,
    /// The block is a valid segment header.
    Segment(SegmentHeader),
    /// The block is neither blank nor valid, and failed this check.
    Bad(Check),
}

/// The size of a segment header's checksummed fields. The fields fit in the first sector, which a
/// device writes atomically.
const FIELDS_BYTES: usize = 512 - 12;

/// Computes the segment header's checksum with its padding treated as zero, which is how the
/// padding was written. Corrupt padding must not invalidate a header. Otherwise a later partial
/// write could restore just the padding, and so resurrect a segment that was considered lost.
fn crc_as_written(checked: &[u8]) -> u32 {
    if mutant::is(Mutant::HeaderPaddingCounts) {
        return crc(checked);
    }
    let mut written = [0; SEGMENT_HEADER_BYTES - 12];
    for (to, from) in written.iter_mut().zip(checked).take(FIELDS_BYTES) {
        *to = *from;
    }
    crc(&written)
}

impl SegmentHeader {
    /// Encodes the header, and a `copy` of the header of the segment before it.
    pub(crate) fn encode_into(&self, copy: Option<&SegmentHeader>, out: &mut [u8]) {
        let (out, _) = out.split_at_mut(SEGMENT_HEADER_BYTES);
        let (magic, checked) = out.split_at_mut(12);
        let mut writer = Writer::new(checked);
        writer.u16(FORMAT_VERSION).u8(ALIGN_SHIFT).u8(CHECKSUM_CRC32_IEEE);
        self.encode_fields(&mut writer);
        SegmentHeader::encode_copy(copy, &mut writer);
        writer.zeros();
        let checksum = crc(checked);
        Writer::new(magic).bytes(&SEGMENT_MAGIC).u32(checksum);
    }

    /// Writes the fields of `copy`, or as many zeros. The checksum of their container covers them.
    pub(crate) fn encode_copy(copy: Option<&SegmentHeader>, writer: &mut Writer<'_>) {
        match copy {
            Some(copy) => copy.encode_fields(writer),
            None => drop(writer.bytes(&[0; SEGMENT_FIELDS_BYTES])),
        }
    }

    /// The inverse of [`SegmentHeader::encode_copy`]. The caller must check that the copy
    /// [belongs](SegmentHeader::belongs_to) to its log.
    pub(crate) fn decode_copy(bytes: &[u8]) -> Option<SegmentHeader> {
        SegmentHeader::decode_fields(&mut Cursor::new(bytes))
    }

    /// Returns the copy in a `block` that has a valid header.
    pub(crate) fn copy_in(block: &[u8]) -> Option<SegmentHeader> {
        SegmentHeader::decode_copy(block.get(16 + SEGMENT_FIELDS_BYTES..)?)
    }

    pub(crate) fn belongs_to(&self, log_id: u128, slot_bytes: u64) -> bool {
        self.kind == SegmentKind::Log
            && self.first_failed_check(log_id, self.slot, slot_bytes).is_none()
    }

    fn encode_fields(&self, writer: &mut Writer<'_>) {
        let (before_last, before_replaced_seq) = self.before.truncated.unwrap_or_default();
        writer
            .u128(self.log_id)
            .u32(self.slot)
            .u32(self.kind.code())
            .u64(self.number)
            .u64(self.salt)
            .u64(self.slot_bytes)
            .u64(self.epoch)
            .u64(self.first_seq)
            .u64(self.before.number)
            .u64(self.before.end)
            .u64(self.before.last_seq)
            .u32(self.before.last_crc)
            .u32(self.prev.crc)
            .u64(self.prev.first_index)
            .u64(self.prev.last.index)
            .u64(self.prev.last.term)
            .u64(self.hard_state.term)
            .u64(self.hard_state.vote)
            .u64(self.log_start.index)
            .u64(self.log_start.term)
            .u64(self.prev.replaced_seq)
            .u64(before_last.index)
            .u64(before_last.term)
            .u64(before_replaced_seq);
    }

    fn decode(block: &[u8]) -> Result<SegmentHeader, Check> {
        let (magic, checked) = block.split_at_checked(12).ok_or(Check::Length)?;
        let mut reader = Cursor::new(magic);
        if reader.take(8) != Some(&SEGMENT_MAGIC) {
            return Err(Check::Magic);
        }
        if reader.u32() != Some(crc_as_written(checked)) {
            return Err(Check::HeaderChecksum);
        }
        let mut reader = Cursor::new(checked);
        let version = (reader.u16(), reader.u8(), reader.u8());
        if version != (Some(FORMAT_VERSION), Some(ALIGN_SHIFT), Some(CHECKSUM_CRC32_IEEE)) {
            return Err(Check::Version);
        }
        SegmentHeader::decode_fields(&mut reader).ok_or(Check::Kind)
    }

    fn decode_fields(reader: &mut Cursor<'_>) -> Option<SegmentHeader> {
        let log_id = reader.u128()?;
        let slot = reader.u32()?;
        let kind = SegmentKind::of(reader.u32()?)?;
        let number = reader.u64()?;
        let salt = reader.u64()?;
        let slot_bytes = reader.u64()?;
        let epoch = reader.u64()?;
        let first_seq = reader.u64()?;
        let before_number = reader.u64()?;
        let end = reader.u64()?;
        let last_seq = reader.u64()?;
        let last_crc = reader.u32()?;
        let crc = reader.u32()?;
        let mut header = SegmentHeader {
            log_id,
            slot,
            kind,
            number,
            salt,
            slot_bytes,
            epoch,
            first_seq,
            before: ValidEnd { number: before_number, end, last_seq, last_crc, truncated: None },
            prev: Predecessor {
                crc,
                first_index: reader.u64()?,
                last: Position { index: reader.u64()?, term: reader.u64()? },
                replaced_seq: 0,
            },
            hard_state: HardState { term: reader.u64()?, vote: reader.u64()? },
            log_start: Position { index: reader.u64()?, term: reader.u64()? },
        };
        header.prev.replaced_seq = reader.u64()?;
        let truncated = (Position { index: reader.u64()?, term: reader.u64()? }, reader.u64()?);
        header.before.truncated = Some(truncated).filter(|(last, _)| last.index > 0);
        Some(header)
    }

    /// Decodes the first block of a log file, and checks that the header belongs to this log and to
    /// file number `slot`.
    pub(crate) fn classify(block: &[u8], log_id: u128, slot: u32, slot_bytes: u64) -> FirstBlock {
        let Some((block, _)) = block.split_at_checked(BLOCK_BYTES) else {
            return FirstBlock::Bad(Check::Length);
        };
        if block.iter().all(|byte| *byte == 0) {
            return FirstBlock::Blank;
        }
        match SegmentHeader::decode(block) {
            Err(check) => FirstBlock::Bad(check),
            Ok(header) => match header.first_failed_check(log_id, slot, slot_bytes) {
                Some(check) => FirstBlock::Bad(check),
                None => FirstBlock::Segment(header),
            },
        }
    }

    fn first_failed_check(&self, log_id: u128, slot: u32, slot_bytes: u64) -> Option<Check> {
        let block_bytes = BLOCK_BYTES as u64;
        let before_is_valid = self.before.number < self.number
            && self.before.last_seq < self.first_seq
            && self.before.end <= slot_bytes
            && self.before.end.is_multiple_of(block_bytes)
            && (self.before.number == 0 || self.before.end > block_bytes);
        let truncated_last = self.before.truncated.map_or(0, |(last, _)| last.index);
        // Only these header fields need a range check. The checks below ensure that the other
        // numbers do not exceed them.
        let largest = self.number.max(self.epoch).max(self.first_seq).max(self.prev.last.index);
        let checks = [
            (self.log_id == log_id, Check::LogId),
            (self.slot == slot, Check::Address),
            (self.slot_bytes == slot_bytes, Check::Length),
            (self.number > 0 && self.first_seq > 0, Check::Sequence),
            (largest.max(truncated_last) <= NUMBER_MAX, Check::Range),
            (before_is_valid && self.prev.replaced_seq < self.first_seq, Check::Chain),
            (self.log_start.index <= self.prev.last.index, Check::Indices),
        ];
        checks.into_iter().find(|(passed, _)| !passed).map(|(_, check)| check)
    }
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "an out-of-bounds panic just fails the test")]
mod tests {
    use super::*;

    const SLOT_BYTES: u64 = 1 << 20;

    fn header() -> SegmentHeader {
        SegmentHeader {
            log_id: 99,
            slot: 3,
            kind: SegmentKind::Log,
            number: 7,
            salt: 5,
            slot_bytes: SLOT_BYTES,
            epoch: 2,
            first_seq: 40,
            before: ValidEnd { number: 6, end: 8192, last_seq: 39, last_crc: 1, truncated: None },
            prev: Predecessor {
                crc: 1,
                first_index: 9,
                last: Position { index: 10, term: 2 },
                replaced_seq: 38,
            },
            hard_state: HardState { term: 2, vote: 3 },
            log_start: Position { index: 4, term: 1 },
        }
    }

    fn block_of(header: &SegmentHeader) -> Vec<u8> {
        let mut block = vec![0xAA; BLOCK_BYTES];
        header.encode_into(None, &mut block);
        block
    }

    #[test]
    fn header_round_trips() {
        let head = SegmentHeader::classify(&block_of(&header()), 99, 3, SLOT_BYTES);
        assert_eq!(head, FirstBlock::Segment(header()));
        let values = SegmentHeader { kind: SegmentKind::Values, ..header() };
        let head = SegmentHeader::classify(&block_of(&values), 99, 3, SLOT_BYTES);
        assert_eq!(head, FirstBlock::Segment(values));
    }

    #[test]
    fn zeros_are_blank_and_bit_flips_outside_padding_are_bad() {
        let blank = vec![0; BLOCK_BYTES];
        assert_eq!(SegmentHeader::classify(&blank, 99, 3, SLOT_BYTES), FirstBlock::Blank);
        let block = block_of(&header());
        for bit in 0..BLOCK_BYTES * 8 {
            let mut flipped = block.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let head = SegmentHeader::classify(&flipped, 99, 3, SLOT_BYTES);
            let is_padding = bit / 8 >= 12 + FIELDS_BYTES;
            assert_eq!(head == FirstBlock::Segment(header()), is_padding, "bit {bit}");
            assert_eq!(matches!(head, FirstBlock::Bad(_)), !is_padding, "bit {bit}");
        }
    }

    #[test]
    fn numbers_above_limit_are_rejected() {
        let last = Position { index: NUMBER_MAX + 1, term: 2 };
        for header in [
            SegmentHeader { number: u64::MAX, ..header() },
            SegmentHeader { epoch: u64::MAX, ..header() },
            SegmentHeader { first_seq: u64::MAX, ..header() },
            SegmentHeader { prev: Predecessor { last, ..header().prev }, ..header() },
        ] {
            let head = SegmentHeader::classify(&block_of(&header), 99, 3, SLOT_BYTES);
            assert_eq!(head, FirstBlock::Bad(Check::Range));
        }
        let header = SegmentHeader { number: NUMBER_MAX, ..header() };
        let head = SegmentHeader::classify(&block_of(&header), 99, 3, SLOT_BYTES);
        assert_eq!(head, FirstBlock::Segment(header));
    }

    #[test]
    fn header_of_another_log_or_slot_is_rejected() {
        let block = block_of(&header());
        let classify = |log_id, slot, bytes| SegmentHeader::classify(&block, log_id, slot, bytes);
        assert_eq!(classify(98, 3, SLOT_BYTES), FirstBlock::Bad(Check::LogId));
        assert_eq!(classify(99, 4, SLOT_BYTES), FirstBlock::Bad(Check::Address));
        assert_eq!(classify(99, 3, 2 * SLOT_BYTES), FirstBlock::Bad(Check::Length));
    }
}
