//! Finds logs, and the commands that the leader must propose for them.

use bytes::Bytes;

use super::State;
use crate::command::Command;
use crate::level::{LOG_LEVEL, RELEASE_0_2_LEVEL};
use crate::log_format::{LOG_KEYS, LogKey, LogKeys, MARKERS, TIMERS, first_name_key, parse_timer};
use crate::log_view::{LogView, log_horizon};
use crate::operation::{LogOpcode, OperationWriter, Operations};
use crate::rbac::RESERVED_KEYS;
use crate::store::Store;
use crate::transaction::{CONVERTED_BATCHES_MAX, advanced_cursor};

mod extents;
mod merges;
mod prefixes;

pub use merges::MergeTask;
pub use prefixes::DeletedLog;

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
        self.store.keys.item(LOG_KEYS).and_then(|_| LogView::open(&self.store, LogKeys(name)))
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
        existing_logs(&self.store, start, end)
    }

    /// Describes the cursor advance with which a transaction starts, if its epoch is current.
    pub fn cursor_advance(&self, operations: Operations<'_>) -> Option<CursorAdvance> {
        let (cursor, sequence) = advanced_cursor(&self.store, operations)?;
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

    /// Returns the command that a log needs at the time `now_ms`, apart from retention and releases,
    /// and about how many batches it processes. It converts batches that are keys, or forgets idle
    /// producers without a name.
    pub fn log_upkeep(&self, log: &LogView<'_>, now_ms: u64) -> Option<(Command, usize)> {
        let (opcode, batches) = if self.level < RELEASE_0_2_LEVEL {
            return None;
        } else if !log.head.is_converted {
            let batches = usize::try_from(log.count_batch_keys_from(0)).unwrap_or(usize::MAX);
            (LogOpcode::Convert, batches.min(CONVERTED_BATCHES_MAX))
        } else {
            log.has_expired_producer(now_ms).then_some((LogOpcode::Expire, 0))?
        };
        Some((command(opcode, &log.log().head(), &[], [0; 3]), batches))
    }

    /// An earlier release restores the keys of logs as ordinary keys, so they can exist at a feature
    /// level at which no member can apply an operation on them.
    fn changeable_log(&self, log: LogKeys<'_>) -> Option<LogView<'_>> {
        self.log(log.0).filter(|_| self.level >= LOG_LEVEL)
    }
}

/// Counts the keys that an import or a restore would mix with its own: those of applications, and
/// those of logs unless only markers are left.
pub(super) fn count_application_keys(store: &Store) -> u64 {
    let keys = &store.keys;
    let [start, end] = bounds(MARKERS);
    let has_only_markers = keys.item(LOG_KEYS).is_some()
        && keys.count(&start, Some(&end)) > 0
        && existing_logs(store, &[], None).next().is_none();
    keys.count(b"", Some(if has_only_markers { LOG_KEYS } else { RESERVED_KEYS }))
}

fn existing_logs<'a>(
    store: &'a Store,
    start: &[u8],
    end: Option<&[u8]>,
) -> impl Iterator<Item = LogView<'a>> + use<'a> {
    let (mut start, end) = (first_name_key(start), first_name_key(end.unwrap_or(&[0xff])));
    let keys = &store.keys;
    let has_root = keys.item(LOG_KEYS).is_some();
    let views = std::iter::from_fn(move || {
        let (key, _) = keys.range(&start, Some(&end)).next().filter(|_| has_root)?;
        let key = key.bytes();
        let (log, _) = LogKeys::split(key.strip_prefix(LOG_KEYS)?)?;
        [_, start] = log.all();
        LogView::open(store, log)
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
