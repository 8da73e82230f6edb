//! Applies the heads of logs to the records of a fold.
//!
//! A trim or a delete changes only a log's head, and no change deletes the batches that were not
//! keys. The fold must therefore know a changed head before the batches, which precede it. It sorts
//! a copy of that change in front of them.

use std::collections::BTreeMap;

use bytes::Bytes;
use state::LogRecord;

use crate::format::changes::Change;
use crate::format::{KeyRecord, Record};
use crate::logs::log_id_of;

/// Drops the batches that a log no longer has, and marks the logs that lack batches.
#[derive(Default)]
pub(super) struct LogFilter {
    /// The last log whose head has changed since the base.
    log: Bytes,
    /// The ID and the last deleted position of that log, or `None` if it is deleted.
    head: Option<(u64, u64)>,
    /// The last missing position of each log with a gap, by its name and ID.
    gaps: BTreeMap<Bytes, BTreeMap<u64, u64>>,
    /// The logs so far that lack messages because of a gap.
    pub(super) incomplete: Vec<Bytes>,
}

impl LogFilter {
    /// Records a gap between the base and the revision of the fold.
    pub(super) fn add_gap(&mut self, log: &[u8], id: u64, position: u64) {
        let last = self.gaps.entry(Bytes::copy_from_slice(log)).or_default().entry(id).or_default();
        *last = position.max(*last);
    }

    /// Records the gap that a head in the base shows, even if a change replaces that head.
    pub(super) fn observe_base(&mut self, record: &Record) {
        if let Record::Key(it) = record
            && let Some((log, LogRecord::Head { id, floor, is_restoring: true, .. })) =
                LogRecord::decode(&it.key, &it.value)
        {
            self.add_gap(log, id, floor);
        }
    }

    /// Takes the last change of the head of the log whose records follow.
    pub(super) fn set_head(&mut self, change: &Change) {
        let (_, key) = change.position();
        self.log = Bytes::copy_from_slice(LogRecord::log_of_head(&key).unwrap_or_default());
        self.head = if let Change::Put(head) = change
            && let Some((_, LogRecord::Head { id, deleted, .. })) =
                LogRecord::decode(&head.key, &head.value)
        {
            Some((id, deleted))
        } else {
            None
        };
    }

    /// Returns the record that the fold has instead of `record`, if any.
    pub(super) fn apply(&mut self, record: Record) -> Option<Record> {
        let Record::Key(it) = &record else { return Some(record) };
        match LogRecord::decode(&it.key, &it.value) {
            Some((log, LogRecord::Batch { position } | LogRecord::Mark { position, .. }))
                if *log == *self.log =>
            {
                let is_retained = |of| self.head.is_some_and(|it| it.0 == of && it.1 < position);
                log_id_of(it).is_none_or(is_retained).then_some(record)
            }
            Some((log, LogRecord::Head { id, deleted, .. }))
                if let Some(missing) = self.last_missing(log, id).filter(|it| deleted < *it) =>
            {
                self.incomplete.push(Bytes::copy_from_slice(log));
                // A restore refuses such a log, unless the user accepts that it is omitted.
                let value =
                    LogRecord::incomplete_head(&it.value, missing).expect("the head is valid");
                Some(Record::Key(KeyRecord { value, ..it.clone() }))
            }
            _ => Some(record),
        }
    }

    /// Returns the last position of a log that the archive may lack. The gap of a forgotten log has
    /// an upper bound on its ID.
    fn last_missing(&self, log: &[u8], id: u64) -> Option<u64> {
        self.gaps.get(log)?.range(id..).map(|(_, last)| *last).max()
    }
}
