//! Encodes header blocks (RFC 7541, sections 5 and 6).

use bytes::{BufMut, BytesMut};

use super::huffman;
use super::table::{TABLE_BYTES_MAX, Table, field_bytes};

/// A header field to send. Its name must be in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    name: &'a [u8],
    value: &'a [u8],
    is_indexed: bool,
}

impl<'a> Field<'a> {
    /// A field that many messages repeat. It enters the dynamic table, and then takes one byte.
    pub const fn indexed(name: &'a [u8], value: &'a [u8]) -> Field<'a> {
        Field { name, value, is_indexed: true }
    }

    /// A field whose value varies or is secret. It never enters the dynamic table.
    pub const fn literal(name: &'a [u8], value: &'a [u8]) -> Field<'a> {
        Field { name, value, is_indexed: false }
    }
}

/// Encodes the header blocks for one peer.
#[derive(Debug, Default)]
pub struct Encoder {
    table: Table,
    /// The smallest size of the table since the last block, if the size has changed.
    resized_bytes_min: Option<usize>,
}

impl Encoder {
    /// Applies the peer's `SETTINGS_HEADER_TABLE_SIZE`.
    pub fn set_table_bytes_max(&mut self, bytes_max: u32) {
        let bytes_max = TABLE_BYTES_MAX.min(bytes_max as usize);
        if bytes_max != self.table.bytes_max() {
            self.table.resize(bytes_max);
            self.resized_bytes_min =
                Some(bytes_max.min(self.resized_bytes_min.unwrap_or(bytes_max)));
        }
    }

    /// Appends one complete header block.
    pub fn encode(&mut self, fields: &[Field<'_>], out: &mut BytesMut) {
        // The smallest size makes the peer evict the same entries (section 4.2).
        if let Some(bytes_min) = self.resized_bytes_min.take() {
            put_integer(out, 0x20, 5, bytes_min);
            if bytes_min != self.table.bytes_max() {
                put_integer(out, 0x20, 5, self.table.bytes_max());
            }
        }
        for field in fields {
            match field.is_indexed.then(|| self.table.find(field.name, field.value)).flatten() {
                Some(index) => put_integer(out, 0x80, 7, index),
                None => self.put_literal(field, out),
            }
        }
    }

    /// The heap memory that the encoder holds.
    pub fn memory_bytes(&self) -> usize {
        self.table.memory_bytes()
    }

    fn put_literal(&mut self, field: &Field<'_>, out: &mut BytesMut) {
        let Field { name, value, is_indexed } = *field;
        let name_index = self.table.find_name(name);
        if is_indexed && field_bytes(name, value) <= self.table.bytes_max() {
            put_integer(out, 0x40, 6, name_index.unwrap_or(0));
            self.table.insert(name, value);
        } else {
            put_integer(out, 0x00, 4, name_index.unwrap_or(0));
        }
        if name_index.is_none() {
            put_string(out, name);
        }
        put_string(out, value);
    }
}

/// Appends an integer that begins in the lowest `prefix_bits` bits of a byte with `pattern`.
#[expect(clippy::cast_possible_truncation, reason = "each cast selects at most 7 bits")]
#[inline]
fn put_integer(out: &mut BytesMut, pattern: u8, prefix_bits: u32, value: usize) {
    let prefix_max = (1 << prefix_bits) - 1;
    out.extend_from_slice(&[pattern | value.min(prefix_max) as u8]);
    let Some(mut rest) = value.checked_sub(prefix_max) else { return };
    while rest >= 0x80 {
        out.put_u8(0x80 | (rest & 0x7f) as u8);
        rest >>= 7;
    }
    out.put_u8(rest as u8);
}

/// Appends a string, with the Huffman code unless that is longer.
fn put_string(out: &mut BytesMut, text: &[u8]) {
    let encoded_bytes = huffman::encoded_bytes(text);
    if !text.is_empty() && encoded_bytes <= text.len() {
        put_integer(out, 0x80, 7, encoded_bytes);
        huffman::encode(text, out);
    } else {
        put_integer(out, 0x00, 7, text.len());
        out.extend_from_slice(text);
    }
}
