//! A large delete commits at once, and every node purges its keys between other work.

use std::ops::Range;

use bytes::Bytes;
use protocol::{Lifetime, Operation};
use replica::{Answer, Input};
use state::{
    Command, HISTORY_LEVEL, LEASE_LEVEL, LeaseCommand, Origin, Outcome, SCALE_LEVEL, State,
    encode_operations,
};
use znode::{AclEntry, Mode, Permissions, Scheme, Ticket, Write, Writer, encode_acl};

use crate::cluster::Cluster;

const KEYS: u64 = 1_000;

fn key(number: u64) -> String {
    format!("range/{number:04}")
}

fn unpurged(cluster: &mut Cluster, id: u64) -> u64 {
    cluster.node(id).state().read().unpurged()
}

fn cluster() -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led_with(|settings| settings.tuning.turn_keys = 8);
    cluster.await_state(leader, |state| state.level() >= HISTORY_LEVEL);
    for first in (0..KEYS).step_by(100) {
        let put = |at| Operation::put_for(Lifetime::Millis(3_600_000), key(at), "");
        let puts: Vec<_> = (first..first + 100).map(put).collect();
        let fill = Command::Transaction { operations: encode_operations(&puts) };
        cluster.execute(leader, &fill);
    }
    (cluster, leader)
}

fn propose_delete(cluster: &mut Cluster, leader: u64, numbers: Range<u64>) -> u64 {
    let (start, end) = (key(numbers.start).into(), Some(key(numbers.end).into()));
    cluster.propose(leader, Origin::NONE, &Command::DeleteRange { start, end })
}

/// Returns a cluster that has just acknowledged the delete of `KEYS` keys, and its leader.
fn after_delete() -> (Cluster, u64) {
    let (mut cluster, leader) = cluster();
    let request = propose_delete(&mut cluster, leader, 0..KEYS);
    let answer = cluster.answer(leader, request);
    assert!(matches!(answer, Answer::Outcome(Outcome::Deleted { deleted: KEYS, .. })));
    (cluster, leader)
}

/// Regression: all writes waited until the last key of a large delete was removed.
#[test]
fn writes_proceed_during_the_purge() {
    let (mut cluster, leader) = after_delete();
    for _ in 0..20 {
        let request = cluster.put(leader);
        assert!(matches!(cluster.answer(leader, request), Answer::Outcome(Outcome::Put { .. })));
    }
    assert!((1..=3).all(|id| unpurged(&mut cluster, id) > KEYS / 2));
    cluster.run_until(|cluster| (1..=3).all(|id| unpurged(cluster, id) == 0).then_some(()));
}

/// Regression: the estimate of the next checkpoint's size hashed all unpurged keys, which blocked
/// the event loop.
#[test]
fn event_loop_does_not_scan_unpurged_keys() {
    let (mut cluster, leader) = after_delete();
    let value = Bytes::from(vec![7; 32 << 10]);
    for _ in 0..20 {
        let put = Command::Put { key: "other".into(), value: value.clone() };
        cluster.execute(leader, &put);
    }
    cluster.advance(200);
    assert!(unpurged(&mut cluster, leader) > 0);
    assert_eq!(state::UNPURGED_VISITS.get(), 0);
}

/// Regression: the purge took all CPU time that client writes left, so that the writes queued.
#[test]
fn node_rests_between_purge_steps_until_a_client_waits_for_the_purge() {
    let (mut cluster, leader) = after_delete();
    let rests = |cluster: &mut Cluster| {
        let rests_after_step = |_: &u32| {
            cluster.step();
            !cluster.is_busy(leader)
        };
        (0..10).filter(rests_after_step).count()
    };
    assert!(rests(&mut cluster) > 0);
    cluster.push(leader, Input::FinishPurge);
    assert_eq!(rests(&mut cluster), 0);
}

/// Regression: a put into the deleted range, a second large delete and key expiry waited for the
/// purge, and all later writes with them.
#[test]
fn refill_second_delete_and_expiry_do_not_wait_for_the_purge() {
    let (mut cluster, leader) = after_delete();
    let put = |at| Operation::put(key(KEYS - at), "");
    let mut puts: Vec<_> = (1..=20).map(put).collect();
    puts.push(Operation::put_for(Lifetime::Millis(1), "expiring", ""));
    cluster.execute(leader, &Command::Transaction { operations: encode_operations(&puts) });
    let request = propose_delete(&mut cluster, leader, 0..KEYS);
    let answer = cluster.answer(leader, request);
    assert!(matches!(answer, Answer::Outcome(Outcome::Deleted { deleted: 20, .. })));
    cluster.await_state(leader, |state| state.keys() == 0);
    assert!((1..=3).all(|id| unpurged(&mut cluster, id) > KEYS / 2));
    assert_eq!(cluster.read(leader, State::purged_out_of_order), 20);
    cluster.run_until(|cluster| (1..=3).all(|id| unpurged(cluster, id) == 0).then_some(()));
    cluster.assert_converges();
}

/// Regression: all writes waited until the last ephemeral znode of a session was deleted.
#[test]
fn close_of_a_session_with_many_znodes_is_answered_after_later_writes() {
    let (mut cluster, leader) = Cluster::led();
    let follower = leader % 3 + 1;
    cluster.await_state(leader, |state| state.level() >= SCALE_LEVEL);
    let mut execute = |command: znode::Command<'_, &[Write]>| {
        let mut encoded = Vec::new();
        command.encode(&mut encoded);
        cluster.execute(leader, &Command::Tree { command: encoded.into() })
    };
    execute(znode::Command::Open { password: 1, timeout_ms: 60_000, label: b"" });
    // Deleting a znode also deletes the 1,500 entries of its ACL.
    for sequence in 1..=13 {
        let entry = |number| AclEntry {
            permissions: Permissions::ALL,
            scheme: Scheme::Sasl,
            id: format!("{sequence}-{number}"),
        };
        let acl = encode_acl(&(0..1_500).map(entry).collect::<Vec<_>>()).unwrap();
        let (path, mode) = (format!("/{sequence}").into(), Mode::Ephemeral);
        let create = Write::Create { path, data: None, acl, mode, is_sequential: false };
        let ticket = Ticket { session: 1, generation: 1, sequence };
        let writer = Writer { ticket, identities: &[], is_anonymous: true };
        execute(znode::Command::Write(writer, &[create]));
    }
    let expire = Command::SessionExpire { session: 1, generation: 1 };
    let close = cluster.propose(leader, Origin::NONE, &expire);
    let put = cluster.put(leader);
    let Answer::Outcome(Outcome::Put { revision }) = cluster.answer(leader, put) else { panic!() };
    let answer = cluster.answer(leader, close);
    assert!(matches!(answer, Answer::Outcome(Outcome::SessionClosed { existed: true, .. })));
    let end = |state: &State| (state.revision(), state.count_session_keys(1));
    assert_eq!(cluster.read(leader, end), (revision + 2, 0));
    cluster.await_state(follower, |state| state.sessions_count() == 0);
}

#[test]
fn node_that_restarts_during_the_purge_shows_none_of_the_keys() {
    let (mut cluster, leader) = after_delete();
    let follower = leader % 3 + 1;
    cluster.run_until(|cluster| (unpurged(cluster, follower) > 0).then_some(()));
    cluster.restart(follower);
    cluster.assert_converges();
    assert_eq!(cluster.node(follower).state().read().keys(), 0);
}

/// Regression: one entry expired up to 1,000 sessions, and later writes waited for all their keys.
#[test]
fn sessions_with_many_keys_expire_in_separate_entries() {
    let (mut cluster, leader) = Cluster::led();
    cluster.await_state(leader, |state| state.level() >= HISTORY_LEVEL);
    for nonce in 1..=4 {
        let open = Command::SessionOpen { ttl_ms: 3_000, nonce, label: Bytes::new() };
        cluster.propose(leader, Origin::NONE, &open);
    }
    for session in 1..=4 {
        let put =
            |at| Operation::put_for(Lifetime::Session(session), format!("{session}/{at}"), "");
        let puts: Vec<_> = (0..2_100).map(put).collect();
        cluster.execute(leader, &Command::Transaction { operations: encode_operations(&puts) });
    }
    let before = cluster.read(leader, State::applied_index);
    assert_eq!(cluster.read(leader, State::keys), 4 * 2_100);
    cluster.await_state(leader, |state| state.sessions_count() == 0);
    assert_eq!(cluster.read(leader, State::applied_index), before + 2);
}

/// Regression: sessions spent the keys of every tick, so a lease outlived all their deletes.
#[test]
fn lease_expires_between_sessions_with_many_keys() {
    let (mut cluster, leader) = Cluster::led();
    cluster.await_state(leader, |state| state.level() >= LEASE_LEVEL);
    for nonce in 1..=6 {
        let open = Command::SessionOpen { ttl_ms: 3_000, nonce, label: Bytes::new() };
        cluster.propose(leader, Origin::NONE, &open);
    }
    let grant = LeaseCommand::Grant { id: 7, ttl_s: 3, remaining_ms: u64::MAX };
    cluster.execute(leader, &Command::Lease(grant));
    for (batch, session) in (1..=6).chain(1..=6).enumerate() {
        let put = |at| Operation::put_for(Lifetime::Session(session), format!("{batch}/{at}"), "");
        let puts: Vec<_> = (0..2_100).map(put).collect();
        cluster.execute(leader, &Command::Transaction { operations: encode_operations(&puts) });
    }
    assert_eq!(cluster.read(leader, |state| (state.keys(), state.leases_count())), (6 * 4_200, 1));
    cluster.await_state(leader, |state| state.leases_count() == 0);
    assert!(cluster.read(leader, State::keys) >= 3 * 4_200);
}
