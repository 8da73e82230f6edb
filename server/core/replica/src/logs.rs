//! Proposes the leader's commands for logs: the trims of retention, and the merges of small batches.
//!
//! The state lists what is due, so a new leader continues where the last one stopped, and an idle log
//! costs nothing.
//!
//! Invariants:
//! - At most one *round* of commands is being read or is unapplied.
//! - A command is harmless if it is late or repeated, because the state checks it when it is applied.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::ReadError;
use engine::disk::Disk;
use raft::{LogIndex, Term};
use state::{COMMAND_HEADER_BYTES, Command, ENTRY_HEADER_BYTES, MergeTask};

use crate::context::Context;
use crate::input::Outbox;
use crate::space::refuses_growth;
use crate::values::{Purpose, Values};

/// The limits of one round. Its trims and its merges each take a few milliseconds to apply.
const ROUND_TRIMS_MAX: usize = 256;
const ROUND_MERGES_MAX: usize = 8;

/// Decides when the leader trims and merges logs.
#[derive(Debug)]
pub(crate) struct LogUpkeep {
    entry_bytes_max: usize,
    /// The groups whose batches are being read, by the number of the read.
    reading: BTreeMap<u64, MergeTask>,
    reads: u64,
    /// The merges whose batches have been read.
    ready: Vec<Command>,
    /// The term and an entry at or after the last command that was proposed.
    proposed: Option<(Term, LogIndex)>,
    /// The next round begins after this log and this timer, so that busy logs cannot delay the others.
    last_merged: Bytes,
    last_timer: Bytes,
}

impl LogUpkeep {
    /// Creates the component for a node whose entries hold at most `entry_bytes_max` bytes.
    pub(crate) fn new(entry_bytes_max: usize) -> LogUpkeep {
        LogUpkeep {
            entry_bytes_max,
            reading: BTreeMap::new(),
            reads: 0,
            ready: Vec::new(),
            proposed: None,
            last_merged: Bytes::new(),
            last_timer: Bytes::new(),
        }
    }

    /// Returns the commands that are due. The caller must propose them, and then call
    /// [`LogUpkeep::record_proposed`].
    pub(crate) fn take_due(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        values: &mut Values,
        applied: LogIndex,
        timestamp_ms: u64,
    ) -> Vec<Command> {
        if !cx.raft.is_leader_ready() || !cx.is_running() {
            self.ready.clear();
            return Vec::new();
        }
        if self.proposed.is_some_and(|(term, index)| term == cx.raft.term() && index > applied) {
            return Vec::new();
        }
        let state = cx.state.read();
        // Start no merge while space is short: a merge rewrites its messages, and the appends that
        // would wait for it are rejected anyway.
        if self.reading.is_empty() && self.ready.is_empty() && !refuses_growth(cx.raft, cx.engine) {
            for mut task in state.merge_tasks(&self.last_merged.clone()).take(ROUND_MERGES_MAX) {
                let wanted = std::mem::take(&mut task.wanted);
                (self.last_merged, self.reads) = (task.log().clone(), self.reads + 1);
                self.reading.insert(self.reads, task);
                values.read(cx.engine, Purpose::Merge(self.reads), wanted);
            }
        }
        let (now_ms, after) = (timestamp_ms.max(state.time_ms()), self.last_timer.clone());
        for (timer, trim) in state.due_log_trims(now_ms, &after).take(ROUND_TRIMS_MAX) {
            self.last_timer = timer;
            self.ready.push(trim);
        }
        std::mem::take(&mut self.ready)
    }

    /// Records that the commands of a round are in the log, or have been rejected.
    pub(crate) fn record_proposed(&mut self, cx: &Context<'_, impl Disk, impl Outbox>) {
        self.proposed = Some((cx.raft.term(), cx.raft.last_index()));
    }

    /// Merges the batches that the read with this number has returned.
    pub(crate) fn handle_read(&mut self, read: u64, results: Vec<Result<Bytes, ReadError>>) {
        let Some(task) = self.reading.remove(&read) else { return };
        let merged = match results.into_iter().collect::<Result<Vec<_>, _>>() {
            Ok(values) => task.merge(&values).map_err(|error| error.to_string()),
            Err(error) => Err(error.to_string()),
        };
        let bytes_max = self.entry_bytes_max - ENTRY_HEADER_BYTES - COMMAND_HEADER_BYTES;
        let merged = merged.and_then(|command| {
            if matches!(&command, Command::Transaction { operations } if operations.len() > bytes_max) {
                return Err("the merged batch exceeds an entry; raise --slot-bytes".to_owned());
            }
            Ok(command)
        });
        // Retrying a group that cannot be merged would eventually block the log's producers.
        self.ready.push(merged.unwrap_or_else(|error| {
            let log = String::from_utf8_lossy(task.log());
            tracing::warn!(%log, %error, "some small batches of a log stay unmerged");
            task.skip()
        }));
    }
}
