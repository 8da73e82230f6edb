//! Counts the forks that have led to this process, so that a fork is detected without a system
//! call.

#![expect(unsafe_code, reason = "the standard library cannot register a fork handler")]

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

static FORKS: AtomicU64 = AtomicU64::new(0);

/// Starts to count. From now on, [`count`] is higher in a forked child than in its parent.
pub(crate) fn watch() {
    // Two threads may both register the handler, which is harmless. A lock could stay held in a
    // child.
    static IS_WATCHING: AtomicBool = AtomicBool::new(false);
    if !IS_WATCHING.load(Ordering::Acquire) {
        // SAFETY: the handler only increments an atomic, which is async-signal-safe.
        let errno = unsafe { libc::pthread_atfork(None, None, Some(count_in_child)) };
        assert!(errno == 0, "no memory for a fork handler");
        IS_WATCHING.store(true, Ordering::Release);
    }
}

pub(crate) fn count() -> u64 {
    FORKS.load(Ordering::Relaxed)
}

extern "C" fn count_in_child() {
    FORKS.fetch_add(1, Ordering::Relaxed);
}
