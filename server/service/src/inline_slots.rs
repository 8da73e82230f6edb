//! A small pool of permits, called inline slots. A native-protocol connection that holds one may
//! run on the replica's thread.
//!
//! For a client that sends one small request at a time, thread wake-ups dominate the latency.
//! Running the connection on the replica's thread avoids those wake-ups.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The maximum number of connections that may run on the replica's thread. If the node has more
/// requests in flight than this, all connections run on the I/O threads.
pub(crate) const INLINE_SLOTS: u8 = 4;

/// The permits that let connections run on one replica's thread. The default value has no permits.
#[derive(Debug, Default)]
pub struct InlineSlots(Option<(Handle, Arc<Semaphore>)>);

impl InlineSlots {
    /// Creates the permits for running connections on `runtime`, which is the runtime of the
    /// replica's thread.
    pub fn on(runtime: Handle) -> InlineSlots {
        InlineSlots(Some((runtime, Arc::new(Semaphore::new(INLINE_SLOTS.into())))))
    }

    pub(crate) fn take(&self) -> Option<InlineSlot> {
        let (runtime, free) = self.0.as_ref()?;
        let permit = Arc::clone(free).try_acquire_owned().ok()?;
        Some(InlineSlot { runtime: runtime.clone(), _permit: permit })
    }
}

/// One connection's permit to run on the replica's thread, released on drop.
#[derive(Debug)]
pub(crate) struct InlineSlot {
    pub(crate) runtime: Handle,
    _permit: OwnedSemaphorePermit,
}
