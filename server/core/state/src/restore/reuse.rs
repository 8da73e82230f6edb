//! Finds the local values that a peer's snapshot omits.
//!
//! A key that was last written at or before this node's revision has the same item here as in the
//! snapshot, because both nodes applied the same entries up to that revision. Only an import breaks
//! this rule, so every item is still compared.

use engine::Location;

use super::{InputKind, Restorer};
use crate::item::Item;
use crate::keys::Keys;
use crate::log_format::LogKeys;
use crate::logs::{Extent, Logs};
use crate::machine::State;
use crate::snapshot::records::Problem;

/// The reason for rejecting a snapshot that omits a value that this node does not have.
pub(super) const NOT_REUSABLE: Problem =
    "its value is omitted, but this node does not have that version";

/// A copy-on-write copy of a node's keys and logs, whose large values a snapshot may omit.
pub struct ReusableValues {
    keys: Keys,
    logs: Logs,
    revision: u64,
}

impl ReusableValues {
    /// Returns the values of `state`, unless it is corrupt or in the middle of an entry. The caller
    /// must keep their log files allocated.
    pub fn of(state: &State) -> Option<ReusableValues> {
        let is_usable = !state.is_within_entry() && !state.is_quarantined();
        is_usable.then(|| {
            let (keys, logs) = state.clone_values();
            // The sender omits an extent only in the form that all nodes eventually have.
            ReusableValues { revision: state.revision().min(logs.packed_upto()), keys, logs }
        })
    }

    /// The revision up to which a snapshot may omit values.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns this node's copy of an extent, if it has the same form.
    pub(super) fn extent(&self, log: LogKeys<'_>, id: u64, wanted: &Extent) -> Option<Extent> {
        let (_, own) = self.logs.get(log, id)?.extent_from(wanted.last())?;
        own.is_same(wanted).then(|| own.clone())
    }

    /// Returns the local location of the value of `item`, if the same change wrote both.
    pub(super) fn locate(&self, key: &[u8], item: &Item) -> Option<Location> {
        let is_same =
            |own: &&Item| own.is_same_version(item) && own.create_revision == item.create_revision;
        self.keys.item(key).filter(is_same)?.location()
    }
}

impl Restorer {
    /// Sets the local values that a peer's snapshot may omit from now on.
    pub fn set_reusable(&mut self, values: Option<ReusableValues>) {
        if let InputKind::Peer(batcher) = &mut self.input_kind {
            batcher.reusable = values.map(Box::new);
        }
    }

    /// Returns the total length of the values that were reused since the last call.
    pub fn take_reused_bytes(&mut self) -> u64 {
        match &mut self.input_kind {
            InputKind::Checkpoint => 0,
            InputKind::Peer(batcher) => std::mem::take(&mut batcher.reused_bytes),
        }
    }
}
