//! Audit log of rejected logins and requests.
//!
//! The log is rate-limited so that a retrying client cannot fill the disk. Each line reports how
//! many lines were suppressed before it.

use std::fmt::Display;
use std::sync::LazyLock;

use support::clock::Clock;

use crate::counters::RateLimiter;

/// Minimum interval between audit lines: at most 50 lines/s across all clients.
const INTERVAL_US: u64 = 20_000;

static LIMITER: LazyLock<(Clock, RateLimiter)> =
    LazyLock::new(|| (Clock::start(), RateLimiter::new(INTERVAL_US)));

/// Logs that `user` was denied `what`, subject to the rate limit.
pub(crate) fn rejected(user: &str, what: impl Display) {
    let (clock, limiter) = &*LIMITER;
    if let Some(suppressed) = limiter.try_acquire(clock.now()) {
        tracing::warn!(target: "audit", user, left_out = suppressed, "refused: {what}");
    }
}
