//! Finds the values that must leave a sparse slot before a run refers to them.
//!
//! A run is immutable, and keeps the slots of its values for as long as it is in the feed. A slot
//! is *sparse* if the values of keys fill less than a quarter of it, as they do beside a fast log.
//!
//! Invariant: a value moves only while no trusted run holds its change or a later one, because the
//! run of the next change of its key stores the location too.

use std::collections::BTreeSet;

use engine::{ValueRequest, value_footprint};

use super::Feed;
use super::unwritten::Unwritten;

/// A slot is sparse if the values of keys fill less than this fraction (1/N) of it.
const SPARSE_DIVISOR: u64 = 4;
/// The most values that move in one step: a few milliseconds of work.
const VALUES_MAX: usize = 4_096;
/// A step ends with the value that takes it to this size.
const BYTES_MAX: usize = 4 << 20;

/// The new values of the first unwritten changes that lie in sparse slots.
#[derive(Debug)]
pub struct SparseValues {
    /// The requests that read the values, each at another location.
    pub values: Vec<ValueRequest>,
    /// The number of changes that have no further such values.
    pub changes: u64,
}

impl Feed<'_> {
    /// Returns the values of `unwritten` that should be copied before it is encoded, if there are
    /// any. `filled_bytes` returns how much of a slot has been written.
    pub fn sparse_values(
        self,
        unwritten: &Unwritten,
        filled_bytes: impl Fn(u32) -> u64,
    ) -> Option<SparseValues> {
        self.first_movable().filter(|first| *first == unwritten.first_number)?;
        let (live, superseded) = (self.store.keys.live(), self.store.history.as_ref()?.slots());
        let is_sparse = |slot| {
            (live.of(slot) + superseded.of(slot)) * SPARSE_DIVISOR < filled_bytes(slot)
                && !self.runs.keeps_slot(slot)
        };
        let mut sparse = SparseValues { values: Vec::new(), changes: 0 };
        let (mut found, mut bytes, mut dense_slot) = (BTreeSet::new(), 0, None);
        for change in unwritten.changes.iter() {
            if sparse.values.len() == VALUES_MAX || bytes >= BYTES_MAX {
                break;
            }
            sparse.changes += 1;
            let Some(location) = change.after.location() else { continue };
            if dense_slot == Some(location.slot()) || !is_sparse(location.slot()) {
                dense_slot = Some(location.slot());
            } else if found.insert(location) {
                sparse.values.extend(change.after.to_ref().value_request(&change.key.bytes()));
                bytes += value_footprint(change.key.len(), change.after.value.bytes() as usize);
            }
        }
        (!sparse.values.is_empty()).then_some(sparse)
    }

    /// Returns the number of the first change whose value may move, or `None` if none may.
    pub(crate) fn first_movable(self) -> Option<u64> {
        let history = self.store.history.as_ref().filter(|history| history.is_complete())?;
        let hole = self.hole(history);
        // The next change of an unpurged key is not recorded yet.
        let may_move =
            hole.end > self.store.revision.into() && self.store.keys.deferred().is_empty();
        may_move.then(|| history.number_after(hole.start))
    }
}
