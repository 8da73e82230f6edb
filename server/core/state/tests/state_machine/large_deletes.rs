//! Deletes that exceed the budget of one step: deferred ones, and those applied to a clone.

use protocol::{ChangePosition, Lifetime};
use state::fuzzing::generator::Random;
use state::fuzzing::harness::*;
use state::fuzzing::trial::overlapping_deletes;
use state::{
    ApplyBudget, Command, EXPIRY_BATCH_LEVEL, EntrySource, HISTORY_LEVEL, LEASE_LEVEL,
    LoadedValues, Operation, Order, Origin, Outcome, Progress, SCALE_LEVEL, State, StateTuning,
    encode_operations,
};
use znode::{Mode, Ticket, Write};

use crate::kv_operations::transaction;
use crate::shorthands::node_at;
use crate::tree::{open_session, tree_command, write_as};

const STEP_KEYS: u64 = 30;

pub(crate) fn filled(level: Option<u16>, keys: u32) -> Node {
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

pub(crate) fn delete_from(start: &str) -> Command {
    Command::DeleteRange { start: bytes(start), end: None }
}

/// Applies a command in small steps, and calls `look` between the steps. Returns the outcome and
/// the number of steps.
pub(crate) fn apply_in_steps(
    node: &mut Node,
    command: Command,
    look: impl Fn(&State),
) -> (Outcome, u32) {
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

/// Regression: a put into a deleted range, and all later writes, waited until the purge had passed
/// its key.
#[test]
fn put_into_a_deleted_range_purges_only_its_own_key() {
    let mut node = filled(Some(HISTORY_LEVEL), 500);
    let commands =
        [delete_from("100"), put("499", "new"), put("150", "new"), put("150x", ""), put("050", "")];
    assert_eq!(steps_of(&mut node, commands), [1; 5]);
    assert_eq!((node.state.unpurged(), node.state.purged_out_of_order()), (400, 2));
}

#[test]
fn large_deletes_overlap_until_their_number_reaches_the_limit() {
    let mut node = filled(Some(HISTORY_LEVEL), 500);
    let deletes = ["400", "300", "260", "150"].map(delete_from);
    assert_eq!(steps_of(&mut node, deletes), [1; 4]);
    assert_eq!(node.state.unpurged(), 350);
    let state = node.state.clone().with_tuning(StateTuning::default());
    let mut production = Node { state, log: node.log.clone() };
    assert_eq!(steps_of(&mut production, [delete_from("050")]), [1]);
    assert_eq!(node.state.tuning().deferred_deletes_max, 4);
    assert_eq!(steps_of(&mut node, [delete_from("050")]), [2]);
    assert_eq!(node.state.unpurged(), 350 - 40 + 100, "only the smallest delete is purged");
    assert_eq!(snapshot(&production), snapshot(&node));
}

#[test]
fn transaction_defers_its_deletes_among_other_writes() {
    let delete = |start| Operation::DeleteUnlimited { start, end: None };
    let put = |lease, number| Operation::PutWithLease {
        key: b"300",
        value: Some(b"new"),
        lease: Some(lease),
        number,
    };
    let mut node = filled(Some(LEASE_LEVEL), 500);
    let failing = transaction(&[delete(b"100"), put(7, 1)]);
    assert_eq!((steps_of(&mut node, [failing]), node.state.keys()), ([1], 500));
    let operations = [put(0, 0), delete(b"499"), delete(b"200"), put(0, 3), delete(b"100")];
    assert_eq!(steps_of(&mut node, [transaction(&operations)]), [1]);
    assert_eq!((node.state.keys(), node.state.unpurged()), (100, 400));
}

fn put_all(life: Lifetime, numbers: impl Iterator<Item = u32>) -> Command {
    let put = |at| protocol::Operation::put_for(life, format!("{at:03}"), "");
    Command::Transaction { operations: encode_operations(&numbers.map(put).collect::<Vec<_>>()) }
}

/// Regression: a scan skipped all hidden keys of a session in one step, and a range delete waited
/// for their purge.
#[test]
fn range_delete_does_not_wait_for_the_keys_of_an_ended_session() {
    let mut node = filled(Some(HISTORY_LEVEL), 400);
    let session = node.open(1);
    node.outcome(Origin::NONE, put_all(Lifetime::Session(session), (0..400).filter(|n| n % 8 > 0)));
    assert_eq!(steps_of(&mut node, [Command::SessionClose { session }]), [1]);
    let range = (&b"001"[..], Some(&b"008"[..]));
    let scan = node.state.scan_at(range, Order::Ascending, node.state.revision().into());
    assert!(scan.map(|it| (it.item, it.cost)).eq(vec![(None, 1); 7]));
    let commands = [delete_from("390"), delete_from("050"), put("399", ""), put("200", "")];
    assert_eq!(steps_of(&mut node, commands), [1; 4]);
    assert_eq!((node.state.keys(), node.state.purged_out_of_order()), (9, 2));
}

#[test]
fn end_of_a_session_does_not_wait_for_a_range_delete_of_its_keys() {
    let mut node = node_at(HISTORY_LEVEL);
    let session = node.open(1);
    let life = Lifetime::Session(session);
    node.outcome(Origin::NONE, put_all(life, 0..400));
    let commands = [delete_from("100"), put_all(life, 350..355), Command::SessionClose { session }];
    assert_eq!(steps_of(&mut node, commands), [1; 3]);
    assert_eq!((node.state.keys(), node.state.unpurged()), (0, 300 + 105));
}

#[test]
fn expiry_purges_only_the_deleted_keys_that_it_would_skip() {
    let mut node = node_at(EXPIRY_BATCH_LEVEL);
    node.outcome(Origin::NONE, put_all(Lifetime::Millis(1), 95..105));
    node.outcome(Origin::NONE, put_all(Lifetime::Millis(2), 0..10));
    node.outcome(Origin::NONE, put_all(Lifetime::Millis(60_000), 200..500));
    assert_eq!(steps_of(&mut node, [delete_from("100")]), [1]);
    let budget = ApplyBudget::new(STEP_KEYS);
    assert!(!node.state.expiry_waits(2_000, 12, &budget));
    assert!(node.state.expiry_waits(100_000, 16, &budget));
    assert_eq!(steps_of(&mut node, [Command::ExpireBatch { keys_max: 12 }]), [1]);
    assert_eq!((node.state.keys(), node.state.purged_out_of_order()), (3, 5));
}

#[test]
fn random_overlapping_deletes_match_direct_deletes_at_any_purge_pace() {
    let (mut out_of_order, mut overlapping) = (0, 0);
    for seed in 0..60 {
        eprintln!("seed {seed}");
        let coverage = overlapping_deletes::run(&mut Random::new(seed), 70);
        out_of_order += coverage.purged_out_of_order;
        overlapping += coverage.deferred_during_a_purge;
    }
    assert!(out_of_order > 300 && overlapping > 30, "{out_of_order} {overlapping}");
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
fn tree_can_be_created_in_a_deleted_range() {
    let mut node = filled(Some(state::TREE_LEVEL), 500);
    assert_eq!(steps_of(&mut node, [delete_from("100"), open_session(1)]), [1, 1]);
    assert!(node.state.get(znode::keys::ROOT).is_some());
}

/// Returns a node at `level` whose session 1 owns 4,200 znodes, each of which takes two changes to
/// delete.
fn owner_of_many_znodes(level: u16) -> Node {
    let mut node = node_at(level);
    node.outcome(Origin::NONE, open_session(1));
    let create = |number| Write::Create {
        path: format!("/{number}").into(),
        data: None,
        acl: bytes(""),
        mode: Mode::Ephemeral,
        is_sequential: false,
    };
    let ticket = Ticket { session: 1, generation: 1, sequence: 1 };
    node.outcome(
        Origin::NONE,
        write_as("ann", ticket, &(0..4_200).map(create).collect::<Vec<_>>()),
    );
    node
}

/// Regression: all writes waited until the last ephemeral znode of a session was deleted.
#[test]
fn session_with_many_znodes_ends_at_once_and_deletes_them_in_several_commands() {
    let expire = || Command::SessionExpire { session: 1, generation: 1 };
    let closed = Outcome::SessionClosed { session: 1, existed: true };
    assert_eq!(owner_of_many_znodes(SCALE_LEVEL - 1).outcome(Origin::NONE, expire()), closed);

    let mut node = owner_of_many_znodes(SCALE_LEVEL);
    let closing = Outcome::SessionClosing { session: 1, generation: 1 };
    assert_eq!(node.outcome(Origin::NONE, expire()), closing);
    let mut node = restore(&snapshot(&node));
    assert_eq!(node.state.count_session_keys(1), 4_200 - 4_096);
    assert!(node.state.session(1).unwrap().is_closing());
    let ticket = Ticket { session: 1, generation: 1, sequence: 2 };
    let resume = znode::Command::Resume { session: 1, password: 1, timeout_ms: 10_000 };
    for command in [write_as("ann", ticket, &[Write::Fail]), tree_command(resume)] {
        assert_eq!(node.outcome(Origin::NONE, command), Outcome::SessionUnknown);
    }
    assert_eq!(node.outcome(Origin::NONE, expire()), closed);
    let root = node.state.get(znode::keys::ROOT).unwrap().to_tree_entry().to_node().unwrap();
    assert_eq!((root.record.children, node.state.sessions_count()), (1, 0));
}
