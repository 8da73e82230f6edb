//! Transactions: the state that conditions see, the order of operations, and rollback.

use bytes::Bytes;
use protocol::{
    ChangePosition, Condition, KeyRange, Lifetime, Operation, Property, Relation, Scan,
    TRANSACTION_KEYS_MAX, TRANSACTION_RANGE_VALUES_BYTES_MAX, TRANSACTION_RANGE_VALUES_MAX,
};
use state::fuzzing::harness::*;
use state::{
    AbortReason, ApplyBudget, Command, EntryError, EntryReader, EntrySource, HISTORY_LEVEL, Order,
    Origin, Outcome, Progress, RELEASE_0_2_LEVEL, Wait,
};

use crate::shorthands::{
    abort_reason, checked_transaction, execute, node_at, transact, transaction,
};

fn choose(condition: Condition, then: Operation, otherwise: Operation) -> Operation {
    Operation::If { conditions: vec![condition], then: vec![then], otherwise: vec![otherwise] }
}

/// A transaction cannot be paused, so it has a key limit that a plain range delete does not have.
#[test]
fn transaction_over_too_many_keys_is_aborted() {
    let mut node = node_at(HISTORY_LEVEL);
    let key = |number: u64| format!("{number:06}");
    let puts = (0..=TRANSACTION_KEYS_MAX).map(|number| (Origin::NONE, put(&key(number), "1")));
    let payload = entry(1, &puts.collect::<Vec<_>>());
    let index = node.state.applied_index() + 1;
    node.apply_payload(index, &payload, &mut Vec::new()).unwrap();
    let revision = node.state.revision();
    let from = |number| KeyRange { start: key(number).into(), end: None };
    let (property, relation) = (Property::Version, Relation::Equal);
    let is_new = |first| {
        let KeyRange { start, end } = from(first);
        Condition::Number { start, end, property, relation, number: 1 }
    };
    let half = TRANSACTION_KEYS_MAX / 2;
    let all = [Operation::put("a", "1"), Operation::Delete(from(0))];
    let looks_twice = [Operation::Require(is_new(half)), Operation::Delete(from(half))];
    let chooses = [choose(is_new(0), Operation::put("a", "1"), Operation::put("a", "2"))];
    let one_more = [Operation::Require(Condition::exists(key(0))), Operation::Delete(from(1))];
    for operations in [&all[..], &looks_twice, &chooses, &one_more] {
        let why = AbortReason::TooManyKeys;
        let undone = Outcome::TransactionUndone { revision, operation: 0, why };
        assert_eq!(transact(&mut node, operations), undone);
        assert_eq!(node.state.count(b"", None), TRANSACTION_KEYS_MAX + 1);
    }
    // A condition on an absent key visits nothing.
    let outcome = transact(
        &mut node,
        &[Operation::Require(Condition::absent("a")), Operation::Delete(from(1))],
    );
    assert_eq!(
        outcome,
        Outcome::Transaction { revision: revision + 1, changed: true, branches: 0 }
    );
    assert_eq!(node.all_keys(), [key(0)]);
}

fn require_values(prefix: &'static str, relation: Relation, value: &str) -> Operation {
    Operation::Require(Condition::every_value(KeyRange::prefix(prefix), relation, bytes(value)))
}

#[test]
fn range_value_condition_needs_a_nonempty_range_of_matching_values() {
    let mut node = node_at(HISTORY_LEVEL);
    // These values are too long to be inline in the index, so the conditions must load them from
    // the log.
    let [low, middle, high] = ["a", "b", "c"].map(|letter| letter.repeat(100));
    for (key, value) in [("j/1", &middle), ("j/2", &middle), ("k", &high)] {
        node.outcome(Origin::NONE, put(key, value));
    }
    let set = |value: &str| Operation::put("j/3", bytes(value));
    for (operations, is_met) in [
        (vec![require_values("j/", Relation::Equal, &middle)], true),
        (vec![require_values("j/", Relation::Greater, &low)], true),
        (vec![require_values("j/", Relation::Less, &high)], true),
        (vec![require_values("j/", Relation::NotEqual, &middle)], false),
        (vec![require_values("", Relation::Equal, &middle)], false),
        (vec![require_values("none/", Relation::NotEqual, "")], false),
        (vec![set(&low), require_values("j/", Relation::Greater, &low)], false),
        (vec![set(&middle), require_values("j/", Relation::Equal, &middle)], true),
    ] {
        let expected = (!is_met).then_some(AbortReason::ConditionFailed);
        assert_eq!(abort_reason(transact(&mut node, &operations)), expected, "{operations:?}");
    }
}

/// Compared values are loaded before the entry is applied. The limit on their number and size
/// therefore applies to the state before the transaction, even if the transaction first deletes
/// keys.
#[test]
fn transaction_comparing_too_many_values_aborts_without_loading() {
    let mut node = node_at(HISTORY_LEVEL);
    let (short, long) = ("v".repeat(100), "v".repeat(TRANSACTION_RANGE_VALUES_BYTES_MAX / 4));
    let many = (0..=TRANSACTION_RANGE_VALUES_MAX).map(|at| put(&format!("many/{at}"), &short));
    let large = (0..5).map(|at| put(&format!("large/{at}"), &long));
    node.apply(&many.chain(large).map(|put| (Origin::NONE, put)).collect::<Vec<_>>());
    for prefix in ["many/", "large/"] {
        let one_less = Operation::delete(format!("{prefix}0"));
        let operations = [one_less, require_values(prefix, Relation::Greater, "")];
        let payload = entry(1, &[(Origin::NONE, transaction(&operations))]);
        assert_eq!(node.state.values_to_load(&payload), []);
        assert_eq!(
            abort_reason(transact(&mut node, &operations)),
            Some(AbortReason::TooManyValues)
        );
        transact(&mut node, &operations[..1]);
        assert_eq!(abort_reason(transact(&mut node, &operations)), None);
    }
}

/// Regression test: range values were looked up when an entry was appended, and again for each step
/// of a following delete that was applied incrementally.
#[test]
fn range_values_are_loaded_only_when_their_transaction_is_next() {
    let mut node = node_at(HISTORY_LEVEL);
    let puts = (0..10).map(|at| (Origin::NONE, put(&format!("j/{at}"), &"v".repeat(100))));
    node.apply(&puts.collect::<Vec<_>>());
    let compare = transaction(&[require_values("j/", Relation::Less, "w")]);
    let payload = entry(1, &[(Origin::NONE, compare), (Origin::NONE, delete("j/0"))]);
    assert_eq!(node.state.values_to_prefetch(&payload), []);
    let wanted = node.state.values_to_load(&payload);
    assert_eq!(wanted.len(), 10);
    let loaded = wanted.iter().map(|wanted| (wanted.location, node.log.read(wanted))).collect();
    let source = EntrySource { payload: &payload, place: node.log.put(&payload), loaded: &loaded };
    let index = node.state.applied_index() + 1;
    let progress = node.state.apply_step(index, &source, &mut ApplyBudget::new(5), &mut Vec::new());
    assert_eq!(progress, Ok(Progress::Part));
    assert_eq!(node.state.values_to_load(&payload), []);
}

/// Regression: the puts of a transaction spent no budget, so one step applied several transactions
/// of thousands of puts.
#[test]
fn transaction_with_many_puts_spends_the_budget() {
    for (count, expected) in [(2, Progress::Whole), (10, Progress::Part)] {
        let (mut node, loaded) = (node_at(HISTORY_LEVEL), state::LoadedValues::new());
        let puts: Vec<_> = (0..count).map(|at| Operation::put(format!("{at}"), "v")).collect();
        let payload = entry(1, &[(Origin::NONE, transaction(&puts)), (Origin::NONE, delete("0"))]);
        let source =
            EntrySource { payload: &payload, place: node.log.put(&payload), loaded: &loaded };
        let (index, mut budget) = (node.state.applied_index() + 1, ApplyBudget::new(2));
        let progress = node.state.apply_step(index, &source, &mut budget, &mut Vec::new());
        assert_eq!(progress, Ok(expected));
    }
}

/// If another command came first, it could shrink a range that was too large to load. The
/// comparison would then run without its values.
#[test]
fn transaction_that_compares_the_values_of_a_range_is_the_first_of_its_entry() {
    let compare = (Origin::NONE, transaction(&[require_values("j/", Relation::Less, "v")]));
    let other = (Origin::NONE, delete("j/1"));
    assert!(EntryReader::open(&entry(1, &[compare.clone(), other.clone()])).is_ok());
    let refused = EntryReader::open(&entry(1, &[other, compare])).err();
    assert_eq!(refused, Some(EntryError::NotFirst { position: 1 }));
}

/// The conditions of an `if` ignore earlier operations of the same transaction. This matches etcd's
/// semantics, on which its users rely.
#[test]
fn if_conditions_see_the_state_before_the_transaction() {
    let mut node = node_at(HISTORY_LEVEL);
    let is_new = || Condition::absent("a");
    let inner = choose(is_new(), Operation::put("inner", "new"), Operation::put("inner", "old"));
    let outcome = transact(&mut node, &[Operation::put("a", "1"), inner]);
    assert_eq!(outcome, Outcome::Transaction { revision: 2, changed: true, branches: 1 });
    assert_eq!(node.value("inner").unwrap(), "new");
}

#[test]
fn require_sees_earlier_operations_and_rolls_back_on_failure() {
    let mut node = node_at(HISTORY_LEVEL);
    let long = "long ".repeat(40);
    node.outcome(Origin::NONE, put("kept", &long));
    node.outcome(Origin::NONE, put("gone", "1"));
    node.outcome(Origin::NONE, delete("gone"));
    let mut untouched = node.clone();
    let operations = [
        Operation::put("kept", "short"),
        Operation::Require(Condition::value("kept", "short")),
        Operation::put("gone", &*long.leak()),
        Operation::delete("kept"),
        Operation::add("count", 5),
        Operation::Require(Condition::exists("kept")),
        Operation::put("never", "1"),
    ];
    let undone = |operation, why| Outcome::TransactionUndone { revision: 4, operation, why };
    assert_eq!(transact(&mut node, &operations), undone(5, AbortReason::ConditionFailed));
    transact(&mut untouched, &[]);
    assert_eq!(node.state.hash(), untouched.state.hash());
    assert_eq!(snapshot(&node), snapshot(&untouched));
    let outcome = transact(&mut node, &operations[..5]);
    assert_eq!(outcome, Outcome::Transaction { revision: 5, changed: true, branches: 0 });
    assert_eq!(node.all_keys(), ["count", "gone"]);
}

#[cfg(feature = "mutants")]
#[test]
fn transaction_mutants_are_caught() {
    state::mutant::Mutant::RegisterFalls
        .assert_caught_by("transactions::fencing_register_rejects_a_lower_token");
}

#[test]
fn counters_are_stored_as_decimal_text() {
    let mut node = node_at(HISTORY_LEVEL);
    node.outcome(Origin::NONE, put("seven", "7"));
    transact(&mut node, &[Operation::add("seven", -9), Operation::add("new", 3)]);
    assert_eq!(
        (node.value("seven").unwrap(), node.value("new").unwrap()),
        ("-2".into(), "3".into())
    );
    let undone = |why| Outcome::TransactionUndone { revision: 4, operation: 0, why };
    let long = "9".repeat(100);
    for (value, amount, why) in [
        ("seven", 1, AbortReason::NotANumber),
        ("", 1, AbortReason::NotANumber),
        (long.as_str(), 1, AbortReason::NotANumber),
        ("9223372036854775807", 1, AbortReason::Overflow),
        ("-9223372036854775808", -1, AbortReason::Overflow),
    ] {
        let mut node = node.clone();
        node.outcome(Origin::NONE, put("seven", value));
        assert_eq!(transact(&mut node, &[Operation::add("seven", amount)]), undone(why), "{value}");
    }
}

/// A lock holder that was paused beyond its session's TTL must not overwrite the work of the next
/// holder.
#[test]
fn write_with_a_stale_fencing_token_is_rejected() {
    let mut node = node_at(HISTORY_LEVEL);
    let (first, second) = (node.open(1), node.open(2));
    node.outcome(from(first, 1), acquire("l", Wait::Queue));
    node.outcome(from(second, 1), acquire("l", Wait::Queue));
    let write =
        |token| [Operation::Require(Condition::holds("l", token)), Operation::put("a", "1")];
    assert!(matches!(transact(&mut node, &write(1)), Outcome::Transaction { changed: true, .. }));
    node.run(Origin::NONE, Command::SessionExpire { session: first, generation: 1 });
    let why = AbortReason::NotHolder;
    let refused = Outcome::TransactionUndone { revision: 2, operation: 0, why };
    assert_eq!(transact(&mut node, &write(1)), refused);
    assert!(matches!(transact(&mut node, &write(2)), Outcome::Transaction { changed: true, .. }));
}

#[test]
fn range_condition_checks_every_key_and_treats_an_empty_range_as_zero() {
    let mut node = node_at(HISTORY_LEVEL);
    for key in ["j/1", "j/2", "j/2", "k"] {
        node.outcome(Origin::NONE, put(key, "x"));
    }
    let every = |prefix, relation, number| {
        Condition::every(KeyRange::prefix(prefix), Property::Version, relation, number)
    };
    for (condition, is_met) in [
        (every("j/", Relation::Greater, 0), true),
        (every("j/", Relation::Equal, 1), false),
        (every("j/", Relation::Less, 3), true),
        (every("none/", Relation::Equal, 0), true),
        (every("none/", Relation::Greater, 0), false),
        (
            Condition::Value { key: "none".into(), relation: Relation::NotEqual, value: "".into() },
            false,
        ),
        (
            Condition::Value { key: "k".into(), relation: Relation::Greater, value: "w".into() },
            true,
        ),
        (Condition::unchanged("none", 0), true),
        (Condition::unchanged("k", 5), true),
        (Condition::holds("nobody", 1), false),
    ] {
        let outcome = transact(&mut node, &[Operation::Require(condition.clone())]);
        assert_eq!(matches!(outcome, Outcome::Transaction { .. }), is_met, "{condition:?}");
    }
}

/// The reads of a transaction are evaluated after it is applied, possibly after later revisions.
#[test]
fn state_between_two_changes_of_a_revision_can_be_read() {
    let mut node = node_at(HISTORY_LEVEL);
    node.outcome(Origin::NONE, put("b", "0"));
    let operations = [
        Operation::put("a", "1"),
        Operation::Delete(KeyRange::all()),
        Operation::put("a", "2"),
        Operation::put("c", "3"),
        Operation::put("a", "4"),
    ];
    transact(&mut node, &operations);
    node.outcome(Origin::NONE, put("a", "5"));
    let seen = |changes| {
        let at = ChangePosition { revision: 2, changes };
        let keys = node.state.scan_at((b"", None), Order::Ascending, at);
        let text = |bytes: Bytes| String::from_utf8(bytes.to_vec()).unwrap();
        let keys = keys.filter_map(|seen| {
            let value = node.value_in(&seen.key.bytes(), &seen.item?);
            Some(text(Bytes::copy_from_slice(&seen.key.bytes())) + &text(value))
        });
        keys.collect::<String>()
    };
    let all: Vec<_> = (0..=6).map(seen).collect();
    assert_eq!(all, ["b0", "a1b0", "b0", "", "a2", "a2c3", "a4c3"]);
}

#[test]
fn retried_transaction_returns_the_cached_response() {
    let mut node = node_at(HISTORY_LEVEL);
    let session = node.open(1);
    let count = transaction(&[Operation::add("count", 1)]);
    let first = node.outcome(from(session, 1), count.clone());
    assert_eq!(node.outcome(from(session, 1), count), first);
    assert_eq!(node.value("count").unwrap(), "1");
    let other = transaction(&[Operation::add("count", 2)]);
    assert_eq!(node.outcome(from(session, 1), other), Outcome::SequenceReused);
}

/// Regression test: several puts in one revision made the version exceed the revision, so the
/// checkpoint was rejected and the node did not start.
#[test]
fn key_that_a_transaction_sets_many_times_survives_a_snapshot() {
    let mut node = node_at(HISTORY_LEVEL);
    let outcome = transact(&mut node, &[1, 1, 1].map(|one| Operation::add("count", one)));
    assert!(matches!(outcome, Outcome::Transaction { revision: 2, .. }), "{outcome:?}");
    assert_eq!(snapshot(&restore(&snapshot(&node))), snapshot(&node));
}

/// A range read returns sequential keys in creation order, regardless of which client created them.
#[test]
fn sequential_keys_sort_in_creation_order() {
    let mut node = node_at(HISTORY_LEVEL);
    let make = |value: &'static str| Operation::put_sequential(Lifetime::Endless, "queue/", value);
    for value in ["first", "second"] {
        transact(&mut node, &[make(value)]);
        transact(&mut node, &[Operation::put("other", "")]);
    }
    let keys = node.state.scan(b"queue/", None).map(|(key, _)| key.to_vec()).collect::<Vec<_>>();
    assert_eq!(keys, [b"queue/00000000000000000002", b"queue/00000000000000000004"]);
    assert_eq!(node.value("queue/00000000000000000004").unwrap(), "second");
    // Two sequential puts with the same prefix in one transaction would create the same key.
    let twice = transact(&mut node, &[make("third"), make("fourth")]);
    let why = AbortReason::KeyExists;
    assert_eq!(twice, Outcome::TransactionUndone { revision: 5, operation: 1, why });
}

/// A fencing register is a key that stores the highest fencing token seen. Once the next lock
/// holder has raised it, a paused former holder must be rejected.
#[test]
fn fencing_register_rejects_a_lower_token() {
    let mut node = node_at(HISTORY_LEVEL);
    let advance = |token| [Operation::advance("printer", token), Operation::put("job", "mine")];
    for token in [5, 5, 9] {
        assert!(matches!(transact(&mut node, &advance(token)), Outcome::Transaction { .. }));
    }
    let why = AbortReason::TokenPassed;
    let resolved = transact(&mut node, &advance(5));
    assert_eq!(resolved, Outcome::TransactionUndone { revision: 4, operation: 0, why });
    assert_eq!(node.value("printer").unwrap(), "9");
}

/// Regression: only byte strings could be compared, so a stock of 9 was greater than 10.
#[test]
fn counter_condition_compares_numbers_and_counts_an_absent_key_as_zero() {
    let mut node = node_at(RELEASE_0_2_LEVEL);
    transact(&mut node, &[Operation::put("stock", "9"), Operation::put("debt", "-20")]);
    for (key, stored) in [("stock", 9), ("debt", -20), ("absent", 0)] {
        for number in [i64::MIN, -20, -3, 0, 9, 10, i64::MAX] {
            for relation in Relation::ALL {
                let require = Operation::Require(Condition::counter(key, relation, number));
                let expected =
                    (!relation.holds(&stored, &number)).then_some(AbortReason::ConditionFailed);
                assert_eq!(abort_reason(transact(&mut node, &[require])), expected);
            }
        }
    }
    let in_stock = Operation::Require(Condition::counter("stock", Relation::Greater, -1));
    let mut take =
        |amount| transact(&mut node, &[Operation::add("stock", amount), in_stock.clone()]);
    assert_eq!(abort_reason(take(-10)), Some(AbortReason::ConditionFailed));
    assert_eq!(abort_reason(take(-9)), None);
}

#[test]
fn counter_condition_on_text_aborts_only_a_transaction_that_reaches_it() {
    let mut node = node_at(RELEASE_0_2_LEVEL);
    transact(&mut node, &[Operation::put("text", "none")]);
    let is_zero = || Condition::counter("text", Relation::Equal, 0);
    let (put, revision) = (|| Operation::put("a", "1"), node.state.revision());
    let outcome = transact(&mut node, &[put(), Operation::Require(is_zero())]);
    let why = AbortReason::NotANumber;
    assert_eq!(outcome, Outcome::TransactionUndone { revision, operation: 1, why });
    let mut unless = |value| {
        let nested = choose(is_zero(), put(), put());
        abort_reason(transact(&mut node, &[choose(Condition::value("text", value), put(), nested)]))
    };
    assert_eq!(unless("other"), Some(AbortReason::BranchOnNonNumber));
    assert_eq!(unless("none"), None);
}

#[test]
fn counter_condition_needs_its_feature_level() {
    let condition = Condition::counter("a", Relation::Equal, 0);
    let branch = choose(condition.clone(), Operation::get("a"), Operation::get("a"));
    for operation in [Operation::Require(condition), branch] {
        let payload = entry(1, &[(Origin::NONE, transaction(&[operation]))]);
        let mut older = node_at(RELEASE_0_2_LEVEL - 1);
        let index = older.state.applied_index() + 1;
        assert!(older.apply_payload(index, &payload, &mut Vec::new()).is_err());
    }
}

#[test]
fn retry_is_recognized_after_the_feature_level_has_added_page_checks() {
    let mut node = node_at(RELEASE_0_2_LEVEL - 1);
    execute(&mut node, Command::SessionOpen { ttl_ms: 10_000, nonce: 1, label: bytes("") });
    let read = || Operation::Read(Scan::new(KeyRange::all()));
    let operations = [read(), choose(Condition::absent("a"), Operation::add("a", 1), read())];
    let index = node.state.applied_index() + 1;
    let early = entry(1, &[(from(1, 1), checked_transaction(&operations))]);
    assert!(node.clone().apply_payload(index, &early, &mut Vec::new()).is_err());

    let first = node.outcome(from(1, 1), transaction(&operations));
    assert!(matches!(first, Outcome::Transaction { changed: true, .. }));
    node.raise(RELEASE_0_2_LEVEL);
    assert_eq!(node.outcome(from(1, 1), checked_transaction(&operations)), first);
    let other = checked_transaction(&[read(), Operation::add("b", 1)]);
    assert_eq!(node.outcome(from(1, 1), other), Outcome::SequenceReused);
}

#[test]
fn page_checks_examine_a_limited_number_of_keys() {
    let mut node = node_at(RELEASE_0_2_LEVEL);
    let puts: Vec<_> = (0..1_000).map(|number| Operation::put(format!("k{number}"), "")).collect();
    transact(&mut node, &puts);
    let filter = protocol::Filter { mod_revision_max: 1, ..protocol::Filter::default() };
    let nothing = Operation::Read(Scan { filter, ..Scan::new(KeyRange::prefix("k")) });
    let mut operations =
        vec![nothing.clone(); usize::try_from(TRANSACTION_KEYS_MAX).unwrap() / 1_000];
    operations.push(Operation::put("a", ""));
    assert_eq!(abort_reason(execute(&mut node, checked_transaction(&operations))), None);
    operations.push(nothing);
    let outcome = execute(&mut node, checked_transaction(&operations));
    assert_eq!(abort_reason(outcome), Some(AbortReason::ReplyTooLarge));
}
