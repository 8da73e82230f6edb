//! Checks that `docs/reference/metrics.md` matches the metric list. `HOLDFAST_REWRITE_GOLDEN=1`
//! regenerates the table in that document.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use engine::Latencies;

use super::etcd::ETCD_METRICS;
use super::list::seconds;
use super::metric::{Kind, Metric};
use super::text::native_metrics;

const BEGIN: &str = "<!-- metrics: written by the tests -->\n";
const END: &str = "<!-- end of metrics -->\n";
const ETCD_SECTION: &str = "
## Metrics on the etcd port

A node with `--etcd-listen` also serves `/metrics` on that port, and adds the following metrics on every port, for etcd's dashboards and alert rules.

";

/// The unit that the metric's name ends with, if any.
fn unit(metric: &Metric) -> &'static str {
    let name = metric.name.trim_end_matches("_total").trim_end_matches("_max");
    ["seconds", "bytes"].into_iter().find(|unit| name.ends_with(unit)).unwrap_or("")
}

/// A Markdown table with one row per metric.
fn rows(metrics: impl IntoIterator<Item = &'static Metric>) -> String {
    let mut table =
        "| metric | type | unit | labels | meaning |\n| --- | --- | --- | --- | --- |\n".to_owned();
    for metric in metrics {
        let kind = match metric.kind {
            Kind::Counter => "counter",
            Kind::Gauge => "gauge",
            Kind::Histogram => "histogram",
        };
        let (Metric { name, help, .. }, labels) = (metric, metric.labels.join(", "));
        writeln!(table, "| `{name}` | {kind} | {} | {labels} | {help} |", unit(metric)).unwrap();
    }
    table
}

/// The tables of all metrics, and the histogram buckets.
fn table() -> String {
    let mut table = rows(native_metrics());
    let ends = (0..Latencies::BUCKETS).filter_map(Latencies::end_us);
    let ends: Vec<String> = ends.map(|us| seconds(us).to_string()).collect();
    write!(
        table,
        "\nEvery histogram has the same buckets, which end at {} seconds.\n",
        ends.join(", ")
    )
    .unwrap();
    table + ETCD_SECTION + &rows(ETCD_METRICS)
}

#[test]
fn documented_metrics_match_the_code() {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/metrics.md");
    let text = std::fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(BEGIN).expect("the start marker exists");
    let (listed, after) = rest.split_once(END).expect("the end marker exists");
    if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
        let text = [before, BEGIN, &table(), END, after].concat();
        return std::fs::write(&path, text).unwrap();
    }
    assert_eq!(listed, table(), "HOLDFAST_REWRITE_GOLDEN=1 regenerates the list");
}

/// Metric names must follow the Prometheus conventions for unit and type suffixes. Correcting a
/// name later would break dashboards.
#[test]
fn metric_names_follow_prometheus_conventions() {
    for metric in native_metrics() {
        let name = metric.name;
        assert!(name.starts_with("holdfast_"), "{name}");
        assert!(name.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'_'), "{name}");
        assert_eq!(name.ends_with("_total"), metric.kind == Kind::Counter, "{name}");
        assert!(metric.kind != Kind::Histogram || unit(metric) == "seconds", "{name}");
    }
}

/// Regression test: the counter `holdfast_log_bytes_total` and the gauge `holdfast_log_bytes` were
/// one family in the `OpenMetrics` format, so collectors merged or dropped them.
#[test]
fn no_two_metrics_share_a_family_name() {
    let suffixes = ["_total", "_created", "_count", "_sum", "_bucket", "_info"];
    let mut families = BTreeMap::new();
    for Metric { name, .. } in native_metrics().chain(ETCD_METRICS) {
        let family = suffixes.iter().find_map(|suffix| name.strip_suffix(suffix)).unwrap_or(name);
        assert_eq!(families.insert(family, name), None, "{name} is in the same family");
    }
}

/// An alert on a renamed metric never fires, and the mistake goes unnoticed until an incident.
#[test]
fn alerts_dashboard_and_docs_use_only_existing_metrics() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for file in [
        "deploy/prometheus/alerts.yml",
        "deploy/grafana/holdfast.json",
        "docs/reference/metrics.md",
    ] {
        let text = std::fs::read_to_string(root.join(file)).unwrap();
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        let named: Vec<&str> = words.filter(|word| word.starts_with("holdfast_")).collect();
        assert!(named.len() > 10, "{file} names only {named:?}");
        // The backup agent has its own metrics, and its own test for them.
        for name in named.into_iter().filter(|name| !name.starts_with("holdfast_backup_")) {
            let is_it = |metric: &Metric| {
                name == metric.name
                    || metric.kind == Kind::Histogram
                        && name.strip_suffix("_bucket") == Some(metric.name)
            };
            assert!(native_metrics().any(is_it), "{file}: there is no metric {name}");
        }
    }
}
