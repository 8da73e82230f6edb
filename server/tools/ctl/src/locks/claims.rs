//! Formats the holders and waiters of a lock as lines of text and as table rows.

use protocol::{LockClaimant, LockMode, LockStatus};

use crate::connect::escaped;
use crate::date::utc;
use crate::table::cell;

pub(super) fn holders(lock: &LockStatus) -> impl Iterator<Item = &LockClaimant> {
    lock.claims.iter().filter(|claim| claim.token != 0)
}

pub(super) fn waiters(lock: &LockStatus) -> impl Iterator<Item = &LockClaimant> {
    lock.claims.iter().filter(|claim| claim.token == 0)
}

/// Summarizes a lock on one line: its name, a tab, and its state.
pub(super) fn summary(lock: &LockStatus) -> String {
    let how = match holders(lock).next() {
        Some(first) if lock.holders > 1 => {
            format!("held by {}, and {} more", describe(first), lock.holders - 1)
        }
        Some(holder) => format!("held by {}", describe(holder)),
        None if lock.closed_until_ms > 0 => closed(lock),
        None => "not held: the first waiter is also waiting for other locks".to_owned(),
    };
    let waiting = match lock.waiters {
        0 => String::new(),
        waiters => format!("; waiting: {waiters}"),
    };
    format!("{}\t{how}{waiting}", escaped(&lock.name))
}

/// Formats the end time of a lock delay, which blocks new holders after a holder fails. Requires:
/// the delay of `lock` is active.
pub(super) fn closed(lock: &LockStatus) -> String {
    format!("closed until {}: lock delay after a holder failed", utc(lock.closed_until_ms))
}

/// Describes a holder or waiter of a lock: its session, start time, fencing token and mode.
pub(super) fn describe(claim: &LockClaimant) -> String {
    let since = match claim.since_ms {
        0 => String::new(),
        since_ms => format!(" since {}", utc(since_ms)),
    };
    let token = match claim.token {
        0 => String::new(),
        token => format!(", token {token}"),
    };
    let mode = match claim.mode {
        LockMode::Exclusive => String::new(),
        LockMode::Shared => ", shared".to_owned(),
        LockMode::Limited(holders) => format!(", one of at most {holders}"),
    };
    owner(claim) + &since + &token + &mode
}

/// Names the session of a lock's holder or waiter.
pub(super) fn owner(claim: &LockClaimant) -> String {
    format!("session {} ({})", claim.session, escaped(&claim.label))
}

/// Returns the line `and N more` for a truncated list of holders or waiters. `count` is the total,
/// and `named` is the number shown. Returns `None` if the list is complete.
pub(super) fn more(count: u32, named: usize) -> Option<String> {
    let left = (count as usize).saturating_sub(named);
    (left > 0).then(|| format!("and {left} more"))
}

/// Formats a lock as a table row. The holder and token cells are empty if the lock is not held.
pub(super) fn row(lock: &LockStatus) -> Vec<String> {
    let holder = holders(lock).next();
    let (owner, token) =
        holder.map_or_else(Default::default, |it| (owner(it), it.token.to_string()));
    vec![cell(&lock.name), owner, token, lock.holders.to_string(), lock.waiters.to_string()]
}
