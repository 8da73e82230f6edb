//! Lock options and guards.

use std::time::Duration;

use bytes::Bytes;
use protocol::{LockMode, Wait};

use crate::Result;
use crate::session::Session;

/// How long the client waits for the node's response after a timed wait has ended.
const REPLY_GRACE: Duration = Duration::from_secs(2);

/// Returns the total timeout of an acquire, given its `wait` and the client's `timeout`. `None`
/// means no timeout.
pub(crate) fn acquire_timeout(wait: Wait, timeout: Duration) -> Option<Duration> {
    match wait {
        Wait::Try => Some(timeout),
        Wait::Millis(millis) => Some(Duration::from_millis(millis) + timeout.min(REPLY_GRACE)),
        Wait::Forever => None,
    }
}

/// Options for acquiring locks. The default is an exclusive lock without a lock delay.
///
/// Other options require protocol version 3.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct LockOptions {
    /// The lock mode: exclusive, shared or semaphore.
    pub mode: LockMode,
    /// The lock delay: how long the locks stay unavailable after the holder's session expires
    /// without being closed. At most one hour.
    ///
    /// The delay gives a partitioned holder time to stop, which protects resources that cannot
    /// check a fencing token. It is measured on the leader's clock, so it is shorter if a new
    /// leader's clock is ahead.
    pub delay: Duration,
}

impl LockOptions {
    /// Returns options for a shared lock, such as the read side of a read-write lock.
    pub fn shared() -> LockOptions {
        LockOptions { mode: LockMode::Shared, ..LockOptions::default() }
    }

    /// Returns options for a semaphore with `holders` permits (1 to 100,000). All clients of the
    /// semaphore must use the same number, or they fail with
    /// [`ErrorCode::LimitDiffers`](crate::ErrorCode::LimitDiffers).
    pub fn limited(holders: u32) -> LockOptions {
        LockOptions { mode: LockMode::limited(holders), ..LockOptions::default() }
    }

    /// Sets the lock delay: how long the locks stay unavailable after the holder's session expires.
    /// At most one hour.
    #[must_use]
    pub fn with_delay(self, delay: Duration) -> LockOptions {
        LockOptions { delay, ..self }
    }
}

/// A lock, or a set of locks acquired together, held by a [`Session`]. Dropping the guard releases
/// the locks in the background.
///
/// A guard does not prove that the lock is still held: the session may have expired, for example
/// while this process was paused. For strict mutual exclusion, send [`LockGuard::token`] with every
/// request to the protected resource, and have the resource reject tokens lower than the highest it
/// has seen.
pub struct LockGuard {
    session: Session,
    names: Vec<Bytes>,
    token: u64,
    held: bool,
}

impl LockGuard {
    /// Creates a guard for the locks granted under `token`.
    ///
    /// Requires: `names` is not empty.
    pub(crate) fn new(session: Session, names: Vec<Bytes>, token: u64) -> LockGuard {
        LockGuard { session, names, token, held: true }
    }

    /// Returns the fencing token, which all locks of this guard share. It is greater than the token
    /// of every earlier grant of any lock.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns the lock's name, or the first name if the guard holds several locks.
    pub fn name(&self) -> &Bytes {
        &self.names[0]
    }

    /// Returns the names of all locks that this guard holds.
    pub fn names(&self) -> &[Bytes] {
        &self.names
    }

    /// Returns the session that holds the locks.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Returns whether the session, and therefore the lock, has been lost.
    pub fn is_lost(&self) -> bool {
        self.session.is_lost()
    }

    /// Waits until the session, and therefore the lock, is lost, and returns the reason. The caller
    /// must then stop using the protected resource. This does not detect
    /// [`Client::revoke_lock`](crate::Client::revoke_lock).
    pub async fn lost(&self) -> String {
        self.session.lost().await
    }

    /// Releases all locks of this guard. When this call succeeds, other clients can acquire them.
    pub async fn release(mut self) -> Result<()> {
        // If this future is dropped, the release still completes in the background, so `drop` must
        // not send another.
        self.held = false;
        self.session.release(self.name().clone(), self.token).await
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        if self.held && !self.is_lost() {
            self.session.release_unwatched(self.name().clone(), self.token);
        }
    }
}
