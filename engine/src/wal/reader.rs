//! Reads entries through the page cache, without the engine's mutex.
//!
//! An entry with a [row](rows) costs one `pread` of its payload. For any other entry, the engine
//! names the [frames], and their record tables supply the rows of all their entries.
//!
//! Invariants:
//! - Every payload is verified against the checksum from a verified record table.
//! - The reader reports no error. Where it returns `None`, the caller asks the engine, which reads
//!   the device directly and alone decides what is corrupt.
//! - A row belongs to a durable entry that no truncation has removed.
//! - No read keeps a slot from being reused. The log start or the generation changes before a slot
//!   is freed, so a read checks both *after* its `pread`. The checksum would not suffice: all
//!   payloads that end with their own CRC-32 have the same one.
//! - The kernel reads no page that the segment can still write.

use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::RwLock;

use self::neighbors::Neighbors;
use self::rows::{Row, Rows, Source};
use super::{Entry, Options};
use crate::Engine;
use crate::codec::crc;
use crate::disk::Disk;
use crate::disk::page_cache::{Access, CachedFiles, SegmentId, length};
use crate::engine::Placement;
use crate::keyring::{self, WrappedKey};
use crate::segment::frame::LogTag;

mod frames;
mod neighbors;
mod rows;

/// The most that a batch reads of a file, unless one entry or one frame is larger.
pub(super) const BATCH_BYTES_MAX: u64 = 256 << 10;
/// From this size on, a batch makes the kernel read ahead.
const SEQUENTIAL_BYTES_MIN: u64 = 64 << 10;

pub(super) struct Reader {
    /// Unset on a simulated disk.
    files: OnceLock<CachedFiles>,
    rows: RwLock<Rows>,
    pub(super) neighbors: Neighbors,
    /// The index before the first entry.
    start: Arc<AtomicU64>,
    /// The number of truncations. It changes only while `rows` is locked for writing.
    generation: AtomicU64,
    tag: LogTag,
}

/// The log as a read has found it.
#[derive(Clone, Copy)]
struct View {
    source: Source,
    generation: u64,
    /// The first entry that the read wants.
    first: u64,
}

impl Reader {
    pub(super) fn new(engine: &Engine<impl Disk>, options: &Options) -> Reader {
        Reader {
            files: OnceLock::new(),
            rows: RwLock::new(Rows::new(options.index_bytes_max)),
            neighbors: Neighbors::default(),
            start: engine.shared_log_start(),
            generation: AtomicU64::new(0),
            tag: LogTag::of(engine.meta().log_id),
        }
    }

    /// Starts to read the files in `dir`, whose data key is `key`.
    pub(super) fn attach(&self, dir: &Path, key: Option<&WrappedKey>, options: &Options) {
        if let Ok(dir) = std::path::absolute(dir)
            && let Ok(unlocked) = keyring::unlock(key, options.keyring.as_deref())
        {
            self.files.get_or_init(|| CachedFiles::new(dir, unlocked.map(|it| it.cipher)));
        }
    }

    #[inline]
    pub(super) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    #[inline]
    pub(super) fn is_trimmed(&self, index: u64) -> bool {
        index <= self.start.load(Ordering::Acquire)
    }

    /// Returns for how many consecutive entries the budget has rows.
    pub(super) fn capacity(&self) -> u64 {
        self.rows.read().capacity()
    }

    /// Reads an entry that has a row.
    pub(super) fn read(&self, index: u64) -> Option<Bytes> {
        let (view, row) = {
            let rows = self.rows.read();
            let (source, row) = rows.get(index)?;
            (View { source, generation: self.generation(), first: index }, row)
        };
        let payload = self.read_file(view, false, row.offsets())?;
        if crc(&payload) == row.checksum { Some(payload) } else { self.reject(view, row.offsets()) }
    }

    /// Reads at least the first of the entries `indices`. If that entry has no row, `place` must
    /// return its frames with the generation in which they were live.
    pub(super) fn read_batch(
        &self,
        indices: RangeInclusive<u64>,
        place: impl FnOnce() -> Option<(Placement, u64)>,
    ) -> Option<Vec<Entry>> {
        self.files.get()?;
        self.read_known(indices.clone()).or_else(|| {
            let (placement, generation) = place()?;
            self.read_frames(&placement, generation, indices.into_inner())
        })
    }

    /// Forgets the entries after `last`.
    ///
    /// Requires: the caller holds the engine's mutex, and has lowered the durable index.
    pub(super) fn truncate_after(&self, last: u64) {
        let mut rows = self.rows.write();
        rows.forget_after(last);
        self.generation.fetch_add(1, Ordering::SeqCst);
    }

    /// Returns the segments that were read, and have not been released.
    pub(super) fn segments(&self) -> Vec<SegmentId> {
        self.files.get().map_or_default(CachedFiles::segments)
    }

    /// Frees the rows of trimmed entries, and the descriptors and pages of the `unneeded` segments.
    pub(super) fn release(&self, unneeded: &[SegmentId]) {
        let Some(files) = self.files.get() else { return };
        self.rows.write().free_before(self.start.load(Ordering::Acquire) + 1);
        for segment in unneeded {
            files.release(*segment);
        }
    }

    fn read_known(&self, indices: RangeInclusive<u64>) -> Option<Vec<Entry>> {
        let first = *indices.start();
        let (view, rows, offsets) = {
            let all = self.rows.read();
            let (source, mut known) = all.range(indices)?;
            let mut rows = vec![known.next()?];
            let mut offsets = rows[0].offsets();
            // The payloads of a frame need not ascend.
            for row in known {
                let Range { start, end } = row.offsets();
                let wider = offsets.start.min(start)..offsets.end.max(end);
                if wider.end - wider.start > BATCH_BYTES_MAX {
                    break;
                }
                offsets = wider;
                rows.push(row);
            }
            (View { source, generation: self.generation(), first }, rows, offsets)
        };
        let bytes = self.read_file(view, rows.len() > 1, offsets.clone())?;
        let is_intact = |row: &&Row| crc(&bytes[within(offsets.start, **row)]) == row.checksum;
        let intact = &rows[..rows.iter().take_while(is_intact).count()];
        entries_of(first, intact, offsets.start, &bytes).or_else(|| self.reject(view, offsets))
    }

    fn read_frames(
        &self,
        placement: &Placement,
        generation: u64,
        (first, last): (u64, u64),
    ) -> Option<Vec<Entry>> {
        let extent = placement.frames[0].extent;
        let segment = SegmentId { slot: extent.slot, salt: extent.salt };
        let source = Source { segment, is_sealed: placement.is_sealed };
        let view = View { source, generation, first };
        let before = self.rows.read().get(first - 1).filter(|(it, _)| it.segment == segment);
        let before = before.map(|(_, row)| row);
        let mut offsets = frames::offsets_of(placement, (first, last), before, BATCH_BYTES_MAX);
        let mut may_look_back = true;
        loop {
            let bytes = self.read_file(view, last > first, offsets.clone())?;
            let scanned = frames::scan(&placement.frames, self.tag, offsets.start, &bytes);
            self.insert(view, &scanned.rows);
            let later = scanned.rows.iter().skip_while(|(index, _)| *index < first);
            let wanted = later.zip(first..=last).take_while(|((index, _), next)| index == next);
            let rows: Vec<Row> = wanted.map(|((_, row), _)| *row).collect();
            if let Some(entries) = entries_of(first, &rows, offsets.start, &bytes) {
                return Some(entries);
            }
            let is_earlier = scanned.rows.first().is_none_or(|(index, _)| *index > first);
            offsets = match scanned.cut {
                Some(cut) if (cut.first_index..=cut.last.index).contains(&first) => {
                    let start = cut.extent().offset();
                    start..start + cut.frame_bytes() as u64
                }
                _ if placement.deferred.is_none() => return self.reject(view, offsets),
                _ if is_earlier && std::mem::take(&mut may_look_back) => {
                    offsets.start.saturating_sub(BATCH_BYTES_MAX).max(extent.offset())
                        ..offsets.start
                }
                // The estimate is too far off, so the engine searches for the frame.
                _ => return None,
            };
        }
    }

    fn insert(&self, view: View, scanned: &[(u64, Row)]) {
        let mut rows = self.rows.write();
        if self.is_current(view) {
            rows.insert(view.source, scanned);
        }
    }

    /// Returns the bytes at `offsets`, unless the slot may have been reused before they were read.
    fn read_file(&self, view: View, is_batch: bool, offsets: Range<u64>) -> Option<Bytes> {
        let files = self.files.get().filter(|_| self.is_current(view))?;
        let is_sequential = is_batch
            && view.source.is_sealed
            && offsets.end - offsets.start >= SEQUENTIAL_BYTES_MIN;
        let access = if is_sequential { Access::Sequential } else { Access::Random };
        let bytes = files.read(view.source.segment, access, offsets.clone()).ok()?;
        fence(Ordering::Acquire);
        if self.is_current(view) { Some(bytes) } else { self.reject(view, offsets) }
    }

    fn is_current(&self, view: View) -> bool {
        self.generation() == view.generation && !self.is_trimmed(view.first)
    }

    /// Drops the pages of a read that cannot be used, so that no later read finds them.
    fn reject<T>(&self, view: View, offsets: Range<u64>) -> Option<T> {
        self.files.get()?.discard(view.source.segment.slot, offsets);
        None
    }
}

/// Returns the entries from `first` on, or `None` if there are no `rows`. `bytes` were read at
/// `start`.
fn entries_of(first: u64, rows: &[Row], start: u64, bytes: &Bytes) -> Option<Vec<Entry>> {
    // A few small payloads must not keep a large buffer alive.
    let is_shared = rows.iter().map(|row| row.bytes as usize).sum::<usize>() >= bytes.len() / 4;
    let entry = |(row, index): (&Row, u64)| {
        let range = within(start, *row);
        let payload =
            if is_shared { bytes.slice(range) } else { Bytes::copy_from_slice(&bytes[range]) };
        Entry { index, payload }
    };
    (!rows.is_empty()).then(|| rows.iter().zip(first..).map(entry).collect())
}

/// Returns where the payload of `row` is in the bytes that were read at `start`.
fn within(start: u64, row: Row) -> Range<usize> {
    let offsets = row.offsets();
    length(start..offsets.start)..length(start..offsets.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::format::{BLOCK_BYTES, SLOT_DIR, slot_path};
    use crate::keyring::Cipher;

    /// Leaves the data unchanged, and trims one more entry after each `pread`.
    struct Trimming(Arc<AtomicU64>);

    impl Cipher for Trimming {
        fn encrypt(&mut self, _: u128, _: &[u8], _: &mut [u8]) {}

        fn decrypt(&mut self, _: u128, _: &mut [u8]) {
            self.0.fetch_add(1, Ordering::SeqCst);
        }
    }

    #[test]
    fn read_is_rejected_if_its_entry_is_trimmed_meanwhile() {
        let (dir, start) = (kit::scratch::dir(), Arc::<AtomicU64>::default());
        std::fs::create_dir(dir.path().join(SLOT_DIR)).unwrap();
        std::fs::write(dir.path().join(slot_path(0)), [7; BLOCK_BYTES]).unwrap();
        let cipher = Box::new(Trimming(Arc::clone(&start)));
        let reader = Reader {
            files: CachedFiles::new(dir.path().to_owned(), Some(cipher)).into(),
            rows: RwLock::new(Rows::new(0)),
            neighbors: Neighbors::default(),
            start,
            generation: AtomicU64::new(0),
            tag: LogTag::of(1),
        };
        let source = Source { segment: SegmentId { slot: 0, salt: 1 }, is_sealed: true };
        let row = Row { offset: 16, bytes: 4, checksum: crc(&[7; 4]) };
        reader.rows.write().insert(source, &[(2, row)]);
        assert_eq!([reader.read(2), reader.read(2)], [Some(Bytes::from_static(&[7; 4])), None]);
    }
}
