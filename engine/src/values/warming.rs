//! Chooses the segments in the [`SegmentCache`], and loads missing ones in the background.
//!
//! The cache holds the segments with the largest share of live values, up to one slot plus
//! [`LIVE_BYTES_FACTOR`] times the live bytes. A segment enters as it is written. Other segments are
//! loaded only into free space, so a store that exceeds the cache causes no churn. Reads do not
//! influence the choice: the value cache keeps the values that clients read from other segments.
//!
//! The segments with the last [`Options::tail_bytes_max`] of log writes stay even without live
//! values, because watches and lagging peers read them.
//!
//! A new segment takes the memory of an evicted one, so a cache that has stopped growing causes no
//! page faults.
//!
//! While the log is quiet, the [`Packer`] reduces sealed segments to their useful values.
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
use crate::values::packing::CacheIndex;
use crate::values::segment_cache::{SegmentCache, SharedSegments, SpareMemory};

mod packer;

use packer::Packer;

/// The size of one background read.
const READ_BYTES: u64 = 1 << 20;
/// Whole copies take at most one slot plus this multiple of the live bytes, so that a small store
/// stays small. Under uniformly random overwrites, that much log holds 98% of the live values.
const LIVE_BYTES_FACTOR: u64 = 4;
/// A sealed segment is worth its memory only if more than this fraction (1/N) of it is live.
const LIVE_DIVISOR: u64 = 32;
/// Loads leave this fraction (1/N) of the limit free, so that a fluctuating limit does not evict
/// and reload the same segment.
const LOAD_SLACK_DIVISOR: u64 = 8;
/// One plan unmaps about this much at most, because unmapping is slow without huge pages.
const UNMAPPED_BYTES_MAX: u64 = 256 << 20;
/// A segment of the tail is not packed until this many plans after its last write.
const FRESH_PLANS: u64 = 20;

/// The policy and the loader of the segment cache.
#[derive(Debug)]
pub(crate) struct Warming {
    cache: SegmentCache,
    packer: Packer,
    /// The number of plans so far, which serves as a clock.
    plans: u64,
    is_enabled: bool,
    slot_bytes: u64,
    tail_bytes: u64,
    /// The bytes that have been written to cached log segments. Value segments do not count.
    written_bytes: u64,
    /// The cached log segment that has grown since the last call of [`Warming::take_prefault`].
    grown: Option<u32>,
    /// The log files that hold the last `tail_bytes` of writes.
    tail: BTreeMap<u32, NewestWrite>,
    /// The limit on whole copies in the most recent plan.
    bytes_max: u64,
    /// The log files whose copies are incomplete, in the order of loading.
    queue: VecDeque<u32>,
    /// The log file and the offset of the read in flight.
    reading: Option<(u32, u64)>,
    /// The buffer of the previous read, for reuse.
    buf: Option<AlignedBuf>,
    /// The memory of evicted segments, oldest first.
    spares: VecDeque<SpareMemory>,
    /// The log file whose copy gives way to the next new segment, if the budget cannot hold both.
    victim: Option<u32>,
}

/// The values of [`Warming::written_bytes`] and [`Warming::plans`] after a segment's newest write.
#[derive(Clone, Copy, Debug)]
struct NewestWrite {
    written_bytes: u64,
    plan: u64,
}

/// A segment that is cached or could be loaded.
#[derive(Clone, Copy, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "independent facts that the plan sorts by")]
struct Candidate {
    slot: u32,
    /// The size of a complete copy.
    bytes: u64,
    /// The size of the segment on disk.
    file_bytes: u64,
    live_bytes: u64,
    is_cached: bool,
    is_open: bool,
    is_in_tail: bool,
    is_packed: bool,
    wants_packing: bool,
}

impl Warming {
    /// `resumed` is the segment in which the log continues after startup.
    pub(crate) fn new(
        segments: SharedSegments,
        log_id: u128,
        options: &Options,
        resumed: Option<Segment>,
    ) -> Warming {
        let mut warming = Warming {
            cache: SegmentCache::new(segments),
            packer: Packer::new(log_id, options),
            plans: 0,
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
        self.cache.resident_bytes() + self.packer.resident_bytes() + self.spare_bytes()
    }

    pub(crate) fn take_prefault(&mut self) -> Option<Prefault> {
        let slot = self.grown.take()?;
        self.cache.prefault(slot)
    }

    pub(crate) fn evict(&mut self, slot: u32) {
        self.packer.forget(slot);
        self.spares.extend(self.cache.remove(slot));
        self.victim.take_if(|victim| *victim == slot);
        self.queue.retain(|queued| *queued != slot);
        self.tail.remove(&slot);
    }

    /// Evicts segments, queues loads and chooses a segment to pack, for a cache of at most
    /// `bytes_max`. `live_bytes` returns the bytes of current values in a log file, and `live_total`
    /// is their sum. `payload_bytes` is the total that the log has written.
    ///
    /// Returns the size that the cache will have once its loads and open segments are complete.
    pub(crate) fn plan(
        &mut self,
        slots: &SlotTable,
        payload_bytes: u64,
        bytes_max: u64,
        live_total: u64,
        live_bytes: &dyn Fn(u32) -> u64,
    ) -> u64 {
        if !self.is_enabled {
            return 0;
        }
        self.plans += 1;
        self.packer.observe_load(payload_bytes);
        for slot in self.packer.incomplete(live_bytes) {
            self.evict(slot);
        }
        let used_bytes = self.cache.filled_bytes() + self.packer.packed_bytes();
        let unused_bytes = self.cached_bytes() - self.spare_bytes() - used_bytes;
        let usable_bytes = bytes_max.saturating_sub(unused_bytes);
        self.tail.retain(|_, newest| self.written_bytes - newest.written_bytes < self.tail_bytes);
        let tail_bytes = self.tail.keys().filter_map(|slot| Some(self.cache.filled(*slot)?.end));
        let wanted_bytes = (self.slot_bytes + LIVE_BYTES_FACTOR * live_total).max(tail_bytes.sum());
        self.bytes_max = usable_bytes.min(wanted_bytes);
        let numbers = 0..slots.end();
        let mut candidates: Vec<Candidate> =
            numbers.filter_map(|slot| self.candidate(slots, slot, live_bytes(slot))).collect();
        candidates.sort_by_key(|it| {
            Reverse((it.is_cached, it.is_open, it.is_in_tail, it.density(), it.slot))
        });
        let (cached, loadable) = candidates.split_at(candidates.partition_point(|it| it.is_cached));
        let mut planned_bytes = usable_bytes;
        if !self.evict_excess(slots, cached, usable_bytes) {
            planned_bytes = self.admit_fitting(cached, loadable, usable_bytes, wanted_bytes);
            self.begin_packing(cached, bytes_max);
        }
        let is_full = planned_bytes + self.slot_bytes > bytes_max;
        let sparsest =
            cached.iter().rfind(|it| !it.is_open && self.cache.filled(it.slot).is_some());
        self.victim = sparsest.filter(|_| is_full).map(|it| it.slot);
        self.release_spares(bytes_max, wanted_bytes);
        planned_bytes + unused_bytes
    }

    /// When the next step of packing is due, if one is.
    pub(crate) fn next_due_us(&self) -> Option<u64> {
        self.packer.next_due_us()
    }

    pub(crate) fn is_packing_due(&self, now_us: u64) -> bool {
        self.packer.is_due(now_us)
    }

    /// Runs one step of packing. The memory of a replaced copy serves the next new segment.
    pub(crate) fn pack(&mut self, now_us: u64, index: &dyn CacheIndex) {
        if let Some((slot, packed)) = self.packer.step(now_us, index, self.plans) {
            self.tail.remove(&slot);
            self.spares.extend(self.cache.set_packed(slot, packed));
        }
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

    /// Evicts segments that exceed a limit or are too sparse, and returns whether there were any.
    /// `cached` is in the order of preference. Only `usable_bytes` limits the copies that are
    /// packed or about to be.
    fn evict_excess(&mut self, slots: &SlotTable, cached: &[Candidate], usable_bytes: u64) -> bool {
        let (mut total, mut whole, mut excess) = (0, 0, Vec::new());
        for it in cached {
            let is_wanted =
                it.live_bytes > it.bytes / LIVE_DIVISOR || it.is_in_tail || it.wants_packing;
            let is_useful = it.is_open || (is_wanted && slots.is_immutable(it.slot));
            let whole_bytes = if it.is_packed || it.wants_packing { 0 } else { it.bytes };
            if is_useful
                && total + it.bytes <= usable_bytes
                && whole + whole_bytes <= self.bytes_max
            {
                (total, whole) = (total + it.bytes, whole + whole_bytes);
            } else {
                excess.push(it.slot);
            }
        }
        for slot in &excess {
            self.evict(*slot);
        }
        !excess.is_empty()
    }

    /// Queues loads into the space that remains once the open segments are full, and returns the
    /// resulting size of all copies. Denser packed segments count toward `wanted_bytes` with their
    /// size on disk, so that packing does not lead to ever more loads.
    fn admit_fitting(
        &mut self,
        cached: &[Candidate],
        loadable: &[Candidate],
        usable_bytes: u64,
        wanted_bytes: u64,
    ) -> u64 {
        let final_bytes = |it: &Candidate| if it.is_open { self.slot_bytes } else { it.bytes };
        let mut total: u64 = cached.iter().map(final_bytes).sum();
        let mut on_disk: u64 = cached.iter().filter(|it| !it.is_packed).map(final_bytes).sum();
        let on_disk_of = |it: &Candidate| Candidate { bytes: it.file_bytes, ..*it };
        let mut packed: Vec<_> = cached.iter().filter(|it| it.is_packed).map(on_disk_of).collect();
        packed.sort_by_key(Candidate::density);
        let fits = |bytes: u64, limit: u64| bytes <= limit - limit / LOAD_SLACK_DIVISOR;
        for it in loadable {
            while let Some(denser) = packed.pop_if(|packed| packed.density() >= it.density()) {
                on_disk += denser.bytes;
            }
            if fits(total + it.bytes, usable_bytes) && fits(on_disk + it.bytes, wanted_bytes) {
                (total, on_disk) = (total + it.bytes, on_disk + it.bytes);
                self.admit(it.slot, it.bytes);
            }
        }
        total
    }

    /// Starts packing the sparsest segment that wants it, if both of its copies fit in `bytes_max`.
    fn begin_packing(&mut self, cached: &[Candidate], bytes_max: u64) {
        let used_bytes = self.cache.resident_bytes() + self.packer.packed_bytes();
        let sparsest = cached.iter().filter(|it| it.wants_packing).min_by_key(|it| it.density());
        if let Some(&Candidate { slot, live_bytes, file_bytes, .. }) = sparsest
            && let Some(copy) = self.cache.copy(slot)
        {
            let room = bytes_max.saturating_sub(used_bytes);
            self.packer.begin(slot, copy, live_bytes, file_bytes, room);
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

    fn spare_bytes(&self) -> u64 {
        self.spares.iter().map(SpareMemory::resident_bytes).sum()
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
        let (filled, packed) = (self.cache.filled(slot), self.packer.packed(slot));
        let sealed_end = slots.sealed_in(slot).map_or(self.slot_bytes, |segment| segment.end);
        let whole_bytes = filled.as_ref().map_or(sealed_end, |filled| filled.end);
        let (is_cached, newest) = (filled.is_some() || packed.is_some(), self.tail.get(&slot));
        let is_loadable = slots.is_immutable(slot) && live_bytes > whole_bytes / LIVE_DIVISOR;
        let wants_packing = match filled {
            _ if !slots.is_immutable(slot) => false,
            Some(filled) => filled.start == 0 && self.packer.wants_whole(live_bytes, filled.end),
            None => self.packer.wants_again(slot, live_bytes, self.plans),
        };
        let is_fresh = newest.is_some_and(|newest| self.plans - newest.plan < FRESH_PLANS);
        (is_cached || is_loadable).then_some(Candidate {
            slot,
            bytes: packed.map_or(whole_bytes, |packed| packed.resident_bytes),
            file_bytes: packed.map_or(whole_bytes, |packed| packed.file_bytes),
            live_bytes,
            is_cached,
            is_open: slots.is_open(slot),
            is_in_tail: newest.is_some(),
            is_packed: packed.is_some(),
            wants_packing: wants_packing && !is_fresh,
        })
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
            self.tail
                .insert(slot, NewestWrite { written_bytes: self.written_bytes, plan: self.plans });
        }
        Some(frame)
    }
}

impl Candidate {
    /// The live share of the segment, in 1/65,536.
    fn density(&self) -> u64 {
        (self.live_bytes << 16) / self.bytes.max(1)
    }
}
