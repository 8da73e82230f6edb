//! Builds the [packed](super::packed) copy of a cached segment from its current copy, in bounded
//! steps and without I/O. The current copy serves reads until the packed one is complete.
//!
//! A value that is left out is read from disk, so no decision here affects correctness.

use std::sync::Arc;

use crate::codec::crc;
use crate::disk::region::Region;
use crate::segment::frame::{LogTag, Record, RecordKind};
use crate::segment::header::{FirstBlock, SegmentHeader};
use crate::segment::reader::{SegmentReader, Step};
use crate::types::Location;
use crate::values::batch::{StoredValue, value_footprint, values_in};
use crate::values::packed::{Packed, PackedWriter};
use crate::values::segment_cache::SharedCopy;

/// One step ends with the frame or block that takes it beyond this many bytes, without padding.
const STEP_BYTES: usize = 256 << 10;
/// What a step is charged for each frame or block, beyond its content.
const UNIT_BYTES: usize = 256;

/// The segment cache's view of the caller's state.
pub trait CacheIndex {
    /// See [`crate::ValueIndex::values_of`].
    fn values_of<'a>(&self, kind: u8, payload: &'a [u8], show: &mut dyn FnMut(StoredValue<'a>));

    /// Returns who may still read `value`, which is stored at `at`.
    fn usage(&self, value: &StoredValue<'_>, at: Location) -> ValueUsage;
}

/// Who may still read a stored value.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ValueUsage {
    /// The value is the current one of its key.
    Live,
    /// The value was superseded so recently that a watch or a paged list is likely to read it.
    Recent,
    /// A read of the value is unlikely or impossible.
    Dead,
}

/// The packing of one segment.
#[derive(Debug)]
pub(super) struct Packing {
    source: Source,
    output: Output,
}

#[derive(Debug)]
enum Source {
    Frames(Arc<Region>, Box<SegmentReader>),
    /// An older packed copy, and its next block.
    Packed(Arc<Packed>, usize),
    /// A segment with a corrupt header, whose values cannot be found.
    Nothing,
}

#[derive(Debug)]
struct Output {
    slot: u32,
    writer: PackedWriter,
    /// How many more bytes of superseded values the copy may keep.
    recent_bytes_left: u64,
}

impl Packing {
    /// Starts packing the complete `copy` of log file `slot`, which has at most `live_bytes` of live
    /// values. Returns `None` if the process cannot map more memory.
    pub(super) fn new(
        slot: u32,
        copy: SharedCopy,
        log_id: u128,
        slot_bytes: u64,
        live_bytes: u64,
        recent_bytes_max: u64,
    ) -> Option<Packing> {
        let writer = PackedWriter::new(usize::try_from(live_bytes + recent_bytes_max).ok()?)?;
        let source = match copy {
            SharedCopy::Packed(packed) => Source::Packed(packed, 0),
            SharedCopy::Whole(region) => {
                let bytes = region.get(0, region.filled().end)?;
                match SegmentHeader::classify(bytes, log_id, slot, slot_bytes) {
                    FirstBlock::Segment(header) => {
                        let limit = bytes.len() as u64;
                        let reader = SegmentReader::new(LogTag::of(log_id), &header, limit);
                        Source::Frames(region, Box::new(reader))
                    }
                    FirstBlock::Blank | FirstBlock::Bad(_) => Source::Nothing,
                }
            }
        };
        let output = Output { slot, writer, recent_bytes_left: recent_bytes_max };
        Some(Packing { source, output })
    }

    pub(super) fn slot(&self) -> u32 {
        self.output.slot
    }

    /// The most memory that the new copy's values can take.
    pub(super) fn capacity(&self) -> u64 {
        self.output.writer.capacity()
    }

    /// Runs one step, and returns whether the copy is complete.
    pub(super) fn step(&mut self, index: &dyn CacheIndex) -> bool {
        let (mut bytes, mut records) = (0, Vec::new());
        while bytes < STEP_BYTES {
            let Some(content) = self.take_next(index, &mut records) else { return true };
            bytes += UNIT_BYTES + content;
        }
        self.output.writer.flush();
        false
    }

    pub(super) fn finish(self) -> Packed {
        self.output.writer.finish()
    }

    /// Handles the next frame or block, and returns the size of its content. Returns `None` at the
    /// end of the source.
    fn take_next(&mut self, index: &dyn CacheIndex, records: &mut Vec<Record>) -> Option<usize> {
        match &mut self.source {
            Source::Nothing => None,
            Source::Packed(packed, next) => {
                let block = std::mem::replace(next, *next + 1);
                let mut bytes = 0;
                for (start, key_parts, value) in packed.values_in(block) {
                    let key = key_parts.concat();
                    bytes += key.len() + value.len();
                    self.output.offer(
                        index,
                        0,
                        StoredValue { start, key: &key, value, checksum: crc(value) },
                    );
                }
                packed.blocks().contains(&block).then_some(bytes)
            }
            Source::Frames(region, reader) => {
                let segment = region.get(0, region.filled().end)?;
                records.clear();
                match reader.step(segment.get(usize::try_from(reader.offset()).ok()?..)?, records) {
                    Step::Frame(frame) => {
                        let offset = usize::try_from(frame.offset).ok()?;
                        for record in records.iter().filter(|record| record.is_intact) {
                            let start = offset + record.start;
                            let payload = segment.get(start..start + record.bytes)?;
                            self.output.offer_record(index, record.kind, start, payload);
                        }
                        Some(frame.header.body_bytes as usize)
                    }
                    Step::Bad(_) => Some(STEP_BYTES),
                    Step::Wait | Step::End => None,
                }
            }
        }
    }
}

impl Output {
    fn offer_record(
        &mut self,
        index: &dyn CacheIndex,
        kind: RecordKind,
        offset: usize,
        payload: &[u8],
    ) {
        let mut offer = |value| self.offer(index, offset, value);
        match kind {
            RecordKind::Entry(kind) | RecordKind::Repair(kind) => {
                index.values_of(kind, payload, &mut offer);
            }
            RecordKind::Values => values_in(payload).filter_map(Result::ok).for_each(offer),
            RecordKind::Reset | RecordKind::Truncate => {}
        }
    }

    /// Keeps `value` if it is still wanted. Its start counts from `offset` of the log file.
    fn offer(&mut self, index: &dyn CacheIndex, offset: usize, value: StoredValue<'_>) {
        let offset = offset + value.start;
        let bytes = value_footprint(value.key.len(), value.value.len()) as u64;
        match index.usage(&value, Location::new(self.slot, offset as u64)) {
            ValueUsage::Live => {}
            ValueUsage::Recent if bytes <= self.recent_bytes_left => {
                self.recent_bytes_left -= bytes;
            }
            ValueUsage::Recent | ValueUsage::Dead => return,
        }
        self.writer.push(offset, value.key, value.value);
    }
}
