//! The cluster time: the timestamp that entries carry. It determines when keys with a TTL, messages,
//! history, tokens and lock delays expire.
//!
//! The leader advances the cluster time by the elapsed time, and moves it forward to a *target* if
//! it has one:
//!
//! | [`Verdict`] | Target |
//! | --- | --- |
//! | `Agreed` | The time of the majority |
//! | `SoleVoter`, `Unreported` | This node's wall clock, without its large jumps |
//! | `Disputed` | None, except for the first timestamp of a new cluster |
//! | `Unknown` | None |
//!
//! The other nodes take the cluster time from the leader, so a new leader needs no target to
//! continue it.
//!
//! Invariants:
//! - The cluster time never goes back or stops on a leader.
//! - Only a leader adopts a target. The membership of another node may be out of date.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft::Micros;
use state::mutant::{self, Mutant};
use support::condition::Condition;

use super::majority::{TOLERANCE_MS, Verdict};
use super::reading::Reading;

/// A node's own clock replaces a target that it leads by at most this much. The readings of its
/// peers are late by the network delay.
const OWN_LEAD_MS_MAX: u64 = 500;

/// A leader slows the cluster time by a quarter while it leads the target by more than this, but
/// within the tolerance. The drift of the leader's monotonic clock therefore does not accumulate.
const DRIFT_MS_MAX: u64 = 2_000;

#[derive(Default)]
pub(super) struct ClusterTime {
    /// The greatest timestamp of any applied entry.
    applied_ms: u64,
    /// The cluster time in the current turn, in microseconds; 0 while a new cluster has none.
    time_us: u64,
    /// This node's wall clock in the current turn. `None` until the first turn.
    wall: Option<Reading>,
    /// This node's wall clock without its large jumps, counted from the start of the node or from
    /// the last comparison with a majority.
    steady: Option<Reading>,
    target: Option<Reading>,
    is_slowed: bool,
    /// Whether this node leads and has applied all entries of earlier leaders.
    is_leading: bool,
    /// The result of [`ClusterTime::estimate_ms`], shared with client connections.
    published: Arc<AtomicU64>,
}

impl ClusterTime {
    /// Continues from the time of a state that was loaded from a checkpoint.
    pub(super) fn restored(time_ms: u64) -> ClusterTime {
        let mut time = ClusterTime::default();
        time.observe(time_ms);
        time
    }

    /// Advances the time to the turn at monotonic time `now`, and returns the estimate.
    pub(super) fn advance(&mut self, now: Micros, wall_ms: u64) -> u64 {
        let wall = Reading { ms: wall_ms, taken: now };
        match self.wall.replace(wall) {
            None => self.steady = Some(wall),
            Some(previous) if self.time_us > 0 => {
                let elapsed_us = now.since(previous.taken);
                let withheld_us = if self.is_slowed { elapsed_us / 4 } else { 0 };
                self.time_us = self.time_us.saturating_add(elapsed_us - withheld_us);
            }
            Some(_) => {}
        }
        self.estimate_ms()
    }

    /// Sets the target that follows from `verdict`, and returns the estimate.
    pub(super) fn aim(&mut self, verdict: Verdict) -> u64 {
        let (Some(wall), Some(steady)) = (self.wall, self.steady) else {
            return self.estimate_ms();
        };
        let has_jumped = wall.ms.abs_diff(steady.ms_at(wall.taken)) > TOLERANCE_MS;
        let steady = if has_jumped { steady } else { wall };
        self.target = match verdict {
            Verdict::Agreed { ms } => Some(Reading { ms, ..wall }),
            Verdict::Disputed { ms } if self.is_leading && self.time_us == 0 => {
                Some(Reading { ms, ..wall })
            }
            Verdict::SoleVoter | Verdict::Unreported => Some(steady),
            Verdict::Disputed { .. } | Verdict::Unknown => None,
        };
        let ms = self.estimate_ms();
        let lead_ms = self.target.map_or(0, |it| ms.saturating_sub(it.ms_at(wall.taken)));
        self.is_slowed = self.is_leading && lead_ms > DRIFT_MS_MAX && lead_ms <= TOLERANCE_MS;
        // A node whose clock is wrong must not begin to trust it when the other voters are removed.
        let is_compared = matches!(verdict, Verdict::Agreed { .. } | Verdict::Disputed { .. });
        self.steady = Some(if is_compared { Reading { ms, ..wall } } else { steady });
        ms
    }

    /// Returns what the operator must know about the clocks after [`ClusterTime::aim`].
    pub(super) fn conditions(&self, verdict: Verdict) -> impl Iterator<Item = Condition> {
        let (wall_ms, time_ms) = (self.wall_ms(), self.time_ms());
        let (is_skewed, clocks_ms) = match verdict {
            Verdict::Agreed { ms } => (wall_ms.abs_diff(ms) > TOLERANCE_MS, ms),
            Verdict::Disputed { .. } => (wall_ms.abs_diff(time_ms) > TOLERANCE_MS, time_ms),
            Verdict::SoleVoter => (false, wall_ms),
            Verdict::Unreported | Verdict::Unknown => (false, time_ms),
        };
        let is_far = self.is_leading && time_ms.abs_diff(clocks_ms) > TOLERANCE_MS;
        let conditions = [
            (Condition::ClockSkew, is_skewed),
            (Condition::ClusterTimeAhead, is_far && time_ms > clocks_ms),
            (Condition::ClusterTimeBehind, is_far && time_ms < clocks_ms),
        ];
        conditions.into_iter().filter_map(|(condition, holds)| holds.then_some(condition))
    }

    /// Records the timestamp of an applied entry or an installed snapshot. The timestamp is tracked
    /// here instead of being read from the state machine. Otherwise a bit flip in the leader's
    /// state would spread to all members.
    pub(super) fn observe(&mut self, entry_ms: u64) {
        self.applied_ms = self.applied_ms.max(entry_ms);
        self.raise(entry_ms);
    }

    /// Takes the leader's cluster time, which also discards the drift of this node's clock.
    pub(super) fn follow(&mut self, leader_ms: u64) {
        self.time_us = 0;
        self.raise(leader_ms.max(self.applied_ms));
    }

    /// Takes the cluster time of a peer if it is later, unless this node already leads. A node that
    /// has restarted knows only the time of the last entry.
    pub(super) fn catch_up(&mut self, peer_ms: u64) {
        if !self.is_leading {
            self.raise(peer_ms);
        }
    }

    pub(super) fn begin_leading(&mut self, now: Micros) {
        self.is_leading = true;
        if mutant::is(Mutant::UptimeAddedToTime) {
            self.time_us += now.0;
        }
    }

    pub(super) fn end_leading(&mut self) {
        (self.is_leading, self.is_slowed) = (false, false);
    }

    pub(super) fn is_leading(&self) -> bool {
        self.is_leading
    }

    /// The cluster time without a target that no leader has adopted yet.
    pub(super) fn time_ms(&self) -> u64 {
        self.time_us / 1_000
    }

    pub(super) fn wall_ms(&self) -> u64 {
        self.wall.map_or(0, |wall| wall.ms)
    }

    /// The estimate of the cluster time as of the last event-loop turn.
    pub(super) fn published(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.published)
    }

    /// Publishes and returns the cluster time, or the target if that is later.
    fn estimate_ms(&mut self) -> u64 {
        let target_ms = match (self.target, self.wall) {
            _ if mutant::is(Mutant::LeaderClockTrusted) => self.wall_ms(),
            (Some(target), Some(wall)) => {
                let ms = target.ms_at(wall.taken);
                if wall.ms > ms && wall.ms - ms <= OWN_LEAD_MS_MAX { wall.ms } else { ms }
            }
            _ => 0,
        };
        if self.is_leading {
            self.raise(target_ms);
        }
        let ms = self.time_ms().max(target_ms);
        self.published.store(ms, Ordering::Relaxed);
        ms
    }

    fn raise(&mut self, ms: u64) {
        self.time_us = self.time_us.max(ms.saturating_mul(1_000));
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Agreed, Disputed, SoleVoter, Unknown};
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    impl ClusterTime {
        /// Runs a turn with a comparison at the monotonic time `now_ms`.
        fn at(&mut self, now_ms: u64, wall_ms: u64, verdict: Verdict) -> u64 {
            self.advance(Micros(now_ms * 1_000), wall_ms);
            self.aim(verdict)
        }
    }

    fn leader(time_ms: u64) -> ClusterTime {
        let mut time = ClusterTime::restored(time_ms);
        time.begin_leading(Micros(0));
        time
    }

    /// Regression: a new leader's clock was a day behind the previous leader's clock, so the
    /// cluster time stopped for a day.
    #[test]
    fn time_that_is_ahead_of_the_clocks_advances_by_the_elapsed_time() {
        let mut time = leader(DAY_MS);
        assert_eq!(time.at(1_000, 5_000, Agreed { ms: 5_000 }), DAY_MS);
        assert_eq!(time.at(3_000, 7_000, Agreed { ms: 7_000 }), DAY_MS + 2_000);
        assert!(time.conditions(Agreed { ms: 7_000 }).eq([Condition::ClusterTimeAhead]));
    }

    /// Regression: after reloading its state from disk, a node added its uptime to the cluster
    /// time, and keys expired early.
    #[test]
    fn reloaded_state_does_not_add_the_uptime() {
        let mut time = ClusterTime::restored(50_000);
        assert_eq!(time.at(3_600_000, 0, Unknown), 50_000);
        time.begin_leading(Micros(3_600_000_000));
        assert_eq!(time.at(3_602_000, 0, Unknown), 52_000);
        assert_eq!(time.published().load(Ordering::Relaxed), 52_000);
    }

    /// Regression: a follower's monotonic clock ran fast. When the follower was elected, it added
    /// the accumulated drift to the cluster time.
    #[test]
    fn new_leader_continues_from_the_time_of_the_previous_leader() {
        let mut time = ClusterTime::restored(1_000);
        time.at(0, 0, Unknown);
        assert_eq!(time.at(120_000, 0, Unknown), 121_000);
        time.follow(101_000);
        time.begin_leading(Micros(120_000_000));
        assert_eq!(time.at(121_000, 0, Unknown), 102_000);
    }

    #[test]
    fn own_clock_counts_only_while_it_is_close_to_the_majority() {
        for (lead_ms, counted_ms) in [(OWN_LEAD_MS_MAX, OWN_LEAD_MS_MAX), (OWN_LEAD_MS_MAX + 1, 0)]
        {
            let ms = leader(1).at(0, DAY_MS + lead_ms, Agreed { ms: DAY_MS });
            assert_eq!(ms, DAY_MS + counted_ms);
        }
    }

    #[test]
    fn fast_monotonic_clock_of_the_leader_does_not_accumulate() {
        let mut time = leader(DAY_MS);
        for ms in (0..1_000_000).step_by(100) {
            let (now_ms, right_ms) = (ms + ms / 5, DAY_MS + ms);
            let lead_ms = time.at(now_ms, DAY_MS + now_ms, Agreed { ms: right_ms }) - right_ms;
            assert!(lead_ms <= DRIFT_MS_MAX + 100, "{lead_ms} ms ahead after {ms} ms");
        }
    }

    #[test]
    fn disputed_time_counts_only_for_the_first_timestamp() {
        let (mut time, disputed) = (ClusterTime::default(), Disputed { ms: DAY_MS });
        assert_eq!([0, 1_000].map(|now_ms| time.at(now_ms, 9 * DAY_MS, disputed)), [0, 0]);
        time.begin_leading(Micros(0));
        assert_eq!(time.at(1_000, 9 * DAY_MS, disputed), DAY_MS);
        assert_eq!(time.at(2_000, 9 * DAY_MS, Disputed { ms: 5 * DAY_MS }), DAY_MS + 1_000);
    }

    #[test]
    fn sole_voter_follows_small_steps_of_its_clock_also_after_a_jump() {
        let mut time = leader(1);
        let walls = [DAY_MS, DAY_MS + TOLERANCE_MS, 0, 9 * DAY_MS, DAY_MS + 2 * TOLERANCE_MS];
        let steps = walls.map(|wall_ms| (time.at(0, wall_ms, SoleVoter) - DAY_MS) / TOLERANCE_MS);
        assert_eq!(steps, [0, 1, 1, 1, 2]);
    }

    #[test]
    fn wrong_clock_is_not_trusted_once_the_other_voters_are_removed() {
        let mut time = leader(1);
        assert_eq!(time.at(0, 9 * DAY_MS, Agreed { ms: DAY_MS }), DAY_MS);
        assert_eq!(time.at(1_000, 9 * DAY_MS + 1_000, SoleVoter), DAY_MS + 1_000);
    }

    #[test]
    fn disputed_clock_is_not_trusted_once_the_other_voters_are_removed() {
        let mut time = leader(DAY_MS);
        assert_eq!(time.at(0, 9 * DAY_MS, Disputed { ms: DAY_MS }), DAY_MS);
        assert_eq!(time.at(1_000, 9 * DAY_MS + 1_000, SoleVoter), DAY_MS + 1_000);
    }

    /// A node that rejoins without data starts with the initial membership, which may be itself.
    #[test]
    fn follower_keeps_no_target_of_an_outdated_membership() {
        let mut time = ClusterTime::restored(DAY_MS);
        assert_eq!(time.at(0, 9 * DAY_MS, SoleVoter), 9 * DAY_MS);
        assert_eq!((time.time_ms(), time.at(0, 9 * DAY_MS, Unknown)), (DAY_MS, DAY_MS));
    }
}
