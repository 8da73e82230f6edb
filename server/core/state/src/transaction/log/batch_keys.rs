//! Stores batches as keys, as release 0.1.6 does, and converts them into extents.
//!
//! Below feature level 13, consecutive small batches form a merge *group*, within the limits of an
//! extent. An append that does not fit into the current group stores a merge task for that group,
//! and the leader then merges the group into one batch.
//!
//! From level 13 on, nothing is merged. A log's batches move into extents, oldest first, and its
//! appends remain keys until no other batch is one.

use engine::tree::Hint;

use super::{Executed, Execution};
use crate::item::NewValue;
use crate::keys::DeleteSet;
use crate::log_format::{Head, LogKeys, Mark, Part};
use crate::log_view::LogView;
use crate::logs::{EXTENT_BATCHES_MAX, LARGE_BATCH_BYTES, NewBatch, is_within_limits};
use crate::operation::{LocatedOperation, LogOperation};
use crate::outcome::AbortReason;

/// While a log has this many tasks, an append that would add another must wait.
const TASKS_MAX: u64 = 64;
/// The number of batches that one command of the leader converts.
pub(crate) const CONVERTED_BATCHES_MAX: usize = 2_048;
/// A conversion also ends at this size, because a backup agent buffers all batches of a revision.
const CONVERTED_BYTES_MAX: u64 = 32 << 20;
/// The number of batches that an append converts, so that no producer outruns the conversion.
const CONVERTED_PER_APPEND: usize = 4;

impl Execution<'_, '_> {
    /// Stores a batch and its mark at the end of a log.
    pub(super) fn put_batch_keys(
        &mut self,
        operation: &LogOperation<'_>,
        head: Head,
        mut mark: Mark,
        value: NewValue<'_>,
    ) -> Executed {
        let (log, position) = (operation.log(), operation.highest_position());
        if !self.has_level_13() {
            mark.group = self.join_group(log, head, position, &mark)?;
        }
        self.edit.put(operation.key, self.transaction.hint, value);
        self.put_inline(&log.mark(position), &mark.encode());
        Ok(())
    }

    /// Replaces a group with its merged batch. If a trim has shortened the group since the leader
    /// read it, the task stays, and the leader reads the rest again.
    pub(super) fn merge(&mut self, placed: &LocatedOperation<'_>, operation: &LogOperation<'_>) {
        let (log, Part::Batch(position)) = operation.target() else { return };
        let ([start, revision, _], task) = (operation.arguments, log.task(position));
        if self.has_level_13()
            || self.edit.keys().item(&task).is_none_or(|item| item.mod_revision != revision)
        {
            return;
        }
        if !operation.value.is_empty() {
            let Some(view) = self.view(log) else { return };
            let mark = |at| view.batch_from(at).filter(|it| it.position == at).map(|it| it.mark);
            let Some((first, last)) = mark(start).zip(mark(position)) else { return };
            let total = |total: u64| u32::try_from(total).unwrap_or(u32::MAX);
            let merged = Mark {
                first: first.first,
                group: 0,
                messages: total(last.messages_after(&first).saturating_add(first.messages.into())),
                bytes: total(last.bytes_since(&first)),
                ..last
            };
            let start = log.batch(start);
            self.visited.0 +=
                self.edit.delete_first(DeleteSet::Range(&start, Some(operation.key)), u64::MAX);
            self.edit.put(operation.key, Hint::NONE, self.new_value(placed, operation.value));
            self.put_inline(&log.mark(position), &merged.encode());
        }
        self.edit.delete(&task);
    }

    /// Advances the conversion of a log before an append. Returns the log's head.
    pub(super) fn convert_for_append(&mut self, log: LogKeys<'_>, head: Head) -> Head {
        if self.has_level_13() { self.convert(log, head, CONVERTED_PER_APPEND) } else { head }
    }

    /// Moves up to `batches_max` batches from keys into extents. Returns the log's head.
    pub(super) fn convert(&mut self, log: LogKeys<'_>, head: Head, batches_max: usize) -> Head {
        if head.is_converted {
            return head;
        }
        let view = LogView::with_head(self.edit.store(), log, head);
        let mut keys = view.batch_keys_from(0).map(|(it, item)| NewBatch {
            position: it.position,
            mark: it.mark,
            value: item.value.clone(),
            spans: &[],
            timestamp_ms: it.mark.time_ms,
        });
        let (mut batches, mut bytes) = (Vec::new(), 0);
        while batches.len() < batches_max
            && bytes < CONVERTED_BYTES_MAX
            && let Some(batch) = keys.next()
        {
            bytes += u64::from(batch.mark.bytes);
            batches.push(batch);
        }
        let end = keys.next().map(|next| next.position);
        drop(keys);
        let revision = self.edit.revision();
        for batch in batches {
            self.edit.logs().append(log, head, batch, revision);
        }
        let bounds = [0, end.unwrap_or(u64::MAX)];
        for [start, end] in [bounds.map(|it| log.task(it)), bounds.map(|it| log.batch(it))] {
            self.visited.0 +=
                self.edit.delete_first(DeleteSet::Range(&start, Some(&end)), u64::MAX);
        }
        let head = Head { is_converted: end.is_none(), ..head };
        if head.is_converted {
            self.put_head(log, head);
        }
        head
    }

    /// Returns the group of the next batch, and stores a task if that batch closes the current one.
    fn join_group(
        &mut self,
        log: LogKeys<'_>,
        head: Head,
        position: u64,
        mark: &Mark,
    ) -> Executed<u64> {
        let view = LogView::with_head(self.edit.store(), log, head);
        let own = if mark.bytes < LARGE_BATCH_BYTES { position } else { 0 };
        let Some(last) = view.last_batch().filter(|last| last.mark.group != 0) else {
            return Ok(own);
        };
        let Some(start) = view.batch_from(last.mark.group) else { return Ok(own) };
        let batches = view.count_batch_keys_from(start.position);
        let (bytes, span_ms) =
            (mark.bytes_since(&start.mark), mark.time_ms.saturating_sub(start.mark.time_ms));
        if own != 0
            && batches < EXTENT_BATCHES_MAX.into()
            && is_within_limits(bytes, span_ms, head.retention)
        {
            return Ok(start.position);
        }
        if batches > 1 {
            let [tasks, end] = log.tasks();
            if !view.is_restoring() && self.edit.keys().count(&tasks, Some(&end)) >= TASKS_MAX {
                return Err(AbortReason::LogBusy);
            }
            self.put_inline(&log.task(last.position), &start.position.to_le_bytes());
        }
        Ok(own)
    }
}
