//! Tracks the unanswered requests of one connection.

use std::collections::VecDeque;
use std::sync::Arc;

use engine::Reader;
use protocol::{Error, Operation, Tally, Watch};
use raft::Micros;
use state::State;

use crate::api::lease::Stage;
use crate::clients::Closing;
use crate::limits::admission::Claim;
use crate::queue::WatchKey;
use crate::read::{Fetch, KvQuery, Query};
use crate::watch::RunRead;

/// Which [`ReplySink`](crate::ReplySink) method receives the result of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    Reply,
    /// The request opens a watch stream.
    Stream,
}

/// The bookkeeping for one unanswered request.
#[derive(Clone, Copy, Debug)]
pub(super) struct PendingRequest {
    pub(super) id: u64,
    /// The memory that the request holds.
    pub(super) bytes: u64,
    /// The native frame type, for metrics and logs.
    pub(super) kind: u8,
    pub(super) route: Route,
    /// When the request reached the replica; 0 until the replica has answered.
    pub(super) since: Micros,
}

impl PendingRequest {
    #[inline]
    pub(super) fn new(id: u64, bytes: u64, kind: u8, route: Route) -> PendingRequest {
        PendingRequest { id, bytes, kind, route, since: Micros(0) }
    }

    /// Adds the memory of a transaction's decoded operations.
    pub(super) fn holding(self, operations: &[Operation]) -> PendingRequest {
        let decoded = Tally::of(operations).operations * size_of::<Operation>();
        PendingRequest { bytes: self.bytes + decoded as u64, ..self }
    }

    /// Records when the request reached the replica.
    #[inline]
    pub(super) fn since(self, since: Micros) -> PendingRequest {
        PendingRequest { since, ..self }
    }
}

/// An entry in a connection's table of requests to the replica. It records how to handle the
/// replica's answer.
#[derive(Debug)]
pub(super) enum Slot {
    /// An unused table entry. `next` links to the next entry of the free list.
    Free { next: usize },
    /// A request whose reply follows directly from the replica's answer.
    One(PendingRequest),
    /// Linearizable reads that share one read-index confirmation.
    Reads(Vec<Read>),
    /// A transaction, with the operations from which its reply is built.
    Transaction { pending: PendingRequest, operations: Arc<[Operation]>, is_read_only: bool },
    /// An append that requires a last position of `log`.
    AppendAfter { pending: PendingRequest, log: Box<[u8]> },
    /// The append of a Kafka producer's batch.
    Produce(PendingRequest),
    /// A key-value write. `query` is set unless the outcome is the result.
    KvWrite { pending: PendingRequest, query: Option<Box<KvQuery>> },
    /// A request that this node denied with possibly stale permissions. The node first catches up
    /// with the leader. The denial is final only if the permissions are then unchanged.
    Denial {
        pending: PendingRequest,
        error: Box<Error>,
        /// The version of the permissions that denied the request.
        generation: Option<u64>,
    },
    /// A change of a quota, with its description for the audit log.
    Quota { pending: PendingRequest, change: Box<str> },
    /// A step of a lease operation.
    Lease { pending: PendingRequest, stage: Stage },
    /// A step of an operation on the znode tree.
    Znode { pending: PendingRequest, stage: ZnodeStage },
    /// A lock acquisition that may block until the lock is free.
    Acquire(PendingRequest),
    /// A read whose values come from disk.
    Fetch { waiter: Waiter, fetch: Box<Fetch> },
    /// A watch that waits for a run of the feed, with the memory that is reserved for its page.
    Run { key: WatchKey, run: Arc<RunRead>, bytes: usize },
    /// A watch progress request that awaits its read-index confirmation.
    Progress(PendingRequest),
    /// A local watch that is opened once this node has caught up with the leader.
    LocalWatch { pending: PendingRequest, watch: Box<Watch> },
    /// A read-index confirmation that is shared by several watches.
    Watches(Vec<WatchKey>),
}

/// What waits for values from disk.
#[derive(Clone, Copy, Debug)]
pub(super) enum Waiter {
    Request(PendingRequest),
    Watch(WatchKey),
}

/// What an operation on the znode tree is waiting for.
#[derive(Debug)]
pub(super) enum ZnodeStage {
    /// The outcome of a session command, or the result of a keep-alive.
    Session,
    /// The outcome of a write.
    Write,
    /// The read-index confirmation for these reads.
    Read(Vec<znode::Read>),
}

/// A read that has no reply yet.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) pending: PendingRequest,
    pub(super) query: Query,
}

/// A queue of reads that need no further confirmation, and may be answered from the current state.
#[derive(Debug, Default)]
pub(super) struct Confirmed {
    reads: VecDeque<Read>,
    /// The memory that the queued reads hold.
    pub(super) bytes: u64,
    /// The memory of the partial results of the queued reads.
    pub(super) result_bytes: usize,
}

impl Confirmed {
    pub(super) fn len(&self) -> usize {
        self.reads.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// The memory of the queue itself.
    pub(super) fn table_bytes(&self) -> usize {
        self.reads.capacity() * size_of::<Read>()
    }

    /// For the gets among the next `reads_max` reads, looks up the keys in one batch and prefetches
    /// the values into the CPU cache.
    pub(super) fn prefetch(&mut self, state: &State, reader: &Reader, reads_max: usize) {
        let keys = self.reads.iter().take(reads_max).filter_map(|read| read.query.current_key());
        let found = state.prefetch(self.len(), keys);
        if found.is_empty() {
            return;
        }
        let queries = self.reads.iter_mut().map(|read| &mut read.query);
        let gets = queries.filter_map(|query| Some((query.current_key()?.len(), query)));
        let mut values = Vec::with_capacity(found.len());
        for (found, (key_bytes, query)) in found.into_iter().zip(gets) {
            if let Query::Get { hint, .. } | Query::KvGet { hint, .. } = query {
                *hint = found;
            }
            values.extend(state.prefetch_value(found).map(|(at, bytes)| (at, key_bytes + bytes)));
        }
        reader.prefetch(&values);
    }

    pub(super) fn push(&mut self, read: Read) {
        self.bytes += read.pending.bytes;
        self.result_bytes += read.query.result_bytes();
        self.reads.push_back(read);
    }

    pub(super) fn push_front(&mut self, read: Read) {
        self.bytes += read.pending.bytes;
        self.result_bytes += read.query.result_bytes();
        self.reads.push_front(read);
    }

    pub(super) fn pop(&mut self) -> Option<Read> {
        let Some(read) = self.reads.pop_front() else {
            assert!(self.bytes == 0 && self.result_bytes == 0, "an empty queue holds no memory");
            return None;
        };
        self.bytes -= read.pending.bytes;
        self.result_bytes -= read.query.result_bytes();
        Some(read)
    }
}

/// The table of one connection's requests that await an answer from the replica. A request is
/// identified by its index in the table (its slot number). The struct also keeps the totals for
/// enforcing the connection's limits.
#[derive(Debug, Default)]
pub(super) struct Inflight {
    slots: Vec<Slot>,
    /// The first slot of the free list; `slots.len()` if the list is empty.
    free: usize,
    /// The number of requests that await an answer from the replica. Blocking lock acquisitions and
    /// waiting watches are excluded, because they may wait indefinitely.
    pub(super) requests: usize,
    /// How many of the requests counted in `requests` are reads.
    pub(super) reads: usize,
    /// How many of the requests counted in `requests` are read-only transactions in the log.
    logged_reads: usize,
    /// The memory reserved for values that are being read from disk.
    pub(super) fetch_bytes: usize,
    /// The memory of the partial results that wait for values from disk.
    pub(super) result_bytes: usize,
    /// The number of requests that wait inside the connection instead of at the replica. These are
    /// long polls that are not yet waiting for changes, and confirmed watch progress requests. A
    /// slow client can delay them, so they do not count as load on the node.
    pub(super) local: usize,
    /// The total size of the requests counted in `requests` and `local`.
    pub(super) bytes: u64,
    /// The number of blocking lock acquires, watch streams and waiting long polls. They may wait
    /// indefinitely, so they have a separate limit.
    pub(super) waiting: usize,
    /// How many of the requests counted in `waiting` are watch streams or long polls.
    pub(super) waiting_watches: usize,
    /// The total size of the requests counted in `waiting`.
    pub(super) waiting_bytes: u64,
    /// The connection's claim on a full read queue.
    pub(super) claim: Option<Claim>,
}

impl Inflight {
    /// Stores a request to the replica, and returns the slot number that identifies its answer.
    pub(super) fn insert(&mut self, slot: Slot) -> u64 {
        if let Slot::Acquire(pending) = slot {
            self.waiting += 1;
            self.waiting_bytes += pending.bytes;
        } else if let Slot::Fetch { fetch, .. } = &slot {
            self.fetch_bytes += fetch.bytes();
            self.result_bytes += fetch.result_bytes();
        } else if let Slot::Run { bytes, .. } = slot {
            self.fetch_bytes += bytes;
        } else if let Slot::Transaction { is_read_only: true, .. } = slot {
            self.logged_reads += 1;
        }
        self.reads += slot.reads();
        let (requests, bytes) = slot.cost();
        self.requests += requests;
        self.bytes += bytes;
        let at = self.free;
        if let Some(free) = self.slots.get_mut(at) {
            let Slot::Free { next } = *free else { unreachable!("the free list has free slots") };
            self.free = next;
            *free = slot;
        } else {
            self.slots.push(slot);
            self.free = self.slots.len();
        }
        at as u64
    }

    pub(super) fn remove(&mut self, number: u64) -> Option<Slot> {
        let at = usize::try_from(number).ok()?;
        let slot = self.slots.get_mut(at).filter(|slot| !matches!(slot, Slot::Free { .. }))?;
        let slot = std::mem::replace(slot, Slot::Free { next: self.free });
        self.free = at;
        if let Slot::Acquire(pending) = slot {
            self.waiting -= 1;
            self.waiting_bytes -= pending.bytes;
        } else if let Slot::Fetch { fetch, .. } = &slot {
            self.fetch_bytes -= fetch.bytes();
            self.result_bytes -= fetch.result_bytes();
        } else if let Slot::Run { bytes, .. } = slot {
            self.fetch_bytes -= bytes;
        } else if let Slot::Transaction { is_read_only: true, .. } = slot {
            self.logged_reads -= 1;
        }
        self.reads -= slot.reads();
        let (requests, bytes) = slot.cost();
        self.requests -= requests;
        self.bytes -= bytes;
        assert!(self.reads <= self.requests, "every read is a request");
        assert!(self.reads > 0 || self.fetch_bytes == 0, "only a read reserves memory for values");
        if self.reads == 0 {
            self.claim = None;
        }
        Some(slot)
    }

    /// Returns whether a request other than a read or a watch is unanswered. Besides writes, that
    /// includes keep-alives and status requests.
    pub(super) fn has_non_reads(&self) -> bool {
        self.requests > self.reads + self.logged_reads || self.waiting > self.waiting_watches
    }

    /// Counts a watch or a progress request, which has no entry in `slots`. It is added to
    /// `waiting` if `is_waiting` is true, and to `local` otherwise.
    pub(super) fn add_untracked(&mut self, bytes: u64, is_waiting: bool) {
        if is_waiting {
            self.waiting += 1;
            self.waiting_watches += 1;
            self.waiting_bytes += bytes;
        } else {
            self.local += 1;
            self.bytes += bytes;
        }
    }

    /// Reverses [`Inflight::add_untracked`].
    pub(super) fn remove_untracked(&mut self, bytes: u64, is_waiting: bool) {
        if is_waiting {
            self.waiting -= 1;
            self.waiting_watches -= 1;
            self.waiting_bytes -= bytes;
        } else {
            self.local -= 1;
            self.bytes -= bytes;
        }
    }

    /// Returns the request with this slot number. For a batch of reads, returns the first read.
    pub(super) fn pending(&self, number: u64) -> Option<PendingRequest> {
        self.slots.get(usize::try_from(number).ok()?)?.pending()
    }

    /// Returns the blocking lock acquisitions.
    pub(super) fn acquisitions(&self) -> Vec<PendingRequest> {
        let acquisitions = self.slots.iter().filter(|slot| matches!(slot, Slot::Acquire(_)));
        acquisitions.filter_map(Slot::pending).collect()
    }

    /// The memory of the table itself.
    pub(super) fn table_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Slot>()
    }

    /// Frees the table if no slot is in use.
    pub(super) fn shrink(&mut self) {
        if self.requests == 0 && self.waiting == self.waiting_watches {
            (self.slots, self.free) = (Vec::new(), 0);
        }
    }

    /// The memory that all unanswered requests hold, including those that wait indefinitely.
    pub(super) fn held_bytes(&self) -> u64 {
        self.bytes + self.waiting_bytes
    }

    /// Returns the table indexes of the requests that certainly had no effect when the replica
    /// ended. `closing` states whether the replica stopped cleanly or failed.
    pub(super) fn without_effect(&self, closing: Closing) -> Vec<u64> {
        let is_certain = |slot: &Slot| {
            slot.reads() > 0 || closing == Closing::Stopped && !matches!(slot, Slot::Free { .. })
        };
        let certain = (0..).zip(&self.slots).filter(|(_, slot)| is_certain(slot));
        certain.map(|(number, _)| number).collect()
    }
}

impl Slot {
    /// Returns the client's request. For a batch of reads, returns the first read.
    #[inline]
    fn pending(&self) -> Option<PendingRequest> {
        match self {
            Slot::Free { .. }
            | Slot::Watches(_)
            | Slot::Run { .. }
            | Slot::Fetch { waiter: Waiter::Watch(_), .. } => None,
            Slot::Reads(reads) => reads.first().map(|read| read.pending),
            Slot::One(pending)
            | Slot::Acquire(pending)
            | Slot::Progress(pending)
            | Slot::LocalWatch { pending, .. }
            | Slot::Transaction { pending, .. }
            | Slot::KvWrite { pending, .. }
            | Slot::Denial { pending, .. }
            | Slot::Quota { pending, .. }
            | Slot::AppendAfter { pending, .. }
            | Slot::Produce(pending)
            | Slot::Lease { pending, .. }
            | Slot::Znode { pending, .. }
            | Slot::Fetch { waiter: Waiter::Request(pending), .. } => Some(*pending),
        }
    }

    /// Returns how many requests without an effect the slot holds.
    fn reads(&self) -> usize {
        match self {
            Slot::Reads(reads) => reads.len(),
            Slot::Denial { .. }
            | Slot::Znode { stage: ZnodeStage::Read(_), .. }
            | Slot::Fetch { .. }
            | Slot::Run { .. }
            | Slot::Progress(_)
            | Slot::LocalWatch { .. }
            | Slot::Watches(_) => 1,
            Slot::Free { .. }
            | Slot::One(_)
            | Slot::Transaction { .. }
            | Slot::Quota { .. }
            | Slot::AppendAfter { .. }
            | Slot::Produce(_)
            | Slot::Lease { .. }
            | Slot::Znode { .. }
            | Slot::KvWrite { .. }
            | Slot::Acquire(_) => 0,
        }
    }

    /// Returns how many in-flight requests, and how many bytes, this entry counts against the
    /// connection's limits.
    #[expect(clippy::wildcard_enum_match_arm, reason = "any other slot is one request")]
    fn cost(&self) -> (usize, u64) {
        match self {
            Slot::Free { .. } | Slot::Acquire(_) => (0, 0),
            // A read-index confirmation for watches stays in flight even if those watches are
            // canceled, so it counts as a separate request.
            Slot::Watches(keys) => (1, size_of_val(&keys[..]) as u64),
            Slot::Reads(reads) => (reads.len(), reads.iter().map(|read| read.pending.bytes).sum()),
            _ => (1, self.pending().map_or(0, |pending| pending.bytes)),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn slots_are_reused_and_their_cost_is_returned() {
        let pending = |request_id, bytes| PendingRequest::new(request_id, bytes, 0, Route::Reply);
        let mut inflight = Inflight::default();
        let first = inflight.insert(Slot::One(pending(7, 10)));
        let query = Query::get(Bytes::from_static(b"k"), 0);
        let read =
            |request_id, bytes| Read { pending: pending(request_id, bytes), query: query.clone() };
        let second = inflight.insert(Slot::Reads(vec![read(8, 2), read(9, 3)]));
        assert_eq!((inflight.requests, inflight.reads, inflight.bytes), (3, 2, 15));
        assert!(inflight.remove(first).is_some());
        assert!(inflight.remove(first).is_none());
        assert_eq!(inflight.insert(Slot::One(pending(1, 1))), first);
        assert!(inflight.remove(second).is_some());
        assert_eq!((inflight.requests, inflight.reads, inflight.bytes), (1, 0, 1));
        assert!(inflight.remove(99).is_none());
        let acquire = inflight.insert(Slot::Acquire(pending(5, 40)));
        assert_eq!((inflight.requests, inflight.waiting, inflight.held_bytes()), (1, 1, 41));
        assert!(inflight.remove(acquire).is_some());
        assert_eq!((inflight.waiting, inflight.held_bytes()), (0, 1));
    }
}
