//! The workload of the key-value operations behind the etcd API, and its checker.
//!
//! Like the [lease workload](super::leases), it runs inside each node's process and shares that
//! workload's lease IDs. Every write is a transaction that reads all keys of the workload before
//! and after its changes. The checker requires that:
//!
//! - the changes and their results lead from the first read to the second;
//! - all reads of one revision agree, on every node and however much later they are made;
//! - no result is older than one that was received before its operation was submitted.

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::{KeyRange, Relation};
use service::kv::{Condition, Delete, Item, Keys, KvOp, KvResult, Operand, Put, Range};

use super::service_client::ServiceClient;

const PREFIX: &str = "etcd/";
const KEYS: u64 = 8;
/// The number of revisions whose keys the checker remembers.
const REVISIONS_MAX: usize = 64;

/// A submitted operation, and the newest revision that any result had shown before the submission.
#[derive(Debug)]
pub struct Submitted {
    op: KvOp,
    revision_min: u64,
}

/// Sends random key-value operations to the service of one process.
pub type KvClient = ServiceClient<Submitted>;

/// Checks the results of all processes against each other.
#[derive(Debug, Default)]
pub struct KvChecker {
    /// The keys of the workload at the newest revisions that have been read completely.
    seen: BTreeMap<u64, Vec<Item>>,
}

impl KvClient {
    /// Submits the next operation, if it is due, and then pauses for at most `pause_us_max`.
    pub fn submit(&mut self, checker: &KvChecker, now_us: u64, pause_us_max: u64) {
        if !self.take_turn(now_us, pause_us_max) {
            return;
        }
        let revisions: Vec<u64> = checker.seen.keys().copied().collect();
        let op = if revisions.is_empty() || self.random.chance(700_000) {
            let mut then = vec![KvOp::Range(read_all())];
            then.extend((0..=self.random.below(3)).map(|_| self.change()));
            then.push(KvOp::Range(read_all()));
            transaction(Vec::new(), then)
        } else {
            let (revision, limit) = (*self.random.pick(&revisions), self.random.below(4));
            KvOp::Range(Range { revision, limit, ..read_all() })
        };
        let revision_min = revisions.last().copied().unwrap_or(0);
        self.send(op.clone(), Submitted { op, revision_min });
    }

    fn change(&mut self) -> KvOp {
        let key = Bytes::from(format!("{PREFIX}{}", self.random.below(KEYS)));
        let lease = *self.random.pick(&[0, 0, 0, 0, -1, 2, 5]);
        match self.random.below(12) {
            0 => {
                let keys = Keys::Range(KeyRange { start: key, ..KeyRange::prefix(PREFIX) });
                KvOp::Delete(Delete { keys, returns_previous: true })
            }
            1 | 2 => {
                let (keys, operand) = (Keys::One(key), Operand::Lease(lease));
                let condition = Condition { keys, relation: Relation::Equal, operand };
                transaction(vec![condition], vec![self.change()])
            }
            kind => {
                // Most values are too long for the index, so that a kept value stays in the log.
                let value = format!("{:020}", self.random.below(u64::MAX))
                    .repeat(1 + self.random.index(20));
                let (value, lease) =
                    ((kind > 4).then(|| value.into()), (kind != 5).then_some(lease));
                KvOp::Put(Put { key, value, lease, returns_previous: true })
            }
        }
    }
}

impl KvChecker {
    /// Records and checks a result.
    pub fn record(&mut self, submitted: &Submitted, result: &KvResult) -> Result<(), String> {
        let is_valid = match (&submitted.op, result) {
            (KvOp::Range(range), KvResult::Range { revision, items, count, .. }) => {
                let limit = if range.limit == 0 { KEYS } else { range.limit };
                let agrees = |seen: &Vec<Item>| {
                    seen.len() as u64 == *count
                        && (0..limit).zip(seen).map(|(_, item)| item).eq(items)
                };
                *revision >= submitted.revision_min
                    && self.seen.get(&range.revision).is_none_or(agrees)
            }
            (op, KvResult::Transaction { results, .. }) => match results.first() {
                Some(KvResult::Range { revision, items, .. }) => {
                    let keys = items.iter().map(|item| (item.key.clone(), item.clone())).collect();
                    let mut replay = Replay { before: items, keys, checker: self };
                    *revision >= submitted.revision_min && replay.explains(op, result)
                }
                _ => false,
            },
            _ => false,
        };
        if is_valid { Ok(()) } else { Err(format!("{submitted:?} returned {result:?}")) }
    }

    /// Records the keys at a revision. Returns whether the keys match any earlier read of the same
    /// revision.
    fn observe(&mut self, revision: u64, items: &[Item]) -> bool {
        let agrees = self.seen.entry(revision).or_insert_with(|| items.to_vec()) == items;
        if self.seen.len() > REVISIONS_MAX {
            self.seen.pop_first();
        }
        agrees
    }
}

/// Replays a transaction on the keys that the transaction's first read returned, to check its
/// results.
struct Replay<'a> {
    before: &'a [Item],
    keys: BTreeMap<Bytes, Item>,
    checker: &'a mut KvChecker,
}

impl Replay<'_> {
    /// Applies `op`, and returns whether `result` is the expected result.
    fn explains(&mut self, op: &KvOp, result: &KvResult) -> bool {
        match (op, result) {
            (KvOp::Range(_), KvResult::Range { revision, items, .. }) => {
                self.keys.values().eq(items) && self.checker.observe(*revision, items)
            }
            (KvOp::Put(put), KvResult::Put { revision, previous }) => {
                let expected = self.keys.get(&put.key).cloned();
                let new =
                    Item { key: put.key.clone(), create_revision: *revision, ..Item::default() };
                let item = self.keys.entry(put.key.clone()).or_insert(new);
                (item.mod_revision, item.version) = (*revision, item.version + 1);
                item.value = put.value.as_ref().unwrap_or(&item.value).clone();
                item.lease = put.lease.unwrap_or(item.lease);
                expected == *previous
            }
            (KvOp::Delete(delete), KvResult::Delete { previous, .. }) => {
                self.keys.split_off(&delete.keys.to_range().start).values().eq(previous)
            }
            (KvOp::Transaction(transaction), KvResult::Transaction { succeeded, results, .. }) => {
                let holds =
                    transaction.conditions.iter().all(|Condition { keys, operand, .. }| {
                        let item =
                            self.before.iter().find(|item| keys.to_range().contains(&item.key));
                        *operand == Operand::Lease(item.map_or(0, |item| item.lease))
                    });
                let branch = if holds { &transaction.then } else { &transaction.otherwise };
                (holds, branch.len()) == (*succeeded, results.len())
                    && branch.iter().zip(results).all(|(op, result)| self.explains(op, result))
            }
            _ => false,
        }
    }
}

fn read_all() -> Range {
    Range::new(Keys::Range(KeyRange::prefix(PREFIX)))
}

fn transaction(conditions: Vec<Condition>, then: Vec<KvOp>) -> KvOp {
    KvOp::transaction(conditions, then, Vec::new())
}
