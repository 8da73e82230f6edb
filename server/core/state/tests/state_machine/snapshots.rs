//! Snapshots are identical on all replicas, and the restorer rejects invalid ones.

use proptest::prelude::*;
use state::fuzzing::generator::{Clients, Spread};
use state::fuzzing::harness::*;
use state::{FIRST_LEVEL, Origin, RestoreError, Restorer, State, ViewProgress, encode_raise};

const SPREAD: Spread = Spread { keys: 8, sessions: 4, locks: 3, tokens: 12 };

/// Returns a node with keys, values in the log, sessions and lock waiters.
fn some_node() -> Node {
    let mut clients = Clients::new(3, SPREAD);
    let mut node = Node::new();
    let is_rich = |state: &State| state.waiters().count() >= 2 && state.keys() >= 4;
    let has_located = |node: &Node| checkpoint(&node.state).len() < snapshot(node).len();
    while !is_rich(&node.state) || !has_located(&node) || node.state.time_ms() < 1_060 {
        node.apply(&clients.entry(4));
    }
    node
}

#[test]
fn a_restored_state_is_the_same_and_writes_the_same_bytes() {
    let node = some_node();
    let (state, bytes) = (&node.state, snapshot(&node));
    let restored = restore(&bytes);
    assert_eq!(restored.state.hash(), state.hash());
    assert_eq!(restored.state.recompute_hash(), state.hash());
    assert_eq!(restored.state.applied_index(), state.applied_index());
    assert_eq!(restored.state.time_ms(), state.time_ms());
    assert_eq!(restored.state.grants(), state.grants());
    assert_eq!(snapshot(&restored), bytes);
}

#[test]
fn feature_level_never_falls_and_is_part_of_state_hash_and_snapshot() {
    let mut node = some_node();
    assert_eq!(node.state.level(), FIRST_LEVEL);
    let before = node.state.hash();
    for level in [FIRST_LEVEL + 2, FIRST_LEVEL + 1] {
        let index = node.state.applied_index() + 1;
        node.apply_payload(index, &encode_raise(1, level), &mut Vec::new()).unwrap();
        assert_eq!(node.state.level(), FIRST_LEVEL + 2);
    }
    assert_ne!(node.state.hash(), before);
    let restored = restore(&snapshot(&node)).state;
    assert_eq!((restored.level(), restored.hash()), (node.state.level(), node.state.hash()));
    assert_eq!(restored.recompute_hash(), restored.hash());
}

#[test]
fn value_locations_are_valid_in_checkpoints_but_not_in_peer_snapshots() {
    let node = some_node();
    let bytes = checkpoint(&node.state);
    assert!(bytes.len() < snapshot(&node).len(), "a value is stored in the log");
    let mut restorer = Restorer::new();
    restorer.push(&bytes).unwrap();
    let state = restorer.finish().unwrap();
    assert_eq!(checkpoint(&state), bytes);
    assert_eq!(state.hash(), node.state.hash());
    let refused = try_restore([bytes.as_slice()]).err();
    assert!(matches!(refused, Some(RestoreError::Item { kind: "key", .. })), "{refused:?}");
}

#[test]
fn pieces_of_any_size_give_the_same_bytes_and_the_same_state() {
    let node = some_node();
    let (expected, sent) = (checkpoint(&node.state), snapshot(&node));
    for bytes_max in [1, 2, 7, 64, 1_000] {
        let mut state = node.state.clone();
        let mut streamed = Vec::new();
        state.view_begin();
        while state.view_next(bytes_max, &mut streamed) == ViewProgress::More {}
        assert_eq!(streamed, expected);
        assert_eq!(expand(&streamed, &node.log, bytes_max), sent);
        let restored = try_restore(sent.chunks(bytes_max)).unwrap();
        assert_eq!(snapshot(&restored), sent);
    }
}

#[test]
fn an_empty_state_has_a_snapshot_too() {
    let restored = restore(&snapshot(&Node::new())).state;
    assert_eq!(restored.hash(), State::new().hash());
    assert_eq!(restored.revision(), 1);
}

#[test]
fn view_can_be_aborted_and_reopened() {
    let mut state = some_node().state;
    let expected = checkpoint(&state);
    state.view_begin();
    state.view_next(100, &mut Vec::new());
    state.view_end();
    state.view_begin();
    let mut streamed = Vec::new();
    while state.view_next(4_096, &mut streamed) == ViewProgress::More {}
    assert_eq!(streamed, expected);
}

#[test]
fn every_bit_flip_is_detected() {
    let bytes = snapshot(&some_node());
    for place in 0..bytes.len() {
        for bit in 0..8 {
            let mut damaged = bytes.clone();
            damaged[place] ^= 1 << bit;
            let result = try_restore([damaged.as_slice()]);
            assert!(result.is_err(), "bit {bit} of byte {place}");
        }
    }
}

#[test]
fn truncation_and_trailing_bytes_are_rejected() {
    let mut bytes = snapshot(&some_node());
    for length in 0..bytes.len() {
        let result = try_restore([&bytes[..length]]).err();
        let cut = matches!(result, Some(RestoreError::Truncated { missing: 1.. }));
        assert!(cut, "{length}: {result:?}");
    }
    bytes.push(0);
    assert_eq!(try_restore([bytes.as_slice()]).err(), Some(RestoreError::Trailing));
}

#[test]
fn an_error_is_reported_again_by_every_later_call() {
    let mut bytes = snapshot(&some_node());
    bytes[0] ^= 1;
    let mut restorer = Restorer::new();
    assert_eq!(restorer.push(&bytes), Err(RestoreError::Magic));
    assert_eq!(restorer.push(&[]), Err(RestoreError::Magic));
    assert!(restorer.finish().is_err());
}

#[test]
fn unsupported_version_is_rejected() {
    let mut bytes = snapshot(&some_node());
    bytes[8] = 9;
    assert_eq!(try_restore([bytes.as_slice()]).err(), Some(RestoreError::Version { found: 9 }));
}

/// The position of the applied index in the header.
const APPLIED_INDEX: std::ops::Range<usize> = 16..24;

#[test]
fn header_with_wrong_value_size_is_rejected() {
    let mut bytes = snapshot(&some_node());
    let hash = u128::from_le_bytes(bytes[88..104].try_into().unwrap());
    bytes[80..88].fill(0);
    forge_header(&mut bytes, hash);
    let refused = try_restore([bytes.as_slice()]).err();
    assert!(matches!(refused, Some(RestoreError::LocatedBytes { stated: 0, found: 1.. })));
}

/// Regression test: the restorer added 1 to the header's oldest readable revision before checking
/// its range, which overflowed.
#[test]
fn header_with_overflowing_floor_is_rejected() {
    const CHECKSUM: usize = 128;
    let mut bytes = include_bytes!("../golden_state/snapshot_history.bin").to_vec();
    let (revision, floor) = (32..40, 104..112);
    bytes[revision].fill(0xFF);
    bytes[floor].fill(0xFF);
    let checksum = crc32fast::hash(&bytes[..CHECKSUM]);
    bytes[CHECKSUM..CHECKSUM + 4].copy_from_slice(&checksum.to_le_bytes());
    assert_eq!(try_restore([bytes.as_slice()]).err(), Some(RestoreError::Counter));
}

proptest! {
    #[test]
    fn corrupt_snapshots_never_panic(
        splices in prop::collection::vec((any::<prop::sample::Index>(), any::<[u8; 8]>()), 1..4),
        piece in 1_usize..300,
    ) {
        let sound = snapshot(&some_node());
        let mut bytes = sound.clone();
        for (at, with) in splices {
            let at = at.index(bytes.len() - 8);
            bytes[at..at + 8].copy_from_slice(&with);
        }
        let forged_hash = u128::from_le_bytes(bytes[88..104].try_into().unwrap());
        forge_header(&mut bytes, forged_hash);
        let result = try_restore(bytes.chunks(piece));
        if let Ok(node) = &result {
            // An accepted snapshot must serialize to the same bytes. It may differ from the
            // original only in the applied index, which the storage layer verifies instead of the
            // restorer.
            prop_assert_eq!(snapshot(node), bytes.as_slice());
            bytes[APPLIED_INDEX].copy_from_slice(&sound[APPLIED_INDEX]);
            forge_header(&mut bytes, forged_hash);
            prop_assert_eq!(&bytes, &sound);
        }
        // With a forged matching hash, the restored state must still be usable.
        if let Some(RestoreError::Hash { found, .. }) = result.err() {
            forge_header(&mut bytes, found);
            let mut node = restore(&bytes);
            let mut clients = Clients::new(1, SPREAD);
            for _ in 0..20 {
                node.apply(&clients.entry(6));
            }
            snapshot(&node);
        }
    }

    #[test]
    fn any_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
        prop_assert!(try_restore([bytes.as_slice()]).is_err());
    }
}

/// Returns a node with enough keys that restoring its checkpoint splits them into several chunks
/// for the decoder threads.
fn many_keys() -> Node {
    let mut node = Node::new();
    for first in (0..40_000).step_by(1_000) {
        let puts = (first..first + 1_000).map(|number| {
            (Origin::NONE, put(&format!("key-{number:020}"), &"v".repeat(40 + number % 50)))
        });
        node.apply(&puts.collect::<Vec<_>>());
    }
    node
}

#[test]
fn a_checkpoint_that_several_threads_decode_gives_the_same_state() {
    let node = many_keys();
    let bytes = checkpoint(&node.state);
    for threads in [0, 1, 3] {
        let mut restorer = Restorer::with_threads(threads);
        bytes.chunks(300_000).for_each(|piece| restorer.push(piece).unwrap());
        let state = restorer.finish().unwrap();
        assert_eq!(state.hash(), node.state.hash());
        assert!(checkpoint(&state) == bytes, "{threads} threads");
    }
}

#[test]
fn decoder_thread_reports_the_position_of_a_corrupt_key() {
    let mut bytes = checkpoint(&many_keys().state);
    // Find a key near the end of the checkpoint. The next line changes its first byte, so that the
    // key is out of order.
    let at = bytes.windows(24).rposition(|window| window == b"key-00000000000000039000").unwrap();
    bytes[at] = b'a';
    let mut restorer = Restorer::with_threads(2);
    let pushed = bytes.chunks(300_000).try_for_each(|piece| restorer.push(piece));
    let result = pushed.and_then(|()| restorer.finish().map(drop));
    let (kind, number, problem) = ("key", 39_000, "it is out of order");
    assert_eq!(result, Err(RestoreError::Item { kind, number, problem }));
}
