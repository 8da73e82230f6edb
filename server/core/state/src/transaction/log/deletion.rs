//! Deletes logs, and keeps the *markers* of logs that do not exist.
//!
//! A marker is a head that records the last position of a deleted log, so that readers learn that
//! they have missed messages. It also holds the consumers that had unread messages, and those that
//! wait for the log. A log that is created again continues from its marker.
//!
//! Invariants:
//! - Each marker is in exactly one [queue](MarkerQueue), under the revision in its head.
//! - A queue stays within its limit, which is part of the format.
//! - The horizon is at least the last position of every evicted marker.

use protocol::{CursorKind, prefix_log_name};

use super::{Executed, Execution};
use crate::budget::Progress;
use crate::keys::DeleteSet;
use crate::log_format::{Cursor, Head, LOG_KEYS, LogKeys, MarkerQueue, horizon_key, parse_queued};
use crate::log_view::{LogView, log_horizon};
use crate::operation::{LocatedOperation, LogOpcode};
use crate::outcome::AbortReason;
use crate::rbac::RESERVED_KEYS;
use crate::topic_names::partition_companions;

/// The limit of each queue of deleted logs.
const DELETED_MARKERS_MAX: u64 = 1_000;
/// The number of missing logs that consumers can wait for. Beyond it, the oldest ones are fenced.
const AWAITED_MARKERS_MAX: u64 = 10_000;

impl Execution<'_, '_> {
    pub(super) fn delete_log(
        &mut self,
        placed: &LocatedOperation<'_>,
        log: LogKeys<'_>,
        keeps_available: bool,
    ) -> Executed<Progress> {
        if self.edit.keys().item(LOG_KEYS).is_none() {
            return Ok(Progress::Whole);
        }
        if let Some(view) = self.view(log).filter(LogView::exists) {
            if keeps_available && !view.is_restoring() {
                return Err(AbortReason::LogExists);
            }
            if !view.is_restoring() && self.is_protected_partition(log) {
                return Err(AbortReason::LogIsPartition);
            }
            let (due_ms, head) = (view.timer_ms(), view.head_from(u64::MAX));
            let Head { deleted, deleted_ms, .. } = head;
            let has_had_messages = view.last() > 0 && !view.is_restoring();
            self.move_timer(log, due_ms, None);
            if deleted > 0 && self.has_level_13() {
                let (name, is_marker, is_inherited) = (log.marker_name(), true, true);
                self.copy_consumers(log, head, LogKeys(&name), |position| position <= deleted);
                self.put_marker(
                    log,
                    Head { deleted, is_marker, is_inherited, deleted_ms, ..Head::default() },
                );
            }
            if has_had_messages && self.has_level_13() {
                self.record_prefix_deletes(log, deleted);
            }
            self.edit.delete(&log.head());
            let revision = self.edit.revision();
            self.edit.logs().delete(log, head.id, revision);
        }
        let progress = self.delete_ranges(placed, &[log.tasks(), log.all()]);
        if progress == Progress::Whole {
            self.delete_unused_root();
        }
        Ok(progress)
    }

    /// Returns whether the log is a partition of a topic, and no restore is about to replace it.
    fn is_protected_partition(&self, log: LogKeys<'_>) -> bool {
        let exists = |name: &Vec<u8>| self.view(LogKeys(name)).is_some_and(|it| it.exists());
        let mut operations = self.transaction.operations.log_operations();
        self.has_level_13()
            && partition_companions(log.0).is_some_and(|names| names.iter().all(exists))
            && !operations.any(|it| it.opcode == LogOpcode::BeginRestore && it.name() == log.0)
    }

    /// Records the last position of a deleted log for each of its prefixes that has consumers. They
    /// then need neither its marker nor the horizon, which all names share.
    fn record_prefix_deletes(&mut self, log: LogKeys<'_>, deleted: u64) {
        for length in 0..=log.0.len() {
            let name = prefix_log_name(&log.0[..length]);
            let view = self
                .edit
                .keys()
                .item(&LogKeys(&name).head())
                .and_then(|_| self.view(LogKeys(&name)));
            if let Some(view) = view.filter(|view| view.consumed_prefix().is_some()) {
                let cursor =
                    Cursor { progress: deleted.max(view.prefix_deletes().0), ..Cursor::default() };
                self.put_inline(&LogKeys(&name).prefix_deletes(), &cursor.encode());
            }
        }
    }

    /// Stores a marker at the end of the queue that its consumers determine, or removes it if it has
    /// nothing to record.
    pub(super) fn put_marker(&mut self, log: LogKeys<'_>, marker: Head) {
        let view = LogView::with_head(self.edit.store(), log, marker);
        let lowest = view.cursors(CursorKind::Consumer, &[]).map(|(_, it)| it.progress).min();
        let (queue, limit) = match lowest {
            None if marker.deleted == 0 => {
                self.remove_marker(log, marker);
                return self.delete_unused_root();
            }
            None => (MarkerQueue::Deleted, DELETED_MARKERS_MAX),
            Some(position) if position <= marker.deleted => {
                (MarkerQueue::Missed, DELETED_MARKERS_MAX)
            }
            Some(_) => (MarkerQueue::Awaited, AWAITED_MARKERS_MAX),
        };
        self.dequeue_marker(log, marker);
        let [start, end] = queue.bounds();
        if self.edit.keys().count(&start, Some(&end)) >= limit {
            self.evict_oldest(&start, &end);
        }
        let id = self.edit.revision();
        self.put_head(LogKeys(&log.marker_name()), Head { id, ..marker });
        self.put_inline(&log.queued(queue, id), &[]);
    }

    /// Deletes a marker with its consumers.
    pub(super) fn remove_marker(&mut self, log: LogKeys<'_>, marker: Head) {
        self.dequeue_marker(log, marker);
        let [start, end] = LogKeys(&log.marker_name()).all();
        self.visited.0 += self.edit.delete_first(DeleteSet::Range(&start, Some(&end)), u64::MAX);
    }

    fn dequeue_marker(&mut self, log: LogKeys<'_>, marker: Head) {
        for queue in MarkerQueue::ALL {
            self.edit.delete(&log.queued(queue, marker.id));
        }
    }

    /// Copies consumers from a log to its marker, which fences them, or back. `head` is that of the
    /// source, and `is_kept` selects consumers by their position.
    pub(super) fn copy_consumers(
        &mut self,
        log: LogKeys<'_>,
        head: Head,
        target: LogKeys<'_>,
        is_kept: impl Fn(u64) -> bool,
    ) {
        let view = LogView::with_head(self.edit.store(), log, head);
        let consumers: Vec<_> = view.cursors(CursorKind::Consumer, &[]).collect();
        for (name, cursor) in consumers {
            // Position 0 means the beginning, and would never be reported as missed.
            let progress = cursor.progress.max(1);
            let cursor =
                if head.is_marker { cursor } else { Cursor { progress, ..Cursor::default() } };
            if is_kept(progress) {
                self.put_inline(&target.cursor(CursorKind::Consumer, &name), &cursor.encode());
            }
        }
    }

    fn evict_oldest(&mut self, start: &[u8], end: &[u8]) {
        let Some((key, _)) = self.edit.keys().range(start, Some(end)).next() else { return };
        let key = key.to_vec();
        self.edit.delete(&key);
        let Some(log) = parse_queued(&key) else { return };
        let Some(marker) = self.view(log).map(|it| it.head).filter(|it| it.is_marker) else {
            return;
        };
        // A reader of a prefix also needs the revision of an eviction that does not raise the horizon.
        if marker.deleted > 0 {
            let horizon = marker.deleted.max(log_horizon(self.edit.keys()));
            self.put_inline(&horizon_key(), &horizon.to_le_bytes());
        }
        self.remove_marker(log, marker);
    }

    fn delete_unused_root(&mut self) {
        if self.edit.keys().count(LOG_KEYS, Some(RESERVED_KEYS)) == 1 {
            self.edit.delete(LOG_KEYS);
        }
    }
}
