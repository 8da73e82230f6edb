//! The watch hub, which schedules the matching of changes against parked watches. A parked watch
//! has delivered all its events and waits for more.
//!
//! The hub runs on one of the threads that serve clients. The replica only sends it notices, which
//! need no hub lock.
//!
//! While a watch is parked, only this node knows that the watched keys have not changed. Without
//! that knowledge, the client might be unable to resume on another connection. The hub therefore
//! reports the watch's progress before the node fails the watch, and when compaction approaches the
//! client's position.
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
use super::policy::WatchPolicy;
use super::range_matcher::{Parked, Registry};
use crate::queue::{ClientQueue, WatchKey};

/// Interval at which idle watches are detected and the cache of event pages is emptied.
const SWEEP_US: u64 = 1_000_000;
/// Delay between passes that match changes against watches, per connection woken by the previous
/// pass. Waking a connection costs the node and the client several system calls. The delay lets
/// more changes be sent in one batch.
const PAUSE_US: u64 = 500;
const PAUSE_US_MAX: u64 = 50_000;
/// How long waiting watches delay their progress reports after a client-requested compaction.
///
/// A second compaction may follow and remove the entire history. A watch survives that only while
/// it is waiting. A progress report ends a long poll, so the poll would fail if the client were
/// resending it at that moment. Watches of the etcd API are never long polls, and report without
/// delay.
const REQUESTED_COMPACTION_US: u64 = 500_000;
/// The maximum number of changes to match against the waiting watches in one pass. It amounts to
/// about a millisecond of work.
const PASS_CHANGES_MAX: usize = 8_192;

/// The result of one pass that matches new changes against a node's waiting watches.
#[derive(Debug)]
#[non_exhaustive]
pub struct MatchPass {
    /// When changes must next be matched against the watches. Matching may be needed sooner if an
    /// entry is applied or a watch starts to wait.
    pub due: Micros,
    /// The connections that must call [`Dispatcher::receive`](crate::Dispatcher::receive). Their
    /// queues have been woken.
    pub woken: Vec<Arc<ClientQueue>>,
}

/// Matches changes against a node's waiting watches, and wakes the affected ones. A watch waits
/// here (is parked) once it has delivered all its events.
#[derive(Debug, Default)]
pub(crate) struct WatchHub {
    inner: Mutex<Inner>,
    /// Notices from the replica that the watch matching task has not handled yet.
    /// [`Notice::Applied`] is never queued here.
    notices: Mutex<Vec<Notice>>,
    /// The first revision that has not been fully matched against all waiting watches; 0 while no
    /// watch is waiting.
    next_revision: AtomicU64,
    /// The number of watches that wait for changes. The replica's thread reads this count without
    /// locking `inner`.
    parked: AtomicU64,
    /// Whether matching is paused until a timer fires. While it is, the replica does not need to
    /// wake the matching task after applying entries.
    is_paused: AtomicBool,
    notified: Notify,
    pages: [PageCache; 2],
}

#[derive(Debug, Default)]
struct Inner {
    registry: Registry,
    /// The error with which native watches fail, and the one for watches of the etcd API, if any.
    unavailable: Option<(Error, Option<Error>)>,
    /// The compactions that the replica has announced since the last matching pass.
    compactions: Vec<Compaction>,
    paused_until: Micros,
    sweep_at: Micros,
    /// When waiting watches must next report their progress because of a compaction.
    report_at: Option<Micros>,
}

/// The result of matching one batch of changes against the waiting watches.
#[derive(Default)]
struct Matched {
    has_advanced: bool,
    /// Whether the state has more changes that must be matched against the waiting watches.
    is_behind: bool,
}

impl WatchHub {
    /// Queues a notice from the replica, and wakes the watch matching task if necessary. Runs on
    /// the replica's thread.
    pub(crate) fn notify(&self, notice: Notice) {
        if !matches!(notice, Notice::Applied) {
            self.notices.lock().push(notice);
        } else if self.matched_revision().is_none() || self.is_paused.load(Ordering::SeqCst) {
            return;
        }
        self.notified.notify_one();
    }

    /// Waits until watch matching may need to run ahead of schedule, because the replica has sent a
    /// notice or a watch has started to wait.
    pub(crate) async fn notified(&self) {
        self.notified.notified().await;
    }

    /// The revision up to which changes have been matched against all waiting watches; `None` if no
    /// watch is waiting.
    pub(crate) fn matched_revision(&self) -> Option<u64> {
        self.next_revision.load(Ordering::SeqCst).checked_sub(1)
    }

    /// Returns the cache of event pages. The format of events depends on the policy.
    pub(crate) fn pages(&self, policy: WatchPolicy) -> &PageCache {
        &self.pages[policy as usize]
    }

    /// Returns the `watches` statistic: the number of watches that wait for changes.
    pub(crate) fn stat(&self) -> Stat {
        Stat { name: "watches".to_owned(), value: self.parked.load(Ordering::Relaxed) }
    }

    /// The key ranges of the watches that wait for changes, each with its number of watches.
    pub(crate) fn ranges(&self) -> Vec<(KeyRange, usize)> {
        self.inner.lock().registry.ranges()
    }

    /// Registers watches of one connection to wait for changes, and leaves `watches` empty.
    pub(crate) fn park(&self, queue: &Arc<ClientQueue>, watches: &mut Vec<Parked>) {
        let mut inner = self.inner.lock();
        let (was_empty, cursor) = (inner.registry.len() == 0, inner.registry.cursor());
        for watch in watches.drain(..) {
            inner.registry.park(queue, watch);
        }
        // Decide whether to wake the watch matching task. The replica already wakes it for new
        // changes. Wake it here only if these are the first waiting watches, if a watch starts
        // before the matched position, or if the watches must fail.
        let needs_pass =
            was_empty || inner.registry.cursor() < cursor || inner.unavailable.is_some();
        self.unlock(inner);
        if needs_pass {
            self.notified.notify_one();
        }
    }

    /// Removes a waiting watch, and returns the position up to which it has no undelivered events.
    /// Returns `None` if the watch has already been woken.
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

    /// Matches changes up to `revision` against all waiting watches immediately, even if matching
    /// is paused. Every waiting watch with events up to `revision` then has a wakeup in its
    /// connection's queue.
    ///
    /// Requires: the state has applied `revision`.
    pub(crate) fn match_through(&self, revision: u64, state: &RwLock<State>) {
        let mut inner = self.inner.lock();
        while inner.registry.cursor().revision < revision
            && self
                .match_changes(&mut inner, PASS_CHANGES_MAX, state)
                .is_some_and(|it| it.is_behind)
        {}
        // Unlock without finishing the follow-up work for the replica's notices that were handled
        // above. Each notice also woke the background matching task, which does that work.
        self.unlock(inner);
    }

    /// Runs one pass of watch matching. Handles the replica's notices and matches new changes
    /// against the waiting watches. When due, also requests progress reports, fails the watches of
    /// an unavailable node, and clears the cache of event pages.
    pub(crate) fn run_pass(&self, now: Micros, state: &RwLock<State>) -> MatchPass {
        let mut inner = self.inner.lock();
        // Clear the pause flag before reading the state, so that no applied entry is missed. Either
        // this pass sees the entry, or the replica wakes the matching task again.
        self.is_paused.store(false, Ordering::SeqCst);
        let was_paused = now < inner.paused_until && inner.unavailable.is_none();
        let changes_max = if was_paused { 0 } else { PASS_CHANGES_MAX };
        let matched = self.match_changes(&mut inner, changes_max, state).unwrap_or_default();
        let is_behind = matched.is_behind;
        if matched.has_advanced {
            // Count one pause per woken connection before the next matching pass. Pause once even
            // if no connection was woken, because each pass costs a thread wake-up. Skip that
            // minimum pause if more changes remain to be matched.
            let pauses = inner.registry.woken().max(usize::from(!is_behind)) as u64;
            inner.paused_until = Micros(now.0 + (pauses * PAUSE_US).min(PAUSE_US_MAX));
        }
        inner.report_progress(now, state);
        if let Some((error, local_error)) = inner.unavailable.clone().filter(|_| !is_behind) {
            inner.registry.wake_unavailable(&error, WatchPolicy::Native);
            if let Some(error) = local_error {
                inner.registry.wake_unavailable(&error, WatchPolicy::Local);
            }
        }
        if now >= inner.sweep_at {
            inner.sweep_at = Micros(now.0 + SWEEP_US);
            inner.registry.sweep(now);
            self.pages.iter().for_each(PageCache::clear);
        }
        let is_paused = now < inner.paused_until && inner.unavailable.is_none();
        self.is_paused.store(is_paused, Ordering::SeqCst);
        let resume_at = if is_paused { Some(inner.paused_until) } else { is_behind.then_some(now) };
        let timers = [resume_at, inner.report_at];
        let due = timers.into_iter().flatten().fold(inner.sweep_at, Micros::min);
        let woken = self.unlock(inner);
        MatchPass { due, woken }
    }

    /// Handles the replica's notices, and matches up to `changes_max` changes against the waiting
    /// watches. Returns `None` if no watch is waiting.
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
        // Lock the state before taking the notices. Before a compaction removes changes, the
        // replica copies them into a notice while it holds the state lock. Every change is
        // therefore either in a notice taken here or still in the state.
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

    /// Publishes the matched revision and the number of waiting watches, and releases the lock.
    /// Then notifies and returns the connections that have new watch wakeups.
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
    /// Returns the position at which matching will continue after `notices` are handled. A
    /// compaction notice carries changes, so handling it advances the position.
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
                Notice::Availability { error, local_error, .. } => {
                    self.unavailable = error.map(|error| (error, local_error));
                }
                Notice::Applied | Notice::Term(_) => {}
            }
        }
    }

    /// After a compaction, reports watch progress to clients that would resume from the older half
    /// of the history. A later compaction could otherwise remove their position.
    fn report_progress(&mut self, now: Micros, state: &RwLock<State>) {
        if !self.compactions.is_empty() {
            let state = state.read();
            let middle = state.oldest_visible_revision().midpoint(state.revision());
            drop(state);
            self.registry.wake_below(middle, WatchPolicy::Local);
        }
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
            self.registry.wake_below(middle, WatchPolicy::Native);
        }
    }
}
