//! Exclusive locks, shared locks and semaphores, with FIFO queues and a fencing token per grant.
//!
//! Each acquire creates a *claim*, identified by its session and sequence number. Locks are not
//! reentrant: a session that acquires a lock that it already holds waits or fails like any other,
//! so mutual exclusion also holds between the tasks of one client. A claim may cover several locks.
//! It then waits in the queue of each and is granted all of them atomically. All queues are in
//! acquire order, so the oldest waiter is first in all of its queues, and waiters cannot deadlock
//! each other.
//!
//! A lock exists only while it is held, awaited or closed. A lock is *closed* during the lock delay
//! that follows the expiry of a holder's session.
//!
//! Invariants:
//! - The tickets in a queue ascend and are below `next_ticket`.
//! - `claims` contains exactly the claims of all holders and waiters, each with its locks and its
//!   status in them.
//! - The tokens of a lock's holders ascend.
//! - A claim that is first in all of its queues is blocked only by holders or by a lock delay.
//! - `closed` contains exactly the closed locks.
//! - `grants` is the greatest token ever granted.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::slice;

use engine::tree::{Key, Tree};
use protocol::LockMode;
use smallvec::SmallVec;

use mutant::Mutant;

use crate::command::{LockNames, LockTerms, Wait};
use crate::hash::{Domain, ItemHash};
use crate::heap_size::collection_bytes;
use crate::outcome::Outcome;
use crate::self_check::{CheckStatus, Sum};

mod release;

pub(crate) use release::{Release, ReleaseSet, Resolution};

/// A summary of a held lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockView {
    /// The session of the lock's first holder.
    pub session: u64,
    /// The sequence number of the first holder's acquire.
    pub sequence: u64,
    /// The fencing token of the first holder's grant.
    pub token: u64,
    /// The number of queued acquires.
    pub waiters: usize,
}

/// Identifies one acquire request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Claim {
    /// The session that sent the acquire.
    pub session: u64,
    /// The sequence number of the acquire within its session.
    pub sequence: u64,
}

/// The holders, waiters and lock delay of one lock.
#[derive(Clone, Default, Debug)]
pub struct Lock {
    /// The holders, in the order of their grants.
    pub holders: SmallVec<Holder, 1>,
    /// The waiters and the lock delay. Most locks have neither, so the field is an optional box to
    /// save memory.
    queue: Option<Box<Queue>>,
}

/// The waiters and the lock delay of a lock.
#[derive(Clone, Default, Debug)]
pub struct Queue {
    /// The queued acquires, in FIFO order.
    pub waiters: VecDeque<Waiter>,
    /// The cluster time in milliseconds at which the lock delay of an expired holder ends, or 0 if
    /// there is none. The lock is not granted before then.
    pub closed_until_ms: u64,
    pub(crate) next_ticket: u64,
}

static NO_QUEUE: Queue = Queue { waiters: VecDeque::new(), closed_until_ms: 0, next_ticket: 0 };

/// An acquire request that holds a lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holder {
    /// The acquire that was granted.
    pub claim: Claim,
    /// The fencing token. All locks of a multi-lock acquire share one token.
    pub token: u64,
    /// The mode and lock delay of the acquire.
    pub terms: LockTerms,
    /// The cluster time of the grant in milliseconds, or 0 if unknown.
    pub since_ms: u64,
}

/// An acquire request that waits in a lock's queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Waiter {
    /// The acquire that is waiting.
    pub claim: Claim,
    pub(crate) ticket: u64,
    /// The mode and lock delay of the acquire.
    pub terms: LockTerms,
    /// The cluster time at which the acquire was queued in milliseconds, or 0 if unknown.
    pub since_ms: u64,
}

/// A lock grant to a waiting acquire request, with its fencing token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LockGrant {
    pub(crate) claim: Claim,
    pub(crate) token: u64,
}

/// Whether an acquire request holds, or waits for, one of its locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum ClaimStatus {
    /// The acquire holds the lock with this fencing token.
    Holds(u64),
    /// The acquire waits in the lock's queue with this ticket, a number that increases along the
    /// queue.
    Waits(u64),
}

/// The locks of one acquire request, ordered by name. Each is marked as held or awaited.
#[derive(Clone)]
enum ClaimLocks {
    /// The acquire covers one lock. This common case is stored inline, so that a million acquires
    /// take little memory.
    One((Key, ClaimStatus)),
    Many(Vec<(Key, ClaimStatus)>),
}

/// A list of lock names, usually of length one.
type Names = SmallVec<Key, 1>;

/// The lock table. Invariant: `sum` is the sum of the hashes of all locks, holders and waiters.
#[derive(Clone)]
pub(crate) struct Locks {
    pub(crate) table: Tree<Lock>,
    claims: BTreeMap<Claim, ClaimLocks>,
    /// The locks that are unavailable during the lock delay after a holder's session expired,
    /// ordered by the time at which the delay ends.
    closed: BTreeSet<(u64, Key)>,
    /// The total length of all queues.
    pub(crate) waits: usize,
    pub(crate) grants: u64,
    sum: Sum,
}

impl ClaimLocks {
    fn as_slice(&self) -> &[(Key, ClaimStatus)] {
        match self {
            ClaimLocks::One(lock_status) => slice::from_ref(lock_status),
            ClaimLocks::Many(locks) => locks,
        }
    }

    fn push(&mut self, lock_status: (Key, ClaimStatus)) {
        match self {
            ClaimLocks::One(first) => *self = ClaimLocks::Many(vec![first.clone(), lock_status]),
            ClaimLocks::Many(locks) => locks.push(lock_status),
        }
    }

    fn names(&self) -> Names {
        self.as_slice().iter().map(|(name, _)| name.clone()).collect()
    }
}

impl FromIterator<(Key, ClaimStatus)> for ClaimLocks {
    fn from_iter<I: IntoIterator<Item = (Key, ClaimStatus)>>(locks: I) -> ClaimLocks {
        let mut locks = locks.into_iter();
        let first = locks.next().expect("a claim has at least one lock");
        match locks.next() {
            None => ClaimLocks::One(first),
            Some(second) => ClaimLocks::Many([first, second].into_iter().chain(locks).collect()),
        }
    }
}

impl Lock {
    pub(crate) fn new(holders: SmallVec<Holder, 1>, queue: Queue) -> Lock {
        let is_needed = queue.next_ticket > 0 || queue.closed_until_ms > 0;
        Lock { holders, queue: is_needed.then(|| Box::new(queue)) }
    }

    /// Returns the lock's waiters and lock delay.
    pub fn queue(&self) -> &Queue {
        self.queue.as_deref().unwrap_or(&NO_QUEUE)
    }

    fn queue_mut(&mut self) -> &mut Queue {
        self.queue.get_or_insert_default()
    }

    /// Returns whether `mode` is compatible with the semaphore limit of the existing holders and
    /// waiters.
    fn agrees_with(&self, mode: LockMode) -> bool {
        let holder = self.holders.first().map(|holder| holder.terms.mode);
        let present = holder.or_else(|| Some(self.queue().waiters.front()?.terms.mode));
        present.is_none_or(|present| present.agrees_with(mode))
    }

    /// Returns whether an acquire with `mode` can be granted in addition to the current holders.
    ///
    /// Requires: [`Lock::agrees_with`] accepts `mode`.
    fn can_grant(&self, mode: LockMode) -> bool {
        let is_open = self.queue().closed_until_ms == 0;
        let Some(first) = self.holders.first() else { return is_open };
        is_open
            && match mode {
                LockMode::Exclusive => false,
                LockMode::Shared => {
                    first.terms.mode == mode || mutant::is(Mutant::SharedBesideExclusive)
                }
                LockMode::Limited(holders) => self.holders.len() < holders as usize,
            }
    }

    fn holder(&self, token: u64) -> Option<&Holder> {
        let at = self.holders.binary_search_by_key(&token, |holder| holder.token).ok()?;
        self.holders.get(at)
    }

    /// Returns whether the lock has no holder, waiter or lock delay, so that it can be removed.
    pub(crate) fn is_idle(&self) -> bool {
        self.holders.is_empty()
            && self.queue().waiters.is_empty()
            && self.queue().closed_until_ms == 0
    }
}

impl Locks {
    pub(crate) fn new() -> Locks {
        let (claims, closed) = (BTreeMap::new(), BTreeSet::new());
        Locks { table: Tree::new(), claims, closed, waits: 0, grants: 0, sum: Sum::default() }
    }

    /// Estimates the heap bytes of the locks. Assumes that a lock's name has the average length,
    /// and that every waiter has a queue to itself.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let name_bytes = self.table.key_bytes().div_ceil(self.table.len().max(1));
        let names = (self.claims.len() as u64).max(self.table.len()) + self.closed.len() as u64;
        self.table.memory_bytes()
            + names * name_bytes
            + collection_bytes::<(Claim, ClaimLocks, Holder)>(self.claims.len())
            + collection_bytes::<(Waiter, Queue)>(self.waits)
            + collection_bytes::<(u64, Key, Queue)>(self.closed.len())
    }

    pub(crate) fn sum(&self) -> u128 {
        self.sum.total()
    }

    /// Continues the memory self-check, which recomputes the hashes of about `items_max` more
    /// locks, holders and waiters; see [`super::self_check`].
    pub(crate) fn check(&mut self, items_max: usize) -> CheckStatus {
        self.sum.check(&self.table, items_max, |name, lock| {
            (hash_with_claims(name, lock), 1 + lock.holders.len() + lock.queue().waiters.len())
        })
    }

    /// Flips one bit of one lock, to simulate memory corruption; see [`super::State::flip`].
    #[cfg(any(test, feature = "simulated"))]
    pub(crate) fn flip(&mut self, choice: usize) -> bool {
        let names: Vec<Key> = self.table.iter().map(|(name, _)| Key::new(name)).collect();
        let Some(name) = names.get(choice % names.len().max(1)) else { return false };
        self.table.get_mut(name).expect("the lookup above found it").queue_mut().next_ticket ^=
            1 << 40;
        true
    }

    pub(crate) fn recompute_sum(&self) -> u128 {
        let hash = |(name, lock): (&[u8], &Lock)| hash_with_claims(name, lock);
        self.table.iter().map(hash).fold(0, u128::wrapping_add)
    }

    pub(crate) fn view(&self, name: &[u8]) -> Option<LockView> {
        let lock = self.table.get(name)?;
        let Holder { claim: Claim { session, sequence }, token, .. } = *lock.holders.first()?;
        Some(LockView { session, sequence, token, waiters: lock.queue().waiters.len() })
    }

    pub(crate) fn is_held(&self, name: &[u8], token: u64) -> bool {
        self.table.get(name).is_some_and(|lock| lock.holder(token).is_some())
    }

    pub(crate) fn waiters(&self) -> impl Iterator<Item = (Claim, &[u8])> {
        self.table.iter().flat_map(|(name, lock)| {
            lock.queue().waiters.iter().map(move |waiter| (waiter.claim, name))
        })
    }

    /// Returns the number of waiting acquires, counting a multi-lock acquire once.
    pub(crate) fn waiting(&self) -> usize {
        let mut claims = self.waiters().map(|(claim, _)| claim).collect::<Vec<_>>();
        claims.sort_unstable();
        claims.dedup();
        claims.len()
    }

    /// Returns the cluster time at which the earliest lock delay ends.
    pub(crate) fn next_delay_end_ms(&self) -> Option<u64> {
        self.closed.first().map(|(ms, _)| *ms)
    }

    pub(crate) fn acquire(
        &mut self,
        names: LockNames<'_>,
        claim: Claim,
        terms: LockTerms,
        wait: Wait,
        now_ms: u64,
    ) -> Outcome {
        let mut is_free = true;
        for name in names.iter() {
            let Some(lock) = self.table.get(name) else { continue };
            if !lock.agrees_with(terms.mode) {
                return Outcome::LimitDiffers;
            }
            is_free &= lock.queue().waiters.is_empty() && lock.can_grant(terms.mode);
        }
        if is_free {
            self.grants += 1;
            let holder = Holder { claim, token: self.grants, terms, since_ms: now_ms };
            let locks = names.iter().map(Key::new).map(|name| {
                self.change(&name, |lock| add_holder(lock, &name, holder));
                (name, ClaimStatus::Holds(holder.token))
            });
            let locks = locks.collect();
            self.claims.insert(claim, locks);
            return Outcome::Granted { token: self.grants };
        }
        if wait == Wait::Try && mutant::is(Mutant::TriedLockGranted) {
            return Outcome::Granted { token: self.grants };
        }
        if wait == Wait::Try {
            return Outcome::NotAcquired;
        }
        let locks = names.iter().map(Key::new).map(|name| {
            let mut waiter = Waiter { claim, ticket: 0, terms, since_ms: now_ms };
            self.change(&name, |lock| {
                let queue = lock.queue_mut();
                waiter.ticket = queue.next_ticket;
                queue.next_ticket += 1;
                queue.waiters.push_back(waiter);
                hash_waiter(&name, waiter)
            });
            self.waits += 1;
            (name, ClaimStatus::Waits(waiter.ticket))
        });
        let locks = locks.collect();
        self.claims.insert(claim, locks);
        Outcome::Queued
    }

    /// Releases all locks that were granted with `token`. Returns the holder's session, and the new
    /// grants to waiters. Fails if the lock `name` is not held with that token. If `session` is
    /// given, also fails unless that session is the holder.
    pub(crate) fn release(
        &mut self,
        name: &[u8],
        session: Option<u64>,
        token: u64,
        now_ms: u64,
    ) -> Result<(u64, Vec<LockGrant>), NotHolder> {
        let holder = self.table.get(name).and_then(|lock| lock.holder(token));
        let claim = holder.ok_or(NotHolder)?.claim;
        if session.is_some_and(|session| claim.session != session) {
            return Err(NotHolder);
        }
        let left = self.end(claim, 0);
        Ok((claim.session, self.grant_waiters(left, now_ms)))
    }

    /// Removes the waiting acquire request `claim` from all of its lock queues, and returns the
    /// resulting grants to other waiters. Returns `None` if the request is not waiting for the lock
    /// `name`.
    pub(crate) fn withdraw(
        &mut self,
        name: &[u8],
        claim: Claim,
        now_ms: u64,
    ) -> Option<Vec<LockGrant>> {
        let locks = self.claims.get(&claim)?.as_slice();
        let waits = |(own, status): &(Key, ClaimStatus)| {
            own.as_slice() == name && matches!(status, ClaimStatus::Waits(_))
        };
        let grants = locks.iter().any(waits).then(|| self.withdraw_all([claim], now_ms))?;
        assert_eq!(self.grantable_waiter(name), None, "a withdrawn request must block no waiter");
        Some(grants)
    }

    /// Removes the waiting acquire requests `claims` from their lock queues. Once all are removed,
    /// grants locks to the waiters that are no longer blocked.
    ///
    /// Requires: all `claims` are queued.
    pub(crate) fn withdraw_all(
        &mut self,
        claims: impl IntoIterator<Item = Claim>,
        now_ms: u64,
    ) -> Vec<LockGrant> {
        let left = claims.into_iter().flat_map(|claim| self.end(claim, 0)).collect();
        self.grant_waiters(left, now_ms)
    }

    /// Adds a lock from a snapshot.
    ///
    /// Requires: no lock with this name exists.
    pub(crate) fn restore(&mut self, name: &[u8], lock: Lock) {
        self.sum.add(name, hash_with_claims(name, &lock));
        self.waits += lock.queue().waiters.len();
        let holders =
            lock.holders.iter().map(|holder| (holder.claim, ClaimStatus::Holds(holder.token)));
        let waiters = lock
            .queue()
            .waiters
            .iter()
            .map(|waiter| (waiter.claim, ClaimStatus::Waits(waiter.ticket)));
        for (claim, status) in holders.chain(waiters) {
            let lock_status = (Key::new(name), status);
            match self.claims.entry(claim) {
                Entry::Vacant(entry) => drop(entry.insert(ClaimLocks::One(lock_status))),
                Entry::Occupied(entry) => entry.into_mut().push(lock_status),
            }
        }
        if lock.queue().closed_until_ms > 0 {
            self.closed.insert((lock.queue().closed_until_ms, Key::new(name)));
        }
        self.table.add(name, lock);
    }

    /// Returns the fencing token of the acquire request `claim`. Returns `Some(0)` if the request
    /// is still waiting, and `None` if it is unknown. Only the request's first lock is consulted.
    pub(crate) fn token_of(&self, claim: Claim) -> Option<u64> {
        let (_, status) = self.claims.get(&claim)?.as_slice().first()?;
        Some(if let ClaimStatus::Holds(token) = status { *token } else { 0 })
    }

    /// Grants the locks in `names`, in that order, to as many waiters as possible.
    fn grant_waiters(&mut self, mut names: Names, now_ms: u64) -> Vec<LockGrant> {
        let (mut grants, mut at) = (Vec::new(), 0);
        while let Some(name) = names.get(at).cloned() {
            at += 1;
            while let Some(grant) = self.grant_next(&name, &mut names, now_ms) {
                grants.push(grant);
            }
        }
        grants
    }

    /// Grants a lock to its first waiter, if possible. Granting a multi-lock acquire may unblock
    /// the next waiter in the queues of its other locks, so those are added to `unblocked`.
    fn grant_next(&mut self, name: &Key, unblocked: &mut Names, now_ms: u64) -> Option<LockGrant> {
        let claim = self.grantable_waiter(name)?;
        self.grants += u64::from(!mutant::is(Mutant::TokenRepeats));
        let token = self.grants;
        let own = self.claims.get(&claim).expect("every waiter has a claim").names();
        own.iter().for_each(|own| self.promote(own, token, now_ms));
        let locks = own.iter().map(|own| (own.clone(), ClaimStatus::Holds(token)));
        self.claims.insert(claim, locks.collect());
        unblocked.extend(own.into_iter().filter(|own| own != name));
        Some(LockGrant { claim, token })
    }

    /// Returns the first waiter in a lock's queue, if its request can be granted now. For a
    /// multi-lock request, all of its locks must be available.
    fn grantable_waiter(&self, name: &[u8]) -> Option<Claim> {
        let Waiter { claim, terms, .. } = *self.table.get(name)?.queue().waiters.front()?;
        let is_next = |name: &[u8]| {
            self.table.get(name).is_some_and(|lock| {
                lock.queue().waiters.front().is_some_and(|first| first.claim == claim)
                    && lock.can_grant(terms.mode)
            })
        };
        let mut locks = self.claims.get(&claim)?.as_slice().iter();
        let is_free = is_next(name)
            && (mutant::is(Mutant::SetGrantedInPart) || locks.all(|(name, _)| is_next(name)));
        is_free.then_some(claim)
    }
}

/// Operations that modify a single lock. Each keeps the lock table's hash sum up to date.
impl Locks {
    /// Applies `change` to a lock and updates the table's hash sum. Creates the lock if it is
    /// missing, and removes it if it becomes idle.
    ///
    /// [`hash_lock`] covers only the lock and its first holder. `change` must return the hash
    /// difference for the other holders and the waiters.
    fn change(&mut self, name: &[u8], change: impl FnOnce(&mut Lock) -> u128) {
        let own = |lock: &Lock| if lock.is_idle() { 0 } else { hash_lock(name, lock) };
        let changed = |lock: &mut Lock| {
            let before = own(lock);
            change(lock).wrapping_sub(before).wrapping_add(own(lock))
        };
        let added = if let Some(lock) = self.table.get_mut(name) {
            let added = changed(lock);
            if lock.is_idle() {
                self.table.remove(name);
            }
            added
        } else {
            let mut lock = Lock::default();
            let added = changed(&mut lock);
            if !lock.is_idle() {
                self.table.add(name, lock);
            }
            added
        };
        self.sum.add(name, added);
    }

    /// Grants a lock to its first waiter.
    fn promote(&mut self, name: &[u8], token: u64, now_ms: u64) {
        self.waits -= 1;
        self.change(name, |lock| {
            let waiter = lock.queue_mut().waiters.pop_front().expect("the queue has a waiter");
            let Waiter { claim, terms, .. } = waiter;
            let holder = Holder { claim, token, terms, since_ms: now_ms };
            add_holder(lock, name, holder).wrapping_sub(hash_waiter(name, waiter))
        });
    }

    /// Removes the acquire request `claim` from all locks that it holds or awaits. Returns the
    /// names of those locks that still have waiters. A nonzero `expired_ms` is the time at which
    /// the holder's session expired; the lock delay starts then.
    ///
    /// Requires: the request exists.
    fn end(&mut self, claim: Claim, expired_ms: u64) -> Names {
        let locks = self.claims.remove(&claim).expect("the claim exists");
        let mut left = Names::new();
        for (name, status) in locks.as_slice() {
            let has_waiters = match status {
                ClaimStatus::Holds(token) => self.remove_holder(name, *token, expired_ms),
                ClaimStatus::Waits(ticket) => self.remove_waiter(name, *ticket),
            };
            if has_waiters {
                left.push(name.clone());
            }
        }
        left
    }

    /// Removes the holder with `token` from one lock. Returns whether the lock has waiters.
    fn remove_holder(&mut self, name: &[u8], token: u64, expired_ms: u64) -> bool {
        let (mut closed, mut has_waiters) = (None, false);
        self.change(name, |lock| {
            let at = lock.holders.binary_search_by_key(&token, |holder| holder.token);
            let at = at.expect("a granted claim is among the lock's holders");
            // The first holder is hashed together with the lock, and every other holder separately.
            // If the first holder leaves, the second takes its place, so subtract the second
            // holder's separate hash.
            let separate_hash = lock
                .holders
                .get(at.max(1))
                .map_or(0, |separate_hash| hash_holder(name, *separate_hash));
            let delay_ms = u64::from(lock.holders.remove(at).terms.delay_ms);
            if expired_ms > 0 && delay_ms > 0 {
                let until_ms = lock.queue().closed_until_ms.max(expired_ms + delay_ms);
                closed = Some((lock.queue().closed_until_ms, until_ms));
                lock.queue_mut().closed_until_ms = until_ms;
            }
            has_waiters = !lock.queue().waiters.is_empty();
            separate_hash.wrapping_neg()
        });
        if let Some((before_ms, until_ms)) = closed {
            self.closed.remove(&(before_ms, Key::new(name)));
            self.closed.insert((until_ms, Key::new(name)));
        }
        has_waiters
    }

    /// Removes a waiter from one queue. Returns whether other waiters remain.
    fn remove_waiter(&mut self, name: &[u8], ticket: u64) -> bool {
        self.waits -= 1;
        let mut has_waiters = false;
        self.change(name, |lock| {
            let waiters = &mut lock.queue_mut().waiters;
            let at = waiters.binary_search_by_key(&ticket, |waiter| waiter.ticket);
            let waiter = waiters.remove(at.expect("a waiter is in its lock's queue"));
            has_waiters = !waiters.is_empty();
            hash_waiter(name, waiter.expect("the search returned a valid index")).wrapping_neg()
        });
        has_waiters
    }
}

/// Adds a holder to a lock, and returns the holder's contribution to the state hash. That is 0 for
/// the first holder, which is hashed together with the lock.
fn add_holder(lock: &mut Lock, name: &[u8], holder: Holder) -> u128 {
    debug_assert!(
        lock.holders.last().is_none_or(|last| last.token < holder.token)
            || mutant::is(Mutant::TokenRepeats),
        "the tokens of a lock's holders must ascend"
    );
    lock.holders.push(holder);
    if lock.holders.len() > 1 { hash_holder(name, holder) } else { 0 }
}

/// The lock is not held with the given token.
pub(crate) struct NotHolder;

/// Hashes a lock with its first holder. Fields added after the first release are hashed only if one
/// of them is nonzero, so that older states keep their hash.
fn hash_lock(name: &[u8], lock: &Lock) -> u128 {
    let mut words = [0, 0, 0, lock.queue().next_ticket];
    let mut extension = [lock.queue().closed_until_ms, 0, 0];
    if let Some(Holder { claim, token, terms, since_ms }) = lock.holders.first() {
        words = [claim.session, claim.sequence, *token, lock.queue().next_ticket];
        extension = [lock.queue().closed_until_ms, terms.to_word(), *since_ms];
    }
    hash(Domain::Lock, name, words, extension)
}

/// Hashes a holder other than the first.
fn hash_holder(name: &[u8], holder: Holder) -> u128 {
    let Holder { claim: Claim { session, sequence }, token, terms, since_ms } = holder;
    hash(Domain::Holder, name, [session, sequence, token], [terms.to_word(), since_ms])
}

fn hash_waiter(name: &[u8], waiter: Waiter) -> u128 {
    let Waiter { claim: Claim { session, sequence }, ticket, terms, since_ms } = waiter;
    hash(Domain::Waiter, name, [session, sequence, ticket], [terms.to_word(), since_ms])
}

fn hash<const N: usize, const M: usize>(
    domain: Domain,
    name: &[u8],
    words: [u64; N],
    extension: [u64; M],
) -> u128 {
    let hash = ItemHash::new(domain).bytes(name).words(words);
    if extension == [0; M] { hash.finish() } else { hash.words(extension).finish() }
}

/// Hashes a lock with all of its holders and waiters.
pub(crate) fn hash_with_claims(name: &[u8], lock: &Lock) -> u128 {
    let holders = lock.holders.iter().skip(1).map(|holder| hash_holder(name, *holder));
    let waiters = lock.queue().waiters.iter().map(|waiter| hash_waiter(name, *waiter));
    holders.chain(waiters).fold(hash_lock(name, lock), u128::wrapping_add)
}
