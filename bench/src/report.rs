//! Benchmark results, and their formatting as text, JSON, Markdown tables and SVG charts.
//!
//! This layer does not know how results are measured.

use std::collections::BTreeMap;
use std::fmt;

pub use bench_report::{stats, table};
use serde::Serialize;

pub mod chart;
pub mod rounds;

/// The results of one run. Serialized as the JSON output.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Report {
    /// The name of the system under test.
    pub target: String,
    /// The name of the operation or mix of operations.
    pub op: String,
    /// How the requests were sent: `raw`, `tasks` or `batches`.
    pub driver: String,
    /// Number of TCP connections.
    pub connections: u32,
    /// Requests in flight per connection.
    pub inflight: u32,
    /// Value size in bytes. In a run that records a history, values can be longer, because each
    /// must be unique.
    pub value_bytes: usize,
    /// Number of distinct keys at the start of the run.
    pub keys: u64,
    /// Number of keys inserted, including during the warm-up.
    pub inserted: u64,
    /// Duration of the measurement in seconds. If an open loop's last operation completes after the
    /// planned end, the duration extends to that completion.
    pub seconds: f64,
    /// The requested operations per second of an open loop. Absent for a closed loop.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rate: Option<u64>,
    /// Number of successful operations in the measurement.
    pub ops: u64,
    /// Total number of successful operations. The total includes the warm-up, and operations that
    /// completed after the measurement ended.
    pub ops_in_all: u64,
    /// Successful operations per second.
    pub ops_per_s: f64,
    /// Mean latency of successful operations, in microseconds.
    pub mean_us: f64,
    /// Median latency in microseconds.
    pub p50_us: f64,
    /// p99 latency in microseconds.
    pub p99_us: f64,
    /// p99.9 latency in microseconds.
    pub p999_us: f64,
    /// Maximum latency in microseconds.
    pub max_us: f64,
    /// The longest gap without a completed operation, in milliseconds, with a resolution of about
    /// 20 ms.
    pub gap_ms_max: f64,
    /// The load generator's CPU time per successful operation, in microseconds.
    pub client_cpu_us: f64,
    /// Number of operations that failed or have an unknown outcome.
    pub errors: u64,
    /// Number of errors with an unknown outcome.
    pub unknown: u64,
    /// Error counts by code.
    pub errors_by_code: BTreeMap<String, u64>,
    /// Number of reconnections.
    pub reconnects: u64,
    /// Items returned by range reads per second. Absent for workloads without ranges.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub items_per_s: Option<f64>,
    /// Number of conditional updates that failed their comparison and were retried. Absent for
    /// workloads other than `txn`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub conflicts: Option<u64>,
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report { op, connections, inflight, value_bytes, keys, .. } = self;
        let values = match value_bytes {
            0 => "short unique values".to_owned(),
            bytes => format!("values of {bytes} B"),
        };
        let load = format!("{op}, {connections} × {inflight}, {keys} keys, {values}");
        let mut rows = vec![
            ("load", load),
            (
                "throughput",
                format!("{:.0} ops/s ({} in {} s)", self.ops_per_s, self.ops, self.seconds),
            ),
            ("latency mean", us(self.mean_us)),
            ("latency p50", us(self.p50_us)),
            ("latency p99", us(self.p99_us)),
            ("latency p99.9", us(self.p999_us)),
            ("latency max", us(self.max_us)),
            ("longest gap", format!("{} ms", self.gap_ms_max)),
            ("client CPU", format!("{} per operation", stats::time(self.client_cpu_us))),
        ];
        if let Some(items_per_s) = self.items_per_s {
            rows.insert(2, ("items", format!("{items_per_s:.0} items/s")));
        }
        if let Some(rate) = self.rate {
            rows.insert(1, ("target rate", format!("{rate} ops/s")));
        }
        rows.extend(self.conflicts.map(|conflicts| ("conflicts", conflicts.to_string())));
        rows.push(("errors", format!("{}, of which {} unknown", self.errors, self.unknown)));
        for (code, count) in &self.errors_by_code {
            rows.push(("", format!("{code}: {count}")));
        }
        rows.push(("reconnects", self.reconnects.to_string()));
        for (name, value) in rows {
            writeln!(f, "{name:<15} {value}")?;
        }
        Ok(())
    }
}

fn us(us: f64) -> String {
    match us {
        us if us >= 10_000.0 => format!("{:.1} ms", us / 1000.0),
        us => format!("{us:.1} µs"),
    }
}
