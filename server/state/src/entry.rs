//! The encoding of a log entry: a header with the leader's time, followed by the commands.
//!
//! Every command starts at a multiple of 16 bytes and contains the lengths of its key and value and
//! the checksum of its value. The encoding is canonical: the decoder rejects nonzero reserved bytes
//! and padding. `docs/internals/state-format.md` specifies the layout.
//!
//! An entry that raises the feature level consists of the header only.
#![deny(clippy::indexing_slicing)]

use std::borrow::Cow;

use bytes::{BufMut, Bytes, BytesMut};
use protocol::{Condition, Relation, TRANSACTION_ORDERED_MAX};

use crate::bytes_reader::length_u32;
use crate::codec::Reader;
use crate::command::{Command, CommandError, CommandRef, ExpectRef, LockTerms, Origin, Wait};
use crate::hash::{Domain, ItemHash};
use crate::keys::DeleteSet;
use crate::level::FIRST_LEVEL;
use crate::operation::{ConditionRef, LocatedOperation, Operation, Operations};
use crate::rbac::Credential;

/// The only entry format version that this release writes and reads.
pub const ENTRY_VERSION: u16 = 1;
/// The size of the entry header, which precedes the first command.
pub const ENTRY_HEADER_BYTES: usize = 16;
/// The alignment of commands within an entry.
pub const COMMAND_ALIGN_BYTES: usize = 16;
/// The size of the command header, which precedes the key.
pub const COMMAND_HEADER_BYTES: usize = 48;

const COUNT_OFFSET: usize = 4;
/// The offset of the kind byte within a command.
const KIND_OFFSET: usize = 4;
const _: () = assert!(ENTRY_HEADER_BYTES.is_multiple_of(COMMAND_ALIGN_BYTES));
const _: () = assert!(COMMAND_HEADER_BYTES.is_multiple_of(COMMAND_ALIGN_BYTES));

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;
const COMPARE_AND_SET: u8 = 4;
const COMPACT: u8 = 5;
const TRANSACTION: u8 = 6;
const BUMP_REVISION: u8 = 7;
const COMMIT_OFFSET: u8 = 8;
const EXPIRE: u8 = 9;
/// Flag in the kind byte: the command ends with a user ID and a credential.
const HAS_PRINCIPAL: u8 = 0x80;
const SESSION_OPEN: u8 = 16;
const SESSION_CLOSE: u8 = 17;
const SESSION_EXPIRE: u8 = 18;
const LOCK_ACQUIRE: u8 = 32;
const LOCK_RELEASE: u8 = 33;
const LOCK_CANCEL: u8 = 34;
const LOCK_REVOKE: u8 = 35;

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
const WAIT_TRY: u8 = 0;
const WAIT_QUEUE: u8 = 1;

/// An entry is invalid. No correct leader writes such an entry, so a node that must apply one
/// halts.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum EntryError {
    /// The entry has an unsupported version, or the bytes are not an entry.
    #[error(
        "entry version {found} is not the supported version {ENTRY_VERSION}; it was written by a \
         different release"
    )]
    Version {
        /// The version in the header.
        found: u16,
    },
    /// The entry is truncated inside its header.
    #[error("the entry is truncated after {bytes} bytes, inside its header")]
    Header {
        /// The length of the entry.
        bytes: usize,
    },
    /// The header declares zero commands and raises no feature level.
    #[error("the entry contains no command")]
    Empty,
    /// Bytes follow the last command.
    #[error("{bytes} bytes follow the last command of the entry")]
    Trailing {
        /// The number of trailing bytes.
        bytes: usize,
    },
    /// A command is truncated, or its length disagrees with its fields.
    #[error("command {position} is truncated or has an invalid length")]
    Length {
        /// The position of the command in the entry.
        position: u32,
    },
    /// A command has an unknown kind or variant, or uses a field that its kind reserves.
    #[error("command {position} has an unknown type (kind {kind}, variant {variant})")]
    Form {
        /// The position of the command in the entry.
        position: u32,
        /// The kind byte of the command.
        kind: u8,
        /// The variant byte of the command.
        variant: u8,
    },
    /// A command requires a higher feature level than the state has.
    #[error("command {position} requires a feature level that the cluster has not reached")]
    TooEarly {
        /// The position of the command in the entry.
        position: u32,
    },
    /// An operation of a transaction has an unknown type, a wrong length or checksum, or exceeds a
    /// limit.
    #[error("the operations of command {position} are invalid")]
    Operations {
        /// The position of the command in the entry.
        position: u32,
    },
    /// A transaction that compares the values of a range is not the first command of its entry.
    #[error(
        "command {position} compares the values of a range but is not the first command of its \
         entry"
    )]
    NotFirst {
        /// The position of the command in the entry.
        position: u32,
    },
    /// A value does not match its checksum.
    #[error("the value of command {position} has checksum {found:#010x}, not {stated:#010x}")]
    Checksum {
        /// The position of the command in the entry.
        position: u32,
        /// The checksum in the command header.
        stated: u32,
        /// The checksum computed from the value.
        found: u32,
    },
    /// A command exceeds a limit; the proposing server should have rejected it.
    #[error("command {position} exceeds a limit")]
    Limit {
        /// The position of the command in the entry.
        position: u32,
        /// The limit that the command exceeds.
        #[source]
        source: CommandError,
    },
}

/// Encodes an entry that raises the [feature level](super::State::level). Releases that support
/// only the first level reject it.
///
/// Requires: `level` is above the first level.
pub fn encode_raise(now_ms: u64, level: u16) -> Bytes {
    assert!(level > FIRST_LEVEL, "the new level must be above the first");
    let mut out = BytesMut::with_capacity(ENTRY_HEADER_BYTES);
    out.put_u16_le(ENTRY_VERSION);
    out.put_u16_le(level);
    out.put_u32_le(0);
    out.put_u64_le(now_ms);
    out.freeze()
}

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
    // Reserve space for the principal, so that appending it later does not reallocate and copy the
    // value.
    out.reserve(bytes + PRINCIPAL_BYTES);
    out.put_u32_le(length_u32(bytes));
    out.put_u8(parts.kind);
    out.put_u8(parts.variant);
    out.put_u16_le(u16::try_from(parts.key.len()).expect("a validated key is at most 4 KiB"));
    out.put_u32_le(length_u32(parts.value.len()));
    out.put_u32_le(crc32fast::hash(parts.value));
    out.put_u64_le(origin.session);
    out.put_u64_le(origin.sequence);
    out.put_u64_le(origin.lowest_unanswered);
    out.put_u64_le(parts.argument);
    out.put_slice(parts.key);
    out.put_slice(parts.value);
    out.put_slice(parts.appendix);
    out.put_bytes(0, start + bytes - out.len());
}

/// The size of the user ID and credential that [`set_principal`] appends.
const PRINCIPAL_BYTES: usize = 16;

/// Appends the user ID and credential to an encoded command. The user ID requires
/// [`HISTORY_LEVEL`](super::HISTORY_LEVEL); see [`strip_credential`] for the credential.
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

/// Returns the command without its credential, as it must be written below
/// [`CREDENTIAL_LEVEL`](super::CREDENTIAL_LEVEL).
///
/// Requires: `command` is one valid encoded command.
pub fn strip_credential(command: &[u8]) -> Cow<'_, [u8]> {
    const NONE: [u8; 8] = Credential::NONE.0.to_le_bytes();
    let has_principal = command.get(KIND_OFFSET).is_some_and(|kind| kind & HAS_PRINCIPAL != 0);
    match command.split_last_chunk() {
        Some((rest, credential)) if has_principal && *credential != NONE => {
            [rest, &NONE].concat().into()
        }
        _ => command.into(),
    }
}

/// Collects encoded commands into one entry. One builder serves any number of entries.
#[derive(Debug, Default)]
pub struct EntryBuilder {
    bytes: BytesMut,
    count: u32,
    /// The number of ordered value comparisons in the entry. Each one loads a value of arbitrary
    /// length before the entry is applied.
    ordered: usize,
}

impl EntryBuilder {
    /// Creates a builder. Call [`begin`](EntryBuilder::begin) before the first push.
    pub fn new() -> EntryBuilder {
        EntryBuilder::default()
    }

    /// Starts an entry with the leader's time, in milliseconds since an arbitrary epoch. Discards
    /// any unfinished entry.
    pub fn begin(&mut self, now_ms: u64) {
        self.bytes.clear();
        self.count = 0;
        self.ordered = 0;
        self.bytes.put_u16_le(ENTRY_VERSION);
        self.bytes.put_u16_le(0);
        self.bytes.put_u32_le(0);
        self.bytes.put_u64_le(now_ms);
    }

    /// Appends one command that [`encode_command`] has encoded.
    pub fn push(&mut self, encoded_command: &[u8]) {
        assert!(self.bytes.len() >= ENTRY_HEADER_BYTES, "`begin` must be called before `push`");
        let stated = Reader::new(encoded_command).u32().map(|bytes| bytes as usize);
        assert_eq!(stated, Some(encoded_command.len()), "`push` takes exactly one encoded command");
        self.bytes.put_slice(encoded_command);
        self.count += 1;
        self.ordered += operations_of(encoded_command).map_or(0, ordered_compares);
    }

    /// Returns whether the command may join this entry. An entry must not load more values than one
    /// transaction may. A transaction that compares the values of a range must be first, so that
    /// the values to load are known before the entry is applied.
    pub fn accepts(&self, encoded_command: &[u8]) -> bool {
        let Some(operations) = operations_of(encoded_command) else { return true };
        self.ordered + ordered_compares(operations) <= TRANSACTION_ORDERED_MAX
            && (self.count == 0 || !operations.compares_ranges())
    }

    /// Returns the current size of the entry, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    /// Returns the current number of commands in the entry.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Returns the finished entry. Call [`begin`](EntryBuilder::begin) to start the next one.
    ///
    /// Requires: the entry contains at least one command.
    pub fn finish(&mut self) -> Bytes {
        assert!(self.count > 0, "an entry holds at least one command");
        let (_, after) = self.bytes.split_at_mut(COUNT_OFFSET);
        let (field, _) = after.split_first_chunk_mut().expect("begin wrote the header");
        *field = self.count.to_le_bytes();
        self.count = 0;
        self.bytes.split().freeze()
    }
}

/// A fully validated entry.
#[derive(Clone, Copy, Debug)]
pub struct EntryReader<'a> {
    time_ms: u64,
    level: u16,
    count: u32,
    commands: &'a [u8],
}

/// The origin of a compaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Compaction {
    /// The leader enforces the retention limits.
    Automatic,
    /// A client named a revision.
    Requested,
}

/// Returns the leader's time in an entry's header, in milliseconds, or 0 if the header is invalid.
pub fn time_of(payload: &[u8]) -> u64 {
    EntryReader::open_header(payload).map_or(0, |entry| entry.time_ms)
}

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
    /// The offset of the key in the entry's payload, a multiple of [`COMMAND_ALIGN_BYTES`]. The
    /// value follows the key.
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
            let Operation::Put { key, value, .. } = operation else { return None };
            Some(NewItem { key, value, value_checksum, key_offset })
        };
        own.into_iter().chain(self.operations().walk().filter_map(put))
    }

    /// Returns the operations of a transaction, or an empty list for any other command.
    pub fn operations(&self) -> Operations<'a> {
        let CommandRef::Transaction { operations } = self.command else {
            return Operations::new(&[], self.key_offset);
        };
        Operations::new(operations, self.key_offset)
    }

    /// Iterates over the conditions of a transaction, or the value condition of a compare-and-set.
    pub(crate) fn conditions(&self) -> impl Iterator<Item = ConditionRef<'a>> + use<'a> {
        let own =
            if let CommandRef::CompareAndSet { key, expect: ExpectRef::Value(value), .. } =
                self.command
            {
                Some(Condition::Value { key, relation: Relation::Equal, value })
            } else {
                None
            };
        own.into_iter().chain(self.operations().conditions())
    }

    /// Returns a nonzero fingerprint that distinguishes this request from others of its session. It
    /// ignores `lowest_unanswered` and the wait mode, which may differ in a retry.
    pub(crate) fn fingerprint(&self) -> u32 {
        let mut number = [0; 16];
        let Parts { kind, variant, argument, key, appendix, .. } =
            Parts::of(&self.command, &mut number);
        let variant = if kind == LOCK_ACQUIRE { WAIT_TRY } else { variant };
        let form = u64::from(kind) | u64::from(variant) << 8;
        let words = [form, argument, self.value_checksum.into()];
        let hash = ItemHash::new(Domain::Request).words(words).bytes(key).bytes(appendix).finish();
        #[expect(
            clippy::cast_possible_truncation,
            reason = "the low 32 bits suffice for a fingerprint"
        )]
        let bits = hash as u32;
        bits.max(1)
    }
}

impl<'a> EntryReader<'a> {
    /// Validates a whole entry: lengths, command types, limits and value checksums.
    pub fn open(payload: &'a [u8]) -> Result<EntryReader<'a>, EntryError> {
        let entry = EntryReader::open_header(payload)?;
        entry.check(|_| {}).map(|()| entry)
    }

    /// Like [`EntryReader::open`], but also returns the commands, so that they are decoded only
    /// once.
    pub(crate) fn decode(
        payload: &'a [u8],
    ) -> Result<(EntryReader<'a>, Vec<DecodedCommand<'a>>), EntryError> {
        let entry = EntryReader::open_header(payload)?;
        let count_max = payload.len() / COMMAND_HEADER_BYTES;
        let mut commands = Vec::with_capacity(count_max.min(entry.count as usize));
        entry.check(|decoded| commands.push(decoded))?;
        Ok((entry, commands))
    }

    /// Validates the commands in order and passes each to `take`.
    fn check(&self, mut take: impl FnMut(DecodedCommand<'a>)) -> Result<(), EntryError> {
        let mut reader = Reader::new(self.commands);
        for position in 0..self.count {
            let key_offset = self.next_key_offset(reader);
            take(check_command(&mut reader, position, key_offset)?);
        }
        match reader.remaining() {
            0 => Ok(()),
            bytes => Err(EntryError::Trailing { bytes }),
        }
    }

    /// Returns the payload offset of the key of the command at `reader`'s position.
    fn next_key_offset(&self, reader: Reader<'_>) -> usize {
        ENTRY_HEADER_BYTES + self.commands.len() - reader.remaining() + COMMAND_HEADER_BYTES
    }

    fn open_header(payload: &'a [u8]) -> Result<EntryReader<'a>, EntryError> {
        let mut reader = Reader::new(payload);
        let cut = || EntryError::Header { bytes: payload.len() };
        let version = reader.u16().ok_or_else(cut)?;
        if version != ENTRY_VERSION {
            return Err(EntryError::Version { found: version });
        }
        let level = reader.u16().ok_or_else(cut)?;
        let count = reader.u32().ok_or_else(cut)?;
        let time_ms = reader.u64().ok_or_else(cut)?;
        let commands = reader.take(reader.remaining()).unwrap_or_default();
        match (level, count) {
            (FIRST_LEVEL, 0) => Err(EntryError::Empty),
            (FIRST_LEVEL, _) | (_, 0) => Ok(EntryReader { time_ms, level, count, commands }),
            _ => Err(EntryError::Form { position: 0, kind: 0, variant: 0 }),
        }
    }

    /// Returns the leader's time when it created the entry, in milliseconds.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Returns the new feature level if the entry raises it.
    pub fn raises_to(&self) -> Option<u16> {
        (self.level > FIRST_LEVEL).then_some(self.level)
    }

    /// Returns the number of commands: at least one, or zero if the entry raises the feature level.
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Iterates over the commands in order.
    pub fn commands(&self) -> impl Iterator<Item = DecodedCommand<'a>> + use<'a> {
        let (entry, mut reader) = (*self, Reader::new(self.commands));
        let next = move |_| {
            let key_offset = entry.next_key_offset(reader);
            decode_command(&mut reader, key_offset).expect("`open` has validated every command")
        };
        (0..self.count).map(next)
    }

    /// Returns the position of the first command that cannot be applied at the first feature level.
    pub(crate) fn first_needing_history(&self) -> Option<u32> {
        let is_it = |DecodedCommand { command, user, .. }: DecodedCommand<'_>| {
            let is_harmless = matches!(
                command,
                CommandRef::Compact { .. } | CommandRef::JumpAhead { .. } | CommandRef::Expire
            );
            user != 0 || command.level() > FIRST_LEVEL && !is_harmless
        };
        let first = self.commands().position(is_it);
        first.map(length_u32)
    }

    /// Iterates over the commands of an unvalidated entry that may compare values. Stops at
    /// malformed bytes, which applying the entry will report.
    pub(crate) fn comparing(
        payload: &'a [u8],
    ) -> impl Iterator<Item = DecodedCommand<'a>> + use<'a> {
        let may_compare = |kind, variant| kind == TRANSACTION || is_value_compared(kind, variant);
        EntryReader::select(payload, may_compare)
    }

    /// Whether an entry compacts the history, and if so, whether a client requested that.
    pub fn compaction(payload: &'a [u8]) -> Option<Compaction> {
        let compactions = EntryReader::select(payload, |kind, _| kind == COMPACT);
        let kind = |decoded: DecodedCommand<'_>| {
            if decoded.command.is_leader_only() {
                Compaction::Automatic
            } else {
                Compaction::Requested
            }
        };
        compactions.map(kind).max()
    }

    /// Iterates over the key sets that an unvalidated entry deletes outside of transactions.
    /// `time_ms` is the cluster time before the entry. Stops at malformed bytes.
    pub(crate) fn delete_set(
        payload: &'a [u8],
        time_ms: u64,
    ) -> impl Iterator<Item = DeleteSet<'a>> + use<'a> {
        let removes =
            |kind, _| matches!(kind, DELETE_RANGE | EXPIRE | SESSION_CLOSE | SESSION_EXPIRE);
        let now_ms = time_ms.max(time_of(payload));
        EntryReader::select(payload, removes).filter_map(move |decoded| {
            if decoded.command == CommandRef::Expire {
                return Some(DeleteSet::expired(now_ms));
            }
            if let CommandRef::DeleteRange { start, end } = decoded.command {
                return Some(DeleteSet::Range(start, end));
            }
            let (CommandRef::SessionClose { session } | CommandRef::SessionExpire { session, .. }) =
                decoded.command
            else {
                return None;
            };
            Some(DeleteSet::of_session(session))
        })
    }

    /// Decodes only the commands whose kind and variant `is_wanted` accepts, and skips the others.
    fn select(
        payload: &'a [u8],
        is_wanted: impl Fn(u8, u8) -> bool,
    ) -> impl Iterator<Item = DecodedCommand<'a>> {
        let mut rest = EntryReader::open_header(payload).map_or(&[][..], |entry| entry.commands);
        std::iter::from_fn(move || {
            loop {
                let (kind, variant, bytes) = peek_command(rest)?;
                let (command, after) = rest.split_at_checked(bytes)?;
                rest = after;
                if is_wanted(kind, variant) {
                    return decode_command(&mut Reader::new(command), 0);
                }
            }
        })
    }
}

/// Returns the operations of an encoded command if it is a transaction.
fn operations_of(encoded_command: &[u8]) -> Option<Operations<'_>> {
    peek_command(encoded_command).filter(|(kind, ..)| *kind == TRANSACTION)?;
    Some(decode_command(&mut Reader::new(encoded_command), 0)?.operations())
}

/// Counts the less-than and greater-than comparisons of single values. Each one loads the stored
/// value, regardless of its length.
fn ordered_compares(operations: Operations<'_>) -> usize {
    let is_ordered = |condition: &ConditionRef<'_>| matches!(condition, Condition::Value { relation, .. } if relation.is_order());
    operations.conditions().filter(is_ordered).count()
}

/// The raw fields of an encoded command. Both the encoder and the decoder use this form.
struct Parts<'a> {
    kind: u8,
    variant: u8,
    argument: u64,
    key: &'a [u8],
    value: &'a [u8],
    /// The expected value of a compare-and-set, or the operations of a transaction. `argument`
    /// holds its length.
    appendix: &'a [u8],
}

const NO_PARTS: Parts<'static> =
    Parts { kind: 0, variant: 0, argument: 0, key: &[], value: &[], appendix: &[] };

impl<'a> Parts<'a> {
    /// Splits a command into raw fields. `number` is scratch space for an integer that is encoded
    /// in the value field.
    fn of(command: &CommandRef<'a>, number: &'a mut [u8; 16]) -> Parts<'a> {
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
            CommandRef::Compact { revision, by_leader } => {
                let variant = if by_leader { COMPACT_BY_LEADER } else { COMPACT_BY_CLIENT };
                Parts { kind: COMPACT, variant, argument: revision, ..NO_PARTS }
            }
            CommandRef::Expire => Parts { kind: EXPIRE, ..NO_PARTS },
            CommandRef::JumpAhead { number } => {
                Parts { kind: BUMP_REVISION, argument: number, ..NO_PARTS }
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
            CommandRef::LockAcquire { name: key, others: value, terms, wait } => {
                let variant = match wait {
                    Wait::Try => WAIT_TRY,
                    Wait::Queue => WAIT_QUEUE,
                };
                let argument = terms.to_word();
                Parts { kind: LOCK_ACQUIRE, variant, argument, key, value, ..NO_PARTS }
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
    #[inline]
    fn to_command(&self) -> Option<CommandRef<'a>> {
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
            (EXPIRE, 0) => CommandRef::Expire,
            (BUMP_REVISION, 0) => CommandRef::JumpAhead { number: argument },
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
            (LOCK_ACQUIRE, variant @ (WAIT_TRY | WAIT_QUEUE)) => {
                let wait = if variant == WAIT_TRY { Wait::Try } else { Wait::Queue };
                let terms = LockTerms::from_word(argument);
                CommandRef::LockAcquire { name: key, others: value, terms, wait }
            }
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

    /// Returns whether encoding `command` reproduces these fields, which proves that unused fields
    /// are empty.
    fn is_canonical(&self, command: &CommandRef<'a>) -> bool {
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

/// Decodes and validates the next command.
#[inline]
fn check_command<'a>(
    reader: &mut Reader<'a>,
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
    verify_value(position, parts.value, value_checksum)?;
    Ok(DecodedCommand { origin, user, credential, command, value_checksum, key_offset })
}

/// Returns the kind, variant and length of the next command.
fn peek_command(bytes: &[u8]) -> Option<(u8, u8, usize)> {
    let mut reader = Reader::new(bytes);
    let (bytes, kind, variant) = (reader.u32()? as usize, reader.u8()?, reader.u8()?);
    (bytes > 0).then_some((kind & !HAS_PRINCIPAL, variant, bytes))
}

fn is_value_compared(kind: u8, variant: u8) -> bool {
    kind == COMPARE_AND_SET && variant & EXPECT_MASK == EXPECT_VALUE
}

/// Decodes and validates a single command that [`encode_command`] has encoded, such as one
/// forwarded by a peer.
pub fn open_command(encoded: &[u8]) -> Result<DecodedCommand<'_>, EntryError> {
    let mut reader = Reader::new(encoded);
    let decoded = check_command(&mut reader, 0, 0)?;
    match reader.remaining() {
        0 => Ok(decoded),
        bytes => Err(EntryError::Trailing { bytes }),
    }
}

/// Decodes a command without validating it.
fn decode_command<'a>(reader: &mut Reader<'a>, key_offset: usize) -> Option<DecodedCommand<'a>> {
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

/// The raw fields of a command, with its origin and principal.
struct RawCommand<'a> {
    parts: Parts<'a>,
    origin: Origin,
    user: u64,
    credential: Credential,
    value_checksum: u32,
}

/// Reads the raw fields of the next command. Returns `None` if its lengths are inconsistent or its
/// padding is not zero.
#[inline]
fn decode_parts<'a>(reader: &mut Reader<'a>) -> Option<RawCommand<'a>> {
    let mut command = *reader;
    let bytes = command.u32()? as usize;
    let kind = command.u8()?;
    let (kind, has_principal) = (kind & !HAS_PRINCIPAL, kind & HAS_PRINCIPAL != 0);
    let variant = command.u8()?;
    let key_bytes = usize::from(command.u16()?);
    let value_bytes = command.u32()? as usize;
    let value_checksum = command.u32()?;
    let origin = Origin {
        session: command.u64()?,
        sequence: command.u64()?,
        lowest_unanswered: command.u64()?,
    };
    let argument = command.u64()?;
    let has_appendix = kind == TRANSACTION || is_value_compared(kind, variant);
    let appendix_bytes = if has_appendix { usize::try_from(argument).ok()? } else { 0 };
    let key = command.take(key_bytes)?;
    let value = command.take(value_bytes)?;
    let appendix = command.take(appendix_bytes)?;
    let parts = Parts { kind, variant, argument, key, value, appendix };
    let padding = parts.encoded_bytes() - COMMAND_HEADER_BYTES - key_bytes - value_bytes;
    let padding = command.take(padding - appendix_bytes)?;
    let (user, credential) =
        if has_principal { read_principal(&mut command)? } else { (0, Credential::NONE) };
    let principal_bytes = if has_principal { PRINCIPAL_BYTES } else { 0 };
    let sound =
        parts.encoded_bytes() + principal_bytes == bytes && padding.iter().all(|&byte| byte == 0);
    *reader = command;
    sound.then_some(RawCommand { parts, origin, user, credential, value_checksum })
}

/// Reads the user ID and credential that [`set_principal`] appended.
fn read_principal(command: &mut Reader<'_>) -> Option<(u64, Credential)> {
    let (user, credential) = (command.u64()?, Credential(command.u64()?));
    (user != 0).then_some((user, credential))
}

fn verify_value(position: u32, value: &[u8], stated: u32) -> Result<(), EntryError> {
    match crc32fast::hash(value) {
        found if found == stated => Ok(()),
        found => Err(EntryError::Checksum { position, stated, found }),
    }
}
