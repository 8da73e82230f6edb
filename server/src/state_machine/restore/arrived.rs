//! What has arrived of a peer's snapshot and has its place here, in the form of a checkpoint: whoever keeps it can go on
//! from there after a restart.
#![deny(clippy::indexing_slicing)]

use super::super::history::Stamp;
use super::super::item::Item;
use super::super::snapshot::records::{
    Framing, Kind, encode_item, encode_newest, encode_stamp, located_bytes,
};
use std::collections::BTreeSet;

/// See the module.
#[derive(Debug, Default)]
pub struct Arrived {
    /// What was added since it was taken last.
    pub bytes: Vec<u8>,
    /// The slots that hold values of that.
    pub slots: BTreeSet<u32>,
    /// Up to this byte of the snapshot.
    pub upto: u64,
}

impl Arrived {
    /// What is the same in a checkpoint and in a snapshot.
    pub(super) fn add(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
        self.upto += bytes.len() as u64;
    }

    pub(super) fn add_stamp(&mut self, framing: Framing, stamp: Stamp) {
        let mut record = Vec::new();
        framing.put(Kind::Stamp, &mut record, |out| encode_stamp(stamp, out));
        self.add(&record);
    }

    /// An item, whose value has its place if it needs one.
    pub(super) fn add_item(&mut self, framing: Framing, kind: Kind, key: &[u8], item: &Item) {
        let before = self.bytes.len();
        // Only a change whose value is the key's newest comes without one.
        let encode = if item.lacks_value() { encode_newest } else { encode_item };
        framing.put(kind, &mut self.bytes, |out| encode(key, item, out));
        self.upto += (self.bytes.len() - before) as u64;
        if let Some(location) = item.location() {
            self.upto += located_bytes(item.value.bytes());
            self.slots.insert(location.slot());
        }
    }

    /// What there is to keep; it is forgotten here.
    #[must_use]
    pub fn take(&mut self) -> Arrived {
        let upto = self.upto;
        Arrived { upto, ..std::mem::replace(self, Arrived { upto, ..Arrived::default() }) }
    }
}
