//! Chooses the segments in the [`SegmentCache`], and loads missing ones in the background.
//!
//! The cache holds the segments with the largest share of live values, up to one slot plus
//! [`LIVE_BYTES_FACTOR`] times the live bytes. A segment enters as it is written. Other segments
//! are loaded only into free space, so a store that exceeds the cache causes no churn. Reads do not
//! influence the choice: the value cache keeps the values that clients read from other segments.
//!
//! The segments with the last [`Options::tail_bytes_max`] of log writes stay even without live
//! values, because watches and lagging peers read them.
//!
//! A new segment takes the memory of an evicted one, so a cache that has stopped growing causes no
//! page faults.
//!
//! Invariants:
//! - A load reads only bytes that are durable and that do not change while their segment exists.
//! - A log file is not reused while a load of it is in flight.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::io;

use bytes::Bytes;

use crate::buffer::AlignedBuf;
use crate::disk::owner::Owner;
use crate::disk::region::{Prefault, RegionWriter};
use crate::disk::{Class, Disk, Done, Op};
use crate::options::Options;
use crate::segment::header::Segment;
use crate::segment::kind::SegmentKind;
use crate::segment::slots::SlotTable;
use crate::segment::writer::FrameCache;
use crate::values::segment_cache::{SegmentCache, SharedSegments, SpareMemory};

/// The size of one background read.
const READ_BYTES: u64 = 1 << 20;
/// The copies take at most one slot plus this multiple of the live bytes, so that a small store
/// stays small. Under uniformly random overwrites, that much log holds 98% of the live values.
const LIVE_BYTES_FACTOR: u64 = 4;
/// A sealed segment is worth its memory only if more than this fraction (1/N) of it is live.
const LIVE_DIVISOR: u64 = 32;
/// Loads leave this fraction (1/N) of the limit free, so that a fluctuating limit does not evict
/// and reload the same segment.
const LOAD_SLACK_DIVISOR: u64 = 8;
/// One plan unmaps about this much at most, because unmapping is slow without huge pages.
const UNMAPPED_BYTES_MAX: u64 = 256 << 20;

/// The policy and the loader of the segment cache.
#[derive(Debug)]
pub(crate) struct Warming {
    cache: SegmentCache,
    is_enabled: bool,
    slot_bytes: u64,
    tail_bytes: u64,
    /// The bytes that have been written to cached log segments. Value segments do not count.
    written_bytes: u64,
    /// The cached log segment that has grown since the last call of [`Warming::take_prefault`].
    grown: Option<u32>,
    /// The log files that hold the last `tail_bytes` of writes, each with the value of
    /// `written_bytes` after its newest write.
    tail: BTreeMap<u32, u64>,
    /// The limit on the copies in the most recent plan.
    bytes_max: u64,
    /// The log files whose copies are incomplete, in the order of loading.
    queue: VecDeque<u32>,
    /// The log file and the offset of the read in flight.
    reading: Option<(u32, u64)>,
    /// The buffer of the previous read, for reuse.
    buf: Option<AlignedBuf>,
    /// The memory of evicted segments, oldest first.
    spares: VecDeque<SpareMemory>,
    /// The log file whose copy is evicted for the next new segment, if the budget cannot hold both.
    victim: Option<u32>,
}

/// A segment that is cached or could be loaded.
#[derive(Clone, Copy, Debug)]
struct Candidate {
    slot: u32,
    /// The size of a complete copy.
    bytes: u64,
    live_bytes: u64,
    is_cached: bool,
    is_open: bool,
    is_in_tail: bool,
}

impl Warming {
    /// `resumed` is the segment in which the log continues after startup.
    pub(crate) fn new(
        segments: SharedSegments,
        options: &Options,
        resumed: Option<&Segment>,
    ) -> Warming {
        let mut warming = Warming {
            cache: SegmentCache::new(segments),
            tail_bytes: options.tail_bytes_max as u64,
            written_bytes: 0,
            grown: None,
            tail: BTreeMap::new(),
            is_enabled: options.caches_segments,
            slot_bytes: options.slot_bytes,
            bytes_max: options.cache_bytes_max as u64,
            queue: VecDeque::new(),
            reading: None,
            buf: None,
            spares: VecDeque::new(),
            victim: None,
        };
        if let Some(segment) = resumed.filter(|_| warming.admits_open_segments()) {
            warming.admit(segment.slot, segment.end);
        }
        warming
    }

    /// Takes over the copy of log file `slot` that recovery has read, from its start to its end.
    pub(crate) fn adopt(&mut self, slot: u32, memory: RegionWriter) {
        self.cache.adopt(slot, memory);
        self.queue.retain(|queued| *queued != slot);
    }

    pub(crate) fn cached_bytes(&self) -> u64 {
        let spare_bytes: u64 = self.spares.iter().map(SpareMemory::resident_bytes).sum();
        self.cache.resident_bytes() + spare_bytes
    }

    pub(crate) fn take_prefault(&mut self) -> Option<Prefault> {
        let slot = self.grown.take()?;
        self.cache.prefault(slot)
    }

    pub(crate) fn evict(&mut self, slot: u32) {
        self.spares.extend(self.cache.remove(slot));
        self.victim.take_if(|victim| *victim == slot);
        self.queue.retain(|queued| *queued != slot);
        self.tail.remove(&slot);
    }

    /// Evicts segments and queues loads, for a cache of at most `bytes_max`. `live_bytes` returns
    /// the bytes of current values in a log file, and `live_total` is their sum.
    pub(crate) fn plan(
        &mut self,
        slots: &SlotTable,
        bytes_max: u64,
        live_total: u64,
        live_bytes: &dyn Fn(u32) -> u64,
    ) {
        if !self.is_enabled {
            return;
        }
        self.tail.retain(|_, newest| self.written_bytes - *newest < self.tail_bytes);
        let tail_bytes = self.tail.keys().filter_map(|slot| Some(self.cache.filled(*slot)?.end));
        let wanted_bytes = (self.slot_bytes + LIVE_BYTES_FACTOR * live_total).max(tail_bytes.sum());
        let unused_bytes = self.cache.resident_bytes() - self.cache.filled_bytes();
        self.bytes_max = bytes_max.saturating_sub(unused_bytes).min(wanted_bytes);
        let numbers = 0..slots.end();
        let mut candidates: Vec<Candidate> =
            numbers.filter_map(|slot| self.candidate(slots, slot, live_bytes(slot))).collect();
        candidates.sort_by_key(|it| {
            Reverse((it.is_cached, it.is_open, it.is_in_tail, it.density(), it.slot))
        });
        // Unlike `kept_bytes`, `planned_bytes` counts loads, and open segments at their full size.
        let (mut kept_bytes, mut planned_bytes, mut sparsest) = (0, 0, None);
        // After the next roll, the tail spans two segments.
        let next_tail_bytes = self.tail_bytes.min(self.written_bytes);
        let slack_bytes = (self.bytes_max / LOAD_SLACK_DIVISOR).max(next_tail_bytes);
        let load_bytes_max = self.bytes_max.saturating_sub(slack_bytes);
        for it in candidates {
            if !it.is_cached {
                if planned_bytes + it.bytes <= load_bytes_max {
                    planned_bytes += it.bytes;
                    self.admit(it.slot, it.bytes);
                }
            } else if !it.is_useful(slots) || kept_bytes + it.bytes > self.bytes_max {
                self.evict(it.slot);
            } else {
                kept_bytes += it.bytes;
                planned_bytes += if it.is_open { self.slot_bytes } else { it.bytes };
                sparsest = (!it.is_open).then_some(it.slot);
            }
        }
        self.victim = sparsest.filter(|_| planned_bytes + self.slot_bytes > bytes_max);
        self.release_spares(bytes_max, wanted_bytes);
    }

    /// Submits the next background read, unless one is in flight.
    pub(crate) fn advance(&mut self, slots: &mut SlotTable, disk: &mut dyn Disk) {
        while self.reading.is_none()
            && let Some(&slot) = self.queue.front()
        {
            let end = self.cache.filled(slot).map_or(0, |filled| filled.start);
            if end == 0 || !(slots.is_open(slot) || slots.is_immutable(slot)) {
                self.queue.pop_front();
                continue;
            }
            let offset = (end - 1) / READ_BYTES * READ_BYTES;
            let bytes = usize::try_from(end - offset).expect("a read is at most 1 MiB");
            let reused = self.buf.take().filter(|buf| buf.len() == bytes);
            let buf = reused.unwrap_or_else(|| AlignedBuf::zeroed(bytes));
            slots.begin_read(slot);
            self.reading = Some((slot, offset));
            let op = Op::Read { file: slots.file(slot), offset, buf };
            disk.submit(Class::Background, Owner::Warming.tag(), op);
        }
    }

    /// Handles the completion of a background read. A failed read ends the load of its segment. The
    /// scrubber, or the read of a value, reports the error if it persists.
    pub(crate) fn complete(&mut self, result: io::Result<Done>, slots: &mut SlotTable) {
        let (slot, offset) = self.reading.take().expect("a read is in flight");
        slots.end_read(slot);
        match result {
            Ok(Done::Read { buf, read }) if read == buf.len() => {
                self.cache.extend(slot, offset, read, |copy| copy.copy_from_slice(buf.as_slice()));
                self.buf = Some(buf);
            }
            Ok(_) | Err(_) => self.queue.retain(|queued| *queued != slot),
        }
    }

    /// Unmaps the spare memory beyond `bytes_max`, and beyond `wanted_bytes` except for the next
    /// segment's.
    fn release_spares(&mut self, bytes_max: u64, wanted_bytes: u64) {
        for _ in 0..UNMAPPED_BYTES_MAX.div_ceil(self.slot_bytes) {
            let limit = if self.spares.len() > 1 { bytes_max.min(wanted_bytes) } else { bytes_max };
            if self.cached_bytes() <= limit || self.spares.pop_back().is_none() {
                return;
            }
        }
    }

    fn admits_open_segments(&self) -> bool {
        self.is_enabled && self.slot_bytes <= self.bytes_max
    }

    /// Starts caching log file `slot`, and queues the load of its bytes before `end`.
    fn admit(&mut self, slot: u32, end: u64) {
        self.cache.insert(slot, self.slot_bytes, end, self.spares.pop_front());
        if end > 0 {
            self.queue.push_back(slot);
        }
    }

    /// Describes log file `slot`, if it is cached or worth loading. An open segment cannot be
    /// loaded, because some of its writes may be in flight.
    fn candidate(&self, slots: &SlotTable, slot: u32, live_bytes: u64) -> Option<Candidate> {
        let sealed_end = slots.sealed_in(slot).map_or(self.slot_bytes, |segment| segment.end);
        let filled = self.cache.filled(slot);
        let it = Candidate {
            slot,
            live_bytes,
            is_cached: filled.is_some(),
            bytes: filled.map_or(sealed_end, |filled| filled.end),
            is_open: slots.is_open(slot),
            is_in_tail: self.tail.contains_key(&slot),
        };
        (it.is_cached || (!it.is_open && it.is_useful(slots))).then_some(it)
    }
}

impl FrameCache for Warming {
    fn begin_segment(&mut self, slot: u32) {
        self.evict(slot);
        if self.admits_open_segments() {
            if let Some(victim) = self.victim.filter(|_| self.spares.is_empty()) {
                self.evict(victim);
            }
            self.admit(slot, 0);
        }
    }

    fn append(
        &mut self,
        slot: u32,
        kind: SegmentKind,
        offset: u64,
        bytes: usize,
        encode: &mut dyn FnMut(&mut [u8]),
    ) -> Option<Bytes> {
        let frame = self.cache.extend(slot, offset, bytes, encode)?;
        if kind == SegmentKind::Log {
            self.written_bytes += frame.len() as u64;
            self.grown = Some(slot);
            self.tail.insert(slot, self.written_bytes);
        }
        Some(frame)
    }
}

impl Candidate {
    fn is_useful(&self, slots: &SlotTable) -> bool {
        let is_wanted = self.is_in_tail || self.live_bytes > self.bytes / LIVE_DIVISOR;
        self.is_open || (is_wanted && slots.is_immutable(self.slot))
    }

    /// The live share of the segment, in 1/65,536.
    fn density(&self) -> u64 {
        (self.live_bytes << 16) / self.bytes.max(1)
    }
}
