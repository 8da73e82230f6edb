//! Builds the result of a [key-value operation](crate::api::kv), in steps.
//!
//! The query walks the operation in execution order, and reads the MVCC history at the position
//! that each nested operation saw. An operation without writes is evaluated here entirely. For a
//! write, the state machine has recorded only the revision and the first 64 branches; the query
//! derives everything else. The result of a write whose taken branches hold only plain puts
//! follows from that record, without the state.
//!
//! Invariants:
//! - All steps read relative to one revision, so changes between the steps do not affect the
//!   result.
//! - A step adds at most one page of items, and does a bounded amount of work.

use bytes::Bytes;
use engine::Reader;
use protocol::{ChangePosition, Error, ErrorCode};
use state::{Outcome, RevisionError};

use self::decision::Decision;
use self::range::RangeRead;
use super::View;
use super::errors::revision_error;
use super::page::Page;
use super::walker::{Evaluation, ResultBuilder, Walker};
use crate::api::kv::{Condition, Content, Delete, Keys, KvOp, KvResult, Put, Range};

mod decision;
mod listing;
mod range;
mod top;

/// A key-value operation whose result is being built.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct KvQuery {
    op: KvOp,
    walker: Walker<KvResult>,
    progress: Progress,
}

/// What the [`KvResultBuilder`] keeps between steps.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
struct Progress {
    /// The position in the history that the current nested operation sees: the revision before the
    /// outermost operation, and the number of changes so far. For a read-only operation, the
    /// revision is 0 until the first step.
    position: ChangePosition,
    /// The oldest revision that a read may name.
    oldest: u64,
    applied: Option<Applied>,
    /// The range read in which the last step ended.
    read: Option<RangeRead>,
    /// The conditions in which the last step ended.
    decision: Option<Box<Decision>>,
    /// The estimated memory of the items of all finished range reads.
    bytes: usize,
}

/// The revision of an applied write and the branches that it took, as the state machine recorded
/// them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Applied {
    revision: u64,
    branches: u64,
}

/// Evaluates nested operations during one step.
struct KvResultBuilder<'a> {
    /// `None` if the state is not locked. An operation that needs the state then pauses.
    view: Option<&'a View<'a>>,
    page: &'a mut Page,
    pin: &'a mut Option<u64>,
    progress: &'a mut Progress,
}

impl KvQuery {
    /// Creates a query. If `op` writes, the query must get the [outcome](KvQuery::set_outcome)
    /// before its first step.
    pub(crate) fn new(op: KvOp) -> KvQuery {
        KvQuery { op, walker: Walker::new(), progress: Progress::default() }
    }

    /// Records the outcome of the write. Returns false if the write has failed.
    pub(crate) fn set_outcome(&mut self, outcome: Outcome) -> bool {
        #[expect(clippy::wildcard_enum_match_arm, reason = "the other outcomes are failures")]
        let (revision, changed, branches) = match outcome {
            Outcome::Put { revision } => (revision, true, 0),
            Outcome::Deleted { revision, deleted } => (revision, deleted > 0, 0),
            Outcome::Transaction { revision, changed, branches } => (revision, changed, branches),
            _ => return false,
        };
        self.progress.position = ChangePosition::from(revision - u64::from(changed));
        self.progress.applied = Some(Applied { revision, branches });
        true
    }

    /// Builds the result of a write as far as its outcome determines it. Returns `None` if the rest
    /// needs steps, which also report any error.
    pub(crate) fn result_from_outcome(&mut self) -> Option<KvResult> {
        assert!(self.progress.applied.is_some(), "the write has an outcome");
        let (page, pin, progress) = (&mut Page::new(0), &mut None, &mut self.progress);
        self.walker.walk(&self.op, &mut KvResultBuilder { view: None, page, pin, progress }).ok()?
    }

    /// Returns the operation if it still needs a permission check, which is the case for a read
    /// that has not started. For a write, the state machine has already checked the permissions.
    pub(crate) fn unauthorized(&self) -> Option<&KvOp> {
        (self.progress.position.revision == 0).then_some(&self.op)
    }

    /// Returns the key if the query is a read of that key's current version and has not started.
    pub(crate) fn current_key(&self) -> Option<&[u8]> {
        let KvOp::Range(Range { keys: Keys::One(key), revision: 0, .. }) = self.unauthorized()?
        else {
            return None;
        };
        Some(key)
    }

    /// Returns whether the query is a [later page](Range::is_confirmed) of a linearizable read.
    pub(crate) fn is_confirmed(&self) -> bool {
        matches!(self.op, KvOp::Range(Range { is_confirmed: true, .. }))
    }

    /// Returns the store's revision after the operation, if the operation has taken effect.
    pub(crate) fn applied_revision(&self) -> Option<u64> {
        self.progress.applied.map(|applied| applied.revision)
    }

    /// Returns the estimated memory of the items read so far.
    pub(crate) fn bytes(&self) -> usize {
        self.progress.bytes + self.progress.read.as_ref().map_or(0, RangeRead::bytes)
    }

    /// Returns whether the last step read all items of its last range.
    pub(crate) fn is_range_complete(&self) -> bool {
        self.progress.read.as_ref().is_some_and(RangeRead::is_done)
    }

    /// Runs one step, and returns the result once it is complete. Sets `pin` to a revision that
    /// must stay readable.
    pub(super) fn advance(
        &mut self,
        view: &View<'_>,
        page: &mut Page,
        pin: &mut Option<u64>,
    ) -> Result<Option<KvResult>, Error> {
        let progress = &mut self.progress;
        if progress.position.revision == 0 {
            progress.position = view.state.revision().into();
            progress.oldest = view.state.oldest_visible_revision();
        }
        self.walker.walk(&self.op, &mut KvResultBuilder { view: Some(view), page, pin, progress })
    }

    /// Returns whether the last step has listed keys whose values must be copied before the next.
    pub(crate) fn has_listing(&self) -> bool {
        self.progress.read.as_ref().is_some_and(RangeRead::has_listing)
    }

    /// Copies the values of the listed keys, and records the missing ones in the empty `page`.
    pub(super) fn copy_listing(&mut self, reader: &Reader, page: &mut Page) {
        let read = self.progress.read.as_mut().expect("a listing belongs to a range read");
        read.copy_listing(reader, page);
    }

    /// Visits the values that the last step recorded in its page. A step ends with the first nested
    /// operation that lacks values, and the page then holds only that operation's items.
    pub(super) fn for_each_new_value(&mut self, visit: &mut dyn FnMut(&mut Bytes)) {
        if let Some(read) = &mut self.progress.read {
            read.new_items().iter_mut().for_each(|item| visit(&mut item.value));
        } else if let Some(decision) = &mut self.progress.decision {
            decision.fetched.iter_mut().for_each(visit);
        }
    }
}

impl ResultBuilder for KvResultBuilder<'_> {
    type Operation = KvOp;
    type Result = KvResult;

    fn branches(op: &KvOp) -> Option<[&[KvOp]; 2]> {
        let KvOp::Transaction(transaction) = op else { return None };
        Some([&transaction.then, &transaction.otherwise])
    }

    fn evaluate(&mut self, op: &KvOp, branch: u32) -> Result<Evaluation<KvResult>, Error> {
        self.page.truncate(0);
        self.page.limit(0);
        let result = match op {
            KvOp::Range(range) => self.range(range)?,
            KvOp::Put(put) => self.put(put)?,
            KvOp::Delete(delete) => self.delete(delete)?,
            KvOp::Transaction(transaction) => {
                let held = self.decide(&transaction.conditions, branch)?;
                return Ok(held.map_or(Evaluation::Paused, Evaluation::Branch));
            }
        };
        Ok(result.map_or(Evaluation::Paused, Evaluation::Result))
    }

    fn branch_result(&self, succeeded: bool, results: Vec<KvResult>) -> KvResult {
        KvResult::Transaction { revision: self.revision(), succeeded, results }
    }
}

/// Each method that returns an `Option` returns `None` if the operation needs another step.
impl KvResultBuilder<'_> {
    fn range(&mut self, range: &Range) -> Result<Option<KvResult>, Error> {
        let at = self.position_of(range.revision).map_err(|error| revision_error(&error))?;
        let Some(RangeRead { items, more, count, .. }) = self.read(range, at)? else {
            return Ok(None);
        };
        Ok(Some(KvResult::Range { revision: self.revision(), items, more, count }))
    }

    fn put(&mut self, put: &Put) -> Result<Option<KvResult>, Error> {
        let mut previous = None;
        if put.returns_previous {
            let range = Range::new(Keys::One(put.key.clone()));
            let Some(mut read) = self.read(&range, self.progress.position)? else {
                return Ok(None);
            };
            previous = read.items.pop();
        }
        self.progress.position.changes += 1;
        Ok(Some(KvResult::Put { revision: self.revision(), previous }))
    }

    fn delete(&mut self, delete: &Delete) -> Result<Option<KvResult>, Error> {
        let content = if delete.returns_previous { Content::Values } else { Content::Count };
        let range = Range { content, ..Range::new(delete.keys.clone()) };
        let Some(RangeRead { items, count, .. }) = self.read(&range, self.progress.position)?
        else {
            return Ok(None);
        };
        self.progress.position.changes += count;
        Ok(Some(KvResult::Delete { revision: self.revision(), deleted: count, previous: items }))
    }

    /// Returns whether the conditions of the transaction with the number `branch` hold.
    fn decide(&mut self, conditions: &[Condition], branch: u32) -> Result<Option<bool>, Error> {
        if let Some(bits) = self.progress.applied.and_then(|it| it.branches.checked_shr(branch)) {
            return Ok(Some(bits & 1 == 1));
        }
        let Some(view) = self.view else { return Ok(None) };
        let revision = self.progress.position.revision;
        let mut decision = self.progress.decision.take().map_or_else(Decision::default, |it| *it);
        let held = decision.advance(conditions, revision, view, self.page);
        let held = held.map_err(interrupted)?;
        if held.is_none() {
            (self.progress.decision, *self.pin) = (Some(Box::new(decision)), Some(revision));
        }
        Ok(held)
    }

    /// Starts or continues a read of `range` at the position `at`, and returns the finished read.
    fn read(&mut self, range: &Range, at: ChangePosition) -> Result<Option<RangeRead>, Error> {
        let Some(view) = self.view else { return Ok(None) };
        let mut read = self.progress.read.take().unwrap_or_default();
        read.advance((range, at), view, self.page).map_err(interrupted)?;
        // The client is likely to request the remaining keys at the same revision.
        let expects_next_page = read.more && (range.is_paged || range.revision != 0);
        if !read.is_done() || expects_next_page {
            *self.pin = Some(at.revision);
        }
        if !read.is_done() || self.page.lacks_values() {
            self.progress.read = Some(read);
            return Ok(None);
        }
        self.progress.bytes += read.bytes();
        Ok(Some(read))
    }

    /// Returns the position at which to evaluate a read that names `revision`.
    fn position_of(&self, revision: u64) -> Result<ChangePosition, RevisionError> {
        let (oldest, newest) = (self.progress.oldest, self.progress.position.revision);
        match revision {
            0 => Ok(self.progress.position),
            _ if revision > newest => Err(RevisionError::Future { revision, newest }),
            _ if revision < oldest => Err(RevisionError::Compacted { revision, oldest }),
            _ => Ok(revision.into()),
        }
    }

    /// Returns the store's revision at the current position.
    fn revision(&self) -> u64 {
        let ChangePosition { revision, changes } = self.progress.position;
        revision + u64::from(changes > 0)
    }
}

/// Returns the error for a query whose revision became unreadable after the query had started.
fn interrupted(error: RevisionError) -> Error {
    Error::not_done(ErrorCode::Unavailable, format!("the read was interrupted: {error}"))
}
