//! The byte layout of a command. This module encodes a command, and parses the encoding back into
//! raw fields.

use bytes::{BufMut, BytesMut};
use protocol::ImportStep;

use super::COMMAND_HEADER_BYTES;
use crate::command::{
    COMMAND_ALIGN_BYTES, Command, CommandRef, ExpectRef, HistoryPart, LockTerms, Origin, Wait,
};
use crate::import::ImportMarker;
use crate::lease::LeaseCommand;
use crate::metadata::{MetadataChange, MetadataKey, MetadataKind};
use crate::operation::OperationWriter;
use crate::rbac::Credential;
use engine::bytes_reader::{Cursor, length_u32};

/// The offset of the kind byte within a command.
const KIND_OFFSET: usize = 4;

/// The size of the user ID and credential that [`set_principal`] appends.
const PRINCIPAL_BYTES: usize = 16;

const PUT: u8 = 1;
const DELETE: u8 = 2;
pub(super) const DELETE_RANGE: u8 = 3;
const COMPARE_AND_SET: u8 = 4;
pub(super) const COMPACT: u8 = 5;
pub(super) const TRANSACTION: u8 = 6;
const BUMP_REVISION: u8 = 7;
const COMMIT_OFFSET: u8 = 8;
pub(super) const EXPIRE: u8 = 9;
pub(super) const HIDE_HISTORY: u8 = 10;
const IMPORT: u8 = 12;
pub(super) const EXPIRE_BATCH: u8 = 13;
/// Flag in the kind byte: the command ends with a user ID and a credential.
const HAS_PRINCIPAL: u8 = 0x80;
const SESSION_OPEN: u8 = 16;
pub(super) const SESSION_CLOSE: u8 = 17;
pub(super) const SESSION_EXPIRE: u8 = 18;
const LEASE_GRANT: u8 = 20;
pub(super) const LEASE_REVOKE: u8 = 21;
const LEASE_RENEW: u8 = 22;
pub(super) const LEASE_EXPIRE: u8 = 23;
pub(super) const LOCK_ACQUIRE: u8 = 32;
const LOCK_RELEASE: u8 = 33;
const LOCK_CANCEL: u8 = 34;
const LOCK_REVOKE: u8 = 35;
const SET_METADATA: u8 = 48;
pub(super) const TREE: u8 = 64;

const RANGE_OPEN: u8 = 0;
const RANGE_BOUNDED: u8 = 1;
const EXPECT_ABSENT: u8 = 0;
const EXPECT_VALUE: u8 = 1;
const EXPECT_REVISION: u8 = 2;
const EXPECT_MASK: u8 = 0x0F;
/// Flag in the variant byte: the compare-and-set writes a value instead of deleting the key.
const WITH_VALUE: u8 = 0x10;
const COMPACT_BY_CLIENT: u8 = 0;
const COMPACT_BY_LEADER: u8 = 1;
const COMPACT_WINDOW: u8 = 2;
const COMPACT_FEED: u8 = 3;
pub(super) const WAIT_TRY: u8 = 0;
const WAIT_QUEUE: u8 = 1;
const METADATA_PUT: u8 = 0;
const METADATA_CREATE: u8 = 1;
const METADATA_DELETE: u8 = 2;
/// Flag in the variant byte: a node changes the metadata on its own behalf.
const BY_NODE: u8 = 0x10;

/// Appends the entry encoding of one command to `out`, including the checksum of its value.
///
/// The appended length is a multiple of [`COMMAND_ALIGN_BYTES`].
///
/// Requires: [`Command::check`] accepts the command.
pub fn encode_command(origin: Origin, command: &Command, out: &mut BytesMut) {
    encode_command_ref(origin, &command.to_ref(), out);
}

/// Like [`encode_command`], for a borrowed command.
pub fn encode_command_ref(origin: Origin, command: &CommandRef<'_>, out: &mut BytesMut) {
    assert_eq!(command.check(origin), Ok(()), "commands are checked before they are encoded");
    let mut number = [0; 16];
    let parts = Parts::of(command, &mut number);
    let bytes = parts.encoded_bytes();
    let start = out.len();
    // Reserve space for the user ID and credential, so that `set_principal` can append them without
    // reallocating and copying the value.
    out.reserve(bytes + PRINCIPAL_BYTES);
    // An array needs no capacity check for each field.
    let mut header = [0; COMMAND_HEADER_BYTES];
    let mut fields = header.as_mut_slice();
    fields.put_u32_le(length_u32(bytes));
    fields.put_u8(parts.kind);
    fields.put_u8(parts.variant);
    fields.put_u16_le(u16::try_from(parts.key.len()).expect("a validated key is at most 4 KiB"));
    fields.put_u32_le(length_u32(parts.value.len()));
    fields.put_u32_le(engine::crc(parts.value));
    fields.put_u64_le(origin.session);
    fields.put_u64_le(origin.sequence);
    fields.put_u64_le(origin.lowest_unanswered);
    fields.put_u64_le(parts.argument);
    out.put_slice(&header);
    out.put_slice(parts.key);
    out.put_slice(parts.value);
    out.put_slice(parts.appendix);
    out.put_bytes(0, start + bytes - out.len());
}

/// Like [`encode_command`], for a transaction without a session, whose operations `write` encodes
/// in place. `bytes_max` is the expected size of the operations. Returns the encoded operations.
///
/// The caller must remove the command from `out` unless [`Command::check`] accepts it.
pub fn encode_transaction(
    out: &mut BytesMut,
    bytes_max: usize,
    write: impl FnOnce(&mut OperationWriter),
) -> &[u8] {
    let start = out.len();
    out.reserve(COMMAND_HEADER_BYTES + bytes_max + PRINCIPAL_BYTES);
    encode_command_ref(Origin::NONE, &CommandRef::Transaction { operations: &[] }, out);
    OperationWriter::append(out, write);
    // Fill in the two lengths, which are the first and the last field of the header. Operations
    // are aligned, so the command needs no padding.
    let (_, command) = out.split_at_mut(start);
    let bytes = length_u32(command.len());
    let (header, operations) = command.split_at_mut(COMMAND_HEADER_BYTES);
    *header.first_chunk_mut().expect("the header has a length") = bytes.to_le_bytes();
    *header.last_chunk_mut().expect("the header has an argument") =
        (operations.len() as u64).to_le_bytes();
    operations
}

/// Appends the user ID and credential to an encoded command.
///
/// Requires: `command` is one command from [`encode_command`], and `user` is not 0.
pub fn set_principal(user: u64, credential: Credential, command: &mut BytesMut) {
    assert_ne!(user, 0, "0 is not a valid user ID");
    command.put_u64_le(user);
    command.put_u64_le(credential.0);
    let bytes = length_u32(command.len());
    let (length, after) = command.split_first_chunk_mut().expect("an encoded command has a header");
    *length = bytes.to_le_bytes();
    *after.first_mut().expect("an encoded command has a kind byte") |= HAS_PRINCIPAL;
}

/// Returns the user ID that [`set_principal`] appended to an encoded command, or 0 if there is
/// none.
pub fn user_of(command: &[u8]) -> u64 {
    let has_principal = command.get(KIND_OFFSET).is_some_and(|kind| kind & HAS_PRINCIPAL != 0);
    let principal = command.last_chunk::<PRINCIPAL_BYTES>().filter(|_| has_principal);
    principal.and_then(|it| it.first_chunk()).map_or(0, |user| u64::from_le_bytes(*user))
}

/// The raw fields of an encoded command. Both the encoder and the decoder use this form.
pub(super) struct Parts<'a> {
    pub(super) kind: u8,
    pub(super) variant: u8,
    pub(super) argument: u64,
    pub(super) key: &'a [u8],
    pub(super) value: &'a [u8],
    /// The expected value of a compare-and-set, the operations of a transaction, the changes of an
    /// import, or a command for the znode tree. `argument` holds its length.
    pub(super) appendix: &'a [u8],
}

const NO_PARTS: Parts<'static> =
    Parts { kind: 0, variant: 0, argument: 0, key: &[], value: &[], appendix: &[] };

impl<'a> Parts<'a> {
    /// Splits a command into raw fields. `number` is scratch space for an integer that is encoded
    /// in the value field.
    #[expect(clippy::inline_always, reason = "a call returns the result through memory")]
    #[inline(always)]
    pub(super) fn of(command: &CommandRef<'a>, number: &'a mut [u8; 16]) -> Parts<'a> {
        match *command {
            CommandRef::Put { key, value } => Parts { kind: PUT, key, value, ..NO_PARTS },
            CommandRef::Delete { key } => Parts { kind: DELETE, key, ..NO_PARTS },
            CommandRef::DeleteRange { start, end } => Parts {
                kind: DELETE_RANGE,
                variant: if end.is_some() { RANGE_BOUNDED } else { RANGE_OPEN },
                key: start,
                value: end.unwrap_or_default(),
                ..NO_PARTS
            },
            CommandRef::CompareAndSet { key, expect, value } => {
                Parts::of_compare_and_set(key, expect, value)
            }
            CommandRef::Transaction { operations: appendix } => {
                let argument = appendix.len() as u64;
                Parts { kind: TRANSACTION, argument, appendix, ..NO_PARTS }
            }
            CommandRef::Tree { command: appendix } => {
                Parts { kind: TREE, argument: appendix.len() as u64, appendix, ..NO_PARTS }
            }
            CommandRef::Compact { revision, by_leader } => {
                let variant = if by_leader { COMPACT_BY_LEADER } else { COMPACT_BY_CLIENT };
                Parts { kind: COMPACT, variant, argument: revision, ..NO_PARTS }
            }
            CommandRef::CompactPart { part, revision } => {
                let variant = if part == HistoryPart::Feed { COMPACT_FEED } else { COMPACT_WINDOW };
                Parts { kind: COMPACT, variant, argument: revision, ..NO_PARTS }
            }
            CommandRef::HideHistory { revision } => {
                Parts { kind: HIDE_HISTORY, argument: revision, ..NO_PARTS }
            }
            CommandRef::Expire => Parts { kind: EXPIRE, ..NO_PARTS },
            CommandRef::ExpireBatch { keys_max } => {
                Parts { kind: EXPIRE_BATCH, argument: keys_max, ..NO_PARTS }
            }
            CommandRef::JumpAhead { number } => {
                Parts { kind: BUMP_REVISION, argument: number, ..NO_PARTS }
            }
            CommandRef::Import { import, sequence, step, changes: appendix } => {
                *number = ImportMarker { import, sequence }.to_bytes();
                let (variant, argument) = (step.to_byte(), appendix.len() as u64);
                Parts { kind: IMPORT, variant, argument, value: number, appendix, ..NO_PARTS }
            }
            CommandRef::KeepPlace { reader, revision } => {
                Parts { kind: COMMIT_OFFSET, argument: revision, key: reader, ..NO_PARTS }
            }
            CommandRef::SessionOpen { ttl_ms, nonce, label } => {
                *number = nonce.to_le_bytes();
                let value = number.as_slice();
                Parts { kind: SESSION_OPEN, argument: ttl_ms, key: label, value, ..NO_PARTS }
            }
            CommandRef::SessionClose { session } => {
                Parts { kind: SESSION_CLOSE, argument: session, ..NO_PARTS }
            }
            CommandRef::SessionExpire { session, generation } => {
                let value = eight_bytes(number, generation);
                Parts { kind: SESSION_EXPIRE, argument: session, value, ..NO_PARTS }
            }
            CommandRef::Lease(command) => Parts::of_lease(command, number),
            CommandRef::LockAcquire { name: key, others: value, terms, wait } => {
                let variant = match wait {
                    Wait::Try => WAIT_TRY,
                    Wait::Queue => WAIT_QUEUE,
                };
                let argument = terms.to_word();
                Parts { kind: LOCK_ACQUIRE, variant, argument, key, value, ..NO_PARTS }
            }
            CommandRef::SetMetadata { key, change, by_node } => {
                Parts::of_metadata(key, change, by_node, number)
            }
            CommandRef::LockRevoke { name, token } => {
                Parts { kind: LOCK_REVOKE, argument: token, key: name, ..NO_PARTS }
            }
            CommandRef::LockRelease { name, token } => {
                Parts { kind: LOCK_RELEASE, argument: token, key: name, ..NO_PARTS }
            }
            CommandRef::LockCancel { name, session, sequence } => {
                let value = eight_bytes(number, sequence);
                Parts { kind: LOCK_CANCEL, argument: session, key: name, value, ..NO_PARTS }
            }
        }
    }

    fn of_lease(command: LeaseCommand, number: &'a mut [u8; 16]) -> Parts<'a> {
        let (kind, argument, value): (u8, u64, &[u8]) = match command {
            LeaseCommand::Grant { id, ttl_s, remaining_ms } => {
                *number = (u128::from(ttl_s) | u128::from(remaining_ms) << 64).to_le_bytes();
                (LEASE_GRANT, id.cast_unsigned(), number)
            }
            LeaseCommand::Revoke { id } => (LEASE_REVOKE, id.cast_unsigned(), &[]),
            LeaseCommand::Renew { session } => (LEASE_RENEW, session, &[]),
            LeaseCommand::Expire { session, deadline_ms } => {
                (LEASE_EXPIRE, session, eight_bytes(number, deadline_ms))
            }
        };
        Parts { kind, argument, value, ..NO_PARTS }
    }

    fn of_metadata(
        MetadataKey { kind, node }: MetadataKey,
        change: MetadataChange<&'a [u8]>,
        by_node: bool,
        scratch: &'a mut [u8; 16],
    ) -> Parts<'a> {
        let action = match change {
            MetadataChange::Put(_) => METADATA_PUT,
            MetadataChange::Create(_) => METADATA_CREATE,
            MetadataChange::Delete => METADATA_DELETE,
        };
        let variant = action | if by_node { BY_NODE } else { 0 };
        let [first, ..] = scratch;
        *first = kind as u8;
        let (key, value) = (std::slice::from_ref(first), change.value());
        Parts { kind: SET_METADATA, variant, argument: node, key, value, ..NO_PARTS }
    }

    fn to_metadata_command(&self) -> Option<CommandRef<'a>> {
        let [kind] = *self.key else { return None };
        let key = MetadataKey { kind: MetadataKind::from_u8(kind)?, node: self.argument };
        let change = match self.variant & !BY_NODE {
            METADATA_PUT => MetadataChange::Put(self.value),
            METADATA_CREATE => MetadataChange::Create(self.value),
            METADATA_DELETE => MetadataChange::Delete,
            _ => return None,
        };
        Some(CommandRef::SetMetadata { key, change, by_node: self.variant & BY_NODE != 0 })
    }

    fn of_compare_and_set(
        key: &'a [u8],
        expect: ExpectRef<'a>,
        value: Option<&'a [u8]>,
    ) -> Parts<'a> {
        let (variant, argument, appendix): (u8, u64, &[u8]) = match expect {
            ExpectRef::Absent => (EXPECT_ABSENT, 0, &[]),
            ExpectRef::Value(expected) => (EXPECT_VALUE, expected.len() as u64, expected),
            ExpectRef::Revision(revision) => (EXPECT_REVISION, revision, &[]),
        };
        let with_value = if value.is_some() { WITH_VALUE } else { 0 };
        Parts {
            kind: COMPARE_AND_SET,
            variant: variant | with_value,
            argument,
            key,
            value: value.unwrap_or_default(),
            appendix,
        }
    }

    #[inline]
    fn encoded_bytes(&self) -> usize {
        let parts = self.key.len() + self.value.len() + self.appendix.len();
        (COMMAND_HEADER_BYTES + parts).next_multiple_of(COMMAND_ALIGN_BYTES)
    }

    /// Builds the command from its raw fields. Returns `None` for an unknown kind or variant.
    #[expect(clippy::inline_always, reason = "a call returns the result through memory")]
    #[inline(always)]
    pub(super) fn to_command(&self) -> Option<CommandRef<'a>> {
        let Parts { argument, key, value, appendix, .. } = *self;
        let command = match (self.kind, self.variant) {
            (PUT, 0) => CommandRef::Put { key, value },
            (DELETE, 0) => CommandRef::Delete { key },
            (DELETE_RANGE, RANGE_OPEN) => CommandRef::DeleteRange { start: key, end: None },
            (DELETE_RANGE, RANGE_BOUNDED) => {
                CommandRef::DeleteRange { start: key, end: Some(value) }
            }
            (COMPARE_AND_SET, variant) => {
                let expect = match variant & !WITH_VALUE {
                    EXPECT_ABSENT => ExpectRef::Absent,
                    EXPECT_VALUE => ExpectRef::Value(appendix),
                    EXPECT_REVISION => ExpectRef::Revision(argument),
                    _ => return None,
                };
                let value = (variant & WITH_VALUE != 0).then_some(value);
                CommandRef::CompareAndSet { key, expect, value }
            }
            (TRANSACTION, 0) => CommandRef::Transaction { operations: appendix },
            (COMPACT, variant @ (COMPACT_BY_CLIENT | COMPACT_BY_LEADER)) => {
                let by_leader = variant == COMPACT_BY_LEADER;
                CommandRef::Compact { revision: argument, by_leader }
            }
            (COMPACT, COMPACT_WINDOW) => {
                CommandRef::CompactPart { part: HistoryPart::Window, revision: argument }
            }
            (COMPACT, COMPACT_FEED) => {
                CommandRef::CompactPart { part: HistoryPart::Feed, revision: argument }
            }
            (TREE, 0) => CommandRef::Tree { command: appendix },
            (HIDE_HISTORY, 0) => CommandRef::HideHistory { revision: argument },
            (EXPIRE, 0) => CommandRef::Expire,
            (EXPIRE_BATCH, 0) => CommandRef::ExpireBatch { keys_max: argument },
            (BUMP_REVISION, 0) => CommandRef::JumpAhead { number: argument },
            (IMPORT, variant) => {
                let ImportMarker { import, sequence } = ImportMarker::from_bytes(value)?;
                let step = ImportStep::from_byte(variant)?;
                CommandRef::Import { import, sequence, step, changes: appendix }
            }
            (COMMIT_OFFSET, 0) => CommandRef::KeepPlace { reader: key, revision: argument },
            (SESSION_OPEN, 0) => {
                let nonce = u128::from_le_bytes(value.try_into().ok()?);
                CommandRef::SessionOpen { ttl_ms: argument, nonce, label: key }
            }
            (SESSION_CLOSE, 0) => CommandRef::SessionClose { session: argument },
            (SESSION_EXPIRE, 0) => {
                let generation = u64::from_le_bytes(value.try_into().ok()?);
                CommandRef::SessionExpire { session: argument, generation }
            }
            (LEASE_GRANT..=LEASE_EXPIRE, 0) => CommandRef::Lease(self.to_lease_command()?),
            (LOCK_ACQUIRE, variant @ (WAIT_TRY | WAIT_QUEUE)) => {
                let wait = if variant == WAIT_TRY { Wait::Try } else { Wait::Queue };
                let terms = LockTerms::from_word(argument);
                CommandRef::LockAcquire { name: key, others: value, terms, wait }
            }
            (SET_METADATA, _) => self.to_metadata_command()?,
            (LOCK_REVOKE, 0) => CommandRef::LockRevoke { name: key, token: argument },
            (LOCK_RELEASE, 0) => CommandRef::LockRelease { name: key, token: argument },
            (LOCK_CANCEL, 0) => {
                let sequence = u64::from_le_bytes(value.try_into().ok()?);
                CommandRef::LockCancel { name: key, session: argument, sequence }
            }
            _ => return None,
        };
        Some(command)
    }

    fn to_lease_command(&self) -> Option<LeaseCommand> {
        let (id, session) = (self.argument.cast_signed(), self.argument);
        let mut value = Cursor::new(self.value);
        Some(match self.kind {
            LEASE_GRANT => {
                LeaseCommand::Grant { id, ttl_s: value.u64()?, remaining_ms: value.u64()? }
            }
            LEASE_REVOKE => LeaseCommand::Revoke { id },
            LEASE_RENEW => LeaseCommand::Renew { session },
            LEASE_EXPIRE => LeaseCommand::Expire { session, deadline_ms: value.u64()? },
            _ => return None,
        })
    }

    /// Returns true if re-encoding `command` reproduces these raw fields. That proves that all
    /// unused fields are empty.
    #[expect(clippy::inline_always, reason = "the caller has just branched on the kind")]
    #[inline(always)]
    pub(super) fn is_canonical(&self, command: &CommandRef<'a>) -> bool {
        let mut number = [0; 16];
        let again = Parts::of(command, &mut number);
        self.argument == again.argument
            && self.key.len() == again.key.len()
            && self.value.len() == again.value.len()
            && self.appendix.len() == again.appendix.len()
    }
}

fn eight_bytes(number: &mut [u8; 16], value: u64) -> &[u8] {
    let (low, _) = number.split_first_chunk_mut::<8>().expect("8 is less than 16");
    *low = value.to_le_bytes();
    low.as_slice()
}

/// The raw fields of a command, with its session, sequence number, user ID and credential.
pub(super) struct RawCommand<'a> {
    pub(super) parts: Parts<'a>,
    pub(super) origin: Origin,
    pub(super) user: u64,
    pub(super) credential: Credential,
    pub(super) value_checksum: u32,
}

/// Reads the raw fields of the next command. Returns `None` if its lengths are inconsistent or its
/// padding is not zero.
#[expect(clippy::inline_always, reason = "a call returns the result through memory")]
#[inline(always)]
pub(super) fn decode_parts<'a>(reader: &mut Cursor<'a>) -> Option<RawCommand<'a>> {
    let mut command = *reader;
    let mut header = Cursor::new(command.take(COMMAND_HEADER_BYTES)?);
    let bytes = header.u32()? as usize;
    let kind = header.u8()?;
    let (kind, has_principal) = (kind & !HAS_PRINCIPAL, kind & HAS_PRINCIPAL != 0);
    let variant = header.u8()?;
    let key_bytes = usize::from(header.u16()?);
    let value_bytes = header.u32()? as usize;
    let value_checksum = header.u32()?;
    let origin = Origin {
        session: header.u64()?,
        sequence: header.u64()?,
        lowest_unanswered: header.u64()?,
    };
    let argument = header.u64()?;
    let has_appendix =
        matches!(kind, TRANSACTION | IMPORT | TREE) || is_value_compared(kind, variant);
    let appendix_bytes = if has_appendix { usize::try_from(argument).ok()? } else { 0 };
    let key = command.take(key_bytes)?;
    let value = command.take(value_bytes)?;
    let appendix = command.take(appendix_bytes)?;
    let parts = Parts { kind, variant, argument, key, value, appendix };
    let encoded_bytes = parts.encoded_bytes();
    let padding = encoded_bytes - COMMAND_HEADER_BYTES - key_bytes - value_bytes;
    let padding = command.take(padding - appendix_bytes)?;
    let (user, credential) =
        if has_principal { read_principal(&mut command)? } else { (0, Credential::NONE) };
    let principal_bytes = if has_principal { PRINCIPAL_BYTES } else { 0 };
    let sound = encoded_bytes + principal_bytes == bytes && padding.iter().all(|&byte| byte == 0);
    *reader = command;
    sound.then_some(RawCommand { parts, origin, user, credential, value_checksum })
}

/// Reads the user ID and credential that [`set_principal`] appended.
fn read_principal(command: &mut Cursor<'_>) -> Option<(u64, Credential)> {
    let (user, credential) = (command.u64()?, Credential(command.u64()?));
    (user != 0).then_some((user, credential))
}

/// Returns the kind, variant and length of the next command.
pub(super) fn peek_command(bytes: &[u8]) -> Option<(u8, u8, usize)> {
    let mut reader = Cursor::new(bytes);
    let (bytes, kind, variant) = (reader.u32()? as usize, reader.u8()?, reader.u8()?);
    (bytes > 0).then_some((kind & !HAS_PRINCIPAL, variant, bytes))
}

pub(super) fn is_value_compared(kind: u8, variant: u8) -> bool {
    kind == COMPARE_AND_SET && variant & EXPECT_MASK == EXPECT_VALUE
}
