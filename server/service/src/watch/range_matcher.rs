//! The table of a node's parked watches, which wait for changes. It also tracks how far changes
//! have been matched against each watch.
//!
//! Invariant: a parked watch has no undelivered event up to its [progress](Coverage::progress).

use std::sync::Arc;

use protocol::{ChangePosition, Error, EventKind, KeyRange};
use raft::Micros;
use replica::ClientId;
use state::ChangeSlice;
use state::mutant::{self, Mutant};

use super::policy::WatchPolicy;
use super::ranges::Ranges;
use crate::queue::{ClientQueue, WakeReason, Wakeup, WatchKey};

/// How long a watch may stay idle before it must report progress. The timer starts at the next
/// once-a-second scan of the waiting watches, so the report comes within 31 s.
const IDLE_US: u64 = 29_000_000;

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
    /// The number of watches that were added to the registry before this one.
    sequence: u64,
    /// When the watch counts as idle and must report progress. The first [`Registry::sweep`] sets
    /// this time, because connections have no clock.
    idle_at: Option<Micros>,
}

/// Records how far changes have been matched against the waiting watches.
#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    /// Changes up to this position have been matched against all waiting watches. The position
    /// moves back when a watch with an older position is added.
    cursor: ChangePosition,
    /// The highest revision up to which changes have ever been matched. When a lagging watch moves
    /// the matching position `cursor` back, the watches that were already waiting keep this
    /// progress. Otherwise they could fail with `compacted`.
    high_water: u64,
    /// Identifies the watches that were already waiting when matching reached the revision
    /// `high_water`: those with a `Waiter::sequence` below this value.
    high_water_sequence: u64,
}

impl Coverage {
    /// Returns the position up to which a waiting watch has no undelivered events.
    fn progress(&self, waiter: &Waiter) -> ChangePosition {
        let is_covered = waiter.sequence < self.high_water_sequence;
        let high_water = if is_covered { self.high_water } else { 0 };
        waiter.matched.max(high_water.max(self.cursor.revision).into())
    }
}

/// The watches of a node that wait for changes, indexed by key range.
#[derive(Debug, Default)]
pub(super) struct Registry {
    waiters: Ranges<Waiter>,
    coverage: Coverage,
    next_sequence: u64,
    /// The connections that must be notified because watch wakeups were added to their queues.
    woken: Vec<Arc<ClientQueue>>,
}

impl Registry {
    pub(super) fn len(&self) -> usize {
        self.waiters.len()
    }

    /// The position from which changes must be matched next.
    pub(super) fn cursor(&self) -> ChangePosition {
        self.coverage.cursor
    }

    pub(super) fn ranges(&self) -> Vec<(KeyRange, usize)> {
        self.waiters.ranges().map(|(range, count)| (range.clone(), count)).collect()
    }

    /// Adds a watch that waits for changes. Its position may be older than the changes matched so
    /// far, or newer than this node's state.
    pub(super) fn park(&mut self, queue: &Arc<ClientQueue>, parked: Parked) {
        let Parked { key, range, kind, policy, delivered, matched } = parked;
        assert!(delivered <= matched);
        if self.len() == 0 {
            self.coverage = Coverage { cursor: matched, ..Coverage::default() };
        } else if !mutant::is(Mutant::WaiterArmedLate) {
            self.coverage.cursor = self.coverage.cursor.min(matched);
        }
        let (queue, sequence) = (Arc::clone(queue), self.next_sequence);
        self.next_sequence += 1;
        let waiter =
            Waiter { queue, key, kind, policy, delivered, matched, sequence, idle_at: None };
        self.waiters.insert(&range, waiter);
    }

    /// Removes a waiting watch, and returns the position up to which it has no undelivered events.
    /// Returns `None` if the watch has already been woken.
    pub(super) fn unpark(
        &mut self,
        range: &KeyRange,
        (client, key): (ClientId, WatchKey),
    ) -> Option<ChangePosition> {
        let is_selected = |waiter: &Waiter| waiter.key == key && waiter.queue.client() == client;
        self.waiters.remove(range, is_selected).map(|waiter| self.coverage.progress(&waiter))
    }

    /// Wakes the watches that match a change in `changes`, and records that matching has reached
    /// the end of `changes`.
    pub(super) fn match_all(&mut self, changes: &ChangeSlice) {
        self.wake_concerned(changes);
        let coverage = &mut self.coverage;
        coverage.cursor = coverage.cursor.max(changes.end());
        // Cap the matched revision at the state's revision. The matched position can be ahead of
        // the state if every waiting watch starts at a future revision.
        let revision = coverage.cursor.revision.min(changes.revision());
        if revision >= coverage.high_water {
            coverage.high_water = revision;
            coverage.high_water_sequence = self.next_sequence;
        }
    }

    fn wake_concerned(&mut self, changes: &ChangeSlice) {
        let (coverage, until) = (self.coverage, changes.revision());
        if changes.start() > coverage.cursor {
            // Compaction has removed changes that were never matched. Wake the watches that needed
            // those changes, so that their next read fails with `compacted`.
            let has_gap = |it: &Waiter| coverage.progress(it) < changes.start();
            self.wake_where(has_gap, || WakeReason::Changed { until });
        }
        let mut concerned = Vec::new();
        for change in changes.iter() {
            let is_concerned = |waiter: &Waiter| {
                waiter.matched.revision < change.revision
                    && waiter.kind.includes(change.after.is_some())
            };
            self.waiters.take_containing(&change.key.bytes(), is_concerned, &mut concerned);
            for waiter in concerned.drain(..) {
                let matched = waiter.matched.max((change.revision - 1).into());
                self.wake(waiter, matched, WakeReason::Changed { until });
            }
        }
    }

    /// Wakes watches so that they report progress. A watch is woken if its client would resume from
    /// below `revision` and the watch has a newer position to report. Only watches with `policy` are woken.
    pub(super) fn wake_below(&mut self, revision: u64, policy: WatchPolicy) {
        let coverage = self.coverage;
        self.wake_where(
            |it| {
                it.policy == policy
                    && it.delivered.revision < revision
                    && coverage.progress(it) > it.delivered
            },
            || WakeReason::Compaction,
        );
    }

    /// Wakes the watches with `policy`, which must end with `error`.
    pub(super) fn wake_unavailable(&mut self, error: &Error, policy: WatchPolicy) {
        let reason = || WakeReason::Unavailable(Box::new(error.clone()));
        self.wake_where(|it| it.policy == policy, reason);
    }

    /// Wakes the watches that have been idle for [`IDLE_US`], and drops the watches of closed
    /// connections.
    pub(super) fn sweep(&mut self, now: Micros) {
        let mut removed = Vec::new();
        let is_due = |waiter: &mut Waiter| {
            *waiter.idle_at.get_or_insert(Micros(now.0 + IDLE_US)) <= now
                || waiter.queue.is_closed()
        };
        self.waiters.take(is_due, &mut removed);
        self.waiters.compact();
        for waiter in removed.into_iter().filter(|waiter| !waiter.queue.is_closed()) {
            let matched = self.coverage.progress(&waiter);
            self.wake(waiter, matched, WakeReason::Idle);
        }
    }

    /// Returns the number of connections that have new watch wakeups and have not been notified
    /// yet.
    pub(super) fn woken(&self) -> usize {
        self.woken.len()
    }

    /// Takes the connections whose tasks must be notified because their queues have received watch
    /// wakeups.
    pub(super) fn take_woken(&mut self) -> Vec<Arc<ClientQueue>> {
        std::mem::take(&mut self.woken)
    }

    fn wake_where(&mut self, is_due: impl Fn(&Waiter) -> bool, reason: impl Fn() -> WakeReason) {
        let mut due = Vec::new();
        self.waiters.take(|waiter| is_due(waiter), &mut due);
        for waiter in due {
            let matched = self.coverage.progress(&waiter);
            self.wake(waiter, matched, reason());
        }
    }

    fn wake(&mut self, waiter: Waiter, matched: ChangePosition, reason: WakeReason) {
        if waiter.queue.push_wakeup(Wakeup { key: waiter.key, matched, reason }) {
            self.woken.push(waiter.queue);
        }
    }
}
