//! Counts the keys of a range at a past position, in steps.
//!
//! The index counts the current keys of a range in logarithmic time. That count is corrected by the
//! creations and deletions since the position, so the cost depends on the age of the position and
//! not on the size of the range. A range with few keys is walked instead.

use protocol::{ChangePosition, KeyRange, Response, Scan};
use state::{RevisionError, State};

use super::range::{RangeEnd, walk_range};
use super::{Query, STEP_COST_MAX, Step, Usage, View};

/// The approximate number of changes that can be read in the time of one key lookup in the history.
pub(super) const CHANGES_PER_KEY: usize = 8;

/// A count in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Count {
    /// The range that remains to be counted.
    pub range: KeyRange,
    /// The revision to count at.
    pub revision: u64,
    /// The count so far. It may wrap below 0 while changes remain to be undone.
    pub counted: u64,
    /// The number of changes after `revision` that the count includes.
    changes: u64,
    /// `None` until the first step.
    method: Option<Method>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Method {
    /// Starts from the key count at revision `upto`, and undoes the changes up to that revision.
    /// The changes up to `undone` have been undone.
    UndoChanges { undone: ChangePosition, upto: u64 },
    /// Looks up each key of the range in the history. The range shrinks to the keys that remain.
    WalkKeys,
}

impl View<'_> {
    /// Runs one step of a native count.
    pub(super) fn count(
        &self,
        mut count: Count,
        usage: &mut Usage,
    ) -> Result<Step<Response>, RevisionError> {
        count.revision = self.state.readable(count.revision)?;
        let mut cost = 1;
        let counted = count.advance(self.state, &mut cost)?;
        usage.spend(cost);
        Ok(match counted {
            Some(keys) => Step::Done(Response::Counted { revision: count.revision, count: keys }),
            None => Step::Unfinished(Query::Count(count)),
        })
    }
}

impl Count {
    pub(crate) fn new(range: KeyRange, at: ChangePosition) -> Count {
        Count { range, revision: at.revision, counted: 0, changes: at.changes, method: None }
    }

    /// Continues counting, and adds the cost of the visited keys and changes to `cost`. Returns the
    /// count once it is complete.
    ///
    /// Requires: the count's revision is readable.
    pub(super) fn advance(
        &mut self,
        state: &State,
        cost: &mut usize,
    ) -> Result<Option<u64>, RevisionError> {
        let at = ChangePosition { revision: self.revision, changes: self.changes };
        let method = self.method.unwrap_or_else(|| self.start(state, at));
        self.method = match method {
            Method::UndoChanges { undone, upto } if undone.revision == upto => None,
            Method::UndoChanges { undone, upto } => {
                let undone = self.undo_changes(state, undone, upto, cost)?;
                undone.map(|undone| Method::UndoChanges { undone, upto })
            }
            Method::WalkKeys => (!self.walk_keys(state, at, cost)).then_some(method),
        };
        Ok(self.method.is_none().then_some(self.counted))
    }

    /// Chooses the cheaper method.
    fn start(&mut self, state: &State, at: ChangePosition) -> Method {
        let current = state.count(&self.range.start, self.range.end.as_deref());
        let (upto, age) = (state.revision(), state.revision() - at.revision);
        if current * (CHANGES_PER_KEY as u64) < age || age > 0 && state.changes_after(at).is_err() {
            return Method::WalkKeys;
        }
        self.counted += current;
        Method::UndoChanges { undone: at, upto }
    }

    /// Undoes the changes after `undone`. Returns the new position if the work limit stopped it
    /// before the end of revision `upto`.
    fn undo_changes(
        &mut self,
        state: &State,
        mut undone: ChangePosition,
        upto: u64,
        cost: &mut usize,
    ) -> Result<Option<ChangePosition>, RevisionError> {
        let changes = state.changes_after(undone)?.take_while(|change| change.revision <= upto);
        for (number, change) in changes.enumerate() {
            if *cost > STEP_COST_MAX && number > 0 {
                return Ok(Some(undone));
            }
            *cost += usize::from(number.is_multiple_of(CHANGES_PER_KEY));
            let difference = i64::from(change.before.is_some()) - i64::from(change.after.is_some());
            if difference != 0 && self.range.contains(&change.key.bytes()) {
                self.counted = self.counted.wrapping_add_signed(difference);
            }
            if undone.revision + 1 != change.revision {
                undone = ChangePosition::from(change.revision - 1);
            }
            undone.changes += 1;
        }
        Ok(None)
    }

    /// Counts the next keys. Returns whether it reached the end of the range.
    fn walk_keys(&mut self, state: &State, at: ChangePosition, cost: &mut usize) -> bool {
        let end = walk_range(state, &Scan::new(self.range.clone()), at, cost, |_, _| {
            self.counted += 1;
            true
        });
        let RangeEnd::CostLimit(key) = end else { return true };
        self.range = self.range.after(&key);
        false
    }
}
