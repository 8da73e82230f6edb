//! The offset between the cluster time and the agent's clock. This module does no I/O.
//!
//! Changes carry the cluster time, which stays ahead for good once a leader's clock has been ahead.
//! The agent therefore records each change of the offset, and a restore uses these records to
//! convert a wall clock time. Neither can tell which of the two clocks was right.

use std::fmt;

/// The largest change of the offset that is not recorded.
const TOLERANCE_MS: u64 = 2_000;

/// A measurement of a new offset, which holds until the next one. Before the first, it is 0.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
pub(crate) struct OffsetChange {
    /// The cluster time of the measurement.
    pub(crate) time_ms: u64,
    /// The cluster time at which the previous offset last held, or 0 if it was never measured.
    pub(crate) since_ms: u64,
    /// The agent's time of the measurement.
    pub(crate) local_ms: u64,
}

/// How far the cluster time is ahead of the agent's clock, in milliseconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Offset(pub(crate) i64);

/// Simultaneous readings of both clocks.
#[derive(Clone, Copy, Debug, Default)]
#[expect(clippy::struct_field_names, reason = "the suffix is the unit")]
pub(crate) struct Reading {
    pub(crate) time_ms: u64,
    pub(crate) local_ms: u64,
    /// How far `local_ms` may be from the moment at which the cluster read its clock.
    pub(crate) error_ms: u64,
}

/// Decides which readings the archive must record.
#[derive(Default)]
pub(crate) struct Tracker {
    recorded: Offset,
    /// The cluster time at which the recorded offset last held.
    confirmed_ms: u64,
    /// The cluster's revision at the previous reading.
    revision: u64,
}

impl OffsetChange {
    pub(crate) fn offset(self) -> Offset {
        Offset::between(self.time_ms, self.local_ms)
    }
}

impl Offset {
    pub(crate) fn between(time_ms: u64, local_ms: u64) -> Offset {
        Offset(time_ms.wrapping_sub(local_ms).cast_signed())
    }

    /// Returns the offset after the last of `changes`.
    pub(crate) fn after(changes: &[OffsetChange]) -> Offset {
        changes.last().map_or(Offset(0), |change| change.offset())
    }
}

impl fmt::Display for Offset {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let direction = if self.0 < 0 { "behind" } else { "ahead of" };
        write!(f, "{} s {direction}", (self.0.unsigned_abs() + 500) / 1_000)
    }
}

impl Tracker {
    /// Continues after `changes`. An earlier agent has measured up to the cluster time
    /// `measured_ms`, or that is 0.
    pub(crate) fn resume(changes: &[OffsetChange], measured_ms: u64) -> Tracker {
        let confirmed_ms = measured_ms.max(changes.last().map_or(0, |change| change.time_ms));
        Tracker { recorded: Offset::after(changes), confirmed_ms, revision: 0 }
    }

    /// Returns the change to record, if `reading` contradicts the recorded offset.
    pub(crate) fn observe(&mut self, reading: Reading, revision: u64) -> Option<OffsetChange> {
        let Reading { time_ms, local_ms, error_ms } = reading;
        let offset = Offset::between(time_ms, local_ms);
        let is_idle = std::mem::replace(&mut self.revision, revision) == revision;
        if offset.0.abs_diff(self.recorded.0) <= TOLERANCE_MS + error_ms {
            // A slow response proves nothing.
            if error_ms <= TOLERANCE_MS {
                self.confirmed_ms = time_ms;
            }
            return None;
        }
        // A node that does not lead reports the time of its last entry if that is ahead of its
        // clock, so the offset of an idle cluster can seem to shrink.
        if is_idle && offset.0 < self.recorded.0 && self.recorded.0 > 0 {
            return None;
        }
        let since_ms = self.confirmed_ms.min(time_ms);
        (self.recorded, self.confirmed_ms) = (offset, time_ms);
        Some(OffsetChange { time_ms, since_ms, local_ms })
    }
}

/// Returns the earliest and the latest cluster time at which the agent's clock may have shown
/// `local_ms`. They differ while the offset changed, and if that clock was set back. `changes` must
/// be sorted.
pub(crate) fn cluster_times(changes: &[OffsetChange], local_ms: u64) -> [u64; 2] {
    let at = |offset: Offset| local_ms.saturating_add_signed(offset.0);
    let (mut times, mut offset, mut from_ms) = (Vec::new(), Offset(0), 0);
    for change in changes {
        let (before, after) = (at(offset), at(change.offset()));
        if (from_ms..=change.since_ms).contains(&before) {
            times.push(before);
        } else if before > change.since_ms && local_ms < change.local_ms {
            let is_measured = change.since_ms > 0;
            times.extend(if is_measured {
                [change.since_ms, change.time_ms]
            } else {
                [before, after]
            });
        }
        (offset, from_ms) = (change.offset(), change.time_ms);
    }
    times.extend(Some(at(offset)).filter(|time_ms| *time_ms >= from_ms));
    [times.iter().min(), times.iter().max()].map(|time_ms| time_ms.copied().unwrap_or(local_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tracks readings of the cluster time and the local time, in seconds.
    fn track(readings: &[(u64, u64)]) -> Vec<OffsetChange> {
        let mut tracker = Tracker::default();
        let observe = |(revision, (time_s, local_s)): (u64, &(u64, u64))| {
            let (time_ms, local_ms) = (1_000 * time_s, 1_000 * local_s);
            tracker.observe(Reading { time_ms, local_ms, error_ms: 0 }, revision)
        };
        (1..).zip(readings).filter_map(observe).collect()
    }

    #[test]
    fn local_time_is_converted_with_the_offset_that_held_then() {
        let jumped = track(&[(100, 100), (201, 200), (900, 210), (990, 300)]);
        let set_back = track(&[(100, 100), (200, 200), (201, 151)]);
        let unmeasured = track(&[(900, 210)]);
        for (changes, local_s, expected) in [
            (&jumped, 150, [150, 150]),
            (&jumped, 205, [201, 900]),
            (&jumped, 250, [940, 940]),
            (&set_back, 120, [120, 120]),
            (&set_back, 180, [180, 230]),
            (&set_back, 220, [270, 270]),
            (&unmeasured, 150, [150, 840]),
        ] {
            assert_eq!(changes.len(), 1);
            assert_eq!(cluster_times(changes, 1_000 * local_s).map(|ms| ms / 1_000), expected);
        }
    }

    #[test]
    fn slow_response_and_stale_time_of_an_idle_cluster_are_not_recorded() {
        let mut tracker = Tracker::default();
        let mut records = |time_ms, local_ms, error_ms, revision| {
            tracker.observe(Reading { time_ms, local_ms, error_ms }, revision).is_some()
        };
        assert!(!records(20_000, 10_000, 9_000, 1));
        assert!(records(90_000, 20_000, 0, 1));
        assert!(!records(90_000, 30_000, 0, 1));
        assert!(records(91_000, 31_000, 0, 2));
    }
}
