//! Tests that dashboards, probes and scripts written for release 0.1.1 keep working.
//!
//! `server/tests/cli/admin/interface-0.1.1.txt` lists the names that the release exposed over HTTP
//! and in its alert rules. The test collects the current names from running nodes, and checks that
//! no listed name is missing.

use std::collections::BTreeSet;

use kit::cluster::Port;
use kit::wait;
use serde_json::Value;

use crate::support::http::get;
use crate::support::{Certificates, Cluster, Node, Process, layout};

const INTERFACE: &str = include_str!("interface-0.1.1.txt");
const ALERTS: &str = include_str!("../../../../deploy/prometheus/alerts.yml");

/// The HTTP paths, metrics, health checks, alerts and JSON fields found so far, in the line format
/// of [`INTERFACE`].
#[derive(Default)]
struct Names(BTreeSet<String>);

impl Names {
    /// Requests every HTTP path listed in [`INTERFACE`], and records the names in the responses.
    fn add_pages(&mut self, address: &str) {
        for target in INTERFACE.lines().filter_map(|line| line.strip_prefix("path ")) {
            let (status, body) = get(address, target);
            if status == 200 {
                self.0.insert(format!("path {target}"));
            }
            if target == "/metrics" {
                self.add_metrics(&body);
            } else if target == "/readyz?verbose" {
                let checks = body.lines().filter_map(|line| line.split_once(':'));
                self.0.extend(checks.map(|(name, _)| format!("check {name}")));
            } else if let Ok(value) = serde_json::from_str(&body) {
                self.add_fields(&format!("json {} ", target.split('?').next().unwrap()), &value);
            }
        }
    }

    fn add_metrics(&mut self, text: &str) {
        for line in text.lines() {
            if let Some(name_and_type) = line.strip_prefix("# TYPE ") {
                self.0.insert(format!("type {name_and_type}"));
            } else if let Some((series, _)) = line.rsplit_once(' ')
                && !line.starts_with('#')
            {
                let (name, labels) = series.split_once('{').unwrap_or((series, ""));
                let labels = labels.trim_end_matches('}').split(',');
                let labels: Vec<_> = labels.filter_map(|label| label.split_once('=')).collect();
                let keys: Vec<&str> = labels.iter().map(|(key, _)| *key).collect();
                self.0.insert(format!("series {name}{{{}}}", keys.join(",")));
                self.0.extend(labels.iter().map(|(key, it)| format!("label {name} {key}={it}")));
            }
        }
    }

    fn add_fields(&mut self, path: &str, value: &Value) {
        for item in value.as_array().into_iter().flatten() {
            self.add_fields(&format!("{path}[]"), item);
        }
        for (name, field) in value.as_object().into_iter().flatten() {
            let path = format!("{path}.{name}");
            self.add_fields(&path, field);
            self.0.insert(path);
        }
    }

    fn missing(&self) -> Vec<&'static str> {
        let names = INTERFACE.lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        names.filter(|name| !self.0.contains(*name)).collect()
    }
}

#[test]
fn every_metric_path_check_alert_and_json_field_of_0_1_1_still_exists() {
    let mut names = Names::default();
    let alerts = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    names.0.extend(alerts.map(|name| format!("alert {name}")));
    // Only a node with TLS exports the expiry of its certificate.
    let certificates = Certificates::new();
    let node = Node::of(layout(1).flags(certificates.of_node()));
    names.add_metrics(&get(&node.address(Port::Metrics), "/metrics").1);

    let cluster = Cluster::start(layout(3).listen(Port::Admin));
    wait::until("node 1 is the leader", || cluster.elect_first());
    cluster.run(1, &["put", "a", "1", "--ttl", "1h"]).expect(0, &[]);
    // One process holds the lock, and the other waits for it.
    let _clients = [&["lock", "l"][..], &["lock", "l"], &["watch", "--prefix", "w"]]
        .map(|arguments| Process::piped(&mut cluster.client(1, arguments)));

    let mut reported = Vec::new();
    wait::until("every name has appeared", || {
        (1..=3).for_each(|id| names.add_pages(&cluster.address(id, Port::Admin).to_string()));
        if reported != names.missing() {
            reported = names.missing();
            eprintln!("missing names: {reported:?}");
        }
        reported.is_empty()
    });
}
