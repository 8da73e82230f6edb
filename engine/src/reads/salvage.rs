//! Finds the intact entries of a frame whose header or record table is corrupt.
//!
//! This works only in the log of a [`crate::Wal`], where the fields of a row are predictable: its
//! index follows from its place, and its term and kind never change. A row with those fields is
//! trusted if the payload at its offset matches its checksum. A corrupt length shifts the offsets
//! of all later payloads, so the offsets are also counted from the end.
//!
//! A checksum that several rows share does not identify a payload: all payloads that end with their
//! own CRC-32 have the same one. Such a row is trusted only if its offset is certain.

#![deny(clippy::indexing_slicing)]

use std::collections::BTreeMap;
use std::ops::Range;

use crate::codec::crc;
use crate::format::{BLOCK_BYTES, FRAME_HEADER_BYTES, RECORD_ALIGN_BYTES, RECORD_HEADER_BYTES};
use crate::segment::frame::{FrameExtent, FrameHeader, LogTag, Record, RecordKind, decode_row};
use crate::segment::reader::is_header_remnant;
use crate::types::Position;

type Row = [u8; RECORD_HEADER_BYTES];

/// Returns the intact entries of `frame`, which was read from `extent`, in order. `term` is the term
/// of all entries.
pub(super) fn intact_records(
    frame: &[u8],
    extent: &FrameExtent,
    term: u64,
    tag: LogTag,
) -> Vec<Record> {
    let (rows, _) = frame.get(FRAME_HEADER_BYTES..).unwrap_or_default().as_chunks();
    let table = match FrameHeader::decode(tag, frame) {
        Ok((header, _)) => Table::of(&header, rows, term).filter(|_| header.extent() == *extent),
        Err(_) if is_header_remnant(frame, extent.salt, extent.seq) => {
            Table::guess(rows, term, frame.len())
        }
        Err(_) => None,
    };
    table.map_or_default(|table| table.intact_records(frame))
}

/// The rows of a frame that only appends.
struct Table<'a> {
    rows: &'a [Row],
    first: Position,
    /// The size of all payloads with their padding, if it is known.
    payload_bytes: Option<usize>,
    /// The possible values of [`FrameHeader::is_packed`].
    packings: &'static [bool],
}

impl<'a> Table<'a> {
    fn of(header: &FrameHeader, rows: &'a [Row], term: u64) -> Option<Table<'a>> {
        Some(Table {
            rows: rows.get(..header.record_count.into()).filter(|_| !header.replaces)?,
            first: Position { index: header.first_index, term },
            payload_bytes: (header.body_bytes as usize).checked_sub(header.table_bytes()),
            packings: if header.is_packed { &[true] } else { &[false] },
        })
    }

    /// Without a header, the table ends with the first row that does not continue it.
    fn guess(rows: &'a [Row], term: u64, frame_bytes: usize) -> Option<Table<'a>> {
        let first = Position { index: decode_row(rows.first()?, 0)?.at.index, term };
        let packings: &[bool] = if frame_bytes == BLOCK_BYTES { &[false, true] } else { &[false] };
        let all = Table { rows, first, payload_bytes: None, packings };
        let count = (0..rows.len()).take_while(|number| all.record(*number).is_some()).count();
        Some(Table { rows: rows.get(..count)?, ..all })
    }

    /// Returns the record in row `number`, if it has the expected fields.
    fn record(&self, number: usize) -> Option<Record> {
        let at = Position { index: self.first.index.checked_add(number as u64)?, ..self.first };
        let record = decode_row(self.rows.get(number)?, 0)?;
        (record.at == at && record.kind == RecordKind::Entry(0)).then_some(record)
    }

    fn intact_records(&self, frame: &[u8]) -> Vec<Record> {
        let total = self.rows.iter().map(padded_bytes).fold(0, usize::saturating_add);
        let mut before: usize = 0;
        let found = self.rows.iter().enumerate().map(|(number, row)| {
            let forwards = before..before.saturating_add(padded_bytes(row));
            before = forwards.end;
            let from_end = |offset| self.payload_bytes?.checked_sub(total - offset);
            let backwards = from_end(forwards.start).zip(from_end(forwards.end));
            [Some(forwards), backwards.map(|(start, end)| start..end)]
                .map(|place| self.verified(self.record(number)?, &place?, frame))
        });
        let found: Vec<_> = found.collect();
        // A verified payload confirms its length, and so the offset of its neighbor.
        let prefix_end = found.iter().take_while(|[forwards, _]| forwards.is_some()).count();
        let suffix_start = found.iter().rposition(|[_, it]| it.is_none()).map_or(0, |at| at + 1);
        let mut rows_by_checksum = BTreeMap::<u32, usize>::new();
        for record in self.rows.iter().filter_map(|row| decode_row(row, 0)) {
            *rows_by_checksum.entry(record.checksum).or_default() += 1;
        }
        let is_unambiguous = |record: &Record| {
            self.payload_bytes == Some(total) || rows_by_checksum.get(&record.checksum) == Some(&1)
        };
        let trusted = |(number, [forwards, backwards]): (usize, [Option<Record>; 2])| {
            if number < prefix_end {
                forwards
            } else if number >= suffix_start {
                backwards
            } else {
                backwards.or(forwards).filter(is_unambiguous)
            }
        };
        found.into_iter().enumerate().filter_map(trusted).collect()
    }

    /// Returns `record` with its offset, if its payload has the range `place` among all payloads.
    /// Returns `None` if two packings lead to different payloads with the right checksum.
    fn verified(&self, record: Record, place: &Range<usize>, frame: &[u8]) -> Option<Record> {
        let mut matches = self.packings.iter().filter_map(|is_packed| {
            let start = if *is_packed {
                BLOCK_BYTES.checked_sub(place.end)?
            } else {
                place.start.checked_add(FRAME_HEADER_BYTES + size_of_val(self.rows))?
            };
            let payload = frame.get(start..)?.get(..record.bytes)?;
            (crc(payload) == record.checksum).then_some((start, payload))
        });
        let (start, payload) = matches.next()?;
        let is_intact = matches.all(|(_, other)| other == payload);
        is_intact.then_some(Record { start, is_intact, ..record })
    }
}

fn padded_bytes(&[a, b, c, d, ..]: &Row) -> usize {
    (u32::from_le_bytes([a, b, c, d]) as usize).next_multiple_of(RECORD_ALIGN_BYTES)
}
