//! A large range delete neither blocks reads nor causes a leader change.

use client::{KeyRange, Operation};
use tests::cluster::{Cluster, WAIT_TIMEOUT};

use super::{PROGRAM, run, transactions};

/// Number of keys to delete. Deleting this many in one event-loop iteration would block a node for
/// about a second.
const KEYS: u64 = 300_000;
const TRANSACTION_KEYS: usize = 2_000;

/// A long election timeout, because the default causes spurious elections on a busy machine.
const FLAGS: [&str; 4] = ["--slot-bytes", "8MiB", "--election-timeout-ms", "3000"];

fn key(number: u64) -> String {
    format!("{number:08}")
}

/// Whether the leader is partway through applying a large entry. Small entries never show as
/// committed but unapplied, because the leader applies them before it reports its status.
async fn is_applying(cluster: &Cluster, leader: u64) -> bool {
    let status = cluster.status(leader).await;
    status.is_some_and(|status| status.commit_index > status.applied_index)
}

#[test]
fn large_delete_does_not_block_reads_or_depose_the_leader() {
    run(async {
        let cluster = Cluster::start(PROGRAM, 3, &FLAGS);
        let client = transactions::ready(&cluster).await.with_timeout(WAIT_TIMEOUT);
        for first in (0..KEYS).step_by(TRANSACTION_KEYS) {
            let puts = (first..).take(TRANSACTION_KEYS).map(|at| Operation::put(key(at), "1"));
            client.transaction(puts).await.unwrap();
        }
        let leader = cluster.leader().await;
        let term = cluster.status(leader).await.unwrap().term;
        let (writer, mut gets) = (client.clone(), 0);
        let delete = tokio::spawn(async move { writer.delete_range(KeyRange::all()).await });
        while !delete.is_finished() {
            let begins_within = is_applying(&cluster, leader).await;
            let found = client.get(key(gets)).await.unwrap();
            if begins_within && is_applying(&cluster, leader).await {
                assert!(found.item.is_some(), "a partial delete must not be visible");
                gets += 1;
            }
        }
        assert_eq!(delete.await.unwrap().unwrap().deleted, KEYS);
        assert!(gets > 0, "nothing was read while the leader applied the delete");
        assert!(client.get(key(KEYS - 1)).await.unwrap().item.is_none());
        assert_eq!(cluster.leader().await, leader);
        assert_eq!(cluster.status(leader).await.unwrap().term, term);
    });
}
