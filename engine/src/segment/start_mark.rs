//! The start mark: the log start, in the padding of a NOTE frame. A [`crate::Wal`] without a tail
//! file has recorded its trims in this way. The mark does not affect the validity of its frame.

#![deny(clippy::indexing_slicing)]

use crate::bytes_reader::Cursor;
use crate::codec::Writer;
use crate::format::{FRAME_HEADER_BYTES, NUMBER_MAX, RECORD_ALIGN_BYTES};
use crate::segment::frame::{FrameHeader, LogTag};
use crate::segment::kind::FrameKind;
use crate::types::Position;

/// The mark's offset in its frame, after the place of the commit mark.
const OFFSET: usize = FRAME_HEADER_BYTES + RECORD_ALIGN_BYTES;

/// Returns the position in the mark of `frame`, if it has a valid mark.
pub(crate) fn decode(
    tag: LogTag,
    header: &FrameHeader,
    crc: u32,
    frame: &[u8],
) -> Option<Position> {
    let mut reader = Cursor::new(frame.get(OFFSET..).filter(|_| header.kind == FrameKind::Note)?);
    let start = Position { index: reader.u64()?, term: reader.u64()? };
    let is_valid =
        (1..=NUMBER_MAX).contains(&start.index) && reader.u32()? == checksum(tag, crc, start);
    is_valid.then_some(start)
}

/// Covers the header's checksum, so that a mark is valid only in its own frame.
fn checksum(tag: LogTag, header_crc: u32, start: Position) -> u32 {
    let mut bytes = [0; 20];
    Writer::new(&mut bytes).u32(header_crc).u64(start.index).u64(start.term);
    tag.checksum(&bytes)
}
