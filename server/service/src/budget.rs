//! What the clients of a node hold in its memory, all together: their connections, requests that arrive or are in flight, and
//! answers that were not taken.
//!
//! What is large is refused first, so that clients which hold much leave room for those which hold little.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use crate::admission::Work;

/// A request or an answer of up to this size is small.
pub(crate) const SMALL_BYTES: usize = 64 << 10;

/// What a connection takes on which nothing happens.
const CONNECTION_BYTES: u64 = 16 << 10;

/// Changes below this are not worth telling the others.
const GRAIN_BYTES: u64 = 4 << 10;

/// The memory of one process for its clients.
#[derive(Debug)]
pub struct Budget {
    bytes_max: u64,
    held: AtomicU64,
    connections: AtomicU64,
    /// Requests that wait for this node, by their work.
    waiting: [AtomicU64; 2],
    /// Those whose answers wait until their clients have taken others.
    untaken: AtomicU64,
    /// How many may wait for this node; see [`admission`](super::admission).
    waiting_max: [AtomicU64; 2],
}

impl Budget {
    /// What clients may hold unless somebody says otherwise.
    pub const BYTES_MAX_DEFAULT: u64 = 512 << 20;

    /// Room for so many bytes.
    pub fn new(bytes_max: u64) -> Budget {
        let [held, connections, untaken] = [0; 3].map(AtomicU64::new);
        let (waiting, waiting_max) =
            ([0; 2].map(AtomicU64::new), [u64::MAX; 2].map(AtomicU64::new));
        Budget { bytes_max, held, connections, waiting, untaken, waiting_max }
    }

    /// How many bytes are held. Connections as such count for half of all at most: something is left for what they ask.
    pub fn held(&self) -> u64 {
        let connections = self.connections.load(Ordering::Relaxed) * CONNECTION_BYTES;
        self.held.load(Ordering::Relaxed) + connections.min(self.bytes_max / 2)
    }

    /// How many may be.
    pub fn bytes_max(&self) -> u64 {
        self.bytes_max
    }

    /// There is one more connection until this is dropped.
    pub(crate) fn connection(&self) -> Connected<'_> {
        self.connections.fetch_add(1, Ordering::Relaxed);
        Connected(self)
    }

    /// How many requests have no answer yet.
    pub fn requests(&self) -> u64 {
        let waiting: u64 = Work::ALL.into_iter().map(|work| self.waiting(work)).sum();
        waiting + self.untaken.load(Ordering::Relaxed)
    }

    /// How many of them wait for this work of the node, and not for their own clients.
    pub(crate) fn waiting(&self, work: Work) -> u64 {
        self.waiting[work as usize].load(Ordering::Relaxed)
    }

    /// So many may do so from now on.
    pub(crate) fn admit(&self, work: Work, waiting_max: u64) {
        self.waiting_max[work as usize].store(waiting_max, Ordering::Relaxed);
    }
}

/// A connection as such.
#[derive(Debug)]
pub(crate) struct Connected<'a>(&'a Budget);

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.0.connections.fetch_sub(1, Ordering::Relaxed);
    }
}

/// What one connection holds of it. Free when dropped.
#[derive(Debug)]
pub(crate) struct BudgetShare {
    budget: Arc<Budget>,
    held: u64,
    waiting: [u64; 2],
    untaken: u64,
}

impl BudgetShare {
    pub(crate) fn new(budget: Arc<Budget>) -> BudgetShare {
        BudgetShare { budget, held: 0, waiting: [0; 2], untaken: 0 }
    }

    /// The connection holds so much now.
    pub(crate) fn hold(&mut self, bytes: usize) {
        let bytes = bytes as u64;
        if bytes.abs_diff(self.held) < GRAIN_BYTES && bytes > 0 {
            return;
        }
        if bytes > self.held {
            self.budget.held.fetch_add(bytes - self.held, Ordering::Relaxed);
        } else {
            self.budget.held.fetch_sub(self.held - bytes, Ordering::Relaxed);
        }
        self.held = bytes;
    }

    /// So many of the connection's requests wait for each work of the node now, and so many for their client to take other answers.
    pub(crate) fn count(&mut self, waiting: [usize; 2], untaken: usize) {
        for (work, waiting) in waiting.into_iter().enumerate() {
            count(&self.budget.waiting[work], &mut self.waiting[work], waiting as u64);
        }
        count(&self.budget.untaken, &mut self.untaken, untaken as u64);
    }

    /// See [`Budget::requests`].
    pub(crate) fn requests_of_all(&self) -> u64 {
        self.budget.requests()
    }

    /// Whether one more would have to wait for too long, when so many of the connection do.
    pub(crate) fn is_crowded(&self, work: Work, waiting: usize) -> bool {
        let others = self.budget.waiting(work).saturating_sub(self.waiting[work as usize]);
        let most = self.budget.waiting_max[work as usize].load(Ordering::Relaxed);
        others + waiting as u64 >= most
    }

    /// Whether it holds anything.
    #[cfg(test)]
    pub(crate) fn is_held(&self) -> bool {
        self.held > 0
    }

    /// Whether there is room for so much more. The last eighth is for what is small.
    pub(crate) fn has_room(&self, bytes: usize) -> bool {
        let bytes_max = self.budget.bytes_max;
        let reserve = if bytes > SMALL_BYTES { bytes_max / 8 } else { 0 };
        self.budget.held().saturating_add(bytes as u64) <= bytes_max - reserve
    }

    /// Whether nobody should hold more than what is small.
    pub(crate) fn is_tight(&self) -> bool {
        !self.has_room(SMALL_BYTES + 1)
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.hold(0);
        self.count([0; 2], 0);
    }
}

/// Changes what a connection counts, and the sum over all.
fn count(sum: &AtomicU64, own: &mut u64, now: u64) {
    if now != *own {
        // What is taken away wraps around, and so does the sum.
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
        assert!(small.is_tight() && small.has_room(SMALL_BYTES));
        large.hold(8 << 20);
        assert!(!small.has_room(1));
        drop(large);
        assert_eq!((budget.held(), budget.requests()), (0, 0));
        let mut connections: Vec<_> = (0..10).map(|_| budget.connection()).collect();
        assert_eq!(budget.held(), 10 * CONNECTION_BYTES);
        connections.extend((0..10_000).map(|_| budget.connection()));
        assert_eq!(budget.held(), 4 << 20);
        drop(connections);
        assert_eq!(budget.held(), 0);
        assert!(!small.is_tight());
    }

    #[test]
    fn connection_that_waits_for_its_client_crowds_nobody_out() {
        let budget = Arc::new(Budget::new(8 << 20));
        let mut first = BudgetShare::new(Arc::clone(&budget));
        let second = BudgetShare::new(Arc::clone(&budget));
        first.count([7, 9], 1_000);
        assert!(!second.is_crowded(Work::Write, 1_000_000));
        budget.admit(Work::Write, 10);
        assert!(!second.is_crowded(Work::Write, 0) && second.is_crowded(Work::Write, 1));
        assert!(!first.is_crowded(Work::Write, 9) && first.is_crowded(Work::Write, 10));
        assert!(!second.is_crowded(Work::Read, 1_000_000));
    }
}
