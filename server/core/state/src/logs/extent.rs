//! An *extent*: consecutive batches of one log, which are trimmed, packed and released together.
//!
//! The [`Summary`] and the gaps are replicated, and the state hash covers only them. The [`Storage`]
//! is local: each node decides when it packs the batches of a closed extent into one value.
//!
//! Invariants:
//! - Only the last extent of a log can be open, and an open extent is never packed.
//! - A batch that is large or has several spans is an extent by itself.
//! - The limits below are part of the format.

use std::ops::RangeInclusive;

use engine::Location;
use engine::tree::allocation_bytes;
use protocol::{Batch, LogRetention, RecordsHeader};
use smallvec::SmallVec;

use super::gaps;
use crate::hash::{Domain, ItemHash, low_word};
use crate::log_format::Mark;
use crate::value::{Digest, Stored, ValueRef};

/// A batch of this size or more is an extent by itself, because the memory for an extent is less
/// than 1% of its size.
pub(crate) const LARGE_BATCH_BYTES: u32 = 32 << 10;
pub(crate) const EXTENT_BATCHES_MAX: u32 = 512;
const EXTENT_BYTES_MAX: u64 = 256 << 10;
/// An extent spans at most this fraction (1/N) of a retention limit, because retention deletes
/// whole extents.
const RETENTION_DIVISOR: u64 = 8;
/// An extent is packed if it has this many batches, and their average size is below
/// [`PACKED_AVERAGE_BYTES_MAX`]. Any other extent would gain too little from a second write.
const PACKED_BATCHES_MIN: u32 = 16;
const PACKED_AVERAGE_BYTES_MAX: u32 = 4 << 10;

#[derive(Clone, Debug)]
pub(crate) struct Extent {
    pub(super) summary: Summary,
    pub(super) gaps: Vec<u8>,
    pub(super) storage: Storage,
}

/// The replicated description of an extent.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct Summary {
    /// The positions of the first and the last message.
    pub(super) first: u64,
    pub(super) last: u64,
    /// The times of the first and the last batch.
    pub(super) first_ms: u64,
    pub(super) last_ms: u64,
    /// The revisions that stored the first and the last batch.
    pub(super) first_revision: u64,
    pub(super) last_revision: u64,
    /// The revision that closed the extent, or 0 while it is open.
    pub(super) closed_revision: u64,
    /// The totals of the log up to the end of the extent; see [`Mark`].
    pub(super) messages_end: u64,
    pub(super) bytes_end: u64,
    /// The sum of the [hashes](batch_hash) of the batches.
    pub(super) checksum: u64,
    pub(super) messages: u32,
    pub(super) bytes: u32,
    pub(super) batches: u32,
    /// The number of messages after the last gap.
    pub(super) contiguous: u32,
    /// The highest [timestamp](NewBatch::timestamp_ms) of a batch.
    pub(super) timestamp_ms: u64,
}

#[derive(Clone, Debug)]
pub(super) enum Storage {
    Batches(SmallVec<Element, 1>),
    /// One value in the [packed form](super::packed). The second field lets the self-check verify
    /// the value's length and checksum, which the state hash does not cover.
    Packed(Stored, u32),
}

/// One batch of an extent that is not packed. Its numbers are relative to the extent's first ones.
#[derive(Clone, Debug)]
pub(super) struct Element {
    /// Not used for the last batch, whose position is in the summary.
    pub(super) position: u32,
    pub(super) time_ms: u32,
    pub(super) revision: u32,
    pub(super) messages: u32,
    pub(super) value: Stored,
}

// A quiet log costs this much memory per batch.
const _: () = assert!(size_of::<Element>() == 32);

/// What a log records about a batch.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct BatchInfo {
    /// The position of the last message.
    pub position: u64,
    /// The time of the last message, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The revision that appended, restored or converted the batch.
    pub revision: u64,
    /// The offset after the last message. Offsets count the messages of one log, from 0.
    pub end_offset: u64,
    /// The number of messages.
    pub messages: u32,
}

/// A batch that a command adds to a log.
pub(crate) struct NewBatch<'a> {
    pub(crate) position: u64,
    pub(crate) mark: Mark,
    pub(crate) value: Stored,
    /// The positions of the messages if the batch has several spans. Empty for one span, and for a
    /// merged batch of release 0.1.6 that is converted without being read.
    pub(crate) spans: &'a [RangeInclusive<u64>],
    /// The highest timestamp that a Kafka producer has given to a record, or else the batch's time.
    pub(crate) timestamp_ms: u64,
}

impl NewBatch<'_> {
    fn is_small(&self) -> bool {
        let Mark { first, messages, bytes, .. } = self.mark;
        bytes < LARGE_BATCH_BYTES
            && bytes == self.value.bytes()
            && self.position - first + 1 == messages.into()
    }
}

impl Extent {
    /// Creates an extent with one batch, which `revision` stores.
    pub(super) fn new(batch: NewBatch<'_>, revision: u64) -> Extent {
        let Mark { first, time_ms, .. } = batch.mark;
        let summary = Summary {
            first,
            last: first - 1,
            first_ms: time_ms,
            first_revision: revision,
            closed_revision: if batch.is_small() { 0 } else { revision },
            ..Summary::default()
        };
        let mut extent =
            Extent { summary, gaps: Vec::new(), storage: Storage::Batches(SmallVec::new()) };
        extent.push(batch, revision);
        extent
    }

    /// Returns whether the extent can take `batch` as its next one.
    pub(super) fn has_room(&self, batch: &NewBatch<'_>, revision: u64, keep: LogRetention) -> bool {
        let (it, mark) = (&self.summary, &batch.mark);
        let fits = |number: u64, base| {
            number.checked_sub(base).is_some_and(|distance| u32::try_from(distance).is_ok())
        };
        self.is_open()
            && batch.is_small()
            && it.batches < EXTENT_BATCHES_MAX
            // A small batch that was compacted before its restore may have billions of offsets.
            && it.messages.saturating_add(mark.messages) <= RecordsHeader::COMPACTED_COUNT_MAX
            // The byte count starts again after a trim has emptied the log.
            && mark.bytes_end == it.bytes_end + u64::from(mark.bytes)
            && fits(batch.position, it.first)
            && fits(mark.time_ms, it.first_ms)
            && fits(revision, it.first_revision)
            && is_within_limits((it.bytes + mark.bytes).into(), mark.time_ms - it.first_ms, keep)
    }

    /// Adds a batch.
    ///
    /// Requires: the extent is new, or [has room](Extent::has_room).
    pub(super) fn push(&mut self, batch: NewBatch<'_>, revision: u64) {
        let NewBatch { position, mark, value, spans, timestamp_ms } = batch;
        let (it, whole) = (&mut self.summary, mark.first..=position);
        for span in if spans.is_empty() { std::slice::from_ref(&whole) } else { spans } {
            if *span.start() > it.last + 1 {
                gaps::push(&mut self.gaps, it.contiguous, span.start() - it.last - 1);
                it.contiguous = 0;
            }
            it.contiguous = it.contiguous.saturating_add(narrow(span.end() - span.start() + 1));
            it.last = *span.end();
        }
        let Mark { time_ms, messages, messages_end, bytes_end, .. } = mark;
        let info = BatchInfo { position, time_ms, revision, end_offset: messages_end, messages };
        it.checksum = it.checksum.wrapping_add(batch_hash(&info, value.bytes(), value.checksum()));
        (it.last_ms, it.last_revision) = (time_ms, revision);
        (it.messages_end, it.bytes_end) = (messages_end, bytes_end);
        it.timestamp_ms = it.timestamp_ms.max(timestamp_ms);
        it.messages += messages;
        it.bytes += mark.bytes;
        it.batches += 1;
        let element = Element {
            position: narrow(position - it.first),
            time_ms: narrow(time_ms - it.first_ms),
            revision: narrow(revision - it.first_revision),
            messages,
            value,
        };
        let Storage::Batches(elements) = &mut self.storage else {
            unreachable!("an open extent is not packed")
        };
        // Doubling would waste up to 32 bytes per batch in each of many short logs.
        if elements.len() == elements.capacity() {
            elements.reserve_exact(elements.len() / 4 + 3);
        }
        elements.push(element);
    }

    /// Splits an extent that is not packed after the batch at `position`. `revision` closes the first
    /// part. Returns `None` unless both parts have a batch.
    pub(super) fn split(&self, position: u64, revision: u64) -> Option<[Extent; 2]> {
        let mut parts = [None::<Extent>, None];
        for (info, mark, value) in self.batches_from(0) {
            let batch = NewBatch {
                position: info.position,
                mark,
                value: value.clone(),
                spans: &[],
                timestamp_ms: self.timestamp_ms().min(info.time_ms),
            };
            match &mut parts[usize::from(info.position > position)] {
                Some(part) => part.push(batch, info.revision),
                none => *none = Some(Extent::new(batch, info.revision)),
            }
        }
        let [Some(mut before), Some(mut after)] = parts else { return None };
        before.summary.closed_revision = revision;
        after.summary.closed_revision = self.summary.closed_revision;
        // The timestamps of single batches are unknown, so the retained part keeps the upper bound.
        after.summary.timestamp_ms = self.timestamp_ms();
        Some([before, after])
    }

    pub(crate) fn is_open(&self) -> bool {
        self.summary.closed_revision == 0
    }

    /// Returns whether every node packs this extent sooner or later.
    pub(super) fn is_packable(&self) -> bool {
        let Summary { batches, bytes, .. } = self.summary;
        !self.is_open()
            && batches >= PACKED_BATCHES_MIN
            && bytes / batches < PACKED_AVERAGE_BYTES_MAX
    }

    pub(super) fn is_packed(&self) -> bool {
        matches!(self.storage, Storage::Packed(..))
    }

    pub(super) fn awaits_packing(&self) -> bool {
        self.is_packable() && !self.is_packed()
    }

    /// Returns the storage of this extent's packed form.
    pub(super) fn packed_storage(&self, value: Stored) -> Storage {
        let guard = self.guard(&value);
        Storage::Packed(value, guard)
    }

    /// Returns the position of the last message.
    pub(crate) fn last(&self) -> u64 {
        self.summary.last
    }

    /// Returns the time of the first batch.
    pub(crate) fn first_time_ms(&self) -> u64 {
        self.summary.first_ms
    }

    /// Returns an upper bound on the timestamps that Kafka's consumers see in the extent.
    pub(crate) fn timestamp_ms(&self) -> u64 {
        self.summary.timestamp_ms
    }

    /// Describes the extent as if it were one batch.
    pub(crate) fn mark(&self) -> Mark {
        let Summary { first, last_ms, messages_end, bytes_end, messages, bytes, .. } = self.summary;
        Mark { first, time_ms: last_ms, messages_end, bytes_end, group: 0, messages, bytes }
    }

    /// Returns the position of the first message from `position` on, and the number of messages from
    /// there on. Returns `None` if the extent has no known gaps.
    pub(crate) fn seek(&self, position: u64) -> Option<(u64, u64)> {
        let Summary { first, last, messages, .. } = self.summary;
        let mut left = u64::from(messages);
        let mut ranges = gaps::ranges(&self.gaps, first..=last).filter(|_| !self.gaps.is_empty());
        ranges.find_map(|range| {
            let skipped = position.min(range.end() + 1).saturating_sub(*range.start());
            left = left.saturating_sub(skipped);
            (position <= *range.end()).then(|| (position.max(*range.start()), left))
        })
    }

    /// Iterates over the batches from the one that holds or follows `position`. A packed extent
    /// yields none.
    pub(crate) fn batches_from(
        &self,
        position: u64,
    ) -> impl Iterator<Item = (BatchInfo, Mark, &Stored)> {
        self.batches_at(self.index_from(position))
    }

    /// Returns the last batch below `position`, unless the extent is packed.
    pub(crate) fn batch_below(&self, position: u64) -> Option<(BatchInfo, Mark, &Stored)> {
        self.batches_at(self.index_from(position).checked_sub(1)?).next()
    }

    /// Describes the extent as its last batch, with the messages of all batches.
    pub(super) fn info(&self) -> BatchInfo {
        let Summary { last, last_ms, last_revision, messages_end, messages, .. } = self.summary;
        let (position, time_ms, revision) = (last, last_ms, last_revision);
        BatchInfo { position, time_ms, revision, end_offset: messages_end, messages }
    }

    /// Iterates over the stored values: the batches, or the packed form.
    pub(super) fn values(&self) -> impl Iterator<Item = &Stored> {
        let packed = if let Storage::Packed(value, _) = &self.storage { Some(value) } else { None };
        self.elements().iter().map(|element| &element.value).chain(packed)
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Stored> {
        let (elements, packed) = match &mut self.storage {
            Storage::Batches(elements) => (&mut elements[..], None),
            Storage::Packed(value, _) => (&mut [][..], Some(value)),
        };
        elements.iter_mut().map(|element| &mut element.value).chain(packed)
    }

    /// Returns the index in [`Extent::values`] of the value that ends at `position` or later, if it
    /// has this location and checksum.
    pub(super) fn index_of_value(
        &self,
        position: u64,
        at: Location,
        checksum: u32,
    ) -> Option<usize> {
        let index = self.index_from(position);
        let value = match &self.storage {
            Storage::Batches(elements) => &elements.get(index)?.value,
            Storage::Packed(value, _) => value,
        };
        (value.to_ref() == ValueRef::At(at) && value.checksum() == checksum).then_some(index)
    }

    pub(super) fn elements(&self) -> &[Element] {
        if let Storage::Batches(elements) = &self.storage { elements } else { &[] }
    }

    /// Hashes the replicated part. `log` has absorbed the log's name and ID.
    pub(super) fn hash(&self, log: ItemHash) -> u128 {
        let gaps = if self.gaps.is_empty() { 0 } else { engine::crc(&self.gaps) };
        let hash = log.words(self.summary.to_words()).word(gaps.into());
        self.summary.own_timestamp_ms().into_iter().fold(hash, ItemHash::word).finish()
    }

    /// Returns whether the local part matches the replicated part.
    pub(super) fn is_valid(&self) -> bool {
        if let Storage::Packed(value, guard) = &self.storage {
            return self.is_packable() && *guard == self.guard(value);
        }
        let mut sum = 0_u64;
        for (info, _, value) in self.batches_from(0) {
            if let Stored::Inline(digest, bytes) = value
                && Some(*digest) != digest_of(&bytes.slice)
            {
                return false;
            }
            sum = sum.wrapping_add(batch_hash(&info, value.bytes(), value.checksum()));
        }
        sum == self.summary.checksum && self.elements().len() == self.summary.batches as usize
    }

    /// Estimates the memory of the extent, without its inline values.
    pub(super) fn memory_bytes(&self) -> u64 {
        // A copy-on-write clone has other capacities, so the estimate uses only the lengths.
        let elements = self.elements().len();
        let elements = if elements > 1 { elements + elements / 8 + 2 } else { 0 };
        let gaps = if self.is_packed() { self.gaps.len() } else { self.gaps.len() * 3 / 2 };
        let heap = [elements * size_of::<Element>(), gaps];
        let heap = heap.into_iter().filter(|bytes| *bytes > 0).map(allocation_bytes);
        size_of::<Extent>() as u64 + heap.sum::<u64>()
    }

    fn guard(&self, value: &Stored) -> u32 {
        let words = [self.summary.checksum, value.bytes().into(), value.checksum().into()];
        narrow(low_word(ItemHash::new(Domain::Batch).words(words).finish()) >> 32)
    }

    /// Returns the index of the first element that ends at `position` or later.
    fn index_from(&self, position: u64) -> usize {
        let Some((_, earlier)) = self.elements().split_last() else { return 0 };
        if position > self.summary.last {
            return earlier.len() + 1;
        }
        earlier.partition_point(|it| self.summary.first + u64::from(it.position) < position)
    }

    fn batches_at(&self, index: usize) -> impl Iterator<Item = (BatchInfo, Mark, &Stored)> {
        let (it, elements) = (&self.summary, &self.elements()[index..]);
        let (mut messages_end, mut bytes_end) = (it.messages_end, it.bytes_end);
        for element in elements {
            messages_end = messages_end.wrapping_sub(element.messages.into());
            bytes_end = bytes_end.wrapping_sub(element.value.bytes().into());
        }
        (1..).zip(elements).map(move |(count, element)| {
            let Element { messages, value, .. } = element;
            let is_last = count == elements.len();
            let position = if is_last { it.last } else { it.first + u64::from(element.position) };
            let time_ms = it.first_ms.wrapping_add(element.time_ms.into());
            let revision = it.first_revision + u64::from(element.revision);
            let (messages, bytes) = (*messages, value.bytes());
            messages_end = messages_end.wrapping_add(messages.into());
            bytes_end = bytes_end.wrapping_add(bytes.into());
            let first = (position + 1).saturating_sub(messages.into());
            let mark = Mark { first, time_ms, messages_end, bytes_end, group: 0, messages, bytes };
            let mark = if it.batches == 1 { self.mark() } else { mark };
            (
                BatchInfo { position, time_ms, revision, end_offset: messages_end, messages },
                mark,
                value,
            )
        })
    }
}

impl Summary {
    pub(super) const WORDS: usize = 12;

    /// Returns the highest timestamp, unless it is the time of the last batch, as in a native log.
    pub(super) fn own_timestamp_ms(self) -> Option<u64> {
        (self.timestamp_ms != self.last_ms).then_some(self.timestamp_ms)
    }

    /// Returns all numbers except for the [timestamp](Summary::own_timestamp_ms).
    pub(super) fn to_words(self) -> [u64; Summary::WORDS] {
        let pair = |low: u32, high: u32| u64::from(low) | u64::from(high) << 32;
        [
            self.first,
            self.last,
            self.first_ms,
            self.last_ms,
            self.first_revision,
            self.last_revision,
            self.closed_revision,
            self.messages_end,
            self.bytes_end,
            self.checksum,
            pair(self.messages, self.bytes),
            pair(self.batches, self.contiguous),
        ]
    }

    pub(super) fn from_words(words: [u64; Summary::WORDS]) -> Summary {
        let [first, last, first_ms, last_ms, first_revision, last_revision, rest @ ..] = words;
        let [closed_revision, messages_end, bytes_end, checksum, sizes, counts] = rest;
        let pair = |word: u64| (narrow(word & u64::from(u32::MAX)), narrow(word >> 32));
        let ((messages, bytes), (batches, contiguous)) = (pair(sizes), pair(counts));
        Summary {
            first,
            last,
            first_ms,
            last_ms,
            first_revision,
            last_revision,
            closed_revision,
            messages_end,
            bytes_end,
            checksum,
            messages,
            bytes,
            batches,
            contiguous,
            timestamp_ms: last_ms,
        }
    }
}

/// Returns whether batches of `bytes` in total, which were stored within `span_ms`, may be deleted
/// together under the retention limits `keep`.
pub fn is_within_limits(bytes: u64, span_ms: u64, keep: LogRetention) -> bool {
    let share = |limit| if limit == 0 { u64::MAX } else { limit / RETENTION_DIVISOR };
    bytes <= EXTENT_BYTES_MAX.min(share(keep.bytes)) && span_ms <= share(keep.age_ms)
}

/// Returns whether a restore may store `batch` in one extent with others, if that extent then
/// has this number of batches and this size.
pub fn fits_extent(batch: &[u8], batches: u32, bytes: u64) -> bool {
    batch.len() < LARGE_BATCH_BYTES as usize
        && Batch::open(batch).is_ok_and(|it| it.summary().extent < it.summary().count)
        && batches <= EXTENT_BATCHES_MAX
        && is_within_limits(bytes, 0, LogRetention::default())
}

/// Hashes a batch with a value of this length and checksum.
pub(super) fn batch_hash(info: &BatchInfo, bytes: u32, checksum: u32) -> u64 {
    let BatchInfo { position, time_ms, revision, messages, .. } = *info;
    let value = u64::from(bytes) | u64::from(checksum) << 32;
    let words = [position, time_ms, revision, messages.into(), value];
    low_word(ItemHash::new(Domain::Batch).words(words).finish())
}

pub(super) fn digest_of(value: &[u8]) -> Option<Digest> {
    Digest::new(value.len(), engine::crc(value))
}

fn narrow(number: u64) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}
