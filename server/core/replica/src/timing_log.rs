//! Logs why this node has become slower: a changed election timeout, or a write that is stuck.

use raft::{Micros, Raft};
use support::rate_limiter::RateLimiter;

use crate::timing::WRITE_LAG;

/// A change in the node's timing that the operator should know about.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Change {
    TimeoutRaised(Micros),
    TimeoutLowered(Micros),
    DiskStalled(Micros),
}

/// Remembers what has been logged.
#[derive(Debug, Default)]
pub(crate) struct TimingLog {
    election_timeout: Option<Micros>,
    stall_warnings: RateLimiter,
}

impl TimingLog {
    /// Logs the changes since the previous tick.
    pub(crate) fn tick(&mut self, raft: &Raft, now: Micros) {
        let tick = raft.config().tick;
        for change in self.changes(raft.election_timeout(), raft.disk_stall(), tick, now) {
            match change {
                Change::TimeoutRaised(timeout) => tracing::warn!(
                    timeout_ms = timeout.0 / 1000,
                    "election timeout raised: a node paused or a link dropped packets"
                ),
                Change::TimeoutLowered(timeout) => {
                    tracing::info!(timeout_ms = timeout.0 / 1000, "election timeout lowered");
                }
                Change::DiskStalled(stall) => tracing::warn!(
                    pending_ms = stall.0 / 1000,
                    "disk stalled: a durable write has not completed yet"
                ),
            }
        }
    }

    fn changes(
        &mut self,
        timeout: Micros,
        stall: Micros,
        tick: Micros,
        now: Micros,
    ) -> impl Iterator<Item = Change> + use<> {
        let previous = self.election_timeout.replace(timeout).unwrap_or(timeout);
        // Raft counts a whole tick for a write that began just before the tick.
        let is_stalled = stall.since(tick) >= WRITE_LAG.base_us
            && self.stall_warnings.try_acquire(now).is_some();
        let changes = [
            (timeout > previous).then_some(Change::TimeoutRaised(timeout)),
            (timeout < previous).then_some(Change::TimeoutLowered(timeout)),
            is_stalled.then_some(Change::DiskStalled(stall)),
        ];
        changes.into_iter().flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression: a node with a hung disk logged nothing until the write completed.
    #[test]
    fn hung_disk_is_reported_after_a_second_and_then_every_ten_seconds() {
        let mut log = TimingLog::default();
        let is_reported = |second: &u64| {
            let now = Micros(second * 1_000_000);
            log.changes(Micros(9), now, Micros(0), now).eq([Change::DiskStalled(now)])
        };
        assert_eq!((0..25).filter(is_reported).collect::<Vec<_>>(), [1, 11, 21]);
    }

    /// Regression: with long ticks, every write that was in flight at a tick was reported.
    #[test]
    fn write_that_spans_one_tick_is_no_stall() {
        let second = Micros(1_000_000);
        assert_eq!(TimingLog::default().changes(Micros(9), second, second, second).count(), 0);
    }

    #[test]
    fn each_change_of_the_election_timeout_is_reported_once() {
        let (mut log, zero) = (TimingLog::default(), Micros(0));
        let changes = [5, 5, 8, 8, 5].map(|us| log.changes(Micros(us), zero, zero, zero));
        let expected = [Change::TimeoutRaised(Micros(8)), Change::TimeoutLowered(Micros(5))];
        assert_eq!(changes.into_iter().flatten().collect::<Vec<_>>(), expected);
    }
}
