//! Whom this node has refused, for its log. A client that tries for ever must not fill the disk: some of a burst are told, and
//! how many were not.

use std::fmt::Display;
use std::sync::LazyLock;

use support::clock::Clock;

use crate::counters::RateLimiter;

/// Fifty lines a second, of all clients together.
const PAUSE_US: u64 = 20_000;

static LINES: LazyLock<(Clock, RateLimiter)> =
    LazyLock::new(|| (Clock::start(), RateLimiter::new(PAUSE_US)));

/// Tells that somebody was refused, and what.
pub(crate) fn refused(who: &str, what: impl Display) {
    let (clock, limiter) = &*LINES;
    if let Some(left_out) = limiter.try_acquire(clock.now()) {
        tracing::warn!(target: "audit", user = who, left_out, "refused: {what}");
    }
}
