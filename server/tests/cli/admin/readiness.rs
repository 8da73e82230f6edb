//! Readiness of a node (`/readyz`, `status --node-ready`) and of the cluster (`status --ready`).

use std::io::{BufRead, BufReader, Write};
use std::net::{Shutdown, TcpListener};
use std::thread;

use client::{Client, ClientOptions, Tls};
use kit::cluster::{Layout, Port};
use kit::wait;
use protocol::ErrorCode;
use support::readiness_probe as probe;

use super::start_with_http;
use crate::support::http::{get, read_to_end, send};
use crate::support::{
    Certificates, Cluster, Node, Run, block_on, dead_endpoint, holdfast, layout, run,
    run_until_timeout, run_with_input,
};

const PROBE: &str = "/readyz?exclude=disk";
const SMALL_DISK: [&str; 2] = ["--space-max", "8MiB"];

/// Nodes with tiny log files, so that a disk fills quickly.
fn small_files(count: u64) -> Layout {
    layout(count).flags(["--slot-bytes", "1MiB", "--value-bytes-max", "128KiB"])
}

fn node_ready(cluster: &Cluster, id: u64) -> Run {
    run(&mut holdfast(&["status", "--node-ready", &cluster.address(id, Port::Metrics).to_string()]))
}

/// Writes a new key with a value of 128 KiB.
fn put_large(cluster: &Cluster, number: usize) -> Run {
    let mut put = cluster.client(1, &["put", &format!("key-{number}"), "-", "--timeout", "60s"]);
    run_with_input(&mut put, &vec![b'v'; 128 << 10])
}

/// Regression test: `status --ready` checks the cluster with a write, and that write needed read
/// and write permission on a key.
#[test]
fn cluster_is_ready_for_a_user_without_permissions() {
    let node = Node::start();
    node.add_root();
    node.add_user("probe", "none");
    let as_probe = |arguments: &[&str]| node.run_as("probe", arguments);
    as_probe(&["put", "a", "1"]).expect(1, &["permission_denied"]);
    as_probe(&["status", "--ready"]).expect(0, &[]);
    assert_eq!(as_probe(&["status", "-o", "json"]).json()[0]["sessions"], 0);
    node.run(&["status", "--ready"]).expect(1, &["unauthenticated"]);
}

/// Regression test: once the cluster had an administrator, a readiness probe that used the node's
/// own certificate failed with "there is no user".
#[test]
fn node_certificate_can_probe_the_cluster_and_do_nothing_else() {
    let certificates = Certificates::new();
    let (admin, node) = (certificates.of_new_user("admin"), certificates.of_client("node"));
    let mut cluster = Cluster::start(layout(3).flags(certificates.of_node()));
    let run_as = |user: &[String], id, arguments: &[&str]| {
        run(cluster.client(id, arguments).args(user).args(["--timeout", "60s"]))
    };
    let add = ["user", "add", "root", "--role", "admin", "--new-password-file", "password"];
    run_as(&admin, 1, &add).expect(0, &[]);
    for id in 1..=3 {
        wait::until("a login is required", || run_as(&node, id, &["get", "a"]).code == Some(1));
        run_as(&node, id, &["status", "--ready"]).expect(0, &[]);
    }
    run_as(&certificates.of_new_user("removed"), 1, &["status", "--ready"])
        .expect(1, &["user removed does not exist"]);

    let [ca, cert, key] = ["ca.crt", "node.crt", "node.key"].map(|it| certificates.0.path(it));
    let mut options = ClientOptions::default();
    probe::CLIENT_NAME.clone_into(&mut options.name);
    options.tls = Some(Tls::new(&ca).with_identity(&cert, &key));
    options.timeout = wait::TIMEOUT;
    let read = block_on(async { Client::connect(&cluster.endpoints(), options)?.get("a").await });
    assert_eq!(read.unwrap_err().code(), ErrorCode::Unauthenticated);

    cluster.kill(2);
    cluster.kill(3);
    run(cluster.client(1, &["status", "--ready", "--timeout", "1s"]).args(&node))
        .expect(5, &["the cluster is not ready"]);
}

/// Regression test: full disks took every pod out of the Kubernetes Service, and the probe reported
/// only a timeout.
#[test]
fn full_disk_leaves_the_node_ready_and_is_named_by_status_ready() {
    let node = Node::of(small_files(1).flags(SMALL_DISK));
    let metrics = node.address(Port::Metrics);
    // Retry, because a checkpoint may free a log file after the first rejected write.
    wait::until("the disk stays full", || {
        let mut puts = (0..1_000).map(|number| put_large(&node.cluster, number));
        puts.find(|it| it.code != Some(0))
            .expect("the disk fills")
            .expect(1, &["resource_exhausted"]);
        let cluster = node.run(&["status", "--ready", "--timeout", "500ms"]);
        let (status, text) = get(&metrics, "/readyz");
        assert_eq!(get(&metrics, PROBE), (200, "ok\n".to_owned()));
        node_ready(&node.cluster, 1).expect(0, &[]);
        let is_named = cluster.code == Some(5) && cluster.stderr.contains("the disk is full");
        is_named && status == 503 && text.starts_with("disk: ")
    });
}

/// Regression test: a follower reported ready as soon as it had contact with its leader, however
/// far it lagged. A rolling upgrade therefore moved to the next node too early.
#[test]
fn lagging_follower_is_not_ready() {
    let mut cluster = Cluster::new(small_files(3));
    cluster.start_with(3, &SMALL_DISK);
    cluster.start_all();
    wait::until("all are ready", || (1..=3).all(|id| node_ready(&cluster, id).code == Some(0)));
    wait::until("node 1 leads", || cluster.elect_first());
    for number in 0..64 {
        put_large(&cluster, number).expect(0, &[]);
    }
    wait::until("the lag is the reason", || {
        let probe = node_ready(&cluster, 3).expect(5, &["the node is not ready"]);
        ["has not caught up", "has fallen behind"]
            .iter()
            .any(|it| probe.stderr.contains(&format!("state: this node {it}")))
    });
    wait::until("the leader is ready", || cluster.page(1, PROBE).is_some_and(|it| it == "ok\n"));
}

/// Regression test: the container's health check needed credentials once the cluster had an
/// administrator.
#[test]
fn node_ready_needs_no_login_and_takes_its_address_from_the_environment() {
    let (node, _, metrics) = start_with_http();
    node.add_root();
    let check = |address: &str| {
        run(holdfast(&["status", "--node-ready"]).env("HOLDFAST_METRICS_LISTEN", address))
    };
    for host in ["127.0.0.1", "0.0.0.0", "[::]"] {
        check(&metrics.replace("127.0.0.1", host)).expect(0, &[]);
    }
    check(&dead_endpoint()).expect(5, &["no response from"]);
    check(&node.endpoint).expect(1, &["is not the metrics port"]);
    check("").expect(2, &["HOLDFAST_METRICS_LISTEN"]);
}

/// Regression test: `--node-ready` tried once despite `--timeout`, so `helm test` failed while the
/// name of a new pod did not resolve yet.
#[test]
fn node_ready_with_a_timeout_waits_for_the_node() {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for status in [503, 503, 503, 200] {
            let (mut stream, _) = listener.accept().unwrap();
            BufReader::new(&stream).lines().find(|line| line.as_ref().unwrap().is_empty());
            write!(stream, "HTTP/1.0 {status} Status\r\n\r\nstarting\n").unwrap();
        }
    });
    let check = |address: &str| holdfast(&["status", "--node-ready", address]);
    run(&mut check(&address)).expect(5, &["the node is not ready: starting"]);
    run(check(&address).arg("--timeout=10m")).expect(0, &[]);
    run_until_timeout(|| check(&dead_endpoint()), &["no response from", "refused"]);
}

/// Regression test: about half of the probes that closed their sending side after the request got
/// no response.
#[test]
fn probe_that_half_closes_its_connection_gets_a_response() {
    let (_node, admin, metrics) = start_with_http();
    for address in [&admin, &metrics].repeat(20) {
        let stream = send(address, "GET /readyz HTTP/1.0\r\n\r\n");
        stream.shutdown(Shutdown::Write).unwrap();
        let response = read_to_end(stream);
        assert!(response.starts_with("HTTP/1.0 200"), "{response:?}");
    }
}
