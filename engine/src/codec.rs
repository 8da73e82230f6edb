//! Encodes the little-endian fields of fixed-size headers, and computes their checksums.

#![deny(clippy::indexing_slicing)]

use std::sync::LazyLock;

use crc32fast::Hasher;

/// Writes consecutive fields into a header.
pub(crate) struct Writer<'a> {
    rest: &'a mut [u8],
}

impl<'a> Writer<'a> {
    /// Requires: `header` is large enough for every field that the caller writes.
    pub(crate) fn new(header: &'a mut [u8]) -> Writer<'a> {
        Writer { rest: header }
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> &mut Self {
        let rest = std::mem::take(&mut self.rest);
        let (field, rest) = rest.split_at_mut(bytes.len());
        field.copy_from_slice(bytes);
        self.rest = rest;
        self
    }

    pub(crate) fn u8(&mut self, value: u8) -> &mut Self {
        self.bytes(&[value])
    }

    pub(crate) fn u16(&mut self, value: u16) -> &mut Self {
        self.bytes(&value.to_le_bytes())
    }

    pub(crate) fn u32(&mut self, value: u32) -> &mut Self {
        self.bytes(&value.to_le_bytes())
    }

    pub(crate) fn u64(&mut self, value: u64) -> &mut Self {
        self.bytes(&value.to_le_bytes())
    }

    pub(crate) fn u128(&mut self, value: u128) -> &mut Self {
        self.bytes(&value.to_le_bytes())
    }

    /// Fills the rest of the header with zeros.
    pub(crate) fn zeros(&mut self) {
        self.rest.fill(0);
    }
}

/// Computes the CRC-32/IEEE checksum of `bytes`.
#[inline]
pub fn crc(bytes: &[u8]) -> u32 {
    // Cloning a hasher is cheaper than creating one, which detects the CPU's features each time.
    static EMPTY: LazyLock<Hasher> = LazyLock::new(Hasher::new);
    let mut hasher = EMPTY.clone();
    hasher.update(bytes);
    hasher.finalize()
}
