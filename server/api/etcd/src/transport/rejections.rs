//! Logs the requests that violate HTTP/2 or gRPC. Client libraries often hide the reason.

use std::fmt::Display;
use std::sync::LazyLock;

use support::clock::Clock;
use support::rate_limiter::RateLimiter;

use crate::connection::Connection;

static LIMITER: LazyLock<(RateLimiter, Clock)> =
    LazyLock::new(|| (RateLimiter::default(), Clock::start()));

/// Logs that a request or a connection was rejected because of `reason`.
pub(super) fn log_rejection(connection: &Connection, reason: &dyn Display) {
    let (limiter, clock) = &*LIMITER;
    if let Some(suppressed) = limiter.try_acquire(clock.now()) {
        let from = connection.identities.address.map(tracing::field::display);
        tracing::warn!(%reason, from, suppressed, "rejected a malformed request on the etcd port");
    }
}
