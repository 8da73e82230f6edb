//! Computes the node's [`Availability`], without I/O.
//!
//! A heartbeat's commit index never exceeds the follower's own log, so a follower cannot see its lag
//! in heartbeats. It therefore asks the leader for a read index at regular intervals (a *probe*).

use raft::{LogIndex, Micros, Raft, ReadError, ReadReady, ReadToken, RoleKind};
use support::availability::Availability;

use self::lag::{Lag, Progress};
use crate::commit_timer::Commits;
use crate::timing::{
    CUT_OFF_AFTER_US, ELECTION, ELECTION_FLUSHES, PEER_RESPONSE, POLL_INTERVAL_US, Timing,
};

mod lag;

/// The token of probes. The tokens of clients' reads start at 1.
const PROBE: ReadToken = ReadToken(0);

/// A leader that lasts less than this does not restart the count toward the leaderless state.
const STABLE_LEADER_US: u64 = 500_000;

/// An idle leader commits an empty entry once a follower has missed a commit for this long.
const WITNESS_AFTER_US: u64 = 500_000;

/// The facts about a node that the Raft core does not know.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Conditions {
    pub(crate) applied: LogIndex,
    /// Whether the node has applied a commit index that a leader has confirmed.
    pub(crate) has_caught_up: bool,
    pub(crate) is_restoring: bool,
    pub(crate) is_stopping: bool,
}

/// Tracks the node's availability.
#[derive(Debug, Default)]
pub(crate) struct AvailabilityMonitor {
    current: Availability,
    lag: Lag,
    /// The highest commit index that a leader has confirmed.
    confirmed: LogIndex,
    /// When the next probe is due.
    probe_at: Micros,
    /// The number of probes since the last response. A count, unlike a duration, does not grow while
    /// this process is paused. `None` until the current leader has responded, which may take a slow
    /// commit.
    unanswered: Option<u64>,
    /// The current period without a stable leader.
    outage: Option<Outage>,
    /// The leader's commit index and when it was reached; see [`Self::needs_witness`].
    idle: Option<(LogIndex, Micros)>,
    /// The commit index up to which no further witness entry is needed.
    witnessed: LogIndex,
}

#[derive(Clone, Copy, Debug)]
struct Outage {
    since: Micros,
    /// The last time at which the node heard no leader.
    until: Micros,
    /// The election timeout when the outage began. Its later backoff must not delay the detection.
    election_timeout: Micros,
    /// Whether the node had links to a quorum early in the outage. A process that exits closes its
    /// links at once, whereas a partition leaves them open for a few seconds.
    had_quorum: bool,
    /// When the node became leaderless, if it has.
    leaderless_since: Option<Micros>,
    is_partitioned: bool,
}

impl AvailabilityMonitor {
    pub(crate) fn current(&self) -> Availability {
        self.current
    }

    /// Whether the node is behind and has stopped applying entries, so that a request would only
    /// wait for its timeout.
    pub(crate) fn is_stuck(&self, now: Micros) -> bool {
        self.current == Availability::Behind && self.lag.is_stuck(now)
    }

    /// Whether the node is leaderless, although the other voters may well have a leader.
    pub(crate) fn is_partitioned(&self) -> bool {
        self.outage.is_some_and(|it| it.is_partitioned)
    }

    /// The delays by which timeouts grow.
    pub(crate) fn timing(&self, raft: &Raft) -> Timing {
        Timing::observe(raft, self.lag.commit_timer().last_us())
    }

    /// The commits that this node has timed.
    pub(crate) fn commits(&self) -> Commits {
        self.lag.commit_timer().commits()
    }

    /// Asks the leader for its commit index, if this node is a follower and a probe is due.
    pub(crate) fn probe(&mut self, raft: &mut Raft, now: Micros) {
        if self.probe_at <= now && raft.role() == RoleKind::Follower && raft.read(PROBE).is_ok() {
            self.probe_at = now.plus(PEER_RESPONSE.base_us);
            self.unanswered = self.unanswered.map(|count| count + 1);
        }
    }

    /// Records the result of a read index request, whether for a probe or for clients.
    pub(crate) fn observe_read(&mut self, read: &ReadReady, now: Micros) {
        if read.token == PROBE {
            self.probe_at = now.plus(POLL_INTERVAL_US);
        }
        match read.outcome {
            Ok(_) => self.unanswered = Some(0),
            Err(ReadError::Unanswered) => {}
            Err(_) => self.unanswered = None,
        }
        self.confirmed = self.confirmed.max(read.outcome.unwrap_or_default());
    }

    /// Whether this leader should propose an empty entry, because it has been idle since a commit
    /// that a connected follower still lacks. Without a further commit, that follower could not tell
    /// a failure of its own disk from a stall of all disks.
    pub(crate) fn needs_witness(&mut self, raft: &Raft, now: Micros) -> bool {
        let commit = raft.commit_index();
        if !raft.is_leader_ready() || commit < raft.last_index() || commit <= self.witnessed {
            return false;
        }
        let since = self.idle.filter(|(index, _)| *index == commit).map_or(now, |(_, since)| since);
        self.idle = Some((commit, since));
        if now < since.plus(WITNESS_AFTER_US) {
            return false;
        }
        let is_missed = raft.peers().any(|peer| peer.active && peer.match_index < commit);
        self.witnessed = if is_missed { commit.next() } else { commit };
        is_missed
    }

    /// Recomputes the state. Logs and returns it if it has changed, or if the node now counts as
    /// [partitioned](Self::is_partitioned).
    pub(crate) fn update(
        &mut self,
        raft: &Raft,
        now: Micros,
        conditions: Conditions,
    ) -> Option<Availability> {
        let is_leaderless = self.is_leaderless(raft, now);
        let progress = Progress {
            committed: self.confirmed.max(raft.commit_index()),
            received: raft.last_index(),
            durable: raft.durable_index(),
            applied: conditions.applied,
            role: raft.leader().map(|_| raft.role()),
            // A leader without a quorum steps down within a few election timeouts.
            is_cut_off: self.unanswered.is_some_and(|count| {
                count * PEER_RESPONSE.base_us > CUT_OFF_AFTER_US + 4 * raft.election_timeout().0
            }),
        };
        let cause = self.lag.observe(now, progress);
        let next = if conditions.is_stopping {
            Availability::Stopping
        } else if is_leaderless {
            Availability::Leaderless
        } else if cause.is_some() {
            Availability::Behind
        } else if !conditions.has_caught_up {
            Availability::Starting
        } else if conditions.is_restoring {
            Availability::Restoring
        } else {
            Availability::Serving
        };
        let from = std::mem::replace(&mut self.current, next);
        if from == next {
            return (next == Availability::Leaderless && self.detect_partition(now))
                .then_some(next);
        }
        let Progress { committed, durable, applied, .. } = progress;
        if let Some(cause) = cause.filter(|_| next == Availability::Behind) {
            let disk_ms = raft.disk_latency().0 / 1_000;
            tracing::warn!(
                %from, to = %next, %committed, %durable, %applied, disk_ms,
                "availability changed: this node sends its clients to other nodes, because {cause}"
            );
        } else if matches!(next, Availability::Leaderless | Availability::Restoring) {
            tracing::warn!(%from, to = %next, "availability changed: {}", next.description());
        } else {
            tracing::info!(%from, to = %next, "availability changed: {}", next.description());
        }
        Some(next)
    }

    /// Returns whether a leaderless node has just come to count as partitioned.
    fn detect_partition(&mut self, now: Micros) -> bool {
        let is_suspect = |it: &&mut Outage| it.had_quorum && !it.is_partitioned;
        let Some(outage) = self.outage.as_mut().filter(is_suspect) else { return false };
        let since = *outage.leaderless_since.get_or_insert(now);
        // Streams that require a leader have ended by then, with their own error.
        outage.is_partitioned = now >= since.plus(CUT_OFF_AFTER_US);
        if outage.is_partitioned {
            tracing::warn!(
                "this node sends its etcd watchers and lock waiters to other nodes, because it has \
                 no leader although the other voters have not exited; it may be partitioned"
            );
        }
        outage.is_partitioned
    }

    /// Whether the node has heard no leader for longer than an election should take.
    fn is_leaderless(&mut self, raft: &Raft, now: Micros) -> bool {
        let was_leaderless = self.current == Availability::Leaderless;
        if raft.leader().is_some() && raft.hears_a_leader() {
            self.outage.take_if(|it| was_leaderless || now >= it.until.plus(STABLE_LEADER_US));
            return false;
        }
        self.unanswered = None;
        let outage = self.outage.get_or_insert_with(|| Outage {
            since: now,
            until: now,
            election_timeout: raft.election_timeout(),
            had_quorum: false,
            leaderless_since: None,
            is_partitioned: false,
        });
        outage.until = now;
        if now < outage.since.plus(ELECTION.base_us) {
            outage.had_quorum = raft.has_links_to_quorum();
        }
        // A slow disk prolongs an election, but a node that is cut off from a quorum awaits none.
        let timing =
            if raft.has_links_to_quorum() { Timing::of_disk(raft) } else { Timing::default() };
        let election_us = ELECTION.base_us.max(2 * outage.election_timeout.0)
            + timing.allowance_us(ELECTION_FLUSHES);
        was_leaderless || now >= outage.since.plus(election_us)
    }
}
