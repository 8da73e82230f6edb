//! Builds the report of a run from its counters.

use std::time::Duration;

use crate::load::counters::Counters;
use crate::load::plan::{OpKind, Plan};
use crate::report::Report;
use crate::report::stats::to_f64;

/// The measurements of a run that are not in its [`Counters`].
#[derive(Debug, Clone, Copy)]
pub(super) struct RunTotals {
    /// Duration of the measurement in nanoseconds.
    pub(super) measured_ns: u64,
    /// Number of successful operations, inside or outside the measurement window.
    pub(super) ops_in_all: u64,
    /// Number of keys inserted.
    pub(super) inserted: u64,
    /// Number of reconnections.
    pub(super) reconnects: u64,
    /// The longest gap without a completed operation, in nanoseconds.
    pub(super) gap_ns: u64,
    /// The CPU time that this process used for `ops_in_all`.
    pub(super) cpu: Duration,
}

/// Builds the report for a run of `plan`.
pub(super) fn build_report(plan: &Plan, counters: &Counters, totals: RunTotals) -> Report {
    let RunTotals { measured_ns, ops_in_all, inserted, reconnects, gap_ns, cpu } = totals;
    let seconds = (to_f64(measured_ns) / 1e6).round() / 1000.0;
    Report {
        target: plan.target.to_string(),
        op: plan.op.to_string(),
        driver: plan.driver.to_string(),
        connections: plan.connections,
        inflight: plan.inflight,
        value_bytes: plan.value_bytes,
        keys: plan.keys,
        inserted,
        seconds,
        rate: plan.rate,
        ops: counters.ops(),
        ops_in_all,
        ops_per_s: per_second(counters.ops(), seconds),
        mean_us: counters.mean_us(),
        p50_us: counters.quantile_us(0.5),
        p99_us: counters.quantile_us(0.99),
        p999_us: counters.quantile_us(0.999),
        max_us: counters.max_us(),
        gap_ms_max: (to_f64(gap_ns) / 1e5).round() / 10.0,
        client_cpu_us: (cpu.as_secs_f64() * 1e9 / to_f64(ops_in_all)).round() / 1000.0,
        errors: counters.errors_count(),
        unknown: counters.unknown,
        errors_by_code: counters.errors.clone(),
        reconnects,
        items_per_s: plan.op.has_ranges().then(|| per_second(counters.items, seconds)),
        conflicts: (plan.op == OpKind::Txn).then_some(counters.conflicts),
    }
}

/// Computes a rate, rounded to one decimal place.
fn per_second(count: u64, seconds: f64) -> f64 {
    (to_f64(count) / seconds * 10.0).round() / 10.0
}
