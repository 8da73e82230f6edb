//! Snapshots that omit the history and the values that the receiver has.

use state::fuzzing::backfill::{state_snapshot, trial};
use state::fuzzing::generator::{Clients, Spread};
use state::fuzzing::harness::{Node, delete, put, restore};
use state::mutant::Mutant;
use state::{Backfill, NextPage, Origin, Restorer, Retention, ReusableValues, SCALE_LEVEL};

use crate::large_deletes::{apply_in_steps, delete_from, filled};

fn node_with(puts: &[(&str, &str)]) -> Node {
    let mut node = Node::new();
    node.raise(SCALE_LEVEL);
    for (key, value) in puts {
        node.outcome(Origin::NONE, put(key, value));
    }
    node
}

#[test]
fn reads_agree_or_report_missing_history_throughout_a_fetch() {
    let spread = |keys| Spread { keys, sessions: 4, locks: 3, tokens: 12 };
    let missing = (1..=12).map(|seed| trial(Clients::new(seed, spread(3 + seed % 3 * 8))));
    let missing: u64 = missing.sum();
    assert!(missing > 100, "only {missing} revisions were fetched");
}

#[test]
fn no_flipped_bit_in_a_history_page_breaks_the_state() {
    for bit in (0..4_000).step_by(37) {
        let mut input = vec![0; 1 + bit / 8 + 1];
        // This mode treats the rest of the input as noise.
        input[0] = 0x80;
        input[1 + bit / 8] = 1 << (bit % 8);
        state::fuzzing::state_machine(&input);
    }
}

#[test]
fn history_page_has_golden_bytes() {
    let mut node = node_with(&[("k", "v")]);
    node.outcome(Origin::NONE, delete("k"));
    let NextPage::Page(page) = node.state.history_page(3.into(), usize::MAX) else { panic!() };
    let mut bytes = Vec::new();
    page.encode(&mut bytes, |_, _| unreachable!("the value is inline"));
    let hex: Vec<_> = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    let golden = "03000000 01000000 0300000000000000 0000000000000000 6b \
                  ea03000000000000 0000000000000000 \
                  01000000 843b646b 0200000000000000 0200000000000000 0100000000000000 \
                  0000000000000000 76 \
                  01000000 01000000 0200000000000000 0100000000000000 6b \
                  ea03000000000000 0000000000000000";
    assert_eq!(hex.concat(), golden.replace(' ', ""));
    assert!(Backfill::new(300).push(&bytes[..bytes.len() - 1]).is_err());
}

/// The missing changes may be as recent as the oldest known one.
#[test]
fn leader_without_history_does_not_compact_it_early() {
    let late = restore(&state_snapshot(&node_with(&[("k", "1"), ("k", "2"), ("k", "3")]), 0));
    let keep = |since_ms| Retention { since_ms, changes: u64::MAX, value_bytes: u64::MAX };
    assert_eq!(late.state.compactable(&keep(500)), None);
    assert_eq!(late.state.compactable(&keep(5_000)), Some(5));
}

#[test]
fn value_is_reused_only_if_the_same_change_wrote_it() {
    let value = "v".repeat(1_000);
    let sender = node_with(&[("a", &value), ("b", &value)]);
    let snapshot = state_snapshot(&sender, 3);
    assert!(snapshot.len() < 1_000);
    let receive = |receiver: &Node| {
        let mut restorer = Restorer::for_peer(300);
        restorer.set_reusable(ReusableValues::of(&receiver.state));
        restorer.push(&snapshot).map(|()| (restorer.take_reused_bytes(), restorer.finish()))
    };
    let (reused, state) = receive(&sender).unwrap();
    assert_eq!((reused, state.unwrap().get(b"b")), (2_000, sender.state.get(b"b")));
    let Err(error) = receive(&node_with(&[("b", &value), ("a", &value)])) else {
        panic!("values of other revisions were reused")
    };
    assert!(error.to_string().contains("its value is omitted"), "{error}");
}

#[test]
fn value_is_not_reused_if_only_its_content_or_its_create_revision_differs() {
    let [value, other] = ["v", "w"].map(|text| text.repeat(1_000));
    let snapshot = state_snapshot(&node_with(&[("a", ""), ("b", ""), ("a", &value)]), 4);
    for puts in [[("a", ""), ("b", ""), ("a", &other)], [("b", ""), ("a", ""), ("a", &value)]] {
        let mut restorer = Restorer::for_peer(300);
        restorer.set_reusable(ReusableValues::of(&node_with(&puts).state));
        let error = restorer.push(&snapshot).unwrap_err();
        assert!(error.to_string().contains("its value is omitted"), "{error}");
    }
}

#[test]
fn no_value_is_reused_within_an_entry_or_from_a_corrupt_state() {
    let mut node = filled(None, 100);
    let (_, steps) = apply_in_steps(&mut node, delete_from("010"), |state| {
        assert!(ReusableValues::of(state).is_none());
    });
    assert!(steps > 1 && ReusableValues::of(&node.state).is_some());
    node.state.quarantine();
    assert!(ReusableValues::of(&node.state).is_none());
}

#[test]
fn mutants_of_catch_up_are_caught() {
    let fetch = "catch_up::reads_agree_or_report_missing_history_throughout_a_fetch";
    Mutant::MissingHistorySkipped.assert_caught_by(fetch);
}
