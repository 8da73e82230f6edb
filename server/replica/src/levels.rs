//! Feature levels, which ensure that no entry is written that some member cannot apply.
//!
//! Every node announces the highest level that it supports; a node that announces none supports the
//! first. When all members support a level above the state's, the leader raises the level with a
//! log entry. Until then, any node can be rolled back to the previous release. Afterwards, a node
//! that supports only lower levels exits.

use std::collections::BTreeMap;

use engine::disk::Disk;
use raft::{Lane, Link, Micros, NodeId};
use state::mutant::{self, Mutant};
use state::{FIRST_LEVEL, SUPPORTED_LEVEL, encode_raise};

use crate::peer_message::PeerMessage;
use crate::{Outbox, Replica, ReplicaError, Stop};

/// Interval between attempts to raise the level. Raising is idempotent, so a lost proposal is
/// simply repeated.
const RAISE_RETRY_US: u64 = 1_000_000;

/// The feature levels of this node and its peers.
#[derive(Debug)]
pub(crate) struct Levels {
    supported: u16,
    /// The highest level that any peer has reported for its state.
    heard: u16,
    /// The level that each peer supports, and the link over which it announced that level.
    peers: BTreeMap<NodeId, (Link, u16)>,
    /// The state's level as of the last check.
    pub(crate) reached: u16,
    /// When the leader next checks whether the level can be raised.
    next_attempt: Micros,
}

impl Default for Levels {
    fn default() -> Levels {
        Levels {
            supported: SUPPORTED_LEVEL,
            heard: FIRST_LEVEL,
            peers: BTreeMap::new(),
            reached: FIRST_LEVEL,
            next_attempt: Micros(0),
        }
    }
}

impl Levels {
    pub(crate) fn heard(&mut self, (peer, link): (NodeId, Link), state: u16, supported: u16) {
        self.heard = self.heard.max(state);
        self.peers.insert(peer, (link, supported));
        self.next_attempt = Micros(0);
    }

    /// Whether the peer announced support for `level` over this link.
    pub(crate) fn supports(&self, peer: NodeId, link: Link, level: u16) -> bool {
        self.peers.get(&peer).is_some_and(|known| known.0 == link && known.1 >= level)
    }
}

impl<D: Disk, O: Outbox> Replica<D, O> {
    /// Limits the supported feature level, to simulate an older release in upgrade tests.
    ///
    /// Must be called before the first turn.
    pub fn support_levels_upto(&mut self, level: u16) {
        self.levels.supported = level;
    }

    /// Announces this node's feature levels over a new link.
    pub(crate) fn tell_levels(&mut self, peer: NodeId, link: Link) {
        let (state, supported) = (self.state.read().level(), self.levels.supported);
        if supported > FIRST_LEVEL {
            self.out.send(peer, link, Lane::Urgent, PeerMessage::Levels { state, supported });
        }
    }

    /// Fails if this release is too old for the cluster. On the leader, raises the level when
    /// possible.
    pub(crate) fn mind_level(&mut self) -> Result<(), ReplicaError> {
        let state = self.state.read().level();
        let (level, supported) = (state.max(self.levels.heard), self.levels.supported);
        if level > supported {
            return Err(ReplicaError::Level { level, supported });
        }
        if state > self.levels.reached {
            tracing::info!(
                feature_level = state,
                "feature level raised: members can no longer be rolled back to a release that \
                 does not support it"
            );
            self.levels.reached = state;
        }
        let may_raise = state < supported && self.stop == Stop::No && self.raft.is_leader_ready();
        if !may_raise || self.now < self.levels.next_attempt {
            return Ok(());
        }
        self.levels.next_attempt = Micros(self.now.0 + RAISE_RETRY_US);
        let common = self.common_level();
        if common > state
            && let Err(error) = self.raft.propose(encode_raise(self.wall_ms, common))
        {
            tracing::debug!(%error, "the feature level cannot be raised yet");
        }
        Ok(())
    }

    /// The highest level that every member supports. A disconnected member counts as supporting
    /// only the first.
    fn common_level(&self) -> u16 {
        let supported = |id: NodeId| match self.levels.peers.get(&id) {
            _ if id == self.raft.id() => self.levels.supported,
            Some((link, supported)) if self.peers.link(id) == Some(*link) => *supported,
            _ => FIRST_LEVEL,
        };
        let members = self.raft.membership().members().into_iter().map(supported);
        let common = if mutant::is(Mutant::LevelOfAny) { members.max() } else { members.min() };
        common.unwrap_or(FIRST_LEVEL)
    }
}
