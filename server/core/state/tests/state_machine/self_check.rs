//! The memory self-check detects bit flips while the state keeps changing.

use state::fuzzing::harness::{Node, acquire, delete, from, put, waiting_from};
use state::{BitFlip, CheckStatus, Outcome, State, Wait};

const FLIPS: [BitFlip; 4] = [BitFlip::Key, BitFlip::Value, BitFlip::Session, BitFlip::Lock];

/// Creates a state with up to 100 keys and five sessions. One session holds a lock, and the other
/// four wait for it.
fn filled() -> Node {
    let mut node = Node::new();
    for number in 0..100 {
        change(&mut node, number);
    }
    for nonce in 1..=5 {
        let session = node.open(nonce);
        let outcome = node.run(waiting_from(session, 1, 1), acquire("lock", Wait::Queue)).0;
        assert!(matches!(outcome, Outcome::Granted { .. } | Outcome::Queued));
    }
    node
}

/// Puts or deletes one of 100 keys. The order is scattered, so that writes hit keys both behind and
/// ahead of the running memory self-check.
fn change(node: &mut Node, number: u64) {
    let key = format!("{:02}", number * 37 % 100);
    let command = if number % 7 == 6 { delete(&key) } else { put(&key, "a value") };
    node.run(from(0, 0), command);
}

/// Runs one pass of the memory self-check to its end, with a write after every step.
fn pass(node: &mut Node, items_max: usize) -> CheckStatus {
    for number in 0.. {
        match node.state.check(items_max) {
            CheckStatus::More => change(node, number),
            end => return end,
        }
    }
    unreachable!("a verification pass terminates")
}

#[test]
fn self_check_during_writes_has_no_false_positives() {
    let mut node = filled();
    for items_max in 1..20 {
        assert_eq!(pass(&mut node, items_max), CheckStatus::Sound);
    }
}

#[test]
fn bit_flip_is_detected_by_the_next_complete_pass() {
    for flip in FLIPS {
        for choice in 0..40 {
            let mut node = filled();
            // Advance the self-check first, so that it may already have verified the item that gets
            // the bit flip.
            for _ in 0..choice {
                assert_ne!(node.state.check(3), CheckStatus::Rotten);
            }
            assert!(node.state.flip(flip, choice));
            let found = (0..2).any(|_| finish(&mut node.state) == CheckStatus::Rotten);
            assert!(found, "{flip:?} {choice}");
        }
    }
}

fn finish(state: &mut State) -> CheckStatus {
    loop {
        let checked = state.check(3);
        if checked != CheckStatus::More {
            return checked;
        }
    }
}

/// An overwrite subtracts the corrupt item's hash instead of the original one, so the incremental
/// sum stays wrong.
#[test]
fn bit_flip_is_detected_after_its_key_is_overwritten() {
    for choice in 0..10 {
        let mut node = filled();
        assert!(node.state.flip(BitFlip::Key, choice));
        for number in 0..100 {
            let key = format!("{number:02}");
            let mut out = Vec::new();
            let payload = state::fuzzing::harness::entry(1, &[(from(0, 0), put(&key, "another"))]);
            let index = node.state.applied_index() + 1;
            node.apply_payload(index, &payload, &mut out).unwrap();
        }
        assert_eq!(finish(&mut node.state), CheckStatus::Rotten, "{choice}");
    }
}

#[test]
fn bit_flip_is_detected_while_writing_a_checkpoint() {
    let streams = |node: &mut Node| {
        node.state.view_begin();
        let mut out = Vec::new();
        while node.state.view_next(1_000, &mut out) == state::ViewProgress::More {}
        let is_valid = node.state.view_is_valid();
        node.state.view_end();
        is_valid
    };
    // Also flip a bit in a key's revision. Regression test: such a flip made the checkpoint writer
    // allocate all available memory.
    for flip in FLIPS.into_iter().chain([BitFlip::Revision]) {
        let mut node = filled();
        node.raise(1);
        assert!(streams(&mut node));
        assert!(node.state.flip(flip, 3));
        assert!(!streams(&mut node), "{flip:?}");
    }
}
