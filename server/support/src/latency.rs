//! The names under which a node reports latency histograms to clients.

use engine::Latencies;
use protocol::Stat;

/// The counts of latencies under names of their own, those that are not 0.
pub fn latency_figures(name: &str, latencies: &Latencies) -> impl Iterator<Item = Stat> {
    let counts = latencies.counts().iter().enumerate().filter(|(_, count)| **count > 0);
    counts.map(move |(bucket, count)| Stat { name: latency_figure(name, bucket), value: *count })
}

/// The name of one of them: up to how many microseconds it counts.
pub fn latency_figure(name: &str, bucket: usize) -> String {
    Latencies::end_us(bucket).map_or_else(|| format!("{name}_more"), |us| format!("{name}_{us}us"))
}
