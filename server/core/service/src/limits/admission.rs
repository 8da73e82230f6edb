//! Admission control: limits how many linearizable reads may wait for the replica.
//!
//! Without a limit, an overloaded node would queue reads until all of them time out. This module
//! measures the node's throughput while it is busy, and sets the limit so that an admitted read
//! waits at most 500 ms. At the limit, the node rejects the reads of each connection that exceeds
//! its fair share of the queue, with a retryable error.
//!
//! Writes need no such limit. They wait in the replica's fair queue, where a backlog delays only
//! the client that has caused it.

use std::sync::Arc;

use raft::Micros;
use support::clock::Clock;
use support::rate_limiter::RateLimiter;
use tokio::time::{MissedTickBehavior, interval};

pub(crate) use self::shares::{Claim, Shares};
use crate::limits::budget::{Budget, REVIEW_INTERVAL};
use crate::limits::counters::ClientCounters;

mod shares;

/// Target for the longest queueing delay of an admitted read.
const QUEUE_DELAY_US_MAX: u64 = 500_000;
/// The default lower bound of the limit, because the measured throughput is near zero after a disk
/// stall.
const READS_MIN: u64 = 1_024;

/// A sample of the counters of reads.
#[derive(Clone, Copy, Debug)]
struct Sample {
    at: Micros,
    /// Reads waiting for the replica.
    waiting: u64,
    /// Reads answered since the process started.
    answered: u64,
}

/// Derives the limit on waiting reads from the throughput of a busy node.
#[derive(Debug)]
pub struct Admission {
    reads_min: u64,
    last: Option<Sample>,
    busy_since: Micros,
    per_second: u64,
    warnings: RateLimiter,
}

impl Default for Admission {
    fn default() -> Admission {
        Admission::new(READS_MIN)
    }
}

impl Admission {
    /// Creates a controller whose limit is never below `reads_min`.
    pub fn new(reads_min: u64) -> Admission {
        let warnings = RateLimiter::default();
        Admission { reads_min, last: None, busy_since: Micros(0), per_second: 0, warnings }
    }

    /// Samples the node's throughput and updates the limit in `budget`. Call it at the
    /// [`REVIEW_INTERVAL`].
    pub fn tick(&mut self, now: Micros, budget: &Budget, counters: &ClientCounters) {
        let (waiting, answered) = (budget.reads(), counters.requests.reads_answered());
        let reads_max = self.reads_max(Sample { at: now, waiting, answered });
        budget.set_reads_max(reads_max);
        if waiting > reads_max && self.warnings.try_acquire(now).is_some() {
            tracing::warn!(
                waiting,
                requests_max = reads_max,
                "node is overloaded: rejecting some reads of the clients with the most requests"
            );
        }
    }

    /// Records a sample and returns how many reads may wait; `u64::MAX` means no limit.
    fn reads_max(&mut self, now: Sample) -> u64 {
        // With a shorter queue, the node may have been idle for part of the interval, and its
        // throughput would understate its capacity.
        let is_busy = |last: &Sample| last.waiting.min(now.waiting) >= self.reads_min / 2;
        let Some(last) = self.last.replace(now).filter(is_busy) else {
            (self.busy_since, self.per_second) = (now.at, 0);
            return u64::MAX;
        };
        let us = now.at.0.saturating_sub(last.at.0).max(1);
        let measured = now.answered.saturating_sub(last.answered) * 1_000_000 / us;
        // Lower the throughput estimate by at most 1/8 per sample, so that a brief disk stall does
        // not collapse it.
        self.per_second = measured.max(self.per_second - self.per_second / 8);
        // Set no limit until the node has been busy for the target queueing delay: the first reads
        // of a burst may not have completed yet.
        if now.at.0 < self.busy_since.0 + QUEUE_DELAY_US_MAX {
            return u64::MAX;
        }
        (self.per_second * QUEUE_DELAY_US_MAX / 1_000_000).max(self.reads_min)
    }
}

/// Calls [`Admission::tick`] at its interval. Never returns.
pub async fn adjust_limits(budget: Arc<Budget>, counters: Arc<ClientCounters>, clock: Clock) {
    let (mut admission, mut ticks) = (Admission::default(), interval(REVIEW_INTERVAL));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        ticks.tick().await;
        admission.tick(clock.now(), &budget, &counters);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Feeds one sample per 250 ms and returns the limit after each. A sample is the queue length
    /// and the number of reads answered since the previous sample.
    fn run(admission: &mut Admission, samples: &[(u64, u64)]) -> Vec<u64> {
        let samples = samples.iter().map(|&(waiting, answered)| {
            let last = admission.last.map_or((0, 0), |last| (last.at.0, last.answered));
            let at = Micros(last.0 + 250_000);
            admission.reads_max(Sample { at, waiting, answered: last.1 + answered })
        });
        samples.collect()
    }

    #[test]
    fn busy_node_admits_half_a_second_of_work_and_idle_node_has_no_limit() {
        let (mut admission, all) = (Admission::default(), u64::MAX);
        assert_eq!(run(&mut admission, &[(9_000, 12_500); 4]), [all, all, 25_000, 25_000]);
        assert_eq!(run(&mut admission, &[(100, 1_000), (20_000, 9), (9, 9)]), [all, all, all]);
    }

    /// Regression test: two throughput samples fell within one slow disk write, so admission
    /// control measured no throughput and rejected the clients' next requests.
    #[test]
    fn clients_waiting_for_one_slow_write_are_not_rejected() {
        let samples: Vec<(u64, u64)> =
            (0..40).map(|sample| (3_000, if sample % 3 == 2 { 3_000 } else { 0 })).collect();
        let limits = run(&mut Admission::default(), &samples);
        assert!(limits.iter().all(|limit| *limit > 4_500), "{limits:?}");
    }

    #[test]
    fn limit_survives_a_brief_disk_stall_and_drops_in_a_long_one() {
        let mut admission = Admission::default();
        run(&mut admission, &[(9_000, 12_500); 4]);
        let stalled = run(&mut admission, &[(9_000, 0); 40]);
        assert!(stalled[1] > 15_000 && stalled[39] == READS_MIN, "{stalled:?}");
        assert_eq!(run(&mut admission, &[(9_000, 10_000)]), [20_000]);
    }
}
