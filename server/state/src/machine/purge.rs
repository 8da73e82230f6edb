//! Decides which commands must wait for the purge of a [deferred delete](crate::deferred_delete).
//!
//! | Command, or operation in any branch of a transaction | Waits | Reason |
//! | --- | --- | --- |
//! | Put | Until the purge has passed its key | The history records the delete first |
//! | Range delete or condition | Until the range has no key of an ended session | It would skip them one by one |
//! | Key expiry | Until the purge ends | It would skip hidden keys one by one |
//! | Import, or another large delete | Until the purge ends | A store defers only one delete |
//!
//! The size of a session's end includes its keys that a range delete has hidden. A waiting command
//! does the purge itself, within the budget of its step.

use protocol::Condition;

use super::State;
use crate::budget::ApplyBudget;
use crate::command::CommandRef;
use crate::entry::DecodedCommand;
use crate::operation::Operation;
use crate::transaction::sequential_key;

impl State {
    /// Does one step of the purge if the next entry would have to wait for it, and spends `budget`.
    /// Returns whether it did. The state then stays between two entries when the purge ends, so
    /// that a checkpoint can start even if large deletes follow each other.
    pub fn purge_before(&mut self, payload: &[u8], budget: &mut ApplyBudget) -> bool {
        let waits =
            self.unpurged() > 0 && !self.is_within_entry() && self.exceeds_budget(payload, budget);
        if waits {
            self.purge(budget.keys_max());
            budget.spend(budget.keys_max());
        }
        waits
    }

    /// Returns whether the command must wait for the purge, unless only because it is large.
    pub(super) fn waits_for_purge(&self, decoded: &DecodedCommand<'_>) -> bool {
        let (keys, command) = (&self.store.keys, decoded.command);
        if let Some((key, value)) = command.change() {
            return value.is_some() && keys.blocks_write(key);
        }
        if let CommandRef::DeleteRange { start, end } = command {
            return keys.slows_scan(start, end);
        }
        matches!(
            command,
            CommandRef::Import { .. } | CommandRef::Expire | CommandRef::ExpireBatch { .. }
        ) || decoded.operations().walk().any(|located| self.blocks(located.operation))
    }

    /// Does one step of the purge if `waits` holds. Returns `None` if it still holds afterwards.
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
        // Ignore what is spent already, because planning a transaction may take a whole budget.
        let keys = budget.keys_max().min(self.unpurged());
        self.purge(keys);
        budget.spend(keys);
        (!must_wait(self)).then_some(())
    }

    fn blocks(&self, operation: Operation<'_>) -> bool {
        let keys = &self.store.keys;
        match operation {
            Operation::Put { key, .. }
            | Operation::PutWithLease { key, .. }
            | Operation::Add { key, .. }
            | Operation::Advance { key, .. } => keys.blocks_write(key),
            Operation::PutSequential { prefix, .. } => {
                keys.blocks_write(&sequential_key(prefix, self.store.revision + 1))
            }
            Operation::Delete { start, end }
            | Operation::DeleteUnlimited { start, end }
            | Operation::LeaseCondition { start, end, .. } => keys.slows_scan(start, end),
            Operation::Condition(condition) | Operation::Require { condition, .. } => {
                match condition {
                    Condition::Values { start, end, .. } | Condition::Number { start, end, .. } => {
                        keys.slows_scan(start, end)
                    }
                    Condition::Value { .. } | Condition::Holds { .. } => false,
                }
            }
            Operation::If { .. } | Operation::CheckRead { .. } => false,
        }
    }
}
