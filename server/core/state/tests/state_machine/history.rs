//! Revision history: reads of old revisions, retention and compaction.

use bytes::Bytes;
use state::fuzzing::harness::*;
use state::{
    CONSUMERS_MAX, Command, HISTORY_LEVEL, Origin, Outcome, Retention, RevisionError, State, Wait,
};

use crate::shorthands::{execute, node_at};

fn compact(node: &mut Node, revision: u64) -> Outcome {
    execute(node, Command::Compact { revision, by_leader: true })
}

/// Returns the value that a key had at a revision.
fn value_at(node: &Node, key: &str, revision: u64) -> Option<String> {
    let revision = node.state.readable(revision).unwrap();
    let item = node.state.get_at(key.as_bytes(), revision)?;
    Some(String::from_utf8(node.value_in(key.as_bytes(), &item).to_vec()).unwrap())
}

#[test]
fn key_can_be_read_at_every_revision() {
    let mut node = node_at(HISTORY_LEVEL);
    let long = "long ".repeat(40);
    for command in [put("a", "1"), put("a", &long), delete("a"), put("b", "x"), put("a", "2")] {
        execute(&mut node, command);
    }
    let values: Vec<_> = (1..=6).map(|revision| value_at(&node, "a", revision)).collect();
    let expected = [None, Some("1"), Some(&long), None, None, Some("2")];
    assert_eq!(values, expected.map(|value| value.map(str::to_owned)));
}

/// Revisions created before history was enabled cannot be read afterwards, except the latest one.
#[test]
fn history_starts_when_the_feature_level_is_raised() {
    let mut node = Node::new();
    execute(&mut node, put("a", "1"));
    execute(&mut node, put("a", "2"));
    assert_eq!(node.state.readable(2), Err(RevisionError::NoHistory));
    node.raise(HISTORY_LEVEL);
    execute(&mut node, put("a", "3"));
    assert_eq!((value_at(&node, "a", 3).unwrap(), value_at(&node, "a", 4).unwrap()), two("2", "3"));
    assert_eq!(node.state.readable(2), Err(RevisionError::Compacted { revision: 2, oldest: 3 }));
}

fn two(first: &str, second: &str) -> (String, String) {
    (first.to_owned(), second.to_owned())
}

/// Regression test: after an idle hour, one write between two pages of a range read made the second
/// page unreadable.
#[test]
fn current_revision_stays_readable_after_full_compaction() {
    let mut node = node_at(HISTORY_LEVEL);
    execute(&mut node, put("a", "1"));
    compact(&mut node, 3);
    execute(&mut node, put("a", "2"));
    assert_eq!(value_at(&node, "a", 2).unwrap(), "1");
}

/// Regression test: an idle new cluster compacts its first revision, which has no changes.
/// `holdfast tail --from 1` then failed, although every change was retained.
#[test]
fn watch_from_revision_1_works_until_a_change_is_compacted() {
    let mut node = node_at(HISTORY_LEVEL);
    compact(&mut node, 2);
    execute(&mut node, put("a", "1"));
    execute(&mut node, put("a", "2"));
    let revisions = |node: &Node| {
        let changes = node.state.changes_after(0.into())?;
        Ok(changes.map(|change| change.revision).collect::<Vec<_>>())
    };
    assert_eq!(revisions(&node), Ok(vec![2, 3]));
    compact(&mut node, 3);
    assert_eq!(revisions(&node), Err(RevisionError::Compacted { revision: 1, oldest: 3 }));
}

/// Regression test: snapshots differed between replicas. A replica restored from a snapshot
/// recorded one timestamp for the next change. Replicas that had not yet freed their compacted
/// changes recorded another.
#[test]
fn snapshots_do_not_depend_on_untrimmed_changes() {
    let mut node = node_at(HISTORY_LEVEL);
    execute(&mut node, put("a", "1"));
    compact(&mut node, 3);
    let mut restored = restore(&snapshot(&node));
    for node in [&mut node, &mut restored] {
        execute(node, put("a", "2"));
    }
    assert_eq!(snapshot(&restored), snapshot(&node));
}

/// Regression test: after a restore had advanced the revision counter, reads of the skipped
/// revisions returned the data from before the jump.
#[test]
fn revisions_skipped_by_a_bump_are_unreadable() {
    let mut node = node_at(HISTORY_LEVEL);
    execute(&mut node, put("a", "1"));
    node.state.bump_revision(1_800_000_000);
    let refused = node.state.readable(3);
    assert!(matches!(refused, Err(RevisionError::Compacted { .. })), "{refused:?}");
    execute(&mut node, put("a", "2"));
    assert_eq!(node.state.hash(), node.state.recompute_hash());
    assert_eq!(snapshot(&restore(&snapshot(&node))), snapshot(&node));
}

/// Regression test: deletes did not free a full disk until the retention period ended.
#[test]
fn full_compaction_frees_all_superseded_values() {
    let mut node = node_at(HISTORY_LEVEL);
    let long = "long ".repeat(40);
    execute(&mut node, put("a", &long));
    execute(&mut node, delete("a"));
    let held = |state: &State| (0..9).map(|slot| state.superseded_bytes(slot)).sum::<u64>();
    assert!(held(&node.state) > 200);
    let nothing = Retention { since_ms: u64::MAX, changes: 0, value_bytes: 0 };
    let revision = node.state.compactable(&nothing).unwrap();
    assert_eq!(compact(&mut node, revision), Outcome::Compacted { revision: 3 });
    trim(&mut node.state);
    assert_eq!((held(&node.state), node.state.retained().unwrap().changes), (0, 0));
    assert_eq!(node.state.compactable(&nothing), None);
    assert_eq!(value_at(&node, "a", 3), None);
}

/// Regression: a client could not free the values of a delete until another write followed it.
#[test]
fn client_can_compact_the_changes_of_the_current_revision() {
    for level in [state::LOG_LEVEL, state::RELEASE_0_2_LEVEL] {
        let mut node = node_at(level);
        execute(&mut node, put("a", &"long ".repeat(40)));
        execute(&mut node, delete("a"));
        let mut compact =
            |revision| execute(&mut node, Command::Compact { revision, by_leader: false });
        assert_eq!(compact(5), Outcome::RevisionAhead { revision: 3 });
        if level == state::LOG_LEVEL {
            assert_eq!(compact(4), Outcome::RevisionAhead { revision: 3 });
            continue;
        }
        assert_eq!(compact(4), Outcome::Compacted { revision: 3 });
        trim(&mut node.state);
        assert!(!node.state.feed().window_keeps_values());
    }
}

#[test]
fn history_is_compacted_by_age_count_and_size() {
    let mut node = node_at(HISTORY_LEVEL);
    let long = "long ".repeat(40);
    // Creates revisions 2 to 11, one second apart.
    for at in 1..=10 {
        let index = node.state.applied_index() + 1;
        let payload = entry(at * 1_000, &[(Origin::NONE, put("a", &long))]);
        node.apply_payload(index, &payload, &mut Vec::new()).unwrap();
    }
    let newest_ms = node.state.time_ms();
    let all = Retention { since_ms: 0, changes: u64::MAX, value_bytes: u64::MAX };
    assert_eq!(node.state.compactable(&all), None);
    // The state of four seconds ago and all later revisions must stay readable.
    let by_age = Retention { since_ms: newest_ms - 4_000, ..all };
    assert_eq!(node.state.compactable(&by_age), Some(6));
    assert_eq!(node.state.compactable(&Retention { changes: 3, ..all }), Some(9));
    let by_bytes = Retention { value_bytes: 600, ..all };
    while let Some(revision) = node.state.compactable(&by_bytes) {
        compact(&mut node, revision);
        trim(&mut node.state);
    }
    let held: u64 = (0..20).map(|slot| node.state.superseded_bytes(slot)).sum();
    assert!((1..=600).contains(&held), "{held}");
}

/// Regression test: a backup of a large store under load failed because its revision was compacted.
#[test]
fn scan_pins_its_revision_until_old_versions_outnumber_keys() {
    let mut node = node_at(HISTORY_LEVEL);
    for key in ["a", "b", "c", "d"] {
        execute(&mut node, put(key, "1"));
    }
    let nothing = Retention { since_ms: u64::MAX, changes: 0, value_bytes: 0 };
    let read = node.state.revision();
    assert_eq!(node.state.compactable_with_pins(Some(read), &nothing), Some(read));
    assert_eq!(compact(&mut node, read), Outcome::Compacted { revision: read });
    trim(&mut node.state);
    for value in ["2", "3", "4"] {
        execute(&mut node, put("a", value));
        assert_eq!(node.state.compactable_with_pins(Some(read), &nothing), None);
    }
    execute(&mut node, put("a", "5"));
    assert_eq!(node.state.compactable_with_pins(Some(read), &nothing), Some(read + 1));
    // A scan at an already compacted revision does not hold back compaction.
    let next = node.state.revision() + 1;
    assert_eq!(node.state.compactable_with_pins(Some(read - 1), &nothing), Some(next));
}

/// Regression test: a consumer that was offline for longer than the retention period had to start
/// over.
#[test]
fn consumer_offsets_hold_back_compaction() {
    let mut node = node_at(HISTORY_LEVEL);
    let keep = |reader, revision| {
        let reader = Bytes::copy_from_slice(format!("{reader}").as_bytes());
        Command::KeepPlace { reader, revision }
    };
    for key in ["a", "b", "c", "d"] {
        execute(&mut node, put(key, "1"));
    }
    let nothing = Retention { since_ms: u64::MAX, changes: 0, value_bytes: 0 };
    assert_eq!(execute(&mut node, keep(1, 6)), Outcome::RevisionAhead { revision: 5 });
    assert_eq!(execute(&mut node, keep(1, 4)), Outcome::PlaceKept);
    assert_eq!(execute(&mut node, keep(2, 5)), Outcome::PlaceKept);
    assert_eq!(node.state.compactable_with_pins(None, &nothing), Some(4));
    assert_eq!(execute(&mut node, keep(1, 0)), Outcome::PlaceKept);
    assert_eq!(node.state.compactable_with_pins(None, &nothing), Some(5));
    assert!(node.state.consumers().eq([(&b"2"[..], 5)]));
    (1..CONSUMERS_MAX).for_each(|reader| {
        assert_eq!(execute(&mut node, keep(10 + reader, 1)), Outcome::PlaceKept);
    });
    assert_eq!(execute(&mut node, keep(1, 1)), Outcome::TooManyReaders);
    assert_eq!(execute(&mut node, keep(2, 3)), Outcome::PlaceKept);
    assert_eq!(snapshot(&restore(&snapshot(&node))), snapshot(&node));
}

/// Regression test: after a restore, the new cluster reused revisions and fencing tokens that
/// clients had seen from the old one.
#[test]
fn bump_of_an_empty_store_advances_all_counters() {
    let mut node = node_at(HISTORY_LEVEL);
    let session = node.open(1);
    execute(&mut node, put("a", "1"));
    let jump = || Command::JumpAhead { number: 1_000 };
    assert_eq!(execute(&mut node, jump()), Outcome::NotEmpty { keys: 1, locks: 0 });
    execute(&mut node, delete("a"));
    let token = node.outcome(from(session, 1), acquire("lock", Wait::Try));
    assert_eq!(token, Outcome::Granted { token: 1 });
    assert_eq!(execute(&mut node, jump()), Outcome::NotEmpty { keys: 0, locks: 1 });
    node.outcome(from(session, 2), release("lock", 1));

    for _ in 0..2 {
        assert_eq!(execute(&mut node, jump()), Outcome::JumpedAhead { revision: 1_000 });
    }
    let compacted = RevisionError::Compacted { revision: 2, oldest: 1_000 };
    assert_eq!(node.state.readable(2), Err(compacted));
    assert_eq!(execute(&mut node, put("a", "2")), Outcome::Put { revision: 1_001 });
    let token = node.outcome(from(session, 3), acquire("lock", Wait::Try));
    assert_eq!((token, node.open(2)), (Outcome::Granted { token: 1_001 }, 1_001));
    assert_eq!(snapshot(&restore(&snapshot(&node))), snapshot(&node));
}

/// A revision may have more than 65,536 changes, although an item stores the position of its change
/// in only 16 bits.
#[test]
fn a_revision_of_a_hundred_thousand_changes_can_be_read() {
    let mut node = node_at(HISTORY_LEVEL);
    let key = |number: u32| format!("{number:06}");
    for first in (0..100_000).step_by(10_000) {
        let puts = (first..first + 10_000).map(|number| (Origin::NONE, put(&key(number), "1")));
        node.apply(&puts.collect::<Vec<_>>());
    }
    let full = node.state.revision();
    let everything = Command::DeleteRange { start: bytes(""), end: None };
    assert_eq!(
        execute(&mut node, everything),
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
