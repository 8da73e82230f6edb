//! Decides when changes are matched against the parked watches.
//!
//! The hub runs on a client thread. The replica only sends it notices, which need no hub lock.
//!
//! While a watch is parked, only this node knows that its keys have not changed. The hub therefore
//! reports that progress before the node rejects the watch, and when compaction approaches the
//! client's position. Otherwise the client could not resume on another connection.
//!
//! Lock order: the hub, then the state, then the notices. A connection must not hold the state lock
//! when it calls the hub.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard, RwLock};
use protocol::{ChangePosition, Error, KeyRange, Stat};
use raft::Micros;
use replica::{ClientId, Notice};
use state::{Compaction, State};
use tokio::sync::Notify;

use super::page::PageCache;
use super::registry::{Parked, Registry};
use crate::queue::{ClientQueue, WakeReason, WatchKey};

/// How often the hub looks for idle watches and empties the page cache.
const SWEEP_US: u64 = 1_000_000;
/// The delay of the next pass for each connection that a pass has woken. Waking a connection costs
/// the node and the client several system calls, so the changes of a pause are sent together.
const PAUSE_US: u64 = 500;
const PAUSE_US_MAX: u64 = 50_000;
/// Progress is reported this long after the last compaction that a client requested. Such a
/// compaction can remove the entire history, so a watch is safer parked than on its way back.
const REQUESTED_COMPACTION_US: u64 = 500_000;
/// The changes that one pass matches, which takes about a millisecond.
const PASS_CHANGES_MAX: usize = 8_192;

/// The result of one pass of the watch hub.
#[derive(Debug)]
#[non_exhaustive]
pub struct MatchPass {
    /// When the next pass is due, unless the replica applies an entry or a watch is parked first.
    pub due: Micros,
    /// The connections that must call [`Dispatcher::receive`](crate::Dispatcher::receive). Their
    /// queues have been woken.
    pub woken: Vec<Arc<ClientQueue>>,
}

/// Matches changes to the parked watches of a node.
#[derive(Debug, Default)]
pub(crate) struct WatchHub {
    inner: Mutex<Inner>,
    /// Notices that the hub has not handled yet, apart from [`Notice::Applied`].
    notices: Mutex<Vec<Notice>>,
    /// One more than the revision of the registry's cursor; 0 while no watch is parked.
    next_revision: AtomicU64,
    /// The number of parked watches, which the replica's thread reads without the lock.
    parked: AtomicU64,
    /// Whether a timer will start the next pass, so that applied entries need not wake the hub.
    is_paused: AtomicBool,
    notified: Notify,
    pub(crate) pages: PageCache,
}

#[derive(Debug, Default)]
struct Inner {
    registry: Registry,
    /// The error with which all watches fail, while the node is isolated or shutting down.
    unavailable: Option<Error>,
    /// The compactions since the last pass.
    compactions: Vec<Compaction>,
    paused_until: Micros,
    sweep_at: Micros,
    /// When progress is reported because of a compaction.
    report_at: Option<Micros>,
}

/// The result of matching one slice of changes.
#[derive(Default)]
struct Matched {
    has_advanced: bool,
    /// Whether the state has more changes that parked watches need.
    is_behind: bool,
}

impl WatchHub {
    /// Receives a notice on the replica's thread.
    pub(crate) fn notify(&self, notice: Notice) {
        if !matches!(notice, Notice::Applied) {
            self.notices.lock().push(notice);
        } else if self.matched_revision().is_none() || self.is_paused.load(Ordering::SeqCst) {
            return;
        }
        self.notified.notify_one();
    }

    /// Waits until a pass may be needed before it is due.
    pub(crate) async fn notified(&self) {
        self.notified.notified().await;
    }

    /// The revision up to which all parked watches are matched; `None` if there are none.
    pub(crate) fn matched_revision(&self) -> Option<u64> {
        self.next_revision.load(Ordering::SeqCst).checked_sub(1)
    }

    /// The number of parked watches.
    pub(crate) fn stat(&self) -> Stat {
        Stat { name: "watches".to_owned(), value: self.parked.load(Ordering::Relaxed) }
    }

    /// The ranges of the parked watches, each with its number of watches.
    pub(crate) fn ranges(&self) -> Vec<(KeyRange, usize)> {
        self.inner.lock().registry.ranges()
    }

    /// Parks watches of one connection, and leaves `watches` empty.
    pub(crate) fn park(&self, queue: &Arc<ClientQueue>, watches: &mut Vec<Parked>) {
        let mut inner = self.inner.lock();
        let (was_empty, cursor) = (inner.registry.len() == 0, inner.registry.cursor());
        for watch in watches.drain(..) {
            inner.registry.park(queue, watch);
        }
        // In all other cases, the replica has notified the hub of every change behind the cursor.
        let needs_pass =
            was_empty || inner.registry.cursor() < cursor || inner.unavailable.is_some();
        self.unlock(inner);
        if needs_pass {
            self.notified.notify_one();
        }
    }

    /// Removes a parked watch, and returns its progress unless it has already been woken.
    pub(crate) fn unpark(
        &self,
        range: &KeyRange,
        watch: (ClientId, WatchKey),
    ) -> Option<ChangePosition> {
        let mut inner = self.inner.lock();
        let progress = inner.registry.unpark(range, watch);
        self.unlock(inner);
        progress
    }

    /// Matches all watches up to `revision` now, in spite of any pause. Afterwards, each watch that
    /// was parked is either in its connection's queue, or has no events up to that revision.
    ///
    /// Requires: the state has applied `revision`.
    pub(crate) fn match_through(&self, revision: u64, state: &RwLock<State>) {
        let mut inner = self.inner.lock();
        while inner.registry.cursor().revision < revision
            && self
                .match_changes(&mut inner, PASS_CHANGES_MAX, state)
                .is_some_and(|it| it.is_behind)
        {}
        // The notices that this call has handled have also woken the hub's task.
        self.unlock(inner);
    }

    /// Handles the replica's notices, matches new changes, and runs the timers.
    pub(crate) fn run_pass(&self, now: Micros, state: &RwLock<State>) -> MatchPass {
        let mut inner = self.inner.lock();
        // This store precedes the read of the state, so no applied entry goes unnoticed.
        self.is_paused.store(false, Ordering::SeqCst);
        let was_paused = now < inner.paused_until && inner.unavailable.is_none();
        let changes_max = if was_paused { 0 } else { PASS_CHANGES_MAX };
        let matched = self.match_changes(&mut inner, changes_max, state).unwrap_or_default();
        let is_behind = matched.is_behind;
        if matched.has_advanced {
            // Even a pass that wakes no connection costs a thread wake-up, unless more is waiting.
            let pauses = inner.registry.woken().max(usize::from(!is_behind)) as u64;
            inner.paused_until = Micros(now.0 + (pauses * PAUSE_US).min(PAUSE_US_MAX));
        }
        inner.report_progress(now, state);
        if let Some(error) = inner.unavailable.clone().filter(|_| !is_behind) {
            inner.registry.wake_all(|| WakeReason::Unavailable(Box::new(error.clone())));
        }
        if now >= inner.sweep_at {
            inner.sweep_at = Micros(now.0 + SWEEP_US);
            inner.registry.sweep(now);
            self.pages.clear();
        }
        let is_paused = now < inner.paused_until && inner.unavailable.is_none();
        self.is_paused.store(is_paused, Ordering::SeqCst);
        let resume_at = if is_paused { Some(inner.paused_until) } else { is_behind.then_some(now) };
        let timers = [resume_at, inner.report_at];
        let due = timers.into_iter().flatten().fold(inner.sweep_at, Micros::min);
        let woken = self.unlock(inner);
        MatchPass { due, woken }
    }

    /// Handles the notices, and matches up to `changes_max` changes. Returns `None` if no watch is
    /// parked.
    fn match_changes(
        &self,
        inner: &mut Inner,
        changes_max: usize,
        state: &RwLock<State>,
    ) -> Option<Matched> {
        if inner.registry.len() == 0 {
            inner.handle(std::mem::take(&mut *self.notices.lock()));
            return None;
        }
        // The replica sends a compaction's notice with the state locked. So every change is either
        // in one of these notices or still in this state.
        let state = state.read();
        let notices = std::mem::take(&mut *self.notices.lock());
        let changes = state.change_slice(inner.cursor_after(&notices), changes_max);
        drop(state);
        inner.handle(notices);
        inner.registry.match_all(&changes);
        Some(Matched {
            has_advanced: changes.end() > changes.start() && changes_max > 0,
            is_behind: inner.registry.len() > 0
                && inner.registry.cursor().revision < changes.revision(),
        })
    }

    /// Publishes the cursor, releases the lock, and wakes the connections that have new wakeups.
    fn unlock(&self, mut inner: MutexGuard<'_, Inner>) -> Vec<Arc<ClientQueue>> {
        let registry = &mut inner.registry;
        let next = registry.cursor().revision.saturating_add(1);
        self.next_revision.store(if registry.len() == 0 { 0 } else { next }, Ordering::SeqCst);
        self.parked.store(registry.len() as u64, Ordering::Relaxed);
        let woken = registry.take_woken();
        drop(inner);
        for queue in &woken {
            queue.wake();
        }
        woken
    }
}

impl Inner {
    /// Where the registry's cursor will be after `notices` have been handled.
    fn cursor_after(&self, notices: &[Notice]) -> ChangePosition {
        let ends = notices.iter().filter_map(|notice| {
            let Notice::Compacting { changes, .. } = notice else { return None };
            Some(changes.end())
        });
        ends.fold(self.registry.cursor(), ChangePosition::max)
    }

    fn handle(&mut self, notices: Vec<Notice>) {
        for notice in notices {
            match notice {
                Notice::Compacting { compaction, changes } => {
                    self.registry.match_all(&changes);
                    self.compactions.push(compaction);
                }
                Notice::Unavailable(error) => self.unavailable = Some(error),
                Notice::Available => self.unavailable = None,
                Notice::Applied | Notice::Term(_) => {}
            }
        }
    }

    /// After a compaction, reports progress to the clients whose position is not in the newer half
    /// of the history.
    fn report_progress(&mut self, now: Micros, state: &RwLock<State>) {
        for compaction in self.compactions.drain(..) {
            self.report_at = Some(match compaction {
                Compaction::Automatic => self.report_at.unwrap_or(now),
                Compaction::Requested => Micros(now.0 + REQUESTED_COMPACTION_US),
            });
        }
        if self.report_at.take_if(|at| *at <= now).is_some() {
            let state = state.read();
            let middle = state.oldest_revision().midpoint(state.revision());
            drop(state);
            self.registry.wake_below(middle);
        }
    }
}
