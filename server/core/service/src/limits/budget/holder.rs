//! One client connection as the budget sees it: what it holds, and how much more it may take.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, Waker};

use parking_lot::Mutex;
use protocol::{Error, ErrorCode};
use state::mutant::{self, Mutant};

use super::{Budget, Limit, Pool, SMALL_BYTES, count};
use crate::api::source::Source;
use crate::limits::party::Party;

/// What small requests may bring a connection to in each [`Pool`], however full that pool is. The
/// buffers of a quiet connection alone can exceed 64 KiB after one large request.
const GUARANTEED_BYTES: [u64; 2] = [256 << 10, 32 << 10];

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
    /// The connections of the same party.
    pub(super) group: Arc<Group>,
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

/// The connections of one party.
#[derive(Debug, Default)]
pub(super) struct Group {
    party: Party,
    pub(super) held: Mutex<Held>,
    /// The party's part of [`Budget::heavy`], which changes only under the lock of `held`.
    heavy: [AtomicU64; 2],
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
        let id = self.last_holder.fetch_add(1, Relaxed) + 1;
        let group = if is_guest {
            Arc::clone(&self.guests)
        } else {
            self.group_of(Party::of(None, source, id))
        };
        let holder = Arc::new(Holder {
            budget: Arc::clone(self),
            id,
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

    fn group_of(&self, party: Party) -> Arc<Group> {
        let mut parties = self.parties.lock();
        parties.get(&party).and_then(Weak::upgrade).unwrap_or_else(|| {
            let group = Arc::new(Group { party: party.clone(), ..Group::default() });
            parties.insert(party, Arc::downgrade(&group));
            group
        })
    }

    /// Replaces the part `before` of a party's memory with `after`.
    fn charge_group(&self, group: &Group, before: Held, after: Held) {
        let mut held = group.held.lock();
        held.replace(before, after);
        for pool in Pool::ALL {
            let (own, heavy) = (&group.heavy[pool as usize], &self.heavy[pool as usize]);
            let now = held.of(pool).saturating_sub(self.light_bytes_max(pool));
            count(heavy, &mut own.load(Relaxed), now);
            own.store(now, Relaxed);
        }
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
            self.join(&mut record, user);
        }
    }

    /// Returns the party of this connection's calls as `user`.
    pub(crate) fn party_of(&self, user: Option<&str>) -> Party {
        Party::of(user, self.record.lock().source, self.id)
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
            self.join(&mut record, None);
        }
    }

    /// Moves the connection's memory to the party that it has as `user`.
    fn join(&self, record: &mut Record, user: Option<&str>) {
        let group = self.budget.group_of(Party::of(user, record.source, self.id));
        self.budget.charge_group(&record.group, record.held, Held::default());
        self.budget.charge_group(&group, Held::default(), record.held);
        record.group = group;
    }

    /// Returns whether the connection may take `bytes` more from `pool`.
    #[inline]
    pub(super) fn has_room(&self, pool: Pool, bytes: usize) -> bool {
        let bytes = bytes as u64;
        self.budget.is_free(pool, bytes) && !self.is_guest() || self.has_reserved_room(pool, bytes)
    }

    /// Returns how many bytes the connection may take from `pool`, by the rules in the
    /// [parent module](super).
    pub(super) fn room(&self, pool: Pool) -> u64 {
        if self.is_evicted() {
            return 0;
        }
        let budget = &*self.budget;
        let (own, party) = self.record.lock().with_group();
        let (used, bytes_max) = (budget.pool_bytes(pool), budget.pool_bytes_max(pool));
        let heavy = budget.heavy[pool as usize].load(Relaxed).min(bytes_max / 4);
        let common = budget.common_bytes_max(pool).saturating_sub(used);
        let light = budget.light_bytes_max(pool).saturating_sub(party.of(pool));
        let light = light.min((bytes_max / 32 * 31 + heavy).saturating_sub(used));
        let small = (bytes_max / 32 * 29).saturating_sub(used).min(SMALL_BYTES as u64);
        let guaranteed =
            |own| GUARANTEED_BYTES[pool as usize].saturating_sub(own).min(SMALL_BYTES as u64);
        let room = common.max(light).max(small);
        if mutant::is(Mutant::LightClientRefusedMemory) {
            return common;
        }
        if self.is_guest() {
            let left = budget.limit_bytes(Limit::Guests).saturating_sub(party.total());
            return room.min(left).max(guaranteed(own.total()));
        }
        room.max(guaranteed(own.of(pool)))
    }

    /// Replaces one reservation's charge, and evicts the largest holders if that exceeds a limit.
    pub(super) fn replace(&self, before: Held, after: Held) {
        let mut record = self.record.lock();
        record.held.replace(before, after);
        let budget = &*self.budget;
        budget.charge_group(&record.group, before, after);
        drop(record);
        for pool in Pool::ALL {
            count(&budget.held[pool as usize], &mut before.of(pool), after.of(pool));
            if after.of(pool) > before.of(pool) {
                budget.enforce(pool.into());
            }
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
            self.budget.limit_origin(limit),
        );
        Some(Error::unknown(ErrorCode::TooManyRequests, message))
    }
}

impl Record {
    pub(super) fn user(&self) -> Option<&str> {
        let Party::User(user) = &self.group.party else { return None };
        Some(user)
    }

    /// Returns the memory of the connection, and that of its group.
    pub(super) fn with_group(&self) -> (Held, Held) {
        (self.held, *self.group.held.lock())
    }
}

impl Drop for Holder {
    fn drop(&mut self) {
        assert_eq!(self.record.get_mut().held, Held::default(), "no charge outlives its holder");
        self.budget.holders.lock().remove(&self.id);
        self.budget.connections.fetch_sub(1, Relaxed);
        if self.is_evicted() {
            self.budget.rearm();
        }
    }
}
