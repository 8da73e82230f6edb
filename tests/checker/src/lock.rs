//! Checks mutual exclusion of locks and monotonicity of fencing tokens.
//!
//! Tokens count grants across the whole store, so they are unique (locks acquired atomically by one
//! call share a token). If one grant returned before another was requested, the earlier grant has
//! the lower token, whatever the lock names.
//!
//! A release succeeds only if its token is still valid. So a client certainly held the lock from
//! the acquire response until it called a *successful* release. No conflicting grant of the same
//! lock may fall within that interval.
//!
//! For a grant without a successful release only the token is checked, because its session may have
//! expired at any time.

use std::collections::BTreeMap;

use protocol::LockMode;

use super::Verdict;
use crate::history::{Op, Outcome, Record, Reply};

/// A lock grant that was reported to its client.
struct Grant<'a> {
    record: &'a Record,
    mode: LockMode,
    token: u64,
    call: u64,
    ret: u64,
    /// The last acquire request that returned this grant. There can be several, because a holder
    /// that acquires its lock again gets the same token.
    confirmed: &'a Record,
    /// The successful release of this grant, if any.
    released: Option<&'a Record>,
}

/// Grants indexed by token and lock name.
type Grants<'a> = BTreeMap<(u64, &'a str), Grant<'a>>;

/// Checks the `lock` and `unlock` operations of `history`. The verdict is inconclusive with fewer
/// than `grants_min` grants, or none.
pub fn check(history: &[Record], grants_min: usize) -> Verdict {
    let grants = match grants(history) {
        Ok(grants) => grants,
        Err(verdict) => return verdict,
    };
    let grants_min = grants_min.max(1);
    if grants.len() < grants_min {
        let reason =
            format!("{} locks were granted, but at least {grants_min} are required", grants.len());
        return Verdict::Unknown { reason };
    }
    tokens_against_real_time(&grants).or_else(|| overlap(&grants)).unwrap_or(Verdict::Ok)
}

/// All grants in order of their tokens, each with its release.
fn grants(history: &[Record]) -> Result<Vec<Grant<'_>>, Verdict> {
    let mut grants: Grants<'_> = BTreeMap::new();
    let mut by_call: Vec<&Record> = history.iter().collect();
    by_call.sort_by_key(|record| record.call_ns);
    for record in &by_call {
        let Outcome::Ok { return_ns: ret, reply: Reply::Lock { token } } = record.outcome else {
            continue;
        };
        let Op::Lock(mode) = record.op else { continue };
        let (call, confirmed) = (record.call_ns, record);
        let grant = Grant { record, mode, token, call, ret, confirmed, released: None };
        if let Some((_, other)) = grants.range((token, "")..).next()
            && other.token == token
            && !is_same_holder(other.record, record)
            && !is_same_call(other.record, record)
        {
            return Err(illegal("one token was granted to two holders", other.record, record));
        }
        grants.entry((token, &record.key)).or_insert(grant).confirmed = record;
    }
    for record in &by_call {
        if let Some(Reply::Unlock { token }) = record.reply() {
            release(&mut grants, *token, record, &by_call)?;
        }
    }
    Ok(grants.into_values().collect())
}

/// Records the release of the grant with fencing token `token`. Fails if the releasing client was
/// not granted the token, if the token was already released, or if it is granted again later.
fn release<'a>(
    grants: &mut Grants<'a>,
    token: u64,
    record: &'a Record,
    by_call: &[&'a Record],
) -> Result<(), Verdict> {
    let of = (token, &record.key[..]);
    let Some(grant) = grants.get_mut(&of).filter(|grant| is_release_of(record, grant)) else {
        let is_unknown_acquire = |other: &&Record| {
            let is_acquire = matches!(other.op, Op::Lock(_)) && other.outcome == Outcome::Unknown;
            is_acquire && is_same_holder(other, record) && other.call_ns <= record.call_ns
        };
        if by_call.iter().any(is_unknown_acquire) {
            return Ok(());
        }
        return Err(illegal("a release succeeded without its grant", record, record));
    };
    if let Some(earlier) = grant.released.replace(record) {
        return Err(illegal("one grant was released twice", earlier, record));
    }
    if record.return_ns().is_some_and(|ret| ret < grant.confirmed.call_ns) {
        return Err(illegal(
            "a token was granted again after its release",
            record,
            grant.confirmed,
        ));
    }
    Ok(())
}

/// Whether two records belong to one call. A multi-lock acquisition has one record per lock.
fn is_same_call(a: &Record, b: &Record) -> bool {
    a.client == b.client && a.call_ns == b.call_ns
}

fn is_same_holder(a: &Record, b: &Record) -> bool {
    a.client == b.client && a.key == b.key
}

fn is_release_of(record: &Record, grant: &Grant<'_>) -> bool {
    let Op::Unlock { token } = record.op else {
        return false;
    };
    is_same_holder(record, grant.record)
        && token.is_none_or(|token| token == grant.token)
        && grant.ret <= record.call_ns
}

/// Checks that fencing tokens increase in real time: an acquire that starts after another has
/// returned must not get a lower token. `grants` is sorted by token.
fn tokens_against_real_time(grants: &[Grant<'_>]) -> Option<Verdict> {
    let mut latest: Option<&Grant<'_>> = None;
    for grant in grants {
        if let Some(earlier) = latest.filter(|earlier| grant.ret < earlier.call) {
            let reason = "the first acquire started after the second was granted, but has the lower \
                 token";
            return Some(illegal(reason, earlier.record, grant.record));
        }
        if latest.is_none_or(|latest| latest.call < grant.call) {
            latest = Some(grant);
        }
    }
    None
}

/// The most recently called successful releases of one lock. Later grants are checked against them
/// for overlap.
#[derive(Default)]
struct Releases<'a> {
    /// The latest release by an exclusive holder.
    exclusive: Option<&'a Record>,
    /// The latest releases by non-exclusive holders, newest first, up to the lock's holder limit.
    shared: Vec<&'a Record>,
}

impl<'a> Releases<'a> {
    /// Returns the release that a grant in `mode` had to wait for. `None` if the grant conflicts
    /// with no recorded holder.
    fn needed(&self, mode: LockMode) -> Option<&'a Record> {
        let shared = match mode {
            LockMode::Exclusive => self.shared.first(),
            LockMode::Shared => None,
            LockMode::Limited(holders) => self.shared.get(holders as usize - 1),
        };
        shared.copied().into_iter().chain(self.exclusive).max_by_key(|release| release.call_ns)
    }

    fn add(&mut self, mode: LockMode, release: &'a Record) {
        let holders_max = match mode {
            LockMode::Exclusive => {
                self.exclusive =
                    self.exclusive.into_iter().chain([release]).max_by_key(|it| it.call_ns);
                return;
            }
            LockMode::Shared => 1,
            LockMode::Limited(holders) => holders as usize,
        };
        let place = self.shared.partition_point(|later| later.call_ns > release.call_ns);
        self.shared.insert(place, release);
        self.shared.truncate(holders_max);
    }
}

/// Checks mutual exclusion for each lock: a grant must not return until the earlier, conflicting
/// holders have called release. `grants` is sorted by token.
fn overlap(grants: &[Grant<'_>]) -> Option<Verdict> {
    let mut releases: BTreeMap<&str, Releases<'_>> = BTreeMap::new();
    for grant in grants {
        let earlier = releases.entry(&grant.record.key).or_default();
        if let Some(release) = earlier.needed(grant.mode).filter(|it| grant.ret < it.call_ns) {
            let reason =
                "the second client was granted the lock before the first holder called release";
            return Some(illegal(reason, release, grant.record));
        }
        if let Some(release) = grant.released {
            earlier.add(grant.mode, release);
        }
    }
    None
}

fn illegal(reason: &str, first: &Record, second: &Record) -> Verdict {
    let line = |record| serde_json::to_string(record).expect("a record can be serialized");
    let explanation = format!("{reason}:\n  {}\n  {}", line(first), line(second));
    Verdict::Illegal { key: second.key.clone(), explanation }
}
