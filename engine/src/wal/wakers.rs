//! Calls the application's wakers, on threads on which the log's progress does not depend.
//!
//! The first waker starts a thread. A waker may block, so the background thread
//! [supervises](Wakers::supervise) the queue, and starts another thread if the queue stalls.
//!
//! Invariants:
//! - Every queued waker is called, whatever the other wakers do.
//! - No waker is called or dropped under a lock.

use std::collections::VecDeque;
use std::mem;
use std::panic::{self, AssertUnwindSafe};
use std::sync::Arc;
use std::task::Waker;
use std::thread;
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use crate::disk::relay::Relay;
use crate::disk::signal_mask::block_signals;

/// The queue has stalled if all threads stay in the same wakers for this long.
const STALL_US: u64 = 20_000;

/// The wakers that are due, and the threads that call them.
pub(super) struct Wakers {
    state: Mutex<State>,
    queued: Condvar,
    emptied: Condvar,
    /// Wakes the background thread, if there is one.
    relay: Option<Arc<Relay>>,
}

#[derive(Default)]
struct State {
    queue: VecDeque<Waker>,
    has_started: bool,
    /// The number of threads that are not in a waker.
    free_threads: usize,
    /// Whether a call has begun since the last check for a stall.
    has_advanced: bool,
    /// The time of the next check for a stall. `None` while no wakers arrive.
    check_us: Option<u64>,
    is_closed: bool,
}

impl Wakers {
    pub(super) fn new(relay: Option<Arc<Relay>>) -> Arc<Wakers> {
        let (state, queued, emptied) = Default::default();
        Arc::new(Wakers { state, queued, emptied, relay })
    }

    /// Queues `wakers`, and returns without waiting for their calls.
    pub(super) fn queue(self: &Arc<Self>, wakers: Vec<Waker>) {
        let mut state = self.state.lock();
        state.queue.extend(wakers);
        if !mem::replace(&mut state.has_started, true) {
            self.start_thread(&mut state);
        }
        let is_unsupervised = state.check_us.is_none();
        if is_unsupervised {
            (state.check_us, state.has_advanced) = (Some(0), true);
        }
        drop(state);
        self.queued.notify_one();
        if let Some(relay) = self.relay.as_ref().filter(|_| is_unsupervised) {
            relay.wake_backend();
        }
    }

    /// Starts another thread if the queue has stalled. Returns when the next call is due.
    pub(super) fn supervise(self: &Arc<Self>, now_us: u64) -> Option<u64> {
        let mut state = self.state.lock();
        if state.check_us? <= now_us {
            let has_advanced = mem::take(&mut state.has_advanced);
            let is_waiting = !state.queue.is_empty();
            if is_waiting && !has_advanced && state.free_threads == 0 {
                self.start_thread(&mut state);
            }
            state.check_us = (is_waiting || has_advanced).then_some(now_us + STALL_US);
        }
        state.check_us
    }

    /// Waits until the call of every waker has begun, and lets the threads end. The caller may
    /// itself be a waker, or hold a lock that a waker needs, so it cannot wait for the calls to
    /// end.
    ///
    /// Requires: the log is closed, so that no more wakers arrive.
    pub(super) fn close(self: &Arc<Self>) {
        let mut state = self.state.lock();
        state.is_closed = true;
        self.queued.notify_all();
        while !state.queue.is_empty() {
            if state.free_threads == 0 {
                self.start_thread(&mut state);
            }
            if state.free_threads == 0 {
                call_next(&mut state);
            } else {
                self.emptied.wait_for(&mut state, Duration::from_micros(STALL_US));
            }
        }
    }

    /// If the process can have no more threads, the next check for a stall tries again.
    fn start_thread(self: &Arc<Self>, state: &mut State) {
        let wakers = Arc::clone(self);
        let thread = thread::Builder::new().name("holdfast-waker".to_owned());
        state.free_threads += usize::from(thread.spawn(move || wakers.run()).is_ok());
    }

    fn run(&self) {
        block_signals();
        let mut state = self.state.lock();
        loop {
            if state.queue.len() == 1 {
                self.emptied.notify_all();
            }
            if !state.queue.is_empty() {
                state.free_threads -= 1;
                call_next(&mut state);
                state.free_threads += 1;
            } else if state.is_closed || state.free_threads > 1 {
                state.free_threads -= 1;
                return;
            } else {
                self.queued.wait(&mut state);
            }
        }
    }
}

/// Calls the oldest waker, without the lock.
fn call_next(state: &mut MutexGuard<'_, State>) {
    let waker = state.queue.pop_front().expect("the queue is not empty");
    state.has_advanced = true;
    // The panic hook has already reported a panic.
    MutexGuard::unlocked(state, || drop(panic::catch_unwind(AssertUnwindSafe(|| waker.wake()))));
}
