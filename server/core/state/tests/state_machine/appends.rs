//! Appends: the positions of records, their counter, and retries.

use bytes::{Bytes, BytesMut};
use protocol::{Condition, Lifetime, Operation, key_number, numbered_key};
use state::fuzzing::generator::Random;
use state::fuzzing::harness::*;
use state::{
    APPEND_LEVEL, AbortReason, ApplyError, Command, EntryBuilder, EntryError, LOG_LEVEL, Origin,
    Outcome, VALUE_BYTES_MAX, Wait, encode_command, encode_operations, open_command,
};

use crate::golden::check;
use crate::large_deletes::apply_in_steps;
use crate::shorthands::{abort_reason, node_at, transact};

fn record(value: impl Into<Bytes>) -> Operation {
    Operation::put_numbered(Lifetime::Endless, "log/", value)
}

fn encoded(origin: Origin, operations: Bytes) -> BytesMut {
    let mut command = BytesMut::new();
    encode_command(origin, &Command::Transaction { operations }, &mut command);
    command
}

/// Builds the entry of a leader whose last position is `last`.
fn proposed(last: u64, origin: Origin, operations: &[Operation]) -> Bytes {
    let mut builder = EntryBuilder::new();
    builder.begin(1_700_000_000_004);
    builder.push(&encoded(origin, encode_operations(operations)));
    builder.assign_positions(last);
    builder.finish()
}

fn apply(node: &mut Node, payload: &Bytes) -> Result<Outcome, ApplyError> {
    let (index, mut out) = (node.state.applied_index() + 1, Vec::new());
    node.apply_payload(index, payload, &mut out)?;
    assert_eq!(node.state.hash(), node.state.recompute_hash());
    Ok(out[0].outcome)
}

fn append(node: &mut Node, last: u64, origin: Origin, operations: &[Operation]) -> Outcome {
    apply(node, &proposed(last, origin, operations)).unwrap()
}

#[test]
fn records_are_keys_at_consecutive_positions_and_survive_a_snapshot() {
    let (mut node, large) = (node_at(APPEND_LEVEL), "large".repeat(1_000));
    let operations = [record("a"), Operation::put("k", "v"), record(large.clone())];
    let outcome = append(&mut node, 6, Origin::NONE, &operations);
    assert_eq!(outcome, Outcome::Appended { revision: 2, position: 7, branches: 0 });
    for node in [&node, &restore(&snapshot(&node))] {
        assert_eq!(node.value_of(&numbered_key(b"log/", 7)).unwrap(), "a");
        assert_eq!(node.value_of(&numbered_key(b"log/", 8)).unwrap(), large);
        assert_eq!(node.state.grants(), 8);
    }
}

#[test]
fn retry_gets_the_first_position_although_the_leader_assigns_another() {
    let mut node = node_at(APPEND_LEVEL);
    let origin = from(node.open(1), 1);
    let first = append(&mut node, 0, origin, &[record("a"), record("b")]);
    let mut node = restore(&snapshot(&node));
    assert_eq!(append(&mut node, 2, origin, &[record("a"), record("b")]), first);
    assert_eq!(append(&mut node, 4, origin, &[record("a"), record("c")]), Outcome::SequenceReused);
    assert_eq!(node.all_keys().len(), 2);
}

#[cfg(feature = "mutants")]
#[test]
fn repeated_append_mutant_is_caught() {
    let retry = "appends::retry_gets_the_first_position_although_the_leader_assigns_another";
    state::mutant::Mutant::AppendRepeated.assert_caught_by(retry);
}

#[test]
fn aborted_append_stores_nothing() {
    let mut node = node_at(APPEND_LEVEL);
    let operations = [record("a"), Operation::Require(Condition::holds("lock", 1))];
    let why = AbortReason::NotHolder;
    let outcome = append(&mut node, 0, Origin::NONE, &operations);
    assert_eq!(outcome, Outcome::TransactionUndone { revision: 1, operation: 1, why });
    assert_eq!((node.all_keys().len(), node.state.grants()), (0, 0));
}

#[test]
fn record_is_never_appended_at_or_before_a_stored_one() {
    let mut node = node_at(APPEND_LEVEL);
    node.outcome(Origin::NONE, put("log/00000000000000000005", "put"));
    node.outcome(Origin::NONE, put("log/offset", "no record"));
    let why = AbortReason::KeyExists;
    for last in [0, 4] {
        let outcome = append(&mut node, last, Origin::NONE, &[record("a")]);
        assert_eq!(outcome, Outcome::TransactionUndone { revision: 3, operation: 0, why });
    }
    let outcome = append(&mut node, 5, Origin::NONE, &[record("a")]);
    assert_eq!(outcome, Outcome::Appended { revision: 4, position: 6, branches: 0 });
}

/// Compares each append with a separate search for the first visible key from the record's key on.
/// The records fill many leaves. Ended sessions and range deletes hide some until their purge.
#[test]
fn append_fails_exactly_if_the_next_visible_key_is_a_record() {
    let (mut refused, mut before_hidden) = (0, 0);
    for seed in 0..40 {
        let (mut node, mut random) = (node_at(LOG_LEVEL), Random::new(seed));
        let session = node.open(1);
        let key = |position| numbered_key(b"log/", position);
        let (endless, ephemeral) = (random.below(200), 200 + random.below(100));
        for positions in (1..=ephemeral).collect::<Vec<_>>().chunks(50) {
            let mut record_at = |at: &u64| {
                let is_endless = *at < endless && random.below(2) == 0;
                let life = if is_endless { Lifetime::Endless } else { Lifetime::Session(session) };
                Operation::Put { key: key(3 * at), value: Bytes::new(), life }
            };
            let puts: Vec<_> = positions.iter().map(&mut record_at).collect();
            assert_eq!(abort_reason(transact(&mut node, &puts)), None);
        }
        if random.below(2) == 0 {
            node.outcome(Origin::NONE, put("log/offset", "no record"));
        }
        let (start, end) = (key(random.below(800)), Some(key(600 + random.below(400))));
        let deletes = [Command::DeleteRange { start, end }, Command::SessionClose { session }];
        for delete in deletes.into_iter().filter(|_| random.below(3) > 0) {
            apply_in_steps(&mut node, delete, |_| {});
        }
        for last in (0..3 * ephemeral + 5).filter(|_| random.below(4) == 0) {
            let key = key(last + 1);
            let next = node.state.scan(&key, None).next().map(|(next, _)| next.to_vec());
            let is_refused = next.is_some_and(|next| key_number(b"log/", &next).is_some());
            before_hidden += u32::from(!is_refused && node.state.unpurged() > 0);
            refused += u32::from(is_refused);
            let outcome = append(&mut node, last, Origin::NONE, &[record("a")]);
            assert_eq!(
                abort_reason(outcome),
                is_refused.then_some(AbortReason::KeyExists),
                "{seed}"
            );
            assert!(is_refused || node.value_of(&key).is_some_and(|value| value == "a"), "{seed}");
        }
    }
    assert!(refused > 500 && before_hidden > 500, "{refused}, {before_hidden}");
}

/// Regression: a sequential put took the revision as its number, and so landed behind the readers.
#[test]
fn sequential_put_before_a_record_fails_from_the_level_of_logs_on() {
    for (level, expected) in [(LOG_LEVEL - 1, None), (LOG_LEVEL, Some(AbortReason::KeyExists))] {
        let mut node = node_at(level);
        append(&mut node, 12, Origin::NONE, &[record("a")]);
        let sequential = Operation::put_sequential(Lifetime::Endless, "log/", "b");
        assert_eq!(abort_reason(transact(&mut node, &[sequential])), expected);
    }
}

#[test]
fn position_below_the_last_fencing_token_does_not_lower_the_counter() {
    let mut node = node_at(APPEND_LEVEL);
    let session = node.open(1);
    for (sequence, lock) in (1..).zip(["a", "b", "c"]) {
        node.outcome(from(session, sequence), acquire(lock, Wait::Try));
    }
    append(&mut node, 0, Origin::NONE, &[record("a")]);
    let outcome = node.outcome(from(session, 4), acquire("d", Wait::Try));
    assert_eq!(outcome, Outcome::Granted { token: 4 });
}

#[test]
fn append_needs_its_feature_level_and_no_branch() {
    let payload = proposed(0, Origin::NONE, &[record("a")]);
    let early = apply(&mut node_at(APPEND_LEVEL - 1), &payload).unwrap_err();
    assert_eq!(early.source, EntryError::TooEarly { position: 0 });
    let (conditions, then, otherwise) = Default::default();
    let branch = encode_operations(&[Operation::If { conditions, then, otherwise }]);
    let mixed = encoded(Origin::NONE, [branch, encode_operations(&[record("a")])].concat().into());
    assert_eq!(open_command(&mixed), Err(EntryError::Operations { position: 0 }));
}

#[test]
fn record_may_have_the_largest_value() {
    let largest = encoded(Origin::NONE, encode_operations(&[record(vec![0; VALUE_BYTES_MAX])]));
    assert!(open_command(&largest).is_ok());
}

#[test]
fn an_entry_with_appends_and_its_stored_response_keep_their_bytes() {
    let mut node = node_at(APPEND_LEVEL);
    let expiring = Operation::put_numbered(Lifetime::Millis(60_000), "log/", "second");
    let payload = proposed(41, from(node.open(1), 1), &[record("first"), expiring]);
    check("entry_append.bin", &payload);
    apply(&mut node, &payload).unwrap();
    check("snapshot_append.bin", &snapshot(&node));
}
