//! The metadata of a [`crate::Wal`] without a tail file, in the application data of `META`: its
//! length in 4 bytes, the value, and zeros up to a multiple of 16.

use crate::bytes_reader::Cursor;
use crate::format::METADATA_BYTES_MAX;

/// Returns the value, which is empty if none was ever stored.
pub(crate) fn decode(stored: &[u8]) -> &[u8] {
    let mut reader = Cursor::new(stored);
    let bytes = reader.u32().map(|bytes| bytes as usize).filter(|it| *it <= METADATA_BYTES_MAX);
    bytes.and_then(|bytes| reader.take(bytes)).unwrap_or_default()
}
