//! Notifications of durability, for threads and for async tasks of any runtime.
//!
//! Invariants:
//! - A notification is registered when it is created, so its result does not depend on when it is
//!   polled, or on a truncation in between.
//! - A waker is the application's code. Only [`Wakers`] calls one, and none is cloned or dropped
//!   under a lock.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::Error;
use super::process::Process;
use super::wakers::Wakers;

/// A notification that an entry is durable, from [`Wal::start_sync`](super::Wal::start_sync) or
/// [`Wal::when_durable`](super::Wal::when_durable).
///
/// A thread [waits](Durable::wait) for it, and an async task awaits it. It does not keep the log
/// open. Dropping it cancels nothing but the notification.
///
/// Wakers run on a separate thread, which the first of them starts. A waker may therefore use and
/// close the log. If it panics or blocks, the log continues and the other wakers are still called.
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
    wakers: Arc<Wakers>,
    process: Process,
}

#[derive(Default)]
struct State {
    durable: u64,
    count: u64,
    /// A key that is in none of the maps has succeeded.
    waiting: BTreeMap<Key, (Role, Option<Listener>)>,
    failed: BTreeMap<Key, Error>,
    /// The writers that also wait for [`Waiters::release`]. `None` unless writers are held.
    held: Option<BTreeMap<Key, Option<Listener>>>,
    /// Why no more entries will become durable.
    end: Option<Error>,
}

/// The recipient of a notification.
#[derive(Clone)]
enum Listener {
    Thread(Arc<Bell>),
    Task(Waker),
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
        let listener = Listener::Thread(Arc::clone(&bell));
        self.check(listener.clone()).or_else(|| {
            bell.rung.wait_while_for(&mut bell.has_rung.lock(), |has_rung| !*has_rung, timeout);
            self.check(listener)
        })
    }

    /// Returns the result, or else makes `listener` its recipient.
    fn check(&mut self, listener: Listener) -> Option<Result<(), Error>> {
        let key = match &self.progress {
            Progress::Registered(key) => *key,
            Progress::Complete(result) => return Some(result.clone()),
        };
        let mut listener = Some(listener);
        let mut state = self.waiters.state.lock();
        if let Some(registered) = state.listener(key) {
            std::mem::swap(registered, &mut listener);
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
        self.check(Listener::Task(context.waker().clone())).map_or(Poll::Pending, Poll::Ready)
    }
}

impl Drop for Durable {
    fn drop(&mut self) {
        if let Progress::Registered(key) = &self.progress {
            let mut state = self.waiters.state.lock();
            let held = state.held.as_mut().and_then(|held| held.remove(key));
            let removed = (held, state.waiting.remove(key), state.failed.remove(key));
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
    pub(super) fn new(durable: u64, wakers: Arc<Wakers>) -> Arc<Waiters> {
        let state = Mutex::new(State { durable, ..State::default() });
        Arc::new(Waiters { state, wakers, process: Process::current() })
    }

    pub(super) fn register(self: &Arc<Self>, index: u64, role: Role) -> Durable {
        let progress = self.state.lock().register(index, role);
        Durable { waiters: Arc::clone(self), progress }
    }

    /// Sets the durable index, which a truncation lowers.
    pub(super) fn set_durable(&self, durable: u64) {
        self.notify(|state, due| {
            state.durable = durable;
            while let Some(first) = state.waiting.first_entry().filter(|it| it.key().0 <= durable) {
                due.extend(first.remove().1);
            }
        });
    }

    /// Fails the writers that wait for an entry after `last`.
    pub(super) fn fail_writers(&self, last: u64, error: &Error) {
        let is_failed = |index, role| index > last && role == Role::Writer;
        self.notify(|state, due| state.fail(is_failed, |_| error.clone(), due));
    }

    /// Fails the waiters for indices after `kept`, which a truncation or a reset has invalidated.
    /// The log now ends at `last`, which is beyond `kept` after a reset.
    pub(super) fn fail_removed(&self, kept: u64, last: u64) {
        let error = |index| {
            if index > last {
                Error::Beyond { index, last }
            } else {
                Error::Trimmed { first: last + 1 }
            }
        };
        self.notify(|state, due| state.fail(|index, _| index > kept, error, due));
    }

    /// Fails all current and future waiters. The first error stays.
    pub(super) fn end(&self, error: &Error) {
        self.notify(|state, due| {
            state.end.get_or_insert_with(|| error.clone());
            state.fail(|_, _| true, |_| error.clone(), due);
        });
    }

    /// Withholds the results of the writers that register from now on, until [`Waiters::release`].
    pub(super) fn hold(&self) {
        self.state.lock().held.get_or_insert_default();
    }

    pub(super) fn release(&self) {
        self.notify(|state, due| {
            for (key, listener) in state.held.take().unwrap_or_default() {
                match state.listener(key) {
                    Some(registered) => *registered = listener,
                    None => due.extend(listener),
                }
            }
        });
    }

    /// Applies `change`, and notifies the listeners that it has collected.
    fn notify(&self, change: impl FnOnce(&mut State, &mut Vec<Listener>)) {
        let mut due = Vec::new();
        change(&mut self.state.lock(), &mut due);
        let ring = |listener| match listener {
            Listener::Thread(bell) => {
                bell.ring();
                None
            }
            Listener::Task(waker) => Some(waker),
        };
        let wakers: Vec<Waker> = due.into_iter().filter_map(ring).collect();
        if !wakers.is_empty() {
            self.wakers.queue(wakers);
        }
    }
}

impl State {
    fn register(&mut self, index: u64, role: Role) -> Progress {
        let is_pending = index > self.durable;
        if let Some(error) = &self.end {
            return Progress::Complete(if is_pending { Err(error.clone()) } else { Ok(()) });
        }
        self.count += 1;
        let key = (index, self.count);
        if let Some(held) = self.held.as_mut().filter(|_| role == Role::Writer) {
            held.insert(key, None);
        } else if !is_pending {
            return Progress::Complete(Ok(()));
        }
        if is_pending {
            self.waiting.insert(key, (role, None));
        }
        Progress::Registered(key)
    }

    /// Returns the place for the listener of `key`, or `None` if its result is available.
    fn listener(&mut self, key: Key) -> Option<&mut Option<Listener>> {
        let held = self.held.as_mut().and_then(|held| held.get_mut(&key));
        held.or_else(|| self.waiting.get_mut(&key).map(|(_, listener)| listener))
    }

    fn fail(
        &mut self,
        is_failed: impl Fn(u64, Role) -> bool,
        error: impl Fn(u64) -> Error,
        due: &mut Vec<Listener>,
    ) {
        for (key, (_, listener)) in self.waiting.extract_if(.., |key, it| is_failed(key.0, it.0)) {
            self.failed.insert(key, error(key.0));
            due.extend(listener);
        }
    }
}

impl Bell {
    fn ring(&self) {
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
        let waiters = Waiters::new(1, Wakers::new(None));
        let mut all = [1, 2, 3].map(|index| waiters.register(index, Role::Writer));
        waiters.set_durable(2);
        waiters.set_durable(0);
        waiters.fail_writers(0, &Error::Full);
        waiters.set_durable(3);
        assert_eq!(all.each_mut().map(result_of), [Some(true), Some(true), Some(false)]);
    }

    #[test]
    fn reader_outlasts_a_full_log_but_not_its_end() {
        let waiters = Waiters::new(0, Wakers::new(None));
        let mut reader = waiters.register(1, Role::Reader);
        waiters.fail_writers(0, &Error::Full);
        assert_eq!(result_of(&mut reader), None);
        waiters.end(&Error::Closed);
        assert_eq!(result_of(&mut reader), Some(false));
        assert!(matches!(waiters.register(1, Role::Reader).wait(), Err(Error::Closed)));
    }

    #[test]
    fn held_writer_needs_both_its_entry_and_the_release() {
        let waiters = Waiters::new(1, Wakers::new(None));
        waiters.hold();
        let mut all = [1, 2, 3].map(|index| waiters.register(index, Role::Writer));
        waiters.set_durable(2);
        assert_eq!(all.each_mut().map(result_of), [None; 3]);
        assert_eq!(result_of(&mut waiters.register(2, Role::Reader)), Some(true));
        waiters.release();
        assert_eq!(all.each_mut().map(result_of), [Some(true), Some(true), None]);
    }

    #[test]
    fn dropped_notifications_leave_nothing_behind() {
        let waiters = Waiters::new(0, Wakers::new(None));
        let all = [Role::Reader, Role::Writer].map(|role| waiters.register(1, role));
        waiters.fail_writers(0, &Error::Full);
        drop(all);
        let state = waiters.state.lock();
        assert!(state.waiting.is_empty() && state.failed.is_empty());
    }
}
