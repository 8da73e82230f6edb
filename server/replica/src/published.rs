//! Values that the replica shares with client connections. A connection can read them without
//! waiting for the event loop.
//!
//! Invariant: the sole-voter flag is cleared before another member can vote, and before the log is
//! closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use raft::{LogId, LogIndex, Raft};
use state::State;
use state::mutant::{self, Mutant};

use self::audit::AuthenticationAudit;

mod audit;

/// The values that the replica shares with client connections through atomics: whether this node is
/// the only voter, where the startup replay ends, and a counter of permission changes.
#[derive(Debug)]
pub(crate) struct Published {
    /// Whether this node is the only voter. If so, connections may serve linearizable reads without
    /// a quorum round trip, because nothing can be committed without this node.
    sole_voter: Arc<AtomicBool>,
    /// The index at which the log replay after startup ends. Until this index is applied, a missing
    /// key may simply not have been replayed yet.
    known_from: Arc<AtomicU64>,
    /// Incremented when permissions change, so that connections reauthorize.
    permission_changes: Arc<AtomicU64>,
    /// The state's access control version at the last increment of `permission_changes`.
    access_control_version: u64,
    authentication: AuthenticationAudit,
    /// Whether the cluster metadata contains an alarm.
    has_alarm: Arc<AtomicBool>,
}

impl Published {
    /// Creates the published values for a node that starts with `state` and replays its log up to
    /// `replay_upto`.
    pub(crate) fn new(state: &State, replay_upto: LogIndex) -> Published {
        Published {
            sole_voter: Arc::default(),
            known_from: Arc::new(AtomicU64::new(replay_upto.0.max(1))),
            permission_changes: Arc::default(),
            access_control_version: 0,
            authentication: AuthenticationAudit::new(state.enforces_access_control()),
            has_alarm: Arc::new(AtomicBool::new(state.metadata().has_alarm())),
        }
    }

    /// Returns a shared flag that is set while this node is the only voter. Connections may then
    /// serve linearizable reads without a quorum round trip.
    pub(crate) fn sole_voter(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.sole_voter)
    }

    /// Returns the shared index at which the log replay after startup ends. Once this index is
    /// applied, connections can report a missing key as absent.
    pub(crate) fn known_from(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.known_from)
    }

    /// The counter of permission changes.
    pub(crate) fn permission_changes(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.permission_changes)
    }

    /// Returns a shared flag that is set while the cluster metadata contains an alarm.
    pub(crate) fn has_alarm(&self) -> Arc<AtomicBool> {
        Arc::clone(&self.has_alarm)
    }

    /// Publishes whether the cluster metadata in `state` contains an alarm.
    pub(crate) fn publish_alarm(&self, state: &State) {
        let has_alarm = state.metadata().has_alarm();
        if self.has_alarm.load(Ordering::Relaxed) != has_alarm {
            self.has_alarm.store(has_alarm, Ordering::Release);
        }
    }

    /// Publishes the new last index of the startup replay, after the log was truncated.
    pub(crate) fn set_replay_upto(&self, replay_upto: LogIndex) {
        self.known_from.store(replay_upto.0.max(1), Ordering::Relaxed);
    }

    /// Updates the sole-voter flag, which lets connections serve reads without a quorum round trip.
    /// Must run before the Raft core's messages are sent, so that the flag is cleared before a
    /// promoted member can vote.
    pub(crate) fn update_sole_voter(&self, raft: &Raft, applied: LogId) {
        let is_sole_voter = raft.membership().is_sole_voter(raft.id());
        // Whether this node leads and has applied an entry of its own term. It has then applied all
        // earlier commits too.
        let knows_all = raft.is_leader_ready() && applied.term == raft.term();
        let is_alone = is_sole_voter && knows_all;
        if is_alone || !mutant::is(Mutant::AloneForEver) {
            self.set_sole_voter(is_alone);
        }
    }

    /// Whether the permissions in `state` have changed since they were last published.
    pub(crate) fn are_permissions_stale(&self, state: &State) -> bool {
        state.access_control_version() != self.access_control_version
    }

    /// Makes connections reload their permissions. Also writes an audit log line if authentication
    /// was enabled or disabled. `is_replayed` suppresses that line during a log replay, because the
    /// change was already audited.
    pub(crate) fn publish_permissions(&mut self, state: &State, is_replayed: bool) {
        self.access_control_version = state.access_control_version();
        self.permission_changes.fetch_add(1, Ordering::Release);
        let revision = (!is_replayed).then(|| state.revision());
        self.authentication.update(state.enforces_access_control(), revision);
    }

    fn set_sole_voter(&self, is_sole_voter: bool) {
        if self.sole_voter.load(Ordering::Relaxed) != is_sole_voter {
            self.sole_voter.store(is_sole_voter, Ordering::SeqCst);
        }
    }
}

impl Drop for Published {
    fn drop(&mut self) {
        self.set_sole_voter(false);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn sole_voter_flag_needs_an_entry_of_the_current_term_and_is_cleared_on_drop() {
        let node = Fixture::leader();
        let published = Published::new(&node.state.read(), LogIndex(0));
        let flag = published.sole_voter();
        published.update_sole_voter(&node.raft, LogId::default());
        assert!(!flag.load(Ordering::SeqCst));
        published.update_sole_voter(&node.raft, node.last_entry());
        assert!(flag.load(Ordering::SeqCst));
        drop(published);
        assert!(!flag.load(Ordering::SeqCst));
    }

    #[test]
    fn state_is_never_known_before_the_first_entry() {
        let published = Published::new(&State::new(), LogIndex(7));
        assert_eq!(published.known_from().load(Ordering::Relaxed), 7);
        published.set_replay_upto(LogIndex(0));
        assert_eq!(published.known_from().load(Ordering::Relaxed), 1);
    }
}
