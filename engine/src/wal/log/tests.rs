//! Checks the log and its driver on a simulated disk. Where the order of threads matters, the test
//! takes the place of the background thread, so a call stays blocked until the test advances it.

use std::io::ErrorKind;
use std::iter;
use std::ops::{Bound, RangeBounds};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use kit::wait::{self, Deadline};

use super::reads::READ_BYTES_MAX;
use super::*;
use crate::Position;
use crate::disk::open::{Backend, open_disk};
use crate::disk::simulated::{OpKind, SimDisk, SimFaults, SimHandle};
use crate::disk::{
    Class, Completion, FileId, Health, Op, RETRY_US, Tag, forward_backend_queries, relay,
};
use crate::fuzzing::IDENTITY;
use crate::wal::commit::TERM;
use crate::wal::cursor::Cursor;

/// Two payloads of this size do not fit into one frame.
const LARGE: usize = 200 << 10;

type Log = SharedLog<MovableDisk>;

/// A simulated disk whose files can be reported as missing.
struct MovableDisk {
    disk: SimHandle,
    is_missing: Arc<AtomicBool>,
}

impl Disk for MovableDisk {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        self.disk.submit(class, tag, op);
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        self.disk.poll(out);
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        self.disk.wait(timeout);
    }

    forward_backend_queries!(disk);

    fn is_preallocated(&self, file: FileId) -> bool {
        self.disk.is_preallocated(file)
    }

    fn unused_bytes(&self) -> Option<u64> {
        self.disk.unused_bytes()
    }

    fn health(&self) -> Health {
        Health { is_missing_files: self.is_missing.load(Ordering::Relaxed), ..Health::default() }
    }
}

struct Fixture {
    log: Arc<Log>,
    device: SimDisk,
    is_missing: Arc<AtomicBool>,
    _deadline: Deadline,
}

fn small() -> Options {
    Options { slot_bytes: 1 << 20, checkpoint_bytes: 4096, ..Options::default() }
}

impl Fixture {
    /// Opens a log on which each call advances the disk by itself.
    fn new(options: &Options) -> Fixture {
        Fixture::open(options, None)
    }

    /// Opens a log with three durable entries, on which a call waits for the background thread. The
    /// backend only receives the wakeups.
    fn with_background() -> (Fixture, relay::Backend) {
        let (disk, _) = open_disk(kit::scratch::dir().path(), Backend::Syscall).unwrap();
        let (relay, _, backend) = Relay::to(disk);
        let fixture = Fixture::open(&small(), Some(relay));
        fixture.append(3, 1);
        fixture.complete(fixture.begin(Log::sync)).unwrap();
        (fixture, backend)
    }

    fn open(options: &Options, relay: Option<Arc<Relay>>) -> Fixture {
        Fixture::open_on(SimDisk::new(1, SimFaults::none()), options, relay)
    }

    fn open_on(device: SimDisk, options: &Options, relay: Option<Arc<Relay>>) -> Fixture {
        let deadline = Deadline::start();
        let (is_missing, clock) = (Arc::<AtomicBool>::default(), device.clone());
        let disk = MovableDisk { disk: device.handle(), is_missing: Arc::clone(&is_missing) };
        let opened = crate::open(disk, Path::new("data"), options.for_engine(), IDENTITY).unwrap();
        let log = Log::new(opened.engine, options, relay, Box::new(move || clock.now_us()));
        let fixture = Fixture { log: Arc::new(log), device, is_missing, _deadline: deadline };
        fixture.settle();
        fixture
    }

    fn append(&self, count: usize, bytes: usize) {
        self.log.append(&vec![vec![7_u8; bytes]; count]).unwrap();
    }

    fn set_missing(&self, is_missing: bool) {
        self.is_missing.store(is_missing, Ordering::Relaxed);
    }

    /// Completes the operations in flight, without a turn.
    fn advance(&self) {
        self.device.advance(self.device.now_us() + 10_000);
    }

    /// Runs the background work to its end, and checks that no turn would sleep on a completion.
    ///
    /// Requires: no call is in progress.
    fn settle(&self) {
        loop {
            self.advance();
            let sleep = self.log.turn_in_background();
            let engine = &mut self.log.driver.lock().engine;
            engine.poll();
            assert!(sleep.is_zero() || engine.next_due_us() != Some(0), "a completion is unseen");
            if !sleep.is_zero() && self.device.in_flight() == 0 && engine.is_idle() {
                return;
            }
        }
    }

    /// Runs `call` on a new thread, until it sleeps on its first disk operation.
    fn begin<T: Send + 'static>(&self, call: fn(&Log) -> T) -> JoinHandle<T> {
        self.settle();
        let log = Arc::clone(&self.log);
        let call = thread::spawn(move || call(&log));
        wait::until("the call uses the disk", || self.device.in_flight() > 0 || call.is_finished());
        drop(self.log.driver.lock());
        call
    }

    fn complete<T>(&self, call: JoinHandle<T>) -> T {
        while !call.is_finished() {
            self.advance();
            self.log.turn_in_background();
            thread::yield_now();
        }
        call.join().unwrap()
    }
}

/// Returns `count` entries of `bytes` each, from the index `first` on.
fn run(first: u64, count: usize, bytes: usize) -> Run {
    let mut run = Run::new(&vec![vec![7_u8; bytes]; count]);
    run.place_at(Position { index: first, term: TERM });
    run
}

#[track_caller]
fn assert_fails<T: std::fmt::Debug>(result: Result<T, Error>, kind: ErrorKind) {
    let error = result.unwrap_err();
    assert!(matches!(&error, Error::Io { source, .. } if source.kind() == kind), "{error:?}");
}

/// Other threads return as soon as the flush ends, whichever entry its leader was waiting for.
#[test]
fn flush_ends_only_when_all_its_entries_are_durable() {
    let fixture = Fixture::new(&small());
    fixture.append(8, LARGE);
    fixture.log.sync_upto(1).unwrap();
    assert_eq!(fixture.log.durable_index(), 8);
}

#[test]
fn flush_that_fills_the_log_succeeds_for_its_durable_entries() {
    let fixture = Fixture::new(&Options { space_bytes_max: 6 << 20, ..small() });
    fixture.append(40, LARGE);
    fixture.log.sync_upto(1).unwrap();
    assert!(matches!(fixture.log.sync(), Err(Error::Full)));
    let results: Vec<_> =
        Cursor::new(&*fixture.log, fixture.log.durable_index()..).take(3).collect();
    assert!(matches!(results[..], [Ok(_), Err(Error::Full)]));
}

#[test]
fn unsynced_entries_are_limited_by_memory_and_by_the_file_size() {
    for (slot_bytes, bytes_max) in [(1 << 20, 256 << 10), (64 << 20, QUEUED_BYTES_MAX)] {
        let fixture = Fixture::new(&Options { slot_bytes, ..small() });
        (0..=bytes_max / LARGE).for_each(|_| fixture.append(1, LARGE));
        assert_eq!(fixture.log.durable_index(), 0);
        fixture.append(1, 1);
        assert_eq!(fixture.log.durable_index(), fixture.log.last_index() - 1);
    }
}

#[test]
fn try_append_starts_a_sync_instead_of_waiting_for_room() {
    let fixture = Fixture::new(&small());
    let (log, state) = (&fixture.log, fixture.log.driver.lock());
    let results = [(); 3].map(|()| log.try_append(&[vec![7; LARGE]]).map(|it| *it.end()));
    assert!(matches!(results, [Ok(1), Ok(2), Err(Error::WouldBlock)]), "{results:?}");
    drop(state);
    fixture.settle();
    assert_eq!((log.durable_index(), log.try_append(&["a", "b"]).unwrap()), (2, 3..=4));
}

#[test]
fn sync_after_a_refused_try_append_waits_for_the_truncation() {
    let fixture = Fixture::new(&small());
    let (log, pause) = (&fixture.log, fixture.log.driver.commit.pause());
    log.start_sync().wait().unwrap();
    assert!(matches!(log.try_append(&["a"]), Err(Error::WouldBlock)));
    let mut retry = log.start_sync();
    fixture.settle();
    assert!(retry.wait_timeout(Duration::ZERO).is_none());
    thread::scope(|scope| {
        scope.spawn(|| {
            assert_eq!(retry.wait().and_then(|()| log.try_append(&["a"])).unwrap(), 1..=1);
        });
        drop(pause);
    });
}

#[test]
fn try_append_reports_a_full_or_stopped_log_while_the_engine_is_busy() {
    let fixture = Fixture::new(&Options { space_bytes_max: 6 << 20, ..small() });
    let log = &fixture.log;
    let try_append = || {
        let _state = log.driver.lock();
        log.try_append(&["a"])
    };
    (0..40).find_map(|_| log.append(&[vec![7; LARGE]]).err()).unwrap();
    assert!(matches!(try_append(), Err(Error::Full)));
    log.checkpoint(log.last_index(), b"").and_then(|()| log.trim()).unwrap();
    try_append().unwrap();
    log.stop(Error::io("stop", ErrorKind::TimedOut));
    assert_fails(try_append(), ErrorKind::TimedOut);
}

#[test]
fn every_range_yields_its_entries_and_syncs_only_for_them() {
    let at = [0, 1, 2, 3, 4, 5, u64::MAX];
    let bounds = [&at.map(Bound::Included)[..], &at.map(Bound::Excluded), &[Bound::Unbounded]];
    let bounds = bounds.concat();
    for range in bounds.iter().flat_map(|start| bounds.iter().map(move |end| (*start, *end))) {
        let fixture = Fixture::new(&Options { slot_bytes: 64 << 10, ..small() });
        fixture.append(2, 1);
        fixture.log.sync().unwrap();
        fixture.append(2, 1);
        let cursor = Cursor::new(&*fixture.log, range);
        fixture.append(1, 1);
        let found: Vec<u64> = cursor.map(|entry| entry.unwrap().index).collect();
        assert!((1..=4_u64).filter(|it| range.contains(it)).eq(found.clone()), "{range:?}");
        assert_eq!(fixture.log.durable_index() > 2, found.last() > Some(&2), "{range:?}");
    }
}

#[test]
fn cursor_does_not_return_an_entry_whose_write_is_in_flight() {
    let (fixture, _) = Fixture::with_background();
    fixture.append(1, 1);
    let sync = fixture.begin(Log::sync);
    let mut cursor = Cursor::new(&*fixture.log, 3..);
    assert_eq!(cursor.next().unwrap().unwrap().index, 3);
    fixture.log.stop(Error::io("stop", ErrorKind::TimedOut));
    assert_fails(cursor.next().unwrap(), ErrorKind::TimedOut);
    assert_fails(sync.join().unwrap(), ErrorKind::TimedOut);
}

#[test]
fn reads_use_bounded_memory_and_leave_none_behind() {
    let fixture = Fixture::new(&small());
    let (log, count) = (&fixture.log, READ_BYTES_MAX.div_ceil(LARGE));
    fixture.append(count + 1, LARGE);
    log.sync().unwrap();
    fixture.settle();
    assert_eq!(log.read_entries(1..=log.last_index()).unwrap().len(), count);
    let state = log.driver.lock();
    assert!(state.reads.is_empty() && state.engine.location(log.last_index()).is_none());
}

#[test]
fn checkpoints_of_any_size_are_returned_whole() {
    let fixture = Fixture::new(&small());
    let body = (0..251).collect::<Vec<u8>>().repeat(READ_BYTES_MAX / 200);
    for (index, bytes) in (1..).zip([0, 1, (1 << 20) + 1, body.len()]) {
        fixture.append(1, 1);
        fixture.log.checkpoint(index, &body[..bytes]).unwrap();
        assert!(!fixture.log.driver.lock().engine.is_reserving());
        let found = fixture.log.last_checkpoint().unwrap().unwrap();
        assert!(found.index == index && found.state == body[..bytes], "{bytes} bytes");
    }
}

#[test]
fn unreadable_checkpoint_is_an_error() {
    let fixture = Fixture::new(&small());
    fixture.append(1, 1);
    fixture.log.checkpoint(1, b"state").unwrap();
    fixture.device.set_faults(SimFaults { read_error_ppm: 1_000_000, ..SimFaults::none() });
    fixture.log.last_checkpoint().unwrap_err();
}

#[test]
fn full_disk_has_room_only_for_a_checkpoint_of_the_expected_size() {
    let fixture = Fixture::new(&Options { checkpoint_bytes: 256 << 10, ..small() });
    // The reserve has its full size once the first file is allocated, just before the second one.
    fixture.append(2, 55_000);
    fixture.log.sync().unwrap();
    fixture.settle();
    fixture.device.set_capacity(Some(fixture.device.used_bytes()));
    fixture.log.checkpoint(1, &vec![1; 256 << 10]).unwrap();
    assert!(matches!(fixture.log.checkpoint(2, &vec![2; 1 << 20]), Err(Error::Full)));
    assert_eq!(fixture.log.last_checkpoint().unwrap().unwrap().index, 1);
}

/// Regression: a log that could not create three free files refused entries, although its open file
/// was empty.
#[test]
fn log_works_on_a_disk_with_space_for_three_files() {
    let device = SimDisk::new(1, SimFaults::none());
    device.set_capacity(Some(7 << 19));
    let fixture = Fixture::open_on(device, &small(), None);
    for _ in 0..5 {
        let log = &fixture.log;
        let append = |_: &usize| log.append(&[vec![7; 50_000]]).and_then(|_| log.sync()).is_ok();
        let count = (0..100).take_while(append).count();
        assert!((5..30).contains(&count), "{count}");
        log.checkpoint(log.last_index(), b"state").unwrap();
        log.trim().unwrap();
    }
}

#[test]
fn rejected_allocation_is_handled_before_the_background_thread_sleeps() {
    let fixture = Fixture::new(&Options { space_bytes_max: 6 << 20, ..small() });
    fixture.log.driver.lock().engine.expect_checkpoint(6 << 20);
    fixture.settle();
}

#[test]
fn checkpoint_calls_exclude_each_other_while_they_wait_for_the_disk() {
    let (fixture, _) = Fixture::with_background();
    let run = |call: fn(&Log) -> Result<(), Error>| {
        let call = fixture.begin(call);
        assert!(fixture.log.checkpoints.is_locked());
        fixture.complete(call).unwrap();
    };
    run(|log| log.checkpoint(1, b"one"));
    run(|log| log.checkpoint(2, b"two"));
    run(|log| log.last_checkpoint().map(drop));
    run(Log::trim);
}

/// The engine frees the files of an empty log only while no write is in flight.
#[test]
fn trim_of_a_full_log_waits_for_writes_and_makes_room() {
    let fixture = Fixture::new(&Options { space_bytes_max: 6 << 20, ..small() });
    let log = &fixture.log;
    let refusal = (0..40).find_map(|_| log.append(&[vec![7; LARGE]]).err());
    assert!(matches!(refusal, Some(Error::Full)));
    log.checkpoint(log.last_index(), b"").unwrap();
    // This starts the write that confirms the last entry, unless the checkpoint has waited for it.
    fixture.advance();
    log.turn_in_background();
    log.trim().unwrap();
    log.append(&["a"]).unwrap();
}

/// A log under load may never be idle.
#[test]
fn trim_does_not_wait_for_writes_while_there_is_room() {
    let (fixture, _) = Fixture::with_background();
    fixture.append(1, 1);
    let sync = fixture.begin(Log::sync);
    fixture.log.trim().unwrap();
    fixture.complete(sync).unwrap();
}

#[test]
fn missing_files_fail_every_write_until_they_are_back() {
    let fixture = Fixture::new(&small());
    let log = &fixture.log;
    fixture.append(3, 1);
    (1..=2).for_each(|index| log.checkpoint(index, b"").unwrap());
    fixture.settle();
    fixture.append(1, 1);
    fixture.set_missing(true);
    for result in [log.sync(), log.append(&["a"]).map(drop), log.trim(), log.checkpoint(3, b"")] {
        assert_fails(result, ErrorKind::NotFound);
    }
    assert_fails(log.finish(), ErrorKind::NotFound);
    fixture.set_missing(false);
    assert_eq!(log.append(&["a"]).unwrap(), 5..=5);
    assert!(fixture.device.in_flight() > 0, "the append resumes the suspended writes");
    log.checkpoint(3, b"").unwrap();
    log.sync().unwrap();

    // All entries are durable, so closing need not wait for the files.
    fixture.set_missing(true);
    log.finish().unwrap();
}

#[test]
fn checkpoint_that_loses_its_files_is_aborted_and_can_be_repeated() {
    let (fixture, _) = Fixture::with_background();
    let call = fixture.begin(|log| log.checkpoint(1, b"aborted"));
    fixture.set_missing(true);
    assert_fails(fixture.complete(call), ErrorKind::NotFound);
    fixture.set_missing(false);
    fixture.complete(fixture.begin(|log| log.checkpoint(1, b"repeated"))).unwrap();
    let found = fixture.complete(fixture.begin(Log::last_checkpoint));
    assert_eq!(found.unwrap().unwrap().state, b"repeated");
}

#[test]
fn stopped_log_acknowledges_nothing_and_keeps_its_first_error() {
    let fail_write = |fixture: &Fixture| {
        // One turn sees both the success of the first frame and the failure of the second.
        fixture.device.set_faults(SimFaults { write_us: 50..=50, ..SimFaults::none() });
        fixture.device.fail_after(OpKind::Write, 1, ErrorKind::TimedOut);
        assert_fails(fixture.log.sync_upto(2), ErrorKind::TimedOut);
    };
    let stop = |fixture: &Fixture| fixture.log.stop(Error::io("stop", ErrorKind::TimedOut));
    let causes: [fn(&Fixture); 2] = [fail_write, stop];
    for cause in causes {
        let fixture = Fixture::new(&small());
        let log = &fixture.log;
        fixture.append(1, LARGE);
        log.sync().unwrap();
        fixture.append(2, LARGE);
        cause(&fixture);
        assert_fails(log.append(&["a"]), ErrorKind::TimedOut);
        log.stop(Error::panicked());
        for result in [log.sync(), log.checkpoint(1, b""), log.trim(), log.finish()] {
            assert_fails(result, ErrorKind::TimedOut);
        }
        assert_eq!((log.durable_index(), log.last_index()), (1, 3));
        assert_eq!(log.turn_in_background(), Duration::MAX);
    }
}

#[test]
fn stop_wakes_the_waiting_threads_and_refuses_entries() {
    let (fixture, _) = Fixture::with_background();
    fixture.append(1, 1);
    let sync = fixture.begin(Log::sync);
    fixture.log.stop(Error::panicked());
    assert_fails(sync.join().unwrap(), ErrorKind::Other);

    let idle = Fixture::new(&small());
    idle.log.stop(Error::panicked());
    assert_fails(idle.log.append(&["a"]), ErrorKind::Other);
}

/// The writes are the open frame, its watermark, and the record of the log's end in META.
#[test]
fn closing_on_a_slow_disk_takes_three_writes() {
    const WRITE_US: u64 = 200_000;
    let fixture = Fixture::new(&small());
    fixture.device.set_faults(SimFaults { write_us: WRITE_US..=WRITE_US, ..SimFaults::none() });
    for _ in 0..2 {
        fixture.append(1, 1);
        fixture.log.sync().unwrap();
    }
    let start_us = fixture.device.now_us();
    fixture.log.finish().unwrap();
    assert_eq!((fixture.device.now_us() - start_us) / WRITE_US, 3);
}

#[test]
fn thread_does_not_sleep_on_a_completion_that_follows_its_turn() {
    let (fixture, _) = Fixture::with_background();
    fixture.settle();
    let (driver, mut state) = (&fixture.log.driver, fixture.log.driver.lock());
    state.append(vec![run(4, 1, 0)]);
    let outcome = driver.run_until(&mut state, Claim::Nothing, |_| {
        fixture.advance();
        (driver.durable() == 4).then_some(())
    });
    outcome.unwrap();
}

/// Until the background thread confirms the last write, its corruption looks like a torn write.
#[test]
fn background_thread_is_awake_in_time_to_confirm_a_write() {
    let (fixture, mut backend) = Fixture::with_background();
    let log = &fixture.log;
    let confirm_after = Duration::from_micros(small().for_engine().note_after_us);
    fixture.append(1, 1);
    let sync = fixture.begin(Log::sync);
    // Consume the earlier wakeups.
    backend.wait(Duration::ZERO);
    fixture.advance();
    log.driver.turn(&mut log.driver.lock());
    sync.join().unwrap().unwrap();
    backend.wait(Duration::MAX);
    assert!(log.turn_in_background() <= confirm_after);

    fixture.append(1, 1);
    let sync = fixture.begin(Log::sync);
    assert!(log.turn_in_background() <= confirm_after, "a write in flight needs no wakeup");
    fixture.complete(sync).unwrap();
}

/// Regression: the reset took the failure of the aborted checkpoint for its own, and left a
/// checkpoint that replaced later entries at the next open.
#[test]
fn reset_waits_for_an_aborted_checkpoint() {
    let (fixture, _) = Fixture::with_background();
    let call = fixture.begin(|log| log.checkpoint(2, b"aborted"));
    fixture.set_missing(true);
    fixture.log.driver.turn(&mut fixture.log.driver.lock());
    assert_fails(call.join().unwrap(), ErrorKind::NotFound);
    fixture.set_missing(false);
    assert!(matches!(fixture.log.truncate_after(1), Err(Error::Checkpointed { .. })));
    let log = Arc::clone(&fixture.log);
    let call = thread::spawn(move || log.reset(500, b"installed"));
    wait::until("the reset begins", || fixture.log.checkpoints.is_locked() || call.is_finished());
    fixture.complete(call).unwrap();
    assert_eq!((fixture.log.first_index(), fixture.log.last_index()), (501, 500));
}

#[test]
fn checkpoint_in_progress_prevents_a_truncation_of_its_entries() {
    let (fixture, _) = Fixture::with_background();
    let call = fixture.begin(|log| log.checkpoint(2, b"state"));
    let result = fixture.log.truncate_after(1);
    assert!(matches!(result, Err(Error::Checkpointed { index: 1, checkpoint: 2 })), "{result:?}");
    fixture.complete(call).unwrap();
}

#[test]
fn checkpoint_and_trim_fail_if_their_entry_is_replaced_while_they_wait() {
    type Call = fn(&Log) -> Result<(), Error>;
    let calls: [Call; 2] = [|log| log.checkpoint(3, b"stale"), |log| log.trim_before(4)];
    for call in calls {
        let fixture = Fixture::new(&small());
        let log = &*fixture.log;
        fixture.append(3, 1);
        thread::scope(|scope| {
            let running = log.checkpoints.lock();
            let call = scope.spawn(|| call(log));
            wait::until("the call has synced", || log.durable_index() == 3);
            log.truncate_after(2).unwrap();
            fixture.append(1, 1);
            log.sync().unwrap();
            drop(running);
            assert!(matches!(call.join().unwrap(), Err(Error::Beyond { index: 3, last: 2 })));
        });
        assert_eq!(log.first_index(), 1);
    }
}

/// Regression: both calls first synced the entries that they would discard, and failed forever.
#[test]
fn truncation_and_reset_drop_the_entries_that_a_full_log_cannot_sync() {
    type Call = fn(&Log, u64) -> u64;
    let calls: [Call; 4] = [
        |log, durable| log.truncate_after(durable).map(|()| durable).unwrap(),
        |log, _| log.truncate_after(3).map(|()| 3).unwrap(),
        |log, _| log.reset(3, b"state").map(|()| 3).unwrap(),
        |log, _| log.reset(9_000, b"state").map(|()| 9_000).unwrap(),
    ];
    for call in calls {
        let options = Options { space_bytes_max: 6 << 20, ..small() };
        let fixture = Fixture::new(&options);
        fixture.append(2_000, 3_900);
        assert!(matches!(fixture.log.sync(), Err(Error::Full)));
        let mut unsynced = fixture.log.start_sync();
        let last = call(&fixture.log, fixture.log.durable_index());
        assert!(matches!(unsynced.wait_timeout(Duration::ZERO), Some(Err(Error::Full))));
        assert_eq!((fixture.log.last_index(), fixture.log.durable_index()), (last, last));
        fixture.device.crash_drop_all();
        assert_eq!(Fixture::open_on(fixture.device, &options, None).log.last_index(), last);
    }
}

/// The entries after the truncation must not count as part of the batch.
#[test]
fn truncation_shortens_a_queued_atomic_batch() {
    let fixture = Fixture::new(&small());
    let (driver, mut state) = (&fixture.log.driver, fixture.log.driver.lock());
    state.append(vec![run(1, 9, 1), run(10, 2, LARGE / 2)]);
    let write = state.next_write();
    state.engine.truncate(write, Position { index: 1, term: TERM });
    assert_eq!(state.engine.queued_bytes(), record_bytes(1));
    let write = state.append((2..=9).map(|index| run(index, 1, LARGE)).collect());
    driver.await_write(&mut state, write).unwrap();
    assert_eq!((driver.durable(), state.engine.durable().1), (9, 8));
}

/// An entry that reuses a truncated index must not count as durable.
#[test]
fn queued_truncation_lowers_the_durable_index_at_once() {
    let fixture = Fixture::new(&small());
    fixture.append(4, 1);
    fixture.log.truncate_after(3).unwrap();
    let engine = &mut fixture.log.driver.lock().engine;
    engine.truncate(u64::MAX, Position { index: 1, term: TERM });
    assert_eq!((engine.durable().0.index, engine.durable_index_kept()), (3, 1));
}

#[test]
fn space_predicts_when_the_log_is_full() {
    const PAYLOAD_BYTES: usize = 16 << 10;
    let limited =
        |mebibytes: u64| Fixture::new(&Options { space_bytes_max: mebibytes << 20, ..small() });
    for fixture in [limited(6), limited(12), on_small_disk(1), on_small_disk(3), on_small_disk(9)] {
        let log = &fixture.log;
        for _ in 0..2 {
            let mut reports = vec![log.space()];
            while log.append(&[[7; PAYLOAD_BYTES]]).is_ok() {
                reports.push(log.space());
                log.sync().unwrap();
                fixture.settle();
            }
            let full = log.space();
            assert_eq!(full.free_bytes, Some(0));
            let payloads = ((reports.len() - 1) * PAYLOAD_BYTES) as u64;
            assert!((payloads..=payloads * 4 / 3).contains(&full.used_bytes), "{full:?}");
            for space in reports {
                let predicted = space.used_bytes + space.free_bytes.unwrap();
                assert!(predicted.abs_diff(full.used_bytes) < 64 << 10, "{space:?}, {full:?}");
            }
            if fixture.log.driver.lock().engine.status().slots == 1 {
                break;
            }
            log.checkpoint(log.last_index(), b"").and_then(|()| log.trim()).unwrap();
            fixture.settle();
            assert_eq!(log.space().used_bytes, 0);
        }
    }
}

#[test]
fn space_counts_small_entries_before_and_after_their_sync() {
    let fixture = Fixture::new(&small());
    let space = || fixture.log.space();
    assert_eq!(space(), Space { used_bytes: 0, free_bytes: None });
    for index in 1..=3 {
        fixture.append(1, 100);
        assert_eq!(space().used_bytes, record_bytes(100) as u64);
        fixture.log.sync().unwrap();
        assert_eq!(space().used_bytes, 4_096);
        fixture.log.trim_before(index + 1).unwrap();
    }
}

/// Opens a log on a disk that has space for `files` log files.
fn on_small_disk(files: u64) -> Fixture {
    let device = SimDisk::new(1, SimFaults::none());
    device.set_capacity(Some((files << 20) + (1 << 19)));
    Fixture::open_on(device, &small(), None)
}

/// Regression: the record of the reset found no file, also after a restart.
#[test]
fn reset_frees_a_file_for_its_own_record() {
    let fixture = on_small_disk(2);
    fixture.append(3_000, 1_000);
    assert!(matches!(fixture.log.sync(), Err(Error::Full)));
    for _ in 0..2 {
        fixture.log.reset(9_000, b"state").unwrap();
    }
    fixture.append(1, LARGE);
    fixture.log.sync().unwrap();
}

/// Opens a log with seven entries after a torn write, so that its next write needs a new file. The
/// disk has no space for that file.
fn torn_without_a_free_file() -> Fixture {
    let fixture = on_small_disk(2);
    fixture.append(7, LARGE);
    fixture.log.sync().unwrap();
    let mut state = fixture.log.driver.lock();
    state.append(vec![run(8, 1, LARGE)]);
    fixture.log.driver.turn(&mut state);
    drop(state);
    let image = fixture.device.snapshot();
    let is_torn = |_| {
        fixture.device.restore(&image);
        fixture.device.crash();
        let options = small().for_engine();
        let opened = crate::open(fixture.device.handle(), Path::new("data"), options, IDENTITY);
        opened.unwrap().recovered.report.torn.is_some()
    };
    assert!((0..100).any(is_torn));
    Fixture::open_on(fixture.device.clone(), &small(), None)
}

/// Regression: no file was freed without a new segment, for which no file was free.
#[test]
fn trim_frees_a_file_after_a_torn_write_without_a_free_one() {
    let log = torn_without_a_free_file().log;
    log.checkpoint(7, b"state").unwrap();
    log.trim().unwrap();
    log.append(&[vec![7; LARGE]]).and_then(|_| log.sync()).unwrap();
}

/// Checks that `call` fails while the disk stays full, and succeeds at its first attempt once the
/// disk has space and the retry period has passed.
#[track_caller]
fn assert_resumes(fixture: &Fixture, call: impl Fn(&Log) -> Result<(), Error>) {
    let call_later = |has_space: bool| {
        // Handle the refusals in flight, as the background thread would.
        while fixture.log.turn_in_background().is_zero() || fixture.device.in_flight() > 0 {
            fixture.advance();
        }
        if has_space {
            fixture.device.set_capacity(None);
        }
        fixture.device.advance(fixture.device.now_us() + RETRY_US);
        call(&fixture.log)
    };
    assert!(matches!(call_later(false), Err(Error::Full)));
    call_later(true).unwrap();
}

/// Returns logs that cannot sync their entries, because the disk has no space for the first file,
/// for the next file, or for the next checkpoint.
fn full_logs() -> impl Iterator<Item = Fixture> {
    [(0, 4096), (2, 4096), (2, 4 << 20)].into_iter().map(|(files, checkpoint_bytes)| {
        let fixture = on_small_disk(files);
        fixture.log.driver.lock().engine.expect_checkpoint(checkpoint_bytes);
        fixture.append(3_000, 1_000);
        assert!(matches!(fixture.log.sync(), Err(Error::Full)));
        fixture
    })
}

/// Regression: a call reported the previous refusal while the next allocation was in flight.
#[test]
fn sync_resumes_once_the_disk_has_space() {
    full_logs().for_each(|fixture| assert_resumes(&fixture, Log::sync));
}

#[test]
fn started_sync_resumes_once_the_disk_has_space() {
    for fixture in full_logs() {
        assert_resumes(&fixture, |log| {
            let mut durable = log.start_sync();
            loop {
                log.turn_in_background();
                match durable.wait_timeout(Duration::ZERO) {
                    Some(result) => return result,
                    None => fixture.advance(),
                }
            }
        });
    }
}

#[test]
fn append_resumes_once_the_disk_has_space() {
    for fixture in full_logs() {
        assert_resumes(&fixture, |log| log.append(&["a"]).map(drop));
    }
}

#[test]
fn truncation_resumes_once_the_disk_has_space() {
    assert_resumes(&torn_without_a_free_file(), |log| log.truncate_after(6));
}

/// The next attempt is due before the previous one has removed its file.
#[test]
fn sync_fails_on_a_full_disk_that_is_slower_than_the_retry_period() {
    for fixture in full_logs() {
        let slow = || 2 * RETRY_US..=2 * RETRY_US;
        let capacity_bytes = Some(fixture.device.used_bytes());
        let faults = SimFaults { capacity_bytes, ..SimFaults::none() };
        fixture.device.set_faults(SimFaults { write_us: slow(), other_us: slow(), ..faults });
        for _ in 0..3 {
            fixture.device.advance(fixture.device.now_us() + RETRY_US);
            assert!(matches!(fixture.log.sync(), Err(Error::Full)));
        }
    }
}

#[test]
fn metadata_changes_while_the_disk_is_full() {
    for fixture in full_logs().chain(iter::once_with(torn_without_a_free_file)) {
        for vote in [b"one", b"two"] {
            fixture.log.set_metadata(vote).unwrap();
            fixture.device.advance(fixture.device.now_us() + RETRY_US);
        }
    }
}

/// Regression: the trim had not left the full segment, because the disk became full only later.
#[test]
fn empty_log_accepts_entries_at_the_end_of_its_segment() {
    let fixture = on_small_disk(3);
    fixture.append(4, LARGE);
    fixture.log.sync().unwrap();
    fixture.log.driver.lock().engine.trim_upto(Position { index: 4, term: TERM });
    fixture.settle();
    assert!(fixture.log.driver.lock().engine.lacks_next_slot());
    fixture.append(1, LARGE);
    fixture.log.sync().unwrap();
}

/// Regression: the requested entries waited for a moment without a write, which never came while
/// other threads kept changing the metadata.
#[test]
fn started_sync_ends_although_the_marks_keep_changing() {
    let fixture = Fixture::new(&small());
    let vote = || {
        fixture.log.driver.lock().engine.set_metadata(Bytes::from_static(b"vote"));
        fixture.advance();
        fixture.log.turn_in_background();
    };
    vote();
    fixture.append(1, 1);
    let mut durable = fixture.log.start_sync();
    (0..10).for_each(|_| vote());
    assert!(matches!(durable.wait_timeout(Duration::ZERO), Some(Ok(()))));
}
