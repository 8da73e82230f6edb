//! Builds the reply to a native transaction.
//!
//! The state records only that a transaction was applied, and which branch each `if` took. The
//! replying node derives the other results. It takes delete counts and counter values from the
//! changes in the transaction's revision. It evaluates each read on the state at that point of the
//! transaction.
//!
//! A [`ReadOnlyTxn`] gets the same outcome from [`State::evaluate`](state::State::evaluate) instead
//! of from the log.

use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;
use engine::ValueRequest;
use protocol::{
    ChangePosition, Error, IfNotLeader, Operation, OperationResult, Response, SEQUENTIAL_DIGITS,
    Scan, record_key,
};
use state::{ApplyBudget, ChangeRef, CommandRef, Outcome};

use super::errors::{abort_error, revision_error};
use super::page::Page;
use super::range::RangeEnd;
use super::walker::{Evaluation, ResultBuilder, Walker};
use super::{Reply, Step, View};

/// Maximum encoded size of the fixed fields in the result of one transaction operation.
const RESULT_BYTES: usize = 9;

/// An applied transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TxnRecord {
    /// The operations in the client's request.
    pub operations: Arc<[Operation]>,
    /// The store's revision after the transaction.
    pub revision: u64,
    /// Whether the transaction changed keys, and so created `revision`.
    pub changed: bool,
    /// One bit per `if`, in request order, set if its conditions held.
    pub branches: u64,
    /// The position of the first record, if the request is an append.
    pub first_position: Option<u64>,
}

/// A transaction without writes and without a session, which needs no log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ReadOnlyTxn {
    pub(crate) operations: Arc<[Operation]>,
    /// The operations as the state machine reads them.
    pub(crate) encoded: Bytes,
    /// The forwarding policy, in case the transaction must be proposed after all.
    pub(crate) if_not_leader: IfNotLeader,
}

impl ReadOnlyTxn {
    pub(crate) fn new(operations: Vec<Operation>) -> ReadOnlyTxn {
        let encoded = state::encode_operations(&operations);
        ReadOnlyTxn { operations: operations.into(), encoded, if_not_leader: IfNotLeader::Refuse }
    }

    /// Returns whether no operation in any branch can change a key.
    pub(crate) fn accepts(operations: &[Operation]) -> bool {
        operations.iter().all(|operation| match operation {
            Operation::If { then, otherwise, .. } => {
                Self::accepts(then) && Self::accepts(otherwise)
            }
            Operation::Require(_) | Operation::Read(_) => true,
            Operation::Put { .. }
            | Operation::Delete(_)
            | Operation::Add { .. }
            | Operation::PutSequential { .. }
            | Operation::Advance { .. } => false,
        })
    }

    /// Returns the equivalent command.
    pub(crate) fn command(&self) -> CommandRef<'_> {
        CommandRef::Transaction { operations: &self.encoded }
    }
}

impl TxnRecord {
    /// Returns the record of a transaction, if `outcome` says that it committed.
    pub(crate) fn of(operations: Arc<[Operation]>, outcome: Outcome) -> Option<TxnRecord> {
        if let Outcome::Appended { revision, position } = outcome {
            let first_position = Some(position);
            return Some(TxnRecord {
                operations,
                revision,
                changed: true,
                branches: 0,
                first_position,
            });
        }
        let Outcome::Transaction { revision, changed, branches } = outcome else { return None };
        Some(TxnRecord { operations, revision, changed, branches, first_position: None })
    }

    /// Returns an operation's result without looking at the transaction's changes. For a sequential
    /// put, the result is the created key. `created` counts those keys.
    fn static_result(&self, operation: &Operation, created: &mut u64) -> OperationResult {
        let Operation::PutSequential { prefix, .. } = operation else {
            return OperationResult::Done;
        };
        let number = self.first_position.map_or(self.revision, |first| first + *created);
        *created += 1;
        OperationResult::Created(record_key(prefix, number))
    }
}

/// Returns the maximum encoded size of the operations' results. Items returned by read operations
/// are not counted.
fn results_bytes(operations: &[Operation]) -> usize {
    let bytes = |operation: &Operation| match operation {
        Operation::If { then, otherwise, .. } => {
            RESULT_BYTES + results_bytes(then).max(results_bytes(otherwise))
        }
        Operation::PutSequential { prefix, .. } => RESULT_BYTES + prefix.len() + SEQUENTIAL_DIGITS,
        Operation::Require(_)
        | Operation::Put { .. }
        | Operation::Delete(_)
        | Operation::Add { .. }
        | Operation::Advance { .. }
        | Operation::Read(_) => RESULT_BYTES,
    };
    operations.iter().map(bytes).sum()
}

/// Builds a transaction's results by matching its operations to its changes.
struct TxnReplyBuilder<'v, I: Iterator<Item = ChangeRef<'v>>> {
    view: &'v View<'v>,
    record: &'v TxnRecord,
    changes: Peekable<I>,
    /// Number of the transaction's changes that have been matched to operations so far.
    consumed: u64,
    /// Number of sequential keys so far.
    created: u64,
    /// The size and the cost of the reply. All reads of the transaction share one limit on each.
    page: Page,
}

impl View<'_> {
    /// Evaluates a transaction on the current state.
    pub(super) fn read_only(
        &self,
        transaction: Box<ReadOnlyTxn>,
        budget: &mut ApplyBudget,
    ) -> Result<Step<Reply>, Error> {
        let load = |it: &ValueRequest| {
            let value = (it.value_bytes, it.checksum);
            self.reader.with_recent(it.location, &it.key, value, Bytes::copy_from_slice)
        };
        match self.state.evaluate(&transaction.encoded, load, budget) {
            None => Ok(Step::Done(Reply::NeedsLog(transaction))),
            Some(Outcome::TransactionUndone { operation, why, .. }) => {
                Err(abort_error(operation, why))
            }
            Some(outcome) => {
                let record = TxnRecord::of(transaction.operations, outcome);
                let record = record.expect("a transaction commits or aborts");
                Ok(self.transaction_results(&record, budget)?.map(Reply::of))
            }
        }
    }

    /// Builds the result of each operation, in one step.
    pub(super) fn transaction_results(
        &self,
        record: &TxnRecord,
        budget: &mut ApplyBudget,
    ) -> Result<Step<Response>, Error> {
        let revision = record.revision;
        let is_static = |operation: &Operation| {
            matches!(
                operation,
                Operation::Put { .. }
                    | Operation::PutSequential { .. }
                    | Operation::Advance { .. }
                    | Operation::Require(_)
            )
        };
        if record.operations.iter().all(is_static) {
            let mut created = 0;
            let results = record.operations.iter().map(|it| record.static_result(it, &mut created));
            return Ok(Step::Done(Response::Transaction { revision, results: results.collect() }));
        }
        let changes = record.changed.then(|| self.state.changes_after((revision - 1).into()));
        let changes = changes.transpose().map_err(|error| revision_error(&error))?;
        let changes =
            changes.into_iter().flatten().take_while(|change| change.revision == revision);
        let (changes, mut page) = (changes.peekable(), Page::new(0));
        page.reserve(results_bytes(&record.operations));
        let mut builder =
            TxnReplyBuilder { view: self, record, changes, consumed: 0, created: 0, page };
        let (mut walker, mut results) =
            (Walker::new(), Vec::with_capacity(record.operations.len()));
        for operation in &*record.operations {
            results.push(walker.walk(operation, &mut builder)?.expect("this builder never pauses"));
        }
        budget.spend(builder.page.cost as u64 + builder.consumed);
        Ok(self.finish(builder.page, Response::Transaction { revision, results }))
    }
}

impl<'v, I: Iterator<Item = ChangeRef<'v>>> ResultBuilder for TxnReplyBuilder<'v, I> {
    type Operation = Operation;
    type Result = OperationResult;

    fn branches(operation: &Operation) -> Option<[&[Operation]; 2]> {
        let Operation::If { then, otherwise, .. } = operation else { return None };
        Some([then, otherwise])
    }

    fn evaluate(
        &mut self,
        operation: &Operation,
        branch: u32,
    ) -> Result<Evaluation<OperationResult>, Error> {
        Ok(Evaluation::Result(match operation {
            Operation::Require(_) => OperationResult::Done,
            Operation::Put { .. } | Operation::Advance { .. } => {
                self.next_change_if(|_| true);
                OperationResult::Done
            }
            Operation::Add { .. } => {
                let after = self.next_change_if(|_| true).and_then(|change| change.after);
                let number = after.and_then(|item| item.number());
                // The counter's value is missing only if the client reused a session sequence
                // number. The recorded outcome then belongs to a different request.
                number.map_or(OperationResult::Done, OperationResult::Added)
            }
            Operation::PutSequential { .. } => {
                self.next_change_if(|_| true);
                self.record.static_result(operation, &mut self.created)
            }
            // Attribute all consecutive deletions in this range to this operation. A later delete
            // operation can remove a key in the range only after a put has recreated it.
            Operation::Delete(range) => {
                let is_in_range = |change: &ChangeRef<'_>| {
                    change.after.is_none() && range.contains(&change.key.bytes())
                };
                let mut deleted = 0;
                while self.next_change_if(is_in_range).is_some() {
                    deleted += 1;
                }
                OperationResult::Deleted(deleted)
            }
            Operation::Read(scan) => self.read(scan)?,
            Operation::If { .. } => {
                return Ok(Evaluation::Branch(self.record.branches >> branch & 1 == 1));
            }
        }))
    }

    fn branch_result(&self, held: bool, results: Vec<OperationResult>) -> OperationResult {
        OperationResult::If { held, results }
    }
}

impl<'v, I: Iterator<Item = ChangeRef<'v>>> TxnReplyBuilder<'v, I> {
    /// Consumes the transaction's next put or delete if it matches the predicate.
    fn next_change_if(
        &mut self,
        predicate: impl Fn(&ChangeRef<'_>) -> bool,
    ) -> Option<ChangeRef<'v>> {
        let change = self.changes.next_if(|change| predicate(change))?;
        self.consumed += 1;
        Some(change)
    }

    /// Evaluates a read operation on the state as it was at that point of the transaction: after
    /// the changes consumed so far, and before the rest.
    fn read(&mut self, scan: &Scan) -> Result<OperationResult, Error> {
        let (view, revision) = (self.view, self.record.revision);
        let at = if self.changes.peek().is_none() {
            ChangePosition::from(revision)
        } else {
            ChangePosition { revision: revision - 1, changes: self.consumed }
        };
        view.state.readable(at.revision).map_err(|error| revision_error(&error))?;
        self.page.limit(scan.limit);
        let (items, end) = view.read_items(scan, at, &mut self.page);
        Ok(OperationResult::Read { items, more: end != RangeEnd::Exhausted })
    }
}
