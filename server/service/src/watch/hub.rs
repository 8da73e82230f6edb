//! Decides when changes are matched against the parked watches.
//!
//! The hub runs on a client thread. The replica only sends it notices, and never waits for it.
//!
//! While a watch is parked, only this node knows that its keys have not changed. The hub therefore
//! reports that progress before the node rejects the watch, and when compaction approaches the
//! client's position. Otherwise the client could not resume on another connection.
//!
//! Lock order: the hub, then the state, then the notices. A connection must not hold the state lock
//! when it calls the hub.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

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

impl WatchHub {
    /// Receives a notice on the replica's thread.
    pub(crate) fn notify(&self, notice: Notice) {
        if !matches!(notice, Notice::Applied) {
            self.notices.lock().push(notice);
        } else if self.matched_revision().is_none() {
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
        Stat { name: "watches".to_owned(), value: self.inner.lock().registry.len() as u64 }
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

    /// Matches the watches of one connection now, in spite of any pause. Afterwards, each of them
    /// is either in the connection's queue, or has no events up to the state's revision at the time
    /// of the call.
    pub(crate) fn match_client(&self, client: ClientId, state: &RwLock<State>) {
        let mut inner = self.inner.lock();
        let state = state.read();
        let notices = std::mem::take(&mut *self.notices.lock());
        // Notices only advance the cursor, so this slice still covers what they leave.
        let changes = state.change_slice(inner.cursor_after(&notices), usize::MAX);
        drop(state);
        let has_notices = !notices.is_empty();
        inner.handle(notices);
        inner.registry.match_client(&changes, client);
        self.unlock(inner);
        if has_notices {
            self.notified.notify_one();
        }
    }

    /// Handles the replica's notices, matches new changes, and runs the timers.
    pub(crate) fn run_pass(&self, now: Micros, state: &RwLock<State>) -> MatchPass {
        let mut inner = self.inner.lock();
        let is_behind = self.match_changes(&mut inner, now, state);
        inner.report_progress(now, state);
        if let Some(error) = inner.unavailable.clone().filter(|_| !is_behind) {
            inner.registry.wake_all(|| WakeReason::Unavailable(Box::new(error.clone())));
        }
        if now >= inner.sweep_at {
            inner.sweep_at = Micros(now.0 + SWEEP_US);
            inner.registry.sweep(now);
            self.pages.clear();
        }
        let resume_at = if inner.unavailable.is_some() { now } else { inner.paused_until.max(now) };
        let timers = [is_behind.then_some(resume_at), inner.report_at];
        let due = timers.into_iter().flatten().fold(inner.sweep_at, Micros::min);
        let woken = self.unlock(inner);
        MatchPass { due, woken }
    }

    /// Returns whether changes remain to be matched.
    fn match_changes(&self, inner: &mut Inner, now: Micros, state: &RwLock<State>) -> bool {
        if inner.registry.len() == 0 {
            inner.handle(std::mem::take(&mut *self.notices.lock()));
            return false;
        }
        // The replica sends a compaction's notice with the state locked. So every change is either
        // in one of these notices or still in this state.
        let state = state.read();
        let notices = std::mem::take(&mut *self.notices.lock());
        let is_paused = now < inner.paused_until && inner.unavailable.is_none();
        let changes_max = if is_paused { 0 } else { PASS_CHANGES_MAX };
        let changes = state.change_slice(inner.cursor_after(&notices), changes_max);
        drop(state);
        inner.handle(notices);
        if !is_paused {
            inner.registry.match_all(&changes);
            let pause_us = (inner.registry.woken() as u64 * PAUSE_US).min(PAUSE_US_MAX);
            inner.paused_until = Micros(now.0 + pause_us);
        }
        inner.registry.len() > 0 && inner.registry.cursor().revision < changes.revision()
    }

    /// Publishes the cursor, releases the lock, and wakes the connections that have new wakeups.
    fn unlock(&self, mut inner: MutexGuard<'_, Inner>) -> Vec<Arc<ClientQueue>> {
        let registry = &mut inner.registry;
        let next = registry.cursor().revision.saturating_add(1);
        self.next_revision.store(if registry.len() == 0 { 0 } else { next }, Ordering::SeqCst);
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
