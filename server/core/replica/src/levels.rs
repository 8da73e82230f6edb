//! Feature levels: cluster-wide format versions. They ensure that every member can apply every
//! entry in the log.
//!
//! Each node announces the highest level that its release supports. A node that announces nothing
//! supports only the first level. The cluster's current level is stored in the state machine. When
//! all members support a higher level, the leader raises the cluster's level with a log entry.
//! Until then, any node can be rolled back to the previous release. Afterwards, a node that
//! supports only lower levels exits.

use std::borrow::Cow;
use std::sync::atomic::Ordering;

use engine::disk::Disk;
use parking_lot::RwLock;
use protocol::ErrorCode;
use raft::{Lane, Link, Micros, NodeId};
use state::{CREDENTIAL_LEVEL, FIRST_LEVEL, State, encode_raise, strip_credential};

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
        if supported > FIRST_LEVEL {
            cx.out.send(peer, link, Lane::Urgent, PeerMessage::Levels { state, supported });
        }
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
        (self.reached < level && cx.state.read().level() < level)
            .then(|| missing_level(level, self.reachable(cx, is_replaying)))
    }

    /// Lets client connections apply the rule of [`FeatureLevels::rejection`] to reads and watches.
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

    /// Removes the credential from a command if the cluster's feature level does not allow
    /// credentials in the log.
    pub(crate) fn downgrade<'a>(&self, state: &RwLock<State>, command: &'a [u8]) -> Cow<'a, [u8]> {
        if self.reached >= CREDENTIAL_LEVEL || state.read().level() >= CREDENTIAL_LEVEL {
            Cow::Borrowed(command)
        } else {
            strip_credential(command)
        }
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
    /// supporting only the first level.
    fn common_level(&self, cx: &Context<'_, impl Disk, impl Outbox>) -> u16 {
        let supported = |id: NodeId| {
            if id == cx.raft.id() {
                self.supported
            } else {
                cx.peers.level(id).unwrap_or(FIRST_LEVEL)
            }
        };
        let members = cx.raft.membership().members().into_iter().map(supported);
        members.min().unwrap_or(FIRST_LEVEL)
    }
}

impl Signals {
    /// Returns the error for a request that needs feature level `level`, which this node's state
    /// has not reached.
    pub fn missing_level(&self, level: u16) -> protocol::Error {
        missing_level(level, self.reachable_level.load(Ordering::Relaxed))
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

    /// Regression: until the next check, the leader removed credentials that the state required.
    #[test]
    fn credential_is_kept_as_soon_as_the_raise_is_applied() {
        let (levels, state) = (FeatureLevels::new(CREDENTIAL_LEVEL), RwLock::new(State::new()));
        let mut command = bytes::BytesMut::new();
        state::encode_command(state::Origin::NONE, &state::Command::Expire, &mut command);
        state::set_principal(7, state::Credential::CERTIFICATE, &mut command);
        assert_ne!(*levels.downgrade(&state, &command), *command);
        let (raise, place) = (encode_raise(0, CREDENTIAL_LEVEL), engine::Location::new(0, 0));
        let loaded = state::LoadedValues::new();
        state.write().apply(1, &raise, place, &loaded, &mut Vec::new()).unwrap();
        assert_eq!(*levels.downgrade(&state, &command), *command);
    }

    #[test]
    fn disconnected_member_holds_back_the_common_level() {
        let (mut node, levels) = (Fixture::follower(), FeatureLevels::new(state::SUPPORTED_LEVEL));
        assert_eq!(levels.common_level(&node.cx()), state::SUPPORTED_LEVEL);
        node.peers.lost(NodeId(3), LINK);
        assert_eq!(levels.common_level(&node.cx()), FIRST_LEVEL);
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
        assert_eq!(code(&mut node, FIRST_LEVEL, false), None);
        assert_eq!(code(&mut node, state::SUPPORTED_LEVEL, true), Some(ErrorCode::Unavailable));
        assert_eq!(code(&mut node, state::SUPPORTED_LEVEL, false), Some(ErrorCode::UpgradePending));
    }
}
