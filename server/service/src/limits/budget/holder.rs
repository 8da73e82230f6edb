//! One client connection as the budget sees it: what it holds, and how much more it may take.

use std::net::IpAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use protocol::{Error, ErrorCode};

use super::{Budget, Limit, OVERSHOOT_BYTES, Pool, SMALL_BYTES};
use crate::api::source::Source;

/// A connection that holds at most this much of a pool is small.
pub(super) const SMALL_HOLDER_BYTES: u64 = 256 << 10;
/// A small connection with at most this much in flight gets this much more, however full the pool.
pub(super) const GUARANTEED_BYTES: u64 = 8 << 10;
/// Every connection may have this much in watches.
const GUARANTEED_WATCH_BYTES: u64 = 32 << 10;

/// Memory by its use, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Held {
    /// Requests that wait for the replica. Closing their connection would not free them.
    pub in_flight: usize,
    /// Partly received requests, partial results and unsent responses.
    pub buffers: usize,
    /// Watches, streams and lock waiters, which count against [`Pool::Watches`].
    pub watches: usize,
}

/// One client connection. All memory that it causes is charged to it, and to its party, through any
/// number of [`Reservation`](super::Reservation)s.
#[derive(Debug)]
pub struct Holder {
    pub(super) budget: Arc<Budget>,
    pub(super) id: u64,
    is_guest: AtomicBool,
    is_evicted: AtomicBool,
    requests: AtomicU64,
    received_bytes: AtomicU64,
    sent_bytes: AtomicU64,
    pub(super) watches: AtomicU64,
    pub(super) record: Mutex<Record>,
}

/// The part of a [`Holder`] that changes at most once per batch.
#[derive(Debug, Default)]
pub(super) struct Record {
    pub(super) source: Source,
    pub(super) held: Held,
    /// The connections of the same party. An anonymous one without an address stands alone.
    pub(super) group: Option<Arc<Group>>,
    /// The limit at which the connection was evicted.
    eviction: Option<Limit>,
    waker: Option<Waker>,
    /// The bytes transferred and the size of the buffers at the last review.
    pub(super) reviewed: (u64, usize),
    /// The number of consecutive reviews at which the buffers had hardly moved.
    pub(super) stalls: u32,
    /// The traffic at the start of the previous and of the current interval of the client list.
    pub(super) marks: [Traffic; 2],
}

/// Who is responsible for a connection.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default)]
pub(super) enum Party {
    /// All clients that must log in and have not yet.
    #[default]
    Guests,
    User(String),
    /// The anonymous clients with one address.
    Host(IpAddr),
}

/// The connections of one party.
#[derive(Debug, Default)]
pub(super) struct Group {
    party: Party,
    pub(super) held: Mutex<Held>,
}

/// Counts of a connection's requests and bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Traffic {
    /// The number of requests.
    pub requests: u64,
    /// The bytes from the client, without the overhead of TLS.
    pub received_bytes: u64,
    /// The bytes to the client, without the overhead of TLS.
    pub sent_bytes: u64,
}

impl Held {
    pub(super) fn of(self, pool: Pool) -> u64 {
        match pool {
            Pool::Requests => (self.in_flight + self.buffers) as u64,
            Pool::Watches => self.watches as u64,
        }
    }

    pub(super) fn total(self) -> u64 {
        self.of(Pool::Requests) + self.of(Pool::Watches)
    }

    /// Replaces the part `before` of this sum with `after`.
    fn replace(&mut self, before: Held, after: Held) {
        self.in_flight = self.in_flight - before.in_flight + after.in_flight;
        self.buffers = self.buffers - before.buffers + after.buffers;
        self.watches = self.watches - before.watches + after.watches;
    }
}

impl Traffic {
    /// The bytes in both directions.
    pub fn bytes(self) -> u64 {
        self.received_bytes + self.sent_bytes
    }
}

impl Budget {
    /// Registers a connection. A guest is a client that must log in and has not yet.
    pub fn holder(self: &Arc<Self>, source: Source, is_guest: bool) -> Arc<Holder> {
        let group =
            if is_guest { Some(Arc::clone(&self.guests)) } else { self.group_of(None, source) };
        let holder = Arc::new(Holder {
            budget: Arc::clone(self),
            id: self.last_holder.fetch_add(1, Relaxed) + 1,
            is_guest: is_guest.into(),
            is_evicted: false.into(),
            requests: 0.into(),
            received_bytes: 0.into(),
            sent_bytes: 0.into(),
            watches: 0.into(),
            record: Mutex::new(Record { source, group, ..Record::default() }),
        });
        self.connections.fetch_add(1, Relaxed);
        self.holders.lock().insert(holder.id, Arc::downgrade(&holder));
        holder
    }

    fn group_of(&self, user: Option<&str>, source: Source) -> Option<Arc<Group>> {
        let party = user.map(|user| Party::User(user.to_owned()));
        let party = party.or_else(|| source.host().map(Party::Host))?;
        let mut parties = self.parties.lock();
        Some(parties.get(&party).and_then(Weak::upgrade).unwrap_or_else(|| {
            let group = Arc::new(Group { party: party.clone(), held: Mutex::default() });
            parties.insert(party, Arc::downgrade(&group));
            group
        }))
    }
}

impl Holder {
    /// Whether the client must log in, and has not yet.
    #[inline]
    pub fn is_guest(&self) -> bool {
        self.is_guest.load(Relaxed)
    }

    /// Records that the client has logged in as `user`, or needs no login. A connection that
    /// carries the calls of several users counts toward the last one.
    pub fn admit(&self, user: Option<&str>) {
        let mut record = self.record.lock();
        let was_guest = self.is_guest.swap(false, Relaxed);
        if was_guest || user.is_some() && user != record.user() {
            let group = self.budget.group_of(user, record.source);
            record.join(group);
        }
    }

    /// Adds the traffic of one batch to the connection's counters.
    #[inline]
    pub fn count(&self, traffic: Traffic) {
        let add = |counter: &AtomicU64, count| {
            if count > 0 {
                counter.fetch_add(count, Relaxed);
            }
        };
        add(&self.requests, traffic.requests);
        add(&self.received_bytes, traffic.received_bytes);
        add(&self.sent_bytes, traffic.sent_bytes);
    }

    /// Returns the reason if the front end must close the connection, without waiting for the
    /// client to read its output.
    #[inline]
    pub fn eviction(&self) -> Option<Error> {
        self.is_evicted().then(|| self.eviction_error())?
    }

    /// Completes with the reason of an [eviction](Holder::eviction). Only the task that polled last
    /// is woken.
    pub fn poll_eviction(&self, cx: &mut Context<'_>) -> Poll<Error> {
        self.wake_on_eviction(cx.waker());
        self.eviction().map_or(Poll::Pending, Poll::Ready)
    }

    /// Lets an evicted connection that carries several clients give up only some of them. Cancels
    /// the eviction and returns true if `free` releases at least half of the connection's buffers.
    pub fn survives_eviction(&self, free: impl FnOnce()) -> bool {
        let record = self.record.lock();
        if record.eviction != Some(Limit::Requests) {
            return false;
        }
        let before = record.held.buffers;
        drop(record);
        free();
        let mut record = self.record.lock();
        if record.held.buffers > before / 2 {
            return false;
        }
        (record.eviction, record.stalls) = (None, 0);
        self.is_evicted.store(false, Relaxed);
        drop(record);
        self.budget.rearm();
        true
    }

    pub(crate) fn wake_on_eviction(&self, waker: &Waker) {
        self.record.lock().waker.get_or_insert_with(|| waker.clone()).clone_from(waker);
    }

    pub(crate) fn set_source(&self, source: Source) {
        let mut record = self.record.lock();
        if std::mem::replace(&mut record.source, source) != source
            && record.user().is_none()
            && !self.is_guest()
        {
            record.join(self.budget.group_of(None, source));
        }
    }

    /// Returns whether the connection may take `bytes` more from `pool`.
    #[inline]
    pub(super) fn has_room(&self, pool: Pool, bytes: usize) -> bool {
        let bytes = bytes as u64;
        let is_free = self.budget.pool_bytes(pool).saturating_add(bytes)
            <= self.budget.common_bytes_max(pool);
        is_free && !self.is_guest() || self.has_reserved_room(pool, bytes)
    }

    /// Returns how many bytes the connection may take from `pool`, by the table in the
    /// [parent module](super).
    pub(super) fn room(&self, pool: Pool) -> u64 {
        if self.is_evicted() {
            return 0;
        }
        let budget = &*self.budget;
        let (held, group) = self.record.lock().with_group();
        let (own, bytes_max) = (held.of(pool), budget.pool_bytes_max(pool));
        let (used, part) = (budget.pool_bytes(pool), bytes_max / 32);
        let below = |limit: u64| limit.saturating_sub(used);
        let party_below = |limit: u64| limit.min(4 * part).saturating_sub(group.of(pool));
        let beyond = |steps: u64| below(bytes_max + steps * OVERSHOOT_BYTES.min(2 * part));
        let if_dominant = |largest: &AtomicU64| {
            let bytes = largest.load(Relaxed);
            if bytes > 8 * part { bytes } else { 0 }
        };
        let largest_party = if_dominant(&budget.largest_party[pool as usize]);
        let mut room = below(budget.common_bytes_max(pool))
            .max(below(29 * part).min(part.saturating_sub(own).max(SMALL_BYTES as u64)))
            .max(below(31 * part).min(party_below(u64::MAX)))
            .max(beyond(3).min(party_below(largest_party / 4)));
        let small = SMALL_HOLDER_BYTES.saturating_sub(own).min(SMALL_BYTES as u64);
        let guaranteed = match pool {
            Pool::Requests => {
                let is_idle = held.in_flight as u64 <= GUARANTEED_BYTES;
                room = room.max(beyond(if is_idle { 4 } else { 2 }).min(small));
                if is_idle { small.min(GUARANTEED_BYTES) } else { 0 }
            }
            Pool::Watches => {
                let yielded = (if_dominant(&budget.largest_watcher) / 2).saturating_sub(own);
                room = room.max(below(bytes_max).min(small)).max(yielded);
                GUARANTEED_WATCH_BYTES.saturating_sub(own)
            }
        };
        if self.is_guest() {
            room = room.min(budget.guest_bytes_max().saturating_sub(group.total()));
        }
        room.max(guaranteed)
    }

    /// Replaces one reservation's charge, and evicts the largest holders if that exceeds a limit.
    pub(super) fn replace(&self, before: Held, after: Held) {
        let mut record = self.record.lock();
        record.held.replace(before, after);
        if let Some(group) = &record.group {
            group.held.lock().replace(before, after);
        }
        let (own, party) = record.with_group();
        drop(record);
        let budget = &*self.budget;
        for pool in Pool::ALL {
            let (before, after) = (before.of(pool), after.of(pool));
            if after != before {
                // A decrease wraps around, and the wrapping addition then subtracts it.
                budget.held[pool as usize].fetch_add(after.wrapping_sub(before), Relaxed);
            }
            if after > before {
                raise(&budget.largest_party[pool as usize], party.of(pool));
                budget.enforce(pool.into());
            }
        }
        if after.watches > before.watches {
            raise(&budget.largest_watcher, own.of(Pool::Watches));
        }
        if self.is_guest() && after.total() > before.total() {
            budget.enforce(Limit::Guests);
        }
    }

    #[inline]
    pub(super) fn is_evicted(&self) -> bool {
        self.is_evicted.load(Relaxed)
    }

    pub(super) fn evict(&self, limit: Limit) {
        let mut record = self.record.lock();
        record.eviction = Some(limit);
        self.is_evicted.store(true, Relaxed);
        let waker = record.waker.take();
        drop(record);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    pub(super) fn traffic(&self) -> Traffic {
        Traffic {
            requests: self.requests.load(Relaxed),
            received_bytes: self.received_bytes.load(Relaxed),
            sent_bytes: self.sent_bytes.load(Relaxed),
        }
    }

    #[cold]
    fn has_reserved_room(&self, pool: Pool, bytes: u64) -> bool {
        let has_room = bytes <= self.room(pool);
        if !has_room && !self.is_evicted() {
            let limit = if self.is_guest() { Limit::Guests } else { pool.into() };
            let wanted = self.record.lock().held.of(pool).saturating_add(bytes);
            self.budget.record_refusal(limit, self.id, wanted);
        }
        has_room
    }

    #[cold]
    fn eviction_error(&self) -> Option<Error> {
        let limit = self.record.lock().eviction?;
        let message = format!(
            "this connection held the most memory when the node reached its limit of {} bytes ({})",
            self.budget.limit_bytes(limit),
            limit.name(),
        );
        Some(Error::unknown(ErrorCode::TooManyRequests, message))
    }
}

impl Record {
    pub(super) fn user(&self) -> Option<&str> {
        let Party::User(user) = &self.group.as_ref()?.party else { return None };
        Some(user)
    }

    /// Moves the connection's memory to another group.
    fn join(&mut self, group: Option<Arc<Group>>) {
        if let Some(old) = std::mem::replace(&mut self.group, group) {
            old.held.lock().replace(self.held, Held::default());
        }
        if let Some(new) = &self.group {
            new.held.lock().replace(Held::default(), self.held);
        }
    }

    /// Returns the memory of the connection, and that of its group.
    pub(super) fn with_group(&self) -> (Held, Held) {
        (self.held, self.group.as_ref().map_or(self.held, |group| *group.held.lock()))
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        self.budget.holders.lock().remove(&self.id);
        self.budget.connections.fetch_sub(1, Relaxed);
        if self.is_evicted() {
            self.budget.rearm();
        }
    }
}

/// Raises a maximum, without a write to the shared value unless it changes.
fn raise(maximum: &AtomicU64, value: u64) {
    if value > maximum.load(Relaxed) {
        maximum.fetch_max(value, Relaxed);
    }
}
