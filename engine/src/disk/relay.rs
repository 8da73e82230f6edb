//! Makes a backend usable from any thread. An io_uring instance belongs to one thread, so a
//! [`RelayedDisk`] passes its operations to the thread that runs the [`Backend`].
//!
//! That costs two thread switches per operation. A thread that is about to wait for a log write or
//! a read therefore [claims](Relay::claiming) the operation, and runs it as a blocking system call.
//!
//! Invariants:
//! - Every operation is run once, by the backend or as a [`Call`], and has one completion.
//! - A descriptor is dropped before its file is closed, because a file is closed only after all its
//!   operations have completed.

use std::collections::BTreeMap;
use std::io;
use std::mem;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use super::data_dir::{self, DataDir};
use super::open::AnyDisk;
use super::transfer::{self, Descriptor};
use super::{Class, Completion, Disk, Done, FileId, Health, Op, Tag, Wake, WriteSync};

/// The queues between the threads that submit operations and the backend's thread.
pub(crate) struct Relay {
    dir: Arc<DataDir>,
    backend_name: &'static str,
    backend_waker: Arc<dyn Wake>,
    queues: Mutex<Queues>,
    completion_arrived: Condvar,
}

#[derive(Default)]
struct Queues {
    submitted: Vec<(Class, Tag, Op)>,
    completed: Vec<Completion>,
    files: BTreeMap<FileId, Arc<dyn Descriptor>>,
    claim: Claim,
    claimed: Option<Call>,
    is_woken: bool,
}

/// The kind of operation that a thread is about to wait for. It runs no other kind, so that a sync
/// never waits for a read.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) enum Claim {
    #[default]
    Nothing,
    LogWrite,
    Read,
}

/// An operation that the claiming thread must pass to [`Relay::run`] or [`Relay::pass_on`].
pub(crate) struct Call {
    class: Class,
    tag: Tag,
    op: Op,
    file: Arc<dyn Descriptor>,
}

/// The end of a relay that the engine uses.
pub(crate) struct RelayedDisk(Arc<Relay>);

/// The end of a relay that runs the operations. It must stay on one thread.
pub(crate) struct Backend {
    disk: AnyDisk,
    relay: Arc<Relay>,
    submitted: Vec<(Class, Tag, Op)>,
    completed: Vec<Completion>,
    in_flight: usize,
}

impl Relay {
    /// Creates a relay to `disk`, which must have no open file.
    pub(crate) fn to(disk: AnyDisk) -> (Arc<Relay>, RelayedDisk, Backend) {
        let relay = Arc::new(Relay {
            dir: Arc::clone(disk.dir()),
            backend_name: disk.backend(),
            backend_waker: disk.waker(),
            queues: Mutex::default(),
            completion_arrived: Condvar::new(),
        });
        let (submitted, completed) = Default::default();
        let backend =
            Backend { disk, relay: Arc::clone(&relay), submitted, completed, in_flight: 0 };
        (Arc::clone(&relay), RelayedDisk(relay), backend)
    }

    /// Runs `submit`, and returns the first operation of the kind `claim` that it has submitted.
    ///
    /// Requires: no other thread submits an operation meanwhile.
    pub(crate) fn claiming(&self, claim: Claim, submit: impl FnOnce()) -> Option<Call> {
        self.queues.lock().claim = claim;
        submit();
        let mut queues = self.queues.lock();
        queues.claim = Claim::Nothing;
        queues.claimed.take()
    }

    /// Runs a claimed operation on this thread. The next [`Disk::poll`] returns its completion.
    pub(crate) fn run(&self, call: Call) {
        let Call { tag, op, file, .. } = call;
        let result = if let Op::Read { offset, buf, .. } = op {
            transfer::read(&*file, offset, buf, Class::Commit.read_bytes_max())
        } else {
            let Op::Write { offset, buf, sync, .. } = op else {
                unreachable!("only reads and writes are claimed")
            };
            transfer::write(&self.dir, &*file, offset, buf.as_slice(), sync)
        };
        drop(file);
        self.queues.lock().completed.push(Completion { tag, result });
    }

    /// Hands a claimed operation to the backend, instead of running it on this thread.
    pub(crate) fn pass_on(&self, call: Call) {
        let Call { class, tag, op, file } = call;
        drop(file);
        self.queues.lock().submitted.push((class, tag, op));
        self.wake_backend();
    }

    /// Ends the current or next [`Backend::wait`].
    pub(crate) fn wake_backend(&self) {
        self.backend_waker.wake();
    }
}

impl Queues {
    /// Keeps `op` for the claiming thread, or returns it if the backend must run it.
    fn claim(&mut self, class: Class, tag: Tag, op: Op) -> Option<Op> {
        let file = match (self.claim, class, &op) {
            (Claim::LogWrite, Class::Commit, Op::Write { file, sync: WriteSync::Durable, .. })
            | (Claim::Read, Class::CatchUp, Op::Read { file, .. }) => self.files.get(file),
            _ => None,
        };
        let Some(file) = file.filter(|_| self.claimed.is_none()).cloned() else { return Some(op) };
        self.claimed = Some(Call { class, tag, op, file });
        None
    }
}

impl Wake for Relay {
    fn wake(&self) {
        self.queues.lock().is_woken = true;
        self.completion_arrived.notify_one();
    }
}

impl Disk for RelayedDisk {
    fn submit(&mut self, class: Class, tag: Tag, op: Op) {
        op.assert_aligned();
        let mut queues = self.0.queues.lock();
        let Some(op) = queues.claim(class, tag, op) else { return };
        if let Op::Close { file } = op {
            queues.files.remove(&file);
        }
        queues.submitted.push((class, tag, op));
        drop(queues);
        self.0.wake_backend();
    }

    fn poll(&mut self, out: &mut Vec<Completion>) {
        out.append(&mut self.0.queues.lock().completed);
    }

    fn wait(&mut self, timeout: Option<Duration>) {
        let mut queues = self.0.queues.lock();
        let must_wait = |queues: &mut Queues| queues.completed.is_empty() && !queues.is_woken;
        let timeout = timeout.unwrap_or(Duration::MAX);
        self.0.completion_arrived.wait_while_for(&mut queues, must_wait, timeout);
        queues.is_woken = false;
    }

    fn waker(&self) -> Arc<dyn Wake> {
        Arc::clone(&self.0) as Arc<dyn Wake>
    }

    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        self.0.dir.list(dir)
    }

    fn backend(&self) -> &'static str {
        self.0.backend_name
    }

    fn is_direct(&self) -> bool {
        self.0.dir.is_direct()
    }

    fn is_preallocated(&self, file: FileId) -> bool {
        let file = self.0.queues.lock().files.get(&file).cloned();
        file.is_some_and(|file| data_dir::is_preallocated(file.fd(), file.durable_by()))
    }

    fn layout(&self, file: FileId) -> Option<super::Layout> {
        let file = self.0.queues.lock().files.get(&file).cloned();
        super::Layout::of(file?.fd())
    }

    fn free_bytes(&self) -> Option<u64> {
        self.0.dir.free_bytes()
    }

    fn unused_bytes(&self) -> Option<u64> {
        self.0.dir.unused_bytes()
    }

    fn health(&self) -> Health {
        self.0.dir.health()
    }
}

impl Backend {
    /// Whether every operation that the backend has started is complete.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight == 0
    }

    /// Starts the submitted operations, waits until one completes, the backend is woken or
    /// `timeout` expires, and passes the completions on.
    pub(crate) fn wait(&mut self, timeout: Duration) {
        mem::swap(&mut self.submitted, &mut self.relay.queues.lock().submitted);
        self.in_flight += self.submitted.len();
        for (class, tag, op) in self.submitted.drain(..) {
            self.disk.submit(class, tag, op);
        }
        self.disk.wait(Some(timeout));
        self.disk.poll(&mut self.completed);
        if self.completed.is_empty() {
            return;
        }
        self.in_flight -= self.completed.len();
        let mut queues = self.relay.queues.lock();
        for completion in self.completed.drain(..) {
            if let Ok(Done::Opened { file, .. }) = completion.result {
                let descriptor = self.disk.descriptor(file).expect("the file was just opened");
                queues.files.insert(file, descriptor);
            }
            queues.completed.push(completion);
        }
        drop(queues);
        self.relay.completion_arrived.notify_one();
    }
}
