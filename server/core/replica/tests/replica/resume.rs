//! An interrupted snapshot transfer resumes at its offset.

use crate::cluster::Cluster;
use crate::space::{check_count, put, with_follower_behind};

/// Runs until the follower has requested a chunk beyond offset `bytes`.
fn receive(cluster: &mut Cluster, follower: u64, bytes: u64) {
    cluster.run_until(|cluster| {
        let pulls = &cluster.node(follower).outbox().pulls;
        pulls.last().is_some_and(|offset| *offset > bytes).then_some(())
    });
}

fn check_caught_up(cluster: &mut Cluster, keys: u64) {
    check_count(cluster, usize::try_from(keys).expect("the number is small"));
    cluster.assert_converges();
}

#[test]
fn snapshot_download_resumes_after_a_power_failure() {
    let (mut cluster, leader, follower, keys) = with_follower_behind();
    cluster.reconnect(follower);
    receive(&mut cluster, follower, 8 << 20);
    // While the follower is partitioned, the other nodes write newer checkpoints.
    cluster.isolate(follower);
    (0..100).for_each(|number| assert!(put(&mut cluster, leader, number)));
    cluster.restart(follower);
    receive(&mut cluster, follower, 0);
    let first = cluster.node(follower).outbox().pulls[0];
    assert!(first > 6 << 20, "8 MiB had arrived, and the transfer resumes from {first}");
    check_caught_up(&mut cluster, keys);
    // After a restart the follower has all data, and no partial download remains.
    cluster.restart(follower);
    check_caught_up(&mut cluster, keys);
    assert!(cluster.node(follower).outbox().pulls.is_empty());
}

#[test]
fn snapshot_download_resumes_on_a_new_link() {
    let (mut cluster, _, follower, keys) = with_follower_behind();
    cluster.reconnect(follower);
    receive(&mut cluster, follower, 8 << 20);
    cluster.reconnect(follower);
    check_caught_up(&mut cluster, keys);
    assert_eq!(cluster.node(follower).outbox().installs_begun(), 1);
}
