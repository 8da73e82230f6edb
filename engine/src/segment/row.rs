//! One record of a frame, before it is encoded.

use crate::format::{RECORD_ALIGN_BYTES, RECORD_HEADER_BYTES};
use crate::types::Position;

/// The fields and the payload of one record to be encoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Row<'a> {
    pub(crate) kind: u8,
    pub(crate) entry_kind: u8,
    pub(crate) at: Position,
    pub(crate) payload: &'a [u8],
    /// The payload's checksum, if it is already known.
    pub(crate) checksum: Option<u32>,
}

/// Returns the number of bytes that a record with this payload size adds to a frame body.
pub(crate) fn record_bytes(payload_bytes: usize) -> usize {
    RECORD_HEADER_BYTES + payload_bytes.next_multiple_of(RECORD_ALIGN_BYTES)
}
