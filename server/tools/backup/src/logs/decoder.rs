//! Turns the keys that store logs into the parts of each log.
//!
//! The keys come from a file, so the decoder checks that each batch has its mark, and each log its
//! head. The cluster validates the batches and their order.

use bytes::Bytes;
use ctl::connect::escaped;
use ctl::outcome::Failure;
use protocol::{CursorKind, Fingerprint, LogRetention, StoredBatch};
use state::LogRecord;

/// One part of a log. A log has its batches first, then one head, its cursors, and then the
/// fingerprints of its producers.
pub(crate) enum Part {
    /// A batch, and the offset of its first message.
    Batch(StoredBatch, u64),
    Head(Head),
    Cursor {
        kind: CursorKind,
        name: Bytes,
        progress: u64,
    },
    Fingerprint {
        name: Bytes,
        count: u64,
        fingerprint: Fingerprint,
    },
}

/// What a log stores about itself.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Head {
    /// The offset from which the log continues if it has no batch.
    pub(crate) offset: u64,
    /// The position of the last batch that was deleted, or 0.
    pub(crate) deleted: u64,
    /// The position below which all messages are trimmed, or 0.
    pub(crate) floor: u64,
    pub(crate) retention: LogRetention,
    /// Whether the log is incomplete, because of an unfinished restore or a gap in an archive.
    pub(crate) is_restoring: bool,
    /// Whether `deleted` is a position of an earlier log with this name.
    pub(crate) is_inherited: bool,
}

/// Decodes the keys of whole logs, in ascending order.
#[derive(Default)]
pub(crate) struct LogDecoder {
    /// The current log; empty before the first one.
    log: Bytes,
    has_head: bool,
    /// The position and the bytes of a batch whose mark must follow.
    batch: Option<(u64, Bytes)>,
}

impl LogDecoder {
    /// Returns the part that a key completes, if any, with the name of its log.
    pub(crate) fn decode(
        &mut self,
        key: &[u8],
        value: &Bytes,
    ) -> Result<Option<(Bytes, Part)>, Failure> {
        let Some((log, record)) = LogRecord::decode(key, value) else { return Ok(None) };
        if *log != *self.log {
            self.finish()?;
            self.log = Bytes::copy_from_slice(log);
            self.has_head = false;
        }
        let part = match (record, self.batch.take(), self.has_head) {
            (LogRecord::Batch { position }, None, false) => {
                self.batch = Some((position, value.clone()));
                return Ok(None);
            }
            (LogRecord::Mark { position, time_ms, offset }, Some((at, bytes)), _)
                if at == position =>
            {
                Part::Batch(StoredBatch { position, time_ms, bytes }, offset)
            }
            (
                LogRecord::Head {
                    offset,
                    deleted,
                    floor,
                    retention,
                    is_restoring,
                    is_inherited,
                    ..
                },
                None,
                false,
            ) => {
                self.has_head = true;
                Part::Head(Head { offset, deleted, floor, retention, is_restoring, is_inherited })
            }
            (LogRecord::Cursor { kind, name, progress }, None, true) => {
                Part::Cursor { kind, name: Bytes::copy_from_slice(name), progress }
            }
            (LogRecord::Fingerprint { name, count, checksum, source }, None, true) => {
                let fingerprint = Fingerprint { checksum, source: Bytes::copy_from_slice(source) };
                Part::Fingerprint { name: Bytes::copy_from_slice(name), count, fingerprint }
            }
            _ => return Err(self.malformed()),
        };
        Ok(Some((self.log.clone(), part)))
    }

    /// Fails if the last log is incomplete.
    pub(crate) fn finish(&self) -> Result<(), Failure> {
        if self.log.is_empty() || self.has_head { Ok(()) } else { Err(self.malformed()) }
    }

    fn malformed(&self) -> Failure {
        let log = escaped(&self.log);
        Failure::failed(format!("the backup has missing or malformed records of log `{log}`"))
            .hint("use the holdfast release that wrote the backup, or an older backup")
    }
}
