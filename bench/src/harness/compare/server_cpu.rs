//! Measures the CPU time that all nodes of a system use per operation.

use std::collections::BTreeMap;
use std::fs;

use crate::error::Error;
use crate::harness::Servers;
use crate::harness::threads::{self, Thread, Tid};
use crate::report::stats::to_f64;

/// The unit of the times in `/proc/PID/stat`.
const TICK_US: f64 = 10_000.0;

/// CPU time per operation in microseconds, by thread name.
pub(super) type ThreadTimes = BTreeMap<String, f64>;

/// The CPU time that the nodes have used since they started.
pub(super) struct Reading {
    /// Unlike `threads`, the total includes the threads that have exited.
    total_ticks: u64,
    threads: BTreeMap<Tid, Thread>,
}

impl Reading {
    pub(super) fn take(servers: &Servers) -> Result<Reading, Error> {
        let pids: Vec<u32> = servers.sandbox.pids().map(|(_, pid)| pid).collect();
        let mut total_ticks = 0;
        for &pid in &pids {
            let stat = fs::read_to_string(format!("/proc/{pid}/stat"));
            total_ticks += ticks(&stat.map_err(|source| Error::Process { pid, source })?);
        }
        Ok(Reading { total_ticks, threads: threads::read(pids.iter())? })
    }

    /// Divides the time since `before` among `ops` operations. Returns the total in microseconds,
    /// and its parts. Requires: `ops > 0`.
    pub(super) fn per_operation(&self, before: &Reading, ops: u64) -> (f64, ThreadTimes) {
        let mut parts = ThreadTimes::new();
        for (tid, thread) in &self.threads {
            let Some(now_ns) = thread.processor_ns else { continue };
            let before_ns = before.threads.get(tid).and_then(|thread| thread.processor_ns);
            let used_us = to_f64(now_ns.saturating_sub(before_ns.unwrap_or(0))) / 1e3;
            // The threads of a pool differ only in a trailing number.
            let pool = thread.name.trim_end_matches(|it: char| it.is_ascii_digit() || it == '-');
            *parts.entry(pool.to_owned()).or_default() += used_us / to_f64(ops);
        }
        let total_us = to_f64(self.total_ticks.saturating_sub(before.total_ticks)) * TICK_US;
        (total_us / to_f64(ops), parts)
    }
}

/// Adds `utime` and `stime` of a `stat` file. The process name before them can contain any byte.
fn ticks(stat: &str) -> u64 {
    let fields = stat.rsplit(')').next().unwrap_or_default().split_whitespace();
    fields.skip(11).take(2).filter_map(|ticks| ticks.parse::<u64>().ok()).sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(total_ticks: u64, threads: &[(Tid, &str, u64)]) -> Reading {
        let threads = threads.iter().map(|&(tid, name, ms)| {
            let (name, processor_ns) = (name.to_owned(), Some(ms * 1_000_000));
            (tid, Thread { pid: 1, name, processor_ns, switches: None, device_bytes: None })
        });
        Reading { total_ticks, threads: threads.collect() }
    }

    #[test]
    fn pools_are_summed_and_exited_threads_count_only_in_the_total() {
        let before = reading(5, &[(1, "replica", 30), (2, "disk-0", 10), (3, "temporary", 10)]);
        let after = reading(15, &[(1, "replica", 80), (2, "disk-0", 20), (4, "disk-1", 20)]);
        let parts = [("disk".to_owned(), 30.0), ("replica".to_owned(), 50.0)];
        assert_eq!(after.per_operation(&before, 1000), (100.0, parts.into()));
    }

    #[test]
    fn process_name_does_not_shift_the_fields() {
        assert_eq!(ticks("7 (a) b) S 1 7 7 0 -1 4194560 90 0 0 0 30 12 500 600 20 0"), 42);
    }
}
