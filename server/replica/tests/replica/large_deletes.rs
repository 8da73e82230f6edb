//! A large delete commits at once, and every node purges its keys between other work.

use bytes::Bytes;
use protocol::Operation;
use replica::Answer;
use state::{Command, HISTORY_LEVEL, Origin, Outcome, encode_operations};

use crate::cluster::Cluster;

const KEYS: u64 = 1_000;

fn key(number: u64) -> String {
    format!("range/{number:03}")
}

fn unpurged(cluster: &mut Cluster, id: u64) -> u64 {
    cluster.node(id).state().read().unpurged()
}

/// Returns a cluster that has just acknowledged the delete of `KEYS` keys, and its leader.
fn after_delete() -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led();
    (1..=3).for_each(|id| cluster.node(id).remove_in_portions_of(8));
    let level = |cluster: &mut Cluster| cluster.node(leader).state().read().level();
    cluster.run_until(|cluster| (level(cluster) >= HISTORY_LEVEL).then_some(()));
    for first in (0..KEYS).step_by(100) {
        let puts: Vec<_> = (first..first + 100).map(|at| Operation::put(key(at), "")).collect();
        let fill = Command::Transaction { operations: encode_operations(&puts) };
        let request = cluster.propose(leader, Origin::NONE, &fill);
        cluster.answer(leader, request);
    }
    let delete = Command::DeleteRange { start: "range/".into(), end: Some("range0".into()) };
    let request = cluster.propose(leader, Origin::NONE, &delete);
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

/// A read waits for the commit index that the followers know, so an early commit would block reads.
#[test]
fn put_that_waits_for_the_purge_is_announced_only_after_it_is_applied() {
    let (mut cluster, leader) = after_delete();
    let put = Command::Put { key: key(KEYS - 1).into(), value: Bytes::new() };
    let request = cluster.propose(leader, Origin::NONE, &put);
    (0..50).for_each(|_| cluster.step());
    let is_waiting = |cluster: &mut Cluster, id| cluster.node(id).state().read().is_within_entry();
    assert!((1..=3).all(|id| is_waiting(&mut cluster, id) == (id == leader)));
    assert!(matches!(cluster.answer(leader, request), Answer::Outcome(Outcome::Put { .. })));
}

#[test]
fn node_that_restarts_during_the_purge_shows_none_of_the_keys() {
    let (mut cluster, leader) = after_delete();
    let follower = leader % 3 + 1;
    cluster.run_until(|cluster| (unpurged(cluster, follower) > 0).then_some(()));
    cluster.restart(follower);
    let hashes = |cluster: &mut Cluster, id| {
        let state = cluster.node(id).state();
        let state = state.read();
        (state.applied_index(), state.hash(), state.hash_history())
    };
    cluster.run_until(|it| (hashes(it, follower).0 == hashes(it, leader).0).then_some(()));
    assert_eq!(hashes(&mut cluster, follower), hashes(&mut cluster, leader));
    assert_eq!(cluster.node(follower).state().read().keys(), 0);
}
