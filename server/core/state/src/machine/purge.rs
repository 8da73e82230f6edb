//! The work that a command must do for the purge of [deferred deletes](crate::deferred_delete)
//! before it can run.
//!
//! | Command | Purges first | Reason |
//! | --- | --- | --- |
//! | Put | Its own key | The history records the delete first |
//! | Batch of key expiry | The deleted keys that expired before its last key | It would skip them one by one |
//! | Large delete, if no more can be deferred | The smallest deferred delete | Lookups check every deferred delete |
//! | Import, or key expiry that exceeds the budget | All keys | An import bypasses the history |
//!
//! A command purges within the budget of its step, and later commands wait meanwhile. The leader
//! therefore [proposes no expiry](State::expiry_waits) that would purge many keys.

use super::State;
use crate::budget::ApplyBudget;
use crate::keys::DeleteSet;
use crate::store::Store;

/// The cost of purging a key out of order, in visited keys. It includes the search for the
/// key's position in the change list.
pub(super) const OUT_OF_ORDER_COST: u64 = 4;

impl State {
    /// Returns whether deleting up to `keys_max` keys whose TTL has passed at the cluster time `ms`
    /// would first have to purge more keys than `budget` allows in one step.
    pub fn expiry_waits(&self, ms: u64, keys_max: u64, budget: &ApplyBudget) -> bool {
        if keys_max == u64::MAX {
            return !budget.covers(self.unpurged());
        }
        let deleted = self.store.keys.deleted_before_expired(ms, keys_max, budget.keys_max());
        deleted.len() == budget.keys_max()
    }
}

/// Does one step of the purge. Returns `None` unless the purge has ended.
pub(super) fn purge_all(store: &mut Store, budget: &mut ApplyBudget) -> Option<()> {
    let keys = budget.keys_max().min(store.keys.unpurged_count());
    store.purge(keys);
    budget.spend(keys);
    store.keys.deferred().is_empty().then_some(())
}

/// Purges the deleted keys that an expiry of up to `keys_max` keys at the cluster time `now_ms`
/// would skip. Returns `None` if that needs another step.
pub(super) fn purge_for_expiry(
    store: &mut Store,
    now_ms: u64,
    keys_max: u64,
    budget: &mut ApplyBudget,
) -> Option<()> {
    if !budget.covers(keys_max.min(store.keys.count_delete_set(DeleteSet::Expired(now_ms)))) {
        return purge_all(store, budget);
    }
    let deleted_max = budget.keys_max();
    let deleted = store.keys.deleted_before_expired(now_ms, keys_max, deleted_max);
    deleted.iter().for_each(|(_, key)| store.purge_key(key));
    budget.spend(deleted.len());
    (deleted.len() < deleted_max).then_some(())
}

/// Makes room for another deferred delete. Returns `None` if that needs another step.
pub(super) fn make_room_to_defer(store: &mut Store, budget: &mut ApplyBudget) -> Option<()> {
    if !store.keys.has_room_to_defer() {
        // Ignore what is spent already, because planning a transaction may take a whole budget.
        budget.spend(store.purge_smallest(budget.keys_max()));
    }
    store.keys.has_room_to_defer().then_some(())
}
