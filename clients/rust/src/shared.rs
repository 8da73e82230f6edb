//! The state that a client's handles share with its driver: the [`Core`], and the callers that wait
//! for its outputs.
//!
//! Handles call the core directly, under one mutex. A cancellation therefore takes effect when its
//! future is dropped, and no answer depends on the driver having run.
//!
//! Invariants:
//! - The mutex is never held during I/O.
//! - Whenever the mutex is free, every result of the core has reached its waiter.

mod batch;
mod reply;
mod room;
mod sessions;

use std::collections::BTreeMap;
use std::mem;
use std::sync::{Arc, Mutex, MutexGuard};
use std::task::Waker;
use std::time::Duration;

use protocol::{Certainty, Response};
use tokio::runtime;
use tokio::sync::{mpsc, oneshot, watch};

use self::batch::{BatchId, Batches};
pub(crate) use self::reply::Reply;
use self::room::Room;
pub(crate) use self::room::{CallKind, Submission};
use crate::clock::{Clock, micros_of};
use crate::core::{
    Core, EXTENSION_US_MAX, IdMap, Micros, Output, SessionKey, Ticket, WatchId, WatchOutput,
    WatchSpec,
};
use crate::session_state::SessionState;
use crate::{Error, Result};

/// While sessions are open, the driver runs at least this often, in microseconds. Timers do not
/// count a suspension of the machine, so only the clock reveals one.
const SUSPENSION_CHECK_US: u64 = 500_000;

/// A turn of the driver that is this late follows a stall of the process or the runtime, in
/// microseconds. Responses may then lie unread in the sockets, so calls and connections do not time
/// out for another `STALL_GRACE_US`.
const STALL_US: u64 = 250_000;
const STALL_GRACE_US: u64 = 100_000;

/// The timeout of a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timeout {
    pub(crate) duration: Duration,
    /// Whether the call may take longer while the cluster is slow; see [`Core::adapt_deadline`].
    pub(crate) adapts: bool,
}

impl Timeout {
    /// The timeout of a call that may take any time.
    pub(crate) const NONE: Timeout = Timeout { duration: Duration::MAX, adapts: false };

    /// Returns the longest time that a call can take.
    pub(crate) fn limit(self) -> Duration {
        let extension_us = if self.adapts { EXTENSION_US_MAX } else { 0 };
        self.duration.saturating_add(Duration::from_micros(extension_us))
    }

    fn deadline(self, start: Micros) -> Micros {
        start.plus(micros_of(self.duration))
    }
}

pub(crate) struct Shared {
    state: Mutex<State>,
    queue_bytes_max: u32,
    runtime: runtime::Handle,
}

struct State {
    core: Core,
    clock: Clock,
    /// The calls whose caller has not taken the result yet, by ticket.
    waiters: IdMap<Waiter>,
    room: Room,
    batches: Batches,
    /// The published state of each session that is not lost.
    sessions: BTreeMap<SessionKey, watch::Sender<SessionState>>,
    /// The output queue of each open watch. The queues are unbounded, because the core limits each
    /// watch's buffered events.
    watches: BTreeMap<WatchId, mpsc::UnboundedSender<WatchOutput>>,
    next_watch: u64,
    /// The number of running cleanup tasks of dropped handles.
    cleanups: usize,
    /// One channel for each waiting caller of `Client::settle`.
    settling: Vec<oneshot::Sender<()>>,
    /// The outputs of the core that the driver has yet to carry out.
    io: Vec<Output>,
    /// The tasks to wake once the mutex is free.
    wakers: Vec<Waker>,
    /// The driver's waker, unless the driver has been woken since its last turn.
    driver: Option<Waker>,
    /// When the driver's next turn is due at the latest.
    turn_due_at: Micros,
    /// The end of the grace period after a stall.
    grace_until: Option<Micros>,
    phase: Phase,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Phase {
    Running,
    /// All handles have been dropped. The driver completes the pending calls, so that locks are
    /// released and sessions are closed.
    Finishing,
    /// The driver has ended. While handles exist, only the end of its runtime or a panic causes this.
    Stopped,
}

/// The recipient of a call's result.
enum Waiter {
    /// A [`Reply`], whose call holds `bytes` of the [`Room`].
    Caller { waker: Option<Waker>, bytes: u32 },
    /// A [`Reply`] that has been woken, and has not taken its result yet.
    Done(Result<Response>),
    /// The call at `index` of a batch.
    Batch { batch: BatchId, index: usize },
}

/// The results of a turn of the driver. The driver keeps it, so that its buffers are reused.
#[derive(Default)]
pub(crate) struct DriverOutput {
    /// The I/O actions to carry out, in order.
    pub(crate) io: Vec<Output>,
    pub(crate) now: Micros,
    /// When the next turn is due at the latest.
    pub(crate) wake_at: Micros,
    wakers: Vec<Waker>,
}

impl Shared {
    /// Requires: the caller runs in a tokio runtime.
    pub(crate) fn new(core: Core, clock: Clock, queue_bytes_max: usize) -> Shared {
        let queue_bytes_max = u32::try_from(queue_bytes_max.max(1)).unwrap_or(u32::MAX);
        let state = State {
            core,
            clock,
            waiters: IdMap::default(),
            room: Room::new(queue_bytes_max),
            batches: Batches::default(),
            sessions: BTreeMap::new(),
            watches: BTreeMap::new(),
            next_watch: 0,
            cleanups: 0,
            settling: Vec::new(),
            io: Vec::new(),
            wakers: Vec::new(),
            driver: None,
            turn_due_at: Micros::NEVER,
            grace_until: None,
            phase: Phase::Running,
        };
        Shared { state: Mutex::new(state), queue_bytes_max, runtime: runtime::Handle::current() }
    }

    /// Calls the core. Does nothing if the driver has stopped, because all sessions and watches have
    /// then ended.
    pub(crate) fn with_core(&self, act: impl FnOnce(&mut Core, Micros)) {
        self.update(|state, now| act(&mut state.core, now)).ok();
    }

    /// Opens a watch, and returns its ID and its outputs.
    pub(crate) fn open_watch(
        &self,
        spec: WatchSpec,
    ) -> Result<(WatchId, mpsc::UnboundedReceiver<WatchOutput>)> {
        let (sender, outputs) = mpsc::unbounded_channel();
        self.update(|state, now| {
            let id = WatchId(state.next_watch);
            state.next_watch += 1;
            state.watches.insert(id, sender);
            state.core.open_watch(now, id, spec);
            (id, outputs)
        })
    }

    pub(crate) fn close_watch(&self, id: WatchId) {
        let closed = self.update(|state, now| {
            state.watches.remove(&id);
            state.core.close_watch(now, id);
        });
        closed.ok();
    }

    /// Runs a task in the client's runtime. If that has shut down, the task is dropped.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.runtime.spawn(task);
    }

    /// Runs a cleanup that needs several calls, such as the resignation of a dropped `Leadership`.
    pub(crate) fn spawn_cleanup(
        self: &Arc<Shared>,
        cleanup: impl Future<Output = ()> + Send + 'static,
    ) {
        if self.update(|state, _| state.cleanups += 1).is_ok() {
            let shared = Arc::clone(self);
            self.runtime.spawn(async move {
                cleanup.await;
                shared.update(|state, _| state.cleanups -= 1).ok();
            });
        }
    }

    /// Returns a channel that is notified once no calls or cleanup tasks are pending.
    pub(crate) fn settled(&self) -> Result<oneshot::Receiver<()>> {
        let (sender, settled) = oneshot::channel();
        self.update(|state, _| {
            state.settling.retain(|earlier| !earlier.is_closed());
            state.settling.push(sender);
            settled
        })
    }

    /// Tells the driver that all handles have been dropped.
    pub(crate) fn finish(&self) {
        self.update(|state, _| state.phase = Phase::Finishing).ok();
    }

    /// Records that the driver has ended, which ends all calls, sessions and watches.
    pub(crate) fn stop(&self) {
        let mut state = self.lock();
        state.stop();
        Shared::unlock(state, &mut Vec::new());
    }

    /// Runs one turn of the driver: `deliver` passes the events of the connections to the core, and
    /// the core then sends what it can. Returns false if the driver should end.
    pub(crate) fn turn(
        &self,
        driver: &Waker,
        output: &mut DriverOutput,
        deliver: impl FnOnce(&mut Core, Micros),
    ) -> bool {
        let mut guard = self.lock();
        let state = &mut *guard;
        if state.phase == Phase::Stopped {
            return false;
        }
        let now = state.clock.now();
        deliver(&mut state.core, now);
        state.route_outputs();
        state.admit_waiting(now);
        state.tick(now);
        state.route_outputs();
        state.batches.feed(now, &mut state.core, &mut state.waiters);
        state.route_outputs();
        output.io.append(&mut state.io);
        output.io.extend(std::iter::from_fn(|| state.core.poll_output()));
        state.turn_due_at = state.wake_at(now).max(now);
        (output.now, output.wake_at) = (now, state.turn_due_at);
        if !state.settling.is_empty() && state.is_settled() {
            for settled in state.settling.drain(..) {
                settled.send(()).ok();
            }
        }
        state.driver.get_or_insert_with(|| driver.clone());
        let continues = state.phase == Phase::Running || state.core.pending_calls() > 0;
        Shared::unlock(guard, &mut output.wakers);
        continues
    }

    /// Changes the state, and wakes the driver to act on the change. Fails if the driver has stopped.
    #[inline]
    fn update<T>(&self, act: impl FnOnce(&mut State, Micros) -> T) -> Result<T> {
        let mut state = self.lock();
        if state.phase == Phase::Stopped {
            return Err(Error::Closed { certainty: Certainty::NotDone });
        }
        let now = state.clock.now();
        let result = act(&mut state, now);
        state.route_outputs();
        let driver = state.driver.take();
        Shared::unlock(state, &mut Vec::new());
        if let Some(driver) = driver {
            driver.wake();
        }
        Ok(result)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // After a panic, the core's invariants may not hold, so the client stops.
        self.state.lock().unwrap_or_else(|poisoned| {
            let mut state = poisoned.into_inner();
            state.stop();
            state.wakers.drain(..).for_each(Waker::wake);
            state
        })
    }

    /// Frees the mutex, and then wakes the callers, which would otherwise find it locked. `spare` is
    /// an empty buffer.
    #[inline]
    fn unlock(mut state: MutexGuard<'_, State>, spare: &mut Vec<Waker>) {
        if !state.wakers.is_empty() {
            mem::swap(&mut state.wakers, spare);
        }
        drop(state);
        spare.drain(..).for_each(Waker::wake);
    }
}

impl State {
    /// Passes the core's outputs to their recipients, except for the bytes to send.
    fn route_outputs(&mut self) {
        while let Some(output) = self.core.poll_event() {
            match output {
                Output::Done { ticket, result } => self.complete(ticket, result),
                Output::Connect { .. } | Output::Close { .. } | Output::Send { .. } => {
                    self.io.push(output);
                }
                Output::SessionOpened { .. } => {}
                Output::SessionInJeopardy { session } => {
                    self.publish(session, SessionState::Jeopardy);
                }
                Output::SessionSafe { session } => self.publish(session, SessionState::Safe),
                Output::SessionLost { session, reason } => {
                    self.publish(session, SessionState::Lost { reason });
                }
            }
        }
        while let Some((id, output)) = self.core.poll_watch_output() {
            if let Some(outputs) = self.watches.get(&id) {
                outputs.send(output).ok();
            }
        }
    }

    #[inline]
    fn complete(&mut self, ticket: Ticket, result: Result<Response>) {
        let Some(waiter) = self.waiters.get_mut(ticket.0) else { return };
        match waiter {
            Waiter::Caller { waker, bytes } => {
                self.wakers.extend(waker.take());
                self.room.free_bytes += *bytes;
                *waiter = Waiter::Done(result);
            }
            Waiter::Batch { batch, index } => {
                self.wakers.extend(self.batches.complete(*batch, *index, result));
                self.waiters.delete(ticket.0);
            }
            Waiter::Done(_) => unreachable!("a call has one result"),
        }
    }

    fn publish(&mut self, session: SessionKey, state: SessionState) {
        let is_lost = state.is_lost();
        if let Some(sender) = self.sessions.get(&session) {
            sender.send_replace(state);
        }
        if is_lost {
            self.sessions.remove(&session);
        }
    }

    fn tick(&mut self, now: Micros) {
        self.grace_until = match self.grace_until {
            None => (now.since(self.turn_due_at) >= STALL_US).then(|| now.plus(STALL_GRACE_US)),
            Some(until) => (now < until).then_some(until),
        };
        if self.grace_until.is_none() {
            self.core.tick(now);
        } else {
            self.core.tick_sessions(now);
            self.core.send_waiting(now);
        }
    }

    fn wake_at(&self, now: Micros) -> Micros {
        if self.room.can_admit() || self.batches.can_feed(&self.core) {
            now
        } else if let Some(until) = self.grace_until {
            until
        } else if self.sessions.is_empty() {
            self.core.wake_at()
        } else {
            self.core.wake_at().min(now.plus(SUSPENSION_CHECK_US))
        }
    }

    fn is_settled(&self) -> bool {
        let has_unsubmitted = self.batches.has_unfed_calls() || !self.room.waiting.is_empty();
        self.core.is_settled() && self.cleanups == 0 && !has_unsubmitted
    }

    fn stop(&mut self) {
        if mem::replace(&mut self.phase, Phase::Stopped) == Phase::Stopped {
            return;
        }
        let callers = self.waiters.iter().filter_map(|(_, waiter)| match waiter {
            Waiter::Caller { waker, .. } => waker.clone(),
            Waiter::Done(_) | Waiter::Batch { .. } => None,
        });
        let callers =
            callers.chain(self.room.waiting.values().filter_map(|call| call.waker.clone()));
        self.wakers.extend(callers.chain(self.batches.wakers()).chain(self.driver.take()));
        for sender in mem::take(&mut self.sessions).into_values() {
            let reason = "the client is closed, because its tokio runtime has shut down".to_owned();
            sender.send_replace(SessionState::Lost { reason });
        }
        self.watches.clear();
        self.settling.clear();
    }
}

/// Returns the error for a call that was pending when the driver stopped.
pub(crate) fn closed() -> Error {
    Error::Closed { certainty: Certainty::Unknown }
}
