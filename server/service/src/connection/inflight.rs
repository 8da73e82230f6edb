//! Requests that the replica has not answered, by the numbers under which it knows them.

use std::collections::VecDeque;
use std::sync::Arc;

use engine::Reader;
use protocol::{Error, Header, Operation, Watch};
use raft::Micros;
use state::{State, ValueRef};

use crate::edge::Closing;
use crate::queries::{Fetch, Query};

/// What is remembered of a request until it is answered.
#[derive(Clone, Copy, Debug)]
pub(super) struct Asked {
    pub(super) request_id: u64,
    /// What it holds in memory.
    pub(super) bytes: u64,
    /// Its type on the wire.
    pub(super) kind: u8,
    /// When it had arrived at the replica, once that has answered; see [`ReplyTo::since`](replica::ReplyTo::since).
    pub(super) since: Micros,
}

impl Asked {
    pub(super) fn of(header: Header) -> Asked {
        let Header { request_id, body_bytes, kind, .. } = header;
        Asked { request_id, bytes: u64::from(body_bytes), kind, since: Micros(0) }
    }

    /// The replica has answered, and says when it had arrived there.
    pub(super) fn since(self, since: Micros) -> Asked {
        Asked { since, ..self }
    }
}

/// What an answer of the replica belongs to.
#[derive(Debug)]
pub(super) enum Slot {
    Free {
        next: usize,
    },
    One(Asked),
    Reads(Vec<Read>),
    /// A transaction, and what its answer is made of.
    Transaction {
        asked: Asked,
        operations: Arc<[Operation]>,
    },
    /// A request that this node's permissions deny. The denial is final only if they have not
    /// changed by the time the node has caught up with the leader.
    Denial {
        asked: Asked,
        error: Box<Error>,
        /// The generation of the permissions that denied it.
        generation: Option<u64>,
    },
    /// An acquire that may wait for its lock.
    Acquire(Asked),
    /// A watch that waits for a change, and may do so for long.
    Watch {
        asked: Asked,
        watch: Box<Watch>,
    },
    /// A read whose values come from the disk.
    Fetch {
        asked: Asked,
        fetch: Box<Fetch>,
    },
}

/// A read that waits for its answer.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) asked: Asked,
    pub(super) query: Query,
}

/// Reads that may be answered, and what their requests hold.
#[derive(Debug, Default)]
pub(super) struct Confirmed {
    reads: VecDeque<Read>,
    pub(super) bytes: u64,
}

impl Confirmed {
    pub(super) fn len(&self) -> usize {
        self.reads.len()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub(super) fn front(&self) -> Option<&Read> {
        self.reads.front()
    }

    /// Searches the keys of the gets among the next so many, all at once, and then their values.
    pub(super) fn warm(&mut self, state: &State, reader: &Reader, reads_max: usize) {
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
        self.bytes += read.asked.bytes;
        self.reads.push_back(read);
    }

    pub(super) fn pop(&mut self) -> Option<Read> {
        let read = self.reads.pop_front()?;
        self.bytes -= read.asked.bytes;
        Some(read)
    }
}

/// Requests in flight, by the number under which the replica knows them.
#[derive(Debug, Default)]
pub(super) struct Inflight {
    slots: Vec<Slot>,
    free: usize,
    pub(super) requests: usize,
    /// The reads among them.
    pub(super) reads: usize,
    pub(super) bytes: u64,
    /// Acquires that may wait for their locks, and watches that wait for a change: they count apart, or a client that fills its
    /// window with them could not send the release that they wait for.
    pub(super) waiting: usize,
    pub(super) waiting_bytes: u64,
}

impl Inflight {
    pub(super) fn enter(&mut self, slot: Slot) -> u64 {
        if let Slot::Acquire(asked) | Slot::Watch { asked, .. } = slot {
            self.waiting += 1;
            self.waiting_bytes += asked.bytes;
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
    pub(super) fn asked(&self, number: u64) -> Option<Asked> {
        match self.slots.get(usize::try_from(number).ok()?)? {
            Slot::Free { .. } => None,
            Slot::Reads(reads) => reads.first().map(|read| read.asked),
            Slot::One(asked)
            | Slot::Acquire(asked)
            | Slot::Transaction { asked, .. }
            | Slot::Denial { asked, .. }
            | Slot::Watch { asked, .. }
            | Slot::Fetch { asked, .. } => Some(*asked),
        }
    }

    /// What all of it holds, in bytes.
    pub(super) fn held_bytes(&self) -> u64 {
        self.bytes + self.waiting_bytes
    }

    /// How many watches wait for a change.
    pub(super) fn watches(&self) -> usize {
        self.slots.iter().filter(|slot| matches!(slot, Slot::Watch { .. })).count()
    }

    /// The numbers of those that were certainly not done if they are not answered now.
    pub(super) fn unanswered(&self, closing: Closing) -> Vec<u64> {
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

    pub(super) fn leave(&mut self, number: u64) -> Option<Slot> {
        let at = usize::try_from(number).ok()?;
        let slot = self.slots.get_mut(at).filter(|slot| !matches!(slot, Slot::Free { .. }))?;
        let slot = std::mem::replace(slot, Slot::Free { next: self.free });
        self.free = at;
        if let Slot::Acquire(asked) | Slot::Watch { asked, .. } = slot {
            self.waiting -= 1;
            self.waiting_bytes -= asked.bytes;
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
            Slot::One(asked)
            | Slot::Transaction { asked, .. }
            | Slot::Denial { asked, .. }
            | Slot::Fetch { asked, .. } => (1, asked.bytes),
            Slot::Reads(reads) => (reads.len(), reads.iter().map(|read| read.asked.bytes).sum()),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn slots_are_reused_and_their_cost_is_returned() {
        let asked = |request_id, bytes| Asked { request_id, bytes, kind: 0, since: Micros(0) };
        let mut inflight = Inflight::default();
        let first = inflight.enter(Slot::One(asked(7, 10)));
        let query = Query::get(Bytes::from_static(b"k"), 0);
        let read =
            |request_id, bytes| Read { asked: asked(request_id, bytes), query: query.clone() };
        let second = inflight.enter(Slot::Reads(vec![read(8, 2), read(9, 3)]));
        assert_eq!((inflight.requests, inflight.reads, inflight.bytes), (3, 2, 15));
        assert!(inflight.leave(first).is_some());
        assert!(inflight.leave(first).is_none());
        assert_eq!(inflight.enter(Slot::One(asked(1, 1))), first);
        assert!(inflight.leave(second).is_some());
        assert_eq!((inflight.requests, inflight.reads, inflight.bytes), (1, 0, 1));
        assert!(inflight.leave(99).is_none());
        let acquire = inflight.enter(Slot::Acquire(asked(5, 40)));
        assert_eq!((inflight.requests, inflight.waiting, inflight.held_bytes()), (1, 1, 41));
        assert!(inflight.leave(acquire).is_some());
        assert_eq!((inflight.waiting, inflight.held_bytes()), (0, 1));
    }
}
