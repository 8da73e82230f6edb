//! Rewrites values that were corrupt on the local disk and were fetched from a peer.
//!
//! The values go into value segments (log files that hold only values), and the state is updated
//! once they are durable. As in garbage collection, a value is relocated only if the state still
//! points to its old location. When the scrubber reports a corrupt slot (log file), all live values
//! in that slot are read, so that lost values are repaired before a client needs them.

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Engine, Location, SpaceLevel, ValueBatch, ValueRequest};
use state::State;

/// Maximum number of keys examined per tick while searching for the values in a corrupt log file.
const SCAN_KEYS_MAX: usize = 10_000;

/// Maximum number of values in one disk read that checks a corrupt log file.
const READ_COUNT: usize = 256;
const READ_BYTES: u64 = 1 << 20;

/// A value that was fetched from a peer and is being rewritten to the local disk.
#[derive(Debug)]
struct Rewrite {
    wanted: ValueRequest,
    /// The value's byte offset in its batch.
    start: usize,
}

/// Where the search for the values in corrupt log files continues: first the keys, then the logs.
#[derive(Debug)]
enum ScanPlace {
    Key(Vec<u8>),
    Log { name: Vec<u8>, id: u64, position: u64 },
}

impl Default for ScanPlace {
    fn default() -> ScanPlace {
        ScanPlace::Key(Vec::new())
    }
}

/// Finds and rewrites corrupt values.
#[derive(Debug, Default)]
pub(crate) struct ValueRepair {
    /// The values being rewritten, by the engine's batch ID.
    rewrites: BTreeMap<u64, Rewrite>,
    locations: BTreeSet<Location>,
    /// The corrupt log files that wait for the next scan over all keys. The scrubber reported them
    /// after the current scan began.
    corrupt_slots: BTreeSet<u32>,
    /// The corrupt log files that the current scan covers. The scan examines every key to find the
    /// values stored in these files.
    scanned_slots: BTreeSet<u32>,
    next: ScanPlace,
    is_reading: bool,
}

impl ValueRepair {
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
        if batch.len() > engine.entry_bytes_max() || !self.locations.insert(location) {
            return;
        }
        let id = engine.append_repaired_values(batch);
        self.rewrites.insert(id, Rewrite { wanted, start });
    }

    /// Whether the engine's batch `id` holds a value that is being repaired.
    pub(crate) fn writes(&self, id: u64) -> bool {
        self.rewrites.contains_key(&id)
    }

    /// Updates the location of a repaired value in the state. Called when the batch with the
    /// rewritten value has become durable.
    pub(crate) fn placed<D: Disk>(
        &mut self,
        engine: &mut Engine<D>,
        state: &mut State,
        id: u64,
        place: Location,
    ) {
        let Some(Rewrite { wanted, start }) = self.rewrites.remove(&id) else { return };
        let ValueRequest { location, key, checksum, .. } = wanted;
        self.locations.remove(&location);
        state.relocate(&key, location, place.plus(start), checksum);
        engine.commit_repaired_values(id);
    }

    /// Records that the scrubber found corruption in the log file `slot`.
    pub(crate) fn add_corrupt_slot(&mut self, slot: u32) {
        self.corrupt_slots.insert(slot);
    }

    /// Whether the search for values in corrupt log files can take another step. Returns `false` if
    /// there are no such files, or if the previous disk read is still in flight.
    pub(crate) fn is_scanning(&self) -> bool {
        let has_slots = !self.corrupt_slots.is_empty() || !self.scanned_slots.is_empty();
        has_slots && !self.is_reading
    }

    /// Returns the next batch of live values that are stored in corrupt log files. Each call
    /// continues a scan over all keys and logs.
    pub(crate) fn next_values(&mut self, state: &State) -> Vec<ValueRequest> {
        let mut wanted = Vec::new();
        if self.scanned_slots.is_empty() {
            self.scanned_slots = std::mem::take(&mut self.corrupt_slots);
            self.next = ScanPlace::default();
        }
        if self.scanned_slots.iter().all(|slot| state.live_bytes(*slot) == 0) {
            self.scanned_slots.clear();
            return wanted;
        }
        let (mut scanned, mut bytes) = (0, 0);
        // Takes a value, unless the step is complete.
        let mut take = |value: Option<ValueRequest>| {
            let has_room =
                scanned < SCAN_KEYS_MAX && wanted.len() < READ_COUNT && bytes < READ_BYTES;
            let value =
                value.filter(|it| has_room && self.scanned_slots.contains(&it.location.slot()));
            scanned += 1;
            bytes += value.as_ref().map_or(0, |value| u64::from(value.value_bytes));
            wanted.extend(value);
            has_room
        };
        let next = match &self.next {
            ScanPlace::Key(first) => {
                let mut keys = state.scan(first, None);
                let next = keys.find(|(key, item)| !take(item.value_request(&key.bytes())));
                let logs = ScanPlace::Log { name: Vec::new(), id: 0, position: 0 };
                Some(next.map_or(logs, |(key, _)| ScanPlace::Key(key.to_vec())))
            }
            ScanPlace::Log { name, id, position } => state.stored_logs(name).find_map(|log| {
                let first = match (log.name(), log.id()).cmp(&(name, *id)) {
                    Ordering::Less => return None,
                    Ordering::Equal => *position,
                    Ordering::Greater => 0,
                };
                let position =
                    log.values_from(first).find(|it| !take(it.request()))?.content.last.position;
                Some(ScanPlace::Log { name: log.name().to_vec(), id: log.id(), position })
            }),
        };
        match next {
            Some(next) => self.next = next,
            None => self.scanned_slots.clear(),
        }
        self.is_reading = !wanted.is_empty();
        wanted
    }

    /// Records that a batch of values in a corrupt log file has been checked. `lost` is the number
    /// of values that no node could supply.
    pub(crate) fn read_completed(&mut self, lost: usize) {
        self.is_reading = false;
        if lost > 0 {
            tracing::error!(
                lost,
                "values in a corrupt log file cannot be read on this node or on any peer"
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use state::Command;

    use super::*;
    use crate::testing::{Fixture, entry_of};

    #[test]
    fn scan_in_several_steps_returns_every_value_once() {
        // The inline values exceed the keys of one step, and the others exceed one read.
        let (inline, count) = (SCAN_KEYS_MAX + 1, SCAN_KEYS_MAX + 2 * READ_COUNT + 2);
        let (mut node, key) = (Fixture::follower(), |number| Bytes::from(format!("{number:05}")));
        for number in 0..count {
            let value = vec![7; if number < inline { 1 } else { 100 }].into();
            node.apply(&entry_of(0, &Command::Put { key: key(number), value }));
        }
        let (mut repair, mut found) = (ValueRepair::default(), Vec::new());
        repair.add_corrupt_slot(1);
        while repair.is_scanning() {
            found.extend(repair.next_values(&node.state.read()).into_iter().map(|it| it.key));
            repair.read_completed(0);
        }
        assert_eq!(found, (inline..count).map(key).collect::<Vec<_>>());
    }
}
