//! A model of the caller's state: the live values and their locations. Test scripts checkpoint this
//! state, and the garbage collector moves its values.
//!
//! Each entry's payload is a unique key followed by its value. The entry's index selects a cell,
//! whose previous value becomes dead. Most cells are rarely overwritten (cold): their values long
//! outlive the rest of their log file, which gives the garbage collector work.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use crate::codec::crc;
use crate::types::{Location, ValueRequest};
use crate::values::batch::{StoredValue, value_footprint};
use crate::values::cleaner::ValueIndex;

/// Length of the key at the start of each payload. The rest is the value.
pub(super) const KEY_BYTES: usize = 16;
/// One in this many entries overwrites a long-lived (cold) value of the test model.
const COLD_EVERY: u64 = 4;
const COLD_CELLS: u64 = 7;
const HOT_CELLS: u64 = 2;

/// A live value and its location.
#[derive(Clone, Debug)]
pub(super) struct Value {
    /// The request that reads this value.
    pub(super) wanted: ValueRequest,
    /// The bytes that a read must return.
    pub(super) bytes: Bytes,
}

impl Value {
    /// The value in `payload`, which is stored at `location`. `None` if the value is empty.
    pub(super) fn of(location: Location, payload: &Bytes) -> Option<Value> {
        let bytes = payload.get(KEY_BYTES..).filter(|bytes| !bytes.is_empty())?;
        let wanted = ValueRequest {
            location,
            key: payload.slice(..KEY_BYTES),
            value_bytes: u32::try_from(bytes.len()).expect("a payload fits a frame"),
            checksum: crc(bytes),
        };
        Some(Value { wanted, bytes: payload.slice(KEY_BYTES..) })
    }
}

/// The model state after applying the log up to one entry.
#[derive(Clone, Default, Debug)]
pub(super) struct ModelState {
    /// Index of the last applied entry.
    pub(super) applied: u64,
    cells: BTreeMap<u64, Value>,
}

impl ModelState {
    /// Builds the model state of a peer's snapshot at index `applied`. The locations in `values`
    /// refer to this node's log files.
    pub(super) fn of_snapshot(applied: u64, values: Vec<Value>) -> ModelState {
        ModelState { applied, cells: (HOT_CELLS..).zip(values).collect() }
    }

    /// Applies the next entry to the model, which keeps one value in each of a few numbered cells.
    /// The entry's index selects a cell, and the entry's value overwrites that cell. An empty value
    /// clears the cell.
    pub(super) fn apply(&mut self, location: Location, payload: &Bytes) {
        self.applied += 1;
        let cell = cell_of(self.applied);
        match Value::of(location, payload) {
            Some(value) => self.cells.insert(cell, value),
            None => self.cells.remove(&cell),
        };
    }

    /// The live values.
    pub(super) fn values(&self) -> impl Iterator<Item = &Value> {
        self.cells.values()
    }

    /// The log files that store at least one live value of the model.
    pub(super) fn slots(&self) -> BTreeSet<u32> {
        self.values().map(|value| value.wanted.location.slot()).collect()
    }
}

fn cell_of(index: u64) -> u64 {
    if index.is_multiple_of(COLD_EVERY) {
        HOT_CELLS + index / COLD_EVERY % COLD_CELLS
    } else {
        index % HOT_CELLS
    }
}

impl ValueIndex for ModelState {
    fn live_bytes(&self, slot: u32) -> u64 {
        let there = self.values().filter(|value| value.wanted.location.slot() == slot);
        there.map(|value| value_footprint(KEY_BYTES, value.bytes.len()) as u64).sum()
    }

    fn values_of<'a>(&self, _: u8, payload: &'a [u8], show: &mut dyn FnMut(StoredValue<'a>)) {
        if let Some((key, value)) = payload.split_at_checked(KEY_BYTES) {
            show(StoredValue { start: 0, key, value, checksum: crc(value) });
        }
    }

    fn is_live(&self, key: &[u8], at: Location, checksum: u32) -> bool {
        self.values().any(|value| is_match(value, key, at, checksum))
    }

    fn relocate(&mut self, key: &[u8], from: Location, to: Location, checksum: u32) {
        let live = self.cells.values_mut().find(|value| is_match(value, key, from, checksum));
        if let Some(value) = live {
            value.wanted.location = to;
        }
    }
}

fn is_match(value: &Value, key: &[u8], at: Location, checksum: u32) -> bool {
    let ValueRequest { location, key: known, checksum: of_value, .. } = &value.wanted;
    *location == at && *of_value == checksum && known == key
}
