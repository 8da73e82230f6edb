//! Writes the reserved keys, which store users, roles and tokens.

use client::{Client, Error, KeyRange, Lifetime, Operation, RangeItem, Scan, Session};
use etcd_auth::Catalog;
use protocol::{KEY_TTL_MS_MAX, KEY_TTL_MS_MIN};
use state::{RESERVED_KEYS, Record as ReservedRecord};

use crate::cluster_clock::ClusterClock;
use crate::format::KeyRecord;

/// Maximum number of role, permission and token records to write in one transaction.
const KEYS_PER_TXN: usize = 10;
/// Maximum total size of the role, permission and token records in one transaction. It leaves room
/// for the request's encoding within 12 KiB, the smallest request size limit of any cluster.
const BYTES_PER_TXN: usize = 8 << 10;

/// Writes `records`, which are sorted by key, and returns the revision of the last write. Existing
/// users remain, except that users of the same name are overwritten.
///
/// All user records go last, in one transaction with the `closing` operations. Writing the first
/// user can enable authentication, which would lock this client out. Afterwards,
/// authentication is enabled if it was enabled in the cluster or is enabled in `records`.
pub(crate) async fn put_all(
    session: &Session,
    records: &[KeyRecord],
    mut closing: Vec<Operation>,
) -> Result<u64, Error> {
    // The preparation key keeps authentication disabled although users exist.
    let (preparation, mut records) = (ReservedRecord::Preparation.to_key(), records.to_vec());
    if enables_authentication(&records) || is_authentication_enabled(session.client()).await? {
        records.retain(|record| record.key != preparation);
        closing.push(Operation::delete(preparation));
    }
    // User records sort after all other access control records.
    let users = records.partition_point(|record| !record.key.starts_with(&ReservedRecord::users()));
    let (others, users) = records.split_at(users);
    let clock = ClusterClock::read(session.client()).await?;
    let (mut revision, put) = (0, |record| put(record, clock.now_ms()));
    for records in batches(others) {
        revision = session.transaction(records.iter().map(put)).await?.revision;
    }
    if !users.is_empty() || !closing.is_empty() {
        revision = session.transaction(users.iter().map(put).chain(closing)).await?.revision;
    }
    Ok(revision)
}

/// Returns the operation that writes a key with its expiry time, at the cluster time `now_ms`. A key
/// that has already expired gets the minimum TTL.
pub(crate) fn put(record: &KeyRecord, now_ms: u64) -> Operation {
    let (key, value) = (record.key.clone(), record.value.clone());
    if record.expires_ms == 0 {
        return Operation::put(key, value);
    }
    let left_ms = record.expires_ms.saturating_sub(now_ms);
    Operation::put_for(Lifetime::Millis(left_ms.clamp(KEY_TTL_MS_MIN, KEY_TTL_MS_MAX)), key, value)
}

/// Returns whether a cluster with only these reserved keys requires authentication.
pub(crate) fn enables_authentication(records: &[KeyRecord]) -> bool {
    let entries = records.iter().map(|it| (it.key.clone(), it.value.clone(), it.mod_revision));
    Catalog::new(entries).is_enabled()
}

pub(crate) async fn is_authentication_enabled(client: &Client) -> Result<bool, Error> {
    let (mut pages, mut items) =
        (client.pages(Scan::new(KeyRange::from(RESERVED_KEYS))), Vec::new());
    while let Some(page) = pages.next().await? {
        items.extend(page.items);
    }
    let entry = |RangeItem { key, item }| (key, item.value, item.mod_revision);
    Ok(Catalog::new(items.into_iter().map(entry)).is_enabled())
}

/// Splits reserved records into transactions. A record above the size limit is sent alone.
fn batches(mut records: &[KeyRecord]) -> Vec<&[KeyRecord]> {
    let mut batches = Vec::new();
    while !records.is_empty() {
        let mut bytes = 0;
        let fitting = records.iter().take(KEYS_PER_TXN).take_while(|record| {
            bytes += record.bytes();
            bytes <= BYTES_PER_TXN
        });
        let (batch, rest) = records.split_at(fitting.count().max(1));
        batches.push(batch);
        records = rest;
    }
    batches
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Regression test: ten permissions with long key ranges exceeded a small request size limit.
    #[test]
    fn reserved_records_are_batched_by_count_and_size() {
        let batch_sizes = |count: usize, key_bytes: usize| -> Vec<usize> {
            let record = KeyRecord { key: vec![b'k'; key_bytes].into(), ..KeyRecord::default() };
            batches(&vec![record; count]).into_iter().map(<[KeyRecord]>::len).collect()
        };
        assert_eq!(batch_sizes(23, 20), [10, 10, 3]);
        assert_eq!(batch_sizes(5, 3_500), [2, 2, 1]);
        assert_eq!(batch_sizes(2, 9_000), [1, 1]);
    }
}
