//! Rewrites values that were corrupt on the local disk and were fetched from a peer.
//!
//! The values go into value segments, and the state is updated once they are durable. As in garbage
//! collection, a value is relocated only if the state still points to its old location. When the
//! scrubber reports a corrupt slot, all live values in that slot are read, so that lost values are
//! repaired before a client needs them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Engine, Location, SpaceLevel, ValueBatch, ValueRequest};
use state::State;

use crate::values::Purpose;
use crate::{Outbox, Replica};

/// Keys scanned per tick.
const LOOK_COUNT: usize = 10_000;

/// Maximum number of values in one read.
const READ_COUNT: usize = 256;
const READ_BYTES: u64 = 1 << 20;

/// A value that is being rewritten.
#[derive(Debug)]
struct Moving {
    wanted: ValueRequest,
    /// The value's byte offset in its batch.
    start: usize,
}

/// Finds and rewrites corrupt values.
#[derive(Debug, Default)]
pub(crate) struct Mender {
    /// The values being rewritten, by the engine's batch ID.
    moving: BTreeMap<u64, Moving>,
    places: BTreeSet<Location>,
    /// Slots that the scrubber has reported since the current key scan began.
    found: BTreeSet<u32>,
    /// The slots whose values the current key scan looks for.
    looked_for: BTreeSet<u32>,
    next_key: Vec<u8>,
    is_reading: bool,
}

impl Mender {
    /// Rewrites a value that was fetched from a peer.
    pub(crate) fn write<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: &State,
        wanted: ValueRequest,
        value: &Bytes,
    ) {
        let ValueRequest { location, ref key, checksum, .. } = wanted;
        if !state.is_stored_at(key, location, checksum)
            || engine.space_level() != SpaceLevel::Plenty
        {
            return;
        }
        let mut batch = ValueBatch::default();
        let start = batch.push(key, value, checksum);
        if batch.len() > engine.entry_bytes_max() || !self.places.insert(location) {
            return;
        }
        let id = engine.append_repaired_values(batch);
        self.moving.insert(id, Moving { wanted, start });
    }

    /// Whether the engine's batch `id` holds a value that is being repaired.
    pub(crate) fn writes(&self, id: u64) -> bool {
        self.moving.contains_key(&id)
    }

    /// Points the state to a rewritten value once its batch is durable.
    pub(crate) fn placed<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: &mut State,
        (id, place): (u64, Location),
    ) {
        let Some(Moving { wanted, start }) = self.moving.remove(&id) else { return };
        let ValueRequest { location, key, checksum, .. } = wanted;
        self.places.remove(&location);
        state.relocate(&key, location, place.plus(start), checksum);
        engine.commit_repaired_values(id);
    }

    /// Records that the scrubber found corruption in `slot`.
    pub(crate) fn found(&mut self, slot: u32) {
        self.found.insert(slot);
    }

    /// Whether corrupt slots remain to be scanned and no read is in flight.
    pub(crate) fn is_looking(&self) -> bool {
        let has_slots = !self.found.is_empty() || !self.looked_for.is_empty();
        has_slots && !self.is_reading
    }

    /// Continues the key scan, and returns the next values to read from corrupt slots.
    pub(crate) fn look(&mut self, state: &State) -> Vec<ValueRequest> {
        let mut wanted = Vec::new();
        if self.looked_for.is_empty() {
            self.looked_for = std::mem::take(&mut self.found);
            self.next_key.clear();
        }
        if self.looked_for.iter().all(|slot| state.live_bytes(*slot) == 0) {
            self.looked_for.clear();
            return wanted;
        }
        let mut bytes = 0;
        for (looked, (key, item)) in state.scan(&self.next_key, None).enumerate() {
            if looked == LOOK_COUNT || wanted.len() == READ_COUNT || bytes >= READ_BYTES {
                self.next_key = key.to_vec();
                self.is_reading = !wanted.is_empty();
                return wanted;
            }
            let lies_there =
                |value: &ValueRequest| self.looked_for.contains(&value.location.slot());
            if let Some(value) = item.value_request(key).filter(lies_there) {
                bytes += u64::from(value.value_bytes);
                wanted.push(value);
            }
        }
        self.looked_for.clear();
        self.is_reading = !wanted.is_empty();
        wanted
    }

    /// Records that the scan's read has completed. `lost` values were unreadable on every node.
    pub(crate) fn looked(&mut self, lost: usize) {
        self.is_reading = false;
        if lost > 0 {
            tracing::error!(
                lost,
                "values in a corrupt log file cannot be read on this node or on any peer"
            );
        }
    }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Reads the next live values in slots that the scrubber reported as corrupt.
    pub(crate) fn look_for_lost(&mut self) {
        if self.is_replaying() || !self.mender.is_looking() {
            return;
        }
        let wanted = self.mender.look(&self.state.read());
        if !wanted.is_empty() {
            self.values.read(&mut self.engine, Purpose::Mend, wanted);
        }
    }
}
