//! The Lock and Election services.

use std::time::Duration;

use bytes::Bytes;
use etcd::{Code, Status};
use etcd_api::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse,
    LeaseLeasesResponse, LockRequest, LockResponse, ProclaimRequest, ProclaimResponse,
    RangeRequest, ResignRequest, ResignResponse, UnlockRequest, UnlockResponse,
};
use tokio::task::yield_now;
use tokio::time::{sleep, timeout};

use crate::client::{Client, HANG_TIMEOUT, Stream};
use crate::harness::{Cluster, single_node};

/// Connects to a node, and grants leases with the IDs 1, 2, 3 and -255.
async fn with_leases(cluster: &Cluster, node: u64) -> Client {
    let client = cluster.client(node).await;
    for id in [1, 2, 3, -255] {
        client.grant(id, 1_000).await.unwrap();
    }
    client
}

/// Waits until this many clients hold or await the lock or election named `n`.
async fn await_contenders(client: &Client, count: i64) {
    let poll = async {
        while client.range(RangeRequest::new("n/", "n0")).await.unwrap().count != count {
            sleep(Duration::from_millis(1)).await;
        }
    };
    timeout(HANG_TIMEOUT, poll).await.expect("the queue reaches the length");
}

async fn lock(client: &Client, lease: i64) -> Stream<LockResponse> {
    client.server_stream("/v3lockpb.Lock/Lock", LockRequest { name: "n".into(), lease }).await
}

async fn unlock(client: &Client, key: Bytes) -> i64 {
    let response = client.call::<UnlockResponse>("/v3lockpb.Lock/Unlock", UnlockRequest { key });
    response.await.unwrap().header.unwrap().revision
}

async fn campaign(client: &Client, lease: i64, value: &'static str) -> Stream<CampaignResponse> {
    let request = CampaignRequest { name: "n".into(), lease, value: value.into() };
    client.server_stream("/v3electionpb.Election/Campaign", request).await
}

async fn proclaim(client: &Client, leader: Option<LeaderKey>) -> Result<(), Status> {
    let request = ProclaimRequest { leader, value: "proclaimed".into() };
    client.call::<ProclaimResponse>("/v3electionpb.Election/Proclaim", request).await.map(drop)
}

async fn leader_value(client: &Client) -> Result<Bytes, Status> {
    let request = LeaderRequest { name: "n".into() };
    let response: LeaderResponse = client.call("/v3electionpb.Election/Leader", request).await?;
    Ok(response.kv.unwrap().value)
}

fn unknown<T>(message: &'static str) -> Result<T, Status> {
    Err(Status::new(Code::Unknown, message))
}

#[tokio::test]
async fn lock_passes_through_its_waiters_in_order_across_nodes() {
    let cluster = Cluster::start(3).await;
    let (first, second) = (with_leases(&cluster, 1).await, cluster.client(2).await);
    let mut held = lock(&first, -255).await.message().await.key;
    assert_eq!(held, "n/-ff");
    assert_eq!(lock(&second, -255).await.message().await.key, held, "a lease holds its lock");
    let mut waiters = Vec::new();
    for (lease, count) in [(2, 2), (1, 3)] {
        waiters.push((lease, lock(&second, lease).await));
        await_contenders(&first, count).await;
    }
    for (lease, mut waiter) in waiters {
        let released = unlock(&first, held).await;
        let granted = waiter.message().await;
        assert_eq!(granted.header.unwrap().revision, released);
        held = granted.key;
        assert_eq!(held, format!("n/{lease}"));
    }
}

#[tokio::test]
async fn canceled_waiter_leaves_the_queue_and_its_successor_keeps_waiting() {
    let cluster = Cluster::start(1).await;
    let client = with_leases(&cluster, 1).await;
    let held = lock(&client, 1).await.message().await.key;
    let canceled = lock(&client, 2).await;
    await_contenders(&client, 2).await;
    let mut last = lock(&client, 3).await;
    await_contenders(&client, 3).await;
    drop(canceled);
    await_contenders(&client, 2).await;
    let released = unlock(&client, held).await;
    assert_eq!(last.message().await.header.unwrap().revision, released);
}

/// Regression: the cleanup of a canceled call deleted the key that a retry under the same lease had
/// just been granted, so that two clients held the lock.
#[tokio::test]
async fn canceled_call_does_not_release_the_lock_of_its_retry() {
    let cluster = Cluster::start(3).await;
    let client = with_leases(&cluster, cluster.leader()).await;
    for yields in 0..20 {
        let canceled = lock(&client, 1).await;
        for _ in 0..yields {
            yield_now().await;
        }
        drop(canceled);
        let held = lock(&client, 1).await.message().await.key;
        cluster.advance(Duration::from_millis(200)).await;
        assert_eq!(client.get(held.clone()).await.unwrap().count, 1);
        unlock(&client, held).await;
    }
}

#[tokio::test]
async fn canceled_lock_without_a_lease_revokes_the_lease_that_it_was_granted() {
    let cluster = Cluster::start(3).await;
    let (node, follower) = (cluster.leader(), cluster.follower());
    let client = cluster.client(node).await;
    let held = lock(&client, 0).await.message().await.key;
    let canceled = lock(&cluster.client(follower).await, 0).await;
    await_contenders(&client, 2).await;
    drop(canceled);
    await_contenders(&client, 1).await;
    unlock(&client, held).await;
    let leases = async || {
        let listed = client.call::<LeaseLeasesResponse>("Lease/LeaseLeases", ()).await;
        listed.unwrap().leases.len()
    };
    for _ in 0..1_000 {
        if leases().await == 1 {
            return;
        }
    }
    panic!("the lease of the canceled call was not revoked");
}

/// Regression: the cleanup of a canceled waiter deleted the key that its retry had taken over, so
/// the retry failed although its lease was alive.
#[tokio::test]
async fn canceled_waiter_does_not_evict_its_retry() {
    let cluster = Cluster::start(1).await;
    let client = with_leases(&cluster, 1).await;
    let held = lock(&client, 1).await.message().await.key;
    let canceled = lock(&client, 2).await;
    await_contenders(&client, 2).await;
    let mut retry = lock(&client, 2).await;
    let taken_over = async { while client.get("n/2").await.unwrap().kvs[0].version == 1 {} };
    timeout(HANG_TIMEOUT, taken_over).await.expect("the retry rewrites the key");
    drop(canceled);
    cluster.advance(Duration::from_millis(500)).await;
    unlock(&client, held).await;
    assert_eq!(retry.message().await.key, "n/2");
}

#[tokio::test]
async fn waiter_whose_lease_has_ended_does_not_win() {
    let cluster = Cluster::start(1).await;
    let client = with_leases(&cluster, 1).await;
    lock(&client, 1).await.message().await;
    let (mut locker, mut candidate) = (lock(&client, 2).await, campaign(&client, 3, "v").await);
    await_contenders(&client, 3).await;
    for lease in [2, 3, 1] {
        client.revoke(lease).await.unwrap();
    }
    assert_eq!(locker.next().await, unknown("mutex: session is expired"));
    assert_eq!(candidate.next().await, unknown("election: not leader"));
}

#[tokio::test]
async fn lock_without_a_lease_gets_one_and_an_unknown_lease_fails() {
    let (cluster, client) = single_node().await;
    let missing = lock(&client, 7).await.next().await;
    assert_eq!(missing, unknown("etcdserver: requested lease not found"));
    lock(&client, 0).await.message().await;
    cluster.advance(Duration::from_secs(61)).await;
    await_contenders(&client, 0).await;
}

#[tokio::test]
async fn observer_sees_each_leader_and_each_proclaimed_value() {
    let cluster = Cluster::start(1).await;
    let client = with_leases(&cluster, 1).await;
    assert_eq!(leader_value(&client).await, unknown("election: no leader"));
    let request = LeaderRequest { name: "n".into() };
    let mut observer: Stream<LeaderResponse> =
        client.server_stream("/v3electionpb.Election/Observe", request).await;
    let first = campaign(&client, 1, "first").await.message().await.leader;
    assert_eq!(observer.message().await.kv.unwrap().value, "first");
    let mut second = campaign(&client, 2, "second").await;
    await_contenders(&client, 2).await;
    assert_eq!(proclaim(&client, first.clone()).await, Ok(()));
    assert_eq!(observer.message().await.kv.unwrap().value, "proclaimed");

    let resign = ResignRequest { leader: first.clone() };
    client.call::<ResignResponse>("/v3electionpb.Election/Resign", resign).await.unwrap();
    assert_eq!(second.message().await.leader.unwrap().key, "n/2");
    assert_eq!(observer.message().await.kv.unwrap().value, "second");
    assert_eq!(proclaim(&client, first).await, unknown("election: not leader"));
    assert_eq!(proclaim(&client, None).await, unknown("\"leader\" field must be provided"));

    campaign(&client, 2, "again").await.message().await;
    assert_eq!(leader_value(&client).await.unwrap(), "again");
}

/// Regression: a waiter at a partitioned node never learned that it had reached the head of the
/// queue, and blocked all others.
#[tokio::test]
async fn waiter_at_a_partitioned_node_fails_and_keeps_its_place_at_another() {
    let cluster = Cluster::start(3).await;
    let (client, node) = (with_leases(&cluster, cluster.leader()).await, cluster.follower());
    let held = lock(&client, 1).await.message().await;
    let mut stranded = lock(&cluster.client(node).await, 2).await;
    await_contenders(&client, 2).await;
    let _later = lock(&client, 3).await;
    await_contenders(&client, 3).await;
    cluster.advance(Duration::from_secs(1)).await;
    cluster.simulated().isolate(node);
    unlock(&client, held.key).await;
    cluster.advance(Duration::from_secs(6)).await;
    assert_eq!(stranded.next().await.unwrap_err().code(), Code::Unavailable);
    assert_eq!(lock(&client, 2).await.message().await.key, "n/2");
}

#[tokio::test]
async fn lock_call_that_a_partitioned_node_has_failed_never_joins_the_queue() {
    let cluster = Cluster::start(3).await;
    let (client, node) = (with_leases(&cluster, cluster.leader()).await, cluster.follower());
    let stranded = cluster.client(node).await;
    cluster.simulated().isolate(node);
    cluster.advance(Duration::from_secs(6)).await;
    assert_eq!(lock(&stranded, 1).await.next().await.unwrap_err().code(), Code::Unavailable);
    cluster.simulated().reconnect();
    cluster.advance(Duration::from_secs(3)).await;
    await_contenders(&client, 0).await;
}
