//! In-memory copies of whole segments, addressed like their log files. A lookup needs no hashing
//! and no search, and a cached value has no overhead of its own.
//!
//! Each copy is an anonymous mapping of one slot's size. The mapping takes memory only as it is
//! filled, and returns the memory to the operating system when it is evicted. Writes extend a copy
//! at its end, and [`Warming`](super::warming::Warming) loads it backward from the disk.
//!
//! Invariant: a copy holds only bytes of the current segment in its log file. The bytes are not
//! verified, so a reader verifies every value.

use std::ops::Range;

use memmap2::{Advice, MmapMut};
use parking_lot::{RwLock, RwLockReadGuard};

use crate::types::Location;

/// The cached segments. The engine changes them, and any thread reads them.
#[derive(Debug, Default)]
pub(crate) struct SegmentCache(RwLock<Segments>);

/// The copies, indexed by log file number.
#[derive(Debug, Default)]
pub(crate) struct Segments(Vec<Option<SegmentCopy>>);

#[derive(Debug)]
struct SegmentCopy {
    memory: MmapMut,
    /// The file offsets that have been copied.
    filled: Range<usize>,
    /// The bytes of `memory` that an earlier copy has made resident.
    reused_bytes: usize,
}

/// The memory of an evicted copy. Reusing it avoids the page faults of a new mapping.
#[derive(Debug)]
pub(super) struct SpareMemory {
    memory: MmapMut,
    pub(super) resident_bytes: usize,
}

impl SegmentCache {
    pub(crate) fn read(&self) -> RwLockReadGuard<'_, Segments> {
        self.0.read()
    }

    /// Adds an empty copy of log file `slot`, positioned at `offset`. If the process cannot map
    /// more memory, the file stays uncached.
    pub(super) fn insert(
        &self,
        slot: u32,
        slot_bytes: u64,
        offset: u64,
        spare: Option<SpareMemory>,
    ) {
        let copy = spare.or_else(|| map(index(slot_bytes))).map(|spare| SegmentCopy {
            memory: spare.memory,
            filled: index(offset)..index(offset),
            reused_bytes: spare.resident_bytes,
        });
        self.replace(slot, copy);
    }

    pub(super) fn remove(&self, slot: u32) -> Option<SpareMemory> {
        let copy = self.replace(slot, None)?;
        Some(SpareMemory { resident_bytes: copy.resident_bytes(), memory: copy.memory })
    }

    /// Copies `bytes` from `offset` of log file `slot`, if they adjoin the cached part of the file.
    pub(super) fn extend(&self, slot: u32, offset: u64, bytes: &[u8]) {
        let mut segments = self.0.write();
        let Some(Some(SegmentCopy { memory, filled, .. })) = segments.0.get_mut(slot as usize)
        else {
            return;
        };
        let (start, end) = (index(offset), index(offset) + bytes.len());
        if start == filled.end || end == filled.start {
            memory[start..end].copy_from_slice(bytes);
            *filled = start.min(filled.start)..end.max(filled.end);
        }
    }

    /// Returns the previous copy, so that it is unmapped without blocking readers.
    fn replace(&self, slot: u32, copy: Option<SegmentCopy>) -> Option<SegmentCopy> {
        let (mut segments, slot) = (self.0.write(), slot as usize);
        if slot >= segments.0.len() {
            segments.0.resize_with(slot + 1, || None);
        }
        std::mem::replace(&mut segments.0[slot], copy)
    }
}

impl Segments {
    /// Returns the `bytes` at `location`, if all of them are cached.
    #[inline]
    pub(crate) fn get(&self, location: Location, bytes: usize) -> Option<&[u8]> {
        let SegmentCopy { memory, filled, .. } = self.0.get(location.slot() as usize)?.as_ref()?;
        let start = usize::try_from(location.offset()).ok()?;
        (filled.start <= start && start + bytes <= filled.end).then(|| &memory[start..][..bytes])
    }

    /// Returns the cached offsets of log file `slot`, or `None` if the file has no copy.
    pub(super) fn filled(&self, slot: u32) -> Option<Range<u64>> {
        let filled = &self.0.get(slot as usize)?.as_ref()?.filled;
        Some(filled.start as u64..filled.end as u64)
    }

    pub(super) fn filled_bytes(&self) -> u64 {
        self.0.iter().flatten().map(|copy| copy.filled.len() as u64).sum()
    }

    pub(super) fn resident_bytes(&self) -> u64 {
        self.0.iter().flatten().map(|copy| copy.resident_bytes() as u64).sum()
    }
}

impl SegmentCopy {
    fn resident_bytes(&self) -> usize {
        self.filled.len().max(self.reused_bytes)
    }
}

fn map(bytes: usize) -> Option<SpareMemory> {
    let memory = MmapMut::map_anon(bytes).ok()?;
    // Huge pages avoid most page faults and TLB misses, but the kernel may not have them.
    memory.advise(Advice::HugePage).ok();
    Some(SpareMemory { memory, resident_bytes: 0 })
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("a slot is at most 1 GiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn first_byte(cache: &SegmentCache, offset: u64, bytes: usize) -> Option<u8> {
        cache.read().get(Location::new(3, offset), bytes).map(|bytes| bytes[0])
    }

    #[test]
    fn copy_grows_at_both_ends_without_gaps() {
        let cache = SegmentCache::default();
        cache.insert(3, 1 << 20, 64, None);
        cache.extend(3, 64, &[1; 32]);
        cache.extend(3, 128, &[2; 32]);
        cache.extend(3, 0, &[3; 32]);
        cache.extend(3, 32, &[4; 32]);
        assert_eq!((cache.read().filled(3), cache.read().filled_bytes()), (Some(32..96), 64));
        let found = [(16, 32), (32, 64), (64, 32), (64, 33)];
        let found = found.map(|(offset, bytes)| first_byte(&cache, offset, bytes));
        assert_eq!(found, [None, Some(4), Some(1), None]);
    }

    #[test]
    fn reused_memory_hides_the_previous_segment() {
        let cache = SegmentCache::default();
        cache.insert(3, 1 << 20, 0, None);
        cache.extend(3, 0, &[1; 32]);
        cache.insert(3, 1 << 20, 0, cache.remove(3));
        assert_eq!((first_byte(&cache, 0, 16), cache.read().resident_bytes()), (None, 32));
    }
}
