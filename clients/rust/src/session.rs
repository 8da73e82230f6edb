//! Sessions: exactly-once writes, and locks that are released when their client fails.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other response, including future variants, is unexpected"
)]

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, mem};

use bytes::Bytes;
use protocol::{Expect, KeyRange, Origin, Request, Response, Wait};
use tokio::sync::watch;

use self::lock::{LockGuard, LockOptions, acquire_timeout};
use crate::client::{Client, CompareAndSetReply, DeleteReply, KeptCall, unexpected};
use crate::clock::within;
use crate::core::{SessionKey, Target};
use crate::session_state::SessionState;
use crate::shared::{CallKind, Reply, Submission, Timeout};
use crate::{Error, Result};

pub(crate) mod lock;

/// A session on the cluster, kept alive in the background. Clones refer to the same session.
///
/// Writes in a session take effect exactly once, even if the client retries them. The session's
/// locks are held until they are released or the session ends. It ends on [`Session::close`], when
/// its last clone and guard are dropped, or when its TTL elapses. The client measures the TTL from
/// the time it sent the last acknowledged keep-alive.
///
/// # Limits
///
/// A session has a window of 1,024 requests, which starts at its oldest unanswered request. A
/// waiting lock acquisition is such a request. After 959 further writes, the session accepts only
/// a few more lock requests, resignations and delete-only transactions until the wait ends. Use a
/// dedicated session for long lock waits.
#[derive(Clone)]
pub struct Session {
    inner: Arc<Inner>,
}

struct Inner {
    client: Client,
    /// A clone of `client` that sends its writes in this session.
    writes: Client,
    key: SessionKey,
    id: u64,
    ttl: Duration,
    state: watch::Receiver<SessionState>,
}

impl Client {
    /// Opens a session, which the client keeps alive until it is closed or dropped.
    ///
    /// The session expires `ttl` (1 s to 24 h) after its last keep-alive. `label` identifies it to
    /// operators and is at most 255 bytes long.
    pub async fn session(&self, ttl: Duration, label: impl Into<Bytes>) -> Result<Session> {
        self.open_session(ttl, label.into(), self.call_timeout()).await
    }

    /// Opens a session. `timeout` limits only the open request; later calls in the session use the
    /// client's timeout.
    async fn open_session(&self, ttl: Duration, label: Bytes, timeout: Timeout) -> Result<Session> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let (key, state, reply) = self.shared().open_session(ttl_ms, label, timeout)?;
        // `inner` owns the session from the start, and closes it if this future is dropped.
        let (client, writes) = (self.clone(), self.in_session(key));
        let mut inner = Inner { client, writes, key, id: 0, ttl, state };
        match reply.await? {
            Response::SessionOpened { session, ttl_ms, .. } => {
                (inner.id, inner.ttl) = (session, Duration::from_millis(ttl_ms));
                Ok(Session { inner: Arc::new(inner) })
            }
            other => Err(unexpected(&other)),
        }
    }
}

impl Session {
    /// Returns the session ID. The cluster never reuses an ID.
    pub fn id(&self) -> u64 {
        self.inner.id
    }

    /// Returns the session's TTL: how long it survives without a keep-alive.
    pub fn ttl(&self) -> Duration {
        self.inner.ttl
    }

    /// Returns the underlying client, for reads and for writes outside the session.
    pub fn client(&self) -> &Client {
        &self.inner.client
    }

    /// Returns a client that sends its writes in this session.
    pub(crate) fn writes(&self) -> &Client {
        &self.inner.writes
    }

    /// Sets a key, exactly once, and returns the revision of the write. The key outlives the
    /// session; see [`Session::put_ephemeral`] for a key that does not.
    pub async fn put(&self, key: impl Into<Bytes>, value: impl Into<Bytes>) -> Result<u64> {
        self.inner.writes.put(key, value).await
    }

    /// Deletes a key, exactly once.
    pub async fn delete(&self, key: impl Into<Bytes>) -> Result<DeleteReply> {
        self.inner.writes.delete(key).await
    }

    /// Atomically deletes all keys in a range, exactly once.
    pub async fn delete_range(&self, range: KeyRange) -> Result<DeleteReply> {
        self.inner.writes.delete_range(range).await
    }

    /// Atomically sets a key, or deletes it if `value` is `None`, provided that it matches
    /// `expect`. Takes effect exactly once.
    ///
    /// A mismatch is not an error: check [`CompareAndSetReply::swapped`].
    pub async fn compare_and_set(
        &self,
        key: impl Into<Bytes>,
        expect: Expect,
        value: Option<Bytes>,
    ) -> Result<CompareAndSetReply> {
        self.inner.writes.compare_and_set(key, expect, value).await
    }

    /// Acquires an exclusive lock. Returns `None` if the lock did not become available within
    /// `wait`. If the cluster does not respond, a [`Wait::Millis`] wait fails at most 2 s after its
    /// deadline.
    ///
    /// Locks are not reentrant: two acquisitions in the same session exclude each other. Dropping
    /// the returned future cancels the acquisition, and releases the lock if it was already
    /// granted.
    ///
    /// The compiler cannot warn about an ignored `Option`. Prefer [`Session::acquire`] unless you
    /// handle `None`.
    pub async fn lock(&self, name: impl Into<Bytes>, wait: Wait) -> Result<Option<LockGuard>> {
        let (origin, name) = (Origin::NONE, name.into());
        let request = Request::LockAcquire { origin, name: name.clone(), wait };
        self.request_locks(vec![name], request, wait).await
    }

    /// Like [`Session::lock`], but fails with [`Error::LockUnavailable`] if the lock did not become
    /// available within `wait`. Code that continues after `?` therefore holds the lock.
    pub async fn acquire(&self, name: impl Into<Bytes>, wait: Wait) -> Result<LockGuard> {
        let name = name.into();
        self.lock(name.clone(), wait).await?.ok_or(Error::LockUnavailable { name })
    }

    /// Atomically acquires up to 100 locks. `options` selects exclusive, shared or semaphore mode
    /// and a lock delay. Returns `None` if the locks did not become available within `wait`.
    ///
    /// The cluster grants all the locks or none, so such calls cannot deadlock with each other.
    /// Timeouts and cancellation work as in [`Session::lock`].
    ///
    /// ```no_run
    /// # async fn example(session: holdfast_client::Session) -> holdfast_client::Result<()> {
    /// use holdfast_client::{LockOptions, Wait};
    ///
    /// match session.lock_with(["job"], LockOptions::limited(3), Wait::Try).await? {
    ///     Some(permit) => permit.release().await?,
    ///     None => eprintln!("all three permits are held"),
    /// }
    /// # Ok(()) }
    /// ```
    pub async fn lock_with(
        &self,
        names: impl IntoIterator<Item = impl Into<Bytes>>,
        options: LockOptions,
        wait: Wait,
    ) -> Result<Option<LockGuard>> {
        let names = names.into_iter().map(Into::into).collect::<Vec<Bytes>>();
        let LockOptions { mode, delay } = options;
        if let [name] = &names[..]
            && options == LockOptions::default()
        {
            return self.lock(name.clone(), wait).await;
        }
        let delay_ms = u32::try_from(delay.as_millis()).unwrap_or(u32::MAX);
        let (origin, names_asked) = (Origin::NONE, names.clone());
        let request = Request::LockClaim { origin, names: names_asked, mode, delay_ms, wait };
        self.request_locks(names, request, wait).await
    }

    /// Like [`Session::lock_with`], but fails with [`Error::LockUnavailable`], which has the first
    /// name, if the locks did not become available within `wait`.
    pub async fn acquire_with(
        &self,
        names: impl IntoIterator<Item = impl Into<Bytes>>,
        options: LockOptions,
        wait: Wait,
    ) -> Result<LockGuard> {
        let names = names.into_iter().map(Into::into).collect::<Vec<Bytes>>();
        let name = names.first().cloned().unwrap_or_default();
        self.lock_with(names, options, wait).await?.ok_or(Error::LockUnavailable { name })
    }

    async fn request_locks(
        &self,
        names: Vec<Bytes>,
        request: Request,
        wait: Wait,
    ) -> Result<Option<LockGuard>> {
        let timeout = acquire_timeout(wait, self.inner.client.call_timeout());
        let reply = self.inner.client.call_in(Some(self.inner.key), request, timeout);
        let mut acquire = Acquire { session: self, names, reply };
        match (&mut acquire.reply).await? {
            Response::LockGranted { token } => Ok(Some(acquire.into_guard(token))),
            Response::LockNotAcquired => Ok(None),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns whether the session was closed, has expired, or must be assumed to have expired.
    pub fn is_lost(&self) -> bool {
        self.state().is_lost()
    }

    /// Returns the session's state at this moment.
    ///
    /// The state follows from the clock and from the time at which the last acknowledged keep-alive
    /// was sent. It is therefore correct even if the process was paused, the machine was suspended,
    /// or the client's runtime is blocked.
    pub fn state(&self) -> SessionState {
        self.inner.client.shared().refresh_sessions(self.inner.key);
        self.inner.state.borrow().clone()
    }

    /// Waits until the session's state differs from `from`, and returns the new state.
    ///
    /// Pass each result to the next call to follow the state. A period of
    /// [`SessionState::Jeopardy`] that has already ended may be skipped. [`SessionState::Lost`] is
    /// final and is never skipped.
    ///
    /// ```no_run
    /// # async fn example(session: holdfast_client::Session) {
    /// use holdfast_client::SessionState;
    ///
    /// let mut state = session.state();
    /// while !state.is_lost() {
    ///     state = session.changed(&state).await;
    ///     match &state {
    ///         SessionState::Safe => println!("continue"),
    ///         SessionState::Jeopardy => println!("start no new work"),
    ///         SessionState::Lost { reason } => println!("stop immediately: {reason}"),
    ///     }
    /// }
    /// # }
    /// ```
    pub async fn changed(&self, from: &SessionState) -> SessionState {
        let mut published = self.inner.state.clone();
        loop {
            let lasts = self.inner.client.shared().refresh_sessions(self.inner.key);
            let state = published.borrow_and_update().clone();
            if state != *from || state.is_lost() {
                return state;
            }
            // The client's runtime may not be running, so this future needs its own timer.
            within(lasts, published.changed()).await;
        }
    }

    /// Waits until the session is [lost](SessionState::Lost), and returns the reason.
    pub async fn lost(&self) -> String {
        let mut state = self.state();
        loop {
            match state {
                SessionState::Lost { reason } => return reason,
                SessionState::Safe | SessionState::Jeopardy => state = self.changed(&state).await,
            }
        }
    }

    /// Closes the session, which releases its locks and deletes its ephemeral keys. When this call
    /// succeeds, other clients can acquire the locks.
    ///
    /// Close a lost session too: the cluster may keep it for another TTL after a leader change.
    pub async fn close(self) -> Result<()> {
        let Inner { client, key, .. } = &*self.inner;
        match client.shared().close_session(*key, client.call_timeout())?.await? {
            Response::SessionClosed { .. } => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Returns a write that overtakes ordinary calls, and is retried until the session ends.
    pub(crate) fn keep_urgent_call(&self, request: Request) -> KeptCall {
        let (client, session) = (self.inner.client.clone(), Some(self.inner.key));
        let (target, timeout) = (Target::Leader, Timeout::NONE);
        let call = Submission { request, session, target, timeout, kind: CallKind::Urgent };
        AssertUnwindSafe(Box::pin(async move { client.shared().call(call).await }))
    }

    pub(crate) async fn release(&self, name: Bytes, token: u64) -> Result<()> {
        let request = Request::LockRelease { origin: Origin::NONE, name, token };
        let Inner { client, key, .. } = &*self.inner;
        match client.call_in(Some(*key), request, client.call_timeout()).await? {
            Response::LockReleased => Ok(()),
            other => Err(unexpected(&other)),
        }
    }

    /// Releases a lock in the background.
    pub(crate) fn release_unwatched(&self, name: Bytes, token: u64) {
        let Inner { client, key, .. } = &*self.inner;
        client.shared().with_core(|core, now| core.release_unwatched(now, *key, name, token));
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        (f.debug_struct("Session"))
            .field("id", &self.id())
            .field("ttl", &self.ttl())
            .field("state", &self.state())
            .finish()
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.client.shared().drop_session(self.key, self.client.call_timeout());
    }
}

/// A drop guard for a pending lock acquisition. Dropping it cancels the acquisition, or releases
/// the lock if the lock has just been granted.
struct Acquire<'a> {
    session: &'a Session,
    names: Vec<Bytes>,
    reply: Reply<'a>,
}

impl Acquire<'_> {
    fn into_guard(mut self, token: u64) -> LockGuard {
        LockGuard::new(self.session.clone(), mem::take(&mut self.names), token)
    }
}

impl Drop for Acquire<'_> {
    fn drop(&mut self) {
        if let Some(Ok(Response::LockGranted { token })) = self.reply.cancel() {
            let name = self.names.first().expect("a granted acquire names at least one lock");
            self.session.release_unwatched(name.clone(), token);
        }
    }
}
