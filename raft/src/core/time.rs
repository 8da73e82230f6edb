//! Timeouts, all measured in calls of [`Raft::tick`](crate::Raft::tick).

use crate::core::{Core, Next};
use crate::{Micros, NodeId};

/// The most that a slow disk or link adds to a deadline, in configured election timeouts: 10 s by
/// default. Without a limit, a hung disk would suspend every deadline.
const ALLOWANCE_TIMEOUTS_MAX: u64 = 40;

/// The writes in sequence that a deadline allows for: one that is already in progress, the awaited
/// one, and a vote or a retry.
const ALLOWANCE_WRITES: u64 = 3;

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
        // A late tick means that this node was paused. Its peers probably pause in the same way.
        if let Some(previous) = self.ticked_at.replace(self.now) {
            self.timeout.record_silence(self.now.since(previous) / self.config.tick.0, self.ticks);
        }
        self.timeout.tick(self.ticks);
    }

    /// Converts ticks to the caller's time.
    pub(crate) fn duration(&self, ticks: u64) -> Micros {
        Micros(ticks.saturating_mul(self.config.tick.0))
    }

    /// The current election timeout, which is at least the configured one.
    pub(crate) fn election_timeout(&self) -> u64 {
        if self.bugs().fixed_timeouts() { self.timeout.min() } else { self.timeout.current() }
    }

    pub(crate) fn election_timeout_max(&self) -> u64 {
        self.timeout.max()
    }

    /// The time to add to a deadline that waits for writes, each of which takes `latency` ticks.
    pub(crate) fn allowance(&self, latency: u64) -> u64 {
        let allowance = (ALLOWANCE_WRITES * latency).min(self.allowance_max());
        if self.bugs().fixed_timeouts() { 0 } else { allowance }
    }

    pub(crate) fn allowance_max(&self) -> u64 {
        ALLOWANCE_TIMEOUTS_MAX * self.timeout.min()
    }

    /// The latency at which the allowance reaches its limit.
    pub(crate) fn latency_max(&self) -> u64 {
        self.allowance_max().div_ceil(ALLOWANCE_WRITES)
    }

    /// Records a message from `peer`. If the message ends a long silence, the timeout rises.
    pub(crate) fn end_silence(&mut self, peer: NodeId) {
        if let Some(since) = self.timeout.forget(peer) {
            self.timeout.record_silence(self.ticks - since, self.ticks);
        }
    }

    /// Records that `peer` is due to send again: it is this node's leader or follower.
    pub(crate) fn expect_message(&mut self, peer: NodeId) {
        self.timeout.expect(peer, self.ticks);
    }

    pub(crate) fn is_overdue(&self, peer: NodeId) -> bool {
        self.timeout.is_overdue(peer, self.ticks)
    }

    /// Records that the peers have no reason to send, so that their silence raises no timeout.
    pub(crate) fn stop_expecting_messages(&mut self) {
        self.timeout.keep_overdue(self.ticks);
    }

    /// Updates the timers for a transition to the role `next`.
    pub(crate) fn time_role_change(&mut self, next: &Next) {
        self.stop_expecting_messages();
        match next {
            Next::Candidate { .. } => {
                self.elections = self.elections.saturating_add(1);
                self.reset_election_timer();
            }
            Next::Leader => self.elections = 0,
            Next::Follower { .. } | Next::PreCandidate => {}
        }
    }

    /// Whether less than an election timeout has passed since `tick`.
    pub(crate) fn is_recent(&self, tick: u64) -> bool {
        self.ticks - tick < self.election_timeout()
    }

    /// Restarts the election timer while no leader is known. The wait doubles with each failed
    /// election, so that candidates stop colliding on slow links.
    pub(crate) fn reset_election_timer(&mut self) {
        let failed =
            if self.bugs().fixed_timeouts() { 0 } else { self.elections.saturating_sub(1) };
        let backoff = self.timeout.min().saturating_mul(2_u64.saturating_pow(failed));
        let timeout = backoff.clamp(self.election_timeout(), self.timeout.max());
        self.election_at = self.ticks + self.rng.within(timeout, timeout);
        self.failover = None;
    }

    /// Restarts the election timer after contact with the leader. Uses half as much jitter as after
    /// a split vote, because clients are blocked until a failed leader is replaced.
    pub(crate) fn wait_for_leader(&mut self) {
        let timeout = self.election_timeout();
        self.election_at = self.ticks + self.rng.within(timeout, timeout.div_ceil(2));
        (self.failover, self.elections, self.has_given_way) = (None, 0, false);
    }

    /// Postpones this node's own pre-vote until a rival has had the time to store its vote and to
    /// request the others. Returns false, and does nothing, if the node has already given way in
    /// this term without hearing a leader since: the rival may be unable to win.
    ///
    /// `waited` is how long this node has been requesting pre-votes. On slow links, that is all it
    /// knows about their latency.
    pub(crate) fn give_way(&mut self, waited: u64) -> bool {
        if self.has_given_way || self.bugs().fixed_timeouts() {
            return false;
        }
        self.has_given_way = true;
        self.reset_election_timer();
        self.election_at +=
            self.allowance(self.disk_latency() + waited.min(self.election_timeout()));
        true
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
        if !self.is_hard_state_durable() && !self.bugs().fixed_timeouts() {
            // The timer is paused while a term or vote is being written.
            self.election_at = self.election_at.saturating_add(1);
        }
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
    /// timeout. A lease is based on the configured timeout, whatever the current one is.
    pub(crate) fn heard_heartbeat(&mut self) {
        self.leaderless_since = self.ticks + self.election_timeout();
        self.vote_withheld_until = self.ticks + self.timeout.min();
    }

    /// Records that this node stepped down, so that time without a leader is counted from now. A
    /// node with unreadable entries may campaign only after a long time without a leader.
    pub(crate) fn stepped_down(&mut self) {
        self.leaderless_since = self.leaderless_since.max(self.ticks);
    }

    pub(crate) fn disk_progressed(&mut self) {
        self.disk_progress_at = self.ticks;
    }

    /// Records that the write issued at tick `issued` is durable.
    ///
    /// If it stored a term or a vote, an election is in progress. The election timer is postponed
    /// by the duration of the write, because the other nodes must make the same write.
    pub(super) fn time_write(&mut self, issued: u64, has_hard_state: bool) {
        self.disk_progressed();
        self.disk_latency.record(issued, self.ticks);
        if has_hard_state && !self.bugs().fixed_timeouts() {
            let took = (self.ticks - issued).min(self.timeout.max());
            self.election_at = self.election_at.saturating_add(took);
        }
    }

    /// How long a durable write currently takes. At least the age of the oldest pending write.
    pub(crate) fn disk_latency(&self) -> u64 {
        let pending = self.log.writes.oldest_issued().map_or(0, |issued| self.ticks - issued);
        self.disk_latency.at(self.ticks).max(pending)
    }

    /// How long a write has been pending with no disk progress.
    pub(crate) fn disk_stall_ticks(&self) -> u64 {
        let issued = self.log.writes.oldest_issued();
        issued.map_or(0, |issued| self.ticks - issued.max(self.disk_progress_at))
    }

    /// The time without disk progress after which a disk counts as stalled.
    pub(crate) fn disk_stall_ticks_min(&self) -> u64 {
        2 * self.timeout.min()
    }

    /// Whether the disk is stalled. The node then stays out of elections until its next write
    /// completes, because its vote would queue behind that write.
    pub(crate) fn disk_is_stalled(&self) -> bool {
        self.disk_stall_ticks() >= self.disk_stall_ticks_min() && !self.bugs().no_stall_step_down()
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
        (self.failover, self.ticked_at, self.elections) = (None, None, 0);
        // The order of rivals depends on node IDs, which the model checker treats as
        // interchangeable. It only delays and rejects pre-votes, as a lossy network does.
        self.has_given_way = true;
        self.timeout = super::ElectionTimeout::new(self.config.election_ticks);
        self.disk_latency = super::Latency::default();
        self.log.writes.normalize(now);
    }

    /// The tick one election timeout ago.
    pub(crate) fn long_ago(&self) -> u64 {
        self.ticks - self.election_timeout()
    }
}
