//! Predicts how a command executes after the unapplied commands, without changing the state.
//!
//! Invariant: a prediction holds whichever of the unapplied commands take effect. What depends on
//! them, or on a value that is stored only in the log, is not predicted.

use std::cell::Cell;
use std::ops::RangeInclusive;

use protocol::{Condition, Expiry, Lifetime, Property, Relation};
use znode::{DryRun, Entry, Failure, Mode, Sender, Tree, Write};

use super::unapplied::{Span, UnappliedWrites, Writes};
use crate::authorizer::Authorizer;
use crate::command::{CommandRef, ExpectRef};
use crate::compare::{Comparison, Operand, Verdict, counter};
use crate::entry::DecodedCommand;
use crate::item::Item;
use crate::machine::State;
use crate::operation::{ConditionRef, Operation, Operations};

/// The maximum number of conditions and keys that one pass over a command examines.
const VISITS_MAX: u64 = 4_096;

/// The predictions for one command.
pub(super) struct Forecast<'a> {
    state: &'a State,
    unapplied: &'a UnappliedWrites,
    visits_left: Cell<u64>,
    /// The execution of the command's znode operations on the applied state. It has a failure only
    /// if that is certain.
    dry_run: DryRun,
}

/// The applied znode tree, which notes whether the records that were read may still change.
struct ObservedTree<'a> {
    forecast: &'a Forecast<'a>,
    may_change: Cell<bool>,
    may_change_children: Cell<bool>,
}

impl<'a> Forecast<'a> {
    pub(super) fn new(
        state: &'a State,
        unapplied: &'a UnappliedWrites,
        decoded: &DecodedCommand<'_>,
    ) -> Forecast<'a> {
        let (visits_left, dry_run) = (Cell::new(VISITS_MAX), DryRun::default());
        let mut forecast = Forecast { state, unapplied, visits_left, dry_run };
        if let Some(znode::Command::Write(writer, operations)) = decoded.command.to_tree() {
            let sender = Sender { session: writer.ticket.session, identities: writer.identities };
            forecast.dry_run = forecast.try_operations(sender, operations);
        }
        forecast
    }

    /// Starts a pass over the command. Every pass gets the same predictions.
    pub(super) fn begin_pass(&self) {
        self.visits_left.set(VISITS_MAX);
    }

    /// Whether the command is denied, has lost its session, or is a compare-and-set that fails.
    pub(super) fn is_refused(&self, decoded: &DecodedCommand<'_>) -> bool {
        let State { level, store, sessions, .. } = self.state;
        let is_denied = Authorizer::new(*level, store, sessions).lacks_permission(decoded);
        if is_denied && !self.unapplied.any(|_| false) || self.has_ended(decoded.origin.session) {
            return true;
        }
        let CommandRef::CompareAndSet { key, expect, .. } = decoded.command else { return false };
        let operand = match expect {
            ExpectRef::Absent => Operand::Number(Property::Version, 0),
            ExpectRef::Revision(revision) => Operand::Number(Property::ModRevision, revision),
            ExpectRef::Value(value) => Operand::Value(value),
        };
        let comparison = Comparison { relation: Relation::Equal, operand };
        self.compare(comparison, (key, Some(&successor(key))), &Writes::default()) == Some(false)
    }

    /// Predicts whether all conditions of an `if` hold.
    pub(super) fn all_hold(&self, conditions: Operations<'_>) -> Option<bool> {
        // These conditions see the state before the transaction.
        let none = Writes::default();
        all(conditions.iter().map(|located| {
            if let Operation::LeaseCondition { start, end, relation, lease } = located.operation {
                let comparison = Comparison { relation, operand: Operand::Lease(lease) };
                return self.compare(comparison, (start, end), &none);
            }
            let Operation::Condition(condition) = located.operation else { return None };
            self.holds(&condition, &none)
        }))
    }

    /// Whether `operation` aborts its transaction, whose `earlier` operations precede it.
    pub(super) fn aborts(&self, operation: &Operation<'_>, earlier: &Writes) -> bool {
        let keys = &self.state.store.keys;
        let is_settled = |key: &[u8]| self.is_settled((key, Some(&successor(key))), earlier);
        let number = |key: &[u8]| counter(keys, key);
        match *operation {
            Operation::Require { condition: Condition::Counter { key, .. }, .. }
                if number(key).is_none() =>
            {
                is_settled(key)
            }
            Operation::Require { condition, .. } => self.holds(&condition, earlier) == Some(false),
            Operation::Put { life, .. }
            | Operation::PutSequential { life, .. }
            | Operation::Append { life, .. } => {
                matches!(life, Lifetime::Session(session) if self.has_ended(session))
            }
            Operation::Add { key, amount, .. } => {
                number(key).and_then(|it| it.checked_add(amount)).is_none() && is_settled(key)
            }
            Operation::Advance { key, token, .. } => {
                number(key).is_none_or(|seen| seen > token.cast_signed()) && is_settled(key)
            }
            Operation::PutWithLease { key, value, lease, .. } => {
                let is_missing =
                    |id| id != 0 && self.state.sessions.leases.session_of(id).is_none();
                let needs_key = value.is_none() || lease.is_none();
                lease.is_some_and(is_missing) && !self.unapplied.any(|it| it.grants_leases)
                    || needs_key && keys.item(key).is_none() && is_settled(key)
            }
            Operation::If { .. }
            | Operation::Condition(_)
            | Operation::LeaseCondition { .. }
            | Operation::CheckRead { .. }
            | Operation::Log(_)
            | Operation::Delete { .. }
            | Operation::DeleteUnlimited { .. } => false,
        }
    }

    /// Returns the position of a znode operation that fails, unless an earlier one does.
    pub(super) fn failing_operation(&self) -> Option<u32> {
        self.dry_run.failure.map(|failure| failure.operation)
    }

    /// Returns the revisions that the command may create.
    pub(super) fn revisions(&self) -> RangeInclusive<u64> {
        let next = self.state.store.revision + 1;
        next..=next.saturating_add(self.unapplied.sum(|it| it.commands))
    }

    /// Returns the numbers that the command's `nth` sequential create, at `path`, may get.
    pub(super) fn sequences(&self, nth: usize, path: &[u8]) -> Option<RangeInclusive<u32>> {
        let first = *self.dry_run.sequences.get(nth)?;
        let parent = znode::keys::node(znode::path::parent(path)?);
        let earlier = u32::try_from(self.unapplied.sum(|it| it.child_changes(&parent))).ok()?;
        let last = first.checked_add(earlier)?;
        self.is_record_settled(&parent).then_some(first..=last)
    }

    fn try_operations(&self, sender: Sender<'_>, operations: znode::Operations<'_>) -> DryRun {
        let (may_change, may_change_children) = (Cell::new(false), Cell::new(false));
        let tree = ObservedTree { forecast: self, may_change, may_change_children };
        let mut dry_run = znode::dry_run(&tree, sender, operations);
        let has_numbers = !dry_run.sequences.is_empty();
        let is_uncertain = |&mut Failure { operation, error }: &mut Failure| {
            let failed = operations.iter().nth(operation as usize).map(|it| it.write);
            let is_sequential = matches!(failed, Some(Write::Create { is_sequential: true, .. }));
            let depends_on_children = has_numbers
                || error == znode::Error::NotEmpty
                || error == znode::Error::NodeExists && is_sequential;
            tree.may_change.get() || depends_on_children && tree.may_change_children.get()
        };
        dry_run.failure.take_if(is_uncertain);
        dry_run
    }

    /// Whether a session has ended. Session IDs are never reused.
    fn has_ended(&self, session: u64) -> bool {
        let sessions = &self.state.sessions;
        (1..=sessions.opened).contains(&session) && sessions.view(session).is_none()
    }

    fn holds(&self, condition: &ConditionRef<'_>, earlier: &Writes) -> Option<bool> {
        let compare = |relation, operand, span: Span<'_>| {
            self.compare(Comparison { relation, operand }, span, earlier)
        };
        match *condition {
            Condition::Value { key, relation, value } => {
                compare(relation, Operand::Value(value), (key, Some(&successor(key))))
            }
            Condition::Values { start, end, relation, value } => {
                compare(relation, Operand::Value(value), (start, end))
            }
            Condition::Number { start, end, property, relation, number } => {
                compare(relation, Operand::Number(property, number), (start, end))
            }
            Condition::Counter { key, relation, number } => {
                let stored = counter(&self.state.store.keys, key)?;
                let is_settled = self.is_settled((key, Some(&successor(key))), earlier);
                is_settled.then(|| relation.holds(&stored, &number))
            }
            // A fencing token is never granted twice.
            Condition::Holds { lock, token } => {
                let locks = &self.state.locks;
                (token <= locks.grants && !locks.is_held(lock, token)).then_some(false)
            }
        }
    }

    /// Predicts whether `comparison` holds for every key in a span.
    fn compare(
        &self,
        comparison: Comparison<'_>,
        span: Span<'_>,
        earlier: &Writes,
    ) -> Option<bool> {
        if !self.is_settled(span, earlier) {
            return None;
        }
        let lease_id = |end| self.state.sessions.leases.id_of(end);
        let test = |item: Option<&Item>| match comparison.test(item.map(Item::to_ref), lease_id) {
            Verdict::Decided(holds) => Some(holds),
            Verdict::NeedsValue(_) => None,
        };
        let mut items = self.state.store.keys.range(span.0, span.1).peekable();
        if items.peek().is_none() { test(None) } else { all(items.map(|(_, it)| test(Some(it)))) }
    }

    /// Whether the keys in a span stay as they are, and the pass may still visit them.
    fn is_settled(&self, span: Span<'_>, earlier: &Writes) -> bool {
        let (keys, (start, end)) = (&self.state.store.keys, span);
        let left = self.visits_left.get().checked_sub(keys.count(start, end) + 1);
        self.visits_left.set(left.unwrap_or(0));
        let may_end = || keys.range(start, end).any(|(_, it)| it.to_ref().end != Expiry::Never);
        left.is_some()
            && !earlier.overlaps(start, end)
            && !self.unapplied.any(|it| it.overlaps(start, end) || it.ends_lifetimes && may_end())
    }

    /// Whether the znode with this record key stays as it is, apart from its children.
    fn is_record_settled(&self, key: &[u8]) -> bool {
        let end = successor(key);
        let may_end = || {
            let node = self.entry(key).and_then(Entry::to_node);
            node.is_some_and(|node| node.record.mode != Mode::Persistent)
        };
        !self.unapplied.any(|it| it.overlaps(key, Some(&end)) || it.ends_lifetimes && may_end())
    }

    fn entry(&self, key: &[u8]) -> Option<Entry<'a>> {
        self.state.store.keys.item(key).map(|item| item.to_ref().to_tree_entry())
    }
}

impl Tree for ObservedTree<'_> {
    fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        // An ACL never changes while a record refers to it, so only records matter.
        if key.starts_with(znode::keys::ROOT) {
            let has_changes = |it: &Writes| it.ends_lifetimes || it.child_changes(key) > 0;
            self.may_change.set(self.may_change.get() || !self.forecast.is_record_settled(key));
            self.may_change_children
                .set(self.may_change_children.get() || self.forecast.unapplied.any(has_changes));
        }
        self.forecast.entry(key)
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) {
        self.forecast.state.store.keys.range(start, Some(end)).all(|(key, _)| visit(&key.bytes()));
    }
}

/// Combines predictions with "and". One that fails decides the result, even if others are unknown.
fn all(predictions: impl Iterator<Item = Option<bool>>) -> Option<bool> {
    let mut result = Some(true);
    for prediction in predictions {
        if prediction == Some(false) {
            return prediction;
        }
        result = result.and(prediction);
    }
    result
}

/// Returns the first key after `key`.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, &[0]].concat()
}
