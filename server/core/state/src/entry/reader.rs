//! Validates entries and iterates over their commands.

use super::decoded::{DecodedCommand, check_command, decode_command};
use super::error::EntryError;
use super::layout::{
    COMPACT, DELETE_RANGE, EXPIRE, EXPIRE_BATCH, HIDE_HISTORY, LEASE_EXPIRE, LEASE_REVOKE,
    SESSION_CLOSE, SESSION_EXPIRE, TRANSACTION, is_value_compared, peek_command,
};
use super::{COMMAND_HEADER_BYTES, ENTRY_HEADER_BYTES, ENTRY_VERSION};
use crate::command::CommandRef;
use crate::level::FIRST_LEVEL;
use crate::rbac::{Permission, RESERVED_KEYS, Target, Verb};
use engine::bytes_reader::{Cursor, length_u32};
use engine::tree::preload;
use znode::{Operation, Write};

/// A fully validated entry.
#[derive(Clone, Copy, Debug)]
pub struct EntryReader<'a> {
    time_ms: u64,
    level: u16,
    count: u32,
    commands: &'a [u8],
}

/// Whether the leader or a client initiated a compaction.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Compaction {
    /// The leader enforces the retention limits.
    Automatic,
    /// A client requested compaction up to a revision, or hid the history before it.
    Requested,
}

impl<'a> EntryReader<'a> {
    /// Validates a whole entry: its header, lengths, command types, limits, transaction operations
    /// and value checksums.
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
        let mut reader = Cursor::new(self.commands);
        for position in 0..self.count {
            let key_offset = self.next_key_offset(reader);
            take(check_command(&mut reader, position, key_offset)?);
        }
        match reader.remaining() {
            0 => Ok(()),
            bytes => Err(EntryError::Trailing { bytes }),
        }
    }

    /// Returns the payload offset of the next command's key. `reader` must be at the start of that
    /// command.
    fn next_key_offset(&self, reader: Cursor<'_>) -> usize {
        ENTRY_HEADER_BYTES + self.commands.len() - reader.remaining() + COMMAND_HEADER_BYTES
    }

    fn open_header(payload: &'a [u8]) -> Result<EntryReader<'a>, EntryError> {
        let mut reader = Cursor::new(payload);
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
        let (entry, mut reader) = (*self, Cursor::new(self.commands));
        let next = move |_| {
            let key_offset = entry.next_key_offset(reader);
            decode_command(&mut reader, key_offset).expect("`open` has validated every command")
        };
        (0..self.count).map(next)
    }

    /// Returns the position of the first command that cannot be applied at [`FIRST_LEVEL`], the
    /// feature level without history or users.
    pub(crate) fn first_needing_history(&self) -> Option<u32> {
        let is_it = |DecodedCommand { command, user, .. }: DecodedCommand<'_>| {
            let is_harmless = matches!(
                command,
                CommandRef::Compact { .. } | CommandRef::JumpAhead { .. } | CommandRef::Expire
            );
            user != 0 || command.format_level() > FIRST_LEVEL && !is_harmless
        };
        let first = self.commands().position(is_it);
        first.map(length_u32)
    }

    /// Iterates over the commands that may compare values. The entry does not need to be validated:
    /// iteration stops at malformed bytes, and applying the entry reports the error.
    pub(crate) fn comparing(
        payload: &'a [u8],
    ) -> impl Iterator<Item = DecodedCommand<'a>> + use<'a> {
        let may_compare = |kind, variant| kind == TRANSACTION || is_value_compared(kind, variant);
        EntryReader::select(payload, may_compare)
    }

    /// Returns who initiated the entry's history compaction, or `None` if the entry contains no
    /// compaction. If both the leader and a client did, returns `Requested`.
    pub fn compaction(payload: &'a [u8]) -> Option<Compaction> {
        let compactions =
            EntryReader::select(payload, |kind, _| matches!(kind, COMPACT | HIDE_HISTORY));
        let kind = |decoded: DecodedCommand<'_>| {
            if decoded.command.is_leader_only() {
                Compaction::Automatic
            } else {
                Compaction::Requested
            }
        };
        compactions.map(kind).max()
    }

    /// Returns whether an entry may write a reserved key (and so change users, permissions or the
    /// marker of an import), replace the ACL of a znode, or end a token. `is_token` gets the ID of
    /// each session that ends, or `None` if keys expire. The entry does not need to be validated.
    pub fn may_change_or_revoke_access(
        payload: &'a [u8],
        is_token: impl Fn(Option<u64>) -> bool,
    ) -> bool {
        EntryReader::select(payload, |_, _| true)
            .any(|it| may_write_reserved(&it.command) || may_revoke(&it.command, &is_token))
    }

    /// Iterates over the commands that may delete many keys. The entry does not need to be
    /// validated: iteration stops at malformed bytes.
    pub(crate) fn deleting(
        payload: &'a [u8],
    ) -> impl Iterator<Item = DecodedCommand<'a>> + use<'a> {
        EntryReader::select(payload, |kind, _| {
            matches!(
                kind,
                DELETE_RANGE
                    | TRANSACTION
                    | EXPIRE
                    | EXPIRE_BATCH
                    | SESSION_CLOSE
                    | SESSION_EXPIRE
                    | LEASE_REVOKE
                    | LEASE_EXPIRE
            )
        })
    }

    /// Decodes only the commands whose kind and variant `is_wanted` accepts, and skips the others.
    fn select(
        payload: &'a [u8],
        is_wanted: impl Fn(u8, u8) -> bool,
    ) -> impl Iterator<Item = DecodedCommand<'a>> {
        const PREFETCH_DISTANCE: usize = 8;
        let mut rest = EntryReader::open_header(payload).map_or(&[][..], |entry| entry.commands);
        std::iter::from_fn(move || {
            loop {
                let (kind, variant, bytes) = peek_command(rest)?;
                let (command, after) = rest.split_at_checked(bytes)?;
                // Each command's length locates the next, so the cache misses overlap only with a
                // guess: that the following commands are as long as this one.
                after.get(PREFETCH_DISTANCE * bytes).into_iter().for_each(preload);
                rest = after;
                if is_wanted(kind, variant) {
                    return decode_command(&mut Cursor::new(command), 0);
                }
            }
        })
    }
}

fn may_write_reserved(command: &CommandRef<'_>) -> bool {
    let is_harmless = |Permission { verb, target }: &Permission<'_>| {
        let reaches = |end: Option<&[u8]>| end.is_none_or(|end| end > RESERVED_KEYS);
        let is_reserved = target.starts_from(RESERVED_KEYS)
            || matches!(*target, Target::Keys(_, end) if reaches(end));
        *verb != Verb::Write || !is_reserved
    };
    matches!(command, CommandRef::Import { .. }) || command.first_denial(is_harmless).is_some()
}

fn may_revoke(command: &CommandRef<'_>, is_token: impl Fn(Option<u64>) -> bool) -> bool {
    let sets_acl = |it: Operation<'_>| matches!(it.write, Write::SetAcl { .. } | Write::Put { .. });
    if let CommandRef::SessionClose { session } | CommandRef::SessionExpire { session, .. } =
        command
    {
        is_token(Some(*session))
    } else if matches!(command, CommandRef::Expire | CommandRef::ExpireBatch { .. }) {
        is_token(None)
    } else {
        command.to_tree().is_some_and(|it| it.operations().any(sets_acl))
    }
}

/// Returns the leader's time in an entry's header, in milliseconds, or 0 if the header is invalid.
pub fn time_of(payload: &[u8]) -> u64 {
    EntryReader::open_header(payload).map_or(0, |entry| entry.time_ms)
}
