//! Tests that dashboards, probes and scripts written for release 0.1.1 keep working.
//!
//! `server/tests/cli/admin/interface-0.1.1.txt` lists the names that the release exposed over HTTP
//! and in its alert rules. The test collects the current names from running nodes, and checks that
//! no listed name is missing.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::net::TcpStream;
use std::process::Stdio;

use serde_json::Value;

use super::get;
use super::overview::Cluster;
use super::readiness::wait_until;
use crate::support::{Process, free_port, holdfast, run};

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

/// The metrics of a node with TLS. Only such a node exports the expiry of its certificate.
fn tls_metrics() -> String {
    let dir = tempfile::tempdir().unwrap();
    for kind in [&["authority"][..], &["node", "n"]] {
        run(holdfast(&["cert"]).args(kind).current_dir(dir.path())).expect(0, &[]);
    }
    let [listen, peers, metrics] = [(); 3].map(|()| format!("127.0.0.1:{}", free_port()));
    let mut serve = holdfast(&["serve", "--listen", &listen, "--peer-listen", &peers]);
    serve.args(["--metrics-listen", &metrics, "--data", "data", "--slot-bytes", "8MiB"]);
    serve.args(["--tls-cert", "n.crt", "--tls-key", "n.key", "--tls-ca", "ca.crt"]);
    let _node = Process::spawn(serve.current_dir(dir.path()).stderr(Stdio::null()));
    wait_until("the certificate metrics are exported", || {
        TcpStream::connect(&metrics).is_ok()
            && get(&metrics, "/metrics").1.contains("holdfast_certificate_")
    });
    get(&metrics, "/metrics").1
}

/// A guard that, when dropped, prints the HTTP and alert names of release 0.1.1 that the test has
/// not found. It shows why the test timed out.
struct Report<'a>(&'a RefCell<Names>);

impl Drop for Report<'_> {
    fn drop(&mut self) {
        let missing = self.0.borrow().missing();
        if !missing.is_empty() {
            eprintln!("missing names:\n{}", missing.join("\n"));
        }
    }
}

#[test]
fn every_metric_path_check_alert_and_json_field_of_0_1_1_still_exists() {
    let mut names = Names::default();
    let alerts = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    names.0.extend(alerts.map(|name| format!("alert {name}")));
    names.add_metrics(&tls_metrics());

    let cluster = Cluster::start();
    let put = ["put", "a", "1", "--ttl", "1h", "--timeout", "60s"];
    cluster.machines.run(0, &put).expect(0, &[]);
    let status: Value = serde_json::from_str(&get(&cluster.admins[0], "/status").1).unwrap();
    let spawn = |arguments: &[&str]| {
        let mut client = holdfast(arguments);
        client.env("HOLDFAST_ENDPOINTS", status["address"].as_str().unwrap());
        Process::spawn(client.stdout(Stdio::piped()).stderr(Stdio::null()))
    };
    // One process holds the lock, and the other waits for it.
    let _locks = [spawn(&["lock", "l"]), spawn(&["lock", "l"])];
    let _watch = spawn(&["watch", "--prefix", "w"]);

    let names = RefCell::new(names);
    let _report = Report(&names);
    wait_until("every name has appeared", || {
        cluster.admins.iter().for_each(|admin| names.borrow_mut().add_pages(admin));
        names.borrow().missing().is_empty()
    });
}
