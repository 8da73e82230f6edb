//! Packs the small batches of closed extents into one value each, which frees their memory and the
//! sparse segments that hold them.
//!
//! Packing is local to a node, and an extent is valid without it, so no producer ever waits for it.
//! One *round* at a time reads a few extents, writes them, and updates the state once they are
//! durable. An extent that is unreadable or too large for this node's log stays as it is.

use std::collections::VecDeque;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Engine, Location, ReadError, ValueBatch};
use state::PackTask;

use crate::context::Context;
use crate::input::Outbox;
use crate::space::has_space_for_history;
use crate::values::{Purpose, Values};

/// A round takes no further extent once it reads this many batches or bytes.
const ROUND_BATCHES_MAX: usize = 2_048;
const ROUND_BYTES_MAX: u64 = 1 << 20;
/// It also ends after this many extents, whose batches may all be inline.
const ROUND_EXTENTS_MAX: usize = 16;

#[derive(Debug, Default)]
pub(crate) struct Packer {
    /// The extents that are being read, each with its number of reads.
    reading: Vec<(PackTask, usize)>,
    /// The number of the newest read.
    last_read: u64,
    /// The values that wait for the disk, in the engine's order.
    writing: VecDeque<Write>,
}

/// A packed value that the engine has accepted.
#[derive(Debug)]
struct Write {
    id: u64,
    task: PackTask,
    /// The offset of the value's key in its batch of values.
    offset: usize,
    bytes: usize,
    checksum: u32,
}

impl Packer {
    /// Starts the next round, unless one is running or the disk is short of space.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        values: &mut Values,
    ) {
        let is_busy = !self.reading.is_empty() || !self.writing.is_empty();
        if is_busy
            || !cx.state.read().has_pack_task()
            || !cx.is_running()
            || !has_space_for_history(cx.engine)
        {
            return;
        }
        let (mut state, mut wanted, mut bytes) = (cx.state.write(), Vec::new(), 0);
        while self.reading.len() < ROUND_EXTENTS_MAX
            && wanted.len() < ROUND_BATCHES_MAX
            && bytes < ROUND_BYTES_MAX
            && let Some(mut task) = state.take_pack_task()
        {
            let reads = std::mem::take(&mut task.read.wanted);
            bytes += reads.iter().map(|it| u64::from(it.value_bytes)).sum::<u64>();
            self.reading.push((task, reads.len()));
            wanted.extend(reads);
        }
        drop(state);
        self.last_read += 1;
        if wanted.is_empty() {
            self.handle_read(cx.engine, self.last_read, Vec::new());
        } else {
            values.read(cx.engine, Purpose::Pack(self.last_read), wanted);
        }
    }

    /// Packs and writes the extents that the read with the number `read` has returned.
    pub(crate) fn handle_read(
        &mut self,
        engine: &mut Engine<impl Disk>,
        read: u64,
        results: Vec<Result<Bytes, ReadError>>,
    ) {
        if read != self.last_read {
            return;
        }
        let mut results = results.into_iter();
        for (task, reads) in std::mem::take(&mut self.reading) {
            let loaded: Vec<_> = results.by_ref().take(reads).flatten().collect();
            let Some(packed) = task.pack(&mut loaded.into_iter()) else { continue };
            let (mut batch, checksum) = (ValueBatch::default(), engine::crc(&packed));
            let offset = batch.push(task.key(), &packed, checksum);
            if batch.len() <= engine.entry_bytes_max() {
                let id = engine.append_packed_values(batch);
                self.writing.push_back(Write { id, task, offset, bytes: packed.len(), checksum });
            }
        }
    }

    /// Records that a batch of values is durable. Returns whether it holds a packed extent.
    pub(crate) fn handle_placed(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        id: u64,
        location: Location,
    ) -> bool {
        let Some(write) = self.writing.pop_front_if(|write| write.id == id) else { return false };
        let Write { task, offset, bytes, checksum, .. } = write;
        cx.state.write().set_packed(&task, bytes, checksum, location.plus(offset));
        cx.engine.commit_packed_values(id);
        true
    }
}
