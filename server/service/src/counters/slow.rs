//! Which requests are slow.

use super::RateLimiter;

/// Ten lines in a second show what is wrong as well as ten thousand.
const PAUSE_US: u64 = 100_000;

/// Those that the log is told of.
#[derive(Debug)]
pub(crate) struct Slow {
    /// What takes less is not slow, in microseconds.
    pub(crate) from_us: u64,
    pub(crate) limiter: RateLimiter,
}

impl Slow {
    /// What takes so long is slow; 0 is nothing.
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
