//! Compares items with conditions, for the state machine and for reads. Also determines which
//! values must be loaded from the log before an entry is applied.
//!
//! The state before the entry is enough to determine those values, for two reasons. A value written
//! by an earlier command of the entry is in the entry itself. A transaction that compares the
//! values of a range is always the entry's first command.

use std::cmp::Reverse;

use bytes::Bytes;
use engine::{Location, ValueRequest};
use protocol::{
    Condition, Expiry, Property, Relation, TRANSACTION_RANGE_VALUES_BYTES_MAX,
    TRANSACTION_RANGE_VALUES_MAX,
};

use crate::entry::EntryReader;
use crate::item::{Item, ItemRef};
use crate::keys::Keys;
use crate::operation::ConditionRef;
use crate::value::ValueRef;

/// The attribute of a key that a condition compares, with the value to compare it with. `B` is the
/// type of a byte string, owned or borrowed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Operand<B = Bytes> {
    /// The key's value.
    Value(B),
    /// The key's version or one of its revisions.
    Number(Property, u64),
    /// The ID of the key's lease, which is 0 for a key without a lease.
    Lease(i64),
}

/// The test that a condition applies to each of its keys.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    /// The operator, whose left operand is the key's attribute.
    pub relation: Relation,
    /// The attribute, and the right operand.
    pub operand: Operand<&'a [u8]>,
}

/// The result of [`Comparison::test`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    /// Whether the comparison holds.
    Decided(bool),
    /// The caller must load the value at this log location, and call [`Comparison::test_value`].
    NeedsValue(Location),
}

impl Comparison<'_> {
    /// Tests a key's item; `None` stands for an absent key or an empty range, whose numbers are 0
    /// and which fails every value comparison. `lease_id` returns the lease of an item's expiry.
    #[inline]
    pub fn test(self, item: Option<ItemRef<'_>>, lease_id: impl FnOnce(Expiry) -> i64) -> Verdict {
        let relation = self.relation;
        Verdict::Decided(match (self.operand, item) {
            (Operand::Value(_), None) => false,
            (Operand::Value(other), Some(item)) => match item.value {
                ValueRef::Inline(value) => self.test_value(value),
                // Length and checksum decide most equality tests.
                ValueRef::At(_) if !relation.is_order() && !item.may_equal(other) => {
                    relation == Relation::NotEqual
                }
                ValueRef::At(location) => return Verdict::NeedsValue(location),
            },
            (Operand::Number(property, number), item) => {
                let own = item.map_or(0, |item| match property {
                    Property::Version => item.version,
                    Property::CreateRevision => item.create_revision,
                    Property::ModRevision => item.mod_revision,
                });
                relation.holds(&own, &number)
            }
            (Operand::Lease(lease), item) => {
                relation.holds(&item.map_or(0, |item| lease_id(item.end)), &lease)
            }
        })
    }

    /// Returns whether this is a value comparison that holds for `value`.
    pub fn test_value(self, value: &[u8]) -> bool {
        matches!(self.operand, Operand::Value(other) if self.relation.holds(value, other))
    }
}

/// Returns the value of a counter, which is 0 for an absent key, or `None` if it is no integer.
pub(crate) fn counter(keys: &Keys, key: &[u8]) -> Option<i64> {
    keys.item(key).map_or(Some(0), |item| item.to_ref().number())
}

/// Selects whether to load values for conditions that compare a whole key range. Such a condition
/// takes only a few bytes, but can refer to a thousand values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ranges {
    With,
    Without,
}

/// A stored value that conditions compare, and the part of it that decides them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ComparedValue {
    /// The read of the whole value, which its checksum covers.
    pub request: ValueRequest,
    /// One more than the length of the longest operand. A value that is cut to this length compares
    /// to each operand as the whole value does.
    pub prefix_bytes: usize,
}

impl ComparedValue {
    /// Returns the part of `value` that decides the conditions, and frees the rest.
    pub fn prefix_of(&self, value: Bytes) -> Bytes {
        let prefix = value.get(..self.prefix_bytes).map(Bytes::copy_from_slice);
        prefix.unwrap_or(value)
    }
}

/// Returns the values that must be loaded before the entry is applied, each of them once.
pub(crate) fn values_to_load(keys: &Keys, payload: &[u8], ranges: Ranges) -> Vec<ComparedValue> {
    let mut values = Vec::new();
    for command in EntryReader::comparing(payload) {
        add_values_to_load(keys, || command.value_conditions(), ranges, &mut values);
    }
    merge_duplicates(&mut values);
    values
}

/// Sorts the values by location, and keeps the longest prefix of each.
pub(crate) fn merge_duplicates(values: &mut Vec<ComparedValue>) {
    values.sort_unstable_by_key(|value| (value.request.location, Reverse(value.prefix_bytes)));
    values.dedup_by_key(|value| value.request.location);
}

/// Adds the values that the conditions of one command compare to `values`.
pub(crate) fn add_values_to_load<'a, C: Iterator<Item = ConditionRef<'a>>>(
    keys: &Keys,
    conditions: impl Fn() -> C,
    ranges: Ranges,
    values: &mut Vec<ComparedValue>,
) {
    // Skip a transaction whose range comparisons cover too many keys or bytes. It will be aborted,
    // so it needs no values.
    if ranges == Ranges::With && count_in_ranges(keys, conditions()).is_none() {
        return;
    }
    for condition in conditions() {
        let mut add = |key: &[u8], item: &Item, relation, other: &[u8]| {
            let comparison = Comparison { relation, operand: Operand::Value(other) };
            if let Verdict::NeedsValue(_) = comparison.test(Some(item.to_ref()), |_| 0) {
                let (request, prefix_bytes) = (item.to_ref().value_request(key), other.len() + 1);
                values.extend(request.map(|request| ComparedValue { request, prefix_bytes }));
            }
        };
        match condition {
            Condition::Value { key, relation, value } => {
                keys.item(key).into_iter().for_each(|item| add(key, item, relation, value));
            }
            Condition::Values { start, end, relation, value } if ranges == Ranges::With => {
                keys.range(start, end)
                    .for_each(|(key, item)| add(&key.bytes(), item, relation, value));
            }
            Condition::Values { .. }
            | Condition::Number { .. }
            | Condition::Holds { .. }
            | Condition::Counter { .. } => {}
        }
    }
}

/// Counts the keys covered by the range value comparisons in `conditions`. Returns `None` if the
/// keys exceed the count limit or their values exceed the byte limit. The result does not depend on
/// where values are stored.
pub(crate) fn count_in_ranges<'a>(
    keys: &Keys,
    conditions: impl Iterator<Item = ConditionRef<'a>>,
) -> Option<usize> {
    let ranges = conditions.filter_map(|condition| {
        let Condition::Values { start, end, .. } = condition else { return None };
        Some(keys.range(start, end))
    });
    let mut bytes = 0;
    ranges.flatten().try_fold(0, |count, (_, item)| {
        bytes += item.value.bytes() as usize;
        let fits =
            count < TRANSACTION_RANGE_VALUES_MAX && bytes <= TRANSACTION_RANGE_VALUES_BYTES_MAX;
        fits.then_some(count + 1)
    })
}
