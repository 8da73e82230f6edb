//! Collects the measurements of a run, and compares them with the objectives.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::Mutex;
use serde::Serialize;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::clock::Clock;
use crate::report::stats::{time, to_f64};

/// After this time, kube-apiserver stops waiting for its cache and lists from the store.
pub(super) const PROGRESS_TIMEOUT: Duration = Duration::from_secs(3);
const WRITE_P99_MAX: Duration = Duration::from_millis(100);
/// The objective for both the delay of events and the wait of consistent lists.
const WATCH_P99_MAX: Duration = Duration::from_millis(250);
const LIST_MAX: Duration = Duration::from_secs(30);

/// The result of one run. Latencies are in microseconds.
#[derive(Debug, Clone, Serialize)]
pub struct KubernetesReport {
    /// The number of simulated nodes.
    pub nodes: u64,
    /// Whether the run has neither violations nor errors.
    pub holds: bool,
    /// Successful writes per second.
    pub writes_per_s: f64,
    /// The p99 time from when a write was due to its reply.
    pub write_p99_us: u64,
    /// The number of put events that the watch caches received.
    pub events: u64,
    /// The p99 time from when a write was due to its event.
    pub event_p99_us: u64,
    /// The p99 time that a consistent list waited for its cache.
    pub progress_p99_us: u64,
    /// The number of full lists that matched their cache.
    pub lists: u64,
    /// The duration of the slowest full list.
    pub list_max_us: u64,
    /// The number of completed compactions.
    pub compactions: u64,
    /// The objectives that the store has missed, and the requests that have failed.
    pub violations: Vec<String>,
    /// The wrong results that the store has returned.
    pub errors: Vec<String>,
}

/// The measurements and the end of a run, shared by all its tasks.
pub(super) struct Measurements {
    clock: Clock,
    has_ended: watch::Sender<bool>,
    totals: Mutex<Totals>,
}

struct Totals {
    began_ns: u64,
    duration: Duration,
    writes: Histogram<u64>,
    events: Histogram<u64>,
    progress: Histogram<u64>,
    lists: Histogram<u64>,
    compactions: u64,
    /// The first error of each kind of request.
    failures: BTreeMap<&'static str, String>,
    /// Why the run has ended early.
    abort: Option<String>,
    errors: Vec<String>,
}

impl Measurements {
    pub(super) fn new() -> Measurements {
        let histogram = || Histogram::new(3).expect("three digits are supported");
        let totals = Totals {
            began_ns: 0,
            duration: Duration::ZERO,
            writes: histogram(),
            events: histogram(),
            progress: histogram(),
            lists: histogram(),
            compactions: 0,
            failures: BTreeMap::new(),
            abort: None,
            errors: Vec::new(),
        };
        let (clock, has_ended) = (Clock::start(), watch::Sender::new(false));
        Measurements { clock, has_ended, totals: Mutex::new(totals) }
    }

    /// Starts a run of `duration`.
    pub(super) fn begin(&self, duration: Duration) {
        let mut totals = self.totals.lock();
        (totals.began_ns, totals.duration) = (self.now_ns(), duration);
    }

    /// Waits until the run's duration has passed or a task has aborted the run. Then ends the run.
    pub(super) async fn ended(&self) {
        let duration = self.totals.lock().duration;
        self.unless_ended(sleep(duration)).await;
        self.has_ended.send_replace(true);
        let mut totals = self.totals.lock();
        totals.duration = Duration::from_nanos(self.now_ns() - totals.began_ns);
    }

    pub(super) fn has_ended(&self) -> bool {
        *self.has_ended.borrow()
    }

    /// Awaits `future`. Returns `None` if the run ends first.
    pub(super) async fn unless_ended<F: Future>(&self, future: F) -> Option<F::Output> {
        let mut has_ended = self.has_ended.subscribe();
        tokio::select! {
            biased;
            _ = has_ended.wait_for(|has_ended| *has_ended) => None,
            output = future => Some(output),
        }
    }

    /// Ends the run, because it can no longer meet its objectives.
    pub(super) fn abort(&self, reason: &str) {
        self.totals.lock().abort.get_or_insert_with(|| reason.to_owned());
        self.has_ended.send_replace(true);
    }

    pub(super) fn now_ns(&self) -> u64 {
        self.clock.now_ns()
    }

    pub(super) fn record_write(&self, due_ns: u64) {
        self.totals.lock().writes += self.us_since(due_ns);
    }

    pub(super) fn record_event(&self, due_ns: u64) {
        self.totals.lock().events += self.us_since(due_ns);
    }

    pub(super) fn record_progress(&self, began_ns: u64) {
        self.totals.lock().progress += self.us_since(began_ns);
    }

    pub(super) fn record_list(&self, began_ns: u64) {
        self.totals.lock().lists += self.us_since(began_ns);
    }

    pub(super) fn record_compaction(&self) {
        self.totals.lock().compactions += 1;
    }

    /// Records that a `request` has failed.
    pub(super) fn record_failure(&self, request: &'static str, error: &io::Error) {
        self.totals.lock().failures.entry(request).or_insert_with(|| error.to_string());
    }

    /// Records a wrong result.
    pub(super) fn record_error(&self, error: &str) {
        let errors = &mut self.totals.lock().errors;
        if !errors.iter().any(|known| known == error) {
            errors.push(error.to_owned());
        }
    }

    pub(super) fn report(&self, nodes: u64) -> KubernetesReport {
        let totals = self.totals.lock();
        let (violations, errors) = (totals.violations(), totals.errors.clone());
        KubernetesReport {
            nodes,
            holds: violations.is_empty() && errors.is_empty(),
            writes_per_s: to_f64(totals.writes.len()) / totals.duration.as_secs_f64(),
            write_p99_us: p99(&totals.writes),
            events: totals.events.len(),
            event_p99_us: p99(&totals.events),
            progress_p99_us: p99(&totals.progress),
            lists: totals.lists.len(),
            list_max_us: totals.lists.max(),
            compactions: totals.compactions,
            violations,
            errors,
        }
    }

    fn us_since(&self, then_ns: u64) -> u64 {
        self.now_ns().saturating_sub(then_ns) / 1_000
    }
}

impl Totals {
    fn violations(&self) -> Vec<String> {
        let objectives = [
            ("the write p99", p99(&self.writes), WRITE_P99_MAX),
            ("the event delay p99", p99(&self.events), WATCH_P99_MAX),
            ("the progress p99", p99(&self.progress), WATCH_P99_MAX),
            ("the longest wait for progress", self.progress.max(), PROGRESS_TIMEOUT),
            ("the longest list", self.lists.max(), LIST_MAX),
        ];
        let missed =
            objectives.into_iter().filter(|(_, us, max)| Duration::from_micros(*us) > *max);
        let missed =
            missed.map(|(what, us, max)| format!("{what} is {}, above {max:?}", time(to_f64(us))));
        let failed = self.failures.iter().map(|(what, error)| format!("{what} failed: {error}"));
        self.abort.iter().cloned().chain(missed).chain(failed).collect()
    }
}

fn p99(histogram: &Histogram<u64>) -> u64 {
    histogram.value_at_quantile(0.99)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_holds_until_more_than_one_percent_of_the_writes_are_slow() {
        let measurements = Measurements::new();
        measurements.totals.lock().writes.record_n(1_000, 99).unwrap();
        measurements.totals.lock().writes += 200_000;
        assert!(measurements.report(1).holds);
        measurements.totals.lock().writes += 200_000;
        assert_eq!(measurements.report(1).violations, ["the write p99 is 200 ms, above 100ms"]);
    }
}
