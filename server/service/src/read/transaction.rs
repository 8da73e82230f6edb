//! Builds the reply to an applied transaction.
//!
//! The state records only that a transaction was applied, and which branch each `if` took. The
//! replying node derives the other results. It takes delete counts and counter values from the
//! changes in the transaction's revision. It evaluates each read on the state at that point of the
//! transaction.

use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;
use protocol::{
    ChangePosition, Operation, OperationResult, RangeItem, RangeReply, Response, SEQUENTIAL_DIGITS,
    Scan, Tally,
};
use state::{ChangeRef, RevisionError, sequential_key};

use super::{Page, QueryStep, ScanEnd, View, results_unavailable, scan_step};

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
}

impl TxnRecord {
    /// Returns an operation's result without looking at the transaction's changes. For a sequential
    /// put, the result is the created key, which is derived from the revision.
    fn static_result(&self, operation: &Operation) -> OperationResult {
        let Operation::PutSequential { prefix, .. } = operation else {
            return OperationResult::Done;
        };
        OperationResult::Created(sequential_key(prefix, self.revision).into())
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
    /// Index of the transaction's next `if` operation, which is its bit in [`TxnRecord::branches`].
    branch: u32,
    /// Tracks the size of the reply. All read operations of the transaction share one size limit.
    page: Page,
    /// The work that the transaction's reads have done so far, counted in visited versions, changes
    /// and skipped keys. All reads share one limit.
    cost: usize,
}

impl View<'_> {
    pub(super) fn answer_transaction(&self, record: &TxnRecord) -> QueryStep {
        let revision = record.revision;
        match self.transaction_results(record) {
            Ok((results, page)) => {
                page.finish(Response::Transaction { revision, results }, self.reader)
            }
            Err(error) => {
                QueryStep::Found(Response::Error(results_unavailable(revision, &error.to_string())))
            }
        }
    }

    /// Returns the result of each operation. The returned `Page` tracks the reply's size and the
    /// values that must be read from disk.
    fn transaction_results(
        &self,
        record: &TxnRecord,
    ) -> Result<(Vec<OperationResult>, Page), RevisionError> {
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
            let results = record.operations.iter().map(|operation| record.static_result(operation));
            return Ok((results.collect(), Page::new(0)));
        }
        let revision = record.revision;
        let before = ChangePosition::from(revision - 1);
        let changes = if record.changed { Some(self.state.changes_after(before)?) } else { None };
        let changes =
            changes.into_iter().flatten().take_while(|change| change.revision == revision);
        let (changes, mut page) = (changes.peekable(), Page::new(0));
        page.reserve(results_bytes(&record.operations));
        let mut builder =
            TxnReplyBuilder { view: self, record, changes, consumed: 0, branch: 0, page, cost: 0 };
        let results = builder.build_results(&record.operations)?;
        Ok((results, builder.page))
    }
}

impl<'v, I: Iterator<Item = ChangeRef<'v>>> TxnReplyBuilder<'v, I> {
    fn build_results(
        &mut self,
        operations: &[Operation],
    ) -> Result<Vec<OperationResult>, RevisionError> {
        operations.iter().map(|operation| self.build_result(operation)).collect()
    }

    fn build_result(&mut self, operation: &Operation) -> Result<OperationResult, RevisionError> {
        Ok(match operation {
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
                self.record.static_result(operation)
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
            Operation::If { then, otherwise, .. } => {
                let held = self.record.branches >> self.branch & 1 == 1;
                self.branch += 1;
                let results = if held {
                    let results = self.build_results(then)?;
                    self.branch += Tally::of(otherwise).branches;
                    results
                } else {
                    self.branch += Tally::of(then).branches;
                    self.build_results(otherwise)?
                };
                OperationResult::If { held, results }
            }
        })
    }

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
    fn read(&mut self, scan: &Scan) -> Result<OperationResult, RevisionError> {
        let (view, revision) = (self.view, self.record.revision);
        let at = if self.changes.peek().is_none() {
            ChangePosition::from(revision)
        } else {
            ChangePosition { revision: revision - 1, changes: self.consumed }
        };
        view.state.readable(at.revision)?;
        self.page.limit(scan.limit);
        let (page, mut items) = (&mut self.page, Vec::new());
        let scan_end = scan_step(view.state, (scan, at), &mut self.cost, |key, item| {
            let value_bytes = if scan.keys_only { 0 } else { item.value_bytes as usize };
            if !page.try_add(RangeReply::item_bytes(key, value_bytes)) {
                return false;
            }
            let item = if scan.keys_only {
                View::add_item_without_value(&item, page)
            } else {
                view.add_item(key, &item, page)
            };
            items.push(RangeItem { key: Bytes::copy_from_slice(key), item });
            true
        });
        Ok(OperationResult::Read { items, more: !matches!(scan_end, ScanEnd::Exhausted) })
    }
}
