//! Rate limiting for repetitive log lines.

use std::sync::atomic::{AtomicU64, Ordering};

use raft::Micros;

/// The minimum interval between two warnings about the same condition.
const WARNING_INTERVAL_US: u64 = 10_000_000;

/// Allows one event per interval, and counts the suppressed events.
#[derive(Debug)]
pub struct RateLimiter {
    /// Minimum interval between allowed events.
    interval_us: u64,
    next_us: AtomicU64,
    suppressed: AtomicU64,
}

impl Default for RateLimiter {
    /// Creates a limiter for a recurring warning, which allows one event every 10 s.
    fn default() -> RateLimiter {
        RateLimiter::new(WARNING_INTERVAL_US)
    }
}

impl RateLimiter {
    /// Creates a limiter that allows one event every `interval_us` microseconds.
    pub fn new(interval_us: u64) -> RateLimiter {
        RateLimiter { interval_us, next_us: AtomicU64::new(0), suppressed: AtomicU64::new(0) }
    }

    /// If an event is allowed at `now`, returns how many were suppressed since the last allowed
    /// event.
    pub fn try_acquire(&self, now: Micros) -> Option<u64> {
        let next_us = self.next_us.load(Ordering::Relaxed);
        let new_next_us = now.0 + self.interval_us;
        let is_allowed = now.0 >= next_us
            && self
                .next_us
                .compare_exchange(next_us, new_next_us, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok();
        if is_allowed {
            return Some(self.suppressed.swap(0, Ordering::Relaxed));
        }
        self.suppressed.fetch_add(1, Ordering::Relaxed);
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn burst_yields_one_event_and_the_next_reports_the_suppressed_count() {
        let limiter = RateLimiter::new(100);
        let results = [0, 1, 2, 100, 101, 900].map(|us| limiter.try_acquire(Micros(us)));
        assert_eq!(results, [Some(0), None, None, Some(2), None, Some(1)]);
    }
}
