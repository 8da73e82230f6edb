//! Batches the large values of a peer's snapshot for writing to this node's disk, outside the Raft
//! log.
//!
//! An item must wait until its value has been written. All later records queue behind it, so
//! records are added to the state in arrival order. A batch therefore also ends once the records
//! behind its first value take as much memory as a full batch.

use std::collections::VecDeque;

use engine::tree::Key;
use engine::{Location, ValueBatch, value_footprint};
use smallvec::SmallVec;

use super::items::DecodedItem;
use super::received::ReceivedPrefix;
use super::reuse::{NOT_REUSABLE, ReusableValues};
use crate::history::RevisionMeta;
use crate::item::{INLINE_BYTES_MAX, Item};
use crate::log_format::LogKeys;
use crate::logs::{LogValue, LogsRecord};
use crate::snapshot::records::{Framing, Kind, Problem};
use crate::value::ValueRef;

/// The queue is backlogged once its records take as much memory as this many full batches.
const BACKLOG_BATCHES: usize = 64;

pub(super) struct ValueBatcher {
    batch_bytes_max: usize,
    /// The batch of values that is being filled. `number` counts the batches before it.
    batch: ValueBatch,
    number: u64,
    /// Full batches that the caller has not taken yet.
    pub(super) full: VecDeque<ValueBatch>,
    /// The number of value batches that the caller has written to the log.
    placed: u64,
    /// The records that are not yet added to the state, in arrival order. The first one is waiting
    /// for its value to be written to the log.
    waiting: VecDeque<Waiting>,
    /// The memory of the records in `waiting`, and of those from the first value in `batch` on.
    waiting_bytes: usize,
    batch_record_bytes: usize,
    pub(super) received: ReceivedPrefix,
    /// Whether the current input replays records that were received before a restart.
    pub(super) is_resuming: bool,
    pub(super) reusable: Option<Box<ReusableValues>>,
    /// The total length of the reused values that the caller has not counted yet.
    pub(super) reused_bytes: u64,
}

/// A decoded snapshot record. It is added to the state once its value and all earlier values have
/// been written to the log.
pub(super) enum Ready {
    Item(Kind, Key, Item),
    Log(LogsRecord),
    /// The time and user of the changes that follow.
    RevisionMeta(RevisionMeta),
}

struct Waiting {
    ready: Ready,
    /// Where the record's values that have no location yet are buffered, each as a batch number and
    /// an offset in that batch.
    values: SmallVec<(u64, usize), 1>,
}

impl Ready {
    /// Estimates the memory of the record in the queue.
    fn queued_bytes(&self) -> usize {
        let heap_bytes = match self {
            Ready::Item(_, key, item) => {
                let value_bytes = item.value.bytes() as usize;
                key.as_slice().len() + if value_bytes > INLINE_BYTES_MAX { 0 } else { value_bytes }
            }
            Ready::Log(record) => record.memory_bytes(),
            Ready::RevisionMeta(_) => 0,
        };
        size_of::<Waiting>() + heap_bytes
    }
}

impl ValueBatcher {
    pub(super) fn new(batch_bytes_max: usize) -> ValueBatcher {
        ValueBatcher {
            batch_bytes_max,
            batch: ValueBatch::default(),
            number: 0,
            full: VecDeque::new(),
            placed: 0,
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            batch_record_bytes: 0,
            received: ReceivedPrefix::default(),
            is_resuming: false,
            reusable: None,
            reused_bytes: 0,
        }
    }

    pub(super) fn is_done(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Whether the input should pause. A batch is then waiting for its location.
    pub(super) fn is_backlogged(&self) -> bool {
        self.placed < self.number && self.waiting_bytes / BACKLOG_BATCHES > self.batch_bytes_max
    }

    /// Estimates the heap bytes of the queue and of the progress that is not saved yet.
    pub(super) fn memory_bytes(&self) -> u64 {
        (self.waiting_bytes + self.batch.len() + self.received.bytes.len()) as u64
    }

    /// Queues an item, and appends its value to the current batch if it is large.
    pub(super) fn add(&mut self, kind: Kind, decoded: DecodedItem<'_>) -> Result<(), Problem> {
        let DecodedItem { key, mut item, value } = decoded;
        if kind == Kind::Key && item.lacks_value() && value.is_empty() {
            let location = self.reusable.as_ref().and_then(|own| own.locate(key, &item));
            item.value.set_storage(ValueRef::At(location.ok_or(NOT_REUSABLE)?));
            self.reused_bytes += u64::from(item.value.bytes());
        }
        let checksum = item.value.checksum();
        let is_long = value.len() > INLINE_BYTES_MAX;
        let values = is_long.then(|| self.add_value(key, value, checksum)).into_iter().collect();
        self.queue(Waiting { ready: Ready::Item(kind, Key::new(key), item), values });
        Ok(())
    }

    /// Queues a record of `log`. `large` are the values that its extent has no location for.
    pub(super) fn add_log_record(&mut self, log: LogKeys<'_>, record: LogsRecord, large: &[&[u8]]) {
        let mut values = SmallVec::new();
        if let LogsRecord::Extent(extent) = &record {
            let is_large = |it: &LogValue<'_>| it.item.value_bytes as usize > INLINE_BYTES_MAX;
            for (value, bytes) in extent.values_from(log, 0).filter(is_large).zip(large) {
                values.push(self.add_value(value.key(), bytes, value.item.checksum));
            }
        }
        self.queue(Waiting { ready: Ready::Log(record), values });
    }

    pub(super) fn add_revision_meta(&mut self, meta: RevisionMeta) {
        self.queue(Waiting { ready: Ready::RevisionMeta(meta), values: SmallVec::new() });
    }

    fn queue(&mut self, waiting: Waiting) {
        let bytes = waiting.ready.queued_bytes();
        self.waiting.push_back(waiting);
        self.waiting_bytes += bytes;
        if !self.batch.is_empty() {
            self.batch_record_bytes += bytes;
            if self.batch_record_bytes > self.batch_bytes_max {
                self.end_batch();
            }
        }
    }

    /// Appends a value to the current batch. Returns the batch number and the offset of the key in
    /// the batch.
    fn add_value(&mut self, key: &[u8], value: &[u8], checksum: u32) -> (u64, usize) {
        let bytes = value_footprint(key.len(), value.len());
        if self.batch.len() + bytes > self.batch_bytes_max {
            self.end_batch();
        }
        (self.number, self.batch.push(key, value, checksum))
    }

    pub(super) fn end_batch(&mut self) {
        if !self.batch.is_empty() {
            self.full.push_back(std::mem::take(&mut self.batch));
            (self.number, self.batch_record_bytes) = (self.number + 1, 0);
        }
    }

    /// Assigns locations to the values of the oldest pending batch, which was written at `place`.
    pub(super) fn set_batch_location(&mut self, place: Location) {
        for Waiting { ready, values } in &mut self.waiting {
            let placed = values.partition_point(|(number, _)| *number == self.placed);
            let mut locations =
                values.drain(..placed).map(|(_, start)| ValueRef::At(place.plus(start)));
            match ready {
                Ready::Item(_, _, item) => locations.for_each(|at| item.value.set_storage(at)),
                Ready::Log(record) if placed > 0 => {
                    record
                        .missing_values()
                        .zip(&mut locations)
                        .for_each(|(it, at)| it.set_storage(at));
                }
                Ready::Log(_) | Ready::RevisionMeta(_) => {}
            }
        }
        self.placed += 1;
    }

    /// Dequeues the next record, unless its value has not been written to the log yet.
    pub(super) fn next(&mut self, framing: Framing) -> Option<Ready> {
        let waiting = self.waiting.pop_front_if(|waiting| waiting.values.is_empty())?;
        self.waiting_bytes -= waiting.ready.queued_bytes();
        match &waiting.ready {
            Ready::Item(kind, key, item) => {
                self.received.add_item(framing, *kind, key.as_slice(), item);
            }
            Ready::Log(record) => self.received.add_log_record(framing, record),
            Ready::RevisionMeta(meta) => self.received.add_revision_meta(framing, *meta),
        }
        Some(waiting.ready)
    }
}
