//! Rebuilds the window at startup, from the runs and from the changes that the checkpoint holds.
//!
//! The caller's thread reads and decodes the runs. Linking each change to the previous change of
//! its key takes about as long, and can run on a second thread.

use std::sync::mpsc::sync_channel;
use std::{panic, thread};

use bytes::Bytes;
use engine::ValueRequest;
use engine::tree::preload;
use protocol::ChangePosition;
use smallvec::SmallVec;

use super::history::{HistoryBuilder, PREFETCH_GROUP};
use crate::changes::Change;
use crate::feed::run::{InvalidRun, Run, WholeRun};
use crate::history::starts::Starts;
use crate::history::{History, RevisionMeta, meta_in, position_before};
use crate::keys::Keys;
use crate::machine::State;
use crate::snapshot::records::HistoryBounds;

/// The most decoded runs that wait for the second thread.
const QUEUED_RUNS_MAX: usize = 4;

/// The thread that rebuilds the window.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum WindowThread {
    /// The caller's thread, between its reads.
    Caller,
    /// A second thread, while the caller reads.
    Separate,
}

/// Takes the bytes of the next run, or `None` if the run is unreadable.
pub type RunSink<'a> = &'a mut dyn FnMut(Option<Bytes>) -> Result<(), InvalidRun>;

/// Completes a state that was restored from a checkpoint: rebuilds the part of the window that the
/// checkpoint has omitted. `read` passes the requested runs to its sink, in order, and returns the
/// sink's first error. After an error, the state is valid, but [lacks](State::missing_history) that
/// part.
pub fn restore_window(
    state: &mut State,
    thread: WindowThread,
    read: impl FnOnce(&[ValueRequest], RunSink<'_>) -> Result<(), InvalidRun>,
) -> Result<(), InvalidRun> {
    let (store, runs) = state.store_and_runs();
    let Some(partial) = store.history.as_ref().filter(|it| !it.is_complete()) else {
        return Ok(());
    };
    let kept_from = partial.kept_from();
    let Some(requests) = runs.covering(kept_from, partial.held_from()) else { return Ok(()) };
    let mut builder = WindowBuilder::new(partial, &store.keys, store.revision);
    let decode = |bytes: Option<Bytes>| {
        Run::decode(bytes.ok_or(InvalidRun("it is unreadable"))?)?.into_whole()
    };
    let added = match thread {
        WindowThread::Caller => read(&requests, &mut |bytes| builder.add_run(decode(bytes)?)),
        WindowThread::Separate => thread::scope(|scope| {
            let (sender, decoded) = sync_channel(QUEUED_RUNS_MAX);
            let adding = scope.spawn(|| decoded.into_iter().try_for_each(|it| builder.add_run(it)));
            let sent = read(&requests, &mut |bytes| {
                sender.send(decode(bytes)?).map_err(|_| InvalidRun("it follows an invalid run"))
            });
            drop(sender);
            adding.join().unwrap_or_else(|panic| panic::resume_unwind(panic)).and(sent)
        }),
    };
    let rebuilt = added.and_then(|()| builder.finish());
    store.history = Some(rebuilt.inspect_err(|_| runs.distrust_from(kept_from))?);
    Ok(())
}

/// Builds the complete window from consecutive runs with the revisions that `partial` lacks.
struct WindowBuilder<'a> {
    partial: &'a History,
    keys: &'a Keys,
    /// The store's revision.
    revision: u64,
    history: HistoryBuilder,
    last_meta: Option<RevisionMeta>,
    /// The end of the runs so far.
    covered: ChangePosition,
    starts: Starts,
}

impl<'a> WindowBuilder<'a> {
    fn new(partial: &'a History, keys: &'a Keys, revision: u64) -> WindowBuilder<'a> {
        let (floor, kept_from, feed_from) =
            (partial.floor(), partial.kept_from(), partial.feed_from());
        let bounds = HistoryBounds { floor, kept_from, held_from: kept_from, feed_from };
        let history = HistoryBuilder::new(bounds, revision);
        let (covered, starts) = (position_before(kept_from), Starts::default());
        WindowBuilder { partial, keys, revision, history, last_meta: None, covered, starts }
    }

    fn add_run(&mut self, run: WholeRun) -> Result<(), InvalidRun> {
        let WholeRun { positions, changes, meta_spans } = run;
        if positions.start > self.covered {
            return Err(InvalidRun("it does not continue the run before it"));
        }
        self.covered = positions.end;
        let missing = self.partial.kept_from()..self.partial.held_from();
        let mut changes = changes.into_iter();
        while let Some(group) = changes.as_slice().chunks(PREFETCH_GROUP).next() {
            self.prefetch(group);
            let group = changes.by_ref().take(PREFETCH_GROUP);
            for change in group.filter(|change| missing.contains(&change.revision())) {
                self.add(meta_in(&meta_spans, change.revision()), change)?;
            }
        }
        Ok(())
    }

    /// Adds the changes of the checkpoint, and verifies the window against the keys.
    fn finish(mut self) -> Result<History, InvalidRun> {
        for change in self.partial.changes().from(0) {
            let meta = self.partial.revision_meta(change.revision()).unwrap_or_default();
            self.add(meta, change.clone())?;
        }
        if self.covered < position_before(self.partial.held_from()) {
            return Err(InvalidRun("the runs end before the changes of the checkpoint"));
        }
        let mut history = self.history.finish(self.keys, None).map_err(InvalidRun)?;
        history.seed_meta(self.partial.newest_meta(), self.revision);
        Ok(history)
    }

    fn add(&mut self, meta: RevisionMeta, change: Change) -> Result<(), InvalidRun> {
        if self.last_meta.replace(meta) != Some(meta) {
            self.history.add_revision_meta(meta);
        }
        let (changes, replaced) = (self.history.changes(), change.before.mod_revision);
        self.starts.push(changes.end(), change.revision());
        let start = (replaced >= self.partial.kept_from())
            .then(|| self.starts.get(replaced).unwrap_or_else(|| changes.first_of(replaced)));
        self.history.add_whole(self.keys, change, start).map_err(InvalidRun)
    }

    /// Prefetches the predecessors of `group`. Each pass follows one reference for all changes, so
    /// that its cache misses overlap.
    fn prefetch(&self, group: &[Change]) {
        preload(group);
        let number = |Change { before, .. }: &Change| {
            Some(self.starts.get(before.mod_revision)? + before.version_word.sub_revision())
        };
        let numbers: SmallVec<_, PREFETCH_GROUP> = group.iter().filter_map(number).collect();
        self.history.changes().prefetch(&numbers);
    }
}
