//! A client cancels a call whose answer is in flight, and its next call reuses the resources.

use std::time::Duration;

use etcd_api::client::frame;
use etcd_api::compare::{CompareTarget, TargetUnion};
use etcd_api::{
    Compare, PutRequest, RangeRequest, RangeResponse, TxnRequest, TxnResponse, WatchCancelRequest,
    WatchCreateRequest, WatchRequest, WatchResponse,
};
use prost::Message;

use crate::harness::{Cluster, single_node};
use crate::raw::RawClient;

/// The two ways in which the transport serves a KV call.
#[derive(Clone, Copy)]
enum Path {
    Direct,
    Multiplexer,
}

impl Path {
    /// Starts a call, and waits until the node has submitted its operation.
    async fn submit(self, client: &mut RawClient, method: &str, request: impl Message) -> u32 {
        let stream = self.start(client, method, &frame(&request));
        // A serializable read takes the same path, and needs no answer from the replica.
        let read = RangeRequest { serializable: true, ..RangeRequest::new("absent", "") };
        let read = self.start(client, "Range", &frame(&read));
        client.response(read).await.message::<RangeResponse>();
        stream
    }

    fn start(self, client: &mut RawClient, method: &str, body: &[u8]) -> u32 {
        let stream = client.open(method, &[]);
        // A message that spans two frames is handed over to its handler.
        let (first, rest) = body.split_at(usize::from(matches!(self, Path::Multiplexer)));
        client.send(stream, first, false);
        client.send(stream, rest, true);
        stream
    }
}

/// A transaction that creates `key` unless it exists.
fn create(value: &'static str) -> TxnRequest {
    let is_absent = Compare {
        key: "key".into(),
        target: CompareTarget::Version.into(),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let success = vec![PutRequest::new("key", value).into()];
    TxnRequest { compare: vec![is_absent], success, ..TxnRequest::default() }
}

/// Returns a cluster whose replicas are paused, and a connection to its leader.
async fn paused() -> (Cluster, RawClient) {
    let cluster = Cluster::start(3).await;
    let mut client = RawClient::connect(cluster.address(cluster.leader())).await;
    // Only the first call of a connection waits for the check of its identity.
    client.call("Put", &[], &frame(&PutRequest::new("other", ""))).await.message::<()>();
    cluster.pause(true);
    (cluster, client)
}

async fn check_canceled_write(path: Path) {
    let (cluster, mut client) = paused().await;
    let canceled = path.submit(&mut client, "Txn", create("first")).await;
    client.cancel(canceled);
    let next = path.submit(&mut client, "Txn", create("second")).await;
    cluster.pause(false);
    assert!(!client.response(next).await.message::<TxnResponse>().succeeded);
    // This read reuses the ID of an operation that was abandoned.
    let read = path.submit(&mut client, "Range", RangeRequest::new("key", "")).await;
    assert_eq!(client.response(read).await.message::<RangeResponse>().kvs[0].value, "first");
}

async fn check_canceled_read(path: Path) {
    let (cluster, mut client) = paused().await;
    let canceled = path.submit(&mut client, "Range", RangeRequest::new("key", "")).await;
    client.cancel(canceled);
    let next = path.submit(&mut client, "Range", RangeRequest::new("other", "")).await;
    cluster.pause(false);
    assert_eq!(client.response(next).await.message::<RangeResponse>().count, 1);
}

#[tokio::test]
async fn result_of_a_canceled_transaction_does_not_reach_the_next_call_in_its_slot() {
    check_canceled_write(Path::Direct).await;
}

#[tokio::test]
async fn failure_of_a_canceled_read_does_not_reach_the_next_call_in_its_slot() {
    check_canceled_read(Path::Direct).await;
}

#[tokio::test]
async fn result_of_a_canceled_transaction_does_not_reach_the_next_call_of_its_multiplexer() {
    check_canceled_write(Path::Multiplexer).await;
}

#[tokio::test]
async fn failure_of_a_canceled_read_does_not_reach_the_next_call_of_its_multiplexer() {
    check_canceled_read(Path::Multiplexer).await;
}

#[tokio::test]
async fn events_of_a_canceled_watch_do_not_reach_the_next_watch_with_its_id() {
    let (cluster, client) = single_node().await;
    let start_revision = client.put("old", vec![7; 1_000]).await.unwrap();
    // The value leaves the cache, so that the event waits for the paused replica to read it.
    cluster.advance(Duration::from_millis(100)).await;
    let watch = |key: &'static str| WatchCreateRequest {
        watch_id: 7,
        start_revision,
        ..WatchCreateRequest::new(key, "")
    };
    let (mut stream, _) = client.watch(WatchCreateRequest::new("quiet", "")).await;
    cluster.pause(true);
    stream.send(WatchRequest::from(watch("old")));
    assert!(stream.message().await.created);
    stream.send(WatchRequest::from(WatchCancelRequest { watch_id: 7 }));
    stream.send(WatchRequest::from(watch("new")));
    assert!(stream.message().await.canceled);
    assert!(stream.message().await.created);
    cluster.pause(false);
    client.put("new", "").await.unwrap();
    let WatchResponse { watch_id, events, .. } = stream.message().await;
    assert_eq!((watch_id, &events[0].kv.as_ref().unwrap().key[..]), (7, &b"new"[..]));
}
