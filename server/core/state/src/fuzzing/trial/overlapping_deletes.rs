//! A [`Trial`] whose commands mostly fill and delete ranges and sessions, so that the replica has
//! several deferred deletes at once, and purges their keys in every order.

use bytes::Bytes;
use protocol::{Condition, KeyRange, Lifetime, Operation, Property, Quota, QuotaScope, Relation};

use super::Trial;
use crate::fuzzing::generator::{Clients, Random, Spread};
use crate::fuzzing::harness::trim;
use crate::{
    Command, EXPIRY_BATCH_LEVEL, OperationWriter, Origin, State, encode_operations, quota_key,
    quota_value,
};

const KEYS: u64 = 48;
/// The prefixes that have a quota.
const PREFIXES: [&str; 2] = ["", "1"];

/// How often a run has reached the cases that it exists for.
#[derive(Default)]
pub struct Coverage {
    pub purged_out_of_order: u64,
    /// The number of entries that deferred a delete while another one was unpurged.
    pub deferred_during_a_purge: u64,
}

/// Applies `entries` random entries, and checks after each that all state machines agree.
pub fn run(random: &mut Random, entries: usize) -> Coverage {
    let spread = Spread { keys: KEYS, sessions: 1, locks: 1, tokens: 1 };
    let mut trial = Trial::new(Clients::new(1, spread));
    trial.model.begin_history();
    trial.node.raise(EXPIRY_BATCH_LEVEL);
    trial.replica.raise(EXPIRY_BATCH_LEVEL);
    for prefix in PREFIXES {
        let scope = QuotaScope::Prefix(prefix.into());
        let quota = Quota { scope, keys_max: Some(1), bytes_max: None };
        let (key, value) = (quota_key(&quota.scope).into(), quota_value(&quota).into());
        trial.apply(&[(Origin::NONE, Command::Put { key, value })]);
    }
    let mut coverage = Coverage::default();
    for _ in 0..entries {
        let counts = |state: &State| (state.purged_out_of_order(), state.unpurged());
        let (purged_before, unpurged_before) = counts(&trial.replica.state);
        trial.apply(&[(Origin::NONE, command(random, &trial.node.state))]);
        let (purged, unpurged) = counts(&trial.replica.state);
        coverage.purged_out_of_order += purged.saturating_sub(purged_before);
        coverage.deferred_during_a_purge += u64::from((1..unpurged).contains(&unpurged_before));
        trial.replica.state.purge(random.below(4));
        trial.replica.state.count_quotas(random.below(12));
        check_quota_usage(trial.replica.state.clone());
    }
    // The purge must leave nothing behind, such as entries of the expiry index.
    trim(&mut trial.replica.state);
    assert_eq!(
        trial.replica.state.expiring_keys(u64::MAX),
        trial.node.state.expiring_keys(u64::MAX)
    );
    assert_eq!(trial.replica.state.current_bytes(), trial.node.state.current_bytes());
    trial.finish();
    coverage
}

/// Checks that the usage, wherever its count and the purge stand, will end at the size of the data.
fn check_quota_usage(mut state: State) {
    state.count_quotas(u64::MAX);
    state.purge(u64::MAX);
    assert_eq!(state.quotas().len(), PREFIXES.len());
    for status in state.quotas().map(|quota| quota.to_status()) {
        let items =
            state.scan(b"0", Some(b":")).map(|(key, item)| (key.to_vec(), item.value_bytes));
        let own = items.filter(|(key, _)| key.starts_with(status.quota.scope.name()));
        let sizes: Vec<u64> = own.map(|(key, bytes)| key.len() as u64 + u64::from(bytes)).collect();
        assert_eq!((status.keys, status.bytes), (sizes.len() as u64, sizes.iter().sum()));
    }
}

fn command(random: &mut Random, state: &State) -> Command {
    let sessions: Vec<u64> = state.sessions().map(|(session, ..)| session).collect();
    if sessions.len() < 2 {
        return Command::SessionOpen { ttl_ms: 10_000, nonce: 0, label: Bytes::new() };
    }
    let session = sessions[random.below_usize(2)];
    let (start, end) = range(random);
    match random.below(16) {
        0..3 => Command::DeleteRange { start, end: Some(end) },
        3 | 4 => Command::SessionClose { session },
        5 => Command::ExpireBatch { keys_max: 1 + random.below(3) },
        6 => {
            let revision = state.revision().saturating_sub(random.below(6));
            Command::Compact { revision, by_leader: true }
        }
        7 => mixed_transaction(random),
        8 => {
            let (property, relation) = (Property::Version, Relation::Less);
            let (first, last) = (start.clone(), Some(end.clone()));
            let condition =
                Condition::Number { start: first, end: last, property, relation, number: 3 };
            let operations =
                [Operation::Require(condition), Operation::Delete(KeyRange::between(start, end))];
            Command::Transaction { operations: encode_operations(&operations) }
        }
        kind => {
            let life = match kind {
                9 => Lifetime::Endless,
                10 => Lifetime::Millis(1 + random.below(8)),
                _ => Lifetime::Session(session),
            };
            let (first, stride) = (random.below(KEYS), 1 + random.below(3));
            let numbers = (0..random.below(20)).map(|at| (first + at * stride) % KEYS);
            let put = |number| Operation::put_for(life, key(number), value(number));
            Command::Transaction {
                operations: encode_operations(&numbers.map(put).collect::<Vec<_>>()),
            }
        }
    }
}

/// Returns a transaction with puts between unlimited deletes, which an unknown lease may fail.
fn mixed_transaction(random: &mut Random) -> Command {
    let mut writer = OperationWriter::default();
    for _ in 0..3 {
        let ((start, end), number) = (range(random), writer.next_number());
        let (key, lease) = (key(random.below(KEYS)), Some(i64::from(random.below(10) == 0)));
        writer.write(&crate::Operation::PutWithLease {
            key: &key,
            value: Some(&key),
            lease,
            number,
        });
        writer.write(&crate::Operation::DeleteUnlimited { start: &start, end: Some(&end) });
    }
    Command::Transaction { operations: writer.finish() }
}

fn range(random: &mut Random) -> (Bytes, Bytes) {
    let start = random.below(KEYS);
    (key(start), key(start + random.below(KEYS / 2)))
}

/// Returns a key. Some keys are too long to be stored inline.
fn key(number: u64) -> Bytes {
    format!("{number:02}{}", if number.is_multiple_of(3) { "-".repeat(40) } else { String::new() })
        .into()
}

/// Returns a value. Some values are stored in the log.
fn value(number: u64) -> Bytes {
    vec![b'v'; if number.is_multiple_of(4) { 70 } else { 1 }].into()
}
