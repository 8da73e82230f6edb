//! Tests that monitors written for etcd and ZooKeeper see a cluster's condition, also after
//! failures.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::readiness::wait_until;
use super::{get, post};
use crate::machines::Machines;
use crate::support::{Process, free_port};

/// The series that the alerts and dashboards of etcd's monitoring mixin read.
const ETCD_SERIES: [&str; 21] = [
    "etcd_disk_backend_commit_duration_seconds_bucket",
    "etcd_disk_wal_fsync_duration_seconds_bucket",
    "etcd_mvcc_db_total_size_in_bytes",
    "etcd_mvcc_db_total_size_in_use_in_bytes",
    "etcd_network_client_grpc_received_bytes_total",
    "etcd_network_client_grpc_sent_bytes_total",
    "etcd_network_peer_received_bytes_total",
    "etcd_network_peer_round_trip_time_seconds_bucket",
    "etcd_network_peer_sent_bytes_total",
    "etcd_network_peer_sent_failures_total",
    "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
    "etcd_server_proposals_applied_total",
    "etcd_server_proposals_committed_total",
    "etcd_server_proposals_failed_total",
    "etcd_server_proposals_pending",
    "etcd_server_quota_backend_bytes",
    "grpc_server_handled_total",
    "grpc_server_handling_seconds_bucket",
    "grpc_server_started_total",
    "process_resident_memory_bytes",
];

/// The metrics, etcd and ZooKeeper addresses of one node.
struct Ports {
    metrics: String,
    etcd: String,
    zookeeper: String,
}

impl Ports {
    /// Starts the node at `index`, and waits until it listens.
    fn start(machines: &Machines, index: usize) -> (Process, Ports) {
        let [metrics, etcd, zookeeper] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
        let apis = ["--etcd-listen", &etcd, "--zookeeper-listen", &zookeeper];
        let process = machines.start(index, &[&apis[..], &["--metrics-listen", &metrics]].concat());
        let ports = [&metrics, &etcd, &zookeeper];
        wait_until("the node listens", || ports.iter().all(|it| TcpStream::connect(it).is_ok()));
        (process, Ports { metrics, etcd, zookeeper })
    }

    /// The value of the first series on the metrics port that starts with `prefix`.
    fn metric(&self, prefix: &str) -> Option<f64> {
        let (_, text) = get(&self.metrics, "/metrics");
        text.lines().find(|line| line.starts_with(prefix))?.rsplit_once(' ')?.1.parse().ok()
    }

    fn mntr_has(&self, lines: &[&str]) -> bool {
        let (mut stream, mut text) = (TcpStream::connect(&self.zookeeper).unwrap(), String::new());
        stream.write_all(b"mntr").unwrap();
        stream.read_to_string(&mut text).unwrap();
        lines.iter().all(|start| text.lines().any(|line| line.starts_with(start)))
    }
}

/// Starts three ready nodes. Returns them with the ports of node 1.
fn start(machines: &Machines) -> (Vec<Process>, Ports) {
    let (nodes, mut ports): (Vec<_>, Vec<_>) = (0..3).map(|it| Ports::start(machines, it)).unzip();
    wait_until("all nodes are ready", || {
        ports.iter().all(|it| get(&it.metrics, "/readyz").0 == 200)
    });
    (nodes, ports.swap_remove(0))
}

/// Regression test: the metrics port had neither etcd's series nor `/health`, and no port had the
/// series of six alerts, so monitoring went silent after a migration.
#[test]
fn metrics_port_feeds_the_alerts_and_probes_of_etcd() {
    let machines = Machines::three();
    let (mut nodes, first) = start(&machines);
    wait_until("the node is healthy", || {
        let (status, _) = get(&first.metrics, "/health");
        assert_ne!(status, 404);
        status == 200 && post(&first.etcd, "/v3/kv/put", r#"{"key":"YQ=="}"#).0 == 200
    });
    let (_, text) = get(&first.metrics, "/metrics");
    for series in ETCD_SERIES {
        assert!(text.lines().any(|line| line.starts_with(series)), "{series} is missing");
    }
    let round_trips = "etcd_network_peer_round_trip_time_seconds_count{To=\"3\"}";
    wait_until("round trips are measured repeatedly", || first.metric(round_trips) > Some(1.0));

    let failures = || first.metric("etcd_network_peer_sent_failures_total{To=\"3\"}").unwrap();
    let before = failures();
    nodes.truncate(2);
    wait_until("the failures to reach node 3 keep rising", || failures() > before + 3.0);

    nodes.truncate(1);
    wait_until("no leader is reported", || first.metric("etcd_server_has_leader") == Some(0.0));
    for (path, status) in [
        ("/health", 503),
        ("/health?exclude=NOSPACE&serializable=true", 200),
        ("/livez", 200),
        ("/readyz", 503),
        ("/readyz/linearizable_read", 503),
        ("/readyz?exclude=linearizable_read", 200),
    ] {
        assert_eq!(get(&first.metrics, path).0, status, "{path}");
    }
    assert!(get(&first.metrics, "/readyz").1.starts_with("leader: "), "the checks are holdfast's");
}

/// Regression test: a node that waited for its peers had no `etcd_server_has_leader`, so the alert
/// on a missing leader could not fire.
#[test]
fn node_that_waits_for_its_peers_reports_no_leader() {
    let machines = Machines::three();
    let (_node, ports) = Ports::start(&machines, 0);
    assert_eq!(ports.metric("etcd_server_has_leader"), Some(0.0));
    assert_eq!(get(&ports.metrics, "/health").0, 503);
}

/// Regression test: `zk_followers` included dead followers, so Solr reported a wrong configuration
/// instead of a failed node.
#[test]
fn mntr_counts_only_connected_followers() {
    let machines = Machines::three();
    let (mut nodes, first) = start(&machines);
    let leads_with = |followers: usize| {
        let counts = ["followers", "learners", "synced_followers"];
        let counts = counts.map(|name| format!("zk_{name}\t{followers}"));
        machines.run(0, &["member", "transfer", "1"]).code == Some(0)
            && first.mntr_has(&counts.each_ref().map(String::as_str))
            && first.mntr_has(&[
                "zk_peer_state\tleading - broadcast",
                "zk_quorum_size\t3",
                "zk_pending_syncs\t0",
                "zk_open_file_descriptor_count\t",
                "zk_max_file_descriptor_count\t",
            ])
    };
    wait_until("two followers are counted", || leads_with(2));
    nodes.truncate(2);
    wait_until("one follower is counted", || leads_with(1));
    nodes.truncate(1);
    wait_until("the node is not serving", || first.mntr_has(&["This ZooKeeper instance is not"]));
}
