//! The entries of a change file. They have the layout of a backup's records, and a put is encoded
//! exactly like the record that it stores.

use bytes::{Buf, Bytes};
use state::{LEASE_TTL_S_MAX, SHORT_LEASE_TTL_S_MAX};

use crate::format::record::{
    ACL_SPACE, KEY_SPACE, LEASE_SPACE, ZNODE_KIND, ZNODE_SPACE, put_acl, put_fields, put_znode,
    take_fields,
};
use crate::format::{AclRecord, KeyRecord, LeaseRecord, Record, ZnodeRecord};

/// The key space of the entries that start a revision, whose keys are revisions.
const REVISION_SPACE: u8 = 4;

/// The key space of the gaps in logs, whose keys are the names of logs.
const LOG_GAP_SPACE: u8 = 5;

const DELETE_KIND: u8 = 5;
const ZNODE_UPDATE_KIND: u8 = 6;
const LEASE_STATE_KIND: u8 = 7;
const REVISION_KIND: u8 = 8;
const LOG_GAP_KIND: u8 = 9;

/// One element of a change file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Entry {
    /// The state of a lease. Leases precede all revisions.
    Lease(LeaseState),
    /// Batches that the archive lacks. Gaps precede all revisions.
    LogGap(LogGap),
    /// The start of a revision.
    Revision(Stamp),
    /// A change in the revision that started last.
    Change(Change),
}

/// When a revision was created, and by whom.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Stamp {
    pub(crate) revision: u64,
    /// The cluster time, in milliseconds since the Unix epoch.
    pub(crate) time_ms: u64,
    /// The user's name. It is empty without authentication and for the cluster's own changes.
    pub(crate) user: Bytes,
}

/// A lease as the agent saw it when it closed a file. Grants and renewals create no revision, so
/// they have no exact place among the changes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct LeaseState {
    /// The lease ID, which is never 0.
    pub(crate) id: i64,
    /// The granted TTL, in seconds.
    pub(crate) ttl_s: u64,
    /// The last known deadline in cluster time. A restore ignores it if the TTL is at most 60 s.
    pub(crate) expires_ms: u64,
    /// A revision by which the lease had ended, or 0 if it was live.
    pub(crate) ended_revision: u64,
}

/// Batches of one log that the cluster had released before the agent read them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct LogGap {
    pub(crate) log: Bytes,
    /// The gap concerns the logs with that name up to this ID.
    pub(crate) id: u64,
    /// No missing batch has a higher position.
    pub(crate) position: u64,
    /// The revisions of the missing batches are within `first..=last`.
    pub(crate) first: u64,
    pub(crate) last: u64,
}

/// A change to one record of a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Change {
    Put(KeyRecord),
    Delete(Bytes),
    PutAcl(AclRecord),
    DeleteAcl(u32),
    /// Sets a znode's metadata and data.
    PutZnode(ZnodeRecord),
    /// Sets the metadata of an existing znode, and keeps its data. The record's data is `None`.
    UpdateZnode(ZnodeRecord),
    /// Deletes the znode with this path.
    DeleteZnode(Bytes),
}

impl Entry {
    /// Takes an entry from `bytes`. Returns `None` if it is malformed.
    pub(super) fn decode(bytes: &mut Bytes) -> Option<Entry> {
        match *bytes.first_chunk()? {
            [REVISION_SPACE, REVISION_KIND] => {
                let ([time_ms], key, user) = take_tagged(bytes)?;
                let revision = u64::from_le_bytes((*key).try_into().ok()?);
                Some(Entry::Revision(Stamp { revision, time_ms, user }))
            }
            [LEASE_SPACE, LEASE_STATE_KIND] => {
                let ([ttl_s, expires_ms, ended_revision], key, value) = take_tagged(bytes)?;
                let id = i64::from_le_bytes((*key).try_into().ok()?);
                let is_valid = id != 0 && ttl_s <= LEASE_TTL_S_MAX && value.is_empty();
                is_valid.then_some(Entry::Lease(LeaseState {
                    id,
                    ttl_s,
                    expires_ms,
                    ended_revision,
                }))
            }
            [LOG_GAP_SPACE, LOG_GAP_KIND] => {
                let ([id, position, first, last], log, value) = take_tagged(bytes)?;
                value.is_empty().then_some(Entry::LogGap(LogGap { log, id, position, first, last }))
            }
            _ => Change::decode(bytes).map(Entry::Change),
        }
    }
}

impl Stamp {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let key = self.revision.to_le_bytes();
        put_fields(out, [REVISION_SPACE, REVISION_KIND], &[self.time_ms], &key, &self.user);
    }
}

impl LogGap {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let numbers = [self.id, self.position, self.first, self.last];
        put_fields(out, [LOG_GAP_SPACE, LOG_GAP_KIND], &numbers, &self.log, &[]);
    }
}

impl LeaseState {
    /// Converts the record of a backup that was taken at `time_ms`.
    pub(crate) fn from_record(record: &LeaseRecord, time_ms: u64) -> LeaseState {
        let LeaseRecord { id, ttl_s, remaining_ms } = *record;
        let expires_ms = if remaining_ms == 0 { 0 } else { time_ms.saturating_add(remaining_ms) };
        LeaseState { id, ttl_s, expires_ms, ended_revision: 0 }
    }

    /// Returns the lease's record in a backup of `revision`, whose time is `time_ms`. Returns `None`
    /// if the lease had ended by then.
    pub(crate) fn record_at(&self, revision: u64, time_ms: u64) -> Option<LeaseRecord> {
        let LeaseState { id, ttl_s, expires_ms, ended_revision } = *self;
        let ttl_ms = ttl_s.saturating_mul(1_000);
        let remaining_ms = if ttl_s <= SHORT_LEASE_TTL_S_MAX && expires_ms != 0 {
            ttl_ms
        } else {
            expires_ms.saturating_sub(time_ms).min(ttl_ms)
        };
        let has_ended = (1..=revision).contains(&ended_revision);
        (!has_ended).then_some(LeaseRecord { id, ttl_s, remaining_ms })
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let numbers = [self.ttl_s, self.expires_ms, self.ended_revision];
        put_fields(out, [LEASE_SPACE, LEASE_STATE_KIND], &numbers, &self.id.to_le_bytes(), &[]);
    }
}

impl Change {
    /// Returns the [position](Record::position) of the record that changes.
    pub(crate) fn position(&self) -> (u8, Bytes) {
        match self {
            Change::Put(KeyRecord { key, .. }) | Change::Delete(key) => (KEY_SPACE, key.clone()),
            Change::PutAcl(AclRecord { id, .. }) | Change::DeleteAcl(id) => {
                (ACL_SPACE, Bytes::copy_from_slice(&id.to_le_bytes()))
            }
            Change::PutZnode(ZnodeRecord { path, .. })
            | Change::UpdateZnode(ZnodeRecord { path, .. })
            | Change::DeleteZnode(path) => (ZNODE_SPACE, znode::keys::node(path).into_vec().into()),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        let mut delete = |space, key: &[u8]| put_fields(out, [space, DELETE_KIND], &[], key, &[]);
        match self {
            Change::Delete(key) => delete(KEY_SPACE, key),
            Change::DeleteAcl(id) => delete(ACL_SPACE, &id.to_le_bytes()),
            Change::DeleteZnode(path) => delete(ZNODE_SPACE, path),
            Change::Put(record) => record.encode(out),
            Change::PutAcl(acl) => put_acl(out, acl),
            Change::PutZnode(znode) => put_znode(out, ZNODE_KIND, znode),
            Change::UpdateZnode(znode) => put_znode(out, ZNODE_UPDATE_KIND, znode),
        }
    }

    /// Takes a change from `bytes`. Returns `None` if it is malformed.
    pub(crate) fn decode(bytes: &mut Bytes) -> Option<Change> {
        match *bytes.first_chunk()? {
            [space, DELETE_KIND] => {
                let ([], key, _) = take_tagged(bytes).filter(|(_, _, value)| value.is_empty())?;
                match space {
                    KEY_SPACE => Some(Change::Delete(key)),
                    ACL_SPACE => {
                        Some(Change::DeleteAcl(u32::from_le_bytes((*key).try_into().ok()?)))
                    }
                    ZNODE_SPACE => znode::path::is_valid(&key).then_some(Change::DeleteZnode(key)),
                    _ => None,
                }
            }
            [ZNODE_SPACE, ZNODE_UPDATE_KIND] => {
                let (numbers, path, value) = take_tagged(bytes)?;
                let znode = ZnodeRecord::from_fields(numbers, path, value)?;
                znode.data.is_none().then_some(Change::UpdateZnode(znode))
            }
            _ => match Record::decode(bytes)? {
                Record::Key(record) => Some(Change::Put(record)),
                Record::Acl(acl) => Some(Change::PutAcl(acl)),
                Record::Znode(znode) => Some(Change::PutZnode(znode)),
                Record::Lease(_) => None,
            },
        }
    }
}

/// Like [`take_fields`], but first skips the key space and the kind, which must be present.
fn take_tagged<const N: usize>(bytes: &mut Bytes) -> Option<([u64; N], Bytes, Bytes)> {
    bytes.advance(2);
    take_fields(bytes)
}
