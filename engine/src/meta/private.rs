//! The layout of a private value in the application data of `META`: its length in 4 bytes, the
//! value, and zeros up to a multiple of 16. A cipher can encrypt that as one block.

#![deny(clippy::indexing_slicing)]

use crate::bytes_reader::Cursor;
use crate::codec::Writer;
use crate::format::BLOCK_BYTES;

/// The maximum size of a value.
pub(crate) const BYTES_MAX: usize = 4_000;

const _: () = assert!(4 + BYTES_MAX <= BLOCK_BYTES);

pub(crate) fn encode(value: &[u8]) -> Vec<u8> {
    assert!(value.len() <= BYTES_MAX);
    let mut stored = vec![0; (4 + value.len()).next_multiple_of(16)];
    Writer::new(&mut stored).u32(u32::try_from(value.len()).expect("checked above")).bytes(value);
    stored
}

/// Returns the value, which is empty if none was ever stored.
pub(crate) fn decode(stored: &[u8]) -> &[u8] {
    let mut reader = Cursor::new(stored);
    reader.u32().and_then(|bytes| reader.take(bytes as usize)).unwrap_or_default()
}
