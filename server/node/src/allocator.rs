//! Returns the allocator's free memory to the operating system while the node is near its limit.
//!
//! mimalloc keeps freed pages for a second, and does not reuse all of them for blocks of another
//! size. A node that loads or replaces its state frees hundreds of megabytes in that time. A shorter
//! delay would double the page faults of every node.

use std::time::Duration;

use support::process::resident_bytes;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use crate::system_memory::margin_bytes;

/// The process is assumed to grow no faster than this, so that it is checked again in time.
const GROWTH_BYTES_PER_MS: u64 = 2 << 20;
const INTERVAL_MS_MIN: u64 = 10;

/// Releases the free pages whenever the resident memory is within the margin of `limit_bytes`.
pub(crate) async fn release_near(limit_bytes: u64) {
    loop {
        let left_bytes = limit_bytes.saturating_sub(resident_bytes());
        if left_bytes < margin_bytes(limit_bytes) {
            spawn_blocking(release_free_pages).await.ok();
        }
        sleep(Duration::from_millis((left_bytes / GROWTH_BYTES_PER_MS).max(INTERVAL_MS_MIN))).await;
    }
}

#[expect(unsafe_code, reason = "mimalloc has no safe function for this")]
fn release_free_pages() {
    // mimalloc ignores the call on a thread that has never allocated.
    drop(std::hint::black_box(Box::new(0)));
    // SAFETY: `mi_collect` has no preconditions, and any thread may call it.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
