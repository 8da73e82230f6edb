//! The names under which a node reports latency histograms to clients.

use engine::Latencies;
use protocol::Stat;

/// One named statistic for each non-empty bucket of a histogram.
pub fn latency_stats(name: &str, latencies: &Latencies) -> impl Iterator<Item = Stat> {
    let counts = latencies.counts().iter().enumerate().filter(|(_, count)| **count > 0);
    counts.map(move |(bucket, count)| Stat { name: latency_stat_name(name, bucket), value: *count })
}

/// The name of the statistic for one histogram bucket. The name contains the bucket's upper bound
/// in microseconds.
pub fn latency_stat_name(name: &str, bucket: usize) -> String {
    Latencies::end_us(bucket).map_or_else(|| format!("{name}_more"), |us| format!("{name}_{us}us"))
}
