//! Updates the history when values move in the log. Locations are local to a node.

use std::collections::BTreeMap;

use engine::{Location, ValueRequest};

use super::History;
use crate::item::Item;
use crate::keys::Keys;
use crate::value::ValueRef;

/// A durable copy of one of the [`SparseValues`](crate::SparseValues).
#[derive(Debug)]
pub struct CopiedValue {
    /// The request that has read the value.
    pub from: ValueRequest,
    /// The location of the copy.
    pub to: Location,
}

impl History {
    /// Updates the history after a key's current value has moved in the log. The change that wrote
    /// the value gets the new location.
    pub(crate) fn relocated(&mut self, key: &[u8], item: &Item) {
        if item.mod_revision < self.held_from {
            return;
        }
        let number = self.changes.find(key, item, self.changes.end());
        let change = self.change_mut(number).expect("`find` returned an existing change");
        change.after.value = item.value.clone();
    }

    /// Makes the changes from the number `first` on, and the index, point to the copies of their
    /// new values. A value that has moved or left the history since it was read stays as it is.
    pub(crate) fn use_copies(&mut self, keys: &mut Keys, first: u64, copies: &[CopiedValue]) {
        // Each copy, and whether a change has got it yet. Until then, a previous item at its
        // location belongs to an earlier change, which keeps the original.
        let mut by_location: BTreeMap<Location, _> =
            copies.iter().map(|copy| (copy.from.location, (copy, false))).collect();
        for number in first..self.changes.end() {
            let change = self.changes.get(number).expect("the change is in the list");
            let before = change.before.location().and_then(|from| by_location.get(&from));
            let before = before.filter(|(_, is_used)| *is_used).map(|(copy, _)| copy.to);
            let after = change.after.location().and_then(|from| by_location.get_mut(&from));
            // The slot may have been reused since the value was read.
            let request = || change.after.to_ref().value_request(&change.key.bytes());
            let after = after.filter(|(copy, _)| request().as_ref() == Some(&copy.from));
            if before.is_none() && after.is_none() {
                continue;
            }
            let change = self.changes.get_mut(number).expect("the change is in the list");
            if let Some(to) = before {
                self.superseded.subtract(&change.key, &change.before);
                change.before.value.set_storage(ValueRef::At(to));
                self.superseded.add(&change.key, &change.before);
            }
            if let Some((copy, is_used)) = after {
                change.after.value.set_storage(ValueRef::At(copy.to));
                *is_used = true;
            }
        }
        for (CopiedValue { from, to }, _) in
            by_location.into_values().filter(|(_, is_used)| *is_used)
        {
            keys.relocate(&from.key, from.location, *to, from.checksum);
        }
    }
}
