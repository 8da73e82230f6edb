//! How etcd stores keys, leases, users and roles in the buckets of its database.
#![expect(clippy::big_endian_bytes, reason = "etcd's integers are big-endian, so that they sort")]

use bytes::Bytes;
use etcd_api::permission::Type;
use etcd_auth::{KeyAccess, KeyPermission, Password, Role, User};
use prost::Message;

/// The oldest storage version that an exported file can declare. etcd 3.6 and 3.7 have the same
/// schema, but etcd refuses a file that declares a later version than its own.
pub const STORAGE_VERSION_MIN: &str = "3.6.0";

pub(crate) const DIGEST_BYTES: usize = 32;

/// Maps a [`RevisionKey`] to a `KeyValue` message.
pub(crate) const KEYS: &str = "key";
/// Maps a lease ID to a [`Lease`] message.
pub(crate) const LEASES: &str = "lease";
pub(crate) const USERS: &str = "authUsers";
pub(crate) const ROLES: &str = "authRoles";
pub(crate) const AUTH: &str = "auth";
pub(crate) const META: &str = "meta";
/// The buckets that describe an etcd cluster and not its data. `etcdutl` fills them in a restore.
pub(crate) const CLUSTER_BUCKETS: [&str; 4] = ["alarm", "cluster", "members", "members_removed"];

pub(crate) const AUTH_ENABLED: &str = "authEnabled";
pub(crate) const AUTH_REVISION: &str = "authRevision";
pub(crate) const FINISHED_COMPACTION: &str = "finishedCompactRev";
pub(crate) const SCHEDULED_COMPACTION: &str = "scheduledCompactRev";
pub(crate) const STORAGE_VERSION_KEY: &str = "storageVersion";
/// holdfast's own key in the `meta` bucket, which etcd ignores.
pub(crate) const OMISSIONS: &str = "holdfastOmissions";
/// holdfast's counter of record positions in the `meta` bucket, if it exceeds the revision.
pub(crate) const COUNTER: &str = "holdfastCounter";

/// A lease as etcd stores it.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Lease {
    /// The lease ID.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The granted TTL, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
    /// The seconds that the lease had left when the record was written, or 0 for the whole TTL.
    #[prost(int64, tag = "3")]
    pub remaining_ttl: i64,
}

/// The position of a put or delete in etcd's history.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct RevisionKey {
    pub(crate) revision: u64,
    /// The position among the changes of the revision.
    pub(crate) sub_revision: u64,
    pub(crate) is_tombstone: bool,
}

impl RevisionKey {
    /// The encoded size, without the mark of a tombstone.
    pub(crate) const BYTES: usize = 17;

    /// Returns the position of the first change of `revision`. etcd also stores its compaction
    /// revisions in this form.
    pub(crate) fn first_of(revision: u64) -> RevisionKey {
        RevisionKey { revision, sub_revision: 0, is_tombstone: false }
    }

    pub(crate) fn encode(self) -> Bytes {
        let mark: &[u8] = if self.is_tombstone { b"t" } else { b"" };
        let (revision, sub_revision) = (big_endian(self.revision), big_endian(self.sub_revision));
        [&revision[..], b"_", &sub_revision, mark].concat().into()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Option<RevisionKey> {
        let (revision, rest) = bytes.split_first_chunk()?;
        let (sub_revision, mark) = rest.strip_prefix(b"_")?.split_first_chunk()?;
        matches!(mark, b"" | b"t").then(|| RevisionKey {
            revision: u64::from_be_bytes(*revision),
            sub_revision: u64::from_be_bytes(*sub_revision),
            is_tombstone: !mark.is_empty(),
        })
    }
}

pub(crate) fn big_endian(number: u64) -> Bytes {
    Bytes::copy_from_slice(&number.to_be_bytes())
}

pub(crate) fn from_big_endian(bytes: &[u8]) -> Option<u64> {
    bytes.try_into().ok().map(u64::from_be_bytes)
}

/// Encodes a user. etcd verifies only bcrypt hashes, so a user with a native password gets an empty
/// hash, which matches no password but can be replaced with `etcdctl user passwd`.
pub(crate) fn encode_user(user: &User) -> Bytes {
    let password = match &user.password {
        Password::Hash(hash) => Bytes::copy_from_slice(hash),
        Password::None | Password::Native => Bytes::new(),
    };
    let no_password = matches!(user.password, Password::None);
    // Sort the roles, because etcd finds a user's roles by binary search.
    let mut roles = user.roles.clone();
    roles.sort();
    let options = Some(etcd_api::UserAddOptions { no_password });
    etcd_api::User { name: user.name.clone().into(), password, roles, options }
        .encode_to_vec()
        .into()
}

pub(crate) fn decode_user(bytes: Bytes) -> Option<User> {
    let etcd_api::User { name, password, roles, options } = Message::decode(bytes).ok()?;
    let has_none = options.is_some_and(|options| options.no_password);
    let password = if has_none { Password::None } else { Password::Hash(password.to_vec()) };
    Some(User { name: String::from_utf8(name.to_vec()).ok()?, password, roles })
}

pub(crate) fn encode_role(role: &Role) -> Bytes {
    let encode = |KeyPermission { access, key, range_end }: &KeyPermission| {
        let perm_type = match access {
            KeyAccess::Read => Type::Read,
            KeyAccess::Write => Type::Write,
            KeyAccess::ReadWrite => Type::Readwrite,
        };
        let (key, range_end) = (key.clone(), range_end.clone());
        etcd_api::Permission { perm_type: perm_type.into(), key, range_end }
    };
    let mut key_permission: Vec<_> = role.permissions.iter().map(encode).collect();
    // Sort the permissions, because etcd finds a role's permissions by binary search.
    key_permission.sort_by(|one, other| one.key.cmp(&other.key));
    etcd_api::Role { name: role.name.clone().into(), key_permission }.encode_to_vec().into()
}

pub(crate) fn decode_role(bytes: Bytes) -> Option<Role> {
    let etcd_api::Role { name, key_permission } = Message::decode(bytes).ok()?;
    let decode = |etcd_api::Permission { perm_type, key, range_end }| {
        let access = match Type::try_from(perm_type).ok()? {
            Type::Read => KeyAccess::Read,
            Type::Write => KeyAccess::Write,
            Type::Readwrite => KeyAccess::ReadWrite,
        };
        Some(KeyPermission { access, key, range_end })
    };
    let permissions = key_permission.into_iter().map(decode).collect::<Option<_>>()?;
    Some(Role { name: String::from_utf8(name.to_vec()).ok()?, permissions })
}
