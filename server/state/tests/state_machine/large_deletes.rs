//! Deletes that are applied incrementally, and freeing the store that they replace.

use state::{
    Applied, ApplyBudget, Command, EntrySource, HISTORY_LEVEL, LoadedValues, Origin, Outcome,
    Progress, State,
};

use crate::harness::*;

fn filled(level: Option<u16>) -> Node {
    let mut node = Node::new();
    if let Some(level) = level {
        node.raise(level);
    }
    let key = |number: u32| format!("{number:03}");
    let long = "long ".repeat(20);
    let puts = (0..500).map(|number| (Origin::NONE, put(&key(number), &long)));
    node.apply(&puts.collect::<Vec<_>>());
    node
}

/// Deletes all keys from "100" on in small steps, and calls `look` between the steps. Returns the
/// outcomes and the number of steps.
fn delete_most(node: &mut Node, look: impl Fn(&State)) -> (Vec<Applied>, u32) {
    let command = Command::DeleteRange { start: bytes("100"), end: None };
    let index = node.state.applied_index() + 1;
    let payload = entry(1_000 + index, &[(Origin::NONE, command)]);
    let (place, loaded) = (node.log.put(&payload), LoadedValues::new());
    let source = EntrySource { payload: &payload, place, loaded: &loaded };
    let (mut out, mut portions) = (Vec::new(), 1);
    while node.state.apply_step(index, &source, &mut ApplyBudget::new(30), &mut out).unwrap()
        == Progress::Part
    {
        look(&node.state);
        portions += 1;
    }
    (out, portions)
}

#[test]
fn large_delete_is_atomic_for_readers() {
    for level in [None, Some(HISTORY_LEVEL)] {
        let mut node = filled(level);
        let (mut whole, revision) = (node.clone(), node.state.revision());
        let (out, portions) = delete_most(&mut node, |state| {
            assert_eq!((state.revision(), state.count(b"", None)), (revision, 500));
            assert!(state.get(b"100").is_some() && state.get_at(b"499", revision).is_some());
        });
        let outcome = Outcome::Deleted { revision: revision + 1, deleted: 400 };
        assert_eq!((out[0].outcome, out.len(), portions), (outcome, 1, 14));
        let command = Command::DeleteRange { start: bytes("100"), end: None };
        assert_eq!(whole.outcome(Origin::NONE, command), outcome);
        assert_eq!(node.state.hash_history(), whole.state.hash_history());
        assert_eq!(snapshot(&node), snapshot(&whole));
    }
}

#[test]
fn store_replaced_by_a_large_delete_is_dropped_in_steps() {
    let mut node = filled(Some(HISTORY_LEVEL));
    delete_most(&mut node, |_| {});
    let mut remains = node.state.take_deferred_drop().expect("the delete replaced the store");
    assert!(!remains.work(1));
    while !remains.work(1) {}
    assert!(node.state.take_deferred_drop().is_none());
    assert_eq!(node.all_keys().len(), 100);
}

#[test]
fn partially_visible_delete_mutant_is_caught() {
    state::mutant::Mutant::DeleteSeenInPart
        .assert_caught_by("large_deletes::large_delete_is_atomic_for_readers");
}
