//! The commands that clients and the leader submit to the state machine, and their limits.

use bytes::Bytes;
use protocol::{ImportStep, LOCK_DELAY_MS_MAX, LOCK_SET_MAX, LockMode};

use crate::lease::{LEASE_TTL_S_MAX, LeaseCommand};
use crate::level::{
    APPEND_LEVEL, EXPIRY_BATCH_LEVEL, FEED_LEVEL, FIRST_LEVEL, HISTORY_LEVEL, LEASE_LEVEL,
    RELEASE_0_2_LEVEL, TREE_LEVEL,
};
pub use crate::limits::{
    COMMAND_ALIGN_BYTES, CONSUMER_NAME_BYTES_MAX, KEY_BYTES_MAX, SESSION_TTL_MS_MAX,
    SESSION_TTL_MS_MIN, SESSION_WINDOW, VALUE_BYTES_MAX,
};
use crate::metadata::{METADATA_BYTES_MAX, MetadataChange, MetadataKey};
use crate::operation::{OPERATION_HEADER_BYTES, Operations};

/// The highest value to which a [revision bump](Command::JumpAhead) may raise the counters.
/// Counters that start there cannot overflow in practice.
pub const NUMBER_MAX: u64 = 1 << 62;

/// Identifies a request by its session and sequence number.
///
/// A command with a session is executed at most once: a retry with the same sequence number
/// receives the cached response.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Origin {
    /// The session ID, or 0 for none. Without a session, the sequence number is only echoed in the
    /// outcome.
    pub session: u64,
    /// The sequence number of the request within its session, starting at 1.
    pub sequence: u64,
    /// The lowest sequence number that the client still awaits a response for; at most `sequence`.
    /// For all lower numbers, the state machine discards cached responses and withdraws queued lock
    /// acquisitions.
    pub lowest_unanswered: u64,
}

impl Origin {
    /// No session. Such a command is not deduplicated, so it must never be retried.
    pub const NONE: Origin = Origin { session: 0, sequence: 0, lowest_unanswered: 0 };
}

/// The precondition of a compare-and-set.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Expect<B = Bytes> {
    /// The key does not exist.
    Absent,
    /// The key exists and has exactly this value.
    Value(B),
    /// The key's `mod_revision` equals this revision; 0 means that the key does not exist.
    Revision(u64),
}

/// One of the two parts of the history, which are compacted separately.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HistoryPart {
    /// The changes in memory, which serve reads at past revisions and all watches.
    Window,
    /// The changes on disk, which serve watches without previous values.
    Feed,
}

/// What a lock acquisition does if the lock is not available.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Fail immediately with [`NotAcquired`](super::Outcome::NotAcquired).
    Try,
    /// Wait in the lock's queue until the acquire is granted or cancelled, or its session ends.
    Queue,
}

/// The options of a lock acquisition: its mode and its lock delay, the period for which the lock
/// stays unavailable after the holder's session expires.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LockTerms {
    /// The lock mode: exclusive, shared or semaphore.
    pub mode: LockMode,
    /// The lock delay: how long the lock stays unavailable after the holder's session expires, in
    /// milliseconds.
    pub delay_ms: u32,
}

impl LockTerms {
    /// An exclusive lock without a lock delay. Encodes as 0.
    pub const PLAIN: LockTerms = LockTerms { mode: LockMode::Exclusive, delay_ms: 0 };

    /// Encodes the lock mode and lock delay as one word, for entries, snapshots and hashes.
    pub(crate) fn to_word(self) -> u64 {
        u64::from(self.mode.to_word()) | u64::from(self.delay_ms) << 32
    }

    /// The inverse of [`LockTerms::to_word`].
    pub(crate) fn from_word(word: u64) -> LockTerms {
        let [a, b, c, d, delay @ ..] = word.to_le_bytes();
        let mode = LockMode::from_word(u32::from_le_bytes([a, b, c, d]));
        LockTerms { mode, delay_ms: u32::from_le_bytes(delay) }
    }

    pub(crate) fn is_valid(self) -> bool {
        self.mode.is_valid() && self.delay_ms <= LOCK_DELAY_MS_MAX
    }
}

/// The lock names in one acquire request, in ascending order. Each name in `others` has a `u16`
/// length prefix.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LockNames<'a> {
    pub(crate) first: &'a [u8],
    pub(crate) others: &'a [u8],
}

impl<'a> LockNames<'a> {
    /// Iterates over the names. Stops early if `others` is malformed.
    pub(crate) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = self.others;
        let others = std::iter::from_fn(move || {
            let (length, after) = rest.split_first_chunk()?;
            let (name, after) = after.split_at_checked(u16::from_le_bytes(*length).into())?;
            rest = after;
            Some(name)
        });
        std::iter::once(self.first).chain(others)
    }

    fn is_valid(self) -> bool {
        if self.others.is_empty() {
            return (1..=KEY_BYTES_MAX).contains(&self.first.len());
        }
        let others = self.iter().skip(1);
        others.map(|name| 2 + name.len()).sum::<usize>() == self.others.len()
            && self.iter().all(|name| (1..=KEY_BYTES_MAX).contains(&name.len()))
            && self.iter().is_sorted_by(|name, next| name < next)
            && self.iter().count() <= LOCK_SET_MAX
    }
}

/// Encodes the additional lock names of a multi-lock acquire.
///
/// Requires: the names are in ascending order and within the length limit.
pub fn encode_lock_names<'a>(others: impl IntoIterator<Item = &'a [u8]>) -> Bytes {
    let mut bytes = Vec::new();
    for name in others {
        let length = u16::try_from(name.len()).expect("a validated name is at most 4 KiB");
        bytes.extend_from_slice(&length.to_le_bytes());
        bytes.extend_from_slice(name);
    }
    bytes.into()
}

/// A request to the state machine from a client or the leader. `Command` owns its bytes;
/// [`CommandRef`] borrows them from an entry or a request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Command<B = Bytes> {
    /// Sets a key.
    Put {
        /// The key, 1 to [`KEY_BYTES_MAX`] bytes.
        key: B,
        /// The new value, at most [`VALUE_BYTES_MAX`] bytes.
        value: B,
    },
    /// Deletes a key.
    Delete {
        /// The key, 1 to [`KEY_BYTES_MAX`] bytes.
        key: B,
    },
    /// Deletes all keys in a range.
    DeleteRange {
        /// The inclusive start of the range; empty to start at the first key.
        start: B,
        /// The exclusive end of the range; `None` is unbounded.
        end: Option<B>,
    },
    /// Sets or deletes a key if a precondition holds.
    CompareAndSet {
        /// The key, 1 to [`KEY_BYTES_MAX`] bytes.
        key: B,
        /// The precondition on the key.
        expect: Expect<B>,
        /// The new value, or `None` to delete the key.
        value: Option<B>,
    },
    /// Executes operations atomically. Requires [`HISTORY_LEVEL`].
    Transaction {
        /// The operations, encoded by [`encode_operations`](super::encode_operations).
        operations: B,
    },
    /// Discards the history before a revision.
    Compact {
        /// The oldest revision that stays readable.
        revision: u64,
        /// Whether the leader sent this command to enforce the retention limits. Below level 13,
        /// only the leader may name the next revision, which keeps just the current versions.
        by_leader: bool,
    },
    /// Discards the changes before a revision from one part of the history. Only the leader issues
    /// this command. Requires [`FEED_LEVEL`].
    CompactPart {
        /// The part that is compacted.
        part: HistoryPart,
        /// The oldest revision that stays in that part; at most the current revision plus one.
        revision: u64,
    },
    /// Hides the history before a revision from etcd clients. Other readers can still read that
    /// history until the leader compacts it. Requires [`LEASE_LEVEL`].
    HideHistory {
        /// The oldest revision that stays visible. Must be higher than the revision of every
        /// earlier `HideHistory` command.
        revision: u64,
    },
    /// Raises the revision, fencing token and session ID counters, so that all new values are above
    /// `number`. The state must have no keys or locks. Earlier revisions become unreadable.
    JumpAhead {
        /// The value to which the revision, fencing token and session ID counters are raised, at
        /// most [`NUMBER_MAX`].
        number: u64,
    },
    /// Applies one batch of an import, which stores keys with given revisions. Earlier revisions
    /// become unreadable. Requires [`LEASE_LEVEL`].
    Import {
        /// The random number that identifies the import.
        import: u64,
        /// The number of the batch within the import.
        sequence: u64,
        /// Whether the batch starts or continues the import.
        step: ImportStep,
        /// The changes, encoded by [`encode_import_changes`](super::encode_import_changes).
        changes: B,
    },
    /// Commits the offset of a change feed consumer. Compaction retains the consumer's unread
    /// changes, within limits.
    KeepPlace {
        /// The consumer's name, 1 to [`CONSUMER_NAME_BYTES_MAX`] bytes.
        reader: B,
        /// The last revision that the consumer has read completely; 0 deletes the consumer.
        revision: u64,
    },
    /// Deletes the keys whose TTL has expired by the entry's timestamp, and ends the lock delays
    /// that are due. Only the leader sends this command.
    Expire,
    /// Like [`Command::Expire`], but deletes only the first `keys_max` expired keys, ordered by
    /// expiry time and then by key. Requires [`EXPIRY_BATCH_LEVEL`].
    ExpireBatch {
        /// The maximum number of keys to delete.
        keys_max: u64,
    },
    /// Opens a session. If an earlier attempt with the same nonce has opened a session that is
    /// still live, returns that session instead.
    SessionOpen {
        /// The requested TTL in milliseconds. The outcome reports the effective TTL.
        ttl_ms: u64,
        /// A random number that the client chooses for this session and reuses in retries.
        nonce: u128,
        /// A human-readable label of at most [`KEY_BYTES_MAX`] bytes; may be empty.
        label: B,
    },
    /// Closes a session at its owner's request.
    SessionClose {
        /// The ID of the session to close.
        session: u64,
    },
    /// Expires a session whose deadline has passed. Only the leader sends it.
    SessionExpire {
        /// The ID of the session to expire.
        session: u64,
        /// The session's generation when its deadline passed. A retried open increments the
        /// generation, and the command does nothing if the generation has changed.
        generation: u64,
    },
    /// Grants, renews or ends a lease. Requires [`LEASE_LEVEL`].
    Lease(LeaseCommand),
    /// Acquires one or more locks. The acquire is identified by its session and sequence number.
    /// Locks are not reentrant: two acquires of the same session also exclude each other.
    LockAcquire {
        /// The lock's name, 1 to [`KEY_BYTES_MAX`] bytes.
        name: B,
        /// Additional locks to acquire atomically, encoded by [`encode_lock_names`].
        others: B,
        /// The mode and the lock delay.
        terms: LockTerms,
        /// Whether to wait if the lock is not available.
        wait: Wait,
    },
    /// Releases a lock that the sender's session holds.
    LockRelease {
        /// The lock's name, 1 to [`KEY_BYTES_MAX`] bytes.
        name: B,
        /// The fencing token of the grant to release.
        token: u64,
    },
    /// Forcibly releases a grant, regardless of which session holds it.
    LockRevoke {
        /// The lock's name, 1 to [`KEY_BYTES_MAX`] bytes.
        name: B,
        /// The fencing token of the grant to revoke.
        token: u64,
    },
    /// Withdraws a queued acquire. Only the leader sends it.
    LockCancel {
        /// The lock's name, 1 to [`KEY_BYTES_MAX`] bytes.
        name: B,
        /// The session of the queued acquire.
        session: u64,
        /// The sequence number of the queued acquire.
        sequence: u64,
    },
    /// Changes a record of the cluster [metadata](crate::Metadata). Requires the
    /// [level](crate::MetadataKind::level) of the record's kind.
    SetMetadata {
        /// The record to change.
        key: MetadataKey,
        /// The change, with a value of at most [`METADATA_BYTES_MAX`] bytes.
        change: MetadataChange<B>,
        /// Whether a node sent this command on its own behalf, in which case no permission is
        /// checked.
        by_node: bool,
    },
    /// Changes the znode tree, or opens or resumes a ZooKeeper session. Requires [`TREE_LEVEL`].
    Tree {
        /// An encoded [`znode::Command`].
        command: B,
    },
}

/// An [`Expect`] that borrows its value.
pub type ExpectRef<'a> = Expect<&'a [u8]>;

/// A [`Command`] that borrows its bytes, so that an entry decodes without copying.
pub type CommandRef<'a> = Command<&'a [u8]>;

/// A command violates a limit. This is a client error, and the command was not executed.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CommandError {
    /// A key or name is empty.
    #[error("the {what} is empty; it must have at least one byte")]
    Empty {
        /// The name of the empty field.
        what: &'static str,
    },
    /// A field exceeds its length limit.
    #[error("the {what} has {bytes} bytes, more than the limit of {max}")]
    TooLong {
        /// The name of the field.
        what: &'static str,
        /// The length of the field, in bytes.
        bytes: usize,
        /// The maximum length, in bytes.
        max: usize,
    },
    /// A number exceeds its limit.
    #[error("the number {number} is above the limit of {max}")]
    TooHigh {
        /// The rejected number.
        number: u64,
        /// The maximum allowed.
        max: u64,
    },
    /// The lock names of an acquire are unsorted, duplicated, too many or of invalid length, or its
    /// mode or lock delay is out of range.
    #[error(
        "the lock names of an acquire request are not sorted and unique, or the request exceeds a \
         limit"
    )]
    LockTerms,
    /// A lock command has no session.
    #[error("locks require a session; open one and send the command in it")]
    SessionRequired,
}

impl Command {
    /// Creates a command that acquires one exclusive lock without a lock delay.
    pub fn acquire(name: Bytes, wait: Wait) -> Command {
        Command::LockAcquire { name, others: Bytes::new(), terms: LockTerms::PLAIN, wait }
    }

    /// Borrows the command.
    pub fn to_ref(&self) -> CommandRef<'_> {
        match self {
            Command::Put { key, value } => CommandRef::Put { key, value },
            Command::Delete { key } => CommandRef::Delete { key },
            Command::DeleteRange { start, end } => {
                CommandRef::DeleteRange { start, end: end.as_deref() }
            }
            Command::CompareAndSet { key, expect, value } => {
                let expect = match expect {
                    Expect::Absent => ExpectRef::Absent,
                    Expect::Value(bytes) => ExpectRef::Value(bytes),
                    Expect::Revision(revision) => ExpectRef::Revision(*revision),
                };
                CommandRef::CompareAndSet { key, expect, value: value.as_deref() }
            }
            Command::Transaction { operations } => CommandRef::Transaction { operations },
            Command::Compact { revision, by_leader } => {
                CommandRef::Compact { revision: *revision, by_leader: *by_leader }
            }
            Command::CompactPart { part, revision } => {
                CommandRef::CompactPart { part: *part, revision: *revision }
            }
            Command::HideHistory { revision } => CommandRef::HideHistory { revision: *revision },
            Command::JumpAhead { number } => CommandRef::JumpAhead { number: *number },
            Command::Import { import, sequence, step, changes } => {
                CommandRef::Import { import: *import, sequence: *sequence, step: *step, changes }
            }
            Command::KeepPlace { reader, revision } => {
                CommandRef::KeepPlace { reader, revision: *revision }
            }
            Command::Expire => CommandRef::Expire,
            Command::ExpireBatch { keys_max } => CommandRef::ExpireBatch { keys_max: *keys_max },
            Command::SessionOpen { ttl_ms, nonce, label } => {
                CommandRef::SessionOpen { ttl_ms: *ttl_ms, nonce: *nonce, label }
            }
            Command::SessionClose { session } => CommandRef::SessionClose { session: *session },
            Command::SessionExpire { session, generation } => {
                CommandRef::SessionExpire { session: *session, generation: *generation }
            }
            Command::Lease(command) => CommandRef::Lease(*command),
            Command::Tree { command } => CommandRef::Tree { command },
            Command::LockAcquire { name, others, terms, wait } => {
                CommandRef::LockAcquire { name, others, terms: *terms, wait: *wait }
            }
            Command::SetMetadata { key, change, by_node } => {
                CommandRef::SetMetadata { key: *key, change: change.to_ref(), by_node: *by_node }
            }
            Command::LockRevoke { name, token } => CommandRef::LockRevoke { name, token: *token },
            Command::LockRelease { name, token } => CommandRef::LockRelease { name, token: *token },
            Command::LockCancel { name, session, sequence } => {
                CommandRef::LockCancel { name, session: *session, sequence: *sequence }
            }
        }
    }

    /// Checks the command's limits. Call this on every client command before encoding it, because
    /// one invalid command makes its whole entry invalid.
    pub fn check(&self, origin: Origin) -> Result<(), CommandError> {
        self.to_ref().check(origin)
    }
}

impl<'a> CommandRef<'a> {
    /// For a single-key write, returns the key and the new value, which is `None` for a delete.
    pub fn change(&self) -> Option<(&'a [u8], Option<&'a [u8]>)> {
        match *self {
            CommandRef::Put { key, value } => Some((key, Some(value))),
            CommandRef::Delete { key } => Some((key, None)),
            CommandRef::CompareAndSet { key, value, .. } => Some((key, value)),
            CommandRef::DeleteRange { .. }
            | CommandRef::Transaction { .. }
            | CommandRef::Compact { .. }
            | CommandRef::CompactPart { .. }
            | CommandRef::HideHistory { .. }
            | CommandRef::JumpAhead { .. }
            | CommandRef::Import { .. }
            | CommandRef::KeepPlace { .. }
            | CommandRef::Expire
            | CommandRef::ExpireBatch { .. }
            | CommandRef::SessionOpen { .. }
            | CommandRef::SessionClose { .. }
            | CommandRef::Lease(_)
            | CommandRef::SessionExpire { .. }
            | CommandRef::LockAcquire { .. }
            | CommandRef::LockRelease { .. }
            | CommandRef::LockRevoke { .. }
            | CommandRef::SetMetadata { .. }
            | CommandRef::Tree { .. }
            | CommandRef::LockCancel { .. } => None,
        }
    }

    /// Decodes the command if it is a [`Command::Tree`].
    pub fn to_tree(&self) -> Option<znode::Command<'a>> {
        let CommandRef::Tree { command } = *self else { return None };
        znode::Command::decode(command)
    }

    /// Returns the minimum cluster feature level at which this command may be written to the log. A
    /// feature level is a format version that all members support.
    pub fn level(&self) -> u16 {
        // A cluster that can still roll back must not store a record that earlier releases lack.
        if self.stores_new_record() { RELEASE_0_2_LEVEL } else { self.format_level() }
    }

    /// Returns the minimum feature level at which an entry with this command is valid. Unlike
    /// [`CommandRef::level`], it ignores the meaning of keys, which earlier leaders did not check.
    pub(crate) fn format_level(&self) -> u16 {
        match self {
            CommandRef::LockAcquire { others, terms, .. }
                if !others.is_empty() || *terms != LockTerms::PLAIN =>
            {
                HISTORY_LEVEL
            }
            CommandRef::Put { .. }
            | CommandRef::Delete { .. }
            | CommandRef::DeleteRange { .. }
            | CommandRef::CompareAndSet { .. }
            | CommandRef::SessionOpen { .. }
            | CommandRef::SessionClose { .. }
            | CommandRef::SessionExpire { .. }
            | CommandRef::LockAcquire { .. }
            | CommandRef::LockRelease { .. }
            | CommandRef::LockCancel { .. } => FIRST_LEVEL,
            CommandRef::Transaction { operations } => Operations::new(operations, 0).level(),
            CommandRef::CompactPart { .. } => FEED_LEVEL,
            CommandRef::Compact { .. }
            | CommandRef::JumpAhead { .. }
            | CommandRef::KeepPlace { .. }
            | CommandRef::Expire
            | CommandRef::LockRevoke { .. } => HISTORY_LEVEL,
            CommandRef::HideHistory { .. } | CommandRef::Import { .. } | CommandRef::Lease(_) => {
                LEASE_LEVEL
            }
            CommandRef::SetMetadata { key, .. } => key.kind.level(),
            CommandRef::ExpireBatch { .. } => EXPIRY_BATCH_LEVEL,
            CommandRef::Tree { .. } => TREE_LEVEL,
        }
    }

    /// Returns whether a retry of this command in a session gets the cached response instead of
    /// being executed again.
    pub(crate) fn is_deduplicated(&self) -> bool {
        matches!(
            self,
            CommandRef::Put { .. }
                | CommandRef::Delete { .. }
                | CommandRef::DeleteRange { .. }
                | CommandRef::CompareAndSet { .. }
                | CommandRef::Transaction { .. }
                | CommandRef::LockAcquire { .. }
                | CommandRef::LockRelease { .. }
        )
    }

    /// Returns whether only the leader or another node issues this command, never a client.
    pub(crate) fn is_leader_only(&self) -> bool {
        if let CommandRef::Transaction { operations } = self {
            let first = Operations::new(operations, 0).log_operations().next();
            return first.is_some_and(|it| it.opcode.is_upkeep());
        }
        matches!(
            self,
            CommandRef::Compact { by_leader: true, .. }
                | CommandRef::CompactPart { .. }
                | CommandRef::Expire
                | CommandRef::ExpireBatch { .. }
                | CommandRef::Lease(LeaseCommand::Expire { .. })
                | CommandRef::SessionExpire { .. }
                | CommandRef::LockCancel { .. }
                | CommandRef::SetMetadata { by_node: true, .. }
        )
    }

    /// See [`Command::check`].
    pub fn check(&self, origin: Origin) -> Result<(), CommandError> {
        match *self {
            CommandRef::Put { key, value } => {
                check_name("key", key)?;
                at_most("value", value, VALUE_BYTES_MAX)
            }
            CommandRef::Delete { key } => check_name("key", key),
            CommandRef::DeleteRange { start, end } => {
                at_most("start of the range", start, KEY_BYTES_MAX)?;
                at_most("end of the range", end.unwrap_or_default(), KEY_BYTES_MAX)
            }
            CommandRef::CompareAndSet { key, expect, value } => {
                check_name("key", key)?;
                if let ExpectRef::Value(expected) = expect {
                    at_most("expected value", expected, VALUE_BYTES_MAX)?;
                }
                at_most("value", value.unwrap_or_default(), VALUE_BYTES_MAX)
            }
            CommandRef::JumpAhead { number } if number > NUMBER_MAX => {
                Err(CommandError::TooHigh { number, max: NUMBER_MAX })
            }
            CommandRef::Lease(LeaseCommand::Grant { ttl_s, .. }) if ttl_s > LEASE_TTL_S_MAX => {
                Err(CommandError::TooHigh { number: ttl_s, max: LEASE_TTL_S_MAX })
            }
            CommandRef::KeepPlace { reader, .. } => {
                check_name("reader name", reader)?;
                at_most("reader name", reader, CONSUMER_NAME_BYTES_MAX)
            }
            CommandRef::SetMetadata { change, .. } => {
                at_most("metadata value", change.value(), METADATA_BYTES_MAX)
            }
            // The limit leaves room for the largest key and value, with their header and padding.
            CommandRef::Import { changes, .. } => {
                at_most("import batch", changes, VALUE_BYTES_MAX + 2 * KEY_BYTES_MAX)
            }
            CommandRef::Tree { command } => {
                at_most("request", command, VALUE_BYTES_MAX + 2 * KEY_BYTES_MAX)
            }
            CommandRef::SessionOpen { label, .. } => at_most("label", label, KEY_BYTES_MAX),
            // Check only the total size of a transaction here. The entry decoder validates the
            // individual operations.
            CommandRef::Transaction { operations } => {
                // A record of the largest size also needs room for its header and its key.
                let is_large_append = operations.len() > VALUE_BYTES_MAX
                    && Operations::new(operations, 0).level() >= APPEND_LEVEL;
                let room = if is_large_append { OPERATION_HEADER_BYTES + KEY_BYTES_MAX } else { 0 };
                at_most("transaction", operations, VALUE_BYTES_MAX + room)
            }
            CommandRef::Compact { .. }
            | CommandRef::CompactPart { .. }
            | CommandRef::HideHistory { .. }
            | CommandRef::JumpAhead { .. }
            | CommandRef::Expire
            | CommandRef::ExpireBatch { .. }
            | CommandRef::SessionClose { .. }
            | CommandRef::Lease(_)
            | CommandRef::SessionExpire { .. } => Ok(()),
            CommandRef::LockAcquire { .. } | CommandRef::LockRelease { .. }
                if origin.session == 0 =>
            {
                Err(CommandError::SessionRequired)
            }
            CommandRef::LockAcquire { name, others, terms, .. } => {
                check_name("lock name", name)?;
                let is_valid = LockNames { first: name, others }.is_valid() && terms.is_valid();
                if is_valid { Ok(()) } else { Err(CommandError::LockTerms) }
            }
            CommandRef::LockRelease { name, .. }
            | CommandRef::LockRevoke { name, .. }
            | CommandRef::LockCancel { name, .. } => check_name("lock name", name),
        }
    }
}

fn check_name(what: &'static str, name: &[u8]) -> Result<(), CommandError> {
    if name.is_empty() {
        return Err(CommandError::Empty { what });
    }
    at_most(what, name, KEY_BYTES_MAX)
}

fn at_most(what: &'static str, part: &[u8], max: usize) -> Result<(), CommandError> {
    if part.len() > max {
        return Err(CommandError::TooLong { what, bytes: part.len(), max });
    }
    Ok(())
}
