//! Returns the allocator's free memory to the operating system.
//!
//! mimalloc keeps freed pages for a second, and does not reuse all of them for blocks of another
//! size. A node that replaces its state within that time, as it does when it replays its log, holds
//! the memory of both states. A shorter delay would double the page faults of every node.

#![expect(unsafe_code, reason = "mimalloc has no safe function for this")]

/// Releases the pages that mimalloc keeps for reuse. Blocks while the kernel unmaps them.
pub(crate) fn release_free_memory() {
    // SAFETY: `mi_collect` has no preconditions, and any thread may call it.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
