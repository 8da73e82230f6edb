//! Reads values by disk location, in batches, and verifies them. A value comes from the segment
//! cache, the in-memory log tail or the value cache if possible, and otherwise from disk.
//!
//! A location can point to the wrong bytes only if its log file was reused or is corrupt. A value
//! is therefore returned only if the stored key, the length and the checksum match the request.
//!
//! Invariant: if one contiguous disk range (a span) holds several values of a request, that range
//! is read only once.

use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLockReadGuard;
use smallvec::SmallVec;

use crate::buffer::AlignedBuf;
use crate::codec::crc;
use crate::damage::Check;
use crate::disk::blocking::Blocking;
use crate::error::ReadError;
use crate::format::{BLOCK_BYTES, slot_path};
use crate::mutant::{self, Mutant};
use crate::segment::pins::{Pin, Pins};
use crate::segment::recent::{Cached, SharedFrames};
use crate::segment::slots::SlotTable;
use crate::tree::preload;
use crate::types::{Location, ValueRequest};
use crate::values::cache::{CacheGuard, ValueCache};
use crate::values::segment_cache::{Segments, SharedSegments};

/// Nearby values are coalesced into one read of up to this size.
const SPAN_BYTES_MAX: u64 = 256 << 10;
/// Two values are fetched in one disk read only if the gap between them is at most this many bytes.
const GAP_BYTES_MAX: u64 = 4 << 10;

/// Bytes of a value to prefetch into the CPU cache. The hardware prefetcher loads the rest.
const PREFETCH_BYTES_MAX: usize = 512;

/// A thread-safe handle to the engine's values. It reads values that are in memory, and takes pins
/// that keep log files from being reused.
#[derive(Clone, Debug)]
pub struct Reader {
    shared: Arc<Shared>,
    /// The table of the segment cache at the time of [`Reader::for_batch`].
    snapshot: Option<Segments>,
}

#[derive(Debug)]
struct Shared {
    tail: SharedFrames,
    cache: ValueCache,
    segments: SharedSegments,
    pins: Arc<Pins>,
}

impl Reader {
    pub(crate) fn new(tail: SharedFrames, cache_bytes_max: usize, pins: Arc<Pins>) -> Reader {
        let (cache, segments) = (ValueCache::new(cache_bytes_max), Arc::default());
        Reader { shared: Arc::new(Shared { tail, cache, segments, pins }), snapshot: None }
    }

    /// Returns a reader that takes no lock for values in the segment cache.
    ///
    /// Drop it after a batch of reads: it keeps evicted segments in memory, and misses the segments
    /// that are cached later.
    #[must_use]
    pub fn for_batch(&self) -> Reader {
        let snapshot = Some(self.shared.segments.read().clone());
        Reader { shared: Arc::clone(&self.shared), snapshot }
    }

    /// Returns a pin that prevents the reuse of every log file that is currently in use.
    ///
    /// Requires: take the pin before looking up a value's location, or while the key index is still
    /// locked. Hold it until [`crate::Engine::read_values`] has been called.
    pub fn pin(&self) -> Pin {
        self.shared.pins.pin()
    }

    /// Returns the value if it is in a recent log write or in a cache. A
    /// copy that fails verification counts as absent, so that the caller reads from disk.
    pub fn recent(&self, wanted: &ValueRequest) -> Option<Bytes> {
        let (location, length) = (wanted.location, wanted.bytes());
        let found = match self.lookup(location, length) {
            Found::InFrame(cached) => Some(cached.frame.slice(cached.start, length)),
            Found::InCache(bytes) => Some(Bytes::copy_from_slice(&bytes)),
            Found::Nothing => None,
        };
        let verified = |bytes: Bytes| wanted.verify(&bytes).ok();
        found
            .and_then(verified)
            .or_else(|| self.copy_from_segment(location, length).and_then(verified))
    }

    /// Like [`Reader::recent`], but lends the value to `take` without copying it.
    ///
    /// Requires: `take` does not read another value.
    pub fn with_recent<R>(
        &self,
        location: Location,
        key: &[u8],
        (value_bytes, checksum): (u32, u32),
        take: impl FnOnce(&[u8]) -> R,
    ) -> Option<R> {
        let length = key.len() + value_bytes as usize;
        if let Some(bytes) = self.segments().get(location, length)
            && let Some(value) = verified_value(bytes, key, value_bytes, checksum)
        {
            return Some(take(value));
        }
        let found = self.lookup(location, length);
        let bytes: &[u8] = match &found {
            Found::InFrame(cached) => {
                cached.frame.as_slice().get(cached.start..cached.start + length)?
            }
            Found::InCache(bytes) => bytes,
            Found::Nothing => return None,
        };
        verified_value(bytes, key, value_bytes, checksum).map(take)
    }

    /// Whether the value is in memory.
    pub fn has(&self, wanted: &ValueRequest) -> bool {
        let value = (wanted.value_bytes, wanted.checksum);
        self.with_recent(wanted.location, &wanted.key, value, |_| ()).is_some()
    }

    /// Prefetches the in-memory bytes at each (location, length) into the CPU cache. The cache
    /// misses overlap, so a batch takes little longer than one value.
    pub fn prefetch(&self, wanted: &[(Location, usize)]) {
        let (segments, mut tail) = (self.segments(), None);
        let mut others = SmallVec::<Location, 16>::new();
        for &(location, bytes) in wanted {
            let found = match segments.get(location, bytes) {
                None => {
                    tail.get_or_insert_with(|| self.shared.tail.read()).bytes_at(location, bytes)
                }
                found => found,
            };
            match found {
                Some(bytes) => touch_start(bytes),
                None => others.push(location),
            }
        }
        drop((segments, tail));
        self.shared.cache.peek_all(&others, |found| found.iter().copied().for_each(touch_start));
    }

    /// Copies the `bytes` at `location` from the segment cache, without verifying them.
    pub(crate) fn copy_from_segment(&self, location: Location, bytes: usize) -> Option<Bytes> {
        self.segments().get(location, bytes).map(Bytes::copy_from_slice)
    }

    #[inline]
    fn segments(&self) -> SegmentsRef<'_> {
        match &self.snapshot {
            Some(snapshot) => SegmentsRef::Snapshot(snapshot),
            None => SegmentsRef::Locked(self.shared.segments.read()),
        }
    }

    /// Caches a value that was just read from disk. The cache entry is tagged with the salt of its
    /// log file, which identifies the file's current use. The tag is correct because a file is not
    /// reused during a read.
    fn cache_value(&self, wanted: &ValueRequest, value: &[u8], policy: CachePolicy) {
        let slot = wanted.location.slot();
        let salt = || self.shared.tail.read().segment_salt(slot);
        match policy {
            CachePolicy::Again => self.shared.cache.put(wanted, value, salt()),
            // A segment that is being loaded will soon hold the value.
            CachePolicy::Scan if !self.shared.segments.read().has(slot) => {
                self.shared.cache.put_scanned(wanted, value, salt());
            }
            CachePolicy::Scan | CachePolicy::Once => {}
        }
    }

    fn lookup(&self, location: Location, bytes: usize) -> Found<'_> {
        let tail = self.shared.tail.read();
        if let Some(cached) = tail.at(location, bytes) {
            return Found::InFrame(cached);
        }
        let life = tail.segment_salt(location.slot());
        drop(tail);
        self.shared.cache.get(location, life).map_or(Found::Nothing, Found::InCache)
    }

    /// Bytes in the value cache, including per-entry overhead.
    pub(crate) fn cached_bytes(&self) -> u64 {
        self.shared.cache.held_bytes()
    }

    /// See [`ValueCache::resize`].
    pub(crate) fn resize_value_cache(&self, bytes_max: u64, live_bytes: u64) {
        self.shared.cache.resize(bytes_max, live_bytes);
    }

    /// See [`ValueCache::allow_scans`].
    pub(crate) fn allow_scans(&self, bytes: u64) {
        self.shared.cache.allow_scans(bytes);
    }

    pub(crate) fn shared_segments(&self) -> SharedSegments {
        Arc::clone(&self.shared.segments)
    }
}

/// The table of the segment cache that a reader uses.
enum SegmentsRef<'a> {
    Snapshot(&'a Segments),
    Locked(RwLockReadGuard<'a, Segments>),
}

impl SegmentsRef<'_> {
    #[inline]
    fn get(&self, location: Location, bytes: usize) -> Option<&[u8]> {
        match self {
            SegmentsRef::Snapshot(segments) => segments.get(location, bytes),
            SegmentsRef::Locked(segments) => segments.get(location, bytes),
        }
    }
}

/// Returns the value, if `bytes` are `key` and a value with this length and checksum.
#[inline]
fn verified_value<'a>(
    bytes: &'a [u8],
    key: &[u8],
    value_bytes: u32,
    checksum: u32,
) -> Option<&'a [u8]> {
    let value = bytes.strip_prefix(key)?;
    (value.len() == value_bytes as usize && crc(value) == checksum).then_some(value)
}

fn touch_start(value: &[u8]) {
    preload(&value[..value.len().min(PREFETCH_BYTES_MAX)]);
}

/// The result of an in-memory lookup by location.
enum Found<'a> {
    InFrame(Cached),
    InCache(CacheGuard<'a>),
    Nothing,
}

impl ValueRequest {
    /// Length of the key plus the value.
    pub(crate) fn bytes(&self) -> usize {
        self.key.len() + self.value_bytes as usize
    }

    fn end(&self) -> u64 {
        self.location.offset() + self.bytes() as u64
    }

    /// Reads and verifies values without the caches, and passes each result to `take` while the
    /// next reads are in flight. Stops at the first error from `take`.
    pub(crate) fn load_all<E>(
        wanted: &[ValueRequest],
        io: &mut Blocking<'_>,
        slots: &SlotTable,
        take: &mut dyn FnMut(Result<Bytes, ReadError>) -> Result<(), E>,
    ) -> Result<(), E> {
        let file = |it: &ValueRequest| it.is_inside(slots).then(|| slots.file(it.location.slot()));
        for group in wanted.chunk_by(|a, b| file(a) == file(b)) {
            let Some(file) = group.first().and_then(file) else {
                let outside = |location| ReadError::ValueDamaged { location, check: Check::Range };
                group.iter().try_for_each(|request| take(Err(outside(request.location))))?;
                continue;
            };
            let blocks = group.iter().map(|request| {
                let skipped = request.offset_in_block();
                let bytes = (skipped + request.bytes()).next_multiple_of(BLOCK_BYTES);
                (request.location.offset() - skipped as u64, bytes)
            });
            let mut requests = group.iter();
            // Unreadable blocks fail the verification.
            io.read_pieces(file, blocks, &mut |piece| {
                let request = requests.next().expect("each piece has a request");
                let bytes = Bytes::copy_from_slice(piece.bytes);
                take(request.verify(&bytes.slice(request.offset_in_block()..)))
            })?;
        }
        Ok(())
    }

    fn offset_in_block(&self) -> usize {
        usize::try_from(self.location.offset() % BLOCK_BYTES as u64).expect("a block is small")
    }

    /// Whether the value is within an existing log file.
    fn is_inside(&self, slots: &SlotTable) -> bool {
        slots.exists(self.location.slot()) && self.end() <= slots.slot_bytes()
    }

    /// Verifies that `bytes` start with the requested key and value, and returns the value.
    fn verify(&self, bytes: &Bytes) -> Result<Bytes, ReadError> {
        let damaged = |check| ReadError::ValueDamaged { location: self.location, check };
        if bytes.len() < self.bytes() {
            return Err(damaged(Check::Unreadable));
        }
        let (key, value) =
            (bytes.slice(..self.key.len()), bytes.slice(self.key.len()..self.bytes()));
        if mutant::is(Mutant::ValueNotVerified) {
            return Ok(value);
        }
        if key != self.key {
            return Err(damaged(Check::Address));
        }
        if crc(&value) != self.checksum {
            return Err(damaged(Check::BodyChecksum));
        }
        Ok(value)
    }
}

/// A contiguous range of one log file to read, and the indices of the requested values in it.
#[derive(Debug)]
pub(crate) struct Span {
    pub(crate) slot: u32,
    pub(crate) start: u64,
    pub(crate) end: u64,
    pub(crate) values: Vec<usize>,
}

/// Whether values read from disk are cached.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CachePolicy {
    /// Cache the values, because they may be read again.
    Again,
    /// Cache the values only within the allowance for scans, because they are part of a large scan.
    Scan,
    /// Do not cache the values, for example when sending a snapshot.
    Once,
}

/// One request for values.
#[derive(Debug)]
pub(crate) struct ValuesRead {
    pub(crate) id: u64,
    reading: CachePolicy,
    wanted: Vec<ValueRequest>,
    results: Vec<Option<Result<Bytes, ReadError>>>,
    /// Number of this request's disk reads that have not completed.
    pub(crate) outstanding: usize,
}

impl ValuesRead {
    pub(crate) fn new(id: u64, wanted: Vec<ValueRequest>, reading: CachePolicy) -> ValuesRead {
        let results = std::iter::repeat_with(|| None).take(wanted.len()).collect();
        ValuesRead { id, reading, wanted, results, outstanding: 0 }
    }

    /// Resolves the values that are in memory and returns the disk ranges to read for the rest, in
    /// disk order. A value outside the existing log files, or past its file's end, is reported as
    /// corrupt.
    pub(crate) fn plan(&mut self, reader: &Reader, slots: &SlotTable) -> Vec<Span> {
        let mut missing: Vec<usize> = Vec::new();
        for (at, wanted) in self.wanted.iter().enumerate() {
            let (location, check) = (wanted.location, Check::Range);
            self.results[at] = if wanted.is_inside(slots) {
                reader.recent(wanted).map(Ok)
            } else {
                Some(Err(ReadError::ValueDamaged { location, check }))
            };
            if self.results[at].is_none() {
                missing.push(at);
            }
        }
        missing.sort_unstable_by_key(|at| self.wanted[*at].location);
        let mut spans: Vec<Span> = Vec::new();
        for at in missing {
            let wanted = &self.wanted[at];
            let block = BLOCK_BYTES as u64;
            let start = wanted.location.offset() / block * block;
            let end = wanted.end().next_multiple_of(block);
            match spans.last_mut() {
                Some(span) if span.can_include(wanted.location.slot(), start, end) => {
                    span.end = span.end.max(end);
                    span.values.push(at);
                }
                _ => {
                    let slot = wanted.location.slot();
                    spans.push(Span { slot, start, end, values: vec![at] });
                }
            }
        }
        self.outstanding = spans.len();
        spans
    }

    /// Handles the completed disk read of `span`.
    pub(crate) fn complete_span(
        &mut self,
        span: &Span,
        bytes: io::Result<(AlignedBuf, usize)>,
        reader: &Reader,
    ) {
        self.outstanding -= 1;
        match bytes {
            Err(source) => {
                let (what, source) = (format!("read {}", slot_path(span.slot)), Arc::new(source));
                for at in &span.values {
                    let (what, source) = (what.clone(), Arc::clone(&source));
                    self.results[*at] = Some(Err(ReadError::Io { what, source }));
                }
            }
            Ok((buf, count)) => {
                let whole = Bytes::from_owner(buf);
                let whole = whole.slice(..count.min(whole.len()));
                for at in &span.values {
                    let wanted = &self.wanted[*at];
                    let start = usize::try_from(wanted.location.offset() - span.start)
                        .expect("a span is small")
                        .min(whole.len());
                    let value = wanted.verify(&whole.slice(start..));
                    if let Ok(value) = &value {
                        reader.cache_value(wanted, value, self.reading);
                    }
                    self.results[*at] = Some(value);
                }
            }
        }
    }

    pub(crate) fn finish(self) -> Vec<Result<Bytes, ReadError>> {
        let results = self.results.into_iter();
        results.map(|result| result.expect("every span has completed")).collect()
    }
}

impl Span {
    fn can_include(&self, slot: u32, start: u64, end: u64) -> bool {
        self.slot == slot
            && start <= self.end + GAP_BYTES_MAX
            && end.max(self.end) - self.start <= SPAN_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use parking_lot::RwLock;

    use crate::disk::FileId;
    use crate::options::Options;
    use crate::segment::recent::RecentFrames;

    fn wanted(offset: u64, bytes: u32) -> ValueRequest {
        let key = Bytes::from_static(b"key");
        ValueRequest { location: Location::new(3, offset), key, value_bytes: bytes, checksum: 0 }
    }

    fn spans_of(wanted: Vec<ValueRequest>) -> Vec<(u64, u64, Vec<usize>)> {
        let tail = Arc::new(RwLock::new(RecentFrames::new(0)));
        let reader = Reader::new(tail, 0, Arc::default());
        let mut read = ValuesRead::new(1, wanted, CachePolicy::Once);
        let files = (0..4).map(|slot| (slot, FileId(slot))).collect();
        let options = Options { slot_bytes: 4 << 20, slots_ready: 1, ..Options::default() };
        let spans = read.plan(&reader, &SlotTable::new(&files, [].into(), &options));
        spans.into_iter().map(|span| (span.start, span.end, span.values)).collect()
    }

    #[test]
    fn only_nearby_values_are_coalesced() {
        let spans = spans_of(vec![wanted(1 << 20, 10), wanted(8_192, 5_000), wanted(16, 100)]);
        assert_eq!(spans, [(0, 16_384, vec![2, 1]), (1 << 20, (1 << 20) + 4_096, vec![0])]);
    }

    #[test]
    fn span_size_is_limited_except_for_one_large_value() {
        let spans = spans_of(vec![wanted(0, 1 << 20), wanted(1 << 21, 200_000)]);
        assert_eq!(spans.len(), 2);
        let many = (0..100).map(|at| wanted(at * 4_096, 4_000)).collect();
        let spans = spans_of(many);
        assert_eq!(spans.len(), 2);
        assert!(spans.iter().all(|(start, end, _)| end - start <= SPAN_BYTES_MAX));
    }

    #[test]
    fn wrong_key_length_or_checksum_is_rejected() {
        let value = b"value";
        let mut right = wanted(0, 5);
        right.checksum = crc(value);
        let bytes = Bytes::from_static(b"keyvalue and more");
        assert_eq!(right.verify(&bytes).unwrap(), &value[..]);
        let other_key = ValueRequest { key: Bytes::from_static(b"kez"), ..right.clone() };
        let other_length = ValueRequest { value_bytes: 4, ..right.clone() };
        let other_value = ValueRequest { checksum: 1, ..right.clone() };
        for wrong in [other_key, other_length, other_value] {
            assert!(wrong.verify(&bytes).is_err(), "{wrong:?}");
        }
        assert!(right.verify(&bytes.slice(..7)).is_err());
    }

    #[test]
    fn cached_value_is_verified() {
        let (bytes, checksum) = (b"keyvalue", crc(b"value"));
        assert_eq!(verified_value(bytes, b"key", 5, checksum), Some(&b"value"[..]));
        assert_eq!(verified_value(bytes, b"kex", 5, checksum), None);
        assert_eq!(verified_value(bytes, b"key", 4, checksum), None);
        assert_eq!(verified_value(bytes, b"key", 5, !checksum), None);
    }
}
