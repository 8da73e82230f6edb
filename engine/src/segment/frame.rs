//! Encodes and decodes frames. This module does no I/O and makes no recovery decisions.
//!
//! ```text
//!    0  header (128)        kind, self address, durability watermark
//!  128  record table        32 bytes for each record
//!    …  payloads            each starting at a multiple of 16, in the order of the table
//!    …  padding             to the next multiple of 4,096: optional marks, then zeros
//! ```
//!
//! A frame that was [open](super::open_frame) is *packed*: its padding follows the table, and its
//! payloads are stored backwards from the end of its only block.
//!
//! Invariants: the lengths in a decoded header fit its frame, and a decoded record is within its
//! frame.

#![deny(clippy::indexing_slicing)]

use bytes::Bytes;
use crc32fast::Hasher;

use crate::bytes_reader::Cursor;
use crate::codec::{Writer, crc};
use crate::damage::Check;
use crate::format::{
    BLOCK_BYTES, FRAME_FLAG_PACKED, FRAME_FLAG_REPLACES, FRAME_HEADER_BYTES, FRAME_KIND_DATA,
    FRAME_KIND_NOTE, FRAME_KIND_VALUES, FRAME_MAGIC, NUMBER_MAX, RECORD_ALIGN_BYTES, RECORD_ENTRY,
    RECORD_HEADER_BYTES, RECORD_REPAIR, RECORD_RESET, RECORD_TRUNCATE, RECORD_VALUES, TERM_UNKNOWN,
};
use crate::mutant::{self, Mutant};
use crate::segment::kind::{FrameKind, SegmentKind};
use crate::segment::row::{Row, record_bytes};
use crate::segment::run::Run;
use crate::types::{Entry, HardState, Position};

/// A checksum seed derived from the log ID. It ensures that a frame from another log fails its
/// header checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LogTag(u32);

impl LogTag {
    pub(crate) fn of(log_id: u128) -> LogTag {
        LogTag(crc(&log_id.to_le_bytes()))
    }

    pub(crate) fn checksum(self, bytes: &[u8]) -> u32 {
        let mut hasher = Hasher::new_with_initial(self.0);
        hasher.update(bytes);
        hasher.finalize()
    }
}

/// A description of the previous frame, stored in each frame header. These descriptions link the
/// log's frames into a chain.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct Predecessor {
    /// The previous frame's header checksum, or 0 if there is no previous frame.
    pub(crate) crc: u32,
    /// The previous frame's first entry index, or 0 if it has no entries.
    pub(crate) first_index: u64,
    /// The last entry of the log after the previous frame.
    pub(crate) last: Position,
    /// The sequence number of the newest earlier frame that replaced entries or reset the log; 0 if
    /// there is none. If two frames store the same value, the frames between them only appended
    /// entries. The effect of those frames is then known even if they are corrupt.
    pub(crate) replaced_seq: u64,
}

/// The header of a frame (one durable write), except its checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FrameHeader {
    pub(crate) salt: u64,
    pub(crate) seq: u64,
    /// The durability watermark: all frames up to this sequence number were durable when this
    /// header was built.
    pub(crate) durable_seq: u64,
    pub(crate) slot: u32,
    /// The frame's offset in its log file, in 4 KiB blocks.
    pub(crate) block: u32,
    /// The combined size of the frame's payloads and of the table that describes them.
    pub(crate) body_bytes: u32,
    pub(crate) table_crc: u32,
    pub(crate) record_count: u16,
    pub(crate) kind: FrameKind,
    /// Whether the frame resets or truncates the log, or replaces entries of this or an earlier
    /// frame.
    pub(crate) replaces: bool,
    /// Whether the payloads are stored backwards from the end of the frame.
    pub(crate) is_packed: bool,
    pub(crate) hard_state: HardState,
    /// The index of the frame's first entry, or 0 if it has none. Entries that are replaced later
    /// in the same frame do not count, nor do REPAIR records.
    pub(crate) first_index: u64,
    /// The last entry of the log after this frame.
    pub(crate) last: Position,
    pub(crate) prev: Predecessor,
}

impl FrameHeader {
    /// Writes the header and returns its checksum.
    pub(crate) fn encode_into(&self, tag: LogTag, out: &mut [u8]) -> u32 {
        let (out, _) = out.split_at_mut(FRAME_HEADER_BYTES);
        let (magic, checked) = out.split_at_mut(8);
        Writer::new(checked)
            .u64(self.salt)
            .u64(self.seq)
            .u64(self.durable_seq)
            .u32(self.slot)
            .u32(self.block)
            .u32(self.body_bytes)
            .u32(self.table_crc)
            .u32(self.prev.crc)
            .u16(self.record_count)
            .u8(match self.kind {
                FrameKind::Data => FRAME_KIND_DATA,
                FrameKind::Note => FRAME_KIND_NOTE,
                FrameKind::Values => FRAME_KIND_VALUES,
            })
            .u8(u8::from(self.replaces) * FRAME_FLAG_REPLACES
                + u8::from(self.is_packed) * FRAME_FLAG_PACKED)
            .u64(self.hard_state.term)
            .u64(self.hard_state.vote)
            .u64(self.first_index)
            .u64(self.last.index)
            .u64(self.last.term)
            .u64(self.prev.first_index)
            .u64(self.prev.last.index)
            .u64(self.prev.last.term)
            .u64(self.prev.replaced_seq);
        let checksum = tag.checksum(checked);
        Writer::new(magic).bytes(&FRAME_MAGIC).u32(checksum);
        checksum
    }

    /// Decodes a header and verifies its checksum, which is also returned. [`Expected`] checks that
    /// the header belongs at its location.
    pub(crate) fn decode(tag: LogTag, bytes: &[u8]) -> Result<(FrameHeader, u32), Check> {
        let (bytes, _) = bytes.split_at_checked(FRAME_HEADER_BYTES).ok_or(Check::Length)?;
        let (magic, checked) = bytes.split_at_checked(8).ok_or(Check::Length)?;
        let mut reader = Cursor::new(magic);
        if reader.take(4) != Some(&FRAME_MAGIC) {
            return Err(Check::Magic);
        }
        let checksum = reader.u32().ok_or(Check::Length)?;
        if checksum != tag.checksum(checked) {
            return Err(Check::HeaderChecksum);
        }
        Ok((FrameHeader::decode_fields(checked).ok_or(Check::Kind)?, checksum))
    }

    fn decode_fields(bytes: &[u8]) -> Option<FrameHeader> {
        let reader = &mut Cursor::new(bytes);
        let salt = reader.u64()?;
        let seq = reader.u64()?;
        let durable_seq = reader.u64()?;
        let slot = reader.u32()?;
        let block = reader.u32()?;
        let body_bytes = reader.u32()?;
        let table_crc = reader.u32()?;
        let prev_crc = reader.u32()?;
        let record_count = reader.u16()?;
        let (kind, flags) = (reader.u8()?, reader.u8()?);
        let kind = match (kind, flags) {
            (FRAME_KIND_DATA, 0 | FRAME_FLAG_REPLACES) => FrameKind::Data,
            (FRAME_KIND_DATA, FRAME_FLAG_PACKED)
                if padded_frame_bytes(body_bytes as usize) == BLOCK_BYTES =>
            {
                FrameKind::Data
            }
            (FRAME_KIND_NOTE, 0) => FrameKind::Note,
            (FRAME_KIND_VALUES, 0) => FrameKind::Values,
            _ => return None,
        };
        Some(FrameHeader {
            salt,
            seq,
            durable_seq,
            slot,
            block,
            body_bytes,
            table_crc,
            record_count,
            kind,
            replaces: flags == FRAME_FLAG_REPLACES,
            is_packed: flags == FRAME_FLAG_PACKED,
            hard_state: HardState { term: reader.u64()?, vote: reader.u64()? },
            first_index: reader.u64()?,
            last: position(reader)?,
            prev: Predecessor {
                crc: prev_crc,
                first_index: reader.u64()?,
                last: position(reader)?,
                replaced_seq: reader.u64()?,
            },
        })
    }

    /// Returns the description of this frame that the next frame's header must contain. `crc` is
    /// this frame's header checksum.
    pub(crate) fn as_predecessor(&self, crc: u32) -> Predecessor {
        let replaced_seq = if self.replaces { self.seq } else { self.prev.replaced_seq };
        Predecessor { crc, first_index: self.first_index, last: self.last, replaced_seq }
    }

    /// Returns where the frame is stored.
    pub(crate) fn extent(&self) -> FrameExtent {
        let FrameHeader { seq, slot, block, salt, .. } = *self;
        let bytes = u32::try_from(self.frame_bytes()).expect("a frame fits a slot");
        FrameExtent { seq, slot, block, bytes, salt }
    }

    /// Returns the size of the frame, including padding.
    pub(crate) fn frame_bytes(&self) -> usize {
        padded_frame_bytes(self.body_bytes as usize)
    }

    pub(crate) fn table_bytes(&self) -> usize {
        usize::from(self.record_count) * RECORD_HEADER_BYTES
    }

    /// Returns the offset in the frame at which its padding starts.
    pub(crate) fn padding_start(&self) -> usize {
        let before = if self.is_packed { self.table_bytes() } else { self.body_bytes as usize };
        FRAME_HEADER_BYTES + before
    }

    /// Returns the frame's first and last entry index for reports, or `(0, 0)` if it has no
    /// entries.
    pub(crate) fn indices(&self) -> (u64, u64) {
        indices(self.first_index, self.last)
    }
}

impl Predecessor {
    pub(crate) fn indices(&self) -> (u64, u64) {
        indices(self.first_index, self.last)
    }
}

fn indices(first_index: u64, last: Position) -> (u64, u64) {
    if first_index == 0 { (0, 0) } else { (first_index, last.index) }
}

fn position(reader: &mut Cursor<'_>) -> Option<Position> {
    Some(Position { index: reader.u64()?, term: reader.u64()? })
}

/// The field values that the next frame's header must have in order to be valid.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected {
    pub(crate) segment: SegmentKind,
    pub(crate) salt: u64,
    pub(crate) slot: u32,
    pub(crate) block: u32,
    pub(crate) seq: u64,
    /// The lowest valid `durable_seq` for the next frame. It is the previous frame's `durable_seq`,
    /// because that field never decreases.
    pub(crate) durable_seq_min: u64,
    pub(crate) prev: Predecessor,
    /// The maximum size of the frame.
    pub(crate) bytes_max: usize,
}

impl Expected {
    pub(crate) fn check(&self, header: &FrameHeader) -> Result<(), Check> {
        let valid_watermarks = self.durable_seq_min..header.seq;
        let largest = header.seq.max(header.last.index);
        let checks = [
            (header.salt == self.salt, Check::Salt),
            (self.segment.allows(header.kind), Check::Kind),
            (header.slot == self.slot && header.block == self.block, Check::Address),
            (header.seq == self.seq, Check::Sequence),
            (header.prev == self.prev, Check::Chain),
            (largest <= NUMBER_MAX, Check::Range),
            (valid_watermarks.contains(&header.durable_seq), Check::Promise),
            (header.frame_bytes() <= self.bytes_max, Check::Length),
        ];
        match checks.into_iter().find(|(passed, check)| !passed && !is_disabled(*check)) {
            Some((_, check)) => Err(check),
            None => Ok(()),
        }
    }
}

/// Returns whether a deliberate bug for mutation testing disables this check.
fn is_disabled(check: Check) -> bool {
    let detects_stale_frames = matches!(check, Check::Salt | Check::Sequence | Check::Chain);
    detects_stale_frames && mutant::is(Mutant::EarlierLifeAccepted)
}

/// The identity and on-disk extent of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FrameExtent {
    pub(crate) seq: u64,
    pub(crate) slot: u32,
    /// The frame's offset in its log file, in 4 KiB blocks.
    pub(crate) block: u32,
    /// The frame's size, including padding.
    pub(crate) bytes: u32,
    /// The salt of the frame's segment: a random value that distinguishes this use of the log file
    /// from earlier ones.
    pub(crate) salt: u64,
}

impl FrameExtent {
    /// Returns the frame's byte offset in its log file.
    pub(crate) fn offset(&self) -> u64 {
        u64::from(self.block) * BLOCK_BYTES as u64
    }
}

/// The type of a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum RecordKind {
    /// An entry, with the caller-defined entry kind.
    Entry(u8),
    /// A copy of an entry whose original frame is corrupt, with the caller-defined entry kind.
    Repair(u8),
    /// Empties the log, which continues after the record's position.
    Reset,
    /// Removes the entries after the record's position.
    Truncate,
    /// A batch of key-value pairs that are stored outside log entries.
    Values,
}

/// One row of a frame's record table, which describes each payload in the frame. Each payload has
/// its own checksum, so a corrupt payload does not invalidate the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Record {
    pub(crate) kind: RecordKind,
    pub(crate) at: Position,
    /// The payload's byte offset from the start of the frame.
    pub(crate) start: usize,
    /// The payload's length.
    pub(crate) bytes: usize,
    /// The payload's checksum, from the record table.
    pub(crate) checksum: u32,
    /// Whether the payload matches its checksum.
    pub(crate) is_intact: bool,
}

/// A record, or a run of records, to be encoded into a frame.
#[derive(Clone, Debug)]
pub(crate) enum Staged {
    Entry(Entry),
    Run(Run),
    Repair(Entry),
    Reset(Position),
    Truncate(Position),
    /// An encoded batch of key-value pairs that are stored outside log entries.
    Values(Bytes),
}

impl Staged {
    /// Returns the number of records.
    pub(crate) fn count(&self) -> usize {
        if let Staged::Run(run) = self { run.count() } else { 1 }
    }

    /// Returns the number of bytes that the records add to a frame body.
    pub(crate) fn body_bytes(&self) -> usize {
        match self {
            Staged::Entry(Entry { payload, .. })
            | Staged::Repair(Entry { payload, .. })
            | Staged::Values(payload) => record_bytes(payload.len()),
            Staged::Run(run) => run.body_bytes(),
            Staged::Reset(_) | Staged::Truncate(_) => record_bytes(0),
        }
    }

    /// Returns the number of bytes that the payloads take in a frame, with their padding.
    pub(crate) fn padded_payload_bytes(&self) -> usize {
        self.body_bytes() - self.count() * RECORD_HEADER_BYTES
    }

    pub(crate) fn for_each_row(&self, mut visit: impl FnMut(Row<'_>)) {
        let at = |entry: &Entry| Position { index: entry.index, term: entry.term };
        let (kind, entry_kind, at, payload): (_, _, _, &[u8]) = match self {
            Staged::Run(run) => return run.rows().for_each(visit),
            Staged::Entry(entry) => (RECORD_ENTRY, entry.kind, at(entry), &entry.payload),
            Staged::Repair(entry) => (RECORD_REPAIR, entry.kind, at(entry), &entry.payload),
            Staged::Reset(at) => (RECORD_RESET, 0, *at, &[]),
            Staged::Truncate(at) => (RECORD_TRUNCATE, 0, *at, &[]),
            Staged::Values(payload) => (RECORD_VALUES, 0, Position::default(), payload),
        };
        visit(Row { kind, entry_kind, at, payload, checksum: None });
    }
}

impl Row<'_> {
    pub(crate) fn padded_payload_bytes(&self) -> usize {
        self.payload.len().next_multiple_of(RECORD_ALIGN_BYTES)
    }

    /// Overwrites `row` with the fields, and `padded` with the payload and its padding.
    #[inline]
    pub(crate) fn encode_into(&self, row: &mut [u8; RECORD_HEADER_BYTES], padded: &mut [u8]) {
        let Row { kind, entry_kind, at, payload, checksum } = *self;
        let (copy, padding) = padded.split_at_mut(payload.len());
        copy.copy_from_slice(payload);
        padding.fill(0);
        // The checksum reads the source, because the copy may still be waiting for its cache lines.
        let checksum = checksum.unwrap_or_else(|| crc(payload));
        let length = u32::try_from(payload.len()).expect("a frame is at most a quarter of 1 GiB");
        Writer::new(row)
            .u32(length)
            .u32(checksum)
            .u64(at.index)
            .u64(at.term)
            .u8(kind)
            .u8(entry_kind)
            .zeros();
    }
}

/// Returns the number of rows that `records` take in a record table.
pub(crate) fn record_count(records: &[Staged]) -> usize {
    records.iter().map(Staged::count).sum()
}

/// Returns the size of a frame with this body size, including the header and padding.
pub(crate) fn padded_frame_bytes(body_bytes: usize) -> usize {
    (FRAME_HEADER_BYTES + body_bytes).next_multiple_of(BLOCK_BYTES)
}

/// Encodes `header` and `records` into `frame`, overwriting every byte. Sets the header's body
/// size, record count and table checksum, and returns the header checksum.
///
/// Requires: the length of `frame` equals [`padded_frame_bytes`].
pub(crate) fn encode(
    tag: LogTag,
    header: &mut FrameHeader,
    records: &[Staged],
    frame: &mut [u8],
) -> u32 {
    let body_bytes: usize = records.iter().map(Staged::body_bytes).sum();
    assert!(frame.len() == padded_frame_bytes(body_bytes));
    let (head, body) = frame.split_at_mut(FRAME_HEADER_BYTES);
    let count = record_count(records);
    let (table, mut payloads) = body.split_at_mut(count * RECORD_HEADER_BYTES);
    let mut places = table.as_chunks_mut().0.iter_mut();
    for record in records {
        record.for_each_row(|row| {
            let padded = payloads.split_off_mut(..row.padded_payload_bytes());
            let (place, padded) = places.next().zip(padded).expect("the frame fits its records");
            row.encode_into(place, padded);
        });
    }
    payloads.fill(0);
    header.body_bytes = u32::try_from(body_bytes).expect("a frame is at most a quarter of 1 GiB");
    header.record_count = u16::try_from(count).expect("the batch is limited");
    header.table_crc = crc(table);
    header.encode_into(tag, head)
}

/// Decodes a frame's record table and verifies each payload; see [`Record::is_intact`].
///
/// Requires: `header` belongs to `frame`, and its length was checked against the available bytes.
///
/// Errors: the table is corrupt, so no record can be trusted.
pub(crate) fn decode_records(header: &FrameHeader, frame: &[u8]) -> Result<Vec<Record>, Check> {
    let mut records = Vec::with_capacity(usize::from(header.record_count));
    decode_records_into(header, frame, &mut records)?;
    Ok(records)
}

/// Like [`decode_records`], but appends to `records`. Appends nothing on error.
pub(crate) fn decode_records_into(
    header: &FrameHeader,
    frame: &[u8],
    records: &mut Vec<Record>,
) -> Result<(), Check> {
    let before = records.len();
    let result = records_of(header, frame, Verify::Everything, records);
    if result.is_err() {
        records.truncate(before);
    }
    result
}

/// Decodes a frame's record table without verifying checksums. Use this only for a frame that this
/// process built and has kept in memory.
pub(crate) fn trusted_records(header: &FrameHeader, frame: &[u8]) -> Result<Vec<Record>, Check> {
    let mut records = Vec::with_capacity(usize::from(header.record_count));
    records_of(header, frame, Verify::Bounds, &mut records)?;
    Ok(records)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Verify {
    Everything,
    Bounds,
}

fn records_of(
    header: &FrameHeader,
    frame: &[u8],
    verify: Verify,
    records: &mut Vec<Record>,
) -> Result<(), Check> {
    let body_bytes = header.body_bytes as usize;
    let table_bytes = header.table_bytes();
    let table = frame.get(FRAME_HEADER_BYTES..FRAME_HEADER_BYTES + table_bytes);
    let table = table.filter(|_| table_bytes <= body_bytes).ok_or(Check::Length)?;
    if verify != Verify::Bounds && crc(table) != header.table_crc {
        return Err(Check::TableChecksum);
    }
    let is_verified = verify == Verify::Everything && !mutant::is(Mutant::PayloadNotVerified);
    // The size of the payloads so far, with their padding.
    let mut taken = 0;
    for row in table.as_chunks::<RECORD_HEADER_BYTES>().0 {
        let start = FRAME_HEADER_BYTES + table_bytes + taken;
        let mut record = decode_row(row, start).ok_or(Check::Kind)?;
        if record.at.index > NUMBER_MAX || record.at.term == TERM_UNKNOWN {
            return Err(Check::Range);
        }
        taken += record.bytes.next_multiple_of(RECORD_ALIGN_BYTES);
        if header.is_packed {
            record.start = BLOCK_BYTES.checked_sub(taken).ok_or(Check::Length)?;
        }
        let payload = frame.get(record.start..record.start + record.bytes).ok_or(Check::Length)?;
        record.is_intact = !is_verified || record.checksum == crc(payload);
        records.push(record);
    }
    if table_bytes + taken == body_bytes { Ok(()) } else { Err(Check::Length) }
}

pub(crate) fn decode_row(row: &[u8], start: usize) -> Option<Record> {
    let reader = &mut Cursor::new(row);
    let bytes = reader.u32()? as usize;
    let checksum = reader.u32()?;
    let at = position(reader)?;
    let kind = match (reader.u8()?, reader.u8()?) {
        (RECORD_ENTRY, entry_kind) => RecordKind::Entry(entry_kind),
        (RECORD_REPAIR, entry_kind) => RecordKind::Repair(entry_kind),
        (RECORD_RESET, 0) => RecordKind::Reset,
        (RECORD_TRUNCATE, 0) => RecordKind::Truncate,
        (RECORD_VALUES, 0) if at == Position::default() => RecordKind::Values,
        _ => return None,
    };
    (reader.u16()? == 0 && reader.u32()? == 0).then_some(Record {
        kind,
        at,
        start,
        bytes,
        checksum,
        is_intact: false,
    })
}

#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "an out-of-bounds panic just fails the test")]
mod tests {
    use super::*;

    const TAG: LogTag = LogTag(7);

    fn header() -> FrameHeader {
        FrameHeader {
            salt: 11,
            seq: 5,
            durable_seq: 3,
            slot: 2,
            block: 9,
            body_bytes: 0,
            table_crc: 0,
            record_count: 0,
            kind: FrameKind::Data,
            replaces: false,
            is_packed: false,
            hard_state: HardState { term: 4, vote: 1 },
            first_index: 8,
            last: Position { index: 9, term: 4 },
            prev: Predecessor {
                crc: 77,
                first_index: 0,
                last: Position { index: 7, term: 3 },
                replaced_seq: 2,
            },
        }
    }

    fn staged(index: u64, payload: &'static [u8]) -> Staged {
        Staged::Entry(Entry { index, term: 4, kind: 1, payload: Bytes::from_static(payload) })
    }

    fn frame_of(records: &[Staged]) -> Vec<u8> {
        let body: usize = records.iter().map(Staged::body_bytes).sum();
        let mut frame = vec![0xAA; padded_frame_bytes(body)];
        encode(TAG, &mut header(), records, &mut frame);
        frame
    }

    fn decode(frame: &[u8]) -> Result<(FrameHeader, Vec<Record>), Check> {
        let (header, _) = FrameHeader::decode(TAG, frame)?;
        if header.frame_bytes() > frame.len() {
            return Err(Check::Length);
        }
        let records = decode_records(&header, frame)?;
        let is_intact = records.iter().all(|record| record.is_intact);
        is_intact.then_some((header, records)).ok_or(Check::RecordChecksum)
    }

    #[test]
    fn records_round_trip() {
        let frame = frame_of(&[staged(8, b"hello"), staged(9, b""), staged(10, &[3; 40])]);
        let (decoded, records) = decode(&frame).unwrap();
        assert_eq!(decoded.prev, header().prev);
        assert_eq!(decoded.hard_state, header().hard_state);
        assert_eq!(records.iter().map(|r| r.at.index).collect::<Vec<_>>(), [8, 9, 10]);
        assert_eq!(&frame[records[0].start..records[0].start + 5], b"hello");
        assert!(records.iter().all(|r| r.start.is_multiple_of(RECORD_ALIGN_BYTES)));
    }

    #[test]
    fn padding_is_zeroed_in_dirty_buffer() {
        let frame = frame_of(&[staged(8, b"x")]);
        let end = FRAME_HEADER_BYTES + RECORD_HEADER_BYTES + 1;
        assert!(frame[end..].iter().all(|byte| *byte == 0));
    }

    #[test]
    fn bit_flip_outside_padding_is_detected() {
        let Staged::Entry(lost) = staged(3, b"once more, ok.") else { unreachable!() };
        let reset = Staged::Reset(Position { index: 9, term: 1 });
        let records = [Staged::Repair(lost), reset, staged(8, b"hello")];
        let frame = frame_of(&records);
        // Compute the frame's used length. The first payload has 14 bytes and is padded to 16. No
        // checksum covers those two padding bytes.
        let used = FRAME_HEADER_BYTES + 3 * RECORD_HEADER_BYTES + 16 + 5;
        let padding = used - 7..used - 5;
        for bit in 0..used * 8 {
            let mut flipped = frame.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(decode(&flipped).is_err(), !padding.contains(&(bit / 8)), "bit {bit}");
        }
    }

    #[test]
    fn repair_record_round_trips() {
        let payload = Bytes::from_static(b"once more");
        let lost = Entry { index: 3, term: 2, kind: 7, payload };
        let (_, records) = decode(&frame_of(&[Staged::Repair(lost)])).unwrap();
        let Record { kind, at, bytes, .. } = records[0];
        assert_eq!((kind, bytes), (RecordKind::Repair(7), 9));
        assert_eq!(at, Position { index: 3, term: 2 });
    }

    #[test]
    fn corrupt_payload_affects_one_record_and_corrupt_table_all() {
        let mut frame = frame_of(&[staged(8, b"hello"), staged(9, b"there"), staged(10, b"")]);
        frame[FRAME_HEADER_BYTES + 3 * RECORD_HEADER_BYTES + RECORD_ALIGN_BYTES] ^= 1;
        let (header, _) = FrameHeader::decode(TAG, &frame).unwrap();
        let mut records = Vec::new();
        assert_eq!(decode_records_into(&header, &frame, &mut records), Ok(()));
        let intact: Vec<_> =
            records.iter().map(|record| (record.at.index, record.is_intact)).collect();
        assert_eq!(intact, [(8, true), (9, false), (10, true)]);
        frame[FRAME_HEADER_BYTES + 8] ^= 1;
        let refused = decode_records_into(&header, &frame, &mut records);
        assert_eq!((refused, records.len()), (Err(Check::TableChecksum), 3));
    }

    #[test]
    fn predecessor_records_latest_replacing_frame() {
        let header = header();
        assert_eq!(header.as_predecessor(1).replaced_seq, header.prev.replaced_seq);
        let replacing = FrameHeader { replaces: true, ..header };
        assert_eq!(replacing.as_predecessor(1).replaced_seq, header.seq);
    }

    #[test]
    fn record_with_unknown_term_is_rejected() {
        let frame = frame_of(&[Staged::Reset(Position { index: 3, term: TERM_UNKNOWN })]);
        assert_eq!(decode(&frame).unwrap_err(), Check::Range);
    }

    #[test]
    fn record_index_above_limit_is_rejected() {
        let reset = |index| frame_of(&[Staged::Reset(Position { index, term: 1 })]);
        assert_eq!(decode(&reset(NUMBER_MAX + 1)).unwrap_err(), Check::Range);
        assert_eq!(decode(&reset(NUMBER_MAX)).unwrap().1[0].at.index, NUMBER_MAX);
    }

    #[test]
    fn frame_of_another_log_is_rejected() {
        let frame = frame_of(&[staged(8, b"hello")]);
        let other = FrameHeader::decode(LogTag(8), &frame);
        assert_eq!(other.unwrap_err(), Check::HeaderChecksum);
    }

    #[test]
    fn expected_names_the_first_check_that_fails() {
        let expected = Expected {
            segment: SegmentKind::Log,
            salt: 11,
            slot: 2,
            block: 9,
            seq: 5,
            durable_seq_min: 3,
            prev: header().prev,
            bytes_max: BLOCK_BYTES,
        };
        assert_eq!(expected.check(&header()), Ok(()));
        let cases = [
            (Expected { salt: 12, ..expected }, Check::Salt),
            (Expected { segment: SegmentKind::Values, ..expected }, Check::Kind),
            (Expected { block: 8, ..expected }, Check::Address),
            (Expected { seq: 6, ..expected }, Check::Sequence),
            (Expected { prev: Predecessor::default(), ..expected }, Check::Chain),
            (Expected { durable_seq_min: 4, ..expected }, Check::Promise),
            (Expected { bytes_max: 0, ..expected }, Check::Length),
        ];
        for (expected, check) in cases {
            assert_eq!(expected.check(&header()), Err(check));
        }
        let seq = u64::MAX;
        let endless = FrameHeader { seq, ..header() };
        assert_eq!(Expected { seq, ..expected }.check(&endless), Err(Check::Range));
        let last = Position { index: u64::MAX, term: 4 };
        assert_eq!(expected.check(&FrameHeader { last, ..header() }), Err(Check::Range));
    }
}
