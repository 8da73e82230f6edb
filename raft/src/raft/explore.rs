//! Hooks for the model checker: timers that fire on demand, and state normalization.
//!
//! Normalized nodes have equal clocks, random generators and counters, so nodes that will behave
//! alike compare equal. Any other change that normalization makes could also result from a lost
//! message, a duplicate or a slow clock. The search therefore covers a superset of the real
//! behaviours.
//!
//! Requires the `explore` feature. Every field that counts ticks or events must be reset by the
//! `normalize` method of its struct, or the search will not terminate.

use crate::raft::{Raft, Role};
use crate::{Batch, Micros};

/// The tick count of every node after normalization. It is large enough that subtracting an
/// election timeout cannot underflow.
const NOW: u64 = 1 << 32;

/// A timeout that the model checker can trigger.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Timer {
    /// The election timeout of a node that is not the leader.
    Election,
    /// The leader's heartbeat interval, and its timeout for unacknowledged appends.
    Heartbeat,
    /// The leader's check that a quorum is still responding. It fires as if all peers had been
    /// silent for so long that the leader steps down.
    Quorum,
}

impl Raft {
    /// Makes `timer` expire now. Requires: [`Raft::normalize`] was called after the last input.
    pub fn fire(&mut self, timer: Timer) {
        match timer {
            Timer::Election => self.core.normalize(NOW, NOW),
            Timer::Heartbeat => {
                let interval = u64::from(self.core.config.heartbeat_ticks);
                self.core.normalize(NOW + interval, u64::MAX);
            }
            Timer::Quorum => {
                if let Ok((leader, core)) = self.leading() {
                    leader.silence_peers(core);
                }
            }
        }
        self.tick(Micros(0));
    }

    /// Resets the node's clocks and counters to canonical values, so that equivalent states compare
    /// equal.
    ///
    /// Requires: [`Raft::ready`] has no more output, and no read, load or snapshot is pending.
    pub fn normalize(&mut self) {
        self.core.normalize(NOW, u64::MAX);
        match &mut self.role {
            Role::Follower(follower) => follower.normalize(&self.core),
            Role::Leader(leader) => leader.normalize(&self.core),
            Role::PreCandidate(candidate) => candidate.since = NOW,
            Role::Candidate(_) => {}
        }
        if let Some(candidate) = self.role.election() {
            candidate.normalize(&self.core);
        }
    }

    /// Fills the entry cache of a restarted node, so that the model checker sees the same state as
    /// for a node that never stopped. Requires: `batches` are the whole log.
    pub fn fill_cache(&mut self, batches: impl Iterator<Item = Batch>) {
        batches.for_each(|batch| self.core.log.fill_cache(batch));
    }
}
