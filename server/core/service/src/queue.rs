//! The queue that carries the replica's answers, and wakeups for waiting watches, to one
//! connection.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

use parking_lot::Mutex;
use protocol::{ChangePosition, Error};
use replica::{Answer, ClientId, ReplyTo};

/// Identifies a watch within its connection. Keys increase and are never reused, so a wakeup for a
/// canceled watch cannot reach another one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(crate) struct WatchKey(pub(crate) u64);

/// Tells a connection that one of its waiting watches needs attention, for example because a
/// watched key has changed.
#[derive(Debug)]
pub(crate) struct Wakeup {
    pub(crate) key: WatchKey,
    /// The watch has no undelivered events up to this position.
    pub(crate) matched: ChangePosition,
    pub(crate) reason: WakeReason,
}

/// The reason for waking a watch that was waiting for changes.
#[derive(Debug)]
pub(crate) enum WakeReason {
    /// The watch may have events up to revision `until`. All watches woken together get the same
    /// `until`. Identical watches therefore reach the same position and can share their next page
    /// of events.
    Changed { until: u64 },
    /// The watch has had no events for about 30 s, and must report linearizable progress.
    Idle,
    /// The client's resume position may soon be compacted, so the watch must report its progress to
    /// the client.
    Compaction,
    /// This node no longer serves watches.
    Unavailable(Box<Error>),
}

/// Messages for one connection.
#[derive(Debug, Default)]
pub(crate) struct Messages {
    pub(crate) answers: Vec<(ReplyTo, Answer)>,
    pub(crate) wakeups: Vec<Wakeup>,
}

/// The incoming messages of one connection. Its size is bounded by the connection's limits on
/// requests in flight and on watches.
#[derive(Debug)]
pub struct ClientQueue {
    client: ClientId,
    messages: Mutex<Messages>,
    ready: Mutex<Signal>,
    is_closed: AtomicBool,
}

/// Wakes the one task that serves a connection.
#[derive(Debug, Default)]
struct Signal {
    is_set: bool,
    waker: Option<Waker>,
}

impl ClientQueue {
    pub(crate) fn new(client: ClientId) -> ClientQueue {
        let (messages, ready, is_closed) = Default::default();
        ClientQueue { client, messages, ready, is_closed }
    }

    /// Waits until there may be messages for [`Dispatcher::receive`](crate::Dispatcher::receive).
    /// This method is cancel safe.
    pub async fn ready(&self) {
        poll_fn(|cx| self.poll_ready(cx)).await;
    }

    /// The polling form of [`ClientQueue::ready`]. Only the task that polled last is woken.
    pub fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut signal = self.ready.lock();
        if std::mem::take(&mut signal.is_set) {
            return Poll::Ready(());
        }
        signal.waker.get_or_insert_with(|| cx.waker().clone()).clone_from(cx.waker());
        Poll::Pending
    }

    /// The connection that this queue belongs to.
    pub fn client(&self) -> ClientId {
        self.client
    }

    /// Queues an answer without waking the connection. Returns whether the queue had no other
    /// answers.
    pub(crate) fn push_answer(&self, to: ReplyTo, answer: Answer) -> bool {
        let answers = &mut self.messages.lock().answers;
        answers.push((to, answer));
        answers.len() == 1
    }

    /// Queues a wakeup for a watch without waking the connection. Returns whether the queue had no
    /// other wakeups.
    pub(crate) fn push_wakeup(&self, wakeup: Wakeup) -> bool {
        let wakeups = &mut self.messages.lock().wakeups;
        wakeups.push(wakeup);
        wakeups.len() == 1
    }

    pub(crate) fn wake(&self) {
        let Signal { waker, .. } =
            std::mem::replace(&mut *self.ready.lock(), Signal { is_set: true, waker: None });
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Moves all messages into `into`, which must be empty.
    pub(crate) fn take_messages(&self, into: &mut Messages) {
        assert!(into.answers.is_empty() && into.wakeups.is_empty());
        std::mem::swap(&mut *self.messages.lock(), into);
    }

    pub(crate) fn take_wakeups(&self) -> Vec<Wakeup> {
        std::mem::take(&mut self.messages.lock().wakeups)
    }

    /// Frees the spare memory of the queue.
    pub(crate) fn shrink(&self) {
        let mut messages = self.messages.lock();
        messages.answers.shrink_to_fit();
        messages.wakeups.shrink_to_fit();
    }

    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Relaxed);
    }

    /// Whether the connection has ended.
    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Relaxed)
    }
}

impl Wake for ClientQueue {
    fn wake(self: Arc<Self>) {
        ClientQueue::wake(&self);
    }
}
