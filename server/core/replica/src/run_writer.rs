//! Writes the changes of the window to runs, and adds durable runs to the state's directory.
//!
//! The worker encodes one batch at a time. A batch starts once enough changes have accumulated, so
//! a quiet node writes no runs, or at once if changes have left the window. Those are the
//! *backlog*: they stay in memory, and delay the next checkpoint, until their run is durable.
//!
//! Beside a fast log, a few values would keep many slots. A batch therefore first has its values
//! [copied](copier) out of sparse slots, and starts early if it has such values.
//!
//! | Condition | Response |
//! | --- | --- |
//! | A checkpoint began since the batch did | Its runs are dropped, since it may lack their slots |
//! | A full disk does not accept a batch | Runs and the backlog are skipped until there is space |
//! | Changes arrive faster than their runs become durable | The node applies entries more slowly |
//! | A follower's backlog never ends | The backlog is dropped, and fetched from a peer later |

use std::collections::VecDeque;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Engine, Location, ReadError, SpaceLevel};
use raft::{Micros, RoleKind};
use state::{EncodedRun, FEED_LEVEL, RunSize, Runs, SparseValues, State, Unwritten};

use self::copier::Copier;
use crate::context::Context;
use crate::input::Outbox;
use crate::space::has_space_for_history;
use crate::timing::{HISTORY_PROGRESS, WRITE_LAG};
use crate::tuning::Tuning;
use crate::values::Values;
use crate::worker::Task;

mod copier;

/// A batch has at least this many runs, unless it is urgent, and at most four times as many.
const BATCH_RUNS: u64 = 16;
/// The unwritten changes are searched for sparse values whenever the Raft log has grown by this
/// many slots.
const SEARCH_SLOTS: u64 = 2;
/// Backpressure begins when the unwritten changes would fill this many runs.
const LAG_RUNS_MAX: u64 = 8 * BATCH_RUNS;
/// It also begins when they take this much memory, which long keys reach first.
const LAG_BYTES_MAX: u64 = 64 << 20;
/// The most runs that one tick forgets: well below a millisecond of work.
const TICK_RUNS_MAX: usize = 1_024;

/// Writes this node's own runs, and those that it has fetched from peers.
#[derive(Debug, Default)]
pub(crate) struct RunWriter {
    copier: Copier,
    /// The size of the next batch, if the copier has moved its values or is moving them.
    copied_changes: Option<u64>,
    /// [`Engine::log_bytes_consumed`] at the last complete search for sparse values.
    log_bytes: u64,
    /// The batch that the worker is encoding, and [`Engine::captures`] when it began.
    encoding: Option<(Task<Vec<EncodedRun>>, u64)>,
    /// The runs that wait for the disk, in the engine's order.
    pending: VecDeque<PendingRun>,
    /// Whether the next step should look for unwritten changes.
    is_due: bool,
    backlog_since: Option<Micros>,
    /// Since when a run has waited to enter the directory on a disk that is short of space.
    waiting_since: Option<Micros>,
    /// Whether the disk has had no space for a run, and is still short.
    is_blocked: bool,
    /// No entry is applied once the next change has this number. `None` while the writer is idle.
    ///
    /// The limit is [`LAG_RUNS_MAX`] ahead of the writer. A large delete or a snapshot can leave far
    /// more changes unwritten. The limit then advances at half of the writer's rate, so that the
    /// writer catches up and no entry waits for more than one batch.
    number_max: Option<u64>,
}

/// A run that the engine has accepted, and that is not durable yet.
#[derive(Debug)]
struct PendingRun {
    id: u64,
    run: EncodedRun,
    /// The offset of the run in its batch of values.
    offset: usize,
    /// [`Engine::captures`] when the run's batch began, or when the run arrived from a peer.
    captures: u64,
    is_fetched: bool,
}

/// Returns the limits of the runs that this node writes.
pub fn run_size(engine: &Engine<impl Disk>, tuning: &Tuning) -> RunSize {
    RunSize { changes: tuning.run_changes, record_bytes_max: engine.entry_bytes_max() }
}

impl RunWriter {
    /// Forgets the runs that have left the history, and gives up what this node cannot store.
    pub(crate) fn tick(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        is_replaying: bool,
    ) {
        self.is_due = true;
        let state = cx.state.read();
        let (has_runs, has_backlog) = (!state.feed().runs().is_empty(), state.feed().has_backlog());
        // A leader stops compacting instead, and a replay or a purge ends eventually.
        let may_lag = is_replaying || state.unpurged() > 0 || cx.raft.role() == RoleKind::Leader;
        drop(state);
        self.backlog_since =
            (has_backlog && !may_lag).then(|| self.backlog_since.unwrap_or(cx.now));
        self.check_space(cx);
        if self.is_blocked && has_backlog {
            cx.state.write().skip_backlog();
        } else if self.backlog_since.take_if(|at| cx.is_overdue(*at, HISTORY_PROGRESS)).is_some() {
            tracing::warn!("the disk is too slow to store the history as it leaves the memory");
            cx.state.write().drop_backlog();
        }
        if has_runs {
            cx.state.write().trim_runs(TICK_RUNS_MAX);
        }
    }

    /// Stops writing if a full disk has not accepted a batch. Its backlog would delay the
    /// checkpoints that free space.
    fn check_space(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        if cx.engine.space_level() == SpaceLevel::Plenty {
            (self.waiting_since, self.is_blocked) = (None, false);
            return;
        }
        // The entries that free space must not wait for runs.
        self.number_max = None;
        let is_waiting =
            !self.pending.is_empty() || self.encoding.is_some() || self.copier.is_busy();
        self.waiting_since = is_waiting.then(|| self.waiting_since.unwrap_or(cx.now));
        if self.waiting_since.is_some_and(|since| cx.is_overdue(since, WRITE_LAG)) {
            tracing::warn!("the disk is full: this node stores no new history until it has space");
            self.is_blocked = true;
            self.abandon(cx.engine);
        }
    }

    /// Passes an encoded batch to the engine, and starts the next one if that is due.
    pub(crate) fn advance(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        values: &mut Values,
    ) {
        if let Some((task, captures)) = &self.encoding {
            let (Some(runs), captures) = (task.take(), *captures) else { return };
            self.encoding = None;
            for run in runs {
                self.append(cx.engine, run, captures, false);
            }
        }
        if !self.is_due || self.copier.is_busy() || self.pending.iter().any(|run| !run.is_fetched) {
            return;
        }
        let state = cx.state.read();
        self.is_due = state.feed().has_backlog();
        self.backlog_since = self.backlog_since.filter(|_| self.is_due);
        let (number_max, copied_changes) = (self.number_max.take(), self.copied_changes.take());
        if state.level() < FEED_LEVEL || state.is_quarantined() || self.is_blocked {
            return;
        }
        let (feed, size) = (state.feed(), run_size(cx.engine, cx.tuning));
        let batch_changes = BATCH_RUNS * size.changes as u64;
        let (changes_min, changes_max) =
            copied_changes.map_or((batch_changes, 4 * batch_changes), |changes| (1, changes));
        let due = feed.unwritten(changes_min, changes_max);
        // On a full disk, the copies would take space before they free any.
        let may_copy = copied_changes.is_none() && has_space_for_history(cx.engine);
        let (log_bytes, is_batch_due) = (cx.engine.log_bytes_consumed(), due.is_some());
        let is_search_due =
            may_copy && log_bytes - self.log_bytes >= SEARCH_SLOTS * cx.engine.meta().slot_bytes;
        let unwritten = due.or_else(|| is_search_due.then(|| feed.unwritten(1, changes_max))?);
        let sparse = unwritten.as_ref().filter(|_| may_copy).and_then(|unwritten| {
            feed.sparse_values(unwritten, |slot| cx.engine.filled_bytes(slot))
        });
        let has_more = |(it, sparse): (&Unwritten, &SparseValues)| sparse.changes < it.changes();
        if is_search_due && !unwritten.as_ref().zip(sparse.as_ref()).is_some_and(has_more) {
            self.log_bytes = log_bytes;
        }
        let Some(unwritten) = unwritten.filter(|_| is_batch_due || sparse.is_some()) else {
            return;
        };
        let fitting = LAG_BYTES_MAX / feed.change_bytes().max(1);
        let by_lag = unwritten.first_number() + fitting.min(LAG_RUNS_MAX * size.changes as u64);
        let number_max = number_max.max(Some(by_lag.max(feed.next_number())));
        self.number_max = number_max.filter(|_| cx.engine.space_level() == SpaceLevel::Plenty);
        if let Some(sparse) = sparse {
            self.copied_changes = Some(sparse.changes);
            self.copier.start(cx.engine, values, sparse.values);
        } else {
            let task = cx.worker.spawn(move || unwritten.encode(size));
            self.encoding = Some((task, cx.engine.captures()));
        }
    }

    /// Whether the next entry must wait until more runs are durable.
    pub(crate) fn is_outrun(&self, state: &State) -> bool {
        self.number_max.is_some_and(|max| state.feed().next_number() >= max)
    }

    /// Writes a run from a peer. Returns `false` if it is too large for this node's log.
    pub(crate) fn append_fetched(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        run: EncodedRun,
    ) -> bool {
        let run = cx.state.read().feed().share_current_values(run);
        let fits = Runs::batch_bytes(&run) <= cx.engine.entry_bytes_max();
        if fits {
            let captures = cx.engine.captures();
            self.append(cx.engine, run, captures, true);
        }
        fits
    }

    /// Whether a run from a peer waits for the disk.
    pub(crate) fn has_fetched(&self) -> bool {
        self.pending.iter().any(|run| run.is_fetched)
    }

    /// Handles a completed read of the values in sparse slots.
    pub(crate) fn handle_read(
        &mut self,
        engine: &mut Engine<impl Disk>,
        read: u64,
        results: Vec<Result<Bytes, ReadError>>,
    ) {
        self.copier.handle_read(engine, read, results);
        self.is_due = true;
    }

    /// Records that a batch of values is durable. Returns whether it holds a run or copies.
    pub(crate) fn handle_placed(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        id: u64,
        location: Location,
    ) -> bool {
        if self.copier.handle_placed(cx.engine, cx.state, id, location) {
            self.is_due = true;
            return true;
        }
        let Some(placed) = self.pending.pop_front_if(|run| run.id == id) else {
            return false;
        };
        if let Some(number_max) = self.number_max.as_mut().filter(|_| !placed.is_fetched) {
            *number_max += placed.run.changes().div_ceil(2);
        }
        if placed.captures == cx.engine.captures() {
            cx.state.write().runs_mut().insert(placed.run, location.plus(placed.offset));
            // Only an inserted run counts as progress. The checkpoint that frees the slot of a
            // dropped run would cause the next run to be dropped too.
            self.waiting_since = None;
        }
        cx.engine.commit_history_values(id);
        self.is_due = true;
        true
    }

    /// Drops the runs that are not durable yet, for example because the state is replaced.
    pub(crate) fn abandon(&mut self, engine: &mut Engine<impl Disk>) {
        (self.encoding, self.number_max, self.copied_changes) = (None, None, None);
        let last_run = std::mem::take(&mut self.pending).back().map(|run| run.id);
        if let Some(last) = last_run.max(self.copier.abandon()) {
            engine.commit_history_values(last);
        }
    }

    fn append(
        &mut self,
        engine: &mut Engine<impl Disk>,
        run: EncodedRun,
        captures: u64,
        is_fetched: bool,
    ) {
        let (batch, offset) = Runs::batch_of(&run);
        let id = engine.append_history_values(batch);
        self.pending.push_back(PendingRun { id, run, offset, captures, is_fetched });
    }
}
