//! An immutable in-memory copy of selected values of one segment, without the bytes between them.
//!
//! ```text
//! blocks   for each 4 KiB of the log file: its first entry, and that entry's position in `data`
//! entries  for each value: its offset in its block, and its position relative to the block's
//! data     for each value: prefix length (1), suffix length (2), suffix of the key, value
//! ```
//!
//! A key omits the prefix that it shares with the copy's first key, and a value ends where the next
//! entry starts. A lookup reads one block and searches its few entries.
//!
//! Invariant: values are in the order of their offsets, and do not overlap in the log file.

use std::ops::Range;
use std::sync::Arc;

use crate::bytes_reader::length_u32;
use crate::disk::huge_pages;
use crate::disk::region::{Region, RegionWriter};
use crate::format::BLOCK_BYTES;
use crate::tree::common_prefix;
use crate::values::batch::value_footprint;

const HEADER_BYTES: usize = 3;

/// The packed copy of a segment.
#[derive(Debug)]
pub(super) struct Packed {
    /// Has one more element than there are blocks with entries.
    blocks: Vec<Block>,
    entries: Vec<Entry>,
    /// The key from which all keys take their prefixes.
    first_key: Vec<u8>,
    data: Arc<Region>,
    capacity: usize,
    footprint: u64,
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
    /// Returns the key and the value that start at `offset` of the log file and have `bytes` in
    /// total, as the key's prefix and the rest.
    #[inline]
    pub(super) fn get(&self, offset: usize, bytes: usize) -> Option<[&[u8]; 2]> {
        let (&[prefix_bytes, ..], rest) = self.find(offset)?.split_first_chunk::<HEADER_BYTES>()?;
        let prefix = self.first_key.get(..usize::from(prefix_bytes))?;
        (prefix.len() + rest.len() == bytes).then_some([prefix, rest])
    }

    /// Returns the data of the value that starts at `offset` of the log file, without reading it.
    #[inline]
    pub(super) fn find(&self, offset: usize) -> Option<&[u8]> {
        let (span, entries) = self.block(offset / BLOCK_BYTES)?;
        let at =
            entries.binary_search_by_key(&(offset % BLOCK_BYTES), |it| it.offset.into()).ok()?;
        self.stored(&span, entries, at)
    }

    pub(super) fn blocks(&self) -> Range<usize> {
        0..self.blocks.len().saturating_sub(1)
    }

    /// Yields the offset in the log file, the two parts of the key, and the value of each value
    /// that starts in `block`.
    pub(super) fn values_in(
        &self,
        block: usize,
    ) -> impl Iterator<Item = (usize, [&[u8]; 2], &[u8])> {
        let (span, entries) = self.block(block).unwrap_or_default();
        entries.iter().enumerate().filter_map(move |(at, entry)| {
            let (&[prefix_bytes, low, high], rest) =
                self.stored(&span, entries, at)?.split_first_chunk::<HEADER_BYTES>()?;
            let prefix = self.first_key.get(..usize::from(prefix_bytes))?;
            let (suffix, value) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
            Some((block * BLOCK_BYTES + usize::from(entry.offset), [prefix, suffix], value))
        })
    }

    /// The sum of the values' [footprints](value_footprint).
    pub(super) fn footprint(&self) -> u64 {
        self.footprint
    }

    pub(super) fn resident_bytes(&self) -> u64 {
        let data = huge_pages::resident_bytes(self.data.filled().len(), self.capacity);
        let tables = size_of_val(&self.blocks[..]) + size_of_val(&self.entries[..]);
        (data + tables + self.first_key.len()) as u64
    }

    /// Returns the positions in `data` and the entries of the values that start in `block`.
    #[inline]
    fn block(&self, block: usize) -> Option<(Range<usize>, &[Entry])> {
        let [this, next] = self.blocks.get(block..)?.first_chunk()?;
        let span = this.position as usize..next.position as usize;
        Some((span, &self.entries[this.first as usize..next.first as usize]))
    }

    /// Returns the data of entry `at` of a [block](Packed::block), including its header.
    #[inline]
    fn stored(&self, span: &Range<usize>, entries: &[Entry], at: usize) -> Option<&[u8]> {
        let position = |entry: &Entry| span.start + usize::from(entry.position);
        let (start, end) = (position(&entries[at]), entries.get(at + 1).map_or(span.end, position));
        self.data.get(start, end - start)
    }
}

impl PackedWriter {
    /// Starts a copy for values whose footprints total at most `capacity`. Returns `None` if the
    /// process cannot map more memory.
    pub(super) fn new(capacity: usize) -> Option<PackedWriter> {
        let memory = RegionWriter::new(capacity, 0)?;
        let data = Arc::clone(memory.region());
        let (blocks, entries, first_key) = Default::default();
        let packed = Packed { blocks, entries, first_key, data, capacity, footprint: 0 };
        Some(PackedWriter { packed, memory, pending: Vec::new(), end: 0 })
    }

    pub(super) fn capacity(&self) -> u64 {
        self.packed.capacity as u64
    }

    /// Adds the key and the value at `offset` of the log file, unless they do not follow the
    /// previous value, exceed the capacity, or the key's suffix exceeds 64 KiB.
    pub(super) fn push(&mut self, offset: usize, key: &[u8], value: &[u8]) {
        if self.packed.entries.is_empty() {
            key.clone_into(&mut self.packed.first_key);
        }
        let shared = common_prefix(key, &self.packed.first_key);
        let prefix_bytes = u8::try_from(shared).unwrap_or(u8::MAX);
        let suffix = &key[usize::from(prefix_bytes)..];
        let Ok([low, high]) = u16::try_from(suffix.len()).map(u16::to_le_bytes) else { return };
        let (position, bytes) = (self.position(), HEADER_BYTES + suffix.len() + value.len());
        if offset < self.end || position + bytes > self.packed.capacity {
            return;
        }
        self.end = offset + (key.len() + value.len()).max(1);
        self.packed.footprint += value_footprint(key.len(), value.len()) as u64;
        let block = self.extend_blocks(offset / BLOCK_BYTES + 1);
        let narrow = |bytes: usize| u16::try_from(bytes).expect("a block's values fit in 64 KiB");
        let position = narrow(position - block.position as usize);
        self.packed.entries.push(Entry { offset: narrow(offset % BLOCK_BYTES), position });
        let header: [u8; HEADER_BYTES] = [prefix_bytes, low, high];
        for part in [header.as_slice(), suffix, value] {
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
            gaps_and_sizes in vec(
                (prop_oneof![0..3_usize, 0..900_usize], 0..400_usize, 0..6_000_usize),
                0..40,
            )
        ) {
            let (mut writer, mut values, mut end) = (PackedWriter::new(1 << 20).unwrap(), vec![], 0);
            for (number, (gap, run, bytes)) in (0_u8..).zip(gaps_and_sizes) {
                let key = [vec![1; run], vec![number]].concat();
                let (offset, value) = (end + 16 * gap, vec![!number; bytes >> (number % 8)]);
                writer.push(offset, &key, &value);
                if number % 3 == 0 {
                    writer.flush();
                }
                end = (offset + key.len() + value.len()).next_multiple_of(16);
                values.push((offset, key, value));
            }
            let packed = writer.finish();
            for (offset, key, value) in &values {
                let pair = [&key[..], value].concat();
                let found = packed.get(*offset, pair.len()).map(|parts| parts.concat());
                prop_assert_eq!(found, Some(pair));
                prop_assert_eq!(packed.get(offset + 1, 1), None);
            }
            prop_assert_eq!(packed.get(end + BLOCK_BYTES, 1), None);
            let listed = packed.blocks().flat_map(|block| packed.values_in(block));
            let listed = listed.map(|(offset, key, value)| (offset, key.concat(), value.to_vec()));
            prop_assert_eq!(listed.collect::<Vec<_>>(), values);
        }
    }

    #[test]
    fn overlapping_or_excess_values_are_left_out() {
        let mut writer = PackedWriter::new(100).unwrap();
        for (offset, bytes) in [(16, 30), (32, 1), (0, 1), (64, 70), (128, 30)] {
            writer.push(offset, b"k", &vec![7; bytes]);
        }
        let offsets: Vec<usize> = writer.finish().values_in(0).map(|(offset, ..)| offset).collect();
        assert_eq!(offsets, [16, 128]);
    }

    /// Regression: the cache repeated the 35-byte prefix and the parent's path of every znode.
    #[test]
    fn common_prefix_of_the_keys_is_stored_once() {
        let mut writer = PackedWriter::new(1 << 20).unwrap();
        for number in 0..200_u8 {
            let key = [vec![0xff; 58], vec![number]].concat();
            writer.push(usize::from(number) * 512, &key, &[7; 256]);
        }
        let packed = writer.finish();
        assert!(packed.data.filled().len() <= 200 * (HEADER_BYTES + 1 + 256));
        assert_eq!(packed.footprint(), 200 * value_footprint(59, 256) as u64);
        assert_eq!([256, 314, 316].map(|bytes| packed.get(512, bytes)), [None; 3]);
    }
}
