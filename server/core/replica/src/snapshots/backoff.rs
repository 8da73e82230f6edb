//! Exponential backoff between snapshot attempts.
//!
//! The sender offers a failed snapshot again within one heartbeat interval. If the receiver is
//! short of space, every attempt would fill its disk again. After such a failure, the receiver
//! therefore rejects offers for a growing delay.

use raft::Micros;

use crate::timing::SPACE_RETRY_US;

const DELAY_US_MAX: u64 = 30_000_000;

/// The backoff between two snapshot attempts.
#[derive(Debug, Default)]
pub(crate) struct Backoff {
    until: Micros,
    /// The previous delay; 0 if there was none.
    delay_us: u64,
    /// The number of failures in the current series.
    failures: u32,
}

impl Backoff {
    /// Whether the delay has passed, so that another snapshot attempt may start. If no attempt has
    /// started for a long time after the delay, the backoff also resets. A long-running attempt
    /// does not reset it.
    pub(crate) fn is_over(&mut self, now: Micros) -> bool {
        if now >= self.until.plus(DELAY_US_MAX) {
            self.delay_us = 0;
        }
        now >= self.until
    }

    /// Starts the delay after a failed attempt. Returns whether this is the first failure in a
    /// series.
    pub(crate) fn begin(&mut self, now: Micros) -> bool {
        let is_first = self.delay_us == 0;
        self.failures = if is_first { 1 } else { self.failures.saturating_add(1) };
        self.delay_us = (self.delay_us * 2).clamp(SPACE_RETRY_US, DELAY_US_MAX);
        self.until = now.plus(self.delay_us);
        is_first
    }

    /// Whether a series of failures has begun and not ended.
    pub(crate) fn has_failed(&self) -> bool {
        self.delay_us > 0
    }

    /// The number of consecutive failures, as of the last one.
    pub(crate) fn failures(&self) -> u32 {
        self.failures
    }

    /// Resets the backoff after a successful install.
    pub(crate) fn end(&mut self) {
        *self = Backoff::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Simulates a failed attempt that starts `after_us` after the backoff and takes `takes_us`.
    /// Returns the next delay, and whether it was the first failure.
    fn attempt(backoff: &mut Backoff, after_us: u64, takes_us: u64) -> (u64, bool) {
        let now = backoff.until.plus(after_us);
        assert!(backoff.is_over(now));
        let end = now.plus(takes_us);
        let is_first = backoff.begin(end);
        assert!(!backoff.is_over(Micros(backoff.until.0 - 1)));
        (backoff.until.0 - end.0, is_first)
    }

    #[test]
    fn delay_doubles_up_to_the_limit() {
        let mut backoff = Backoff::default();
        let delays = (0..7).map(|_| attempt(&mut backoff, 50_000, 100_000_000));
        let delays: Vec<_> = delays.map(|(us, is_first)| (us / 1_000_000, is_first)).collect();
        let expected = [1, 2, 4, 8, 16, 30, 30].map(|seconds| (seconds, seconds == 1));
        assert_eq!(delays, expected);
    }

    #[test]
    fn delay_resets_after_a_success_or_a_long_idle_time() {
        let mut backoff = Backoff::default();
        for _ in 0..3 {
            assert_eq!(attempt(&mut backoff, DELAY_US_MAX, 5), (SPACE_RETRY_US, true));
            assert_eq!(attempt(&mut backoff, 5, 5), (2 * SPACE_RETRY_US, false));
        }
        backoff.end();
        assert_eq!(attempt(&mut backoff, 5, 5), (SPACE_RETRY_US, true));
    }
}
