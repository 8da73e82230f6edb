//! The commands that change the tree, and their encoding in the log.
//! `docs/internals/znode-format.md` specifies the layout.
//!
//! Data that is too long for the key index is stored only here. It directly follows its key, at a
//! multiple of 16 bytes, as the engine requires of every value.
#![deny(clippy::indexing_slicing)]

use std::iter;

use bytes::{Buf, BufMut, Bytes};
use protocol::{LABEL_BYTES_MAX, VALUE_BYTES_MAX};

use crate::keys::{self, Key};
use crate::record::{Mode, Record};
use crate::tree::INLINE_BYTES_MAX;
use crate::{acl, path};

/// The alignment of a stored key within its command.
const ALIGN_BYTES: usize = 16;
/// The length that stands for null data.
const NULL: u32 = u32::MAX;

const OPEN: u8 = 1;
const RESUME: u8 = 2;
const WRITE: u8 = 3;
const WRITE_ANONYMOUSLY: u8 = 4;
const IMPORT: u8 = 5;

const CREATE: u8 = 1;
const CREATE_SEQUENTIAL: u8 = 2;
const DELETE: u8 = 3;
const SET_DATA: u8 = 4;
const SET_ACL: u8 = 5;
const CHECK: u8 = 6;
const FAIL: u8 = 7;
const PUT: u8 = 16;
const REMOVE: u8 = 17;
const SET_MODE: u8 = 18;
const REQUIRE: u8 = 19;

/// Identifies one write of one connection.
///
/// The state machine executes a write only if it has the session's current generation and next
/// sequence number. The writes that take effect are therefore a prefix of those that a connection
/// sent, and none takes effect after the session has moved to another connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Ticket {
    /// The session ID.
    pub session: u64,
    /// The session's generation, which increases each time that a connection resumes the session.
    pub generation: u64,
    /// The number of the write within the generation, from 1.
    pub sequence: u64,
}

/// The client that sends a [`Command::Write`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Writer<'a> {
    /// The session and the position of the write.
    pub ticket: Ticket,
    /// The client's [encoded identities](crate::Identities::as_bytes).
    pub identities: &'a [u8],
    /// Whether the receiving node admits clients that are not holdfast users.
    pub is_anonymous: bool,
}

/// A command that changes the tree or a ZooKeeper session. `O` holds its operations.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command<'a, O = Operations<'a>> {
    /// Opens a session, and creates the built-in znodes if the tree does not exist yet.
    Open {
        /// The secret with which the client resumes the session. It must not be 0.
        password: u128,
        /// The session timeout, in milliseconds.
        timeout_ms: u64,
        /// The label under which operators see the session.
        label: &'a [u8],
    },
    /// Moves a session to a new connection by starting its next generation.
    Resume {
        /// The session ID.
        session: u64,
        /// The password from [`Command::Open`].
        password: u128,
        /// The new session timeout, in milliseconds.
        timeout_ms: u64,
    },
    /// Executes a client's operations atomically, in one revision.
    Write(Writer<'a>, O),
    /// Executes an administrator's import operations atomically, and ignores ACLs. Creates the
    /// built-in znodes if the tree does not exist yet.
    Import(O),
}

/// An operation that changes the tree. A `version` of -1 matches every version, `data` is `None`
/// for a null buffer, and an `acl` is [encoded](crate::encode_acl).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the fields are explained once, above")]
pub enum Write<B = Bytes> {
    /// Creates a znode. A sequential create appends the parent's sequence number to `path`.
    Create { path: B, data: Option<B>, acl: B, mode: Mode, is_sequential: bool },
    /// Deletes a znode that has no children.
    Delete { path: B, version: i32 },
    /// Replaces a znode's data.
    SetData { path: B, data: Option<B>, version: i32 },
    /// Replaces a znode's ACL. `version` is compared with the ACL's version.
    SetAcl { path: B, acl: B, version: i32 },
    /// Fails unless a znode exists with this version.
    Check { path: B, version: i32 },
    /// Always fails. It stands for an operation that the front end has rejected, so that the
    /// failure of an earlier operation takes precedence.
    Fail,
    /// Import only: creates or replaces a persistent znode with the zxids, times, versions and
    /// sequence number of `record`. The parent's child count is the only other change.
    Put { path: B, data: Option<B>, acl: B, record: Record },
    /// Import only: deletes a znode that has no children, if it exists.
    Remove { path: B },
    /// Import only: makes a znode persistent, a container or a TTL znode, if it exists.
    SetMode { path: B, mode: Mode },
    /// Import only: fails unless `key`, which is outside the tree, has the short `value`.
    Require { key: B, value: B },
}

/// The encoded operations of a command.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Operations<'a> {
    encoded: &'a [u8],
    /// The length of the whole command, from which the offsets of the keys follow.
    command_bytes: usize,
}

/// A decoded operation.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Operation<'a> {
    /// The operation.
    pub write: Write<&'a [u8]>,
    /// The position of the data in the command, if it is longer than [`INLINE_BYTES_MAX`].
    pub stored: Option<StoredData<'a>>,
}

/// Data that stays in the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StoredData<'a> {
    /// The key under which the data is stored.
    pub key: &'a [u8],
    /// The data.
    pub value: &'a [u8],
    /// The CRC-32 of the data.
    pub checksum: u32,
    /// The offset of the key in the command. The data follows the key.
    pub key_offset: usize,
}

impl Write {
    /// Borrows the operation.
    pub fn to_ref(&self) -> Write<&[u8]> {
        match *self {
            Write::Create { ref path, ref data, ref acl, mode, is_sequential } => {
                Write::Create { path, data: data.as_deref(), acl, mode, is_sequential }
            }
            Write::Delete { ref path, version } => Write::Delete { path, version },
            Write::SetData { ref path, ref data, version } => {
                Write::SetData { path, data: data.as_deref(), version }
            }
            Write::SetAcl { ref path, ref acl, version } => Write::SetAcl { path, acl, version },
            Write::Check { ref path, version } => Write::Check { path, version },
            Write::Fail => Write::Fail,
            Write::Put { ref path, ref data, ref acl, record } => {
                Write::Put { path, data: data.as_deref(), acl, record }
            }
            Write::Remove { ref path } => Write::Remove { path },
            Write::SetMode { ref path, mode } => Write::SetMode { path, mode },
            Write::Require { ref key, ref value } => Write::Require { key, value },
        }
    }

    /// Returns the combined size of the operation's path, data and ACL.
    pub fn bytes(&self) -> usize {
        let write = self.to_ref();
        write.path().len() + self.data_bytes() + write.acl().len()
    }

    /// Returns the size of the operation's data.
    pub fn data_bytes(&self) -> usize {
        self.to_ref().data().map_or(0, <[u8]>::len)
    }

    /// Returns whether the success of the operation yields a [`Written`](crate::Written).
    pub fn has_result(&self) -> bool {
        matches!(self, Write::Create { .. } | Write::SetData { .. } | Write::SetAcl { .. })
    }

    /// Returns whether the operation may add data, so that a full disk must reject it.
    pub fn stores(&self) -> bool {
        matches!(
            self,
            Write::Create { .. } | Write::SetData { .. } | Write::SetAcl { .. } | Write::Put { .. }
        )
    }
}

impl<'a> Write<&'a [u8]> {
    /// Returns the operation's path, which is empty for [`Write::Fail`].
    pub fn path(&self) -> &'a [u8] {
        match *self {
            Write::Create { path, .. }
            | Write::Delete { path, .. }
            | Write::SetData { path, .. }
            | Write::SetAcl { path, .. }
            | Write::Check { path, .. }
            | Write::Put { path, .. }
            | Write::Remove { path }
            | Write::SetMode { path, .. }
            | Write::Require { key: path, .. } => path,
            Write::Fail => &[],
        }
    }

    fn data(&self) -> Option<&'a [u8]> {
        if let Write::Require { value, .. } = *self {
            return Some(value);
        }
        let (Write::Create { data, .. } | Write::SetData { data, .. } | Write::Put { data, .. }) =
            *self
        else {
            return None;
        };
        data
    }

    fn acl(&self) -> &'a [u8] {
        let (Write::Create { acl, .. } | Write::SetAcl { acl, .. } | Write::Put { acl, .. }) =
            *self
        else {
            return &[];
        };
        acl
    }

    fn kind(&self) -> u8 {
        match self {
            Write::Create { is_sequential: false, .. } => CREATE,
            Write::Create { is_sequential: true, .. } => CREATE_SEQUENTIAL,
            Write::Delete { .. } => DELETE,
            Write::SetData { .. } => SET_DATA,
            Write::SetAcl { .. } => SET_ACL,
            Write::Check { .. } => CHECK,
            Write::Fail => FAIL,
            Write::Put { .. } => PUT,
            Write::Remove { .. } => REMOVE,
            Write::SetMode { .. } => SET_MODE,
            Write::Require { .. } => REQUIRE,
        }
    }

    /// Returns the key of the operation's data. The name of a sequential znode is unknown until the
    /// command is applied, so its data gets a key from the ticket, which is executed at most once.
    fn data_key(&self, ticket: Ticket, position: u32) -> Key {
        if self.kind() != CREATE_SEQUENTIAL {
            return keys::data(self.path());
        }
        let mut link = [0; 28];
        let mut out = &mut link[..];
        for number in [ticket.session, ticket.generation, ticket.sequence] {
            out.put_u64(number);
        }
        out.put_u32(position);
        keys::staged_data(&link)
    }

    /// Appends the operation to `out`, which holds the preceding part of the command.
    fn encode(&self, ticket: Ticket, position: u32, out: &mut Vec<u8>) {
        out.put_u8(self.kind());
        put_short(self.path(), out);
        match *self {
            Write::Create { mode, .. } | Write::SetMode { mode, .. } => {
                let (kind, ms) = mode.to_parts();
                out.put_u8(kind);
                out.put_uint_le(ms, 5);
            }
            Write::Delete { version, .. }
            | Write::SetData { version, .. }
            | Write::SetAcl { version, .. }
            | Write::Check { version, .. } => out.put_i32_le(version),
            Write::Put { record, .. } => out.put_slice(&record.to_bytes()),
            Write::Fail | Write::Remove { .. } | Write::Require { .. } => {}
        }
        if has_acl(self.kind()) {
            out.put_u32_le(length_u32(self.acl()));
            out.put_slice(self.acl());
        }
        if !has_data(self.kind()) {
            return;
        }
        out.put_u32_le(self.data().map_or(NULL, length_u32));
        let data = self.data().unwrap_or_default();
        if data.len() > INLINE_BYTES_MAX {
            let key = self.data_key(ticket, position);
            out.put_u32_le(crc32fast::hash(data));
            out.put_u16_le(length_u16(&key));
            out.resize(out.len().next_multiple_of(ALIGN_BYTES), 0);
            out.put_slice(&key);
        }
        out.put_slice(data);
    }
}

impl Command<'_, &[Write]> {
    /// Replaces the contents of `out` with the encoded command.
    ///
    /// Requires: no path is longer than [`path::BYTES_MAX`], no data is longer than
    /// [`VALUE_BYTES_MAX`], and the identities have less than 64 KiB.
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.clear();
        let (ticket, writes) = match *self {
            Command::Open { password, timeout_ms, label } => {
                out.put_u8(OPEN);
                out.put_u128_le(password);
                out.put_u64_le(timeout_ms);
                return out.put_slice(label);
            }
            Command::Resume { session, password, timeout_ms } => {
                out.put_u8(RESUME);
                out.put_u64_le(session);
                out.put_u128_le(password);
                return out.put_u64_le(timeout_ms);
            }
            Command::Write(Writer { ticket, identities, is_anonymous }, writes) => {
                out.put_u8(if is_anonymous { WRITE_ANONYMOUSLY } else { WRITE });
                for number in [ticket.session, ticket.generation, ticket.sequence] {
                    out.put_u64_le(number);
                }
                put_short(identities, out);
                (ticket, writes)
            }
            Command::Import(writes) => {
                out.put_u8(IMPORT);
                (Ticket::default(), writes)
            }
        };
        for (position, write) in (0..).zip(writes) {
            write.to_ref().encode(ticket, position, out);
        }
    }
}

impl<'a> Command<'a> {
    /// Decodes a command, but not yet its operations. Returns `None` if it is malformed.
    #[inline]
    pub fn decode(encoded: &'a [u8]) -> Option<Command<'a>> {
        let (&kind, mut rest) = encoded.split_first()?;
        let operations = |rest| Operations { encoded: rest, command_bytes: encoded.len() };
        match kind {
            OPEN => {
                let password = rest.try_get_u128_le().ok().filter(|password| *password != 0)?;
                let timeout_ms = rest.try_get_u64_le().ok()?;
                let command = Command::Open { password, timeout_ms, label: rest };
                (rest.len() <= LABEL_BYTES_MAX).then_some(command)
            }
            RESUME => {
                let session = rest.try_get_u64_le().ok()?;
                let password = rest.try_get_u128_le().ok()?;
                let timeout_ms = u64::from_le_bytes(rest.try_into().ok()?);
                Some(Command::Resume { session, password, timeout_ms })
            }
            WRITE | WRITE_ANONYMOUSLY => {
                let mut number = || rest.try_get_u64_le().ok();
                let ticket =
                    Ticket { session: number()?, generation: number()?, sequence: number()? };
                let (identities, is_anonymous) = (take_short(&mut rest)?, kind != WRITE);
                Some(Command::Write(Writer { ticket, identities, is_anonymous }, operations(rest)))
            }
            IMPORT => Some(Command::Import(operations(rest))),
            _ => None,
        }
    }

    /// Returns whether `encoded` is a well-formed command, including its operations and checksums.
    pub fn is_valid(encoded: &[u8]) -> bool {
        match Command::decode(encoded) {
            Some(Command::Write(writer, operations)) => operations.are_valid(Some(writer.ticket)),
            Some(Command::Import(operations)) => operations.are_valid(None),
            other => other.is_some(),
        }
    }

    /// Returns whether only an administrator may send the command.
    pub fn is_import(&self) -> bool {
        matches!(self, Command::Import(_))
    }

    /// Returns whether the command needs no holdfast user. A ZooKeeper client can authenticate only
    /// after it has a session, so the session commands never need one.
    pub fn is_anonymous(&self) -> bool {
        match self {
            Command::Open { .. } | Command::Resume { .. } => true,
            Command::Write(writer, _) => writer.is_anonymous,
            Command::Import(_) => false,
        }
    }

    /// Iterates over the command's operations. Stops at malformed bytes.
    pub fn operations(&self) -> impl Iterator<Item = Operation<'a>> + use<'a> {
        let operations = match *self {
            Command::Write(_, operations) | Command::Import(operations) => Some(operations),
            Command::Open { .. } | Command::Resume { .. } => None,
        };
        operations.into_iter().flat_map(Operations::iter)
    }
}

impl<'a> Operations<'a> {
    /// Iterates over the operations. Stops at malformed bytes.
    pub fn iter(mut self) -> impl Iterator<Item = Operation<'a>> {
        iter::from_fn(move || self.take())
    }

    /// Checks the operations of a write with this `ticket`, or of an import.
    fn are_valid(mut self, ticket: Option<Ticket>) -> bool {
        let mut positions = 0..;
        while let Some(position) = positions.next().filter(|_| !self.encoded.is_empty()) {
            let Some(Operation { write, stored }) = self.take() else { return false };
            let is_intact = |stored: StoredData<'_>| {
                *stored.key == *write.data_key(ticket.unwrap_or_default(), position)
                    && crc32fast::hash(stored.value) == stored.checksum
            };
            let is_valid = (write.kind() >= PUT) == ticket.is_none()
                && write.path().len() <= path::BYTES_MAX
                && !matches!(write, Write::SetMode { mode: Mode::Ephemeral, .. })
                && acl::is_well_formed(write.acl())
                && stored.is_none_or(is_intact);
            if !is_valid {
                return false;
            }
        }
        true
    }

    #[inline]
    fn take(&mut self) -> Option<Operation<'a>> {
        let kind = self.encoded.try_get_u8().ok()?;
        let path = take_short(&mut self.encoded)?;
        let mut stored = None;
        let write = match kind {
            CREATE | CREATE_SEQUENTIAL => Write::Create {
                path,
                mode: self.mode()?,
                acl: self.acl()?,
                data: self.data(&mut stored).ok()?,
                is_sequential: kind == CREATE_SEQUENTIAL,
            },
            DELETE => Write::Delete { path, version: self.version()? },
            SET_DATA => Write::SetData {
                path,
                version: self.version()?,
                data: self.data(&mut stored).ok()?,
            },
            SET_ACL => Write::SetAcl { path, version: self.version()?, acl: self.acl()? },
            CHECK => Write::Check { path, version: self.version()? },
            FAIL if path.is_empty() => Write::Fail,
            PUT => Write::Put {
                path,
                record: Record::from_bytes(self.encoded.split_off(..Record::BYTES)?)?,
                acl: self.acl()?,
                data: self.data(&mut stored).ok()?,
            },
            REMOVE => Write::Remove { path },
            SET_MODE => Write::SetMode { path, mode: self.mode()? },
            REQUIRE => Write::Require { key: path, value: self.data(&mut stored).ok()?? },
            _ => return None,
        };
        Some(Operation { write, stored })
    }

    fn version(&mut self) -> Option<i32> {
        self.encoded.try_get_i32_le().ok()
    }

    fn mode(&mut self) -> Option<Mode> {
        let kind = self.encoded.try_get_u8().ok()?;
        Mode::from_parts(kind.into(), self.encoded.try_get_uint_le(5).ok()?)
    }

    fn acl(&mut self) -> Option<&'a [u8]> {
        let length = self.encoded.try_get_u32_le().ok()?;
        self.encoded.split_off(..length as usize)
    }

    /// Takes an operation's data. Sets `stored` if the data is too long for the key index.
    #[inline]
    fn data(&mut self, stored: &mut Option<StoredData<'a>>) -> Result<Option<&'a [u8]>, Malformed> {
        let length = match self.encoded.try_get_u32_le().map_err(|_| Malformed)? {
            NULL => return Ok(None),
            length => length as usize,
        };
        let data = if length <= INLINE_BYTES_MAX {
            self.encoded.split_off(..length)
        } else {
            *stored = self.stored_data(length);
            stored.map(|stored| stored.value)
        };
        data.map(Some).ok_or(Malformed)
    }

    #[inline]
    fn stored_data(&mut self, length: usize) -> Option<StoredData<'a>> {
        let checksum = self.encoded.try_get_u32_le().ok()?;
        let key_bytes = usize::from(self.encoded.try_get_u16_le().ok()?);
        let offset = self.command_bytes - self.encoded.len();
        let key_offset = offset.next_multiple_of(ALIGN_BYTES);
        let padding = self.encoded.split_off(..key_offset - offset)?;
        let (key, value) =
            (self.encoded.split_off(..key_bytes)?, self.encoded.split_off(..length)?);
        let is_valid = length <= VALUE_BYTES_MAX && padding.iter().all(|byte| *byte == 0);
        is_valid.then_some(StoredData { key, value, checksum, key_offset })
    }
}

/// An operation is truncated or has an invalid field.
struct Malformed;

fn has_acl(kind: u8) -> bool {
    matches!(kind, CREATE | CREATE_SEQUENTIAL | SET_ACL | PUT)
}

fn has_data(kind: u8) -> bool {
    matches!(kind, CREATE | CREATE_SEQUENTIAL | SET_DATA | PUT | REQUIRE)
}

fn put_short(bytes: &[u8], out: &mut Vec<u8>) {
    out.put_u16_le(length_u16(bytes));
    out.put_slice(bytes);
}

fn take_short<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = bytes.try_get_u16_le().ok()?;
    bytes.split_off(..usize::from(length))
}

fn length_u16(bytes: &[u8]) -> u16 {
    u16::try_from(bytes.len()).expect("paths, keys and identities are shorter than 64 KiB")
}

pub(crate) fn length_u32(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("a request is shorter than 4 GiB")
}
