//! Reads the messages of a log or a prefix in order, one page at a time.
//!
//! Invariant: the reader moves on only when it accepts a page, so any request may be dropped.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::{fmt, mem, vec};

use bytes::Bytes;
use futures_core::Stream;
use protocol::{Batch, BatchError, ErrorCode, LogStart, Messages, StoredBatch, message_bytes};

use super::call::Started;
use super::message::Message;
use super::source::{Page, Source};
use crate::client::Client;
use crate::{Error, Result};

/// The default limits of one call. They leave room for the messages' results in a commit.
const MESSAGES_MAX_DEFAULT: usize = 1_000;
const BYTES_MAX_DEFAULT: usize = 256 << 10;

/// Where a reader stops. See [`LogReader::stop_before`].
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[non_exhaustive]
pub enum LogEnd {
    /// At the first message with this or a higher position.
    Position(u64),
    /// At the first message that was stored at or after this time, in milliseconds since the Unix
    /// epoch.
    Time(u64),
}

/// A reader of one log or of all logs under a prefix, created by [`Log::reader`](crate::Log::reader)
/// or [`LogPrefix::reader`](crate::LogPrefix::reader).
///
/// It yields each message once and in order. If unread messages have been trimmed, or the log has
/// been deleted, it fails with [`ErrorCode::MessagesMissed`] until [`LogReader::skip_missed`].
///
/// As a [`Stream`], it yields the results of [`LogReader::next`], and ends only after
/// [`LogReader::stop_before`].
#[must_use = "a reader does nothing until it is read"]
pub struct LogReader {
    client: Client,
    source: Source,
    /// The name and the epoch of the consumer that this reader belongs to.
    consumer: Option<(Bytes, u64)>,
    /// Where the next page starts.
    start: LogStart,
    position: u64,
    unread: Option<Unread>,
    /// The request for the next page that does not wait.
    read: Option<Started>,
    /// The request for the next page that waits. It outlasts empty pages of `read`, because the node
    /// would hold an abandoned one for 30 s.
    long_poll: Option<Started>,
    /// Whether the last page reached the end of the log.
    is_at_end: bool,
    /// Whether the cluster has accepted the reader's start.
    has_page: bool,
    has_missed: bool,
    messages_max: usize,
    bytes_max: usize,
    bound: Option<Bound>,
}

/// The lowest position and the lowest time that a reader does not deliver.
#[derive(Clone, Copy)]
struct Bound {
    position: u64,
    time_ms: u64,
}

/// The rest of a page.
struct Unread {
    /// The message that is delivered next, if it has been decoded.
    ahead: Option<Message>,
    current: Option<(Bytes, Messages)>,
    /// The log of the current batch, if the reader has a prefix.
    log: Option<Bytes>,
    batches: vec::IntoIter<StoredBatch>,
    logs: vec::IntoIter<Bytes>,
    /// The position below which messages are skipped.
    start: u64,
    /// The position from which the next page is read.
    next: u64,
    /// The number of messages in the current batch, from which a result gets its capacity.
    count: usize,
}

impl LogReader {
    pub(super) fn new(
        client: Client,
        source: Source,
        start: LogStart,
        consumer: Option<(Bytes, u64)>,
    ) -> LogReader {
        let mut reader = LogReader {
            client,
            source,
            consumer,
            start,
            position: if let LogStart::Position(position) = start { position } else { 0 },
            unread: None,
            read: None,
            long_poll: None,
            is_at_end: false,
            has_page: false,
            has_missed: false,
            messages_max: MESSAGES_MAX_DEFAULT,
            bytes_max: BYTES_MAX_DEFAULT,
            bound: None,
        };
        if start == LogStart::End {
            reader.read = Some(reader.request(false));
        }
        reader
    }

    /// Waits until the start has become a position.
    pub(super) async fn resolve(&mut self) -> Result<()> {
        if self.is_resolved() { Ok(()) } else { poll_fn(|cx| self.poll_page(cx, false)).await }
    }

    /// Limits the number of messages that one call returns, and their total size. The defaults are
    /// 1,000 and 256 KiB. The limits never hold back a call's first message.
    pub fn set_limits(&mut self, messages_max: usize, bytes_max: usize) {
        (self.messages_max, self.bytes_max) = (messages_max.max(1), bytes_max);
    }

    /// Makes the reader stop at `end`, or at the end of the log if it gets there first. It then never
    /// waits for new messages: [`LogReader::next`] and [`LogReader::try_next`] return an empty result.
    ///
    /// A position and a time both apply. A second end of the same kind replaces the first, and the
    /// reader continues from where it has stopped.
    ///
    /// ```no_run
    /// # async fn example(log: holdfast_client::Log) -> holdfast_client::Result<()> {
    /// use holdfast_client::{LogEnd, LogStart};
    ///
    /// let mut reader = log.reader(LogStart::Position(100));
    /// reader.stop_before(LogEnd::Position(200));
    /// while let messages = reader.next().await?
    ///     && !messages.is_empty()
    /// {
    ///     println!("{messages:?}");
    /// }
    /// # Ok(()) }
    /// ```
    pub fn stop_before(&mut self, end: LogEnd) {
        let bound = self.bound.get_or_insert(Bound::NONE);
        match end {
            LogEnd::Position(position) => bound.position = position,
            LogEnd::Time(time_ms) => bound.time_ms = time_ms,
        }
        if self.has_page {
            // Only a page that is requested from now on shows the current end.
            (self.read, self.long_poll, self.is_at_end) = (None, None, false);
        }
    }

    /// Waits for the next messages, and returns at least one unless the reader has
    /// [stopped](LogReader::stop_before).
    ///
    /// This method is cancel safe and can be called again after an error: no message is skipped or
    /// duplicated. It fails if the cluster stays unreachable for the client's timeout, plus up to
    /// 31 s while it waits at the end of the log.
    pub async fn next(&mut self) -> Result<Vec<Message>> {
        poll_fn(|cx| self.poll_messages(cx)).await
    }

    /// Like [`LogReader::next`], but does not wait for new messages. An empty result means that the
    /// reader has returned every message that was acknowledged before this call.
    pub async fn try_next(&mut self) -> Result<Vec<Message>> {
        loop {
            if let Some(messages) = self.take_unread()? {
                return Ok(messages);
            }
            // The response to an earlier request may predate an acknowledged message.
            let is_fresh = self.read.is_none();
            poll_fn(|cx| self.poll_page(cx, false)).await?;
            if is_fresh && self.is_at_end && self.unread.is_none() {
                return Ok(Vec::new());
            }
        }
    }

    /// Returns the position from which a new reader continues after the messages so far. While a
    /// start at the end, at a time or at the last messages is unresolved, it is `u64::MAX`, at which no
    /// reader can start.
    pub fn position(&self) -> u64 {
        if self.is_resolved() { self.position } else { u64::MAX }
    }

    /// After [`ErrorCode::MessagesMissed`], continues at the oldest retained message, or for a prefix
    /// with every retained message from the reader's position on. Does nothing at any other time.
    pub fn skip_missed(&mut self) {
        if mem::take(&mut self.has_missed) && self.source.skip_missed() {
            self.position = 0;
            self.restart(LogStart::Beginning);
        }
    }

    fn is_resolved(&self) -> bool {
        matches!(self.start, LogStart::Beginning | LogStart::Position(_))
    }

    fn poll_messages(&mut self, cx: &mut Context<'_>) -> Poll<Result<Vec<Message>>> {
        loop {
            if let Some(messages) = self.take_unread()? {
                return Poll::Ready(Ok(messages));
            }
            ready!(self.poll_page(cx, self.is_at_end && self.read.is_none()))?;
        }
    }

    /// Waits for the next page, and accepts it.
    fn poll_page(&mut self, cx: &mut Context<'_>, wait: bool) -> Poll<Result<()>> {
        let kept = if wait { self.long_poll.take() } else { self.read.take() };
        let mut request = kept.unwrap_or_else(|| self.request(wait));
        let Poll::Ready(response) = Pin::new(&mut request).poll(cx) else {
            *(if wait { &mut self.long_poll } else { &mut self.read }) = Some(request);
            return Poll::Pending;
        };
        let page = response.and_then(|response| self.source.accept(response, self.position));
        let page = page.inspect_err(|error| {
            self.has_missed |= error.code() == ErrorCode::MessagesMissed;
            self.restart(self.start);
        })?;
        self.accept(page);
        Poll::Ready(Ok(()))
    }

    fn request(&self, wait: bool) -> Started {
        Started::new(&self.client, self.source.request(self.start, wait, self.consumer.clone()))
    }

    fn accept(&mut self, page: Page) {
        let Page { start, next, more, batches, logs, is_new_log } = page;
        if is_new_log || !batches.is_empty() {
            self.long_poll = None;
        }
        (self.has_page, self.is_at_end, self.has_missed) = (true, !more, false);
        if batches.is_empty() {
            self.position = self.position.max(next);
            self.start = LogStart::Position(self.position);
        } else {
            (self.position, self.start) = (self.position.max(start), LogStart::Position(next));
            let (batches, logs) = (batches.into_iter(), logs.into_iter());
            let (ahead, current, log) = (None, None, None);
            self.unread =
                Some(Unread { ahead, current, log, batches, logs, start, next, count: 0 });
        }
        if more && self.bound.is_none_or(|bound| next < bound.position) {
            self.read = Some(self.request(false));
        }
    }

    /// Returns the next messages of the current page, none if the reader has stopped, or `None` if it
    /// needs another page.
    fn take_unread(&mut self) -> Result<Option<Vec<Message>>> {
        if let Some(unread) = &mut self.unread {
            let bound = self.bound.unwrap_or(Bound::NONE);
            let messages = match unread.take(self.messages_max, self.bytes_max, bound) {
                Ok(messages) => messages,
                Err(error) => {
                    self.restart(LogStart::Position(self.position));
                    return Err(Error::UnexpectedReply { problem: error.to_string() });
                }
            };
            self.position = unread.ahead.as_ref().map_or(unread.next, |ahead| ahead.position);
            self.unread.take_if(|unread| unread.ahead.is_none());
            if !messages.is_empty() || self.unread.is_some() {
                return Ok(Some(messages));
            }
        }
        let is_reached =
            |it: Bound| self.is_at_end || self.has_page && self.position >= it.position;
        Ok(self.bound.is_some_and(is_reached).then(Vec::new))
    }

    /// Drops the current page and the requests.
    fn restart(&mut self, start: LogStart) {
        (self.unread, self.read, self.long_poll) = (None, None, None);
        (self.start, self.is_at_end) = (start, false);
    }
}

impl Stream for LogReader {
    type Item = Result<Vec<Message>>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let is_end = |result: &Result<Vec<Message>>| result.as_ref().is_ok_and(Vec::is_empty);
        self.poll_messages(cx).map(|result| (!is_end(&result)).then_some(result))
    }
}

impl fmt::Debug for LogReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("LogReader");
        fields
            .field("source", &self.source)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}

impl Bound {
    const NONE: Bound = Bound { position: u64::MAX, time_ms: u64::MAX };

    #[inline]
    fn admits(self, message: &Message) -> bool {
        message.position < self.position && message.time_ms < self.time_ms
    }
}

impl Unread {
    /// Returns messages within the limits and the bound, and leaves the one after them in `ahead`.
    fn take(
        &mut self,
        messages_max: usize,
        bytes_max: usize,
        bound: Bound,
    ) -> std::result::Result<Vec<Message>, BatchError> {
        if self.ahead.is_none() {
            self.ahead = self.decode()?;
        }
        let Some(first) = self.ahead.take_if(|it| bound.admits(it)) else { return Ok(Vec::new()) };
        let mut bytes = message_bytes(&first);
        let mut messages = Vec::with_capacity(messages_max.min(self.count));
        messages.push(first);
        while let Some(message) = self.decode()? {
            bytes += message_bytes(&message);
            // A restored copy of a log has the positions of its source, and no commit can separate
            // two messages at one position.
            let is_full = (messages.len() >= messages_max || bytes > bytes_max)
                && messages.last().is_some_and(|last| last.position != message.position);
            if is_full || !bound.admits(&message) {
                self.ahead = Some(message);
                break;
            }
            messages.push(message);
        }
        Ok(messages)
    }

    #[inline]
    fn decode(&mut self) -> std::result::Result<Option<Message>, BatchError> {
        loop {
            if let Some((bytes, messages)) = &mut self.current {
                while let Some(packed) = messages.next(bytes)? {
                    if packed.position >= self.start {
                        return Ok(Some(Message::new(packed, bytes, self.log.as_ref())));
                    }
                }
            }
            let Some(stored) = self.batches.next() else { return Ok(None) };
            let batch = Batch::open(&stored.bytes)?;
            self.count = usize::try_from(batch.summary().count).unwrap_or(0);
            let messages = batch.messages(stored.position, stored.time_ms);
            (self.current, self.log) = (Some((stored.bytes, messages)), self.logs.next());
        }
    }
}
