//! Follows the state's change list on behalf of one matcher: keeps its position, preserves the
//! changes that a compaction would remove before they are matched, wakes its connections, and times
//! its sweeps. It does not know what a watch is.
//!
//! Invariant: while the matcher has a watch, every change after the published position is in the
//! state or in a [`Handover`], unless a snapshot has replaced the state (P47).
//!
//! Lock order: the feed, then the state, then the handovers. The replica's thread locks only the
//! handovers, so it never waits for a matcher.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use protocol::ChangePosition;
use raft::Micros;
use state::{ChangeSlice, Compaction, State};

use crate::queue::ClientQueue;

/// A table of watches that a [`ChangeFeed`] serves.
pub(crate) trait Matcher {
    /// The interval between two sweeps, which find the watches that are idle or have no owner.
    const SWEEP_US: u64;

    /// The number of watches.
    fn watches(&self) -> usize;
}

/// A matcher and its place in the change list, shared by the replica, the hub and the connections.
#[derive(Debug, Default)]
pub(crate) struct ChangeFeed<M> {
    matching: Mutex<Matching<M>>,
    /// The first revision that has not been fully matched; 0 while there is no watch.
    next_revision: AtomicU64,
    /// A copy of [`Matcher::watches`], for the replica's thread.
    watches: AtomicU64,
    handovers: Mutex<Vec<Handover>>,
}

/// The locked part of a [`ChangeFeed`].
#[derive(Debug, Default)]
pub(super) struct Matching<M> {
    pub(super) matcher: M,
    /// The changes up to this position have been matched against all watches.
    pub(super) position: ChangePosition,
    /// The connections to wake once the feed is unlocked.
    pub(super) woken: Vec<Arc<ClientQueue>>,
    /// When the next sweep is due.
    pub(super) sweep_at: Micros,
}

/// The unmatched changes that the replica has copied before it applied a compaction.
#[derive(Clone, Debug)]
pub(super) struct Handover {
    pub(super) compaction: Compaction,
    pub(super) changes: ChangeSlice,
}

impl<M: Matcher> ChangeFeed<M> {
    /// The revision up to which changes have been matched; `None` if there is no watch.
    pub(super) fn matched_revision(&self) -> Option<u64> {
        self.next_revision.load(Ordering::SeqCst).checked_sub(1)
    }

    /// The number of watches. Does not lock the feed.
    pub(super) fn watches(&self) -> u64 {
        self.watches.load(Ordering::Relaxed)
    }

    /// Keeps changes for the matcher. The replica calls this while it has the state locked.
    pub(super) fn hand_over(&self, handover: Handover) {
        self.handovers.lock().push(handover);
    }

    /// Locks the state, and takes the handovers that precede it. No compaction can come between the
    /// two, so every unmatched change is in one of them.
    pub(super) fn read<'a>(
        &self,
        state: &'a RwLock<State>,
    ) -> (RwLockReadGuard<'a, State>, Vec<Handover>) {
        let state = state.read();
        (state, self.take_handovers())
    }

    /// Takes the handovers without locking the state, for a matcher that has no watch.
    pub(super) fn take_handovers(&self) -> Vec<Handover> {
        std::mem::take(&mut *self.handovers.lock())
    }

    /// Locks the feed for `update`. Then publishes the position, and wakes connections.
    pub(super) fn update<R>(&self, update: impl FnOnce(&mut Matching<M>) -> R) -> R {
        self.update_and_list_woken(update).0
    }

    /// Like [`ChangeFeed::update`], but also returns the connections that it has woken.
    pub(super) fn update_and_list_woken<R>(
        &self,
        update: impl FnOnce(&mut Matching<M>) -> R,
    ) -> (R, Vec<Arc<ClientQueue>>) {
        let mut matching = self.matching.lock();
        let result = update(&mut matching);
        self.publish(&matching);
        let woken = std::mem::take(&mut matching.woken);
        drop(matching);
        for queue in &woken {
            queue.wake();
        }
        (result, woken)
    }

    /// Tells the replica which changes it must announce and hand over.
    pub(super) fn publish(&self, matching: &Matching<M>) {
        let (watches, next) =
            (matching.matcher.watches() as u64, matching.position.revision.saturating_add(1));
        self.next_revision.store(if watches == 0 { 0 } else { next }, Ordering::SeqCst);
        self.watches.store(watches, Ordering::Relaxed);
    }
}

impl<M: Matcher> Matching<M> {
    /// Returns whether a sweep is due. If so, the caller must run it.
    pub(super) fn take_sweep(&mut self, now: Micros) -> bool {
        let is_due = now >= self.sweep_at;
        if is_due {
            self.sweep_at = Micros(now.0 + M::SWEEP_US);
        }
        is_due
    }
}
