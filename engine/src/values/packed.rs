//! An immutable in-memory copy of selected values of one segment, without the bytes between them.
//!
//! ```text
//! blocks   for each 4 KiB of the log file: its first entry, and that entry's position in `data`
//! entries  for each value: its offset in its block, and its position relative to the block's
//! data     for each value: key length (4), value length (4), key, value
//! ```
//!
//! A lookup reads one block and searches its few entries. A value costs 12 bytes beyond its own.
//!
//! Invariant: values are in the order of their offsets, and do not overlap in the log file.

use std::ops::Range;
use std::sync::Arc;

use crate::bytes_reader::{Cursor, length_u32};
use crate::disk::region::{Region, RegionWriter};
use crate::format::BLOCK_BYTES;

const HEADER_BYTES: usize = 8;
/// The kernel may back the data with pages of this size.
const HUGE_PAGE_BYTES: usize = 2 << 20;

/// The packed copy of a segment.
#[derive(Debug)]
pub(super) struct Packed {
    /// Has one more element than there are blocks with entries.
    blocks: Vec<Block>,
    entries: Vec<Entry>,
    data: Arc<Region>,
    capacity: usize,
}

#[derive(Clone, Copy, Debug)]
struct Block {
    first: u32,
    position: u32,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    offset: u16,
    position: u16,
}

/// Builds a [`Packed`] copy.
#[derive(Debug)]
pub(super) struct PackedWriter {
    packed: Packed,
    memory: RegionWriter,
    /// The data that is not in `memory` yet.
    pending: Vec<u8>,
    /// The offset in the log file at which the last value ends.
    end: usize,
}

impl Packed {
    /// Returns `bytes` of the key and the value that start at `offset` of the log file.
    #[inline]
    pub(super) fn get(&self, offset: usize, bytes: usize) -> Option<&[u8]> {
        let (position, entries) = self.block(offset / BLOCK_BYTES)?;
        let at =
            entries.binary_search_by_key(&(offset % BLOCK_BYTES), |it| it.offset.into()).ok()?;
        self.data.get(position + usize::from(entries[at].position) + HEADER_BYTES, bytes)
    }

    pub(super) fn blocks(&self) -> Range<usize> {
        0..self.blocks.len().saturating_sub(1)
    }

    /// Yields the offset in the log file, the key and the value of each value that starts in `block`.
    pub(super) fn values_in(&self, block: usize) -> impl Iterator<Item = (usize, &[u8], &[u8])> {
        let (position, entries) = self.block(block).unwrap_or_default();
        entries.iter().filter_map(move |entry| {
            let position = position + usize::from(entry.position);
            let mut header = Cursor::new(self.data.get(position, HEADER_BYTES)?);
            let (key_bytes, value_bytes) = (header.u32()? as usize, header.u32()? as usize);
            let pair = self.data.get(position + HEADER_BYTES, key_bytes + value_bytes)?;
            let (key, value) = pair.split_at(key_bytes);
            Some((block * BLOCK_BYTES + usize::from(entry.offset), key, value))
        })
    }

    /// The size of the values and their headers, which is at most their footprint.
    pub(super) fn data_bytes(&self) -> u64 {
        self.data.filled().len() as u64
    }

    pub(super) fn resident_bytes(&self) -> u64 {
        let [small, huge] = [BLOCK_BYTES, HUGE_PAGE_BYTES]
            .map(|page| self.data.filled().len().next_multiple_of(page));
        let data = if huge <= self.capacity { huge } else { small };
        (data + size_of_val(&self.blocks[..]) + size_of_val(&self.entries[..])) as u64
    }

    #[inline]
    fn block(&self, block: usize) -> Option<(usize, &[Entry])> {
        let [this, next] = self.blocks.get(block..)?.first_chunk()?;
        Some((this.position as usize, &self.entries[this.first as usize..next.first as usize]))
    }
}

impl PackedWriter {
    /// Starts a copy for values whose footprints total at most `capacity`. Returns `None` if the
    /// process cannot map more memory.
    pub(super) fn new(capacity: usize) -> Option<PackedWriter> {
        let memory = RegionWriter::new(capacity, 0)?;
        let data = Arc::clone(memory.region());
        let packed = Packed { blocks: Vec::new(), entries: Vec::new(), data, capacity };
        Some(PackedWriter { packed, memory, pending: Vec::new(), end: 0 })
    }

    pub(super) fn capacity(&self) -> u64 {
        self.packed.capacity as u64
    }

    /// Adds the key and the value at `offset` of the log file, unless they do not follow the
    /// previous value or exceed the capacity.
    pub(super) fn push(&mut self, offset: usize, key: &[u8], value: &[u8]) {
        let (position, bytes) = (self.position(), key.len() + value.len());
        if offset < self.end || position + HEADER_BYTES + bytes > self.packed.capacity {
            return;
        }
        self.end = offset + bytes.max(1);
        let block = self.extend_blocks(offset / BLOCK_BYTES + 1);
        let narrow = |bytes: usize| u16::try_from(bytes).expect("a block's values fit in 64 KiB");
        let position = narrow(position - block.position as usize);
        self.packed.entries.push(Entry { offset: narrow(offset % BLOCK_BYTES), position });
        let lengths = [key, value].map(|part| length_u32(part.len()).to_le_bytes());
        for part in [lengths.as_flattened(), key, value] {
            self.pending.extend_from_slice(part);
        }
    }

    /// Moves the values added since the last call from the heap into the copy's own mapping.
    pub(super) fn flush(&mut self) {
        let (end, pending) = (self.packed.data.filled().end, &self.pending);
        let filled = self.memory.extend(end, pending.len(), |data| data.copy_from_slice(pending));
        filled.expect("`push` keeps within the capacity");
        self.pending.clear();
    }

    pub(super) fn finish(mut self) -> Packed {
        self.flush();
        self.extend_blocks(self.packed.blocks.len() + 1);
        self.packed.blocks.shrink_to_fit();
        self.packed.entries.shrink_to_fit();
        self.packed
    }

    fn position(&self) -> usize {
        self.packed.data.filled().end + self.pending.len()
    }

    /// Adds empty blocks until there are `count`, and returns the last one.
    fn extend_blocks(&mut self, count: usize) -> Block {
        let first = length_u32(self.packed.entries.len());
        let block = Block { first, position: length_u32(self.position()) };
        self.packed.blocks.resize(count, block);
        self.packed.blocks[count - 1]
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn values_are_found_exactly_at_their_offsets(
            gaps_and_sizes in vec((prop_oneof![0..3_usize, 0..900_usize], 0..6_000_usize), 0..40)
        ) {
            let (mut writer, mut values, mut end) = (PackedWriter::new(1 << 20).unwrap(), vec![], 0);
            for (key, (gap, bytes)) in (0_u8..).zip(gaps_and_sizes) {
                let (offset, value) = (end + 16 * gap, vec![!key; bytes >> (key % 8)]);
                writer.push(offset, &[key], &value);
                if key % 3 == 0 {
                    writer.flush();
                }
                end = (offset + 1 + value.len()).next_multiple_of(16);
                values.push((offset, vec![key], value));
            }
            let packed = writer.finish();
            for (offset, key, value) in &values {
                let pair = [&key[..], value].concat();
                prop_assert_eq!(packed.get(*offset, pair.len()), Some(&pair[..]));
                prop_assert_eq!(packed.get(offset + 1, 1), None);
            }
            prop_assert_eq!(packed.get(end + BLOCK_BYTES, 1), None);
            let listed = packed.blocks().flat_map(|block| packed.values_in(block));
            let listed = listed.map(|(offset, key, value)| (offset, key.to_vec(), value.to_vec()));
            prop_assert_eq!(listed.collect::<Vec<_>>(), values);
        }
    }

    #[test]
    fn overlapping_or_excess_values_are_left_out() {
        let mut writer = PackedWriter::new(100).unwrap();
        for (offset, bytes) in [(16, 30), (32, 1), (0, 1), (64, 60), (128, 30)] {
            writer.push(offset, b"k", &vec![7; bytes]);
        }
        let offsets: Vec<usize> = writer.finish().values_in(0).map(|(offset, ..)| offset).collect();
        assert_eq!(offsets, [16, 128]);
    }
}
