//! Incremental apply: a budget limits the work per step, so that a large entry blocks neither
//! readers nor the rest of the node.
//!
//! Applying may pause between two commands, and within a delete of a range or of expired keys. Such
//! a delete proceeds, a few keys at a time, on a copy-on-write clone of the store. Readers see the
//! store as it was before the delete until the last key is deleted; then the clone replaces the
//! store.

use engine::Location;

use crate::history::Stamp;
use crate::keys::Doomed;
use crate::outcome::Applied;
use crate::store::Store;

/// The work allowed in one apply step, counted in keys that deletes and transactions remove or
/// visit. The other costs of a command are small.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Portion {
    keys_max: u64,
    keys: u64,
}

impl Portion {
    /// An unlimited budget.
    pub const ALL: Portion = Portion::of(u64::MAX);

    /// Creates a budget of about `keys_max` keys.
    ///
    /// Requires: `keys_max` is not 0.
    pub const fn of(keys_max: u64) -> Portion {
        assert!(keys_max > 0, "a budget must allow progress");
        Portion { keys_max, keys: 0 }
    }

    /// Returns whether the budget is exhausted, so that no further command may start.
    pub fn is_spent(&self) -> bool {
        self.keys >= self.keys_max
    }

    /// Returns whether a full budget suffices to delete this many keys in one step.
    pub(crate) fn holds(&self, keys: u64) -> bool {
        keys <= self.keys_max
    }

    pub(crate) fn left(&self) -> u64 {
        self.keys_max.saturating_sub(self.keys)
    }

    pub(crate) fn spend(&mut self, keys: u64) {
        self.keys = self.keys.saturating_add(keys);
    }
}

/// Whether an apply step has finished its entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Progress {
    /// The budget ran out, and the next step resumes the entry.
    Part,
    /// The entry is completely applied.
    Whole,
}

/// The progress within a partially applied entry.
#[derive(Clone, Default)]
pub(crate) struct Begun {
    /// The number of completed commands.
    pub(crate) commands: u32,
    /// The outcomes of the completed commands.
    pub(crate) outcomes: Vec<Applied>,
}

/// A delete that spans several apply steps and works on a clone of the store.
#[derive(Clone)]
pub(crate) struct Removal {
    store: Store,
    removed: u64,
}

impl Removal {
    pub(crate) fn of(store: &Store) -> Removal {
        Removal { store: store.clone(), removed: 0 }
    }

    /// Deletes as many of the remaining keys as the budget allows.
    pub(crate) fn go_on(&mut self, stamp: Stamp, doomed: Doomed<'_>, portion: &mut Portion) {
        let mut edit = self.store.go_on(stamp, self.removed);
        portion.spend(edit.delete_first(doomed, portion.left()));
        self.removed = edit.pause();
    }

    /// Returns whether all keys of the set are deleted.
    pub(crate) fn is_done(&self, doomed: Doomed<'_>) -> bool {
        self.store.keys.count_doomed(doomed) == 0
    }

    /// Commits the revision. Returns the resulting store and the number of deleted keys.
    pub(crate) fn finish(mut self, stamp: Stamp) -> (Store, u64) {
        self.store.go_on(stamp, self.removed).finish();
        (self.store, self.removed)
    }

    /// See [`Store::relocate`].
    pub(crate) fn relocate(&mut self, key: &[u8], from: Location, to: Location, checksum: u32) {
        self.store.relocate(key, from, to, checksum);
    }

    pub(crate) fn into_store(self) -> Store {
        self.store
    }
}
