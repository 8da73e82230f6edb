//! Runs the engine's event loop on the threads that wait for it.
//!
//! A waiting thread turns the engine under one mutex, and stores each event for the thread that
//! expects it. If the turn submits a log write or a read, the thread runs it without the mutex.
//! Otherwise it sleeps until another thread's turn has changed something.
//!
//! Invariant: every completion is followed by a turn, on the thread that ran the operation or on
//! the background thread, and that turn wakes all waiting threads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::Error;
use crate::disk::Disk;
use crate::disk::relay::Relay;
use crate::{Engine, Event};

/// While a log write is in flight, the background thread sleeps at most this long. The deadline
/// that follows the write is no nearer, so a series of writes need not wake that thread.
const ACTIVE_US: u64 = 5_000;

/// A monotonic clock in microseconds.
pub(crate) type Clock = Box<dyn Fn() -> u64 + Send + Sync>;

/// An engine that several threads share.
pub(super) struct Driver<D: Disk> {
    state: Mutex<State<D>>,
    turned: Condvar,
    /// `None` on a simulated disk, which has no background thread.
    relay: Option<Arc<Relay>>,
    clock: Clock,
    /// The index of the last durable entry.
    durable: AtomicU64,
    /// Whether the log is full or has stopped.
    is_refusing: AtomicBool,
}

pub(super) type Guard<'a, D> = MutexGuard<'a, State<D>>;

pub(super) struct State<D: Disk> {
    pub(super) engine: Engine<D>,
    /// The reads that a thread still expects, by ID, each with its event once that has arrived.
    pub(super) reads: BTreeMap<u64, Option<Event>>,
    /// The event that has ended the checkpoint in progress.
    pub(super) checkpoint_end: Option<Event>,
    last_read_id: u64,
    events: Vec<Event>,
    failure: Option<Error>,
    /// When the background thread turns the engine next.
    alarm_us: u64,
}

impl<D: Disk> State<D> {
    /// Returns the ID for a new read, and keeps its event when it arrives.
    pub(super) fn expect_read(&mut self) -> u64 {
        self.last_read_id += 1;
        self.reads.insert(self.last_read_id, None);
        self.last_read_id
    }

    /// Returns why the log accepts no entries now.
    pub(super) fn refusal(&self) -> Option<Error> {
        let full = || self.engine.lacks_slots().then(|| self.full());
        self.failure.clone().or_else(|| self.missing_files()).or_else(full)
    }

    /// Returns the error for a log that cannot grow.
    pub(super) fn full(&self) -> Error {
        Error::full(self.engine.health().shortage)
    }

    /// Returns an error while files of the log are deleted or moved, which suspends all writes.
    pub(super) fn missing_files(&self) -> Option<Error> {
        let what = "files of the log were deleted or moved; restore them";
        let is_missing = self.engine.health().is_missing_files;
        is_missing.then(|| Error::io(what, std::io::ErrorKind::NotFound))
    }
}

impl<D: Disk> Driver<D> {
    pub(super) fn new(engine: Engine<D>, relay: Option<Arc<Relay>>, clock: Clock) -> Driver<D> {
        let durable = AtomicU64::new(engine.durable().0.index);
        let (reads, checkpoint_end, events, failure) = Default::default();
        let state =
            State { engine, reads, checkpoint_end, last_read_id: 0, events, failure, alarm_us: 0 };
        let (state, is_refusing) = (Mutex::new(state), AtomicBool::new(false));
        Driver { state, turned: Condvar::new(), relay, clock, durable, is_refusing }
    }

    pub(super) fn lock(&self) -> Guard<'_, D> {
        self.state.lock()
    }

    pub(super) fn now_us(&self) -> u64 {
        (self.clock)()
    }

    pub(super) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Fails if the log accepts no entries. Takes no lock otherwise.
    pub(super) fn check_appendable(&self) -> Result<(), Error> {
        if !self.is_refusing.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut state = self.lock();
        self.turn(&mut state);
        state.refusal().map_or(Ok(()), Err)
    }

    /// Turns the engine until `outcome` returns a value, or the engine stops.
    pub(super) fn run_until<T>(
        &self,
        state: &mut Guard<'_, D>,
        mut outcome: impl FnMut(&mut State<D>) -> Option<T>,
    ) -> Result<T, Error> {
        loop {
            if let Some(relay) = &self.relay {
                while let Some(call) = relay.claiming(|| self.turn(state)) {
                    MutexGuard::unlocked(state, || relay.run(call));
                }
            } else {
                self.turn(state);
            }
            if let Some(error) = &state.failure {
                return Err(error.clone());
            }
            if let Some(value) = outcome(state) {
                return Ok(value);
            }
            // `outcome` may have submitted an operation that was rejected at once.
            state.engine.poll();
            let due_us = state.engine.next_due_us();
            if self.relay.is_none() {
                state.engine.wait(due_us.map(|due_us| self.until(due_us)));
            } else if due_us != Some(0) {
                self.turned.wait(state);
            }
        }
    }

    /// Turns the engine once, and leaves its I/O to the backend.
    pub(super) fn turn(&self, state: &mut State<D>) {
        if state.failure.is_none() {
            self.handle_events(state);
        }
        self.is_refusing.store(state.refusal().is_some(), Ordering::Relaxed);
        self.turned.notify_all();
        if let (Some(relay), Some(due_us)) = (&self.relay, state.engine.next_due_us())
            && due_us < state.alarm_us
        {
            state.alarm_us = due_us;
            relay.wake_backend();
        }
    }

    /// Turns the engine for the background thread, and returns the time until its next turn.
    pub(super) fn turn_in_background(&self) -> Duration {
        let mut state = self.lock();
        state.alarm_us = 0;
        self.turn(&mut state);
        if state.failure.is_some() {
            return Duration::MAX;
        }
        let active_us = (state.engine.in_flight() > 0).then(|| (self.clock)() + ACTIVE_US);
        let dues = state.engine.next_due_us().into_iter().chain(active_us);
        state.alarm_us = dues.min().unwrap_or(u64::MAX);
        self.until(state.alarm_us)
    }

    /// Stops the log, and fails all waiting threads with `error`.
    pub(super) fn stop(&self, error: Error) {
        let mut state = self.lock();
        state.failure.get_or_insert(error);
        self.is_refusing.store(true, Ordering::Relaxed);
        self.turned.notify_all();
    }

    fn handle_events(&self, state: &mut State<D>) {
        let State { engine, events, reads, checkpoint_end, failure, .. } = state;
        *failure = engine.turn((self.clock)(), events).err().map(Error::from);
        for event in events.drain(..) {
            match event {
                // The waiting threads read these changes from the engine.
                Event::Durable { .. }
                | Event::LogStart { .. }
                | Event::RoomChanged(_)
                | Event::SlowWrite { .. }
                | Event::Damaged(_)
                | Event::Repaired { .. }
                | Event::Values { .. }
                | Event::ValuesPlaced { .. } => {}
                Event::Entries { id, .. } | Event::CheckpointBytes { id, .. } => {
                    reads.entry(id).and_modify(|arrived| *arrived = Some(event));
                }
                Event::CheckpointDurable { .. } | Event::CheckpointFailed { .. } => {
                    *checkpoint_end = Some(event);
                }
            }
        }
        if failure.is_none() {
            let durable = engine.durable().0.index;
            engine.forget_locations_upto(durable);
            // An allocation above the size limit is rejected at once, and needs another turn.
            engine.poll();
            self.durable.store(durable, Ordering::Release);
        }
    }

    fn until(&self, due_us: u64) -> Duration {
        Duration::from_micros(due_us.saturating_sub((self.clock)()))
    }
}
