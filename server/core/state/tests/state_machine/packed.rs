//! Packed checkpoints (version 5): their size, their bytes, and what the restorer rejects.

use protocol::{KeyRange, Lifetime, Operation};
use state::fuzzing::harness::*;
use state::fuzzing::snapshot_decode;
use state::fuzzing::trial::reopen;
use state::{Command, Origin, RestoreError, Restorer, SCALE_LEVEL, State, ViewProgress};

use crate::golden::{check, every_command, history_commands, lease_commands};
use crate::shorthands::{execute, node_at, transact};

/// Returns a node whose checkpoint has every kind of entry.
pub(crate) fn node_with_every_entry() -> Node {
    let (mut node, large) = (node_at(SCALE_LEVEL), "large".repeat(20));
    execute(&mut node, put("old", &large));
    node.apply(&every_command());
    node.apply(&history_commands());
    node.apply(&lease_commands());
    for command in [put("old", "small"), delete("old"), put("old", &large), put("old", &large)] {
        node.apply_at(node.state.time_ms() + 60, &[(Origin::NONE, command)]);
    }
    let put_for = |key, value| Operation::put_for(Lifetime::Millis(60_000), key, value);
    transact(&mut node, &[put_for("ttl/a", "1".to_owned()), put_for("ttl/b", large)]);
    node
}

/// Returns a node after `puts` puts of 256 bytes, which are spread evenly over `keys` keys of 24
/// bytes in a scattered order.
fn written(level: u16, keys: usize, puts: usize) -> Node {
    let (mut node, value) = (node_at(level), "v".repeat(256));
    let put = |number| (Origin::NONE, put(&format!("key-{:020}", number * 7_919 % keys), &value));
    for first in (0..puts).step_by(1_000) {
        node.apply(&(first..first + 1_000).map(put).collect::<Vec<_>>());
    }
    node
}

fn without_history(mut node: Node) -> Node {
    let revision = node.state.revision() + 1;
    execute(&mut node, Command::Compact { revision, by_leader: true });
    trim(&mut node.state);
    node
}

fn load(bytes: &[u8], threads: usize) -> Result<State, RestoreError> {
    let mut restorer = Restorer::with_threads(threads);
    bytes.chunks(5_000).try_for_each(|piece| restorer.push(piece))?;
    restorer.finish()
}

#[test]
fn checkpoint_and_snapshot_keep_their_bytes() {
    let node = node_with_every_entry();
    let (local, sent) = (checkpoint(&node.state), snapshot(&node));
    check("checkpoint_packed.bin", &local);
    check("snapshot_scale.bin", &sent);
    assert_eq!(snapshot(&reopen(&node)), sent);
    assert_eq!(snapshot(&restore(&sent)), sent);
    assert_eq!(expand(&local, &node.log, 1), sent);
}

#[test]
fn keys_and_their_history_keep_their_expiry() {
    let put_for = |ttl_ms, key| Operation::put_for(Lifetime::Millis(ttl_ms), key, "1");
    let mut node = node_at(SCALE_LEVEL);
    transact(&mut node, &[put_for(60_000, "a"), put_for(70_000, "b")]);
    let mut node = without_history(node);
    transact(&mut node, &[put_for(80_000, "a"), put_for(90_000, "c")]);
    transact(&mut node, &[Operation::put("c", "2")]);
    let state = load(&checkpoint(&node.state), 0).unwrap();
    assert_eq!(state.hash_history(), node.state.hash_history());
    for key in ["a", "b", "c"].map(str::as_bytes) {
        assert!(state.versions(key, 0).eq(node.state.versions(key, 0)));
    }
}

#[test]
fn version_5_requires_its_level() {
    let mut node = node_at(SCALE_LEVEL - 1);
    assert_eq!(checkpoint(&node.state)[8], 4);
    node.raise(SCALE_LEVEL);
    assert_eq!(checkpoint(&node.state)[8], 5);
}

#[test]
fn keys_and_changes_take_a_quarter_of_their_plain_size() {
    const KEYS: usize = 2_000;
    const PUTS: usize = 6_000;
    let bytes_each = |level| {
        let node = written(level, KEYS, PUTS);
        let all = checkpoint(&node.state).len();
        let keys = checkpoint(&without_history(node).state).len();
        (keys / KEYS, (all - keys) / PUTS)
    };
    assert_eq!(bytes_each(SCALE_LEVEL - 1), (88, 85));
    let (key, change) = bytes_each(SCALE_LEVEL);
    assert!(key <= 22 && change <= 21, "{key} bytes per key, {change} per change");
}

#[test]
fn checkpoint_of_many_blocks_restores_on_any_number_of_threads() {
    let node = written(SCALE_LEVEL, 3_000, 4_000);
    let bytes = checkpoint(&node.state);
    assert!(bytes.len() > 100_000, "keys and changes each fill several blocks");
    for threads in [0, 2] {
        let state = load(&bytes, threads).unwrap();
        assert_eq!(state.hash_history(), node.state.hash_history());
        assert!(checkpoint(&state) == bytes, "{threads} threads");
    }
    assert_eq!(restore(&snapshot(&node)).state.hash(), node.state.hash());
}

#[test]
fn view_is_encoded_on_another_thread_while_the_state_changes() {
    let mut node = written(SCALE_LEVEL, 1_000, 2_000);
    let (expected, mut view) = (checkpoint(&node.state), node.state.view());
    let encoder = std::thread::spawn(move || {
        let mut out = Vec::new();
        while view.next(1_000, &mut out) == ViewProgress::More {}
        assert!(view.is_valid() && view.covered_bytes() <= view.bytes_max());
        out
    });
    transact(&mut node, &[Operation::Delete(KeyRange::prefix("key-"))]);
    assert!(encoder.join().unwrap() == expected);
}

/// An item stores the position of its change modulo 65,536, so the position alone does not identify
/// the change that a later one replaces.
#[test]
fn changes_are_linked_across_a_revision_with_very_many_changes() {
    let mut node = node_at(SCALE_LEVEL);
    let puts = (0..65_540).map(|number| (Origin::NONE, put(&format!("k{number:05}"), "")));
    node.apply(&puts.collect::<Vec<_>>());
    let mut node = without_history(node);
    let operations = [
        Operation::put("a", "1"),
        Operation::Delete(KeyRange::prefix("k")),
        Operation::put("z", "1"),
    ];
    transact(&mut node, &operations);
    node.apply(&[(Origin::NONE, put("a", "2")), (Origin::NONE, put("z", "2"))]);
    assert_eq!(reopen(&node).state.hash_history(), node.state.hash_history());
}

#[test]
fn history_that_does_not_end_at_the_current_keys_is_rejected() {
    let mut node = node_at(SCALE_LEVEL);
    let value = "v".repeat(100);
    execute(&mut node, put("key", &value));
    let mut bytes = checkpoint(&node.state);
    // The last checksum is that of the change. The state hash covers only that of the key.
    let checksum = crc32fast::hash(value.as_bytes()).to_le_bytes();
    let at = bytes.windows(4).rposition(|window| window == checksum).unwrap();
    bytes[at] ^= 1;
    assert!(matches!(load(&bytes, 0), Err(RestoreError::Items(_))));
}

#[test]
fn peer_may_not_send_blocks() {
    let refused = try_restore([checkpoint(&node_with_every_entry().state).as_slice()]).err();
    assert!(matches!(refused, Some(RestoreError::Item { kind: "key", .. })), "{refused:?}");
}

#[test]
fn damaged_checkpoint_gives_an_error_or_the_same_keys() {
    let node = node_with_every_entry();
    let bytes = checkpoint(&node.state);
    for at in 0..bytes.len() {
        assert!(load(&bytes[..at], 0).is_err(), "cut at {at}");
        let mut damaged = bytes.clone();
        damaged[at] ^= 1 << (at % 8);
        if let Ok(state) = load(&damaged, 0) {
            assert_eq!(state.recompute_hash(), node.state.hash(), "byte {at}");
        }
        // With a forged header, the damage reaches the checks behind the state hash.
        snapshot_decode(&[&[0], damaged.as_slice()].concat());
    }
}

/// Returns the node's snapshot, in which `words` replace the create revision, mod revision and so on
/// of the last record of `key`.
fn snapshot_with(node: &Node, key: &str, words: &[u64]) -> Vec<u8> {
    let mut bytes = snapshot(node);
    let at = bytes.windows(key.len()).rposition(|window| window == key.as_bytes()).unwrap() - 32;
    bytes.splice(at..at + 8 * words.len(), words.iter().flat_map(|word| word.to_le_bytes()));
    bytes
}

/// Regression: the restorer accepted fields of a delete that the next checkpoint then lost.
#[test]
fn delete_with_a_create_revision_is_rejected() {
    let mut node = node_at(SCALE_LEVEL);
    execute(&mut node, put("deleted", "1"));
    execute(&mut node, delete("deleted"));
    let refused = try_restore([snapshot_with(&node, "deleted", &[1]).as_slice()]).err();
    assert!(matches!(refused, Some(RestoreError::Item { kind: "change", .. })), "{refused:?}");
}

/// Regression: a snapshot omitted a value of revision 0 for a peer that reused nothing.
#[test]
fn value_of_revision_0_is_sent() {
    let mut node = node_at(SCALE_LEVEL);
    execute(&mut node, put("ancient", &"v".repeat(100)));
    let bytes = snapshot_with(&without_history(node), "ancient", &[0, 0]);
    snapshot_decode(&[&[1], bytes.as_slice()].concat());
}

/// Regression: the keys were checked against the header's bound, and the history used another.
#[test]
fn history_cannot_lack_only_the_empty_revision() {
    const HELD_FROM: usize = 152;
    let state = node_at(SCALE_LEVEL).state;
    let mut bytes = checkpoint(&state);
    assert_eq!(std::mem::replace(&mut bytes[HELD_FROM], 2), 1);
    forge_header(&mut bytes, state.hash());
    assert_eq!(load(&bytes, 0).err(), Some(RestoreError::Counter));
}
