//! Selects the keys with the lowest mod revisions from an unsorted stream, within a memory limit.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_api::KeyValue;
use prost::Message;

/// The estimated memory of an entry in a window, in addition to its bytes.
const ENTRY_BYTES: usize = 128;

/// The place of a key in the exported file.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Position {
    pub(super) mod_revision: u64,
    key: Box<[u8]>,
}

/// The encoded keys that come next in the file.
///
/// Invariant: the window holds every offered key between `after` and `before`, so it has no gaps.
pub(super) struct SortWindow {
    records: BTreeMap<Position, Bytes>,
    bytes: usize,
    bytes_max: usize,
    /// The last key of the previous window.
    after: Option<Position>,
    /// The first key that was evicted.
    before: Option<Position>,
    written: u64,
}

impl SortWindow {
    /// Creates a window of `bytes_max` bytes. A single key may exceed that size.
    pub(super) fn new(bytes_max: usize) -> SortWindow {
        let records = BTreeMap::new();
        SortWindow { records, bytes: 0, bytes_max, after: None, before: None, written: 0 }
    }

    /// Returns the memory that a key takes in a window.
    pub(super) fn cost(record: &KeyValue) -> usize {
        ENTRY_BYTES + record.key.len() + record.encoded_len()
    }

    /// Adds a key if it belongs to this window, and evicts the last keys if the window is full.
    pub(super) fn offer(&mut self, record: &KeyValue) {
        let mod_revision = record.mod_revision.cast_unsigned();
        let position = Position { mod_revision, key: (*record.key).into() };
        if self.after.as_ref().is_some_and(|after| position <= *after)
            || self.before.as_ref().is_some_and(|before| position >= *before)
        {
            return;
        }
        self.bytes += SortWindow::cost(record);
        self.records.insert(position, record.encode_to_vec().into());
        while self.bytes > self.bytes_max && self.records.len() > 1 {
            let (position, record) = self.records.pop_last().expect("the window is not empty");
            self.bytes -= ENTRY_BYTES + position.key.len() + record.len();
            self.before = Some(position);
        }
    }

    /// Removes the key that comes first in the file.
    pub(super) fn pop_first(&mut self) -> Option<(Position, Bytes)> {
        let first = self.records.pop_first()?;
        self.written += 1;
        Some(first)
    }

    /// Prepares an empty window for the keys after `last`.
    pub(super) fn restart_after(&mut self, last: Position) {
        assert!(self.is_empty(), "a window is written completely before the next one");
        (self.bytes, self.after, self.before) = (0, Some(last), None);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
    }

    /// The number of keys that were removed with [`SortWindow::pop_first`], over all restarts.
    pub(super) fn written(&self) -> u64 {
        self.written
    }
}
