//! Locks: exclusive, shared or for so many holders, with a fair queue and a fencing token for every grant.
//!
//! A lock knows *claims*, each named by the session and sequence of the acquire that made it. Two
//! claims exclude each other whoever made them: a session that holds a lock and asks for it again
//! waits, or is refused, like any other, so that "exclusive" holds between the tasks of one client
//! too. A claim may ask for several locks. It stands in the queue of each, and gets all of them at once or none; as all
//! queues have the order of the acquires, the first of all that wait is first everywhere, and nobody waits in a circle.
//!
//! A lock that nobody holds, waits for or keeps closed does not exist.
//!
//! Invariants:
//! - tickets of one queue ascend, and are below `next_ticket`;
//! - `claims` holds exactly the claims of all holders and waiters, each with the locks that it asks for, and where it stands
//!   there;
//! - tokens of one lock's holders ascend;
//! - who is first in all of its queues waits only for holders, or for a closed lock to open;
//! - `closed` holds exactly the closed locks;
//! - `grants` is the greatest token ever granted.

use super::check::{Checked, Sum};
use super::command::{LockNames, LockTerms, Wait};
use super::hash::{Domain, ItemHash};
use super::key::Key;
use super::outcome::Outcome;
use crate::mutant::{self, Mutant};
use engine::tree::Tree;
use protocol::LockMode;
use smallvec::SmallVec;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::slice;

/// A lock as readers see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LockView {
    /// The session that holds it, the first if there are several.
    pub session: u64,
    /// The sequence of the acquire by which it holds it.
    pub sequence: u64,
    /// The fencing token of the grant.
    pub token: u64,
    /// How many acquires wait.
    pub waiters: usize,
}

/// Names one acquire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Claim {
    /// Whose it is.
    pub session: u64,
    /// Which of its requests.
    pub sequence: u64,
}

/// Who holds, waits for, or keeps closed a lock.
#[derive(Clone, Default, Debug)]
pub struct Lock {
    /// In the order of their grants.
    pub holders: SmallVec<[Holder; 1]>,
    /// Most locks that are held need none: a million of them are to be small.
    queue: Option<Box<Queue>>,
}

/// What stands in the way of a lock's next holder, besides those that it has.
#[derive(Clone, Default, Debug)]
pub struct Queue {
    /// In the order in which they get it.
    pub waiters: VecDeque<Waiter>,
    /// Nobody gets it before: a holder has died that had asked for this. 0 if it is open.
    pub closed_until_ms: u64,
    pub(super) next_ticket: u64,
}

static NO_QUEUE: Queue = Queue { waiters: VecDeque::new(), closed_until_ms: 0, next_ticket: 0 };

/// A claim that was granted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Holder {
    /// Which.
    pub claim: Claim,
    /// The fencing token, the same for all locks of the claim.
    pub token: u64,
    /// What it has asked for.
    pub terms: LockTerms,
    /// When it was granted; 0 where that is not known.
    pub since_ms: u64,
}

/// A claim that waits.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Waiter {
    /// Which.
    pub claim: Claim,
    pub(super) ticket: u64,
    /// What it asks for.
    pub terms: LockTerms,
    /// Since when; 0 where that is not known.
    pub since_ms: u64,
}

/// Locks handed to a waiting claim.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Grant {
    pub(super) claim: Claim,
    pub(super) token: u64,
}

/// What ended with a session, both in the order in which the session asked.
pub(super) struct Ended {
    /// Its queued claims, which are not any more.
    pub(super) withdrawn: Vec<Claim>,
    /// Who got the locks that it held.
    pub(super) grants: Vec<Grant>,
}

/// How a session ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum End {
    /// By its owner's wish: what it held is free.
    Closed,
    /// Nobody knows whether its owner still works.
    Died,
}

/// Where a claim stands in one of its locks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Standing {
    /// Among the holders, under this token.
    Holds(u64),
    /// In the queue, with this ticket.
    Waits(u64),
}

/// Where a claim stands in each of its locks, in the order of their names.
#[derive(Clone)]
enum Places {
    /// Most claims ask for one lock: a million of them are to be small.
    One((Key, Standing)),
    Many(Vec<(Key, Standing)>),
}

/// Some locks, mostly one.
type Names = SmallVec<[Key; 1]>;

/// Invariant: `sum` is the sum of the hashes of all locks, holders and waiters.
#[derive(Clone)]
pub(super) struct Locks {
    pub(super) table: Tree<Lock>,
    claims: BTreeMap<Claim, Places>,
    /// By when they open.
    closed: BTreeSet<(u64, Key)>,
    /// Waiters of all locks.
    pub(super) waits: usize,
    pub(super) grants: u64,
    sum: Sum,
}

impl Places {
    fn as_slice(&self) -> &[(Key, Standing)] {
        match self {
            Places::One(place) => slice::from_ref(place),
            Places::Many(places) => places,
        }
    }

    fn push(&mut self, place: (Key, Standing)) {
        match self {
            Places::One(first) => *self = Places::Many(vec![first.clone(), place]),
            Places::Many(places) => places.push(place),
        }
    }

    fn names(&self) -> Names {
        self.as_slice().iter().map(|(name, _)| name.clone()).collect()
    }
}

impl FromIterator<(Key, Standing)> for Places {
    fn from_iter<I: IntoIterator<Item = (Key, Standing)>>(places: I) -> Places {
        let mut places = places.into_iter();
        let first = places.next().expect("a claim asks for a lock");
        match places.next() {
            None => Places::One(first),
            Some(second) => Places::Many([first, second].into_iter().chain(places).collect()),
        }
    }
}

impl Lock {
    pub(super) fn new(holders: SmallVec<[Holder; 1]>, queue: Queue) -> Lock {
        let is_needed = queue.next_ticket > 0 || queue.closed_until_ms > 0;
        Lock { holders, queue: is_needed.then(|| Box::new(queue)) }
    }

    /// Who waits for it, and until when nobody gets it.
    pub fn queue(&self) -> &Queue {
        self.queue.as_deref().unwrap_or(&NO_QUEUE)
    }

    fn queue_mut(&mut self) -> &mut Queue {
        self.queue.get_or_insert_default()
    }

    /// Whether it can have such a claim beside those that it has.
    fn agrees_with(&self, mode: LockMode) -> bool {
        let holder = self.holders.first().map(|holder| holder.terms.mode);
        let present = holder.or_else(|| Some(self.queue().waiters.front()?.terms.mode));
        present.is_none_or(|present| present.agrees_with(mode))
    }

    /// Whether such a claim can be granted beside those that were.
    ///
    /// Requires: it agrees with them.
    fn has_room(&self, mode: LockMode) -> bool {
        let is_open = self.queue().closed_until_ms == 0 || mutant::is(Mutant::ClosedLockGranted);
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

    /// Whether nobody needs it.
    pub(super) fn is_idle(&self) -> bool {
        self.holders.is_empty()
            && self.queue().waiters.is_empty()
            && self.queue().closed_until_ms == 0
    }
}

impl Locks {
    pub(super) fn new() -> Locks {
        let (claims, closed) = (BTreeMap::new(), BTreeSet::new());
        Locks { table: Tree::new(), claims, closed, waits: 0, grants: 0, sum: Sum::default() }
    }

    pub(super) fn sum(&self) -> u128 {
        self.sum.total()
    }

    /// Goes on with the pass over all locks; see [`super::check`].
    pub(super) fn check(&mut self, items_max: usize) -> Checked {
        self.sum.check(&self.table, items_max, |name, lock| {
            (hash_whole(name, lock), 1 + lock.holders.len() + lock.queue().waiters.len())
        })
    }

    /// See [`super::State::flip`].
    #[cfg(any(test, feature = "simulated"))]
    pub(super) fn flip(&mut self, choice: usize) -> bool {
        let names: Vec<Key> = self.table.iter().map(|(name, _)| Key::new(name)).collect();
        let Some(name) = names.get(choice % names.len().max(1)) else { return false };
        self.table.get_mut(name).expect("it was just seen").queue_mut().next_ticket ^= 1 << 40;
        true
    }

    pub(super) fn recompute_sum(&self) -> u128 {
        let hash = |(name, lock): (&[u8], &Lock)| hash_whole(name, lock);
        self.table.iter().map(hash).fold(0, u128::wrapping_add)
    }

    pub(super) fn view(&self, name: &[u8]) -> Option<LockView> {
        let lock = self.table.get(name)?;
        let Holder { claim: Claim { session, sequence }, token, .. } = *lock.holders.first()?;
        Some(LockView { session, sequence, token, waiters: lock.queue().waiters.len() })
    }

    pub(super) fn is_held(&self, name: &[u8], token: u64) -> bool {
        self.table.get(name).is_some_and(|lock| lock.holder(token).is_some())
    }

    pub(super) fn waiters(&self) -> impl Iterator<Item = (Claim, &[u8])> {
        self.table.iter().flat_map(|(name, lock)| {
            lock.queue().waiters.iter().map(move |waiter| (waiter.claim, name))
        })
    }

    /// How many claims wait, however many locks each asks for.
    pub(super) fn waiting(&self) -> usize {
        let mut claims = self.waiters().map(|(claim, _)| claim).collect::<Vec<_>>();
        claims.sort_unstable();
        claims.dedup();
        claims.len()
    }

    /// When the first closed lock opens.
    pub(super) fn first_opening(&self) -> Option<u64> {
        self.closed.first().map(|(ms, _)| *ms)
    }

    pub(super) fn acquire(
        &mut self,
        names: LockNames<'_>,
        claim: Claim,
        (terms, wait): (LockTerms, Wait),
        now_ms: u64,
    ) -> Outcome {
        let mut is_free = true;
        for name in names.iter() {
            let Some(lock) = self.table.get(name) else { continue };
            if !lock.agrees_with(terms.mode) {
                return Outcome::LimitDiffers;
            }
            is_free &= lock.queue().waiters.is_empty() && lock.has_room(terms.mode);
        }
        if is_free {
            self.grants += 1;
            let holder = Holder { claim, token: self.grants, terms, since_ms: now_ms };
            let places = names.iter().map(Key::new).map(|name| {
                self.change(&name, |lock| add_holder(lock, &name, holder));
                (name, Standing::Holds(holder.token))
            });
            let places = places.collect();
            self.claims.insert(claim, places);
            return Outcome::Granted { token: self.grants };
        }
        if wait == Wait::Try && mutant::is(Mutant::TriedLockGranted) {
            return Outcome::Granted { token: self.grants };
        }
        if wait == Wait::Try {
            return Outcome::NotAcquired;
        }
        let places = names.iter().map(Key::new).map(|name| {
            let mut waiter = Waiter { claim, ticket: 0, terms, since_ms: now_ms };
            self.change(&name, |lock| {
                let queue = lock.queue_mut();
                waiter.ticket = queue.next_ticket;
                queue.next_ticket += 1;
                queue.waiters.push_back(waiter);
                hash_waiter(&name, waiter)
            });
            self.waits += 1;
            (name, Standing::Waits(waiter.ticket))
        });
        let places = places.collect();
        self.claims.insert(claim, places);
        Outcome::Queued
    }

    /// Gives back all that was granted under a token, saying which session had it, and who got it if somebody waited. `Err`
    /// when the lock is not held under it, or not by that session.
    pub(super) fn release(
        &mut self,
        name: &[u8],
        session: Option<u64>,
        token: u64,
        now_ms: u64,
    ) -> Result<(u64, Vec<Grant>), NotHolder> {
        let holder = self.table.get(name).and_then(|lock| lock.holder(token));
        let claim = holder.ok_or(NotHolder)?.claim;
        if session.is_some_and(|session| claim.session != session) {
            return Err(NotHolder);
        }
        let left = self.end(claim, 0);
        Ok((claim.session, self.pass_on(left, now_ms)))
    }

    /// Takes a claim out of its queues, saying who got a lock by that. `None` when it does not wait for this lock.
    pub(super) fn withdraw(
        &mut self,
        name: &[u8],
        claim: Claim,
        now_ms: u64,
    ) -> Option<Vec<Grant>> {
        let places = self.claims.get(&claim)?.as_slice();
        let waits = |(own, standing): &(Key, Standing)| {
            own.as_slice() == name && matches!(standing, Standing::Waits(_))
        };
        places.iter().any(waits).then(|| self.withdraw_all([claim], now_ms))
    }

    /// Takes claims out of their queues, whatever they wait for, all of them before anybody is granted what they stood before.
    ///
    /// Requires: they wait.
    pub(super) fn withdraw_all(
        &mut self,
        claims: impl IntoIterator<Item = Claim>,
        now_ms: u64,
    ) -> Vec<Grant> {
        let left = claims.into_iter().flat_map(|claim| self.end(claim, 0)).collect();
        self.pass_on(left, now_ms)
    }

    /// Ends every claim of a session: first those that wait, so that no lock passes to the session
    /// that is ending, then those that hold.
    pub(super) fn end_session(&mut self, session: u64, end: End, now_ms: u64) -> Ended {
        let [first, last] = [0, u64::MAX].map(|sequence| Claim { session, sequence });
        let own = self.claims.range(first..=last);
        let waits = |places: &Places| matches!(places.as_slice(), [(_, Standing::Waits(_)), ..]);
        let own = own.map(|(claim, places)| (*claim, waits(places))).collect::<Vec<_>>();
        let died_ms = if end == End::Died { now_ms } else { 0 };
        let (mut withdrawn, mut held, mut left) = (Vec::new(), Names::new(), Names::new());
        for (claim, waits) in own {
            if !waits {
                held.extend(self.end(claim, died_ms));
            } else if !mutant::is(Mutant::WaiterOutlivesSession) {
                left.extend(self.end(claim, 0));
                withdrawn.push(claim);
            }
        }
        held.extend(left);
        Ended { withdrawn, grants: self.pass_on(held, now_ms) }
    }

    /// Opens the locks whose time has come, saying who got them.
    pub(super) fn open(&mut self, now_ms: u64) -> Vec<Grant> {
        let mut names = Names::new();
        while self.first_opening().is_some_and(|ms| ms <= now_ms)
            && let Some((_, name)) = self.closed.pop_first()
        {
            self.change(&name, |lock| {
                lock.queue_mut().closed_until_ms = 0;
                0
            });
            names.push(name);
        }
        self.pass_on(names, now_ms)
    }

    /// Adds a lock that a snapshot holds.
    ///
    /// Requires: its name is absent.
    pub(super) fn restore(&mut self, name: &[u8], lock: Lock) {
        self.sum.add(name, hash_whole(name, &lock));
        self.waits += lock.queue().waiters.len();
        let holders =
            lock.holders.iter().map(|holder| (holder.claim, Standing::Holds(holder.token)));
        let waiters = lock
            .queue()
            .waiters
            .iter()
            .map(|waiter| (waiter.claim, Standing::Waits(waiter.ticket)));
        for (claim, standing) in holders.chain(waiters) {
            let place = (Key::new(name), standing);
            match self.claims.entry(claim) {
                Entry::Vacant(entry) => drop(entry.insert(Places::One(place))),
                Entry::Occupied(entry) => entry.into_mut().push(place),
            }
        }
        if lock.queue().closed_until_ms > 0 {
            self.closed.insert((lock.queue().closed_until_ms, Key::new(name)));
        }
        self.table.add(name, lock);
    }

    /// What became of a claim, as the first of its locks knows it: the token under which it was granted, 0 if it waits.
    pub(super) fn token_of(&self, claim: Claim) -> Option<u64> {
        let (_, standing) = self.claims.get(&claim)?.as_slice().first()?;
        Some(if let Standing::Holds(token) = standing { *token } else { 0 })
    }

    /// Hands locks to those who are next, as far as that goes, in the order of the names.
    fn pass_on(&mut self, mut names: Names, now_ms: u64) -> Vec<Grant> {
        let (mut grants, mut at) = (Vec::new(), 0);
        while let Some(name) = names.get(at).cloned() {
            at += 1;
            while let Some(claim) = self.next_of(&name) {
                self.grants += u64::from(!mutant::is(Mutant::TokenRepeats));
                let token = self.grants;
                let own = self.claims.get(&claim).expect("a waiter's claim is known").names();
                own.iter().for_each(|own| self.promote(own, token, now_ms));
                let places = own.iter().map(|own| (own.clone(), Standing::Holds(token)));
                self.claims.insert(claim, places.collect());
                // Who stood behind it elsewhere may be next there now.
                names.extend(own.into_iter().filter(|own| *own != name));
                grants.push(Grant { claim, token });
            }
        }
        grants
    }

    /// Who waits first for a lock, if nothing is in its way, here and wherever else it waits.
    fn next_of(&self, name: &[u8]) -> Option<Claim> {
        let Waiter { claim, terms, .. } = *self.table.get(name)?.queue().waiters.front()?;
        let is_next = |name: &[u8]| {
            self.table.get(name).is_some_and(|lock| {
                lock.queue().waiters.front().is_some_and(|first| first.claim == claim)
                    && lock.has_room(terms.mode)
            })
        };
        let mut places = self.claims.get(&claim)?.as_slice().iter();
        let is_free = is_next(name)
            && (mutant::is(Mutant::SetGrantedInPart) || places.all(|(name, _)| is_next(name)));
        is_free.then_some(claim)
    }
}

/// Changes of one lock, with its hash.
impl Locks {
    /// Changes what a lock's own hash covers; `change` answers the hashes of what it has added besides. A lock that is not
    /// there is made, and one that nobody needs any more goes.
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

    /// Grants a lock to the first who waits for it.
    fn promote(&mut self, name: &[u8], token: u64, now_ms: u64) {
        self.waits -= 1;
        self.change(name, |lock| {
            let waiter = lock.queue_mut().waiters.pop_front().expect("somebody is next");
            let Waiter { claim, terms, .. } = waiter;
            let holder = Holder { claim, token, terms, since_ms: now_ms };
            add_holder(lock, name, holder).wrapping_sub(hash_waiter(name, waiter))
        });
    }

    /// Ends a claim on all of its locks. Where it held them and has died, at that time, they stay closed for as long as it has
    /// asked for. Answers the locks that others wait for.
    ///
    /// Requires: it is known.
    fn end(&mut self, claim: Claim, died_ms: u64) -> Names {
        let places = self.claims.remove(&claim).expect("a claim is known until it ends");
        let mut left = Names::new();
        for (name, standing) in places.as_slice() {
            let is_waited_for = match standing {
                Standing::Holds(token) => self.let_go(name, *token, died_ms),
                Standing::Waits(ticket) => self.leave_queue(name, *ticket),
            };
            if is_waited_for {
                left.push(name.clone());
            }
        }
        left
    }

    /// Ends the grant of one lock. Whether others wait for it.
    fn let_go(&mut self, name: &[u8], token: u64, died_ms: u64) -> bool {
        let (mut closed, mut is_waited_for) = (None, false);
        self.change(name, |lock| {
            let at = lock.holders.binary_search_by_key(&token, |holder| holder.token);
            let at = at.expect("a holder is among its lock's");
            // The first is part of the lock's own hash.
            let apart = lock.holders.get(at.max(1)).map_or(0, |apart| hash_holder(name, *apart));
            let delay_ms = u64::from(lock.holders.remove(at).terms.delay_ms);
            if died_ms > 0 && delay_ms > 0 {
                let until_ms = lock.queue().closed_until_ms.max(died_ms + delay_ms);
                closed = Some((lock.queue().closed_until_ms, until_ms));
                lock.queue_mut().closed_until_ms = until_ms;
            }
            is_waited_for = !lock.queue().waiters.is_empty();
            apart.wrapping_neg()
        });
        if let Some((before_ms, until_ms)) = closed {
            self.closed.remove(&(before_ms, Key::new(name)));
            self.closed.insert((until_ms, Key::new(name)));
        }
        is_waited_for
    }

    /// Takes a waiter out of one queue. Whether others wait there.
    fn leave_queue(&mut self, name: &[u8], ticket: u64) -> bool {
        self.waits -= 1;
        let mut is_waited_for = false;
        self.change(name, |lock| {
            let waiters = &mut lock.queue_mut().waiters;
            let at = waiters.binary_search_by_key(&ticket, |waiter| waiter.ticket);
            let waiter = waiters.remove(at.expect("a waiter is in its lock's queue"));
            is_waited_for = !waiters.is_empty();
            hash_waiter(name, waiter.expect("the place was just found")).wrapping_neg()
        });
        is_waited_for
    }
}

/// Answers what that adds beside the lock's own hash, of which the first holder is a part.
fn add_holder(lock: &mut Lock, name: &[u8], holder: Holder) -> u128 {
    lock.holders.push(holder);
    if lock.holders.len() > 1 { hash_holder(name, holder) } else { 0 }
}

/// The lock is not held under that token.
pub(super) struct NotHolder;

/// The hash of a lock and its first holder. What the first release did not know adds nothing where it is not used.
fn hash_lock(name: &[u8], lock: &Lock) -> u128 {
    let mut words = [0, 0, 0, lock.queue().next_ticket];
    let mut later = [lock.queue().closed_until_ms, 0, 0];
    if let Some(Holder { claim, token, terms, since_ms }) = lock.holders.first() {
        words = [claim.session, claim.sequence, *token, lock.queue().next_ticket];
        later = [lock.queue().closed_until_ms, terms.to_word(), *since_ms];
    }
    hash(Domain::Lock, name, words, later)
}

/// That of any other holder.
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
    later: [u64; M],
) -> u128 {
    let hash = ItemHash::new(domain).bytes(name).words(words);
    if later == [0; M] { hash.finish() } else { hash.words(later).finish() }
}

/// The hash of a lock with all its claims.
pub(super) fn hash_whole(name: &[u8], lock: &Lock) -> u128 {
    let holders = lock.holders.iter().skip(1).map(|holder| hash_holder(name, *holder));
    let waiters = lock.queue().waiters.iter().map(|waiter| hash_waiter(name, *waiter));
    holders.chain(waiters).fold(hash_lock(name, lock), u128::wrapping_add)
}
