//! Golden files of the entry and snapshot formats, which must not change without a new version.
//! `HOLDFAST_REWRITE_GOLDEN=1` regenerates them; review the difference afterwards.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::path::Path;

use bytes::Bytes;
use protocol::{Condition, KeyRange, Lifetime, LockMode, Operation, Property, Relation};
use state::fuzzing::harness::*;
use state::{
    CAPACITY_LEVEL, Command, ENTRY_HEADER_BYTES, Expect, HISTORY_LEVEL, LEASE_LEVEL, LeaseCommand,
    LockTerms, Metadata, MetadataChange, MetadataKey, MetadataKind, Origin, PRIORITY_LEVEL,
    RETENTION_SNAPSHOT_LEVEL, Wait, encode_lock_names,
};

use crate::imports::import_commands;
use crate::shorthands::{checked_transaction, node_at, transaction};
use crate::tree_golden::tree_commands;

pub(crate) fn check(name: &str, bytes: &[u8]) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/golden_state").join(name);
    if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
        std::fs::write(&path, bytes).unwrap();
    }
    let golden = std::fs::read(&path).unwrap();
    assert!(golden == bytes, "{} differs from these bytes:\n{}", path.display(), hex(bytes));
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    let mut text = String::new();
    for (row, line) in bytes.chunks(16).enumerate() {
        write!(text, "{:04x} ", row * 16).unwrap();
        for byte in line {
            write!(text, " {byte:02x}").unwrap();
        }
        text.push('\n');
    }
    text
}

pub(crate) fn one_put() -> Bytes {
    let origin = waiting_from(7, 3, 2);
    entry(1_700_000_000_000, &[(origin, put("key", "value"))])
}

/// Returns a sequence of interacting commands. It covers every command kind and variant of the
/// initial format version (`FIRST_LEVEL`).
pub(crate) fn every_command() -> Vec<(Origin, Command)> {
    let open = |nonce| Command::SessionOpen { ttl_ms: 10_000, nonce, label: bytes("golden") };
    let range = |start, end: Option<&str>| Command::DeleteRange {
        start: bytes(start),
        end: end.map(bytes),
    };
    let (a, b) = (|sequence| waiting_from(1, sequence, 1), |sequence| waiting_from(2, sequence, 1));
    let long = "a key that is too long for the nodes of the tree";
    vec![
        (Origin::NONE, open(0x0102_0304_0506_0708_090A_0B0C_0D0E_0F10)),
        (Origin::NONE, open(2)),
        (Origin::NONE, open(3)),
        (a(1), put("alpha", "1")),
        (a(2), put(long, "")),
        (a(3), put("gone", "2")),
        (a(4), delete("gone")),
        (a(5), range("x", Some("z"))),
        (Origin::NONE, range("x", None)),
        (b(1), compare_and_set("beta", Expect::Absent, Some("3"))),
        (b(2), compare_and_set("beta", Expect::Value(bytes("4")), Some("5"))),
        (b(3), compare_and_set("alpha", Expect::Revision(2), None)),
        (a(6), acquire("lock", Wait::Try)),
        (a(7), acquire("other", Wait::Queue)),
        (b(4), acquire("lock", Wait::Queue)),
        (b(5), acquire("other", Wait::Try)),
        (b(6), acquire("other", Wait::Queue)),
        (a(9), acquire("lock", Wait::Queue)),
        (Origin::NONE, Command::LockCancel { name: bytes("other"), session: 2, sequence: 6 }),
        (a(10), release("other", 2)),
        (a(11), release("other", 2)),
        (Origin::NONE, Command::SessionClose { session: 9 }),
        (Origin::NONE, Command::SessionExpire { session: 3, generation: 1 }),
    ]
}

#[test]
fn an_entry_of_one_put_keeps_its_bytes() {
    check("entry_put.bin", &one_put());
}

#[test]
fn an_entry_of_every_command_keeps_its_bytes() {
    check("entry_all.bin", &entry(1_700_000_000_001, &every_command()));
}

#[test]
fn a_snapshot_keeps_its_bytes() {
    let mut node = Node::new();
    node.apply(&every_command());
    check("snapshot.bin", &snapshot(&node));
}

/// Returns the commands that were introduced with [`HISTORY_LEVEL`].
pub(crate) fn history_commands() -> Vec<(Origin, Command)> {
    let long = "a value that is too long to lie in the index, and so lies in the log alone";
    let compact = |revision, by_leader| Command::Compact { revision, by_leader };
    let commands = [
        Command::JumpAhead { number: 1 << 40 },
        Command::KeepPlace { reader: Bytes::from_static(b"index"), revision: 1 << 40 },
        put("kept", long),
        put("alpha", "1"),
        put("gone", "2"),
        put("kept", "short"),
        compact(4, false),
        put("alpha", long),
        delete("gone"),
        put("kept", long),
        put("gone", "3"),
        compact(5, true),
        Command::Expire,
    ];
    let name = |text| Bytes::from_static(text);
    let claim = |sequence, others: &[&[u8]], mode, delay_ms| {
        let (others, wait) = (encode_lock_names(others.iter().copied()), Wait::Queue);
        let terms = LockTerms { mode, delay_ms };
        (from(1, sequence), Command::LockAcquire { name: name(b"a"), others, terms, wait })
    };
    let locks = [
        claim(50, &[b"b", b"cc"], LockMode::Shared, 0),
        claim(51, &[], LockMode::Shared, 15_000),
        claim(52, &[b"b"], LockMode::Exclusive, 0),
        (Origin::NONE, Command::LockRevoke { name: name(b"none"), token: 7 }),
    ];
    commands.map(|command| (Origin::NONE, command)).into_iter().chain(locks).collect()
}

#[test]
fn an_entry_of_every_history_level_command_keeps_its_bytes() {
    check("entry_history.bin", &entry(1_700_000_000_001, &history_commands()));
}

#[test]
fn an_entry_of_every_operation_of_a_transaction_keeps_its_bytes() {
    let number = |property, relation, number| {
        Condition::every(KeyRange::prefix("jobs/"), property, relation, number)
    };
    let choose = Operation::If {
        conditions: vec![
            Condition::value("key", "value"),
            number(Property::Version, Relation::Less, 9),
            number(Property::CreateRevision, Relation::Greater, 0),
            number(Property::ModRevision, Relation::NotEqual, 7),
            Condition::every(KeyRange::from("x"), Property::Version, Relation::Equal, 0),
        ],
        then: vec![
            Operation::put_for(Lifetime::Millis(60_000), "key", "other"),
            Operation::get("key"),
        ],
        otherwise: vec![Operation::add("count", -1)],
    };
    let operations = [
        choose,
        Operation::Require(Condition::holds("lock", 5)),
        Operation::delete("key"),
        Operation::Delete(KeyRange::from("x")),
        Operation::put_sequential(Lifetime::Session(7), "queue/", "job"),
        Operation::advance("register", 5),
    ];
    let transaction = transaction(&operations);
    check("entry_transaction.bin", &entry(1_700_000_000_002, &[(Origin::NONE, transaction)]));
}

#[test]
fn an_entry_that_compares_the_values_of_ranges_keeps_its_bytes() {
    let conditions =
        vec![Condition::every_value(KeyRange::prefix("jobs/"), Relation::Equal, "done")];
    let operations = [
        Operation::If { conditions, then: vec![], otherwise: vec![] },
        Operation::Require(Condition::every_value(KeyRange::from("x"), Relation::Less, "value")),
    ];
    let transaction = transaction(&operations);
    check("entry_range_values.bin", &entry(1_700_000_000_003, &[(Origin::NONE, transaction)]));
}

#[test]
fn an_entry_that_compares_counters_keeps_its_bytes() {
    let conditions = vec![Condition::counter("stock", Relation::Greater, -1)];
    let operations = [
        Operation::If { conditions, then: vec![], otherwise: vec![] },
        Operation::Require(Condition::counter("sold", Relation::Less, 10)),
    ];
    let transaction = transaction(&operations);
    check("entry_counters.bin", &entry(1_700_000_000_003, &[(Origin::NONE, transaction)]));
}

#[test]
fn an_entry_with_page_checks_keeps_its_bytes() {
    let filter = protocol::Filter {
        create_revision_min: 1,
        create_revision_max: 2,
        mod_revision_min: 3,
        mod_revision_max: 4,
    };
    let (order, scan) = (protocol::Order::Descending, protocol::Scan::new(KeyRange::from("x")));
    let last = protocol::Scan { limit: 5, order, keys_only: true, filter, ..scan };
    let transaction = checked_transaction(&[Operation::get("key"), Operation::Read(last)]);
    check("entry_page_checks.bin", &entry(1_700_000_000_003, &[(Origin::NONE, transaction)]));
}

#[test]
fn a_snapshot_with_history_keeps_its_bytes() {
    let mut node = node_at(HISTORY_LEVEL);
    node.apply(&every_command());
    node.apply(&history_commands());
    check("snapshot_history.bin", &snapshot(&node));
}

/// Returns the lease commands. Applied after [`every_command`], they leave an ended lease and two
/// live ones: one with a TTL of at most 60 s, and one with a longer TTL.
pub(crate) fn lease_commands() -> Vec<(Origin, Command)> {
    let grant =
        |id, ttl_s, remaining_ms| Command::Lease(LeaseCommand::Grant { id, ttl_s, remaining_ms });
    let commands = [
        grant(-7, 10, u64::MAX),
        grant(0, 3_600, 5_000),
        grant(9, 600, u64::MAX),
        put("later", "1"),
        Command::Lease(LeaseCommand::Revoke { id: 9 }),
        Command::Lease(LeaseCommand::Renew { session: 100 }),
        Command::Lease(LeaseCommand::Expire { session: 100, deadline_ms: 5 }),
    ];
    commands.map(|command| (Origin::NONE, command)).into()
}

pub(crate) fn node_with_leases() -> Node {
    let mut node = node_at(LEASE_LEVEL);
    node.apply(&every_command());
    node.apply(&lease_commands());
    node
}

#[test]
fn an_entry_of_every_lease_command_keeps_its_bytes() {
    check("entry_leases.bin", &entry(1_700_000_000_004, &lease_commands()));
}

fn hide_history() -> Vec<(Origin, Command)> {
    vec![(Origin::NONE, Command::HideHistory { revision: 3 })]
}

#[test]
fn an_entry_that_hides_history_keeps_its_bytes() {
    check("entry_hide_history.bin", &entry(1_700_000_000_005, &hide_history()));
}

fn expire_batch() -> Vec<(Origin, Command)> {
    vec![(Origin::NONE, Command::ExpireBatch { keys_max: 2_048 })]
}

#[test]
fn an_entry_with_an_expiry_batch_keeps_its_bytes() {
    check("entry_expire_batch.bin", &entry(1_700_000_000_006, &expire_batch()));
}

#[test]
fn a_snapshot_with_leases_keeps_its_bytes() {
    let mut node = node_at(LEASE_LEVEL);
    node.apply(&every_command());
    node.apply(&lease_commands());
    node.apply(&hide_history());
    check("snapshot_leases.bin", &snapshot(&node));
}

/// Returns every variant of the metadata command.
fn metadata_commands() -> Vec<(Origin, Command)> {
    let set = |kind, change, by_node| {
        let key = MetadataKey { kind, node: 3 };
        (Origin::NONE, Command::SetMetadata { key, change, by_node })
    };
    vec![
        set(MetadataKind::Reservation, MetadataChange::Create(bytes("url")), false),
        set(MetadataKind::Attributes, MetadataChange::Put(bytes("name")), true),
        set(MetadataKind::NoSpaceAlarm, MetadataChange::Delete, false),
    ]
}

#[test]
fn metadata_keeps_its_bytes_in_an_entry_and_in_a_snapshot() {
    check("entry_metadata.bin", &entry(1_700_000_000_005, &metadata_commands()));
    let mut node = node_at(LEASE_LEVEL);
    node.apply(&metadata_commands());
    check("snapshot_metadata.bin", &snapshot(&node));
}

#[test]
fn priority_needs_its_level_and_keeps_its_bytes_in_an_entry_and_in_a_snapshot() {
    let key = MetadataKey { kind: MetadataKind::Priority, node: 3 };
    let change = MetadataChange::Put(Bytes::copy_from_slice(&Metadata::encode_priority(258)));
    let commands = [(Origin::NONE, Command::SetMetadata { key, change, by_node: false })];
    let payload = entry(1_700_000_000_005, &commands);
    check("entry_priority.bin", &payload);
    let mut older = node_at(PRIORITY_LEVEL - 1);
    let index = older.state.applied_index() + 1;
    assert!(older.apply_payload(index, &payload, &mut Vec::new()).is_err());

    let mut node = node_at(PRIORITY_LEVEL);
    node.apply(&commands);
    assert_eq!(node.state.metadata().priorities().collect::<Vec<_>>(), [(3, 258)]);
    check("snapshot_priority.bin", &snapshot(&node));
}

/// Regression: checkpoints with a retention record had version 6, so 0.1.5 reported them as invalid.
#[test]
fn snapshot_with_a_retention_record_has_version_7() {
    let key = MetadataKey { kind: MetadataKind::Retention, node: 3 };
    let change = MetadataChange::Put(
        [60_000, 1_000, 1_000, 1 << 20, 1 << 30, 0].map(u64::to_le_bytes).concat().into(),
    );
    let commands = [(Origin::NONE, Command::SetMetadata { key, change, by_node: false })];
    for (level, version) in [(CAPACITY_LEVEL, 6), (RETENTION_SNAPSHOT_LEVEL, 7)] {
        let mut node = node_at(level);
        node.apply(&commands);
        let bytes = snapshot(&node);
        assert_eq!(bytes[8], version);
        check(&format!("snapshot_retention_{version}.bin"), &bytes);
        assert_eq!(restore(&bytes).state.hash(), node.state.hash());
    }
}

#[test]
fn an_entry_of_every_import_step_and_change_keeps_its_bytes() {
    check("entry_import.bin", &entry(1_700_000_000_005, &import_commands()));
}

fn document() -> String {
    let path =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/internals/state-format.md");
    std::fs::read_to_string(path).unwrap()
}

#[test]
fn the_document_shows_the_entry_of_one_put() {
    let dump = hex(&one_put());
    assert!(document().contains(&dump), "the worked example should read\n{dump}");
}

#[test]
fn documented_commands_all_have_golden_bytes() {
    let document = document();
    let (_, table) = document.split_once("\n| kind | command |").unwrap();
    let (table, _) = table.split_once("\n\n").unwrap();
    let kind_of_row = |row: &str| row.split(' ').nth(1)?.parse().ok();
    let documented: BTreeSet<u8> = table.lines().filter_map(kind_of_row).collect();
    let transaction = (Origin::NONE, transaction(&[]));
    let commands =
        [every_command(), history_commands(), lease_commands(), hide_history(), vec![transaction]]
            .concat();
    let commands =
        [commands, metadata_commands(), import_commands(), expire_batch(), tree_commands()]
            .concat();
    let kind = |command| entry(1, &[command])[ENTRY_HEADER_BYTES + 4];
    assert_eq!(documented, commands.into_iter().map(kind).collect());
}
