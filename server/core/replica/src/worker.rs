//! Moves CPU-heavy jobs, such as encoding a checkpoint, off the replica thread.
//!
//! The replica starts no thread. It queues jobs, and its owner may take the queue to run them on a
//! thread of its own. Otherwise the replica runs them between turns.
//!
//! Invariants:
//! - Jobs run one at a time, in the order in which they were spawned.
//! - A job owns its input, and touches neither the state lock nor the engine.
//! - The maintenance runs after every job, so a component only has to poll its [`Task`] there.

use std::fmt;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use parking_lot::Mutex;

/// A few milliseconds of computation. The thread that runs it must then wake the replica, for
/// example with [`Input::JobFinished`](crate::Input::JobFinished).
pub type Job = Box<dyn FnOnce() + Send>;

/// The handle through which components spawn jobs.
#[derive(Clone, Debug)]
pub(crate) struct Worker(Sender<Job>);

impl Worker {
    /// Creates a worker and the queue of its jobs.
    pub(crate) fn new() -> (Worker, JobQueue) {
        let (sender, receiver) = channel();
        (Worker(sender), JobQueue { receiver: Some(receiver), has_run: false })
    }

    /// Queues `work`. It runs even if the task is dropped.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Task<T> {
        let result = Arc::new(Mutex::new(None));
        let task = Task(Arc::clone(&result));
        let job = move || {
            let value = work();
            *result.lock() = Some(value);
        };
        // The queue closes only when the replica is being dropped.
        drop(self.0.send(Box::new(job)));
        task
    }
}

/// The future result of a job.
pub(crate) struct Task<T>(Arc<Mutex<Option<T>>>);

impl<T> Task<T> {
    /// Whether [`Task::take`] would return the result.
    pub(crate) fn is_finished(&self) -> bool {
        self.0.lock().is_some()
    }

    /// Takes the result if the job has finished.
    pub(crate) fn take(&self) -> Option<T> {
        self.0.lock().take()
    }
}

impl<T> fmt::Debug for Task<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Task").field("is_finished", &self.is_finished()).finish()
    }
}

/// The jobs that the replica runs itself, unless its owner has taken them.
#[derive(Debug)]
pub(crate) struct JobQueue {
    receiver: Option<Receiver<Job>>,
    has_run: bool,
}

impl JobQueue {
    /// Gives up the queue. Returns `None` if that has already happened.
    pub(crate) fn take(&mut self) -> Option<Receiver<Job>> {
        self.receiver.take()
    }

    /// Runs the oldest job, if there is one.
    pub(crate) fn run_next(&mut self) {
        let job = self.receiver.as_ref().and_then(|receiver| receiver.try_recv().ok());
        self.has_run = job.map(|job| job()).is_some();
    }

    /// Whether the last call of [`JobQueue::run_next`] ran a job, so that another turn is due.
    pub(crate) fn is_busy(&self) -> bool {
        self.has_run
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn jobs_run_in_order_and_each_is_followed_by_a_turn() {
        let (worker, mut jobs) = Worker::new();
        let tasks = [1, 2].map(|number| worker.spawn(move || number));
        for expected in [[Some(1), None], [None, Some(2)]] {
            jobs.run_next();
            assert_eq!((tasks.each_ref().map(Task::take), jobs.is_busy()), (expected, true));
        }
        jobs.run_next();
        assert!(!jobs.is_busy());
    }
}
