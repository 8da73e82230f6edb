//! Evaluates the value comparisons of transactions and compare-and-sets. Also determines which
//! values must be loaded from the log before an entry is applied.
//!
//! The state before the entry is enough to determine those values, for two reasons. A value written
//! by an earlier command of the entry is in the entry itself. A transaction that compares the
//! values of a range is always the entry's first command.

use engine::ValueRequest;
use protocol::{
    Condition, Relation, TRANSACTION_RANGE_VALUES_BYTES_MAX, TRANSACTION_RANGE_VALUES_MAX,
};

use crate::entry::{DecodedCommand, EntryReader};
use crate::item::Item;
use crate::keys::Keys;
use crate::operation::ConditionRef;
use crate::source::EntrySource;
use crate::value::ValueRef;

/// Selects whether to load values for conditions that compare a whole key range. Such a condition
/// takes only a few bytes, but can refer to a thousand values.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ranges {
    With,
    Without,
}

/// Returns the values that must be loaded before the entry is applied.
pub(crate) fn values_to_load(keys: &Keys, payload: &[u8], ranges: Ranges) -> Vec<ValueRequest> {
    let mut requests = Vec::new();
    for command in EntryReader::comparing(payload) {
        // Skip a transaction whose range comparisons cover too many keys or bytes. It will be
        // aborted, so it needs no values.
        if ranges == Ranges::Without || count_in_ranges(keys, command.conditions()).is_some() {
            add_values_to_load(keys, &command, ranges, &mut requests);
        }
    }
    requests
}

fn add_values_to_load(
    keys: &Keys,
    command: &DecodedCommand<'_>,
    ranges: Ranges,
    requests: &mut Vec<ValueRequest>,
) {
    for condition in command.conditions() {
        let mut add = |key: &[u8], item: &Item, relation, other| {
            let is_needed = needs_bytes(item, (relation, other));
            requests.extend(is_needed.then(|| item.to_ref().value_request(key)).flatten());
        };
        match condition {
            Condition::Value { key, relation, value } => {
                keys.item(key).into_iter().for_each(|item| add(key, item, relation, value));
            }
            Condition::Values { start, end, relation, value } if ranges == Ranges::With => {
                keys.range(start, end)
                    .for_each(|(key, item)| add(&key.bytes(), item, relation, value));
            }
            Condition::Values { .. } | Condition::Number { .. } | Condition::Holds { .. } => {}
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

/// Returns whether `relation` holds between the item's value and `other`.
pub(crate) fn compares(
    key: &[u8],
    item: &Item,
    (relation, other): (Relation, &[u8]),
    source: &EntrySource<'_>,
) -> bool {
    if !needs_bytes(item, (relation, other)) {
        return relation == Relation::NotEqual;
    }
    let value = match item.value.to_ref() {
        ValueRef::Inline(value) => value,
        ValueRef::At(location) => source.value_at(key, location, item.value.bytes()),
    };
    relation.holds(value, other)
}

/// Returns whether the comparison needs the value's bytes. Length and checksum decide most equality
/// tests.
fn needs_bytes(item: &Item, (relation, other): (Relation, &[u8])) -> bool {
    relation.is_order() || item.may_equal(other)
}
