//! The messages with which backups read the batches that a cluster stores outside its keys.

use bytes::{BufMut, Bytes, BytesMut};

use super::stored_batch::StoredBatch;
use crate::codec::{DecodeError, Reader, put_bytes, put_list, put_optional};

/// Reads the batches that some logs had at a revision, and pins that revision like a scan.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogScan {
    /// The revision of the backup.
    pub revision: u64,
    /// The position from which the first log is read.
    pub position: u64,
    /// The names of the logs. Without any, the request only pins the revision.
    pub logs: Vec<Bytes>,
}

/// Reads the batches that any log got in the revisions `after + 1..=revision`, even if they have
/// been trimmed since. They are sorted by [`LogPlace`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct LogChanges {
    /// The revision before the first one to read.
    pub after: u64,
    /// The last revision to read.
    pub revision: u64,
    /// The [`next`](BatchPage::next) of the previous page, or the default.
    pub from: LogPlace,
}

/// A place among the batches of all logs, including deleted ones.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub struct LogPlace {
    /// The log's name.
    pub log: Bytes,
    /// The log's [ID](crate::LogPage::id).
    pub id: u64,
    /// The position in that log.
    pub position: u64,
}

/// One page of a [`LogScan`] or of [`LogChanges`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct BatchPage {
    /// The node's current revision.
    pub revision: u64,
    /// The cluster time of that revision, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The newest revision of a batch of any deleted log that is no longer stored, or 0.
    pub forgotten: u64,
    /// Where the next page starts, unless this page is the last one.
    pub next: Option<LogPlace>,
    /// The logs that have batches in this page, or that have lost some.
    pub logs: Vec<LogBatches>,
}

/// Consecutive batches of one log.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct LogBatches {
    /// The log's name.
    pub log: Bytes,
    /// The log's [ID](crate::LogPage::id).
    pub id: u64,
    /// The position and the revision of the last requested batch that is no longer stored.
    pub missed: Option<(u64, u64)>,
    /// The batches, in order.
    pub batches: Vec<BackupBatch>,
}

/// A batch with all that a backup must know about it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupBatch {
    /// The revision that appended, restored or converted the batch.
    pub revision: u64,
    /// The offset after the last message.
    pub end_offset: u64,
    /// The batch.
    pub batch: StoredBatch,
}

impl LogScan {
    pub(super) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.revision);
        out.put_u64_le(self.position);
        put_list(out, &self.logs, |out, log| put_bytes(out, log));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<LogScan, DecodeError> {
        Ok(LogScan {
            revision: reader.u64("revision")?,
            position: reader.u64("position")?,
            logs: reader.list("logs", |reader| reader.bytes("log"))?,
        })
    }
}

impl LogChanges {
    pub(super) fn encode_body(&self, out: &mut BytesMut) {
        out.put_u64_le(self.after);
        out.put_u64_le(self.revision);
        self.from.encode_body(out);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<LogChanges, DecodeError> {
        Ok(LogChanges {
            after: reader.u64("after")?,
            revision: reader.u64("revision")?,
            from: LogPlace::read(reader)?,
        })
    }
}

impl LogPlace {
    fn encode_body(&self, out: &mut BytesMut) {
        put_bytes(out, &self.log);
        out.put_u64_le(self.id);
        out.put_u64_le(self.position);
    }

    fn read(reader: &mut Reader) -> Result<LogPlace, DecodeError> {
        Ok(LogPlace {
            log: reader.bytes("log")?,
            id: reader.u64("id")?,
            position: reader.u64("position")?,
        })
    }
}

impl BatchPage {
    /// Returns an upper bound on the size of the logs in the page, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        let log_bytes = |it: &LogBatches| {
            let batches = it.batches.iter().map(BackupBatch::encoded_bytes);
            LogBatches::OVERHEAD_BYTES + it.log.len() + batches.sum::<usize>()
        };
        self.logs.iter().map(log_bytes).sum()
    }

    pub(super) fn encode_body(&self, out: &mut BytesMut) {
        out.reserve(self.encoded_bytes());
        for number in [self.revision, self.time_ms, self.forgotten] {
            out.put_u64_le(number);
        }
        put_optional(out, self.next.as_ref(), |out, next| next.encode_body(out));
        put_list(out, &self.logs, |out, log| log.encode_body(out));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<BatchPage, DecodeError> {
        Ok(BatchPage {
            revision: reader.u64("revision")?,
            time_ms: reader.u64("time_ms")?,
            forgotten: reader.u64("forgotten")?,
            next: reader.optional("next", LogPlace::read)?,
            logs: reader.list("logs", LogBatches::read)?,
        })
    }
}

impl LogBatches {
    /// The largest encoded size of the fields other than the name and the batches, in bytes.
    pub const OVERHEAD_BYTES: usize = 33;

    fn encode_body(&self, out: &mut BytesMut) {
        put_bytes(out, &self.log);
        out.put_u64_le(self.id);
        put_optional(out, self.missed, |out, (position, revision)| {
            out.put_u64_le(position);
            out.put_u64_le(revision);
        });
        put_list(out, &self.batches, |out, it| {
            out.put_u64_le(it.revision);
            out.put_u64_le(it.end_offset);
            it.batch.encode_body(out);
        });
    }

    fn read(reader: &mut Reader) -> Result<LogBatches, DecodeError> {
        Ok(LogBatches {
            log: reader.bytes("log")?,
            id: reader.u64("id")?,
            missed: reader.optional("missed", |reader| {
                Ok((reader.u64("position")?, reader.u64("revision")?))
            })?,
            batches: reader.list("batches", |reader| {
                Ok(BackupBatch {
                    revision: reader.u64("revision")?,
                    end_offset: reader.u64("end_offset")?,
                    batch: StoredBatch::read(reader)?,
                })
            })?,
        })
    }
}

impl BackupBatch {
    /// The encoded size of the fields other than the batch's bytes.
    pub const OVERHEAD_BYTES: usize = 16 + StoredBatch::OVERHEAD_BYTES;

    /// Returns the size of the batch in a page, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        BackupBatch::OVERHEAD_BYTES + self.batch.bytes.len()
    }
}
