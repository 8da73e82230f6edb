//! Tracks the part of a peer's snapshot that has been received and stored, in checkpoint format. A
//! node that persists this part can resume the download after a restart.
#![deny(clippy::indexing_slicing)]

use std::collections::BTreeSet;

use crate::history::RevisionMeta;
use crate::item::Item;
use crate::logs::LogsRecord;
use crate::record_size::located_bytes;
use crate::snapshot::records::{Framing, Kind, encode_item, encode_newest, encode_revision_meta};
use crate::value::{Stored, ValueRef};

/// The progress of a snapshot download since the last call of [`ReceivedPrefix::take`].
#[derive(Debug, Default)]
pub struct ReceivedPrefix {
    /// The newly received records, in checkpoint format.
    pub bytes: Vec<u8>,
    /// The log slots (log files) that store the large values of the newly received records.
    pub slots: BTreeSet<u32>,
    /// The offset in the snapshot stream up to which everything is stored.
    pub upto: u64,
}

impl ReceivedPrefix {
    /// Appends bytes that are identical in a checkpoint and in a snapshot.
    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.upto += bytes.len() as u64;
    }

    pub(super) fn add_revision_meta(&mut self, framing: Framing, meta: RevisionMeta) {
        let mut record = Vec::new();
        framing.put(Kind::RevisionMeta, &mut record, |out| encode_revision_meta(meta, out));
        self.add(&record);
    }

    /// Appends the record of an item whose value is inline or has already been written to this
    /// node's log.
    pub(super) fn add_item(&mut self, framing: Framing, kind: Kind, key: &[u8], item: &Item) {
        let before = self.bytes.len();
        // An item lacks its value only in a change record that refers to the key's current value.
        let encode = if item.lacks_value() { encode_newest } else { encode_item };
        framing.put(kind, &mut self.bytes, |out| encode(key, item, out));
        self.upto += (self.bytes.len() - before) as u64;
        self.add_value(&item.value);
    }

    /// Appends a record of a log, whose large values have been written to this node's log.
    pub(super) fn add_log_record(&mut self, framing: Framing, record: &LogsRecord) {
        let before = self.bytes.len();
        framing.put(record.kind(), &mut self.bytes, |out| record.encode(out));
        self.upto += (self.bytes.len() - before) as u64;
        record.values().for_each(|value| self.add_value(value));
    }

    /// Counts the bytes of a value whose record has only its location.
    fn add_value(&mut self, value: &Stored) {
        if let ValueRef::At(location) = value.to_ref() {
            self.upto += located_bytes(value.bytes());
            self.slots.insert(location.slot());
        }
    }

    /// Takes the progress since the last call, for the caller to persist. The result holds the new
    /// records and the log files that store their values. `upto` is not reset.
    #[must_use]
    pub fn take(&mut self) -> ReceivedPrefix {
        let upto = self.upto;
        ReceivedPrefix {
            upto,
            ..std::mem::replace(self, ReceivedPrefix { upto, ..ReceivedPrefix::default() })
        }
    }
}
