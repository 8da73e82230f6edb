//! Decodes header blocks (RFC 7541, sections 5 and 6).

use super::error::Error;
use super::huffman;
use super::table::{TABLE_BYTES_MAX, Table, field_bytes};

/// A literal field up to this size reuses the decoder's buffer.
const RETAINED_BYTES_MAX: usize = 8 << 10;

/// Decodes the header blocks that one peer sends.
#[derive(Debug)]
pub struct Decoder {
    table: Table,
    /// The name and the value of the current literal field.
    literal: Vec<u8>,
    list_bytes_max: usize,
}

impl Default for Decoder {
    /// A decoder for header lists of up to 16 MiB.
    fn default() -> Decoder {
        Decoder::new(16 << 20)
    }
}

impl Decoder {
    /// A decoder that fails once the [`field_bytes`] of a block exceed `list_bytes_max`. The limit
    /// bounds the work for a block, in which one byte can stand for a field of 4 KiB.
    pub fn new(list_bytes_max: usize) -> Decoder {
        Decoder { table: Table::default(), literal: Vec::new(), list_bytes_max }
    }

    /// Decodes a complete block, and calls `visit` with the name and the value of each field.
    pub fn decode(
        &mut self,
        mut block: &[u8],
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), Error> {
        let mut list_bytes = 0;
        while let Some(first) = block.first() {
            let (name, value) = match first {
                0x80.. => {
                    let index = take_integer(&mut block, 7)?;
                    self.table.get(index).ok_or(Error::Index(index))?
                }
                0x40.. => {
                    let name_bytes = self.take_literal(&mut block, 6)?;
                    let (name, value) = self.literal.split_at(name_bytes);
                    self.table.insert(name, value);
                    (name, value)
                }
                0x20.. if list_bytes > 0 => return Err(Error::LateTableSize),
                0x20.. => {
                    match take_integer(&mut block, 5)? {
                        bytes @ ..=TABLE_BYTES_MAX => self.table.resize(bytes),
                        bytes => return Err(Error::TableSize(bytes)),
                    }
                    continue;
                }
                // "Never indexed" differs from "without indexing" only for a proxy.
                _ => {
                    let name_bytes = self.take_literal(&mut block, 4)?;
                    self.literal.split_at(name_bytes)
                }
            };
            list_bytes += field_bytes(name, value);
            if list_bytes > self.list_bytes_max {
                return Err(Error::ListTooLarge { bytes_max: self.list_bytes_max });
            }
            visit(name, value);
        }
        if self.literal.capacity() > RETAINED_BYTES_MAX {
            self.literal = Vec::new();
        }
        Ok(())
    }

    /// The heap memory that the decoder holds.
    pub fn memory_bytes(&self) -> usize {
        self.table.memory_bytes() + self.literal.capacity()
    }

    /// Reads a literal field into `self.literal`, and returns the length of its name. An indexed
    /// name is copied, because inserting the field may evict the entry that has the name.
    fn take_literal(&mut self, block: &mut &[u8], prefix_bits: u32) -> Result<usize, Error> {
        self.literal.clear();
        match take_integer(block, prefix_bits)? {
            0 => take_string(block, &mut self.literal)?,
            index => {
                let (name, _) = self.table.get(index).ok_or(Error::Index(index))?;
                self.literal.extend_from_slice(name);
            }
        }
        let name_bytes = self.literal.len();
        take_string(block, &mut self.literal)?;
        Ok(name_bytes)
    }
}

/// Reads an integer that begins in the lowest `prefix_bits` bits of the next byte.
#[inline]
fn take_integer(block: &mut &[u8], prefix_bits: u32) -> Result<usize, Error> {
    let mut take_byte = || block.split_off_first().copied().ok_or(Error::Truncated);
    let prefix_max = (1_u8 << prefix_bits) - 1;
    let prefix = take_byte()? & prefix_max;
    if prefix < prefix_max {
        return Ok(prefix.into());
    }
    let mut value = u64::from(prefix);
    for shift in [0, 7, 14, 21, 28] {
        let byte = take_byte()?;
        value += u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return u32::try_from(value).map(|value| value as usize).map_err(|_| Error::Integer);
        }
    }
    Err(Error::Integer)
}

fn take_string(block: &mut &[u8], out: &mut Vec<u8>) -> Result<(), Error> {
    let is_huffman = block.first().is_some_and(|first| *first >= 0x80);
    let length = take_integer(block, 7)?;
    let text = block.split_off(..length).ok_or(Error::Truncated)?;
    if is_huffman {
        return huffman::decode(text, out);
    }
    out.extend_from_slice(text);
    Ok(())
}
