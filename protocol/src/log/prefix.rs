//! The messages with which a reader follows all logs under a prefix, in commit order.

use bytes::{BufMut, Bytes, BytesMut};

use super::LogStart;
use super::stored_batch::StoredBatch;
use crate::codec::{DecodeError, Reader, put_bytes, put_list, put_optional};
use crate::error::Error;
use crate::log_name::check_log_name;
use crate::validate::require;

/// Follows a prefix in the name of the log that stores the prefix's consumers.
const PREFIX_SUFFIX: &[u8] = b"*";

/// A linearizable read of the next batches of all logs whose names start with a prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PrefixRead {
    /// The start of the logs' names. It may be empty.
    pub prefix: Bytes,
    /// Where the page starts: at the beginning, a position or the end.
    pub start: LogStart,
    /// Whether to wait for a message if there is none. The server responds within 30 s.
    pub wait: bool,
    /// Whether to accept the loss of all messages that the reader has missed so far.
    pub skip: bool,
    /// The [token](PrefixPage::token) of the previous page, or nothing.
    pub token: Bytes,
    /// The name and the epoch of the consumer that reads. The read fails if it is fenced.
    pub consumer: Option<(Bytes, u64)>,
}

/// The next batches under a prefix. It may be empty although more batches follow.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct PrefixPage {
    /// The reader skips the messages below this position.
    pub start: u64,
    /// The position from which the next page is read; at least 1.
    pub next: u64,
    /// Whether the logs may have further messages.
    pub more: bool,
    /// Records what the reader has seen. Only the server interprets it.
    pub token: Bytes,
    /// Each batch with its log's name. The positions of the messages never fall.
    pub batches: Vec<(Bytes, StoredBatch)>,
}

/// Returns the name of the empty log that stores the consumers of `prefix`.
pub fn prefix_log_name(prefix: &[u8]) -> Bytes {
    [prefix, PREFIX_SUFFIX].concat().into()
}

/// Returns the prefix whose consumers a log with this name stores, unless it has had messages.
pub fn prefix_of_log_name(name: &[u8]) -> Option<&[u8]> {
    name.strip_suffix(PREFIX_SUFFIX)
}

impl PrefixRead {
    pub(super) fn validate(&self) -> Result<(), Error> {
        check_log_name("log prefix", &prefix_log_name(&self.prefix))?;
        require(!matches!(self.start, LogStart::Time(_) | LogStart::Last(_)), || {
            "a reader of a prefix must start at the beginning, a position or the end".to_owned()
        })?;
        self.consumer.iter().try_for_each(|(name, _)| check_log_name("consumer", name))
    }

    pub(super) fn encode_body(&self, out: &mut BytesMut) {
        put_bytes(out, &self.prefix);
        self.start.encode_body(out);
        out.put_slice(&[self.wait.into(), self.skip.into()]);
        put_bytes(out, &self.token);
        put_optional(out, self.consumer.as_ref(), |out, (name, epoch)| {
            put_bytes(out, name);
            out.put_u64_le(*epoch);
        });
    }

    pub(super) fn read(reader: &mut Reader) -> Result<PrefixRead, DecodeError> {
        Ok(PrefixRead {
            prefix: reader.bytes("prefix")?,
            start: LogStart::read(reader)?,
            wait: reader.bool("wait")?,
            skip: reader.bool("skip")?,
            token: reader.bytes("token")?,
            consumer: reader.optional("consumer", |reader| {
                Ok((reader.bytes("consumer")?, reader.u64("epoch")?))
            })?,
        })
    }
}

impl PrefixPage {
    /// Returns the size of one batch of a log in a page, in bytes.
    pub fn batch_bytes(log: &[u8], batch: &StoredBatch) -> usize {
        size_of::<u32>() + log.len() + batch.encoded_bytes()
    }

    /// Returns the size of the batches in the page, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        self.batches.iter().map(|(log, batch)| PrefixPage::batch_bytes(log, batch)).sum()
    }

    pub(super) fn encode_body(&self, out: &mut BytesMut) {
        out.reserve(self.encoded_bytes() + self.token.len() + 32);
        out.put_u64_le(self.start);
        out.put_u64_le(self.next);
        out.put_u8(self.more.into());
        put_bytes(out, &self.token);
        put_list(out, &self.batches, |out, (log, batch)| {
            put_bytes(out, log);
            batch.encode_body(out);
        });
    }

    pub(super) fn read(reader: &mut Reader) -> Result<PrefixPage, DecodeError> {
        Ok(PrefixPage {
            start: reader.u64("start")?,
            next: reader.u64("next")?,
            more: reader.bool("more")?,
            token: reader.bytes("token")?,
            batches: reader
                .list("batches", |reader| Ok((reader.bytes("log")?, StoredBatch::read(reader)?)))?,
        })
    }
}
