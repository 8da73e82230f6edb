//! A small pool of permits, called inline slots. A connection that holds one may run on the
//! replica's thread.
//!
//! For a client that sends one small request at a time, thread wake-ups dominate the latency.
//! Running the connection on the replica's thread avoids those wake-ups.

use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::task::{JoinError, JoinSet};

pub use self::placement::{INLINE_TERM, LIGHT_BYTES_MAX, Load, Move, Placement};

mod placement;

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

    /// Returns the number of connections that run on the replica's thread.
    pub fn in_use(&self) -> usize {
        self.0.as_ref().map_or(0, |(_, free)| usize::from(INLINE_SLOTS) - free.available_permits())
    }

    fn take(&self) -> Option<InlineSlot> {
        let (runtime, free) = self.0.as_ref()?;
        let permit = Arc::clone(free).try_acquire_owned().ok()?;
        Some(InlineSlot { runtime: runtime.clone(), _permit: permit })
    }
}

/// One connection's permit to run on the replica's thread, released on drop.
#[derive(Debug)]
pub struct InlineSlot {
    runtime: Handle,
    _permit: OwnedSemaphorePermit,
}

impl InlineSlot {
    /// Runs `future` on the replica's thread. Fails if that thread ends first.
    pub async fn run<T: Send + 'static>(
        self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, JoinError> {
        // Spawn through a `JoinSet`, which aborts the spawned task if the calling task is aborted,
        // as happens when the connection is evicted.
        let mut inline = JoinSet::new();
        inline.spawn_on(future, &self.runtime);
        inline.join_next().await.expect("the task was just spawned")
    }
}
