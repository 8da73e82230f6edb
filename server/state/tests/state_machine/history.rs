//! Revision history: reads of old revisions, retention and compaction.

use bytes::Bytes;
use state::{
    Command, HISTORY_LEVEL, Keep, Origin, Outcome, READERS_MAX, RevisionError, State, Wait,
};

use crate::harness::*;

fn node() -> Node {
    let mut node = Node::new();
    node.raise(HISTORY_LEVEL);
    node
}

fn run(node: &mut Node, command: Command) -> Outcome {
    node.outcome(Origin::NONE, command)
}

fn compact(node: &mut Node, revision: u64) -> Outcome {
    run(node, Command::Compact { revision, by_leader: true })
}

/// Returns the value that a key had at a revision.
fn value_at(node: &Node, key: &str, revision: u64) -> Option<String> {
    let revision = node.state.readable(revision).unwrap();
    let item = node.state.get_at(key.as_bytes(), revision)?;
    Some(String::from_utf8(node.value_in(key.as_bytes(), &item).to_vec()).unwrap())
}

#[test]
fn a_key_is_read_as_it_was_before_and_after_each_change() {
    let mut node = node();
    let long = "long ".repeat(40);
    for command in [put("a", "1"), put("a", &long), delete("a"), put("b", "x"), put("a", "2")] {
        run(&mut node, command);
    }
    let values: Vec<_> = (1..=6).map(|revision| value_at(&node, "a", revision)).collect();
    let expected = [None, Some("1"), Some(&long), None, None, Some("2")];
    assert_eq!(values, expected.map(|value| value.map(str::to_owned)));
}

#[cfg(feature = "mutants")]
#[test]
fn a_read_that_sees_too_much_is_noticed() {
    state::mutant::Mutant::PastTooNew
        .assert_caught_by("history::a_key_is_read_as_it_was_before_and_after_each_change");
}

/// Revisions from before the feature level was raised have no history.
#[test]
fn history_begins_when_every_member_can_keep_it() {
    let mut node = Node::new();
    run(&mut node, put("a", "1"));
    run(&mut node, put("a", "2"));
    assert_eq!(node.state.readable(2), Err(RevisionError::NoHistory));
    node.raise(HISTORY_LEVEL);
    run(&mut node, put("a", "3"));
    assert_eq!((value_at(&node, "a", 3).unwrap(), value_at(&node, "a", 4).unwrap()), two("2", "3"));
    assert_eq!(node.state.readable(2), Err(RevisionError::Compacted { revision: 2, oldest: 3 }));
}

fn two(first: &str, second: &str) -> (String, String) {
    (first.to_owned(), second.to_owned())
}

/// Regression test: after an idle hour, one write between two pages of a range read made the second
/// page unreadable.
#[test]
fn the_newest_revision_stays_readable_when_all_before_it_is_given_up() {
    let mut node = node();
    run(&mut node, put("a", "1"));
    compact(&mut node, 3);
    run(&mut node, put("a", "2"));
    assert_eq!(value_at(&node, "a", 2).unwrap(), "1");
}

/// Regression test: an idle new cluster compacts its first revision, which has no changes.
/// `holdfast tail --from 1` then failed, although every change was retained.
#[test]
fn changes_since_the_first_revision_are_there_until_one_is_given_up() {
    let mut node = node();
    compact(&mut node, 2);
    run(&mut node, put("a", "1"));
    run(&mut node, put("a", "2"));
    let revisions = |node: &Node| {
        let changes = node.state.changes_after(0.into())?;
        Ok(changes.map(|change| change.revision).collect::<Vec<_>>())
    };
    assert_eq!(revisions(&node), Ok(vec![2, 3]));
    compact(&mut node, 3);
    assert_eq!(revisions(&node), Err(RevisionError::Compacted { revision: 1, oldest: 3 }));
}

/// Regression test: a replica restored from a snapshot recorded a different time for the next
/// change than replicas with untrimmed changes, so their snapshots differed.
#[test]
fn replicas_give_the_same_snapshot_whatever_they_remember_of_compacted_changes() {
    let mut node = node();
    run(&mut node, put("a", "1"));
    compact(&mut node, 3);
    let mut restored = restore(&snapshot(&node));
    for node in [&mut node, &mut restored] {
        run(node, put("a", "2"));
    }
    assert_eq!(snapshot(&restored), snapshot(&node));
}

/// Regression test: reads of the revisions that a bump skipped returned the data from before the
/// bump.
#[test]
fn revisions_that_a_last_survivor_does_not_know_cannot_be_read() {
    let mut node = node();
    run(&mut node, put("a", "1"));
    node.state.jump_ahead(1_800_000_000);
    let refused = node.state.readable(3);
    assert!(matches!(refused, Err(RevisionError::Compacted { .. })), "{refused:?}");
    run(&mut node, put("a", "2"));
    assert_eq!(node.state.hash(), node.state.recompute_hash());
    assert_eq!(snapshot(&restore(&snapshot(&node))), snapshot(&node));
}

/// Regression test: deletes did not free a full disk until the retention period ended.
#[test]
fn a_leader_that_needs_the_space_gives_up_all_that_was() {
    let mut node = node();
    let long = "long ".repeat(40);
    run(&mut node, put("a", &long));
    run(&mut node, delete("a"));
    let held = |state: &State| (0..9).map(|slot| state.superseded_bytes(slot)).sum::<u64>();
    assert!(held(&node.state) > 200);
    let nothing = Keep { since_ms: u64::MAX, changes: 0, value_bytes: 0 };
    let revision = node.state.compactable(&nothing).unwrap();
    assert_eq!(compact(&mut node, revision), Outcome::Compacted { revision: 3 });
    trim(&mut node.state);
    assert_eq!((held(&node.state), node.state.retained().unwrap().changes), (0, 0));
    assert_eq!(node.state.compactable(&nothing), None);
    assert_eq!(value_at(&node, "a", 3), None);
}

#[test]
fn history_is_compacted_by_age_by_number_and_by_what_old_values_take() {
    let mut node = node();
    let long = "long ".repeat(40);
    // Creates revisions 2 to 11, one second apart.
    for at in 1..=10 {
        let index = node.state.applied_index() + 1;
        let payload = entry(at * 1_000, &[(Origin::NONE, put("a", &long))]);
        node.apply_payload(index, &payload, &mut Vec::new()).unwrap();
    }
    let newest_ms = node.state.time_ms();
    let all = Keep { since_ms: 0, changes: u64::MAX, value_bytes: u64::MAX };
    assert_eq!(node.state.compactable(&all), None);
    // The state of four seconds ago and all later revisions must stay readable.
    let by_age = Keep { since_ms: newest_ms - 4_000, ..all };
    assert_eq!(node.state.compactable(&by_age), Some(6));
    assert_eq!(node.state.compactable(&Keep { changes: 3, ..all }), Some(9));
    let by_bytes = Keep { value_bytes: 600, ..all };
    while let Some(revision) = node.state.compactable(&by_bytes) {
        compact(&mut node, revision);
        trim(&mut node.state);
    }
    let held: u64 = (0..20).map(|slot| node.state.superseded_bytes(slot)).sum();
    assert!((1..=600).contains(&held), "{held}");
}

/// Regression test: a backup of a large store under load failed because its revision was compacted.
#[test]
fn what_is_being_read_is_kept_until_there_are_more_old_versions_than_keys() {
    let mut node = node();
    for key in ["a", "b", "c", "d"] {
        run(&mut node, put(key, "1"));
    }
    let nothing = Keep { since_ms: u64::MAX, changes: 0, value_bytes: 0 };
    let read = node.state.revision();
    assert_eq!(node.state.compactable_beside(Some(read), &nothing), Some(read));
    assert_eq!(compact(&mut node, read), Outcome::Compacted { revision: read });
    trim(&mut node.state);
    for value in ["2", "3", "4"] {
        run(&mut node, put("a", value));
        assert_eq!(node.state.compactable_beside(Some(read), &nothing), None);
    }
    run(&mut node, put("a", "5"));
    assert_eq!(node.state.compactable_beside(Some(read), &nothing), Some(read + 1));
    // A scan of an already compacted revision retains nothing.
    let next = node.state.revision() + 1;
    assert_eq!(node.state.compactable_beside(Some(read - 1), &nothing), Some(next));
}

/// Regression test: a consumer that was offline for longer than the retention period had to start
/// over.
#[test]
fn readers_that_come_back_find_what_they_have_not_read() {
    let mut node = node();
    let keep = |reader, revision| {
        let reader = Bytes::copy_from_slice(format!("{reader}").as_bytes());
        Command::KeepPlace { reader, revision }
    };
    for key in ["a", "b", "c", "d"] {
        run(&mut node, put(key, "1"));
    }
    let nothing = Keep { since_ms: u64::MAX, changes: 0, value_bytes: 0 };
    assert_eq!(run(&mut node, keep(1, 6)), Outcome::RevisionAhead { revision: 5 });
    assert_eq!(run(&mut node, keep(1, 4)), Outcome::PlaceKept);
    assert_eq!(run(&mut node, keep(2, 5)), Outcome::PlaceKept);
    assert_eq!(node.state.compactable_beside(None, &nothing), Some(4));
    assert_eq!(run(&mut node, keep(1, 0)), Outcome::PlaceKept);
    assert_eq!(node.state.compactable_beside(None, &nothing), Some(5));
    assert!(node.state.readers().eq([(&b"2"[..], 5)]));
    (1..READERS_MAX)
        .for_each(|reader| assert_eq!(run(&mut node, keep(10 + reader, 1)), Outcome::PlaceKept));
    assert_eq!(run(&mut node, keep(1, 1)), Outcome::TooManyReaders);
    assert_eq!(run(&mut node, keep(2, 3)), Outcome::PlaceKept);
    assert_eq!(snapshot(&restore(&snapshot(&node))), snapshot(&node));
}

/// Regression test: after a restore, the new cluster reused revisions and fencing tokens that
/// clients had seen from the old one.
#[test]
fn an_empty_store_goes_on_behind_what_another_one_has_given_out() {
    let mut node = node();
    let session = node.open(1);
    run(&mut node, put("a", "1"));
    let jump = || Command::JumpAhead { number: 1_000 };
    assert_eq!(run(&mut node, jump()), Outcome::NotEmpty { keys: 1, locks: 0 });
    run(&mut node, delete("a"));
    let token = node.outcome(from(session, 1), acquire("lock", Wait::Try));
    assert_eq!(token, Outcome::Granted { token: 1 });
    assert_eq!(run(&mut node, jump()), Outcome::NotEmpty { keys: 0, locks: 1 });
    node.outcome(from(session, 2), release("lock", 1));

    for _ in 0..2 {
        assert_eq!(run(&mut node, jump()), Outcome::JumpedAhead { revision: 1_000 });
    }
    let compacted = RevisionError::Compacted { revision: 2, oldest: 1_000 };
    assert_eq!(node.state.readable(2), Err(compacted));
    assert_eq!(run(&mut node, put("a", "2")), Outcome::Put { revision: 1_001 });
    let token = node.outcome(from(session, 3), acquire("lock", Wait::Try));
    assert_eq!((token, node.open(2)), (Outcome::Granted { token: 1_001 }, 1_001));
    assert_eq!(snapshot(&restore(&snapshot(&node))), snapshot(&node));
}

/// A revision may have more changes than the 16-bit sub-revision can count.
#[test]
fn a_revision_of_a_hundred_thousand_changes_can_be_read() {
    let mut node = node();
    let key = |number: u32| format!("{number:06}");
    for first in (0..100_000).step_by(10_000) {
        let puts = (first..first + 10_000).map(|number| (Origin::NONE, put(&key(number), "1")));
        node.apply(&puts.collect::<Vec<_>>());
    }
    let full = node.state.revision();
    let everything = Command::DeleteRange { start: bytes(""), end: None };
    assert_eq!(
        run(&mut node, everything),
        Outcome::Deleted { revision: full + 1, deleted: 100_000 }
    );
    for number in [0, 1, 34_463, 34_464, 65_535, 65_536, 99_999] {
        assert_eq!(value_at(&node, &key(number), full + 1), None);
        assert_eq!(value_at(&node, &key(number), full).unwrap(), "1");
    }
    let restored = restore(&snapshot(&node));
    assert_eq!(restored.state.hash_history(), node.state.hash_history());
    assert_eq!(value_at(&restored, &key(65_536), full).unwrap(), "1");
}
