//! Translates the lifetimes of holdfast's keys to etcd's leases.
//!
//! | The key ends | In the file |
//! | --- | --- |
//! | Never | The key has no lease |
//! | With a lease | The key has that lease |
//! | At a time | The key has a new lease, shared by all keys that expire in the same second |
//! | With a native session | The key is omitted, because the session will not exist in etcd |

use std::collections::BTreeMap;

use etcd_api::KeyValue;
use protocol::{Expiry, LeaseStatus, RangeItem};

use crate::schema::Lease;

/// The base of the lease IDs that the export generates for keys with an expiry time. All generated
/// IDs are above this number.
const EXPIRY_LEASE_IDS: i64 = 0x4846 << 48;

pub(super) struct LeaseTable {
    now_ms: u64,
    /// The lease ID of each session that is or was a lease.
    by_session: BTreeMap<u64, i64>,
    /// The lease ID for each expiry time, in Unix seconds.
    by_expiry: BTreeMap<u64, i64>,
    /// The leases that belong in the file, by ID.
    exported: BTreeMap<i64, Lease>,
}

impl LeaseTable {
    pub(super) fn new(leases: Vec<LeaseStatus>, now_ms: u64) -> LeaseTable {
        let live = |&LeaseStatus { id, ttl_s, remaining_ms, .. }| {
            Some((
                id,
                Lease { id, ttl: ttl_s.cast_signed(), remaining_ttl: seconds(remaining_ms?) },
            ))
        };
        let exported = leases.iter().filter_map(live).collect();
        let by_session = leases.into_iter().map(|lease| (lease.session, lease.id)).collect();
        LeaseTable { now_ms, by_session, by_expiry: BTreeMap::new(), exported }
    }

    /// Converts a key to etcd's form. Returns `None` if the file omits the key.
    pub(super) fn convert(&mut self, RangeItem { key, item }: RangeItem) -> Option<KeyValue> {
        let lease = match item.end() {
            Expiry::Never => 0,
            Expiry::Time(expires_ms) => self.lease_expiring_at(expires_ms),
            Expiry::Session(session) => {
                let id = *self.by_session.get(&session)?;
                // A lease that ended after the exported revision gets the shortest TTL.
                self.exported.entry(id).or_insert(Lease { id, ttl: 1, remaining_ttl: 0 });
                id
            }
        };
        Some(KeyValue {
            key,
            create_revision: item.create_revision.cast_signed(),
            mod_revision: item.mod_revision.cast_signed(),
            version: item.version.cast_signed(),
            value: item.value,
            lease,
        })
    }

    /// Returns the leases to export: all live leases, and every other lease that a converted key
    /// refers to.
    pub(super) fn exported(&self) -> Vec<Lease> {
        self.exported.values().copied().collect()
    }

    fn lease_expiring_at(&mut self, expires_ms: u64) -> i64 {
        let second = expires_ms.div_ceil(1_000);
        *self.by_expiry.entry(second).or_insert_with(|| {
            let mut id = EXPIRY_LEASE_IDS + second.cast_signed();
            while self.exported.contains_key(&id) {
                id += 1;
            }
            let ttl = seconds((second * 1_000).saturating_sub(self.now_ms));
            self.exported.insert(id, Lease { id, ttl, remaining_ttl: 0 });
            id
        })
    }
}

/// Converts a TTL to whole seconds, rounding up so that no key expires early.
fn seconds(ttl_ms: u64) -> i64 {
    ttl_ms.div_ceil(1_000).max(1).cast_signed()
}
