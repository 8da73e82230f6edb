//! Rate limit for checkpoints that are not urgent.
//!
//! A checkpoint is written slowly enough not to delay requests, but finishes long before the next
//! one is due. It also finishes within seconds, because data that changes during a checkpoint
//! is held in memory twice.

use raft::Micros;

/// The longest time over which the writing of a checkpoint is spread.
const STREAMING_US_MAX: u64 = 4_000_000;

/// The minimum rate, 16 MB/s, so that small checkpoints finish sooner.
const BYTES_PER_US_MIN: u64 = 16;

/// Throttles the writing of a checkpoint. The byte allowance grows as time passes and as the log
/// grows.
#[derive(Clone, Copy, Debug)]
pub(super) struct RateLimiter {
    bytes: u64,
    began: Micros,
    /// The log size when the checkpoint began.
    log_bytes: u64,
    /// The log growth by which the checkpoint must be encoded.
    share_bytes: u64,
}

impl RateLimiter {
    /// Creates the limiter for a checkpoint of at most `bytes` bytes, given the time and log size
    /// at its start.
    pub(super) fn new(bytes: u64, began: Micros, log_bytes: u64, share_bytes: u64) -> RateLimiter {
        RateLimiter { bytes, began, log_bytes, share_bytes }
    }

    /// Returns how many bytes may have been encoded by now. Beyond that, encoding must pause until
    /// time passes or the log grows.
    pub(super) fn allowance(&self, now: Micros, log_bytes: u64) -> u64 {
        let share = |part: u64, whole: u64| {
            u128::from(self.bytes) * u128::from(part) / u128::from(whole.max(1))
        };
        let passed_us = now.since(self.began);
        let by_time = share(passed_us, STREAMING_US_MAX).max((passed_us * BYTES_PER_US_MIN).into());
        let by_log = share(log_bytes.saturating_sub(self.log_bytes), self.share_bytes);
        u64::try_from(by_time + by_log).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHARE_BYTES: u64 = 1 << 30;

    /// Returns the milliseconds needed to stream `bytes` while the log grows at the given rate.
    fn streaming_ms(bytes: u64, log_bytes_per_ms: u64) -> u64 {
        let limiter = RateLimiter::new(bytes, Micros(7), 11, SHARE_BYTES);
        let is_done = |ms: &u64| {
            limiter.allowance(Micros(7 + ms * 1000), 11 + ms * log_bytes_per_ms) >= bytes
        };
        (0..10_000).find(is_done).expect("streaming finishes")
    }

    #[test]
    fn large_checkpoint_takes_four_seconds_with_an_idle_log() {
        assert_eq!(streaming_ms(1 << 30, 0), 4_000);
    }

    #[test]
    fn small_checkpoint_streams_at_the_minimum_rate() {
        assert_eq!(streaming_ms(1_600_000, 0), 100);
        assert_eq!(streaming_ms(4 << 10, 0), 1);
    }

    #[test]
    fn checkpoint_finishes_before_the_next_is_due() {
        for log_bytes_per_ms in [1 << 18, 1 << 20, 1 << 24] {
            let ms = streaming_ms(200 << 20, log_bytes_per_ms);
            assert!((1..=SHARE_BYTES / log_bytes_per_ms).contains(&ms), "{ms} ms");
        }
    }
}
