//! The import command: its preconditions, its effect on the history, and its limits.

use bytes::Bytes;
use protocol::{Expiry, ImportChange, ImportStep};
use state::fuzzing::harness::*;
use state::{
    Command, EntryReader, LEASE_LEVEL, LeaseCommand, Order, Origin, Outcome, RESERVED_KEYS, Record,
    RevisionError, encode_import_changes,
};

use crate::shorthands::node_at;

const APPLIED: Outcome = Outcome::Imported { is_applied: true };
const REFUSED: Outcome = Outcome::Imported { is_applied: false };
const LONG: &str = "a value that is too long for the index, so that only the log stores its bytes";

pub(crate) fn batch(
    import: u64,
    sequence: u64,
    step: ImportStep,
    changes: &[ImportChange],
) -> Command {
    Command::Import { import, sequence, step, changes: encode_import_changes(changes) }
}

fn imported(
    key: &str,
    value: &str,
    [create_revision, mod_revision, version]: [u64; 3],
) -> ImportChange {
    ImportChange::Put {
        key: bytes(key),
        value: bytes(value),
        create_revision,
        mod_revision,
        version,
    }
}

/// Returns an import with every step and every kind of change.
pub(crate) fn import_commands() -> Vec<(Origin, Command)> {
    let changes = [
        imported("city", LONG, [2, 9, 3]),
        ImportChange::Delete { key: bytes("town") },
        ImportChange::Attach { key: bytes("city"), lease: -7 },
        ImportChange::Advance { revision: 12 },
    ];
    let commands = [
        batch(5, 1, ImportStep::Begin, &[]),
        batch(6, 1, ImportStep::Restart, &[]),
        batch(6, 2, ImportStep::Continue, &changes),
    ];
    commands.map(|command| (Origin::NONE, command)).into()
}

fn run(node: &mut Node, command: Command) -> Outcome {
    node.run(Origin::NONE, command).0
}

/// Returns a node that has applied the first batch of import 5.
fn importing(changes: &[ImportChange]) -> Node {
    let mut node = node_at(LEASE_LEVEL);
    assert_eq!(run(&mut node, batch(5, 1, ImportStep::Begin, changes)), APPLIED);
    node
}

#[test]
fn imported_key_keeps_its_revisions_and_continues_from_them() {
    let node =
        importing(&[imported("city", LONG, [20, 90, 3]), ImportChange::Advance { revision: 95 }]);
    let mut node = restore(&snapshot(&node));
    let item = node.state.get(b"city").unwrap();
    assert_eq!((item.create_revision, item.mod_revision, item.version), (20, 90, 3));
    assert_eq!(node.value_in(b"city", &item), LONG);

    assert_eq!(run(&mut node, put("city", "Berlin")), Outcome::Put { revision: 96 });
    let node = restore(&snapshot(&node));
    let item = node.state.get(b"city").unwrap();
    assert_eq!((item.create_revision, item.mod_revision, item.version), (20, 96, 4));
    assert_eq!(node.state.get_at(b"city", 95).unwrap().mod_revision, 90);
}

#[test]
fn reads_and_watches_across_a_batch_fail_as_compacted() {
    let mut node = importing(&[imported("a", "1", [2, 2, 1])]);
    let before = node.state.revision();
    run(&mut node, batch(5, 2, ImportStep::Continue, &[imported("b", "2", [2, 2, 1])]));
    let (revision, oldest) = (before, before + 1);
    assert_eq!(node.state.readable(before), Err(RevisionError::Compacted { revision, oldest }));
    assert!(node.state.changes_after(before.into()).is_err());
}

#[test]
fn key_that_was_deleted_before_its_import_is_scanned_once() {
    let mut node = node_at(LEASE_LEVEL);
    node.apply(&[(Origin::NONE, put("a", "1")), (Origin::NONE, delete("a"))]);
    run(&mut node, batch(5, 1, ImportStep::Begin, &[imported("a", "2", [2, 2, 1])]));
    let revision = node.state.revision();
    run(&mut node, put("b", "3"));
    let scanned = node.state.scan_at((b"a", Some(b"b")), Order::Ascending, revision.into());
    assert_eq!(scanned.filter(|seen| seen.item.is_some()).count(), 1);
}

#[test]
fn import_begins_only_in_an_empty_cluster() {
    let mut node = node_at(LEASE_LEVEL);
    run(&mut node, put("a", "1"));
    let begin = batch(5, 1, ImportStep::Begin, &[]);
    assert_eq!(run(&mut node, begin), Outcome::NotEmpty { keys: 1, locks: 0 });
    for step in [ImportStep::Restart, ImportStep::Continue] {
        assert_eq!(run(&mut node, batch(5, 1, step, &[imported("a", "2", [2, 2, 1])])), REFUSED);
    }
    assert_eq!(node.state.revision(), 2);
}

#[test]
fn late_retry_does_not_undo_a_later_batch() {
    let first = [imported("a", "1", [2, 2, 1])];
    let mut node = importing(&first);
    let second = [ImportChange::Delete { key: bytes("a") }];
    assert_eq!(run(&mut node, batch(5, 3, ImportStep::Continue, &second)), REFUSED);
    assert_eq!(run(&mut node, batch(5, 2, ImportStep::Continue, &second)), APPLIED);
    assert_eq!(run(&mut node, batch(5, 1, ImportStep::Begin, &first)), APPLIED);
    assert_eq!(node.state.get(b"a"), None);
}

#[test]
fn restart_or_finish_ends_the_earlier_import() {
    let mut node = importing(&[]);
    assert_eq!(run(&mut node, batch(6, 1, ImportStep::Begin, &[])), REFUSED);
    assert_eq!(run(&mut node, batch(6, 1, ImportStep::Restart, &[])), APPLIED);
    assert_eq!(run(&mut node, batch(5, 2, ImportStep::Continue, &[])), REFUSED);
    run(&mut node, Command::Delete { key: Record::Import.to_key().into() });
    assert_eq!(run(&mut node, batch(6, 2, ImportStep::Continue, &[])), REFUSED);
}

#[test]
fn attached_key_ends_with_its_lease_or_at_once_without_one() {
    let mut node = importing(&[imported("a", LONG, [2, 2, 1]), imported("b", "2", [2, 2, 1])]);
    run(&mut node, Command::Lease(LeaseCommand::Grant { id: 7, ttl_s: 10, remaining_ms: 0 }));
    let attach = |key, lease| ImportChange::Attach { key: bytes(key), lease };
    run(&mut node, batch(5, 2, ImportStep::Continue, &[attach("a", 7), attach("b", 8)]));
    let mut node = restore(&snapshot(&node));
    let item = node.state.get(b"a").unwrap();
    let session = node.state.lease_session(7).unwrap();
    assert_eq!((item.end, item.mod_revision), (Expiry::Session(session), 2));
    assert_eq!(node.state.get(b"b"), None);
    run(&mut node, Command::Lease(LeaseCommand::Revoke { id: 7 }));
    assert_eq!(node.state.get(b"a"), None);
}

/// The offsets must be right, because garbage collection finds the live values of a log file
/// through `new_items`.
#[test]
fn imported_values_are_listed_at_their_offsets() {
    let payload = entry(1, &import_commands());
    let commands = EntryReader::open(&payload).unwrap().commands();
    let items: Vec<_> = commands.flat_map(|decoded| decoded.new_items()).collect();
    assert_eq!(items.len(), 1);
    assert!(payload[items[0].key_offset..].starts_with(&[b"city", LONG.as_bytes()].concat()));
}

#[test]
fn entry_with_an_impossible_change_is_invalid() {
    let changes = [
        imported("", "", [1, 1, 1]),
        imported("a", "", [0, 1, 1]),
        imported("a", "", [2, 1, 1]),
        imported("a", "", [1, 1, 0]),
        imported("a", "", [1, 1, 1 << 47]),
        imported("a", "", [1, u64::MAX, 1]),
        ImportChange::Delete { key: Bytes::from_static(RESERVED_KEYS) },
        ImportChange::Advance { revision: u64::MAX },
    ];
    for change in changes {
        let command = batch(5, 1, ImportStep::Begin, std::slice::from_ref(&change));
        assert!(EntryReader::open(&entry(1, &[(Origin::NONE, command)])).is_err(), "{change:?}");
    }
}

#[test]
fn only_a_blocking_marker_makes_the_state_restoring() {
    let mut node = importing(&[]);
    let is_restoring = |state: &state::State| {
        assert_eq!(state.is_restoring(), state.access_control().is_restoring());
        state.is_restoring()
    };
    assert!(node.state.import_marker().is_some() && !is_restoring(&node.state));
    let first = state::ImportMarker::BLOCKING + 1;
    for (sequence, step) in [(first, ImportStep::Restart), (first + 1, ImportStep::Continue)] {
        assert_eq!(run(&mut node, batch(6, sequence, step, &[])), APPLIED);
        assert!(is_restoring(&node.state));
    }
    let mut node = restore(&snapshot(&node));
    assert!(is_restoring(&node.state));
    run(&mut node, Command::Delete { key: Record::Import.to_key().into() });
    assert!(!is_restoring(&node.state));
}
