//! Checks that the cluster time never advances too fast. The cluster time is the timestamp of the
//! last applied log entry.
//!
//! TTLs, tokens and lock delays expire when the cluster time reaches their deadline, so a jump
//! would end them early. Between any two entries, the timestamp may advance only as fast as the
//! fastest monotonic clock. This must hold across restarts, state reloads, snapshot installs and
//! elections. The one exception is documented: an entry may carry the wall clock of the leader that
//! proposed it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Tolerance for rounding errors, because entry timestamps are whole milliseconds.
const ROUNDING_MS: i64 = 2;

/// Timing of the entries proposed at one log index. There can be several, from different leaders.
#[derive(Clone, Copy, Debug)]
struct Proposed {
    first_us: u64,
    /// The largest wall clock offset among the leaders that proposed at this index. An offset is
    /// the lead over the fastest possible monotonic clock.
    wall_offset_ms: i64,
}

/// Checks that log entry timestamps do not advance too fast. An *offset* is a timestamp minus the
/// reading of the fastest possible monotonic clock at that moment.
#[derive(Debug)]
pub struct ClusterTime {
    rate_ppm: u64,
    /// The timing of the entries proposed at each log index above `applied_index`.
    proposed: BTreeMap<u64, Proposed>,
    applied_index: u64,
    time_ms: u64,
    /// The most that the next entry's timestamp may be ahead of the fastest possible monotonic
    /// clock, given the entries applied so far.
    offset_ms_max: i64,
}

impl ClusterTime {
    /// Creates a checker for monotonic clocks that run at most `drift_ppm` too fast.
    pub fn new(drift_ppm: u64) -> ClusterTime {
        ClusterTime {
            rate_ppm: 1_000_000 + drift_ppm,
            proposed: BTreeMap::new(),
            applied_index: 0,
            time_ms: 0,
            offset_ms_max: 0,
        }
    }

    /// Records that a leader whose wall clock shows `wall_ms` has appended these entries.
    pub fn proposed(&mut self, indexes: RangeInclusive<u64>, wall_ms: u64, now_us: u64) {
        let wall_offset_ms = self.offset_ms(wall_ms, now_us);
        for index in indexes.filter(|index| *index > self.applied_index) {
            let first = Proposed { first_us: now_us, wall_offset_ms };
            let proposed = self.proposed.entry(index).or_insert(first);
            proposed.wall_offset_ms = proposed.wall_offset_ms.max(wall_offset_ms);
        }
    }

    /// Checks that the cluster time has not advanced too fast. `time_ms` is a node's cluster time
    /// after it has applied the log up to `index`.
    pub fn applied(&mut self, index: u64, time_ms: u64, now_us: u64) -> Result<(), String> {
        if index <= self.applied_index {
            return Ok(());
        }
        let later = self.proposed.split_off(&(index + 1));
        let entries = std::mem::replace(&mut self.proposed, later);
        let walls = entries.values().map(|entry| entry.wall_offset_ms);
        self.offset_ms_max = walls.fold(self.offset_ms_max, i64::max);
        let early_ms = self.offset_ms(time_ms, now_us) - self.offset_ms_max;
        if early_ms > ROUNDING_MS {
            return Err(format!(
                "the cluster time jumps from {} to {time_ms} at entry {index}: TTLs, tokens and \
                 lock delays expire {early_ms} ms early",
                self.time_ms
            ));
        }
        // Find when the earliest of the newly applied entries was proposed. These entries may have
        // started TTLs, which count from their proposal. The limit on later timestamps is tightened
        // accordingly, so that those TTLs cannot expire early.
        let first_us = entries.values().map(|entry| entry.first_us).min();
        if let Some(first_us) = first_us.filter(|_| time_ms > self.time_ms) {
            self.offset_ms_max = self.offset_ms_max.min(self.offset_ms(time_ms, first_us));
        }
        (self.applied_index, self.time_ms) = (index, time_ms);
        Ok(())
    }

    fn offset_ms(&self, time_ms: u64, at_us: u64) -> i64 {
        time_ms.cast_signed() - (at_us * self.rate_ppm / 1_000_000_000).cast_signed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a checker that has seen entry 1. The entry was proposed at simulated time 1 s, when
    /// the leader's wall clock showed 50 s.
    fn started() -> ClusterTime {
        let mut time = ClusterTime::new(0);
        time.proposed(1..=1, 50_000, 1_000_000);
        time.applied(1, 50_000, 1_000_000).unwrap();
        time
    }

    #[test]
    fn leader_with_a_late_wall_clock_may_add_only_the_elapsed_time() {
        for (time_ms, is_correct) in [(52_000, true), (52_100, false)] {
            let mut time = started();
            time.proposed(2..=2, 10_000, 3_000_000);
            assert_eq!(time.applied(2, time_ms, 3_000_000).is_ok(), is_correct, "{time_ms}");
        }
    }

    #[test]
    fn entry_may_carry_the_wall_clock_of_its_leader() {
        let mut time = started();
        time.proposed(2..=2, 90_000, 3_000_000);
        assert_eq!(time.applied(2, 90_000, 3_000_000), Ok(()));
    }

    #[test]
    fn time_that_a_leader_has_skipped_may_not_be_added_later() {
        let mut time = started();
        time.proposed(2..=2, 10_000, 9_000_000);
        time.applied(2, 51_000, 9_000_000).unwrap();
        time.proposed(3..=3, 11_000, 10_000_000);
        assert!(time.applied(3, 59_000, 10_000_000).is_err());
    }
}
