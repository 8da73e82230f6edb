//! Leases: chosen IDs, the lease ID of old versions, retention after the end, snapshots, and
//! permissions.

use bytes::BytesMut;
use protocol::KeyRange;
use state::fuzzing::harness::*;
use state::{
    ADMINISTRATOR, CREDENTIAL_LEVEL, Command, Credential, Denial, EntryBuilder, EntryError, Grant,
    LEASE_LEVEL, LeaseCommand, LeaseOutcome, Origin, Outcome, Record, ResourceKind, RestoreError,
    Verb, Verbs, encode_command, set_principal,
};

use crate::kv_operations::{grant, set, transaction};
use crate::shorthands::{execute, node_at};

fn attach(key: &str, id: i64) -> Command {
    transaction(&[set(key, Some("1"), Some(id))])
}

fn revoke(id: i64) -> Command {
    Command::Lease(LeaseCommand::Revoke { id })
}

#[test]
fn lease_commands_and_snapshot_version_4_require_their_level() {
    let mut node = node_at(CREDENTIAL_LEVEL);
    let index = node.state.applied_index() + 1;
    let refused = node.apply_payload(index, &entry(1, &[(Origin::NONE, grant(1))]), &mut vec![]);
    assert_eq!(refused.unwrap_err().source, EntryError::TooEarly { position: 0 });
    assert_eq!(snapshot(&node)[8], 3);
    node.raise(LEASE_LEVEL);
    assert_eq!(snapshot(&node)[8], 4);
}

#[test]
fn chosen_id_is_positive_and_avoids_live_leases() {
    let chosen = |node: &mut Node| {
        let Outcome::Lease(LeaseOutcome::Granted { id, .. }) = execute(node, grant(0)) else {
            panic!()
        };
        id
    };
    let (mut first, mut second) = (node_at(LEASE_LEVEL), node_at(LEASE_LEVEL));
    execute(&mut first, grant(1));
    let id = chosen(&mut first);
    // Occupy the ID that the second node would derive. Both nodes derive the same ID, because their
    // session numbers and times are equal.
    execute(&mut second, grant(id));
    let other = chosen(&mut second);
    assert!(id > 0 && other > 0 && other != id);
}

#[test]
fn old_versions_keep_their_lease_id_until_they_are_compacted() {
    let mut node = node_at(LEASE_LEVEL);
    for command in [grant(-7), attach("a", -7), attach("b", -7)] {
        execute(&mut node, command);
    }
    let ended = LeaseOutcome::Ended { session: 1, revision: 4 };
    assert_eq!(execute(&mut node, revoke(-7)), Outcome::Lease(ended));
    execute(&mut node, grant(-7));
    execute(&mut node, Command::Compact { revision: 4, by_leader: false });
    let mut node = restore(&snapshot(&node));
    let deletes = node.state.changes_after(3.into()).unwrap();
    assert!(deletes.map(|change| node.state.lease_id(change.before.unwrap().end)).eq([-7, -7]));
    assert_eq!(node.state.lease_keys(2).count(), 0, "the new lease inherits no keys");
    execute(&mut node, Command::Compact { revision: 5, by_leader: true });
    assert!(node.state.leases_from(0).map(|(session, _)| session).eq([2]));
}

#[test]
fn leases_without_writes_leave_nothing_behind() {
    let mut node = node_at(LEASE_LEVEL);
    for command in [grant(1), revoke(1), grant(1), revoke(1)] {
        execute(&mut node, command);
    }
    assert_eq!(node.state.leases_from(0).count(), 0);
}

#[test]
fn snapshot_with_an_impossible_lease_is_rejected() {
    let mut node = node_at(LEASE_LEVEL);
    execute(&mut node, grant(1));
    execute(&mut node, grant(2));
    let valid = snapshot(&node);
    // The snapshot ends with the six words of the second lease.
    let words = [(0, 1), (0, 3), (1, 0), (1, 1), (2, u64::MAX), (3, 5), (4, 2), (5, 2)];
    for (word, value) in words {
        let mut bytes = valid.clone();
        let at = bytes.len() - 48 + 8 * word;
        bytes[at..at + 8].copy_from_slice(&u64::to_le_bytes(value));
        let error = try_restore([bytes.as_slice()]).err();
        assert!(
            matches!(error, Some(RestoreError::Item { kind: "lease", .. })),
            "{word}: {error:?}"
        );
    }
}

fn execute_as(node: &mut Node, user: u64, command: &Command) -> Outcome {
    let (mut encoded, mut entry) = (BytesMut::new(), EntryBuilder::new());
    encode_command(Origin::NONE, command, &mut encoded);
    set_principal(user, Credential::CERTIFICATE, &mut encoded);
    entry.begin(1_000);
    entry.push(&encoded);
    let (index, mut applied) = (node.state.applied_index() + 1, Vec::new());
    node.apply_payload(index, &entry.finish(), &mut applied).unwrap();
    applied[0].outcome
}

/// Returns a node and a user who may write only the keys `writable`. Lease 2 has the keys "a", "b"
/// and "c"; leases 1 and 3 have no keys.
fn with_leased_keys(writable: &[&str]) -> (Node, u64) {
    let store = |record: Record<'_>| Command::Put { key: record.to_key().into(), value: bytes("") };
    let mut setup = vec![store(Record::User("u")), store(Record::Member { user: "u", role: "r" })];
    for key in writable {
        let (range, verbs) = (KeyRange::key(bytes(key)), Verbs::of([Verb::Write]));
        let (start, end) = (key.as_bytes(), range.end.as_deref());
        let grant = Grant { verbs, over: ResourceKind::Keys, start, end };
        setup.push(store(Record::Grant { role: "r", grant }));
    }
    setup.extend([1, 2, 3].map(grant));
    setup.extend(["a", "b", "c"].map(|key| attach(key, 2)));
    let mut node = node_at(LEASE_LEVEL);
    for command in &setup {
        execute_as(&mut node, ADMINISTRATOR, command);
    }
    let user = node.state.access_control().user_id("u").unwrap();
    (node, user)
}

#[test]
fn lease_operations_need_write_permission_on_every_key_of_the_lease() {
    for forbidden in [None, Some("a"), Some("b"), Some("c")] {
        let mut writable = vec!["a", "b", "c", "x", "y", "z"];
        writable.retain(|key| Some(*key) != forbidden);
        let (mut node, user) = with_leased_keys(&writable);
        let session = node.state.lease_session(2).unwrap();
        let to_each_lease =
            [("x", 1), ("y", 2), ("z", 3)].map(|(key, id)| set(key, Some("1"), Some(id)));
        for command in [
            Command::Lease(LeaseCommand::Renew { session }),
            attach("y", 2),
            transaction(&to_each_lease),
            revoke(2),
        ] {
            let outcome = execute_as(&mut node, user, &command);
            let denial = if let Outcome::Forbidden(denial) = outcome { Some(denial) } else { None };
            let expected = forbidden.map(|_| Denial::Keys(Verb::Write));
            assert_eq!(denial, expected, "{command:?} without permission on {forbidden:?}");
        }
        let keys_left = if forbidden.is_some() { 3 } else { 0 };
        assert_eq!(node.state.lease_keys(session).count(), keys_left, "{forbidden:?}");
    }
}
