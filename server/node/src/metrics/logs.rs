//! The metrics of logs and their consumers.

use service::LogSummary;

use super::metric::{Kind, Metric, Sample};
use super::snapshot::Snapshot;

pub(super) const LOG_METRICS: &[Metric] = &[
    Metric {
        name: "holdfast_log_bytes",
        kind: Kind::Gauge,
        labels: &["log"],
        help: "Size of each log. With authentication, a label is the ID in `holdfast log list -o json`, and not the name",
        read: |snapshot| per_log(snapshot, |log| log.status.bytes),
    },
    Metric {
        name: "holdfast_log_consumer_lag_messages",
        kind: Kind::Gauge,
        labels: &["log", "consumer"],
        help: "Retained messages that each named consumer has not committed",
        read: |snapshot| {
            let logs = snapshot.logs.iter().map(|log| &log.status);
            let consumers = logs.flat_map(|log| log.consumers.iter().map(move |it| (log, it)));
            let samples = consumers.map(|(log, consumer)| {
                Sample::labelled(
                    [&label(snapshot, &log.name), &label(snapshot, &consumer.name)],
                    consumer.lag,
                )
            });
            samples.collect()
        },
    },
    Metric {
        name: "holdfast_log_overtaken_consumers",
        kind: Kind::Gauge,
        labels: &["log"],
        help: "Named consumers of each log whose unread messages retention or a trim has discarded",
        read: |snapshot| per_log(snapshot, |log| log.overtaken_consumers),
    },
];

fn per_log(snapshot: &Snapshot, value: fn(&LogSummary) -> u64) -> Vec<Sample> {
    let sample =
        |log: &LogSummary| Sample::labelled([&label(snapshot, &log.status.name)], value(log));
    snapshot.logs.iter().map(sample).collect()
}

/// Metrics need no login, so they show names only if every client may read them. A name that would
/// need escaping is replaced too.
fn label(snapshot: &Snapshot, name: &[u8]) -> String {
    if snapshot.hides_names || name.iter().any(|byte| matches!(byte, b'"' | b'\\')) {
        return state::log_name_id(name);
    }
    String::from_utf8_lossy(name).into_owned()
}
