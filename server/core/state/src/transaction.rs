//! Executes transactions.
//!
//! - The conditions of every `if` are evaluated on the state before the transaction, regardless of
//!   the operations that precede them.
//! - Operations execute in order, and each sees the effects of the earlier ones.
//! - A failed operation rolls back the whole transaction, which then uses no revision.
//! - Only an unlimited delete can pause a transaction, so the number of keys that the other deletes
//!   and the conditions may visit is limited. The outcome does not depend on where it pauses.

use std::ops::Deref;

use engine::tree::Hint;
use protocol::{
    Condition, Expiry, Lifetime, Relation, SEQUENTIAL_DIGITS, TRANSACTION_KEYS_MAX,
    TRANSACTION_RANGE_VALUES_MAX, key_number,
};
use smallvec::SmallVec;

use mutant::Mutant;

use crate::budget::{ApplyBudget, DEFERRED_DELETE_COST, Progress};
use crate::command::ExpectRef;
use crate::compare::{Comparison, Operand, Verdict, count_in_ranges, counter};
use crate::item::{Item, NewValue};
use crate::keys::{DeleteSet, Keys};
use crate::level::LOG_LEVEL;
use crate::lock::Locks;
use crate::operation::{
    ConditionRef, LocatedOperation, Operation, Operations, position_of, prefix_of,
};
use crate::outcome::{AbortReason, Outcome};
use crate::session::Sessions;
use crate::source::EntrySource;
use crate::store::{Edit, RevisionError, Store};

mod log;
mod reply_page;

pub(crate) use log::{CONVERTED_BATCHES_MAX, advanced_cursor, repeated_advance};
use reply_page::ReplyPage;

/// A transaction with this many operations costs about as much as a put, which spends no budget.
const FREE_OPERATIONS: u64 = 2;

/// A transaction, and the parts of the state that it reads without changing them.
#[derive(Clone, Copy)]
pub(crate) struct Transaction<'s> {
    pub(crate) operations: Operations<'s>,
    /// The cluster's feature level.
    pub(crate) level: u16,
    /// The cluster time.
    pub(crate) now_ms: u64,
    pub(crate) locks: &'s Locks,
    pub(crate) sessions: &'s Sessions,
    pub(crate) source: &'s EntrySource<'s>,
    /// The probable index position of the [first key](Operations::first_key). Most transactions
    /// compare and write only that key.
    pub(crate) hint: Hint,
}

/// The branches that a transaction takes, and how far the transaction has been executed.
#[derive(Clone, Default)]
pub(crate) struct TransactionPlan {
    branches: Branches,
    visited: VisitedKeys,
    /// The number of keys in the ranges of all deletes without a key limit, before the transaction.
    unlimited_keys: u64,
    /// The key offset of the operation that was paused. All earlier operations are complete.
    resume_offset: usize,
    /// The position of the first record that was appended.
    first_position: Option<u64>,
    reply: ReplyPage,
}

/// The operation that aborted a transaction, and the reason.
pub(crate) struct Failed {
    number: u32,
    why: AbortReason,
}

/// One bit per `if`, in encoding order, set if its conditions hold.
#[derive(Clone, Default)]
struct Branches {
    words: SmallVec<u64, 1>,
    len: u32,
    /// The `if` operations that compare a non-integer as a counter. They abort the transaction only
    /// if it reaches them.
    undecided: Vec<u32>,
}

/// The number of keys that the transaction's limited deletes and range conditions have visited.
#[derive(Clone, Default)]
struct VisitedKeys(u64);

/// One pass over the operations of a transaction.
struct Execution<'s, 'e> {
    transaction: Transaction<'s>,
    edit: &'s mut Edit<'e>,
    visited: &'s mut VisitedKeys,
    resume_offset: &'s mut usize,
    first_position: &'s mut Option<u64>,
    reply: &'s mut ReplyPage,
    /// The number of keys that deletes without a key limit may still remove in this pass.
    keys_left: u64,
    /// The number of operations that this pass has executed, and of the keys in their page checks.
    executed: u64,
}

impl Transaction<'_> {
    /// Evaluates all `if` conditions, and charges the keys that they visit to `budget`.
    pub(crate) fn plan(
        self,
        store: &Store,
        budget: &mut ApplyBudget,
    ) -> Result<TransactionPlan, Failed> {
        let mut plan = TransactionPlan::default();
        let loaded = count_in_ranges(&store.keys, self.operations.value_conditions());
        let decided =
            loaded.ok_or(AbortReason::TooManyValues).and_then(|_| self.decide(store, &mut plan));
        budget.spend(loaded.unwrap_or(TRANSACTION_RANGE_VALUES_MAX) as u64 + plan.visited.0);
        decided.map(|()| plan).map_err(|why| Failed { number: 0, why })
    }

    /// Executes the whole transaction, and then commits or rolls back `edit`.
    pub(crate) fn execute(
        self,
        mut edit: Edit<'_>,
        mut plan: TransactionPlan,
        budget: &mut ApplyBudget,
    ) -> Outcome {
        match self.run(&mut edit, &mut plan, u64::MAX, budget) {
            Ok(progress) => {
                assert_eq!(progress, Progress::Whole, "a pass without a key limit never pauses");
                let changed = edit.is_changed();
                plan.outcome(edit.finish(), changed)
            }
            Err(failed) => {
                let revision = edit.revision() - 1;
                edit.undo();
                failed.outcome(revision)
            }
        }
    }

    /// Returns the outcome of a transaction that has only conditions, without changing `store`.
    pub(crate) fn evaluate(self, store: &Store, budget: &mut ApplyBudget) -> Outcome {
        let outcome = self.plan(store, budget).and_then(|mut plan| {
            let visited = plan.visited.0;
            let checked = plan.branches.for_each_taken(self.operations, &mut 0, &mut |placed| {
                let Operation::Require { condition, number } = placed.operation else {
                    unreachable!("a transaction with writes goes through the log")
                };
                let met = self.require(&condition, number, &store.keys, &mut plan.visited);
                met.map(|()| Progress::Whole)
            });
            budget.spend(plan.visited.0 - visited);
            checked.map(|_| plan.outcome(store.revision, false))
        });
        outcome.unwrap_or_else(|failed| failed.outcome(store.revision))
    }

    /// Continues the transaction until it ends, or until a delete that cannot be deferred exhausts
    /// `budget`. If the transaction fails, the caller must discard the edited store.
    pub(crate) fn resume(
        self,
        edit: &mut Edit<'_>,
        plan: &mut TransactionPlan,
        budget: &mut ApplyBudget,
    ) -> Result<Progress, Failed> {
        self.run(edit, plan, budget.left(), budget)
    }

    /// Runs one pass, in which deletes without a key limit remove at most `keys_max` keys.
    fn run(
        self,
        edit: &mut Edit<'_>,
        plan: &mut TransactionPlan,
        keys_max: u64,
        budget: &mut ApplyBudget,
    ) -> Result<Progress, Failed> {
        let TransactionPlan { branches, visited, resume_offset, first_position, reply, .. } = plan;
        let visited_before = visited.0;
        let mut execution = Execution {
            transaction: self,
            edit,
            visited,
            resume_offset,
            first_position,
            reply,
            keys_left: keys_max,
            executed: 0,
        };
        let result =
            branches.for_each_taken(self.operations, &mut 0, &mut |it| execution.execute(it));
        budget.spend(execution.visited.0 - visited_before + (keys_max - execution.keys_left));
        budget.spend(execution.executed.saturating_sub(FREE_OPERATIONS));
        let progress = result?;
        match reply.overflow() {
            Some(number) if edit.is_changed() => {
                Err(Failed { number, why: AbortReason::ReplyTooLarge })
            }
            _ => Ok(progress),
        }
    }

    /// Records in `plan` the branch of every `if` and the size of the deletes without a key limit.
    fn decide(self, store: &Store, plan: &mut TransactionPlan) -> Result<(), AbortReason> {
        for operation in self.operations.branches_and_unlimited_deletes() {
            if let Operation::If { conditions, .. } = operation {
                match self.all_hold(conditions, store, &mut plan.visited) {
                    Err(AbortReason::NotANumber) => plan.branches.push_undecided(),
                    decided => plan.branches.push(decided?),
                }
            } else if let Operation::DeleteUnlimited { start, end } = operation {
                plan.unlimited_keys += store.keys.count(start, end);
            } else if let Operation::Log(operation) = operation {
                plan.unlimited_keys += log::deleted_keys_max(store, &operation, self.now_ms);
            }
        }
        Ok(())
    }

    fn all_hold(
        self,
        conditions: Operations<'_>,
        store: &Store,
        visited: &mut VisitedKeys,
    ) -> Result<bool, AbortReason> {
        let keys = &store.keys;
        for LocatedOperation { operation, .. } in conditions.iter() {
            let is_met = if let Operation::Condition(condition) = operation {
                self.holds(&condition, keys, visited)?
            } else if let Operation::LeaseCondition { start, end, relation, lease } = operation {
                let comparison = Comparison { relation, operand: Operand::Lease(lease) };
                self.holds_in_range(comparison, start, end, keys, visited)?
            } else {
                unreachable!("the condition list of an `if` contains only conditions")
            };
            if !is_met {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Fails unless the condition of the operation with this `number` holds.
    fn require(
        self,
        condition: &ConditionRef<'_>,
        number: u32,
        keys: &Keys,
        visited: &mut VisitedKeys,
    ) -> Result<(), Failed> {
        let why = match self.holds(condition, keys, visited) {
            Ok(true) => return Ok(()),
            Ok(false) if matches!(condition, Condition::Holds { .. }) => AbortReason::NotHolder,
            Ok(false) => AbortReason::ConditionFailed,
            Err(why) => why,
        };
        Err(Failed { number, why })
    }

    fn holds(
        self,
        condition: &ConditionRef<'_>,
        keys: &Keys,
        visited: &mut VisitedKeys,
    ) -> Result<bool, AbortReason> {
        match *condition {
            Condition::Value { key, relation, value } => {
                let comparison = Comparison { relation, operand: Operand::Value(value) };
                Ok(passes(comparison, keys.item_hinted(key, self.hint), || key, self.source, |_| 0))
            }
            Condition::Values { start, end, relation, value } => {
                let comparison = Comparison { relation, operand: Operand::Value(value) };
                self.holds_in_range(comparison, start, end, keys, visited)
            }
            Condition::Number { start, end, property, relation, number } => {
                let comparison =
                    Comparison { relation, operand: Operand::Number(property, number) };
                self.holds_in_range(comparison, start, end, keys, visited)
            }
            Condition::Holds { lock, token } => Ok(self.locks.is_held(lock, token)),
            Condition::Counter { key, relation, number } => {
                let stored = counter(keys, key).ok_or(AbortReason::NotANumber)?;
                Ok(relation.holds(&stored, &number))
            }
        }
    }

    /// Returns whether `comparison` holds for every key in a range.
    fn holds_in_range(
        self,
        comparison: Comparison<'_>,
        start: &[u8],
        end: Option<&[u8]>,
        keys: &Keys,
        visited: &mut VisitedKeys,
    ) -> Result<bool, AbortReason> {
        let (source, lease_id) = (self.source, |end| self.sessions.leases.id_of(end));
        // One lookup serves the usual condition on a single key; a range takes four.
        if end.and_then(<[u8]>::split_last) == Some((&0, start)) {
            let item = keys.item_hinted(start, self.hint);
            visited.add(item.is_some().into())?;
            return Ok(passes(comparison, item, || start, source, lease_id));
        }
        let count = keys.count(start, end);
        visited.add(count)?;
        if count == 0 {
            return Ok(passes(comparison, None, || start, source, lease_id));
        }
        let mut items = keys.range(start, end);
        Ok(items
            .all(|(key, item)| passes(comparison, Some(item), || key.bytes(), source, lease_id)))
    }
}

impl TransactionPlan {
    /// Returns whether the deletes without a key limit are small enough to be applied at once,
    /// within `budget`.
    pub(crate) fn fits(&self, budget: &ApplyBudget) -> bool {
        budget.covers(self.unlimited_keys)
    }

    /// Returns the outcome of the committed transaction.
    pub(crate) fn outcome(&self, revision: u64, changed: bool) -> Outcome {
        let branches = self.branches.words.first().copied().unwrap_or(0);
        if let Some(position) = self.first_position {
            let branches = u16::try_from(branches).expect("few branches stand beside an append");
            return Outcome::Appended { revision, position, branches };
        }
        Outcome::Transaction { revision, changed, branches }
    }
}

impl Failed {
    /// Returns the outcome of the aborted transaction in a store at `revision`.
    pub(crate) fn outcome(&self, revision: u64) -> Outcome {
        Outcome::TransactionUndone { revision, operation: self.number, why: self.why }
    }
}

impl Branches {
    fn push(&mut self, is_taken: bool) {
        let bit = self.len % u64::BITS;
        match self.words.last_mut() {
            Some(word) if bit > 0 => *word |= u64::from(is_taken) << bit,
            _ => self.words.push(is_taken.into()),
        }
        self.len += 1;
    }

    fn push_undecided(&mut self) {
        self.undecided.push(self.len);
        self.push(false);
    }

    fn is_taken(&self, branch: u32) -> bool {
        self.words[(branch / u64::BITS) as usize] >> (branch % u64::BITS) & 1 == 1
    }

    /// Visits the operations of the taken branches in order, until one fails or pauses. `next` is
    /// the number of the next `if`.
    fn for_each_taken(
        &self,
        operations: Operations<'_>,
        next: &mut u32,
        visit: &mut impl FnMut(&LocatedOperation<'_>) -> Result<Progress, Failed>,
    ) -> Result<Progress, Failed> {
        for placed in operations.iter() {
            let progress = if let Operation::If { then, otherwise, .. } = placed.operation {
                if self.undecided.binary_search(next).is_ok() {
                    return Err(Failed { number: 0, why: AbortReason::BranchOnNonNumber });
                }
                let is_taken = self.is_taken(*next);
                *next += 1;
                if is_taken {
                    let progress = self.for_each_taken(then, next, visit)?;
                    *next += otherwise.count_branches();
                    progress
                } else {
                    *next += then.count_branches();
                    self.for_each_taken(otherwise, next, visit)?
                }
            } else {
                visit(&placed)?
            };
            if progress == Progress::Part {
                return Ok(progress);
            }
        }
        Ok(Progress::Whole)
    }
}

impl VisitedKeys {
    /// Counts `keys` more keys before they are visited. Fails if the total exceeds the limit.
    fn add(&mut self, keys: u64) -> Result<(), AbortReason> {
        if self.0 + keys > TRANSACTION_KEYS_MAX {
            return Err(AbortReason::TooManyKeys);
        }
        self.0 += keys;
        Ok(())
    }
}

/// Tests an item, whose value comes from `source` if it is needed and not inline.
#[inline]
fn passes<K: Deref<Target = [u8]>>(
    comparison: Comparison<'_>,
    item: Option<&Item>,
    key: impl FnOnce() -> K,
    source: &EntrySource<'_>,
    lease_id: impl FnOnce(Expiry) -> i64,
) -> bool {
    match comparison.test(item.map(Item::to_ref), lease_id) {
        Verdict::Decided(holds) => holds,
        Verdict::NeedsValue(location) => {
            let value_bytes = item.map_or(0, |item| item.value.bytes());
            comparison.test_value(source.value_at(&key(), location, value_bytes))
        }
    }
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
            let comparison =
                Comparison { relation: Relation::Equal, operand: Operand::Value(value) };
            passes(comparison, keys.item(key), || key, source, |_| 0)
        }
    }
}

/// Returns the key that a sequential put creates under `prefix` at `revision`.
pub fn sequential_key(prefix: &[u8], revision: u64) -> Vec<u8> {
    [prefix, format!("{revision:0SEQUENTIAL_DIGITS$}").as_bytes()].concat()
}

impl Execution<'_, '_> {
    fn execute(&mut self, placed: &LocatedOperation<'_>) -> Result<Progress, Failed> {
        if placed.key_offset < *self.resume_offset {
            return Ok(Progress::Whole);
        }
        self.executed += 1;
        match placed.operation {
            Operation::If { .. } => unreachable!("the caller executes branches"),
            Operation::Condition(_) | Operation::LeaseCondition { .. } => {
                unreachable!("conditions occur only in an `if`")
            }
            Operation::Require { condition, number } => {
                self.transaction.require(&condition, number, self.edit.keys(), self.visited)?;
            }
            Operation::Put { key, value, life, number } => {
                self.put(placed, key, value, life, number)?;
            }
            Operation::PutSequential { prefix, value, life, number } => {
                let key = sequential_key(prefix, self.edit.revision());
                let is_taken = if self.transaction.level >= LOG_LEVEL {
                    self.has_record_from(&key)
                } else {
                    self.edit.keys().item(&key).is_some()
                };
                if is_taken {
                    return Err(Failed { number, why: AbortReason::KeyExists });
                }
                self.put(placed, &key, value, life, number)?;
            }
            Operation::Append { key, value, life, number } => {
                if self.has_record_from(key) {
                    return Err(Failed { number, why: AbortReason::KeyExists });
                }
                self.put(placed, key, value, life, number)?;
                let first = self.first_position.filter(|_| !mutant::is(Mutant::AppendMisreported));
                *self.first_position = first.or_else(|| position_of(key));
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
            Operation::PutWithLease { key, value, lease, number } => {
                let put = self.put_with_lease(placed, key, value, lease);
                put.map_err(|why| Failed { number, why })?;
            }
            Operation::CheckRead { start, end, revision, page, number } => {
                self.check_read(revision).map_err(|why| Failed { number, why })?;
                if let Some(page) = page {
                    let keys = self.edit.keys();
                    self.executed += self.reply.add(keys, (start, end), page.terms(), number);
                }
            }
            Operation::DeleteUnlimited { start, end } => {
                return Ok(self.delete_unlimited(placed, start, end));
            }
            Operation::Log(operation) => {
                return self
                    .execute_log(placed, &operation)
                    .map_err(|why| Failed { number: operation.number(), why });
            }
        }
        Ok(Progress::Whole)
    }

    /// Deletes or defers a range of any size, or pauses the operation after a part of the range.
    fn delete_unlimited(
        &mut self,
        placed: &LocatedOperation<'_>,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Progress {
        let (keys, store) = (DeleteSet::Range(start, end), self.edit.store());
        let is_large = store.keys.count(start, end) > self.keys_left;
        if is_large && store.keys.has_room_to_defer() && store.can_defer(keys) {
            self.edit.defer_delete(keys);
            self.keys_left = self.keys_left.saturating_sub(DEFERRED_DELETE_COST);
            return Progress::Whole;
        }
        self.keys_left -= self.edit.delete_first(keys, self.keys_left);
        if self.keys_left == 0 && self.edit.keys().count(start, end) > 0 {
            *self.resume_offset = placed.key_offset;
            return Progress::Part;
        }
        Progress::Whole
    }

    /// Returns whether the first key from `key` on is a record of the same prefix. Readers would
    /// miss a key that is created before that record. Leaves the key's position as the hint, so
    /// that its put needs no search.
    fn has_record_from(&mut self, key: &[u8]) -> bool {
        let next = self.edit.keys().seek_from(key, &mut self.transaction.hint);
        next.is_some_and(|next| key_number(prefix_of(key), &next.bytes()).is_some())
    }

    fn put_with_lease(
        &mut self,
        placed: &LocatedOperation<'_>,
        key: &[u8],
        value: Option<&[u8]>,
        lease: Option<i64>,
    ) -> Result<(), AbortReason> {
        let end = lease.map(|lease| self.expiry_of(lease)).transpose()?;
        if (value.is_none() || end.is_none()) && self.edit.keys().item(key).is_none() {
            return Err(AbortReason::KeyNotFound);
        }
        match value {
            Some(value) => {
                let value = NewValue { end, ..self.new_value(placed, value) };
                self.edit.put(key, self.transaction.hint, value);
            }
            None => self.edit.put_same_value(key, end),
        }
        Ok(())
    }

    /// Returns the expiry of a key that is attached to `lease`; 0 means no lease.
    fn expiry_of(&self, lease: i64) -> Result<Expiry, AbortReason> {
        if lease == 0 {
            return Ok(Expiry::Never);
        }
        let session = self.transaction.sessions.leases.session_of(lease);
        session.map(Expiry::Session).ok_or(AbortReason::LeaseNotFound)
    }

    fn check_read(&self, revision: u64) -> Result<(), AbortReason> {
        match self.edit.store().visible(revision) {
            // The outcome must not depend on which history this node has received.
            Ok(_) | Err(RevisionError::Missing { .. }) => Ok(()),
            Err(RevisionError::Future { .. }) => Err(AbortReason::FutureRevision),
            Err(
                RevisionError::Compacted { .. }
                | RevisionError::BeforeWindow { .. }
                | RevisionError::NoHistory,
            ) => Err(AbortReason::Compacted),
        }
    }

    fn new_value<'v>(&self, placed: &LocatedOperation<'_>, value: &'v [u8]) -> NewValue<'v> {
        self.transaction.source.new_value(placed.key_offset, value, placed.value_checksum)
    }

    fn put(
        &mut self,
        placed: &LocatedOperation<'_>,
        key: &[u8],
        value: &[u8],
        life: Lifetime,
        number: u32,
    ) -> Result<(), Failed> {
        if let Lifetime::Session(session) = life
            && self.transaction.sessions.view(session).is_none()
        {
            return Err(Failed { number, why: AbortReason::SessionUnknown });
        }
        let (value, end) = (self.new_value(placed, value), Some(life.end(self.edit.ms())));
        self.edit.put(key, self.transaction.hint, NewValue { end, ..value });
        Ok(())
    }

    /// Returns the integer value of a key, or 0 if the key is absent. `number` identifies the
    /// operation in an error.
    fn number(&self, key: &[u8], number: u32) -> Result<i64, Failed> {
        counter(self.edit.keys(), key).ok_or(Failed { number, why: AbortReason::NotANumber })
    }

    fn set_number(&mut self, placed: &LocatedOperation<'_>, key: &[u8], number: i64) {
        let text = number.to_string();
        let (value, checksum) = (text.as_bytes(), engine::crc(text.as_bytes()));
        let value = self.transaction.source.new_value(placed.key_offset, value, checksum);
        self.edit.put(key, self.transaction.hint, NewValue { end: None, ..value });
    }
}
