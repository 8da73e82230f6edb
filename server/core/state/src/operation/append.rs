//! Finds the positions in the keys of [appends](super::Operation::Append), also those to logs.
//!
//! The log holds a record's whole key, so that reads and garbage collection treat the record like
//! any other value. A command carries zeros in place of the digits until the leader proposes it.

use std::ops::Range;

use protocol::{Batch, SEQUENTIAL_DIGITS, key_number};
use smallvec::SmallVec;

use super::{APPEND, Header, LOG, LogOpcode, OPERATION_HEADER_BYTES, Operations};

impl Operations<'_> {
    /// Returns whether the transaction appends a record or a batch.
    pub fn has_appends(self) -> bool {
        self.position_offsets().next().is_some()
    }

    /// Iterates over the offsets of the appends' digits in [`Operations::as_bytes`].
    pub(crate) fn position_offsets(self) -> impl Iterator<Item = usize> {
        self.prefix_spans().map(|(prefix, _)| prefix.end)
    }

    /// Iterates over the spans of the appends' prefixes in [`Operations::as_bytes`]. The digits
    /// follow each prefix, and are those of the last of the positions that the append takes.
    pub(crate) fn prefix_spans(self) -> impl Iterator<Item = (Range<usize>, u64)> {
        let is_append = |it: &Header| {
            it.kind == APPEND || (it.kind, it.variant) == (LOG, LogOpcode::Append as u8)
        };
        self.headers().filter(move |(header, _)| is_append(header)).map(move |(header, rest)| {
            let key_offset = rest.offset - self.offset + OPERATION_HEADER_BYTES;
            let value_offset = key_offset + usize::from(header.key_bytes);
            let value = self.bytes.get(value_offset..value_offset + header.value_bytes as usize);
            let batch = value.filter(|_| header.kind == LOG).and_then(|it| Batch::open(it).ok());
            (key_offset..value_offset - SEQUENTIAL_DIGITS, batch.map_or(1, |it| it.summary().count))
        })
    }
}

/// Joins a prefix and its digits. Allocates only for a long prefix, because every append needs
/// several such keys.
pub(crate) fn joined(prefix: &[u8], digits: &[u8]) -> SmallVec<u8, 64> {
    let mut key = SmallVec::from(prefix);
    key.extend_from_slice_copy(digits);
    key
}

/// Returns a record's key without its digits.
pub(crate) fn prefix_of(key: &[u8]) -> &[u8] {
    key.split_last_chunk::<SEQUENTIAL_DIGITS>().map_or(key, |(prefix, _)| prefix)
}

/// Returns the position with which a record's key ends.
pub(crate) fn position_of(key: &[u8]) -> Option<u64> {
    // Positions and fencing tokens share a counter, and a register stores a token as an `i64`.
    key_number(prefix_of(key), key).filter(|position| i64::try_from(*position).is_ok())
}
