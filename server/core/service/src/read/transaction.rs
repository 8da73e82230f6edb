//! Builds the reply to a native transaction.
//!
//! The state records only that a transaction was applied, and which branch each `if` took. The
//! replying node derives the other results. It takes delete counts and counter values from the
//! changes in the transaction's revision. It evaluates each read on the state at that point of the
//! transaction. That takes one step, unless the reads must be [whole](super::whole_reads).
//!
//! A [`ReadOnlyTxn`] gets the same outcome from [`State::evaluate`](state::State::evaluate) instead
//! of from the log.

use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;
use engine::ValueRequest;
use protocol::{
    ChangePosition, Error, IfNotLeader, Item, Operation, OperationResult, RangeItem, Response,
    Scan, numbered_key,
};
use state::{ChangeRef, CommandRef, LOG_KEYS, Outcome};

use super::errors::{abort_error, revision_error};
use super::log_appends::append_results;
use super::page::{Page, PageSize};
use super::range::RangeEnd;
use super::walker::{Evaluation, ResultBuilder, Walker};
use super::whole_reads::{needs_whole_reads, results_bytes};
use super::{Query, Reply, Step, Usage, View, fetch_for_transaction};

/// An applied transaction.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct TxnRecord {
    /// The operations in the client's request.
    pub operations: Arc<[Operation]>,
    /// The store's revision after the transaction.
    pub revision: u64,
    /// Whether the transaction changed keys, and so created `revision`.
    pub changed: bool,
    /// One bit per `if`, in request order, set if its conditions held.
    pub branches: u64,
    /// The number of the first numbered key, or the position of the first appended message.
    pub first_position: Option<u64>,
    /// The part of the reply that earlier steps have built.
    pub(crate) paused: Option<Box<Paused>>,
}

/// A reply between two steps.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Paused {
    walker: Walker<OperationResult>,
    /// The results of the outermost operations that are complete.
    results: Vec<OperationResult>,
    progress: Progress,
    size: PageSize,
}

/// How far the operations have been evaluated.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Progress {
    /// Number of the transaction's changes that have been matched to operations so far.
    consumed: u64,
    /// Number of sequential or numbered keys, or of appends to logs, so far.
    created: u64,
    /// The items so far of the current read.
    items: Vec<RangeItem>,
    /// The key after which the current read continues.
    last_key: Option<Vec<u8>>,
}

/// A transaction without writes and without a session, which needs no log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ReadOnlyTxn {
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
            | Operation::PutNumbered { .. }
            | Operation::LogAppend { .. }
            | Operation::Advance { .. } => false,
            _ => unreachable!("the server handles every operation of the protocol"),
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
        if let Outcome::Appended { revision, position, branches } = outcome {
            let first_position = Some(position);
            return Some(TxnRecord {
                operations,
                revision,
                changed: true,
                branches: branches.into(),
                first_position,
                paused: None,
            });
        }
        let Outcome::Transaction { revision, changed, branches } = outcome else { return None };
        Some(TxnRecord {
            operations,
            revision,
            changed,
            branches,
            first_position: None,
            paused: None,
        })
    }

    /// Returns the size of the part of the reply that earlier steps have built, in bytes.
    pub(super) fn bytes(&self) -> usize {
        self.paused.as_ref().map_or(0, |paused| paused.size.bytes())
    }

    /// Visits the values of the items so far, in the order of the reply.
    pub(super) fn for_each_value(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        let Some(Paused { walker, results, progress, .. }) = self.paused.as_deref_mut() else {
            return;
        };
        for results in std::iter::once(results.as_mut_slice()).chain(walker.nested_results()) {
            for_each_read(results, &mut |item| visit(&mut item.value));
        }
        progress.items.iter_mut().for_each(|it| visit(&mut it.item.value));
    }

    /// Returns an operation's result without looking at the transaction's changes. For a sequential
    /// or numbered put, the result is the created key. `created` counts those keys, or the
    /// [`appends`](append_results) that have been used.
    fn static_result(
        &self,
        operation: &Operation,
        appends: &[OperationResult],
        created: &mut u64,
    ) -> OperationResult {
        if let Operation::LogAppend { .. } = operation {
            *created += 1;
            let appended = usize::try_from(*created - 1).ok().and_then(|it| appends.get(it));
            // An append has no positions only if the client reused a session sequence number.
            return appended.cloned().unwrap_or(OperationResult::Done);
        }
        let (Operation::PutSequential { prefix, .. } | Operation::PutNumbered { prefix, .. }) =
            operation
        else {
            return OperationResult::Done;
        };
        let number = self.first_position.map_or(self.revision, |first| first + *created);
        *created += 1;
        OperationResult::Created(numbered_key(prefix, number))
    }
}

impl Paused {
    fn at_start(operations: &[Operation]) -> Paused {
        Paused {
            walker: Walker::new(),
            results: Vec::with_capacity(operations.len()),
            progress: Progress::default(),
            size: PageSize::default(),
        }
    }
}

/// Builds a transaction's results by matching its operations to its changes.
struct TxnReplyBuilder<'v, I: Iterator<Item = ChangeRef<'v>>> {
    view: &'v View<'v>,
    record: &'v TxnRecord,
    appends: Vec<OperationResult>,
    changes: Peekable<I>,
    progress: Progress,
    /// Whether a read that reaches a limit of this step continues in the next one.
    may_pause: bool,
    /// The size of the reply and the cost of the step. All reads share one limit on each.
    page: Page,
}

impl View<'_> {
    /// Evaluates a transaction on the current state.
    pub(super) fn read_only(
        &self,
        transaction: Box<ReadOnlyTxn>,
        usage: &mut Usage,
    ) -> Result<Step<Reply>, Error> {
        let load = |it: &ValueRequest| {
            let value = (it.value_bytes, it.checksum);
            self.reader.with_recent(it.location, &it.key, value, Bytes::copy_from_slice)
        };
        match self.state.evaluate(&transaction.encoded, load, &mut usage.budget) {
            None => Ok(Step::Done(Reply::NeedsLog(transaction))),
            Some(Outcome::TransactionUndone { operation, why, .. }) => {
                Err(abort_error(operation, why))
            }
            Some(outcome) => {
                let record = TxnRecord::of(transaction.operations, outcome);
                let record = record.expect("a transaction commits or aborts");
                Ok(self.transaction_results(record, usage)?.map(Reply::of))
            }
        }
    }

    /// Runs one step of building the operations' results.
    pub(super) fn transaction_results(
        &self,
        mut record: TxnRecord,
        usage: &mut Usage,
    ) -> Result<Step<Response>, Error> {
        let revision = record.revision;
        let is_static = |operation: &Operation| {
            matches!(
                operation,
                Operation::Put { .. }
                    | Operation::PutSequential { .. }
                    | Operation::PutNumbered { .. }
                    | Operation::Advance { .. }
                    | Operation::LogAppend { .. }
                    | Operation::Require(_)
            )
        };
        let appends = record.first_position.map_or_else(Vec::new, |first| {
            append_results(&record.operations, record.branches, first)
        });
        if record.operations.iter().all(is_static) {
            let mut created = 0;
            let results =
                record.operations.iter().map(|it| record.static_result(it, &appends, &mut created));
            return Ok(Step::Done(Response::Transaction { revision, results: results.collect() }));
        }
        let is_first_step = record.paused.is_none();
        let Paused { mut walker, mut results, progress, size } =
            record.paused.take().map_or_else(|| Paused::at_start(&record.operations), |it| *it);
        let (consumed, mut page) = (progress.consumed, Page::continuing(size));
        if is_first_step {
            page.reserve(results_bytes(&record.operations));
        }
        let after = || ChangePosition { revision: revision - 1, changes: consumed };
        let changes = record.changed.then(|| self.state.changes_after(after()));
        let changes = changes.transpose().map_err(|error| revision_error(&error))?;
        let changes =
            changes.into_iter().flatten().take_while(|change| change.revision == revision);
        let mut builder = TxnReplyBuilder {
            view: self,
            record: &record,
            appends,
            changes: changes.peekable(),
            progress,
            may_pause: record.changed && needs_whole_reads(&record.operations),
            page,
        };
        for operation in &record.operations[results.len()..] {
            let Some(result) = walker.walk(operation, &mut builder)? else { break };
            results.push(result);
        }
        let (progress, page) = builder.into_parts();
        usage.budget.spend(page.cost as u64 + progress.consumed - consumed);
        if results.len() == record.operations.len() {
            return Ok(self.finish(page, Response::Transaction { revision, results }));
        }
        usage.pin = Some(revision - 1);
        record.paused = Some(Box::new(Paused { walker, results, progress, size: page.size() }));
        Ok(match page.into_missing(self.reader) {
            None => Step::Unfinished(Query::Transaction(record)),
            Some(missing) => Step::NeedsValues(fetch_for_transaction(record, missing)),
        })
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
            Operation::PutSequential { .. } | Operation::PutNumbered { .. } => {
                self.next_change_if(|_| true);
                self.record.static_result(operation, &[], &mut self.progress.created)
            }
            Operation::LogAppend { .. } => {
                while self.next_change_if(|it| it.key.bytes().starts_with(LOG_KEYS)).is_some() {}
                self.record.static_result(operation, &self.appends, &mut self.progress.created)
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
            Operation::Read(scan) => return self.read(scan),
            Operation::If { .. } => {
                return Ok(Evaluation::Branch(self.record.branches >> branch & 1 == 1));
            }
            _ => unreachable!("the server handles every operation of the protocol"),
        }))
    }

    fn branch_result(&self, held: bool, results: Vec<OperationResult>) -> OperationResult {
        OperationResult::If { held, results }
    }
}

impl<'v, I: Iterator<Item = ChangeRef<'v>>> TxnReplyBuilder<'v, I> {
    fn into_parts(self) -> (Progress, Page) {
        (self.progress, self.page)
    }

    /// Consumes the transaction's next put or delete if it matches the predicate.
    fn next_change_if(
        &mut self,
        predicate: impl Fn(&ChangeRef<'_>) -> bool,
    ) -> Option<ChangeRef<'v>> {
        let change = self.changes.next_if(|change| predicate(change))?;
        self.progress.consumed += 1;
        Some(change)
    }

    /// Evaluates a read operation on the state as it was at that point of the transaction: after
    /// the changes consumed so far, and before the rest.
    fn read(&mut self, scan: &Scan) -> Result<Evaluation<OperationResult>, Error> {
        let (view, revision) = (self.view, self.record.revision);
        let at = if self.changes.peek().is_none() {
            ChangePosition::from(revision)
        } else {
            ChangePosition { revision: revision - 1, changes: self.progress.consumed }
        };
        view.state.readable(at.revision).map_err(|error| revision_error(&error))?;
        let Progress { items, last_key, .. } = &mut self.progress;
        let limit = if scan.limit == 0 { u64::MAX } else { scan.limit.into() };
        self.page.allow(limit - items.len() as u64);
        let rest = last_key.as_ref().map(|key| scan.after_page(0, key));
        let (found, end) = view.read_items(rest.as_ref().unwrap_or(scan), at, &mut self.page);
        let is_paused = self.may_pause
            && match &end {
                RangeEnd::Exhausted => false,
                RangeEnd::Full => !self.page.may_read_more(),
                RangeEnd::CostLimit(_) => true,
            };
        if is_paused {
            let last_found = found.last().map(|it| it.key.to_vec());
            let passed = if let RangeEnd::CostLimit(key) = end { Some(key) } else { last_found };
            *last_key = passed.or(last_key.take());
            items.extend(found);
            return Ok(Evaluation::Paused);
        }
        *last_key = None;
        let items = if items.is_empty() { found } else { items.drain(..).chain(found).collect() };
        Ok(Evaluation::Result(OperationResult::Read { items, more: end != RangeEnd::Exhausted }))
    }
}

pub(super) fn for_each_read(results: &mut [OperationResult], visit: &mut dyn FnMut(&mut Item)) {
    for result in results {
        match result {
            OperationResult::If { results, .. } => for_each_read(results, visit),
            OperationResult::Read { items, .. } => {
                for RangeItem { item, .. } in items {
                    visit(item);
                }
            }
            OperationResult::Done
            | OperationResult::Deleted(_)
            | OperationResult::Added(_)
            | OperationResult::Appended { .. }
            | OperationResult::Created(_) => {}
            _ => unreachable!("the server handles every result of the protocol"),
        }
    }
}
