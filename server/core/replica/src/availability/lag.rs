//! Decides whether a node has fallen behind a cluster that makes progress.
//!
//! The node follows one committed entry at a time until it has applied that entry (the *target*).
//! `c` is the time that the cluster has recently needed to commit an entry.
//!
//! | The target is | The node is behind |
//! | --- | --- |
//! | not durable here | 1 s + 2c after the cluster has committed a later entry without this node |
//! | durable here, on a follower | after 5 s + 2c |
//! | durable here, on the leader | never, so that work that is slow everywhere leaves a node to use |
//!
//! While all disks stall, nothing later commits, and while all disks are slow, `c` is large. Neither
//! case makes a node behind.

use raft::{LogIndex, Micros, RoleKind};

use crate::commit_timer::CommitTimer;
use crate::timing::{APPLY_LAG, RECOVERED_LAG, Timing, WRITE_LAG};

/// A commit shows that the quorum is unaffected only if it comes this long after the target's.
const LATER_US: u64 = 300_000;
/// A node stops being behind once its lag has stayed within [`RECOVERED_LAG`] for this long.
const RECOVERED_FOR_US: u64 = 2_000_000;

/// How far the cluster and this node have come.
#[derive(Clone, Copy, Debug)]
pub(super) struct Progress {
    /// The highest index that is known to be committed. It may be beyond this node's log.
    pub(super) committed: LogIndex,
    pub(super) received: LogIndex,
    pub(super) durable: LogIndex,
    pub(super) applied: LogIndex,
    /// This node's role; `None` while it knows no leader.
    pub(super) role: Option<RoleKind>,
    /// Whether the leader is heard, but has long stopped answering requests for its commit index.
    pub(super) is_cut_off: bool,
}

/// Why a node is behind.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum Cause {
    #[error("its disk does not complete writes in time; the disk may be hung, slow or full")]
    Disk,
    #[error(
        "it does not receive committed entries in time; the link may be slow, or the disk full"
    )]
    Link,
    #[error("it does not apply committed entries in time")]
    Apply,
    #[error("the leader's responses do not arrive in time")]
    Unanswered,
}

/// Tracks the lag of one node.
#[derive(Debug, Default)]
pub(super) struct Lag {
    committed: LogIndex,
    /// The applied index, and the last time at which the node applied an entry or had none to apply.
    applied: (LogIndex, Micros),
    timer: CommitTimer,
    target: Option<Target>,
    /// Why the node is behind, and when its lag was last too high to recover.
    behind: Option<(Cause, Micros)>,
}

#[derive(Clone, Copy, Debug)]
struct Target {
    index: LogIndex,
    since: Micros,
    /// When the cluster committed a later entry.
    overtaken_at: Option<Micros>,
    /// The longest commit since just before `since`.
    commit_us: u64,
}

impl Lag {
    pub(super) fn commit_timer(&self) -> &CommitTimer {
        &self.timer
    }

    /// Whether committed entries have waited for a while, and none has been applied.
    pub(super) fn is_stuck(&self, now: Micros) -> bool {
        now.since(self.applied.1) >= WRITE_LAG.base_us
    }

    /// Records the progress at `now`. Returns the cause if the node is behind.
    pub(super) fn observe(&mut self, now: Micros, progress: Progress) -> Option<Cause> {
        let Progress { committed, applied, .. } = progress;
        if applied > self.applied.0 || applied >= committed {
            self.applied = (applied, now);
        }
        if progress.role.is_none() {
            // Time without a leader does not count.
            self.timer.cancel();
        }
        let commit_us = self.timer.observe(now, committed, progress.received);
        let has_committed = std::mem::replace(&mut self.committed, committed) < committed;
        self.target.take_if(|target| target.index <= applied);
        let mut cause = progress.is_cut_off.then_some(Cause::Unanswered);
        if applied < committed {
            let first = Target { index: committed, since: now, overtaken_at: None, commit_us };
            let target = self.target.get_or_insert(first);
            target.commit_us = target.commit_us.max(commit_us);
            if has_committed && now >= target.since.plus(LATER_US) {
                target.overtaken_at.get_or_insert(now);
            }
            let timing = Timing::with_latency(self.timer.last_us());
            let is_lagging = now >= timing.deadline(target.since, RECOVERED_LAG);
            let earlier = self.behind.filter(|_| is_lagging).map(|(cause, _)| cause);
            cause = target.cause(now, progress).or(cause).or(earlier);
        }
        self.behind = cause.map(|cause| (cause, now)).or(self.behind);
        self.behind.take_if(|(_, at)| now >= at.plus(RECOVERED_FOR_US));
        self.behind.map(|(cause, _)| cause)
    }
}

impl Target {
    fn cause(&self, now: Micros, progress: Progress) -> Option<Cause> {
        let is_past = |since, lag| now >= Timing::with_latency(self.commit_us).deadline(since, lag);
        if progress.durable >= self.index {
            let is_follower = progress.role == Some(RoleKind::Follower);
            return (is_follower && is_past(self.since, APPLY_LAG)).then_some(Cause::Apply);
        }
        let cause = if progress.received > progress.durable { Cause::Disk } else { Cause::Link };
        is_past(self.overtaken_at?, WRITE_LAG).then_some(cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes `[committed, received, durable, applied]` every 10 ms for 20 s, and returns each
    /// change of the result with its time in milliseconds.
    fn changes(role: RoleKind, indexes: impl Fn(u64) -> [u64; 4]) -> Vec<(u64, Option<Cause>)> {
        let (mut lag, mut changes, role) = (Lag::default(), vec![(0, None)], Some(role));
        for ms in (0..20_000).step_by(10) {
            let [committed, received, durable, applied] = indexes(ms).map(LogIndex);
            let progress =
                Progress { committed, received, durable, applied, role, is_cut_off: false };
            changes.push((ms, lag.observe(Micros(ms * 1_000), progress)));
        }
        changes.dedup_by_key(|(_, cause)| *cause);
        changes.split_off(1)
    }

    #[test]
    fn missed_commit_counts_only_after_a_later_commit() {
        assert_eq!(changes(RoleKind::Follower, |_| [5, 5, 4, 4]), []);
        let overtaken = |ms| if ms < 3_000 { [5, 5, 4, 4] } else { [6, 6, 4, 4] };
        assert_eq!(changes(RoleKind::Follower, overtaken), [(4_000, Some(Cause::Disk))]);
    }

    #[test]
    fn node_behind_a_slow_link_returns_only_after_keeping_up_for_a_while() {
        // The node receives nothing for 5 s, catches up, and misses another second.
        let indexes = |ms| {
            let own = match ms {
                ..5_000 => 0,
                6_000..7_000 => 6_000,
                _ => ms,
            };
            [ms, own, own, own]
        };
        assert_eq!(
            changes(RoleKind::Follower, indexes),
            [(1_310, Some(Cause::Link)), (8_990, None)]
        );
    }

    #[test]
    fn slow_apply_makes_a_follower_behind_but_not_the_leader() {
        let indexes = |_| [5, 5, 5, 4];
        assert_eq!(changes(RoleKind::Follower, indexes), [(5_000, Some(Cause::Apply))]);
        assert_eq!(changes(RoleKind::Leader, indexes), []);
    }
}
