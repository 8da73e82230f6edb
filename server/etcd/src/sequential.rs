//! Executes the small operations of a client that makes one call at a time.
//!
//! Such a client gains nothing from batching, so its call drives a service handle itself instead of
//! waking the [multiplexer](crate::multiplexer). The whole call then runs in the connection's task,
//! which can move to the replica's thread; see [`service::inline_slots`].

use std::sync::Arc;

use parking_lot::Mutex;
use protocol::Error;
use service::auth::Identity;
use service::{Handle, Op, Service};

use crate::multiplexer::Reply;

/// An operation is small if it names at most this many keys, and no range. That covers a
/// compare-and-swap, and bounds the work on the replica's thread.
const KEYS_MAX: usize = 4;

/// The path for the operations of a connection that has only one call.
#[derive(Default)]
pub(crate) struct Sequential(Mutex<Inner>);

#[derive(Default)]
struct Inner {
    /// Whether the transport permits this path, because the connection has only one small call.
    is_permitted: bool,
    /// Whether an operation is in flight on this path.
    is_running: bool,
    /// The handle of the previous operation.
    idle: Option<(Identity, Box<Handle>)>,
}

/// The permission to run one operation. Dropping it frees the path.
pub(crate) struct Turn<'a> {
    sequential: &'a Sequential,
    idle: Option<(Identity, Box<Handle>)>,
}

impl Sequential {
    /// Permits or forbids this path for the operations that start from now on.
    pub(crate) fn permit(&self, is_permitted: bool) {
        self.0.lock().is_permitted = is_permitted;
    }

    /// Forbids this path and releases its handle, for which a stopping node waits.
    pub(crate) fn close(&self) {
        let mut inner = self.0.lock();
        (inner.is_permitted, inner.idle) = (false, None);
    }

    /// Returns whether an operation is in flight on this path.
    pub(crate) fn is_running(&self) -> bool {
        self.0.lock().is_running
    }

    /// Claims the path for `op`. Returns `None` if the operation must use a multiplexer.
    pub(crate) fn begin(&self, op: &Op) -> Option<Turn<'_>> {
        let is_small =
            || matches!(op, Op::Kv(op) if op.key_count().is_some_and(|keys| keys <= KEYS_MAX));
        let mut inner = self.0.lock();
        if !inner.is_permitted || inner.is_running || !is_small() {
            return None;
        }
        inner.is_running = true;
        Some(Turn { sequential: self, idle: inner.idle.take() })
    }
}

impl Turn<'_> {
    /// Executes the operation. If the returned future is dropped, the operation may still take
    /// effect.
    pub(crate) async fn execute(
        mut self,
        service: &Arc<Service>,
        identity: Identity,
        op: Op,
    ) -> Result<Reply, Error> {
        let mut handle = match self.idle.take() {
            Some((previous, handle)) if previous.is_same_caller(&identity) => handle,
            _ => Box::new(identity.connect(service)),
        };
        handle.submit_accepted(0, op);
        // Keep the handle only after its reply has arrived. The late reply of a canceled call must
        // not reach the next call.
        let (_, result) = Reply::from_output(handle.next().await)?;
        self.idle = Some((identity, handle));
        result
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let mut inner = self.sequential.0.lock();
        (inner.is_running, inner.idle) = (false, self.idle.take().filter(|_| inner.is_permitted));
    }
}
