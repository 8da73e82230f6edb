//! Readiness of a node (`/readyz`, `status --node-ready`) and of the cluster (`status --ready`).

use std::io::{Read, Write};
use std::net::{Shutdown, TcpStream};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant};

use client::{Client, ClientOptions, Tls};
use protocol::ErrorCode;
use support::readiness_probe as probe;
use tempfile::TempDir;

use super::{get, start_with_http};
use crate::machines::Machines;
use crate::support::{Node, Process, Run, dead_endpoint, free_port, holdfast, run, run_with_input};

const PROBE: &str = "/readyz?exclude=disk";
const SMALL_DISK: [&str; 2] = ["--space-max", "8MiB"];

fn address() -> String {
    format!("127.0.0.1:{}", free_port())
}

#[expect(clippy::disallowed_methods, reason = "real processes run in real time")]
pub(crate) fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let deadline = Instant::now() + Duration::from_mins(1);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out waiting until {what}");
        sleep(Duration::from_millis(20));
    }
}

/// A node with a metrics port, and with small log files so that its disk fills quickly.
struct Probed {
    _process: Process,
    _data: TempDir,
    endpoint: String,
    metrics: String,
}

impl Probed {
    fn start(flags: &[&str]) -> Probed {
        let (endpoint, metrics, data) = (address(), address(), tempfile::tempdir().unwrap());
        let mut serve = holdfast(&["serve", "--listen", &endpoint, "--metrics-listen", &metrics]);
        serve.args(["--slot-bytes", "1MiB", "--value-bytes-max", "128KiB", "--data"]);
        let process = Process::spawn(serve.arg(data.path()).args(flags).stderr(Stdio::null()));
        Probed { _process: process, _data: data, endpoint, metrics }
    }

    fn run(&self, arguments: &[&str]) -> Run {
        run(holdfast(arguments).env("HOLDFAST_ENDPOINTS", &self.endpoint))
    }

    fn node_ready(&self) -> Run {
        run(&mut holdfast(&["status", "--node-ready", &self.metrics]))
    }

    /// Writes a new key with a value of 128 KiB.
    fn put_large(&self, number: usize) -> Run {
        let mut put = holdfast(&["put", &format!("key-{number}"), "-", "--timeout", "60s"]);
        run_with_input(put.env("HOLDFAST_ENDPOINTS", &self.endpoint), &vec![b'v'; 128 << 10])
    }

    fn fill_disk(&self) {
        let rejected =
            (0..1_000).map(|number| self.put_large(number)).find(|it| it.code != Some(0));
        rejected.expect("the disk fills").expect(1, &["resource_exhausted"]);
    }
}

/// Regression test: `status --ready` checks the cluster with a write, and that write needed read
/// and write permission on a key.
#[test]
fn cluster_is_ready_for_a_user_without_permissions() {
    let node = Node::start();
    let dir = tempfile::tempdir().unwrap();
    let password = dir.path().join("password");
    std::fs::write(&password, "pass").unwrap();
    let password = password.to_str().unwrap();
    node.run(&["user", "add", "probe", "--new-password-file", password]).expect(0, &[]);
    node.run(&["user", "add", "root", "--role", "admin", "--new-password-file", password])
        .expect(0, &[]);
    let login = ["--user", "probe", "--password-file", password, "--timeout", "60s"];
    let as_probe = |arguments: &[&str]| node.run(&[arguments, &login].concat());
    as_probe(&["put", "a", "1"]).expect(1, &["permission_denied"]);
    as_probe(&["status", "--ready"]).expect(0, &[]);
    assert_eq!(as_probe(&["status", "-o", "json"]).json()[0]["sessions"], 0);
    node.run(&["status", "--ready"]).expect(1, &["unauthenticated"]);
}

/// Regression test: once the cluster had an administrator, a readiness probe that used the node's
/// own certificate failed with "there is no user".
#[test]
fn node_certificate_can_probe_the_cluster_and_do_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    for kind in [&["authority"][..], &["node", "n"], &["user", "admin"], &["user", "removed"]] {
        run(holdfast(&["cert"]).args(kind).arg("--dir").arg(dir.path())).expect(0, &[]);
    }
    let file = |name: &str| dir.path().join(name).to_str().unwrap().to_owned();
    let [ca, cert, key] = ["ca.crt", "n.crt", "n.key"].map(file);
    let machines = Machines::three();
    let tls = ["--tls-ca", &ca, "--tls-cert", &cert, "--tls-key", &key];
    let mut nodes: Vec<Process> = (0..3).map(|index| machines.start(index, &tls)).collect();
    let run_as = |name: &str, index, timeout, arguments: &[&str]| {
        let (cert, key) = (file(&format!("{name}.crt")), file(&format!("{name}.key")));
        let login = ["--cacert", &ca, "--cert", &cert, "--key", &key, "--timeout", timeout];
        machines.run(index, &[arguments, &login].concat())
    };
    std::fs::write(file("password"), "pass").unwrap();
    let add = ["user", "add", "root", "--role", "admin", "--new-password-file", &file("password")];
    run_as("admin", 0, "60s", &add).expect(0, &[]);
    for index in 0..3 {
        wait_until("a login is required", || {
            run_as("n", index, "60s", &["get", "a"]).code == Some(1)
        });
        run_as("n", index, "60s", &["status", "--ready"]).expect(0, &[]);
    }
    run_as("removed", 0, "60s", &["status", "--ready"]).expect(1, &["user removed does not exist"]);

    let status = run_as("admin", 0, "60s", &["status", "-o", "json"]).json();
    let mut options = ClientOptions::default();
    probe::CLIENT_NAME.clone_into(&mut options.name);
    options.tls = Some(Tls::new(&ca).with_identity(&cert, &key));
    options.timeout = Duration::from_mins(1);
    let endpoints = [status[0]["address"].as_str().unwrap().to_owned()];
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let read = runtime.block_on(async { Client::connect(&endpoints, options)?.get("a").await });
    assert_eq!(read.unwrap_err().code(), ErrorCode::Unauthenticated);

    nodes.truncate(1);
    run_as("n", 0, "1s", &["status", "--ready"]).expect(5, &["the cluster is not ready"]);
}

/// Regression test: full disks took every pod out of the Kubernetes Service, and the probe reported
/// only a timeout.
#[test]
fn full_disk_leaves_the_node_ready_and_is_named_by_status_ready() {
    let node = Probed::start(&[&SMALL_DISK[..], &["--peer-listen", &address()]].concat());
    // Retry, because a checkpoint may free a log file after the first rejected write.
    wait_until("the disk stays full", || {
        node.fill_disk();
        let cluster = node.run(&["status", "--ready", "--timeout", "500ms"]);
        let (status, text) = get(&node.metrics, "/readyz");
        assert_eq!(get(&node.metrics, PROBE), (200, "ok\n".to_owned()));
        node.node_ready().expect(0, &[]);
        let is_named = cluster.code == Some(5) && cluster.stderr.contains("the disk is full");
        is_named && status == 503 && text.starts_with("disk: ")
    });
}

/// Regression test: a follower reported ready as soon as it had contact with its leader, however
/// far it lagged. A rolling upgrade therefore moved to the next node too early.
#[test]
fn lagging_follower_is_not_ready() {
    let peers = format!("1={},2={},3={}", address(), address(), address());
    let start =
        |id, flags: &[&str]| Probed::start(&[&["--id", id, "--peers", &peers], flags].concat());
    let nodes = [start("1", &[]), start("2", &[]), start("3", &SMALL_DISK)];
    let [leader, _, lagging] = &nodes;
    wait_until("all are ready", || nodes.iter().all(|node| node.node_ready().code == Some(0)));
    wait_until("node 1 leads", || leader.run(&["member", "transfer", "1"]).code == Some(0));
    for number in 0..64 {
        leader.put_large(number).expect(0, &[]);
    }
    wait_until("the lag is the reason", || {
        let probe = lagging.node_ready().expect(5, &["the node is not ready"]);
        ["has not caught up", "has fallen behind"]
            .iter()
            .any(|it| probe.stderr.contains(&format!("state: this node {it}")))
    });
    wait_until("the leader is ready", || get(&leader.metrics, PROBE).0 == 200);
}

/// Regression test: the container's health check needed credentials once the cluster had an
/// administrator.
#[test]
fn node_ready_needs_no_login_and_takes_its_address_from_the_environment() {
    let (node, _, metrics) = start_with_http();
    let mut add = node.client(&["user", "add", "root", "--role", "admin"]);
    run_with_input(add.args(["--new-password-file", "-"]), b"pass\n").expect(0, &[]);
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

/// Regression test: about half of the probes that closed their sending side after the request got
/// no response.
#[test]
fn probe_that_half_closes_its_connection_gets_a_response() {
    let (_node, admin, metrics) = start_with_http();
    for address in [&admin, &metrics].repeat(20) {
        let mut stream = TcpStream::connect(address).unwrap();
        stream.write_all(b"GET /readyz HTTP/1.0\r\n\r\n").unwrap();
        stream.shutdown(Shutdown::Write).unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).unwrap();
        assert!(response.starts_with("HTTP/1.0 200"), "{response:?}");
    }
}
