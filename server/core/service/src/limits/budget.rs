//! The memory budget that all clients of a node share.
//!
//! Memory is charged to its [`Holder`], which is one connection, and to that connection's
//! party (see `party.rs`). It comes from one of two [`Pool`]s, so that idle watches cannot use up
//! what requests need. A holder gets more if any of three rules allows it:
//!
//! 1. **Any client** may fill the pool to 7/8.
//! 2. **A light party** may grow to 1/8 of the pool, until the pool is 31/32 full. What heavier
//!    parties hold beyond their eighths does not count, up to 1/4 of the pool.
//! 3. **A small request** fits until the pool is 29/32 full, and always on a connection that stays
//!    below 256 KiB, or 32 KiB of watches.
//!
//! Clients that have yet to log in are one party, which gets no more than 1/8 of the pool for
//! requests. When a pool exceeds its limit by 4 MiB, `reclaim` closes the connections of the
//! largest holders. That frees their buffers, but not their requests in flight.
//!
//! The node [resizes](Budget::resize) both pools to the memory that it has left.
//!
//! While rule 1 applies, a check reads only atomics, and a charge is updated at most once per
//! batch.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

pub use self::buffer::BufferPeak;
use self::holder::Group;
pub use self::holder::{Held, Holder, Traffic};
use self::queued::QueuedCharge;
pub use self::reclaim::REVIEW_INTERVAL;
use self::reclaim::Reclaim;
pub use self::usage::ClientUsage;
use crate::api::source::Source;
use crate::limits::party::Party;

mod buffer;
mod holder;
mod queued;
mod reclaim;
#[cfg(test)]
mod tests;
mod usage;

/// Largest request or reply that counts as small and may use the reserved part of the budget.
pub const SMALL_BYTES: usize = 64 << 10;

/// Estimated memory of an idle connection.
const CONNECTION_BYTES: u64 = 16 << 10;

/// A reservation updates the shared counters only when its requests and buffers have changed by at
/// least this many bytes. This limits contention on the counters.
const GRANULARITY_BYTES: usize = 4 << 10;

/// How far a limit may be exceeded before a holder is evicted. A step of a read is charged after
/// it has run, and several threads may start one at the same time.
const OVERSHOOT_BYTES: u64 = 4 << 20;

/// A part of the budget with its own limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Pool {
    /// Requests and responses: `--client-bytes-max`.
    Requests,
    /// Connections, and what they keep open indefinitely: `--watch-bytes-max`.
    Watches,
}

impl Pool {
    const ALL: [Pool; 2] = [Pool::Requests, Pool::Watches];
}

/// A limit at which holders are refused or evicted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Limit {
    Requests,
    Watches,
    Guests,
}

impl Limit {
    const ALL: [Limit; 3] = [Limit::Requests, Limit::Watches, Limit::Guests];
}

impl From<Pool> for Limit {
    fn from(pool: Pool) -> Limit {
        match pool {
            Pool::Requests => Limit::Requests,
            Pool::Watches => Limit::Watches,
        }
    }
}

/// Accounts for the memory and the pending requests of all clients of a process.
#[derive(Debug)]
pub struct Budget {
    /// The limit and the charged bytes of each [`Pool`].
    bytes_max: [AtomicU64; 2],
    held: [AtomicU64; 2],
    /// The highest limit that each [`Pool`] has had.
    full_bytes_max: [AtomicU64; 2],
    connections: AtomicU64,
    holders: Mutex<BTreeMap<u64, Weak<Holder>>>,
    last_holder: AtomicU64,
    parties: Mutex<BTreeMap<Party, Weak<Group>>>,
    guests: Arc<Group>,
    /// For each [`Pool`], the bytes that parties hold beyond the size of a light party.
    heavy: [AtomicU64; 2],
    reclaim: Reclaim,
    /// The unanswered requests.
    requests: AtomicU64,
    /// How many of the unanswered requests are reads that wait for the replica.
    reads: AtomicU64,
    /// The limit on `reads`, set by [`admission`](super::admission).
    reads_max: AtomicU64,
}

impl Budget {
    /// Default size of the budget.
    pub const BYTES_MAX_DEFAULT: u64 = 512 << 20;

    /// Creates a budget of `bytes_max` bytes for requests, and a quarter as much for watches.
    pub fn new(bytes_max: u64) -> Budget {
        let limits = [bytes_max, bytes_max / 4];
        Budget {
            bytes_max: limits.map(AtomicU64::new),
            held: Default::default(),
            full_bytes_max: limits.map(AtomicU64::new),
            connections: 0.into(),
            holders: Mutex::default(),
            last_holder: 0.into(),
            parties: Mutex::default(),
            guests: Arc::default(),
            heavy: Default::default(),
            reclaim: Reclaim::default(),
            requests: 0.into(),
            reads: 0.into(),
            reads_max: u64::MAX.into(),
        }
    }

    /// Sets the limit of [`Pool::Watches`].
    #[must_use]
    pub fn with_watch_bytes_max(mut self, bytes_max: u64) -> Budget {
        self.bytes_max[Pool::Watches as usize] = bytes_max.into();
        self.full_bytes_max[Pool::Watches as usize] = bytes_max.into();
        self
    }

    /// Changes the limit of a pool. If the pool then exceeds it, the largest holders are evicted.
    pub fn resize(&self, pool: Pool, bytes_max: u64) {
        self.bytes_max[pool as usize].store(bytes_max, Ordering::Relaxed);
        self.full_bytes_max[pool as usize].fetch_max(bytes_max, Ordering::Relaxed);
        self.enforce(pool.into());
    }

    /// Returns the bytes in use, in both pools.
    pub fn held_bytes(&self) -> u64 {
        Pool::ALL.into_iter().map(|pool| self.pool_bytes(pool)).sum()
    }

    /// Returns the limit of [`Pool::Requests`] in bytes.
    pub fn bytes_max(&self) -> u64 {
        self.pool_bytes_max(Pool::Requests)
    }

    /// Returns the bytes in use in one pool. The fixed cost of connections takes at most half of
    /// [`Pool::Watches`], because the connection limit bounds it.
    #[inline]
    pub fn pool_bytes(&self, pool: Pool) -> u64 {
        let held = self.held[pool as usize].load(Ordering::Relaxed);
        if pool == Pool::Requests {
            return held;
        }
        let connections = self.connections.load(Ordering::Relaxed) * CONNECTION_BYTES;
        held + connections.min(self.pool_bytes_max(pool) / 2)
    }

    /// Returns how many connections a node that is short of memory can afford: those whose fixed
    /// cost fits into its half of [`Pool::Watches`]. `None` while that pool has its full size.
    pub(crate) fn connections_max(&self) -> Option<usize> {
        let bytes_max = self.pool_bytes_max(Pool::Watches);
        let count = usize::try_from(bytes_max / 2 / CONNECTION_BYTES).ok();
        count.filter(|_| bytes_max < self.full_bytes_max(Pool::Watches))
    }

    /// Returns the limit of one pool in bytes.
    #[inline]
    pub fn pool_bytes_max(&self, pool: Pool) -> u64 {
        self.bytes_max[pool as usize].load(Ordering::Relaxed)
    }

    /// Returns the limit that a pool has while the node is not short of memory.
    pub(crate) fn full_bytes_max(&self, pool: Pool) -> u64 {
        self.full_bytes_max[pool as usize].load(Ordering::Relaxed)
    }

    /// Returns what has set the current limit of a pool, for a message.
    pub(crate) fn pool_origin(&self, pool: Pool) -> &'static str {
        match (pool, self.pool_bytes_max(pool) < self.full_bytes_max(pool)) {
            (Pool::Requests, false) => "--client-bytes-max",
            (Pool::Requests, true) => {
                "below --client-bytes-max because the node is short of memory"
            }
            (Pool::Watches, false) => "--watch-bytes-max",
            (Pool::Watches, true) => "below --watch-bytes-max because the node is short of memory",
        }
    }

    /// Returns the number of unanswered requests.
    pub fn requests(&self) -> u64 {
        self.requests.load(Ordering::Relaxed)
    }

    /// Returns the number of reads that wait for the replica. Reads blocked by a slow client do not
    /// count.
    pub fn reads(&self) -> u64 {
        self.reads.load(Ordering::Relaxed)
    }

    /// Returns the limit on waiting reads.
    pub fn reads_max(&self) -> u64 {
        self.reads_max.load(Ordering::Relaxed)
    }

    /// Sets the limit on waiting reads.
    pub fn set_reads_max(&self, reads_max: u64) {
        self.reads_max.store(reads_max, Ordering::Relaxed);
    }

    /// Returns whether `bytes` more fit into the part of `pool` that any holder may use.
    #[inline]
    pub(crate) fn is_free(&self, pool: Pool, bytes: u64) -> bool {
        self.pool_bytes(pool).saturating_add(bytes) <= self.common_bytes_max(pool)
    }

    /// Returns the part of a pool that any holder may use. The rest is reserved for small ones.
    #[inline]
    fn common_bytes_max(&self, pool: Pool) -> u64 {
        self.pool_bytes_max(pool) / 8 * 7
    }

    /// Returns the most that a light party holds of a pool.
    fn light_bytes_max(&self, pool: Pool) -> u64 {
        self.pool_bytes_max(pool) / 8
    }

    fn limit_origin(&self, limit: Limit) -> String {
        match limit {
            Limit::Requests => self.pool_origin(Pool::Requests).to_owned(),
            Limit::Watches => self.pool_origin(Pool::Watches).to_owned(),
            Limit::Guests => {
                let pool = self.pool_origin(Pool::Requests);
                format!(
                    "clients without a login get 1/8 of the limit for requests, which is {pool}"
                )
            }
        }
    }

    #[inline]
    fn limit_bytes(&self, limit: Limit) -> u64 {
        match limit {
            Limit::Requests => self.pool_bytes_max(Pool::Requests),
            Limit::Watches => self.pool_bytes_max(Pool::Watches),
            Limit::Guests => self.light_bytes_max(Pool::Requests),
        }
    }

    #[inline]
    fn used_bytes(&self, limit: Limit) -> u64 {
        match limit {
            Limit::Requests => self.pool_bytes(Pool::Requests),
            Limit::Watches => self.pool_bytes(Pool::Watches),
            Limit::Guests => self.guests.held.lock().total(),
        }
    }
}

/// The memory that one component holds for a connection. Dropping the reservation releases it.
#[derive(Debug)]
pub struct Reservation {
    holder: Arc<Holder>,
    held: Held,
    watches: u64,
}

impl Reservation {
    /// Opens an empty reservation for a new anonymous connection.
    pub fn new(budget: &Arc<Budget>) -> Reservation {
        Reservation::of(budget.holder(Source::default(), false))
    }

    /// Opens an empty reservation for `holder`.
    pub fn of(holder: Arc<Holder>) -> Reservation {
        Reservation { holder, held: Held::default(), watches: 0 }
    }

    /// The connection that is charged.
    #[inline]
    pub fn holder(&self) -> &Arc<Holder> {
        &self.holder
    }

    /// The current charge.
    pub(crate) fn held(&self) -> Held {
        self.held
    }

    /// Sets the charge to `bytes` of buffers.
    pub fn hold(&mut self, bytes: usize) {
        self.set(Held { buffers: bytes, ..Held::default() });
    }

    /// Sets the charge. Beyond a limit, this evicts the largest holders, which may include this one.
    #[inline]
    pub fn set(&mut self, held: Held) {
        let change =
            held.in_flight.abs_diff(self.held.in_flight) + held.buffers.abs_diff(self.held.buffers);
        let is_released = change > 0 && held.of(Pool::Requests) == 0;
        if change >= GRANULARITY_BYTES || is_released || held.watches != self.held.watches {
            self.holder.replace(std::mem::replace(&mut self.held, held), held);
        }
    }

    /// Sets the number of watches that the client list shows for this reservation.
    #[inline]
    pub(crate) fn count_watches(&mut self, watches: usize) {
        count(&self.holder.watches, &mut self.watches, watches as u64);
    }

    /// Returns whether the connection may take `bytes` more from `pool`. A refusal lets stalled
    /// holders be evicted for it.
    #[inline]
    pub fn has_room(&self, pool: Pool, bytes: usize) -> bool {
        self.holder.has_room(pool, bytes)
    }

    /// Returns the most bytes for which [`Reservation::has_room`] is true.
    pub fn room(&self, pool: Pool) -> usize {
        usize::try_from(self.holder.room(pool)).unwrap_or(usize::MAX)
    }

    /// Returns whether this connection has room only for small requests and replies.
    #[inline]
    pub fn is_nearly_full(&self) -> bool {
        !self.has_room(Pool::Requests, SMALL_BYTES + 1)
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.set(Held::default());
        self.count_watches(0);
    }
}

/// The memory and the pending requests of one dispatcher, released on drop.
#[derive(Debug)]
pub struct BudgetShare {
    budget: Arc<Budget>,
    pub(crate) memory: Reservation,
    pub(crate) queued: QueuedCharge,
    requests: u64,
    reads: u64,
}

impl BudgetShare {
    /// Creates an empty share for `holder`.
    pub fn new(holder: Arc<Holder>) -> BudgetShare {
        let budget = Arc::clone(&holder.budget);
        let (memory, queued) = (Reservation::of(holder), QueuedCharge::default());
        BudgetShare { budget, memory, queued, requests: 0, reads: 0 }
    }

    /// Reports this connection's unanswered `requests` to the node's budget, and how many of them
    /// are `reads` that wait for the replica.
    #[inline]
    pub fn count(&mut self, requests: usize, reads: usize) {
        count(&self.budget.requests, &mut self.requests, requests as u64);
        count(&self.budget.reads, &mut self.reads, reads as u64);
    }

    /// See [`Budget::requests`].
    pub fn node_requests(&self) -> u64 {
        self.budget.requests()
    }

    /// Returns whether the node has reached its limit on waiting reads, of which this connection
    /// now has `reads`.
    #[inline]
    pub fn is_queue_full(&self, reads: usize) -> bool {
        self.budget.reads().saturating_sub(self.reads) + reads as u64 >= self.budget.reads_max()
    }

    /// See [`Reservation::room`].
    pub fn room(&self, pool: Pool) -> usize {
        self.memory.room(pool)
    }

    /// See [`Reservation::is_nearly_full`].
    #[inline]
    pub fn is_nearly_full(&self) -> bool {
        self.memory.is_nearly_full()
    }
}

impl Drop for BudgetShare {
    fn drop(&mut self) {
        self.count(0, 0);
        self.queued.take_over(&mut self.memory);
    }
}

/// Sets `own`, a part of `sum`, to `now`, and adjusts `sum` by the difference.
fn count(sum: &AtomicU64, own: &mut u64, now: u64) {
    if now != *own {
        // A decrease wraps around, and the wrapping addition then subtracts it.
        sum.fetch_add(now.wrapping_sub(*own), Ordering::Relaxed);
        *own = now;
    }
}
