//! Models an incoming snapshot. Each value is written as its own batch before the snapshot's
//! checkpoint begins.

use std::collections::VecDeque;

use bytes::Bytes;

use super::model::{KEY_BYTES, ModelState, Value};
use super::oracle::payload;
use super::world::World;
use crate::codec::crc;
use crate::types::{Location, Position};
use crate::values::batch::ValueBatch;

/// A value of a simulated incoming snapshot, queued for writing but not durable yet.
struct Waiting {
    /// The ID of the write batch that contains the value, as returned by `Engine::append_values`.
    id: u64,
    /// Offset of the value's key in the batch.
    start: usize,
    payload: Bytes,
}

/// The pending and the durable values of an incoming snapshot.
pub(super) struct Snapshot {
    waiting: VecDeque<Waiting>,
    placed: Vec<Value>,
}

impl Snapshot {
    /// Creates a simulated incoming snapshot, and queues its `count` values of `bytes` each for
    /// writing. `name` seeds the generated keys and values, and must differ from that of every
    /// other snapshot.
    pub(super) fn queue(world: &mut World, name: Position, count: u64, bytes: usize) -> Snapshot {
        let bytes = bytes.min(world.engine().entry_bytes_max() / 2);
        let queue = |number: u64| {
            // Generate this value's key and content. `payload` derives its bytes from a write
            // number, and log entries use small write numbers. Passing the bitwise complement of
            // `number` therefore gives a key that differs from the key of every log entry.
            let payload = payload(!number, name, KEY_BYTES + bytes);
            let (key, value) = payload.split_at(KEY_BYTES);
            let mut batch = ValueBatch::default();
            let start = batch.push(key, value, crc(value));
            Waiting { id: world.engine().append_values(batch), start, payload }
        };
        Snapshot { waiting: (0..count).map(queue).collect(), placed: Vec::new() }
    }

    /// Records that the snapshot value in write batch `id` is durable at `location`. Ignores
    /// batches of an aborted snapshot.
    pub(super) fn place(&mut self, id: u64, location: Location) {
        let next = self.waiting.pop_front_if(|next| next.id == id);
        if let Some(Waiting { start, payload, .. }) = next {
            self.placed.extend(Value::of(location.plus(start), &payload));
        }
    }

    /// Whether every value is durable and has a location.
    pub(super) fn is_placed(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Converts the received snapshot into the test's model of the application state at log index
    /// `index`.
    pub(super) fn into_model(self, index: u64) -> ModelState {
        ModelState::of_snapshot(index, self.placed)
    }
}
