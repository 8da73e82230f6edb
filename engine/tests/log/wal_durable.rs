//! Checks the notifications of durability of a [`Wal`] on a real disk.

use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Barrier, Mutex, mpsc};
use std::task::{Context, Poll, Wake, Waker};
use std::thread;
use std::time::Duration;

use engine::Wal;
use engine::wal::{Durable, Error};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

use crate::wal_process::{assert_succeeds, fork};
use crate::wal_support::{
    BLOCK_BYTES, append_upto, checked_indices, child_dir, drain, fill, io_counter, isolated,
    limited, on_backends, on_default_backend, payload, run_child,
};

/// Longer than any delay of the log's background writes.
const PAUSE: Duration = Duration::from_millis(20);

/// An asynchronous task that records whether it was woken.
#[derive(Default)]
struct Task(AtomicBool);

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Release);
    }
}

impl Task {
    fn await_wakeup(&self) {
        kit::wait::until("the task is woken", || self.0.load(Ordering::Acquire));
    }
}

/// A waker that calls a function once.
struct Callback<F>(Mutex<Option<F>>);

impl<F: FnOnce()> Wake for Callback<F> {
    fn wake(self: Arc<Self>) {
        let call = self.0.lock().unwrap().take().unwrap();
        call();
    }
}

fn call_when_durable(wal: &Wal, index: u64, call: impl FnOnce() + Send + 'static) -> Durable {
    let mut durable = wal.when_durable(index);
    assert!(poll(&mut durable, &Arc::new(Callback(Mutex::new(Some(call))))).is_pending());
    durable
}

/// Appends entry 1, and returns the result of `call`, which runs in the waker for that entry.
fn in_waker_that_owns<T: Send + 'static>(wal: Wal, call: fn(Wal) -> T) -> T {
    let ((give, given), (reply, result)) = (mpsc::channel(), mpsc::channel());
    let _first = call_when_durable(&wal, 1, move || drop(reply.send(call(given.recv().unwrap()))));
    wal.append("entry").unwrap();
    drop(wal.start_sync());
    give.send(wal).unwrap();
    result.recv().unwrap()
}

fn poll(
    durable: &mut Durable,
    task: &Arc<impl Wake + Send + Sync + 'static>,
) -> Poll<Result<(), Error>> {
    Pin::new(durable).poll(&mut Context::from_waker(&Waker::from(Arc::clone(task))))
}

/// Expects [`Error::Io`] from each call that writes or waits.
fn assert_calls_fail(wal: &Wal) {
    let results = [
        wal.start_sync().wait(),
        wal.when_durable(99).wait(),
        wal.truncate_after(1),
        wal.reset(99, b""),
        wal.set_metadata("value"),
    ];
    assert!(results.iter().all(|result| matches!(result, Err(Error::Io { .. }))), "{results:?}");
}

#[test]
fn start_sync_makes_all_earlier_entries_durable() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        assert!(matches!(wal.start_sync().wait_timeout(Duration::ZERO), Some(Ok(()))));
        let start = |last| {
            append_upto(&wal, last);
            (last, wal.start_sync())
        };
        for (last, durable) in (1..=1_000).map(start).collect::<Vec<_>>() {
            durable.wait().unwrap();
            assert!(wal.durable_index() >= last);
        }
        drop(start(1_010));
        assert!(matches!(wal.when_durable(1_010).wait_timeout(Duration::MAX), Some(Ok(()))));
        assert!(checked_indices(&wal).into_iter().eq(1..=1_010));
    });
}

#[test]
fn future_wakes_its_latest_task_once_its_entry_is_durable() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        let mut waiting: Vec<(Durable, Arc<Task>)> =
            [1, 1, 2, 3].map(|index| (wal.when_durable(index), Arc::default())).into();
        for (durable, task) in &mut waiting {
            assert!(
                poll(durable, &Arc::<Task>::default()).is_pending()
                    && poll(durable, task).is_pending()
            );
        }
        append_upto(&wal, 2);
        drop(wal.start_sync());
        for (durable, task) in &mut waiting[..3] {
            task.await_wakeup();
            assert!(matches!(poll(durable, task), Poll::Ready(Ok(()))));
        }
        let (durable, task) = &mut waiting[3];
        assert!(poll(durable, task).is_pending());
        assert!(matches!(poll(&mut wal.when_durable(0), task), Poll::Ready(Ok(()))));
    });
}

#[test]
fn dropped_future_releases_its_task() {
    on_default_backend(|dir, options| {
        let (wal, task) = (Wal::open_with(dir, &options).unwrap(), Arc::<Task>::default());
        for index in [1, 2, u64::MAX] {
            assert!(poll(&mut wal.when_durable(index), &task).is_pending());
        }
        assert_eq!(Arc::strong_count(&task), 1);
    });
}

/// Regression: the waker ran on the background thread, which then waited for itself.
#[test]
fn waker_may_make_blocking_calls_and_close_the_log() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        let result = in_waker_that_owns(wal, |wal| {
            wal.checkpoint(1, b"state")?;
            wal.append("synced").and_then(|_| wal.sync())?;
            wal.append("awaited").and_then(|_| wal.start_sync().wait())?;
            wal.append("closed").and_then(|_| wal.close())
        });
        result.unwrap();
        assert_eq!(Wal::open_with(dir, &options).unwrap().last_index(), 4);
    });
}

/// Regression: the drop returned before the sync, so a process that then exited lost the entry.
#[test]
fn waker_that_drops_the_log_syncs_and_closes_it() {
    on_backends(|dir, options| {
        let results = in_waker_that_owns(Wal::open_with(dir, &options).unwrap(), |wal| {
            let unsynced = wal.append("unsynced").unwrap();
            let waits = [unsynced, unsynced + 1].map(|index| wal.when_durable(index));
            drop(wal);
            waits.map(|mut wait| wait.wait_timeout(Duration::ZERO))
        });
        assert!(matches!(results, [Some(Ok(())), Some(Err(Error::Closed))]), "{results:?}");
        assert_eq!(Wal::open_with(dir, &options).unwrap().last_index(), 2);
    });
}

/// Regression: the panic stopped the log, and the later wakers were dropped without a call.
#[test]
fn waker_that_panics_harms_neither_the_log_nor_other_tasks() {
    on_default_backend(|dir, options| {
        let (wal, task) = (Wal::open_with(dir, &options).unwrap(), Arc::<Task>::default());
        let _panics = call_when_durable(&wal, 1, || panic!("in a waker"));
        let mut later = wal.when_durable(1);
        assert!(poll(&mut later, &task).is_pending());
        wal.append("entry").and_then(|_| wal.start_sync().wait()).unwrap();
        task.await_wakeup();
        wal.append("entry").and_then(|_| wal.start_sync().wait()).unwrap();
        wal.close().unwrap();
    });
}

/// Regression: the wakers ran inside the sync of another caller, one after the other.
#[test]
fn wakers_that_block_delay_neither_the_log_nor_other_tasks_for_ever() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        let end = Arc::new(Barrier::new(4));
        let block = |index| {
            let end = Arc::clone(&end);
            call_when_durable(&wal, index, move || _ = end.wait())
        };
        let _blocking = [1, 1, 2].map(block);
        let mut waiting = [1, 2].map(|index| (wal.when_durable(index), Arc::<Task>::default()));
        for (durable, task) in &mut waiting {
            assert!(poll(durable, task).is_pending());
        }
        wal.append("entry").and_then(|_| wal.sync()).unwrap();
        waiting[0].1.await_wakeup();
        wal.close().unwrap();
        waiting[1].1.await_wakeup();
        end.wait();
    });
}

#[test]
fn tail_reader_gets_every_entry_and_causes_no_sync() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| {
                let mut next = 1;
                while next <= 100 {
                    wal.when_durable(next).wait().unwrap();
                    for entry in wal.entries(next..=wal.durable_index()).map(Result::unwrap) {
                        assert!(entry.index == next && entry.payload == payload(next));
                        next += 1;
                    }
                }
            });
            let mut unasked = Vec::new();
            for synced in (0..100).step_by(20) {
                append_upto(&wal, synced + 20);
                unasked.extend(wal.when_durable(synced + 1).wait_timeout(PAUSE));
                wal.sync().unwrap();
            }
            assert!(unasked.is_empty(), "{unasked:?}");
        });
    });
}

#[test]
fn close_completes_or_fails_every_wait() {
    on_backends(|dir, options| {
        let closes: [fn(Wal); 2] = [|wal| wal.close().unwrap(), drop];
        for close in closes {
            let wal = Wal::open_with(dir, &options).unwrap();
            let first = wal.append("entry").unwrap();
            let started = wal.start_sync();
            wal.append("entry").unwrap();
            let [appended, mut polled, blocked, unused] =
                [1, 2, 2, 2].map(|later| wal.when_durable(first + later));
            let (blocked, task) = (thread::spawn(move || blocked.wait()), Arc::<Task>::default());
            assert!(poll(&mut polled, &task).is_pending() && polled.wait_timeout(PAUSE).is_none());
            assert!(poll(&mut polled, &task).is_pending());
            close(wal);

            // The remaining values do not keep the directory locked, or follow its next log.
            let wal = Wal::open_with(dir, &options).unwrap();
            wal.append("entry").and_then(|_| wal.sync()).unwrap();
            started.wait().and(appended.wait()).unwrap();
            task.await_wakeup();
            for result in [polled.wait(), blocked.join().unwrap(), unused.wait()] {
                assert!(matches!(result, Err(Error::Closed)), "{result:?}");
            }
        }
    });
}

#[test]
fn full_log_fails_a_started_sync_but_not_a_passive_wait() {
    on_backends(|dir, options| {
        let wal = Wal::open_with(dir, &limited(options, 6)).unwrap();
        wal.append_batch((1..=1_700).map(payload).collect::<Vec<_>>()).unwrap();
        let mut passive = wal.when_durable(1_700);
        for _ in 0..2 {
            assert!(matches!(wal.start_sync().wait(), Err(Error::Full)));
        }
        assert!(passive.wait_timeout(PAUSE).is_none());
        drain(&wal, 0);
        wal.start_sync().wait().and(passive.wait()).unwrap();
        assert_eq!(wal.durable_index(), 1_700);
    });
}

/// Regression test: the wait succeeded once another entry had become durable at the same index.
#[test]
fn passive_wait_fails_if_a_truncation_drops_its_unwritten_entry() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &limited(options, 6)).unwrap();
        wal.append_batch((1..=1_700).map(payload).collect::<Vec<_>>()).unwrap();
        let passive = wal.when_durable(1_700);
        assert!(matches!(wal.sync(), Err(Error::Full)));
        let kept = wal.durable_index();
        wal.truncate_after(kept).unwrap();
        drain(&wal, 0);
        wal.append_batch(vec!["replacement"; 1_700]).and_then(|_| wal.sync()).unwrap();
        let result = passive.wait();
        assert!(matches!(result, Err(Error::Beyond { index: 1_700, last }) if last == kept));
    });
}

/// Regression test: a reader that had passed the removed entries skipped their replacements.
#[test]
fn wait_for_a_future_entry_fails_only_if_earlier_entries_are_removed() {
    on_default_backend(|dir, options| {
        let wal = Wal::open_with(dir, &options).unwrap();
        append_upto(&wal, 10);
        let (kept, mut next) = (wal.when_durable(5), wal.when_durable(11));
        wal.truncate_after(10).unwrap();
        assert!(next.wait_timeout(Duration::ZERO).is_none());
        wal.truncate_after(5).unwrap();
        kept.wait().unwrap();
        let result = next.wait_timeout(Duration::ZERO);
        assert!(matches!(result, Some(Err(Error::Beyond { index: 11, last: 5 }))), "{result:?}");

        let [skipped, later] = [20, 21].map(|index| wal.when_durable(index));
        wal.reset(20, b"").unwrap();
        assert!(matches!(skipped.wait(), Err(Error::Trimmed { first: 21 })));
        assert!(matches!(later.wait(), Err(Error::Beyond { index: 21, last: 20 })));
    });
}

/// Regression: the error advised to free disk space.
#[test]
fn lack_of_descriptors_is_named_by_every_call() {
    isolated(|| {
        on_default_backend(|dir, options| {
            let (wal, limit) =
                (Wal::open_with(dir, &options).unwrap(), getrlimit(Resource::Nofile));
            append_upto(&wal, 5);
            setrlimit(Resource::Nofile, Rlimit { current: Some(0), ..limit }).unwrap();
            wal.set_metadata("vote").and(wal.truncate_after(4)).unwrap();
            let results = [1, 2, 3].map(|index| wal.checkpoint(index, b""));
            setrlimit(Resource::Nofile, limit).unwrap();
            let errors: Vec<Error> = results.into_iter().filter_map(Result::err).collect();
            assert!(!errors.is_empty());
            let assert_named = |error: &Error| {
                let text = error.to_string();
                assert!(text.contains("open files") && !text.contains("free disk space"), "{text}");
            };
            errors.iter().for_each(assert_named);

            // The message is also right after another log has found its disk full.
            let other_dir = kit::scratch::dir();
            fill(&Wal::open_with(&other_dir, &limited(options, 6)).unwrap(), 8);
            errors.iter().for_each(assert_named);
        });
    });
}

/// A limit on the size of files makes the write fail.
#[test]
fn failed_write_fails_every_wait() {
    if child_dir().is_none() {
        let _deadline = kit::wait::Deadline::start();
        return run_child(&["sh", "-c", r#"trap "" XFSZ; exec "$@""#, "sh"], &kit::scratch::root());
    }
    on_backends(|dir, options| {
        let (wal, limit) = (Wal::open_with(dir, &options).unwrap(), getrlimit(Resource::Fsize));
        append_upto(&wal, 5);
        wal.sync().unwrap();
        let (synced, passive) = (wal.when_durable(5), wal.when_durable(6));
        append_upto(&wal, 6);
        setrlimit(Resource::Fsize, Rlimit { current: Some(0), ..limit }).unwrap();
        for result in [wal.start_sync().wait(), passive.wait()] {
            assert!(matches!(result, Err(Error::Io { .. })), "{result:?}");
        }
        setrlimit(Resource::Fsize, limit).unwrap();
        assert_calls_fail(&wal);
        synced.wait().unwrap();
        drop(wal);
        assert!(checked_indices(&Wal::open_with(dir, &options).unwrap()).into_iter().eq(1..=5));
    });
}

#[test]
fn forked_child_can_neither_wait_nor_write() {
    isolated(|| {
        on_default_backend(|dir, options| {
            let wal = Wal::open_with(dir, &options).unwrap();
            append_upto(&wal, 5);
            let inherited = wal.when_durable(5);
            assert_succeeds(fork(|| {
                assert!(matches!(inherited.wait(), Err(Error::Io { .. })));
                assert_calls_fail(&wal);
                // The child may wake the parent's thread through their eventfd.
                assert!(io_counter("self", "wchar") < BLOCK_BYTES);
            }));
        });
    });
}
