//! Checks that the cluster time, which is the timestamp of the last applied log entry, never runs
//! ahead, so that no TTL, token or lock delay ends early.
//!
//! All three expire when an entry's timestamp reaches their deadline. Between any two entries, the
//! timestamp may therefore advance only as fast as the fastest monotonic clock, whatever restarts,
//! state reloads, snapshot installs and elections lie between them. The one exception is
//! documented: an entry may carry the wall clock of the leader that proposed it.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

/// Tolerance for rounding errors, because entry timestamps are whole milliseconds.
const ROUNDING_MS: i64 = 2;

/// The proposals for one log index. Several leaders may have used the index.
#[derive(Clone, Copy, Debug)]
struct Proposed {
    first_us: u64,
    /// The furthest that a proposing leader's wall clock was ahead of the fastest possible
    /// monotonic clock.
    wall_offset_ms: i64,
}

/// Checks that log entry timestamps do not advance too fast. An *offset* is a timestamp minus the
/// reading of the fastest possible monotonic clock at that moment.
#[derive(Debug)]
pub struct ClusterTime {
    rate_ppm: u64,
    /// Proposals for the indexes above `applied_index`.
    proposed: BTreeMap<u64, Proposed>,
    applied_index: u64,
    time_ms: u64,
    /// The furthest that a timestamp may be ahead of the fastest possible monotonic clock, given
    /// the entries applied so far.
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

    /// Checks `time_ms`, the timestamp of the last entry on a node that has applied the log up to
    /// `index`.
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
        // A TTL that the newly applied entries start counts from the time of their proposal, which
        // limits how far later timestamps may be ahead.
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

    /// Returns a checker that has seen entry 1, proposed at second 1 by a leader whose wall clock
    /// showed second 50.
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
