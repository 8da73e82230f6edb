//! Evaluates the conditions of a transaction at one revision, in steps. The result is the same as
//! if the state machine applied the transaction directly after that revision.

use bytes::Bytes;
use protocol::{KeyRange, RangeReply, Scan};
use state::{Comparison, RevisionError, Verdict};

use crate::api::kv::{Condition, Operand};
use crate::read::page::Page;
use crate::read::range::{RangeEnd, walk_range};
use crate::read::{STEP_COST_MAX, View};

/// The evaluation of a list of conditions.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Decision {
    /// The number of conditions that are known to hold. The other fields describe the next one.
    passed: usize,
    /// The keys that remain to be compared, if an earlier step has compared some.
    rest: Option<KeyRange>,
    is_walked: bool,
    has_keys: bool,
    /// The values that the last step requested from disk, which the next step compares.
    pub(super) fetched: Vec<Bytes>,
}

impl Decision {
    /// Returns whether all conditions hold, or `None` if values must be fetched or `page` is
    /// exhausted.
    pub(super) fn advance(
        &mut self,
        conditions: &[Condition],
        revision: u64,
        view: &View<'_>,
        page: &mut Page,
    ) -> Result<Option<bool>, RevisionError> {
        while let Some(condition) = conditions.get(self.passed) {
            let comparison = condition.comparison();
            if !self.fetched.drain(..).all(|value| comparison.test_value(&value)) {
                return Ok(Some(false));
            }
            if !self.is_walked && page.cost <= STEP_COST_MAX {
                view.state.readable(revision)?;
                let keys = self.rest.take().unwrap_or_else(|| condition.keys.to_range());
                if !self.compare_keys(comparison, keys, revision, view, page) {
                    // The values that were to be fetched no longer matter.
                    page.truncate(0);
                    return Ok(Some(false));
                }
            }
            if !self.is_walked || page.lacks_values() {
                return Ok(None);
            }
            if !self.has_keys && comparison.test(None, |_| 0) != Verdict::Decided(true) {
                return Ok(Some(false));
            }
            *self = Decision { passed: self.passed + 1, ..Decision::default() };
        }
        Ok(Some(true))
    }

    /// Compares the first of `keys`, as many as fit in `page`. Returns false if one of them fails
    /// the comparison.
    fn compare_keys(
        &mut self,
        comparison: Comparison<'_>,
        keys: KeyRange,
        revision: u64,
        view: &View<'_>,
        page: &mut Page,
    ) -> bool {
        let (scan, mut cost, mut holds) = (Scan::new(keys), page.cost + 1, true);
        let is_on_values = matches!(comparison.operand, Operand::Value(_));
        let mut compared_cost = 0;
        let end = walk_range(view.state, &scan, revision.into(), &mut cost, |key, item| {
            let value_bytes = if is_on_values { item.value_bytes as usize } else { 0 };
            if !page.try_add(RangeReply::item_bytes(key, value_bytes)) {
                let (start, end) = (Bytes::copy_from_slice(key), scan.range.end.clone());
                self.rest = Some(KeyRange { start, end });
                return false;
            }
            self.has_keys = true;
            // Verifying 1 KiB of a value takes about as long as visiting a key.
            compared_cost += 1 + (value_bytes >> 10);
            let verdict = match comparison.test(Some(item), |end| view.state.lease_id(end)) {
                Verdict::Decided(verdict) => Some(verdict),
                Verdict::NeedsValue(_) => view.value(key, &item, |it| comparison.test_value(it)),
            };
            if verdict.is_none() {
                page.record_item(item.value_request(key));
                self.fetched.push(Bytes::new());
            }
            holds = verdict != Some(false);
            holds
        });
        page.cost = cost + compared_cost;
        self.is_walked = end == RangeEnd::Exhausted;
        if let RangeEnd::CostLimit(key) = end {
            self.rest = Some(scan.range.after(&key));
        }
        holds
    }
}
