//! Computes request rates and latency percentiles from two samples of the nodes' statistics.

use std::collections::BTreeMap;

use engine::Latencies;
use serde_json::{Value, json};
use support::json::role_name;
use support::latency::latency_stat_name;
use tokio::time::Instant;

use crate::status::Node;

/// The status of all nodes at one instant.
pub(super) struct Sample {
    pub(super) at: Instant,
    pub(super) nodes: Vec<Node>,
}

/// The throughput and latency of one kind of operation on one node.
#[derive(Clone, Copy, PartialEq, Debug)]
pub(super) struct Rate {
    pub(super) per_second: f64,
    /// The median latency in microseconds. `None` if there were no operations, or if the latency
    /// exceeds the histogram's range. The same applies to `p99_us`.
    pub(super) p50_us: Option<u64>,
    pub(super) p99_us: Option<u64>,
}

/// One node's throughput and latency for reads, writes, lock requests and disk writes.
#[derive(Clone, PartialEq, Debug)]
pub(super) struct Rates {
    pub(super) node: Node,
    pub(super) reads: Rate,
    pub(super) writes: Rate,
    pub(super) locks: Rate,
    pub(super) disk: Rate,
}

type Stats = BTreeMap<String, u64>;

impl Sample {
    /// Computes each node's throughput and latency between the sample `before` and this sample. The
    /// result lists the nodes in this sample's order.
    pub(super) fn since(&self, before: &Sample) -> Vec<Rates> {
        let seconds = self.at.duration_since(before.at).as_secs_f64();
        let rates = |node: &Node| {
            let earlier = before.nodes.iter().find(|earlier| earlier.id == node.id);
            let earlier = earlier.map(|earlier| &earlier.figures);
            let rate = |name| Rate::between(earlier, &node.figures, name, seconds);
            Rates {
                reads: rate("read"),
                writes: rate("write"),
                locks: rate("lock"),
                disk: rate("disk"),
                node: node.clone(),
            }
        };
        self.nodes.iter().map(rates).collect()
    }
}

impl Rate {
    fn between(before: Option<&Stats>, now: &Stats, name: &str, seconds: f64) -> Rate {
        let counts = |figures: &Stats| -> Vec<u64> {
            let count =
                |bucket| figures.get(&latency_stat_name(name, bucket)).copied().unwrap_or(0);
            (0..Latencies::BUCKETS).map(count).collect()
        };
        let mut counts_now = counts(now);
        let counts_before = before.map_or_default(counts);
        // Subtract the previous sample, unless a counter has decreased. In that case the node has
        // restarted, and its counters began at zero.
        if counts_before.iter().zip(&counts_now).all(|(before, now)| before <= now) {
            counts_now.iter_mut().zip(&counts_before).for_each(|(now, before)| *now -= before);
        }
        let total: u64 = counts_now.iter().sum();
        let quantile = |hundredths: u64| {
            let mut seen = 0;
            let bucket = counts_now.iter().position(|count| {
                seen += count;
                seen * 100 >= total * hundredths
            });
            bucket.filter(|_| total > 0).and_then(Latencies::end_us)
        };
        #[expect(clippy::cast_precision_loss, reason = "the rate is only displayed")]
        let per_second = total as f64 / seconds;
        Rate { per_second, p50_us: quantile(50), p99_us: quantile(99) }
    }

    fn json(self) -> Value {
        json!({ "per_second": self.per_second, "p50_us": self.p50_us, "p99_us": self.p99_us })
    }
}

impl Rates {
    /// Converts the rates to the object that `top -o json` prints.
    pub(super) fn json(&self) -> Value {
        let Rates { node, reads, writes, locks, disk } = self;
        let status = node.status.as_ref();
        json!({
            "node": node.id,
            "address": node.address,
            "reachable": status.is_ok(),
            "role": status.ok().map(|status| role_name(status.role)),
            "reads": reads.json(),
            "writes": writes.json(),
            "locks": locks.json(),
            "durable_writes": disk.json(),
            "lag": node.lag().map(|(entries, _)| entries),
            "sessions": status.ok().map(|status| status.sessions),
            "locks_held": status.ok().map(|status| status.locks),
            "connections": status.ok().map(|status| status.connections),
            "memory_bytes": node.figures.get("memory_bytes"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn figures(counts: &[(usize, u64)]) -> Stats {
        counts.iter().map(|(bucket, count)| (latency_stat_name("read", *bucket), *count)).collect()
    }

    #[test]
    fn rates_are_computed_from_the_previous_sample() {
        let before = figures(&[(0, 5), (3, 5)]);
        let now = figures(&[(0, 104), (3, 6), (4, 100)]);
        let rate = Rate::between(Some(&before), &now, "read", 2.0);
        assert_eq!(rate, Rate { per_second: 100.0, p50_us: Some(96), p99_us: Some(128) });
        let none = Rate::between(Some(&now), &now, "read", 1.0);
        assert_eq!(none, Rate { per_second: 0.0, p50_us: None, p99_us: None });
    }

    /// Regression test: after a restart the counter difference wrapped around, and showed an absurd
    /// request rate.
    #[test]
    fn restarted_node_is_counted_from_zero() {
        let (before, now) = (figures(&[(0, 500)]), figures(&[(1, 4)]));
        assert!((Rate::between(Some(&before), &now, "read", 1.0).per_second - 4.0).abs() < 1e-9);
    }
}
