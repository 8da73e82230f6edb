//! The records of a backup, and their encoding in each format version.

use bytes::{Buf, BufMut, Bytes};
use protocol::{Expiry, Item, KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::tree::{AclRecord, ZNODE_NUMBERS, ZnodeRecord};

/// The size of the largest record header, except that of a znode: the key space, the record kind,
/// the key length, the value length and the five numbers of a key.
pub(super) const RECORD_HEADER_BYTES_MAX: usize = 48;
const ZNODE_HEADER_BYTES: usize = 8 + 8 * ZNODE_NUMBERS;

// The record of a znode is never larger than the largest record of a key.
const _: () =
    assert!(ZNODE_HEADER_BYTES + znode::path::BYTES_MAX <= RECORD_HEADER_BYTES_MAX + KEY_BYTES_MAX);

/// The key space of leases, whose keys are lease IDs.
pub(crate) const LEASE_SPACE: u8 = 0;
/// The key space of the native protocol and the etcd API, including the reserved keys that store
/// users and roles.
pub(super) const KEY_SPACE: u8 = 1;
/// The key space of ACLs, whose keys are ACL IDs.
pub(super) const ACL_SPACE: u8 = 2;
/// The key space of znodes, whose keys are paths.
pub(crate) const ZNODE_SPACE: u8 = 3;

const KEY_KIND: u8 = 1;
const LEASE_KIND: u8 = 2;
const ACL_KIND: u8 = 3;
pub(super) const ZNODE_KIND: u8 = 4;

/// One element of a backup.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Record {
    Lease(LeaseRecord),
    Key(KeyRecord),
    Acl(AclRecord),
    Znode(ZnodeRecord),
}

/// A key with its value and metadata. Version 1 of the format has only the key, the value and the
/// expiry time, and the other fields are then 0.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct KeyRecord {
    /// The key.
    pub key: Bytes,
    /// The value.
    pub value: Bytes,
    /// The expiry time in milliseconds since the Unix epoch, or 0 if the key has no TTL.
    pub expires_ms: u64,
    /// The ID of the key's lease, or 0 if it has none.
    pub lease: i64,
    /// The revision at which the key was created.
    pub create_revision: u64,
    /// The revision of the key's last modification.
    pub mod_revision: u64,
    /// The number of puts since the key was created.
    pub version: u64,
}

/// A lease of the etcd API.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LeaseRecord {
    /// The lease ID, which is never 0.
    pub id: i64,
    /// The granted TTL, in seconds.
    pub ttl_s: u64,
    /// The time until the lease expires, in milliseconds, or 0 if the lease has ended.
    pub remaining_ms: u64,
}

impl KeyRecord {
    /// Converts a key of a cluster. Returns `None` if the key belongs to a session for which
    /// `lease_of` has no lease ID.
    pub(crate) fn of(
        key: Bytes,
        item: Item,
        lease_of: impl FnOnce(u64) -> Option<i64>,
    ) -> Option<KeyRecord> {
        let (expires_ms, lease) = match item.end() {
            Expiry::Never => (0, 0),
            Expiry::Time(ms) => (ms, 0),
            Expiry::Session(session) => (0, lease_of(session)?),
        };
        let Item { value, create_revision, mod_revision, version, .. } = item;
        Some(KeyRecord { key, value, expires_ms, lease, create_revision, mod_revision, version })
    }

    /// The combined size of the key and the value.
    pub fn bytes(&self) -> usize {
        self.key.len() + self.value.len()
    }

    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        let lease = self.lease.cast_unsigned();
        let numbers =
            [self.expires_ms, lease, self.create_revision, self.mod_revision, self.version];
        put_fields(out, [KEY_SPACE, KEY_KIND], &numbers, &self.key, &self.value);
    }
}

impl Record {
    /// Returns the record's key space and sort key. The records of a backup are sorted by this pair.
    pub(crate) fn position(&self) -> (u8, Bytes) {
        match self {
            Record::Lease(lease) => (LEASE_SPACE, Bytes::copy_from_slice(&lease.id.to_le_bytes())),
            Record::Key(record) => (KEY_SPACE, record.key.clone()),
            Record::Acl(acl) => (ACL_SPACE, Bytes::copy_from_slice(&acl.id.to_le_bytes())),
            Record::Znode(it) => (ZNODE_SPACE, znode::keys::node(&it.path).into_vec().into()),
        }
    }

    /// Returns an upper bound on the encoded size.
    pub(super) fn encoded_bytes_max(&self) -> usize {
        match self {
            Record::Lease(_) => RECORD_HEADER_BYTES_MAX,
            Record::Key(record) => RECORD_HEADER_BYTES_MAX + record.bytes(),
            Record::Acl(it) => RECORD_HEADER_BYTES_MAX + it.acl.len(),
            Record::Znode(it) => {
                ZNODE_HEADER_BYTES + it.path.len() + it.data.as_ref().map_or(0, Bytes::len)
            }
        }
    }

    /// Appends the record in the format of versions 2 to 4.
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Record::Lease(it) => {
                let numbers = [it.ttl_s, it.remaining_ms];
                put_fields(out, [LEASE_SPACE, LEASE_KIND], &numbers, &it.id.to_le_bytes(), &[]);
            }
            Record::Key(it) => it.encode(out),
            Record::Acl(it) => put_acl(out, it),
            Record::Znode(it) => put_znode(out, ZNODE_KIND, it),
        }
    }

    /// Takes a record of format version 1 from `bytes`. Returns `None` if it is malformed.
    pub(super) fn decode_version_1(bytes: &mut Bytes) -> Option<Record> {
        let ([expires_ms], key, value) = take_fields(bytes)?;
        Some(Record::Key(KeyRecord { key, value, expires_ms, ..KeyRecord::default() }))
    }

    /// Takes a record of format version 2 to 4 from `bytes`. Returns `None` if it is malformed.
    pub(super) fn decode(bytes: &mut Bytes) -> Option<Record> {
        match (bytes.try_get_u8().ok()?, bytes.try_get_u8().ok()?) {
            (LEASE_SPACE, LEASE_KIND) => {
                let ([ttl_s, remaining_ms], key, value) = take_fields(bytes)?;
                let id = i64::from_le_bytes((*key).try_into().ok()?);
                let lease = LeaseRecord { id, ttl_s, remaining_ms };
                (id != 0 && value.is_empty()).then_some(Record::Lease(lease))
            }
            (KEY_SPACE, KEY_KIND) => {
                let ([expires_ms, lease, create_revision, mod_revision, version], key, value) =
                    take_fields(bytes)?;
                let lease = lease.cast_signed();
                let record = KeyRecord {
                    key,
                    value,
                    expires_ms,
                    lease,
                    create_revision,
                    mod_revision,
                    version,
                };
                (expires_ms == 0 || lease == 0).then_some(Record::Key(record))
            }
            (ACL_SPACE, ACL_KIND) => {
                let ([], key, value) = take_fields(bytes)?;
                AclRecord::from_fields(&key, value).map(Record::Acl)
            }
            (ZNODE_SPACE, ZNODE_KIND) => {
                let (numbers, path, value) = take_fields(bytes)?;
                ZnodeRecord::from_fields(numbers, path, value).map(Record::Znode)
            }
            _ => None,
        }
    }
}

pub(super) fn put_acl(out: &mut Vec<u8>, acl: &AclRecord) {
    put_fields(out, [ACL_SPACE, ACL_KIND], &[], &acl.id.to_le_bytes(), &acl.acl);
}

pub(super) fn put_znode(out: &mut Vec<u8>, kind: u8, znode: &ZnodeRecord) {
    let data = znode.data.as_deref().unwrap_or_default();
    put_fields(out, [ZNODE_SPACE, kind], &znode.numbers(), &znode.path, data);
}

/// Appends a record. `tag` is its key space and its kind.
pub(super) fn put_fields(
    out: &mut Vec<u8>,
    tag: [u8; 2],
    numbers: &[u64],
    key: &[u8],
    value: &[u8],
) {
    out.put_slice(&tag);
    out.put_u16_le(u16::try_from(key.len()).expect("a key has at most 4 KiB"));
    out.put_u32_le(u32::try_from(value.len()).expect("a value has at most 8 MiB"));
    for number in numbers {
        out.put_u64_le(*number);
    }
    out.put_slice(key);
    out.put_slice(value);
}

/// Takes the lengths, `N` numbers, the key and the value of a record, and checks the size limits.
pub(super) fn take_fields<const N: usize>(bytes: &mut Bytes) -> Option<([u64; N], Bytes, Bytes)> {
    let key_bytes = usize::from(bytes.try_get_u16_le().ok()?);
    let value_bytes = bytes.try_get_u32_le().ok()? as usize;
    let mut numbers = [0; N];
    for number in &mut numbers {
        *number = bytes.try_get_u64_le().ok()?;
    }
    let is_valid = (1..=KEY_BYTES_MAX).contains(&key_bytes)
        && value_bytes <= VALUE_BYTES_MAX
        && key_bytes + value_bytes <= bytes.len();
    is_valid.then(|| (numbers, bytes.split_to(key_bytes), bytes.split_to(value_bytes)))
}
