//! Remembers the disk locations of overwritten values, so that lagging peers can still fetch them.
//!
//! An entry such as a compare-and-set needs the key's previous value. If a peer cannot read its own
//! copy, it requests the value by key and revision. This node may already have applied the entry
//! and overwritten the key. The old value is still on disk, because the older retained checkpoint,
//! or the log after it, references the value's log file. The location is therefore kept until that
//! checkpoint covers the entry too.
//!
//! Invariant: the log file of a recorded location has not been reused.

use std::collections::VecDeque;

use engine::{Location, ValueRequest};

/// Maximum number of recorded locations (5 MiB). The oldest are evicted first.
const COUNT_MAX: usize = 1 << 17;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Superseded {
    /// Index of the entry, such as a compare-and-set, that compared against the value and may have
    /// overwritten it.
    index: u64,
    /// The revision that wrote the value.
    revision: u64,
    location: Location,
    /// The CRC-32 of the key. One revision can write several keys, and the checksum tells their
    /// values apart.
    key_checksum: u32,
    value_bytes: u32,
    checksum: u32,
}

/// The disk locations of old values, kept so that lagging peers can fetch them. Each value was
/// compared, and possibly overwritten, by an applied entry such as a compare-and-set. The locations
/// are ordered by entry index.
#[derive(Debug, Default)]
pub(crate) struct SupersededValues {
    values: VecDeque<Superseded>,
}

impl SupersededValues {
    /// Records the location of a value before the entry at `index` compares and possibly overwrites
    /// it. `revision` is the revision that wrote the value.
    pub(crate) fn record(&mut self, index: u64, revision: u64, wanted: &ValueRequest) {
        // `forget_upto` relies on this order to drop each location before its file is reused.
        let is_in_order = self.values.back().is_none_or(|last| last.index <= index);
        assert!(is_in_order, "values are superseded in log order");
        if self.values.len() == COUNT_MAX {
            self.values.pop_front();
        }
        let &ValueRequest { location, ref key, value_bytes, checksum } = wanted;
        let key_checksum = engine::crc(key);
        self.values.push_back(Superseded {
            index,
            revision,
            location,
            key_checksum,
            value_bytes,
            checksum,
        });
    }

    /// Looks up the recorded location of the value that `revision` wrote to `key`. Returns a
    /// request to read the value, or `None` if no location is recorded.
    pub(crate) fn find(&self, key: &[u8], revision: u64) -> Option<ValueRequest> {
        let key_checksum = engine::crc(key);
        let matches =
            |value: &&Superseded| (value.revision, value.key_checksum) == (revision, key_checksum);
        let &Superseded { location, value_bytes, checksum, .. } =
            self.values.iter().rev().find(matches)?;
        let key = bytes::Bytes::copy_from_slice(key);
        Some(ValueRequest { location, key, value_bytes, checksum })
    }

    /// Forgets the locations that were recorded for entries up to `index`. Every retained
    /// checkpoint must cover those entries; the engine may then reuse the values' log files.
    pub(crate) fn forget_upto(&mut self, index: u64) {
        let kept_from = self.values.partition_point(|value| value.index <= index);
        self.values.drain(..kept_from);
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn wanted(key: &'static [u8], at: u64) -> ValueRequest {
        let (location, key) = (Location::new(1, at), Bytes::from_static(key));
        ValueRequest { location, key, value_bytes: 100, checksum: 7 }
    }

    #[test]
    fn location_is_kept_until_every_checkpoint_covers_its_entry() {
        let mut superseded = SupersededValues::default();
        superseded.record(10, 5, &wanted(b"a", 4096));
        superseded.record(10, 5, &wanted(b"b", 8192));
        superseded.record(12, 6, &wanted(b"a", 12288));
        assert_eq!(superseded.find(b"b", 5), Some(wanted(b"b", 8192)));
        assert_eq!((superseded.find(b"b", 6), superseded.find(b"c", 5)), (None, None));
        superseded.forget_upto(11);
        assert_eq!(superseded.find(b"a", 5), None);
        assert_eq!(superseded.find(b"a", 6), Some(wanted(b"a", 12288)));
    }

    #[test]
    fn oldest_locations_are_evicted_at_the_limit() {
        let mut superseded = SupersededValues::default();
        for index in 0..=COUNT_MAX as u64 {
            superseded.record(index, index, &wanted(b"a", 4096));
        }
        assert_eq!((superseded.find(b"a", 0), superseded.values.len()), (None, COUNT_MAX));
        assert!(superseded.find(b"a", 1).is_some());
    }
}
