//! The values that conditions look at. Those that do not lie in the index are loaded before their entry is applied.
//!
//! Which these are follows from the state before the entry. Whatever a command before has set is in the entry itself, and
//! a transaction that goes over the values of a range has no command before it.

use super::Source;
use super::entry::{Decoded, EntryReader};
use super::item::Item;
use super::keys::Keys;
use super::operation::ConditionRef;
use super::value::ValueRef;
use engine::Wanted;
use protocol::{
    Condition, Relation, TRANSACTION_RANGE_VALUES_BYTES_MAX, TRANSACTION_RANGE_VALUES_MAX,
};

/// Whether the values of ranges are among those that are asked for. A few bytes of a command name a thousand of them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ranges {
    With,
    Without,
}

/// The values that must be loaded for an entry.
pub(super) fn wanted(keys: &Keys, payload: &[u8], ranges: Ranges) -> Vec<Wanted> {
    let mut wanted = Vec::new();
    for command in EntryReader::comparing(payload) {
        // One that asks for too many needs none: it is undone.
        if ranges == Ranges::Without || count_in_ranges(keys, command.conditions()).is_some() {
            add_wanted(keys, &command, ranges, &mut wanted);
        }
    }
    wanted
}

fn add_wanted(keys: &Keys, command: &Decoded<'_>, ranges: Ranges, wanted: &mut Vec<Wanted>) {
    for condition in command.conditions() {
        let mut add = |key, item: &Item, relation, other| {
            let is_needed = needs_bytes(item, (relation, other));
            wanted.extend(is_needed.then(|| item.to_ref().wanted(key)).flatten());
        };
        match condition {
            Condition::Value { key, relation, value } => {
                keys.item(key).into_iter().for_each(|item| add(key, item, relation, value));
            }
            Condition::Values { start, end, relation, value } if ranges == Ranges::With => {
                keys.range(start, end).for_each(|(key, item)| add(key, item, relation, value));
            }
            Condition::Values { .. } | Condition::Number { .. } | Condition::Holds { .. } => {}
        }
    }
}

/// How many keys the ranges hold whose values are compared; none if they break a limit. That does not depend on where any
/// value lies.
pub(super) fn count_in_ranges<'a>(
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

/// Whether the value of a key compares so with another one.
pub(super) fn compares(
    key: &[u8],
    item: &Item,
    (relation, other): (Relation, &[u8]),
    source: &Source<'_>,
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

/// Most values differ in length or checksum already.
fn needs_bytes(item: &Item, (relation, other): (Relation, &[u8])) -> bool {
    relation.is_order() || item.resembles(other)
}
