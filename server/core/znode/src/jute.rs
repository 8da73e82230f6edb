//! The primitives of jute, ZooKeeper's wire encoding. Integers are big-endian, and a buffer, string
//! or list follows its length, which is -1 for null. A packet is a buffer.

use std::io;

use bytes::{Buf, BufMut, Bytes, BytesMut, TryGetError};

use crate::acl::AclEntry;
use crate::record::Stat;

/// The length of a null buffer or list.
const NULL: i32 = -1;
/// The size of a `Stat` record.
const STAT_BYTES: usize = 68;
/// The vector of `ACL` records that grants all permissions to `world:anyone`.
const OPEN_ACL: &[u8] = b"\0\0\0\x01\0\0\0\x1f\0\0\0\x05world\0\0\0\x06anyone";

/// The input is truncated or has a negative length.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the packet is truncated or contains an invalid length")]
pub struct Malformed;

/// An ACL entry as a client sends it, before it is validated.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct RawAclEntry {
    /// The permission bits.
    pub permissions: u32,
    /// The name of the scheme.
    pub scheme: Bytes,
    /// The identity within its scheme.
    pub id: Bytes,
}

/// Decodes the fields of an untrusted packet. It allocates only for elements that are present.
#[derive(Clone, Debug)]
pub struct Decoder(pub Bytes);

impl From<TryGetError> for Malformed {
    fn from(_: TryGetError) -> Malformed {
        Malformed
    }
}

impl From<Malformed> for io::Error {
    fn from(error: Malformed) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, error)
    }
}

impl Decoder {
    /// Reads an `int`.
    pub fn i32(&mut self) -> Result<i32, Malformed> {
        Ok(self.0.try_get_i32()?)
    }

    /// Reads a `long`.
    pub fn i64(&mut self) -> Result<i64, Malformed> {
        Ok(self.0.try_get_i64()?)
    }

    /// Reads a `boolean`.
    pub fn bool(&mut self) -> Result<bool, Malformed> {
        Ok(self.0.try_get_u8()? != 0)
    }

    /// Reads a `buffer`, which may be null.
    pub fn buffer(&mut self) -> Result<Option<Bytes>, Malformed> {
        match self.length()? {
            Some(length) if length > self.0.len() => Err(Malformed),
            length => Ok(length.map(|length| self.0.split_to(length))),
        }
    }

    /// Reads a `ustring` without checking its encoding. Null counts as empty.
    pub fn string(&mut self) -> Result<Bytes, Malformed> {
        Ok(self.buffer()?.unwrap_or_default())
    }

    /// Reads a `vector`. Null counts as empty.
    pub fn list<T>(
        &mut self,
        mut element: impl FnMut(&mut Decoder) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let mut elements = Vec::new();
        for _ in 0..self.length()?.unwrap_or(0) {
            elements.push(element(self)?);
        }
        Ok(elements)
    }

    /// Reads a vector of `ACL` records.
    pub fn acl(&mut self) -> Result<Vec<RawAclEntry>, Malformed> {
        self.list(|it| {
            let permissions = it.0.try_get_u32()?;
            Ok(RawAclEntry { permissions, scheme: it.string()?, id: it.string()? })
        })
    }

    /// Skips a vector of `ACL` records if it is the open ACL, and returns whether it was.
    pub fn skip_open_acl(&mut self) -> bool {
        let is_open = self.0.starts_with(OPEN_ACL);
        if is_open {
            self.0.advance(OPEN_ACL.len());
        }
        is_open
    }

    /// Reads a `Stat` record.
    pub fn stat(&mut self) -> Result<Stat, Malformed> {
        let bytes = &mut self.0;
        Ok(Stat {
            czxid: bytes.try_get_u64()?,
            mzxid: bytes.try_get_u64()?,
            ctime: bytes.try_get_u64()?,
            mtime: bytes.try_get_u64()?,
            version: bytes.try_get_i32()?,
            cversion: bytes.try_get_i32()?,
            aversion: bytes.try_get_i32()?,
            ephemeral_owner: bytes.try_get_u64()?,
            data_length: bytes.try_get_u32()?,
            num_children: bytes.try_get_u32()?,
            pzxid: bytes.try_get_u64()?,
        })
    }

    fn length(&mut self) -> Result<Option<usize>, Malformed> {
        match self.i32()? {
            NULL => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_| Malformed),
        }
    }
}

/// Appends a packet whose body `encode` writes.
pub fn put_packet(out: &mut BytesMut, encode: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_i32(0);
    encode(out);
    let length = out.len() - start - size_of::<i32>();
    let mut prefix = &mut out[start..];
    put_length(&mut prefix, length);
}

/// Appends the length of a buffer or list.
pub fn put_length(out: &mut impl BufMut, length: usize) {
    out.put_i32(i32::try_from(length).expect("a packet is shorter than 2 GiB"));
}

/// Appends a `ustring`, or a `buffer` that is not null.
pub fn put_string(out: &mut BytesMut, bytes: &[u8]) {
    put_length(out, bytes.len());
    out.put_slice(bytes);
}

/// Appends a `buffer`, which may be null.
pub fn put_buffer(out: &mut BytesMut, bytes: Option<&[u8]>) {
    match bytes {
        Some(bytes) => put_string(out, bytes),
        None => out.put_i32(NULL),
    }
}

/// Appends a vector of `ACL` records.
pub fn put_acl(out: &mut BytesMut, acl: &[AclEntry]) {
    put_length(out, acl.len());
    for AclEntry { permissions, scheme, id } in acl {
        out.put_u32(permissions.0);
        put_string(out, scheme.name().as_bytes());
        put_string(out, id.as_bytes());
    }
}

/// Appends a `Stat` record.
pub fn put_stat(buffer: &mut BytesMut, stat: &Stat) {
    // Filling an array is faster than appending each field.
    let mut bytes = [0; STAT_BYTES];
    let mut out = &mut bytes[..];
    for number in [stat.czxid, stat.mzxid, stat.ctime, stat.mtime] {
        out.put_u64(number);
    }
    for version in [stat.version, stat.cversion, stat.aversion] {
        out.put_i32(version);
    }
    out.put_u64(stat.ephemeral_owner);
    out.put_u32(stat.data_length);
    out.put_u32(stat.num_children);
    out.put_u64(stat.pzxid);
    buffer.extend_from_slice(&bytes);
}
