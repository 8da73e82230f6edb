//! The memory of one client is charged to it, and costs the others nothing.

use std::time::Duration;

use etcd::Code;
use etcd_api::client::frame;
use etcd_api::{RangeRequest, WatchCreateRequest, WatchResponse};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use service::budget::Pool;
use tokio::time::{sleep, timeout};

use crate::auth;
use crate::client::{Client, HANG_TIMEOUT};
use crate::harness::Cluster;
use crate::raw::RawClient;

const BUDGET_BYTES: u64 = 4 << 20;

/// Regression test: streams without a login or a message took the whole budget.
#[tokio::test]
async fn streams_without_a_login_get_a_small_share() {
    let cluster = Cluster::with_budget(BUDGET_BYTES).await;
    let root = auth::log_in(&auth::enable(&cluster).await, "root").await;
    let (guest, mut streams) = (cluster.client(1).await, FuturesUnordered::new());
    for _ in 0..200 {
        let mut stream = guest.stream::<WatchResponse>("Watch/Watch").await;
        streams.push(async move { stream.next().await });
    }
    assert_eq!(streams.next().await.unwrap().unwrap_err().code(), Code::Unavailable);
    assert!(cluster.heaviest_client().memory_bytes < BUDGET_BYTES / 6);
    root.put("key", vec![7; 100_000]).await.unwrap();
}

#[tokio::test]
async fn streams_and_calls_of_a_connection_count_as_one_client() {
    let cluster = Cluster::start(1).await;
    let app = auth::log_in(&auth::enable(&cluster).await, "app").await;
    let _watches = [
        app.watch(WatchCreateRequest::new("app/a", "")).await,
        app.watch(WatchCreateRequest::new("app/b", "")).await,
    ];
    app.put("app/key", vec![7; 50_000]).await.unwrap();
    app.get("app/key").await.unwrap();
    app.get("app/other").await.unwrap();
    let usage = cluster.heaviest_client();
    assert_eq!((usage.user.as_deref(), usage.watches), (Some("app"), 2));
    assert!(
        usage.requests >= 4 && usage.received_bytes.min(usage.sent_bytes) > 50_000,
        "{usage:?}"
    );
}

/// Stores 2 MB, which is half of [`BUDGET_BYTES`], in the range from `k` to `l`.
async fn fill(client: &Client) {
    for number in 0..20 {
        client.put(format!("key/{number}"), vec![7; 100_000]).await.unwrap();
    }
}

/// Claims half of the budget for another client, until the budget has evicted a holder.
async fn claim_memory(cluster: &Cluster) {
    let review = async {
        while cluster.simulated().budget(1).evictions() == 0 {
            // Only a refusal since the last review evicts a stalled client.
            let waiting = cluster.simulated().service(1).reservation();
            waiting.has_room(Pool::Requests, 2 << 20);
            cluster.simulated().budget(1).review();
            tokio::task::yield_now().await;
        }
    };
    timeout(HANG_TIMEOUT, review).await.unwrap();
}

#[tokio::test]
async fn client_that_does_not_read_its_connection_is_disconnected_for_another() {
    let cluster = Cluster::with_budget(BUDGET_BYTES).await;
    let other = cluster.client(1).await;
    fill(&other).await;
    let mut hoarder = RawClient::connect(cluster.address(1)).await;
    let unread = hoarder.start("Range", &[], &frame(&RangeRequest::new("k", "l")));
    hoarder.until(unread, |response| !response.body.is_empty()).await;
    claim_memory(&cluster).await;
    assert_eq!(other.range(RangeRequest::new("k", "l")).await.unwrap().count, 20);
    assert_eq!(hoarder.go_away(1).await, unread);
}

/// Regression test: the budget closed a proxy's connection because of one client's unread list.
#[tokio::test]
async fn unread_list_is_reset_for_another_client_and_its_connection_stays_open() {
    let cluster = Cluster::with_budget(BUDGET_BYTES).await;
    let (proxy, other) = (cluster.client(1).await, cluster.client(1).await);
    fill(&other).await;
    let (mut watch, _) = proxy.watch(WatchCreateRequest::new("watched", "")).await;
    let mut unread = proxy.server_stream::<()>("KV/Range", RangeRequest::new("k", "l")).await;
    unread.begin().await;
    claim_memory(&cluster).await;
    assert_eq!(other.range(RangeRequest::new("k", "l")).await.unwrap().count, 20);
    assert_eq!(unread.next().await.unwrap_err().code(), Code::Unavailable);
    proxy.put("watched", "").await.unwrap();
    assert_eq!(watch.message().await.events.len(), 1);
}

/// Regression test: unread replies kept their memory while the other calls of their connection
/// waited for it.
#[tokio::test]
async fn unread_replies_stay_within_the_budget_and_yield_to_their_own_connection() {
    const BYTES_MAX: u64 = 16 << 20;
    let cluster = Cluster::with_budget(BYTES_MAX).await;
    let proxy = cluster.client(1).await;
    fill(&proxy).await;
    let list = || RangeRequest { limit: 5, ..RangeRequest::new("k", "l") };
    let mut unread = Vec::new();
    for _ in 0..40 {
        unread.push(proxy.server_stream::<()>("KV/Range", list()).await);
    }
    cluster.until(|| cluster.held_bytes() > 13 << 20).await;
    let other_calls = async {
        loop {
            proxy.range(list()).await.ok();
        }
    };
    let reviews = async {
        while cluster.held_bytes() > 10 << 20 {
            assert!(cluster.held_bytes() < BYTES_MAX + (4 << 20));
            cluster.simulated().budget(1).review();
            sleep(Duration::from_millis(250)).await;
        }
    };
    tokio::select! {
        () = other_calls => {}
        reviewed = timeout(HANG_TIMEOUT, reviews) => reviewed.unwrap(),
    }
    assert_eq!(proxy.range(list()).await.unwrap().kvs.len(), 5);
    // The order in which the replies became ready decides which of them were dropped.
    for mut call in unread {
        if call.next().await.is_err_and(|status| status.code() == Code::Unavailable) {
            return;
        }
    }
    panic!("no unread reply was dropped");
}

/// Regression test: the gateway built its JSON outside the budget.
#[tokio::test]
async fn json_of_a_response_must_fit_in_the_budget() {
    let cluster = Cluster::with_budget(BUDGET_BYTES).await;
    fill(&cluster.client(1).await).await;
    let (status, json) = cluster
        .http(1, "POST", "/v3/kv/range", r#"{"key":"aw==","range_end":"bA==","limit":4}"#)
        .await;
    let page: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!((status, page["kvs"].as_array().unwrap().len()), (200, 4));
    let all = r#"{"key":"aw==","range_end":"bA=="}"#;
    assert_eq!(cluster.http(1, "POST", "/v3/kv/range", all).await.0, 429);
}

/// Regression test: at the connection limit, an HTTP client saw only a reset.
#[tokio::test]
async fn http_client_at_the_connection_limit_is_told_the_limit() {
    let cluster = Cluster::with_connections_max(1).await;
    let first = cluster.client(1).await;
    first.put("key", "").await.unwrap();
    let (status, body) = cluster.http(1, "GET", "/health", "").await;
    assert!(status == 503 && body.contains("--connections-max"), "{status} {body}");
}
