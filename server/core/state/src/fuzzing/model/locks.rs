//! A reference model of locks, as simple as possible: one list of all acquire requests (claims),
//! held or waiting, in order of arrival.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protocol::LockMode;

use crate::{LockTerms, Outcome, Wait};

/// The session and sequence number of an acquire.
pub type Claim = (u64, u64);
/// Granted acquire requests with their fencing tokens.
pub type Grants = Vec<(Claim, u64)>;

#[derive(Clone)]
struct ModelClaim {
    claim: Claim,
    names: Vec<Bytes>,
    terms: LockTerms,
    /// The fencing token, once the acquire is granted.
    token: Option<u64>,
}

#[derive(Clone, Default)]
pub struct ModelLocks {
    claims: Vec<ModelClaim>,
    /// For each lock that is in its lock delay, the time at which the delay ends.
    pub closed: BTreeMap<Bytes, u64>,
    pub grants: u64,
}

/// The observable state of a lock: name, holders with tokens, waiters, and the end of its lock
/// delay.
pub type Seen = (Bytes, Grants, Vec<Claim>, u64);

impl ModelLocks {
    pub fn seen(&self) -> Vec<Seen> {
        let names = self.claims.iter().flat_map(|claim| &claim.names).chain(self.closed.keys());
        let names: BTreeSet<_> = names.cloned().collect();
        let see = |name: Bytes| {
            let mut holders = Vec::new();
            let mut waiters = Vec::new();
            for claim in self.claims.iter().filter(|claim| claim.names.contains(&name)) {
                match claim.token {
                    Some(token) => holders.push((claim.claim, token)),
                    None => waiters.push(claim.claim),
                }
            }
            holders.sort_by_key(|(_, token)| *token);
            let closed = self.closed.get(&name).copied().unwrap_or_default();
            (name, holders, waiters, closed)
        };
        names.into_iter().map(see).collect()
    }

    /// Returns true if the acquire request `claim` can be granted. Each of its locks must have only
    /// compatible holders, no earlier waiter and no lock delay.
    fn is_free(&self, claim: &ModelClaim, earlier: &[ModelClaim]) -> bool {
        claim.names.iter().all(|name| {
            let asks = |other: &&ModelClaim| other.names.contains(name);
            let holders: Vec<_> =
                self.claims.iter().filter(asks).filter(|other| other.token.is_some()).collect();
            let beside = match claim.terms.mode {
                LockMode::Exclusive => holders.is_empty(),
                LockMode::Shared => {
                    holders.iter().all(|holder| holder.terms.mode == LockMode::Shared)
                }
                LockMode::Limited(most) => holders.len() < most as usize,
            };
            let is_first = !earlier.iter().filter(asks).any(|other| other.token.is_none());
            beside && is_first && !self.closed.contains_key(name)
        })
    }

    pub fn acquire(
        &mut self,
        claim: Claim,
        names: Vec<Bytes>,
        terms: LockTerms,
        wait: Wait,
    ) -> Outcome {
        let limit = |mode| if let LockMode::Limited(most) = mode { most } else { 0 };
        let is_other = |other: &ModelClaim| {
            other.names.iter().any(|name| names.contains(name))
                && limit(other.terms.mode) != limit(terms.mode)
        };
        if self.claims.iter().any(is_other) {
            return Outcome::LimitDiffers;
        }
        let mut asked = ModelClaim { claim, names, terms, token: None };
        if self.is_free(&asked, &self.claims) {
            self.grants += 1;
            asked.token = Some(self.grants);
            self.claims.push(asked);
            return Outcome::Granted { token: self.grants };
        }
        if wait == Wait::Try {
            return Outcome::NotAcquired;
        }
        self.claims.push(asked);
        Outcome::Queued
    }

    /// Releases a grant. With `session: None`, revokes it from whichever session holds it.
    pub fn release(
        &mut self,
        name: &Bytes,
        session: Option<u64>,
        token: u64,
    ) -> Option<(u64, Grants)> {
        let at = self.claims.iter().position(|claim| {
            claim.names.contains(name)
                && claim.token == Some(token)
                && session.is_none_or(|session| claim.claim.0 == session)
        })?;
        let ModelClaim { claim: (holder, _), names, .. } = self.claims.remove(at);
        Some((holder, self.pass_on(names)))
    }

    pub fn waits(&self, name: &Bytes, claim: Claim) -> bool {
        let is_it = |waiting: &&ModelClaim| waiting.claim == claim && waiting.token.is_none();
        self.claims.iter().find(is_it).is_some_and(|waiting| waiting.names.contains(name))
    }

    pub fn withdraw(&mut self, claims: &[Claim]) -> Grants {
        let mut names = Vec::new();
        for claim in claims {
            let at = self.claims.iter().position(|waiting| waiting.claim == *claim).unwrap();
            let waiting = self.claims.remove(at);
            assert_eq!(waiting.token, None);
            names.extend(waiting.names);
        }
        self.pass_on(names)
    }

    /// Ends a session. `died_ms` is the time at which it expired, or `None` if it was closed.
    /// Returns its withdrawn acquire requests and the resulting grants.
    pub fn end_session(&mut self, id: u64, died_ms: Option<u64>) -> (Vec<Claim>, Grants) {
        let (mut ended, others) =
            self.claims.drain(..).partition::<Vec<_>, _>(|claim| claim.claim.0 == id);
        self.claims = others;
        ended.sort_by_key(|claim| claim.claim);
        let mut held = Vec::new();
        let mut left = Vec::new();
        let mut withdrawn = Vec::new();
        for ModelClaim { claim, names: own, terms, token } in ended {
            let names = if token.is_some() { &mut held } else { &mut left };
            names.extend(own.clone());
            if token.is_none() {
                withdrawn.push(claim);
            } else if let Some(died_ms) = died_ms.filter(|_| terms.delay_ms > 0) {
                for name in &own {
                    let until = self.closed.entry(name.clone()).or_default();
                    *until = (*until).max(died_ms + u64::from(terms.delay_ms));
                }
            }
        }
        held.extend(left);
        (withdrawn, self.pass_on(held))
    }

    pub fn open(&mut self, now_ms: u64) -> Grants {
        let mut due: Vec<_> = self.closed.iter().map(|(name, ms)| (*ms, name.clone())).collect();
        due.retain(|(ms, _)| *ms <= now_ms);
        due.sort();
        self.closed.retain(|_, ms| *ms > now_ms);
        self.pass_on(due.into_iter().map(|(_, name)| name).collect())
    }

    /// Grants each named lock to its first waiters for as long as possible. After a multi-lock
    /// acquire is granted, its other locks are checked again.
    fn pass_on(&mut self, mut names: Vec<Bytes>) -> Grants {
        let mut grants = Vec::new();
        let mut at = 0;
        while let Some(name) = names.get(at).cloned() {
            at += 1;
            let waits = |claim: &ModelClaim| claim.token.is_none() && claim.names.contains(&name);
            while let Some(next) = self.claims.iter().position(waits)
                && self.is_free(&self.claims[next], &self.claims[..next])
            {
                self.grants += 1;
                self.claims[next].token = Some(self.grants);
                let ModelClaim { claim, names: own, .. } = &self.claims[next];
                grants.push((*claim, self.grants));
                names.extend(own.iter().filter(|own| **own != name).cloned());
            }
        }
        grants
    }
}
