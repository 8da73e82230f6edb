//! The keys of logs.
//!
//! ```text
//! LOG_KEYS                          the root, which exists while the range is in use
//! LOG_KEYS 1 time name              a timer: when retention must trim the log
//! LOG_KEYS 2 name 0 position        a task: a group of small batches to merge
//! LOG_KEYS 3 queue revision name    the place of a marker in its queue
//! LOG_KEYS 4                        the horizon: the highest position of an evicted marker
//! LOG_KEYS 5 name 0 …               the marker of a missing log: a head and consumers
//! LOG_KEYS name 0 1 position        a batch
//! LOG_KEYS name 0 1 position 0      its mark
//! LOG_KEYS name 0 2                 the head
//! LOG_KEYS name 0 3 name            a consumer
//! LOG_KEYS name 0 4 name            a named producer
//! LOG_KEYS name 0 5 epoch           a producer without a name
//! LOG_KEYS name 0 6 name            the fingerprint of a named producer
//! LOG_KEYS name 0 7                 the end of all logs when this one was restored
//! ```
//!
//! Numbers have 20 decimal digits. A name has no control character, so the key ranges of two logs
//! never overlap.

use bytes::Bytes;
use protocol::{CursorKind, KeyRange, SEQUENTIAL_DIGITS, is_log_name, key_number, position_digits};
use smallvec::SmallVec;

/// The prefix of all keys of logs. They are the last keys before the reserved ones.
pub const LOG_KEYS: &[u8] = &{
    let mut prefix = [0xff; 33];
    prefix[32] = 0xfe;
    prefix
};

/// The byte that follows [`LOG_KEYS`] in a timer.
pub(crate) const TIMERS: u8 = 1;
/// The byte that follows [`LOG_KEYS`] in a task.
pub(crate) const TASKS: u8 = 2;
/// The byte that follows [`LOG_KEYS`] in the queues of markers.
pub(crate) const MARKERS: u8 = 3;
const HORIZON: u8 = 4;
const MARKER_NAMES: u8 = 5;

const BATCHES: u8 = 1;
const HEAD: u8 = 2;
const CONSUMERS: u8 = 3;
const PRODUCERS: u8 = 4;
const UNNAMED_PRODUCERS: u8 = 5;
const FINGERPRINTS: u8 = 6;
const RESTORE_END: u8 = 7;
/// The name of the producer's cursor that records the deleted logs under a prefix. Unlike a key of
/// another kind, a cursor is restored from a backup.
const PREFIX_DELETES: &[u8] = b"deleted-logs";
/// The byte that follows the position in the key of a packed extent.
const PACKED: u8 = 1;

/// A key of a log. It is allocated only for a long name.
pub(crate) type LogKey = SmallVec<u8, 128>;

/// Builds the keys of the log with this name.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogKeys<'a>(pub(crate) &'a [u8]);

/// What a key of a log stores.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Part<'a> {
    Batch(u64),
    Mark(u64),
    Head,
    /// The name is empty for the common prefix of the producers without a name.
    Cursor(CursorKind, &'a [u8]),
    Fingerprint(&'a [u8]),
}

/// The queue in which the marker of an absent log waits for its eviction. Each queue has its own
/// limit, so that many short-lived logs do not evict a marker that a consumer needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum MarkerQueue {
    /// The log was deleted, and has no consumers.
    Deleted = 0,
    /// The log was deleted with messages that a consumer had not read.
    Missed = 1,
    /// Consumers wait for the log to be created.
    Awaited = 2,
}

impl MarkerQueue {
    pub(crate) const ALL: [MarkerQueue; 3] =
        [MarkerQueue::Deleted, MarkerQueue::Missed, MarkerQueue::Awaited];

    /// Returns the bounds of the queue's keys.
    pub(crate) fn bounds(self) -> [LogKey; 2] {
        [self as u8, self as u8 + 1].map(|queue| joined(&[&[MARKERS, queue]]))
    }
}

impl<'a> LogKeys<'a> {
    /// Decodes a key. Returns `None` for a key that has no [`Part`].
    pub(crate) fn parse(key: &'a [u8]) -> Option<(LogKeys<'a>, Part<'a>)> {
        let (log, rest) = LogKeys::split(key.strip_prefix(LOG_KEYS)?)?;
        let position = |digits| number(digits).filter(|it| i64::try_from(*it).is_ok());
        let part = match rest {
            [BATCHES, digits @ .., 0] => Part::Mark(position(digits)?),
            [BATCHES, digits @ ..] => Part::Batch(position(digits)?),
            [HEAD] => Part::Head,
            [CONSUMERS, name @ ..] if is_log_name(name) => Part::Cursor(CursorKind::Consumer, name),
            [PRODUCERS, name @ ..] if is_log_name(name) => Part::Cursor(CursorKind::Producer, name),
            [UNNAMED_PRODUCERS] => Part::Cursor(CursorKind::Producer, &[]),
            [FINGERPRINTS, name @ ..] if is_log_name(name) => Part::Fingerprint(name),
            _ => return None,
        };
        is_log_name(log.0).then_some((log, part))
    }

    /// Splits bytes that start with a name at the zero that ends it.
    pub(crate) fn split(bytes: &'a [u8]) -> Option<(LogKeys<'a>, &'a [u8])> {
        let (name, rest) = bytes.split_at(bytes.iter().position(|byte| *byte == 0)?);
        Some((LogKeys(name), &rest[1..]))
    }

    /// Returns the name under which the log's marker has its keys. It is no valid name, so quotas,
    /// lists and restores of logs do not see a marker.
    pub(crate) fn marker_name(self) -> LogKey {
        [MARKER_NAMES].iter().chain(self.0).copied().collect()
    }

    pub(crate) fn batch(self, position: u64) -> LogKey {
        joined(&[self.0, &[0, BATCHES], &position_digits(position)])
    }

    /// Returns the key that precedes a packed extent on disk. It is never in the index.
    pub(crate) fn packed(self, position: u64) -> LogKey {
        joined(&[self.0, &[0, BATCHES], &position_digits(position), &[PACKED]])
    }

    pub(crate) fn batch_key_bytes(self) -> usize {
        LOG_KEYS.len() + self.0.len() + 2 + SEQUENTIAL_DIGITS
    }

    pub(crate) fn mark(self, position: u64) -> LogKey {
        joined(&[self.0, &[0, BATCHES], &position_digits(position), &[0]])
    }

    /// Returns the key of the head, which is also the end of the batches and their marks.
    pub(crate) fn head(self) -> LogKey {
        joined(&[self.0, &[0, HEAD]])
    }

    /// Returns the key of a cursor. For an unnamed producer, the caller must still append the
    /// epoch.
    pub(crate) fn cursor(self, kind: CursorKind, name: &[u8]) -> LogKey {
        let tag = match kind {
            CursorKind::Consumer => CONSUMERS,
            CursorKind::Producer if name.is_empty() => UNNAMED_PRODUCERS,
            CursorKind::Producer => PRODUCERS,
        };
        joined(&[self.0, &[0, tag], name])
    }

    /// Returns the bounds of the named cursors of one kind.
    pub(crate) fn cursors(self, kind: CursorKind) -> [LogKey; 2] {
        let tag = if kind == CursorKind::Consumer { CONSUMERS } else { PRODUCERS };
        [tag, tag + 1].map(|tag| joined(&[self.0, &[0, tag]]))
    }

    pub(crate) fn fingerprint(self, producer: &[u8]) -> LogKey {
        joined(&[self.0, &[0, FINGERPRINTS], producer])
    }

    /// Returns the key of the highest position that a reader could have when the log's restore ended.
    pub(crate) fn restore_end(self) -> LogKey {
        joined(&[self.0, &[0, RESTORE_END]])
    }

    /// Returns the key with which the log of a prefix's consumers records the deleted logs.
    pub(crate) fn prefix_deletes(self) -> LogKey {
        self.cursor(CursorKind::Producer, PREFIX_DELETES)
    }

    /// Returns the key of the log's place in a queue of markers.
    pub(crate) fn queued(self, queue: MarkerQueue, revision: u64) -> LogKey {
        joined(&[&[MARKERS, queue as u8], &position_digits(revision), self.0])
    }

    /// Returns the bounds of the log's keys, without its timer and its tasks.
    pub(crate) fn all(self) -> [LogKey; 2] {
        [0, 1].map(|byte| joined(&[self.0, &[byte]]))
    }

    pub(crate) fn timer(self, due_ms: u64) -> LogKey {
        joined(&[&[TIMERS], &position_digits(due_ms), self.0])
    }

    /// Returns the key of the task for the group that ends at `position`.
    pub(crate) fn task(self, position: u64) -> LogKey {
        joined(&[&[TASKS], self.0, &[0], &position_digits(position)])
    }

    /// Returns the bounds of the log's tasks.
    pub(crate) fn tasks(self) -> [LogKey; 2] {
        [0, 1].map(|byte| joined(&[&[TASKS], self.0, &[byte]]))
    }
}

/// Decodes the key of a batch or a packed extent into its log, its last position, and whether it is
/// packed.
pub(crate) fn parse_value_key(key: &[u8]) -> Option<(LogKeys<'_>, u64, bool)> {
    let unpacked = key.strip_suffix(&[PACKED]);
    let (log, Part::Batch(position)) = LogKeys::parse(unpacked.unwrap_or(key))? else {
        return None;
    };
    Some((log, position, unpacked.is_some()))
}

/// Decodes the key of a timer into its time and its log.
pub(crate) fn parse_timer(key: &[u8]) -> Option<(u64, LogKeys<'_>)> {
    let rest = key.strip_prefix(LOG_KEYS)?.strip_prefix(&[TIMERS])?;
    let (digits, name) = rest.split_at_checked(SEQUENTIAL_DIGITS)?;
    is_log_name(name).then_some((number(digits)?, LogKeys(name)))
}

/// Decodes a key of a queue of markers into its log.
pub(crate) fn parse_queued(key: &[u8]) -> Option<LogKeys<'_>> {
    let name =
        key.strip_prefix(LOG_KEYS)?.strip_prefix(&[MARKERS])?.get(1 + SEQUENTIAL_DIGITS..)?;
    is_log_name(name).then_some(LogKeys(name))
}

pub(crate) fn horizon_key() -> LogKey {
    joined(&[&[HORIZON]])
}

/// Decodes the key of a task into its log and the last position of its group.
pub(crate) fn parse_task(key: &[u8]) -> Option<(LogKeys<'_>, u64)> {
    let (log, digits) = LogKeys::split(key.strip_prefix(LOG_KEYS)?.strip_prefix(&[TASKS])?)?;
    let position = number(digits).filter(|it| i64::try_from(*it).is_ok())?;
    is_log_name(log.0).then_some((log, position))
}

/// Returns the keys of the logs whose names are in `names`, without their timers and tasks.
pub fn log_key_range(names: &KeyRange) -> KeyRange {
    let key = |name: &[u8]| Bytes::copy_from_slice(&first_name_key(name));
    KeyRange { start: key(&names.start), end: Some(key(names.end.as_deref().unwrap_or(&[0xff]))) }
}

/// Returns the key that separates the logs whose names are below `bound` from the others.
pub(crate) fn first_name_key(bound: &[u8]) -> LogKey {
    // The timers, the tasks and the markers precede the lowest name.
    let bound = bound.max(b" ");
    LogKeys::split(bound).map_or_else(|| joined(&[bound]), |(log, _)| joined(&[log.0, &[1]]))
}

fn number(digits: &[u8]) -> Option<u64> {
    key_number(b"", digits)
}

fn joined(parts: &[&[u8]]) -> LogKey {
    let mut key = LogKey::from(LOG_KEYS);
    for part in parts {
        key.extend_from_slice_copy(part);
    }
    key
}
