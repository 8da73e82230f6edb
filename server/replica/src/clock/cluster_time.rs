//! The cluster time: the timestamp that entries carry. It determines when keys with a TTL, tokens
//! and lock delays expire.
//!
//! The cluster time is the leader's wall clock, except that it never goes back and never stops. If
//! the newest entry's timestamp is ahead of the leader's wall clock, the leader advances from that
//! timestamp with its monotonic clock.
//!
//! Invariant: a leader adds only the time that has passed during its own leadership. An entry never
//! includes time that the node measured earlier, such as its uptime or its clock drift as a
//! follower.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft::Micros;
use state::mutant::{self, Mutant};

/// A node logs a warning when the cluster time is more than this far ahead of the node's wall
/// clock.
const AHEAD_MS: u64 = 10_000;

#[derive(Default)]
pub(crate) struct ClusterTime {
    /// The greatest timestamp of any applied entry.
    applied_ms: u64,
    /// The cluster time at `base_at`. The current estimate adds the monotonic time since then.
    base_ms: u64,
    /// The monotonic time at which the cluster time was `base_ms`. `None` until the first
    /// event-loop turn.
    base_at: Option<Micros>,
    /// Whether this node leads and has applied all entries of earlier leaders.
    is_leading: bool,
    has_warned: bool,
    /// The estimate of the cluster time, in milliseconds, shared with client connections.
    published: Arc<AtomicU64>,
}

impl ClusterTime {
    /// Continues from the time of a state that was loaded from a checkpoint.
    pub(crate) fn restored(time_ms: u64) -> ClusterTime {
        ClusterTime { applied_ms: time_ms, base_ms: time_ms, ..ClusterTime::default() }
    }

    /// Records the timestamp of an applied entry or an installed snapshot. The timestamp is tracked
    /// here instead of being read from the state machine. Otherwise a bit flip in the leader's
    /// state would spread to all members.
    pub(crate) fn observe(&mut self, now: Micros, entry_ms: u64) {
        self.applied_ms = self.applied_ms.max(entry_ms);
        // Reset the time estimate to the newest applied timestamp on a follower, or on a leader
        // whose estimate is behind the entry. If a leader reset it at every applied entry, the
        // cluster time would fall back by the commit latency each time.
        if !self.is_leading || entry_ms > self.estimate_ms(now) {
            (self.base_ms, self.base_at) = (self.applied_ms, Some(now));
        }
    }

    /// Records that this node leads from `now` on. The cluster time continues from the timestamp of
    /// the last applied entry.
    pub(crate) fn begin_leading(&mut self, now: Micros) {
        let since = if mutant::is(Mutant::UptimeAddedToTime) { Micros(0) } else { now };
        (self.base_ms, self.base_at, self.is_leading) = (self.applied_ms, Some(since), true);
    }

    pub(crate) fn end_leading(&mut self) {
        self.is_leading = false;
    }

    /// Returns the timestamp for entries that are proposed now.
    pub(crate) fn at(&mut self, now: Micros, wall_ms: u64) -> u64 {
        self.base_at.get_or_insert(now);
        let ms = wall_ms.max(self.estimate_ms(now));
        let ahead_ms = ms - wall_ms;
        if ahead_ms > AHEAD_MS && !self.has_warned {
            tracing::warn!(
                ahead_ms,
                "cluster time is ahead of this node's clock: either a leader's clock was ahead, \
                 or this node's clock is behind"
            );
        }
        self.has_warned = ahead_ms > AHEAD_MS;
        self.published.store(ms, Ordering::Relaxed);
        if self.is_leading { ms } else { wall_ms.max(self.applied_ms) }
    }

    fn estimate_ms(&self, now: Micros) -> u64 {
        self.base_ms + now.0.saturating_sub(self.base_at.unwrap_or(now).0) / 1_000
    }

    /// The estimate of the cluster time as of the last event-loop turn.
    pub(crate) fn published(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.published)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Micros {
        Micros(seconds * 1_000_000)
    }

    /// Regression: a new leader's clock was a day behind the previous leader's clock, so the
    /// cluster time stopped for a day.
    #[test]
    fn time_advances_after_a_leader_with_a_fast_clock() {
        let mut time = ClusterTime::default();
        assert_eq!(time.at(at(0), 5_000), 5_000);
        time.observe(at(1), 90_000);
        time.begin_leading(at(1));
        assert_eq!(time.at(at(3), 8_000), 92_000);
        time.observe(at(4), 92_500);
        // The cluster time does not follow the wall clock backwards, but it does follow it
        // forwards.
        assert_eq!(time.at(at(4), 1_000), 93_000);
        assert_eq!(time.at(at(5), 99_000), 99_000);
    }

    /// Regression: after reloading its state from disk, a node added its uptime to the cluster
    /// time, and keys expired early.
    #[test]
    fn reloaded_state_does_not_add_the_uptime() {
        let mut time = ClusterTime::restored(50_000);
        assert_eq!(time.at(at(3_600), 51_000), 51_000);
        assert_eq!(time.published().load(Ordering::Relaxed), 51_000);
        time.begin_leading(at(3_601));
        assert_eq!(time.at(at(3_602), 53_000), 53_000);
    }

    /// Regression: a follower's monotonic clock ran fast. When the follower was elected, it added
    /// the accumulated drift to the cluster time.
    #[test]
    fn new_leader_continues_from_the_last_entry() {
        let mut time = ClusterTime::default();
        time.observe(at(0), 1_000);
        time.observe(at(120), 101_000);
        assert_eq!(
            time.at(at(121), 0),
            101_000,
            "the previous leader's entries are not applied yet"
        );
        time.begin_leading(at(121));
        assert_eq!(time.at(at(122), 0), 102_000);
    }
}
