//! Groups the node settings for the help, and selects the few that `-h` shows.

use node::config::{SETTINGS, Setting};

/// The headings, each with the beginnings of its flags. The first match applies.
const GROUPS: [(&str, &[&str]); 9] = [
    ("Node", &["id", "data", "ignore-foreign-data", "log-format", "slow-request"]),
    ("Addresses", &["listen", "advertise", "peer-listen", "admin-listen", "metrics-listen"]),
    ("Cluster", &["peers", "join", "cluster-id", "replace-wiped-after", "auto-add-address"]),
    ("Security", &["tls-", "insecure", "initial-admin", "certificate-", "jwt-"]),
    ("etcd API", &["etcd-"]),
    ("ZooKeeper API", &["zookeeper-"]),
    ("Kafka API", &["kafka-"]),
    ("Limits", &["memory-", "space-", "history", "value-", "connections-", "client-bytes-"]),
    ("Tuning", &[""]),
];

/// The settings in the short help, each with a description of one line.
const SUMMARIES: &[(&str, &str)] = &[
    ("id", "ID of this node; required with --peers"),
    ("data", "Data directory [default: holdfast-data]"),
    ("listen", "Client addresses [default: 127.0.0.1:7400]"),
    ("advertise", "Address that clients use to reach this node"),
    ("admin-listen", "Addresses of the web console"),
    ("metrics-listen", "Addresses for health probes and Prometheus"),
    ("peers", "IDs and peer addresses of all nodes"),
    ("join", "Join an existing cluster"),
    ("tls-cert", "Certificate of this node"),
    ("tls-key", "Private key for --tls-cert"),
    ("tls-ca", "CA that verifies clients and peers"),
    ("insecure", "Allow non-loopback addresses without TLS"),
    ("etcd-listen", "Addresses or URLs for etcd clients"),
    ("etcd-advertise", "URLs that etcd clients use to reach this node"),
    ("zookeeper-listen", "Addresses for ZooKeeper clients"),
    ("kafka-listen", "Addresses for Kafka clients"),
    ("kafka-advertise", "Address that Kafka clients use to reach this node"),
    ("space-max", "Storage quota for the data directory"),
    ("memory-max", "Memory limit"),
];

/// All settings, ordered by their group.
pub(super) fn in_group_order() -> Vec<&'static Setting> {
    let mut settings: Vec<&Setting> = SETTINGS.iter().collect();
    settings.sort_by_cached_key(|setting| group(setting));
    settings
}

/// The heading under which the help lists a setting.
pub(super) fn heading(setting: &Setting) -> &'static str {
    GROUPS[group(setting)].0
}

/// The description of a setting in the short help; `None` if only `--help` lists the setting.
pub(super) fn summary(setting: &Setting) -> Option<&'static str> {
    SUMMARIES.iter().find(|(flag, _)| *flag == setting.flag).map(|(_, summary)| *summary)
}

fn group(setting: &Setting) -> usize {
    let has = |starts: &[&str]| starts.iter().any(|start| setting.flag.starts_with(start));
    GROUPS.iter().position(|(_, starts)| has(starts)).expect("the last group has every setting")
}
