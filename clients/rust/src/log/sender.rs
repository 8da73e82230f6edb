//! A producer's background task, which submits its batches and takes their results in order.
//!
//! Invariants:
//! - At most [`CURSOR_WINDOW`] batches are in flight, counted from the oldest unanswered one.
//! - Every accepted message is in the queue or in flight until its receipt is complete.
//! - No batch is submitted after one has failed, or while the oldest one waits for space.

use std::collections::VecDeque;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use protocol::{
    CURSOR_WINDOW, Certainty, CursorKind, ErrorCode, LogAction, LogRequest, LogWrite, Operation,
};
use tokio::time::{Instant, Sleep, sleep};

use super::call::{self, Cursor, Started};
use crate::client::Client;
use crate::producers::queue::{Channel, Sealed};
use crate::shared::closed;
use crate::{Error, Result};

/// The pauses between attempts while the cluster is full. They double from the first to the second.
const FULL_BACKOFF_MIN: Duration = Duration::from_millis(20);
const FULL_BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The options of a producer that apply to its batches.
#[derive(Clone, Debug)]
pub(super) struct SendOptions {
    pub(super) requirements: Vec<Operation>,
    pub(super) timeout: Duration,
    pub(super) linger: Duration,
}

/// The background task. Dropping it, as its runtime does at shutdown, fails the remaining messages.
pub(super) struct Sender {
    /// A client with the producer's timeout.
    client: Client,
    timeout: Duration,
    linger: Linger,
    channel: Arc<Channel>,
    requirements: Vec<Operation>,
    cursor: Cursor,
    /// The cursor's count of messages, including the ones in flight.
    progress: u64,
    in_flight: VecDeque<InFlight>,
}

/// The wait of an idle producer for further messages.
struct Linger {
    duration: Duration,
    timer: Option<Pin<Box<Sleep>>>,
}

struct InFlight {
    batch: Sealed,
    write: LogWrite,
    submitted: Instant,
    /// `None` if the batch must be sent again when the oldest one is stored.
    call: Option<Started>,
    /// Whether an earlier call may have stored the batch.
    may_be_stored: bool,
    /// Whether the cluster has refused the batch for lack of space.
    is_refused: bool,
}

impl Sender {
    pub(super) fn new(
        client: &Client,
        options: SendOptions,
        channel: Arc<Channel>,
        cursor: Cursor,
        progress: u64,
    ) -> Sender {
        let SendOptions { requirements, timeout, linger } = options;
        let (client, in_flight) = (client.with_timeout(timeout), VecDeque::new());
        let linger = Linger { duration: linger, timer: None };
        Sender { client, timeout, linger, channel, requirements, cursor, progress, in_flight }
    }

    /// Sends all messages, and then deletes an unnamed cursor within the timeout of `client`.
    pub(super) async fn run(mut self, client: Client) {
        if let Err(error) = self.send_all().await {
            return self.fail(&error);
        }
        let Cursor { kind, epoch, .. } = self.cursor;
        if self.cursor.name.is_empty() {
            let forget = LogAction::Forget { kind, name: Bytes::new(), epoch };
            let forget = LogWrite::new(self.channel.log.clone(), [forget]);
            if let Err(error) = call::write(&client, forget).await {
                tracing::debug!(%error, "cannot delete a producer's cursor; it expires in an hour");
            }
        }
    }

    /// Runs until the producer is closed and all its messages are stored, or a batch fails.
    async fn send_all(&mut self) -> Result<()> {
        let (mut has_reopened, mut backoff) = (false, FULL_BACKOFF_MIN);
        while let Some(result) = poll_fn(|cx| self.poll_oldest(cx)).await {
            let mut error = match result {
                Ok(first) => {
                    let stored = self.in_flight.pop_front().expect("a result has a batch");
                    stored.batch.outcome.set(Ok(first));
                    (has_reopened, backoff) = (false, FULL_BACKOFF_MIN);
                    for batch in &mut self.in_flight {
                        batch.start(&self.client);
                    }
                    continue;
                }
                Err(error) => self.in_flight[0].qualify(error),
            };
            if !has_reopened && self.cursor.name.is_empty() && is_cursor_lost(&error) {
                let Err(failure) = self.reopen().await else {
                    has_reopened = true;
                    continue;
                };
                error = failure;
            }
            let left = self.timeout.saturating_sub(self.in_flight[0].submitted.elapsed());
            if error.code() != ErrorCode::ResourceExhausted || left.is_zero() {
                return Err(error);
            }
            self.retry_oldest(&error, backoff.min(left)).await;
            backoff = FULL_BACKOFF_MAX.min(backoff * 2);
        }
        Ok(())
    }

    /// Submits the batches that are due, and waits for the result of the oldest one. Returns `None`
    /// if the producer is closed and has no batch left.
    fn poll_oldest(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<u64>>> {
        let waits_for_space = self.in_flight.front().is_some_and(|oldest| oldest.is_refused);
        while !waits_for_space && self.in_flight.len() < CURSOR_WINDOW {
            let mut queue = self.channel.lock();
            let is_idle = self.in_flight.is_empty();
            let has_open = queue.open.count() > 0;
            let is_due = queue.is_closed || is_idle && queue.is_due;
            if queue.sealed.is_empty()
                && has_open
                && (is_due || is_idle && self.linger.has_ended(cx))
            {
                queue.seal(0);
            }
            let Some(batch) = queue.sealed.pop_front() else {
                if is_idle && queue.is_closed {
                    return Poll::Ready(None);
                }
                (queue.is_idle, queue.sender) = (is_idle && !has_open, Some(cx.waker().clone()));
                break;
            };
            drop(queue);
            self.submit(batch);
            self.channel.room.notify_waiters();
        }
        let Some(oldest) = self.in_flight.front_mut() else { return Poll::Pending };
        let response = Pin::new(oldest.start(&self.client)).poll(cx);
        response.map(|response| Some(call::written(response).map(|it| it.number)))
    }

    fn submit(&mut self, batch: Sealed) {
        self.linger.timer = None;
        self.progress = self.progress.saturating_add(batch.count);
        let append = LogAction::Append { batch: batch.bytes.clone(), last: None };
        let fingerprint = (batch.fingerprint.clone())
            .map(|it| LogAction::save_fingerprint(self.cursor.name.clone(), self.progress, it));
        let actions = [self.cursor.advance(self.progress), append].into_iter().chain(fingerprint);
        let mut write = LogWrite::new(self.channel.log.clone(), actions);
        write.operations.clone_from(&self.requirements);
        let submitted = Instant::now();
        let mut batch = InFlight {
            batch,
            write,
            submitted,
            call: None,
            may_be_stored: false,
            is_refused: false,
        };
        batch.start(&self.client);
        self.in_flight.push_back(batch);
    }

    /// Abandons all calls after the oldest batch has found no space, and pauses. The later batches
    /// would only be refused, and their retries would delay the client's other calls.
    async fn retry_oldest(&mut self, error: &Error, pause: Duration) {
        for (index, batch) in self.in_flight.iter_mut().enumerate() {
            let is_abandoned = batch.call.take().is_some() && index > 0;
            batch.may_be_stored |= is_abandoned || error.certainty() != Certainty::NotDone;
        }
        self.in_flight[0].is_refused = true;
        sleep(pause).await;
    }

    /// Opens a new unnamed cursor, and sends the batches in flight again.
    async fn reopen(&mut self) -> Result<()> {
        let (client, log) = (&self.client, &self.channel.log);
        let open = Cursor::open(client, log, CursorKind::Producer, Bytes::new(), 0);
        (self.cursor, self.progress) = (open.await?.0, 0);
        for InFlight { batch, .. } in mem::take(&mut self.in_flight) {
            self.submit(batch);
        }
        Ok(())
    }

    /// Fails all remaining messages, and all later calls unless they already fail.
    fn fail(&mut self, error: &Error) {
        let mut queue = self.channel.lock();
        queue.failure.get_or_insert_with(|| error.clone());
        queue.seal(0);
        let batches = self.in_flight.drain(..).map(|it| it.batch);
        let failed: Vec<_> = batches.chain(mem::take(&mut queue.sealed)).collect();
        let messages: u64 = failed.iter().map(|batch| batch.count).sum();
        queue.unsent += messages;
        let has_lost = queue.unsent > 0;
        drop(queue);
        if messages > 0 {
            let log = self.channel.log.escape_ascii();
            tracing::warn!(%log, messages, %error, "a producer has failed with unconfirmed messages");
        }
        if !has_lost {
            self.client.producers().remove(&self.channel);
        }
        for batch in failed {
            batch.outcome.set(Err(error.clone()));
        }
        self.channel.room.notify_waiters();
    }
}

impl Linger {
    /// Starts the wait unless it is running, and returns whether it has ended.
    fn has_ended(&mut self, cx: &mut Context<'_>) -> bool {
        let start = || Box::pin(sleep(self.duration));
        self.duration.is_zero() || self.timer.get_or_insert_with(start).as_mut().poll(cx).is_ready()
    }
}

impl InFlight {
    /// Returns the batch's call, and sends the batch if it has none.
    fn start(&mut self, client: &Client) -> &mut Started {
        self.call.get_or_insert_with(|| Started::new(client, LogRequest::Write(self.write.clone())))
    }

    /// Makes the outcome of an error unknown if an earlier call may have stored the batch.
    fn qualify(&self, mut error: Error) -> Error {
        if let Error::Refused(protocol::Error { certainty, .. })
        | Error::Timeout { certainty, .. }
        | Error::Disconnected { certainty, .. }
        | Error::Closed { certainty } = &mut error
            && self.may_be_stored
        {
            *certainty = Certainty::Unknown;
        }
        error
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
