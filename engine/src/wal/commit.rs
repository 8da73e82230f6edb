//! Group commit: numbers the appended entries, and decides which thread writes them. It does no I/O
//! and knows nothing of the engine.
//!
//! A thread that needs a flush joins a running one that covers its entries, or else the next one.
//! The next flush starts when no other is running, or earlier if
//! [enough](GroupCommit::further_bytes) bytes are queued. The thread that starts it writes all
//! queued entries. The other threads wait for the result, and need no lock to wake up.
//!
//! A caller that must not block only [requests](GroupCommit::request) a flush. The next turn of the
//! engine then takes the entries, by the same rule.
//!
//! Invariant: the thread that has created the next flush starts it, unless another thread does.

use std::mem;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Condvar, Mutex, MutexGuard};
use smallvec::SmallVec;

use super::Error;
use super::durable::{Durable, Role, Waiters};
use crate::segment::run::Run;
use crate::{Options, Position};

/// The term of every entry. Only Raft needs more than one.
pub(super) const TERM: u64 = crate::format::WAL_TERM;

/// The entries of one append.
pub(super) type Runs = SmallVec<Run, 1>;

type Flush = OnceLock<Result<(), Error>>;

pub(super) struct GroupCommit {
    queue: Mutex<Queue>,
    resumed: Condvar,
    waiters: Arc<Waiters>,
    /// Whether a flush of the queued entries was requested. Changed only under the queue's lock.
    is_requested: AtomicBool,
    /// The bounds on [`GroupCommit::further_bytes`].
    further_bytes_min: usize,
    further_bytes_max: usize,
    running_max: usize,
}

#[derive(Default)]
struct Queue {
    runs: Vec<Run>,
    /// The size that `runs` will have in the log.
    bytes: usize,
    /// The sizes of the last two flushes.
    recent_bytes: [usize; 2],
    last: u64,
    /// The flushes in progress, oldest first, each with the index of its last entry.
    running: Vec<(u64, Arc<Flush>)>,
    /// The flush that will take `runs`.
    next: Option<Arc<Flush>>,
    /// Whether `next` has a [`Leader`].
    is_starting: bool,
    /// Whether a request has found enough bytes for a further flush.
    is_request_large: bool,
    /// Whether a [`Pause`] exists.
    is_paused: bool,
}

/// What an append does if the queue is full or paused.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WhenBusy {
    Wait,
    Fail,
}

/// The exclusive right to move the end of the log. Appends wait until it is dropped.
pub(super) struct Pause<'a>(&'a GroupCommit);

/// The right to write a flush. It ends the flush when it is dropped, even by a panic.
pub(super) struct Leader<'a> {
    commit: &'a GroupCommit,
    flush: Arc<Flush>,
    result: Option<Result<(), Error>>,
}

impl GroupCommit {
    /// Creates an empty queue for a log that ends at entry `last`.
    pub(super) fn after(last: u64, options: &Options, waiters: Arc<Waiters>) -> GroupCommit {
        GroupCommit {
            queue: Mutex::new(Queue { last, ..Queue::default() }),
            resumed: Condvar::new(),
            waiters,
            is_requested: AtomicBool::new(false),
            further_bytes_min: options.further_frame_bytes,
            further_bytes_max: options.further_frame_bytes.max(options.frame_bytes_max),
            running_max: options.inflight_frames_max,
        }
    }

    pub(super) fn last(&self) -> u64 {
        self.queue.lock().last
    }

    /// Returns the size that the queued entries will have in the log.
    pub(super) fn queued_bytes(&self) -> usize {
        self.queue.lock().bytes
    }

    /// Drains `runs` into the queue and returns their indices, unless more than `bytes_max` are
    /// queued already.
    ///
    /// If the call fails because of a pause, later requests complete only after that pause. A
    /// caller that retries after each request would otherwise spin.
    pub(super) fn push(
        &self,
        runs: &mut Runs,
        bytes_max: usize,
        when_busy: WhenBusy,
    ) -> Option<RangeInclusive<u64>> {
        let mut queue = match when_busy {
            WhenBusy::Wait => self.lock_unpaused(),
            WhenBusy::Fail => self.queue.lock(),
        };
        if queue.is_paused {
            self.waiters.hold();
            return None;
        }
        if queue.bytes > bytes_max {
            return None;
        }
        let first = queue.last + 1;
        for mut run in runs.drain(..) {
            run.place_at(Position { index: queue.last + 1, term: TERM });
            queue.last = run.last().index;
            queue.bytes += run.body_bytes();
            queue.runs.push(run);
        }
        Some(first..=queue.last)
    }

    /// Requests a flush, and returns its notification. Also returns whether the request needs a
    /// turn of the engine.
    pub(super) fn request(&self) -> (Durable, bool) {
        let mut queue = self.queue.lock();
        // The queue's lock keeps a truncation from changing the last index before it is registered.
        let durable = self.waiters.register(queue.last, Role::Writer);
        let is_first = !self.is_requested.swap(true, Ordering::Relaxed);
        let has_grown = !queue.is_request_large && queue.bytes >= self.further_bytes(&queue, 1);
        queue.is_request_large |= has_grown;
        (durable, is_first || has_grown)
    }

    /// Takes the queued entries if a flush was requested, and may start beside `running` writes.
    ///
    /// Requires: the caller holds the engine's lock, so that the engine gets all entries in order.
    pub(super) fn take_requested(&self, running: usize) -> Option<Vec<Run>> {
        let mut queue = self.is_requested.load(Ordering::Relaxed).then(|| self.queue.lock())?;
        self.may_start(&queue, running).then(|| self.take(&mut queue))
    }

    /// Forgets the request, so that the next one needs a turn again. The entries stay queued.
    pub(super) fn cancel_request(&self) {
        self.clear_request(&mut self.queue.lock());
    }

    /// Makes appends and other pauses wait.
    pub(super) fn pause(&self) -> Pause<'_> {
        self.lock_unpaused().is_paused = true;
        Pause(self)
    }

    /// Waits for a flush that covers entry `index`. If this thread leads that flush, it calls
    /// `write`, which must [take](Leader::take) the entries and return once they are durable.
    pub(super) fn flush(
        &self,
        index: u64,
        write: impl FnOnce(&Leader<'_>) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let mut queue = self.queue.lock();
        if let Some((_, flush)) = queue.running.iter().find(|(last, _)| *last >= index).cloned() {
            drop(queue);
            return flush.wait().clone();
        }
        let is_creator = queue.next.is_none();
        let flush = Arc::clone(queue.next.get_or_insert_default());
        let mut may_start = self.may_start(&queue, queue.running.len());
        if is_creator && !may_start {
            let newest = Arc::clone(&queue.running[queue.running.len() - 1].1);
            MutexGuard::unlocked(&mut queue, || newest.wait());
            may_start = queue.is_next(&flush);
        }
        if !may_start || queue.is_starting {
            drop(queue);
            return flush.wait().clone();
        }
        queue.is_starting = true;
        drop(queue);
        let mut leader = Leader { commit: self, flush, result: None };
        let result = write(&leader);
        leader.result.insert(result).clone()
    }

    fn may_start(&self, queue: &Queue, running: usize) -> bool {
        running == 0
            || (running < self.running_max && queue.bytes >= self.further_bytes(queue, running))
    }

    /// Returns the queued bytes at which a flush starts beside `running` others.
    ///
    /// Two flushes keep the device busy, and each further one costs a device flush. The second one
    /// therefore waits for the mean size of the last two, which divides a steady set of writers
    /// into halves. Any other waits for a whole frame.
    fn further_bytes(&self, queue: &Queue, running: usize) -> usize {
        let mean = usize::midpoint(queue.recent_bytes[0], queue.recent_bytes[1]);
        let wanted = if running == 1 { mean } else { usize::MAX };
        wanted.clamp(self.further_bytes_min, self.further_bytes_max)
    }

    fn lock_unpaused(&self) -> MutexGuard<'_, Queue> {
        let mut queue = self.queue.lock();
        self.resumed.wait_while(&mut queue, |queue| queue.is_paused);
        queue
    }

    fn take(&self, queue: &mut Queue) -> Vec<Run> {
        self.clear_request(queue);
        if !queue.runs.is_empty() {
            queue.recent_bytes = [mem::take(&mut queue.bytes), queue.recent_bytes[0]];
        }
        let room = Vec::with_capacity(queue.runs.len());
        mem::replace(&mut queue.runs, room)
    }

    fn clear_request(&self, queue: &mut Queue) {
        queue.is_request_large = false;
        self.is_requested.store(false, Ordering::Relaxed);
    }
}

impl Pause<'_> {
    /// Takes the queued entries.
    ///
    /// Requires: the caller holds the engine's lock, so that the engine gets all entries in order.
    pub(super) fn take(&self) -> Vec<Run> {
        self.0.take(&mut self.0.queue.lock())
    }

    /// Makes `last` the index of the last entry. No thread sees the old or the new index during
    /// the call of `meanwhile`.
    ///
    /// Requires: no entry is queued.
    pub(super) fn continue_after(&self, last: u64, meanwhile: impl FnOnce()) {
        let mut queue = self.0.queue.lock();
        assert!(queue.runs.is_empty());
        queue.last = last;
        // A flush that has not ended yet does not cover the entries that reuse its indices.
        for (covered, _) in &mut queue.running {
            *covered = last.min(*covered);
        }
        meanwhile();
    }
}

impl Drop for Pause<'_> {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        queue.is_paused = false;
        self.0.waiters.release();
        self.0.resumed.notify_all();
    }
}

impl Queue {
    fn is_next(&self, flush: &Arc<Flush>) -> bool {
        self.next.as_ref().is_some_and(|next| Arc::ptr_eq(next, flush))
    }
}

impl Leader<'_> {
    /// Takes the queued entries.
    ///
    /// Requires: the caller holds the engine's lock, so that the engine gets all entries in order.
    pub(super) fn take(&self) -> Vec<Run> {
        let mut queue = self.commit.queue.lock();
        assert!(queue.is_starting && queue.is_next(&self.flush));
        (queue.next, queue.is_starting) = (None, false);
        let flush = (queue.last, Arc::clone(&self.flush));
        queue.running.push(flush);
        self.commit.take(&mut queue)
    }
}

impl Drop for Leader<'_> {
    fn drop(&mut self) {
        self.commit.queue.lock().running.retain(|(_, flush)| !Arc::ptr_eq(flush, &self.flush));
        self.flush.get_or_init(|| self.result.take().unwrap_or_else(|| Err(Error::panicked())));
    }
}

#[cfg(test)]
mod tests;
