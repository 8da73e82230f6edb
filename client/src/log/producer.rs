//! Packs messages into batches, and appends them exactly once and in order.
//!
//! Callers add messages to the open batch under a mutex. A background task, the [`Sender`], submits
//! the batches and takes their results in order.
//!
//! Invariants:
//! - At most [`CURSOR_WINDOW`] batches are in flight, counted from the oldest unanswered one.
//! - Every accepted message is in the queue or in flight until its receipt is complete.
//! - No batch is submitted after one has failed.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use std::{fmt, mem};

use bytes::Bytes;
use protocol::{
    BATCH_OVERHEAD_BYTES, BatchBuilder, CURSOR_WINDOW, Certainty, Condition, CursorKind, ErrorCode,
    LogAction, LogRequest, LogWrite, Operation, Tally,
};
use tokio::sync::Notify;

use super::call::{self, Cursor, Started};
use super::receipt::{Outcome, Receipt};
use crate::borrowed::copy;
use crate::client::Client;
use crate::shared::closed;
use crate::{Error, Result};

/// The size at which a batch is full, in bytes. Two batches fit into one page of a reader.
const BATCH_BYTES: usize = 500 << 10;
/// The number of full batches that may wait behind the ones in flight.
const SEALED_MAX: usize = 4;
const TIMEOUT_DEFAULT: Duration = Duration::from_mins(2);

/// The options of [`Log::producer`](crate::Log::producer).
#[derive(Clone, Debug)]
#[must_use]
pub struct ProducerOptions {
    name: Option<Bytes>,
    requirements: Vec<Operation>,
    timeout: Duration,
}

/// Appends a stream of messages to a log, exactly once and in the order of the calls, also across
/// failovers. Created by [`Log::producer`](crate::Log::producer).
///
/// An idle producer sends a message immediately. Otherwise it collects batches of up to 500 KiB, and
/// keeps up to 5 of them in flight.
///
/// The first batch that fails ends the producer. All messages behind it and all later calls fail
/// with the same error, so the log has no message whose predecessor is missing.
///
/// A dropped producer sends its remaining messages in the background, and [`Client::settle`] waits
/// for them. Only [`Producer::close`] reports their errors.
///
/// ```no_run
/// # async fn example(log: holdfast_client::Log) -> holdfast_client::Result<()> {
/// let producer = log.producer(holdfast_client::ProducerOptions::new().named("import")).await?;
/// for number in producer.resumed_count()..1_000_000 {
///     producer.send(number.to_string()).await?;
/// }
/// producer.close().await?;
/// # Ok(()) }
/// ```
pub struct Producer {
    client: Client,
    channel: Arc<Channel>,
    resumed_count: u64,
    message_bytes_max: usize,
    batch_bytes: usize,
}

/// What a producer shares with its sender.
#[derive(Default)]
struct Channel {
    queue: Mutex<Queue>,
    /// Notified when the sender takes a sealed batch, or fails.
    room: Notify,
    /// Set when the sender has ended.
    end: Arc<Outcome>,
}

/// The messages that are not in flight yet.
#[derive(Default)]
struct Queue {
    open: BatchBuilder,
    open_outcome: Arc<Outcome>,
    sealed: VecDeque<Sealed>,
    /// The outcome of the batch that was sealed last.
    latest: Option<Arc<Outcome>>,
    /// The sender's waker, unless the sender has been woken since it last looked at the queue.
    sender: Option<Waker>,
    /// Whether nothing is in flight, so that the sender waits for any message.
    is_idle: bool,
    is_closed: bool,
    failure: Option<Error>,
}

struct Sealed {
    bytes: Bytes,
    count: u64,
    outcome: Arc<Outcome>,
}

/// The background task. Dropping it, as its runtime does at shutdown, fails the remaining messages.
struct Sender {
    /// A client with the producer's timeout.
    client: Client,
    channel: Arc<Channel>,
    log: Bytes,
    requirements: Vec<Operation>,
    cursor: Cursor,
    /// The cursor's count of messages, including the ones in flight.
    progress: u64,
    in_flight: VecDeque<(Sealed, Started)>,
}

impl ProducerOptions {
    /// Creates the options of an unnamed producer without conditions.
    pub fn new() -> ProducerOptions {
        ProducerOptions { name: None, requirements: Vec::new(), timeout: TIMEOUT_DEFAULT }
    }

    /// Names the producer. Opening it fences its predecessor, whose batches then fail with
    /// [`ErrorCode::Fenced`], and [`Producer::resumed_count`] tells where to continue.
    pub fn named(mut self, name: impl AsRef<[u8]>) -> ProducerOptions {
        self.name = Some(copy(name));
        self
    }

    /// Adds a condition that must hold for each batch, such as [`Condition::holds`].
    pub fn require(mut self, condition: Condition) -> ProducerOptions {
        self.requirements.push(Operation::Require(condition));
        self
    }

    /// Sets for how long a batch is retried. The default is 2 minutes.
    pub fn timeout(mut self, timeout: Duration) -> ProducerOptions {
        self.timeout = timeout;
        self
    }
}

impl Default for ProducerOptions {
    fn default() -> ProducerOptions {
        ProducerOptions::new()
    }
}

impl Producer {
    pub(super) async fn open(
        client: Client,
        log: Bytes,
        options: ProducerOptions,
    ) -> Result<Producer> {
        let ProducerOptions { name, requirements, timeout } = options;
        if name.as_ref().is_some_and(Bytes::is_empty) {
            let message = "a producer's name must not be empty";
            return Err(protocol::Error::not_done(ErrorCode::BadRequest, message).into());
        }
        let name = name.unwrap_or_default();
        let (cursor, opened) = Cursor::open(&client, &log, CursorKind::Producer, name).await?;
        let bytes_max = (opened.bytes_max as usize).saturating_sub(Tally::of(&requirements).bytes);
        let channel = Arc::new(Channel::default());
        let sender = Sender {
            client: client.with_timeout(timeout),
            channel: Arc::clone(&channel),
            log,
            requirements,
            cursor,
            progress: opened.number,
            in_flight: VecDeque::new(),
        };
        client.shared().spawn(sender.run(client.clone()));
        Ok(Producer {
            client,
            channel,
            resumed_count: opened.number,
            message_bytes_max: bytes_max.saturating_sub(BATCH_OVERHEAD_BYTES),
            batch_bytes: bytes_max.min(BATCH_BYTES),
        })
    }

    /// Returns how many messages had been stored under the producer's name when it was opened; 0 for
    /// an unnamed producer.
    pub fn resumed_count(&self) -> u64 {
        self.resumed_count
    }

    /// Returns the size limit of a message, in bytes.
    pub fn message_bytes_max(&self) -> usize {
        self.message_bytes_max
    }

    /// Accepts a message, and waits only while the producer's buffer is full. The message is stored
    /// once its [`Receipt`] or a later [`Producer::flush`] has succeeded.
    ///
    /// An oversized message fails with [`ErrorCode::TooLarge`], and the producer stays usable.
    ///
    /// This method is cancel safe: if it does not return, it has not accepted the message.
    pub async fn send(&self, message: impl AsRef<[u8]>) -> Result<Receipt> {
        loop {
            if let Some(receipt) = self.try_send(message.as_ref())? {
                return Ok(receipt);
            }
            let room = self.channel.room.notified();
            let is_full = self.channel.lock().sealed.len() >= SEALED_MAX;
            if is_full {
                room.await;
            }
        }
    }

    /// Waits until all messages that have been accepted so far are stored.
    pub async fn flush(&self) -> Result<()> {
        let latest = {
            let mut queue = self.channel.lock();
            if let Some(failure) = &queue.failure {
                return Err(failure.clone());
            }
            if queue.sealed.len() < SEALED_MAX {
                queue.seal(0);
            }
            let is_open = queue.open.count() > 0;
            let outcome = if is_open { Some(&queue.open_outcome) } else { queue.latest.as_ref() };
            let latest = outcome.map(|outcome| Receipt::new(outcome, 0));
            wake_sender(queue);
            latest
        };
        match latest {
            Some(receipt) => receipt.await.map(drop),
            None => Ok(()),
        }
    }

    /// Flushes the producer, and removes the state that the cluster keeps for an unnamed one.
    pub async fn close(self) -> Result<()> {
        self.flush().await?;
        let end = Receipt::new(&self.channel.end, 0);
        drop(self);
        end.await.map(drop)
    }

    /// Returns `None` if the buffer is full.
    #[inline]
    fn try_send(&self, message: &[u8]) -> Result<Option<Receipt>> {
        let mut queue = self.channel.lock();
        if let Some(failure) = &queue.failure {
            return Err(failure.clone());
        }
        if message.len() > self.message_bytes_max {
            return Err(self.too_large(message.len()));
        }
        let bytes = message.len() + BATCH_OVERHEAD_BYTES;
        let is_full = queue.open.bytes() + bytes > self.batch_bytes && queue.open.count() > 0;
        if is_full {
            if queue.sealed.len() >= SEALED_MAX {
                return Ok(None);
            }
            // Only a producer that fills its batches allocates them in full.
            queue.seal(self.batch_bytes.max(bytes));
        }
        let receipt = Receipt::new(&queue.open_outcome, queue.open.count());
        queue.open.push(message);
        if is_full || queue.is_idle {
            wake_sender(queue);
        }
        Ok(Some(receipt))
    }

    #[cold]
    fn too_large(&self, bytes: usize) -> Error {
        let limit = self.message_bytes_max;
        let message = format!("the message has {bytes} bytes, more than the limit of {limit}");
        protocol::Error::not_done(ErrorCode::TooLarge, message).into()
    }
}

impl fmt::Debug for Producer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_struct("Producer"))
            .field("resumed_count", &self.resumed_count)
            .field("message_bytes_max", &self.message_bytes_max)
            .finish_non_exhaustive()
    }
}

impl Drop for Producer {
    fn drop(&mut self) {
        let mut queue = self.channel.lock();
        queue.is_closed = true;
        wake_sender(queue);
        let end = Receipt::new(&self.channel.end, 0);
        self.client.shared().spawn_cleanup(async move { drop(end.await) });
    }
}

impl Channel {
    #[inline]
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Queue {
    /// Seals the open batch if it has a message, and opens one with memory for `capacity` bytes.
    fn seal(&mut self, capacity: usize) {
        let count = self.open.count();
        if count > 0 {
            let batch = mem::replace(&mut self.open, BatchBuilder::with_capacity(capacity));
            let bytes = batch.finish().expect("the batch has a message");
            let outcome = mem::take(&mut self.open_outcome);
            self.latest = Some(Arc::clone(&outcome));
            self.sealed.push_back(Sealed { bytes, count, outcome });
        }
    }
}

/// Releases the mutex, and then wakes the sender.
fn wake_sender(mut queue: MutexGuard<'_, Queue>) {
    queue.is_idle = false;
    let sender = queue.sender.take();
    drop(queue);
    if let Some(sender) = sender {
        sender.wake();
    }
}

impl Sender {
    /// Sends all messages, and then deletes an unnamed cursor within the timeout of `client`.
    async fn run(mut self, client: Client) {
        if let Err(error) = self.send_all().await {
            tracing::debug!(%error, "a producer has failed");
            return self.fail(&error);
        }
        let Cursor { kind, epoch, .. } = self.cursor;
        if self.cursor.name.is_empty() {
            let forget = LogAction::Forget { kind, name: Bytes::new(), epoch };
            let forget = LogWrite::new(self.log.clone(), [forget]);
            if let Err(error) = call::write(&client, forget).await {
                tracing::debug!(%error, "cannot delete a producer's cursor; it expires in an hour");
            }
        }
    }

    /// Runs until the producer is closed and all its messages are stored, or a batch fails.
    async fn send_all(&mut self) -> Result<()> {
        let mut has_reopened = false;
        while let Some(result) = poll_fn(|cx| self.poll_oldest(cx)).await {
            match result {
                Ok(first) => {
                    let (batch, _) = self.in_flight.pop_front().expect("a result has a batch");
                    batch.outcome.set(Ok(first));
                    has_reopened = false;
                }
                Err(error)
                    if !has_reopened && self.cursor.name.is_empty() && is_cursor_lost(&error) =>
                {
                    self.reopen().await?;
                    has_reopened = true;
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Submits the batches that are due, and waits for the result of the oldest one. Returns `None`
    /// if the producer is closed and has no batch left.
    fn poll_oldest(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<u64>>> {
        while self.in_flight.len() < CURSOR_WINDOW {
            let mut queue = self.channel.lock();
            let is_idle = self.in_flight.is_empty();
            if queue.sealed.is_empty() && (is_idle || queue.is_closed) {
                queue.seal(0);
            }
            let Some(batch) = queue.sealed.pop_front() else {
                if is_idle && queue.is_closed {
                    return Poll::Ready(None);
                }
                (queue.is_idle, queue.sender) = (is_idle, Some(cx.waker().clone()));
                break;
            };
            drop(queue);
            self.submit(batch);
            self.channel.room.notify_waiters();
        }
        let Some((_, oldest)) = self.in_flight.front_mut() else { return Poll::Pending };
        Pin::new(oldest).poll(cx).map(|response| Some(call::written(response).map(|it| it.number)))
    }

    fn submit(&mut self, batch: Sealed) {
        self.progress = self.progress.saturating_add(batch.count);
        let append = LogAction::Append { batch: batch.bytes.clone(), last: None };
        let mut write =
            LogWrite::new(self.log.clone(), [self.cursor.advance(self.progress), append]);
        write.operations.clone_from(&self.requirements);
        self.in_flight.push_back((batch, Started::new(&self.client, LogRequest::Write(write))));
    }

    /// Opens a new unnamed cursor, and sends the batches in flight again.
    async fn reopen(&mut self) -> Result<()> {
        let open = Cursor::open(&self.client, &self.log, CursorKind::Producer, Bytes::new());
        (self.cursor, self.progress) = (open.await?.0, 0);
        for (batch, _) in mem::take(&mut self.in_flight) {
            self.submit(batch);
        }
        Ok(())
    }

    /// Fails all remaining messages, and all later calls unless they already fail.
    fn fail(&mut self, error: &Error) {
        let mut queue = self.channel.lock();
        queue.failure.get_or_insert_with(|| error.clone());
        queue.seal(0);
        let sealed = mem::take(&mut queue.sealed);
        drop(queue);
        for batch in self.in_flight.drain(..).map(|(batch, _)| batch).chain(sealed) {
            batch.outcome.set(Err(error.clone()));
        }
        self.channel.room.notify_waiters();
    }
}

/// Returns whether the oldest batch's error means that an unnamed cursor no longer exists, and that
/// no batch in flight is stored.
fn is_cursor_lost(error: &Error) -> bool {
    (error.code(), error.certainty()) == (ErrorCode::Fenced, Certainty::NotDone)
}

impl Drop for Sender {
    fn drop(&mut self) {
        self.fail(&closed());
        self.channel.end.set(Ok(0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_that_may_be_stored_is_not_sent_with_a_new_cursor() {
        let fenced = protocol::Error::not_done(ErrorCode::Fenced, "fenced");
        assert!(is_cursor_lost(&fenced.clone().into()));
        assert!(!is_cursor_lost(
            &protocol::Error { certainty: Certainty::Unknown, ..fenced }.into()
        ));
    }
}
