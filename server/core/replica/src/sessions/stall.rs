//! Detects that the leader cannot commit, so that the time does not count against any session.
//!
//! A stall is relative to the usual commit latency. On disks that are always slow, clients can renew
//! their sessions, and the session of a dead client must expire on time.

use raft::{LogIndex, Micros};

use super::PAUSE_US_MAX;

/// Measures the time from the proposal of an entry until it is applied, for one entry at a time.
#[derive(Debug, Default)]
pub(super) struct StallDetector {
    /// The entry that is being measured, or that was measured last.
    index: LogIndex,
    /// When the measurement began; `None` once the entry is applied.
    since: Option<Micros>,
    /// The latest measurements, in microseconds. Their minimum is the usual latency.
    recent_us: [u64; 3],
}

impl StallDetector {
    /// Returns whether an entry has waited for more than twice the usual latency. `last` is the end
    /// of the leader's log.
    pub(super) fn is_stalled(&mut self, now: Micros, applied: LogIndex, last: LogIndex) -> bool {
        if self.since.is_none() && last > self.index {
            (self.index, self.since) = (last, Some(now));
        }
        let Some(since) = self.since else { return false };
        let waited_us = now.since(since);
        if applied >= self.index {
            self.recent_us.rotate_right(1);
            (self.recent_us[0], self.since) = (waited_us, None);
            return false;
        }
        let usual_us = self.recent_us.into_iter().min().unwrap_or(0);
        waited_us > PAUSE_US_MAX.max(2 * usual_us)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_commits_are_stalls_only_until_they_are_usual() {
        let (mut detector, mut now, mut index) = (StallDetector::default(), 0, 0);
        let stalled_ms = [10, 4_000, 10, 2_000, 2_000, 2_000, 2_000, 3_000, 9_000].map(|ms| {
            let (applied, last) = (LogIndex(index), LogIndex(index + 1));
            let ticks = (0..ms).map(|ms| Micros(now + ms * 1_000));
            let stalled_ms = ticks.filter(|now| detector.is_stalled(*now, applied, last)).count();
            (now, index) = (now + ms * 1_000, index + 1);
            assert!(!detector.is_stalled(Micros(now), last, last));
            stalled_ms
        });
        assert_eq!(stalled_ms, [0, 3_899, 0, 1_899, 1_899, 1_899, 0, 0, 4_999]);
    }
}
