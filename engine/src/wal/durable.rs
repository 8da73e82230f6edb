//! Notifications of durability, for threads and for async tasks of any runtime.
//!
//! Invariants:
//! - A notification is registered when it is created, so its result does not depend on when it is
//!   polled, or on a truncation in between.
//! - No waker is called or dropped under a lock, because it may run the application's code.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::Error;
use super::process::Process;

/// A notification that an entry is durable, from [`Wal::start_sync`](super::Wal::start_sync) or
/// [`Wal::when_durable`](super::Wal::when_durable).
///
/// A thread [waits](Durable::wait) for it, and an async task awaits it. It does not keep the log
/// open. Dropping it cancels nothing but the notification.
#[must_use = "an entry is not known to be durable until this completes"]
pub struct Durable {
    waiters: Arc<Waiters>,
    progress: Progress,
}

enum Progress {
    Registered(Key),
    Complete(Result<(), Error>),
}

/// The awaited index, and a number that makes the key unique.
type Key = (u64, u64);

/// Who is responsible for writing the awaited entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Role {
    /// The waiter has started a sync, and fails if the log cannot write.
    Writer,
    /// The waiter has started no sync, and keeps waiting if the log is full.
    Reader,
}

/// The notifications of one log.
pub(super) struct Waiters {
    state: Mutex<State>,
    process: Process,
}

#[derive(Default)]
struct State {
    durable: u64,
    count: u64,
    /// A key that is neither here nor in `failed` has succeeded.
    waiting: BTreeMap<Key, (Role, Option<Waker>)>,
    failed: BTreeMap<Key, Error>,
    /// Why no more entries will become durable.
    end: Option<Error>,
}

/// Wakes a blocked thread. Parking that thread could consume an `unpark` of the application.
#[derive(Default)]
struct Bell {
    has_rung: Mutex<bool>,
    rung: Condvar,
}

impl Durable {
    /// Blocks until the entry is durable.
    pub fn wait(mut self) -> Result<(), Error> {
        loop {
            if let Some(result) = self.wait_timeout(Duration::MAX) {
                return result;
            }
        }
    }

    /// Like [`Durable::wait`], but returns `None` after `timeout`. The call can be repeated.
    pub fn wait_timeout(&mut self, timeout: Duration) -> Option<Result<(), Error>> {
        if let Err(error) = self.waiters.process.check() {
            return Some(Err(error));
        }
        let bell = Arc::new(Bell::default());
        let waker = Waker::from(Arc::clone(&bell));
        self.check(&waker).or_else(|| {
            bell.rung.wait_while_for(&mut bell.has_rung.lock(), |has_rung| !*has_rung, timeout);
            self.check(&waker)
        })
    }

    /// Returns the result, or else makes `waker` the one that announces it.
    fn check(&mut self, waker: &Waker) -> Option<Result<(), Error>> {
        let key = match &self.progress {
            Progress::Registered(key) => *key,
            Progress::Complete(result) => return Some(result.clone()),
        };
        let mut waker = Some(waker.clone());
        let mut state = self.waiters.state.lock();
        if let Some((_, registered)) = state.waiting.get_mut(&key) {
            std::mem::swap(registered, &mut waker);
            return None;
        }
        let result = state.failed.remove(&key).map_or(Ok(()), Err);
        self.progress = Progress::Complete(result.clone());
        Some(result)
    }
}

impl Future for Durable {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.check(context.waker()).map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Durable {
    fn drop(&mut self) {
        if let Progress::Registered(key) = &self.progress {
            let mut state = self.waiters.state.lock();
            let removed = (state.waiting.remove(key), state.failed.remove(key));
            drop(state);
            drop(removed);
        }
    }
}

impl fmt::Debug for Durable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Durable").finish_non_exhaustive()
    }
}

impl Waiters {
    pub(super) fn new(durable: u64) -> Arc<Waiters> {
        let state = Mutex::new(State { durable, ..State::default() });
        Arc::new(Waiters { state, process: Process::current() })
    }

    pub(super) fn register(self: &Arc<Self>, index: u64, role: Role) -> Durable {
        let mut state = self.state.lock();
        let progress = if index <= state.durable {
            Progress::Complete(Ok(()))
        } else if let Some(error) = &state.end {
            Progress::Complete(Err(error.clone()))
        } else {
            state.count += 1;
            let key = (index, state.count);
            state.waiting.insert(key, (role, None));
            Progress::Registered(key)
        };
        Durable { waiters: Arc::clone(self), progress }
    }

    /// Sets the durable index, which a truncation lowers. Adds the wakers to call to `woken`.
    pub(super) fn set_durable(&self, durable: u64, woken: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        state.durable = durable;
        while let Some(first) = state.waiting.first_entry().filter(|it| it.key().0 <= durable) {
            woken.extend(first.remove().1);
        }
    }

    /// Fails the writers that wait for an entry after `last`.
    pub(super) fn fail_writers(&self, last: u64, error: &Error, woken: &mut Vec<Waker>) {
        let is_failed = |index, role| index > last && role == Role::Writer;
        self.state.lock().fail(is_failed, |_| error.clone(), woken);
    }

    /// Fails the waiters for indices after `kept`, which a truncation or a reset has invalidated.
    /// The log now ends at `last`, which is beyond `kept` after a reset.
    pub(super) fn fail_removed(&self, kept: u64, last: u64, woken: &mut Vec<Waker>) {
        let error = |index| {
            if index > last {
                Error::Beyond { index, last }
            } else {
                Error::Trimmed { first: last + 1 }
            }
        };
        self.state.lock().fail(|index, _| index > kept, error, woken);
    }

    /// Fails all current and future waiters. The first error stays.
    pub(super) fn end(&self, error: &Error, woken: &mut Vec<Waker>) {
        let mut state = self.state.lock();
        state.end.get_or_insert_with(|| error.clone());
        state.fail(|_, _| true, |_| error.clone(), woken);
    }
}

impl State {
    fn fail(
        &mut self,
        is_failed: impl Fn(u64, Role) -> bool,
        error: impl Fn(u64) -> Error,
        woken: &mut Vec<Waker>,
    ) {
        for (key, (_, waker)) in self.waiting.extract_if(.., |key, it| is_failed(key.0, it.0)) {
            self.failed.insert(key, error(key.0));
            woken.extend(waker);
        }
    }
}

impl Wake for Bell {
    fn wake(self: Arc<Self>) {
        *self.has_rung.lock() = true;
        self.rung.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn result_of(durable: &mut Durable) -> Option<bool> {
        durable.wait_timeout(Duration::ZERO).map(|result| result.is_ok())
    }

    #[test]
    fn result_is_fixed_before_the_notification_is_polled() {
        let (waiters, woken) = (Waiters::new(1), &mut Vec::new());
        let mut all = [1, 2, 3].map(|index| waiters.register(index, Role::Writer));
        waiters.set_durable(2, woken);
        waiters.set_durable(0, woken);
        waiters.fail_writers(0, &Error::Full, woken);
        waiters.set_durable(3, woken);
        assert_eq!(all.each_mut().map(result_of), [Some(true), Some(true), Some(false)]);
    }

    #[test]
    fn reader_outlasts_a_full_log_but_not_its_end() {
        let (waiters, woken) = (Waiters::new(0), &mut Vec::new());
        let mut reader = waiters.register(1, Role::Reader);
        waiters.fail_writers(0, &Error::Full, woken);
        assert_eq!(result_of(&mut reader), None);
        waiters.end(&Error::Closed, woken);
        assert_eq!((woken.len(), result_of(&mut reader)), (1, Some(false)));
        assert!(matches!(waiters.register(1, Role::Reader).wait(), Err(Error::Closed)));
    }

    #[test]
    fn dropped_notifications_leave_nothing_behind() {
        let waiters = Waiters::new(0);
        let all = [Role::Reader, Role::Writer].map(|role| waiters.register(1, role));
        waiters.fail_writers(0, &Error::Full, &mut Vec::new());
        drop(all);
        let state = waiters.state.lock();
        assert!(state.waiting.is_empty() && state.failed.is_empty());
    }
}
