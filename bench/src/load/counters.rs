//! The counters of a run: a latency histogram, and error counts by code.

use std::collections::BTreeMap;
use std::sync::Arc;

use hdrhistogram::Histogram;
use parking_lot::{Mutex, MutexGuard};

use crate::error::Failure;
use crate::load::schedule::Schedule;
use crate::report::stats::to_f64;

/// The histogram's upper bound of one day, in nanoseconds. Larger latencies are clamped.
const LATENCY_NS_MAX: u64 = 24 * 3600 * 1_000_000_000;

/// Number of latencies that a worker buffers before it locks the shared counters.
const BUFFERED_MAX: usize = 128;

/// The latencies and error counts of a run.
#[derive(Debug, Clone)]
pub struct Counters {
    /// Latencies of successful operations in nanoseconds, with three significant digits.
    latency_ns: Histogram<u64>,
    /// Number of latencies whose operations ended too late to count toward the rate.
    late: u64,
    /// Number of operations that failed or have an unknown outcome, by error code.
    pub errors: BTreeMap<String, u64>,
    /// Number of errors with an unknown outcome.
    pub unknown: u64,
    /// Number of items returned by range reads.
    pub items: u64,
    /// Number of conditional updates that failed their comparison and were retried.
    pub conflicts: u64,
    /// The time at which the last recorded operation completed, in nanoseconds on the run's clock.
    /// Each worker's [`Meter`] updates this field.
    pub last_done_ns: u64,
}

impl Default for Counters {
    fn default() -> Counters {
        let latency_ns = Histogram::new_with_bounds(1, LATENCY_NS_MAX, 3);
        Counters {
            latency_ns: latency_ns.expect("the bounds are in order and three digits are allowed"),
            late: 0,
            errors: BTreeMap::new(),
            unknown: 0,
            items: 0,
            conflicts: 0,
            last_done_ns: 0,
        }
    }
}

impl Counters {
    /// Records a successful operation.
    pub fn done(&mut self, latency_ns: u64) {
        self.latency_ns.saturating_record(latency_ns);
    }

    /// Counts an operation that failed with `code`.
    pub fn failed(&mut self, code: &str, is_unknown: bool) {
        self.unknown += u64::from(is_unknown);
        self.add_errors(code, 1);
    }

    /// Counts `count` errors with `code`.
    pub fn add_errors(&mut self, code: &str, count: u64) {
        if count > 0 {
            *self.errors.entry(code.to_owned()).or_default() += count;
        }
    }

    /// Number of successful operations.
    pub fn ops(&self) -> u64 {
        self.latency_ns.len() - self.late
    }

    /// Total number of errors.
    pub fn errors_count(&self) -> u64 {
        self.errors.values().sum()
    }

    /// The latency at `quantile` (0 to 1) in microseconds, or 0 if no operation was recorded.
    pub fn quantile_us(&self, quantile: f64) -> f64 {
        us(self.latency_ns.value_at_quantile(quantile))
    }

    /// The highest latency, in microseconds.
    pub fn max_us(&self) -> f64 {
        us(self.latency_ns.max())
    }

    /// The mean latency, in microseconds.
    pub fn mean_us(&self) -> f64 {
        (self.latency_ns.mean() / 100.0).round() / 10.0
    }
}

/// Buffers one worker's latencies and adds them to the shared histogram in batches. A histogram
/// takes 300 KiB, so one per worker would thrash the CPU caches.
#[derive(Debug)]
pub struct Meter {
    counters: Arc<Mutex<Counters>>,
    buffered_ns: Vec<u64>,
    last_done_ns: u64,
}

impl Meter {
    /// Creates a meter, a per-worker buffer of latencies. The meter flushes to the shared
    /// `counters` when its buffer fills and when it is dropped.
    pub fn new(counters: Arc<Mutex<Counters>>) -> Meter {
        Meter { counters, buffered_ns: Vec::with_capacity(BUFFERED_MAX), last_done_ns: 0 }
    }

    /// Records an operation if it belongs to the measurement. A late operation adds its latency or
    /// its error, because a connection that starves until the end would otherwise be invisible.
    pub fn record(
        &mut self,
        schedule: &Schedule,
        start_ns: u64,
        end_ns: u64,
        failure: Option<&Failure>,
    ) {
        let is_late = schedule.is_late(start_ns, end_ns);
        match failure {
            _ if !is_late && !schedule.counts(start_ns, end_ns) => {}
            Some(failure) => self.counters().failed(&failure.code, failure.is_unknown),
            None if is_late => {
                let mut counters = self.counters();
                counters.done(end_ns - start_ns);
                counters.late += 1;
            }
            None => self.done(start_ns, end_ns),
        }
    }

    /// Locks the shared counters, for infrequent updates.
    pub fn counters(&self) -> MutexGuard<'_, Counters> {
        self.counters.lock()
    }

    fn done(&mut self, start_ns: u64, end_ns: u64) {
        self.buffered_ns.push(end_ns - start_ns);
        self.last_done_ns = self.last_done_ns.max(end_ns);
        if self.buffered_ns.len() == BUFFERED_MAX {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let mut counters = self.counters.lock();
        // Record consecutive equal latencies with one call. Latencies are equal when the requests
        // were sent in one socket write and answered in one socket read.
        for same in self.buffered_ns.chunk_by(u64::eq) {
            counters.latency_ns.saturating_record_n(same[0], same.len() as u64);
        }
        counters.last_done_ns = counters.last_done_ns.max(self.last_done_ns);
        self.buffered_ns.clear();
    }
}

impl Drop for Meter {
    fn drop(&mut self) {
        self.flush();
    }
}

/// Converts nanoseconds to microseconds, truncated to one decimal place.
fn us(ns: u64) -> f64 {
    to_f64(ns / 100) / 10.0
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::schedule::Window;

    #[test]
    fn quantiles_are_in_microseconds() {
        let mut all = Counters::default();
        (1..=1000).for_each(|us| all.done(us * 1000));
        assert_eq!(all.ops(), 1000);
        let near = |share, expected: f64| (all.quantile_us(share) / expected - 1.0).abs() < 0.002;
        assert!(near(0.5, 500.0), "{}", all.quantile_us(0.5));
        assert!(near(0.99, 990.0), "{}", all.quantile_us(0.99));
        assert!((all.max_us() / 1000.0 - 1.0).abs() < 0.002, "{}", all.max_us());
        assert!((all.mean_us() - 500.5).abs() < 1.0, "{}", all.mean_us());
    }

    #[test]
    fn errors_are_counted_by_code_and_never_as_operations() {
        let mut all = Counters::default();
        for _ in 0..2 {
            all.failed("timeout", true);
            all.failed("not_leader", false);
        }
        assert_eq!(all.errors, BTreeMap::from([("timeout".into(), 2), ("not_leader".into(), 2)]));
        assert_eq!((all.errors_count(), all.unknown, all.ops()), (4, 2, 0));
    }

    #[test]
    fn meter_flushes_every_latency_once() {
        let counters = Arc::default();
        let mut meter = Meter::new(Arc::clone(&counters));
        (0..1000).for_each(|number| meter.done(0, number / 7));
        drop(meter);
        assert_eq!(counters.lock().ops(), 1000);
    }

    /// Regression: a closed loop dropped the requests in flight at its end, so it reported a low
    /// p99 and no errors while most connections starved.
    #[test]
    fn late_operation_adds_its_latency_or_error_but_not_to_the_rate() {
        let schedule = Schedule::closed(0, Window { from: 100, until: 500, deadline: 2_000 });
        let counters = Arc::default();
        let mut meter = Meter::new(Arc::clone(&counters));
        for (start_ns, end_ns) in [(0, 99), (100, 200), (50, 1_050), (500, 2_000)] {
            for failure in [None, Some(&Failure::lost("no_answer", "timed out"))] {
                meter.record(&schedule, start_ns, end_ns, failure);
            }
        }
        drop(meter);
        let all = counters.lock();
        assert_eq!((all.ops(), all.last_done_ns), (1, 200));
        assert_eq!((all.latency_ns.max(), all.errors_count()), (1_000, 2));
    }

    #[test]
    fn last_completion_is_the_latest_of_all_workers() {
        let counters = Arc::default();
        for end_ns in [5, 9, 7] {
            Meter::new(Arc::clone(&counters)).done(1, end_ns);
        }
        assert_eq!(counters.lock().last_done_ns, 9);
    }

    #[test]
    fn empty_counters_have_zero_quantiles() {
        let nothing = Counters::default();
        assert!(nothing.quantile_us(0.99).abs() < f64::EPSILON);
        assert!(nothing.mean_us().abs() < f64::EPSILON);
    }
}
