//! Finds logs, and the trims and merges that the leader must propose for them.

use bytes::Bytes;
use engine::ValueRequest;
use protocol::{BatchError, merge_batches};

use super::State;
use crate::command::Command;
use crate::keys::Keys;
use crate::level::LOG_LEVEL;
use crate::log_format::{
    LOG_KEYS, LogKey, LogKeys, MARKERS, TASKS, TIMERS, first_name_key, parse_task, parse_timer,
};
use crate::log_view::{LogView, inline, log_horizon};
use crate::operation::{LogOpcode, OperationWriter, Operations};
use crate::rbac::RESERVED_KEYS;
use crate::transaction::advanced_cursor;
use crate::value::ValueRef;

/// A group of small batches that waits to be merged.
#[derive(Clone, Debug)]
pub struct MergeTask {
    log: Bytes,
    /// The position of the group's last batch.
    position: u64,
    /// The mod revision of the task's key.
    revision: u64,
    /// The position and the time of each batch, with its value if that is inline.
    batches: Vec<(u64, u64, Option<Bytes>)>,
    /// The reads of the other values, in order.
    pub wanted: Vec<ValueRequest>,
}

/// An advance of a producer's or a consumer's cursor.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CursorAdvance {
    /// The cursor's epoch. No other cursor has it.
    pub epoch: u64,
    /// The sequence number of the advance.
    pub sequence: u64,
    /// The sequence number that the cursor accepts next.
    pub next_sequence: u64,
}

impl State {
    /// Returns the log with this name, if it exists.
    pub fn log(&self, name: &[u8]) -> Option<LogView<'_>> {
        self.log_or_marker(name).filter(LogView::exists)
    }

    /// Like [`State::log`], but also returns the marker of a log that does not exist.
    pub fn log_or_marker(&self, name: &[u8]) -> Option<LogView<'_>> {
        let keys = &self.store.keys;
        keys.item(LOG_KEYS).and_then(|_| LogView::open(keys, LogKeys(name)))
    }

    /// Returns the highest position of any deleted log whose marker has been evicted, or 0.
    pub fn log_horizon(&self) -> u64 {
        log_horizon(&self.store.keys)
    }

    /// Iterates over the logs whose names are in `start..end`; `end: None` is unbounded.
    pub fn logs<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = LogView<'a>> + use<'a> {
        existing_logs(&self.store.keys, start, end)
    }

    /// Describes the cursor advance with which a transaction starts, if its epoch is current.
    pub fn cursor_advance(&self, operations: Operations<'_>) -> Option<CursorAdvance> {
        let (cursor, sequence) = advanced_cursor(&self.store.keys, operations)?;
        Some(CursorAdvance { epoch: cursor.epoch, sequence, next_sequence: cursor.sequence })
    }

    /// Iterates over the timers of retention that are due at the time `now_ms`, each with the command
    /// that trims its log. Begins after the timer `after`, and wraps around.
    pub fn due_log_trims(
        &self,
        now_ms: u64,
        after: &[u8],
    ) -> impl Iterator<Item = (Bytes, Command)> {
        let ([start, _], end) = (bounds(TIMERS), LogKeys(&[]).timer(now_ms.saturating_add(1)));
        let middle = [after, &[0]].concat();
        let (keys, middle) = (&self.store.keys, middle.as_slice().clamp(&start[..], &end[..]));
        keys.range(middle, Some(&end)).chain(keys.range(&start, Some(middle))).filter_map(
            |(key, _)| {
                let key = key.bytes();
                let (_, log) = parse_timer(&key)?;
                self.changeable_log(log)?;
                Some((
                    Bytes::copy_from_slice(&key),
                    command(LogOpcode::Expire, &log.head(), &[], [0; 3]),
                ))
            },
        )
    }

    /// Iterates over all groups that wait to be merged, from the first log after `name` on.
    pub fn merge_tasks(&self, name: &[u8]) -> impl Iterator<Item = MergeTask> {
        let ([start, end], [_, middle]) = (bounds(TASKS), LogKeys(name).tasks());
        let keys = &self.store.keys;
        keys.range(&middle, Some(&end)).chain(keys.range(&start, Some(&middle))).filter_map(
            |(key, item)| {
                let key = key.bytes();
                let ((log, position), start) = (parse_task(&key)?, inline(item).try_into().ok()?);
                let group = u64::from_le_bytes(start)..=position;
                Some(MergeTask::new(&self.changeable_log(log)?, group, item.mod_revision))
            },
        )
    }

    /// An earlier release restores the keys of logs as ordinary keys, so they can exist at a feature
    /// level at which no member can apply an operation on them.
    fn changeable_log(&self, log: LogKeys<'_>) -> Option<LogView<'_>> {
        self.log(log.0).filter(|_| self.level >= LOG_LEVEL)
    }
}

impl MergeTask {
    fn new(view: &LogView<'_>, group: std::ops::RangeInclusive<u64>, revision: u64) -> MergeTask {
        let (mut batches, mut wanted) = (Vec::new(), Vec::new());
        for batch in view.batches_from(*group.start()).take_while(|it| group.contains(&it.position))
        {
            wanted.extend(batch.item.value_request(view.batch_key(batch.position).as_ref()));
            let value = match batch.item.value {
                ValueRef::Inline(value) => Some(Bytes::copy_from_slice(value)),
                ValueRef::At(_) => None,
            };
            batches.push((batch.position, batch.time_ms(), value));
        }
        MergeTask {
            log: Bytes::copy_from_slice(view.name()),
            position: *group.end(),
            revision,
            batches,
            wanted,
        }
    }

    /// Returns the log's name.
    pub fn log(&self) -> &Bytes {
        &self.log
    }

    /// Returns the command that merges the group, given the values of the reads that were `wanted`.
    pub fn merge(&self, values: &[Bytes]) -> Result<Command, BatchError> {
        let [(start, ..), _, ..] = self.batches[..] else { return Ok(self.skip()) };
        let mut values = values.iter();
        let batches = self.batches.iter().map(|(position, time_ms, inline)| {
            Some((*position, *time_ms, &inline.as_ref().or_else(|| values.next())?[..]))
        });
        let batches: Vec<_> = batches.collect::<Option<_>>().ok_or(BatchError::Messages)?;
        Ok(self.command(&merge_batches(&batches)?, start))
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

/// Counts the keys that an import or a restore would mix with its own: those of applications, and
/// those of logs unless only markers are left.
pub(super) fn count_application_keys(keys: &Keys) -> u64 {
    let [start, end] = bounds(MARKERS);
    let has_only_markers = keys.item(LOG_KEYS).is_some()
        && keys.count(&start, Some(&end)) > 0
        && existing_logs(keys, &[], None).next().is_none();
    keys.count(b"", Some(if has_only_markers { LOG_KEYS } else { RESERVED_KEYS }))
}

fn existing_logs<'a>(
    keys: &'a Keys,
    start: &[u8],
    end: Option<&[u8]>,
) -> impl Iterator<Item = LogView<'a>> + use<'a> {
    let (mut start, end) = (first_name_key(start), first_name_key(end.unwrap_or(&[0xff])));
    let has_root = keys.item(LOG_KEYS).is_some();
    let views = std::iter::from_fn(move || {
        let (key, _) = keys.range(&start, Some(&end)).next().filter(|_| has_root)?;
        let key = key.bytes();
        let (log, _) = LogKeys::split(key.strip_prefix(LOG_KEYS)?)?;
        [_, start] = log.all();
        LogView::open(keys, log)
    });
    views.filter(LogView::exists)
}

/// Returns the bounds of the keys in which `byte` follows [`LOG_KEYS`].
fn bounds(byte: u8) -> [LogKey; 2] {
    [byte, byte + 1].map(|byte| LOG_KEYS.iter().copied().chain([byte]).collect())
}

fn command(opcode: LogOpcode, key: &[u8], value: &[u8], arguments: [u64; 3]) -> Command {
    let mut writer = OperationWriter::default();
    writer.write_log(opcode, key, value, arguments);
    Command::Transaction { operations: writer.finish() }
}
