//! The requests of one connection that have no reply yet.

use std::collections::VecDeque;
use std::sync::Arc;

use engine::Reader;
use protocol::{Error, Operation};
use raft::Micros;
use state::{State, ValueRef};

use crate::clients::Closing;
use crate::queries::{Fetch, Query};
use crate::queue::WatchKey;

/// Which method of the sink receives the result of a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Route {
    Reply,
    /// The request opens a watch stream.
    Stream,
    /// The request is a batched keep-alive, and its ID is the session.
    Touch,
}

/// What a connection remembers of a request until it is answered.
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

    /// Records when the request reached the replica.
    #[inline]
    pub(super) fn since(self, since: Micros) -> PendingRequest {
        PendingRequest { since, ..self }
    }
}

/// What an answer of the replica belongs to.
#[derive(Debug)]
pub(super) enum Slot {
    /// An unused slot in the free list.
    Free { next: usize },
    /// A request whose answer is its reply.
    One(PendingRequest),
    /// Linearizable reads that share one confirmation.
    Reads(Vec<Read>),
    /// A transaction, with the operations from which its reply is built.
    Transaction { pending: PendingRequest, operations: Arc<[Operation]> },
    /// A request that this node's permissions deny. The denial is final only if they have not
    /// changed by the time the node has caught up with the leader.
    Denial {
        pending: PendingRequest,
        error: Box<Error>,
        /// The generation of the permissions that denied the request.
        generation: Option<u64>,
    },
    /// An acquire that may wait for its lock.
    Acquire(PendingRequest),
    /// A read whose values come from disk.
    Fetch { pending: PendingRequest, fetch: Box<Fetch> },
    /// A progress request that awaits its confirmation.
    Progress(PendingRequest),
    /// Watches that share one confirmation.
    Watches(Vec<WatchKey>),
    /// A page of events whose values come from disk.
    WatchFetch { key: WatchKey, fetch: Box<Fetch> },
}

/// A read that has no reply yet.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) pending: PendingRequest,
    pub(super) query: Query,
}

/// The reads that may be answered from the current state.
#[derive(Debug, Default)]
pub(super) struct Confirmed {
    reads: VecDeque<Read>,
    /// The memory that their requests hold.
    pub(super) bytes: u64,
}

impl Confirmed {
    pub(super) fn len(&self) -> usize {
        self.reads.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub(super) fn contains(&self, id: u64) -> bool {
        self.reads.iter().any(|read| read.pending.id == id)
    }

    /// Searches the keys of the gets among the next `reads_max` reads together, and prefetches
    /// their values into the CPU cache.
    pub(super) fn prefetch(&mut self, state: &State, reader: &Reader, reads_max: usize) {
        let keys = self.reads.iter().take(reads_max).filter_map(|read| {
            let Query::Get { key, .. } = &read.query else { return None };
            Some(&key[..])
        });
        let found = state.prefetch(self.len(), keys);
        if found.is_empty() {
            return;
        }
        let gets = self.reads.iter_mut().filter_map(|read| {
            let Query::Get { key, hint, .. } = &mut read.query else { return None };
            Some((key, hint))
        });
        let mut values = Vec::with_capacity(found.len());
        for (found, (key, hint)) in found.into_iter().zip(gets) {
            *hint = found;
            if let Some(item) = state.get_hinted(key, found, state.revision())
                && let ValueRef::At(location) = item.value
            {
                values.push((location, key.len() + item.value_bytes as usize));
            }
        }
        reader.prefetch(&values);
    }

    pub(super) fn push(&mut self, read: Read) {
        self.bytes += read.pending.bytes;
        self.reads.push_back(read);
    }

    pub(super) fn push_front(&mut self, read: Read) {
        self.bytes += read.pending.bytes;
        self.reads.push_front(read);
    }

    pub(super) fn pop(&mut self) -> Option<Read> {
        let read = self.reads.pop_front()?;
        self.bytes -= read.pending.bytes;
        Some(read)
    }
}

/// The requests that the replica has not answered, by slot number, and the totals that the
/// connection's limits apply to.
#[derive(Debug, Default)]
pub(super) struct Inflight {
    slots: Vec<Slot>,
    /// The first slot of the free list; `slots.len()` if the list is empty.
    free: usize,
    /// The requests in flight, which are answered in bounded time.
    pub(super) requests: usize,
    /// The reads among `requests`.
    pub(super) reads: usize,
    /// Long polls that have not waited yet, and confirmed progress requests. They may be held up by
    /// their own client, so they do not count as load on the node.
    pub(super) local: usize,
    /// The size of `requests` and `local`.
    pub(super) bytes: u64,
    /// Blocking acquires, streams and waiting long polls, which have a limit of their own.
    pub(super) waiting: usize,
    /// The streams and long polls among `waiting`.
    pub(super) waiting_watches: usize,
    /// The size of `waiting`.
    pub(super) waiting_bytes: u64,
}

impl Inflight {
    /// Returns the number of the new slot.
    pub(super) fn insert(&mut self, slot: Slot) -> u64 {
        if let Slot::Acquire(pending) = slot {
            self.waiting += 1;
            self.waiting_bytes += pending.bytes;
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
        }
        self.reads -= slot.reads();
        let (requests, bytes) = slot.cost();
        self.requests -= requests;
        self.bytes -= bytes;
        Some(slot)
    }

    /// Counts a watch or a progress request, which is not tracked in a slot, as a waiting request
    /// or as a local one.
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

    /// The request in a slot, or the first of the reads in it.
    pub(super) fn pending(&self, number: u64) -> Option<PendingRequest> {
        match self.slots.get(usize::try_from(number).ok()?)? {
            Slot::Free { .. } | Slot::Watches(_) | Slot::WatchFetch { .. } => None,
            Slot::Reads(reads) => reads.first().map(|read| read.pending),
            Slot::One(pending)
            | Slot::Acquire(pending)
            | Slot::Progress(pending)
            | Slot::Transaction { pending, .. }
            | Slot::Denial { pending, .. }
            | Slot::Fetch { pending, .. } => Some(*pending),
        }
    }

    /// The memory that all these requests hold.
    pub(super) fn held_bytes(&self) -> u64 {
        self.bytes + self.waiting_bytes
    }

    /// The slots whose requests certainly had no effect, given that the replica has ended.
    pub(super) fn without_effect(&self, closing: Closing) -> Vec<u64> {
        let is_certain = |slot: &Slot| match slot {
            Slot::Free { .. } => false,
            Slot::One(_) | Slot::Transaction { .. } | Slot::Acquire(_) => {
                closing == Closing::Stopped
            }
            Slot::Reads(_)
            | Slot::Denial { .. }
            | Slot::Fetch { .. }
            | Slot::Progress(_)
            | Slot::Watches(_)
            | Slot::WatchFetch { .. } => true,
        };
        let certain = (0..).zip(&self.slots).filter(|(_, slot)| is_certain(slot));
        certain.map(|(number, _)| number).collect()
    }
}

impl Slot {
    fn reads(&self) -> usize {
        match self {
            Slot::Reads(reads) => reads.len(),
            Slot::Denial { .. }
            | Slot::Fetch { .. }
            | Slot::Progress(_)
            | Slot::Watches(_)
            | Slot::WatchFetch { .. } => 1,
            Slot::Free { .. } | Slot::One(_) | Slot::Transaction { .. } | Slot::Acquire(_) => 0,
        }
    }

    /// The number and the size of the requests in flight that the slot stands for.
    fn cost(&self) -> (usize, u64) {
        match self {
            Slot::Free { .. } | Slot::Acquire(_) => (0, 0),
            // The slot outlives a canceled watch, so it counts in addition to the watch.
            Slot::Watches(keys) => (1, size_of_val(&keys[..]) as u64),
            Slot::WatchFetch { .. } => (1, 0),
            Slot::One(pending)
            | Slot::Progress(pending)
            | Slot::Transaction { pending, .. }
            | Slot::Denial { pending, .. }
            | Slot::Fetch { pending, .. } => (1, pending.bytes),
            Slot::Reads(reads) => (reads.len(), reads.iter().map(|read| read.pending.bytes).sum()),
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
