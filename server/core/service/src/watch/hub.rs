//! The watch hub, which schedules the passes that match new changes against a node's watches.
//!
//! The hub runs on one of the threads that serve clients. The replica only wakes it. A connection
//! must not hold the state lock when it calls the hub.
//!
//! While a watch is parked, only this node knows that the watched keys have not changed. Without
//! that knowledge, the client might be unable to resume on another connection. The hub therefore
//! reports the watch's progress before the node fails the watch, and when compaction approaches the
//! client's position.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::RwLock;
use protocol::{ChangePosition, KeyRange, Stat};
use raft::Micros;
use replica::{AvailabilityReport, ClientId};
use state::{ChangeSlice, Compaction, State};
use tokio::sync::{Notify, watch};

use super::feed::{ChangeFeed, Handover, Matching};
use super::page_cache::PageCache;
use super::range_matcher::{Parked, RangeMatcher};
use super::run_summaries::RunSummaries;
use super::znode_matcher::ZnodeMatcher;
use crate::api::watch_policy::WatchPolicy;
use crate::limits::budget::{Budget, Pool};
use crate::queue::{ClientQueue, WatchKey};

/// Delay between passes that match changes against watches, per connection woken by the previous
/// pass. Waking a connection costs the node and the client several system calls. The delay lets
/// more changes be sent in one batch.
const PAUSE_US: u64 = 500;
const PAUSE_US_MAX: u64 = 50_000;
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
    /// The connections that must call [`Dispatcher::receive`](crate::Dispatcher::receive), because
    /// their parked watches were woken.
    pub woken: Vec<Arc<ClientQueue>>,
}

/// Matches changes against a node's watches, and wakes the affected connections.
#[derive(Debug, Default)]
pub(crate) struct WatchHub {
    ranges: ChangeFeed<RangeMatcher>,
    pub(crate) znodes: ChangeFeed<ZnodeMatcher>,
    /// Whether the matching of ranges is paused until a timer fires. While it is, the replica does
    /// not need to wake the hub for them.
    is_paused: AtomicBool,
    notified: Notify,
    /// One cache per [`WatchPolicy`], which determines the format of events.
    pages: [PageCache; WatchPolicy::ALL.len()],
    pub(crate) summaries: RunSummaries,
}

impl WatchHub {
    /// Sizes the caches and the event queues for `budget`. They keep these sizes, so a shortage at
    /// startup must not count.
    pub(crate) fn limit_memory(&self, budget: &Budget) {
        let bytes = usize::try_from(budget.full_bytes_max(Pool::Requests)).unwrap_or(usize::MAX);
        self.pages.iter().for_each(|pages| pages.limit(bytes / 32));
        self.summaries.limit(bytes / 16);
        self.znodes.limit_events(bytes / 4);
    }

    /// Makes the hub run a pass ahead of schedule.
    pub(crate) fn wake(&self) {
        self.notified.notify_one();
    }

    /// Waits for a call of [`WatchHub::wake`].
    pub(crate) async fn notified(&self) {
        self.notified.notified().await;
    }

    /// Wakes the hub if a watch waits for the entries that the replica has just applied.
    pub(crate) fn applied(&self) {
        let has_ranges =
            self.ranges.matched_revision().is_some() && !self.is_paused.load(Ordering::SeqCst);
        if has_ranges || self.znodes.matched_revision().is_some() {
            self.wake();
        }
    }

    /// Keeps the unmatched `changes`, which a compaction is about to remove from the state.
    pub(crate) fn hand_over(&self, compaction: Compaction, changes: ChangeSlice) {
        let handover = Handover { compaction, changes };
        self.znodes.hand_over(handover.clone());
        self.ranges.hand_over(handover);
        self.wake();
    }

    /// The revision up to which changes have been matched against all waiting watches; `None` if no
    /// watch is waiting.
    pub(crate) fn matched_revision(&self) -> Option<u64> {
        [self.ranges.matched_revision(), self.znodes.matched_revision()].into_iter().flatten().min()
    }

    pub(crate) fn pages(&self, policy: WatchPolicy) -> &PageCache {
        &self.pages[policy as usize]
    }

    /// Returns the `watches` statistic: the number of parked watches.
    pub(crate) fn stat(&self) -> Stat {
        Stat { name: "watches".to_owned(), value: self.ranges.watches() }
    }

    /// The key ranges of the parked watches, each with its number of watches.
    pub(crate) fn ranges(&self) -> Vec<(KeyRange, usize)> {
        self.ranges.update(|it| it.matcher.ranges())
    }

    /// Registers watches of one connection to wait for changes, and leaves `watches` empty.
    pub(crate) fn park(
        &self,
        queue: &Arc<ClientQueue>,
        watches: &mut Vec<Parked>,
        availability: &watch::Sender<AvailabilityReport>,
    ) {
        let has_unmatched = self.ranges.update(|it| {
            let (was_empty, position) = (it.is_empty(), it.position);
            watches.drain(..).for_each(|watch| it.park(queue, watch));
            was_empty || it.position < position
        });
        // The replica wakes the hub for later changes, and for a later change of the availability.
        if has_unmatched || ends_watches(&availability.borrow()) {
            self.wake();
        }
    }

    /// Removes a parked watch, and returns the position up to which it has no undelivered events.
    /// Returns `None` if the watch has already been woken.
    pub(crate) fn unpark(
        &self,
        range: &KeyRange,
        client: ClientId,
        key: WatchKey,
    ) -> Option<ChangePosition> {
        self.ranges.update(|it| it.unpark(range, client, key))
    }

    /// Matches changes up to `revision` against all parked watches immediately, even if matching
    /// is paused. Every parked watch with events up to `revision` then has a wakeup in its
    /// connection's queue.
    ///
    /// Requires: the state has applied `revision`.
    pub(crate) fn match_through(&self, revision: u64, state: &RwLock<State>) {
        self.ranges.update(|it| {
            while it.position.revision < revision
                && self.match_ranges(it, PASS_CHANGES_MAX, state).is_behind
            {}
        });
    }

    /// Runs one pass of both matchers.
    pub(crate) fn run_pass(
        &self,
        now: Micros,
        state: &RwLock<State>,
        report: &AvailabilityReport,
    ) -> MatchPass {
        let (due, woken) =
            self.ranges.update_and_list_woken(|it| self.run_range_pass(it, now, state, report));
        let znodes_due = self.znodes.run_pass(now, state, report.availability);
        MatchPass { due: znodes_due.map_or(due, |it| it.min(due)), woken }
    }

    /// Matches new changes against the parked watches. When due, also requests progress reports,
    /// fails the watches of an unavailable node, and clears the caches of event pages. Returns when
    /// the next pass is due.
    fn run_range_pass(
        &self,
        ranges: &mut Matching<RangeMatcher>,
        now: Micros,
        state: &RwLock<State>,
        report: &AvailabilityReport,
    ) -> Micros {
        // Clear the pause flag before reading the state, so that no applied entry is missed. Either
        // this pass sees the entry, or the replica wakes the hub again.
        self.is_paused.store(false, Ordering::SeqCst);
        let may_pause = !ends_watches(report);
        let was_paused = may_pause && now < ranges.matcher.paused_until;
        let Matched { has_advanced, is_behind } =
            self.match_ranges(ranges, if was_paused { 0 } else { PASS_CHANGES_MAX }, state);
        if has_advanced {
            // Count one pause per woken connection before the next matching pass. Pause once even
            // if no connection was woken, because each pass costs a thread wake-up. Skip that
            // minimum pause if more changes remain to be matched.
            let pauses = ranges.woken.len().max(usize::from(!is_behind)) as u64;
            ranges.matcher.paused_until = Micros(now.0 + (pauses * PAUSE_US).min(PAUSE_US_MAX));
        }
        let report_at = ranges.report_progress(now, state);
        if !is_behind {
            ranges.wake_unavailable(report);
        }
        if ranges.take_sweep(now) {
            ranges.sweep(now);
            self.pages.iter().for_each(PageCache::clear);
        }
        let paused_until = Some(ranges.matcher.paused_until).filter(|it| may_pause && now < *it);
        self.is_paused.store(paused_until.is_some(), Ordering::SeqCst);
        let timers = [paused_until.or(is_behind.then_some(now)), report_at];
        timers.into_iter().flatten().fold(ranges.sweep_at, Micros::min)
    }

    /// Matches the handed-over changes, and up to `changes_max` changes of the state.
    fn match_ranges(
        &self,
        ranges: &mut Matching<RangeMatcher>,
        changes_max: usize,
        state: &RwLock<State>,
    ) -> Matched {
        if ranges.is_empty() {
            ranges.match_handovers(self.ranges.take_handovers());
            return Matched { has_advanced: false, is_behind: false };
        }
        let (state, handovers) = self.ranges.read(state);
        let ends = handovers.iter().map(|handover| handover.changes.end());
        let changes = state.change_slice(ends.fold(ranges.position, Ord::max), changes_max);
        let appended = state.logs_appended_after(ranges.position.revision);
        let appended: Vec<_> = appended.map(|log| (log.last_revision(), log.last_key())).collect();
        drop(state);
        ranges.wake_log_readers(&appended, changes.revision());
        ranges.match_handovers(handovers);
        ranges.match_all(&changes);
        Matched {
            has_advanced: changes.end() > changes.start() && changes_max > 0,
            is_behind: !ranges.is_empty() && ranges.position.revision < changes.revision(),
        }
    }
}

/// The result of matching one batch of changes against the parked watches.
struct Matched {
    has_advanced: bool,
    /// Whether the state has more changes that must be matched.
    is_behind: bool,
}

/// Whether some watches must end. The native policy is the first to end them.
fn ends_watches(report: &AvailabilityReport) -> bool {
    WatchPolicy::Native.error_for(report).is_some()
}
