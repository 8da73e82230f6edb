//! Threshold and rate limit of the slow-request log.

use super::RateLimiter;

/// Minimum interval between slow-request lines: at most 10 lines/s.
const PAUSE_US: u64 = 100_000;

/// Decides which slow requests are logged.
#[derive(Debug)]
pub(crate) struct Slow {
    /// Latency at which a request counts as slow, in microseconds.
    pub(crate) from_us: u64,
    pub(crate) limiter: RateLimiter,
}

impl Slow {
    /// Logs requests that take at least `from_us` microseconds; 0 disables the log.
    pub(crate) fn new(from_us: u64) -> Slow {
        let from_us = if from_us == 0 { u64::MAX } else { from_us };
        Slow { from_us, limiter: RateLimiter::new(PAUSE_US) }
    }
}

impl Default for Slow {
    fn default() -> Slow {
        Slow::new(0)
    }
}
