//! Releases many locks in steps: those of an ending session, or those whose lock delay has ended.
//!
//! A release first frees all of its locks and only then grants them, so that no lock passes to the
//! ending session. The grants and their order do not depend on the size of the steps.

use std::collections::BTreeMap;

use engine::tree::Key;

use mutant::Mutant;

use super::{Claim, ClaimStatus, LockGrant, Locks, Names};
use crate::budget::ApplyBudget;

/// Releasing this many locks is one of the small costs of a command, which no budget counts.
const UNCOUNTED_LOCKS: u64 = 8;

/// The locks that a release frees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ReleaseSet {
    /// The locks of a session that its owner has closed. They are free immediately.
    Closed(u64),
    /// The locks of an expired session. Its owner may still be running, so lock delays apply.
    Expired(u64),
    /// The locks whose lock delay has ended.
    Delayed,
}

/// The effect of a release on a waiting acquire.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Resolution {
    /// The acquire belongs to the ending session, and has left its queues.
    Withdrawn(Claim),
    Granted(LockGrant),
}

/// The progress of a release.
#[derive(Clone)]
pub(crate) struct Release {
    set: ReleaseSet,
    now_ms: u64,
    /// The lowest sequence number that the session's remaining claims can have.
    next_sequence: u64,
    /// The freed locks that may have waiters, in the order in which they are granted.
    freed: Names,
    /// The locks whose queues the session has left. They are granted after the locks that it held.
    left: Names,
    /// The number of locks in `freed` that can be granted to no further waiter.
    granted: usize,
}

impl Release {
    pub(crate) fn new(set: ReleaseSet, now_ms: u64) -> Release {
        let (freed, left) = (Names::new(), Names::new());
        Release { set, now_ms, next_sequence: 0, freed, left, granted: 0 }
    }

    /// Continues until the budget is spent, and returns whether the release is complete. A complete
    /// release spends nothing.
    pub(crate) fn resume(
        &mut self,
        locks: &mut Locks,
        budget: &mut ApplyBudget,
        mut resolve: impl FnMut(Resolution),
    ) -> bool {
        while !budget.is_spent() {
            let freed = match self.set {
                ReleaseSet::Closed(session) => self.end_claim(locks, session, 0, &mut resolve),
                ReleaseSet::Expired(session) => {
                    self.end_claim(locks, session, self.now_ms, &mut resolve)
                }
                ReleaseSet::Delayed => self.end_delay(locks),
            };
            let Some(freed) = freed else { break };
            budget.spend(freed);
        }
        while !budget.is_spent() {
            self.freed.append(&mut self.left);
            let Some(name) = self.freed.get(self.granted).cloned() else { return true };
            match locks.grant_next(&name, &mut self.freed, self.now_ms) {
                Some(grant) => resolve(Resolution::Granted(grant)),
                None => self.granted += 1,
            }
            budget.spend(1);
        }
        false
    }

    /// Ends the session's next claim, if it has one. Returns the number of the claim's locks.
    fn end_claim(
        &mut self,
        locks: &mut Locks,
        session: u64,
        expired_ms: u64,
        resolve: &mut impl FnMut(Resolution),
    ) -> Option<u64> {
        let (claim, own) = locks.claims_of(session, self.next_sequence).next()?;
        let (waits, count) = (matches!(own, [(_, ClaimStatus::Waits(_)), ..]), own.len() as u64);
        self.next_sequence = claim.sequence.saturating_add(1);
        if !waits {
            self.freed.extend(locks.end(claim, expired_ms));
        } else if !mutant::is(Mutant::WaiterOutlivesSession) {
            self.left.extend(locks.end(claim, 0));
            resolve(Resolution::Withdrawn(claim));
        }
        Some(count)
    }

    /// Ends the next lock delay, if it is due. Returns the number of opened locks.
    fn end_delay(&mut self, locks: &mut Locks) -> Option<u64> {
        locks.next_delay_end_ms().filter(|ms| *ms <= self.now_ms)?;
        let (until_ms, name) = locks.closed.pop_first()?;
        locks.change(&name, |lock| {
            debug_assert_eq!(lock.queue().closed_until_ms, until_ms);
            lock.queue_mut().closed_until_ms = 0;
            0
        });
        self.freed.push(name);
        Some(1)
    }
}

impl Locks {
    /// Returns the cost of freeing a set of locks at `now_ms`, in the unit of [`ApplyBudget`].
    /// Stops counting above `cost_max`.
    pub(crate) fn release_cost(&self, set: ReleaseSet, now_ms: u64, cost_max: u64) -> u64 {
        let locks_max = cost_max.saturating_add(UNCOUNTED_LOCKS + 1);
        let locks_max = usize::try_from(locks_max).unwrap_or(usize::MAX);
        let locks = match set {
            ReleaseSet::Closed(session) | ReleaseSet::Expired(session) => {
                self.claims_of(session, 0).flat_map(|(_, own)| own).take(locks_max).count()
            }
            ReleaseSet::Delayed => {
                self.closed.iter().take_while(|(ms, _)| *ms <= now_ms).take(locks_max).count()
            }
        };
        (locks as u64).saturating_sub(UNCOUNTED_LOCKS)
    }

    /// Returns a copy that answers all reads of the state, in constant time. It lacks the indexes
    /// that commands need.
    pub(crate) fn copy_for_reads(&self) -> Locks {
        Locks {
            table: self.table.clone(),
            claims: BTreeMap::new(),
            closed: self.closed.first().cloned().into_iter().collect(),
            waits: self.waits,
            grants: self.grants,
            sum: self.sum.clone(),
        }
    }

    /// Iterates over a session's claims from `sequence` on, each with its locks.
    fn claims_of(
        &self,
        session: u64,
        sequence: u64,
    ) -> impl Iterator<Item = (Claim, &[(Key, ClaimStatus)])> {
        let [first, last] = [sequence, u64::MAX].map(|sequence| Claim { session, sequence });
        self.claims.range(first..=last).map(|(claim, own)| (*claim, own.as_slice()))
    }
}
