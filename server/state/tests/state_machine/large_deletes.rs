//! Deletes that exceed the budget of one step: deferred ones, and those applied to a clone.

use protocol::{ChangePosition, Lifetime};
use state::fuzzing::harness::*;
use state::{
    ApplyBudget, Command, EntrySource, HISTORY_LEVEL, LEASE_LEVEL, LoadedValues, Operation, Order,
    Origin, Outcome, Progress, State, encode_operations,
};

use crate::kv_operations::transaction;
use crate::shorthands::node_at;

const STEP_KEYS: u64 = 30;

fn filled(level: Option<u16>, keys: u32) -> Node {
    let mut node = Node::new();
    if let Some(level) = level {
        node.raise(level);
    }
    let key = |number: u32| format!("{number:03}");
    let long = "long ".repeat(20);
    let puts = (0..keys).map(|number| (Origin::NONE, put(&key(number), &long)));
    node.apply(&puts.collect::<Vec<_>>());
    node
}

fn delete_from(start: &str) -> Command {
    Command::DeleteRange { start: bytes(start), end: None }
}

/// Applies a command in small steps, and calls `look` between the steps. Returns the outcome and
/// the number of steps.
fn apply_in_steps(node: &mut Node, command: Command, look: impl Fn(&State)) -> (Outcome, u32) {
    let index = node.state.applied_index() + 1;
    let payload = entry(1_000 + index, &[(Origin::NONE, command)]);
    let (place, loaded) = (node.log.put(&payload), LoadedValues::new());
    let source = EntrySource { payload: &payload, place, loaded: &loaded };
    let (mut out, mut steps, budget) = (Vec::new(), 1, ApplyBudget::new(STEP_KEYS));
    while node.state.apply_step(index, &source, &mut budget.clone(), &mut out).unwrap()
        == Progress::Part
    {
        look(&node.state);
        steps += 1;
    }
    (out[0].outcome, steps)
}

/// Applies the commands in small steps to one node, and at once to a copy. Checks that both agree,
/// and returns the number of steps of each command.
fn steps_of<const N: usize>(node: &mut Node, commands: [Command; N]) -> [u32; N] {
    let mut whole = node.clone();
    let steps = commands.map(|command| {
        let (outcome, steps) = apply_in_steps(node, command.clone(), |_| {});
        assert_eq!(outcome, whole.outcome(Origin::NONE, command));
        assert_eq!((node.state.hash(), node.all_keys()), (whole.state.hash(), whole.all_keys()));
        steps
    });
    assert_eq!(node.state.hash_history(), whole.state.hash_history());
    assert_eq!(snapshot(node), snapshot(&whole));
    steps
}

#[test]
fn large_delete_without_history_is_atomic_for_readers() {
    let mut node = filled(None, 500);
    let revision = node.state.revision();
    let applied = apply_in_steps(&mut node, delete_from("100"), |state| {
        assert_eq!((state.revision(), state.count(b"", None)), (revision, 500));
        assert!(state.get(b"100").is_some() && state.get_at(b"499", revision).is_some());
    });
    assert_eq!(applied, (Outcome::Deleted { revision: revision + 1, deleted: 400 }, 14));
}

#[test]
fn deferred_delete_is_atomic_for_readers() {
    let mut node = filled(Some(HISTORY_LEVEL), 900);
    let before = node.state.revision();
    let applied = apply_in_steps(&mut node, delete_from("100"), |_| {});
    assert_eq!(applied, (Outcome::Deleted { revision: before + 1, deleted: 800 }, 1));
    for unpurged in (0..=800).rev().step_by(200) {
        let state = &mut node.state;
        assert_eq!((state.unpurged(), state.count(b"", None), state.keys()), (unpurged, 100, 100));
        assert!(state.get(b"899").is_none() && state.get_at(b"899", before + 1).is_none());
        assert!(state.get_at(b"100", before).is_some() && state.get_at(b"899", before).is_some());
        let slice = state.change_slice(ChangePosition { revision: before, changes: 300 }, 400);
        state.purge(200);
        assert!(
            slice
                .iter()
                .map(|change| change.key.to_vec())
                .eq((400..800).map(|n| n.to_string().into_bytes()))
        );
    }
}

#[test]
fn other_writes_do_not_wait_for_the_purge() {
    let mut node = filled(Some(HISTORY_LEVEL), 500);
    let compact = Command::Compact { revision: node.state.revision() + 2, by_leader: false };
    let commands =
        [delete_from("100"), put("050", "new"), delete("400"), delete_from("090"), compact];
    assert_eq!(steps_of(&mut node, commands), [1; 5]);
    assert_eq!(node.state.unpurged(), 400);
}

#[test]
fn put_waits_until_the_purge_has_passed_its_key() {
    let mut node = filled(Some(HISTORY_LEVEL), 500);
    let commands = [delete_from("100"), put("199", "new"), put("150", "new")];
    assert_eq!(steps_of(&mut node, commands), [1, 4, 1]);
    assert_eq!(node.state.unpurged(), 400 - 4 * STEP_KEYS);
}

#[test]
fn second_large_delete_waits_for_the_first_purge() {
    let mut node = filled(Some(HISTORY_LEVEL), 500);
    assert_eq!(steps_of(&mut node, [delete_from("400"), delete_from("100")]), [1, 4]);
    assert_eq!(node.state.unpurged(), 300);
}

#[test]
fn transaction_defers_its_delete_only_without_other_writes() {
    let delete = |start| Operation::DeleteUnlimited { start, end: None };
    let node = filled(Some(LEASE_LEVEL), 500);
    assert_eq!(steps_of(&mut node.clone(), [transaction(&[delete(b"100")])]), [1]);
    assert_eq!(steps_of(&mut node.clone(), [transaction(&[delete(b"499"), delete(b"100")])]), [14]);
}

/// Regression: a scan or a delete skipped all hidden keys of a session in one step.
#[test]
fn hidden_keys_of_a_session_count_as_work() {
    let mut node = node_at(HISTORY_LEVEL);
    let session = node.open(1);
    let put = |at| protocol::Operation::put_for(Lifetime::Session(session), format!("{at:03}"), "");
    let operations = encode_operations(&(0..300).map(put).collect::<Vec<_>>());
    node.outcome(Origin::NONE, Command::Transaction { operations });
    assert_eq!(steps_of(&mut node, [Command::SessionClose { session }]), [1]);
    let scan = node.state.scan_at((b"", None), Order::Ascending, node.state.revision().into());
    assert!(scan.map(|it| (it.item, it.cost)).eq(vec![(None, 1); 300]));
    assert_eq!(steps_of(&mut node, [delete_from("300"), delete_from("100")]), [1, 10]);
}

/// An item stores the position of its change within the revision modulo 65,536.
#[test]
fn purge_numbers_more_than_65536_changes_like_a_direct_delete() {
    let mut node = filled(Some(HISTORY_LEVEL), 70_000);
    assert_eq!(steps_of(&mut node, [delete_from("001")]), [1]);
}

#[test]
fn store_replaced_by_a_large_delete_is_dropped_in_steps() {
    let mut node = filled(None, 500);
    apply_in_steps(&mut node, delete_from("100"), |_| {});
    let mut remains = node.state.take_deferred_drop().expect("the delete replaced the store");
    assert!(!remains.work(1));
    while !remains.work(1) {}
    assert!(node.state.take_deferred_drop().is_none());
    assert_eq!(node.all_keys().len(), 100);
}

#[test]
fn partially_visible_delete_mutant_is_caught() {
    let mutant = state::mutant::Mutant::DeleteSeenInPart;
    mutant.assert_caught_by("large_deletes::large_delete_without_history_is_atomic_for_readers");
    mutant.assert_caught_by("large_deletes::deferred_delete_is_atomic_for_readers");
}

/// Regression test: the first ZooKeeper session created the tree inside the range being purged.
#[test]
fn tree_is_created_only_after_the_purge_of_its_range() {
    let mut node = filled(Some(state::TREE_LEVEL), 500);
    let steps = steps_of(&mut node, [delete_from("100"), crate::tree::open_session(1)]);
    assert!(steps[0] == 1 && steps[1] > 1, "{steps:?}");
    assert!(node.state.unpurged() == 0 && node.state.get(znode::keys::ROOT).is_some());
}
