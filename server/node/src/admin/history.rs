//! Recent request rates and latencies, so that the console's plots are filled when it opens.
//!
//! One task samples the histograms that `/metrics` exports. Requests do no extra work for it, and
//! it runs only on a node with an admin port.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use engine::Latencies;
use replica::Availability;
use serde_json::{Value, json};
use service::counters::LatencyClass;

use super::Admin;

const INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of samples that the history keeps: four minutes at one sample per second.
const SAMPLES_MAX: usize = 240;

/// The names of the series that the console plots. The first three are the request classes, in the
/// order of [`LatencyClass::ALL`]. The last is for durable log writes.
const SERIES: [&str; 4] = ["read", "write", "lock", "disk"];

/// The cumulative latency histogram of each series that the console plots: reads, writes, locks and
/// disk writes. The `disk` histogram is `None` while the replica provides no status report.
type Totals = [Option<Latencies>; SERIES.len()];

/// The most recent samples of request rates and latencies, oldest first. The web console plots
/// them.
#[derive(Debug, Default)]
pub(super) struct History {
    samples: VecDeque<Sample>,
    /// The baseline for the next sample: its start time in microseconds, the cumulative histograms
    /// at that time, and the number of applied commands if the node was serving.
    start: Option<(u64, Totals, Option<u64>)>,
}

/// The count and p99 latency of the operations that completed in one sampling interval. Times are
/// on the node's monotonic clock.
#[derive(Debug)]
struct Sample {
    start_us: u64,
    end_us: u64,
    series: [Point; SERIES.len()],
    /// The commands that the node applied. These are the writes of the whole cluster.
    commands: u64,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
struct Point {
    count: u64,
    /// The p99 latency, as the upper bound of its histogram bucket. The last bucket has no upper
    /// bound, so its lower bound is used. `None` if the interval had no operations.
    p99_us: Option<u64>,
}

impl History {
    fn record(&mut self, end_us: u64, totals: &Totals, applied: Option<u64>) {
        let start = self.start.replace((end_us, *totals, applied));
        let Some((start_us, before, applied_before)) = start else { return };
        let commands =
            applied.zip(applied_before).map_or(0, |(now, then)| now.saturating_sub(then));
        let series = std::array::from_fn(|index| match (&before[index], &totals[index]) {
            (Some(before), Some(after)) => Point::between(before, after),
            _ => Point::default(),
        });
        if self.samples.len() == SAMPLES_MAX {
            self.samples.pop_front();
        }
        self.samples.push_back(Sample { start_us, end_us, series, commands });
    }

    /// The body of `/console/history`. Samples carry their age instead of a timestamp, because the
    /// browser's clock may differ from the node's.
    pub(super) fn json(&self, now_us: u64) -> Value {
        let sample = |sample: &Sample| {
            let mut object = json!({
                "age_ms": now_us.saturating_sub(sample.end_us) / 1_000,
                "duration_ms": sample.end_us.saturating_sub(sample.start_us) / 1_000,
                "cluster": { "count": sample.commands },
            });
            for (name, point) in SERIES.into_iter().zip(&sample.series) {
                object[name] = json!({ "count": point.count, "p99_us": point.p99_us });
            }
            object
        };
        json!({ "samples": self.samples.iter().map(sample).collect::<Vec<Value>>() })
    }
}

impl Point {
    fn between(before: &Latencies, after: &Latencies) -> Point {
        // Pair each bucket's count at the start of the interval with its count at the end. The
        // difference saturates at zero, because the histogram of disk writes restarts when the node
        // reloads its in-memory state.
        let pairs = || before.counts().iter().zip(after.counts());
        let counts = || pairs().map(|(before, after)| after.saturating_sub(*before));
        let count: u64 = counts().sum();
        let mut seen = 0;
        let bucket = counts().position(|in_bucket| {
            seen += in_bucket;
            seen > 0 && seen >= count - count / 100
        });
        let last_bounded = Latencies::BUCKETS - 2;
        Point { count, p99_us: bucket.and_then(|it| Latencies::end_us(it.min(last_bounded))) }
    }
}

/// Records the request rates and latencies for the console's plots, once per second, until the
/// runtime stops.
pub(super) async fn sample(admin: Arc<Admin>) {
    loop {
        let report = admin.report().await.ok();
        let disk = report.as_ref().map(|report| report.engine.writes);
        // A node that replays its log or catches up applies commands that are not recent.
        let serving = report.filter(|report| report.availability == Availability::Serving);
        let applied = serving.map(|report| report.tally.commands);
        let [read, write, lock] =
            LatencyClass::ALL.map(|class| Some(admin.node.counters.requests.latencies(class)));
        admin.history.lock().record(admin.clock.now().0, &[read, write, lock, disk], applied);
        tokio::time::sleep(INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p99_covers_only_the_operations_of_the_interval() {
        let mut before = Latencies::default();
        (0..50).for_each(|_| before.record(1_000_000));
        assert_eq!(Point::between(&before, &before), Point::default());
        let mut after = before;
        (0..99).for_each(|_| after.record(60));
        after.record(60_000_000);
        assert_eq!(Point::between(&before, &after), Point { count: 100, p99_us: Some(64) });
        after.record(60_000_000);
        assert_eq!(Point::between(&before, &after), Point { count: 101, p99_us: Some(1 << 23) });
        assert_eq!(Point::between(&after, &Latencies::default()), Point::default());
    }

    #[test]
    fn history_keeps_only_the_newest_samples() {
        let mut history = History::default();
        for second in 0..=1_000 {
            history.record(second * 1_000_000, &[None; SERIES.len()], Some(3 * second));
        }
        let json = history.json(1_000_000_000);
        let samples = json["samples"].as_array().unwrap();
        assert_eq!(samples.len(), SAMPLES_MAX);
        assert_eq!(samples[0]["age_ms"], 239_000);
        assert_eq!(samples[0]["cluster"]["count"], 3);
        assert_eq!(samples[SAMPLES_MAX - 1]["duration_ms"], 1_000);
    }
}
