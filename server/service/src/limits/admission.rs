//! Admission control: limits how many requests may wait for the replica.
//!
//! Without a limit, an overloaded node would queue requests until all of them time out. This module
//! measures the node's throughput while it is busy, and sets the limit so that an admitted request
//! waits at most half a second. At the limit, the requests of a connection that has used its share
//! are rejected immediately with a retryable error. Only linearizable reads and requests that store
//! data are limited. Others, such as deletes, keep-alives, watches and cluster administration, are
//! exempt.

use std::sync::Arc;
use std::time::Duration;

use raft::Micros;
use support::clock::Clock;
use tokio::time::{MissedTickBehavior, interval};

pub(crate) use self::shares::{Claim, Shares};
use crate::limits::budget::{Budget, Work};
use crate::limits::counters::ClientCounters;

mod shares;

/// Target for the longest queueing delay of an admitted request.
const QUEUE_DELAY_US_MAX: u64 = 500_000;
/// Interval between throughput samples.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);
/// Minimum queue length for a valid sample. With a shorter queue the node may have been idle for
/// part of the interval, so its throughput would understate its capacity.
const BUSY_REQUESTS_MIN: u64 = 512;
/// Lower bound of the queue limit, because the measured throughput is near zero after a disk stall.
const REQUESTS_MIN: u64 = 1_024;
/// Minimum interval between overload warnings in the log.
const WARNING_INTERVAL_US: u64 = 60_000_000;

/// A sample of the request counters for one kind of work (reads or writes).
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Micros,
    /// Requests waiting for the replica.
    waiting: u64,
    /// Requests answered since the process started.
    answered: u64,
}

/// Estimates the throughput of a busy node for one kind of work (reads or writes).
#[derive(Debug, Default)]
struct Throughput {
    last: Option<Sample>,
    busy_since: Micros,
    per_second: u64,
}

impl Throughput {
    /// Records a sample and returns how many requests may wait; `u64::MAX` means no limit.
    fn requests_max(&mut self, now: Sample) -> u64 {
        let last = self.last.replace(now);
        let Some(last) = last.filter(|last| last.waiting.min(now.waiting) >= BUSY_REQUESTS_MIN)
        else {
            *self = Throughput { last: Some(now), busy_since: now.at, per_second: 0 };
            return u64::MAX;
        };
        let us = now.at.0.saturating_sub(last.at.0).max(1);
        let measured = now.answered.saturating_sub(last.answered) * 1_000_000 / us;
        // Lower the throughput estimate by at most 1/16 per sample, so that a brief disk stall does
        // not collapse it.
        self.per_second = measured.max(self.per_second - self.per_second / 16);
        // Set no queue limit until the node has been busy for the target queueing delay: the first
        // requests of a burst may not have completed yet.
        if now.at.0 < self.busy_since.0 + QUEUE_DELAY_US_MAX {
            return u64::MAX;
        }
        (self.per_second * QUEUE_DELAY_US_MAX / 1_000_000).max(REQUESTS_MIN)
    }
}

/// Samples the node's throughput and updates the queue limits in `budget`. Never returns.
pub async fn adjust_limits(budget: Arc<Budget>, counters: Arc<ClientCounters>, clock: Clock) {
    let mut throughputs = [Throughput::default(), Throughput::default()];
    let mut next_warning_at = Micros(0);
    let mut ticks = interval(SAMPLE_INTERVAL);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        for (work, throughput) in Work::ALL.into_iter().zip(&mut throughputs) {
            let (at, waiting) = (clock.now(), budget.waiting(work));
            let answered =
                if waiting < BUSY_REQUESTS_MIN { 0 } else { counters.requests.answered(work) };
            let requests_max = throughput.requests_max(Sample { at, waiting, answered });
            budget.set_waiting_max(work, requests_max);
            if waiting > requests_max && at >= next_warning_at {
                next_warning_at = Micros(at.0 + WARNING_INTERVAL_US);
                tracing::warn!(
                    waiting,
                    requests_max,
                    "node is overloaded: rejecting some {} of the clients with the most requests",
                    work.name()
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one sample per 100 ms and returns the limit after each. A sample is the queue length
    /// and the number of requests answered since the previous sample.
    fn run(throughput: &mut Throughput, samples: &[(u64, u64)]) -> Vec<u64> {
        let samples = samples.iter().map(|&(waiting, answered)| {
            let last = throughput.last.map_or((0, 0), |last| (last.at.0, last.answered));
            let at = Micros(last.0 + 100_000);
            throughput.requests_max(Sample { at, waiting, answered: last.1 + answered })
        });
        samples.collect()
    }

    #[test]
    fn busy_node_admits_half_a_second_of_work_and_idle_node_has_no_limit() {
        let mut throughput = Throughput::default();
        let all = u64::MAX;
        let limits = run(&mut throughput, &[(9_000, 5_000); 7]);
        assert_eq!(limits, [all, all, all, all, all, 25_000, 25_000]);
        assert_eq!(run(&mut throughput, &[(100, 1_000), (20_000, 9), (9, 9)]), [all, all, all]);
    }

    /// Regression test: two throughput samples fell within one slow disk write, so admission
    /// control measured no throughput and rejected the clients' next requests.
    #[test]
    fn clients_waiting_for_one_slow_write_are_not_rejected() {
        let samples: Vec<(u64, u64)> =
            (0..40).map(|sample| (3_000, if sample % 3 == 2 { 3_000 } else { 0 })).collect();
        let limits = run(&mut Throughput::default(), &samples);
        assert!(limits.iter().all(|limit| *limit > 10_000), "{limits:?}");
    }

    #[test]
    fn limit_survives_a_brief_disk_stall_and_drops_in_a_long_one() {
        let mut throughput = Throughput::default();
        run(&mut throughput, &[(9_000, 5_000); 7]);
        let stalled = run(&mut throughput, &[(9_000, 0); 100]);
        assert!(stalled[4] > 15_000 && stalled[99] == REQUESTS_MIN, "{stalled:?}");
        assert_eq!(run(&mut throughput, &[(9_000, 4_000)]), [20_000]);
    }
}
