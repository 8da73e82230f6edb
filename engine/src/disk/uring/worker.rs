//! A thread for the steps that block and have no io_uring opcode: a truncation before Linux 6.9,
//! and the release of reserved space on a full disk. It starts when it is first needed.
//!
//! Invariant: a job has dropped its references to files before its result is visible, so that the
//! owner of the operation can close them.

use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SendError, Sender};
use std::thread::{self, JoinHandle};

use parking_lot::Mutex;

use super::in_flight::{Job, Resume};
use crate::disk::data_dir::DataDir;
use crate::disk::signal::Signal;
use crate::disk::signal_mask::block_signals;

/// Runs the jobs of the operations in the ring's table, which their indices identify.
pub(super) struct Worker {
    dir: Arc<DataDir>,
    /// Raised after each job.
    finished: Signal,
    thread: Option<Thread>,
}

struct Thread {
    jobs: Sender<(usize, Job)>,
    /// The mutex only makes the disk `Sync`.
    results: Mutex<Receiver<(usize, Resume)>>,
    handle: JoinHandle<()>,
}

impl Worker {
    pub(super) fn new(dir: Arc<DataDir>, finished: Signal) -> Worker {
        Worker { dir, finished, thread: None }
    }

    /// Queues a job. If the process cannot start a thread, runs the job and returns its result,
    /// because a delay does less harm than a halt.
    pub(super) fn submit(&mut self, index: usize, job: Job) -> Option<Resume> {
        self.thread = self.thread.take().or_else(|| self.start());
        let job = match &self.thread {
            Some(thread) => thread.jobs.send((index, job)).err().map(|SendError((_, job))| job)?,
            None => job,
        };
        Some(job(&self.dir))
    }

    /// Returns the result of a finished job.
    pub(super) fn take_result(&self) -> Option<(usize, Resume)> {
        self.thread.as_ref()?.results.lock().try_recv().ok()
    }

    /// Waits for the queued jobs, and returns the indices of all whose result was not taken.
    pub(super) fn stop(&mut self) -> Vec<usize> {
        let Some(Thread { jobs, results, handle }) = self.thread.take() else { return Vec::new() };
        drop(jobs);
        drop(handle.join());
        results.into_inner().try_iter().map(|(index, _)| index).collect()
    }

    fn start(&self) -> Option<Thread> {
        let (jobs, queue) = mpsc::channel::<(usize, Job)>();
        let (sender, results) = mpsc::channel();
        let (dir, finished) = (Arc::clone(&self.dir), self.finished.clone());
        let work = move || {
            block_signals();
            for (index, job) in queue {
                sender.send((index, job(&dir))).ok();
                finished.raise();
            }
        };
        let handle = thread::Builder::new().name("disk-worker".to_owned()).spawn(work).ok()?;
        Some(Thread { jobs, results: Mutex::new(results), handle })
    }
}
