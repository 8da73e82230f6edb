//! The memory budget that all clients of a node share.
//!
//! Memory is charged to its [`Holder`], which is one connection, and to that connection's *party*:
//! its user, or its host if it is anonymous. It comes from one of two [`Pool`]s, so that idle
//! watches cannot use up what requests need. The fuller a pool, the smaller a holder must be to get
//! more:
//!
//! | The pool fills up to | For |
//! |---|---|
//! | 28/32 | Anything |
//! | 29/32 | A small request, or a connection that stays below 1/32 of the pool |
//! | 31/32 | A party that stays below 1/8 of the pool |
//! | 36/32 | A small request of a connection that stays below 256 KiB |
//! | 38/32 | A party that stays below 1/8 of the pool, and below 1/4 of a dominant party |
//! | 40/32 | A small request of a connection below 256 KiB with at most 8 KiB in flight |
//! | Any size | 8 KiB for such a connection |
//!
//! Beyond the limit, 1/32 is at most 2 MiB. A holder is dominant with more than 1/4 of the pool.
//! Watches do not drain, so for them a small connection stops at the limit or at 32 KiB, and a
//! dominant connection yields to any that stays below half its size.
//!
//! Clients that have yet to log in share an eighth of the pool for requests. `reclaim` closes the
//! connections of the largest holders, which keeps a pool within 4 MiB of its limit.
//!
//! While a pool is less than 28/32 full, a check reads only atomics, and a charge is updated at
//! most once per batch.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

pub use self::buffer::BufferPeak;
use self::holder::{Group, Party};
pub use self::holder::{Held, Holder, Traffic};
use self::queued::QueuedCharge;
use self::reclaim::Reclaim;
pub use self::usage::ClientUsage;
use crate::api::source::Source;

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

    fn name(self) -> &'static str {
        match self {
            Limit::Requests => "--client-bytes-max",
            Limit::Watches => "--watch-bytes-max",
            Limit::Guests => "1/8 of --client-bytes-max, for clients without a login",
        }
    }
}

impl From<Pool> for Limit {
    fn from(pool: Pool) -> Limit {
        match pool {
            Pool::Requests => Limit::Requests,
            Pool::Watches => Limit::Watches,
        }
    }
}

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
    /// The limit and the charged bytes of each [`Pool`].
    bytes_max: [u64; 2],
    held: [AtomicU64; 2],
    connections: AtomicU64,
    holders: Mutex<BTreeMap<u64, Weak<Holder>>>,
    last_holder: AtomicU64,
    parties: Mutex<BTreeMap<Party, Weak<Group>>>,
    guests: Arc<Group>,
    /// The most bytes that one party has had in each [`Pool`] since the last review.
    largest_party: [AtomicU64; 2],
    /// The most bytes that one connection has had in [`Pool::Watches`] since the last review.
    largest_watcher: AtomicU64,
    reclaim: Reclaim,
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

    /// Creates a budget of `bytes_max` bytes for requests, and a quarter as much for watches.
    pub fn new(bytes_max: u64) -> Budget {
        Budget {
            bytes_max: [bytes_max, bytes_max / 4],
            held: Default::default(),
            connections: 0.into(),
            holders: Mutex::default(),
            last_holder: 0.into(),
            parties: Mutex::default(),
            guests: Arc::default(),
            largest_party: Default::default(),
            largest_watcher: 0.into(),
            reclaim: Reclaim::default(),
            waiting: Default::default(),
            deferred: 0.into(),
            waiting_max: [u64::MAX; 2].map(AtomicU64::new),
        }
    }

    /// Sets the limit of [`Pool::Watches`].
    #[must_use]
    pub fn with_watch_bytes_max(mut self, bytes_max: u64) -> Budget {
        self.bytes_max[Pool::Watches as usize] = bytes_max;
        self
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

    /// Returns the limit of one pool in bytes.
    #[inline]
    pub fn pool_bytes_max(&self, pool: Pool) -> u64 {
        self.bytes_max[pool as usize]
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

    /// Returns the limit on waiting requests of one kind.
    pub fn waiting_max(&self, work: Work) -> u64 {
        self.waiting_max[work as usize].load(Ordering::Relaxed)
    }

    /// Sets the limit on waiting requests of one kind.
    pub fn set_waiting_max(&self, work: Work, waiting_max: u64) {
        self.waiting_max[work as usize].store(waiting_max, Ordering::Relaxed);
    }

    /// Returns the part of a pool that any holder may use. The rest is reserved for small ones.
    #[inline]
    fn common_bytes_max(&self, pool: Pool) -> u64 {
        self.pool_bytes_max(pool) / 8 * 7
    }

    fn guest_bytes_max(&self) -> u64 {
        self.bytes_max() / 8
    }

    #[inline]
    fn limit_bytes(&self, limit: Limit) -> u64 {
        match limit {
            Limit::Requests => self.pool_bytes_max(Pool::Requests),
            Limit::Watches => self.pool_bytes_max(Pool::Watches),
            Limit::Guests => self.guest_bytes_max(),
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
    waiting: [u64; 2],
    deferred: u64,
}

impl BudgetShare {
    /// Creates an empty share for `holder`.
    pub fn new(holder: Arc<Holder>) -> BudgetShare {
        let budget = Arc::clone(&holder.budget);
        let (memory, queued) = (Reservation::of(holder), QueuedCharge::default());
        BudgetShare { budget, memory, queued, waiting: [0; 2], deferred: 0 }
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
        self.count([0; 2], 0);
        self.queued.take_over(&mut self.memory);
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
