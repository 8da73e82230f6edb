//! Finds the groups of small batches that the leader merges below feature level 13.

use bytes::Bytes;
use engine::ValueRequest;
use protocol::{BatchError, merge_batches};

use super::{State, bounds, command};
use crate::command::Command;
use crate::level::RELEASE_0_2_LEVEL;
use crate::log_format::{LogKeys, TASKS, parse_task};
use crate::log_view::inline;
use crate::logs::BatchRead;
use crate::operation::LogOpcode;

/// A group of small batches that waits to be merged.
#[derive(Clone, Debug)]
pub struct MergeTask {
    log: Bytes,
    /// The position of the group's last batch.
    position: u64,
    /// The mod revision of the task's key.
    revision: u64,
    read: BatchRead,
    /// The reads of the batches that are not inline, in order.
    pub wanted: Vec<ValueRequest>,
}

impl State {
    /// Iterates over all groups that wait to be merged, from the first log after `name` on.
    pub fn merge_tasks(&self, name: &[u8]) -> impl Iterator<Item = MergeTask> {
        let ([start, end], [_, middle]) = (bounds(TASKS), LogKeys(name).tasks());
        let keys = &self.store.keys;
        let tasks = keys.range(&middle, Some(&end)).chain(keys.range(&start, Some(&middle)));
        tasks.take_while(|_| self.level < RELEASE_0_2_LEVEL).filter_map(|(key, item)| {
            let key = key.bytes();
            let ((log, position), start) = (parse_task(&key)?, inline(item).try_into().ok()?);
            let view = self.changeable_log(log)?;
            let values = view.key_values_from(u64::from_le_bytes(start));
            let mut read: BatchRead =
                values.take_while(|value| value.content.last.position <= position).collect();
            let (log, wanted) = (Bytes::copy_from_slice(log.0), std::mem::take(&mut read.wanted));
            Some(MergeTask { log, position, revision: item.mod_revision, read, wanted })
        })
    }
}

impl MergeTask {
    /// Returns the log's name.
    pub fn log(&self) -> &Bytes {
        &self.log
    }

    /// Returns the command that merges the group, given the values of the reads that were `wanted`.
    pub fn merge(&self, values: &[Bytes]) -> Result<Command, BatchError> {
        let batches =
            self.read.finish(&mut values.iter().cloned()).or(Err(BatchError::Messages))?;
        let [(first, _), _, ..] = batches[..] else { return Ok(self.skip()) };
        let batches = batches.iter().map(|(info, batch)| (info.position, info.time_ms, &batch[..]));
        Ok(self.command(&merge_batches(&batches.collect::<Vec<_>>())?, first.position))
    }

    /// Returns the command that ends the task, and leaves the group as it is.
    pub fn skip(&self) -> Command {
        self.command(&[], 0)
    }

    fn command(&self, value: &[u8], start: u64) -> Command {
        let key = LogKeys(&self.log).batch(self.position);
        command(LogOpcode::Merge, &key, value, [start, self.revision, 0])
    }
}
