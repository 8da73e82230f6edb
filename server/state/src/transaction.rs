//! Executes transactions.
//!
//! - The conditions of every `if` are evaluated on the state before the transaction, regardless of
//!   the operations that precede them.
//! - Operations execute in order, and each sees the effects of the earlier ones.
//! - A failed operation rolls back the whole transaction, which then uses no revision.
//! - A transaction cannot be paused, so the number of keys that it may delete or visit is limited.

use engine::tree::Hint;
use protocol::{
    Condition, Lifetime, Property, Relation, SEQUENTIAL_DIGITS, TRANSACTION_KEYS_MAX,
    TRANSACTION_RANGE_VALUES_MAX,
};

use crate::budget::ApplyBudget;
use crate::command::ExpectRef;
use crate::compare::{compares, count_in_ranges};
use crate::history::RevisionMeta;
use crate::item::{Item, NewValue};
use crate::keys::{DeleteSet, Keys};
use crate::lock::Locks;
use crate::mutant::{self, Mutant};
use crate::operation::{ConditionRef, LocatedOperation, Operation, Operations};
use crate::outcome::{AbortReason, Outcome};
use crate::session::Sessions;
use crate::source::EntrySource;
use crate::store::{Edit, Store};

/// The execution state of one transaction.
struct Execution<'s> {
    edit: Edit<'s>,
    locks: &'s Locks,
    sessions: &'s Sessions,
    source: &'s EntrySource<'s>,
    branches: u64,
    /// The number of the transaction's next `if` operation, which is its bit in the `branches` mask
    /// of condition results.
    branch: u32,
    visited: VisitedKeys,
}

/// The number of keys that the transaction's deletes and range conditions have visited.
#[derive(Default)]
struct VisitedKeys(u64);

impl VisitedKeys {
    /// Accounts for `keys` more keys before they are visited. Fails if that exceeds the limit.
    fn add(&mut self, keys: u64) -> Result<(), AbortReason> {
        if self.0 + keys > TRANSACTION_KEYS_MAX {
            return Err(AbortReason::TooManyKeys);
        }
        self.0 += keys;
        Ok(())
    }
}

/// The operation that aborted a transaction, and the reason.
struct Failed {
    number: u32,
    why: AbortReason,
}

/// Executes a transaction on `store`, and charges the keys that it visits to `budget`.
pub(crate) fn execute(
    store: &mut Store,
    locks: &Locks,
    sessions: &Sessions,
    operations: Operations<'_>,
    meta: RevisionMeta,
    source: &EntrySource<'_>,
    budget: &mut ApplyBudget,
) -> Outcome {
    let mut visited = VisitedKeys::default();
    let loaded = count_in_ranges(&store.keys, operations.conditions());
    budget.spend(loaded.unwrap_or(TRANSACTION_RANGE_VALUES_MAX) as u64);
    let decide = |_| branches(operations, &store.keys, locks, source, &mut visited);
    let branches = match loaded.ok_or(AbortReason::TooManyValues).and_then(decide) {
        Ok(branches) => branches,
        Err(why) => {
            budget.spend(visited.0);
            return Outcome::TransactionUndone { revision: store.revision, operation: 0, why };
        }
    };
    let edit = store.edit(meta);
    let mut execution = Execution { edit, locks, sessions, source, branches, branch: 0, visited };
    let result = execution.execute_all(operations);
    budget.spend(execution.visited.0);
    match result {
        Ok(()) => {
            let changed = execution.edit.is_changed();
            Outcome::Transaction { revision: execution.edit.finish(), changed, branches }
        }
        Err(Failed { number, why }) => {
            execution.edit.undo();
            Outcome::TransactionUndone { revision: store.revision, operation: number, why }
        }
    }
}

/// Evaluates all `if` conditions. Returns one bit per `if`, in encoding order, set if its
/// conditions hold.
fn branches(
    operations: Operations<'_>,
    keys: &Keys,
    locks: &Locks,
    source: &EntrySource<'_>,
    visited: &mut VisitedKeys,
) -> Result<u64, AbortReason> {
    let mut branches = 0;
    let lists = operations.walk().filter_map(|placed| {
        let Operation::If { conditions, .. } = placed.operation else { return None };
        Some(conditions)
    });
    for (branch, conditions) in (0..).zip(lists) {
        let mut all_hold = true;
        for placed in conditions.iter() {
            let Operation::Condition(condition) = placed.operation else {
                unreachable!("the condition list of an `if` contains only conditions")
            };
            all_hold = holds(&condition, keys, locks, source, visited)?;
            if !all_hold {
                break;
            }
        }
        branches |= u64::from(all_hold) << branch;
    }
    Ok(branches)
}

/// Counts the `if` operations, including nested ones.
fn count_branches(operations: Operations<'_>) -> u32 {
    let is_branch =
        |placed: &LocatedOperation<'_>| matches!(placed.operation, Operation::If { .. });
    operations.walk().filter(is_branch).map(|_| 1).sum()
}

fn holds(
    condition: &ConditionRef<'_>,
    keys: &Keys,
    locks: &Locks,
    source: &EntrySource<'_>,
    visited: &mut VisitedKeys,
) -> Result<bool, AbortReason> {
    let holds = match *condition {
        Condition::Value { key, relation, value } => {
            keys.item(key).is_some_and(|item| compares(key, item, (relation, value), source))
        }
        Condition::Values { start, end, relation, value } => {
            let count = keys.count(start, end);
            visited.add(count)?;
            let is_met = |(key, item)| compares(key, item, (relation, value), source);
            count > 0 && keys.range(start, end).all(is_met)
        }
        Condition::Number { start, end, property, relation, number } => {
            visited.add(keys.count(start, end))?;
            let number_of = |item: &Item| match property {
                Property::Version => item.version_word.version(),
                Property::CreateRevision => item.create_revision,
                Property::ModRevision => item.mod_revision,
            };
            let mut items = keys.range(start, end).map(|(_, item)| number_of(item)).peekable();
            if items.peek().is_none() {
                relation.holds(&0, &number)
            } else {
                items.all(|stored| relation.holds(&stored, &number))
            }
        }
        Condition::Holds { lock, token } => locks.is_held(lock, token),
    };
    Ok(holds)
}

/// Evaluates the precondition of a compare-and-set.
pub(crate) fn is_as_expected(
    keys: &Keys,
    key: &[u8],
    expect: ExpectRef<'_>,
    source: &EntrySource<'_>,
) -> bool {
    match expect {
        ExpectRef::Absent => keys.item(key).is_none(),
        ExpectRef::Revision(revision) => keys.mod_revision(key) == revision,
        ExpectRef::Value(value) => {
            let compare = (Relation::Equal, value);
            keys.item(key).is_some_and(|item| compares(key, item, compare, source))
        }
    }
}

/// Returns the key that a sequential put creates under `prefix` at `revision`.
pub fn sequential_key(prefix: &[u8], revision: u64) -> Vec<u8> {
    [prefix, format!("{revision:0SEQUENTIAL_DIGITS$}").as_bytes()].concat()
}

impl Execution<'_> {
    fn execute_all(&mut self, operations: Operations<'_>) -> Result<(), Failed> {
        operations.iter().try_for_each(|placed| self.execute(&placed))
    }

    fn execute(&mut self, placed: &LocatedOperation<'_>) -> Result<(), Failed> {
        match placed.operation {
            Operation::If { then, otherwise, .. } => {
                let is_taken = self.branches >> self.branch & 1 == 1;
                self.branch += 1;
                if is_taken {
                    self.execute_all(then)?;
                    self.branch += count_branches(otherwise);
                } else {
                    self.branch += count_branches(then);
                    self.execute_all(otherwise)?;
                }
            }
            Operation::Condition(_) => unreachable!("conditions occur only in an `if`"),
            Operation::Require { condition, number } => {
                let (keys, locks) = (self.edit.keys(), self.locks);
                let is_met = holds(&condition, keys, locks, self.source, &mut self.visited);
                let is_met = is_met.map_err(|why| Failed { number, why })?;
                if !is_met && !mutant::is(Mutant::RequirementIgnored) {
                    let is_lock = matches!(condition, Condition::Holds { .. });
                    let why =
                        if is_lock { AbortReason::NotHolder } else { AbortReason::ConditionFailed };
                    return Err(Failed { number, why });
                }
            }
            Operation::Put { key, value, life, number } => {
                self.put(placed, key, value, (life, number))?;
            }
            Operation::PutSequential { prefix, value, life, number } => {
                let key = sequential_key(prefix, self.edit.revision());
                if self.edit.keys().item(&key).is_some() {
                    return Err(Failed { number, why: AbortReason::KeyExists });
                }
                self.put(placed, &key, value, (life, number))?;
            }
            Operation::Delete { start, end } => {
                let visited = self.visited.add(self.edit.keys().count(start, end));
                visited.map_err(|why| Failed { number: 0, why })?;
                self.edit.delete_first(DeleteSet::Range(start, end), u64::MAX);
            }
            Operation::Add { key, amount, number } => {
                let after = self.number(key, number)?.checked_add(amount);
                let after = after.ok_or(Failed { number, why: AbortReason::Overflow })?;
                self.set_number(placed, key, after);
            }
            Operation::Advance { key, token, number } => {
                let seen = self.number(key, number)?;
                let token =
                    i64::try_from(token).expect("validation limits tokens to the range of i64");
                if token < seen && !mutant::is(Mutant::RegisterFalls) {
                    return Err(Failed { number, why: AbortReason::TokenPassed });
                }
                self.set_number(placed, key, token);
            }
        }
        Ok(())
    }

    fn put(
        &mut self,
        placed: &LocatedOperation<'_>,
        key: &[u8],
        value: &[u8],
        (life, number): (Lifetime, u32),
    ) -> Result<(), Failed> {
        if let Lifetime::Session(session) = life
            && self.sessions.view(session).is_none()
        {
            return Err(Failed { number, why: AbortReason::SessionUnknown });
        }
        let value = self.source.new_value(placed.key_offset, value, placed.value_checksum);
        self.edit.put(key, Hint::NONE, NewValue { end: Some(life.end(self.edit.ms())), ..value });
        Ok(())
    }

    /// Returns the integer value of a key, or 0 if the key is absent. `number` identifies the
    /// operation in an error.
    fn number(&self, key: &[u8], number: u32) -> Result<i64, Failed> {
        let Some(item) = self.edit.keys().item(key) else { return Ok(0) };
        item.to_ref().number().ok_or(Failed { number, why: AbortReason::NotANumber })
    }

    fn set_number(&mut self, placed: &LocatedOperation<'_>, key: &[u8], number: i64) {
        let text = number.to_string();
        let (value, checksum) = (text.as_bytes(), crc32fast::hash(text.as_bytes()));
        let value = self.source.new_value(placed.key_offset, value, checksum);
        self.edit.put(key, Hint::NONE, NewValue { end: None, ..value });
    }
}
