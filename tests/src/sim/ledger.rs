//! The workload and the model of the `state` profile. No other workload uses its keys or its lock.
//!
//! The *ledger* consists of four keys: a count, a debt, and two twin keys. Only one kind of
//! transaction, an *update*, changes them. An update increments the count and decrements the debt.
//! Depending on its comparisons, it either sets both twins to one value or deletes both. The count
//! therefore identifies the state of all four keys, and all responses about any revision must be
//! consistent with each other.
//!
//! Errors carry no information, except that `NotHolder` proves that a token is not held. A request
//! without a response may have taken effect.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use client::Error;
use protocol::{
    Certainty, Condition, Consistency, ConsumerOffset, ErrorCode, KeyChange, KeyRange, LockStatus,
    Operation, OperationResult, Order, Origin, RangeItem, Relation, Request, Response, Scan, Wait,
};

use super::random::Random;
use super::values::{expand, name_of};

const PREFIX: &str = "s/";
const COUNT: &str = "s/count";
const DEBT: &str = "s/debt";
const TWIN_PREFIX: &str = "s/twin";
const TWINS: [&str; 2] = ["s/twin0", "s/twin1"];
/// The workload's lock, which is only acquired in exclusive mode.
const LOCK: &str = "state";
/// A key that is written only while holding [`LOCK`].
const GUARDED: &str = "state";

/// An in-flight request of the `state` profile's workload. `count_min` is the lowest value of the
/// workload's transaction counter that a linearizable response may show. `token_min` is the lowest
/// fencing token that may still be valid.
#[derive(Debug)]
pub struct LedgerRequest {
    kind: Kind,
    count_min: i64,
    token_min: u64,
}

#[derive(Debug)]
enum Kind {
    Update { outer: (Relation, Bytes), inner: (Relation, Bytes), value: Bytes },
    Scan { consistency: Consistency, revision: u64, order: Order },
    Count { consistency: Consistency, revision: u64 },
    History { consistency: Consistency, before: u64 },
    KeepPlace { reader: Bytes, revision: u64 },
    Readers { kept: BTreeSet<Bytes> },
    Acquire,
    Guarded { token: u64 },
    Revoke { token: u64 },
    Locks,
    JumpAhead,
}

/// The contents of the workload's four keys at one revision. `count` is the number of update
/// transactions applied, which one key stores and another stores negated. `twin` is the common
/// value of the other two keys, if they exist.
#[derive(Clone, PartialEq, Eq, Debug)]
struct Balance {
    count: i64,
    twin: Option<Bytes>,
}

/// The model of the `state` profile's workload: everything that clients have observed of the
/// workload's keys, its lock and the consumer offsets.
#[derive(Debug, Default)]
pub struct Ledger {
    /// Number of requests generated.
    requested: u64,
    /// An upper bound on the counter that every update transaction increments: the number of these
    /// transactions sent, minus those known to have failed.
    count_max: i64,
    balances: BTreeMap<u64, Balance>,
    /// The fencing tokens that were granted.
    tokens: BTreeSet<u64>,
    /// A lower bound on the fencing token of the lock's current holder. All lower tokens are known
    /// to be stale.
    token_min: u64,
    /// The writes that required holding the lock, as a map from revision to fencing token.
    guarded: BTreeMap<u64, u64>,
    /// The offset (a revision) requested for each `tail` consumer. Each consumer gets only one
    /// offset, because a retried request may be applied late.
    offsets: BTreeMap<Bytes, u64>,
    /// The `tail` consumers that are known to exist: their offset was committed, and no removal has
    /// been requested.
    kept: BTreeSet<Bytes>,
}

impl LedgerRequest {
    /// The request's name in the statistics that the simulator prints.
    pub fn name(&self) -> &'static str {
        match self.kind {
            Kind::Update { .. } => "turn",
            Kind::Scan { .. } => "scan",
            Kind::Count { .. } => "count",
            Kind::History { .. } => "history",
            Kind::KeepPlace { .. } => "keep-place",
            Kind::Readers { .. } => "readers",
            Kind::Acquire => "acquire",
            Kind::Guarded { .. } => "guarded",
            Kind::Revoke { .. } => "revoke",
            Kind::Locks => "locks",
            Kind::JumpAhead => "jump-ahead",
        }
    }

    /// Whether the request is sent under the worker's session, if the worker has one.
    pub fn wants_session(&self) -> bool {
        matches!(self.kind, Kind::Update { .. } | Kind::Acquire | Kind::Guarded { .. })
    }

    /// Builds the protocol request.
    pub fn request(&self) -> Request {
        let (origin, consistency) = (Origin::NONE, Consistency::Linearizable);
        let (range, name) = (KeyRange::prefix(PREFIX), Bytes::from(LOCK));
        match self.kind {
            Kind::Update { ref outer, ref inner, ref value } => {
                Request::Transaction { origin, operations: update_operations(outer, inner, value) }
            }
            Kind::Scan { consistency, revision, order } => {
                Request::Scan(Scan { consistency, revision, order, ..Scan::new(range) })
            }
            Kind::Count { consistency, revision } => {
                Request::Count { consistency, revision, range }
            }
            Kind::History { consistency, before } => {
                Request::History { consistency, key: Bytes::from(TWINS[0]), before, limit: 8 }
            }
            Kind::KeepPlace { ref reader, revision } => {
                Request::KeepPlace { reader: reader.clone(), revision }
            }
            Kind::Readers { .. } => Request::Readers { consistency },
            Kind::Acquire => Request::LockAcquire { origin, name, wait: Wait::Try },
            Kind::Guarded { token } => {
                let guard = Operation::Require(Condition::holds(name, token));
                let operations = vec![guard, Operation::put(GUARDED, token.to_string())];
                Request::Transaction { origin, operations }
            }
            Kind::Revoke { token } => Request::LockRelease { origin, name, token },
            Kind::Locks => Request::Locks { consistency, range: KeyRange::all(), limit: 0 },
            Kind::JumpAhead => Request::JumpAhead { number: 1 << 40 },
        }
    }
}

impl Ledger {
    /// Generates a worker's next request.
    pub fn next_request(&mut self, has_session: bool, random: &mut Random) -> LedgerRequest {
        self.requested += 1;
        let count_min = self.balances.values().next_back().map_or(0, |balance| balance.count);
        let known = self.balances.keys().rev().nth(random.index(30)).copied().unwrap_or(0);
        let revision = *random.pick(&[0, known]);
        let consistency = *random.pick(&[Consistency::Linearizable, Consistency::Stale]);
        let order = *random.pick(&[Order::Ascending, Order::Descending]);
        let token = self.tokens.iter().rev().nth(*random.pick(&[0, 0, 1])).copied();
        let kind = match (random.below(20), token) {
            (0..=2, _) => Kind::Scan { consistency, revision, order },
            (3, _) => Kind::Count { consistency, revision },
            (4, _) => Kind::History { consistency, before: revision },
            (5, _) if known > 0 => self.next_offset_request(known),
            (6, _) => Kind::Readers { kept: self.kept.clone() },
            (7 | 8, _) if has_session => Kind::Acquire,
            (9 | 10, Some(token)) => Kind::Guarded { token },
            (11, Some(token)) => Kind::Revoke { token },
            (12, _) => Kind::Locks,
            // `count_min > 0` means that a transaction has written the workload's counter key,
            // which is never deleted. The store is then non-empty, so it must reject a request to
            // advance its revision counter.
            (13, _) if count_min > 0 => Kind::JumpAhead,
            (_, _) => self.next_update(random),
        };
        LedgerRequest { kind, count_min, token_min: self.token_min }
    }

    /// Generates an update, the transaction that increments the workload's counter and
    /// conditionally sets or deletes two keys. Its values are too long to be stored inline in the
    /// index, so comparisons must load them from the log.
    fn next_update(&mut self, random: &mut Random) -> Kind {
        self.count_max += 1;
        let value = expand(&name_of(random.below(10), self.requested, random.within(&(65..=600))));
        let twin = self.balances.values().rev().find_map(|balance| balance.twin.clone());
        let others = [twin.unwrap_or_default(), value.clone()];
        let mut compare = || (*random.pick(&Relation::ALL), random.pick(&others).clone());
        Kind::Update { outer: compare(), inner: compare(), value }
    }

    /// Generates a request that commits an offset for a new consumer, or that removes a consumer if
    /// there are more than two.
    fn next_offset_request(&mut self, revision: u64) -> Kind {
        if self.kept.len() > 2
            && let Some(reader) = self.kept.pop_first()
        {
            return Kind::KeepPlace { reader, revision: 0 };
        }
        let reader = Bytes::from(format!("reader{:06}", self.requested));
        self.offsets.insert(reader.clone(), revision);
        Kind::KeepPlace { reader, revision }
    }

    /// Checks the result of a request against the model, and updates the model.
    pub fn check_result(
        &mut self,
        ledger_request: &LedgerRequest,
        result: &Result<Response, Error>,
    ) -> Result<(), String> {
        let fits = match (&ledger_request.kind, result) {
            (_, Ok(response)) => self.fits(ledger_request, response),
            (Kind::Update { .. }, Err(error)) if error.certainty() == Certainty::NotDone => {
                self.count_max -= 1;
                // The transaction adds only to keys that hold numbers and has no preconditions, so
                // these two errors would be bugs.
                !matches!(error.code(), ErrorCode::NotACounter | ErrorCode::ConditionFailed)
            }
            (Kind::Guarded { token } | Kind::Revoke { token }, Err(error))
                if error.code() == ErrorCode::NotHolder =>
            {
                self.token_min = self.token_min.max(*token + 1);
                true
            }
            (_, Err(_)) => true,
        };
        if fits {
            return Ok(());
        }
        let (count_max, newest) = (self.count_max, self.balances.last_key_value());
        Err(format!(
            "{ledger_request:?} returned {result:?}; the counter is at most {count_max} and the \
             latest balances are {newest:?}"
        ))
    }

    fn fits(&mut self, ledger_request: &LedgerRequest, response: &Response) -> bool {
        let LedgerRequest { kind, count_min, token_min } = ledger_request;
        match (kind, response) {
            (Kind::Update { outer, inner, value }, Response::Transaction { revision, results }) => {
                let Some((OperationResult::Read { items, more: false }, done)) =
                    results.split_first()
                else {
                    return false;
                };
                let Some(before) = Balance::of(items) else { return false };
                let (after, expected) = before.after_update(outer, inner, value);
                done == expected.as_slice()
                    && before.count >= *count_min
                    && self.record_balance(revision.saturating_sub(1), before)
                    && self.record_balance(*revision, after)
            }
            (
                Kind::Scan { consistency, revision: requested, order },
                Response::Range { revision, items, more: false },
            ) => {
                let mut items = items.clone();
                if *order == Order::Descending {
                    items.reverse();
                }
                let Some(balance) = Balance::of(&items) else { return false };
                let may_be_old = *requested > 0 || *consistency == Consistency::Stale;
                let revision = if *requested > 0 { *requested } else { *revision };
                (may_be_old || balance.count >= *count_min)
                    && self.record_balance(revision, balance)
            }
            (Kind::Count { revision: requested, .. }, Response::Counted { revision, count }) => {
                let known = self.balances.get(if *requested > 0 { requested } else { revision });
                matches!(*count, 0 | 2 | 4)
                    && known.is_none_or(|known| known.items().len() as u64 == *count)
            }
            (Kind::History { before, .. }, Response::History { revision, changes, .. }) => {
                let upto = before.checked_sub(1).map_or(*revision, |last| last.min(*revision));
                self.is_history(changes, upto)
            }
            (Kind::KeepPlace { reader, revision }, Response::PlaceKept) => {
                if *revision > 0 {
                    self.kept.insert(reader.clone());
                }
                true
            }
            (Kind::Readers { kept }, Response::Readers { readers, .. }) => {
                self.are_readers(readers, kept)
            }
            (Kind::Acquire, Response::LockGranted { token }) => {
                self.tokens.insert(*token);
                self.token_min = self.token_min.max(*token);
                token >= token_min
            }
            (Kind::Acquire, Response::LockNotAcquired) => true,
            (Kind::Guarded { token }, Response::Transaction { revision, .. }) => {
                let is_first = self.guarded.insert(*revision, *token).is_none();
                is_first && token >= token_min && self.guarded.values().is_sorted()
            }
            (Kind::Revoke { token }, Response::LockReleased) => {
                self.token_min = self.token_min.max(*token + 1);
                token >= token_min
            }
            (Kind::Locks, Response::Locks { locks, .. }) => are_locks(locks, *token_min),
            (_, _) => false,
        }
    }

    /// Records the contents of the workload's keys at `revision`, if they are consistent with what
    /// was observed at earlier and later revisions. Returns whether they are.
    fn record_balance(&mut self, revision: u64, balance: Balance) -> bool {
        let earlier = self.balances.range(..=revision).next_back();
        let later = self.balances.range(revision..).next();
        let fits = balance.count <= self.count_max
            && earlier.is_none_or(|(_, it)| *it == balance || it.count < balance.count)
            && later.is_none_or(|(_, it)| *it == balance || it.count > balance.count);
        if fits {
            self.balances.insert(revision, balance);
        }
        fits
    }

    /// Checks a history response for `s/twin0` against the model. That key is one of two that the
    /// workload always sets or deletes together. `changes` must be newest first, end at or before
    /// `upto`, and match the key's known value at every revision that they cover.
    fn is_history(&self, changes: &[KeyChange], upto: u64) -> bool {
        let agrees = |(revision, balance): (&u64, &Balance)| {
            let last = changes.iter().find(|change| change.revision <= *revision);
            last.is_none_or(|it| it.item.as_ref().map(|item| &item.value) == balance.twin.as_ref())
        };
        changes.is_sorted_by(|newer, older| newer.revision > older.revision)
            && changes.iter().all(|change| change.revision <= upto)
            && self.balances.range(..=upto).all(agrees)
    }

    /// Checks a listing of `tail` consumers. It must be sorted by name and show the committed
    /// offsets. It must also include every consumer that existed throughout the request.
    fn are_readers(&self, readers: &[ConsumerOffset], kept: &BTreeSet<Bytes>) -> bool {
        readers.is_sorted_by(|a, b| a.name < b.name)
            && readers.iter().all(|it| self.offsets.get(&it.name) == Some(&it.revision))
            && kept.intersection(&self.kept).all(|name| readers.iter().any(|it| it.name == *name))
    }
}

impl Balance {
    /// Parses a scan of the workload's four keys: two counters, and two keys that are always
    /// written together. Returns `None` if the items are out of order, or are not a state that the
    /// workload's transactions can produce.
    fn of(items: &[RangeItem]) -> Option<Balance> {
        // The first item is the counter key. Each transaction increments it once, so the key's
        // version equals its value.
        let count = i64::try_from(items.first().map_or(0, |first| first.item.version)).ok()?;
        let balance = Balance { count, twin: items.get(2).map(|twin| twin.item.value.clone()) };
        let found = items.iter().map(|found| (found.key.clone(), found.item.value.clone()));
        found.eq(balance.items()).then_some(balance)
    }

    /// The keys and values that the store must hold in this model state, in ascending key order.
    fn items(&self) -> Vec<(Bytes, Bytes)> {
        let mut items = Vec::new();
        if self.count > 0 {
            items.push((Bytes::from(COUNT), Bytes::from(self.count.to_string())));
            items.push((Bytes::from(DEBT), Bytes::from((-self.count).to_string())));
        }
        if let Some(twin) = &self.twin {
            items.extend(TWINS.map(|key| (Bytes::from(key), twin.clone())));
        }
        items
    }

    /// Applies the transaction from [`update_operations`] to this model state. Returns the new
    /// state, and the expected results of all operations after the transaction's initial read.
    fn after_update(
        &self,
        outer: &(Relation, Bytes),
        inner: &(Relation, Bytes),
        value: &Bytes,
    ) -> (Balance, [OperationResult; 3]) {
        let holds = |(relation, other): &(Relation, Bytes)| {
            self.twin.as_ref().is_some_and(|twin| relation.holds(twin, other))
        };
        let (held, deletes) = (holds(outer), holds(outer) && holds(inner));
        let mut results = if deletes {
            vec![OperationResult::Deleted(2)]
        } else {
            vec![OperationResult::Done; 2]
        };
        if held {
            results = vec![OperationResult::If { held: deletes, results }];
        }
        let count = self.count + 1;
        let branch = OperationResult::If { held, results };
        let after = Balance { count, twin: (!deletes).then(|| value.clone()) };
        (after, [branch, OperationResult::Added(count), OperationResult::Added(-count)])
    }
}

/// Builds the update transaction, which:
///
/// 1. reads the workload's four keys;
/// 2. deletes the two twin keys (which always have equal values) if both comparisons hold, and
///    otherwise sets them to `value`;
/// 3. increments the key `s/count` and decrements the key `s/debt`.
fn update_operations(
    outer: &(Relation, Bytes),
    inner: &(Relation, Bytes),
    value: &Bytes,
) -> Vec<Operation> {
    let twins = KeyRange::prefix(TWIN_PREFIX);
    let puts = Vec::from(TWINS.map(|key| Operation::put(key, value.clone())));
    let one =
        Condition::Value { key: Bytes::from(TWINS[1]), relation: inner.0, value: inner.1.clone() };
    let both = Condition::every_value(twins.clone(), outer.0, outer.1.clone());
    let then = vec![Operation::Delete(twins)];
    let nested = Operation::If { conditions: vec![one], then, otherwise: puts.clone() };
    vec![
        Operation::Read(Scan::new(KeyRange::prefix(PREFIX))),
        Operation::If { conditions: vec![both], then: vec![nested], otherwise: puts },
        Operation::add(COUNT, 1),
        Operation::add(DEBT, -1),
    ]
}

/// Checks a listing of locks. It must be sorted by name, and [`LOCK`] must have at most one holder,
/// with a token of at least `token_min`.
fn are_locks(locks: &[LockStatus], token_min: u64) -> bool {
    let own = locks.iter().find(|lock| lock.name == LOCK.as_bytes());
    locks.is_sorted_by(|a, b| a.name < b.name)
        && own.is_none_or(|lock| {
            let mut holders = lock.claims.iter().filter(|claim| claim.token > 0);
            lock.holders <= 1 && holders.all(|holder| holder.token >= token_min)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inconsistent_count_is_detected() {
        let balance = |count, twin: &'static str| Balance { count, twin: Some(Bytes::from(twin)) };
        let mut ledger = Ledger { count_max: 3, ..Ledger::default() };
        assert!(ledger.record_balance(10, balance(2, "a")));
        assert!(!ledger.record_balance(11, balance(1, "b")));
        assert!(!ledger.record_balance(11, balance(4, "b")));
        assert!(!ledger.record_balance(11, balance(2, "b")));
        assert!(!ledger.record_balance(10, balance(3, "b")));
        assert!(ledger.record_balance(11, balance(3, "b")));
    }

    #[test]
    fn guarded_write_with_a_stale_token_is_detected() {
        let ledger_request =
            LedgerRequest { kind: Kind::Guarded { token: 4 }, count_min: 0, token_min: 5 };
        let done = Ok(Response::Transaction { revision: 9, results: Vec::new() });
        assert!(Ledger::default().check_result(&ledger_request, &done).is_err());
    }
}
