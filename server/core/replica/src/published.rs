//! Values that the replica shares with client connections. A connection can read them without
//! waiting for the event loop.
//!
//! Invariant: the sole-voter flag is cleared before another member can vote, and before the log is
//! closed.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};

use parking_lot::Mutex;
use raft::{LogId, Raft};
use state::mutant::{self, Mutant};
use state::{LogHold, State};

use self::audit::AuthenticationAudit;
use crate::freshness::Floors;
use crate::timing::{LATENCY_US_MAX, Timing};

mod audit;

/// The values that a replica shares with client connections. Only the replica writes them.
#[derive(Clone, Debug, Default)]
pub struct Signals {
    /// Whether this node is the only member. If so, connections may serve linearizable reads
    /// without a read index, because no other node commits or applies an entry.
    pub is_sole_voter: Arc<AtomicBool>,
    /// Until the state has applied this index, it may lack entries that this node had applied
    /// before it started.
    pub known_from: Arc<AtomicU64>,
    /// Until the state has applied this index, its access rules may be older than those that this
    /// node has already enforced. It never exceeds `known_from`.
    pub decides_from: Arc<AtomicU64>,
    /// Until this time, on the clock of the turns, the state is within the bound on stale reads.
    /// `u64::MAX` without a bound.
    pub fresh_until: Arc<AtomicU64>,
    /// How long a durable write or a commit has recently taken, in microseconds.
    pub latency_us: Arc<AtomicU64>,
    /// How far the election timeout is above the configured one, in microseconds.
    pub timeout_rise_us: Arc<AtomicU64>,
    /// This node's estimate of the cluster time, in milliseconds since the Unix epoch.
    pub time_ms: Arc<AtomicU64>,
    /// Incremented when permissions may have changed, so that connections reauthorize.
    pub permissions_version: Arc<AtomicU64>,
    /// Whether the cluster metadata contains an alarm.
    pub has_alarm: Arc<AtomicBool>,
    /// The highest feature level that the cluster may reach without an upgrade. `u16::MAX` while
    /// this node cannot tell.
    pub reachable_level: Arc<AtomicU16>,
    /// What backups still need of the logs. Only the leader knows.
    pub log_hold: Arc<Mutex<Option<LogHold>>>,
}

impl Signals {
    /// The delays by which timeouts grow.
    pub fn timing(&self) -> Timing {
        let rise_us = self.timeout_rise_us.load(Ordering::Relaxed);
        Timing { rise_us, latency_us: self.latency_us.load(Ordering::Relaxed) }
    }
}

/// Writes the [`Signals`].
#[derive(Debug)]
pub(crate) struct Published {
    signals: Signals,
    floors: Floors,
    /// Whether the state holds an unfinished restore or import.
    is_restoring: bool,
    /// The state's access control version at the last increment of `permissions_version`.
    access_control_version: u64,
    authentication: AuthenticationAudit,
}

impl Published {
    /// Creates the published values for a node that starts with `state`. The clock writes
    /// `time_ms`.
    pub(crate) fn new(state: &State, time_ms: Arc<AtomicU64>) -> Published {
        let signals = Signals {
            known_from: Arc::new(Floors::UNKNOWN.known_from.0.into()),
            decides_from: Arc::new(Floors::UNKNOWN.decides_from.0.into()),
            fresh_until: Arc::new(u64::MAX.into()),
            time_ms,
            has_alarm: Arc::new(state.metadata().has_alarm().into()),
            reachable_level: Arc::new(u16::MAX.into()),
            ..Signals::default()
        };
        Published {
            signals,
            floors: Floors::UNKNOWN,
            is_restoring: state.is_restoring(),
            access_control_version: 0,
            authentication: AuthenticationAudit::new(state.enforces_access_control()),
        }
    }

    pub(crate) fn signals(&self) -> &Signals {
        &self.signals
    }

    /// Publishes whether the cluster metadata in `state` contains an alarm.
    pub(crate) fn publish_alarm(&self, state: &State) {
        let has_alarm = state.metadata().has_alarm();
        if self.signals.has_alarm.load(Ordering::Relaxed) != has_alarm {
            self.signals.has_alarm.store(has_alarm, Ordering::Release);
        }
    }

    /// Publishes from which applied indexes on the state can be relied on.
    pub(crate) fn set_floors(&mut self, floors: Floors) {
        let earlier = std::mem::replace(&mut self.floors, floors);
        if earlier == floors {
            return;
        }
        self.signals.known_from.store(floors.known_from.0, Ordering::SeqCst);
        self.signals.decides_from.store(floors.decides_from.0, Ordering::SeqCst);
        if floors.known_from > earlier.known_from || floors.decides_from > earlier.decides_from {
            // Connections must drop the decisions that they have cached.
            self.signals.permissions_version.fetch_add(1, Ordering::Release);
        }
    }

    pub(crate) fn set_timing(&self, timing: Timing) {
        self.signals.timeout_rise_us.store(timing.rise_us, Ordering::Relaxed);
        // A client has other nodes to try, so a long election timeout does not raise this limit.
        self.signals.latency_us.store(timing.latency_us.min(LATENCY_US_MAX), Ordering::Relaxed);
    }

    pub(crate) fn set_log_hold(&self, hold: Option<LogHold>) {
        *self.signals.log_hold.lock() = hold;
    }

    /// Whether the state held an unfinished restore or import when permissions were last published.
    pub(crate) fn is_restoring(&self) -> bool {
        self.is_restoring
    }

    /// Updates the sole-voter flag, which lets connections serve reads without a quorum round trip.
    /// Must run before the Raft core's messages are sent, so that the flag is cleared before a
    /// promoted member can vote.
    pub(crate) fn update_sole_voter(&self, raft: &Raft, applied: LogId) {
        // A learner may apply an entry first, and show it to a client that then reads here.
        let is_sole_voter =
            raft.membership().is_sole_voter(raft.id()) && raft.membership().learners.is_empty();
        // Whether this node leads and has applied an entry of its own term. It has then applied all
        // earlier commits too.
        let knows_all = raft.is_leader_ready() && applied.term == raft.term();
        let decides_alone = is_sole_voter && knows_all;
        if decides_alone || !mutant::is(Mutant::AloneForEver) {
            self.set_sole_voter(decides_alone);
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
        self.signals.permissions_version.fetch_add(1, Ordering::Release);
        let revision = (!is_replayed).then(|| state.revision());
        self.authentication.update(state.enforces_access_control(), revision);
    }

    fn set_sole_voter(&self, is_sole_voter: bool) {
        if self.signals.is_sole_voter.load(Ordering::Relaxed) != is_sole_voter {
            self.signals.is_sole_voter.store(is_sole_voter, Ordering::SeqCst);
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
        let published = Published::new(&node.state.read(), Arc::default());
        let flag = Arc::clone(&published.signals.is_sole_voter);
        published.update_sole_voter(&node.raft, LogId::default());
        assert!(!flag.load(Ordering::SeqCst));
        published.update_sole_voter(&node.raft, node.last_entry());
        assert!(flag.load(Ordering::SeqCst));
        drop(published);
        assert!(!flag.load(Ordering::SeqCst));
    }

    /// Regression: a read returned less than a watch on a learner had already shown.
    #[test]
    fn sole_voter_with_a_learner_confirms_its_reads() {
        let mut node = Fixture::leader();
        let published = Published::new(&node.state.read(), Arc::default());
        let applied = node.last_entry();
        let mut membership = node.raft.membership().clone();
        membership.learners.push(raft::NodeId(2));
        node.raft.propose_membership(membership).unwrap();
        published.update_sole_voter(&node.raft, applied);
        assert!(!published.signals.is_sole_voter.load(Ordering::SeqCst));
    }

    #[test]
    fn raising_a_floor_makes_connections_reauthorize() {
        let mut published = Published::new(&State::new(), Arc::default());
        published.set_floors(Floors { known_from: LogIndex(7), decides_from: LogIndex(1) });
        assert_eq!(published.signals.permissions_version.load(Ordering::Relaxed), 0);
        published.set_floors(Floors::UNKNOWN);
        assert_eq!(published.signals.permissions_version.load(Ordering::Relaxed), 1);
    }
}
