//! gRPC's headers and encodings, and the order in which responses share a connection.

use std::io::{Read, Write};

use etcd::{Code, Options};
use etcd_api::client::frame;
use etcd_api::{PutRequest, RangeRequest, RangeResponse};
use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;
use prost::Message;

use crate::client::Client;
use crate::harness::{Cluster, single_node, single_node_with};
use crate::raw::RawClient;

const GZIP: [(&str, &str); 1] = [("grpc-encoding", "gzip")];

async fn connect() -> (Cluster, Client, RawClient) {
    let (cluster, client) = single_node().await;
    let raw = RawClient::connect(cluster.address(1)).await;
    (cluster, client, raw)
}

/// Puts the prefix of a compressed message before `bytes`.
fn flagged(bytes: &[u8]) -> Vec<u8> {
    let mut body = frame(&()).to_vec();
    body[0] = 1;
    let mut length = &mut body[1..];
    bytes::BufMut::put_u32(&mut length, bytes.len().try_into().unwrap());
    [&body, bytes].concat()
}

fn gzip(message: &impl Message) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(&message.encode_to_vec()).unwrap();
    encoder.finish().unwrap()
}

/// Regression: the authority was parsed as part of a URI, so all calls of kube-apiserver 1.23, and
/// of C-core clients with several endpoints, were reset. Large metadata got status 431.
#[tokio::test]
async fn any_authority_and_large_metadata_are_served() {
    let (_cluster, _, mut raw) = connect().await;
    let trace = "x".repeat(60_000);
    for header in [
        (":authority", "#initially=[127.0.0.1:7430;127.0.0.1:7431]"),
        (":authority", "127.0.0.1:7430,127.0.0.1:7431"),
        (":authority", "/run/etcd.sock"),
        (":authority", ""),
        ("content-type", "application/grpc+proto"),
        ("grpc-timeout", "99999999H"),
        ("grpc-encoding", "identity"),
        ("trace", &trace),
    ] {
        let response = raw.call("Put", &[header], &frame(&PutRequest::new("key", "v"))).await;
        assert_eq!(response.statuses(), (200, Code::Ok), "{}", header.0);
    }
}

/// Regression: each of these puts was applied.
#[tokio::test]
async fn calls_that_etcd_refuses_have_no_effect() {
    let (_cluster, client, mut raw) = connect().await;
    let mut cases = vec![
        (("content-type", "application/grpc-web"), (415, Code::InvalidArgument)),
        (("content-type", "application/grpcx"), (415, Code::InvalidArgument)),
        (("content-type", "text/plain"), (415, Code::InvalidArgument)),
        ((":path", "/etcdserverpb.KV/Put?a=1"), (200, Code::Unimplemented)),
        (("grpc-timeout", "0n"), (200, Code::DeadlineExceeded)),
        (("grpc-timeout", "0S"), (200, Code::DeadlineExceeded)),
        (("grpc-encoding", "snappy"), (200, Code::Unimplemented)),
    ];
    let methods = ["GET", "HEAD", "OPTIONS", "PUT"];
    cases.extend(methods.map(|it| ((":method", it), (405, Code::Internal))));
    let timeouts = ["", "5", "5x", "-1S", "+5S", "123456789S"];
    cases.extend(timeouts.map(|it| (("grpc-timeout", it), (400, Code::Internal))));
    for (header, expected) in cases {
        let response = raw.call("Put", &[header], &frame(&PutRequest::new("key", "v"))).await;
        assert_eq!(response.statuses(), expected, "{header:?}");
        assert_eq!(response.fields["grpc-accept-encoding"], "gzip");
    }
    assert_eq!(client.get("key").await.unwrap().count, 0);
}

/// Regression: compressed requests failed with `Unimplemented`.
#[tokio::test]
async fn gzip_requests_get_gzip_responses() {
    let (_cluster, _, mut raw) = connect().await;
    let put = PutRequest::new("key", vec![7; 100_000]);
    let response = raw.call("Put", &GZIP, &flagged(&gzip(&put))).await;
    assert_eq!((response.statuses(), response.body[0]), ((200, Code::Ok), 0));
    let response = raw.call("Range", &GZIP, &frame(&RangeRequest::new("key", ""))).await;
    assert_eq!((&*response.fields["grpc-encoding"], response.body[0]), ("gzip", 1));
    let mut message = Vec::new();
    GzDecoder::new(&response.body[5..]).read_to_end(&mut message).unwrap();
    assert_eq!(RangeResponse::decode(&message[..]).unwrap().kvs[0].value, put.value);
}

#[tokio::test]
async fn limits_apply_to_the_decompressed_request() {
    let (cluster, client) =
        single_node_with(Options { request_bytes_max: 1 << 10, ..Options::default() }).await;
    let mut raw = RawClient::connect(cluster.address(1)).await;
    let put = |bytes| gzip(&PutRequest::new("key", vec![7; bytes]));
    let valid = put(10);
    for (body, code, text) in [
        (put(2 << 10), Code::InvalidArgument, "request is too large"),
        (put(600 << 10), Code::ResourceExhausted, "after decompression larger than max"),
        (valid[..valid.len() - 1].to_vec(), Code::Internal, "failed to decompress"),
        ([&valid[..], b"trailing bytes"].concat(), Code::Internal, "failed to decompress"),
    ] {
        let response = raw.call("Put", &GZIP, &flagged(&body)).await;
        assert_eq!(response.statuses(), (200, code), "{response:?}");
        assert!(response.fields["grpc-message"].contains(text), "{response:?}");
    }
    let _others = cluster.leave_free(1, 256 << 10);
    let response = raw.call("Put", &GZIP, &flagged(&put(500 << 10))).await;
    assert!(response.fields["grpc-message"].contains("too many requests"), "{response:?}");
    assert_eq!(client.get("key").await.unwrap().count, 0);
}

#[tokio::test]
async fn small_reply_overtakes_a_list_that_waits_for_the_window() {
    let (_cluster, client, mut raw) = connect().await;
    for number in 0..8 {
        client.put(format!("key/{number}"), vec![7; 128 << 10]).await.unwrap();
    }
    let list = raw.start("Range", &[], &frame(&RangeRequest::new("k", "l")));
    raw.until(list, |response| response.body.len() == 65_535).await;
    let get = raw.start("Range", &[], &frame(&RangeRequest::new("absent", "")));
    raw.until(get, |response| !response.fields.is_empty()).await;
    raw.grant(1_000);
    assert_eq!(raw.until(get, |response| response.is_ended).await.statuses(), (200, Code::Ok));
    raw.grant(2 << 20);
    let response = raw.until(list, |response| response.is_ended).await;
    assert_eq!(RangeResponse::decode(&response.body[5..]).unwrap().kvs.len(), 8);
}

#[tokio::test]
async fn small_replies_do_not_starve_a_list() {
    let (_cluster, client, mut raw) = connect().await;
    client.put("large", vec![7; 100 << 10]).await.unwrap();
    client.put("small", vec![7; 8 << 10]).await.unwrap();
    let list = raw.start("Range", &[], &frame(&RangeRequest::new("large", "")));
    raw.until(list, |response| response.body.len() == 65_535).await;
    let get = frame(&RangeRequest::new("small", ""));
    for stream in [(); 100].map(|()| raw.start("Range", &[], &get)) {
        raw.until(stream, |response| !response.fields.is_empty()).await;
    }
    // This window covers half of the small replies.
    raw.grant(400 << 10);
    assert_eq!(raw.until(list, |response| response.is_ended).await.statuses(), (200, Code::Ok));
}

#[tokio::test]
async fn pipelined_calls_get_their_own_replies() {
    let (_cluster, client, mut raw) = connect().await;
    for number in 0..50 {
        client.put(format!("key/{number}"), format!("{number}")).await.unwrap();
    }
    // The first round verifies the connection's user, so the second round is served directly.
    for _ in 0..2 {
        let get = |number| frame(&RangeRequest::new(format!("key/{number}"), ""));
        let streams: Vec<_> = (0..50).map(|number| raw.start("Range", &[], &get(number))).collect();
        for (number, stream) in streams.into_iter().enumerate() {
            let body = &raw.until(stream, |response| response.is_ended).await.body;
            assert_eq!(RangeResponse::decode(&body[5..]).unwrap().kvs[0].value, number.to_string());
        }
    }
}

#[tokio::test]
async fn deadline_ends_a_submitted_call() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader();
    let mut raw = RawClient::connect(cluster.address(leader)).await;
    let put = frame(&PutRequest::new("key", "v"));
    assert_eq!(raw.call("Put", &[], &put).await.statuses(), (200, Code::Ok));
    for node in 1..=3 {
        cluster.simulated().disk(node).stall(u64::MAX / 2);
    }
    raw.start("Put", &[("grpc-timeout", "1H")], &put);
    let response = raw.call("Put", &[("grpc-timeout", "5m")], &put).await;
    assert_eq!(response.statuses(), (200, Code::DeadlineExceeded));
}

#[tokio::test]
async fn error_quotes_only_the_start_of_a_large_header() {
    let (_cluster, _, mut raw) = connect().await;
    let large = "x".repeat(10_000);
    for name in [":method", ":path", "content-type", "grpc-encoding", "grpc-timeout"] {
        let response = raw.call("Put", &[(name, &large)], &frame(&PutRequest::new("k", ""))).await;
        assert!(response.fields["grpc-message"].len() < 400, "{name}");
    }
}

#[tokio::test]
async fn read_buffers_of_waiting_calls_count_against_the_budget() {
    let cluster = Cluster::start(3).await;
    let leader = cluster.leader();
    let mut raw = RawClient::connect(cluster.address(leader)).await;
    let (put, padding) = (frame(&PutRequest::new("key", "v")), "x".repeat(60_000));
    raw.call("Put", &[], &put).await;
    for node in 1..=3 {
        cluster.simulated().disk(node).stall(u64::MAX / 2);
    }
    for _ in 0..40 {
        raw.start("Put", &[("padding", &padding)], &put);
    }
    raw.call("Other", &[], &put).await;
    let held_bytes = cluster.simulated().budget(leader).held_bytes();
    assert!(held_bytes > 1 << 20, "{held_bytes}");
}
