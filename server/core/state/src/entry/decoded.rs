//! Decodes and validates a single command.

use protocol::{Condition, ImportChange, Relation, SEQUENTIAL_DIGITS};

use super::error::EntryError;
use super::layout::{LOCK_ACQUIRE, Parts, RawCommand, WAIT_TRY, decode_parts};
use crate::command::{CommandRef, ExpectRef, Origin};
use crate::hash::{Domain, ItemHash};
use crate::import::{self, ImportMarker, LocatedChange};
use crate::operation::{ConditionRef, LocatedOperation, LogOperation, Operation, Operations};
use crate::rbac::Credential;
use engine::bytes_reader::Cursor;

/// A decoded command of an entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DecodedCommand<'a> {
    /// The session and sequence number of the request.
    pub origin: Origin,
    /// The ID of the user whose permissions apply, or 0 for an unauthenticated command.
    pub user: u64,
    /// The password or token with which the user authenticated.
    pub credential: Credential,
    /// The command itself.
    pub command: CommandRef<'a>,
    /// The CRC-32 of the command's value.
    pub value_checksum: u32,
    /// The offset of the key in the entry's payload, a multiple of
    /// [`COMMAND_ALIGN_BYTES`](crate::COMMAND_ALIGN_BYTES). The value follows the key.
    pub key_offset: usize,
}

/// A key and value that a command may write, borrowed from the entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewItem<'a> {
    /// The key to write.
    pub key: &'a [u8],
    /// The value to write.
    pub value: &'a [u8],
    /// The CRC-32 of the value.
    pub value_checksum: u32,
    /// The offset of the key in the entry's payload. The value follows the key.
    pub key_offset: usize,
}

impl<'a> DecodedCommand<'a> {
    /// Iterates over all items that the command may write, regardless of its conditions.
    pub fn new_items(&self) -> impl Iterator<Item = NewItem<'a>> + use<'a> {
        let DecodedCommand { value_checksum, key_offset, .. } = *self;
        let own = match self.command.change() {
            Some((key, Some(value))) => Some(NewItem { key, value, value_checksum, key_offset }),
            _ => None,
        };
        let put = |LocatedOperation { operation, value_checksum, key_offset }| {
            let (Operation::Put { key, value, .. }
            | Operation::Append { key, value, .. }
            | Operation::Log(LogOperation { key, value: value @ [_, ..], .. })
            | Operation::PutWithLease { key, value: Some(value), .. }) = operation
            else {
                return None;
            };
            Some(NewItem { key, value, value_checksum, key_offset })
        };
        let (changes, offset) = self.import_changes();
        let imported = move |LocatedChange { change, value_checksum, key_offset }| {
            let ImportChange::Put { key, value, .. } = change else { return None };
            Some(NewItem { key, value, value_checksum, key_offset: offset + key_offset })
        };
        let imported = import::import_changes(changes).filter_map(imported);
        let operations = self.command.to_tree().into_iter().flat_map(|it| it.operations());
        let znodes = operations.filter_map(move |operation| {
            let znode::StoredData { key, value, checksum, key_offset: offset } = operation.stored?;
            Some(NewItem { key, value, value_checksum: checksum, key_offset: key_offset + offset })
        });
        let puts = self.operations().walk().filter_map(put);
        own.into_iter().chain(puts).chain(imported).chain(znodes)
    }

    /// Returns the encoded changes of an import command and their offset in the entry's payload.
    /// For any other command, the returned changes are empty.
    pub(crate) fn import_changes(&self) -> (&'a [u8], usize) {
        let CommandRef::Import { changes, .. } = self.command else { return (&[], 0) };
        (changes, self.key_offset + ImportMarker::BYTES)
    }

    /// Returns the operations of a transaction, or an empty list for any other command.
    pub fn operations(&self) -> Operations<'a> {
        let CommandRef::Transaction { operations } = self.command else {
            return Operations::new(&[], self.key_offset);
        };
        Operations::new(operations, self.key_offset)
    }

    /// Returns the key that a write or a transaction looks up first.
    #[inline]
    pub(crate) fn first_key(&self) -> Option<&'a [u8]> {
        self.command.change().map(|(key, _)| key).or_else(|| self.operations().first_key())
    }

    /// Iterates over the conditions of a transaction or a compare-and-set that compare values.
    pub(crate) fn value_conditions(&self) -> impl Iterator<Item = ConditionRef<'a>> + use<'a> {
        let own =
            if let CommandRef::CompareAndSet { key, expect: ExpectRef::Value(value), .. } =
                self.command
            {
                Some(Condition::Value { key, relation: Relation::Equal, value })
            } else {
                None
            };
        own.into_iter().chain(self.operations().value_conditions())
    }

    /// Returns a nonzero fingerprint that distinguishes this request from others of its session. It
    /// ignores what may differ in a retry: `lowest_unanswered`, the wait mode, the positions of
    /// records, and the page checks that a rise of the feature level adds.
    pub(crate) fn fingerprint(&self) -> u32 {
        if let Some(operations) = &self.operations().without_page_checks() {
            let command = CommandRef::Transaction { operations };
            return DecodedCommand { command, ..*self }.fingerprint();
        }
        let mut number = [0; 16];
        let Parts { kind, variant, argument, key, appendix, .. } =
            Parts::of(&self.command, &mut number);
        let variant = if kind == LOCK_ACQUIRE { WAIT_TRY } else { variant };
        let form = u64::from(kind) | u64::from(variant) << 8;
        let words = [form, argument, self.value_checksum.into()];
        let (mut hash, mut start) = (ItemHash::new(Domain::Request).words(words).bytes(key), 0);
        let part = |start, end| appendix.get(start..end).expect("the operations are valid");
        for offset in self.operations().position_offsets() {
            (hash, start) = (hash.bytes(part(start, offset)), offset + SEQUENTIAL_DIGITS);
        }
        let hash = hash.bytes(part(start, appendix.len())).finish();
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the low 32 bits suffice for a fingerprint"
        )]
        let bits = hash as u32;
        bits.max(1)
    }
}

/// Decodes and validates one command in the format of [`encode_command`](super::encode_command),
/// for example a command forwarded by a peer.
pub fn open_command(encoded: &[u8]) -> Result<DecodedCommand<'_>, EntryError> {
    let mut reader = Cursor::new(encoded);
    let decoded = check_command(&mut reader, 0, 0)?;
    match reader.remaining() {
        0 => Ok(decoded),
        bytes => Err(EntryError::Trailing { bytes }),
    }
}

/// Decodes one command that has been validated already, without checksumming its value.
pub(crate) fn peek_command(encoded: &[u8]) -> Option<DecodedCommand<'_>> {
    decode_command(&mut Cursor::new(encoded), 0)
}

/// Decodes and validates the next command.
#[expect(clippy::inline_always, reason = "a call returns the result through memory")]
#[inline(always)]
pub(super) fn check_command<'a>(
    reader: &mut Cursor<'a>,
    position: u32,
    key_offset: usize,
) -> Result<DecodedCommand<'a>, EntryError> {
    let wrong_length = EntryError::Length { position };
    let RawCommand { parts, origin, user, credential, value_checksum } =
        decode_parts(reader).ok_or(wrong_length)?;
    let form = EntryError::Form { position, kind: parts.kind, variant: parts.variant };
    let command = parts.to_command().filter(|command| parts.is_canonical(command)).ok_or(form)?;
    command.check(origin).map_err(|source| EntryError::Limit { position, source })?;
    if let CommandRef::Transaction { operations } = command {
        let operations = Operations::new(operations, 0);
        if !operations.is_valid() {
            return Err(EntryError::Operations { position });
        }
        if position > 0 && operations.compares_ranges() {
            return Err(EntryError::NotFirst { position });
        }
    }
    if matches!(command, CommandRef::Import { changes, .. } if !import::are_valid(changes))
        || matches!(command, CommandRef::Tree { command } if !znode::Command::is_valid(command))
    {
        return Err(EntryError::Form { position, kind: parts.kind, variant: parts.variant });
    }
    verify_value(position, parts.value, value_checksum)?;
    Ok(DecodedCommand { origin, user, credential, command, value_checksum, key_offset })
}

/// Decodes a command without validating it.
pub(super) fn decode_command<'a>(
    reader: &mut Cursor<'a>,
    key_offset: usize,
) -> Option<DecodedCommand<'a>> {
    let RawCommand { parts, origin, user, credential, value_checksum } = decode_parts(reader)?;
    Some(DecodedCommand {
        origin,
        user,
        credential,
        command: parts.to_command()?,
        value_checksum,
        key_offset,
    })
}

fn verify_value(position: u32, value: &[u8], stated: u32) -> Result<(), EntryError> {
    match engine::crc(value) {
        found if found == stated => Ok(()),
        found => Err(EntryError::Checksum { position, stated, found }),
    }
}
