//! Merges the small batches of logs, which the leader does only below feature level 13.

use std::collections::BTreeMap;

use bytes::Bytes;
use engine::ReadError;
use engine::disk::Disk;
use state::{COMMAND_HEADER_BYTES, Command, ENTRY_HEADER_BYTES, MergeTask};

use crate::context::Context;
use crate::input::Outbox;
use crate::space::refuses_growth;
use crate::values::{Purpose, Values};

/// The merges of one round take a few milliseconds to apply.
const ROUND_MERGES_MAX: usize = 8;

#[derive(Debug)]
pub(crate) struct Merges {
    entry_bytes_max: usize,
    /// The groups whose batches are being read, by the number of the read.
    reading: BTreeMap<u64, MergeTask>,
    reads: u64,
    /// The merges whose batches have been read.
    ready: Vec<Command>,
    /// The next round begins after this log, so that busy logs cannot delay the others.
    last_merged: Bytes,
}

impl Merges {
    pub(super) fn new(entry_bytes_max: usize) -> Merges {
        let (reading, ready, last_merged) = Default::default();
        Merges { entry_bytes_max, reading, reads: 0, ready, last_merged }
    }

    /// Returns the merges whose batches have been read, or else starts to read the next groups.
    pub(super) fn take_due(
        &mut self,
        cx: &mut Context<'_, impl Disk, impl Outbox>,
        values: &mut Values,
    ) -> Vec<Command> {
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
        std::mem::take(&mut self.ready)
    }

    /// Drops the merges that this node can no longer propose.
    pub(super) fn abandon(&mut self) {
        self.ready.clear();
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
