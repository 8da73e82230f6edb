//! Framing, limits and protocol detection.

use etcd::{Code, Status};

use crate::harness::Cluster;

#[tokio::test]
async fn unknown_service_is_unimplemented() {
    let cluster = Cluster::start(1).await;
    let result = cluster.client(1).await.call::<()>("/other.Service/Method", ()).await;
    assert_eq!(result, Err(Status::new(Code::Unimplemented, "unknown service other.Service")));
}

#[tokio::test]
async fn same_port_serves_http_1() {
    let cluster = Cluster::start(1).await;
    assert_eq!(cluster.http(1, "GET", "/missing", "").await.0, 404);
}
