//! The reaction of every listener to a failed accept.

use std::io;
use std::sync::LazyLock;
use std::time::Duration;

use crate::clock::Clock;
use crate::rate_limiter::RateLimiter;

/// A shortage of file descriptors, the usual cause, lasts until connections close.
const BACKOFF: Duration = Duration::from_millis(50);

/// All listeners share one limit on warnings, because they usually fail for the same reason.
static WARNINGS: LazyLock<(RateLimiter, Clock)> =
    LazyLock::new(|| (RateLimiter::default(), Clock::start()));

/// Pauses the listener of `port`, which could not accept a connection, and logs that at a limited
/// rate.
pub async fn back_off(port: &str, error: &io::Error) {
    let (limiter, clock) = &*WARNINGS;
    if let Some(left_out) = limiter.try_acquire(clock.now()) {
        tracing::warn!(%error, port, left_out, "cannot accept a connection");
    }
    tokio::time::sleep(BACKOFF).await;
}
