//! Copies values out of sparse slots, into the log files of the runs.
//!
//! It reads the values, writes them in batches, and updates the state once all are durable. A value
//! that is unreadable or too large stays where it is, and its run then keeps that slot.

use std::collections::VecDeque;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Engine, Location, ReadError, ValueBatch, ValueRequest, value_footprint};
use parking_lot::RwLock;
use state::{CopiedValue, State};

use crate::values::{Purpose, Values};

/// The target size of one write.
const BATCH_BYTES: usize = 512 << 10;

/// The values of one batch, each with its offset in the batch.
type BatchValues = Vec<(ValueRequest, usize)>;

#[derive(Debug, Default)]
pub(super) struct Copier {
    /// The values that are being read.
    reading: Vec<ValueRequest>,
    /// The number of the newest read.
    last_read: u64,
    /// The batches that wait for the disk, with the engine's IDs and in its order.
    writing: VecDeque<(u64, BatchValues)>,
    copied: Vec<CopiedValue>,
}

impl Copier {
    /// Whether values are being read or written.
    pub(super) fn is_busy(&self) -> bool {
        !self.reading.is_empty() || !self.writing.is_empty()
    }

    /// Starts to copy `wanted`.
    ///
    /// Requires: the copier is not busy.
    pub(super) fn start(
        &mut self,
        engine: &mut Engine<impl Disk>,
        values: &mut Values,
        wanted: Vec<ValueRequest>,
    ) {
        assert!(!self.is_busy(), "one copy at a time");
        self.last_read += 1;
        self.reading.clone_from(&wanted);
        values.read(engine, Purpose::SparseValues(self.last_read), wanted);
    }

    /// Writes the values that the read with the number `read` has returned.
    pub(super) fn handle_read(
        &mut self,
        engine: &mut Engine<impl Disk>,
        read: u64,
        results: Vec<Result<Bytes, ReadError>>,
    ) {
        if read != self.last_read {
            return;
        }
        let bytes_max = engine.entry_bytes_max();
        let mut batches: Vec<(ValueBatch, BatchValues)> = Vec::new();
        for (request, result) in std::mem::take(&mut self.reading).into_iter().zip(results) {
            let bytes = value_footprint(request.key.len(), request.value_bytes as usize);
            let Some(value) = result.ok().filter(|_| bytes <= bytes_max) else { continue };
            if batches.last().is_none_or(|(it, _)| it.len() + bytes > BATCH_BYTES.min(bytes_max)) {
                batches.push(Default::default());
            }
            let (batch, values) = batches.last_mut().expect("a batch has room");
            let offset = batch.push(&request.key, &value, request.checksum);
            values.push((request, offset));
        }
        let append = |(batch, values)| (engine.append_history_values(batch), values);
        self.writing.extend(batches.into_iter().map(append));
    }

    /// Records that a batch of values is durable. Returns whether it holds copies.
    pub(super) fn handle_placed(
        &mut self,
        engine: &mut Engine<impl Disk>,
        state: &RwLock<State>,
        id: u64,
        location: Location,
    ) -> bool {
        let Some((_, values)) = self.writing.pop_front_if(|(first, _)| *first == id) else {
            return false;
        };
        let copy = |(from, offset)| CopiedValue { from, to: location.plus(offset) };
        self.copied.extend(values.into_iter().map(copy));
        // The batches have consecutive IDs, so no commit of a run releases one of them early.
        if self.writing.is_empty() {
            state.write().use_copies(&std::mem::take(&mut self.copied));
            engine.commit_history_values(id);
        }
        true
    }

    /// Gives up the copy. Returns the ID of its last batch, which the caller must commit.
    pub(super) fn abandon(&mut self) -> Option<u64> {
        (self.reading, self.copied) = Default::default();
        std::mem::take(&mut self.writing).back().map(|(id, _)| *id)
    }
}
