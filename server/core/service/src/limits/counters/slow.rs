//! Threshold and rate limit of the slow-request log.

use support::rate_limiter::RateLimiter;

/// Minimum interval between slow-request lines: at most 10 lines/s.
const INTERVAL_US: u64 = 100_000;

/// Decides which slow requests are logged.
#[derive(Debug)]
pub struct SlowLog {
    /// Latency at which a request counts as slow, in microseconds.
    pub threshold_us: u64,
    /// Limits the rate of the log lines.
    pub limiter: RateLimiter,
}

impl SlowLog {
    /// Logs requests that take at least `threshold_us` microseconds; 0 disables the log.
    pub(crate) fn new(threshold_us: u64) -> SlowLog {
        let threshold_us = if threshold_us == 0 { u64::MAX } else { threshold_us };
        SlowLog { threshold_us, limiter: RateLimiter::new(INTERVAL_US) }
    }
}

impl Default for SlowLog {
    fn default() -> SlowLog {
        SlowLog::new(0)
    }
}
