//! A few slots for native connections to run on the replica's thread.
//!
//! A client that sends one small request at a time mostly waits for threads to wake up. On the
//! replica's thread, its requests and replies need no wake-up.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The number of slots. A node with more requests in flight than this gives no connection a slot.
pub(crate) const INLINE_SLOTS: u8 = 4;

/// The slots of one replica. The default has none.
#[derive(Debug, Default)]
pub struct InlineSlots(Option<(Handle, Arc<Semaphore>)>);

impl InlineSlots {
    /// Creates the slots of the replica that runs on `runtime`.
    pub fn on(runtime: Handle) -> InlineSlots {
        InlineSlots(Some((runtime, Arc::new(Semaphore::new(INLINE_SLOTS.into())))))
    }

    pub(crate) fn take(&self) -> Option<InlineSlot> {
        let (runtime, free) = self.0.as_ref()?;
        let permit = Arc::clone(free).try_acquire_owned().ok()?;
        Some(InlineSlot { runtime: runtime.clone(), _permit: permit })
    }
}

/// A slot that is taken. Dropping it frees the slot.
#[derive(Debug)]
pub(crate) struct InlineSlot {
    pub(crate) runtime: Handle,
    _permit: OwnedSemaphorePermit,
}
