//! Builds the result of a [key-value operation](crate::kv), in steps.
//!
//! The query walks the operation in execution order, and reads the MVCC history at the position
//! that each nested operation saw. An operation without writes is evaluated here entirely. For a
//! write, the state machine has recorded only the revision and the first 64 branches; the query
//! derives everything else.
//!
//! Invariants:
//! - All steps read relative to one revision, so changes between the steps do not affect the result.
//! - A step adds at most one page of items, and does a bounded amount of work.

use std::collections::VecDeque;

use bytes::Bytes;
use engine::ReadError;
use protocol::{ChangePosition, Error, ErrorCode};
use state::{Outcome, RevisionError, State};

use self::decision::Decision;
use self::range::{RangeRead, Step};
use super::page::{MissingValues, values_or_error};
use super::{QUARANTINED, STEP_COST_MAX, View, results_unavailable, revision_error};
use crate::kv::{Content, Delete, Item, Keys, KvOp, KvResult, Put, Range, Transaction};

mod decision;
mod range;

/// A key-value operation whose result is being built.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KvQuery {
    /// The outermost operation. `None` once its evaluation has started.
    root: Option<KvOp>,
    /// The transactions that have started and not finished, outermost first.
    frames: Vec<Frame>,
    task: Option<Task>,
    /// Whether `task` has read all its items, and only waits for their values from disk.
    is_task_read: bool,
    /// The position in the history that the current task reads: the revision before the operation,
    /// and the number of changes that the operation made before this task. For a read-only
    /// operation, the revision is 0 until the first step.
    position: ChangePosition,
    /// The oldest revision that a read may name.
    oldest: u64,
    applied: Option<Applied>,
    /// The number of the next transaction, counted in encoding order.
    branch: u32,
    /// The estimated memory of the items read so far.
    bytes: usize,
    /// A revision to protect from compaction, because later steps or the client's next page will
    /// read at that revision.
    pin: Option<u64>,
}

/// The revision of an applied write and the branches that it took, as the state machine recorded
/// them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Applied {
    revision: u64,
    branches: u64,
}

/// A transaction in progress: the remaining operations of its chosen branch, and the results so
/// far.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Frame {
    succeeded: bool,
    remaining: VecDeque<KvOp>,
    results: Vec<KvResult>,
    /// The number of transactions that follow this branch in encoding order and do not run.
    skipped: u32,
}

/// The operation that is being evaluated.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Task {
    Read(RangeRead, Purpose),
    Decide(Decision, Transaction),
}

/// The kind of operation whose result a range read supplies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Purpose {
    Range,
    Put,
    Delete,
}

/// The result of one step of a [`KvQuery`].
#[derive(Debug)]
pub(crate) enum KvStep {
    Done(KvResult),
    /// The query needs another step.
    Unfinished,
    /// The query needs these values from disk. The caller passes them to [`KvQuery::fill`], and
    /// then runs another step.
    Lacks(MissingValues),
}

impl KvQuery {
    /// Creates the query for an operation without writes.
    pub(crate) fn read(op: KvOp) -> KvQuery {
        KvQuery { root: Some(op), ..KvQuery::default() }
    }

    /// Creates the query for a write, or returns `None` if `outcome` is a failure.
    pub(crate) fn of_write(op: KvOp, outcome: Outcome) -> Option<KvQuery> {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other outcomes are failures")]
        let (revision, changed, branches) = match outcome {
            Outcome::Put { revision } => (revision, true, 0),
            Outcome::Deleted { revision, deleted } => (revision, deleted > 0, 0),
            Outcome::Transaction { revision, changed, branches } => (revision, changed, branches),
            _ => return None,
        };
        let position = ChangePosition::from(revision - u64::from(changed));
        Some(KvQuery {
            position,
            applied: Some(Applied { revision, branches }),
            ..KvQuery::read(op)
        })
    }

    /// Returns the operation if it still needs a permission check, which is the case for a read
    /// that has not started. For a write, the state machine has already checked the permissions.
    pub(crate) fn unauthorized(&self) -> Option<&KvOp> {
        self.root.as_ref().filter(|_| self.applied.is_none())
    }

    /// Returns the key if the query is a read of that key's current version and has not started.
    pub(crate) fn current_key(&self) -> Option<&[u8]> {
        let KvOp::Range(Range { keys: Keys::One(key), revision: 0, .. }) = self.unauthorized()?
        else {
            return None;
        };
        Some(key)
    }

    /// Returns whether the operation has taken effect.
    pub(crate) fn is_applied(&self) -> bool {
        self.applied.is_some()
    }

    /// Returns the estimated memory of the items read so far.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns a revision that should be protected from compaction, because the query or the
    /// client's next page will read it.
    pub(crate) fn take_pin(&mut self) -> Option<u64> {
        self.pin.take()
    }

    /// Runs one step, without disk I/O.
    pub(crate) fn step(&mut self, view: &View<'_>) -> Result<KvStep, Error> {
        if view.state.is_quarantined() {
            return Err(Error::not_done(ErrorCode::Unavailable, QUARANTINED));
        }
        if self.position.revision == 0 {
            self.begin_read(view.state);
        }
        let mut step = Step::new();
        loop {
            let result = match self.task.take() {
                None => self.start_next()?,
                Some(mut task) => {
                    let is_done = self.advance(&mut task, view, &mut step)?;
                    if !is_done || step.page.lacks_values() {
                        (self.task, self.is_task_read) = (Some(task), is_done);
                        let missing = step.page.into_missing(view.reader);
                        return Ok(missing.map_or(KvStep::Unfinished, KvStep::Lacks));
                    }
                    self.finish(task)
                }
            };
            match (result, self.frames.last_mut()) {
                (Some(result), None) => return Ok(KvStep::Done(result)),
                (Some(result), Some(frame)) => frame.results.push(result),
                (None, _) => {}
            }
        }
    }

    /// Returns whether the current range has further items to read after the last step.
    pub(crate) fn has_more_items(&self) -> bool {
        !self.is_task_read
    }

    /// Inserts the values that the last step had to leave out, after they have been read from disk.
    pub(crate) fn fill(
        &mut self,
        missing: &MissingValues,
        values: Vec<Result<Bytes, ReadError>>,
    ) -> Result<(), Error> {
        let items = match self.task.as_mut().expect("a task waits for the values") {
            Task::Read(read, _) => read.items_mut(),
            Task::Decide(decision, _) => decision.items_mut(),
        };
        let values = values_or_error(values)?;
        // A step ends with the first task that lacks values, so the task's last item is also the
        // last item of the step's page.
        for (distance, value) in missing.distances_from_end().zip(values) {
            let index = items.len() - distance;
            items[index].value = value;
        }
        Ok(())
    }

    /// Converts `error` to the error for the client. For a write, the returned error states that
    /// the write has taken effect.
    pub(crate) fn explain(&self, error: Error) -> Error {
        match self.applied {
            Some(Applied { revision, .. }) => results_unavailable(revision, &error.message),
            None => error,
        }
    }

    fn begin_read(&mut self, state: &State) {
        self.position = state.revision().into();
        self.oldest = state.oldest_visible_revision();
    }

    /// Starts the next operation, or ends the innermost transaction. Returns the result if one is
    /// complete.
    fn start_next(&mut self) -> Result<Option<KvResult>, Error> {
        let next = self.root.take().or_else(|| self.frames.last_mut()?.remaining.pop_front());
        match next {
            None => return Ok(Some(self.leave())),
            Some(KvOp::Range(range)) => {
                let at =
                    self.position_of(range.revision).map_err(|error| revision_error(&error))?;
                self.start_read(range, at, Purpose::Range);
            }
            Some(KvOp::Put(Put { returns_previous: false, .. })) => {
                return Ok(Some(self.put_result(None)));
            }
            Some(KvOp::Put(Put { key, .. })) => {
                self.start_read(Range::new(Keys::One(key)), self.position, Purpose::Put);
            }
            Some(KvOp::Delete(Delete { keys, returns_previous })) => {
                let content = if returns_previous { Content::Values } else { Content::Count };
                self.start_read(
                    Range { content, ..Range::new(keys) },
                    self.position,
                    Purpose::Delete,
                );
            }
            Some(KvOp::Transaction(transaction)) => self.start_transaction(transaction),
        }
        Ok(None)
    }

    /// Returns the position at which to evaluate a read that names `revision`.
    fn position_of(&self, revision: u64) -> Result<ChangePosition, RevisionError> {
        let (oldest, newest) = (self.oldest, self.position.revision);
        match revision {
            0 => Ok(self.position),
            _ if revision > newest => Err(RevisionError::Future { revision, newest }),
            _ if revision < oldest => Err(RevisionError::Compacted { revision, oldest }),
            _ => Ok(revision.into()),
        }
    }

    fn start_read(&mut self, range: Range, at: ChangePosition, purpose: Purpose) {
        self.task = Some(Task::Read(RangeRead::new(range, at), purpose));
    }

    fn start_transaction(&mut self, mut transaction: Transaction) {
        let recorded = self.applied.and_then(|applied| applied.branches.checked_shr(self.branch));
        self.branch += 1;
        if let Some(bits) = recorded {
            self.enter(transaction, bits & 1 == 1);
        } else {
            let conditions = std::mem::take(&mut transaction.conditions);
            self.task =
                Some(Task::Decide(Decision::new(conditions, self.position.revision), transaction));
        }
    }

    /// Continues a task. Returns whether the task has finished reading the state.
    fn advance(
        &mut self,
        task: &mut Task,
        view: &View<'_>,
        step: &mut Step,
    ) -> Result<bool, Error> {
        let bytes = step.bytes;
        let (is_done, revision) = match task {
            Task::Read(read, _) => {
                let is_done =
                    step.cost <= STEP_COST_MAX && read.advance(view, step).map_err(interrupted)?;
                self.bytes += step.bytes - bytes;
                (is_done, read.revision())
            }
            Task::Decide(decision, _) => {
                (decision.advance(view, step).map_err(interrupted)?, self.position.revision)
            }
        };
        if !is_done || matches!(task, Task::Read(read, _) if read.expects_next_page()) {
            self.pin = Some(revision);
        }
        Ok(is_done)
    }

    /// Ends a task. Returns the result of the task's operation, or `None` if that operation is a
    /// transaction.
    fn finish(&mut self, task: Task) -> Option<KvResult> {
        let (read, purpose) = match task {
            Task::Read(read, purpose) => (read, purpose),
            Task::Decide(decision, transaction) => {
                self.enter(transaction, decision.holds());
                return None;
            }
        };
        let (mut items, more, count) = read.finish();
        Some(match purpose {
            Purpose::Range => KvResult::Range { revision: self.revision(), items, more, count },
            Purpose::Put => self.put_result(items.pop()),
            Purpose::Delete => {
                self.position.changes += count;
                KvResult::Delete { revision: self.revision(), deleted: count, previous: items }
            }
        })
    }

    fn put_result(&mut self, previous: Option<Item>) -> KvResult {
        self.position.changes += 1;
        KvResult::Put { revision: self.revision(), previous }
    }

    /// Enters the branch that a transaction takes.
    fn enter(&mut self, Transaction { then, otherwise, .. }: Transaction, succeeded: bool) {
        let (taken, skipped) = if succeeded {
            (then, count_transactions(&otherwise))
        } else {
            self.branch += count_transactions(&then);
            (otherwise, 0)
        };
        let results = Vec::with_capacity(taken.len());
        self.frames.push(Frame { succeeded, remaining: taken.into(), results, skipped });
    }

    /// Leaves the innermost transaction, all of whose operations have their results.
    fn leave(&mut self) -> KvResult {
        let Frame { succeeded, results, skipped, .. } =
            self.frames.pop().expect("a finished query takes no step");
        self.branch += skipped;
        KvResult::Transaction { revision: self.revision(), succeeded, results }
    }

    /// Returns the store's revision at the current position.
    fn revision(&self) -> u64 {
        self.position.revision + u64::from(self.position.changes > 0)
    }
}

/// Counts the transactions among `ops`, including nested ones.
fn count_transactions(ops: &[KvOp]) -> u32 {
    fn count(op: &KvOp) -> u32 {
        u32::from(matches!(op, KvOp::Transaction(_))) + op.nested().map(count).sum::<u32>()
    }
    ops.iter().map(count).sum()
}

/// Returns the error for a query whose revision became unreadable after the query had started.
fn interrupted(error: RevisionError) -> Error {
    Error::not_done(ErrorCode::Unavailable, format!("the read was interrupted: {error}"))
}
