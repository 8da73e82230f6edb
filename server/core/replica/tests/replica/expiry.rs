//! The leader expires keys in bounded batches between client writes.

use std::collections::BTreeMap;
use std::ops::Range;

use protocol::{Lifetime, Operation};
use replica::Answer;
use state::{Command, EXPIRY_BATCH_LEVEL, Origin, Outcome, encode_operations};

use crate::cluster::Cluster;

/// The keys per batch: half of the apply budget of a turn.
const BATCH_KEYS: u64 = 20;

fn cluster() -> (Cluster, u64) {
    let (mut cluster, leader) =
        Cluster::led_with(|settings| settings.tuning.turn_keys = 2 * BATCH_KEYS);
    cluster.await_state(leader, |state| state.level() >= EXPIRY_BATCH_LEVEL);
    (cluster, leader)
}

/// Puts keys that are due immediately, and returns the request ID.
fn put_expired(cluster: &mut Cluster, leader: u64, numbers: Range<u64>) -> u64 {
    let put = |number| Operation::put_for(Lifetime::Millis(0), format!("ttl/{number}"), "");
    let operations = encode_operations(&numbers.map(put).collect::<Vec<_>>());
    cluster.propose(leader, Origin::NONE, &Command::Transaction { operations })
}

fn ttl_keys(cluster: &mut Cluster, id: u64) -> u64 {
    cluster.node(id).state().read().expiring_keys(u64::MAX)
}

/// Regression: all due keys were deleted in one revision, which stalled writes for 430 ms when
/// 100,000 keys expired.
#[test]
fn writes_proceed_between_the_batches_of_a_mass_expiry() {
    let (mut cluster, leader) = cluster();
    let requests =
        (0..10).map(|part| put_expired(&mut cluster, leader, part * 100..(part + 1) * 100));
    let last = requests.last().unwrap();
    cluster.answer(leader, last);
    let mut writes_during_expiry = 0;
    for _ in 0..500 {
        let request = cluster.put(leader);
        assert!(matches!(cluster.answer(leader, request), Answer::Outcome(Outcome::Put { .. })));
        match ttl_keys(&mut cluster, leader) {
            0 => break,
            1..1_000 => writes_during_expiry += 1,
            _ => {}
        }
    }
    assert_eq!(ttl_keys(&mut cluster, leader), 0);
    assert!(writes_during_expiry >= 20, "{writes_during_expiry}");
    let (state, mut deletes) = (cluster.node(leader).state(), BTreeMap::<u64, u64>::new());
    for change in state.read().changes_after(1.into()).unwrap() {
        *deletes.entry(change.revision).or_default() += u64::from(change.after.is_none());
    }
    assert_eq!(deletes.values().max(), Some(&BATCH_KEYS));
}

#[test]
fn new_leader_continues_a_mass_expiry() {
    let (mut cluster, leader) = cluster();
    for part in 0..10 {
        put_expired(&mut cluster, leader, part * 100..(part + 1) * 100);
    }
    cluster.run_until(|cluster| (ttl_keys(cluster, leader) == 1_000).then_some(()));
    cluster.run_until(|cluster| (ttl_keys(cluster, leader) < 900).then_some(()));
    cluster.isolate(leader);
    let other = leader % 3 + 1;
    assert!(ttl_keys(&mut cluster, other) > 0);
    cluster.run_until(|cluster| (ttl_keys(cluster, other) == 0).then_some(()));
}

/// Clients add more than one batch of keys per commit, so one batch per round would fall behind.
#[test]
fn expiry_keeps_up_with_a_sustained_load() {
    let (mut cluster, leader) = cluster();
    let mut backlog_max = 0;
    for step in 0..1_500 {
        put_expired(&mut cluster, leader, step * 12..(step + 1) * 12);
        cluster.step();
        backlog_max = backlog_max.max(ttl_keys(&mut cluster, leader));
    }
    // 1,200 keys arrive between two checks.
    assert!(backlog_max < 2_000, "{backlog_max}");
}
