//! Paces the login attempts of clients that have failed, without I/O or a clock.
//!
//! A client is an IP address together with the user that it claims. Several programs can share an
//! address, so a failing client is slowed down instead of locked out:
//!
//! | attempt | handling |
//! | --- | --- |
//! | a secret that has succeeded from this address | accepted at once |
//! | a password that has already failed | rejected at once, and not counted |
//! | any other, before four failures | checked, one at a time |
//! | any other, after four failures | checked, one at a time, up to 500 ms after the last failure |
//!
//! A success does not reset the count. Otherwise a valid login would end the throttling of an
//! attacker on the same address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use aws_lc_rs::digest::{Context, SHA256};
use parking_lot::Mutex;

/// The number of failures after which a client's attempts are paced.
pub(super) const FAILURES_BEFORE_PACING: u32 = 4;
/// The first and the longest pause after a failure. The pause doubles with each failure.
const PAUSE_MS_MIN: u64 = 125;
pub(super) const PAUSE_MS_MAX: u64 = 500;
/// The retry delay that is suggested to a paced client after a failure.
pub(super) const RETRY_AFTER_MS: u64 = 1_000;
/// The longest time that an attempt waits behind the other attempts of its client.
pub(super) const WAIT_MS_MAX: u64 = 3_000;
/// A client's failures are forgotten after this time without another.
const FORGET_AFTER_MS: u64 = 600_000;
/// The capacity of each table.
const ENTRIES_MAX: usize = 10_000;

type Hash = [u8; 32];

/// One login attempt. It holds only hashes, so its size does not depend on the client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    host: Option<IpAddr>,
    user: Hash,
    /// Whether the claimed user exists.
    is_user: bool,
    /// Identifies the user, its stored secret and the secret that the client sent.
    fingerprint: Hash,
}

/// The results of earlier attempts.
#[derive(Debug, Default)]
pub(super) struct Throttle(Mutex<Tables>);

#[derive(Debug, Default)]
struct Tables {
    clients: BTreeMap<(Option<IpAddr>, Hash), Client>,
    /// The failures of each existing user, from all addresses.
    users: BTreeMap<Hash, Failures>,
    /// The fingerprints that have succeeded, with each address from which they have.
    right: BTreeSet<(Hash, Option<IpAddr>)>,
    wrong: BTreeSet<Hash>,
}

#[derive(Debug, Default)]
struct Client {
    failures: Failures,
    is_user: bool,
    queue: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct Failures {
    count: u32,
    last_ms: u64,
}

impl Attempt {
    /// Describes an attempt. `stored` is the user's password hash, if the user exists.
    pub(super) fn new(
        host: Option<IpAddr>,
        user: &str,
        stored: Option<&[u8]>,
        secret: &[u8],
    ) -> Attempt {
        let fingerprint = hash(&[user.as_bytes(), stored.unwrap_or_default(), secret]);
        Attempt { host, user: hash(&[user.as_bytes()]), is_user: stored.is_some(), fingerprint }
    }
}

impl Throttle {
    /// Returns the result of an attempt that needs neither a check nor a pause.
    pub(super) fn known_result(&self, attempt: &Attempt) -> Option<bool> {
        let tables = self.0.lock();
        if tables.right.contains(&(attempt.fingerprint, attempt.host)) {
            return Some(true);
        }
        tables.wrong.contains(&attempt.fingerprint).then_some(false)
    }

    /// Returns whether the secret has succeeded from any address. Requires: the attempt has waited
    /// like a wrong one, because otherwise a client could test guesses without limit.
    pub(super) fn has_succeeded(&self, attempt: &Attempt) -> bool {
        let tables = self.0.lock();
        let next = tables.right.range((attempt.fingerprint, None)..).next();
        next.is_some_and(|(fingerprint, _)| *fingerprint == attempt.fingerprint)
    }

    /// Returns the lock that orders the attempts of this client.
    pub(super) fn queue(&self, attempt: &Attempt) -> Arc<tokio::sync::Mutex<()>> {
        Arc::clone(&self.0.lock().client(attempt).queue)
    }

    /// Returns the earliest time for the check of an attempt, or `None` if its client is not paced.
    pub(super) fn paced_until_ms(&self, attempt: &Attempt, now_ms: u64) -> Option<u64> {
        let tables = self.0.lock();
        let failures = &tables.clients.get(&(attempt.host, attempt.user))?.failures;
        let excess = failures.recent(now_ms).checked_sub(FAILURES_BEFORE_PACING)?;
        Some(failures.last_ms + (PAUSE_MS_MIN << excess.min(8)).min(PAUSE_MS_MAX))
    }

    /// Returns whether a paced attempt of the client has failed within the suggested retry delay.
    pub(super) fn is_early_retry(&self, attempt: &Attempt, now_ms: u64) -> bool {
        self.0.lock().clients.get(&(attempt.host, attempt.user)).is_some_and(|client| {
            let Failures { count, last_ms } = client.failures;
            count > FAILURES_BEFORE_PACING && now_ms < last_ms + RETRY_AFTER_MS
        })
    }

    /// Returns whether the user has recently had many failures, from any addresses.
    pub(super) fn has_many_failures(&self, attempt: &Attempt, now_ms: u64) -> bool {
        let tables = self.0.lock();
        tables
            .users
            .get(&attempt.user)
            .is_some_and(|it| it.recent(now_ms) >= FAILURES_BEFORE_PACING)
    }

    /// Records the result of a check.
    pub(super) fn record(&self, attempt: &Attempt, is_correct: bool, now_ms: u64) {
        let mut tables = self.0.lock();
        if is_correct {
            return insert_bounded(&mut tables.right, (attempt.fingerprint, attempt.host));
        }
        insert_bounded(&mut tables.wrong, attempt.fingerprint);
        tables.client(attempt).failures.add(now_ms);
        if attempt.is_user {
            if tables.users.len() >= ENTRIES_MAX && !tables.users.contains_key(&attempt.user) {
                tables.users.pop_first();
            }
            tables.users.entry(attempt.user).or_default().add(now_ms);
        }
    }
}

impl Tables {
    fn client(&mut self, attempt: &Attempt) -> &mut Client {
        let key = (attempt.host, attempt.user);
        if self.clients.len() >= ENTRIES_MAX && !self.clients.contains_key(&key) {
            self.evict_clients();
        }
        let client = self.clients.entry(key).or_default();
        client.is_user = attempt.is_user;
        client
    }

    /// Frees a quarter of the table. Failures for existing users go last, so that a guesser cannot
    /// reset its count with invented user names.
    fn evict_clients(&mut self) {
        let rank = |it: &Client| {
            let Failures { count, last_ms } = it.failures;
            (it.is_user && count > 0, Arc::strong_count(&it.queue) > 1, last_ms)
        };
        let mut ranked: Vec<_> = self.clients.iter().map(|(key, it)| (rank(it), *key)).collect();
        ranked.sort_unstable();
        for (_, key) in &ranked[..ENTRIES_MAX / 4] {
            self.clients.remove(key);
        }
    }
}

impl Failures {
    fn add(&mut self, now_ms: u64) {
        *self = Failures { count: self.recent(now_ms).saturating_add(1), last_ms: now_ms };
    }

    fn recent(&self, now_ms: u64) -> u32 {
        if now_ms < self.last_ms + FORGET_AFTER_MS { self.count } else { 0 }
    }
}

/// Inserts into a set of hashes. A full set loses its lowest hash, which is a random one.
fn insert_bounded<T: Ord>(set: &mut BTreeSet<T>, item: T) {
    if set.len() >= ENTRIES_MAX {
        set.pop_first();
    }
    set.insert(item);
}

fn hash(parts: &[&[u8]]) -> Hash {
    let mut context = Context::new(&SHA256);
    for part in parts {
        context.update(&part.len().to_le_bytes());
        context.update(part);
    }
    context.finish().as_ref().try_into().expect("SHA-256 has 32 bytes")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guess(user: &str, is_user: bool, number: usize) -> Attempt {
        Attempt::new(None, user, is_user.then_some(b"hash"), &number.to_le_bytes())
    }

    #[test]
    fn pause_grows_to_its_limit_and_ends_after_a_quiet_time() {
        let throttle = Throttle::default();
        let fail = |number| {
            throttle.record(&guess("u", true, number), false, 0);
            throttle.paced_until_ms(&guess("u", true, 0), 0).unwrap_or(0)
        };
        assert_eq!([1, 2, 3, 4, 5, 6, 7].map(fail), [0, 0, 0, 125, 250, 500, 500]);
        assert_eq!(throttle.paced_until_ms(&guess("other", true, 0), 0), None);
        assert_eq!(throttle.paced_until_ms(&guess("u", true, 0), FORGET_AFTER_MS), None);
    }

    #[test]
    fn failures_from_many_addresses_mark_the_user_but_pace_no_address() {
        let throttle = Throttle::default();
        let from =
            |host: u8| Attempt { host: Some([10, 0, 0, host].into()), ..guess("u", true, 0) };
        (0..4).for_each(|host| throttle.record(&from(host), false, 0));
        assert!(throttle.has_many_failures(&from(9), 0));
        assert_eq!(throttle.paced_until_ms(&from(9), 0), None);
        assert!(!throttle.has_many_failures(&guess("other", true, 0), 0));
    }

    #[test]
    fn invented_user_names_neither_reset_a_count_nor_grow_the_tables() {
        let throttle = Throttle::default();
        (0..4).for_each(|number| throttle.record(&guess("u", true, number), false, 0));
        for number in 0..2 * ENTRIES_MAX {
            throttle.record(&guess(&number.to_string(), false, 0), false, 1);
        }
        assert!(throttle.paced_until_ms(&guess("u", true, 0), 1).is_some());
        let tables = throttle.0.lock();
        assert!(tables.clients.len() <= ENTRIES_MAX && tables.wrong.len() <= ENTRIES_MAX);
    }
}
