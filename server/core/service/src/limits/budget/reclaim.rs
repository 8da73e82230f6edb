//! Takes memory back from the largest holders, by closing their connections.
//!
//! | Condition | Evicted |
//! |---|---|
//! | A charge takes a limit beyond its overshoot | The largest holders, until the rest fits |
//! | A client was refused, and an eighth of the pool has hardly moved for 1 s | The stalled holders that are at least half as large as that client would be; after 15 s, all |
//!
//! The largest holder is the largest connection of the largest party. Small connections come later,
//! and the parties below an eighth of the limit last.
//! An HTTP/2 connection may carry many clients, so it gives up its unread streams first: see
//! [`Holder::survives_eviction`] and [`Holder::must_yield`].
//! Requests in flight do not count, because the replica keeps them: a slow disk evicts no client.

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::{MissedTickBehavior, interval};

use super::holder::{Held, Holder};
use super::{Budget, Limit, OVERSHOOT_BYTES, Pool, SMALL_BYTES};

/// The interval at which the limits on memory and on reads are reviewed.
pub const REVIEW_INTERVAL: Duration = Duration::from_millis(250);
/// A connection that holds at most this much is never evicted.
const SPARED_BYTES: u64 = 8 << 10;
/// Buffers are stalled if less than 1/N of their size moves between two reviews.
const STALL_DIVISOR: u64 = 64;
/// The number of reviews after which stalled buffers yield to a client of their size, and to any.
const SHORT_STALL_REVIEWS: u32 = 4;
const LONG_STALL_REVIEWS: u32 = 60;
/// The number of reviews between two log lines of one kind.
const LOG_REVIEWS: u64 = 40;
/// The number of reviews in one interval of the client list.
const LIST_REVIEWS: u64 = 20;
/// A limit that stays exceeded is enforced again after this much growth.
const ENFORCEMENT_STEP_BYTES: u64 = 1 << 20;

/// The state of the evictions and reviews of a [`Budget`].
#[derive(Debug, Default)]
pub(super) struct Reclaim {
    /// For each [`Limit`], the use below which the last enforcement is not repeated.
    enforced_below: [AtomicU64; Limit::ALL.len()],
    evictions: AtomicU64,
    reviews: AtomicU64,
    /// Whether the last review found the pool for requests more than half full, and a client
    /// refused.
    is_short: AtomicBool,
    /// Held while victims are chosen, so that two threads do not evict for the same excess.
    choosing: Mutex<()>,
    shortage: Mutex<Shortage>,
}

#[derive(Debug, Default)]
struct Shortage {
    /// The two smallest holders that were refused memory for requests since the last review: the
    /// size that each wanted, and its ID.
    claims: Vec<(u64, u64)>,
    /// For each [`Limit`], whether it has refused a holder since the last review.
    has_refused: [bool; Limit::ALL.len()],
    /// For each [`Limit`], the review from which a refusal, and an eviction, is logged again.
    refusal_logged_from: [u64; Limit::ALL.len()],
    eviction_logged_from: [u64; Limit::ALL.len()],
}

/// A holder, with the bytes that its eviction would free.
struct Candidate {
    holder: Arc<Holder>,
    bytes: u64,
    group_bytes: u64,
}

impl Budget {
    /// Returns the number of connections that were evicted to free their memory.
    pub fn evictions(&self) -> u64 {
        self.reclaim.evictions.load(Relaxed)
    }

    /// Calls [`Budget::review`] at its interval. Never returns.
    pub async fn run_reviews(self: Arc<Self>) {
        let mut interval = interval(REVIEW_INTERVAL);
        interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            interval.tick().await;
            self.review();
        }
    }

    /// Evicts stalled holders whose memory others need, and logs which limits refuse clients. Call
    /// it every 250 ms.
    pub fn review(&self) {
        let number = self.reclaim.reviews.fetch_add(1, Relaxed);
        if number.is_multiple_of(LIST_REVIEWS) {
            self.begin_list_interval();
            self.parties.lock().retain(|_, group| group.strong_count() > 0);
        }
        self.rearm();
        let mut shortage = self.reclaim.shortage.lock();
        let claims = std::mem::take(&mut shortage.claims);
        let has_refused = std::mem::take(&mut shortage.has_refused);
        drop(shortage);
        for limit in Limit::ALL.into_iter().filter(|limit| has_refused[*limit as usize]) {
            self.log_refusals(limit);
        }
        let is_half_full = self.pool_bytes(Pool::Requests) > self.bytes_max() / 2;
        self.reclaim.is_short.store(is_half_full && !claims.is_empty(), Relaxed);
        if is_half_full {
            self.all_holders().iter().for_each(|holder| holder.check_stall());
            self.evict_stalled(&claims);
        }
    }

    /// Evicts the largest holders if `limit` is exceeded by more than its overshoot.
    #[inline]
    pub(super) fn enforce(&self, limit: Limit) {
        let used = self.used_bytes(limit);
        if used > self.limit_bytes(limit) + OVERSHOOT_BYTES
            && used >= self.reclaim.enforced_below[limit as usize].load(Relaxed)
        {
            self.evict_largest(limit);
        }
    }

    /// Makes the next charge enforce an exceeded limit again.
    pub(super) fn rearm(&self) {
        self.reclaim.enforced_below.iter().for_each(|bytes| bytes.store(0, Relaxed));
    }

    /// Records that `limit` has kept a holder from growing to `wanted` bytes.
    pub(super) fn record_refusal(&self, limit: Limit, holder: u64, wanted: u64) {
        let mut shortage = self.reclaim.shortage.lock();
        shortage.has_refused[limit as usize] = true;
        if limit == Limit::Requests {
            let claims = &mut shortage.claims;
            claims.push((wanted, holder));
            claims.sort_unstable();
            claims.dedup_by_key(|(_, holder)| *holder);
            claims.truncate(2);
        }
    }

    pub(super) fn all_holders(&self) -> Vec<Arc<Holder>> {
        // The result outlives the lock, which dropping a holder takes.
        self.holders.lock().values().filter_map(Weak::upgrade).collect()
    }

    #[cold]
    fn evict_largest(&self, limit: Limit) {
        let Some(_choosing) = self.reclaim.choosing.try_lock() else { return };
        let (used, bytes_max) = (self.used_bytes(limit), self.limit_bytes(limit));
        self.reclaim.enforced_below[limit as usize].store(used + ENFORCEMENT_STEP_BYTES, Relaxed);
        let (candidates, leaving) = self.candidates(limit);
        // If requests in flight cause the excess, evicting the others would not remove it.
        let evictable = candidates.iter().map(|it| it.bytes).sum::<u64>();
        let mut excess =
            used.saturating_sub(leaving + bytes_max).min(evictable.saturating_sub(bytes_max / 4));
        for candidate in candidates {
            if excess == 0 {
                break;
            }
            excess = excess.saturating_sub(candidate.bytes);
            self.evict(&candidate, limit);
        }
    }

    fn evict_stalled(&self, claims: &[(u64, u64)]) {
        if claims.is_empty() {
            return;
        }
        let _choosing = self.reclaim.choosing.lock();
        let (candidates, leaving) = self.candidates(Limit::Requests);
        let mut used = self.pool_bytes(Pool::Requests).saturating_sub(leaving);
        let is_stalled = |it: &&Candidate| {
            it.bytes > SMALL_BYTES as u64 && it.holder.record.lock().stalls >= SHORT_STALL_REVIEWS
        };
        let stalled: Vec<_> = candidates.iter().filter(is_stalled).collect();
        // Otherwise busy clients cause the shortage, and these evictions would not end it.
        if stalled.iter().map(|it| it.bytes).sum::<u64>() < self.bytes_max() / 8 {
            return;
        }
        for candidate in stalled {
            let claim = claims.iter().find(|(_, holder)| *holder != candidate.holder.id);
            let Some(&(wanted, _)) = claim else { continue };
            // Free more than the claim, because a result is refused before it has its full size.
            let free = wanted.saturating_mul(2).max(self.bytes_max() / 8);
            let is_short = used.saturating_add(free) > self.common_bytes_max(Pool::Requests);
            let is_large = candidate.bytes >= wanted / 2;
            let is_overdue = candidate.holder.record.lock().stalls >= LONG_STALL_REVIEWS;
            if is_short && (is_large || is_overdue) {
                used = used.saturating_sub(candidate.bytes);
                self.evict(candidate, Limit::Requests);
            }
        }
    }

    /// Returns the holders that count against `limit`, largest first, and the bytes of those that
    /// are evicted but have not closed yet.
    fn candidates(&self, limit: Limit) -> (Vec<Candidate>, u64) {
        let evictable = |held: Held| match limit {
            Limit::Requests => held.buffers as u64,
            Limit::Watches => held.watches as u64,
            Limit::Guests => held.total(),
        };
        let (mut candidates, mut leaving) = (Vec::new(), 0);
        for holder in self.all_holders() {
            if limit == Limit::Guests && !holder.is_guest() {
                continue;
            }
            let (own, group) = holder.record.lock().with_group();
            let (bytes, group_bytes) = (evictable(own), evictable(group));
            if holder.is_evicted() {
                leaving += bytes;
            } else if bytes > SPARED_BYTES {
                candidates.push(Candidate { holder, bytes, group_bytes });
            }
        }
        let small_party_bytes = self.limit_bytes(limit) / 8;
        candidates.sort_by_key(|&Candidate { bytes, group_bytes, .. }| {
            let are_large = (group_bytes > small_party_bytes, bytes > SMALL_BYTES as u64);
            Reverse((are_large, group_bytes, bytes))
        });
        (candidates, leaving)
    }

    fn evict(&self, candidate: &Candidate, limit: Limit) {
        candidate.holder.evict(limit);
        self.reclaim.evictions.fetch_add(1, Relaxed);
        if self.may_log(&mut self.reclaim.shortage.lock().eviction_logged_from[limit as usize]) {
            let what =
                "closed the connection or the unread streams of the client that holds the most";
            self.log(limit, &candidate.holder, what);
        }
    }

    fn log_refusals(&self, limit: Limit) {
        if !self.may_log(&mut self.reclaim.shortage.lock().refusal_logged_from[limit as usize]) {
            return;
        }
        let size = |holder: &Arc<Holder>| {
            let held = holder.record.lock().held;
            match limit {
                Limit::Requests => held.of(Pool::Requests),
                Limit::Watches => held.of(Pool::Watches),
                Limit::Guests => held.total() * u64::from(holder.is_guest()),
            }
        };
        if let Some(largest) = self.all_holders().into_iter().max_by_key(size) {
            self.log(limit, &largest, "slowing or refusing the clients that hold the most");
        }
    }

    fn may_log(&self, logged_from: &mut u64) -> bool {
        let review = self.reclaim.reviews.load(Relaxed);
        let is_due = review >= *logged_from;
        if is_due {
            *logged_from = review + LOG_REVIEWS;
        }
        is_due
    }

    fn log(&self, limit: Limit, holder: &Holder, what: &str) {
        let client = holder.usage();
        tracing::warn!(
            limit = self.limit_origin(limit).as_str(),
            limit_bytes = self.limit_bytes(limit),
            api = client.source.api.name(),
            client = client.source.address.map(tracing::field::display),
            user = client.user,
            client_bytes = client.memory_bytes,
            "client memory is at its limit: {what}"
        );
    }
}

impl Holder {
    /// Whether the connection must give up its stalled streams, because it holds an eighth of the
    /// pool while a client is refused. The reviews cannot see such streams on a busy connection,
    /// and the refused client may share that connection.
    pub fn must_yield(&self) -> bool {
        self.budget.reclaim.is_short.load(Relaxed)
            && self.record.lock().held.buffers as u64 >= self.budget.bytes_max() / 8
    }

    /// Records whether the buffers have moved since the last review.
    fn check_stall(&self) {
        let (transferred, mut record) = (self.traffic().bytes(), self.record.lock());
        let now = (transferred, record.held.buffers);
        let before = std::mem::replace(&mut record.reviewed, now);
        let moved = now.0.saturating_sub(before.0) + now.1.abs_diff(before.1) as u64;
        let is_stalled = moved < now.1 as u64 / STALL_DIVISOR;
        record.stalls = if is_stalled { record.stalls.saturating_add(1) } else { 0 };
    }
}
