//! The feed: the history on this node's disk, which watches read below the window.
//!
//! Each change is written once, to an immutable [run]. A checkpoint stores the [directory] of the
//! runs, and only those changes that no run holds yet.
//!
//! ```text
//!            feed_from                  kept_from                      revision
//! feed           ├───────────────────────────────────────────────┤
//! window                                    ├──────────────────────────────┤
//! runs         ▕██▕██▕██▕    gap    ▕██▕██▕██▕██▕██▕██▕██▕██▕██▕██▕  tail
//! ```
//!
//! Both floors are replicated, and either may be the higher one. Runs are local to a node, and no
//! outcome depends on them.
//!
//! Invariants:
//! - A run is kept while it holds a change of the window or the feed, unless the disk is short of
//!   space. The slots of its values are kept while it holds a change of the feed.
//! - A change of the feed is freed from memory only once a run holds it, unless the disk is full.
//! - Runs cover the revisions without changes too, because a hole between runs is a gap.
//! - A gap is reported as missing, never as compacted, and never skipped.

use std::ops::Range;

use engine::ValueRequest;
use mutant::Mutant;
use protocol::ChangePosition;

use crate::history::{History, position_before};
use crate::item::Item;
use crate::store::{RevisionError, Store, compacted};
use directory::Runs;
use run::EncodedRun;
use unwritten::Unwritten;

mod ahead;
pub(crate) mod directory;
pub(crate) mod run;
pub(crate) mod sparse;
pub(crate) mod unwritten;

/// A borrowed view of the feed.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "a store is too large to print")]
pub struct Feed<'a> {
    store: &'a Store,
    runs: &'a Runs,
}

impl<'a> Feed<'a> {
    pub(crate) fn new(store: &'a Store, runs: &'a Runs) -> Feed<'a> {
        Feed { store, runs }
    }

    /// Returns the first revision of the feed.
    pub fn first_revision(self) -> u64 {
        self.store.history.as_ref().map_or(0, History::feed_from)
    }

    /// Returns the first revision whose changes are in the window.
    pub fn window_from(self) -> u64 {
        self.store.history.as_ref().map_or(0, History::kept_from)
    }

    /// Returns the directory of runs.
    pub fn runs(self) -> &'a Runs {
        self.runs
    }

    /// Returns the request that reads the run with the changes after a position, or `None` if those
    /// changes are not below the window.
    pub fn run_after(self, after: ChangePosition) -> Result<Option<ValueRequest>, RevisionError> {
        let Some(history) = &self.store.history else { return Ok(None) };
        let (revision, after) = (after.revision.saturating_add(1), after.max(position_before(0)));
        if after >= position_before(history.kept_from()) {
            return Ok(None);
        }
        if after < position_before(history.feed_from()) {
            return Err(compacted(history, revision, history.kept_from()));
        }
        let run = self.runs.holding(after).ok_or(RevisionError::Missing { revision })?;
        Ok(Some(run.request()))
    }

    /// Returns whether a retained change of `revision` is neither in memory nor in a run.
    pub fn lacks(self, revision: u64) -> bool {
        let Some(history) = &self.store.history else { return false };
        let mut at = position_before(revision);
        if at >= position_before(history.kept_from()) {
            return !history.is_complete() && revision < history.held_from();
        }
        while at.revision < revision.max(2) && at >= position_before(history.feed_from()) {
            let Some(run) = self.runs.holding(at) else { return true };
            at = run.end;
        }
        false
    }

    /// Returns the end of the run that [`Feed::run_after`] finds.
    pub fn run_end_after(self, after: ChangePosition) -> Option<ChangePosition> {
        self.runs.holding(after).map(|run| run.end)
    }

    /// Returns the first positions of the feed that only a peer can supply.
    pub fn gap(self) -> Option<Range<ChangePosition>> {
        self.gap_from(ChangePosition::default())
    }

    /// Like [`Feed::gap`], but ignores the positions before `from`.
    pub fn gap_from(self, from: ChangePosition) -> Option<Range<ChangePosition>> {
        let history = self.store.history.as_ref()?;
        let gap = self.runs.hole(position_before(history.feed_from()).max(from));
        let end = gap.end.min(fetch_end(history, self.runs));
        (gap.start < end).then_some(gap.start..end)
    }

    /// Returns the first positions of the feed that are neither in memory nor in any run. Unlike a
    /// [gap](Feed::gap), they exclude the distrusted runs, which may be intact.
    pub fn first_absent(self) -> Option<Range<ChangePosition>> {
        let start = self.runs.first_unheld(self.gap()?.start);
        let end = self.next_held(start);
        (start < end).then_some(start..end)
    }

    /// If the feed has a gap, returns the first revision after its last gap.
    pub fn missing_below(self) -> Option<u64> {
        let gaps = std::iter::successors(self.gap(), |gap| self.gap_from(gap.end));
        gaps.last().map(|gap| revision_after(gap.end))
    }

    /// Returns the slots that dropping the oldest runs would release, in that order. Each comes
    /// with the end of the last run that must go. The list ends at the first run whose values the
    /// window keeps too, because only a compaction of the window can release those.
    pub fn releasable_slots(self) -> Vec<(u32, ChangePosition)> {
        let Some(history) = &self.store.history else { return Vec::new() };
        let start = position_before(history.kept_from());
        let runs = self.runs.oldest_first().take_while(|(run, _)| {
            run.end <= start || run.slots().all(|slot| history.slots().of(slot) == 0)
        });
        runs.flat_map(|(run, slots)| slots.into_iter().map(|slot| (slot, run.end))).collect()
    }

    /// Returns whether the window keeps overwritten or deleted values in the log.
    pub fn window_keeps_values(self) -> bool {
        self.store.history.as_ref().is_some_and(|history| history.located_bytes() > 0)
    }

    /// Lets a run from a peer point to the current values among its changes, so that this node
    /// stores them once. The replacement of a corrupt run keeps its copies, since the current value
    /// may be the corrupt one.
    pub fn share_current_values(self, run: EncodedRun) -> EncodedRun {
        if !self.runs.distrusted().is_empty() {
            return run;
        }
        run.sharing(|key| self.store.keys.item(key).map(Item::to_ref))
    }

    /// Returns the first position from `from` on whose change this node has, or will have in a run.
    pub fn next_held(self, from: ChangePosition) -> ChangePosition {
        let local = self.store.history.as_ref().map(|history| fetch_end(history, self.runs));
        self.runs.next_start(from).into_iter().chain(local).min().unwrap_or(from).max(from)
    }

    /// Returns up to `changes_max` changes that should be written now: at least `changes_min`,
    /// unless some have already left the window.
    pub fn unwritten(self, changes_min: u64, changes_max: u64) -> Option<Unwritten> {
        let history = self.store.history.as_ref().filter(|history| history.is_complete())?;
        let (hole, changes) = (self.hole(history), history.changes());
        // The garbage collector may still move the value that an unpurged key had.
        let purged = self.store.keys.deferred().first().map_or(u64::MAX, |it| it.changes.start);
        let last = hole.end.min(self.store.revision.into()).max(hole.start);
        let (first, end) = (history.number_after(hole.start), history.number_after(last));
        let mut count = end.min(purged).saturating_sub(first).min(changes_max);
        let is_urgent = hole.start < position_before(history.kept_from()) || hole.end == last;
        let has_no_changes = first == end && hole.start < last && last.changes == 0;
        if count == 0 && !has_no_changes || count < changes_min.max(1) && !is_urgent {
            return None;
        }
        // A run ends with its last change, so that compacting it leaves later revisions alone.
        let end = match count.checked_sub(1) {
            None => last,
            Some(others) => {
                let revision = changes.get(first + others)?.revision();
                let earlier = changes.first_of(revision).saturating_sub(first);
                if changes.get(first + count).is_none_or(|next| next.revision() > revision) {
                    revision.into()
                } else if earlier > 0 {
                    // A watch delivers a revision in one page only if one run holds it.
                    count = earlier;
                    changes.get(first + count - 1)?.revision().into()
                } else {
                    let start = hole.start.max((revision - 1).into());
                    ChangePosition { changes: start.changes + count, ..start }
                }
            }
        };
        Some(Unwritten {
            changes: changes.share(first, usize::try_from(count).ok()?),
            meta_spans: history.meta_spans_of(hole.start.revision + 1, revision_after(end) - 1),
            first_number: first,
            start: hole.start,
            end,
        })
    }

    /// Returns the number of the next change. Numbers are consecutive, and local to this state.
    pub fn next_number(self) -> u64 {
        self.store.history.as_ref().map_or(0, |history| history.changes().end())
    }

    /// Estimates the average memory of a change.
    pub fn change_bytes(self) -> u64 {
        let Some(history) = &self.store.history else { return 0 };
        history.memory_bytes() / (history.changes().end() - history.changes().first()).max(1)
    }

    /// Returns whether a revision has left the window, and only memory has it until a run does.
    pub fn has_backlog(self) -> bool {
        self.backlog_start().is_some()
    }

    /// Returns the revision to compact the feed to, so that it keeps no run whose changes are all
    /// older than the cluster time `since_ms`.
    pub fn compactable_by_age(self, since_ms: u64) -> Option<u64> {
        let runs = self.runs.after(position_before(self.first_revision()));
        let expired = runs.take_while(|run| run.last_ms < since_ms);
        expired.filter(|run| run.last_ms > 0).last().map(|run| run.end.revision + 1)
    }

    /// Returns the revision to compact the feed to, so that it keeps at most `bytes_max` bytes on
    /// disk. `kept_bytes` returns how many bytes of a slot would otherwise be reclaimed.
    pub fn compactable_by_size(
        self,
        bytes_max: u64,
        kept_bytes: impl Fn(u32) -> u64,
    ) -> Option<u64> {
        let end = self.runs.end_of_excess(
            position_before(self.first_revision()),
            bytes_max,
            kept_bytes,
        )?;
        Some(revision_after(end))
    }

    /// Returns about the cluster time of the oldest change in a run, in milliseconds.
    pub fn oldest_ms(self) -> Option<u64> {
        let runs = self.runs.after(position_before(self.first_revision()));
        runs.map(|run| run.last_ms).find(|ms| *ms > 0)
    }

    /// Returns how many of the oldest changes in memory do not wait for a run.
    pub(crate) fn written_changes(self) -> u64 {
        let backlog = self.store.history.as_ref().zip(self.backlog_start());
        backlog.map_or(u64::MAX, |(it, start)| it.number_after(start) - it.changes().first())
    }

    /// Returns the first revision that a checkpoint must hold, if runs hold the window before it.
    pub(crate) fn tail_from(self) -> Option<u64> {
        let history = self.store.history.as_ref().filter(|history| history.is_complete())?;
        let start = position_before(history.kept_from());
        let written = self.runs.hole(start).start.revision;
        (written > start.revision).then_some(written + 1)
    }

    /// Returns the first position below the window that waits for a run.
    fn backlog_start(self) -> Option<ChangePosition> {
        let history = self.store.history.as_ref().filter(|it| it.feed_from() < it.kept_from())?;
        let start = self.hole(history).start;
        let is_waiting = start < position_before(history.kept_from());
        (is_waiting && !mutant::is(Mutant::UnwrittenChangeFreed)).then_some(start)
    }

    /// Returns the first positions in memory that need a run.
    fn hole(self, history: &History) -> Range<ChangePosition> {
        self.runs.hole(local_start(history, self.runs))
    }
}

/// Returns the first revision whose changes all follow a position.
pub fn revision_after(position: ChangePosition) -> u64 {
    position.revision.saturating_add(1 + position.changes.min(1))
}

/// Returns the position from which this node has the changes in memory, and needs no peer for them.
fn fetch_end(history: &History, runs: &Runs) -> ChangePosition {
    local_start(history, runs).min(position_before(history.kept_from()))
}

/// Returns the position from which this node writes its own runs.
fn local_start(history: &History, runs: &Runs) -> ChangePosition {
    let first = history.oldest_watchable().max(runs.discarded_below());
    let in_memory = history.first_position().min(position_before(history.kept_from()));
    position_before(first).max(in_memory)
}
