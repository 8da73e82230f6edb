//! Tracks the requests in flight on one connection by request ID.

use std::collections::VecDeque;

/// The kind of a request in flight: an operation or a session keep-alive. Each variant holds the
/// index of the worker's request slot that sent the request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Purpose {
    /// A workload operation, which occupies the given request slot.
    Slot(u32),
    /// A keep-alive for the session of the given request slot. The slot remains free for an
    /// operation.
    KeepAlive(u32),
}

/// A request in flight.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Entry {
    /// The kind of request (operation or keep-alive), and the worker's request slot that sent it.
    pub(super) purpose: Purpose,
    /// The request's scheduled start, in nanoseconds.
    pub(super) start_ns: u64,
    /// The time at which the request was sent, in nanoseconds.
    pub(super) sent_ns: u64,
}

/// The requests in flight on one connection. Request IDs are consecutive, so a request's index in
/// `entries` is its ID minus `oldest`.
#[derive(Debug, Default)]
pub(super) struct Pending {
    oldest: u64,
    entries: VecDeque<Option<Entry>>,
    count: usize,
}

impl Pending {
    /// Adds request `id`. Requires: `id` follows the previous ID, unless no request is in flight.
    pub(super) fn insert(&mut self, id: u64, entry: Entry) {
        if self.entries.is_empty() {
            self.oldest = id;
        }
        assert!(id == self.oldest + self.entries.len() as u64);
        self.entries.push_back(Some(entry));
        self.count += 1;
    }

    /// Removes and returns request `id`, if it is in flight.
    pub(super) fn remove(&mut self, id: u64) -> Option<Entry> {
        let at = usize::try_from(id.checked_sub(self.oldest)?).ok()?;
        let entry = self.entries.get_mut(at)?.take()?;
        self.count -= 1;
        self.pop_completed();
        Some(entry)
    }

    /// Removes and returns the oldest request.
    pub(super) fn pop(&mut self) -> Option<Entry> {
        let entry = self.entries.pop_front()?;
        self.oldest += 1;
        self.pop_completed();
        self.count -= 1;
        Some(entry.expect("the front is in flight"))
    }

    /// Number of requests in flight.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns true if there are no requests in flight.
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The send time of the oldest request in flight, in nanoseconds.
    pub(super) fn oldest_sent_ns(&self) -> Option<u64> {
        let front = self.entries.front()?;
        Some(front.expect("the front is in flight").sent_ns)
    }

    /// Removes completed requests from the front of the queue, so that the first element is always
    /// a request in flight.
    fn pop_completed(&mut self) {
        while self.entries.front().is_some_and(Option::is_none) {
            self.entries.pop_front();
            self.oldest += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(slot: u32) -> Entry {
        Entry { purpose: Purpose::Slot(slot), start_ns: 0, sent_ns: u64::from(slot) }
    }

    #[test]
    fn out_of_order_responses_match_their_requests_once() {
        let mut pending = Pending::default();
        for id in 2..6u32 {
            pending.insert(u64::from(id), entry(id));
        }
        assert_eq!(pending.oldest_sent_ns(), Some(2));
        assert_eq!(pending.remove(4), Some(entry(4)));
        assert_eq!(pending.remove(4), None);
        assert_eq!(pending.remove(2), Some(entry(2)));
        assert_eq!(pending.oldest_sent_ns(), Some(3));
        pending.insert(6, entry(6));
        assert_eq!(pending.len(), 3);
        assert_eq!([pending.remove(1), pending.remove(7), pending.remove(u64::MAX)], [None; 3]);
        assert_eq!([3, 5, 6].map(|id| pending.remove(id)), [3, 5, 6].map(|id| Some(entry(id))));
        assert!(pending.is_empty());
    }

    #[test]
    fn ids_can_restart_after_draining() {
        let mut pending = Pending::default();
        for id in 2..5u32 {
            pending.insert(u64::from(id), entry(id));
        }
        pending.remove(3);
        assert_eq!(
            [pending.pop(), pending.pop(), pending.pop()],
            [Some(entry(2)), Some(entry(4)), None]
        );
        assert_eq!((pending.len(), pending.oldest_sent_ns()), (0, None));
        pending.insert(2, entry(9));
        assert_eq!(pending.remove(2), Some(entry(9)));
    }
}
