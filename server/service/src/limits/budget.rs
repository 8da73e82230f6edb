//! The memory budget that all clients of a node share. It covers connections, partly received and
//! in-flight requests, and unsent replies.
//!
//! Large requests are rejected first, so that heavy clients leave memory for light ones.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Largest request or reply that counts as small and may use the reserved part of the budget.
pub const SMALL_BYTES: usize = 64 << 10;

/// Estimated memory of an idle connection.
const CONNECTION_BYTES: u64 = 16 << 10;

/// A connection updates the node-wide memory counter only when its usage has changed by at least
/// this many bytes. This limits contention on the counter.
const GRANULARITY_BYTES: u64 = 4 << 10;

/// The kind of work that a request needs. Each kind has a separate limit, because read and write
/// throughput can differ widely.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Work {
    /// A query of the state.
    Read,
    /// A request that goes through the Raft log.
    Write,
}

impl Work {
    /// Both kinds of work, reads and writes, in discriminant order.
    pub const ALL: [Work; 2] = [Work::Read, Work::Write];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Work::Read => "reads",
            Work::Write => "writes",
        }
    }
}

/// Accounts for the memory and the pending requests of all clients of a process.
#[derive(Debug)]
pub struct Budget {
    bytes_max: u64,
    held: AtomicU64,
    connections: AtomicU64,
    /// Requests waiting for the replica, indexed by [`Work`].
    waiting: [AtomicU64; 2],
    /// The number of requests whose replies are deferred until the client has read its earlier
    /// replies.
    deferred: AtomicU64,
    /// The most requests that may wait for the replica, indexed by [`Work`]. Set by
    /// [`admission`](super::admission).
    waiting_max: [AtomicU64; 2],
}

impl Budget {
    /// Default size of the budget.
    pub const BYTES_MAX_DEFAULT: u64 = 512 << 20;

    /// Creates a budget of `bytes_max` bytes.
    pub fn new(bytes_max: u64) -> Budget {
        let [held, connections, deferred] = [0; 3].map(AtomicU64::new);
        let (waiting, waiting_max) =
            ([0; 2].map(AtomicU64::new), [u64::MAX; 2].map(AtomicU64::new));
        Budget { bytes_max, held, connections, waiting, deferred, waiting_max }
    }

    /// Returns the bytes in use. The fixed cost of connections is capped at half of the budget, so
    /// that memory remains for their requests.
    #[inline]
    pub fn held_bytes(&self) -> u64 {
        let connections = self.connections.load(Ordering::Relaxed) * CONNECTION_BYTES;
        self.held.load(Ordering::Relaxed) + connections.min(self.bytes_max / 2)
    }

    /// Returns the size of the budget in bytes.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// Charges the fixed memory cost of one connection to the budget until the returned guard is
    /// dropped.
    pub fn connection(self: &Arc<Self>) -> ConnectionGuard {
        self.connections.fetch_add(1, Ordering::Relaxed);
        ConnectionGuard(Arc::clone(self))
    }

    /// Returns the number of unanswered requests.
    pub fn requests(&self) -> u64 {
        let waiting: u64 = Work::ALL.into_iter().map(|work| self.waiting(work)).sum();
        waiting + self.deferred.load(Ordering::Relaxed)
    }

    /// Returns the number of requests of one kind that wait for the replica. Requests blocked by a
    /// slow client do not count.
    pub fn waiting(&self, work: Work) -> u64 {
        self.waiting[work as usize].load(Ordering::Relaxed)
    }

    /// Sets the limit on waiting requests of one kind.
    pub fn set_waiting_max(&self, work: Work, waiting_max: u64) {
        self.waiting_max[work as usize].store(waiting_max, Ordering::Relaxed);
    }
}

/// Guard that charges the fixed cost of one connection to the budget.
#[derive(Debug)]
pub struct ConnectionGuard(Arc<Budget>);

impl Drop for ConnectionGuard {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The part of the memory budget that a front end holds for the buffers of one connection, in
/// addition to the fixed cost of that connection. Dropping the reservation releases the memory.
#[derive(Debug)]
pub struct Reservation {
    share: BudgetShare,
    _connection: ConnectionGuard,
}

impl Reservation {
    /// Charges a connection to `budget`, without any buffers yet.
    pub fn new(budget: &Arc<Budget>) -> Reservation {
        Reservation {
            share: BudgetShare::new(Arc::clone(budget)),
            _connection: budget.connection(),
        }
    }

    /// Sets the number of bytes that the front end holds.
    pub fn hold(&mut self, bytes: usize) {
        self.share.hold(bytes);
    }

    /// Returns whether the budget has room for another buffer of this size.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.share.has_room(bytes)
    }

    /// Returns whether memory is so short that only small requests and replies fit.
    pub fn is_nearly_full(&self) -> bool {
        self.share.is_nearly_full()
    }
}

/// One connection's share of the budget, released on drop.
#[derive(Debug)]
pub struct BudgetShare {
    budget: Arc<Budget>,
    held: u64,
    waiting: [u64; 2],
    deferred: u64,
}

impl BudgetShare {
    /// Creates an empty share of `budget`.
    pub fn new(budget: Arc<Budget>) -> BudgetShare {
        BudgetShare { budget, held: 0, waiting: [0; 2], deferred: 0 }
    }

    /// Sets the number of bytes that the connection holds.
    #[inline]
    pub fn hold(&mut self, bytes: usize) {
        let bytes = bytes as u64;
        if bytes.abs_diff(self.held) < GRANULARITY_BYTES && bytes > 0 {
            return;
        }
        if bytes > self.held {
            self.budget.held.fetch_add(bytes - self.held, Ordering::Relaxed);
        } else {
            self.budget.held.fetch_sub(self.held - bytes, Ordering::Relaxed);
        }
        self.held = bytes;
    }

    /// Reports this connection's request counts to the node's budget. `waiting` counts the reads
    /// and the writes that wait for the replica. `deferred` counts the requests whose replies wait
    /// until the client reads earlier replies.
    #[inline]
    pub fn count(&mut self, waiting: [usize; 2], deferred: usize) {
        for (work, waiting) in waiting.into_iter().enumerate() {
            count(&self.budget.waiting[work], &mut self.waiting[work], waiting as u64);
        }
        count(&self.budget.deferred, &mut self.deferred, deferred as u64);
    }

    /// See [`Budget::requests`].
    pub fn node_requests(&self) -> u64 {
        self.budget.requests()
    }

    /// Returns true if the node has reached its limit on queued reads or writes, as selected by
    /// `work`. `waiting` is this connection's current number of such requests.
    #[inline]
    pub fn is_queue_full(&self, work: Work, waiting: usize) -> bool {
        let others = self.budget.waiting(work).saturating_sub(self.waiting[work as usize]);
        let limit = self.budget.waiting_max[work as usize].load(Ordering::Relaxed);
        others + waiting as u64 >= limit
    }

    /// Returns whether the connection holds any bytes.
    pub fn is_held(&self) -> bool {
        self.held > 0
    }

    /// Returns whether `bytes` more bytes fit. The last eighth of the budget is reserved for small
    /// requests and replies.
    #[inline]
    pub fn has_room(&self, bytes: usize) -> bool {
        let bytes_max = self.budget.bytes_max;
        let reserve = if bytes > SMALL_BYTES { bytes_max / 8 } else { 0 };
        self.budget.held_bytes().saturating_add(bytes as u64) <= bytes_max - reserve
    }

    /// Returns whether memory is so short that only small requests and replies fit.
    #[inline]
    pub fn is_nearly_full(&self) -> bool {
        !self.has_room(SMALL_BYTES + 1)
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.hold(0);
        self.count([0; 2], 0);
    }
}

/// Sets one connection's request count `own` to `now`, and adjusts the node-wide total `sum` by the
/// difference.
fn count(sum: &AtomicU64, own: &mut u64, now: u64) {
    if now != *own {
        // A decrease wraps around, and the wrapping addition then subtracts it.
        sum.fetch_add(now.wrapping_sub(*own), Ordering::Relaxed);
        *own = now;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn large_requests_leave_room_for_small_ones() {
        let budget = Arc::new(Budget::new(8 << 20));
        let mut large = BudgetShare::new(Arc::clone(&budget));
        let small = BudgetShare::new(Arc::clone(&budget));
        assert!(large.has_room(7 << 20) && !large.has_room((7 << 20) + 1));
        large.hold(7 << 20);
        large.count([2, 3], 0);
        large.count([2, 1], 1);
        assert_eq!((budget.requests(), budget.waiting(Work::Read)), (4, 2));
        assert!(small.is_nearly_full() && small.has_room(SMALL_BYTES));
        large.hold(8 << 20);
        assert!(!small.has_room(1));
        drop(large);
        assert_eq!((budget.held_bytes(), budget.requests()), (0, 0));
        let mut connections: Vec<_> = (0..10).map(|_| budget.connection()).collect();
        assert_eq!(budget.held_bytes(), 10 * CONNECTION_BYTES);
        connections.extend((0..10_000).map(|_| budget.connection()));
        assert_eq!(budget.held_bytes(), 4 << 20);
        drop(connections);
        assert_eq!(budget.held_bytes(), 0);
        assert!(!small.is_nearly_full());
    }

    #[test]
    fn requests_blocked_by_their_client_do_not_fill_the_queue() {
        let budget = Arc::new(Budget::new(8 << 20));
        let mut first = BudgetShare::new(Arc::clone(&budget));
        let second = BudgetShare::new(Arc::clone(&budget));
        first.count([7, 9], 1_000);
        assert!(!second.is_queue_full(Work::Write, 1_000_000));
        budget.set_waiting_max(Work::Write, 10);
        assert!(!second.is_queue_full(Work::Write, 0) && second.is_queue_full(Work::Write, 1));
        assert!(!first.is_queue_full(Work::Write, 9) && first.is_queue_full(Work::Write, 10));
        assert!(!second.is_queue_full(Work::Read, 1_000_000));
    }
}
