//! Tracks how long a session is guaranteed to stay alive.
//!
//! The client library keeps sessions alive and reports a lost session, but by then the session's
//! locks may already have new holders. The child command must be stopped earlier. This module
//! therefore sends its own keep-alives, and derives a safe deadline from the last response.

use std::time::Duration;

use client::{Client, Error, Session};
use protocol::{ErrorCode, Request, Response};
use tokio::time::{Instant, sleep, sleep_until};

use super::deadline;

/// Number of keep-alives per session TTL.
const KEEP_ALIVES_PER_TTL: u32 = 6;

/// Sets when the child command receives SIGTERM: once the session has only
/// `ttl / SIGTERM_TTL_DIVISOR` left to live.
const SIGTERM_TTL_DIVISOR: u32 = 3;

/// Sets when the child command receives SIGKILL: once the session has only
/// `ttl / SIGKILL_TTL_DIVISOR` left to live.
const SIGKILL_TTL_DIVISOR: u32 = 20;

/// Sets when the parent process kills the child command, in case this process has not: once the
/// session has only `ttl / DEADLINE_TTL_DIVISOR` left to live.
const DEADLINE_TTL_DIVISOR: u32 = 40;

pub(super) struct KeepAlive {
    client: Client,
    session: u64,
    ttl: Duration,
    /// The earliest time at which the session can expire: the send time of the last acknowledged
    /// keep-alive plus the TTL, on the clock of [`deadline::now`].
    alive_until: Duration,
}

impl KeepAlive {
    /// Sends the first keep-alive immediately, because the session may have almost expired during
    /// the wait for the lock.
    pub(super) async fn start(session: &Session) -> Result<KeepAlive, Error> {
        let mut keep_alive = KeepAlive {
            client: session.client().clone(),
            session: session.id(),
            ttl: session.ttl(),
            alive_until: Duration::ZERO,
        };
        keep_alive.renew().await?;
        Ok(keep_alive)
    }

    /// Sends keep-alives, and returns only when the session has expired or is close to expiry. The
    /// child command must then be stopped. Returns a description of the last failure.
    ///
    /// This method is cancel safe.
    pub(super) async fn until_failing(&mut self) -> String {
        let mut problem = "no keep-alive was acknowledged in time".to_owned();
        loop {
            let left = self.left().saturating_sub(self.ttl / SIGTERM_TTL_DIVISOR);
            if left.is_zero() {
                return problem;
            }
            let pause = self.ttl / KEEP_ALIVES_PER_TTL;
            // An attempt may take all the time that is left, because the client itself fails over
            // from an unresponsive node. A shorter limit would fail every attempt on a slow link.
            self.client = self.client.with_timeout(left);
            let next = Instant::now() + pause;
            match self.renew().await {
                Ok(()) => sleep_until(next).await,
                Err(error) if error.code() == ErrorCode::SessionUnknown => {
                    self.set_alive_until(Duration::ZERO);
                    return error.to_string();
                }
                Err(error) => {
                    problem = error.to_string();
                    sleep(pause / 10).await;
                }
            }
        }
    }

    /// The time left until the child command must be killed. The kill comes shortly before the
    /// session can expire.
    pub(super) fn grace_period(&self) -> Duration {
        self.left().saturating_sub(self.ttl / SIGKILL_TTL_DIVISOR)
    }

    fn left(&self) -> Duration {
        self.alive_until.saturating_sub(deadline::now())
    }

    fn set_alive_until(&mut self, time: Duration) {
        self.alive_until = time;
        deadline::set(time.saturating_sub(self.ttl / DEADLINE_TTL_DIVISOR));
    }

    async fn renew(&mut self) -> Result<(), Error> {
        let sent_at = deadline::now();
        let request = Request::SessionKeepAlive { session: self.session };
        let response = self.client.call(request).await?;
        let Response::SessionAlive { ttl_ms } = response else {
            return Err(Error::UnexpectedReply { problem: format!("{response:?}") });
        };
        self.set_alive_until(sent_at + Duration::from_millis(ttl_ms).min(self.ttl));
        Ok(())
    }
}
