//! Encodes metrics in the Prometheus text format.

use std::fmt::Error;

use engine::Latencies;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, MetricEncoder, NoLabelSet, prometheus_text};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
/// The content type of the output of [`text`].
pub(crate) use prometheus_text::CONTENT_TYPE;

use super::Snapshot;
use super::etcd::ETCD_METRICS;
use super::list::{METRICS, seconds};
use super::logs::LOG_METRICS;
use super::metric::{Kind, Metric, Value};
use super::revocation::REVOCATION_METRICS;

/// Encodes all metrics of a snapshot. If the node serves etcd's API, etcd's metrics follow.
pub(crate) fn text(snapshot: Snapshot, serves_etcd: bool) -> String {
    Scrape { snapshot, serves_etcd }.into_text()
}

/// The metrics of every node.
pub(super) fn native_metrics() -> impl Iterator<Item = &'static Metric> {
    METRICS.iter().chain(LOG_METRICS).chain(REVOCATION_METRICS)
}

#[derive(Debug)]
struct Scrape {
    snapshot: Snapshot,
    serves_etcd: bool,
}

impl Scrape {
    fn into_text(self) -> String {
        let (mut registry, mut text) = (Registry::default(), String::new());
        registry.register_collector(Box::new(self));
        prometheus_text::encode(&mut text, &registry).expect("writing to a string cannot fail");
        text
    }
}

impl Collector for Scrape {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let etcd_metrics = if self.serves_etcd { ETCD_METRICS } else { &[] };
        for metric in native_metrics().chain(etcd_metrics) {
            let samples = (metric.read)(&self.snapshot);
            if samples.is_empty() {
                continue;
            }
            let (name, kind) = match metric.kind {
                // The encoder appends the `_total` suffix itself.
                Kind::Counter => (metric.name.trim_end_matches("_total"), MetricType::Counter),
                Kind::Gauge => (metric.name, MetricType::Gauge),
                Kind::Histogram => (metric.name, MetricType::Histogram),
            };
            let mut encoder = encoder.encode_descriptor(name, metric.help, None, kind)?;
            for sample in samples {
                if sample.labels.is_empty() {
                    encode(&mut encoder, metric.kind, &sample.value)?;
                } else {
                    let labels = metric.labels.iter().copied().zip(&sample.labels);
                    let labels: Vec<(&str, &String)> = labels.collect();
                    encode(&mut encoder.encode_family(&labels)?, metric.kind, &sample.value)?;
                }
            }
        }
        Ok(())
    }
}

fn encode(encoder: &mut MetricEncoder<'_>, kind: Kind, value: &Value) -> Result<(), Error> {
    match (kind, value) {
        (Kind::Counter, Value::Integer(count)) => {
            encoder.encode_counter::<NoLabelSet, _, u64>(count, None)
        }
        (Kind::Counter, Value::Float(sum)) => {
            encoder.encode_counter::<NoLabelSet, _, u64>(sum, None)
        }
        (_, Value::Integer(number)) => encoder.encode_gauge(number),
        (_, Value::Float(number)) => encoder.encode_gauge(number),
        (_, Value::Latencies(latencies)) => {
            let sum = seconds(latencies.sum_us());
            encoder.encode_histogram::<NoLabelSet>(
                sum,
                latencies.count(),
                &buckets(latencies),
                None,
            )
        }
    }
}

/// The upper bound of each bucket in seconds, and the bucket's count.
fn buckets(latencies: &Latencies) -> Vec<(f64, u64)> {
    let end = |bucket| Latencies::end_us(bucket).map_or(f64::INFINITY, seconds);
    let counts = latencies.counts().iter().enumerate();
    counts.map(|(bucket, count)| (end(bucket), *count)).collect()
}
