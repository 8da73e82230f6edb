//! MVCC reads: past revisions, key history and compaction.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other response, including future variants, is unexpected"
)]

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use protocol::{
    Consistency, ConsumerOffset, ErrorCode, KeyChange, KeyRange, Request, Response, Scan,
};

use crate::client::{Client, GetReply, KeptCall, RangePage, got, range_page, unexpected};
use crate::{Error, Result};

/// The result of counting the keys in a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct CountReply {
    /// The store revision at which the read was served.
    pub revision: u64,
    /// The number of keys in the range.
    pub count: u64,
}

/// One page of a key's history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryPage {
    /// The store revision at which the read was served.
    pub revision: u64,
    /// The compaction revision: the oldest revision that can still be read.
    pub compacted: u64,
    /// The key's state after each revision that changed it, newest first. The last change may be
    /// older than `compacted`: it gives the key's state at the compaction revision.
    pub changes: Vec<KeyChange>,
    /// Whether older changes exist. For the next page, pass the last change's revision as `before`.
    pub more: bool,
}

impl Client {
    /// Reads a key at a past revision; 0 means the latest revision.
    ///
    /// Fails with [`Compacted`](ErrorCode::Compacted) if the revision has been compacted, or
    /// with [`FutureRevision`](ErrorCode::FutureRevision) if it does not exist yet.
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// let before = client.put("city", "Bonn").await?;
    /// client.put("city", "Berlin").await?;
    /// let item = client.get_at(before, "city").await?.item;
    /// assert_eq!(item.map(|item| item.value).as_deref(), Some(&b"Bonn"[..]));
    /// # Ok(()) }
    /// ```
    pub async fn get_at(&self, revision: u64, key: impl Into<Bytes>) -> Result<GetReply> {
        let consistency = Consistency::Linearizable;
        got(self.call(Request::GetAt { consistency, revision, key: key.into() }).await?)
    }

    /// Reads one page of a scan. Use [`Client::pages`] to read all pages.
    pub async fn scan(&self, scan: Scan) -> Result<RangePage> {
        self.range_with(Request::Scan(scan)).await
    }

    /// Returns a paginator over a scan. All pages are read at the same revision.
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// use holdfast_client::{KeyRange, Order, Scan};
    ///
    /// let jobs = Scan { order: Order::Descending, ..Scan::new(KeyRange::prefix("jobs/")) };
    /// let mut pages = client.pages(jobs);
    /// while let Some(page) = pages.next().await? {
    ///     println!("{} jobs of revision {}", page.items.len(), page.revision);
    /// }
    /// # Ok(()) }
    /// ```
    pub fn pages(&self, scan: Scan) -> Pages {
        Pages { client: self.clone(), rest: Some(scan), pending: None }
    }

    /// Counts the keys in a range at a revision; 0 means the latest revision.
    pub async fn count(&self, revision: u64, range: KeyRange) -> Result<CountReply> {
        let consistency = Consistency::Linearizable;
        match self.call(Request::Count { consistency, revision, range }).await? {
            Response::Counted { revision, count } => Ok(CountReply { revision, count }),
            other => Err(unexpected(&other)),
        }
    }

    /// Reads one page of a key's history, newest first. The page has at most `limit` changes (0 for
    /// as many as fit), all with revisions below `before` (0 for no bound).
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// let page = client.history("city", 0, 10).await?;
    /// for change in page.changes {
    ///     println!("{}: {:?}", change.revision, change.item.map(|item| item.value));
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn history(
        &self,
        key: impl Into<Bytes>,
        before: u64,
        limit: u32,
    ) -> Result<HistoryPage> {
        let consistency = Consistency::Linearizable;
        let key = key.into();
        match self.call(Request::History { consistency, key, before, limit }).await? {
            Response::History { revision, compacted, changes, more } => {
                Ok(HistoryPage { revision, compacted, changes, more })
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Compacts the history, discarding all revisions below `revision`. Returns the oldest revision
    /// that can still be read. This call is idempotent.
    ///
    /// The changes of `revision` stay, with the values that they have replaced. To discard those of
    /// the current revision too, pass the next one.
    ///
    /// Fails with [`ErrorCode::ConditionFailed`] if a [named reader](Client::readers), such as a
    /// backup agent, still needs one of those revisions; see [`Client::force_compact`].
    pub async fn compact(&self, revision: u64) -> Result<u64> {
        self.check_readers(revision).await?;
        self.force_compact(revision).await
    }

    /// Like [`Client::compact`], but also discards the changes that named readers still need.
    pub async fn force_compact(&self, revision: u64) -> Result<u64> {
        match self.call(Request::Compact { revision }).await? {
            Response::Compacted { revision } => Ok(revision),
            other => Err(unexpected(&other)),
        }
    }

    /// Advances the counters of an empty cluster (no keys or locks), so that all future revisions,
    /// fencing tokens and session IDs are greater than `number`. Returns the store's revision.
    ///
    /// Use it before restoring data into a new cluster, so that clients never see a number reused.
    /// This call is idempotent. It fails with [`NotEmpty`](ErrorCode::NotEmpty) if the
    /// cluster is not empty.
    pub async fn jump_ahead(&self, number: u64) -> Result<u64> {
        match self.call(Request::JumpAhead { number }).await? {
            Response::JumpedAhead { revision } => Ok(revision),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns the metrics of the node at `endpoint` (`host:port`), by name. The node need not be
    /// the leader. The request is not retried.
    pub async fn figures(&self, endpoint: &str) -> Result<BTreeMap<String, u64>> {
        match self.call_endpoint(endpoint, Request::Figures).await? {
            Response::Figures(figures) => {
                Ok(figures.into_iter().map(|figure| (figure.name, figure.value)).collect())
            }
            other => Err(unexpected(&other)),
        }
    }

    /// Fails if a named reader needs a retained revision below `revision`.
    async fn check_readers(&self, revision: u64) -> Result<()> {
        let mut readers = match self.readers().await {
            // The compaction is refused too, with a more exact message.
            Err(error) if error.code() == ErrorCode::PermissionDenied => return Ok(()),
            readers => readers?,
        };
        // Revision 1 is the empty store, and has no changes.
        let next = |reader: &ConsumerOffset| reader.revision.saturating_add(1).max(2);
        readers.retain(|reader| next(reader) < revision);
        if readers.is_empty() {
            return Ok(());
        }
        // A reader whose next revision is gone must start again in any case.
        let oldest = match self.call(Request::Figures).await? {
            Response::Figures(figures) => {
                figures.iter().find(|it| it.name == "feed_revision").map_or(0, |it| it.value)
            }
            other => return Err(unexpected(&other)),
        };
        let behind = readers.iter().filter(|reader| next(reader) >= oldest);
        let Some(slowest) = behind.min_by_key(|reader| reader.revision) else { return Ok(()) };
        let message = format!(
            "the reader `{}` still needs the changes from revision {1} on; compact at most to \
             revision {1}, or force the compaction",
            slowest.name.escape_ascii(),
            next(slowest)
        );
        Err(protocol::Error::not_done(ErrorCode::ConditionFailed, message).into())
    }
}

/// A paginator over a scan, created by [`Client::pages`]. As a [`Stream`], it yields the pages and
/// errors of [`Pages::next`].
#[must_use = "a paginator does nothing until it is read"]
pub struct Pages {
    client: Client,
    rest: Option<Scan>,
    /// The request for the next page. It survives a cancelled [`Pages::next`].
    pending: Option<KeptCall>,
}

impl Pages {
    /// Reads the next page, or returns `None` after the last one. All pages are read at the
    /// revision of the first.
    ///
    /// This method is cancel safe and can be called again after an error without skipping a page.
    pub async fn next(&mut self) -> Result<Option<RangePage>> {
        poll_fn(|cx| self.poll_page(cx)).await
    }

    pub(crate) fn poll_page(&mut self, cx: &mut Context<'_>) -> Poll<Result<Option<RangePage>>> {
        let Some(scan) = &self.rest else {
            return Poll::Ready(Ok(None));
        };
        let request = || self.client.keep_call(Request::Scan(scan.clone()));
        let response = ready!(Pin::new(self.pending.get_or_insert_with(request)).poll(cx));
        self.pending = None;
        let page = range_page(response?)?;
        self.rest = match page.items.last() {
            Some(last) if page.more => Some(scan.after_page(page.revision, &last.key)),
            None if page.more => {
                let problem = "an empty page reports that more keys follow".to_owned();
                return Poll::Ready(Err(Error::UnexpectedReply { problem }));
            }
            _ => None,
        };
        Poll::Ready(Ok(Some(page)))
    }
}

impl Stream for Pages {
    type Item = Result<RangePage>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_page(cx).map(Result::transpose)
    }
}

impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages").field("rest", &self.rest).finish_non_exhaustive()
    }
}
