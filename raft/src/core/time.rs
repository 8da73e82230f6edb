//! Timeouts, all counted in calls of [`Raft::tick`](crate::Raft::tick).

use crate::Micros;
use crate::core::{Core, Next};

/// The connection to the leader has broken: the voters that are left ask for pre-votes in turns.
#[derive(Clone, Copy, Hash, Debug)]
pub(super) struct Turns {
    /// The tick of the break. They end an election timeout later.
    since: u64,
    /// From one turn of this node to its next.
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

    /// Whether an election timeout has not yet passed since `tick`.
    pub(crate) fn is_recent(&self, tick: u64) -> bool {
        self.ticks - tick < self.election_timeout()
    }

    pub(crate) fn reset_election_timer(&mut self) {
        let timeout = self.election_timeout();
        self.election_at = self.ticks + self.rng.within(timeout, timeout);
        self.turns = None;
    }

    /// The leader is alive. Clients wait for the first attempt to replace it, so that one is spread
    /// over half the time of those after a split vote.
    pub(crate) fn wait_for_leader(&mut self) {
        let timeout = self.election_timeout();
        self.election_at = self.ticks + self.rng.within(timeout, timeout.div_ceil(2));
        self.turns = None;
    }

    /// Asks for an election without waiting for the timeout. All followers of a leader that was
    /// killed do so in the same moment, so they go by rising id, a heartbeat interval apart; and
    /// more than once, since a voter refuses until it has seen its own connection break.
    pub(crate) fn begin_turns(&mut self) {
        let (own, turn_ticks) = (self.config.id, u64::from(self.config.heartbeat_ticks));
        let linked = self.links.iter().map(|known| known.0);
        let rivals = linked.filter(|&id| self.log.membership().is_voter(id));
        let before = rivals.clone().filter(|&id| id < own).count() as u64;
        let round_ticks = (rivals.count() as u64 + 1) * turn_ticks;
        self.election_at = self.election_at.min(self.ticks + 1 + before * turn_ticks);
        self.turns = Some(Turns { since: self.ticks, round_ticks });
    }

    /// An election has begun, which another turn would only disturb.
    pub(super) fn end_turns(&mut self) {
        if self.turns.is_some() {
            self.reset_election_timer();
        }
    }

    /// Asks for an election when the leader was silent for too long, or the last attempt has
    /// failed.
    pub(crate) fn maybe_campaign(&mut self) -> Option<Next> {
        if self.ticks < self.election_at {
            return None;
        }
        match self.turns.filter(|turns| self.is_recent(turns.since)) {
            Some(turns) => self.election_at = self.ticks + turns.round_ticks,
            None => self.reset_election_timer(),
        }
        self.may_stand().then_some(Next::PreCandidate)
    }

    /// The leader was alive when it sent the heartbeat that this node answers now.
    pub(crate) fn heard_heartbeat(&mut self) {
        self.leaderless_since = self.ticks + self.election_timeout();
        self.vote_withheld_until = self.leaderless_since;
    }

    /// This node leads no more, and leaves elections to the others for a while.
    pub(crate) fn stepped_down(&mut self) {
        self.leaderless_since = self.leaderless_since.max(self.ticks);
    }

    pub(crate) fn disk_moves(&mut self) {
        self.disk_moved = self.ticks;
    }

    /// Whether there was something to write for two election timeouts, and the disk has done
    /// nothing of it: this node's promises would come too late to be of use.
    pub(crate) fn disk_is_stalled(&self) -> bool {
        let issued = self.log.writes.oldest_issued().map(|issued| issued.max(self.disk_moved));
        issued.is_some_and(|issued| self.ticks - issued >= 2 * self.election_timeout())
            && !self.bugs().no_stall_step_down()
    }
}

#[cfg(feature = "explore")]
impl Core {
    /// See `raft/explore.rs`.
    pub(crate) fn rest(&mut self, now: u64, election_at: u64) {
        self.rng = crate::rng::Rng::new(0);
        (self.ticks, self.election_at, self.disk_moved) = (now, election_at, 0);
        (self.vote_withheld_until, self.leaderless_since) = (0, 0);
        self.turns = None;
        self.log.writes.rest(now);
    }

    /// A tick that lies an election timeout back.
    pub(crate) fn long_ago(&self) -> u64 {
        self.ticks - self.election_timeout()
    }
}
