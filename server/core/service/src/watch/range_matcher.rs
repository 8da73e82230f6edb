//! Matches changes against the key ranges of a node's parked watches, and wakes those watches.
//!
//! Invariant: a parked watch has no undelivered event up to its [progress](Coverage::progress).

use std::sync::Arc;

use parking_lot::RwLock;
use protocol::{ChangePosition, EventKind, KeyRange};
use raft::Micros;
use replica::{AvailabilityReport, ClientId};
use state::mutant::{self, Mutant};
use state::{ChangeSlice, Compaction, State};

use super::feed::{Handover, Matcher, Matching};
use super::ranges::Ranges;
use crate::api::watch_policy::WatchPolicy;
use crate::queue::{ClientQueue, WakeReason, Wakeup, WatchKey};

/// How long a watch may stay idle before it must report progress. The timer starts at the next
/// once-a-second scan of the waiting watches, so the report comes within 31 s.
const IDLE_US: u64 = 29_000_000;
/// How long native watches delay their progress reports after a client-requested compaction.
///
/// A second compaction may follow and remove the entire history. A watch survives that only while
/// it is waiting. A progress report ends a long poll, so the poll would fail if the client were
/// resending it at that moment. Local watches are never long polls, and report without delay.
const REQUESTED_COMPACTION_US: u64 = 500_000;

/// A watch that has delivered all its events and is waiting for new changes.
#[derive(Debug)]
pub(crate) struct Parked {
    pub(crate) key: WatchKey,
    pub(crate) range: KeyRange,
    pub(crate) kind: EventKind,
    pub(crate) policy: WatchPolicy,
    /// The position from which the client would resume.
    pub(crate) delivered: ChangePosition,
    /// The position up to which changes have been checked against this watch. The watch has no
    /// events between `delivered` and this position.
    pub(crate) matched: ChangePosition,
}

#[derive(Debug)]
struct Waiter {
    queue: Arc<ClientQueue>,
    key: WatchKey,
    kind: EventKind,
    policy: WatchPolicy,
    delivered: ChangePosition,
    matched: ChangePosition,
    /// The number of watches that were parked before this one.
    sequence: u64,
    /// When the watch counts as idle and must report progress. The first sweep sets this time,
    /// because connections have no clock.
    idle_at: Option<Micros>,
}

/// The parked watches of a node, indexed by key range.
#[derive(Debug, Default)]
pub(super) struct RangeMatcher {
    waiters: Ranges<Waiter>,
    coverage: Coverage,
    next_sequence: u64,
    /// When the hub may match changes again.
    pub(super) paused_until: Micros,
    /// The compactions that the replica has announced since the last pass.
    compactions: Vec<Compaction>,
    /// When native watches must next report their progress because of a compaction.
    report_at: Option<Micros>,
}

/// Records the furthest that changes have been matched. The feed's position moves back when a
/// lagging watch is parked, but the watches that were already waiting keep this progress. Otherwise
/// they could fail with `compacted`.
#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    revision: u64,
    /// The watches with a lower [`Waiter::sequence`] were waiting when matching reached `revision`.
    sequence: u64,
}

impl Coverage {
    /// Returns the position up to which a parked watch has no undelivered events, while the feed is
    /// at `position`.
    fn progress(self, position: ChangePosition, waiter: &Waiter) -> ChangePosition {
        let covered = if waiter.sequence < self.sequence { self.revision } else { 0 };
        waiter.matched.max(covered.max(position.revision).into())
    }
}

impl Matcher for RangeMatcher {
    const SWEEP_US: u64 = 1_000_000;

    fn watches(&self) -> usize {
        self.waiters.len()
    }
}

impl RangeMatcher {
    pub(super) fn ranges(&self) -> Vec<(KeyRange, usize)> {
        self.waiters.ranges().map(|(range, count)| (range.clone(), count)).collect()
    }
}

impl Matching<RangeMatcher> {
    pub(super) fn is_empty(&self) -> bool {
        self.matcher.watches() == 0
    }

    /// Adds a watch that waits for changes. Its position may be older than the changes matched so
    /// far, or newer than this node's state.
    pub(super) fn park(&mut self, queue: &Arc<ClientQueue>, parked: Parked) {
        let Parked { key, range, kind, policy, delivered, matched } = parked;
        assert!(delivered <= matched);
        if self.is_empty() {
            (self.position, self.matcher.coverage) = (matched, Coverage::default());
        } else if !mutant::is(Mutant::WaiterArmedLate) {
            self.position = self.position.min(matched);
        }
        let (queue, sequence) = (Arc::clone(queue), self.matcher.next_sequence);
        self.matcher.next_sequence += 1;
        let waiter =
            Waiter { queue, key, kind, policy, delivered, matched, sequence, idle_at: None };
        self.matcher.waiters.insert(&range, waiter);
    }

    /// Removes a waiting watch, and returns its progress.
    pub(super) fn unpark(
        &mut self,
        range: &KeyRange,
        client: ClientId,
        key: WatchKey,
    ) -> Option<ChangePosition> {
        let is_selected = |waiter: &Waiter| waiter.key == key && waiter.queue.client() == client;
        let waiter = self.matcher.waiters.remove(range, is_selected)?;
        Some(self.matcher.coverage.progress(self.position, &waiter))
    }

    /// Matches the changes that compactions have removed. The next pass then reports progress.
    pub(super) fn match_handovers(&mut self, handovers: Vec<Handover>) {
        for Handover { compaction, changes } in handovers {
            self.match_all(&changes);
            self.matcher.compactions.push(compaction);
        }
    }

    /// Wakes the watches that match a change in `changes`, and records that matching has reached
    /// the end of `changes`.
    pub(super) fn match_all(&mut self, changes: &ChangeSlice) {
        self.wake_concerned(changes);
        self.position = self.position.max(changes.end());
        // Cap the matched revision at the state's revision. The matched position can be ahead of
        // the state if every waiting watch starts at a future revision.
        let revision = self.position.revision.min(changes.revision());
        if revision >= self.matcher.coverage.revision {
            self.matcher.coverage = Coverage { revision, sequence: self.matcher.next_sequence };
        }
    }

    /// Wakes the reads that wait for logs. Each appended log is given by the revision and the key of
    /// its newest batch, and `until` is the state's revision.
    pub(super) fn wake_log_readers(&mut self, appended: &[(u64, impl AsRef<[u8]>)], until: u64) {
        let (coverage, position, mut concerned) =
            (self.matcher.coverage, self.position, Vec::new());
        for (revision, key) in appended {
            let is_concerned = |waiter: &Waiter| waiter.matched.revision < *revision;
            self.matcher.waiters.take_containing(key.as_ref(), is_concerned, &mut concerned);
        }
        for waiter in concerned {
            let matched = coverage.progress(position, &waiter);
            self.wake(waiter, matched, WakeReason::Changed { until });
        }
    }

    /// After a compaction, reports progress to the clients that would resume from the older half of
    /// the history, because a later compaction could remove their position. Returns when the next
    /// report is due.
    pub(super) fn report_progress(&mut self, now: Micros, state: &RwLock<State>) -> Option<Micros> {
        let middle = |oldest: fn(&State) -> u64| {
            let state = state.read();
            oldest(&state).midpoint(state.revision())
        };
        if !self.matcher.compactions.is_empty() {
            self.wake_below(middle(State::oldest_visible_revision), WatchPolicy::Local);
        }
        let RangeMatcher { compactions, report_at, .. } = &mut self.matcher;
        for compaction in compactions.drain(..) {
            *report_at = Some(match compaction {
                Compaction::Automatic => report_at.unwrap_or(now),
                Compaction::Requested => Micros(now.0 + REQUESTED_COMPACTION_US),
            });
        }
        if report_at.take_if(|at| *at <= now).is_some() {
            self.wake_below(middle(State::oldest_revision), WatchPolicy::Native);
        }
        self.matcher.report_at
    }

    /// Wakes the watches that the node must not serve, so that they end.
    pub(super) fn wake_unavailable(&mut self, report: &AvailabilityReport) {
        for policy in WatchPolicy::ALL {
            let Some(error) = policy.error_for(report) else { continue };
            let reason = || WakeReason::Unavailable(Box::new(error.clone()));
            self.wake_where(|it, _| it.policy == policy, reason);
        }
    }

    /// Wakes the watches that have been idle for [`IDLE_US`]. Also removes the watches of closed
    /// connections.
    pub(super) fn sweep(&mut self, now: Micros) {
        let is_due = |it: &mut Waiter, _| {
            *it.idle_at.get_or_insert(Micros(now.0 + IDLE_US)) <= now || it.queue.is_closed()
        };
        self.wake_where(is_due, || WakeReason::Idle);
        self.matcher.waiters.compact();
    }

    fn wake_concerned(&mut self, changes: &ChangeSlice) {
        let until = changes.revision();
        if changes.start() > self.position {
            // Compaction has removed changes that were never matched. Wake the watches that needed
            // those changes, so that their next read fails with `compacted`.
            self.wake_where(
                |_, progress| progress < changes.start(),
                || WakeReason::Changed { until },
            );
        }
        let mut concerned = Vec::new();
        for change in changes.iter() {
            let is_concerned = |waiter: &Waiter| {
                waiter.matched.revision < change.revision
                    && waiter.kind.includes(change.after.is_some())
            };
            self.matcher.waiters.take_containing(&change.key.bytes(), is_concerned, &mut concerned);
            for waiter in concerned.drain(..) {
                let matched = waiter.matched.max((change.revision - 1).into());
                self.wake(waiter, matched, WakeReason::Changed { until });
            }
        }
    }

    /// Wakes the watches of `policy` whose clients would resume from below `revision`, if they have
    /// a newer position to report.
    fn wake_below(&mut self, revision: u64, policy: WatchPolicy) {
        let is_due = |it: &mut Waiter, progress| {
            it.policy == policy && it.delivered.revision < revision && progress > it.delivered
        };
        self.wake_where(is_due, || WakeReason::Compaction);
    }

    /// Wakes the watches for which `is_due`, which also gets their progress, returns true.
    fn wake_where(
        &mut self,
        is_due: impl Fn(&mut Waiter, ChangePosition) -> bool,
        reason: impl Fn() -> WakeReason,
    ) {
        let (coverage, position, mut due) = (self.matcher.coverage, self.position, Vec::new());
        let progress = |waiter: &Waiter| coverage.progress(position, waiter);
        let is_due = |waiter: &mut Waiter| {
            let progress = progress(waiter);
            is_due(waiter, progress)
        };
        self.matcher.waiters.take(is_due, &mut due);
        for waiter in due.into_iter().filter(|waiter| !waiter.queue.is_closed()) {
            let matched = progress(&waiter);
            self.wake(waiter, matched, reason());
        }
    }

    fn wake(&mut self, waiter: Waiter, matched: ChangePosition, reason: WakeReason) {
        if waiter.queue.push_wakeup(Wakeup { key: waiter.key, matched, reason }) {
            self.woken.push(waiter.queue);
        }
    }
}
