//! Appends records to a prefix, and reads them in order.
//!
//! Appends require protocol version 9. They fail with [`ErrorCode::UnsupportedVersion`] on an older
//! node, and with [`ErrorCode::UpgradePending`] until all members are upgraded.

use std::fmt;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use protocol::{
    ErrorCode, EventKind, Item, KeyRange, Lifetime, Operation, OperationResult, Origin, Request,
    Response, Scan, Watch, record_key, record_position,
};

use crate::client::{Client, KeptCall, range_page, unexpected};
use crate::session::Session;
use crate::transaction::TransactionReply;
use crate::watch::Watcher;
use crate::{Error, Result};

/// The limits of one transaction of [`Client::trim_records`]: its records, and their keys' bytes.
const TRIM_RECORDS_MAX: usize = 1_000;
const TRIM_KEY_BYTES_MAX: usize = 64 << 10;

/// A value that was appended to a prefix.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Record {
    /// The position that the cluster has assigned.
    pub position: u64,
    /// The prefix, followed by the position as 20 digits.
    pub key: Bytes,
    /// The appended bytes.
    pub value: Bytes,
    /// The revision of the append, or of a later put to the record's key.
    pub revision: u64,
}

impl Client {
    /// Appends a record to `prefix`, and returns its position. In a [`Session`], the
    /// record is appended exactly once.
    ///
    /// Positions rise in commit order, also across leader elections and restores, and have gaps. The
    /// record is an ordinary key: the prefix, followed by the position as 20 digits.
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// let position = client.append("orders/", "order 17 was paid").await?;
    /// let mut records = client.records("orders/", position);
    /// for record in records.next().await? {
    ///     println!("{}: {:?}", record.position, record.value);
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn append(&self, prefix: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<u64> {
        Ok(self.append_batch(prefix, [value.into()]).await?.start)
    }

    /// Appends all `values` or none, and returns their consecutive positions. The batch has at least
    /// one value, and the size limit of a transaction.
    pub async fn append_batch(
        &self,
        prefix: impl Into<Bytes>,
        values: impl IntoIterator<Item: Into<Bytes>>,
    ) -> Result<Range<u64>> {
        let prefix = prefix.into();
        let record = |value| Operation::put_sequential(Lifetime::Endless, prefix.clone(), value);
        let operations: Vec<Operation> = values.into_iter().map(record).collect();
        let results = self.append_transaction(operations).await?.results;
        if let Some(OperationResult::Created(key)) = results.first()
            && let Some(first) = record_position(&prefix, key)
        {
            return Ok(first..first.saturating_add(results.len() as u64));
        }
        Err(Error::UnexpectedReply { problem: "an append returned no record's key".to_owned() })
    }

    /// Runs a transaction in which every [`Operation::PutSequential`] appends a record of any size.
    /// The transaction has at least one of them, and no [`Operation::If`].
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client, token: u64) -> holdfast_client::Result<()> {
    /// use holdfast_client::{Condition, Lifetime, Operation};
    ///
    /// client
    ///     .append_transaction([
    ///         Operation::Require(Condition::holds("orders", token)),
    ///         Operation::put("order/17", "paid"),
    ///         Operation::put_sequential(Lifetime::Endless, "orders/", "order 17 was paid"),
    ///     ])
    ///     .await?;
    /// # Ok(()) }
    /// ```
    pub async fn append_transaction(
        &self,
        operations: impl IntoIterator<Item = Operation>,
    ) -> Result<TransactionReply> {
        let (origin, operations) = (Origin::NONE, operations.into_iter().collect());
        let response = self.write_append(Request::Transaction { origin, operations }).await?;
        let Response::Transaction { revision, results } = response else {
            return Err(unexpected(&response));
        };
        Ok(TransactionReply { revision, results })
    }

    /// Returns a reader of the records of `prefix` from position `first` on. It reads the stored
    /// records, and then follows new ones. It needs the permissions to read and to watch them.
    pub fn records(&self, prefix: impl Into<Bytes>, first: u64) -> Records {
        let (client, prefix) = (self.clone(), prefix.into());
        let source = Source::Stored { start: record_key(&prefix, first), pending: None };
        Records { client, prefix, next: first, source }
    }

    /// Deletes the records of `prefix` below position `before`, and returns their number.
    ///
    /// Unlike a range delete, it deletes no other key, so trimming `account-1` leaves the records of
    /// `account-10`. It runs several transactions, oldest records first. After an error, call it
    /// again.
    pub async fn trim_records(&self, prefix: impl Into<Bytes>, before: u64) -> Result<u64> {
        let prefix = prefix.into();
        let mut range = KeyRange::between(record_key(&prefix, 0), record_key(&prefix, before));
        let chunk_records = (TRIM_KEY_BYTES_MAX / range.start.len()).clamp(1, TRIM_RECORDS_MAX);
        let (mut deleted, mut more) = (0, before > 0);
        while more {
            let page = self.range_keys(range.clone(), 0).await?;
            let Some(last) = page.items.last() else { break };
            (range, more) = (range.after(&last.key), page.more);
            let mut keys: Vec<Bytes> = page.items.into_iter().map(|item| item.key).collect();
            keys.retain(|key| record_position(&prefix, key).is_some());
            for chunk in keys.chunks(chunk_records) {
                let operations: Vec<_> = chunk.iter().cloned().map(Operation::delete).collect();
                for result in self.transaction(operations).await?.results {
                    if let OperationResult::Deleted(count) = result {
                        deleted += count;
                    }
                }
            }
        }
        Ok(deleted)
    }
}

impl Session {
    /// Like [`Client::append`], but exactly once: a retry returns the first position.
    pub async fn append(&self, prefix: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<u64> {
        self.writes().append(prefix, value).await
    }

    /// Like [`Client::append_batch`], but exactly once.
    pub async fn append_batch(
        &self,
        prefix: impl Into<Bytes>,
        values: impl IntoIterator<Item: Into<Bytes>>,
    ) -> Result<Range<u64>> {
        self.writes().append_batch(prefix, values).await
    }

    /// Like [`Client::append_transaction`], but exactly once.
    pub async fn append_transaction(
        &self,
        operations: impl IntoIterator<Item = Operation>,
    ) -> Result<TransactionReply> {
        self.writes().append_transaction(operations).await
    }
}

/// A reader of records, created by [`Client::records`].
///
/// It yields each record once and in order, unless the record is deleted before it is read. A reader
/// that falls behind the history reads the stored records again, so compaction never stops it.
///
/// As a [`Stream`], it yields the results of [`Records::next`] and never ends.
#[must_use = "a reader does nothing until it is read"]
pub struct Records {
    client: Client,
    prefix: Bytes,
    next: u64,
    source: Source,
}

enum Source {
    /// Reads the page from key `start`. Each page may have a later revision, because no record is
    /// appended before a stored one. The request survives a cancelled [`Records::next`].
    Stored {
        start: Bytes,
        pending: Option<KeptCall>,
    },
    Live(Box<Watcher>),
}

impl Records {
    /// Waits for the next records, and returns at least one.
    ///
    /// This method is cancel safe and can be called again after an error: no record is skipped or
    /// duplicated. It fails if the cluster stays unreachable for the client's timeout.
    pub async fn next(&mut self) -> Result<Vec<Record>> {
        poll_fn(|cx| self.poll_records(cx)).await
    }

    /// Returns the position from which a new reader continues after the records so far.
    pub fn position(&self) -> u64 {
        self.next
    }

    fn poll_records(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Record>>> {
        loop {
            let items = ready!(self.poll_items(cx))?;
            let records: Vec<Record> =
                items.into_iter().filter_map(|(key, item)| self.accept(key, item)).collect();
            if !records.is_empty() {
                return Poll::Ready(Ok(records));
            }
        }
    }

    /// Returns the next keys that are stored or put, which need not be records.
    fn poll_items(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<(Bytes, Item)>>> {
        let from = |start| KeyRange { start, end: Some([&self.prefix[..], b":"].concat().into()) };
        match &mut self.source {
            Source::Stored { start, pending } => {
                let request =
                    || self.client.keep_call(Request::Scan(Scan::new(from(start.clone()))));
                let response = ready!(Pin::new(pending.get_or_insert_with(request)).poll(cx));
                *pending = None;
                let page = range_page(response?)?;
                if page.more {
                    let problem = "an empty page reports that more keys follow";
                    let empty = || Error::UnexpectedReply { problem: problem.to_owned() };
                    let last = page.items.last().ok_or_else(empty)?;
                    *start = [&last.key[..], &[0]].concat().into();
                } else {
                    let range = from(record_key(&self.prefix, self.next));
                    let watch =
                        Watch { kind: EventKind::Set, ..Watch::after(range, page.revision) };
                    self.source = Source::Live(Box::new(Watcher::new(self.client.clone(), watch)));
                }
                Poll::Ready(Ok(page.items.into_iter().map(|it| (it.key, it.item)).collect()))
            }
            Source::Live(watcher) => Poll::Ready(match ready!(watcher.poll_batch(cx)) {
                Ok(events) => {
                    Ok(events.into_iter().filter_map(|it| Some((it.key, it.item?))).collect())
                }
                Err(error) if error.code() == ErrorCode::Compacted => {
                    let start = record_key(&self.prefix, self.next);
                    self.source = Source::Stored { start, pending: None };
                    Ok(Vec::new())
                }
                Err(error) => Err(error),
            }),
        }
    }

    /// Returns the key as a record, unless it is none or has been yielded.
    fn accept(&mut self, key: Bytes, item: Item) -> Option<Record> {
        let position = record_position(&self.prefix, &key).filter(|it| *it >= self.next)?;
        self.next = position.checked_add(1)?;
        Some(Record { position, key, value: item.value, revision: item.mod_revision })
    }
}

impl Stream for Records {
    type Item = Result<Vec<Record>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_records(cx).map(Some)
    }
}

impl fmt::Debug for Records {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("Records");
        fields.field("prefix", &self.prefix).field("next", &self.next).finish_non_exhaustive()
    }
}
