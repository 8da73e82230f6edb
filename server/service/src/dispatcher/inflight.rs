//! Requests that the replica has not answered, by the numbers under which it knows them.

use std::collections::VecDeque;
use std::sync::Arc;

use engine::Reader;
use protocol::{Error, Header, Operation, Watch};
use raft::Micros;
use state::{State, ValueRef};

use crate::clients::Closing;
use crate::queries::{Fetch, Query};

/// What is remembered of a request until it is answered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingRequest {
    pub(crate) request_id: u64,
    /// What it holds in memory.
    pub(crate) bytes: u64,
    /// Its type on the wire.
    pub(crate) kind: u8,
    /// When it had arrived at the replica, once that has answered; see [`ReplyTo::since`](replica::ReplyTo::since).
    pub(crate) since: Micros,
}

impl PendingRequest {
    pub(crate) fn of(header: Header) -> PendingRequest {
        let Header { request_id, body_bytes, kind, .. } = header;
        PendingRequest { request_id, bytes: u64::from(body_bytes), kind, since: Micros(0) }
    }

    /// The replica has answered, and says when it had arrived there.
    pub(crate) fn since(self, since: Micros) -> PendingRequest {
        PendingRequest { since, ..self }
    }
}

/// What an answer of the replica belongs to.
#[derive(Debug)]
pub(crate) enum Slot {
    Free {
        next: usize,
    },
    One(PendingRequest),
    Reads(Vec<Read>),
    /// A transaction, and what its answer is made of.
    Transaction {
        pending: PendingRequest,
        operations: Arc<[Operation]>,
    },
    /// A request that this node's permissions deny. The denial is final only if they have not
    /// changed by the time the node has caught up with the leader.
    Denial {
        pending: PendingRequest,
        error: Box<Error>,
        /// The generation of the permissions that denied it.
        generation: Option<u64>,
    },
    /// An acquire that may wait for its lock.
    Acquire(PendingRequest),
    /// A watch that waits for a change, and may do so for long.
    Watch {
        pending: PendingRequest,
        watch: Box<Watch>,
    },
    /// A read whose values come from the disk.
    Fetch {
        pending: PendingRequest,
        fetch: Box<Fetch>,
    },
}

/// A read that waits for its answer.
#[derive(Debug)]
pub(crate) struct Read {
    pub(crate) pending: PendingRequest,
    pub(crate) query: Query,
}

/// Reads that may be answered, and what their requests hold.
#[derive(Debug, Default)]
pub(crate) struct Confirmed {
    reads: VecDeque<Read>,
    pub(crate) bytes: u64,
}

impl Confirmed {
    pub(crate) fn len(&self) -> usize {
        self.reads.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub(crate) fn front(&self) -> Option<&Read> {
        self.reads.front()
    }

    /// Searches the keys of the gets among the next so many, all at once, and then their values.
    pub(crate) fn warm(&mut self, state: &State, reader: &Reader, reads_max: usize) {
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

    pub(crate) fn push(&mut self, read: Read) {
        self.bytes += read.pending.bytes;
        self.reads.push_back(read);
    }

    pub(crate) fn pop(&mut self) -> Option<Read> {
        let read = self.reads.pop_front()?;
        self.bytes -= read.pending.bytes;
        Some(read)
    }
}

/// Requests in flight, by the number under which the replica knows them.
#[derive(Debug, Default)]
pub(crate) struct Inflight {
    slots: Vec<Slot>,
    free: usize,
    pub(crate) requests: usize,
    /// The reads among them.
    pub(crate) reads: usize,
    pub(crate) bytes: u64,
    /// Acquires that may wait for their locks, and watches that wait for a change: they count apart, or a client that fills its
    /// window with them could not send the release that they wait for.
    pub(crate) waiting: usize,
    pub(crate) waiting_bytes: u64,
}

impl Inflight {
    pub(crate) fn enter(&mut self, slot: Slot) -> u64 {
        if let Slot::Acquire(pending) | Slot::Watch { pending, .. } = slot {
            self.waiting += 1;
            self.waiting_bytes += pending.bytes;
        }
        self.reads += slot.reads();
        let (requests, bytes) = slot.cost();
        self.requests += requests;
        self.bytes += bytes;
        let at = self.free;
        if let Some(free) = self.slots.get_mut(at) {
            let Slot::Free { next } = *free else { unreachable!("the free list is sound") };
            self.free = next;
            *free = slot;
        } else {
            self.slots.push(slot);
            self.free = self.slots.len();
        }
        at as u64
    }

    /// What was asked under this number; of reads that were asked for together the first.
    pub(crate) fn pending(&self, number: u64) -> Option<PendingRequest> {
        match self.slots.get(usize::try_from(number).ok()?)? {
            Slot::Free { .. } => None,
            Slot::Reads(reads) => reads.first().map(|read| read.pending),
            Slot::One(pending)
            | Slot::Acquire(pending)
            | Slot::Transaction { pending, .. }
            | Slot::Denial { pending, .. }
            | Slot::Watch { pending, .. }
            | Slot::Fetch { pending, .. } => Some(*pending),
        }
    }

    /// What all of it holds, in bytes.
    pub(crate) fn held_bytes(&self) -> u64 {
        self.bytes + self.waiting_bytes
    }

    /// How many watches wait for a change.
    pub(crate) fn watches(&self) -> usize {
        self.slots.iter().filter(|slot| matches!(slot, Slot::Watch { .. })).count()
    }

    /// The numbers of those that were certainly not done if they are not answered now.
    pub(crate) fn unanswered(&self, closing: Closing) -> Vec<u64> {
        let is_certain = |slot: &Slot| match slot {
            Slot::Free { .. } => false,
            Slot::One(_) | Slot::Transaction { .. } | Slot::Acquire(_) => {
                closing == Closing::Stopped
            }
            Slot::Reads(_) | Slot::Denial { .. } | Slot::Watch { .. } | Slot::Fetch { .. } => true,
        };
        let certain = (0..).zip(&self.slots).filter(|(_, slot)| is_certain(slot));
        certain.map(|(number, _)| number).collect()
    }

    pub(crate) fn leave(&mut self, number: u64) -> Option<Slot> {
        let at = usize::try_from(number).ok()?;
        let slot = self.slots.get_mut(at).filter(|slot| !matches!(slot, Slot::Free { .. }))?;
        let slot = std::mem::replace(slot, Slot::Free { next: self.free });
        self.free = at;
        if let Slot::Acquire(pending) | Slot::Watch { pending, .. } = slot {
            self.waiting -= 1;
            self.waiting_bytes -= pending.bytes;
        }
        self.reads -= slot.reads();
        let (requests, bytes) = slot.cost();
        self.requests -= requests;
        self.bytes -= bytes;
        Some(slot)
    }
}

impl Slot {
    fn reads(&self) -> usize {
        match self {
            Slot::Reads(reads) => reads.len(),
            Slot::Denial { .. } | Slot::Fetch { .. } => 1,
            Slot::Free { .. }
            | Slot::One(_)
            | Slot::Transaction { .. }
            | Slot::Acquire(_)
            | Slot::Watch { .. } => 0,
        }
    }

    fn cost(&self) -> (usize, u64) {
        match self {
            Slot::Free { .. } | Slot::Acquire(_) | Slot::Watch { .. } => (0, 0),
            Slot::One(pending)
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
        let pending =
            |request_id, bytes| PendingRequest { request_id, bytes, kind: 0, since: Micros(0) };
        let mut inflight = Inflight::default();
        let first = inflight.enter(Slot::One(pending(7, 10)));
        let query = Query::get(Bytes::from_static(b"k"), 0);
        let read =
            |request_id, bytes| Read { pending: pending(request_id, bytes), query: query.clone() };
        let second = inflight.enter(Slot::Reads(vec![read(8, 2), read(9, 3)]));
        assert_eq!((inflight.requests, inflight.reads, inflight.bytes), (3, 2, 15));
        assert!(inflight.leave(first).is_some());
        assert!(inflight.leave(first).is_none());
        assert_eq!(inflight.enter(Slot::One(pending(1, 1))), first);
        assert!(inflight.leave(second).is_some());
        assert_eq!((inflight.requests, inflight.reads, inflight.bytes), (1, 0, 1));
        assert!(inflight.leave(99).is_none());
        let acquire = inflight.enter(Slot::Acquire(pending(5, 40)));
        assert_eq!((inflight.requests, inflight.waiting, inflight.held_bytes()), (1, 1, 41));
        assert!(inflight.leave(acquire).is_some());
        assert_eq!((inflight.waiting, inflight.held_bytes()), (0, 1));
    }
}
