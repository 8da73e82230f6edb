//! A log with group commit for many appending threads. Each thread waits until its entry is
//! durable, and one waiting thread at a time, the driver, runs the engine.
//!
//! ```text
//! append   queue the entry; become the driver if there is none, else sleep on the batch
//! drive    take the queued entries as one batch and one write; turn and wait until durable;
//!          appoint a driver for the entries queued meanwhile; wake the batch's threads
//! ```
//!
//! Invariants:
//! - Queued entries belong to the newest batch. If any entry is queued, a driver is active or
//!   appointed.
//! - A driver's own entry is in the batch that it drives, so it returns after one batch. It stays
//!   longer only while disk operations in flight are tied to its thread ([`Disk::may_move`]).
//! - Each batch has its own futex word, which also holds the outcome. On success, one system call
//!   wakes all threads of the batch, and they return without taking a lock.
//! - The first error fails the current batch, all queued entries and every later append. Entries of
//!   the failed batch have an unknown outcome.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use engine::disk::Disk;
use engine::{Append, Engine, EngineError, Entry, Event, Opened};
use parking_lot::Mutex;
use rustix::thread::futex;

/// Interval at which the thread that runs the engine checks for queued entries while it waits for
/// its disk operations. With `io_uring`, a thread cannot hand over the engine until its operations
/// complete.
const TIED_WAIT: Duration = Duration::from_millis(1);

/// The clock and event handler that a [`SharedLog`] needs from its owner. A closure that returns
/// the time implements this trait.
pub trait Environment {
    /// Returns the time in microseconds on a monotonic clock.
    fn now_us(&mut self) -> u64;

    /// Handles every engine event except `Event::Durable`. Called on whichever appending thread
    /// currently runs the engine.
    fn on_event(&mut self, event: Event) {
        drop(event);
    }
}

impl<F: FnMut() -> u64> Environment for F {
    fn now_us(&mut self) -> u64 {
        self()
    }
}

/// A storage engine that many threads can append to, all in the same Raft term. Each thread waits
/// until its own entries are durable.
///
/// The log has no thread of its own: one waiting thread at a time, the driver, runs the engine.
/// Background jobs such as checkpoints therefore advance only during an append or in
/// [`SharedLog::with_engine`].
///
/// Any disk works. The driver changes with every batch, so the fastest disk is one that [can move
/// between threads](Disk::may_move) at any time. Among the real backends, only the system call
/// backend can.
pub struct SharedLog<D: Disk, S> {
    queue: Mutex<Queue>,
    driver: Mutex<Driver<D, S>>,
    payload_bytes_max: usize,
    term: u64,
}

/// The appended entries that the next group commit will write.
struct Queue {
    entries: Vec<Entry>,
    last_index: u64,
    batch: Arc<Batch>,
    /// Whether an appending thread is running the engine or has been appointed to run it next.
    is_driven: bool,
    failed: Option<EngineError>,
}

/// The storage engine and the progress of its writes. An appending thread holds the lock on this
/// state while it runs the engine.
struct Driver<D: Disk, S> {
    engine: Engine<D>,
    environment: S,
    write: u64,
    durable: u64,
    events: Vec<Event>,
}

impl<D: Disk, S> fmt::Debug for SharedLog<D, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let queue = self.queue.lock();
        f.debug_struct("SharedLog")
            .field("term", &self.term)
            .field("last_index", &queue.last_index)
            .field("queued", &queue.entries.len())
            .field("failed", &queue.failed)
            .finish_non_exhaustive()
    }
}

impl<D: Disk, S: Environment> SharedLog<D, S> {
    /// Creates a shared log that appends after the recovered entries of `opened`. Every new entry
    /// gets `term`.
    ///
    /// Requires: nothing has been appended since the engine was opened. The engine's
    /// [`engine::Options::entry_bytes_max`] limits the size of a payload.
    pub fn new(opened: Opened<D>, term: u64, environment: S) -> SharedLog<D, S> {
        let Opened { engine, recovered } = opened;
        let queue = Queue {
            entries: Vec::new(),
            last_index: recovered.last.index,
            batch: Arc::default(),
            is_driven: false,
            failed: None,
        };
        let payload_bytes_max = engine.entry_bytes_max();
        let driver = Driver { engine, environment, write: 0, durable: 0, events: Vec::new() };
        let (queue, driver) = (Mutex::new(queue), Mutex::new(driver));
        SharedLog { queue, driver, payload_bytes_max, term }
    }

    /// Appends an entry, waits until it is durable, and returns its index.
    ///
    /// An error is permanent and affects all threads. Only the next recovery shows whether the
    /// entry is in the log.
    ///
    /// Requires: `payload` does not exceed the entry size limit.
    pub fn append(&self, kind: u8, payload: Bytes) -> Result<u64, EngineError> {
        assert!(payload.len() <= self.payload_bytes_max, "the entry is too large");
        self.append_each(kind, [payload])
    }

    /// Appends entries with consecutive indices, waits until all are durable, and returns the last
    /// index.
    ///
    /// Errors are as for [`SharedLog::append`]. After an error, the log may contain a prefix of the
    /// entries.
    ///
    /// Requires: `payloads` is not empty, and no payload exceeds the entry size limit.
    pub fn append_all(&self, kind: u8, payloads: Vec<Bytes>) -> Result<u64, EngineError> {
        let largest = payloads.iter().map(Bytes::len).max().expect("there is a payload");
        assert!(largest <= self.payload_bytes_max, "an entry is too large");
        self.append_each(kind, payloads)
    }

    fn append_each(
        &self,
        kind: u8,
        payloads: impl IntoIterator<Item = Bytes>,
    ) -> Result<u64, EngineError> {
        let mut queue = self.queue.lock();
        if let Some(error) = &queue.failed {
            return Err(error.clone());
        }
        for payload in payloads {
            queue.last_index += 1;
            let (index, term) = (queue.last_index, self.term);
            queue.entries.push(Entry { index, term, kind, payload });
        }
        let (last_index, batch) = (queue.last_index, Arc::clone(&queue.batch));
        let drives = !std::mem::replace(&mut queue.is_driven, true);
        drop(queue);
        if drives {
            self.drive();
        }
        loop {
            match batch.wait() {
                Wakeup::Durable => return Ok(last_index),
                Wakeup::Failed => return Err(self.failure()),
                Wakeup::Drive => self.drive(),
            }
        }
    }

    /// Runs `f` on the engine between two batches, for example to read its status or to begin or
    /// feed a checkpoint.
    ///
    /// Requires: `f` neither appends to the engine nor calls its `turn` or `wait`.
    pub fn with_engine<R>(&self, f: impl FnOnce(&mut Engine<D>) -> R) -> R {
        f(&mut self.driver.lock().engine)
    }

    /// Returns the engine. For a clean shutdown, call its `turn` until it is idle.
    pub fn into_engine(self) -> Engine<D> {
        self.driver.into_inner().engine
    }

    /// Runs the engine on this thread until one batch of entries is durable. Keeps running the
    /// engine while disk operations are in flight that only this thread can complete.
    fn drive(&self) {
        let mut driver = self.driver.lock();
        loop {
            let (entries, batch) = self.begin_batch();
            let result =
                if entries.is_empty() { driver.wait_for_tied_io() } else { driver.write(entries) };
            let may_move = result.is_err() || driver.engine.may_move();
            let next = self.end_batch(&result, may_move);
            match next {
                Next::Leave(next) => {
                    drop(driver);
                    if let Some(next) = next {
                        next.appoint_driver();
                    }
                    batch.end(&result);
                    return;
                }
                Next::Stay => batch.end(&result),
            }
        }
    }

    fn begin_batch(&self) -> (Vec<Entry>, Arc<Batch>) {
        let mut queue = self.queue.lock();
        (std::mem::take(&mut queue.entries), std::mem::take(&mut queue.batch))
    }

    fn end_batch(&self, result: &Result<(), EngineError>, may_move: bool) -> Next {
        let mut queue = self.queue.lock();
        if let Err(error) = result {
            queue.failed = Some(error.clone());
            queue.entries.clear();
            queue.batch.end(result);
        }
        if !may_move {
            return Next::Stay;
        }
        queue.is_driven = !queue.entries.is_empty();
        Next::Leave(queue.is_driven.then(|| Arc::clone(&queue.batch)))
    }

    fn failure(&self) -> EngineError {
        self.queue.lock().failed.clone().expect("a failed batch stores its error")
    }
}

/// The next step for an appending thread after it has written a batch: keep running the engine, or
/// stop.
enum Next {
    /// Keep running the engine, because only this thread can complete the disk operations in
    /// flight.
    Stay,
    /// Stop running the engine. If another batch is waiting, one of that batch's threads takes
    /// over.
    Leave(Option<Arc<Batch>>),
}

impl<D: Disk, S: Environment> Driver<D, S> {
    /// Appends the entries and makes them durable.
    fn write(&mut self, entries: Vec<Entry>) -> Result<(), EngineError> {
        self.write += 1;
        self.engine.append(Append { write: self.write, entries, ..Append::default() });
        let mut now_us = self.turn()?;
        while self.durable < self.write {
            let due_us = self.engine.next_due_us();
            let timeout = due_us.map(|due_us| Duration::from_micros(due_us.saturating_sub(now_us)));
            self.engine.wait(timeout);
            now_us = self.turn()?;
        }
        Ok(())
    }

    /// Waits briefly for the disk operations that only this thread can complete. Called while no
    /// entry is queued.
    fn wait_for_tied_io(&mut self) -> Result<(), EngineError> {
        self.engine.wait(Some(TIED_WAIT));
        self.turn().map(|_| ())
    }

    fn turn(&mut self) -> Result<u64, EngineError> {
        let now_us = self.environment.now_us();
        self.engine.turn(now_us, &mut self.events)?;
        for event in self.events.drain(..) {
            if let Event::Durable { write } = event {
                self.durable = write;
            } else {
                self.environment.on_event(event);
            }
        }
        Ok(now_us)
    }
}

const WAITING: u32 = 0;
const WANTS_DRIVER: u32 = 1;
const DURABLE: u32 = 2;
const FAILED: u32 = 3;

/// The futex word on which all threads of one batch sleep. One of these threads, the driver, runs
/// the engine to write the batch.
///
/// The word changes from `WAITING` to `WANTS_DRIVER` at most once, when the previous driver leaves.
/// The thread that becomes the driver resets the word to `WAITING`. Finally the word changes to
/// `DURABLE` or `FAILED`. The kernel lets a thread sleep only while the word is `WAITING`, so no
/// wake-up is lost.
#[derive(Default)]
struct Batch(AtomicU32);

enum Wakeup {
    Durable,
    Failed,
    Drive,
}

impl Batch {
    fn wait(&self) -> Wakeup {
        loop {
            match self.0.load(Ordering::Acquire) {
                DURABLE => return Wakeup::Durable,
                FAILED => return Wakeup::Failed,
                WANTS_DRIVER => {
                    let (from, to) = (WANTS_DRIVER, WAITING);
                    let taken =
                        self.0.compare_exchange(from, to, Ordering::AcqRel, Ordering::Acquire);
                    if taken.is_ok() {
                        return Wakeup::Drive;
                    }
                }
                // Sleep on the futex word. Its result is ignored: the loop rereads the word, so
                // interrupts and spurious wake-ups are harmless.
                _ => drop(futex::wait(&self.0, futex::Flags::PRIVATE, WAITING, None)),
            }
        }
    }

    /// Makes one of this batch's threads run the engine. The call wakes one sleeping thread, but a
    /// thread that has not gone to sleep yet may take the role first.
    fn appoint_driver(&self) {
        self.0.store(WANTS_DRIVER, Ordering::Release);
        self.wake(1);
    }

    fn end(&self, result: &Result<(), EngineError>) {
        self.0.store(if result.is_ok() { DURABLE } else { FAILED }, Ordering::Release);
        self.wake(i32::MAX as u32);
    }

    fn wake(&self, count: u32) {
        let woken = futex::wake(&self.0, futex::Flags::PRIVATE, count);
        woken.expect("waking a valid private futex cannot fail");
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;
    use std::path::Path;
    use std::sync::atomic::AtomicU64;

    use engine::disk::open::{AnyDisk, Backend, open_disk};
    use engine::disk::simulated::{OpKind, SimDisk, SimFaults, SimHandle};
    use engine::disk::syscall::{SyscallDisk, SyscallOptions};
    use engine::{CheckpointOrigin, Identity, Options, Recovered, ValueSlots, open};

    use super::*;

    fn opened<D: Disk>(disk: D) -> Opened<D> {
        let options = Options { slot_bytes: 1 << 20, seed: [1, 2], ..Options::default() };
        let identity = Identity { node: 1, incarnation: 1, log_id: 1 };
        open(disk, Path::new("test"), options, identity).unwrap()
    }

    fn ticking() -> impl FnMut() -> u64 + Send {
        let mut now_us = 0;
        move || {
            now_us += 10;
            now_us
        }
    }

    /// Appends `each` entries sequentially on each of `threads` threads. Returns all assigned
    /// indices, sorted.
    fn indices<D: Disk + Send, S: Environment + Send>(
        log: &SharedLog<D, S>,
        threads: u64,
        each: u64,
    ) -> Vec<u64> {
        let append = |number: u64| {
            let payload = Bytes::from(number.to_le_bytes().to_vec());
            (0..each).map(|_| log.append(7, payload.clone()).unwrap()).collect::<Vec<_>>()
        };
        let append = &append;
        let mut indices: Vec<u64> = std::thread::scope(|scope| {
            let threads: Vec<_> =
                (0..threads).map(|number| scope.spawn(move || append(number))).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap()).collect()
        });
        indices.sort_unstable();
        indices
    }

    fn check_real(disk: impl Fn(&Path) -> AnyDisk) {
        const ENTRIES: u64 = 16 * 100;
        let dir = tempfile::tempdir().unwrap();
        let first = disk(dir.path());
        let log = SharedLog::new(opened(first), 3, ticking());
        assert_eq!(indices(&log, 16, 100), (1..=ENTRIES).collect::<Vec<_>>());
        drop(log.into_engine());
        let again = disk(dir.path());
        let Opened { engine, recovered } = opened(again);
        let Recovered { last, terms, .. } = &recovered;
        assert_eq!((last.index, terms.as_slice()), (ENTRIES, [(3, 1)].as_slice()));
        let log = SharedLog::new(Opened { engine, recovered }, 4, ticking());
        assert_eq!(log.append_all(0, vec![Bytes::new(); 3]).unwrap(), ENTRIES + 3);
    }

    #[test]
    fn concurrent_appends_are_recovered_with_system_calls() {
        check_real(|dir| open_disk(dir, Backend::Syscall).unwrap().0);
    }

    #[test]
    fn concurrent_appends_are_recovered_with_inline_system_calls() {
        let options = SyscallOptions { inline_commits: true, ..SyscallOptions::default() };
        check_real(|dir| AnyDisk::Syscall(SyscallDisk::open(dir, options).unwrap()));
    }

    /// Only the submitting thread can complete an `io_uring` operation. The log would fail if a
    /// thread handed over the engine with its operations still in flight.
    #[test]
    fn concurrent_appends_are_recovered_with_io_uring() {
        if kit::require(kit::Capability::IoUring) {
            check_real(|dir| open_disk(dir, Backend::Uring).unwrap().0);
        }
    }

    fn simulated(sim: &SimDisk) -> SharedLog<SimHandle, impl FnMut() -> u64 + Send + use<>> {
        SharedLog::new(opened(sim.handle()), 1, ticking())
    }

    #[test]
    fn appends_complete_with_any_number_of_threads() {
        let log = simulated(&SimDisk::new(5, SimFaults::none()));
        let mut appended = 0;
        for threads in (1..=8).chain([64]) {
            appended += threads * 400;
            assert_eq!(indices(&log, threads, 400).last(), Some(&appended));
        }
    }

    #[test]
    fn disk_error_fails_all_waiting_and_later_appends() {
        for seed in 0..50 {
            let sim = SimDisk::new(seed, SimFaults::none());
            let log = simulated(&sim);
            log.append(0, Bytes::from_static(b"good")).unwrap();
            sim.fail_after(OpKind::Write, seed % 7, ErrorKind::Other);
            let fails = || {
                let error = (0..1000).find_map(|_| log.append(0, Bytes::new()).err());
                error.expect("a write fails").to_string()
            };
            let fails = &fails;
            let errors: Vec<String> = std::thread::scope(|scope| {
                let threads: Vec<_> = (0..8).map(|_| scope.spawn(fails)).collect();
                threads.into_iter().map(|thread| thread.join().unwrap()).collect()
            });
            assert!(errors.iter().all(|error| error == &errors[0]), "{errors:?}");
            assert_eq!(log.append(0, Bytes::new()).unwrap_err().to_string(), errors[0]);
        }
    }

    /// Counts the events for durable checkpoints.
    struct Counting(Arc<AtomicU64>);

    impl Environment for Counting {
        fn now_us(&mut self) -> u64 {
            0
        }

        fn on_event(&mut self, event: Event) {
            if let Event::CheckpointDurable { .. } = event {
                self.0.fetch_add(1, Ordering::Relaxed);
            }
        }
    }

    #[test]
    fn checkpoint_advances_during_appends() {
        let (sim, seen) = (SimDisk::new(1, SimFaults::none()), Arc::new(AtomicU64::new(0)));
        let log = SharedLog::new(opened(sim.handle()), 1, Counting(Arc::clone(&seen)));
        log.append(0, Bytes::from_static(b"entry")).unwrap();
        log.with_engine(|engine| {
            let (at, origin) = (engine.status().durable, CheckpointOrigin::Local);
            engine.checkpoint_begin(at, origin, 0, ValueSlots::default()).unwrap();
            engine.checkpoint_push(origin, b"state");
            engine.checkpoint_finish(origin);
        });
        let ends = |_| {
            log.append(0, Bytes::new()).unwrap();
            seen.load(Ordering::Relaxed) == 1
        };
        assert!((0..1000).any(ends));
    }

    #[test]
    fn exactly_one_thread_of_a_batch_becomes_the_driver() {
        let batch = Batch::default();
        std::thread::scope(|scope| {
            let threads: Vec<_> = (0..4).map(|_| scope.spawn(|| batch.wait())).collect();
            batch.appoint_driver();
            let is_taken = || batch.0.load(Ordering::Acquire) == WAITING;
            while !is_taken() {
                std::thread::yield_now();
            }
            batch.end(&Ok(()));
            let woken = threads.into_iter().map(|thread| thread.join().unwrap());
            let drivers = woken.filter(|woken| matches!(woken, Wakeup::Drive)).count();
            assert_eq!(drivers, 1);
        });
    }

    #[test]
    #[should_panic(expected = "too large")]
    fn oversized_entry_panics_in_the_caller() {
        let log = simulated(&SimDisk::new(1, SimFaults::none()));
        drop(log.append(0, Bytes::from(vec![0; 1 << 20])));
    }
}
