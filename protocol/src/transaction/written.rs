//! Refuses an `if` on a key that its transaction may already have written.
//!
//! An `if` sees the state before the transaction, so it would test the key's old value. Only the
//! writes that can run before it count: those in the other branch of an enclosing `if` do not.

use super::{Condition, Operation, Subject};
use crate::error::{Error, ErrorCode};
use crate::range::KeyRange;

/// The maximum number of a key's bytes that the error quotes.
const QUOTED_BYTES_MAX: usize = 100;

/// Requires: the operations are within the limits on their numbers.
pub(super) fn check_conditions(operations: &[Operation]) -> Result<(), Error> {
    check_list(operations, None)
}

/// The operations that precede an `if` in its own list, and in the enclosing lists.
struct Earlier<'a> {
    operations: &'a [Operation],
    outer: Option<&'a Earlier<'a>>,
}

/// The keys that the conditions of one `if` examine, as sorted, disjoint and non-empty ranges.
struct Examined(Vec<KeyRange>);

fn check_list(operations: &[Operation], outer: Option<&Earlier<'_>>) -> Result<(), Error> {
    for (position, operation) in operations.iter().enumerate() {
        let Operation::If { conditions, then, otherwise } = operation else { continue };
        let earlier = Earlier { operations: operations.split_at(position).0, outer };
        // Most transactions have no write before an `if`, and allocate nothing here.
        let mut examined = None;
        for list in std::iter::successors(Some(&earlier), |it| it.outer) {
            for_each_write(list.operations, &mut |written| {
                examined.get_or_insert_with(|| Examined::of(conditions)).check(written)
            })?;
        }
        check_list(then, Some(&earlier))?;
        check_list(otherwise, Some(&earlier))?;
    }
    Ok(())
}

/// Visits the keys that each operation may write, in both branches of an `if`.
fn for_each_write(
    operations: &[Operation],
    visit: &mut impl FnMut(&KeyRange) -> Result<(), Error>,
) -> Result<(), Error> {
    operations.iter().try_for_each(|operation| match operation {
        Operation::If { then, otherwise, .. } => {
            for_each_write(then, visit)?;
            for_each_write(otherwise, visit)
        }
        Operation::Put { key, .. }
        | Operation::Add { key, .. }
        | Operation::Advance { key, .. } => visit(&KeyRange::key(key.clone())),
        Operation::PutSequential { prefix, .. } | Operation::PutNumbered { prefix, .. } => {
            let [start, end] = [b'0', b'9' + 1].map(|digit| [prefix, &[digit][..]].concat());
            visit(&KeyRange::between(start, end))
        }
        Operation::Delete(range) => visit(range),
        Operation::Require(_) | Operation::Read(_) | Operation::LogAppend { .. } => Ok(()),
    })
}

impl Examined {
    fn of(conditions: &[Condition]) -> Examined {
        let keys = |condition: &Condition| match condition.clone().subject() {
            Subject::Key(key) => Some(KeyRange::key(key)),
            Subject::Range(start, end) => Some(KeyRange { start, end }),
            Subject::Lock(_) => None,
        };
        let mut ranges: Vec<_> =
            conditions.iter().filter_map(keys).filter(|it| it.contains(&it.start)).collect();
        ranges.sort_unstable_by(|left, right| left.start.cmp(&right.start));
        ranges.dedup_by(|next, merged| {
            let overlaps = merged.contains(&next.start);
            if overlaps {
                let ends = merged.end.take().zip(next.end.take());
                merged.end = ends.map(|(left, right)| left.max(right));
            }
            overlaps
        });
        Examined(ranges)
    }

    /// Fails if a key in `written` is examined.
    fn check(&self, written: &KeyRange) -> Result<(), Error> {
        let ends_before = |it: &KeyRange| it.end.as_ref().is_some_and(|end| *end <= written.start);
        let next = self.0.get(self.0.partition_point(ends_before));
        let first = next.map(|it| (&it.start).max(&written.start));
        let Some(key) = first.filter(|key| written.contains(key)) else { return Ok(()) };
        let message = format!(
            "an `if` tests keys that an earlier operation of its transaction may write, starting \
             at `{}`, and would see their old values; move the `if` before that write, or use a \
             `require`, which sees the write",
            key.get(..QUOTED_BYTES_MAX).unwrap_or(key).escape_ascii()
        );
        Err(Error::not_done(ErrorCode::BadRequest, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Lifetime, Limits, Origin, Property, Relation, Request};

    fn is_refused(operations: &[Operation]) -> bool {
        let request = Request::Transaction { origin: Origin::NONE, operations: operations.into() };
        let error = request.validate(&Limits::default()).err();
        error.inspect(|it| assert_eq!(it.code, ErrorCode::BadRequest)).is_some()
    }

    fn choose(conditions: &[Condition], then: &[Operation], otherwise: &[Operation]) -> Operation {
        Operation::If {
            conditions: conditions.into(),
            then: then.into(),
            otherwise: otherwise.into(),
        }
    }

    fn all_new(range: KeyRange) -> Condition {
        Condition::every(range, Property::Version, Relation::Equal, 1)
    }

    /// Regression: `[add, if]` on one key tested the value before the addition.
    #[test]
    fn every_kind_of_write_excludes_every_later_condition_on_its_key() {
        let writes = |key: &'static str| {
            [
                Operation::put(key, "1"),
                Operation::add(key, 1),
                Operation::advance(key, 1),
                Operation::delete(key),
                Operation::Delete(KeyRange::prefix(key)),
                Operation::put_sequential(Lifetime::Endless, &key[..2], ""),
            ]
        };
        let key = "k/00000000000000000002";
        for condition in [
            Condition::value(key, "0"),
            Condition::counter(key, Relation::Less, 0),
            Condition::exists(key),
            Condition::every_value(KeyRange::prefix("k/"), Relation::Equal, "0"),
            all_new(KeyRange::from("k")),
        ] {
            let test = choose(&[condition], &[], &[]);
            for (write, unrelated) in writes(key).into_iter().zip(writes("j/")) {
                assert!(is_refused(&[write.clone(), test.clone()]), "{write:?}, {test:?}");
                assert!(!is_refused(&[test.clone(), write]));
                assert!(!is_refused(&[unrelated, test.clone()]));
            }
        }
        let lock = choose(&[Condition::holds("k", 1)], &[], &[]);
        assert!(!is_refused(&[Operation::put("k", "1"), lock]));
    }

    #[test]
    fn only_writes_that_can_run_before_the_condition_count() {
        let (put, test) =
            (|| Operation::put("k", ""), || choose(&[Condition::exists("k")], &[], &[]));
        assert!(!is_refused(&[choose(&[Condition::exists("k")], &[put()], &[test()])]));
        assert!(is_refused(&[choose(&[], &[], &[put(), test()])]));
        assert!(is_refused(&[choose(&[], &[], &[put()]), test()]));
        assert!(is_refused(&[put(), choose(&[], &[choose(&[], &[], &[test()])], &[])]));
    }

    #[test]
    fn overlapping_and_empty_ranges_are_refused_exactly_if_they_share_a_key() {
        let bounds = ["a", "b", "c", "d"];
        let ends = || bounds.into_iter().map(|it| Some(it.into())).chain([None]);
        let ranges: Vec<_> = bounds
            .iter()
            .flat_map(|start| ends().map(|end| KeyRange { start: (*start).into(), end }))
            .collect();
        for (first, second) in ranges.iter().flat_map(|a| ranges.iter().map(move |b| (a, b))) {
            let test = choose(&[all_new(first.clone()), all_new(second.clone())], &[], &[]);
            for written in &ranges {
                let is_shared = bounds.map(str::as_bytes).iter().any(|key| {
                    written.contains(key) && (first.contains(key) || second.contains(key))
                });
                let operations = [Operation::Delete(written.clone()), test.clone()];
                assert_eq!(is_refused(&operations), is_shared, "{operations:?}");
            }
        }
    }
}
