//! Values that the replica shares with client connections. A connection can read them without
//! waiting for the event loop.
//!
//! Invariant: the sole-voter flag is cleared before another member can vote, and before the log is
//! closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use raft::{LogId, Raft};
use state::State;
use state::mutant::{self, Mutant};

use self::audit::AuthenticationAudit;
use crate::freshness::Floors;

mod audit;

/// The values that the replica shares with client connections through atomics: whether this node is
/// the only voter, from which index its state can be relied on, and a counter of permission changes.
#[derive(Debug)]
pub(crate) struct Published {
    /// Whether this node is the only voter. If so, connections may serve linearizable reads without
    /// a quorum round trip, because nothing can be committed without this node.
    sole_voter: Arc<AtomicBool>,
    /// See [`Floors::known_from`].
    known_from: Arc<AtomicU64>,
    /// See [`Floors::decides_from`].
    decides_from: Arc<AtomicU64>,
    floors: Floors,
    /// How long a durable write or a commit has recently taken.
    latency_us: Arc<AtomicU64>,
    /// Whether the state holds an unfinished restore or import.
    is_restoring: bool,
    /// Incremented when permissions change, so that connections reauthorize.
    permission_changes: Arc<AtomicU64>,
    /// The state's access control version at the last increment of `permission_changes`.
    access_control_version: u64,
    authentication: AuthenticationAudit,
    /// Whether the cluster metadata contains an alarm.
    has_alarm: Arc<AtomicBool>,
}

impl Published {
    /// Creates the published values for a node that starts with `state`.
    pub(crate) fn new(state: &State) -> Published {
        Published {
            sole_voter: Arc::default(),
            known_from: Arc::new(AtomicU64::new(Floors::UNKNOWN.known_from.0)),
            decides_from: Arc::new(AtomicU64::new(Floors::UNKNOWN.decides_from.0)),
            floors: Floors::UNKNOWN,
            latency_us: Arc::default(),
            is_restoring: state.is_restoring(),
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

    /// Returns the shared index from which the state has all that this node had applied before.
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

    /// Publishes from which applied indexes on the state can be relied on.
    pub(crate) fn set_floors(&mut self, floors: Floors) {
        let earlier = std::mem::replace(&mut self.floors, floors);
        if earlier == floors {
            return;
        }
        self.known_from.store(floors.known_from.0, Ordering::SeqCst);
        self.decides_from.store(floors.decides_from.0, Ordering::SeqCst);
        if floors.known_from > earlier.known_from || floors.decides_from > earlier.decides_from {
            // Connections must drop the decisions that they have cached.
            self.permission_changes.fetch_add(1, Ordering::Release);
        }
    }

    /// Returns the shared index from which connections may decide access.
    pub(crate) fn decides_from(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.decides_from)
    }

    /// Returns the shared duration of a recent durable write or commit, in microseconds.
    pub(crate) fn latency_us(&self) -> Arc<AtomicU64> {
        Arc::clone(&self.latency_us)
    }

    pub(crate) fn set_latency_us(&self, latency_us: u64) {
        self.latency_us.store(latency_us, Ordering::Relaxed);
    }

    /// Whether the state held an unfinished restore or import when permissions were last published.
    pub(crate) fn is_restoring(&self) -> bool {
        self.is_restoring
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
        self.is_restoring = state.is_restoring();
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
    use raft::LogIndex;

    use super::*;
    use crate::testing::Fixture;

    #[test]
    fn sole_voter_flag_needs_an_entry_of_the_current_term_and_is_cleared_on_drop() {
        let node = Fixture::leader();
        let published = Published::new(&node.state.read());
        let flag = published.sole_voter();
        published.update_sole_voter(&node.raft, LogId::default());
        assert!(!flag.load(Ordering::SeqCst));
        published.update_sole_voter(&node.raft, node.last_entry());
        assert!(flag.load(Ordering::SeqCst));
        drop(published);
        assert!(!flag.load(Ordering::SeqCst));
    }

    #[test]
    fn raising_a_floor_makes_connections_reauthorize() {
        let mut published = Published::new(&State::new());
        published.set_floors(Floors { known_from: LogIndex(7), decides_from: LogIndex(1) });
        assert_eq!(published.permission_changes().load(Ordering::Relaxed), 0);
        published.set_floors(Floors::UNKNOWN);
        assert_eq!(published.permission_changes().load(Ordering::Relaxed), 1);
    }
}
