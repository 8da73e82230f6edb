//! The login that a verified JWT stands for, and how its connections learn that it has ended.

use std::fmt;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use protocol::{Error, ErrorCode};
use state::{Record, State};
use tokio::sync::Notify;

use crate::queue::ClientQueue;

/// The users that the Helm chart creates without a password. Both can read all data.
const CERTIFICATE_USERS: [&str; 2] = ["root", "backup"];

/// The login that all connections with one token share. It is equal only to itself.
pub struct JwtLogin {
    user: String,
    accepts_password_user: bool,
    has_ended: AtomicBool,
    ended: Notify,
    /// The connections to wake at the end. The wrapper keeps the auto traits of `Caller`.
    queues: AssertUnwindSafe<Mutex<Vec<Weak<ClientQueue>>>>,
}

impl JwtLogin {
    pub(super) fn new(user: String, accepts_password_user: bool) -> JwtLogin {
        let (has_ended, ended, queues) = Default::default();
        JwtLogin { user, accepts_password_user, has_ended, ended, queues }
    }

    /// The stored name of the user that the token claims.
    pub fn user(&self) -> &str {
        &self.user
    }

    /// Whether the token names a user who has a password or one of [`CERTIFICATE_USERS`], and must
    /// not. Such a user was not created for the issuer, which could otherwise act as any
    /// administrator.
    pub(crate) fn names_foreign_user(&self, state: &State) -> bool {
        !self.accepts_password_user
            && state.get(&Record::User(&self.user).to_key()).is_some_and(|record| {
                record.value_bytes > 0 || CERTIFICATE_USERS.contains(&self.user.as_str())
            })
    }

    /// Whether the token has expired or its key was removed.
    #[inline]
    pub fn has_ended(&self) -> bool {
        self.has_ended.load(Ordering::SeqCst)
    }

    /// Waits until the login [has ended](JwtLogin::has_ended). Cancel safe.
    pub async fn ended(&self) {
        let ended = self.ended.notified();
        if !self.has_ended() {
            ended.await;
        }
    }

    /// Makes the end of the login signal `queue`.
    pub(crate) fn wake_at_end(&self, queue: &Arc<ClientQueue>) {
        let mut queues = self.queues.lock();
        if queues.len() == queues.capacity() {
            // Drop the closed connections, and the repeated logins of a ZooKeeper client. Then
            // leave enough room that this scan stays rare.
            queues.retain(|it| it.strong_count() > 0);
            queues.sort_unstable_by_key(Weak::as_ptr);
            queues.dedup_by(|one, other| one.ptr_eq(other));
            let open = queues.len();
            queues.reserve(open);
        }
        queues.push(Arc::downgrade(queue));
    }

    pub(super) fn end(&self) {
        self.has_ended.store(true, Ordering::SeqCst);
        self.ended.notify_waiters();
        let queues = std::mem::take(&mut *self.queues.lock());
        queues.iter().filter_map(Weak::upgrade).for_each(|queue| ClientQueue::wake(&queue));
    }
}

impl PartialEq for JwtLogin {
    fn eq(&self, other: &JwtLogin) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for JwtLogin {}

impl fmt::Debug for JwtLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("JwtLogin").field("user", &self.user).finish_non_exhaustive()
    }
}

/// Returns the retryable error for an operation that is refused because its login has ended.
#[cold]
pub fn login_ended() -> Error {
    let message = "the JWT has expired or its key was removed; reconnect with a new token";
    Error::not_done(ErrorCode::Unavailable, message)
}
