//! Tests that monitors written for etcd and ZooKeeper see a cluster's condition, also after
//! failures.

use kit::cluster::{Layout, Port};
use kit::wait;

use crate::support::http::{get, post, read_to_end, send};
use crate::support::{Cluster, layout};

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

fn three_nodes() -> Layout {
    layout(3).listen(Port::Etcd).listen(Port::Zookeeper)
}

/// Returns whether the reply of node 1 to `mntr` has a line that begins with each of `starts`.
fn mntr_has(cluster: &Cluster, starts: &[&str]) -> bool {
    let text = read_to_end(send(&cluster.address(1, Port::Zookeeper).to_string(), "mntr"));
    starts.iter().all(|start| text.lines().any(|line| line.starts_with(start)))
}

/// Regression test: the metrics port had neither etcd's series nor `/health`, and no port had the
/// series of six alerts, so monitoring went silent after a migration.
#[test]
fn metrics_port_feeds_the_alerts_and_probes_of_etcd() {
    let mut cluster = Cluster::start(three_nodes());
    let [metrics, etcd] = [Port::Metrics, Port::Etcd].map(|it| cluster.address(1, it).to_string());
    wait::until("the node is healthy", || {
        let (status, _) = get(&metrics, "/health");
        assert_ne!(status, 404);
        status == 200 && post(&etcd, "/v3/kv/put", r#"{"key":"YQ=="}"#).0 == 200
    });
    let (_, text) = get(&metrics, "/metrics");
    for series in ETCD_SERIES {
        assert!(text.lines().any(|line| line.starts_with(series)), "{series} is missing");
    }
    let round_trips = "etcd_network_peer_round_trip_time_seconds_count{To=\"3\"}";
    wait::until("round trips are measured repeatedly", || {
        cluster.metric(1, round_trips) > Some(1.0)
    });

    let failures = "etcd_network_peer_sent_failures_total{To=\"3\"}";
    let before = cluster.metric(1, failures).unwrap();
    cluster.kill(3);
    wait::until("the failures keep rising", || cluster.metric(1, failures) > Some(before + 3.0));

    cluster.kill(2);
    cluster.wait_for_metric(1, "etcd_server_has_leader 0");
    for (path, status) in [
        ("/health", 503),
        ("/health?exclude=NOSPACE&serializable=true", 200),
        ("/livez", 200),
        ("/readyz", 503),
        ("/readyz/linearizable_read", 503),
        ("/readyz?exclude=linearizable_read", 200),
    ] {
        assert_eq!(get(&metrics, path).0, status, "{path}");
    }
    assert!(get(&metrics, "/readyz").1.starts_with("leader: "), "the checks are holdfast's");
}

/// Regression test: a node that waited for its peers had no `etcd_server_has_leader`, so the alert
/// on a missing leader could not fire.
#[test]
fn node_that_waits_for_its_peers_reports_no_leader() {
    let mut cluster = Cluster::new(three_nodes());
    cluster.start_node(1);
    cluster.wait_for_metric(1, "etcd_server_has_leader 0");
    assert_eq!(get(&cluster.address(1, Port::Metrics).to_string(), "/health").0, 503);
}

/// Regression test: `zk_followers` included dead followers, so Solr reported a wrong configuration
/// instead of a failed node.
#[test]
fn mntr_counts_only_connected_followers() {
    let mut cluster = Cluster::start(three_nodes());
    let leads_with = |cluster: &Cluster, followers: usize| {
        let counts = ["followers", "learners", "synced_followers"];
        let counts = counts.map(|name| format!("zk_{name}\t{followers}"));
        cluster.elect_first()
            && mntr_has(cluster, &counts.each_ref().map(String::as_str))
            && mntr_has(
                cluster,
                &[
                    "zk_peer_state\tleading - broadcast",
                    "zk_quorum_size\t3",
                    "zk_pending_syncs\t0",
                    "zk_open_file_descriptor_count\t",
                    "zk_max_file_descriptor_count\t",
                ],
            )
    };
    wait::until("two followers are counted", || leads_with(&cluster, 2));
    cluster.kill(3);
    wait::until("one follower is counted", || leads_with(&cluster, 1));
    cluster.kill(2);
    wait::until("the node is not serving", || {
        mntr_has(&cluster, &["This ZooKeeper instance is not"])
    });
}
