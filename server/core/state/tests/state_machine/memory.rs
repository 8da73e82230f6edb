//! Sharing of long keys, and the estimate of the heap usage.

use bytes::Bytes;
use engine::tree::{CompactKey, StoredKey};
use protocol::{Condition, Lifetime, Operation};
use state::fuzzing::harness::*;
use state::{Command, HISTORY_LEVEL, Origin, State};

use crate::shorthands::{node_at, transact};

fn long_key(number: u64) -> Bytes {
    format!("{number:060}").into()
}

fn put_keys(node: &mut Node, count: u64) {
    let put = |number| Command::Put { key: long_key(number), value: vec![7; 100].into() };
    node.apply(&(0..count).map(|number| (Origin::NONE, put(number))).collect::<Vec<_>>());
}

/// Asserts that the index and all changes refer to a single allocation of the only key.
fn assert_one_allocation(state: &State) {
    let changes = state.changes_after(1.into()).unwrap().map(|change| change.key);
    let keys = changes.chain(state.scan(b"", None).map(|(key, _)| key));
    let addresses: Vec<_> = keys.map(|key| key.parts().0.as_ptr()).collect();
    assert!(addresses.len() >= 3 && addresses.iter().all(|address| *address == addresses[0]));
}

#[test]
fn long_key_is_shared_across_updates_rollbacks_restores_and_its_delete() {
    let mut node = node_at(HISTORY_LEVEL);
    put_keys(&mut node, 1);
    put_keys(&mut node, 1);
    let fails = Operation::Require(Condition::absent("other"));
    transact(&mut node, &[Operation::delete(long_key(0)), Operation::put("other", ""), fails]);
    assert_eq!(node.state.keys(), 1);
    assert_one_allocation(&node.state);
    assert_one_allocation(&restore(&snapshot(&node)).state);
    transact(&mut node, &[Operation::delete(long_key(0))]);
    assert_one_allocation(&node.state);
    assert_one_allocation(&restore(&snapshot(&node)).state);
}

#[test]
fn retained_change_of_a_long_key_is_estimated_at_130_bytes() {
    let mut node = node_at(HISTORY_LEVEL);
    put_keys(&mut node, 1_020);
    let before = node.state.memory_bytes();
    put_keys(&mut node, 1_020);
    let after = node.state.memory_bytes();
    assert_eq!((before.keys / 1_020, after.keys), (122, before.keys));
    assert!((128..=130).contains(&((after.history - before.history) / 1_020)));
}

/// The index knows the prefixes of the tree's keys, but the `znode` crate defines them.
#[test]
fn keys_of_znodes_with_paths_of_up_to_30_bytes_need_no_allocation() {
    use znode::keys::{all_acls, data, node, staged_data};
    let path = b"/locks/01234567890123456789012";
    for key in [node(path), data(path), staged_data(&[0; 28]), all_acls().0] {
        assert_eq!(CompactKey::new(&key).heap_bytes(), 0);
    }
}

#[test]
fn estimate_falls_when_the_data_is_deleted_and_compacted() {
    let mut node = node_at(HISTORY_LEVEL);
    let session = node.open(1);
    let put = |number| Operation::put_for(Lifetime::Session(session), long_key(number), "inline");
    for number in 0..512 {
        transact(&mut node, &[put(number)]);
    }
    node.outcome(from(session, 1), Command::acquire(long_key(0), state::Wait::Try));
    let full = node.state.memory_bytes();
    assert!(full.keys > 0 && full.history > 0 && full.other > 0);
    assert_eq!(restore(&snapshot(&node)).state.memory_bytes(), full);
    node.outcome(Origin::NONE, Command::SessionClose { session });
    let revision = node.state.revision() + 1;
    node.outcome(Origin::NONE, Command::Compact { revision, by_leader: true });
    node.state.trim(u64::MAX);
    let empty = node.state.memory_bytes();
    assert_eq!((empty.keys, empty.other), (0, 0));
    // The last, partly filled chunk of the change list remains.
    assert!(empty.history < 33 << 10, "{empty:?}");
}
