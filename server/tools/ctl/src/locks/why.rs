//! `holdfast locks why`: shows a lock's holders, its waiters, and the other locks that block those
//! waiters.

use std::collections::BTreeMap;

use bytes::Bytes;
use client::Client;
use protocol::{KeyRange, LockClaimant, LockMode, LockStatus};
use serde_json::{Map, Value};
use support::json::insert_bytes;

use super::Pages;
use super::claims::{closed, describe, holders, more, owner, waiters};
use crate::connect::escaped;
use crate::outcome::Failure;
use crate::output::{Format, Output};

/// A second lock that blocks a waiter which requested several locks together, with the reason why
/// that lock is unavailable.
struct Obstacle {
    lock: Bytes,
    because: String,
}

/// For each waiter of a lock, the other locks that block that waiter. The map key is the session id
/// and sequence number of the waiter's request.
type Obstacles = BTreeMap<(u64, u64), Vec<Obstacle>>;

pub(super) async fn explain(
    client: &Client,
    lock: LockStatus,
    format: Format,
) -> Result<(), Failure> {
    let mut obstacles: Obstacles = waiters(&lock).map(|claim| (id(claim), Vec::new())).collect();
    let found = add_obstacles(client, &lock, &mut obstacles).await;
    let mut output = Output::stdout();
    match format {
        Format::Plain => output.write(text(&lock, &obstacles).as_bytes())?,
        Format::Json => output.json(&json(&lock, &obstacles))?,
    };
    found.map_err(|failure| {
        let message =
            format!("cannot show which other locks block the waiters: {}", failure.message);
        Failure { message, ..failure }
    })
}

/// For each waiter of `lock`, finds the other locks that block that waiter. This scans all locks,
/// because the server does not report which other locks a waiter requested.
async fn add_obstacles(
    client: &Client,
    lock: &LockStatus,
    obstacles: &mut Obstacles,
) -> Result<(), Failure> {
    if obstacles.is_empty() {
        return Ok(());
    }
    let mut pages = Pages::of(client.clone(), KeyRange::all());
    while let Some(locks) = pages.next().await? {
        for other in locks.iter().filter(|other| other.name != lock.name) {
            for claim in waiters(other) {
                if let Some(of_claim) = obstacles.get_mut(&id(claim))
                    && let Some(because) = obstacle(other, claim)
                {
                    of_claim.push(Obstacle { lock: other.name.clone(), because });
                }
            }
        }
    }
    Ok(())
}

fn id(claim: &LockClaimant) -> (u64, u64) {
    (claim.session, claim.sequence)
}

/// Explains why the waiter `claim` cannot be granted `lock` yet. Returns `None` if `lock` does not
/// block that waiter.
fn obstacle(lock: &LockStatus, claim: &LockClaimant) -> Option<String> {
    if lock.closed_until_ms > 0 {
        return Some(closed(lock));
    }
    if let Some(holder) = holders(lock).next() {
        let has_room = match claim.mode {
            LockMode::Exclusive => false,
            LockMode::Shared => holder.mode == LockMode::Shared,
            LockMode::Limited(most) => lock.holders < most,
        };
        if !has_room {
            return Some(format!("held by {}", describe(holder)));
        }
    }
    let first = waiters(lock).next().filter(|first| id(first) != id(claim))?;
    Some(format!("{} is ahead in the queue", owner(first)))
}

fn text(lock: &LockStatus, obstacles: &Obstacles) -> String {
    let mut lines = Vec::new();
    if lock.closed_until_ms > 0 {
        lines.push(closed(lock));
    }
    lines.extend(holders(lock).map(|holder| format!("held by {}", describe(holder))));
    lines.extend(more(lock.holders, holders(lock).count()));
    for waiter in waiters(lock) {
        lines.push(format!("waiting: {}", describe(waiter)));
        lines.extend(obstacles[&id(waiter)].iter().map(|Obstacle { lock, because }| {
            format!("  also for `{}`: {because}", escaped(lock))
        }));
    }
    lines.extend(more(lock.waiters, waiters(lock).count()));
    lines.into_iter().map(|line| line + "\n").collect()
}

fn json(lock: &LockStatus, obstacles: &Obstacles) -> Value {
    let waiter = |claim| {
        let mut object = support::json::claim_json(claim);
        let also = obstacles[&id(claim)].iter().map(|Obstacle { lock, because }| {
            let mut object = Map::new();
            insert_bytes(&mut object, "lock", lock);
            object.insert("because".to_owned(), because.as_str().into());
            Value::from(object)
        });
        object.insert("also_waits_for".to_owned(), also.collect());
        Value::from(object)
    };
    let mut object = support::json::lock_json(lock);
    object.insert("waiters".to_owned(), waiters(lock).map(waiter).collect());
    Value::from(object)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claim(session: u64, token: u64, mode: LockMode) -> LockClaimant {
        let label = Bytes::from_static(b"x");
        LockClaimant { session, sequence: 1, label, token, mode, since_ms: 0 }
    }

    fn lock(claims: Vec<LockClaimant>) -> LockStatus {
        let count = |is_held| claims.iter().filter(|claim| (claim.token != 0) == is_held).count();
        let [holders, waiters] = [true, false].map(|held| u32::try_from(count(held)).unwrap());
        LockStatus { name: Bytes::from_static(b"l"), closed_until_ms: 0, holders, waiters, claims }
    }

    #[test]
    fn claim_is_blocked_by_a_conflicting_holder_or_an_earlier_waiter() {
        let (two, shared) = (LockMode::Limited(2), LockMode::Shared);
        for (holder, mode, is_in_the_way) in [
            (LockMode::Exclusive, shared, true),
            (shared, LockMode::Exclusive, true),
            (shared, shared, false),
            (two, two, false),
        ] {
            let waiter = claim(2, 0, mode);
            let lock = lock(vec![claim(1, 7, holder), waiter.clone()]);
            assert_eq!(obstacle(&lock, &waiter).is_some(), is_in_the_way, "{mode:?} at {holder:?}");
        }
        let full = lock(vec![claim(1, 7, two), claim(2, 8, two), claim(3, 0, two)]);
        assert!(obstacle(&full, &full.claims[2]).unwrap().starts_with("held by session 1 (x)"));
        let queue = lock(vec![claim(1, 0, two), claim(2, 0, two)]);
        assert_eq!(obstacle(&queue, &queue.claims[0]), None);
        let because = obstacle(&queue, &queue.claims[1]);
        assert_eq!(because.unwrap(), "session 1 (x) is ahead in the queue");
    }
}
