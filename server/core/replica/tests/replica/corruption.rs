//! Replication from a leader whose log is corrupt.

use bytes::Bytes;
use replica::Answer;
use state::{Command, Outcome};

use crate::cluster::Cluster;
use crate::space::{check_count, put};

/// Flips a bit in the single copy of `bytes` in a node's log.
pub(crate) fn corrupt(cluster: &mut Cluster, id: u64, bytes: &[u8]) {
    let disk = cluster.disk(id);
    let found = disk.files().into_iter().filter(|file| file.starts_with("seg")).find_map(|file| {
        let content = disk.read_file(&file)?;
        let at = content.windows(bytes.len()).position(|window| window == bytes)?;
        Some((file, at))
    });
    let (file, at) = found.expect("the bytes are in the log");
    disk.flip_bit(&file, at as u64 * 8);
}

/// Writes a value while a follower is partitioned, restarts the other nodes to empty their caches,
/// and corrupts the value on the new leader. Returns the cluster, that leader and the follower.
fn with_corrupt_leader((mut cluster, leader): (Cluster, u64), keys: u64) -> (Cluster, u64, u64) {
    let away = leader % 3 + 1;
    (0..keys).for_each(|number| assert!(put(&mut cluster, leader, number)));
    check_count(&mut cluster, usize::try_from(keys).expect("the number is small"));
    cluster.isolate(away);
    let marker = b"a value that rots while the node runs";
    let (key, value) = (Bytes::from_static(b"marked"), Bytes::from_static(marker));
    cluster.execute(leader, &Command::Put { key, value });
    for id in (1..=3).filter(|id| *id != away) {
        cluster.restart(id);
    }
    let leader = cluster.leader();
    assert!(put(&mut cluster, leader, keys));
    corrupt(&mut cluster, leader, marker);
    (cluster, leader, away)
}

/// Corrupts the leader's log while a follower is partitioned, then reconnects the follower and
/// waits until it has caught up.
fn catch_up_past_corruption(led: (Cluster, u64), keys: u64) -> (Cluster, u64) {
    let (mut cluster, leader, away) = with_corrupt_leader(led, keys);
    cluster.reconnect(away);
    check_count(&mut cluster, usize::try_from(keys).expect("the number is small") + 2);
    (cluster, leader)
}

/// Regression: the leader exited when it could not read entries that a follower had missed.
#[test]
fn leader_with_a_corrupt_log_sends_a_snapshot() {
    let (mut cluster, leader) = catch_up_past_corruption(Cluster::led(), 10);
    assert_eq!(cluster.node(leader).outbox().offers, 1);
}

/// Regression: the leader repeatedly offered a checkpoint that ended before the corruption and did
/// not help the follower.
#[test]
fn leader_does_not_offer_a_snapshot_that_ends_before_the_damage() {
    let (mut cluster, leader) = catch_up_past_corruption(Cluster::led_with_short_logs(), 30);
    assert_eq!(cluster.node(leader).outbox().offers, 1);
}

/// Regression: a follower needed a snapshot to get past a corrupt entry on the leader. The leader
/// waited for a checkpoint at the end of its log, but could not commit that far without the
/// follower. The two live nodes served nothing.
#[test]
fn follower_needed_for_quorum_catches_up_past_corruption() {
    let (mut cluster, leader, away) = with_corrupt_leader(Cluster::led(), 10);
    cluster.isolate(6 - leader - away);
    let request = cluster.put(leader);
    cluster.step();
    cluster.reconnect(away);
    assert!(matches!(cluster.answer(leader, request), Answer::Outcome(Outcome::Put { .. })));
}

/// Puts keys while a follower is partitioned, until the other nodes have a checkpoint. They then
/// restart without reading the log before it. Returns the cluster, the follower and the key count.
fn with_deferred_log(before_restart: impl Fn(&mut Cluster, u64)) -> (Cluster, u64, usize) {
    let (mut cluster, leader) = Cluster::led_with_interval(2 << 20);
    let away = leader % 3 + 1;
    cluster.isolate(away);
    let mut keys = 0;
    while cluster.nodes().filter(|node| !node.engine().checkpoints().is_empty()).count() < 2 {
        assert!(put(&mut cluster, leader, keys));
        keys += 1;
    }
    cluster.settings.engine.defers_verification = true;
    cluster.settings.engine.scrub_bytes_per_second = 16 << 20;
    cluster.settings.checkpoint_interval_bytes = 1 << 30;
    for id in (1..=3).filter(|id| *id != away) {
        before_restart(&mut cluster, id);
        cluster.restart(id);
    }
    (cluster, away, usize::try_from(keys).expect("the number is small"))
}

#[test]
fn follower_catches_up_from_log_that_startup_has_not_read() {
    let (mut cluster, away, keys) = with_deferred_log(|_, _| ());
    let leader = cluster.leader();
    assert_eq!(cluster.node(leader).engine().status().log_start.index, 0);
    cluster.reconnect(away);
    check_count(&mut cluster, keys);
    assert_eq!(cluster.node(leader).outbox().offers, 0);
}

/// Without a new checkpoint, a fallback to the previous state would need the corrupt entries.
#[test]
fn corruption_in_deferred_log_causes_a_checkpoint() {
    let is_first = std::cell::Cell::new(true);
    let (mut cluster, away, keys) = with_deferred_log(|cluster, id| {
        if is_first.replace(false) {
            corrupt(cluster, id, &[3; 1_000]);
        }
    });
    let corrupted = if away == 1 { 2 } else { 1 };
    assert_eq!(cluster.node(corrupted).engine().status().faulty, 0);
    cluster
        .run_until(|it| (it.node(corrupted).engine().status().log_start.index > 0).then_some(()));
    cluster.reconnect(away);
    check_count(&mut cluster, keys);
}
