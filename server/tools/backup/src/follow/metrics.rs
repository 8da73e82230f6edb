//! The agent's metrics, in the Prometheus text format.

use std::time::Duration;

use prometheus_client::encoding::prometheus_text;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;

use super::policy::Settings;
use super::shared::{Role, State};

/// The state of an agent at one time.
pub(super) struct Sample<'a> {
    pub(super) state: &'a State,
    pub(super) settings: &'a Settings,
    pub(super) now_ms: u64,
}

/// A metric. Its name determines its type and unit: a counter ends with `_total`, and the value of
/// a metric that ends with `_seconds` is given in milliseconds.
struct Metric {
    name: &'static str,
    help: &'static str,
    value: fn(&Sample<'_>) -> Option<u64>,
}

const PREFIX: &str = "holdfast_backup_";

const METRICS: &[Metric] = &[
    Metric {
        name: "active",
        help: "1 if this agent archives the cluster, 0 if it is a spare or is not yet connected.",
        value: |it| Some(it.is_active().into()),
    },
    Metric {
        name: "waiting",
        help: "1 while the agent waits for the first data of a cluster that has no archive.",
        value: |it| Some((it.state.role == Role::Waiting).into()),
    },
    Metric {
        name: "restorable_revision",
        help: "The newest restorable revision. Only the active agent reports it.",
        value: |it| Some(it.active()?.restorable()?.revision),
    },
    Metric {
        name: "restorable_age_seconds",
        help: "Time since the archive was last known to hold every write. Only the active agent \
               reports it.",
        value: |it| Some(it.active()?.restorable_age_ms(it.now_ms)),
    },
    Metric {
        name: "base_age_seconds",
        help: "Age of the newest base. Only the active agent reports it.",
        value: |it| {
            Some(
                it.state
                    .cluster_ms(it.now_ms)
                    .saturating_sub(it.active()?.catalog().bases().last()?.time_ms),
            )
        },
    },
    Metric {
        name: "verification_age_seconds",
        help: "Time since a base last passed its deep verification, or since the agent became \
               active. Only the active agent reports it.",
        value: |it| Some(it.now_ms.saturating_sub(it.active()?.verified_ms)),
    },
    Metric {
        name: "gaps",
        help: "Gaps between the restorable spans of the archive. Only the active agent reports it.",
        value: |it| Some(it.active()?.gaps() as u64),
    },
    Metric {
        name: "every_seconds",
        help: "The value of --every.",
        value: |it| Some(it.settings.every_ms),
    },
    Metric {
        name: "base_every_seconds",
        help: "The value of --base-every.",
        value: |it| Some(it.settings.base_every_ms),
    },
    Metric {
        name: "spool_bytes",
        help: "Size of the change files that wait for their upload.",
        value: |it| Some(it.state.counters.spool_bytes),
    },
    Metric {
        name: "spool_bytes_max",
        help: "The value of --spool-bytes-max.",
        value: |it| Some(it.settings.spool_bytes_max),
    },
    Metric {
        name: "bases_total",
        help: "Bases uploaded.",
        value: |it| Some(it.state.counters.bases),
    },
    Metric {
        name: "change_files_total",
        help: "Change files uploaded.",
        value: |it| Some(it.state.counters.change_files),
    },
    Metric {
        name: "uploaded_bytes_total",
        help: "Size of the uploaded bases and change files.",
        value: |it| Some(it.state.counters.uploaded_bytes),
    },
    Metric {
        name: "deleted_objects_total",
        help: "Objects deleted by retention.",
        value: |it| Some(it.state.counters.deleted_objects),
    },
    Metric {
        name: "history_losses_total",
        help: "Times that changes were compacted before the agent read them. Each leaves a gap.",
        value: |it| Some(it.state.counters.history_losses),
    },
    Metric {
        name: "log_losses_total",
        help: "Gaps in single logs, whose messages were discarded before the agent read them.",
        value: |it| Some(it.state.counters.log_losses),
    },
    Metric {
        name: "object_losses_total",
        help: "Times that a listing lacked objects which the archive needs.",
        value: |it| Some(it.state.counters.object_losses),
    },
    Metric {
        name: "verification_failures_total",
        help: "Bases that were corrupt, or that differed from the previous base and the changes since.",
        value: |it| Some(it.state.counters.verification_failures),
    },
    Metric {
        name: "cluster_errors_total",
        help: "Failed requests to the cluster.",
        value: |it| Some(it.state.counters.cluster_errors),
    },
    Metric {
        name: "store_errors_total",
        help: "Failed requests to the store.",
        value: |it| Some(it.state.counters.store_errors),
    },
    Metric {
        name: "disk_errors_total",
        help: "Failed reads and writes of the spool and of staged bases.",
        value: |it| Some(it.state.counters.disk_errors),
    },
];

impl Sample<'_> {
    /// Formats all metrics that have a value.
    pub(super) fn to_text(&self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        for Metric { name, help, value } in METRICS {
            let Some(value) = value(self) else { continue };
            // The library appends the period of a help text and the suffix of a counter itself.
            let (name, help) = (format!("{PREFIX}{name}"), help.trim_end_matches('.'));
            if let Some(name) = name.strip_suffix("_total") {
                registry.register(name, help, ConstCounter::new(value));
            } else if name.ends_with("_seconds") {
                let seconds = Duration::from_millis(value).as_secs_f64();
                registry.register(name, help, ConstGauge::new(seconds));
            } else {
                registry.register(name, help, ConstGauge::new(value));
            }
        }
        prometheus_text::encode(&mut text, &registry).expect("writing to a `String` cannot fail");
        text
    }

    /// Returns the state if it describes the archive. The catalog of a spare is out of date.
    pub(super) fn active(&self) -> Option<&State> {
        self.is_active().then_some(self.state)
    }

    fn is_active(&self) -> bool {
        self.state.role == Role::Active
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write;
    use std::path::Path;

    use super::*;

    const BEGIN: &str = "<!-- agent metrics: written by the tests -->\n";
    const END: &str = "<!-- end of agent metrics -->\n";

    fn repository(path: &str) -> std::path::PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../..").join(path)
    }

    /// `HOLDFAST_REWRITE_GOLDEN=1` regenerates the table.
    #[test]
    fn documented_metrics_match_the_code() {
        let mut table =
            "| metric | type | unit | meaning |\n| --- | --- | --- | --- |\n".to_owned();
        for Metric { name, help, .. } in METRICS {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let unit = ["seconds", "bytes"].into_iter().find(|it| name.contains(it)).unwrap_or("");
            writeln!(table, "| `{PREFIX}{name}` | {kind} | {unit} | {help} |").unwrap();
        }
        let path = repository("docs/reference/metrics.md");
        let text = std::fs::read_to_string(&path).unwrap();
        let (before, rest) = text.split_once(BEGIN).expect("the start marker exists");
        let (listed, after) = rest.split_once(END).expect("the end marker exists");
        if std::env::var_os("HOLDFAST_REWRITE_GOLDEN").is_some() {
            return std::fs::write(&path, [before, BEGIN, &table, END, after].concat()).unwrap();
        }
        assert_eq!(listed, table, "HOLDFAST_REWRITE_GOLDEN=1 regenerates the list");
    }

    /// An alert on a renamed metric never fires.
    #[test]
    fn alerts_and_dashboard_use_only_existing_metrics() {
        for file in ["deploy/prometheus/alerts.yml", "deploy/grafana/holdfast.json"] {
            let text = std::fs::read_to_string(repository(file)).unwrap();
            let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
            let named: Vec<_> = words.filter_map(|word| word.strip_prefix(PREFIX)).collect();
            assert!(!named.is_empty(), "{file} names no metric of the agent");
            for name in named {
                assert!(METRICS.iter().any(|it| it.name == name), "{file}: no metric {name}");
            }
        }
    }
}
