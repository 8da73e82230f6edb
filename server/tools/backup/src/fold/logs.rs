//! Applies the heads of logs to the records of a fold.
//!
//! A trim or a delete changes only a log's head, and no change deletes the batches that were not
//! keys. The fold must therefore know a changed head before the batches, which precede it. It sorts
//! a copy of that change in front of them.

use std::collections::BTreeMap;

use bytes::Bytes;
use state::LogRecord;

use crate::format::changes::{Change, LogGap};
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
    pub(super) fn add_gap(&mut self, gap: &LogGap) {
        let name = Bytes::copy_from_slice(&gap.log);
        let position = self.gaps.entry(name).or_default().entry(gap.id).or_default();
        *position = gap.position.max(*position);
    }

    pub(super) fn logs_with_gaps(&self) -> impl Iterator<Item = &Bytes> {
        self.gaps.keys()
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
            Some((log, LogRecord::Head { id, deleted, .. })) if self.lacks(log, id, deleted) => {
                self.incomplete.push(Bytes::copy_from_slice(log));
                // A restore refuses such a log, unless the user accepts that it is omitted.
                let value = LogRecord::unfinished_head(&it.value).expect("the head is valid");
                Some(Record::Key(KeyRecord { value, ..it.clone() }))
            }
            _ => Some(record),
        }
    }

    /// Returns whether a log may retain a batch that the archive lacks.
    fn lacks(&self, log: &[u8], id: u64, deleted: u64) -> bool {
        self.gaps.get(log).is_some_and(|gaps| gaps.range(id..).any(|(_, last)| deleted < *last))
    }
}
