//! Decides which commands must wait for the purge of a [deferred delete](crate::deferred_delete).
//!
//! | Command | Waits |
//! | --- | --- |
//! | A put, also in a branch that a transaction does not take | Until the purge has passed its key |
//! | Another large delete, or an import | Until the purge ends |
//! | Any other | No |
//!
//! A waiting command does the purge itself, within the budget of its step.

use super::State;
use crate::budget::ApplyBudget;
use crate::command::CommandRef;
use crate::entry::DecodedCommand;
use crate::operation::Operation;
use crate::transaction::sequential_key;

impl State {
    /// Returns whether the command may write a key that the purge has not passed.
    pub(super) fn waits_for_purge(&self, decoded: &DecodedCommand<'_>) -> bool {
        let keys = &self.store.keys;
        let blocks = |operation: Operation<'_>| match operation {
            Operation::Put { key, .. }
            | Operation::PutWithLease { key, .. }
            | Operation::Add { key, .. }
            | Operation::Advance { key, .. } => keys.blocks_write(key),
            Operation::PutSequential { prefix, .. } => {
                keys.blocks_write(&sequential_key(prefix, self.store.revision + 1))
            }
            Operation::If { .. }
            | Operation::Condition(_)
            | Operation::LeaseCondition { .. }
            | Operation::Require { .. }
            | Operation::CheckRead { .. }
            | Operation::Delete { .. }
            | Operation::DeleteUnlimited { .. } => false,
        };
        if let Some((key, Some(_))) = decoded.command.change() {
            return keys.blocks_write(key);
        }
        matches!(decoded.command, CommandRef::Import { .. })
            || decoded.operations().walk().any(|located| blocks(located.operation))
    }

    /// Purges keys while there are any and `waits` holds. Returns `None` if the budget runs out
    /// first. Every call that has to purge makes progress, even with a spent budget.
    #[inline]
    pub(super) fn purge_while(
        &mut self,
        budget: &mut ApplyBudget,
        waits: impl Fn(&State) -> bool,
    ) -> Option<()> {
        let must_wait = |state: &State| state.unpurged() > 0 && waits(state);
        if !must_wait(self) {
            return Some(());
        }
        let keys = budget.left().clamp(1, self.unpurged());
        self.purge(keys);
        budget.spend(keys);
        (!must_wait(self)).then_some(())
    }
}
