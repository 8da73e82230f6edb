//! The workload of the `import` profile: one import that lasts for the whole run, and its checker.
//!
//! The workload runs inside each node's process. Every process sends the batch after the last
//! acknowledged one, so most batches arrive several times, and some arrive very late. The contents
//! of a batch depend only on its sequence number. The checker requires that each read of the
//! imported keys shows exactly the batches up to some sequence number, with their values, revisions
//! and versions, and that it includes every batch that was acknowledged before the read began.

use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::{
    BulkRequest, Expect, ImportBatch, ImportChange, ImportStep, KeyRange, Origin, Request,
};
use service::kv::{Item, Keys, KvOp, KvResult, Range};
use service::{Op, OpResult};
use state::Record;

use super::random::Random;
use super::service_client::ServiceClient;

const PREFIX: &str = "imported/";
/// The key whose version is the sequence number of the last batch.
const LAST_KEY: &str = "imported/last";
const KEYS: u64 = 16;
const IMPORT_ID: u64 = 7;
const PAUSE_US_MAX: u64 = 600_000;

/// An operation in flight.
#[derive(Clone, Copy, Debug)]
pub enum Submitted {
    /// Creates the import marker. An import needs either a marker or an empty store.
    Marker,
    /// Sends the batch with this sequence number.
    Batch(u64),
    /// Reads all imported keys.
    Read {
        /// The last batch that was acknowledged before the read began.
        acknowledged: u64,
    },
}

/// Sends import batches and reads to the service of one process.
pub type ImportClient = ServiceClient<Submitted>;

/// Tracks the progress of the import, and checks the reads of all processes.
#[derive(Debug, Default)]
pub struct ImportChecker {
    /// The last acknowledged batch, counted from 1. `None` until the marker exists.
    acknowledged: Option<u64>,
}

impl ImportClient {
    /// Submits the next operation, if it is due.
    pub fn submit(&mut self, checker: &ImportChecker, now_us: u64) {
        if !self.take_turn(now_us, PAUSE_US_MAX) {
            return;
        }
        let submitted = match (checker.acknowledged, self.random.below(10)) {
            (None, _) => Submitted::Marker,
            (Some(acknowledged), 0..4) => Submitted::Read { acknowledged },
            (Some(acknowledged), 4) => Submitted::Batch(1 + self.random.below(acknowledged + 1)),
            (Some(acknowledged), _) => Submitted::Batch(acknowledged + 1),
        };
        self.send(submitted.op(), submitted);
    }
}

impl Submitted {
    fn op(self) -> Op {
        match self {
            Submitted::Marker => Op::Request(Request::CompareAndSet {
                origin: Origin::NONE,
                key: Record::Import.to_key().into(),
                expect: Expect::Absent,
                value: Some(Bytes::new()),
            }),
            Submitted::Batch(sequence) => {
                let step = if sequence == 1 { ImportStep::Restart } else { ImportStep::Continue };
                let changes = changes(sequence);
                let batch = ImportBatch { import: IMPORT_ID, sequence, step, changes };
                Op::Bulk(BulkRequest::Import(batch))
            }
            Submitted::Read { .. } => {
                Op::Kv(KvOp::Range(Range::new(Keys::Range(KeyRange::prefix(PREFIX)))))
            }
        }
    }
}

impl ImportChecker {
    /// Records and checks a result.
    pub fn record(&mut self, submitted: Submitted, result: &OpResult) -> Result<(), String> {
        match (submitted, result) {
            (Submitted::Marker, _) => self.acknowledged = self.acknowledged.max(Some(0)),
            (Submitted::Batch(sequence), _) => {
                self.acknowledged = self.acknowledged.max(Some(sequence));
            }
            (
                Submitted::Read { acknowledged },
                OpResult::Kv(KvResult::Range { revision, items, .. }),
            ) => {
                let last = items.iter().find(|item| item.key == LAST_KEY);
                let sequence = last.map_or(0, |item| item.version);
                let is_current = sequence >= acknowledged;
                let is_past = items.iter().all(|item| item.mod_revision <= *revision);
                if !(is_current && is_past && items[..] == keys_after(sequence)) {
                    return Err(format!("{submitted:?} returned {result:?}"));
                }
            }
            (Submitted::Read { .. }, _) => return Err(format!("a read returned {result:?}")),
        }
        Ok(())
    }
}

/// Returns the changes of a batch. The mod revisions grow quadratically, so that early batches are
/// behind the cluster's revision and later batches make it jump ahead.
fn changes(sequence: u64) -> Vec<ImportChange> {
    let mut random = Random::new(sequence);
    let (create_revision, mod_revision) = (1 + sequence, 1 + sequence * sequence);
    let put = |key: Bytes, value: Bytes| ImportChange::Put {
        key,
        value,
        create_revision,
        mod_revision,
        version: sequence,
    };
    let mut changes = vec![put(LAST_KEY.into(), Bytes::new())];
    for _ in 0..=random.below(4) {
        let key = Bytes::from(format!("{PREFIX}{}", random.below(KEYS)));
        // Most values are too long for the index, so that they are read from the log.
        let value = format!("{sequence:020}").repeat(random.index(40)).into();
        changes.push(if random.chance(200_000) {
            ImportChange::Delete { key }
        } else {
            put(key, value)
        });
    }
    changes
}

/// Returns the imported keys after the batches up to `sequence`, in key order.
fn keys_after(sequence: u64) -> Vec<Item> {
    let mut keys = BTreeMap::new();
    for change in (1..=sequence).flat_map(changes) {
        if let ImportChange::Put { key, value, create_revision, mod_revision, version } = change {
            let item = Item { key, value, create_revision, mod_revision, version, lease: 0 };
            keys.insert(item.key.clone(), item);
        } else if let ImportChange::Delete { key } = change {
            keys.remove(&key);
        }
    }
    keys.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_must_show_whole_batches_and_every_acknowledged_one() {
        let is_accepted = |acknowledged, items: Vec<Item>| {
            let items = items.into();
            let result =
                OpResult::Kv(KvResult::Range { revision: 99, items, more: false, count: 0 });
            ImportChecker::default().record(Submitted::Read { acknowledged }, &result).is_ok()
        };
        assert!(is_accepted(5, keys_after(6)));
        assert!(!is_accepted(7, keys_after(6)));
        assert!(!is_accepted(5, keys_after(6).split_off(1)));
    }
}
