//! Write-once memory that one thread fills while other threads and the kernel read it, without a
//! lock.
//!
//! A region is an anonymous mapping, so it is aligned for direct I/O, and takes memory only as it
//! is filled. Its filled part is one range, which grows at either end.
//!
//! Invariants:
//! - A region has one [`RegionWriter`], which writes only outside the filled range.
//! - Readers see only the filled range, and bytes enter that range after they are written.
//! - The filled range shrinks only while the writer holds the sole reference (pitfall P8).

#![expect(unsafe_code, reason = "the writer and the readers borrow disjoint parts of one mapping")]

use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::Bytes;
use memmap2::{Advice, MmapRaw};

use super::huge_pages;

/// The readers' side of a region.
#[derive(Debug)]
pub(crate) struct Region {
    map: MmapRaw,
    start: AtomicUsize,
    end: AtomicUsize,
}

/// The exclusive right to fill a region.
#[derive(Debug)]
pub(crate) struct RegionWriter(Arc<Region>);

/// A filled part of a region, which keeps the region mapped.
struct Part(Arc<Region>, Range<usize>);

/// The allocation of the memory that the log will write next. Any thread may run it, so that the
/// engine's thread does not wait while the kernel clears pages. Dropping it costs only time.
#[derive(Debug)]
pub struct Prefault(Arc<Region>, Range<usize>);

impl Region {
    pub(crate) fn capacity(&self) -> usize {
        self.map.len()
    }

    /// Returns the offsets that are filled.
    #[inline]
    pub(crate) fn filled(&self) -> Range<usize> {
        self.start.load(Ordering::Acquire)..self.end.load(Ordering::Acquire)
    }

    /// Returns the `bytes` at `offset`, if all of them are filled.
    #[inline]
    pub(crate) fn get(&self, offset: usize, bytes: usize) -> Option<&[u8]> {
        let filled = self.filled();
        if offset < filled.start || offset.checked_add(bytes)? > filled.end {
            return None;
        }
        let first = self.map.as_ptr().wrapping_add(offset);
        // SAFETY: the filled range lies within the mapping, and the acquire loads make its bytes
        // visible. They change only after `RegionWriter::restart`, which `self` prevents.
        Some(unsafe { std::slice::from_raw_parts(first, bytes) })
    }
}

impl RegionWriter {
    /// Maps an empty region of `bytes`, which grows from `offset`. Returns `None` if the process
    /// cannot map more memory.
    pub(crate) fn new(bytes: usize, offset: usize) -> Option<RegionWriter> {
        let map = huge_pages::map(bytes)?;
        let (start, end) = Default::default();
        RegionWriter(Arc::new(Region { map: map.into(), start, end })).restart(offset)
    }

    /// Empties the region, which then grows from `offset`. Returns `None` if the region is still
    /// being read.
    pub(crate) fn restart(mut self, offset: usize) -> Option<RegionWriter> {
        let region = Arc::get_mut(&mut self.0)?;
        assert!(offset <= region.map.len());
        (*region.start.get_mut(), *region.end.get_mut()) = (offset, offset);
        Some(self)
    }

    pub(crate) fn region(&self) -> &Arc<Region> {
        &self.0
    }

    /// Returns the job that makes `offsets` resident. It changes no byte.
    pub(crate) fn prefault(&self, offsets: Range<usize>) -> Prefault {
        assert!(offsets.end <= self.0.capacity());
        Prefault(Arc::clone(&self.0), offsets)
    }

    /// Lets `fill` write the `bytes` at `offset`, and returns them without a copy. Returns `None`,
    /// without calling `fill`, unless they adjoin the filled range and lie within the region.
    ///
    /// `fill` must overwrite all bytes, because they may hold earlier contents.
    pub(crate) fn extend(
        &mut self,
        offset: usize,
        bytes: usize,
        fill: impl FnOnce(&mut [u8]),
    ) -> Option<Bytes> {
        let (region, filled) = (&self.0, self.0.filled());
        let end = offset.checked_add(bytes).filter(|end| *end <= region.map.len())?;
        if offset != filled.end && end != filled.start {
            return None;
        }
        let first = region.map.as_mut_ptr().wrapping_add(offset);
        // SAFETY: the bytes lie within the mapping, which is initialized. They are outside the
        // filled range, so no reader borrows them, and `&mut self` excludes other writes.
        fill(unsafe { std::slice::from_raw_parts_mut(first, bytes) });
        region.start.store(offset.min(filled.start), Ordering::Release);
        region.end.store(end.max(filled.end), Ordering::Release);
        Some(Bytes::from_owner(Part(Arc::clone(region), offset..end)))
    }
}

impl Prefault {
    /// Allocates the memory, which takes up to a few milliseconds.
    pub fn run(self) {
        let Prefault(region, offsets) = self;
        // Linux before 5.14 rejects this advice, and the writer then takes the page faults.
        region.map.advise_range(Advice::PopulateWrite, offsets.start, offsets.len()).ok();
    }
}

impl AsRef<[u8]> for Part {
    fn as_ref(&self) -> &[u8] {
        let Part(region, range) = self;
        region
            .get(range.start, range.len())
            .expect("the filled range of a shared region only grows")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn extend(writer: &mut RegionWriter, offset: usize, byte: u8) -> Option<Bytes> {
        writer.extend(offset, 32, |bytes| bytes.fill(byte))
    }

    #[test]
    fn region_grows_at_both_ends_without_gaps_or_overlaps() {
        let mut writer = RegionWriter::new(112, 64).unwrap();
        let offsets = [(64, 1), (64, 2), (48, 2), (96, 2), (0, 2), (usize::MAX, 2), (32, 3)];
        let accepted = offsets.map(|(offset, byte)| extend(&mut writer, offset, byte).is_some());
        assert_eq!(accepted, [true, false, false, false, false, false, true]);
        let region = writer.region();
        assert_eq!(region.get(32, 64), Some(&[[3; 32], [1; 32]].concat()[..]));
        for (offset, bytes) in [(31, 2), (64, 33), (64, usize::MAX)] {
            assert_eq!(region.get(offset, bytes), None);
        }
    }

    #[test]
    fn region_is_reused_only_when_nothing_reads_it() {
        let mut writer = RegionWriter::new(64, 0).unwrap();
        extend(&mut writer, 0, 1).unwrap();
        let mut writer = writer.restart(0).unwrap();
        assert_eq!(writer.region().get(0, 1), None);
        let part = extend(&mut writer, 0, 2).unwrap();
        assert!(writer.restart(0).is_none());
        assert_eq!(part, [2; 32][..]);
    }

    #[test]
    fn late_prefault_keeps_the_written_bytes() {
        let mut writer = RegionWriter::new(16 << 10, 0).unwrap();
        let prefault = writer.prefault(0..16 << 10);
        let part = extend(&mut writer, 0, 1).unwrap();
        prefault.run();
        assert_eq!(part, [1; 32][..]);
    }

    #[test]
    fn concurrent_reader_sees_only_written_bytes() {
        const BYTES: usize = 64 << 10;
        let _deadline = kit::wait::Deadline::start();
        let mut writer = RegionWriter::new(BYTES, 0).unwrap();
        let region = Arc::clone(writer.region());
        let reader = std::thread::spawn(move || {
            while let end @ ..BYTES = region.filled().end {
                assert!(end == 0 || region.get(end - 32, 32) == Some(&[7; 32]));
            }
        });
        (0..BYTES).step_by(32).for_each(|offset| drop(extend(&mut writer, offset, 7).unwrap()));
        reader.join().unwrap();
    }
}
