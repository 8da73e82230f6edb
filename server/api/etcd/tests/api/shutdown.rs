//! A stopping node sends its clients away before it rejects any call.

use std::time::Duration;

use bytes::Bytes;
use etcd::errors;
use etcd_api::client::frame;
use etcd_api::{PutRequest, WatchCreateRequest};
use http2::frame::STREAM_MAX;
use service::Availability;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::client::HANG_TIMEOUT;
use crate::harness::Cluster;
use crate::raw::RawClient;

fn put() -> Bytes {
    frame(&PutRequest::new("key", "value"))
}

/// Returns three nodes, and the ID of their leader or of a follower.
async fn cluster_with(is_leader: bool) -> (Cluster, u64) {
    let cluster = Cluster::start(3).await;
    let node = if is_leader { cluster.leader() } else { cluster.follower() };
    (cluster, node)
}

async fn connect(cluster: &Cluster, node: u64) -> RawClient {
    let mut client = RawClient::connect(cluster.address(node)).await;
    client.call("Put", &[], &put()).await.message::<()>();
    client
}

fn is_stopping(cluster: &Cluster, node: u64) -> bool {
    cluster.simulated().service(node).availability() == Availability::Stopping
}

/// Regression test: a node rejected calls before its clients had seen its GOAWAY, with `server
/// stopped` or `REFUSED_STREAM`. etcd's Go client and gRPC's C core reported those to their
/// callers.
#[tokio::test]
async fn calls_are_served_until_the_client_has_acknowledged_the_goaway() {
    for is_leader in [false, true] {
        let (cluster, node) = cluster_with(is_leader).await;
        let mut client = connect(&cluster, node).await;
        cluster.simulated().stop(node);
        assert_eq!(client.go_away(1).await, STREAM_MAX);
        client.call("Put", &[], &put()).await.message::<()>();

        let incomplete = client.open("Put", &[]);
        client.acknowledge_ping().await;
        assert_eq!(client.go_away(2).await, incomplete);
        cluster.advance(Duration::from_millis(100)).await;
        client.send(incomplete, &put(), true);
        client.response(incomplete).await.message::<()>();
        cluster.until(|| is_stopping(&cluster, node)).await;
    }
}

/// Regression test: a call that crossed the GOAWAY was refused before a GOAWAY had named the last
/// stream. gRPC's C core repeats only the calls above that stream.
#[tokio::test]
async fn client_that_misses_the_deadline_learns_which_calls_were_not_served() {
    for is_leader in [false, true] {
        let (cluster, node) = cluster_with(is_leader).await;
        let mut client = connect(&cluster, node).await;
        // An isolated leader cannot complete its transfer, so its replica keeps running for a
        // while.
        cluster.simulated().isolate(node);
        cluster.simulated().stop(node);
        cluster.until(|| is_stopping(&cluster, node)).await;
        let late = client.start("Put", &[], &put());
        assert!(client.go_away(2).await < late);
    }
}

#[tokio::test]
async fn open_watch_does_not_delay_the_stop() {
    let (cluster, node) = cluster_with(false).await;
    let (mut watch, _) = cluster.client(node).await.watch(WatchCreateRequest::new("k", "")).await;
    let began_ms = cluster.simulated().now_ms();
    cluster.simulated().stop(node);
    assert_eq!(watch.next().await.unwrap_err().code(), errors::STOPPED.code());
    assert!(cluster.simulated().now_ms() < began_ms + 1_000, "the wait has timed out");
}

/// Regression test: the gateway answered `server stopped` to a request that it had begun to read.
#[tokio::test]
async fn gateway_completes_its_request_and_then_closes_the_connection() {
    const BODY: &str = r#"{"key":"aw=="}"#;
    for is_leader in [false, true] {
        let (cluster, node) = cluster_with(is_leader).await;
        let mut socket = TcpStream::connect(cluster.address(node)).await.unwrap();
        let head = format!(
            "POST /v3/kv/put HTTP/1.1\r\nExpect: 100-continue\r\nContent-Length: {}\r\n\r\n",
            BODY.len()
        );
        socket.write_all(head.as_bytes()).await.unwrap();
        let mut interim = *b"HTTP/1.1 100 Continue\r\n\r\n";
        timeout(HANG_TIMEOUT, socket.read_exact(&mut interim)).await.unwrap().unwrap();
        cluster.simulated().stop(node);
        cluster.advance(Duration::from_millis(100)).await;
        socket.write_all(BODY.as_bytes()).await.unwrap();
        let mut response = String::new();
        timeout(HANG_TIMEOUT, socket.read_to_string(&mut response)).await.unwrap().unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        assert!(response.contains("connection: close"), "{response}");
    }
}
