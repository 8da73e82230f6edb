//! The outcome of a producer's batch, and the receipts of its messages.

use std::fmt;
use std::mem;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Waker};

use crate::Result;

/// A future of the position of a message that a [`Producer`](crate::Producer) has accepted. The
/// message is sent whether or not its receipt is awaited.
pub struct Receipt {
    outcome: Arc<Outcome>,
    /// The message's index in its batch.
    index: u64,
    /// The index of this receipt's waker in the outcome, once it has been polled.
    slot: Option<usize>,
}

/// What all receipts of a batch share.
#[derive(Default)]
pub(crate) struct Outcome {
    /// The position of the batch's first message.
    first: OnceLock<Result<u64>>,
    wakers: Mutex<Vec<Waker>>,
}

impl Receipt {
    #[inline]
    pub(crate) fn new(outcome: &Arc<Outcome>, index: u64) -> Receipt {
        Receipt { outcome: Arc::clone(outcome), index, slot: None }
    }

    fn result(&self) -> Poll<Result<u64>> {
        let Some(first) = self.outcome.first.get() else { return Poll::Pending };
        Poll::Ready(first.clone().map(|first| first.saturating_add(self.index)))
    }
}

impl Future for Receipt {
    type Output = Result<u64>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Result<u64>> {
        let this = self.get_mut();
        if this.outcome.first.get().is_none() {
            let mut wakers = this.outcome.wakers();
            // The result is set before the wakers are taken, so no wake-up is lost.
            if this.outcome.first.get().is_none() {
                if let Some(slot) = this.slot {
                    wakers[slot].clone_from(cx.waker());
                } else {
                    this.slot = Some(wakers.len());
                    wakers.push(cx.waker().clone());
                }
            }
        }
        this.result()
    }
}

impl fmt::Debug for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Receipt").field(&self.result()).finish()
    }
}

impl Outcome {
    /// Completes the batch's receipts, unless they are complete.
    pub(crate) fn set(&self, first: Result<u64>) {
        self.first.get_or_init(|| first);
        let wakers = mem::take(&mut *self.wakers());
        wakers.into_iter().for_each(Waker::wake);
    }

    fn wakers(&self) -> MutexGuard<'_, Vec<Waker>> {
        self.wakers.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
