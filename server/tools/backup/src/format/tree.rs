//! The records that store the znode tree, since format version 3.

use bytes::Bytes;
use znode::{DataForm, Mode, Record};

/// The number of 8-byte fields in the record of a znode.
pub(super) const ZNODE_NUMBERS: usize = 12;

/// An ACL that znodes refer to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct AclRecord {
    /// The ID of the ACL within the backup. It is never 0, which stands for the open ACL.
    pub(crate) id: u32,
    /// The [encoded](znode::encode_acl) ACL.
    pub(crate) acl: Bytes,
}

/// A znode that is not ephemeral.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ZnodeRecord {
    pub(crate) path: Bytes,
    /// The metadata, without the fields that follow from the children and the data.
    pub(crate) record: Record,
    /// The data, or `None` for a null buffer.
    pub(crate) data: Option<Bytes>,
}

impl AclRecord {
    /// Returns `None` if the key or the ACL is malformed.
    pub(super) fn from_fields(key: &[u8], acl: Bytes) -> Option<AclRecord> {
        let id = u32::from_le_bytes(key.try_into().ok()?);
        let is_valid = id != 0 && !acl.is_empty() && znode::is_well_formed_acl(&acl);
        is_valid.then_some(AclRecord { id, acl })
    }
}

impl ZnodeRecord {
    pub(crate) fn new(path: Bytes, record: &Record, data: Option<Bytes>) -> ZnodeRecord {
        let record = Record { children: 0, data_bytes: 0, data: DataForm::default(), ..*record };
        ZnodeRecord { path, record, data }
    }

    pub(super) fn numbers(&self) -> [u64; ZNODE_NUMBERS] {
        let Record { czxid, mzxid, pzxid, ctime, mtime, creates, acl, mode, .. } = self.record;
        let (mode, lifetime_ms) = mode.to_parts();
        [
            czxid,
            mzxid,
            pzxid,
            ctime,
            mtime,
            self.record.version.cast_unsigned().into(),
            self.record.aversion.cast_unsigned().into(),
            creates.into(),
            acl.into(),
            mode.into(),
            lifetime_ms,
            self.data.is_none().into(),
        ]
    }

    /// The inverse of [`ZnodeRecord::numbers`]. Returns `None` if a field is out of range.
    pub(super) fn from_fields(
        numbers: [u64; ZNODE_NUMBERS],
        path: Bytes,
        value: Bytes,
    ) -> Option<ZnodeRecord> {
        let [czxid, mzxid, pzxid, ctime, mtime, rest @ ..] = numbers;
        let [version, aversion, creates, acl, mode, lifetime_ms, is_null] = rest;
        let record = Record {
            czxid,
            mzxid,
            pzxid,
            ctime,
            mtime,
            version: u32::try_from(version).ok()?.cast_signed(),
            aversion: u32::try_from(aversion).ok()?.cast_signed(),
            creates: creates.try_into().ok()?,
            acl: acl.try_into().ok()?,
            mode: Mode::from_parts(mode, lifetime_ms).filter(|mode| *mode != Mode::Ephemeral)?,
            ..Record::default()
        };
        let data = match is_null {
            0 => Some(value),
            1 if value.is_empty() => None,
            _ => return None,
        };
        // The cluster stores times and lifetimes in fewer than 64 bits.
        let is_storable = Record::from_bytes(&record.to_bytes()) == Some(record);
        (is_storable && znode::path::is_valid(&path)).then_some(ZnodeRecord { path, record, data })
    }
}
