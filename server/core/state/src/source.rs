//! Resolves the values that an entry writes or compares to bytes and log locations.

use bytes::Bytes;
use engine::Location;
use protocol::Expiry;

use crate::item::{LoadedValues, NewValue};

/// The inputs for applying one log entry: its payload, its location in the log, and the stored
/// values that it compares.
#[derive(Clone, Copy, Debug)]
pub struct EntrySource<'a> {
    /// The encoded entry.
    pub payload: &'a [u8],
    /// The location of `payload` in this node's log.
    pub place: Location,
    /// The values that [`State::values_to_load`](crate::State::values_to_load) returned for this
    /// entry, or their [prefixes](crate::ComparedValue::prefix_of).
    pub loaded: &'a LoadedValues,
}

impl<'a> EntrySource<'a> {
    pub(crate) fn new_value<'v>(
        &self,
        key_offset: usize,
        bytes: &'v [u8],
        checksum: u32,
    ) -> NewValue<'v> {
        let place = self.place.plus(key_offset);
        NewValue { bytes, checksum, place, end: Some(Expiry::Never) }
    }

    /// Returns the bytes of a log-stored value. `location` points to `key`, and the value follows
    /// the key. The bytes come from the entry being applied or from the preloaded values.
    pub(crate) fn value_at(&self, key: &[u8], location: Location, value_bytes: u32) -> &'a [u8] {
        let loaded = || self.loaded.get(&location).map(Bytes::as_ref);
        let value = self.own_value_at(key, location, value_bytes).or_else(loaded);
        value.expect("compared values are loaded before the entry is applied")
    }

    fn own_value_at(&self, key: &[u8], location: Location, value_bytes: u32) -> Option<&'a [u8]> {
        if location.slot() != self.place.slot() {
            return None;
        }
        let within = location.offset().checked_sub(self.place.offset())?;
        let start = usize::try_from(within).ok()? + key.len();
        self.payload.get(start..start + value_bytes as usize)
    }
}
