//! The commit mark: the caller's commit index, in the padding of a log frame.
//!
//! The mark is optional, and is no part of its frame's validity. Releases without it ignore the
//! padding, so they open a log with marks. A missing or corrupt mark only lowers the commit index
//! that recovery reports.

#![deny(clippy::indexing_slicing)]

use crate::bytes_reader::Cursor;
use crate::codec::Writer;
use crate::format::{FRAME_HEADER_BYTES, RECORD_ALIGN_BYTES};
use crate::segment::frame::{FrameHeader, LogTag};

/// The size of a mark. Any frame that has padding has this much.
pub(crate) const BYTES: usize = RECORD_ALIGN_BYTES;

/// Writes the mark for `index` into `frame`, whose header has the checksum `crc`. Writes nothing if
/// `index` is 0 or the frame has no padding.
pub(crate) fn encode(tag: LogTag, header: &FrameHeader, crc: u32, index: u64, frame: &mut [u8]) {
    let is_marked = index > 0 && fits(header.body_bytes as usize, frame.len());
    if let Some(out) = frame.get_mut(header.padding_start()..).filter(|_| is_marked) {
        Writer::new(out).u64(index).u32(checksum(tag, crc, index));
    }
}

/// Returns the index in the mark of `frame`, or 0 if it has no valid mark.
pub(crate) fn decode(tag: LogTag, header: &FrameHeader, crc: u32, frame: &[u8]) -> u64 {
    let has_padding = fits(header.body_bytes as usize, frame.len());
    let padding = frame.get(header.padding_start()..).filter(|_| has_padding);
    let mut reader = Cursor::new(padding.unwrap_or_default());
    let index = reader.u64().unwrap_or(0);
    if index > 0 && reader.u32() == Some(checksum(tag, crc, index)) { index } else { 0 }
}

/// Returns whether a frame whose records have `body_bytes` has room for a mark.
pub(crate) fn fits(body_bytes: usize, frame_bytes: usize) -> bool {
    FRAME_HEADER_BYTES + body_bytes + BYTES <= frame_bytes
}

/// Covers the header's checksum, so that a mark is valid only in its own frame.
fn checksum(tag: LogTag, header_crc: u32, index: u64) -> u32 {
    let mut bytes = [0; 12];
    Writer::new(&mut bytes).u32(header_crc).u64(index);
    tag.checksum(&bytes)
}
