//! Maintains this node's directory of runs, which hold the history on disk. No method here changes
//! the replicated state or its hash.

use protocol::ChangePosition;

use super::State;
use crate::feed::Feed;
use crate::feed::directory::Runs;
use crate::history::History;
use crate::history::relocation::CopiedValue;
use crate::store::Store;

impl State {
    /// Returns the feed: the history on this node's disk.
    pub fn feed(&self) -> Feed<'_> {
        Feed::new(&self.store, &self.runs)
    }

    /// Returns the directory of runs, which is local to this node.
    pub fn runs_mut(&mut self) -> &mut Runs {
        &mut self.runs
    }

    /// Makes the unwritten changes and the keys point to the copies of
    /// [sparse values](Feed::sparse_values), unless a large delete has begun since they were read.
    pub fn use_copies(&mut self, copies: &[CopiedValue]) {
        // The clone of a paused delete will replace the store.
        let first = self.feed().first_movable().filter(|_| self.incremental_delete.is_none());
        if let Some((history, first)) = self.store.history.as_mut().zip(first) {
            history.use_copies(&mut self.store.keys, first, copies);
        }
    }

    /// Forgets up to `runs_max` runs, or their values, that have left the history.
    pub fn trim_runs(&mut self, runs_max: usize) {
        if let Some(history) = &self.store.history {
            self.runs.trim(history, runs_max);
        }
    }

    /// Gives up all runs, and the compacted changes that wait for one, to free disk space.
    pub fn discard_runs(&mut self) {
        self.runs.discard(self.store.history.as_ref().map_or(0, History::kept_from));
    }

    /// Gives up the runs that end at or before `end`, to free disk space.
    pub fn drop_runs(&mut self, end: ChangePosition) {
        self.runs.drop_upto(end);
    }

    /// Lets this node write the dropped runs of the window again.
    pub fn rewrite_window_runs(&mut self) {
        self.runs.write_from(self.runs.discarded_below().min(self.feed().window_from()));
    }

    /// Lets the compacted changes be freed although they are not in a run yet. This leaves a gap in
    /// the feed.
    pub fn skip_backlog(&mut self) {
        self.runs.write_from(self.runs.discarded_below().max(self.feed().window_from()));
    }

    /// Frees the compacted changes although some wait for a run, which leaves a gap in the feed.
    pub fn drop_backlog(&mut self) {
        self.store.trim(u64::MAX);
        if let Some(history) = &mut self.store.history {
            history.forget_compacted();
        }
    }

    /// Takes over the runs of the older state that this snapshot replaces. They cannot rebuild this
    /// state's window, whose previous values are elsewhere.
    pub fn adopt_runs(&mut self, runs: Runs) {
        if runs.next_start(self.revision().into()).is_none() {
            let kept_from = self.feed().window_from();
            self.runs = runs;
            self.runs.distrust_from(kept_from);
        }
    }

    /// Returns the parts that [`restore_window`](crate::restore_window) changes.
    pub(crate) fn store_and_runs(&mut self) -> (&mut Store, &mut Runs) {
        (&mut self.store, &mut self.runs)
    }
}
