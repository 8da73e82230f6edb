//! A large range delete and its purge cause no leader change.

use client::{KeyRange, Operation};
use tests::cluster::{Cluster, WAIT_TIMEOUT};

use super::{PROGRAM, run, transactions};

/// Number of keys to delete. Purging this many in one event-loop iteration would block a node for
/// about a second.
const KEYS: u64 = 300_000;
const TRANSACTION_KEYS: usize = 2_000;

/// A long election timeout, because the default causes spurious elections on a busy machine.
const FLAGS: [&str; 4] = ["--slot-bytes", "8MiB", "--election-timeout-ms", "3000"];

fn key(number: u64) -> String {
    format!("{number:08}")
}

#[test]
fn large_delete_does_not_depose_the_leader() {
    run(async {
        let cluster = Cluster::start(PROGRAM, 3, &FLAGS);
        let client = transactions::ready(&cluster).await.with_timeout(WAIT_TIMEOUT);
        for first in (0..KEYS).step_by(TRANSACTION_KEYS) {
            let puts = (first..).take(TRANSACTION_KEYS).map(|at| Operation::put(key(at), "1"));
            client.transaction(puts).await.unwrap();
        }
        let leader = cluster.leader().await;
        let term = cluster.status(leader).await.unwrap().term;
        assert_eq!(client.delete_range(KeyRange::all()).await.unwrap().deleted, KEYS);
        assert!(client.get(key(KEYS - 1)).await.unwrap().item.is_none());
        // The leader applies this put only after it has purged the whole range.
        client.put(key(KEYS - 1), "2").await.unwrap();
        assert_eq!(cluster.status(leader).await.unwrap().keys, 1);
        assert_eq!(cluster.leader().await, leader);
        assert_eq!(cluster.status(leader).await.unwrap().term, term);
    });
}
