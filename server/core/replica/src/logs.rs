//! Proposes the leader's commands for logs: the trims of retention, the releases of trimmed extents,
//! and the upkeep that a regular sweep over all logs finds.
//!
//! The state lists what is due, so a new leader continues where the last one stopped.
//!
//! Invariants:
//! - At most one *round* of commands is being read or is unapplied.
//! - A command is harmless if it is late or repeated, because the state checks it when it is applied.

use std::collections::VecDeque;

use bytes::Bytes;
use engine::disk::Disk;
use raft::{LogIndex, Micros, Term};
use state::{BACKUP_READERS, Command, LogHold, State};

pub(crate) use self::merges::Merges;
use self::trim_pace::TrimPace;
use crate::context::Context;
use crate::input::Outbox;
use crate::values::Values;

mod merges;
mod trim_pace;

/// The limits of one round, for each kind of command. Each takes a few milliseconds to apply.
const ROUND_LOGS_MAX: usize = 256;
const ROUND_BATCHES_MAX: usize = 4_096;
/// The pause after a sweep that has found nothing to do.
const SWEEP_PAUSE_US: u64 = 60_000_000;
/// Every trimmed extent is held for this long, so that a backup that has just begun on another node
/// can report its revision.
const HOLD_US: u64 = 500_000;
/// Trimmed extents are held up to this size, or up to the size of all retained ones.
const HELD_BYTES_MAX: u64 = 1 << 30;

/// What decides whether the leader holds trimmed extents.
#[derive(Clone, Copy, Debug)]
pub(crate) struct HoldConditions {
    /// The oldest revision that a paginated scan, such as a backup, may be reading.
    pub(crate) scan: Option<u64>,
    /// Whether a member is short of disk space or memory.
    pub(crate) is_short: bool,
}

/// Decides when the leader trims, releases and converts the batches of logs.
#[derive(Debug)]
pub(crate) struct LogUpkeep {
    pub(crate) merges: Merges,
    /// The term and an entry at or after the last command that was proposed.
    proposed: Option<(Term, LogIndex)>,
    /// The next round begins after this timer and this log, so that busy logs cannot delay the others.
    last_timer: Bytes,
    last_released: Bytes,
    pace: TrimPace,
    /// The state's revision at each recent round, and at the last one before [`HOLD_US`].
    revisions: VecDeque<(Micros, u64)>,
    /// The hold of the last round, while this node leads.
    last_hold: Option<LogHold>,
    sweep: Sweep,
}

#[derive(Debug, Default)]
struct Sweep {
    /// The name from which the sweep continues.
    next: Bytes,
    has_found: bool,
    /// When the next sweep begins, unless the feature level is no longer `level`.
    resume_at: Micros,
    level: u16,
}

impl LogUpkeep {
    /// Creates the component for a node whose entries hold at most `entry_bytes_max` bytes.
    pub(crate) fn new(entry_bytes_max: usize) -> LogUpkeep {
        let (proposed, last_timer, last_released, pace, revisions, last_hold, sweep) =
            Default::default();
        let merges = Merges::new(entry_bytes_max);
        LogUpkeep { merges, proposed, last_timer, last_released, pace, revisions, last_hold, sweep }
    }

    /// Returns the commands that are due. The caller must propose them, and then call
    /// [`LogUpkeep::record_proposed`].
    pub(crate) fn take_due(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        values: &mut Values,
        (applied, timestamp_ms): (LogIndex, u64),
        conditions: HoldConditions,
    ) -> Vec<Command> {
        if !cx.raft.is_leader_ready() || !cx.is_running() {
            self.merges.abandon();
            self.revisions.clear();
            self.last_hold = None;
            return Vec::new();
        }
        if self.proposed.is_some_and(|(term, index)| term == cx.raft.term() && index > applied) {
            return Vec::new();
        }
        let mut due = self.merges.take_due(cx, values);
        let state = cx.state.read();
        let (now_ms, after) = (timestamp_ms.max(state.time_ms()), self.last_timer.clone());
        if self.pace.allows(cx.now, state.retained_log_bytes()) || conditions.is_short {
            let before = due.len();
            for (timer, trim) in state.due_log_trims(now_ms, &after).take(ROUND_LOGS_MAX) {
                self.last_timer = timer;
                due.push(trim);
            }
            let logs = due.len() - before;
            self.pace.record(cx.now, logs as u64, logs == ROUND_LOGS_MAX);
        }
        let (hold, mut batches) = (self.hold(&state, cx.now, conditions), 0);
        self.last_hold = Some(hold);
        for (log, release, extents) in
            state.log_releases(hold, &self.last_released).take(ROUND_LOGS_MAX)
        {
            self.last_released = Bytes::copy_from_slice(log);
            due.extend(release);
            batches += extents;
            if batches >= ROUND_BATCHES_MAX {
                break;
            }
        }
        self.sweep.advance(&state, cx.now, now_ms, &mut due);
        due
    }

    pub(crate) fn last_hold(&self) -> Option<LogHold> {
        self.last_hold
    }

    /// Records that the commands of a round are in the log, or have been rejected.
    pub(crate) fn record_proposed(&mut self, cx: &Context<'_, impl Disk, impl Outbox>) {
        self.proposed = Some((cx.raft.term(), cx.raft.last_index()));
    }

    fn hold(&mut self, state: &State, now: Micros, conditions: HoldConditions) -> LogHold {
        self.revisions.push_back((now, state.revision()));
        let is_old = |(at, _): &(Micros, u64)| at.plus(HOLD_US) <= now;
        while self.revisions.get(1).is_some_and(is_old) {
            self.revisions.pop_front();
        }
        if conditions.is_short {
            return LogHold::NONE;
        }
        let reported = self.revisions.front().filter(|it| is_old(it)).map_or(0, |(_, it)| *it);
        // An agent whose revision has left the history must take a new base anyway.
        let oldest = state.feed().first_revision().min(state.feed().window_from());
        let agents =
            state.consumers().filter(|(name, _)| name.starts_with(BACKUP_READERS.as_bytes()));
        let agents = agents.map(|(_, revision)| revision).filter(|revision| revision + 1 >= oldest);
        LogHold {
            appended_upto: agents.min().unwrap_or(u64::MAX),
            trimmed_upto: reported.min(conditions.scan.unwrap_or(u64::MAX)),
            bytes_max: HELD_BYTES_MAX.max(state.retained_log_bytes()),
        }
    }
}

impl Sweep {
    /// Visits the next logs, and adds the commands that they need to `due`.
    fn advance(&mut self, state: &State, now: Micros, now_ms: u64, due: &mut Vec<Command>) {
        if std::mem::replace(&mut self.level, state.level()) == state.level()
            && now < self.resume_at
        {
            return;
        }
        let mut batches = 0;
        for (visited, log) in state.logs(&self.next, None).enumerate() {
            if visited == ROUND_LOGS_MAX || batches >= ROUND_BATCHES_MAX {
                (self.next, self.resume_at) = (Bytes::copy_from_slice(log.name()), now);
                return;
            }
            if let Some((command, count)) = state.log_upkeep(&log, now_ms) {
                due.push(command);
                (batches, self.has_found) = (batches + count, self.has_found || count > 0);
            }
        }
        let pause_us = if std::mem::take(&mut self.has_found) { 0 } else { SWEEP_PAUSE_US };
        (self.next, self.resume_at) = (Bytes::new(), now.plus(pause_us));
    }
}
