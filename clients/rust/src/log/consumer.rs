//! A reader whose position the cluster stores, atomically with the results of its messages.

use std::fmt;

use bytes::Bytes;
use protocol::{
    AsMessage, CursorKind, ErrorCode, LogAction, LogOperation, LogRequest, LogStart, LogWrite,
    Operation,
};

use super::call::{self, Cursor, Started};
use super::{Log, LogEnd, LogReader, Message};
use crate::borrowed::copy;
use crate::client::Client;
use crate::{Error, Result};

/// A named reader whose position the cluster stores. Created by
/// [`Log::consumer`] or [`LogPrefix::consumer`](crate::LogPrefix::consumer).
///
/// The changes in a [`Commit`] take effect exactly once per message. Effects outside the cluster
/// happen at least once, because a successor reads the messages after the last commit again.
///
/// Opening a consumer fences its predecessor, whose reads and commits then fail with
/// [`ErrorCode::Fenced`](crate::ErrorCode::Fenced).
///
/// ```no_run
/// # async fn example(log: holdfast_client::Log) -> holdfast_client::Result<()> {
/// use holdfast_client::Commit;
///
/// let mut consumer = log.consumer("billing").await?;
/// loop {
///     let orders = consumer.next().await?;
///     let invoices = orders.iter().map(|order| [b"invoice for ", &order.value[..]].concat());
///     consumer.commit(Commit::new().append("invoices", invoices)).await?;
/// }
/// # }
/// ```
pub struct Consumer {
    client: Client,
    log: Bytes,
    cursor: Cursor,
    reader: LogReader,
    /// The position before the last skip, after which the reader has none until its next read.
    skipped_at: u64,
    /// The commit in flight. It survives a cancelled [`Consumer::commit`].
    committing: Option<Started>,
    /// The position and the write of a [`Consumer::commit_position`] that has not succeeded.
    unconfirmed: Option<(u64, LogWrite)>,
    failure: Option<Error>,
}

/// The changes that [`Consumer::commit`] applies together with the consumer's position. They have
/// the size limit of a transaction.
#[derive(Clone, Debug, Default)]
#[must_use = "the changes take effect only when they are committed"]
pub struct Commit {
    operations: Vec<Operation>,
    appends: Vec<LogOperation>,
    position: Option<u64>,
}

impl Consumer {
    pub(super) async fn open(of: &Log, name: Bytes, position: u64) -> Result<Consumer> {
        let (client, log) = (of.client.without_session(), of.name.clone());
        let (cursor, opened) =
            Cursor::open(&client, &log, CursorKind::Consumer, name, position).await?;
        let (start, consumer) =
            (LogStart::Position(opened.number), (cursor.name.clone(), cursor.epoch));
        let reader = LogReader::new(client.clone(), of.source.clone(), start, Some(consumer));
        Ok(Consumer {
            client,
            log,
            cursor,
            reader,
            skipped_at: 0,
            committing: None,
            unconfirmed: None,
            failure: None,
        })
    }

    /// See [`LogReader::set_limits`].
    pub fn set_limits(&mut self, messages_max: usize, bytes_max: usize) {
        self.reader.set_limits(messages_max, bytes_max);
    }

    /// See [`LogReader::stop_before`].
    pub fn stop_before(&mut self, end: LogEnd) {
        self.reader.stop_before(end);
    }

    /// Waits for the next messages. See [`LogReader::next`].
    pub async fn next(&mut self) -> Result<Vec<Message>> {
        self.finish_commit().await?;
        self.reader.next().await
    }

    /// Returns the next messages, or none at the end of the log. See [`LogReader::try_next`].
    pub async fn try_next(&mut self) -> Result<Vec<Message>> {
        self.finish_commit().await?;
        self.reader.try_next().await
    }

    /// Returns the position after the messages so far, which the next commit stores.
    pub fn position(&self) -> u64 {
        self.reader.position()
    }

    /// See [`LogReader::skip_missed`].
    pub fn skip_missed(&mut self) {
        self.skipped_at = self.skipped_at.max(self.position());
        self.reader.skip_missed();
    }

    /// Atomically stores the consumer's [position](Consumer::position) and applies `commit`.
    ///
    /// A failed commit ends the consumer: all later calls return its error. Open the consumer again
    /// to continue from the stored position.
    ///
    /// If the future is dropped after it has sent the commit, the commit continues, and the
    /// consumer's next call waits for its result.
    pub async fn commit(&mut self, commit: Commit) -> Result<()> {
        let position = commit.position.unwrap_or_else(|| self.position());
        self.finish_commit().await?;
        self.check_delivered(position)?;
        self.confirm_position().await?;
        let mut write = LogWrite::new(self.log.clone(), [self.cursor.advance(position)]);
        write.log_operations.extend(commit.appends);
        let write = call::with_operations(write, commit.operations);
        self.committing = Some(Started::new(&self.client, LogRequest::Write(write)));
        self.finish_commit().await
    }

    /// Stores a position up to [`Consumer::position`], for a program that has processed only some of
    /// the delivered messages. The position after a message is its own plus 1.
    ///
    /// Unlike [`Consumer::commit`], it may be called again after an error or a cancellation.
    pub async fn commit_position(&mut self, position: u64) -> Result<()> {
        self.check_delivered(position)?;
        self.finish_commit().await?;
        if self.unconfirmed.as_ref().is_none_or(|(earlier, _)| *earlier != position) {
            self.confirm_position().await?;
            let write = LogWrite::new(self.log.clone(), [self.cursor.advance(position)]);
            self.unconfirmed = Some((position, write));
        }
        self.confirm_position().await
    }

    fn check_delivered(&self, position: u64) -> Result<()> {
        let delivered = self.position().max(self.skipped_at);
        if position > delivered {
            let message =
                format!("cannot commit position {position}: the consumer is at {delivered}");
            return Err(protocol::Error::not_done(ErrorCode::BadRequest, message).into());
        }
        Ok(())
    }

    /// Sends the unconfirmed position, if any. Its sequence number makes a repetition harmless.
    async fn confirm_position(&mut self) -> Result<()> {
        if let Some((_, write)) = &self.unconfirmed {
            call::write(&self.client, write.clone()).await?;
            self.unconfirmed = None;
        }
        Ok(())
    }

    /// Waits for the commit in flight, if any. Fails if any commit has failed.
    async fn finish_commit(&mut self) -> Result<()> {
        if let Some(committing) = &mut self.committing {
            self.failure = call::written(committing.await).err();
            self.committing = None;
        }
        self.failure.clone().map_or(Ok(()), Err)
    }
}

impl fmt::Debug for Consumer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Consumer");
        fields
            .field("name", &self.cursor.name)
            .field("reader", &self.reader)
            .finish_non_exhaustive()
    }
}

impl Commit {
    /// Creates a commit that stores only the position.
    pub fn new() -> Commit {
        Commit::default()
    }

    /// Stores `position` instead of the consumer's, for a program that has processed only some of the
    /// delivered messages. The position after a message is its own plus 1. The consumer does not
    /// deliver the later messages again, but its successor does.
    ///
    /// A position above the consumer's fails with [`ErrorCode::BadRequest`], and the consumer stays
    /// usable.
    pub fn at(mut self, position: u64) -> Commit {
        self.position = Some(position);
        self
    }

    /// Adds a requirement, a change of keys or an append. An `if`, a read or a sequential put is not
    /// allowed.
    pub fn with(mut self, operation: Operation) -> Commit {
        self.operations.push(operation);
        self
    }

    /// Adds an append to any log, unless `messages` is empty.
    pub fn append(
        mut self,
        log: impl AsRef<[u8]>,
        messages: impl IntoIterator<Item: AsMessage>,
    ) -> Commit {
        if let Some(batch) = call::pack(messages).finish() {
            let action = LogAction::Append { batch, last: None };
            self.appends.push(LogOperation { log: copy(log), action });
        }
        self
    }
}
