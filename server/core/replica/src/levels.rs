//! Feature levels: cluster-wide format versions. They ensure that every member can apply every
//! entry in the log.
//!
//! Each node announces the highest level that its release supports, which must be at least
//! [`LEVEL_MIN`]. The cluster's current level is stored in the state machine, and only a log entry
//! raises it, because the level changes what later entries do.
//!
//! | the state's level | the leader raises it | and meanwhile proposes |
//! | --- | --- | --- |
//! | below `LEVEL_MIN` | at once, since its quorum supports that level | no commands |
//! | any other | when all members support a higher one | the commands of that level |
//!
//! Until a raise, any node can be rolled back to the previous release. Afterwards, a node that
//! supports only lower levels exits.

use std::sync::atomic::Ordering;

use engine::disk::Disk;
use parking_lot::RwLock;
use protocol::ErrorCode;
use raft::{Lane, Link, Micros, NodeId};
use state::{FIRST_LEVEL, LEVEL_MIN, State, encode_raise};

use crate::context::Context;
use crate::error::ReplicaError;
use crate::input::Outbox;
use crate::peer_message::PeerMessage;
use crate::published::Signals;
use crate::timing::PROPOSAL_RETRY_US;

/// The placeholder for the reachable feature level while this node cannot determine it.
const UNKNOWN_LEVEL: u16 = u16::MAX;

/// Tracks the cluster's feature level (format version), and raises it once all members support a
/// higher one.
#[derive(Debug)]
pub(crate) struct FeatureLevels {
    /// The highest feature level (format version) that this release supports.
    supported: u16,
    /// The highest cluster feature level that any peer has reported as being in effect.
    reported: u16,
    /// The cluster feature level in this node's state machine, as of the last call of `check`.
    reached: u16,
    /// When the leader next checks whether it can raise the cluster's feature level.
    next_attempt: Micros,
}

impl FeatureLevels {
    pub(crate) fn new(supported: u16) -> FeatureLevels {
        FeatureLevels {
            supported,
            reported: FIRST_LEVEL,
            reached: FIRST_LEVEL,
            next_attempt: Micros(0),
        }
    }

    /// The highest feature level that this node supports.
    pub(crate) fn supported(&self) -> u16 {
        self.supported
    }

    /// The highest feature level that is known to be in effect, even if this node lags.
    pub(crate) fn in_effect(&self) -> u16 {
        self.reached.max(self.reported)
    }

    /// Whether the state has reached [`LEVEL_MIN`]. Before that, a command could be too early for
    /// the log, which would stop every replica.
    #[inline]
    pub(crate) fn allows_commands(&self, state: &RwLock<State>) -> bool {
        self.has_reached(state, LEVEL_MIN)
    }

    /// Records the cluster feature level that a peer reports from its state machine.
    ///
    /// The peer may have just been upgraded. So if this node is the leader, its next `check` tests
    /// again whether all members support a higher feature level.
    pub(crate) fn observe(&mut self, state: u16) {
        self.reported = self.reported.max(state);
        self.next_attempt = Micros(0);
    }

    /// Tells a peer the feature level in this node's state machine, and the highest
    /// level that this release supports.
    pub(crate) fn announce(
        &self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        peer: NodeId,
        link: Link,
    ) {
        let (state, supported) = (cx.state.read().level(), self.supported);
        cx.out.send(peer, link, Lane::Urgent, PeerMessage::Levels { state, supported });
    }

    /// Fails if this release is too old for the cluster's feature level. On the leader, also
    /// proposes a higher feature level once all members support it.
    pub(crate) fn check(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        timestamp_ms: u64,
    ) -> Result<(), ReplicaError> {
        let state = cx.state.read().level();
        let (level, supported) = (state.max(self.reported), self.supported);
        if level > supported {
            return Err(ReplicaError::Level { level, supported });
        }
        if state > self.reached {
            tracing::info!(
                feature_level = state,
                "feature level in effect: members cannot be rolled back to a release that \
                 does not support it"
            );
            self.reached = state;
            // A peer that needs a snapshot does not see the entry that raised the level.
            for peer in cx.peers.linked() {
                if let Some(link) = cx.peers.link_supporting(peer, state) {
                    self.announce(cx, peer, link);
                }
            }
        }
        let may_raise = state < supported && cx.is_running() && cx.raft.is_leader_ready();
        if !may_raise || cx.now < self.next_attempt {
            return Ok(());
        }
        self.next_attempt = cx.now.plus(PROPOSAL_RETRY_US);
        let common = self.common_level(cx);
        if common > state
            && let Err(error) = cx.raft.propose(encode_raise(timestamp_ms, common))
        {
            tracing::debug!(%error, "the feature level cannot be raised yet");
        }
        Ok(())
    }

    /// Returns an error if a command needs feature level `level`, and the cluster has not reached
    /// that level yet.
    pub(crate) fn rejection(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        level: u16,
        is_replaying: bool,
    ) -> Option<protocol::Error> {
        let level = level.max(LEVEL_MIN);
        (!self.has_reached(cx.state, level))
            .then(|| missing_level(level, self.reachable(cx, is_replaying)))
    }

    /// Tells the client connections which level the cluster may reach without an upgrade.
    pub(crate) fn publish(
        &self,
        cx: &Context<'_, impl Disk, impl Outbox>,
        is_replaying: bool,
        signals: &Signals,
    ) {
        // Without a leader, a write would get a retryable error before its level is checked.
        let level = self.reachable(cx, is_replaying || cx.raft.leader().is_none());
        if signals.reachable_level.load(Ordering::Relaxed) != level {
            signals.reachable_level.store(level, Ordering::Relaxed);
        }
    }

    #[inline]
    fn has_reached(&self, state: &RwLock<State>, level: u16) -> bool {
        self.reached >= level || state.read().level() >= level
    }

    /// The highest feature level that the cluster may reach without an upgrade.
    fn reachable(&self, cx: &Context<'_, impl Disk, impl Outbox>, is_starting: bool) -> u16 {
        if is_starting {
            UNKNOWN_LEVEL
        } else if self.reached >= self.supported {
            self.reached
        } else {
            self.common_level(cx).max(self.reported).max(self.reached)
        }
    }

    /// The highest feature level that every member supports. A disconnected member counts as
    /// supporting only [`LEVEL_MIN`].
    fn common_level(&self, cx: &Context<'_, impl Disk, impl Outbox>) -> u16 {
        let others = cx.raft.membership().members().into_iter().filter(|id| *id != cx.raft.id());
        others.map(|id| cx.peers.supported(id)).fold(self.supported, u16::min)
    }
}

/// Returns the error for a request that needs a feature level that is not in effect. It is final
/// only if `level` exceeds the `reachable` one.
fn missing_level(level: u16, reachable: u16) -> protocol::Error {
    let (code, message) = if reachable == UNKNOWN_LEVEL {
        let message = "this node does not know the cluster's feature level yet";
        (ErrorCode::Unavailable, message)
    } else if reachable >= level {
        (ErrorCode::Unavailable, "the cluster is raising its feature level")
    } else {
        let message = "a member runs a release that does not support this request; upgrade all \
            members first";
        (ErrorCode::UpgradePending, message)
    };
    protocol::Error::not_done(code, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Fixture, LINK};

    #[test]
    fn node_stops_when_a_peer_reports_an_unsupported_level() {
        let (mut node, mut levels) =
            (Fixture::follower(), FeatureLevels::new(state::SUPPORTED_LEVEL));
        levels.observe(state::SUPPORTED_LEVEL);
        levels.check(&mut node.cx(), 0).unwrap();
        levels.observe(state::SUPPORTED_LEVEL + 1);
        assert!(matches!(levels.check(&mut node.cx(), 0), Err(ReplicaError::Level { .. })));
    }

    #[test]
    fn disconnected_member_holds_back_the_common_level() {
        let (mut node, levels) = (Fixture::follower(), FeatureLevels::new(state::SUPPORTED_LEVEL));
        assert_eq!(levels.common_level(&node.cx()), state::SUPPORTED_LEVEL);
        node.peers.lost(NodeId(3), LINK);
        assert_eq!(levels.common_level(&node.cx()), LEVEL_MIN);
    }

    /// Regression: a new cluster returned `UpgradePending` until it had applied its first raise, so
    /// the first command of a script could fail.
    #[test]
    fn missing_level_is_retryable_during_replay_or_if_all_members_support_it() {
        let (mut node, levels) = (Fixture::follower(), FeatureLevels::new(state::SUPPORTED_LEVEL));
        let code = |node: &mut Fixture, level, is_replaying| {
            Some(levels.rejection(&node.cx(), level, is_replaying)?.code)
        };
        assert_eq!(code(&mut node, state::SUPPORTED_LEVEL, false), Some(ErrorCode::Unavailable));
        node.peers.lost(NodeId(3), LINK);
        assert_eq!(code(&mut node, FIRST_LEVEL, false), Some(ErrorCode::Unavailable));
        assert_eq!(code(&mut node, state::SUPPORTED_LEVEL, true), Some(ErrorCode::Unavailable));
        assert_eq!(code(&mut node, state::SUPPORTED_LEVEL, false), Some(ErrorCode::UpgradePending));
        node.apply(&encode_raise(0, LEVEL_MIN));
        assert_eq!(code(&mut node, FIRST_LEVEL, false), None);
    }
}
