//! The operations that change a log.

use bytes::{BufMut, Bytes, BytesMut};

use super::fingerprint::{FINGERPRINT_SOURCE_BYTES_MAX, Fingerprint};
use crate::batch::Batch;
use crate::codec::{DecodeError, Reader, put_bytes, put_optional};
use crate::error::Error;
use crate::log_name::check_log_name;
use crate::validate::require;

/// The highest offset that the head of a log can store.
const OFFSET_MAX: u64 = (1 << 56) - 1;

/// One change of one log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogOperation {
    /// The log's name.
    pub log: Bytes,
    /// The change.
    pub action: LogAction,
}

/// The owner of a *cursor*: a record in a log that has an epoch and a progress.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum CursorKind {
    /// A producer, whose progress is the number of its messages. A producer may have the empty name.
    /// Each open then creates a new cursor, which expires an hour after its last use.
    Producer,
    /// A consumer, whose progress is the position from which it continues.
    Consumer,
}

/// The limits beyond which the cluster trims a log. The default has no limits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct LogRetention {
    /// How long a message is retained, in milliseconds; 0 for no limit.
    pub age_ms: u64,
    /// The maximum [size](crate::LogStatus::bytes) of the log; 0 for no limit. The newest batch is
    /// retained even if it is larger.
    pub bytes: u64,
}

/// A change of a log's [retention limits](LogRetention). `None` keeps a limit, and 0 removes it.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct RetentionChange {
    /// The new [`LogRetention::age_ms`].
    pub age_ms: Option<u64>,
    /// The new [`LogRetention::bytes`].
    pub bytes: Option<u64>,
}

/// A change of a log. An append, the open of a producer and a change of retention create the log if
/// it does not exist.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum LogAction {
    /// Appends messages at consecutive positions.
    Append {
        /// The messages, from a [`BatchBuilder`](crate::BatchBuilder).
        batch: Bytes,
        /// The required position of the last message that was ever appended; 0 requires that there
        /// is none.
        last: Option<u64>,
    },
    /// Starts a new epoch of a cursor, which fences the earlier ones. The epoch is the revision of
    /// the write. A new consumer starts at the beginning.
    Open {
        /// The owner of the cursor.
        kind: CursorKind,
        /// The cursor's name.
        name: Bytes,
    },
    /// Stores a cursor's progress, and makes the whole write take effect once and in order.
    Advance {
        /// The owner of the cursor.
        kind: CursorKind,
        /// The cursor's name.
        name: Bytes,
        /// The revision of the open.
        epoch: u64,
        /// The number of earlier advances in this epoch.
        sequence: u64,
        /// The new progress.
        progress: u64,
    },
    /// Sets a consumer's position, and fences the running consumer.
    Move {
        /// The consumer's name.
        name: Bytes,
        /// The new position. 0 means the beginning, and `u64::MAX` the end.
        position: u64,
    },
    /// Deletes a cursor, if it exists.
    Forget {
        /// The owner of the cursor.
        kind: CursorKind,
        /// The cursor's name.
        name: Bytes,
        /// The epoch of a producer without a name, and otherwise 0.
        epoch: u64,
    },
    /// Discards the messages below a position.
    Trim {
        /// The lowest position that stays.
        before: u64,
    },
    /// Replaces both retention limits, and applies them.
    Retain(LogRetention),
    /// Deletes the log with its messages, retention, producers and consumers. Readers and consumers
    /// that had unread messages learn of the loss.
    Delete,
    /// Creates an empty log that only a restore can use. The restore's ID is the revision of the
    /// write. The log of an unfinished restore is always replaced.
    BeginRestore {
        /// Whether to delete an existing log, instead of failing.
        replace: bool,
    },
    /// Adds a batch after the ones that were restored so far.
    RestoreBatch {
        /// The restore's ID.
        id: u64,
        /// The position of the batch's last message.
        position: u64,
        /// The time of the batch, in milliseconds since the Unix epoch.
        time_ms: u64,
        /// The stored batch.
        batch: Bytes,
    },
    /// Adds a named cursor, without an epoch.
    RestoreCursor {
        /// The restore's ID.
        id: u64,
        /// The owner of the cursor.
        kind: CursorKind,
        /// The cursor's name.
        name: Bytes,
        /// The cursor's progress.
        progress: u64,
    },
    /// Makes a restored log available.
    FinishRestore {
        /// The restore's ID.
        id: u64,
        /// The position of the last batch that the source has deleted, or 0.
        deleted: u64,
        /// The position below which the source has trimmed all messages, or 0.
        floor: u64,
    },
    /// Stores the fingerprint of a named producer. It is valid while the producer has `count`
    /// messages.
    SaveFingerprint {
        /// The producer's name.
        name: Bytes,
        /// The number of messages that the fingerprint covers.
        count: u64,
        /// See [`Fingerprint::checksum`].
        checksum: u32,
        /// See [`Fingerprint::source`].
        source: Bytes,
    },
    /// Changes the given retention limits, and applies both.
    Limit(RetentionChange),
    /// Like [`LogAction::Open`] for a consumer, with a start for a new one.
    OpenAt {
        /// The consumer's name.
        name: Bytes,
        /// The position of a new consumer. 0 means the beginning, and `u64::MAX` the end.
        position: u64,
    },
    /// Like [`LogAction::BeginRestore`], for a log whose offsets continue those of its source.
    BeginRestoreAt {
        /// Whether to delete an existing log, instead of failing.
        replace: bool,
        /// The offset of the first restored message, below 2^56.
        offset: u64,
    },
}

impl LogAction {
    /// Returns the batch that the action stores, if any.
    pub fn batch(&self) -> Option<&Bytes> {
        let (LogAction::Append { batch, .. } | LogAction::RestoreBatch { batch, .. }) = self else {
            return None;
        };
        Some(batch)
    }

    /// Returns the action that stores the fingerprint of a producer's first `count` messages.
    pub fn save_fingerprint(name: Bytes, count: u64, fingerprint: Fingerprint) -> LogAction {
        let Fingerprint { checksum, source } = fingerprint;
        LogAction::SaveFingerprint { name, count, checksum, source }
    }

    pub(super) fn is_open(&self) -> bool {
        matches!(self, LogAction::Open { .. } | LogAction::OpenAt { .. })
    }

    /// Returns the lowest protocol version that has this action.
    pub(super) fn since(&self) -> u16 {
        let is_new = matches!(
            self,
            LogAction::SaveFingerprint { .. }
                | LogAction::Limit(_)
                | LogAction::OpenAt { .. }
                | LogAction::BeginRestoreAt { .. }
        );
        if is_new || self.batch().is_some_and(|it| Batch::is_extended(it)) { 11 } else { 10 }
    }
}

impl LogOperation {
    pub(super) fn validate(&self) -> Result<(), Error> {
        check_log_name("log", &self.log)?;
        match &self.action {
            LogAction::Open { kind: CursorKind::Producer, name }
            | LogAction::Advance { kind: CursorKind::Producer, name, .. }
            | LogAction::Forget { kind: CursorKind::Producer, name, epoch: 1.. }
                if name.is_empty() =>
            {
                Ok(())
            }
            LogAction::Open { kind, name }
            | LogAction::Advance { kind, name, .. }
            | LogAction::Forget { kind, name, .. }
            | LogAction::RestoreCursor { kind, name, .. } => check_log_name(kind.name(), name),
            LogAction::Move { name, .. } | LogAction::OpenAt { name, .. } => {
                check_log_name("consumer", name)
            }
            LogAction::SaveFingerprint { name, source, .. } => {
                check_log_name("producer", name)?;
                require(source.len() <= FINGERPRINT_SOURCE_BYTES_MAX, || {
                    let (bytes, limit) = (source.len(), FINGERPRINT_SOURCE_BYTES_MAX);
                    format!("the producer's source has {bytes} bytes, but the limit is {limit}")
                })
            }
            LogAction::Limit(change) => require(*change != RetentionChange::default(), || {
                "a change of retention needs an age or a size".to_owned()
            }),
            LogAction::RestoreBatch { position, .. }
            | LogAction::FinishRestore { deleted: position, .. } => {
                require(i64::try_from(*position).is_ok(), || {
                    format!("invalid position {position}: the maximum is {}", i64::MAX)
                })
            }
            LogAction::BeginRestoreAt { offset, .. } => require(*offset <= OFFSET_MAX, || {
                format!("invalid offset {offset}: the maximum is {OFFSET_MAX}")
            }),
            LogAction::Append { .. }
            | LogAction::Trim { .. }
            | LogAction::Retain(_)
            | LogAction::Delete
            | LogAction::BeginRestore { .. } => Ok(()),
        }
    }

    pub(super) fn encode_body(&self, out: &mut BytesMut) {
        let cursor = |out: &mut BytesMut, tag, kind: &CursorKind, name: &[u8]| {
            out.put_slice(&[tag, u8::from(*kind == CursorKind::Consumer)]);
            put_bytes(out, name);
        };
        let numbers = |out: &mut BytesMut, numbers: &[&u64]| {
            for number in numbers {
                out.put_u64_le(**number);
            }
        };
        put_bytes(out, &self.log);
        match &self.action {
            LogAction::Append { batch, last } => {
                out.put_u8(0);
                put_optional(out, *last, BufMut::put_u64_le);
                put_bytes(out, batch);
            }
            LogAction::Open { kind, name } => cursor(out, 1, kind, name),
            LogAction::Advance { kind, name, epoch, sequence, progress } => {
                cursor(out, 2, kind, name);
                numbers(out, &[epoch, sequence, progress]);
            }
            LogAction::Move { name, position } => {
                out.put_u8(3);
                put_bytes(out, name);
                out.put_u64_le(*position);
            }
            LogAction::Forget { kind, name, epoch } => {
                cursor(out, 4, kind, name);
                out.put_u64_le(*epoch);
            }
            LogAction::Trim { before } => {
                out.put_u8(5);
                out.put_u64_le(*before);
            }
            LogAction::Retain(retention) => {
                out.put_u8(6);
                retention.encode_body(out);
            }
            LogAction::Delete => out.put_u8(7),
            LogAction::BeginRestore { replace } => out.put_slice(&[8, u8::from(*replace)]),
            LogAction::RestoreBatch { id, position, time_ms, batch } => {
                out.put_u8(9);
                numbers(out, &[id, position, time_ms]);
                put_bytes(out, batch);
            }
            LogAction::RestoreCursor { id, kind, name, progress } => {
                cursor(out, 10, kind, name);
                numbers(out, &[id, progress]);
            }
            LogAction::FinishRestore { id, deleted, floor } => {
                out.put_u8(11);
                numbers(out, &[id, deleted, floor]);
            }
            LogAction::SaveFingerprint { name, count, checksum, source } => {
                out.put_u8(12);
                put_bytes(out, name);
                out.put_u64_le(*count);
                out.put_u32_le(*checksum);
                put_bytes(out, source);
            }
            LogAction::Limit(change) => {
                out.put_u8(13);
                change.encode_body(out);
            }
            LogAction::OpenAt { name, position } => {
                out.put_u8(14);
                put_bytes(out, name);
                out.put_u64_le(*position);
            }
            LogAction::BeginRestoreAt { replace, offset } => {
                out.put_slice(&[15, u8::from(*replace)]);
                out.put_u64_le(*offset);
            }
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<LogOperation, DecodeError> {
        let log = reader.bytes("log")?;
        let action = match reader.u8("log operation")? {
            0 => LogAction::Append {
                last: reader.optional("last", |reader| reader.u64("last"))?,
                batch: reader.bytes("batch")?,
            },
            1 => LogAction::Open { kind: CursorKind::read(reader)?, name: reader.bytes("name")? },
            2 => LogAction::Advance {
                kind: CursorKind::read(reader)?,
                name: reader.bytes("name")?,
                epoch: reader.u64("epoch")?,
                sequence: reader.u64("sequence")?,
                progress: reader.u64("progress")?,
            },
            3 => LogAction::Move { name: reader.bytes("name")?, position: reader.u64("position")? },
            4 => LogAction::Forget {
                kind: CursorKind::read(reader)?,
                name: reader.bytes("name")?,
                epoch: reader.u64("epoch")?,
            },
            5 => LogAction::Trim { before: reader.u64("before")? },
            6 => LogAction::Retain(LogRetention::read(reader)?),
            7 => LogAction::Delete,
            8 => LogAction::BeginRestore { replace: reader.bool("replace")? },
            9 => LogAction::RestoreBatch {
                id: reader.u64("id")?,
                position: reader.u64("position")?,
                time_ms: reader.u64("time_ms")?,
                batch: reader.bytes("batch")?,
            },
            10 => LogAction::RestoreCursor {
                kind: CursorKind::read(reader)?,
                name: reader.bytes("name")?,
                id: reader.u64("id")?,
                progress: reader.u64("progress")?,
            },
            11 => LogAction::FinishRestore {
                id: reader.u64("id")?,
                deleted: reader.u64("deleted")?,
                floor: reader.u64("floor")?,
            },
            12 => LogAction::SaveFingerprint {
                name: reader.bytes("name")?,
                count: reader.u64("count")?,
                checksum: reader.u32("checksum")?,
                source: reader.bytes("source")?,
            },
            13 => LogAction::Limit(RetentionChange::read(reader)?),
            14 => {
                LogAction::OpenAt { name: reader.bytes("name")?, position: reader.u64("position")? }
            }
            15 => LogAction::BeginRestoreAt {
                replace: reader.bool("replace")?,
                offset: reader.u64("offset")?,
            },
            value => {
                return Err(DecodeError::BadField { field: "log operation", value: value.into() });
            }
        };
        Ok(LogOperation { log, action })
    }
}

impl CursorKind {
    /// Returns `producer` or `consumer`.
    pub fn name(self) -> &'static str {
        match self {
            CursorKind::Producer => "producer",
            CursorKind::Consumer => "consumer",
        }
    }

    fn read(reader: &mut Reader) -> Result<CursorKind, DecodeError> {
        Ok(if reader.bool("cursor kind")? { CursorKind::Consumer } else { CursorKind::Producer })
    }
}

impl LogRetention {
    pub(super) fn encode_body(self, out: &mut BytesMut) {
        out.put_u64_le(self.age_ms);
        out.put_u64_le(self.bytes);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<LogRetention, DecodeError> {
        Ok(LogRetention { age_ms: reader.u64("age_ms")?, bytes: reader.u64("bytes")? })
    }
}

impl RetentionChange {
    /// Returns the limits that result from this change of `retention`.
    pub fn applied_to(self, retention: LogRetention) -> LogRetention {
        LogRetention {
            age_ms: self.age_ms.unwrap_or(retention.age_ms),
            bytes: self.bytes.unwrap_or(retention.bytes),
        }
    }

    pub(super) fn encode_body(self, out: &mut BytesMut) {
        put_optional(out, self.age_ms, BufMut::put_u64_le);
        put_optional(out, self.bytes, BufMut::put_u64_le);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<RetentionChange, DecodeError> {
        Ok(RetentionChange {
            age_ms: reader.optional("age_ms", |reader| reader.u64("age_ms"))?,
            bytes: reader.optional("bytes", |reader| reader.u64("bytes"))?,
        })
    }
}

/// Replaces both limits.
impl From<LogRetention> for RetentionChange {
    fn from(retention: LogRetention) -> RetentionChange {
        RetentionChange { age_ms: Some(retention.age_ms), bytes: Some(retention.bytes) }
    }
}
