//! The transaction operations of feature level 3: leases, kept values, read checks, deletes without
//! a key limit, and more than 64 branches.

use bytes::Bytes;
use protocol::{Condition, Expiry, Relation, TRANSACTION_KEYS_MAX};
use state::fuzzing::harness::*;
use state::{
    AbortReason, ApplyBudget, CREDENTIAL_LEVEL, Command, EntryError, EntryReader, EntrySource,
    LEASE_LEVEL, LeaseCommand, LoadedValues, Operation, OperationWriter, Origin, Outcome, Progress,
    Restorer, State, TRANSACTION_DEPTH_MAX,
};

use crate::golden::check;
use crate::shorthands::{abort_reason, node_at};

const LONG: &str = "a value that is too long to lie in the index, and so lies in the log alone";

fn written(write: impl FnOnce(&mut OperationWriter)) -> Command {
    let mut writer = OperationWriter::default();
    write(&mut writer);
    Command::Transaction { operations: writer.finish() }
}

pub(crate) fn transaction(operations: &[Operation<'_>]) -> Command {
    written(|writer| operations.iter().for_each(|operation| writer.write(operation)))
}

fn run(node: &mut Node, operations: &[Operation<'_>]) -> Outcome {
    node.outcome(Origin::NONE, transaction(operations))
}

pub(crate) fn set<'a>(key: &'a str, value: Option<&'a str>, lease: Option<i64>) -> Operation<'a> {
    Operation::PutWithLease {
        key: key.as_bytes(),
        value: value.map(str::as_bytes),
        lease,
        number: 0,
    }
}

pub(crate) fn read_at(revision: u64) -> Operation<'static> {
    Operation::CheckRead { start: b"a", end: Some(b"a\0"), revision, page: None, number: 1 }
}

pub(crate) fn grant(id: i64) -> Command {
    Command::Lease(LeaseCommand::Grant { id, ttl_s: 10, remaining_ms: u64::MAX })
}

/// Returns whether the lease ID of every key from "a" on has this relation to `lease`.
fn leases_are(node: &mut Node, relation: Relation, lease: i64) -> bool {
    let condition = Operation::LeaseCondition { start: b"a", end: None, relation, lease };
    let command = written(|writer| writer.write_if(|it| it.write(&condition), |_| {}, |_| {}));
    matches!(node.outcome(Origin::NONE, command), Outcome::Transaction { branches: 1, .. })
}

pub(crate) fn golden_entry() -> Bytes {
    let condition = Operation::LeaseCondition {
        start: b"a",
        end: Some(b"b"),
        relation: Relation::Less,
        lease: -7,
    };
    let command = written(|writer| {
        writer.write_if(
            |writer| writer.write(&condition),
            |writer| writer.write(&set("a", Some("1"), Some(-7))),
            |writer| writer.write(&set("a", None, None)),
        );
        writer.write(&read_at(9));
        writer.write(&Operation::DeleteUnlimited { start: b"x", end: None });
    });
    entry(1_700_000_000_005, &[(Origin::NONE, command)])
}

#[test]
fn an_entry_of_every_lease_level_operation_keeps_its_bytes() {
    check("entry_kv_operations.bin", &golden_entry());
}

#[test]
fn operations_are_rejected_below_the_lease_level() {
    let mut node = node_at(CREDENTIAL_LEVEL);
    let many_ifs = written(|writer| (0..65).for_each(|_| writer.write_if(|_| {}, |_| {}, |_| {})));
    for payload in [golden_entry(), entry(1, &[(Origin::NONE, many_ifs)])] {
        let error = node.apply_payload(2, &payload, &mut Vec::new()).unwrap_err();
        assert_eq!(error.source, EntryError::TooEarly { position: 0 });
    }
}

#[test]
fn put_resolves_its_lease_when_it_is_applied() {
    let mut node = node_at(LEASE_LEVEL);
    let attach = [set("b", Some("1"), Some(0)), set("a", Some("1"), Some(-7))];
    assert_eq!(abort_reason(run(&mut node, &attach)), Some(AbortReason::LeaseNotFound));
    assert_eq!((node.state.revision(), node.state.keys()), (1, 0));
    node.outcome(Origin::NONE, grant(-7));
    assert_eq!(abort_reason(run(&mut node, &attach)), None);
    node.outcome(Origin::NONE, Command::Lease(LeaseCommand::Revoke { id: -7 }));
    assert_eq!(node.all_keys(), ["b"]);
}

#[test]
fn lease_condition_compares_signed_ids_of_every_key() {
    let mut node = node_at(LEASE_LEVEL);
    assert!(leases_are(&mut node, Relation::Equal, 0), "an empty range counts as no lease");
    node.outcome(Origin::NONE, grant(-7));
    run(&mut node, &[set("a", Some("1"), Some(-7))]);
    assert!(leases_are(&mut node, Relation::Equal, -7) && leases_are(&mut node, Relation::Less, 0));
    node.outcome(Origin::NONE, put("b", "1"));
    assert!(!leases_are(&mut node, Relation::Less, 0) && leases_are(&mut node, Relation::Less, 1));
}

#[test]
fn put_keeps_the_value_or_the_lease_of_an_existing_key_only() {
    let mut node = node_at(LEASE_LEVEL);
    for put in [set("a", None, Some(0)), set("a", Some("1"), None)] {
        assert_eq!(abort_reason(run(&mut node, &[put])), Some(AbortReason::KeyNotFound));
    }
    node.outcome(Origin::NONE, grant(5));
    node.outcome(Origin::NONE, put("a", LONG));
    run(&mut node, &[set("a", None, Some(5))]);
    let mut node = restore(&snapshot(&node));
    let item = node.state.get(b"a").unwrap();
    assert_eq!((item.version, node.state.lease_id(item.end)), (2, 5));
    assert_eq!(node.value("a"), Some(bytes(LONG)));
    run(&mut node, &[set("a", Some("short"), None)]);
    assert_eq!(node.state.lease_id(node.state.get(b"a").unwrap().end), 5);
    run(&mut node, &[set("a", None, Some(0))]);
    assert_eq!(node.state.get(b"a").unwrap().end, Expiry::Never);
    assert_eq!(node.value("a"), Some(bytes("short")));
}

#[test]
fn read_of_an_unavailable_revision_aborts_the_transaction() {
    let mut node = node_at(LEASE_LEVEL);
    node.apply(&vec![(Origin::NONE, put("a", "1")); 4]);
    node.outcome(Origin::NONE, Command::Compact { revision: 3, by_leader: false });
    let mut write_and_read =
        |revision| abort_reason(run(&mut node, &[set("b", Some("1"), Some(0)), read_at(revision)]));
    assert_eq!(write_and_read(2), Some(AbortReason::Compacted));
    assert_eq!(write_and_read(6), Some(AbortReason::FutureRevision), "its own revision");
    assert_eq!((write_and_read(5), write_and_read(3)), (None, None));
}

#[test]
fn branches_beyond_the_sixty_fourth_are_taken() {
    let mut node = node_at(LEASE_LEVEL);
    let keys: Vec<String> = (0..200).map(|number| format!("{number:03}")).collect();
    let command = written(|writer| {
        for (number, key) in (0..).zip(&keys) {
            let (property, relation) = (protocol::Property::Version, Relation::Equal);
            let condition = Condition::Number {
                start: &b""[..],
                end: None,
                property,
                relation,
                number: number % 3,
            };
            writer.write_if(
                |writer| writer.write(&Operation::Condition(condition)),
                |writer| writer.write(&set(key, Some("1"), Some(0))),
                |_| {},
            );
        }
    });
    node.outcome(Origin::NONE, command);
    assert_eq!(node.all_keys(), keys.into_iter().step_by(3).collect::<Vec<_>>());
}

#[test]
fn nesting_depth_is_limited() {
    fn nest(writer: &mut OperationWriter, depth: u32) {
        if depth > 0 {
            writer.write_if(|_| {}, |writer| nest(writer, depth - 1), |_| {});
        }
    }
    let is_valid = |depth| {
        EntryReader::open(&entry(1, &[(Origin::NONE, written(|writer| nest(writer, depth)))]))
            .is_ok()
    };
    assert!(is_valid(TRANSACTION_DEPTH_MAX) && !is_valid(TRANSACTION_DEPTH_MAX + 1));
}

#[test]
fn unlimited_delete_between_puts_is_deferred_and_atomic() {
    let mut node = node_at(LEASE_LEVEL);
    let keys = TRANSACTION_KEYS_MAX + 1;
    let puts = (0..keys).map(|number| (Origin::NONE, put(&format!("{number:06}"), "1")));
    node.apply(&puts.collect::<Vec<_>>());
    let revision = node.state.revision();
    let delete = Operation::DeleteUnlimited { start: b"0", end: Some(b"1") };
    let mut apply = |last| {
        let command = transaction(&[set("a", Some("1"), Some(0)), delete, last]);
        let (index, payload) =
            (node.state.applied_index() + 1, entry(1, &[(Origin::NONE, command)]));
        let (place, loaded, mut out) = (node.log.put(&payload), LoadedValues::new(), Vec::new());
        let (source, budget) =
            (EntrySource { payload: &payload, place, loaded: &loaded }, ApplyBudget::new(10_000));
        assert!(node.state.exceeds_budget(&payload, &budget));
        let progress = node.state.apply_step(index, &source, &mut { budget }, &mut out).unwrap();
        assert_eq!(progress, Progress::Whole);
        (abort_reason(out[0].outcome), node.state.unpurged(), node.state.count(b"", None))
    };
    assert_eq!(apply(set("b", Some("1"), Some(9))), (Some(AbortReason::LeaseNotFound), 0, keys));
    assert_eq!(apply(set("b", Some("1"), Some(0))), (None, keys, 2));
    assert_eq!((node.state.revision(), node.state.get(b"a").unwrap().version), (revision + 1, 1));
}

/// Only a key's current version is ever relocated. The older versions that shared its location stay
/// behind, and must keep their log file in use until they are compacted.
#[test]
fn versions_that_share_a_location_each_hold_their_log_file() {
    let mut node = node_at(LEASE_LEVEL);
    node.outcome(Origin::NONE, put("a", LONG));
    let wanted = node.state.get(b"a").unwrap().value_request(b"a").unwrap();
    let (old, footprint) = (wanted.location.slot(), node.state.live_bytes(wanted.location.slot()));
    for _ in 0..2 {
        run(&mut node, &[set("a", None, Some(0))]);
    }
    let usage = |state: &State, slot| (state.live_bytes(slot), state.superseded_bytes(slot));
    assert_eq!(usage(&node.state, old), (footprint, 2 * footprint));
    let new = node.log.put(&bytes(&format!("a{LONG}")));
    node.state.relocate(b"a", wanted.location, new, wanted.checksum);

    let mut restorer = Restorer::new();
    restorer.push(&checkpoint(&node.state)).unwrap();
    let restarted = Node::of(restorer.finish().unwrap(), node.log.clone());
    let installed = restore(&snapshot(&node));
    for node in [&node, &restarted, &installed] {
        for revision in 2..=4 {
            assert_eq!(node.value_in(b"a", &node.state.get_at(b"a", revision).unwrap()), LONG);
        }
    }
    for mut node in [node, restarted] {
        for (revision, versions) in [(3, 2), (4, 1), (5, 0)] {
            node.outcome(Origin::NONE, Command::Compact { revision, by_leader: true });
            trim(&mut node.state);
            assert_eq!(usage(&node.state, old), (0, versions * footprint));
            assert_eq!(usage(&node.state, new.slot()), (footprint, 0));
            node.state.view_begin();
            assert_eq!(node.state.view_slots().contains(&old), versions > 0);
            node.state.view_end();
        }
    }
}
