//! The parked watches of a node, and how far each of them has been matched.
//!
//! Invariant: a parked watch has no undelivered event up to its [progress](Coverage::progress).

use std::sync::Arc;

use protocol::{ChangePosition, EventKind, KeyRange};
use raft::Micros;
use replica::ClientId;
use state::ChangeSlice;
use state::mutant::{self, Mutant};

use super::ranges::Ranges;
use crate::queue::{ClientQueue, WakeReason, Wakeup, WatchKey};

/// A watch reports progress this long after the first sweep that finds it, so within 31 s.
const IDLE_US: u64 = 29_000_000;

/// A watch that a connection hands to the hub.
#[derive(Debug)]
pub(crate) struct Parked {
    pub(crate) key: WatchKey,
    pub(crate) range: KeyRange,
    pub(crate) kind: EventKind,
    /// The position from which the client would resume.
    pub(crate) delivered: ChangePosition,
    /// The watch has no events between `delivered` and this position.
    pub(crate) matched: ChangePosition,
}

#[derive(Debug)]
struct Waiter {
    queue: Arc<ClientQueue>,
    key: WatchKey,
    kind: EventKind,
    delivered: ChangePosition,
    matched: ChangePosition,
    /// The number of waiters that were parked before this one.
    sequence: u64,
    /// Set by the first sweep, because connections have no clock.
    idle_at: Option<Micros>,
}

/// Which changes have been matched against which waiters.
#[derive(Clone, Copy, Debug, Default)]
struct Coverage {
    /// All waiters are matched up to here. Moves back when a watch is parked at an older position.
    cursor: ChangePosition,
    /// The highest revision that `cursor` has reached. It covers the waiters that were parked at
    /// the time, so that one late watch does not make the others fail with `compacted`.
    high_water: u64,
    /// The waiters with a lower sequence are matched up to `high_water`.
    high_water_sequence: u64,
}

impl Coverage {
    /// The position up to which the waiter has no undelivered events.
    fn progress(&self, waiter: &Waiter) -> ChangePosition {
        let is_covered = waiter.sequence < self.high_water_sequence;
        let high_water = if is_covered { self.high_water } else { 0 };
        waiter.matched.max(high_water.max(self.cursor.revision).into())
    }
}

/// The parked watches, indexed by key range.
#[derive(Debug, Default)]
pub(super) struct Registry {
    waiters: Ranges<Waiter>,
    coverage: Coverage,
    next_sequence: u64,
    /// The connections that have received wakeups and have not been woken yet.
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

    /// Adds a watch. Its position may be behind the cursor, or ahead of this node's state.
    pub(super) fn park(&mut self, queue: &Arc<ClientQueue>, parked: Parked) {
        let Parked { key, range, kind, delivered, matched } = parked;
        assert!(delivered <= matched);
        if self.len() == 0 {
            self.coverage = Coverage { cursor: matched, ..Coverage::default() };
        } else if !mutant::is(Mutant::WaiterArmedLate) {
            self.coverage.cursor = self.coverage.cursor.min(matched);
        }
        let (queue, sequence) = (Arc::clone(queue), self.next_sequence);
        self.next_sequence += 1;
        let waiter = Waiter { queue, key, kind, delivered, matched, sequence, idle_at: None };
        self.waiters.insert(&range, waiter);
    }

    /// Removes a watch, and returns its progress unless it has already been woken.
    pub(super) fn unpark(
        &mut self,
        range: &KeyRange,
        (client, key): (ClientId, WatchKey),
    ) -> Option<ChangePosition> {
        let is_selected = |waiter: &Waiter| waiter.key == key && waiter.queue.client() == client;
        self.waiters.remove(range, is_selected).map(|waiter| self.coverage.progress(&waiter))
    }

    /// Wakes the watches that `changes` concern, and advances the cursor to their end.
    pub(super) fn match_all(&mut self, changes: &ChangeSlice) {
        self.wake_concerned(changes);
        let coverage = &mut self.coverage;
        coverage.cursor = coverage.cursor.max(changes.end());
        // The cursor is ahead of the state if all watches are.
        let revision = coverage.cursor.revision.min(changes.revision());
        if revision >= coverage.high_water {
            coverage.high_water = revision;
            coverage.high_water_sequence = self.next_sequence;
        }
    }

    fn wake_concerned(&mut self, changes: &ChangeSlice) {
        let (coverage, until) = (self.coverage, changes.revision());
        if changes.start() > coverage.cursor {
            // The changes in between are gone. The watches that needed them find that out when they
            // read.
            let has_gap = |it: &Waiter| coverage.progress(it) < changes.start();
            self.wake_where(has_gap, || WakeReason::Changed { until });
        }
        let mut concerned = Vec::new();
        for change in changes.iter() {
            let is_concerned = |waiter: &Waiter| {
                waiter.matched.revision < change.revision
                    && waiter.kind.includes(change.after.is_some())
            };
            self.waiters.take_containing(change.key, is_concerned, &mut concerned);
            for waiter in concerned.drain(..) {
                let matched = waiter.matched.max((change.revision - 1).into());
                self.wake(waiter, matched, WakeReason::Changed { until });
            }
        }
    }

    /// Wakes the watches whose clients know a position below `revision` and could advance it.
    pub(super) fn wake_below(&mut self, revision: u64) {
        let coverage = self.coverage;
        self.wake_where(
            |it| it.delivered.revision < revision && coverage.progress(it) > it.delivered,
            || WakeReason::Compaction,
        );
    }

    pub(super) fn wake_all(&mut self, reason: impl Fn() -> WakeReason) {
        self.wake_where(|_| true, reason);
    }

    /// Wakes the watches that have been idle for long, and drops those of closed connections.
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

    /// The number of connections that [`Registry::take_woken`] would return.
    pub(super) fn woken(&self) -> usize {
        self.woken.len()
    }

    /// The connections that have received their first wakeup since the last call.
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
