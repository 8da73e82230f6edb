//! In-memory copies of segments, addressed like their log files, so that a lookup needs no search.
//!
//! A copy is a [region](crate::disk::region) of one slot's size. Frames are encoded at the end of a
//! copy, and the disk writes them from there. [`Warming`](super::warming::Warming) loads a copy
//! backward from the disk. Only adding or removing a copy takes the lock that readers use.
//!
//! Invariant: a copy holds only bytes of one segment. The bytes are not verified, and a snapshot of
//! the table may outlive the segment, so a reader verifies every value.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;

use crate::disk::huge_pages::HUGE_PAGE_BYTES;
use crate::disk::region::{Prefault, Region, RegionWriter};
use crate::types::Location;

/// A growing copy is prefaulted at least this far beyond its end, once it has this size. That is
/// tens of milliseconds of a busy log.
const PREFAULT_BYTES: usize = 4 << 20;

/// The engine's side of the cache.
#[derive(Debug)]
pub(super) struct SegmentCache {
    /// The copies, indexed by log file number.
    copies: Vec<Option<SegmentCopy>>,
    published: SharedSegments,
}

/// The readers' side of the cache.
pub(crate) type SharedSegments = Arc<RwLock<Segments>>;

/// The table of copies, indexed by log file number. A clone is a snapshot of the table, whose
/// copies continue to grow.
#[derive(Clone, Debug, Default)]
pub(crate) struct Segments(Arc<Vec<Option<Arc<Region>>>>);

#[derive(Debug)]
struct SegmentCopy {
    memory: RegionWriter,
    /// Covers the offsets of `memory` that earlier copies or prefaults have made resident.
    reused: Range<usize>,
}

/// The memory of an evicted copy. Reusing it avoids the page faults of a new mapping.
#[derive(Debug)]
pub(super) struct SpareMemory {
    memory: RegionWriter,
    /// Covers the offsets of `memory` that are resident.
    resident: Range<usize>,
}

impl SegmentCache {
    pub(super) fn new(published: SharedSegments) -> SegmentCache {
        SegmentCache { copies: Vec::new(), published }
    }

    /// Adds an empty copy of log file `slot`, positioned at `offset`. If the process cannot map
    /// more memory, the file stays uncached.
    pub(super) fn insert(
        &mut self,
        slot: u32,
        slot_bytes: u64,
        offset: u64,
        spare: Option<SpareMemory>,
    ) {
        let offset = index(offset);
        let reused = spare.and_then(|it| Some((it.memory.restart(offset)?, it.resident)));
        let memory = reused.or_else(|| Some((RegionWriter::new(index(slot_bytes), offset)?, 0..0)));
        self.replace(slot, memory.map(|(memory, reused)| SegmentCopy { memory, reused }));
    }

    /// Makes `memory` the copy of log file `slot`.
    pub(super) fn adopt(&mut self, slot: u32, memory: RegionWriter) {
        self.replace(slot, Some(SegmentCopy { memory, reused: 0..0 }));
    }

    pub(super) fn remove(&mut self, slot: u32) -> Option<SpareMemory> {
        self.replace(slot, None).map(SegmentCopy::into_spare)
    }

    /// Lets `fill` write the `bytes` at `offset` of log file `slot`, if they adjoin the cached part
    /// of the file; see [`RegionWriter::extend`].
    pub(super) fn extend(
        &mut self,
        slot: u32,
        offset: u64,
        bytes: usize,
        fill: impl FnOnce(&mut [u8]),
    ) -> Option<Bytes> {
        self.copies.get_mut(slot as usize)?.as_mut()?.memory.extend(index(offset), bytes, fill)
    }

    /// Returns the job that allocates the memory after the copy of log file `slot`, unless
    /// enough of that memory is resident.
    pub(super) fn prefault(&mut self, slot: u32) -> Option<Prefault> {
        let copy = self.copies.get_mut(slot as usize)?.as_mut()?;
        let (filled, capacity) = (copy.filled(), copy.memory.region().capacity());
        let start = filled.end.max(copy.reused.end);
        let end = (filled.end + PREFAULT_BYTES).next_multiple_of(HUGE_PAGE_BYTES).min(capacity);
        if filled.len() < PREFAULT_BYTES || start >= end {
            return None;
        }
        let resident_start = if copy.reused.is_empty() { start } else { copy.reused.start };
        copy.reused = resident_start..end;
        Some(copy.memory.prefault(start..end))
    }

    /// Returns the cached offsets of log file `slot`, or `None` if the file has no copy.
    pub(super) fn filled(&self, slot: u32) -> Option<Range<u64>> {
        let filled = self.copies.get(slot as usize)?.as_ref()?.filled();
        Some(filled.start as u64..filled.end as u64)
    }

    /// The bytes of the copies.
    pub(super) fn filled_bytes(&self) -> u64 {
        self.copies.iter().flatten().map(|copy| copy.filled().len() as u64).sum()
    }

    /// The memory of the copies.
    pub(super) fn resident_bytes(&self) -> u64 {
        self.copies.iter().flatten().map(|copy| copy.resident_bytes() as u64).sum()
    }

    /// Returns the previous copy, so that it is unmapped without blocking readers.
    fn replace(&mut self, slot: u32, copy: Option<SegmentCopy>) -> Option<SegmentCopy> {
        let slot = slot as usize;
        self.copies.resize_with(self.copies.len().max(slot + 1), || None);
        let mut published = self.published.write();
        let regions = Arc::make_mut(&mut published.0);
        regions.resize(self.copies.len(), None);
        regions[slot] = copy.as_ref().map(|it| Arc::clone(it.memory.region()));
        std::mem::replace(&mut self.copies[slot], copy)
    }
}

impl Segments {
    /// Returns the `bytes` at `location`, if all of them are cached.
    #[inline]
    pub(crate) fn get(&self, location: Location, bytes: usize) -> Option<&[u8]> {
        let offset = usize::try_from(location.offset()).ok()?;
        self.0.get(location.slot() as usize)?.as_ref()?.get(offset, bytes)
    }

    /// Whether log file `slot` has a copy, which may still be loading.
    pub(super) fn has(&self, slot: u32) -> bool {
        matches!(self.0.get(slot as usize), Some(Some(_)))
    }
}

impl SegmentCopy {
    fn filled(&self) -> Range<usize> {
        self.memory.region().filled()
    }

    fn into_spare(self) -> SpareMemory {
        let parts = [self.filled(), self.reused].into_iter().filter(|part| !part.is_empty());
        let resident = parts.reduce(|a, b| a.start.min(b.start)..a.end.max(b.end));
        SpareMemory { memory: self.memory, resident: resident.unwrap_or_default() }
    }

    fn resident_bytes(&self) -> usize {
        let (filled, reused) = (self.filled(), &self.reused);
        let overlap = filled.start.max(reused.start)..filled.end.min(reused.end);
        filled.len() + reused.len() - overlap.len()
    }
}

impl SpareMemory {
    pub(super) fn resident_bytes(&self) -> u64 {
        self.resident.len() as u64
    }
}

fn index(offset: u64) -> usize {
    usize::try_from(offset).expect("a slot is at most 1 GiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Starts a new segment in log file 3, with 32 times `byte`.
    fn rewrite(cache: &mut SegmentCache, byte: u8) {
        let spare = cache.remove(3);
        cache.insert(3, 1 << 20, 0, spare);
        cache.extend(3, 0, 32, |bytes| bytes.fill(byte));
    }

    fn byte_at(segments: &Segments, offset: u64) -> Option<u8> {
        segments.get(Location::new(3, offset), 1).map(|bytes| bytes[0])
    }

    #[test]
    fn reused_memory_hides_the_previous_segment() {
        let mut cache = SegmentCache::new(Arc::default());
        rewrite(&mut cache, 1);
        cache.extend(3, 32, 32, |bytes| bytes.fill(1));
        rewrite(&mut cache, 2);
        assert_eq!([0, 32].map(|at| byte_at(&cache.published.read(), at)), [Some(2), None]);
        assert_eq!((cache.filled_bytes(), cache.resident_bytes()), (32, 64));
    }

    #[test]
    fn resident_bytes_cover_both_the_reused_and_the_filled_offsets() {
        let mut cache = SegmentCache::new(Arc::default());
        cache.insert(3, 1 << 20, 64, None);
        cache.extend(3, 64, 32, |bytes| bytes.fill(1));
        rewrite(&mut cache, 2);
        assert_eq!(cache.resident_bytes(), 64);
        cache.extend(3, 32, 48, |bytes| bytes.fill(2));
        assert_eq!(cache.resident_bytes(), 96);
        assert_eq!(cache.remove(3).unwrap().resident_bytes(), 96);
    }

    #[test]
    fn only_new_memory_of_a_large_copy_is_prefaulted_and_it_counts_as_resident() {
        let mut cache = SegmentCache::new(Arc::default());
        for expected in [[0, 0, 0, 8, 10, 0, 11, 0], [0; 8]] {
            let spare = cache.remove(3);
            cache.insert(3, 11 << 20, 0, spare);
            let resident_mib = [0, 1, 2, 3, 4, 5, 6, 7].map(|mib: u64| {
                cache.extend(3, mib << 20, 1 << 20, |bytes| bytes.fill(1)).unwrap();
                cache.prefault(3).map_or(0, |_| cache.resident_bytes() >> 20)
            });
            assert_eq!(resident_mib, expected);
        }
    }

    #[test]
    fn snapshot_sees_later_writes_and_keeps_its_segment() {
        let mut cache = SegmentCache::new(Arc::default());
        rewrite(&mut cache, 1);
        let snapshot = cache.published.read().clone();
        cache.extend(3, 32, 32, |bytes| bytes.fill(2));
        rewrite(&mut cache, 3);
        assert_eq!([0, 32].map(|at| byte_at(&snapshot, at)), [Some(1), Some(2)]);
        assert_eq!(byte_at(&cache.published.read(), 0), Some(3));
    }
}
