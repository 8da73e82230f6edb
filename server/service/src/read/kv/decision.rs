//! Evaluates the conditions of a transaction at one revision, in steps. The result is the same as
//! if the state machine applied the transaction directly after that revision.

use protocol::Property;
use state::RevisionError;

use super::range::{RangeRead, Step};
use crate::kv::{Condition, Content, Item, Operand, Range};
use crate::read::{STEP_COST_MAX, View};

/// The evaluation of a list of conditions.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Decision {
    revision: u64,
    /// The conditions that have not been started.
    remaining: Vec<Condition>,
    current: Option<Box<Comparison>>,
    /// Whether all comparisons so far were true.
    holds: bool,
}

/// The evaluation of one condition. Items are discarded once they are compared.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Comparison {
    condition: Condition,
    read: RangeRead,
    has_keys: bool,
}

impl Decision {
    pub(super) fn new(conditions: Vec<Condition>, revision: u64) -> Decision {
        Decision { revision, remaining: conditions, current: None, holds: true }
    }

    /// Returns whether all conditions hold.
    ///
    /// Requires: [`Decision::advance`] has returned true.
    pub(super) fn holds(&self) -> bool {
        self.holds
    }

    /// Returns the items that have been read and not yet compared.
    pub(super) fn items_mut(&mut self) -> &mut Vec<Item> {
        self.current.as_mut().expect("a condition is being evaluated").read.items_mut()
    }

    /// Continues until the decision is made, values must be fetched, or `step` is exhausted.
    /// Returns whether the decision is made.
    pub(super) fn advance(
        &mut self,
        view: &View<'_>,
        step: &mut Step,
    ) -> Result<bool, RevisionError> {
        while let Some(mut comparison) = self.current.take().or_else(|| self.start_next()) {
            if !comparison.compare_items() {
                self.holds = false;
            } else if comparison.read.is_done() {
                self.holds = comparison.has_keys || holds_without_keys(&comparison.condition);
            } else {
                let is_read = step.cost <= STEP_COST_MAX && comparison.read.advance(view, step)?;
                self.current = Some(comparison);
                if !is_read || step.page.lacks_values() {
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn start_next(&mut self) -> Option<Box<Comparison>> {
        let condition = self.remaining.pop().filter(|_| self.holds)?;
        let is_on_values = matches!(condition.operand, Operand::Value(_));
        let content = if is_on_values { Content::Values } else { Content::Keys };
        let range = Range { content, is_counted: false, ..Range::new(condition.keys.clone()) };
        let read = RangeRead::new(range, self.revision.into());
        Some(Box::new(Comparison { condition, read, has_keys: false }))
    }
}

impl Comparison {
    /// Compares and discards the items read so far. Returns whether the condition holds for all of
    /// these items.
    fn compare_items(&mut self) -> bool {
        let items = self.read.items_mut();
        self.has_keys |= !items.is_empty();
        items.drain(..).all(|item| holds_for(&self.condition, &item))
    }
}

fn holds_for(Condition { relation, operand, .. }: &Condition, item: &Item) -> bool {
    match operand {
        Operand::Value(value) => relation.holds(&item.value, value),
        Operand::Number(Property::Version, number) => relation.holds(&item.version, number),
        Operand::Number(Property::CreateRevision, number) => {
            relation.holds(&item.create_revision, number)
        }
        Operand::Number(Property::ModRevision, number) => {
            relation.holds(&item.mod_revision, number)
        }
        Operand::Lease(lease) => relation.holds(&item.lease, lease),
    }
}

fn holds_without_keys(condition: &Condition) -> bool {
    !matches!(condition.operand, Operand::Value(_)) && holds_for(condition, &Item::default())
}
