//! Reads the messages of a log in order, one page at a time.
//!
//! Invariant: the reader moves on only when it accepts a page, so any request may be dropped.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::{fmt, vec};

use bytes::Bytes;
use futures_core::Stream;
use protocol::{
    Batch, BatchError, ErrorCode, LogPage, LogRead, LogRequest, LogStart, Messages, StoredBatch,
};

use super::call::{self, Started};
use crate::client::Client;
use crate::{Error, Result};

/// The default limits of one call. They leave room for the messages' results in a commit.
const MESSAGES_MAX_DEFAULT: usize = 1_000;
const BYTES_MAX_DEFAULT: usize = 256 << 10;

/// A message of a log.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Message {
    /// The position that the cluster has assigned.
    pub position: u64,
    /// When the cluster stored the message, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The appended bytes. They share the memory of their page, about 1 MiB, so copy a value that
    /// you keep for long.
    pub value: Bytes,
}

/// A reader of a log, created by [`Log::reader`](crate::Log::reader).
///
/// It yields each message once and in order. If unread messages have been trimmed, or the log has
/// been deleted, it fails with [`ErrorCode::MessagesMissed`] until [`LogReader::skip_missed`].
///
/// As a [`Stream`], it yields the results of [`LogReader::next`] and never ends.
#[must_use = "a reader does nothing until it is read"]
pub struct LogReader {
    client: Client,
    log: Bytes,
    /// The name and the epoch of the consumer that this reader belongs to.
    consumer: Option<(Bytes, u64)>,
    /// The log's ID in the last page, or 0.
    id: u64,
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
    has_missed: bool,
    messages_max: usize,
    bytes_max: usize,
}

/// The rest of a page.
struct Unread {
    /// The message that is delivered next, if it has been decoded.
    ahead: Option<Message>,
    current: Option<(Bytes, Messages)>,
    batches: vec::IntoIter<StoredBatch>,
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
        log: Bytes,
        start: LogStart,
        consumer: Option<(Bytes, u64)>,
    ) -> LogReader {
        let mut reader = LogReader {
            client,
            log,
            consumer,
            id: 0,
            start,
            position: if let LogStart::Position(position) = start { position } else { 0 },
            unread: None,
            read: None,
            long_poll: None,
            is_at_end: false,
            has_missed: false,
            messages_max: MESSAGES_MAX_DEFAULT,
            bytes_max: BYTES_MAX_DEFAULT,
        };
        if start == LogStart::End {
            reader.read = Some(reader.request(false));
        }
        reader
    }

    /// Waits until a start at the end or at a time has become a position.
    pub(super) async fn resolve(&mut self) -> Result<()> {
        if self.is_resolved() { Ok(()) } else { poll_fn(|cx| self.poll_page(cx, false)).await }
    }

    /// Limits the number of messages that one call returns, and the total size of their values. The
    /// defaults are 1,000 and 256 KiB. The limits never hold back a call's first message.
    pub fn set_limits(&mut self, messages_max: usize, bytes_max: usize) {
        (self.messages_max, self.bytes_max) = (messages_max.max(1), bytes_max);
    }

    /// Waits for the next messages, and returns at least one.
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
    /// start at the end or at a time is unresolved, it is `u64::MAX`, at which no reader can start.
    pub fn position(&self) -> u64 {
        if self.is_resolved() { self.position } else { u64::MAX }
    }

    /// After [`ErrorCode::MessagesMissed`], continues at the oldest retained message. Does nothing
    /// at any other time.
    pub fn skip_missed(&mut self) {
        if self.has_missed {
            (self.id, self.position, self.has_missed) = (0, 0, false);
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
        let page = call::page(response).inspect_err(|error| {
            self.has_missed |= error.code() == ErrorCode::MessagesMissed;
            self.restart(self.start);
        })?;
        self.accept(page);
        Poll::Ready(Ok(()))
    }

    fn request(&self, wait: bool) -> Started {
        let (log, consumer) = (self.log.clone(), self.consumer.clone());
        let read = LogRead { log, id: self.id, start: self.start, wait, consumer };
        Started::new(&self.client, LogRequest::Read(read))
    }

    fn accept(&mut self, page: LogPage) {
        let LogPage { id, start, next, more, batches } = page;
        if id != self.id || !batches.is_empty() {
            self.long_poll = None;
        }
        (self.id, self.is_at_end, self.has_missed) = (id, !more, false);
        if batches.is_empty() {
            self.position = self.position.max(next);
            self.start = LogStart::Position(self.position);
        } else {
            (self.position, self.start) = (self.position.max(start), LogStart::Position(next));
            let batches = batches.into_iter();
            self.unread =
                Some(Unread { ahead: None, current: None, batches, start, next, count: 0 });
        }
        if more {
            self.read = Some(self.request(false));
        }
    }

    /// Returns the next messages of the current page, or `None` if it has none.
    fn take_unread(&mut self) -> Result<Option<Vec<Message>>> {
        let Some(unread) = &mut self.unread else { return Ok(None) };
        let messages = match unread.take(self.messages_max, self.bytes_max) {
            Ok(messages) => messages,
            Err(error) => {
                self.restart(LogStart::Position(self.position));
                return Err(Error::UnexpectedReply { problem: error.to_string() });
            }
        };
        self.position = unread.ahead.as_ref().map_or(unread.next, |ahead| ahead.position);
        if unread.ahead.is_none() {
            self.unread = None;
        }
        Ok((!messages.is_empty()).then_some(messages))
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
        self.poll_messages(cx).map(Some)
    }
}

impl fmt::Debug for LogReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("LogReader");
        fields.field("log", &self.log).field("position", &self.position).finish_non_exhaustive()
    }
}

impl Unread {
    /// Returns messages within the limits, and leaves the one after them in `ahead`.
    fn take(
        &mut self,
        messages_max: usize,
        bytes_max: usize,
    ) -> std::result::Result<Vec<Message>, BatchError> {
        if self.ahead.is_none() {
            self.ahead = self.decode()?;
        }
        let Some(first) = self.ahead.take() else { return Ok(Vec::new()) };
        let mut bytes = first.value.len();
        let mut messages = Vec::with_capacity(messages_max.min(self.count));
        messages.push(first);
        while let Some(message) = self.decode()? {
            bytes += message.value.len();
            if messages.len() >= messages_max || bytes > bytes_max {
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
                        let (position, time_ms) = (packed.position, packed.time_ms);
                        let value = bytes.slice(packed.value);
                        return Ok(Some(Message { position, time_ms, value }));
                    }
                }
            }
            let Some(stored) = self.batches.next() else { return Ok(None) };
            let batch = Batch::open(&stored.bytes)?;
            self.count = usize::try_from(batch.summary().count).unwrap_or(0);
            let messages = batch.messages(stored.position, stored.time_ms);
            self.current = Some((stored.bytes, messages));
        }
    }
}
