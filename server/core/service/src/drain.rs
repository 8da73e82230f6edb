//! Connection draining: a node that will stop keeps serving until its clients have left.
//!
//! The replica begins the drain and limits its duration. Each front end decides how its protocol
//! sends a client away, and holds a [`DrainGuard`] until then. The native protocol needs none,
//! because its clients repeat a rejected request on another node.

use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};

use tokio::sync::Notify;

/// The drain of one replica's connections.
#[derive(Debug, Default)]
pub struct Drain {
    has_begun: AtomicBool,
    begun: Notify,
    guards: AtomicUsize,
}

/// Keeps a draining node serving until it is dropped, or the drain times out.
#[derive(Debug)]
pub struct DrainGuard(Arc<Drain>);

impl Drain {
    /// Creates a guard. A connection needs its guard before the drain begins.
    pub fn guard(self: &Arc<Self>) -> DrainGuard {
        self.guards.fetch_add(1, SeqCst);
        DrainGuard(Arc::clone(self))
    }

    /// Whether clients must leave, because the replica will stop or has stopped.
    #[inline]
    pub fn has_begun(&self) -> bool {
        self.has_begun.load(SeqCst)
    }

    /// Waits until the drain [has begun](Drain::has_begun). Cancel safe.
    pub async fn begun(&self) {
        let begun = self.begun.notified();
        if !self.has_begun() {
            begun.await;
        }
    }

    pub(crate) fn begin(&self) {
        self.has_begun.store(true, SeqCst);
        self.begun.notify_waiters();
    }

    pub(crate) fn is_complete(&self) -> bool {
        self.guards.load(SeqCst) == 0
    }
}

impl Drop for DrainGuard {
    fn drop(&mut self) {
        self.0.guards.fetch_sub(1, SeqCst);
    }
}
