//! Writes the changes of the window to runs, and adds durable runs to the state's directory.
//!
//! The worker encodes one batch at a time. A batch starts once enough changes have accumulated, so
//! a quiet node writes no runs, or at once if changes have left the window. Those are the
//! *backlog*: they stay in memory, and delay the next checkpoint, until their run is durable.
//!
//! | Condition | Response |
//! | --- | --- |
//! | A checkpoint began since the batch did | Its runs are dropped, since it may lack their slots |
//! | The disk is short of space | All runs are discarded, and none is written |
//! | A follower's backlog never ends | The backlog is dropped, and fetched from a peer later |

use std::collections::VecDeque;

use engine::disk::Disk;
use engine::{Engine, Location};
use raft::{Micros, RoleKind};
use state::{EncodedRun, FEED_LEVEL, RunSize, Runs};

use crate::context::Context;
use crate::input::Outbox;
use crate::space::has_space_for_history;
use crate::timing::HISTORY_PROGRESS;
use crate::tuning::Tuning;
use crate::worker::Task;

/// A batch has at least this many runs, unless it is urgent, and at most four times as many.
const BATCH_RUNS: u64 = 16;
/// The most runs that one tick forgets: well below a millisecond of work.
const TICK_RUNS_MAX: usize = 1_024;

/// Writes this node's own runs, and those that it has fetched from peers.
#[derive(Debug, Default)]
pub(crate) struct RunWriter {
    /// The batch that the worker is encoding, and [`Engine::captures`] when it began.
    encoding: Option<(Task<Vec<EncodedRun>>, u64)>,
    /// The runs that wait for the disk, in the engine's order.
    placing: VecDeque<Placing>,
    /// Whether the next turn should look for unwritten changes.
    is_due: bool,
    backlog_since: Option<Micros>,
}

#[derive(Debug)]
struct Placing {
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
        if !has_space_for_history(cx.engine) {
            self.abandon(cx.engine);
            if has_runs {
                tracing::warn!("the disk is full: discarding this node's history on disk");
            }
            if has_runs || has_backlog {
                cx.state.write().discard_runs();
            }
        } else if self.backlog_since.take_if(|at| cx.is_overdue(*at, HISTORY_PROGRESS)).is_some() {
            tracing::warn!("the disk is too slow to store the history as it leaves the memory");
            cx.state.write().drop_backlog();
        } else if has_runs {
            cx.state.write().trim_runs(TICK_RUNS_MAX);
        }
    }

    /// Passes an encoded batch to the engine, and starts the next one if that is due.
    pub(crate) fn advance(&mut self, cx: &mut Context<'_, impl Disk, impl Outbox>) {
        if let Some((task, captures)) = &self.encoding {
            let (Some(runs), captures) = (task.take(), *captures) else { return };
            self.encoding = None;
            for run in runs {
                self.append(cx.engine, run, captures, false);
            }
        }
        if !self.is_due || self.placing.iter().any(|placing| !placing.is_fetched) {
            return;
        }
        let state = cx.state.read();
        self.is_due = state.feed().has_backlog();
        self.backlog_since = self.backlog_since.filter(|_| self.is_due);
        if state.level() < FEED_LEVEL || state.is_quarantined() || !has_space_for_history(cx.engine)
        {
            return;
        }
        let size = run_size(cx.engine, cx.tuning);
        let changes_min = BATCH_RUNS * size.changes as u64;
        if let Some(unwritten) = state.feed().unwritten(changes_min, 4 * changes_min) {
            let task = cx.worker.spawn(move || unwritten.encode(size));
            self.encoding = Some((task, cx.engine.captures()));
        }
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
        self.placing.iter().any(|placing| placing.is_fetched)
    }

    /// Records that a batch of values is durable. Returns whether it holds a run.
    pub(crate) fn handle_placed(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        id: u64,
        location: Location,
    ) -> bool {
        let Some(placed) = self.placing.pop_front_if(|placing| placing.id == id) else {
            return false;
        };
        if placed.captures == cx.engine.captures() {
            cx.state.write().runs_mut().insert(placed.run, location.plus(placed.offset));
        }
        cx.engine.commit_history_values(id);
        self.is_due = true;
        true
    }

    /// Drops the runs that are not durable yet, for example because the state is replaced.
    pub(crate) fn abandon(&mut self, engine: &mut Engine<impl Disk>) {
        self.encoding = None;
        if let Some(last) = std::mem::take(&mut self.placing).back() {
            engine.commit_history_values(last.id);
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
        self.placing.push_back(Placing { id, run, offset, captures, is_fetched });
    }
}
