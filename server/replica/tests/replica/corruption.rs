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
