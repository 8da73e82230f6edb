//! Group commit for blocking threads: numbers the appended entries, and decides which thread writes
//! them. It does no I/O and knows nothing of the engine.
//!
//! A thread that needs a flush joins a running one that covers its entries, or else the next one.
//! The next flush starts when no other is running, or earlier if enough bytes are queued, as the
//! engine's frames do. The thread that starts it writes all queued entries. The other threads wait
//! for the result, and need no lock to wake up.
//!
//! Invariant: the thread that has created the next flush starts it, unless another thread does.

use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

use bytes::BytesMut;
use parking_lot::{Mutex, MutexGuard};

use super::Error;
use crate::segment::frame::record_bytes;
use crate::{Entry, Options};

/// The term of every entry. Only Raft needs more than one.
pub(super) const TERM: u64 = 1;
/// Payloads are copied into shared allocations of this size.
const ARENA_BYTES: usize = 64 << 10;

type Flush = OnceLock<Result<(), Error>>;

pub(super) struct GroupCommit {
    queue: Mutex<Queue>,
    /// A flush starts beside others if this many bytes are queued, and fewer than `running_max`
    /// run.
    further_bytes: usize,
    running_max: usize,
}

#[derive(Default)]
struct Queue {
    entries: Vec<Entry>,
    /// The size that `entries` will have in the log.
    bytes: usize,
    arena: BytesMut,
    last: u64,
    /// The flushes in progress, oldest first, each with the index of its last entry.
    running: Vec<(u64, Arc<Flush>)>,
    /// The flush that will take `entries`.
    next: Option<Arc<Flush>>,
    /// Whether `next` has a [`Leader`].
    is_starting: bool,
}

/// The right to write a flush. It ends the flush when it is dropped, even by a panic.
pub(super) struct Leader<'a> {
    queue: &'a Mutex<Queue>,
    flush: Arc<Flush>,
    result: Option<Result<(), Error>>,
}

impl GroupCommit {
    /// Creates an empty queue for a log that ends at entry `last`.
    pub(super) fn after(last: u64, options: &Options) -> GroupCommit {
        GroupCommit {
            queue: Mutex::new(Queue { last, ..Queue::default() }),
            further_bytes: options.further_frame_bytes,
            running_max: options.inflight_frames_max,
        }
    }

    pub(super) fn last(&self) -> u64 {
        self.queue.lock().last
    }

    /// Queues entries and returns their indices, unless more than `bytes_max` are queued already.
    pub(super) fn push(
        &self,
        payloads: &[impl AsRef<[u8]>],
        bytes_max: usize,
    ) -> Option<RangeInclusive<u64>> {
        let mut queue = self.queue.lock();
        let Queue { entries, bytes, arena, last, .. } = &mut *queue;
        if *bytes > bytes_max {
            return None;
        }
        let first = *last + 1;
        for payload in payloads.iter().map(AsRef::as_ref) {
            if arena.capacity() < payload.len() {
                *arena = BytesMut::with_capacity(payload.len().max(ARENA_BYTES));
            }
            arena.extend_from_slice(payload);
            *bytes += record_bytes(payload.len());
            *last += 1;
            entries.push(Entry {
                index: *last,
                term: TERM,
                kind: 0,
                payload: arena.split().freeze(),
            });
        }
        Some(first..=*last)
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
        let mut may_start = queue.running.is_empty()
            || (queue.bytes >= self.further_bytes && queue.running.len() < self.running_max);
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
        let mut leader = Leader { queue: &self.queue, flush, result: None };
        let result = write(&leader);
        leader.result.insert(result).clone()
    }
}

impl Queue {
    fn is_next(&self, flush: &Arc<Flush>) -> bool {
        self.next.as_ref().is_some_and(|next| Arc::ptr_eq(next, flush))
    }
}

impl Leader<'_> {
    /// Takes the queued entries, and returns them with the index of the log's last entry.
    ///
    /// Requires: the caller holds the engine's lock, so that the engine gets all entries in order.
    pub(super) fn take(&self) -> (Vec<Entry>, u64) {
        let mut queue = self.queue.lock();
        assert!(queue.is_starting && queue.is_next(&self.flush));
        let (last, room) = (queue.last, Vec::with_capacity(queue.entries.len()));
        (queue.next, queue.is_starting, queue.bytes) = (None, false, 0);
        queue.running.push((last, Arc::clone(&self.flush)));
        (std::mem::replace(&mut queue.entries, room), last)
    }
}

impl Drop for Leader<'_> {
    fn drop(&mut self) {
        self.queue.lock().running.retain(|(_, flush)| !Arc::ptr_eq(flush, &self.flush));
        self.flush.get_or_init(|| self.result.take().unwrap_or_else(|| Err(Error::panicked())));
    }
}

#[cfg(test)]
mod tests;
