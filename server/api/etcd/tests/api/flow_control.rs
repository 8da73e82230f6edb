//! A stream that its client does not read blocks no other stream, because a proxy carries the calls
//! of many clients on one connection. A connection that is not read pauses as a whole.

use std::time::Duration;

use etcd_api::client::frame;
use etcd_api::{
    LeaseKeepAliveRequest, LeaseTimeToLiveRequest, LeaseTimeToLiveResponse, RangeRequest,
    RangeResponse, WatchCreateRequest, WatchRequest,
};
use tokio::time::timeout;

use crate::client::HANG_TIMEOUT;
use crate::harness::{Cluster, single_node};
use crate::raw::RawClient;

/// Twice the window of a test client's stream.
const VALUE_BYTES: usize = 128 << 10;

/// Requests `key` many times on a connection whose window stays closed, and waits until the replies
/// have reached the limit at which the connection's calls pause.
async fn stalled_connection(cluster: &Cluster) -> (RawClient, Vec<u32>) {
    let mut client = RawClient::connect(cluster.address(1)).await;
    let get = frame(&RangeRequest::new("key", ""));
    let streams = (0..200).map(|_| client.start("Range", &[], &get)).collect();
    client.flush().await;
    cluster.until(|| cluster.held_bytes() > 4 << 20).await;
    (client, streams)
}

/// Regression test: 4 MiB of replies that waited for their own windows paused all other calls.
#[tokio::test]
async fn unread_replies_block_no_other_call() {
    let (_cluster, client) = single_node().await;
    for number in 0..10 {
        client.put(format!("key/{number}"), vec![7; VALUE_BYTES]).await.unwrap();
    }
    let mut unread = Vec::new();
    for _ in 0..8 {
        let all = RangeRequest::new("k", "l");
        let mut stream = client.server_stream::<RangeResponse>("KV/Range", all).await;
        stream.begin().await;
        unread.push(stream);
    }
    client.put("other", "v").await.unwrap();
    client.grant(7, 60).await.unwrap();
    assert_eq!(client.get("key/0").await.unwrap().count, 1);
    for mut stream in unread {
        assert_eq!(stream.message().await.count, 10);
    }
}

/// Regression test: a watch stream reads no request while its responses are unread. The requests of
/// 16 such streams used up the connection's window, so that no other request could be sent.
#[tokio::test]
async fn requests_of_blocked_streams_block_no_other_request() {
    const STREAMS: u64 = 20;
    let (cluster, writer) = single_node().await;
    let start_revision = writer.put("key", vec![7; VALUE_BYTES]).await.unwrap();
    let (client, mut streams) = (cluster.client(1).await, Vec::new());
    for _ in 0..STREAMS {
        let replay = WatchCreateRequest { start_revision, ..WatchCreateRequest::new("key", "") };
        streams.push(client.watch(replay).await.0);
    }
    cluster.until(|| cluster.heaviest_client().sent_bytes >= STREAMS * 65_000).await;
    for stream in &mut streams {
        stream.send(WatchRequest::from(WatchCreateRequest::new(vec![7; 300_000], "")));
    }
    cluster.until(|| cluster.heaviest_client().received_bytes >= 4 << 20).await;
    client.put("other", vec![7; VALUE_BYTES]).await.unwrap();
    assert!(cluster.held_bytes() < STREAMS << 20, "{}", cluster.held_bytes());
}

#[tokio::test]
async fn unread_stream_is_bounded_and_blocks_no_other_call() {
    let (cluster, client) = single_node().await;
    let (mut stream, _) = client.watch(WatchCreateRequest::new("key", "")).await;
    for _ in 0..80 {
        client.put("key", vec![7; VALUE_BYTES]).await.unwrap();
    }
    assert!(cluster.held_bytes() < 6 << 20, "{}", cluster.held_bytes());
    let mut events = 0;
    while events < 80 {
        events += stream.message().await.events.len();
    }
}

#[tokio::test]
async fn unread_connection_pauses_its_calls() {
    let (cluster, other) = single_node().await;
    other.put("key", vec![7; VALUE_BYTES]).await.unwrap();
    let (mut client, streams) = stalled_connection(&cluster).await;
    other.put("other", "v").await.unwrap();
    assert!(cluster.held_bytes() < 16 << 20, "{}", cluster.held_bytes());
    client.grant(1 << 30);
    for stream in streams {
        assert_eq!(client.response(stream).await.message::<RangeResponse>().count, 1);
    }
}

/// Regression test: keep-alives waited behind unread replies, so the connection's leases expired.
#[tokio::test]
async fn unread_connection_still_renews_its_leases() {
    let (cluster, other) = single_node().await;
    other.grant(7, 600).await.unwrap();
    other.put("key", vec![7; VALUE_BYTES]).await.unwrap();
    let (mut client, _) = stalled_connection(&cluster).await;
    cluster.advance(Duration::from_secs(3)).await;
    let remaining_s = async || {
        let request = LeaseTimeToLiveRequest { id: 7, keys: false };
        other.call::<LeaseTimeToLiveResponse>("Lease/LeaseTimeToLive", request).await.unwrap().ttl
    };
    let before_s = remaining_s().await;
    let renewals = client.open("", &[(":path", "/etcdserverpb.Lease/LeaseKeepAlive")]);
    client.send(renewals, &frame(&LeaseKeepAliveRequest { id: 7 }), false);
    client.flush().await;
    timeout(HANG_TIMEOUT, async { while remaining_s().await <= before_s {} }).await.unwrap();
}
