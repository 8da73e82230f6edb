//! Ephemeral keys and keys with a TTL.

use protocol::{Condition, Expiry, Lifetime, Operation};
use state::{Command, Origin, Outcome, Portion, RestoreError, Restorer, Undone, encode_operations};

use crate::harness::*;

fn run(node: &mut Node, operations: &[Operation]) -> Outcome {
    let operations = encode_operations(operations);
    node.outcome(Origin::NONE, Command::Transaction { operations })
}

/// A key that is overwritten without its session must survive the end of that session.
#[test]
fn keys_of_a_session_end_with_it_by_one_revision_and_others_stay() {
    let mut node = Node::new();
    node.raise(1);
    let session = node.open(1);
    let own = |key: &'static str| Operation::put_for(Lifetime::Session(session), key, "here");
    run(&mut node, &[own("a"), own("b"), own("c"), own("d"), Operation::put("e", "")]);
    run(&mut node, &[Operation::put("b", "mine"), Operation::delete("c"), Operation::put("c", "")]);
    run(&mut node, &[Operation::put("n", "1"), own("n"), Operation::add("a", 0)]);
    let revision = node.state.revision();
    node.outcome(Origin::NONE, Command::SessionClose { session });
    assert_eq!(node.all_keys(), ["b", "c", "e"]);
    assert_eq!(node.state.revision(), revision + 1);
    let late = run(&mut node, &[Operation::put("b", ""), own("late")]);
    let why = Undone::SessionUnknown;
    assert_eq!(late, Outcome::TransactionUndone { revision: revision + 1, operation: 1, why });
    assert_eq!(node.value("b").as_deref(), Some(&b"mine"[..]));
}

/// A rate-limit counter would never expire if every increment renewed its TTL.
#[test]
fn each_put_begins_the_time_anew_and_a_count_does_not() {
    let mut node = Node::new();
    node.raise(1);
    let end = |node: &Node| node.state.get(b"k").map(|item| item.end);
    let counter = || Operation::put_for(Lifetime::Millis(5), "k", "1");
    run(&mut node, &[counter()]);
    let first = node.state.time_ms() + 5;
    run(&mut node, &[Operation::add("k", 1)]);
    assert_eq!(end(&node), Some(Expiry::Time(first)));
    let condition = Condition::absent("k");
    run(&mut node, &[counter(), Operation::Require(condition)]);
    assert_eq!((end(&node), node.state.first_end_ms()), (Some(Expiry::Time(first)), Some(first)));
    run(&mut node, &[counter()]);
    assert_eq!(end(&node), Some(Expiry::Time(first + 3)));
    node.outcome(Origin::NONE, put("k", "3"));
    assert_eq!((end(&node), node.state.first_end_ms()), (Some(Expiry::Never), None));
}

#[test]
fn all_keys_whose_time_has_come_go_by_one_revision() {
    let mut node = Node::new();
    node.raise(1);
    let lasting = |key: &'static str, ms| Operation::put_for(Lifetime::Millis(ms), key, "");
    run(&mut node, &[lasting("a", 1), lasting("b", 9), lasting("c", 0), Operation::put("d", "")]);
    let expire = |now_ms| entry(now_ms, &[(Origin::NONE, Command::Expire)]);
    let (now_ms, one) = (node.state.time_ms(), Portion::of(1));
    assert!(!node.state.takes_portions(&expire(now_ms), &one));
    assert!(node.state.takes_portions(&expire(now_ms + 1), &one), "two keys have expired by then");
    let revision = node.state.revision() + 1;
    let due = |deleted| Outcome::Deleted { revision, deleted };
    assert_eq!(node.outcome(Origin::NONE, Command::Expire), due(2));
    assert_eq!(node.all_keys(), ["b", "d"]);
    assert_eq!(node.outcome(Origin::NONE, Command::Expire), due(0));
}

/// Regression test: an out-of-range session ID caused a panic when its ephemeral keys were counted.
#[test]
fn highest_number_is_no_session() {
    let mut node = Node::new();
    node.raise(1);
    run(&mut node, &[Operation::put_for(Lifetime::Millis(9), "k", "")]);
    for session in [u64::MAX, 1 << 63] {
        let closed = Outcome::SessionClosed { session, existed: false };
        assert_eq!(node.outcome(Origin::NONE, Command::SessionClose { session }), closed);
        let close = entry(1, &[(Origin::NONE, Command::SessionClose { session })]);
        assert!(!node.state.takes_portions(&close, &Portion::of(1)));
    }
    assert_eq!(node.all_keys(), ["k"]);
}

/// An ephemeral key without a session would never be deleted.
#[test]
fn snapshot_with_keys_of_a_session_that_it_lacks_is_refused() {
    let mut node = Node::new();
    node.raise(1);
    let session = node.open(1);
    run(&mut node, &[Operation::put_for(Lifetime::Session(session), "k", "")]);
    let mut bytes = checkpoint(&node.state);
    let life_and_key = [&session.to_le_bytes()[..], b"k"].concat();
    let at = bytes.windows(life_and_key.len()).position(|some| some == life_and_key).unwrap();
    bytes[at] += 1;
    let mut restorer = Restorer::new();
    let refused = restorer.push(&bytes).and_then(|()| restorer.finish().map(drop));
    assert!(matches!(refused, Err(RestoreError::Orphans { session: 2 })), "{refused:?}");
}
