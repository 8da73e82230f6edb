//! Executes the operations on logs.
//!
//! Invariants:
//! - The root exists exactly while another key in the range does, and every key of a log only while
//!   its head does.
//! - The batches of a log ascend without overlapping, and each is followed by its mark.
//! - A log has a timer exactly if it is [due](LogView::due_ms) at some time.
//! - An operation that deletes many keys does so last, and may pause. When it is executed again, it
//!   changes nothing before that delete.
//!
//! Consecutive small batches form a merge *group*. An append that does not fit into the current
//! group stores a merge task for that group, and the leader then merges the group into one batch.
//! The limits below are part of the format.

use protocol::{Batch, Expiry, LogRetention, RetentionChange};

use engine::bytes_reader::length_u32;
use engine::tree::Hint;

use super::Execution;
use crate::budget::Progress;
use crate::counters::copied_position_limit;
use crate::item::NewValue;
use crate::keys::{DeleteSet, Keys};
use crate::level::RELEASE_0_2_LEVEL;
use crate::log_format::{Cursor, Head, LOG_KEYS, LogKey, LogKeys, Mark, Part};
use crate::log_view::{BatchRef, LogView};
use crate::operation::{LocatedOperation, LogOpcode, LogOperation};
use crate::outcome::AbortReason;
use crate::rbac::Record;

mod cursors;
mod deletion;

pub(crate) use cursors::{advanced_cursor, repeated_advance};

/// A batch of this size or more is never merged, because the memory for its keys is only about 1%
/// of its size on disk.
const LARGE_BATCH_BYTES: u32 = 32 << 10;
const GROUP_BATCHES_MAX: u64 = 512;
const GROUP_BYTES_MAX: u64 = 256 << 10;
/// A group spans at most this fraction (1/N) of a retention limit, because retention deletes whole
/// batches.
const GROUP_RETENTION_DIVISOR: u64 = 8;
/// While a log has this many tasks, an append that would add another must wait.
const TASKS_MAX: u64 = 64;

type Executed<T = ()> = Result<T, AbortReason>;

/// Returns an upper bound on the number of keys that an operation deletes. Operations that delete
/// only a few keys are not counted.
pub(super) fn deleted_keys_max(keys: &Keys, operation: &LogOperation<'_>, now_ms: u64) -> u64 {
    let (log, [first, ..]) = (operation.target().0, operation.arguments);
    let [start, end] = log.all();
    let below = |position| keys.count(&start, Some(&log.batch(position)));
    match operation.opcode {
        LogOpcode::Trim => below(first),
        LogOpcode::Expire => {
            LogView::open(keys, log).map_or(0, |it| below(it.retained_from(now_ms)))
        }
        // A retain also applies its new limits, which may delete most of the log.
        LogOpcode::Delete | LogOpcode::Retain | LogOpcode::Limit => keys.count(&start, Some(&end)),
        LogOpcode::Append
        | LogOpcode::Open
        | LogOpcode::OpenAt
        | LogOpcode::SaveFingerprint
        | LogOpcode::Advance
        | LogOpcode::Move
        | LogOpcode::Forget
        | LogOpcode::BeginRestore
        | LogOpcode::RestoreBatch
        | LogOpcode::RestoreCursor
        | LogOpcode::FinishRestore
        | LogOpcode::Merge => 0,
    }
}

impl Execution<'_, '_> {
    pub(super) fn execute_log(
        &mut self,
        placed: &LocatedOperation<'_>,
        operation: &LogOperation<'_>,
    ) -> Executed<Progress> {
        let (log, [first, second, third]) = (operation.target().0, operation.arguments);
        if operation.opcode == LogOpcode::Delete {
            return self.delete_log(placed, log, first != 0);
        }
        let (stored, due_ms) =
            self.view(log).map_or((None, None), |it| (Some(it.head), it.due_ms()));
        match operation.opcode {
            LogOpcode::Append => self.append(placed, operation, stored)?,
            LogOpcode::Open | LogOpcode::OpenAt => self.open_cursor(operation, stored)?,
            LogOpcode::Advance => self.advance_cursor(operation)?,
            LogOpcode::Move => self.move_consumer(operation, stored)?,
            LogOpcode::Forget => self.forget_cursor(operation, stored),
            LogOpcode::SaveFingerprint => self.save_fingerprint(operation, stored)?,
            LogOpcode::Trim => self.trim(log, first)?,
            LogOpcode::Retain | LogOpcode::Limit => {
                let unless_kept = |bit, limit| (third & bit == 0).then_some(limit);
                let change = RetentionChange {
                    age_ms: unless_kept(1, first),
                    bytes: unless_kept(2, second),
                };
                let head = self.create_log(log, stored)?;
                self.put_head(log, Head { retention: change.applied_to(head.retention), ..head });
            }
            LogOpcode::Delete => unreachable!("a delete is executed above"),
            LogOpcode::BeginRestore => {
                // The restored log has the positions and the consumers that a marker stands for.
                if let Some(marker) = stored.filter(|head| head.is_marker) {
                    self.remove_marker(log, marker);
                }
                let head = self.create_log(log, stored.filter(|head| !head.is_marker))?;
                self.put_head(log, Head { is_restoring: true, ..head });
            }
            LogOpcode::RestoreBatch => {
                let head = self.check_restore(operation, stored)?;
                self.add_batch(placed, operation, head, second)?;
            }
            LogOpcode::RestoreCursor => {
                self.check_restore(operation, stored)?;
                self.put_cursor(operation, Cursor { progress: second, ..Cursor::default() })?;
            }
            LogOpcode::FinishRestore => self.finish_restore(operation, stored, second, third)?,
            LogOpcode::Expire => self.expire_log(log),
            LogOpcode::Merge => self.merge(placed, operation),
        }
        let Some(view) = self.view(log) else { return Ok(Progress::Whole) };
        let deleted = view.deleted();
        self.move_timer(log, due_ms, view.due_ms());
        if !matches!(operation.opcode, LogOpcode::Trim | LogOpcode::Expire) {
            return Ok(Progress::Whole);
        }
        let bounds = [0, deleted + 1];
        Ok(self.delete_ranges(
            placed,
            &[bounds.map(|it| log.task(it)), bounds.map(|it| log.batch(it))],
        ))
    }

    fn delete_ranges(&mut self, placed: &LocatedOperation<'_>, ranges: &[[LogKey; 2]]) -> Progress {
        let is_whole = |[start, end]: &[LogKey; 2]| {
            self.delete_unlimited(placed, start, Some(end)) == Progress::Whole
        };
        if ranges.iter().all(is_whole) { Progress::Whole } else { Progress::Part }
    }

    fn view(&self, log: LogKeys<'_>) -> Option<LogView<'_>> {
        let keys = self.edit.keys();
        keys.item(LOG_KEYS).and_then(|_| LogView::open(keys, log))
    }

    /// Returns whether the cluster's feature level has the rules and formats of release 0.2.0.
    fn has_level_13(&self) -> bool {
        self.transaction.level >= RELEASE_0_2_LEVEL
    }

    /// Returns the log's head, and creates the log if it does not exist. Fails while the log is being
    /// restored.
    fn create_log(&mut self, log: LogKeys<'_>, stored: Option<Head>) -> Executed<Head> {
        let head = match stored {
            Some(head) if head.is_restoring => return Err(AbortReason::LogRestoring),
            Some(head) if !head.is_marker => return Ok(head),
            Some(marker) => {
                self.copy_consumers(log, marker, log, |_| true);
                self.remove_marker(log, marker);
                marker
            }
            None => {
                self.create_root()?;
                Head::default()
            }
        };
        let head = Head { id: self.edit.revision(), is_marker: false, ..head };
        self.put_head(log, head);
        Ok(head)
    }

    fn create_root(&mut self) -> Executed {
        if self.edit.keys().item(LOG_KEYS).is_none() {
            // Once a log exists, range requests end before `LOG_KEYS`. Application keys beyond that
            // point would become invisible.
            let (keys, end) = (self.edit.keys(), self.edit.store().records_end());
            if keys.range(LOG_KEYS, end).any(|(key, _)| Record::of(&key.bytes()).is_none()) {
                return Err(AbortReason::LogRangeInUse);
            }
            self.put_inline(LOG_KEYS, &[]);
        }
        Ok(())
    }

    fn append(
        &mut self,
        placed: &LocatedOperation<'_>,
        operation: &LogOperation<'_>,
        stored: Option<Head>,
    ) -> Executed {
        let (log, [has_last, last, _]) = (operation.target().0, operation.arguments);
        let head = self.create_log(log, stored)?;
        if has_last != 0 && LogView::with_head(self.edit.keys(), log, head).last() != last {
            return Err(AbortReason::LogChanged);
        }
        let first = self.add_batch(placed, operation, head, self.edit.ms())?;
        self.first_position.get_or_insert(first);
        Ok(())
    }

    /// Stores a batch and its mark at the end of a log that exists. Returns its first position.
    fn add_batch(
        &mut self,
        placed: &LocatedOperation<'_>,
        operation: &LogOperation<'_>,
        head: Head,
        time_ms: u64,
    ) -> Executed<u64> {
        let (log, position) = (operation.target().0, operation.highest_position());
        let view = LogView::with_head(self.edit.keys(), log, head);
        let summary = Batch::open(operation.value).expect("the operation is valid").summary();
        let last = view.last_batch();
        let first = position.saturating_sub(summary.extent);
        if first <= last.map_or(view.deleted(), |batch| batch.position) {
            // The leader may have assigned an append's position before a restore raised the counter.
            let is_restored = view.is_restoring();
            return Err(if is_restored { AbortReason::BadPosition } else { AbortReason::LogBusy });
        }
        let before = last.map_or_default(|batch| batch.mark);
        let bytes = length_u32(operation.value.len());
        let mut mark = Mark {
            first,
            time_ms: time_ms.max(before.time_ms),
            messages_end: before.messages_end.saturating_add(summary.count),
            bytes_end: before.bytes_end.saturating_add(bytes.into()),
            group: if bytes < LARGE_BATCH_BYTES { position } else { 0 },
            messages: u32::try_from(summary.count).expect("a message takes at least one byte"),
            bytes,
        };
        let group =
            Some(before.group).filter(|group| *group != 0).and_then(|group| view.batch_from(group));
        if let Some((start, last)) = group.zip(last) {
            let (batches, start_position) =
                (view.count_batches_from(start.position), start.position);
            if mark.group != 0 && batches < GROUP_BATCHES_MAX && fits_group(&view, &start, &mark) {
                mark.group = start_position;
            } else if batches > 1 {
                let [tasks, end] = log.tasks();
                if !view.is_restoring() && self.edit.keys().count(&tasks, Some(&end)) >= TASKS_MAX {
                    return Err(AbortReason::LogBusy);
                }
                self.put_inline(&log.task(last.position), &start_position.to_le_bytes());
            }
        }
        self.edit.put(
            operation.key,
            self.transaction.hint,
            self.new_value(placed, operation.value),
        );
        self.put_inline(&log.mark(position), &mark.encode());
        Ok(first)
    }

    /// Replaces a group with its merged batch. If a trim has shortened the group since the leader
    /// read it, the task stays, and the leader reads the rest again.
    fn merge(&mut self, placed: &LocatedOperation<'_>, operation: &LogOperation<'_>) {
        let (log, Part::Batch(position)) = operation.target() else { return };
        let ([start, revision, _], task) = (operation.arguments, log.task(position));
        if self.edit.keys().item(&task).is_none_or(|item| item.mod_revision != revision) {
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

    /// Fails if a later message could get a position below `position`.
    fn check_reached(&self, log: LogKeys<'_>, position: u64) -> Executed {
        let last = self.transaction.locks.grants.max(self.view(log).map_or(0, |view| view.last()));
        if position <= last + 1 { Ok(()) } else { Err(AbortReason::FuturePosition) }
    }

    /// Raises the floor, and marks the batches below it as deleted.
    fn trim(&mut self, log: LogKeys<'_>, before: u64) -> Executed {
        // Reject a future position: a delayed retry of that trim would discard the messages that
        // were appended in the meantime.
        self.check_reached(log, before)?;
        let Some(view) = self.view(log) else { return Ok(()) };
        if view.is_restoring() {
            return Err(AbortReason::LogRestoring);
        }
        let floor = before.min(view.last() + 1);
        if floor > view.beginning() {
            self.put_head(log, Head { floor, ..view.head_from(floor) });
        }
        Ok(())
    }

    /// Marks the batches that exceed the retention limits as deleted.
    fn expire_log(&mut self, log: LogKeys<'_>) {
        let Some(view) = self.view(log) else { return };
        let head = view.head_from(view.retained_from(self.edit.ms()));
        if head != view.head {
            self.put_head(log, head);
        }
    }

    fn move_timer(&mut self, log: LogKeys<'_>, before_ms: Option<u64>, after_ms: Option<u64>) {
        if before_ms == after_ms {
            return;
        }
        if let Some(due_ms) = before_ms {
            self.edit.delete(&log.timer(due_ms));
        }
        if let Some(due_ms) = after_ms {
            self.put_inline(&log.timer(due_ms), &[]);
        }
    }

    /// Fails unless the operation belongs to the log's unfinished restore, and may raise the counter
    /// of positions as far as it does. Returns the log's head.
    fn check_restore(&self, operation: &LogOperation<'_>, stored: Option<Head>) -> Executed<Head> {
        let [id, ..] = operation.arguments;
        let head = stored.filter(|it| it.is_restoring && it.id == id).ok_or(AbortReason::Fenced)?;
        let (position, counter) = (operation.highest_position(), self.transaction.locks.grants);
        let is_allowed = position <= counter.max(self.edit.revision())
            || position < copied_position_limit(self.edit.ms());
        if is_allowed { Ok(head) } else { Err(AbortReason::BadPosition) }
    }

    fn finish_restore(
        &mut self,
        operation: &LogOperation<'_>,
        stored: Option<Head>,
        deleted: u64,
        floor: u64,
    ) -> Executed {
        let (log, head) = (operation.target().0, self.check_restore(operation, stored)?);
        let view = LogView::with_head(self.edit.keys(), log, head);
        let is_in_order = match view.batch_from(0) {
            Some(first) => deleted < first.mark.first && floor <= first.position,
            None => floor <= deleted + 1,
        };
        if !is_in_order {
            return Err(AbortReason::BadPosition);
        }
        let restored_ms = self.edit.ms();
        self.put_head(log, Head { deleted, floor, is_restoring: false, restored_ms, ..head });
        Ok(())
    }

    fn put_head(&mut self, log: LogKeys<'_>, head: Head) {
        let head =
            if self.has_level_13() { head } else { Head { deleted_ms: 0, restored_ms: 0, ..head } };
        self.put_inline(&log.head(), &head.encode());
    }

    fn put_inline(&mut self, key: &[u8], value: &[u8]) {
        self.put_expiring(key, value, Expiry::Never);
    }

    /// Puts a value that is not in the entry. It is inline, so its location is never read.
    fn put_expiring(&mut self, key: &[u8], value: &[u8], end: Expiry) {
        let value = self.transaction.source.new_value(0, value, engine::crc(value));
        self.edit.put(key, Hint::NONE, NewValue { end: Some(end), ..value });
    }
}

/// Returns whether the group that begins with `start` has room for the batch of `mark`.
fn fits_group(view: &LogView<'_>, start: &BatchRef<'_>, mark: &Mark) -> bool {
    let LogRetention { age_ms, bytes } = view.head.retention;
    let share = |limit| if limit == 0 { u64::MAX } else { limit / GROUP_RETENTION_DIVISOR };
    mark.bytes_since(&start.mark) <= GROUP_BYTES_MAX.min(share(bytes))
        && mark.time_ms.saturating_sub(start.mark.time_ms) <= share(age_ms)
}
