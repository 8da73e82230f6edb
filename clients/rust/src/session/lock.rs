//! Lock options and guards, and lock acquisition in a dedicated session.

use std::time::Duration;

use bytes::Bytes;
use protocol::{ErrorCode, LockMode, Wait};
use tokio::time::Instant;

use super::Session;
use crate::client::Client;
use crate::shared::Timeout;
use crate::{Error, Result};

/// The extra time that the client allows for the node's response after a timed lock wait has
/// elapsed.
const REPLY_GRACE: Duration = Duration::from_secs(2);

/// Returns the total timeout of a lock acquisition, given its `wait` and the client's `timeout`.
pub(crate) fn acquire_timeout(wait: Wait, timeout: Timeout) -> Timeout {
    match wait {
        Wait::Try => timeout,
        Wait::Millis(millis) => {
            let duration = Duration::from_millis(millis) + timeout.duration.min(REPLY_GRACE);
            Timeout { duration, ..timeout }
        }
        Wait::Forever => Timeout::NONE,
    }
}

/// Options for acquiring locks. The default is an exclusive lock without a lock delay (a period for
/// which the lock stays unavailable after its holder's session expires).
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
    /// [`ErrorCode::LimitDiffers`].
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
/// the locks in the background. If the process is about to exit, call [`LockGuard::release`] or
/// [`Client::settle`]; otherwise the locks stay held until the session expires.
///
/// A guard does not prove that the lock is still held: the session may have expired, for example
/// while this process was paused. For strict mutual exclusion, send [`LockGuard::token`] with every
/// request to the protected resource, and have the resource reject tokens lower than the highest it
/// has seen.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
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
    /// [`Client::revoke_lock`].
    pub async fn lost(&self) -> String {
        self.session.lost().await
    }

    /// Releases all locks of this guard. When this call succeeds, other clients can acquire them.
    pub async fn release(mut self) -> Result<()> {
        // Mark the lock as released first, so that the guard's `Drop` sends no second release. The
        // release completes in the background even if this future is dropped.
        self.held = false;
        self.session.release(self.name().clone(), self.token).await
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        if self.held {
            self.session.release_unwatched(self.name().clone(), self.token);
        }
    }
}

impl Client {
    /// Acquires an exclusive lock in a dedicated session. Returns `None` if the lock did not become
    /// available within `wait`. The session expires `ttl` after its last keep-alive, and is closed
    /// when the guard and all other clones of the session are dropped.
    ///
    /// If the session expires during the wait because the cluster is unreachable, the client opens
    /// a new session and rejoins the queue, until `wait` has elapsed. If the cluster is unreachable
    /// from the start, the call fails. [`Wait::Millis`] also limits the time to open the session,
    /// with a grace period of 2 s.
    ///
    /// Dropping the returned future cancels the acquisition in the background. [`Client::settle`]
    /// waits for the cancellation.
    ///
    /// The compiler cannot warn about an ignored `Option`. Prefer [`Client::acquire`] unless you
    /// handle `None`.
    pub async fn lock(
        &self,
        name: impl Into<Bytes>,
        wait: Wait,
        ttl: Duration,
        label: impl Into<Bytes>,
    ) -> Result<Option<LockGuard>> {
        self.lock_with([name], LockOptions::default(), wait, ttl, label).await
    }

    /// Like [`Client::lock`], but fails with [`Error::LockUnavailable`] if the lock did not become
    /// available within `wait`. Code that continues after `?` therefore holds the lock.
    ///
    /// ```no_run
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// # use {std::time::Duration, holdfast_client::Wait};
    /// let guard = client.acquire("job", Wait::Millis(100), Duration::from_secs(10), "worker").await?;
    /// guard.release().await?;
    /// # Ok(()) }
    /// ```
    ///
    /// The compiler warns if the guard is dropped at once:
    ///
    /// ```compile_fail
    /// # #![deny(unused_must_use)]
    /// # async fn example(client: holdfast_client::Client) -> holdfast_client::Result<()> {
    /// # use {std::time::Duration, holdfast_client::Wait};
    /// client.acquire("job", Wait::Millis(100), Duration::from_secs(10), "worker").await?;
    /// # Ok(()) }
    /// ```
    pub async fn acquire(
        &self,
        name: impl Into<Bytes>,
        wait: Wait,
        ttl: Duration,
        label: impl Into<Bytes>,
    ) -> Result<LockGuard> {
        let name = name.into();
        self.lock(name.clone(), wait, ttl, label).await?.ok_or(Error::LockUnavailable { name })
    }

    /// Acquires one or more locks with [`LockOptions`], in a dedicated session. Returns `None` if
    /// they did not become available within `wait`.
    ///
    /// See [`Session::lock_with`] for multi-lock acquisition, and [`Client::lock`] for the
    /// session's lifetime.
    pub async fn lock_with(
        &self,
        names: impl IntoIterator<Item = impl Into<Bytes>>,
        options: LockOptions,
        wait: Wait,
        ttl: Duration,
        label: impl Into<Bytes>,
    ) -> Result<Option<LockGuard>> {
        let names = names.into_iter().map(Into::into).collect::<Vec<Bytes>>();
        let (label, budget) = (label.into(), WaitBudget::begin(wait));
        let open =
            || self.open_session(ttl, label.clone(), budget.open_timeout(self.call_timeout()));
        let mut session = open().await?;
        loop {
            match session.lock_with(names.clone(), options, budget.remaining()).await {
                Err(error) if is_session_lost(&error) && !budget.is_over() => {}
                ended => return ended,
            }
            session = loop {
                match open().await {
                    Err(Error::Timeout { .. }) if !budget.is_over() => {}
                    opened => break opened?,
                }
            };
        }
    }

    /// Like [`Client::lock_with`], but fails with [`Error::LockUnavailable`], which has the first
    /// name, if the locks did not become available within `wait`.
    pub async fn acquire_with(
        &self,
        names: impl IntoIterator<Item = impl Into<Bytes>>,
        options: LockOptions,
        wait: Wait,
        ttl: Duration,
        label: impl Into<Bytes>,
    ) -> Result<LockGuard> {
        let names = names.into_iter().map(Into::into).collect::<Vec<Bytes>>();
        let name = names.first().cloned().unwrap_or_default();
        let guard = self.lock_with(names, options, wait, ttl, label).await?;
        guard.ok_or(Error::LockUnavailable { name })
    }
}

/// The total time that one lock acquisition may wait, even if it has to open several sessions.
struct WaitBudget {
    wait: Wait,
    began: Instant,
}

impl WaitBudget {
    fn begin(wait: Wait) -> WaitBudget {
        WaitBudget { wait, began: Instant::now() }
    }

    /// Returns the remaining wait for the next acquire request. A timed wait is at least 1 ms.
    fn remaining(&self) -> Wait {
        match self.wait {
            Wait::Millis(millis) => {
                let waited = u64::try_from(self.began.elapsed().as_millis()).unwrap_or(u64::MAX);
                Wait::Millis(millis.saturating_sub(waited).max(1))
            }
            Wait::Try | Wait::Forever => self.wait,
        }
    }

    /// Returns the timeout for opening the lock's session. This is the client's `timeout`,
    /// shortened if the lock acquisition would time out sooner.
    fn open_timeout(&self, timeout: Timeout) -> Timeout {
        let limit = acquire_timeout(self.remaining(), timeout);
        if limit.duration < timeout.duration { limit } else { timeout }
    }

    fn is_over(&self) -> bool {
        matches!(self.remaining(), Wait::Try | Wait::Millis(1))
    }
}

fn is_session_lost(error: &Error) -> bool {
    matches!(error.code(), ErrorCode::SessionUnknown | ErrorCode::SessionExpired)
}
