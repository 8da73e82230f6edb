//! The io_uring backend: one ring, driven by the caller's thread.
//!
//! Invariants:
//!
//! - The buffers and paths that a submission entry points to belong to an `InFlightOp` in the
//!   `Table`, from before submission until the completion is reaped, and are never freed in
//!   between. Dropping the disk drains the ring, and leaks the operations that do not complete in
//!   time (pitfall P8).
//! - In-flight operations number at most the size of the submission queue, and half the size of the
//!   completion queue. A push therefore always succeeds, and completions do not overflow. The
//!   kernel must also support `IORING_FEAT_NODROP`.
//! - Every result is checked against its request (pitfall P7). A caller submits a sync only after
//!   it has seen the completions that the sync must cover, and this module submits one only after
//!   the corresponding write has completed (pitfall P6).
//! - A step that blocks and has no opcode runs on a worker thread. Its operation stays in the
//!   `Table` meanwhile, and has no request in the ring.
//! - The ring belongs to the first thread that polls or waits. An idle disk may move to another
//!   thread, where its next use creates a new ring. A disk with operations in flight must not move,
//!   because they are tied to the submitting thread. If it does, they and all later operations
//!   fail.
//!
//! An error of the ring itself is fatal: all operations fail with it, and memory that the kernel
//! may still use is leaked.

#![expect(unsafe_code, reason = "the kernel uses submitted pointers until the operation completes")]

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, ThreadId};
use std::time::{Duration, Instant};

use io_uring::squeue::{Entry, Flags};
use io_uring::types::{Fd, SubmitArgs, Timespec};
use io_uring::{IoUring, cqueue, opcode};
use rustix::event::PollFlags;
use rustix::io::Errno;

use super::data_dir::{self, DataDir, FileInfo, PageCache};
use super::schedule::{Limit, Limits, Schedule};
use super::signal::Signal;
use super::transfer::Descriptor;
use super::wake_flag::WakeFlag;
use super::{Class, Completion, Disk, Done, FileId, Health, Layout, Op, Tag, Wake};

mod files;
mod in_flight;
mod setup;
mod worker;

use files::Files;
use in_flight::{InFlightOp, Next, Resume, RingContext};
use setup::{NewRing, SetupFlags};
use worker::Worker;

const SUBMISSION_ENTRIES: u32 = 256;

/// The limits on in-flight I/O.
const LIMITS: Limits = Limits {
    of_class: [
        // The limit for log writes. In practice, the log's own limit on in-flight writes is reached
        // first.
        Limit::new(32, usize::MAX),
        Limit::new(128, 1 << 20),
        // The limits of the bulk I/O classes, in order: growth, catch-up, garbage collection,
        // checkpoint, background, scrub.
        Limit::new(1, 512 << 10),
        Limit::new(8, 512 << 10),
        Limit::new(4, 512 << 10),
        Limit::new(2, 512 << 10),
        Limit::new(2, 512 << 10),
        Limit::new(1, 256 << 10),
    ],
    bulk: Limit::new(8, 1 << 20),
};

// Each operation uses one submission entry at a time, and the waker uses one more.
const _: () = assert!(LIMITS.total() < SUBMISSION_ENTRIES as usize);

/// The maximum numbers of kernel worker threads that io_uring uses for blocking operations. The
/// first limit is for file I/O, and the second for everything else.
const KERNEL_WORKERS: [u32; 2] = [16, 2];

/// The io_uring `user_data` of the poll request on the eventfd of the waker and the worker.
const WAKE: u64 = u64::MAX;

/// The maximum number of `io_uring_enter` calls per poll. Several calls let a multi-step operation
/// finish if its steps complete immediately. The limit ends the loop if the kernel is short of
/// memory and accepts no requests.
const ROUNDS_MAX: u32 = 4;

/// How long a dropped disk waits for in-flight operations before it leaks them.
const DRAIN: Duration = Duration::from_secs(10);

/// Options of the io_uring backend.
#[derive(Clone, Copy, Debug, Default)]
pub struct UringOptions {
    /// Whether to bypass the page cache.
    pub page_cache: PageCache,
}

/// A [`Disk`] backed by one io_uring instance.
pub struct UringDisk {
    ring: IoUring,
    setup_flags: SetupFlags,
    can_truncate: bool,
    owner: Option<ThreadId>,
    dir: Arc<DataDir>,
    files: Files,
    schedule: Schedule<InFlightOp>,
    table: Table,
    ready: Vec<Completion>,
    reaped: Vec<RawCompletion>,
    waker: Arc<Waker>,
    worker: Worker,
    notification: Notification,
    is_wake_armed: bool,
    broken: Option<(io::ErrorKind, String)>,
}

/// How a caller that does not use [`Disk::wait`] learns of completions.
enum Notification {
    None,
    Eventfd(Signal),
    /// The caller polls the ring's own descriptor, so the ring cannot be replaced.
    Ring,
}

/// A raw completion queue entry.
struct RawCompletion {
    user_data: u64,
    result: i32,
    has_more: bool,
}

/// How long `io_uring_enter` waits for a completion.
#[derive(Clone, Copy)]
enum WaitMode {
    /// Submit and return immediately.
    NoWait,
    UntilCompletion,
    AtMost(Duration),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Entered {
    Returned,
    TimedOut,
}

impl UringDisk {
    /// Opens the data directory, which must exist, and creates a ring.
    ///
    /// If ring setup fails, the error explains the likely cause, and the caller can fall back to
    /// system calls.
    pub fn open(dir: &Path, options: UringOptions) -> io::Result<UringDisk> {
        let new_ring = setup::create_ring(SUBMISSION_ENTRIES)?;
        UringDisk::with_ring(new_ring, DataDir::open(dir, options.page_cache)?)
    }

    /// Like [`UringDisk::open`] followed by [`UringDisk::completion_signal`], but creates only one
    /// ring, and fails unless that ring completes a request.
    pub(super) fn open_signalling(dir: &Path) -> io::Result<(UringDisk, Signal)> {
        let new_ring = setup::create_signalling_ring(SUBMISSION_ENTRIES)?;
        let mut disk = UringDisk::with_ring(new_ring, DataDir::open(dir, PageCache::default())?)?;
        disk.notification = Notification::Ring;
        disk.try_request().map_err(|error| setup::explain(&error))?;
        let completed = disk.ring_signal()?;
        Ok((disk, completed))
    }

    /// Runs an empty request on a kernel worker thread, which file operations also need.
    fn try_request(&mut self) -> io::Result<()> {
        self.push(&opcode::Nop::new().build().flags(Flags::ASYNC));
        loop {
            let result = self.ring.completion().next().map(|entry| entry.result());
            match result {
                Some(0..) => return Ok(()),
                Some(errno) => return Err(Errno::from_raw_os_error(-errno).into()),
                None => match self.ring.submit_and_wait(1) {
                    Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
                    Ok(_) | Err(_) => {}
                },
            }
        }
    }

    pub(super) fn dir(&self) -> &Arc<DataDir> {
        &self.dir
    }

    pub(super) fn descriptor(&self, file: FileId) -> io::Result<Arc<dyn Descriptor>> {
        Ok(self.files.file(file)?)
    }

    fn with_ring(new_ring: NewRing, dir: DataDir) -> io::Result<UringDisk> {
        let mut files = Files::new(crate::disk::lock::held(&dir.root)?);
        files.register_with(&new_ring.ring.submitter()).map_err(|error| setup::explain(&error))?;
        let (dir, signal) = (Arc::new(dir), Signal::new()?);
        Ok(UringDisk {
            worker: Worker::new(Arc::clone(&dir), signal.clone()),
            ring: new_ring.ring,
            setup_flags: new_ring.setup_flags,
            can_truncate: new_ring.can_truncate,
            owner: None,
            dir,
            files,
            schedule: Schedule::new(LIMITS),
            table: Table::new(LIMITS.total()),
            ready: Vec::new(),
            reaped: Vec::new(),
            waker: Arc::new(Waker { wake_flag: WakeFlag::default(), signal }),
            notification: Notification::None,
            is_wake_armed: false,
            broken: None,
        })
    }

    /// Registers a signal that is raised when completions are ready; see
    /// [`AnyDisk::signal`](super::open::AnyDisk::signal).
    pub(super) fn signal(&mut self, completed: Signal) -> io::Result<()> {
        self.notification = Notification::Eventfd(completed);
        self.renew()
    }

    /// See [`AnyDisk::completion_signal`](super::open::AnyDisk::completion_signal).
    pub(super) fn completion_signal(&mut self) -> io::Result<Signal> {
        self.notification = Notification::Ring;
        self.renew()?;
        self.ring_signal()
    }

    fn ring_signal(&self) -> io::Result<Signal> {
        // SAFETY: `self.ring` keeps its descriptor open during this borrow.
        let ring = unsafe { BorrowedFd::borrow_raw(self.ring.as_raw_fd()) };
        Ok(Signal::of_ring(ring.try_clone_to_owned()?))
    }

    /// Binds the ring to the calling thread. If the disk has moved from another thread and is idle,
    /// creates a new ring. If it moved with operations in flight, fails all operations.
    fn attach(&mut self) {
        let here = thread::current().id();
        if self.owner == Some(here) || self.broken.is_some() {
            return;
        }
        let attached = if self.owner.is_none() {
            self.enable()
        } else if self.may_move() {
            self.renew()
        } else {
            Err(io::Error::other("the disk moved to another thread while its ring was in use"))
        };
        self.owner = Some(here);
        if let Err(error) = attached {
            self.fail_all(&error);
        }
    }

    fn enable(&mut self) -> io::Result<()> {
        let ring = self.ring.submitter();
        if self.setup_flags == SetupFlags::Deferred {
            ring.register_enable_rings()?;
        }
        // Ignore errors: limiting the kernel's worker threads is optional, and kernels before 5.15
        // apply their own limit.
        drop(ring.register_iowq_max_workers(&mut KERNEL_WORKERS.clone()));
        Ok(())
    }

    fn renew(&mut self) -> io::Result<()> {
        assert!(self.table.is_empty(), "replacing the ring would lose in-flight operations");
        let new_ring = match self.notification {
            Notification::None => setup::create_ring(SUBMISSION_ENTRIES)?,
            Notification::Eventfd(_) | Notification::Ring => {
                setup::create_signalling_ring(SUBMISSION_ENTRIES)?
            }
        };
        if let Notification::Eventfd(completed) = &self.notification {
            new_ring.ring.submitter().register_eventfd(completed.as_raw_fd())?;
        }
        self.ring = new_ring.ring;
        self.setup_flags = new_ring.setup_flags;
        self.is_wake_armed = false;
        self.files.register_with(&self.ring.submitter())?;
        self.enable()
    }

    /// Fails all current and future operations with `error`. In-flight operations stay in the
    /// table, because the kernel may still use their memory.
    fn fail_all(&mut self, error: &io::Error) {
        if self.broken.is_some() {
            return;
        }
        self.broken = Some((error.kind(), format!("io_uring failed: {error}")));
        let queued = self.schedule.take_queued();
        let tags = queued.iter().map(|in_flight| in_flight.tag).chain(self.table.tags());
        let failures: Vec<Completion> = tags
            .filter_map(|tag| Some(Completion { tag, result: Err(self.broken_error()?) }))
            .collect();
        self.ready.extend(failures);
    }

    fn broken_error(&self) -> Option<io::Error> {
        self.broken.as_ref().map(|(kind, message)| io::Error::new(*kind, message.clone()))
    }

    /// Pushes the operations that the scheduler allows onto the submission queue.
    fn fill(&mut self) {
        if !self.is_wake_armed {
            let (fd, events) = (Fd(self.waker.signal.as_raw_fd()), PollFlags::IN.bits().into());
            let entry = opcode::PollAdd::new(fd, events).multi(true).build().user_data(WAKE);
            self.push(&entry);
            self.is_wake_armed = true;
        }
        self.files.unregister_closed(&self.ring.submitter());
        while let Some((permit, mut in_flight)) = self.schedule.next() {
            in_flight.permit = Some(permit);
            let index = self.table.insert(in_flight);
            self.push_step(index);
        }
    }

    fn push_step(&mut self, index: usize) {
        let entry = self.table.in_flight(index).entry(&self.dir).user_data(index as u64);
        self.push(&entry);
    }

    fn push(&mut self, entry: &Entry) {
        // SAFETY: the entry is a poll or a no-op, which points to no memory, or belongs to an
        // `InFlightOp` in `self.table`. That `InFlightOp` owns the memory that the entry points to.
        // It is neither modified nor freed before its completion is reaped, not even by `Drop`. The
        // entry's descriptors are owned by `self.dir`, `self.waker` or the same `InFlightOp`.
        let pushed = unsafe { self.ring.submission().push(entry) };
        pushed.expect("the submission queue fits all in-flight operations");
    }

    /// Submits the queued entries to the kernel, and optionally waits for a completion.
    fn enter(&mut self, wait_mode: WaitMode) -> Entered {
        let ring = self.ring.submitter();
        let result = match wait_mode {
            WaitMode::NoWait => ring.submit(),
            WaitMode::UntilCompletion => ring.submit_and_wait(1),
            WaitMode::AtMost(timeout) => {
                let time = Timespec::from(timeout);
                ring.submit_with_args(1, &SubmitArgs::new().timespec(&time))
            }
        };
        let Err(error) = result else { return Entered::Returned };
        match Errno::from_io_error(&error) {
            Some(Errno::TIME) => return Entered::TimedOut,
            // Entries that the kernel did not accept stay queued for a later call.
            Some(Errno::INTR | Errno::AGAIN | Errno::BUSY) => {}
            _ => self.fail_all(&error),
        }
        Entered::Returned
    }

    /// Returns true if `io_uring_enter` should be called: entries await submission, or the kernel
    /// may have completions to deliver.
    ///
    /// Do not loop on this condition. If a completion races with the task work that delivers it,
    /// the kernel can set the `taskrun` flag after that work has cleared it. The flag then stays
    /// set until the next completion, with nothing to deliver.
    fn is_kernel_needed(&mut self) -> bool {
        let submission = self.ring.submission();
        !submission.is_empty() || submission.taskrun() || submission.cq_overflow()
    }

    /// Submits queued operations and reaps completions without blocking.
    fn turn(&mut self) {
        if self.broken.is_some() {
            return;
        }
        // Reap first, so that queued operations replace the completed ones. The device then stays
        // busy while the caller handles the completions.
        self.reap();
        self.fill();
        if !self.is_kernel_needed() {
            return;
        }
        for _ in 0..ROUNDS_MAX {
            self.enter(WaitMode::NoWait);
            self.reap();
            self.fill();
            if self.broken.is_some() || self.ring.submission().is_empty() {
                break;
            }
        }
    }

    /// Submits queued operations and blocks until one completes, the waker is called or `timeout`
    /// expires.
    fn sleep(&mut self, timeout: Option<Duration>) {
        // A deadline that overflows means no deadline.
        let deadline = timeout.and_then(|timeout| now().checked_add(timeout));
        while self.broken.is_none() && self.ready.is_empty() {
            let wait_mode = match deadline {
                None => WaitMode::UntilCompletion,
                Some(deadline) => WaitMode::AtMost(deadline.saturating_duration_since(now())),
            };
            let entered = self.enter(wait_mode);
            self.reap();
            self.fill();
            if entered == Entered::TimedOut || self.waker.wake_flag.is_notified() {
                break;
            }
        }
    }

    /// Drains the completion queue and handles each completion.
    fn reap(&mut self) {
        let mut reaped = std::mem::take(&mut self.reaped);
        reaped.extend(self.ring.completion().map(|entry| RawCompletion {
            user_data: entry.user_data(),
            result: entry.result(),
            has_more: cqueue::more(entry.flags()),
        }));
        for raw in reaped.drain(..) {
            if self.broken.is_some() {
                // The ring is broken, so all operations have already been failed.
                break;
            }
            if raw.user_data == WAKE {
                self.on_wake(&raw);
            } else {
                self.on_step_completed(&raw);
            }
        }
        self.reaped = reaped;
    }

    fn on_wake(&mut self, raw: &RawCompletion) {
        if !raw.has_more {
            self.is_wake_armed = false;
        }
        if raw.result < 0 {
            return self.fail_all(&Errno::from_raw_os_error(-raw.result).into());
        }
        while let Some((index, resume)) = self.worker.take_result() {
            self.resume(index, resume);
        }
    }

    fn resume(&mut self, index: usize, resume: Resume) {
        match resume {
            Resume::Repeat => self.push_step(index),
            Resume::Completed(result) => self.complete(index, result),
        }
    }

    fn on_step_completed(&mut self, raw: &RawCompletion) {
        let index = usize::try_from(raw.user_data).expect("user_data is a table index");
        let (result, opened) = self.outcome(index, raw.result);
        let context = RingContext { dir: &self.dir, can_truncate: self.can_truncate };
        match self.table.in_flight(index).advance(result, opened, &context) {
            Next::Submit => self.push_step(index),
            Next::Block(job) => {
                if let Some(resume) = self.worker.submit(index, job) {
                    self.resume(index, resume);
                }
            }
            Next::Opened { fd, direct } => {
                let opened = self.add_file(fd, direct);
                self.complete(index, opened);
            }
            Next::Completed(result) => self.complete(index, result),
        }
    }

    /// Converts the raw result of a completion queue entry, and takes ownership of the file
    /// descriptor if the request opened one.
    fn outcome(&mut self, index: usize, result: i32) -> (Result<u32, Errno>, Option<OwnedFd>) {
        let Ok(count) = u32::try_from(result) else {
            return (Err(Errno::from_raw_os_error(-result)), None);
        };
        if !self.table.in_flight(index).is_opening() {
            return (Ok(count), None);
        }
        // SAFETY: the kernel has just opened this descriptor for the completed step, and each
        // completion is reaped only once, so the descriptor has no other owner.
        let opened = unsafe { OwnedFd::from_raw_fd(result) };
        (Ok(count), Some(opened))
    }

    fn add_file(&mut self, fd: OwnedFd, direct: bool) -> io::Result<Done> {
        let FileInfo { bytes, durable_by } = self.dir.file_info(&fd, direct)?;
        let file = self.files.add(&self.ring.submitter(), fd, durable_by);
        Ok(Done::Opened { file, bytes })
    }

    fn complete(&mut self, index: usize, result: io::Result<Done>) {
        self.dir.ended(&result);
        let in_flight = self.table.remove(index);
        self.schedule.finished(in_flight.permit.expect("a started operation has a permit"));
        self.ready.push(Completion { tag: in_flight.tag, result });
    }

    /// Waits for the requests that the kernel is executing, without submitting the follow-up steps
    /// of multi-step operations.
    fn drain(&mut self) {
        let deadline = now() + DRAIN;
        while !self.table.is_empty() && self.broken.is_none() {
            let left = deadline.saturating_duration_since(now());
            if left.is_zero() || self.enter(WaitMode::AtMost(left)) == Entered::TimedOut {
                return;
            }
            let reaped: Vec<(u64, i32)> = self
                .ring
                .completion()
                .map(|entry| (entry.user_data(), entry.result()))
                .filter(|(user_data, _)| *user_data != WAKE)
                .collect();
            for (user_data, result) in reaped {
                let index = usize::try_from(user_data).expect("user_data is a table index");
                // Close any file descriptor that the completed request opened.
                drop(self.outcome(index, result));
                drop(self.table.remove(index));
            }
        }
    }
}

impl Disk for UringDisk {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        op.assert_aligned();
        let bytes = op.device_bytes(class);
        let taken = match self.broken_error() {
            Some(error) => Err(error),
            None => self.dir.begin(&op).and_then(|()| InFlightOp::new(tag, op, &mut self.files)),
        };
        match taken {
            Ok(in_flight) => self.schedule.push(class, bytes, in_flight),
            Err(error) => self.ready.push(Completion { tag, result: Err(error) }),
        }
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        self.attach();
        self.turn();
        out.append(&mut self.ready);
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        self.attach();
        if !self.waker.wake_flag.arm() {
            return self.turn();
        }
        self.fill();
        self.reap();
        if self.ready.is_empty() {
            self.sleep(timeout);
        } else {
            self.turn();
        }
        self.waker.wake_flag.disarm();
    }

    fn may_move(&self) -> bool {
        self.table.is_empty() && !matches!(self.notification, Notification::Ring)
    }

    fn waker(&self) -> Arc<dyn Wake> {
        Arc::clone(&self.waker) as Arc<dyn Wake>
    }

    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        self.dir.list(dir)
    }

    fn backend(&self) -> &'static str {
        "uring"
    }

    fn is_direct(&self) -> bool {
        self.dir.is_direct()
    }

    fn is_preallocated(&self, file: FileId) -> bool {
        self.files.file(file).is_ok_and(|file| data_dir::is_preallocated(&file.fd, file.durable_by))
    }

    fn layout(&self, file: FileId) -> Option<Layout> {
        Layout::of(&self.files.file(file).ok()?.fd)
    }

    fn free_bytes(&self) -> Option<u64> {
        self.dir.free_bytes()
    }

    fn unused_bytes(&self) -> Option<u64> {
        self.dir.unused_bytes()
    }

    fn health(&self) -> Health {
        self.dir.health()
    }
}

impl Drop for UringDisk {
    /// Waits for in-flight operations, and leaks those that cannot be waited for.
    fn drop(&mut self) {
        for index in self.worker.stop() {
            drop(self.table.remove(index));
        }
        if self.owner == Some(thread::current().id()) {
            self.drain();
        }
        if self.table.is_empty() {
            // The kernel frees a ring only after the process has exited, and its registered files
            // would keep the volume busy until then. With nothing in flight, `LOCK` may go too.
            drop(self.ring.submitter().unregister_files());
        }
        self.table.leak();
    }
}

struct Waker {
    wake_flag: WakeFlag,
    signal: Signal,
}

impl Wake for Waker {
    fn wake(&self) {
        if self.wake_flag.notify() {
            self.signal.raise();
        }
    }
}

/// Owns the operations that are submitted to the ring or about to be, and keeps them at stable
/// addresses. An operation's index in this table is its io_uring `user_data`.
struct Table {
    in_flight_ops: Vec<Option<InFlightOp>>,
    vacant: Vec<usize>,
}

impl Table {
    fn new(table_size: usize) -> Table {
        let in_flight_ops = std::iter::repeat_with(|| None).take(table_size).collect();
        Table { in_flight_ops, vacant: (0..table_size).rev().collect() }
    }

    fn is_empty(&self) -> bool {
        self.vacant.len() == self.in_flight_ops.len()
    }

    fn insert(&mut self, in_flight: InFlightOp) -> usize {
        let index = self.vacant.pop().expect("the schedule's limits fit into the table");
        self.in_flight_ops[index] = Some(in_flight);
        index
    }

    fn in_flight(&mut self, index: usize) -> &mut InFlightOp {
        self.in_flight_ops[index]
            .as_mut()
            .expect("a completion refers to an operation in the table")
    }

    fn remove(&mut self, index: usize) -> InFlightOp {
        self.vacant.push(index);
        self.in_flight_ops[index].take().expect("a completion refers to an operation in the table")
    }

    fn tags(&self) -> impl Iterator<Item = Tag> {
        self.in_flight_ops.iter().flatten().map(|in_flight| in_flight.tag)
    }

    /// Leaks the operations that are still in flight, because the kernel may still use their
    /// memory.
    fn leak(&mut self) {
        let left = self.in_flight_ops.iter_mut().filter_map(Option::take);
        left.for_each(std::mem::forget);
    }
}

#[expect(clippy::disallowed_methods, reason = "kernel wait timeouts use real time")]
fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests;
