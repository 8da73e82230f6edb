//! The metadata of a znode, and its encoding as the value of the znode's record key.

use bytes::{Buf, BufMut};

/// The maximum TTL of a znode and the maximum grace period of a container, in milliseconds.
pub const LIFETIME_MS_MAX: u64 = (1 << 40) - 1;

/// The width of a timestamp. Two further bits share its six bytes.
const TIME_BITS: u32 = 46;
const TIME_MS_MAX: u64 = (1 << TIME_BITS) - 1;

/// Determines when the cluster deletes a znode on its own.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Mode {
    /// Only a client deletes the znode.
    #[default]
    Persistent,
    /// The znode is deleted when its session ends.
    Ephemeral,
    /// The znode is deleted once it has had a child, and has then been empty for a grace period.
    Container {
        /// The grace period, in milliseconds.
        grace_ms: u64,
    },
    /// The znode is deleted once it has no children and its data is older than the TTL.
    Ttl {
        /// The TTL, in milliseconds.
        ttl_ms: u64,
    },
}

/// Where the data of a znode is stored.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum DataForm {
    /// The client wrote a null buffer, which ZooKeeper distinguishes from an empty one.
    Null,
    /// The [data key](crate::keys::data) holds the data. Empty data has no key.
    #[default]
    Direct,
    /// The data key holds the link to a [staged key](crate::keys::staged_data).
    Staged,
}

/// The stored metadata of a znode.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Record {
    /// The revision that created the znode.
    pub czxid: u64,
    /// The revision that last wrote the data.
    pub mzxid: u64,
    /// The revision that last created or deleted a child.
    pub pzxid: u64,
    /// The time of `czxid`, in milliseconds since the Unix epoch.
    pub ctime: u64,
    /// The time of `mzxid`, in milliseconds since the Unix epoch.
    pub mtime: u64,
    /// The number of writes to the data since the znode was created.
    pub version: i32,
    /// The number of changes to the ACL.
    pub aversion: i32,
    /// The number of children ever created, which is also the next sequence number.
    pub creates: u32,
    /// The number of children.
    pub children: u32,
    /// The length of the data.
    pub data_bytes: u32,
    /// Where the data is stored.
    pub data: DataForm,
    /// The ID of the ACL; 0 for the open ACL, which is not stored.
    pub acl: u32,
    /// When the cluster deletes the znode on its own.
    pub mode: Mode,
}

/// A znode without its data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Node {
    /// The stored metadata.
    pub record: Record,
    /// The session of an ephemeral znode, otherwise 0.
    pub owner: u64,
}

/// The metadata of a znode as ZooKeeper's clients see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Stat {
    /// See [`Record::czxid`].
    pub czxid: u64,
    /// See [`Record::mzxid`].
    pub mzxid: u64,
    /// See [`Record::ctime`].
    pub ctime: u64,
    /// See [`Record::mtime`].
    pub mtime: u64,
    /// See [`Record::version`].
    pub version: i32,
    /// The number of creates and deletes of children.
    pub cversion: i32,
    /// See [`Record::aversion`].
    pub aversion: i32,
    /// See [`Node::owner`].
    pub ephemeral_owner: u64,
    /// See [`Record::data_bytes`].
    pub data_length: u32,
    /// See [`Record::children`].
    pub num_children: u32,
    /// See [`Record::pzxid`].
    pub pzxid: u64,
}

impl Mode {
    /// Returns the kind of the mode, from 0 to 3, and its duration in milliseconds.
    pub fn to_parts(self) -> (u8, u64) {
        match self {
            Mode::Persistent => (0, 0),
            Mode::Ephemeral => (1, 0),
            Mode::Container { grace_ms } => (2, grace_ms.min(LIFETIME_MS_MAX)),
            Mode::Ttl { ttl_ms } => (3, ttl_ms.min(LIFETIME_MS_MAX)),
        }
    }

    /// The inverse of [`Mode::to_parts`].
    pub fn from_parts(kind: u64, ms: u64) -> Option<Mode> {
        match (kind, ms) {
            (0, 0) => Some(Mode::Persistent),
            (1, 0) => Some(Mode::Ephemeral),
            (2, _) => Some(Mode::Container { grace_ms: ms }),
            (3, _) => Some(Mode::Ttl { ttl_ms: ms }),
            _ => None,
        }
    }
}

impl Record {
    /// The size of an encoded record. The key index keeps values of this size in memory.
    pub const BYTES: usize = 64;

    /// Returns the record of a persistent znode that has the counters and times of `stat`.
    pub fn from_stat(stat: &Stat) -> Record {
        let Stat { czxid, mzxid, ctime, mtime, version, aversion, pzxid, .. } = *stat;
        let creates = stat.cversion.cast_unsigned().wrapping_add(stat.num_children) / 2;
        Record {
            czxid,
            mzxid,
            pzxid,
            ctime,
            mtime,
            version,
            aversion,
            creates,
            ..Record::default()
        }
    }

    /// Encodes the record.
    pub fn to_bytes(&self) -> [u8; Record::BYTES] {
        let (kind, lifetime_ms) = self.mode.to_parts();
        let mut bytes = [0; Record::BYTES];
        let mut out = &mut bytes[..];
        for revision in [self.czxid, self.mzxid, self.pzxid] {
            out.put_u64_le(revision);
        }
        out.put_uint_le(self.ctime.min(TIME_MS_MAX) | u64::from(kind) << TIME_BITS, 6);
        out.put_uint_le(self.mtime.min(TIME_MS_MAX) | (self.data as u64) << TIME_BITS, 6);
        out.put_i32_le(self.version);
        out.put_i32_le(self.aversion);
        for number in [self.creates, self.children, self.acl] {
            out.put_u32_le(number);
        }
        out.put_uint_le(self.data_bytes.into(), 3);
        out.put_uint_le(lifetime_ms, 5);
        bytes
    }

    /// Decodes a record. Returns `None` if it is malformed.
    pub fn from_bytes(mut bytes: &[u8]) -> Option<Record> {
        if bytes.len() != Record::BYTES {
            return None;
        }
        let (czxid, mzxid, pzxid) = (bytes.get_u64_le(), bytes.get_u64_le(), bytes.get_u64_le());
        let (created, modified) = (bytes.get_uint_le(6), bytes.get_uint_le(6));
        let forms = [DataForm::Null, DataForm::Direct, DataForm::Staged];
        Some(Record {
            czxid,
            mzxid,
            pzxid,
            ctime: created & TIME_MS_MAX,
            mtime: modified & TIME_MS_MAX,
            version: bytes.get_i32_le(),
            aversion: bytes.get_i32_le(),
            creates: bytes.get_u32_le(),
            children: bytes.get_u32_le(),
            acl: bytes.get_u32_le(),
            data_bytes: u32::try_from(bytes.get_uint_le(3)).ok()?,
            data: forms.into_iter().find(|form| *form as u64 == modified >> TIME_BITS)?,
            mode: Mode::from_parts(created >> TIME_BITS, bytes.get_uint_le(5))?,
        })
    }
}

impl Node {
    /// Returns the metadata that clients see.
    pub fn stat(&self) -> Stat {
        let Record { czxid, mzxid, pzxid, ctime, mtime, version, aversion, .. } = self.record;
        let Record { creates, children, data_bytes, .. } = self.record;
        Stat {
            czxid,
            mzxid,
            ctime,
            mtime,
            version,
            cversion: creates.wrapping_mul(2).wrapping_sub(children).cast_signed(),
            aversion,
            ephemeral_owner: self.owner,
            data_length: data_bytes,
            num_children: children,
            pzxid,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn record_keeps_the_extremes_of_every_field() {
        let record = Record {
            czxid: u64::MAX,
            mzxid: 1,
            pzxid: 2,
            ctime: TIME_MS_MAX,
            mtime: TIME_MS_MAX - 1,
            version: i32::MIN,
            aversion: -1,
            creates: u32::MAX,
            children: 3,
            data_bytes: 8 << 20,
            data: DataForm::Staged,
            acl: u32::MAX - 1,
            mode: Mode::Ttl { ttl_ms: LIFETIME_MS_MAX },
        };
        assert_eq!(Record::from_bytes(&record.to_bytes()), Some(record));
        assert_eq!(Record::from_bytes(&record.to_bytes()[1..]), None);
    }

    #[test]
    fn stat_determines_the_next_sequence_number() {
        for (creates, children) in [(0, 1), (7, 0), (7, 7), (i32::MAX.cast_unsigned(), 5)] {
            let record = Record { creates, children, ..Record::default() };
            assert_eq!(Record::from_stat(&Node { record, owner: 0 }.stat()).creates, creates);
        }
    }
}
