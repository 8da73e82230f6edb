//! Ephemeral keys and keys with a TTL.

use protocol::{Condition, Expiry, Lifetime, Operation};
use state::fuzzing::budgets::{self, to_model};
use state::fuzzing::generator::Random;
use state::fuzzing::harness::*;
use state::{
    AbortReason, ApplyBudget, Command, EXPIRY_BATCH_LEVEL, EntryError, LEASE_LEVEL, LoadedValues,
    Origin, Outcome, RestoreError, Restorer,
};

use crate::shorthands::{node_at, transact};

/// A key that is overwritten without its session must survive the end of that session.
#[test]
fn session_end_deletes_its_ephemeral_keys_in_one_revision() {
    let mut node = node_at(1);
    let session = node.open(1);
    let own = |key: &'static str| Operation::put_for(Lifetime::Session(session), key, "here");
    transact(&mut node, &[own("a"), own("b"), own("c"), own("d"), Operation::put("e", "")]);
    transact(
        &mut node,
        &[Operation::put("b", "mine"), Operation::delete("c"), Operation::put("c", "")],
    );
    transact(&mut node, &[Operation::put("n", "1"), own("n"), Operation::add("a", 0)]);
    let revision = node.state.revision();
    node.outcome(Origin::NONE, Command::SessionClose { session });
    assert_eq!(node.all_keys(), ["b", "c", "e"]);
    assert_eq!(node.state.revision(), revision + 1);
    let resolved = transact(&mut node, &[Operation::put("b", ""), own("late")]);
    let why = AbortReason::SessionUnknown;
    assert_eq!(resolved, Outcome::TransactionUndone { revision: revision + 1, operation: 1, why });
    assert_eq!(node.value("b").as_deref(), Some(&b"mine"[..]));
}

/// A rate-limit counter would never expire if every increment renewed its TTL.
#[test]
fn put_renews_the_ttl_and_add_does_not() {
    let mut node = node_at(1);
    let end = |node: &Node| node.state.get(b"k").map(|item| item.end);
    let counter = || Operation::put_for(Lifetime::Millis(5), "k", "1");
    transact(&mut node, &[counter()]);
    let first = node.state.time_ms() + 5;
    transact(&mut node, &[Operation::add("k", 1)]);
    assert_eq!(end(&node), Some(Expiry::Time(first)));
    let condition = Condition::absent("k");
    transact(&mut node, &[counter(), Operation::Require(condition)]);
    assert_eq!((end(&node), node.state.next_expiry_ms()), (Some(Expiry::Time(first)), Some(first)));
    transact(&mut node, &[counter()]);
    assert_eq!(end(&node), Some(Expiry::Time(first + 3)));
    node.outcome(Origin::NONE, put("k", "3"));
    assert_eq!((end(&node), node.state.next_expiry_ms()), (Some(Expiry::Never), None));
}

#[test]
fn expired_keys_are_deleted_in_one_revision() {
    let mut node = node_at(1);
    let lasting = |key: &'static str, ms| Operation::put_for(Lifetime::Millis(ms), key, "");
    transact(
        &mut node,
        &[lasting("a", 1), lasting("b", 9), lasting("c", 0), Operation::put("d", "")],
    );
    let expire = |now_ms| entry(now_ms, &[(Origin::NONE, Command::Expire)]);
    let (now_ms, one) = (node.state.time_ms(), ApplyBudget::new(1));
    assert!(!node.state.exceeds_budget(&expire(now_ms), &one));
    assert!(node.state.exceeds_budget(&expire(now_ms + 1), &one), "two keys have expired by then");
    let revision = node.state.revision() + 1;
    let due = |deleted| Outcome::Deleted { revision, deleted };
    assert_eq!(node.outcome(Origin::NONE, Command::Expire), due(2));
    assert_eq!(node.all_keys(), ["b", "d"]);
    assert_eq!(node.outcome(Origin::NONE, Command::Expire), due(0));
}

#[test]
fn batch_deletes_the_earliest_expired_keys_and_no_others() {
    let mut node = node_at(EXPIRY_BATCH_LEVEL);
    let lasting = |key: &'static str, ms| Operation::put_for(Lifetime::Millis(ms), key, "");
    transact(&mut node, &[lasting("a", 1), lasting("b", 1), lasting("c", 0), lasting("d", 99)]);
    let batch = |keys_max| Command::ExpireBatch { keys_max };
    let (now_ms, two) = (node.state.time_ms() + 1, ApplyBudget::new(2));
    assert_eq!((node.state.expiring_keys(now_ms), node.state.expiring_keys(u64::MAX)), (3, 4));
    assert!(!node.state.exceeds_budget(&entry(now_ms, &[(Origin::NONE, batch(2))]), &two));
    assert!(node.state.exceeds_budget(&entry(now_ms, &[(Origin::NONE, batch(3))]), &two));
    let revision = node.state.revision() + 1;
    assert_eq!(node.outcome(Origin::NONE, batch(2)), Outcome::Deleted { revision, deleted: 2 });
    assert_eq!(node.all_keys(), ["b", "d"]);
    assert_eq!(node.outcome(Origin::NONE, batch(0)), Outcome::Deleted { revision, deleted: 0 });
    node.outcome(Origin::NONE, batch(u64::MAX));
    assert_eq!(node.all_keys(), ["d"]);
}

/// A member may have a smaller apply budget than the leader that chose the batch size.
#[test]
fn batch_larger_than_the_budget_is_applied_atomically_in_steps() {
    let (mut whole, mut stepped) = (Node::new(), Node::new());
    let put = |number| Operation::put_for(Lifetime::Millis(0), format!("{number}"), "");
    for node in [&mut whole, &mut stepped] {
        node.raise(EXPIRY_BATCH_LEVEL);
        transact(node, &(0..30).map(put).collect::<Vec<_>>());
    }
    let keys = whole.state.scan(b"", None);
    let keys = keys.map(|(key, item)| (key.to_vec().into(), to_model(&whole, &key.bytes(), &item)));
    let before = [(whole.state.revision(), keys.collect())];
    let batch = [(Origin::NONE, Command::ExpireBatch { keys_max: 17 })];
    let outcomes = budgets::apply(&mut stepped, &batch, &before, &mut Random::new(1));
    assert_eq!(outcomes, whole.apply(&batch));
    assert_eq!((stepped.state.keys(), stepped.state.hash()), (13, whole.state.hash()));
}

#[test]
fn batch_is_invalid_below_its_feature_level() {
    let mut node = node_at(LEASE_LEVEL);
    let payload = entry(1, &[(Origin::NONE, Command::ExpireBatch { keys_max: 1 })]);
    let (index, place) = (node.state.applied_index() + 1, node.log.put(&payload));
    let result = node.state.apply(index, &payload, place, &LoadedValues::new(), &mut Vec::new());
    assert_eq!(result.unwrap_err().source, EntryError::TooEarly { position: 0 });
}

/// Regression test: an out-of-range session ID caused a panic when its ephemeral keys were counted.
#[test]
fn out_of_range_session_id_matches_no_keys() {
    let mut node = node_at(1);
    transact(&mut node, &[Operation::put_for(Lifetime::Millis(9), "k", "")]);
    for session in [u64::MAX, 1 << 63] {
        let closed = Outcome::SessionClosed { session, existed: false };
        assert_eq!(node.outcome(Origin::NONE, Command::SessionClose { session }), closed);
        let close = entry(1, &[(Origin::NONE, Command::SessionClose { session })]);
        assert!(!node.state.exceeds_budget(&close, &ApplyBudget::new(1)));
    }
    assert_eq!(node.all_keys(), ["k"]);
}

/// An ephemeral key without a session would never be deleted.
#[test]
fn snapshot_with_orphaned_ephemeral_keys_is_rejected() {
    let mut node = node_at(1);
    let session = node.open(1);
    transact(&mut node, &[Operation::put_for(Lifetime::Session(session), "k", "")]);
    let mut bytes = checkpoint(&node.state);
    let life_and_key = [&session.to_le_bytes()[..], b"k"].concat();
    let at = bytes.windows(life_and_key.len()).position(|some| some == life_and_key).unwrap();
    bytes[at] += 1;
    let mut restorer = Restorer::new();
    let refused = restorer.push(&bytes).and_then(|()| restorer.finish().map(drop));
    assert!(matches!(refused, Err(RestoreError::Orphans { session: 2 })), "{refused:?}");
}
