//! Membership changes through the etcd port, with a node that really joins.

use std::net::SocketAddrV4;

use kit::cluster::{Cluster, Port};
use serde_json::{Value, json};
use tests::cluster::{Observe, eventually};

use super::{nodes, run};

/// Calls a method of the Cluster service through the JSON gateway.
fn call(endpoint: SocketAddrV4, method: &str, request: &Value) -> Option<Value> {
    let body = request.to_string();
    let head =
        format!("POST /v3/cluster/member/{method} HTTP/1.0\r\nContent-Length: {}", body.len());
    let (_, response) = kit::http::exchange(endpoint, &format!("{head}\r\n\r\n{body}")).ok()?;
    serde_json::from_str(&response).ok()
}

/// Repeats a call until it succeeds, and returns the members in its response.
async fn members_after(endpoint: SocketAddrV4, method: &str, request: Value) -> Vec<Value> {
    let members = async || call(endpoint, method, &request)?["members"].as_array().cloned();
    eventually("the call succeeds", members).await
}

#[test]
fn reserved_learner_is_admitted_when_it_starts_and_can_then_be_promoted() {
    run(async {
        let mut cluster = Cluster::start(nodes(1).listen(Port::Etcd));
        let etcd = cluster.address(1, Port::Etcd);
        members_after(etcd, "list", json!({ "linearizable": true })).await;

        let urls = [format!("http://{}", cluster.peer_endpoint(2))];
        let added =
            members_after(etcd, "add", json!({ "peerURLs": urls, "isLearner": true })).await;
        assert_eq!(added[1], json!({ "ID": "2", "peerURLs": urls, "isLearner": true }));
        assert_eq!(cluster.client().members().await.unwrap().members.len(), 1);

        cluster.start_joining(2);
        let promoted = members_after(etcd, "promote", json!({ "ID": 2 })).await;
        let fields = ["ID", "peerURLs", "isLearner"].map(|name| promoted[1][name].clone());
        assert_eq!(fields, [json!("2"), json!(urls), Value::Null]);
        assert_eq!(cluster.client().members().await.unwrap().members.len(), 2);
    });
}
