//! The background thread of a [`Wal`](super::Wal). It runs the disk backend, turns the engine after
//! completions, timers and requests for a sync, and checks the directory.
//!
//! Invariant: the directory is released only after all I/O has ended.

use std::mem;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use super::driver::Clock;
use super::log::SharedLog;
use super::process::Process;
use super::{Error, Options};
use crate::DirLock;
use crate::disk::monitor::Monitor;
use crate::disk::open::open_disk;
use crate::disk::relay::{Backend, Relay, RelayedDisk};
use crate::disk::signal_mask::block_signals;

/// How long a log that closes waits for its operations in flight.
const DRAIN: Duration = Duration::from_secs(10);

/// Stops the thread when it is dropped, and waits until the disk is closed.
pub(super) struct Background {
    control: Arc<Control>,
    pub(super) relay: Arc<Relay>,
    thread: Option<JoinHandle<()>>,
    process: Process,
}

#[derive(Default)]
struct Control {
    /// Unset while the engine is being opened.
    log: OnceLock<Arc<SharedLog<RelayedDisk>>>,
    is_stopping: AtomicBool,
}

/// Fails the waiting threads if the background thread panics.
struct PanicGuard<'a>(&'a Control);

impl Background {
    /// Starts the thread, which opens the disk and releases `lock` when it ends.
    pub(super) fn start(
        dir: &Path,
        options: &Options,
        lock: DirLock,
    ) -> Result<(Background, RelayedDisk), Error> {
        let control = Arc::new(Control::default());
        let (dir, options, shared) = (dir.to_owned(), options.clone(), Arc::clone(&control));
        let (opened, is_open) = mpsc::sync_channel(1);
        let main = move || {
            block_signals();
            // When a ring closes, the kernel interrupts the thread that has created it.
            match open_disk(&dir, options.backend) {
                Ok((disk, _why_not_io_uring)) => {
                    let monitor = disk.monitor(&options.for_engine());
                    let (relay, disk, mut backend) = Relay::to(disk);
                    drop(opened.send(Ok((relay, disk))));
                    run(&mut backend, monitor, &shared);
                    finish(backend, lock);
                }
                Err(error) => {
                    lock.release();
                    drop(opened.send(Err(error)));
                }
            }
        };
        let thread = thread::Builder::new().name("holdfast-wal".to_owned()).spawn(main);
        let thread = Some(thread.map_err(|source| Error::io("start a thread", source))?);
        let (relay, disk) = is_open.recv().map_err(|_| Error::panicked())??;
        Ok((Background { control, relay, thread, process: Process::current() }, disk))
    }

    /// Makes the thread turn the engine of `log` from now on.
    pub(super) fn drive(&self, log: &Arc<SharedLog<RelayedDisk>>) {
        self.control.log.get_or_init(|| Arc::clone(log));
        self.relay.wake_backend();
    }
}

impl Drop for Background {
    fn drop(&mut self) {
        if self.process.check().is_err() {
            return mem::forget(self.thread.take());
        }
        self.control.is_stopping.store(true, Ordering::Release);
        self.relay.wake_backend();
        // A thread that panicked has already printed its message.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

impl Drop for PanicGuard<'_> {
    fn drop(&mut self) {
        if let Some(log) = self.0.log.get().filter(|_| thread::panicking()) {
            log.stop(Error::panicked());
        }
    }
}

/// Returns a clock that starts now.
pub(super) fn clock() -> Clock {
    let started = now();
    Box::new(move || u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX))
}

fn run(backend: &mut Backend, mut monitor: Monitor, control: &Control) {
    let _guard = PanicGuard(control);
    let mut check_at = now();
    while !control.is_stopping.load(Ordering::Acquire) {
        let timeout = control.log.get().map_or(Duration::MAX, |log| {
            if now() >= check_at {
                // The engine learns the result through the disk's health.
                check_at = now() + monitor.check(&mut drop).expect("the backend is open");
            }
            log.turn_in_background().min(check_at.saturating_duration_since(now()))
        });
        backend.wait(timeout);
    }
}

/// Closes the disk and releases the directory. If an operation does not end in time, the lock stays
/// with the ring until it does.
fn finish(mut backend: Backend, lock: DirLock) {
    let deadline = now() + DRAIN;
    while !backend.is_idle() && now() < deadline {
        backend.wait(deadline.saturating_duration_since(now()));
    }
    let is_idle = backend.is_idle();
    drop(backend);
    if is_idle {
        lock.release();
    }
}

#[expect(clippy::disallowed_methods, reason = "the caller of the engine reads the clock")]
fn now() -> Instant {
    Instant::now()
}
