//! Runs the engine's event loop on the threads that wait for it.
//!
//! A waiting thread turns the engine under one mutex, and stores each event for the thread that
//! expects it. If the turn submits the kind of operation that the thread waits for, the thread runs
//! it without the mutex. Otherwise it sleeps until another thread's turn has changed something.
//!
//! Invariant: every completion is followed by a turn, on the thread that ran the operation or on
//! the background thread, and that turn wakes all waiting threads.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Condvar, Mutex, MutexGuard};

use super::Error;
use super::commit::{GroupCommit, Leader, Pause};
use super::durable::{Durable, Role, Waiters};
use super::process::Process;
use super::wakers::Wakers;
use crate::disk::Disk;
use crate::disk::relay::{Claim, Relay};
use crate::segment::run::Run;
use crate::{Engine, Event, Options};

/// While a log write is in flight, the background thread sleeps at most this long. The deadline
/// that follows the write is no nearer, so a series of writes need not wake that thread.
const ACTIVE_US: u64 = 5_000;

/// A monotonic clock in microseconds.
pub(crate) type Clock = Box<dyn Fn() -> u64 + Send + Sync>;

/// An engine that several threads share.
pub(super) struct Driver<D: Disk> {
    pub(super) commit: GroupCommit,
    state: Mutex<State<D>>,
    turned: Condvar,
    waiters: Arc<Waiters>,
    pub(super) wakers: Arc<Wakers>,
    /// `None` if there is no background thread: on a simulated disk, and in a read-only log.
    relay: Option<Arc<Relay>>,
    process: Process,
    clock: Clock,
    /// The index of the last durable entry.
    durable: AtomicU64,
    /// The [refusal](State::refusal) of the last turn, for callers that must not wait for `state`.
    refusal: Mutex<Option<Error>>,
    /// Whether `refusal` is set.
    is_refusing: AtomicBool,
}

/// Whether a turn advances the background jobs, such as allocations and checkpoints.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Jobs {
    All,
    /// See [`Engine::turn_foreground`]. The background thread advances the other jobs soon after
    /// every write.
    Due,
}

pub(super) type Guard<'a, D> = MutexGuard<'a, State<D>>;

pub(super) struct State<D: Disk> {
    pub(super) engine: Engine<D>,
    /// The reads that a thread still expects, by ID, each with its event once that has arrived.
    pub(super) reads: BTreeMap<u64, Option<Event>>,
    /// The event that has ended the checkpoint in progress.
    pub(super) checkpoint_end: Option<Event>,
    /// The number of the write that holds the last truncation or reset.
    pub(super) truncation: u64,
    last_read_id: u64,
    last_write: u64,
    durable_write: u64,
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

    /// Returns the number for a new write.
    pub(super) fn next_write(&mut self) -> u64 {
        self.last_write += 1;
        self.last_write
    }

    /// Passes entries to the engine, and returns the number of their write.
    pub(super) fn append(&mut self, runs: Vec<Run>) -> u64 {
        let write = self.next_write();
        self.engine.append_runs(write, runs);
        write
    }

    /// Returns the result of the write with the number `write`, once that is known.
    fn result_of(&self, write: u64) -> Option<Result<(), Error>> {
        if self.durable_write >= write { Some(Ok(())) } else { self.obstacle().map(Err) }
    }

    /// Returns why the queued writes cannot become durable now, unless an allocation in progress
    /// may change that.
    fn obstacle(&self) -> Option<Error> {
        let is_stuck = self.engine.is_stuck() && !self.engine.is_retrying_allocation();
        is_stuck.then(|| self.refusal().unwrap_or_else(|| self.full()))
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
    pub(super) fn new(
        engine: Engine<D>,
        options: &Options,
        relay: Option<Arc<Relay>>,
        clock: Clock,
    ) -> Driver<D> {
        let durable = engine.durable().0.index;
        let state = State {
            engine,
            reads: BTreeMap::new(),
            checkpoint_end: None,
            truncation: 0,
            last_read_id: 0,
            last_write: 0,
            durable_write: 0,
            events: Vec::new(),
            failure: None,
            alarm_us: 0,
        };
        let wakers = Wakers::new(relay.clone());
        let waiters = Waiters::new(durable, Arc::clone(&wakers));
        Driver {
            commit: GroupCommit::after(durable, options, Arc::clone(&waiters)),
            state: Mutex::new(state),
            turned: Condvar::new(),
            waiters,
            wakers,
            relay,
            process: Process::current(),
            clock,
            durable: AtomicU64::new(durable),
            refusal: Mutex::new(None),
            is_refusing: AtomicBool::new(false),
        }
    }

    /// Fails in a forked process, unless the log needs no background thread.
    pub(super) fn check_process(&self) -> Result<(), Error> {
        self.relay.as_ref().map_or(Ok(()), |_| self.process.check())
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

    /// Whether the log is full or has stopped.
    pub(super) fn is_refusing(&self) -> bool {
        self.is_refusing.load(Ordering::Relaxed)
    }

    /// Fails if the log accepts no entries, after any allocation in progress that may change that.
    /// Takes no lock while the log accepts entries.
    pub(super) fn check_appendable(&self) -> Result<(), Error> {
        if !self.is_refusing.load(Ordering::Relaxed) {
            return Ok(());
        }
        self.run_until(&mut self.lock(), Claim::Nothing, |state| match state.refusal() {
            Some(error) => (!state.engine.is_retrying_allocation()).then_some(Err(error)),
            None => Some(Ok(())),
        })?
    }

    /// Like [`Driver::check_appendable`], but answers from the last turn, and leaves the next turn
    /// to the background thread.
    pub(super) fn check_appendable_now(&self) -> Result<(), Error> {
        let is_refusing = self.is_refusing.load(Ordering::Relaxed);
        let refusal = is_refusing.then(|| self.refusal.lock().clone()).flatten();
        refusal.map_or(Ok(()), Err).inspect_err(|_| self.wake_background())
    }

    /// Makes the background thread sync the queued entries.
    pub(super) fn start_sync(&self) -> Durable {
        let (durable, needs_turn) = self.commit.request();
        if needs_turn {
            self.wake_background();
        }
        durable
    }

    pub(super) fn when_durable(&self, index: u64) -> Durable {
        self.waiters.register(index, Role::Reader)
    }

    /// Makes `last` the index of the last entry, after the engine has queued a truncation or a
    /// reset that keeps the entries up to `kept`.
    pub(super) fn continue_after(
        &self,
        pause: &Pause<'_>,
        state: &mut State<D>,
        kept: u64,
        last: u64,
    ) {
        pause.continue_after(last, || {
            // Only a full log truncates entries without syncing them first.
            self.waiters.fail_writers(kept, &Error::Full);
            self.waiters.fail_removed(kept, last);
            self.publish_durable(state);
        });
    }

    /// Waits until the write with the number `write` is durable.
    pub(super) fn await_write(&self, state: &mut Guard<'_, D>, write: u64) -> Result<(), Error> {
        self.run_until(state, Claim::LogWrite, |state| state.result_of(write))?
    }

    /// Writes the entries of a flush, and waits until they are durable.
    pub(super) fn write(&self, leader: &Leader<'_>) -> Result<(), Error> {
        let state = &mut self.lock();
        let write = state.append(leader.take());
        self.run(state, Claim::LogWrite, Jobs::Due, |state| state.result_of(write))?
    }

    /// Turns the engine until `outcome` returns a value, or the engine stops. Until then, this
    /// thread runs the operations of the kind `claim`.
    pub(super) fn run_until<T>(
        &self,
        state: &mut Guard<'_, D>,
        claim: Claim,
        outcome: impl FnMut(&mut State<D>) -> Option<T>,
    ) -> Result<T, Error> {
        self.run(state, claim, Jobs::All, outcome)
    }

    fn run<T>(
        &self,
        state: &mut Guard<'_, D>,
        claim: Claim,
        jobs: Jobs,
        mut outcome: impl FnMut(&mut State<D>) -> Option<T>,
    ) -> Result<T, Error> {
        self.check_process()?;
        loop {
            let claimed = if let Some(relay) = &self.relay {
                relay.claiming(claim, || self.turn_with(state, jobs)).map(|call| (relay, call))
            } else {
                self.turn_with(state, jobs);
                None
            };
            let result = state.failure.clone().map(Err).or_else(|| outcome(state).map(Ok));
            match (result, claimed) {
                (Some(result), claimed) => {
                    if let Some((relay, call)) = claimed {
                        relay.pass_on(call);
                    }
                    return result;
                }
                (None, Some((relay, call))) => MutexGuard::unlocked(state, || relay.run(call)),
                (None, None) => self.sleep(state),
            }
        }
    }

    /// Turns the engine for the background thread, and returns the time until its next turn.
    pub(super) fn turn_in_background(&self) -> Duration {
        let mut state = self.lock();
        state.alarm_us = 0;
        self.turn(&mut state);
        let now_us = (self.clock)();
        let check_us = self.wakers.supervise(now_us);
        if state.failure.is_some() {
            return check_us.map_or(Duration::MAX, |check_us| self.until(check_us));
        }
        let active_us = (state.engine.in_flight() > 0).then_some(now_us + ACTIVE_US);
        let dues = state.engine.next_due_us().into_iter().chain(active_us).chain(check_us);
        state.alarm_us = dues.min().unwrap_or(u64::MAX);
        self.until(state.alarm_us)
    }

    /// Stops the log, and fails all waiting threads and notifications with `error`.
    pub(super) fn stop(&self, state: &mut Guard<'_, D>, error: Error) {
        state.failure.get_or_insert(error);
        self.publish_refusal(state);
        self.turned.notify_all();
    }

    fn wake_background(&self) {
        if let Some(relay) = &self.relay {
            relay.wake_backend();
        }
    }

    /// Waits until the engine may have something to do.
    fn sleep(&self, state: &mut Guard<'_, D>) {
        // The caller may have submitted an operation that was rejected at once.
        state.engine.poll();
        let due_us = state.engine.next_due_us();
        if self.relay.is_none() {
            state.engine.wait(due_us.map(|due_us| self.until(due_us)));
        } else if due_us != Some(0) {
            self.turned.wait(state);
        }
    }

    /// Turns the engine once. Unless the caller claims an operation, the backend runs it.
    pub(super) fn turn(&self, state: &mut State<D>) {
        self.turn_with(state, Jobs::All);
    }

    fn turn_with(&self, state: &mut State<D>, jobs: Jobs) {
        self.handle_events(state, jobs);
        // Take entries only if the engine can write them at once. Otherwise they would pile up in
        // the engine, and escape the size limit of the commit queue. A write of the marks does not
        // count, because the next one can always follow it directly.
        if state.failure.is_none()
            && state.engine.queued_bytes() == 0
            && let Some(runs) = self.commit.take_requested(state.engine.frames_in_flight())
        {
            state.append(runs);
            self.handle_events(state, jobs);
        }
        self.publish_refusal(state);
        self.turned.notify_all();
        if let (Some(relay), Some(due_us)) = (&self.relay, state.engine.next_due_us())
            && due_us < state.alarm_us
        {
            state.alarm_us = due_us;
            relay.wake_backend();
        }
    }

    fn handle_events(&self, state: &mut State<D>, jobs: Jobs) {
        let State { engine, events, reads, checkpoint_end, durable_write, failure, .. } = state;
        if failure.is_some() {
            return;
        }
        let turned = match jobs {
            Jobs::All => engine.turn((self.clock)(), events),
            Jobs::Due => engine.turn_foreground((self.clock)(), events),
        };
        *failure = turned.err().map(Error::from);
        for event in events.drain(..) {
            match event {
                Event::Durable { write } => *durable_write = write,
                // The waiting threads read these changes from the engine.
                Event::LogStart { .. }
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
            // An allocation above the size limit is rejected at once, and needs another turn.
            engine.poll();
            self.publish_durable(state);
        }
    }

    /// Tells appends why the log refuses entries, and fails the notifications that cannot succeed.
    fn publish_refusal(&self, state: &State<D>) {
        let refusal = state.refusal();
        if self.is_refusing.load(Ordering::Relaxed) || refusal.is_some() {
            let mut published = self.refusal.lock();
            self.is_refusing.store(refusal.is_some(), Ordering::Relaxed);
            *published = refusal;
        }
        if let Some(error) = &state.failure {
            self.waiters.end(error);
        } else if let Some(error) = state.obstacle() {
            // Cancel the request before failing the writers, so that a concurrent request either
            // fails here or causes another turn.
            self.commit.cancel_request();
            self.waiters.fail_writers(0, &error);
        }
    }

    fn publish_durable(&self, state: &mut State<D>) {
        let durable = state.engine.durable_index_kept();
        state.engine.forget_locations_upto(durable);
        if self.durable.swap(durable, Ordering::Release) != durable {
            self.waiters.set_durable(durable);
        }
    }

    fn until(&self, due_us: u64) -> Duration {
        Duration::from_micros(due_us.saturating_sub((self.clock)()))
    }
}
