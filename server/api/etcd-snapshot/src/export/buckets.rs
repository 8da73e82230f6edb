//! Writes the buckets of an export that are small enough to build in memory: all except the keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use etcd_auth::AuthStore;
use prost::Message;

use crate::bolt::writer::{BucketSize, Writer};
use crate::schema::{self, Lease, RevisionKey, big_endian};

type Bucket = BTreeMap<Bytes, Bytes>;

/// Starts a database and writes all buckets except the key bucket, for which `keys_size` is
/// reserved.
pub(super) fn begin(
    revision: u64,
    counter: u64,
    storage_version: &'static str,
    omissions: Option<String>,
    leases: &[Lease],
    auth_store: &AuthStore,
    keys_size: BucketSize,
) -> Writer {
    let lease =
        |lease: &Lease| (big_endian(lease.id.cast_unsigned()), lease.encode_to_vec().into());
    let users = auth_store.users.iter().map(|it| (it.name.clone().into(), schema::encode_user(it)));
    let roles = auth_store.roles.iter().map(|it| (it.name.clone().into(), schema::encode_role(it)));
    let mut buckets: Vec<(&'static str, Bucket)> = vec![
        (schema::META, meta(revision, counter, storage_version, omissions)),
        (schema::LEASES, leases.iter().map(lease).collect()),
        (schema::AUTH, auth(auth_store)),
        (schema::USERS, users.collect()),
        (schema::ROLES, roles.collect()),
    ];
    buckets.extend(schema::CLUSTER_BUCKETS.map(|name| (name, Bucket::new())));

    let mut writer = Writer::new(buckets.iter().map(|(_, it)| size(it)).chain([keys_size]));
    for (name, bucket) in buckets {
        for (key, value) in bucket {
            writer.push(key, value);
        }
        writer.finish_bucket(name);
    }
    writer
}

/// Builds the `meta` bucket, which marks `revision` as compacted, so that etcd rejects reads and
/// watches of earlier revisions.
fn meta(
    revision: u64,
    counter: u64,
    storage_version: &'static str,
    omissions: Option<String>,
) -> Bucket {
    let compacted = RevisionKey::first_of(revision).encode();
    let mut meta = Bucket::from([
        (schema::FINISHED_COMPACTION.into(), compacted.clone()),
        (schema::SCHEDULED_COMPACTION.into(), compacted),
        (schema::STORAGE_VERSION_KEY.into(), storage_version.into()),
    ]);
    if let Some(text) = omissions {
        let value = [&big_endian(revision)[..], text.as_bytes()].concat();
        meta.insert(schema::OMISSIONS.into(), value.into());
    }
    if counter > revision {
        meta.insert(schema::COUNTER.into(), big_endian(counter));
    }
    meta
}

fn auth(auth_store: &AuthStore) -> Bucket {
    Bucket::from([
        (schema::AUTH_ENABLED.into(), vec![u8::from(auth_store.is_enabled)].into()),
        (schema::AUTH_REVISION.into(), big_endian(auth_store.revision.max(1))),
    ])
}

fn size(bucket: &Bucket) -> BucketSize {
    let mut size = BucketSize::default();
    for (key, value) in bucket {
        size.add(key.len(), value.len());
    }
    size
}
