//! Timeouts, all measured in calls of [`Raft::tick`](crate::Raft::tick).

use crate::Micros;
use crate::core::{Core, Next};

/// The fast-failover schedule: after the connection to the leader breaks, the remaining voters take
/// turns to start a pre-vote.
#[derive(Clone, Copy, Hash, Debug)]
pub(super) struct FastFailover {
    /// The tick at which the connection to the leader broke. Fast failover ends one election
    /// timeout later.
    since: u64,
    /// The number of ticks between two pre-vote attempts of this node.
    round_ticks: u64,
}

impl Core {
    pub(crate) fn now(&self) -> Micros {
        self.now
    }

    pub(crate) fn set_now(&mut self, now: Micros) {
        self.now = self.now.max(now);
    }

    pub(crate) fn ticks(&self) -> u64 {
        self.ticks
    }

    pub(crate) fn tick(&mut self, now: Micros) {
        self.set_now(now);
        self.ticks += 1;
    }

    pub(crate) fn election_timeout(&self) -> u64 {
        u64::from(self.config.election_ticks)
    }

    /// Whether less than an election timeout has passed since `tick`.
    pub(crate) fn is_recent(&self, tick: u64) -> bool {
        self.ticks - tick < self.election_timeout()
    }

    pub(crate) fn reset_election_timer(&mut self) {
        let timeout = self.election_timeout();
        self.election_at = self.ticks + self.rng.within(timeout, timeout);
        self.failover = None;
    }

    /// Restarts the election timer after contact with the leader. Uses half as much jitter as after
    /// a split vote, because clients are blocked until a failed leader is replaced.
    pub(crate) fn wait_for_leader(&mut self) {
        let timeout = self.election_timeout();
        self.election_at = self.ticks + self.rng.within(timeout, timeout.div_ceil(2));
        self.failover = None;
    }

    /// Schedules a pre-vote without waiting for the election timeout. All followers of a killed
    /// leader call this at the same moment, so their pre-votes are staggered: in order of node ID,
    /// one heartbeat interval apart. Each follower retries, because a voter rejects pre-votes until
    /// its own connection to the leader breaks.
    pub(crate) fn start_fast_failover(&mut self) {
        let (own, stagger_ticks) = (self.config.id, u64::from(self.config.heartbeat_ticks));
        let linked = self.links.iter().map(|known| known.0);
        let other_voters = linked.filter(|&id| self.log.membership().is_voter(id));
        let before = other_voters.clone().filter(|&id| id < own).count() as u64;
        let round_ticks = (other_voters.count() as u64 + 1) * stagger_ticks;
        self.election_at = self.election_at.min(self.ticks + 1 + before * stagger_ticks);
        self.failover = Some(FastFailover { since: self.ticks, round_ticks });
    }

    /// Stops fast failover: the rapid pre-vote retries after the connection to the leader breaks.
    /// Called once an election has begun, because another attempt would only disturb that election.
    pub(super) fn end_fast_failover(&mut self) {
        if self.failover.is_some() {
            self.reset_election_timer();
        }
    }

    /// Starts a pre-vote if the leader has been silent for too long or the last election failed.
    pub(crate) fn maybe_campaign(&mut self) -> Option<Next> {
        if self.ticks < self.election_at {
            return None;
        }
        match self.failover.filter(|failover| self.is_recent(failover.since)) {
            Some(failover) => self.election_at = self.ticks + failover.round_ticks,
            None => self.reset_election_timer(),
        }
        self.may_campaign().then_some(Next::PreCandidate)
    }

    /// Records a heartbeat: the leader counts as alive, and may hold a lease, for one election
    /// timeout.
    pub(crate) fn heard_heartbeat(&mut self) {
        self.leaderless_since = self.ticks + self.election_timeout();
        self.vote_withheld_until = self.leaderless_since;
    }

    /// Records that this node stepped down, so that time without a leader is counted from now. A
    /// node with unreadable entries may campaign only after a long time without a leader.
    pub(crate) fn stepped_down(&mut self) {
        self.leaderless_since = self.leaderless_since.max(self.ticks);
    }

    pub(crate) fn disk_progressed(&mut self) {
        self.disk_progress_at = self.ticks;
    }

    /// Whether a write has been pending for two election timeouts with no disk progress. The node's
    /// votes and acknowledgements would then come too late to be useful.
    pub(crate) fn disk_is_stalled(&self) -> bool {
        let issued =
            self.log.writes.oldest_issued().map(|issued| issued.max(self.disk_progress_at));
        issued.is_some_and(|issued| self.ticks - issued >= 2 * self.election_timeout())
            && !self.bugs().no_stall_step_down()
    }
}

#[cfg(feature = "explore")]
impl Core {
    /// Resets the clock, timers and random generator to canonical values, so that equivalent states
    /// compare equal in the model checker (`raft/src/raft/explore.rs`).
    pub(crate) fn normalize(&mut self, now: u64, election_at: u64) {
        self.rng = crate::rng::Rng::new(0);
        (self.ticks, self.election_at, self.disk_progress_at) = (now, election_at, 0);
        (self.vote_withheld_until, self.leaderless_since) = (0, 0);
        self.failover = None;
        self.log.writes.normalize(now);
    }

    /// The tick one election timeout ago.
    pub(crate) fn long_ago(&self) -> u64 {
        self.ticks - self.election_timeout()
    }
}
