//! Replies that wait until the records that precede them are durable.

use kafka_protocol::ResponseError;
use tokio::sync::oneshot;

/// A request that waits for its reply. If it is dropped, its client gets a retriable error.
pub(super) type Waiter<T> = oneshot::Sender<Result<T, ResponseError>>;

#[derive(Default)]
pub(super) struct Outbox {
    replies: Vec<Box<dyn FnOnce() + Send>>,
}

impl Outbox {
    pub(super) fn push<T: Send + 'static>(
        &mut self,
        waiter: Waiter<T>,
        reply: Result<T, ResponseError>,
    ) {
        // The send fails if the client has disconnected.
        self.replies.push(Box::new(move || drop(waiter.send(reply))));
    }

    pub(super) fn send(self) {
        self.replies.into_iter().for_each(|send| send());
    }
}
