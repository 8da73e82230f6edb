//! How many requests a node takes at once.
//!
//! A node that is asked for more than it gets done would let everybody wait longer and longer, until nobody is answered in time.
//! So it is measured what it gets done while it has enough to do, and who would have to wait for more than half a second is told
//! at once to come back. What gives something back or keeps a session alive is taken all the same.

use std::sync::Arc;
use std::time::Duration;

use raft::Micros;
use support::clock::Clock;
use tokio::time::{MissedTickBehavior, interval};

use crate::budget::Budget;
use crate::counters::ClientCounters;

/// Nobody who is taken should have to wait longer.
const WAIT_US: u64 = 500_000;
/// How often a node measures itself.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// With fewer requests to answer it may have had nothing to do for some of that time, and what it got done says little.
const BUSY: u64 = 512;
/// So many requests are taken whatever was measured: after a disk has stood still it is little.
const REQUESTS_MIN: u64 = 1_024;
/// The log is told of an overload that goes on no more often than that.
const TELL_EVERY_US: u64 = 60_000_000;

/// What requests ask for. A node may get much done of one and little of the other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// A look at the state.
    Read,
    /// Something that goes through the log.
    Write,
}

impl Work {
    /// Both.
    pub(crate) const ALL: [Work; 2] = [Work::Read, Work::Write];

    fn name(self) -> &'static str {
        match self {
            Work::Read => "reads",
            Work::Write => "writes",
        }
    }
}

/// A node at one moment.
#[derive(Clone, Copy, Debug)]
struct Look {
    at: Micros,
    /// Requests that wait for it.
    waiting: u64,
    /// Those that it has answered since it began.
    answered: u64,
}

/// What a busy node gets done.
#[derive(Debug, Default)]
struct Capacity {
    last: Option<Look>,
    busy_since: Micros,
    per_second: u64,
}

impl Capacity {
    /// How many requests may wait.
    fn requests_max(&mut self, now: Look) -> u64 {
        let last = self.last.replace(now);
        let Some(last) = last.filter(|last| last.waiting.min(now.waiting) >= BUSY) else {
            *self = Capacity { last: Some(now), busy_since: now.at, per_second: 0 };
            return u64::MAX;
        };
        let us = now.at.0.saturating_sub(last.at.0).max(1);
        let measured = now.answered.saturating_sub(last.answered) * 1_000_000 / us;
        // A disk that stands still for a moment says little of what comes next.
        self.per_second = measured.max(self.per_second - self.per_second / 16);
        // Nor does what comes of many requests before the first of them could be answered.
        if now.at.0 < self.busy_since.0 + WAIT_US {
            return u64::MAX;
        }
        (self.per_second * WAIT_US / 1_000_000).max(REQUESTS_MIN)
    }
}

/// Has a node take what it gets done, for ever.
pub async fn admit(budget: Arc<Budget>, counters: Arc<ClientCounters>, clock: Clock) {
    let mut capacities = [Capacity::default(), Capacity::default()];
    let mut tells_at = Micros(0);
    let mut looks = interval(LOOK_EVERY);
    looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        looks.tick().await;
        for (work, capacity) in Work::ALL.into_iter().zip(&mut capacities) {
            let (at, waiting) = (clock.now(), budget.waiting(work));
            let answered = if waiting < BUSY { 0 } else { counters.requests.answered(work) };
            let requests_max = capacity.requests_max(Look { at, waiting, answered });
            budget.admit(work, requests_max);
            if waiting > requests_max && at >= tells_at {
                tells_at = Micros(at.0 + TELL_EVERY_US);
                tracing::warn!(
                    waiting,
                    requests_max,
                    "node is overloaded: rejecting some {}",
                    work.name()
                );
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// What may wait after each tenth of a second, with so many requests that wait then and that were answered meanwhile.
    fn run(capacity: &mut Capacity, looks: &[(u64, u64)]) -> Vec<u64> {
        let looks = looks.iter().map(|&(waiting, answered)| {
            let last = capacity.last.map_or((0, 0), |last| (last.at.0, last.answered));
            let at = Micros(last.0 + 100_000);
            capacity.requests_max(Look { at, waiting, answered: last.1 + answered })
        });
        looks.collect()
    }

    #[test]
    fn busy_node_takes_what_it_gets_done_in_half_a_second_and_an_idle_one_takes_everything() {
        let mut capacity = Capacity::default();
        let all = u64::MAX;
        let looks = run(&mut capacity, &[(9_000, 5_000); 7]);
        assert_eq!(looks, [all, all, all, all, all, 25_000, 25_000]);
        assert_eq!(run(&mut capacity, &[(100, 1_000), (20_000, 9), (9, 9)]), [all, all, all]);
    }

    /// Two looks fell into one write to a slow disk, and those who came back when it was answered were turned away.
    #[test]
    fn programs_that_all_wait_for_one_slow_write_are_not_turned_away() {
        let looks: Vec<(u64, u64)> =
            (0..40).map(|look| (3_000, if look % 3 == 2 { 3_000 } else { 0 })).collect();
        let most = run(&mut Capacity::default(), &looks);
        assert!(most.iter().all(|most| *most > 10_000), "{most:?}");
    }

    #[test]
    fn disk_that_stands_still_for_a_moment_changes_little_and_for_long_much() {
        let mut capacity = Capacity::default();
        run(&mut capacity, &[(9_000, 5_000); 7]);
        let stalled = run(&mut capacity, &[(9_000, 0); 100]);
        assert!(stalled[4] > 15_000 && stalled[99] == REQUESTS_MIN, "{stalled:?}");
        assert_eq!(run(&mut capacity, &[(9_000, 4_000)]), [20_000]);
    }
}
