//! The messages that a producer has accepted and that its sender has not submitted yet.
//!
//! Callers add messages to the open batch under a mutex, and the sender takes sealed batches.

use std::collections::VecDeque;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::Waker;

use bytes::Bytes;
use protocol::{AsMessage, BatchBuilder, Fingerprint};
use tokio::sync::Notify;

use super::receipt::{Outcome, Receipt};
use crate::{Error, Result};

/// The number of full batches that may wait behind the ones in flight.
pub(crate) const SEALED_MAX: usize = 4;

/// What a producer shares with its sender and its client.
pub(crate) struct Channel {
    /// Identifies the channel among those of its client.
    pub(crate) id: u64,
    pub(crate) log: Bytes,
    queue: Mutex<Queue>,
    /// Notified when the sender takes a sealed batch, or fails.
    pub(crate) room: Notify,
    /// Set when the sender has ended.
    pub(crate) end: Arc<Outcome>,
}

/// The messages that are not in flight yet.
#[derive(Default)]
pub(crate) struct Queue {
    pub(crate) open: BatchBuilder,
    open_outcome: Arc<Outcome>,
    /// The source of the open batch's last message.
    open_source: Vec<u8>,
    /// The checksum of a named producer's messages before the open batch, if it is known.
    pub(crate) checksum: Option<u32>,
    pub(crate) sealed: VecDeque<Sealed>,
    /// The outcome of the batch that was sealed last.
    latest: Option<Arc<Outcome>>,
    /// The sender's waker, unless the sender has been woken since it last looked at the queue.
    pub(crate) sender: Option<Waker>,
    /// Whether nothing is in flight or open, so that the sender waits for any message.
    pub(crate) is_idle: bool,
    /// Whether the open batch must not linger, because it is full or a flush waits for it.
    pub(crate) is_due: bool,
    pub(crate) is_closed: bool,
    pub(crate) failure: Option<Error>,
    /// The number of messages that have failed.
    pub(crate) unsent: u64,
}

pub(crate) struct Sealed {
    pub(crate) bytes: Bytes,
    pub(crate) count: u64,
    /// The fingerprint of the producer's messages up to the end of this batch.
    pub(crate) fingerprint: Option<Fingerprint>,
    pub(crate) outcome: Arc<Outcome>,
}

impl Channel {
    pub(crate) fn new(id: u64, log: Bytes, checksum: Option<u32>) -> Channel {
        let queue = Mutex::new(Queue { checksum, ..Queue::default() });
        Channel { id, log, queue, room: Notify::new(), end: Arc::default() }
    }

    #[inline]
    pub(crate) fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Sends the messages that have been accepted so far. The future waits until they are stored.
    pub(crate) fn flush(&self) -> impl Future<Output = Result<()>> + use<> {
        let mut queue = self.lock();
        let failure = queue.failure.clone();
        if queue.sealed.len() < SEALED_MAX {
            queue.seal(0);
        }
        queue.is_due = queue.open.count() > 0;
        let outcome = if queue.is_due { Some(&queue.open_outcome) } else { queue.latest.as_ref() };
        let latest = outcome.map(|outcome| Receipt::new(outcome, 0));
        wake_sender(queue);
        async move {
            match (failure, latest) {
                (Some(failure), _) => Err(failure),
                (None, Some(receipt)) => receipt.await.map(drop),
                (None, None) => Ok(()),
            }
        }
    }

    /// Accepts no further message. Returns a future that is ready when the sender has ended.
    pub(crate) fn close(&self) -> Receipt {
        let mut queue = self.lock();
        queue.is_closed = true;
        wake_sender(queue);
        Receipt::new(&self.end, 0)
    }
}

impl Queue {
    #[inline]
    pub(crate) fn push(&mut self, message: &impl AsMessage, source: &[u8]) -> Receipt {
        let receipt = Receipt::new(&self.open_outcome, self.open.count());
        self.open.push(message);
        self.open_source.clear();
        if !source.is_empty() {
            self.open_source.extend_from_slice(source);
        }
        receipt
    }

    /// Returns whether the producer has accepted a message.
    pub(crate) fn has_accepted(&self) -> bool {
        self.latest.is_some() || self.open.count() > 0
    }

    /// Seals the open batch if it has a message, and opens one with memory for `capacity` bytes.
    pub(crate) fn seal(&mut self, capacity: usize) {
        let count = self.open.count();
        if count > 0 {
            let batch = mem::replace(&mut self.open, BatchBuilder::with_capacity(capacity));
            self.checksum = self.checksum.map(|checksum| Fingerprint::with_batch(checksum, &batch));
            let source = Bytes::from(mem::take(&mut self.open_source));
            let fingerprint = self.checksum.map(|checksum| Fingerprint { checksum, source });
            let bytes = batch.finish().expect("the batch has a message");
            let outcome = mem::take(&mut self.open_outcome);
            (self.latest, self.is_due) = (Some(Arc::clone(&outcome)), false);
            self.sealed.push_back(Sealed { bytes, count, fingerprint, outcome });
        }
    }
}

/// Releases the mutex, and then wakes the sender.
pub(crate) fn wake_sender(mut queue: MutexGuard<'_, Queue>) {
    queue.is_idle = false;
    let sender = queue.sender.take();
    drop(queue);
    if let Some(sender) = sender {
        sender.wake();
    }
}
