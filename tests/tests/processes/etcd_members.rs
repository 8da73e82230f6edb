//! Membership changes through the etcd port, with a node that really joins.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::Arc;

use kit::cluster::Site;
use serde_json::{Value, json};
use tests::cluster::{Cluster, POLL, WAIT_TIMEOUT, own_address};

use super::{PROGRAM, run};

/// Runs all nodes on one loopback address, and gives only node 1 an etcd port.
struct OneEtcdPort {
    address: Ipv4Addr,
    flags: [&'static str; 2],
}

impl Site for OneEtcdPort {
    fn address(&self, _id: u64) -> Ipv4Addr {
        self.address
    }

    fn flags(&self, id: u64) -> &[&str] {
        if id == 1 { &self.flags } else { &[] }
    }
}

/// Calls a method of the Cluster service through the JSON gateway.
fn call(endpoint: &str, method: &str, request: &Value) -> io::Result<Value> {
    let (mut socket, body) = (TcpStream::connect(endpoint)?, request.to_string());
    let head =
        format!("POST /v3/cluster/member/{method} HTTP/1.0\r\nContent-Length: {}", body.len());
    socket.write_all(format!("{head}\r\n\r\n{body}").as_bytes())?;
    let mut response = String::new();
    socket.read_to_string(&mut response)?;
    let (_, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(serde_json::from_str(body)?)
}

/// Repeats a call until it succeeds, and returns the members in its response.
async fn members_after(endpoint: &str, method: &str, request: Value) -> Vec<Value> {
    let succeeded = async {
        loop {
            let response = call(endpoint, method, &request).unwrap_or_default();
            if let Some(members) = response["members"].as_array() {
                return members.clone();
            }
            tokio::time::sleep(POLL).await;
        }
    };
    tokio::time::timeout(WAIT_TIMEOUT, succeeded).await.expect("the call succeeds in time")
}

#[test]
fn reserved_learner_is_admitted_when_it_starts_and_can_then_be_promoted() {
    run(async {
        let address = own_address();
        let etcd: &'static str = format!("{address}:2379").leak();
        let site = Arc::new(OneEtcdPort { address, flags: ["--etcd-listen", etcd] });
        let mut cluster = Cluster::at(site, PROGRAM, 1, &["--slot-bytes", "8MiB"]);
        cluster.start_all();
        members_after(etcd, "list", json!({ "linearizable": true })).await;

        let urls = [format!("http://{}", cluster.peer_endpoint(2))];
        let added =
            members_after(etcd, "add", json!({ "peerURLs": urls, "isLearner": true })).await;
        assert_eq!(added[1], json!({ "ID": "2", "peerURLs": urls, "isLearner": true }));
        assert_eq!(cluster.client().members().await.unwrap().members.len(), 1);

        cluster.start_joining(2);
        let promoted = members_after(etcd, "promote", json!({ "ID": 2 })).await;
        assert_eq!(promoted[1], json!({ "ID": "2", "peerURLs": urls }));
        assert_eq!(cluster.client().members().await.unwrap().members.len(), 2);
    });
}
