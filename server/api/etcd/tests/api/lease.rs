//! The Lease service.

use std::time::Duration;

use etcd::errors;
use etcd_api::{
    LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesResponse, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse, PutRequest, RangeRequest,
};

use crate::auth::{enable, log_in};
use crate::client::Client;
use crate::harness::{Cluster, single_node};

async fn time_to_live(client: &Client, id: i64) -> LeaseTimeToLiveResponse {
    client.call("Lease/LeaseTimeToLive", LeaseTimeToLiveRequest { id, keys: true }).await.unwrap()
}

async fn attach(client: &Client, key: &'static str, lease: i64) {
    client.write(PutRequest { lease, ..PutRequest::new(key, "") }).await.unwrap();
}

/// Returns the lease ID of each key at `revision`.
async fn leases_of_keys(client: &Client, revision: i64) -> Vec<i64> {
    let response =
        client.range(RangeRequest { revision, ..RangeRequest::new("a", "z") }).await.unwrap();
    response.kvs.iter().map(|kv| kv.lease).collect()
}

#[tokio::test]
async fn grant_checks_the_ttl_and_the_id() {
    let (_cluster, client) = single_node().await;
    let chosen = client.grant(0, -5).await.unwrap();
    assert!(chosen.id > 0);
    assert_eq!((chosen.ttl, chosen.header.unwrap().revision), (2, 1));
    assert_eq!(client.grant(i64::MIN, 9_000_000_000).await.unwrap().id, i64::MIN);
    assert_eq!(client.grant(i64::MIN, 5).await, Err(errors::LEASE_EXIST));
    assert_eq!(client.grant(1, 9_000_000_001).await, Err(errors::LEASE_TTL_TOO_LARGE));
    assert_eq!(time_to_live(&client, i64::MIN).await.granted_ttl, 9_000_000_000);
}

#[tokio::test]
async fn revoked_lease_is_unknown_and_its_id_is_free() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(cluster.follower()).await;
    client.grant(7, 600).await.unwrap();
    client.revoke(7).await.unwrap();
    assert_eq!(client.revoke(7).await, Err(errors::LEASE_NOT_FOUND));
    let unknown = time_to_live(&client, 7).await;
    assert_eq!((unknown.id, unknown.ttl, unknown.granted_ttl), (7, -1, 0));
    client.grant(7, 900).await.unwrap();
    assert_eq!(time_to_live(&client, 7).await.granted_ttl, 900);
}

#[tokio::test]
async fn keep_alive_stream_responds_in_order_and_survives_an_unknown_lease() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(cluster.follower()).await;
    client.grant(1, 600).await.unwrap();
    client.grant(3, 60).await.unwrap();
    let mut stream = client.stream::<LeaseKeepAliveResponse>("Lease/LeaseKeepAlive").await;
    (1..=3).for_each(|id| stream.send(LeaseKeepAliveRequest { id }));
    stream.close();
    for expected in [(1, 600), (2, 0), (3, 60)] {
        let response = stream.message().await;
        assert_eq!((response.id, response.ttl), expected);
    }
    assert_eq!(stream.next().await, Ok(None));
}

#[tokio::test]
async fn list_is_ordered_by_expiry_and_omits_expired_leases() {
    let (cluster, client) = single_node().await;
    for (id, ttl) in [(1, 9_000), (2, 2), (3, 600)] {
        client.grant(id, ttl).await.unwrap();
    }
    cluster.advance(Duration::from_secs(3)).await;
    let list: LeaseLeasesResponse = client.call("Lease/LeaseLeases", ()).await.unwrap();
    assert_eq!(list.leases.iter().map(|lease| lease.id).collect::<Vec<_>>(), [3, 1]);
}

#[tokio::test]
async fn revocation_and_expiry_delete_the_attached_keys_in_one_revision() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client(cluster.follower()).await;
    client.grant(-1, 600).await.unwrap();
    client.grant(2, 5).await.unwrap();
    for (key, lease) in [("b", -1), ("a", -1), ("c", -1), ("c", 2), ("d", 2)] {
        attach(&client, key, lease).await;
    }
    assert_eq!(time_to_live(&client, -1).await.keys, ["a", "b"]);
    assert_eq!(client.revoke(-1).await.unwrap().header.unwrap().revision, 7);
    assert_eq!(leases_of_keys(&client, 0).await, [2, 2]);
    cluster.advance(Duration::from_secs(6)).await;
    assert_eq!(leases_of_keys(&client, 0).await, [0; 0]);
    assert_eq!(time_to_live(&client, 2).await.header.unwrap().revision, 8);
    assert_eq!(leases_of_keys(&client, 6).await, [-1, -1, 2, 2]);
}

#[tokio::test]
async fn lease_calls_need_permissions_on_the_attached_keys() {
    let cluster = Cluster::start(3).await;
    let anonymous = enable(&cluster).await;
    assert_eq!(anonymous.grant(1, 60).await, Err(errors::USER_EMPTY));
    let client = cluster.client(cluster.follower()).await;
    let (root, app) = (log_in(&client, "root").await, log_in(&client, "app").await);
    let denied = Some(errors::PERMISSION_DENIED);
    for (id, ttl, key, error) in
        [(1, 600, "app/a", None), (2, 60, "b", denied.clone()), (3, 600, "c", denied)]
    {
        root.grant(id, ttl).await.unwrap();
        attach(&root, key, id).await;
        for (keys, error) in [(false, None), (true, error.clone())] {
            let request = LeaseTimeToLiveRequest { id, keys };
            assert_eq!(app.call::<()>("Lease/LeaseTimeToLive", request).await.err(), error);
        }
        assert_eq!(app.call::<()>("Lease/LeaseLeases", ()).await.err(), error);
        let keep_alive = LeaseKeepAliveRequest { id };
        assert_eq!(app.call::<()>("Lease/LeaseKeepAlive", keep_alive).await.err(), error);
        assert_eq!(app.revoke(id).await.err(), error);
    }
}

/// Regression: the node read no more keep-alives once their responses could not be sent.
#[tokio::test]
async fn keep_alives_count_while_the_client_reads_no_responses() {
    let (cluster, client) = single_node().await;
    client.grant(1, 600).await.unwrap();
    cluster.advance(Duration::from_secs(5)).await;
    let mut stream = client.stream::<LeaseKeepAliveResponse>("Lease/LeaseKeepAlive").await;
    // The responses to these requests exceed the client's flow control window of 64 KiB.
    (0..3_500).for_each(|_| stream.send(LeaseKeepAliveRequest { id: i64::MIN }));
    stream.send(LeaseKeepAliveRequest { id: 1 });
    while let ttl @ ..598 = time_to_live(&client, 1).await.ttl {
        assert!(ttl > 585, "the last keep-alive was not read");
        cluster.advance(Duration::from_millis(10)).await;
    }
}
