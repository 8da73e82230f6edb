//! The producers of a client, so that closing the client loses no message silently.
//!
//! Invariant: a producer is listed until all its messages are stored, or its failure was reported.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;

use self::queue::Channel;
use crate::Error;

pub(crate) mod queue;
pub(crate) mod receipt;

#[derive(Default)]
pub(crate) struct Producers {
    next_id: AtomicU64,
    channels: Mutex<BTreeMap<u64, Arc<Channel>>>,
}

impl Producers {
    /// Closes all producers, and waits until their senders have ended.
    pub(crate) async fn close(&self) {
        let ends: Vec<_> = self.all().iter().map(|channel| channel.close()).collect();
        for end in ends {
            end.await.expect("the end of a sender has no error");
        }
    }

    /// Waits until every accepted message is stored or has failed.
    pub(crate) async fn flush(&self) {
        let flushes: Vec<_> = self.all().iter().map(|channel| channel.flush()).collect();
        for flush in flushes {
            // `take_loss` reports the failure.
            flush.await.ok();
        }
    }

    /// Removes the producers that have failed, and returns the error for the first one. The senders
    /// have logged the others.
    pub(crate) fn take_loss(&self) -> Option<Error> {
        let mut first = None;
        for channel in self.all() {
            let (failure, messages) = {
                let queue = channel.lock();
                (queue.failure.clone(), queue.unsent)
            };
            if let Some(failure) = failure.filter(|_| messages > 0) {
                self.remove(&channel);
                let (log, source) = (channel.log.clone(), Box::new(failure));
                first.get_or_insert(Error::Unsent { log, messages, source });
            }
        }
        first
    }

    /// Creates and lists the channel of a new producer.
    pub(crate) fn add(&self, log: Bytes, checksum: Option<u32>) -> Arc<Channel> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let channel = Arc::new(Channel::new(id, log, checksum));
        self.lock().insert(id, Arc::clone(&channel));
        channel
    }

    pub(crate) fn remove(&self, channel: &Channel) {
        self.lock().remove(&channel.id);
    }

    fn all(&self) -> Vec<Arc<Channel>> {
        self.lock().values().cloned().collect()
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<Channel>>> {
        self.channels.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
