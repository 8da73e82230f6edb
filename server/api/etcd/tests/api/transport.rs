//! Framing, limits, deadlines, shutdown and protocol detection.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use etcd::{Code, Options, Status, errors};
use etcd_api::health_check_response::ServingStatus;
use etcd_api::{
    HealthCheckResponse, PutRequest, RangeRequest, TxnRequest, WatchCreateRequest, WatchResponse,
};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use prost::Message;
use protocol::{ErrorCode, Hello, Response};
use service::budget::Pool;
use tokio::task::JoinSet;

use crate::client::{Client, Stream};
use crate::harness::{Cluster, single_node, single_node_with};

fn put(key: &'static str, value_bytes: usize) -> PutRequest {
    PutRequest::new(key, vec![7; value_bytes])
}

fn get(key: &'static str) -> RangeRequest {
    RangeRequest::new(key, "")
}

async fn watch(client: &Client, key: &'static str) -> Stream<WatchResponse> {
    let (stream, response) = client.watch(WatchCreateRequest::new(key, "")).await;
    assert!(response.created);
    stream
}

/// Puts the gRPC prefix before bytes that need not be a valid message.
fn frame(message: &[u8]) -> Bytes {
    let mut frame = BytesMut::zeroed(1);
    frame.put_u32(message.len().try_into().unwrap());
    frame.put_slice(message);
    frame.freeze()
}

/// Sends `body` as the whole body of a call, and returns the error.
async fn rejection(client: &Client, method: &str, body: impl Into<Bytes>) -> Status {
    client.raw::<()>(method, body.into()).await.next().await.unwrap_err()
}

#[tokio::test]
async fn unknown_service_and_method_are_unimplemented() {
    let (_cluster, client) = single_node().await;
    for (path, text) in [
        ("/other.Service/Method", "unknown service other.Service"),
        ("KV/Other", "unknown method Other for service etcdserverpb.KV"),
    ] {
        assert_eq!(client.call::<()>(path, ()).await, Err(Status::new(Code::Unimplemented, text)));
    }
}

#[tokio::test]
async fn native_client_is_told_that_it_has_the_wrong_port() {
    let cluster = Cluster::start(1).await;
    let mut hello = BytesMut::new();
    Hello::new("test").encode_into(1, &mut hello);
    let mut output = BytesMut::from(&cluster.exchange(1, &hello).await[..]);
    let frame = protocol::frame::decode(&mut output, 4096).unwrap().unwrap();
    let Ok(Response::Error(error)) = Response::decode(frame.header.kind, frame.body) else {
        panic!("the reply is not an error")
    };
    assert_eq!(error.code, ErrorCode::BadFrame);
    assert!(error.message.contains("this port serves the etcd API"), "{error}");
}

#[tokio::test]
async fn malformed_calls_fail_and_leave_the_connection_usable() {
    let (_cluster, client) = single_node().await;
    let valid = frame(&put("key", 10).encode_to_vec());
    let cases: [(Bytes, Code, &str); 7] = [
        (Bytes::new(), Code::Unknown, "EOF"),
        (valid.slice(..3), Code::Unknown, "unexpected EOF"),
        (valid.slice(..valid.len() - 1), Code::Unknown, "unexpected EOF"),
        (frame(b"\x0a\x09key"), Code::Internal, "grpc: error unmarshalling request"),
        (frame(&[0xff; 600]), Code::Internal, "grpc: error unmarshalling request"),
        ("\x01\0\0\0\0".into(), Code::Internal, "grpc: compressed flag set"),
        (
            "\0\x7f\0\0\0".into(),
            Code::ResourceExhausted,
            "grpc: received message larger than max (2130706432 vs. 2097152)",
        ),
    ];
    for (body, code, text) in cases {
        let status = rejection(&client, "KV/Put", body).await;
        assert!(status.code() == code && status.message().starts_with(text), "{status}");
    }
    assert_eq!(client.get("key").await.unwrap().count, 0);
}

#[tokio::test]
async fn message_may_arrive_one_byte_at_a_time() {
    let cluster = Cluster::start(1).await;
    let mut stream = cluster.client(1).await.stream::<()>("KV/Put").await;
    for byte in frame(&put("key", 10).encode_to_vec()) {
        stream.send_raw(vec![byte].into());
    }
    stream.close();
    assert_eq!(stream.next().await, Ok(Some(())));
}

#[tokio::test]
async fn request_limit_is_a_setting() {
    for (request_bytes_max, expected) in
        [(100 << 10, Err(errors::REQUEST_TOO_LARGE)), (200 << 10, Ok(()))]
    {
        let options = Options { request_bytes_max, ..Options::default() };
        let (_cluster, client) = single_node_with(options).await;
        assert_eq!(client.call::<()>("KV/Put", put("key", 128 << 10)).await, expected);
    }
}

#[tokio::test]
async fn wide_or_deep_transaction_is_rejected_before_it_is_decoded() {
    let (_cluster, client) = single_node().await;
    // A million empty operations, which would take hundreds of megabytes once decoded.
    let wide = frame(&b"\x12\x00".repeat(1_000_000));
    assert_eq!(rejection(&client, "KV/Txn", wide).await, errors::TOO_MANY_OPS);
    for depth in [60, 200] {
        let nest =
            |txn: TxnRequest, _| TxnRequest { success: vec![txn.into()], ..TxnRequest::default() };
        let deep = (0..depth).fold(TxnRequest::default(), nest);
        assert_eq!(client.call::<()>("KV/Txn", deep).await, Err(errors::TOO_MANY_OPS));
    }
}

#[tokio::test]
async fn concurrent_calls_beyond_the_limits_on_streams_and_operations_all_complete() {
    for (streams_max, calls) in [(8, 100), (16_384, 4_500)] {
        let (_cluster, client) =
            single_node_with(Options { streams_max, ..Options::default() }).await;
        // Make one call first, so that the client learns the server's limit on concurrent streams.
        client.put("key", "v").await.unwrap();
        let mut gets = JoinSet::new();
        for _ in 0..calls {
            let client = client.clone();
            gets.spawn(async move { client.get("key").await });
        }
        assert!(gets.join_all().await.into_iter().all(|found| found.unwrap().count == 1));
    }
}

/// Starts a Put whose message has 2 MiB, and sends only `bytes` of it.
async fn incomplete_put(client: &Client, bytes: usize) -> Stream<()> {
    let mut stream = client.stream::<()>("KV/Put").await;
    stream.send_raw(frame(&vec![0; 2 << 20]).slice(..5 + bytes));
    stream
}

#[tokio::test]
async fn incomplete_requests_cannot_exceed_the_memory_budget() {
    let (cluster, client) = single_node().await;
    let others = cluster.leave_free(1, 4 << 20);
    let mut incomplete = FuturesUnordered::new();
    for _ in 0..5 {
        let mut stream = incomplete_put(&client, 1 << 20).await;
        incomplete.push(async move { stream.next().await });
    }
    assert_eq!(incomplete.next().await, Some(Err(errors::TOO_MANY_REQUESTS)));
    let held = cluster.simulated().budget(1).pool_bytes(Pool::Requests);
    assert!(held <= cluster.simulated().budget(1).bytes_max());
    client.put("small", "v").await.unwrap();
    drop((incomplete, others));
    cluster.until(|| cluster.held_bytes() < 1 << 20).await;
}

/// Regression: a length prefix reserved the memory of the whole message, so a few kilobytes of
/// input exhausted the budget of all clients.
#[tokio::test]
async fn length_prefix_alone_reserves_no_memory() {
    let (cluster, client) = single_node().await;
    let mut incomplete = Vec::new();
    for _ in 0..20 {
        incomplete.push(incomplete_put(&client, 0).await);
    }
    client.put("key", "v").await.unwrap();
    assert!(cluster.held_bytes() < 1 << 20, "{}", cluster.held_bytes());
}

fn inline_connections(cluster: &Cluster) -> usize {
    cluster.simulated().service(1).inline_slots().in_use()
}

/// Puts a key until the connection has moved to the replica's thread. Returns the key's version.
async fn put_until_inline(cluster: &Cluster, client: &Client) -> i64 {
    for version in 1..1_000 {
        client.put("key", "v").await.unwrap();
        if inline_connections(cluster) == 1 {
            return version;
        }
    }
    panic!("the connection never moved");
}

#[tokio::test]
async fn sequential_client_moves_to_the_replica_thread_and_a_stream_moves_it_back() {
    let (cluster, client) = single_node().await;
    let version = put_until_inline(&cluster, &client).await;
    let mut stream = watch(&client, "key").await;
    client.put("key", "v").await.unwrap();
    assert_eq!(stream.message().await.events[0].kv.as_ref().unwrap().version, version + 1);
    assert_eq!(inline_connections(&cluster), 0);
}

#[tokio::test]
async fn sequential_ranges_stay_off_the_replica_thread() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader();
    let (client, service) =
        (cluster.client(leader).await, Arc::clone(cluster.simulated().service(leader)));
    let range = async {
        for _ in 0..100 {
            client.range(RangeRequest::new("a", "z")).await.unwrap();
        }
    };
    let observe = async {
        while service.inline_slots().in_use() == 0 {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        () = range => {}
        () = observe => panic!("the connection has moved"),
    }
}

#[tokio::test]
async fn stopping_node_ends_a_watch_that_its_client_does_not_read() {
    let (cluster, client) = single_node().await;
    let _unread = watch(&client, "key").await;
    for _ in 0..4 {
        client.put("key", vec![7; 128 << 10]).await.unwrap();
    }
    let clients = Arc::clone(cluster.simulated().service(1).clients());
    cluster.simulated().stop(1);
    cluster.until(|| clients.count() == 0).await;
    assert!(cluster.held_bytes() > 0, "the connection is still open");
}

#[tokio::test]
async fn stopping_node_closes_a_connection_on_the_replica_thread() {
    let (cluster, client) = single_node().await;
    put_until_inline(&cluster, &client).await;
    cluster.simulated().stop(1);
    cluster.until(|| inline_connections(&cluster) == 0 && cluster.held_bytes() == 0).await;
}

#[tokio::test]
async fn canceled_streams_and_closed_connections_release_their_memory() {
    let (cluster, client) = single_node().await;
    drop(watch(&client, "key").await);
    client.put("key", "v").await.unwrap();
    let idle = cluster.held_bytes();
    let mut streams = Vec::new();
    for _ in 0..50 {
        streams.push(watch(&client, "key").await);
    }
    assert!(cluster.held_bytes() > idle);
    drop(streams);
    cluster.until(|| cluster.held_bytes() <= idle).await;
    drop(client);
    cluster.until(|| cluster.held_bytes() == 0).await;
}

#[tokio::test]
async fn deadline_ends_a_waiting_call() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client(1).await.with("grpc-timeout", "5m");
    for method in ["KV/Put", "Watch/Watch"] {
        let status = client.stream::<()>(method).await.next().await.unwrap_err();
        assert_eq!(status.code(), Code::DeadlineExceeded);
    }
}

#[tokio::test]
async fn calls_that_require_a_leader_fail_without_one() {
    let cluster = Cluster::start(3).await;
    let node = cluster.follower();
    let client = cluster.client(node).await;
    let strict = client.with("hasleader", "true");
    let mut stream = watch(&strict, "key").await;
    cluster.simulated().isolate(node);
    cluster.until(|| !cluster.simulated().service(node).has_leader()).await;
    let mut write = strict.server_stream::<()>("KV/Put", put("key", 1)).await;
    cluster.advance(Duration::from_millis(2_100)).await;
    assert!(cluster.simulated().service(node).availability() == service::Availability::Leaderless);
    assert_eq!(write.next().await, Err(errors::NO_LEADER));
    let local = RangeRequest { serializable: true, ..get("key") };
    assert_eq!(strict.call::<()>("KV/Range", local.clone()).await, Err(errors::NO_LEADER));
    client.call::<()>("KV/Range", local).await.unwrap();
    assert_eq!(stream.next().await, Err(errors::NO_LEADER));
}

/// Regression: the watches of a crashed leader reconnected during the election and failed with
/// `no leader`, so kube-apiserver listed all objects again.
#[tokio::test]
async fn calls_that_require_a_leader_survive_short_elections() {
    let cluster = Cluster::start(3).await;
    let node = cluster.follower();
    let service = Arc::clone(cluster.simulated().service(node));
    let strict = cluster.client(node).await.with("hasleader", "true");
    // An earlier, long outage must not affect the short one.
    cluster.simulated().isolate(node);
    cluster.until(|| service.availability() == service::Availability::Leaderless).await;
    cluster.simulated().reconnect();
    cluster.advance(Duration::from_secs(1)).await;

    cluster.simulated().isolate(node);
    cluster.until(|| !service.has_leader()).await;
    let mut stream = watch(&strict, "key").await;
    let mut write = strict.server_stream::<()>("KV/Put", put("key", 1)).await;
    cluster.advance(Duration::from_millis(200)).await;
    assert!(!service.has_leader());
    cluster.simulated().reconnect();
    cluster.advance(Duration::from_secs(1)).await;
    assert_eq!(write.next().await, Ok(Some(())));
    assert_eq!(stream.message().await.events.len(), 1);
}

/// Regression: a node with a hung disk kept its watches open, but delivered no events.
#[tokio::test]
async fn node_with_a_hung_disk_ends_its_watches_and_fails_its_health_checks() {
    let cluster = Cluster::start(3).await;
    let node = cluster.follower();
    let (client, writer) = (cluster.client(node).await, cluster.client(cluster.leader()).await);
    let mut stream = watch(&client, "quiet").await;
    cluster.simulated().disk(node).stall(u64::MAX / 2);
    for _ in 0..10 {
        writer.put("key", "v").await.unwrap();
    }
    cluster.advance(Duration::from_secs(3)).await;
    // etcd's Go client resumes a watch after any `Unavailable` other than `no leader`.
    let reason = service::Availability::Behind.description();
    let ended = stream.next().await.unwrap_err();
    assert_eq!((ended.code(), ended.message()), (Code::Unavailable, reason));
    assert_eq!(client.put("key", "v").await, Err(ended));
    for path in ["/health", "/readyz"] {
        let (status, body) = cluster.http(node, "GET", path, "").await;
        assert!(status == 503 && body.contains(reason), "{path}: {status} {body}");
    }
    let check = client.call::<HealthCheckResponse>("/grpc.health.v1.Health/Check", ()).await;
    assert_eq!(check.unwrap().status(), ServingStatus::NotServing);
}

#[tokio::test]
async fn write_waits_for_a_leader() {
    let cluster = Cluster::start(3).await;
    let node = cluster.follower();
    let client = cluster.client(node).await;
    cluster.simulated().isolate(node);
    cluster.until(|| !cluster.simulated().service(node).has_leader()).await;
    let mut write = client.server_stream::<()>("KV/Put", put("key", 1)).await;
    cluster.advance(Duration::from_secs(2)).await;
    cluster.simulated().reconnect();
    cluster.advance(Duration::from_secs(1)).await;
    assert_eq!(write.next().await, Ok(Some(())));
}

#[tokio::test]
async fn stopping_node_ends_its_streams_and_closes_its_connections() {
    let (cluster, client) = single_node().await;
    let mut stream = watch(&client, "key").await;
    cluster.simulated().stop(1);
    assert_eq!(stream.next().await, Err(errors::STOPPED));
    drop(stream);
    cluster.until(|| cluster.held_bytes() == 0).await;
}
