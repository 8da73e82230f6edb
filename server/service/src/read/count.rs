//! Counts the keys of a range at a past position, in steps.
//!
//! The index counts the current keys of a range in logarithmic time. That count is corrected by the
//! creations and deletions since the position, so the cost depends on the age of the position and
//! not on the size of the range. A range with few keys is walked instead.

use protocol::{ChangePosition, KeyRange, Scan};
use state::{RevisionError, State};

use crate::read::{STEP_COST_MAX, ScanEnd, scan_step};

/// The approximate number of changes that can be read in the time of one key lookup in the history.
const CHANGES_PER_KEY: usize = 8;

/// A count in progress.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Counter {
    range: KeyRange,
    at: ChangePosition,
    /// The count so far, which may be negative while changes remain to be undone.
    count: i64,
    method: Method,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Method {
    /// Starts from the key count at revision `upto`, and undoes the changes between the counter's
    /// position and `upto`. The counter's position advances with each change.
    UndoChanges { upto: u64 },
    /// Looks up each key of the range in the history. The counter's range shrinks to the keys that
    /// remain.
    WalkKeys,
}

impl Counter {
    pub(super) fn new(state: &State, range: KeyRange, at: ChangePosition) -> Counter {
        let (current, upto) = (state.count(&range.start, range.end.as_deref()), state.revision());
        if current * (CHANGES_PER_KEY as u64) < upto - at.revision {
            Counter { range, at, count: 0, method: Method::WalkKeys }
        } else {
            Counter {
                range,
                at,
                count: current.cast_signed(),
                method: Method::UndoChanges { upto },
            }
        }
    }

    /// Continues counting, and adds the cost of the visited keys and changes to `cost`. Returns the
    /// count once it is complete.
    ///
    /// Requires: the position that the counter was created with is readable.
    pub(super) fn advance(
        &mut self,
        state: &State,
        cost: &mut usize,
    ) -> Result<Option<u64>, RevisionError> {
        let is_complete = match self.method {
            Method::UndoChanges { upto } => {
                self.at.revision == upto || self.undo_changes(state, upto, cost)?
            }
            Method::WalkKeys => self.walk_keys(state, cost),
        };
        Ok(is_complete.then_some(self.count.cast_unsigned()))
    }

    fn undo_changes(
        &mut self,
        state: &State,
        upto: u64,
        cost: &mut usize,
    ) -> Result<bool, RevisionError> {
        let changes = state.changes_after(self.at)?.take_while(|change| change.revision <= upto);
        for (number, change) in changes.enumerate() {
            if *cost > STEP_COST_MAX && number > 0 {
                return Ok(false);
            }
            *cost += usize::from(number.is_multiple_of(CHANGES_PER_KEY));
            let difference = i64::from(change.before.is_some()) - i64::from(change.after.is_some());
            if difference != 0 && self.range.contains(&change.key.bytes()) {
                self.count += difference;
            }
            if self.at.revision + 1 != change.revision {
                self.at = ChangePosition::from(change.revision - 1);
            }
            self.at.changes += 1;
        }
        Ok(true)
    }

    fn walk_keys(&mut self, state: &State, cost: &mut usize) -> bool {
        let scan = Scan::new(self.range.clone());
        let scan_end = scan_step(state, (&scan, self.at), cost, |_, _| {
            self.count += 1;
            true
        });
        let ScanEnd::CostLimit(key) = scan_end else { return true };
        self.range = self.range.after(&key);
        false
    }
}
