//! The backup file format: a header, any omissions, blocks of sorted records, and a trailer.
//! `docs/internals/backup-format.md` specifies the layout.
//!
//! The reader treats the file as untrusted: every part has a checksum, and the trailer records the
//! totals. The reader holds one block in memory at a time, and allocates only as data arrives.
#![deny(clippy::indexing_slicing)]

use std::collections::BTreeSet;
use std::io::{self, Read, Write};

use bytes::{Buf, BufMut, Bytes};
use protocol::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use state::{CounterSource, LOG_KEYS, LogRecord};

use self::block::{BlockReader, write_block};
pub(crate) use self::omissions::{Excluded, Omissions, is_excluded};
use self::record::RECORD_HEADER_BYTES_MAX;
pub use self::record::{KeyRecord, LeaseRecord};
pub(crate) use self::record::{LEASE_SPACE, Record, ZNODE_SPACE};
pub(crate) use self::tree::{AclRecord, ZnodeRecord};

mod block;
pub(crate) mod changes;
mod omissions;
mod record;
mod tree;

const MAGIC: [u8; 8] = *b"hfbackup";
/// Bytes 16 to 19 of an etcd snapshot, which is a bbolt database.
const ETCD_SNAPSHOT_MAGIC: [u8; 4] = 0xED0C_DAED_u32.to_le_bytes();
/// The newest format version. Only a backup with omissions has it.
const VERSION: u32 = 4;
/// The format version of a complete backup with a znode tree.
const VERSION_WITH_TREE: u32 = 3;
/// The format version of a backup without a znode tree, which older releases can read.
const VERSION_WITHOUT_TREE: u32 = 2;
const HEADER_BYTES: usize = 56;
/// Size limit of a block. Only a block with a single record may exceed it.
const BLOCK_BYTES: usize = 1 << 20;
const BLOCK_BYTES_MAX: usize = RECORD_HEADER_BYTES_MAX + KEY_BYTES_MAX + VALUE_BYTES_MAX;

const _: () = assert!(BLOCK_BYTES <= BLOCK_BYTES_MAX);
const _: () = assert!(KEY_BYTES_MAX <= u16::MAX as usize);

/// The backup header. It records the source cluster, the revision, the highest fencing token and
/// the start time of the backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Header {
    /// The id of the source cluster.
    pub(crate) cluster: u128,
    /// The revision at which the backup was taken.
    pub(crate) revision: u64,
    /// The highest fencing token that the cluster had granted.
    pub(crate) token: u64,
    /// When the backup started, in milliseconds since the Unix epoch.
    pub(crate) created_ms: u64,
    /// Whether the backup has a znode tree.
    pub(crate) has_tree: bool,
}

impl Header {
    /// Returns how far the source cluster had come.
    pub(crate) fn reached(&self) -> CounterSource {
        CounterSource { highest: self.revision.max(self.token), time_ms: self.created_ms }
    }
}

/// The key, byte, lease, znode and log counts of a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Totals {
    /// The number of keys.
    pub(crate) keys: u64,
    /// The total size of all keys and values, in bytes.
    pub(crate) bytes: u64,
    /// The number of leases.
    pub(crate) leases: u64,
    /// The number of znodes, including the built-in ones.
    pub(crate) znodes: u64,
    /// How many of the keys store logs. The trailer does not have this count.
    pub(crate) log_keys: u64,
    /// The number of complete logs. The trailer does not have this count.
    pub(crate) logs: u64,
    /// The number of logs that lack messages because of a gap. The trailer does not have this count.
    pub(crate) logs_with_gaps: u64,
}

impl Totals {
    fn add(&mut self, record: &Record) {
        match record {
            Record::Key(record) => self.add_key(record),
            Record::Lease(_) => self.leases += 1,
            Record::Acl(_) => {}
            Record::Znode(_) => self.znodes += 1,
        }
    }

    pub(crate) fn add_key(&mut self, record: &KeyRecord) {
        self.keys += 1;
        self.bytes += record.bytes() as u64;
        if self.is_log_key(&record.key) {
            self.log_keys += 1;
            if let Some((_, LogRecord::Head { is_restoring, floor, .. })) =
                LogRecord::decode(&record.key, &record.value)
            {
                self.logs += u64::from(!is_restoring);
                self.logs_with_gaps += u64::from(is_restoring && floor > 0);
            }
        }
    }

    /// Returns whether `key`, which follows the keys so far, stores a log. Without the root key,
    /// which sorts first, the keys in that range belong to an application.
    pub(crate) fn is_log_key(&self, key: &[u8]) -> bool {
        key == LOG_KEYS || self.log_keys > 0 && key.starts_with(LOG_KEYS)
    }

    /// Encodes the totals as the trailer of a backup. Version 2 added the lease count, and version
    /// 3 the znode count.
    fn to_trailer(self, version: u32) -> Vec<u8> {
        let leases = (version > 1).then_some(self.leases);
        let znodes = (version > 2).then_some(self.znodes);
        [self.keys, self.bytes]
            .into_iter()
            .chain(leases)
            .chain(znodes)
            .flat_map(u64::to_le_bytes)
            .collect()
    }
}

/// An error from reading or validating a backup.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BackupError {
    #[error("not a holdfast backup")]
    NotABackup,
    #[error("an etcd snapshot, not a holdfast backup")]
    EtcdSnapshot,
    #[error(
        "the backup has format version {found}, but this release reads only versions 1 to {VERSION}"
    )]
    Version { found: u32 },
    #[error("the backup is truncated: it ends after {bytes} bytes")]
    Truncated { bytes: u64 },
    #[error("the backup is corrupt: the block at byte {at} {problem}")]
    Corrupt { at: u64, problem: &'static str },
    #[error("cannot read the backup: {0}")]
    Read(#[from] io::Error),
}

/// Encodes records in the backup format.
pub(crate) struct Writer<W> {
    to: W,
    version: u32,
    /// The encoded records of the block being built.
    records: Vec<u8>,
    count: u32,
    totals: Totals,
}

impl<W: Write> Writer<W> {
    /// Begins a backup, in the oldest format version that can describe it.
    pub(crate) fn begin(
        mut to: W,
        header: &Header,
        omissions: &Omissions,
    ) -> io::Result<Writer<W>> {
        let version = match (omissions.is_empty(), header.has_tree) {
            (false, _) => VERSION,
            (true, true) => VERSION_WITH_TREE,
            (true, false) => VERSION_WITHOUT_TREE,
        };
        let mut bytes = Vec::with_capacity(HEADER_BYTES);
        bytes.put_slice(&MAGIC);
        bytes.put_u32_le(version);
        bytes.put_u128_le(header.cluster);
        bytes.put_u64_le(header.revision);
        bytes.put_u64_le(header.token);
        bytes.put_u64_le(header.created_ms);
        bytes.put_u32_le(crc32fast::hash(&bytes));
        to.write_all(&bytes)?;
        if version == VERSION {
            let block = omissions.encode(header.has_tree);
            if block.len() > BLOCK_BYTES_MAX {
                return Err(io::Error::other("the excluded prefixes exceed 8 MiB"));
            }
            write_block(&mut to, 1, &block)?;
        }
        Ok(Writer { to, version, records: Vec::new(), count: 0, totals: Totals::default() })
    }

    /// The totals of the records pushed so far.
    pub(crate) fn totals(&self) -> Totals {
        self.totals
    }

    /// Appends a record. Records must be pushed in the order of [`Record::position`], and the key
    /// and value must be within the protocol's size limits. ACLs and znodes require
    /// [`Header::has_tree`].
    pub(crate) fn push(&mut self, record: &Record) -> io::Result<()> {
        if self.records.len() + record.encoded_bytes_max() > BLOCK_BYTES {
            self.write_block()?;
        }
        record.encode(&mut self.records);
        self.count += 1;
        self.totals.add(record);
        Ok(())
    }

    /// Writes the last block and the trailer, and returns the totals.
    pub(crate) fn finish(mut self) -> io::Result<Totals> {
        self.write_block()?;
        self.records = self.totals.to_trailer(self.version);
        self.write_part()?;
        self.to.flush()?;
        Ok(self.totals)
    }

    fn write_block(&mut self) -> io::Result<()> {
        if self.count > 0 { self.write_part() } else { Ok(()) }
    }

    fn write_part(&mut self) -> io::Result<()> {
        write_block(&mut self.to, self.count, &self.records)?;
        self.records.clear();
        self.count = 0;
        Ok(())
    }
}

/// Reads a backup, block by block.
pub(crate) struct Reader<R> {
    from: BlockReader<R>,
    version: u32,
    header: Header,
    omissions: Omissions,
    totals: Totals,
    /// The position of the last record.
    last: (u8, Bytes),
    /// The IDs of the ACLs so far.
    acls: BTreeSet<u32>,
}

impl<R: Read> Reader<R> {
    pub(crate) fn open(from: R) -> Result<Reader<R>, BackupError> {
        let (header, omissions, totals, last, acls) = Default::default();
        let from = BlockReader::new(from);
        let mut reader = Reader { from, version: VERSION, header, omissions, totals, last, acls };
        reader.header = reader.read_header()?;
        if reader.version == VERSION {
            (reader.omissions, reader.header.has_tree) = reader.read_omissions()?;
        }
        Ok(reader)
    }

    pub(crate) fn header(&self) -> &Header {
        &self.header
    }

    pub(crate) fn omissions(&self) -> &Omissions {
        &self.omissions
    }

    /// Returns the records of the next block; a block has at least one record. At the end of the
    /// backup, validates the trailer and returns `None`.
    pub(crate) fn next(&mut self) -> Result<Option<Vec<Record>>, BackupError> {
        let at = self.from.offset();
        let corrupt = |problem| BackupError::Corrupt { at, problem };
        let (count, records) = self.from.block(BLOCK_BYTES_MAX)?;
        if count == 0 {
            let expected = self.totals.to_trailer(self.version);
            return self.from.check_trailer(at, &records, &expected).map(|()| None);
        }
        let records = self.decode(count, Bytes::from(records));
        records.map(Some).ok_or_else(|| corrupt("has malformed or unsorted records"))
    }

    /// Reads and validates the remaining blocks, passing the running totals to `each` after every
    /// block.
    pub(crate) fn read_all(&mut self, mut each: impl FnMut(Totals)) -> Result<Totals, BackupError> {
        while self.next()?.is_some() {
            each(self.totals);
        }
        Ok(self.totals)
    }

    fn read_header(&mut self) -> Result<Header, BackupError> {
        let Some(fields) = self.from.header(MAGIC, HEADER_BYTES)? else {
            let rest = self.from.read_up_to(20 - MAGIC.len())?;
            let is_etcd = rest.ends_with(&ETCD_SNAPSHOT_MAGIC);
            return Err(if is_etcd { BackupError::EtcdSnapshot } else { BackupError::NotABackup });
        };
        let mut fields = fields.as_slice();
        match fields.get_u32_le() {
            version @ 1..=VERSION => self.version = version,
            found => return Err(BackupError::Version { found }),
        }
        Ok(Header {
            cluster: fields.get_u128_le(),
            revision: fields.get_u64_le(),
            token: fields.get_u64_le(),
            created_ms: fields.get_u64_le(),
            has_tree: self.version == VERSION_WITH_TREE,
        })
    }

    fn read_omissions(&mut self) -> Result<(Omissions, bool), BackupError> {
        let at = self.from.offset();
        let (count, payload) = self.from.block(BLOCK_BYTES_MAX)?;
        let decoded = Omissions::decode(payload.into()).filter(|_| count == 1);
        decoded.ok_or(BackupError::Corrupt { at, problem: "has a malformed list of omissions" })
    }

    /// Decodes the records of one block. Returns `None` if the block is malformed. A valid block
    /// holds exactly `count` records. Keys and values must be within the size limits, and each
    /// record must sort after the previous one in the backup.
    fn decode(&mut self, count: u32, mut bytes: Bytes) -> Option<Vec<Record>> {
        let decode = if self.version == 1 { Record::decode_version_1 } else { Record::decode };
        let mut records = Vec::new();
        for _ in 0..count {
            let record = decode(&mut bytes)?;
            if record.position() <= self.last || !self.admit(&record) {
                return None;
            }
            self.last = record.position();
            self.totals.add(&record);
            records.push(record);
        }
        bytes.is_empty().then_some(records)
    }

    /// Returns `false` if `record` belongs to a tree although the backup has none, or if it refers
    /// to an ACL that the backup lacks.
    fn admit(&mut self, record: &Record) -> bool {
        match record {
            Record::Lease(_) | Record::Key(_) => true,
            Record::Acl(acl) => self.header.has_tree && self.acls.insert(acl.id),
            Record::Znode(ZnodeRecord { record, .. }) => {
                self.header.has_tree && (record.acl == 0 || self.acls.contains(&record.acl))
            }
        }
    }
}

#[cfg(any(test, feature = "simulated"))]
pub(crate) mod fuzzing;
#[cfg(test)]
#[expect(clippy::indexing_slicing, reason = "an out-of-bounds index fails the test")]
mod tests;
