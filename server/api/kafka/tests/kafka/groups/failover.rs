//! Groups when the coordinator moves, is isolated or restarts.

use std::sync::Arc;
use std::time::Duration;

use kafka_protocol::ResponseError::{
    self, CoordinatorNotAvailable, FencedInstanceId, IllegalGeneration, NotCoordinator,
};

use super::{Consumer, committed, coordinator_among, form, restart_all, run, stable_pair, state};
use crate::harness::{Brokers, wait_ms};

/// Isolates the coordinator, and returns its successor.
async fn depose(brokers: &Brokers) -> u64 {
    let old = brokers.leader();
    brokers.cluster().isolate(old);
    coordinator_among(brokers, &[old % 3 + 1, (old + 1) % 3 + 1]).await
}

#[track_caller]
fn assert_retriable<T: std::fmt::Debug>(result: &Result<T, ResponseError>) {
    assert!(matches!(result, Err(NotCoordinator | CoordinatorNotAvailable)), "{result:?}");
}

#[test]
fn stable_group_survives_a_failover_without_a_rebalance() {
    run(3, async |brokers| {
        let [mut a, mut b] = stable_pair(brokers).await;
        a.commit(7).await.unwrap();
        wait_ms(5_000).await;
        let new = depose(brokers).await;
        wait_ms(5_000).await;
        brokers.cluster().end_isolation();
        wait_ms(500).await;
        assert_eq!(a.heartbeat().await, Err(NotCoordinator));
        (a.client, b.client) = (brokers.connect(new), brokers.connect(new));
        assert_eq!([a.heartbeat().await, b.heartbeat().await, b.commit(8).await], [Ok(()); 3]);
        assert_eq!(b.sync(&[]).await.unwrap(), "b");
    });
}

#[test]
fn isolated_coordinator_neither_commits_nor_serves_stale_offsets() {
    run(3, async |brokers| {
        let [mut a, mut b] = stable_pair(brokers).await;
        a.commit(1).await.unwrap();
        let (mut reader, mut late_reader) = (brokers.client(), brokers.client());
        // Both requests arrive while the node still considers itself the leader. The commit comes
        // later, so that the read does not merely share its failure.
        let write = async {
            wait_ms(10).await;
            a.commit(2).await
        };
        let (new, read, written) =
            tokio::join!(biased; depose(brokers), committed(&mut reader), write);
        assert_retriable(&read);
        assert_retriable(&written);
        b.client = brokers.connect(new);
        assert_eq!(committed(&mut b.client).await, Ok(1));
        b.commit(3).await.unwrap();
        assert_retriable(&committed(&mut late_reader).await);
        brokers.cluster().end_isolation();
        wait_ms(2_000).await;
        assert_eq!(committed(&mut brokers.client()).await, Ok(3));
    });
}

#[test]
fn waiting_join_ends_when_the_coordinator_moves() {
    run(3, async |brokers| {
        let [mut a, _b] = stable_pair(brokers).await;
        a.begin_join().await;
        let started = brokers.cluster().now_ms();
        depose(brokers).await;
        assert_retriable(&a.end_join().await);
        assert!(brokers.cluster().now_ms() < started + 5_000, "before any member expires");
    });
}

#[test]
fn generation_without_assignments_continues_on_the_next_coordinator() {
    run(3, async |brokers| {
        let [mut a, mut b] = stable_pair(brokers).await;
        a.begin_join().await;
        b.join().await.unwrap();
        let new = depose(brokers).await;
        (a.client, b.client) = (brokers.connect(new), brokers.connect(new));
        assert_eq!(a.commit(1).await, Err(IllegalGeneration));
        let joined = a.join().await.unwrap();
        assert_eq!((joined.generation_id, joined.members.len()), (3, 2));
        b.begin_sync(&[]).await;
        a.sync(&[(&b.id(), "new")]).await.unwrap();
        assert_eq!(b.end_sync().await.unwrap(), "new");
    });
}

#[test]
fn members_that_died_in_a_failover_expire_without_a_request_for_their_group() {
    run(3, async |brokers| {
        stable_pair(brokers).await;
        depose(brokers).await;
        wait_ms(7_000).await;
        assert_eq!(state(brokers).await, "Empty 0");
    });
}

#[test]
fn paused_coordinator_expires_no_member() {
    run(1, async |brokers| {
        let [mut a, _b] = stable_pair(brokers).await;
        tokio::time::advance(Duration::from_mins(1)).await;
        a.keep_alive(2, Ok(())).await;
    });
}

#[test]
fn restart_of_all_nodes_keeps_members_offsets_and_fences() {
    run(3, async |brokers| {
        let [mut a, _] = form(["a", "b"].map(|it| Consumer::with_instance(brokers, it))).await;
        let mut next = Consumer::with_instance(brokers, "a");
        next.join().await.unwrap();
        next.commit(4).await.unwrap();
        let service = Arc::downgrade(&brokers.service(brokers.leader()));
        restart_all(brokers).await;
        (a.client, next.client) = (brokers.client(), brokers.client());
        assert_eq!((a.heartbeat().await, next.heartbeat().await), (Err(FencedInstanceId), Ok(())));
        assert_eq!(next.sync(&[]).await.unwrap(), "a");
        assert_eq!(committed(&mut next.client).await, Ok(4));
        assert_eq!(service.strong_count(), 0, "no task outlives its replica");
    });
}
