//! A large delete commits at once, and every node purges its keys between other work.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use protocol::{Lifetime, Operation};
use replica::{Answer, Input};
use state::{Command, HISTORY_LEVEL, Origin, Outcome, encode_operations};

use crate::cluster::Cluster;

const KEYS: u64 = 1_000;

fn key(number: u64) -> String {
    format!("range/{number:04}")
}

fn unpurged(cluster: &mut Cluster, id: u64) -> u64 {
    cluster.node(id).state().read().unpurged()
}

fn cluster() -> (Cluster, u64) {
    let (mut cluster, leader) = Cluster::led();
    (1..=3).for_each(|id| cluster.node(id).remove_in_portions_of(8));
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

/// A read waits for the commit index that the followers know, so an early commit would block reads.
#[test]
fn put_that_waits_for_the_purge_is_announced_only_after_it_is_applied() {
    let (mut cluster, leader) = after_delete();
    let put = Command::Put { key: key(KEYS - 1).into(), value: Bytes::new() };
    let request = cluster.propose(leader, Origin::NONE, &put);
    cluster.advance(50);
    let is_waiting = |cluster: &mut Cluster, id| {
        let applied = cluster.node(id).state().read().applied_index();
        cluster.node(id).raft().commit_index().0 > applied
    };
    assert!((1..=3).all(|id| is_waiting(&mut cluster, id) == (id == leader)));
    assert!(matches!(cluster.answer(leader, request), Answer::Outcome(Outcome::Put { .. })));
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

/// Regression: each delete began in the step that ended the previous purge, so no checkpoint could
/// start.
#[test]
fn state_can_be_checkpointed_between_consecutive_large_deletes() {
    let (mut cluster, leader) = cluster();
    for first in (0..KEYS).step_by(200) {
        propose_delete(&mut cluster, leader, first..first + 200);
        cluster.step();
    }
    let mut keys_when_settled = BTreeSet::new();
    cluster.run_until(|cluster| {
        let state = cluster.node(leader).state();
        let state = state.read();
        if state.unpurged() == 0 && !state.is_within_entry() {
            keys_when_settled.insert(state.keys());
        }
        keys_when_settled.contains(&0).then_some(())
    });
    assert!([200, 400, 600].iter().all(|keys| keys_when_settled.contains(keys)));
}
