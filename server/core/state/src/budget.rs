//! Incremental apply: a budget limits the work per step, so that a large entry blocks neither
//! readers nor the rest of the node.
//!
//! Applying may pause between two commands, and within a delete of a range, of expired keys or of a
//! session's ephemeral keys. Most large deletes are [deferred](crate::deferred_delete) instead. The
//! others proceed, a few keys at a time, on a copy-on-write clone of the store. Readers see the
//! store as it was before the delete until the last key is deleted; then the clone replaces the
//! store. A transaction with a large delete also runs on a clone, because a deferred delete cannot
//! be rolled back.
//!
//! Applying may also pause within a release of many locks, while readers see a clone of the earlier
//! lock table.

use engine::Location;

use crate::history::RevisionMeta;
use crate::keys::DeleteSet;
use crate::logs::Logs;
use crate::outcome::Applied;
use crate::store::{Edit, Store};

/// The cost of deferring a delete of any size, in visited keys.
pub(crate) const DEFERRED_DELETE_COST: u64 = 256;

/// The work allowed in one step of applying an entry. It is counted in keys removed or visited by
/// deletes and transactions, in the operations of transactions, and in the locks and waiters that
/// the end of a session affects. The other costs of a command are small.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ApplyBudget {
    keys_max: u64,
    keys: u64,
}

impl ApplyBudget {
    /// An unlimited budget.
    pub const ALL: ApplyBudget = ApplyBudget::new(u64::MAX);

    /// Creates a budget of about `keys_max` keys.
    ///
    /// Requires: `keys_max` is not 0.
    pub const fn new(keys_max: u64) -> ApplyBudget {
        assert!(keys_max > 0, "a budget must allow progress");
        ApplyBudget { keys_max, keys: 0 }
    }

    /// Returns the size of the full budget, in keys.
    pub fn keys_max(&self) -> u64 {
        self.keys_max
    }

    /// Returns whether the budget is exhausted, so that no further command may start.
    pub fn is_spent(&self) -> bool {
        self.keys >= self.keys_max
    }

    /// Returns true if deleting `keys` keys fits in the full budget of one step of applying an
    /// entry, ignoring what is already spent.
    pub fn covers(&self, keys: u64) -> bool {
        keys <= self.keys_max
    }

    pub(crate) fn left(&self) -> u64 {
        self.keys_max.saturating_sub(self.keys)
    }

    /// Charges the cost of visiting `keys` keys.
    pub fn spend(&mut self, keys: u64) {
        self.keys = self.keys.saturating_add(keys);
    }
}

/// Whether an entry is completely applied, or needs another step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Progress {
    /// The budget ran out, and the next step resumes the entry.
    Part,
    /// The log entry is completely applied.
    Whole,
}

/// The progress within a partially applied entry.
#[derive(Clone, Default)]
pub(crate) struct PartialEntry {
    /// The number of the entry's commands that are completely applied.
    pub(crate) commands: u32,
    /// The outcomes of the completed commands.
    pub(crate) outcomes: Vec<Applied>,
}

/// A delete that is too large to apply at once. It proceeds in steps on a clone of the store.
#[derive(Clone)]
pub(crate) struct IncrementalDelete {
    store: Store,
    changes: u64,
    /// The number of selected keys that are deleted. Deleting a znode makes several changes.
    deleted: u64,
}

impl IncrementalDelete {
    pub(crate) fn of(store: &Store) -> IncrementalDelete {
        IncrementalDelete { store: store.clone(), changes: 0, deleted: 0 }
    }

    /// Deletes as many of the remaining keys as the budget allows, up to `keys_max` in all steps.
    pub(crate) fn resume(
        &mut self,
        meta: RevisionMeta,
        delete_set: DeleteSet<'_>,
        keys_max: u64,
        budget: &mut ApplyBudget,
    ) {
        let step_keys = budget.left().min(keys_max - self.deleted);
        let changes = self.changes;
        self.deleted += self.edit(meta, |edit| edit.delete_first(delete_set, step_keys));
        // Deleting a znode makes several changes. A key that corruption has lost makes none.
        budget.spend(step_keys.min(1).max(self.changes - changes));
    }

    pub(crate) fn deleted(&self) -> u64 {
        self.deleted
    }

    /// Passes the unfinished revision to `change`, which may make any changes to the clone.
    pub(crate) fn edit<R>(
        &mut self,
        meta: RevisionMeta,
        change: impl FnOnce(&mut Edit<'_>) -> R,
    ) -> R {
        let mut edit = self.store.resume(meta, self.changes);
        let result = change(&mut edit);
        self.changes = edit.pause();
        result
    }

    /// Returns whether all keys in `delete_set`, or `keys_max` of them, are deleted.
    pub(crate) fn is_done(&self, delete_set: DeleteSet<'_>, keys_max: u64) -> bool {
        self.deleted == keys_max || self.store.keys.count_delete_set(delete_set) == 0
    }

    /// Commits the delete as one revision. Returns the resulting store and the number of
    /// changes.
    pub(crate) fn finish(mut self, meta: RevisionMeta) -> (Store, u64) {
        self.store.resume(meta, self.changes).finish();
        (self.store, self.changes)
    }

    /// See [`Store::relocate`].
    pub(crate) fn relocate(&mut self, key: &[u8], from: Location, to: Location, checksum: u32) {
        self.store.relocate(key, from, to, checksum);
    }

    pub(crate) fn logs_mut(&mut self) -> &mut Logs {
        &mut self.store.logs
    }

    pub(crate) fn into_store(self) -> Store {
        self.store
    }
}
