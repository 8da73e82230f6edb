//! Rate limiting for repetitive log lines.

use std::sync::atomic::{AtomicU64, Ordering};

use raft::Micros;

/// Allows one event per interval, and counts the suppressed events.
#[derive(Debug)]
pub(crate) struct RateLimiter {
    /// Minimum interval between allowed events.
    pause_us: u64,
    next_us: AtomicU64,
    left_out: AtomicU64,
}

impl RateLimiter {
    pub(crate) fn new(pause_us: u64) -> RateLimiter {
        RateLimiter { pause_us, next_us: AtomicU64::new(0), left_out: AtomicU64::new(0) }
    }

    /// If an event is allowed at `now`, returns how many were suppressed since the last allowed
    /// event.
    pub(crate) fn try_acquire(&self, now: Micros) -> Option<u64> {
        let next_us = self.next_us.load(Ordering::Relaxed);
        let then_us = now.0 + self.pause_us;
        let may = now.0 >= next_us
            && self
                .next_us
                .compare_exchange(next_us, then_us, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        if may {
            return Some(self.left_out.swap(0, Ordering::Relaxed));
        }
        self.left_out.fetch_add(1, Ordering::Relaxed);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_is_one_line_and_the_next_one_counts_the_others() {
        let limiter = RateLimiter::new(100);
        let told = [0, 1, 2, 100, 101, 900].map(|us| limiter.try_acquire(Micros(us)));
        assert_eq!(told, [Some(0), None, None, Some(2), None, Some(1)]);
    }
}
