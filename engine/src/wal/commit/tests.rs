//! The test's own thread holds flushes open, so that other threads find the queue in a known state.
//! Every flush fails with the index of its last entry, which shows the flush that a thread joined.

use std::thread::{self, JoinHandle};

use kit::wait::{self, Deadline};

use super::*;
use crate::segment::row::record_bytes;
use crate::wal::wakers::Wakers;

const SMALL: usize = 1;
/// Enough bytes to start a flush beside another.
const LARGE: usize = 1_000;

struct Fixture {
    commit: Arc<GroupCommit>,
    _deadline: Deadline,
}

type Waiter = JoinHandle<Result<(), Error>>;

impl Fixture {
    fn new() -> Fixture {
        let options =
            Options { further_frame_bytes: LARGE, inflight_frames_max: 2, ..Options::default() };
        Fixture::with(&options)
    }

    fn with(options: &Options) -> Fixture {
        let commit = GroupCommit::after(0, options, Waiters::new(0, Wakers::new(None)));
        Fixture { commit: Arc::new(commit), _deadline: Deadline::start() }
    }

    fn push(&self, bytes: usize) -> u64 {
        let runs = &mut [Run::new(&[vec![0; bytes]])].into();
        *self.commit.push(runs, usize::MAX, WhenBusy::Wait).unwrap().end()
    }

    /// Appends an entry and leads its flush, which is running during the call of `meanwhile`.
    fn lead<T>(&self, bytes: usize, meanwhile: impl FnOnce() -> T) -> T {
        let mut value = None;
        let write = |leader: &Leader<'_>| take(leader).inspect_err(|_| value = Some(meanwhile()));
        self.commit.flush(self.push(bytes), write).unwrap_err();
        value.expect("this thread leads")
    }

    /// Flushes entry `index` on a new thread. Returns once that thread has chosen a flush.
    fn waiter(&self, index: u64) -> Waiter {
        let references = || {
            let queue = self.commit.queue.lock();
            let flushes = queue.running.iter().map(|(_, flush)| flush).chain(&queue.next);
            flushes.map(Arc::strong_count).sum::<usize>()
        };
        let (before, commit) = (references(), Arc::clone(&self.commit));
        let waiter = thread::spawn(move || commit.flush(index, take));
        wait::until("the thread waits", || references() > before || waiter.is_finished());
        waiter
    }
}

fn take(leader: &Leader<'_>) -> Result<(), Error> {
    Err(Error::Beyond { index: 0, last: leader.take().last().map_or(0, |it| it.last().index) })
}

fn flushed_upto(waiter: Waiter) -> u64 {
    let result = waiter.join().unwrap();
    let Err(Error::Beyond { last, .. }) = result else { panic!("{result:?}") };
    last
}

#[test]
fn thread_joins_the_oldest_flush_that_covers_its_entry() {
    let fixture = Fixture::new();
    let waiters = fixture.lead(SMALL, || {
        fixture.lead(LARGE, || {
            fixture.push(SMALL);
            [1, 2, 3].map(|index| fixture.waiter(index))
        })
    });
    assert_eq!(waiters.map(flushed_upto), [1, 2, 3]);
    assert!(fixture.commit.queue.lock().running.is_empty());
}

#[test]
fn small_entries_share_the_flush_after_the_running_one() {
    let fixture = Fixture::new();
    let waiters = fixture.lead(LARGE, || [SMALL; 3].map(|it| fixture.waiter(fixture.push(it))));
    assert_eq!(waiters.map(flushed_upto), [4; 3]);
}

#[test]
fn large_entries_wait_at_the_limit_on_running_flushes() {
    let fixture = Fixture::new();
    let start_waiters = || [LARGE; 2].map(|bytes| fixture.waiter(fixture.push(bytes)));
    let waiters = fixture.lead(LARGE, || fixture.lead(LARGE, start_waiters));
    assert_eq!(waiters.map(flushed_upto), [4; 2]);
}

#[test]
fn creator_does_not_restart_a_flush_that_another_thread_has_led() {
    let fixture = Fixture::new();
    let waiters = fixture.lead(SMALL, || {
        let creator = fixture.waiter(fixture.push(SMALL));
        fixture.lead(LARGE, || {});
        [creator, fixture.waiter(fixture.push(SMALL))]
    });
    assert_eq!(waiters.map(flushed_upto), [3, 4]);
}

#[test]
fn flush_that_has_not_taken_its_entries_gets_no_second_leader() {
    let (fixture, mut waiter) = (Fixture::new(), None);
    let write = |leader: &Leader<'_>| {
        waiter = Some(fixture.waiter(fixture.push(LARGE)));
        fixture.push(SMALL);
        take(leader)
    };
    fixture.commit.flush(fixture.push(SMALL), write).unwrap_err();
    assert_eq!(waiter.map(flushed_upto), Some(3));
}

#[test]
fn panic_of_the_leader_fails_the_waiting_threads() {
    let (fixture, mut waiter) = (Fixture::new(), None);
    let lead = || {
        fixture.lead::<()>(SMALL, || {
            waiter = Some(fixture.waiter(1));
            panic!("in a flush");
        });
    };
    std::panic::catch_unwind(std::panic::AssertUnwindSafe(lead)).unwrap_err();
    assert!(matches!(waiter.unwrap().join().unwrap(), Err(Error::Io { .. })));
}

/// The running flush wrote the entry that had index 2 before the truncation.
#[test]
fn thread_does_not_join_a_flush_from_before_a_truncation() {
    let fixture = Fixture::new();
    fixture.push(SMALL);
    let waiter = fixture.lead(SMALL, || {
        fixture.commit.pause().continue_after(0, || {});
        fixture.waiter(fixture.push(SMALL))
    });
    assert_eq!(flushed_upto(waiter), 1);
}

#[test]
fn second_flush_waits_for_the_recent_size_and_a_third_for_a_whole_frame() {
    let frame_bytes_max = 64 * LARGE;
    let options = Options { further_frame_bytes: LARGE, frame_bytes_max, ..Options::default() };
    let fixture = Fixture::with(&options);
    // Returns the number of entries that a flush needs to start beside `running` others.
    let needed = |running| {
        let taken = std::iter::repeat_with(|| {
            fixture.push(LARGE - record_bytes(0) - 8);
            drop(fixture.commit.request());
            fixture.commit.take_requested(running)
        });
        taken.flatten().next().unwrap().len()
    };
    assert_eq!([1, 2, 1, 1, 0].map(needed), [2, 65, 34, 50, 1]);
}

#[test]
fn request_needs_a_turn_only_if_a_flush_can_start() {
    let fixture = Fixture::new();
    let commit = &fixture.commit;
    let needs_turn = |bytes| {
        fixture.push(bytes);
        commit.request().1
    };
    assert!(commit.take_requested(0).is_none());
    assert_eq!([SMALL, SMALL].map(needs_turn), [true, false]);
    assert!(commit.take_requested(1).is_none());
    assert_eq!([LARGE, SMALL, SMALL].map(needs_turn), [true, false, false]);
    assert!(commit.take_requested(2).is_none());
    assert_eq!(commit.take_requested(1).unwrap().len(), 5);
    assert!(needs_turn(SMALL));
    commit.cancel_request();
    assert!(commit.take_requested(0).is_none() && needs_turn(SMALL));
}
