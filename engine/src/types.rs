//! Types shared between the engine and its caller. The engine does not interpret terms or payloads.

use std::fmt;

use bytes::Bytes;

use crate::keyring::WrappedKey;

use crate::format::{
    CHECKPOINT_SLOT_BYTES, CHECKPOINT_SLOTS_ALIGN_BYTES, FEATURE_TAIL, FEATURE_TOMBSTONES,
    FORMAT_VERSION, RECORD_ALIGN_BYTES, SLOT_BYTES_MAX,
};

/// One entry of the log by index and term. (0, 0) is the position before the first entry.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Position {
    /// The entry's index. Indices start at 1 and have no gaps.
    pub index: u64,
    /// The entry's term; opaque to the engine.
    pub term: u64,
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} (term {})", self.index, self.term)
    }
}

/// Raft's persistent term and vote. Repeated in the header of every log write and segment.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub struct HardState {
    /// The current term.
    pub term: u64,
    /// The node that received this node's vote in `term`; 0 if none.
    pub vote: u64,
}

/// One Raft log entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The entry's index; at least 1.
    pub index: u64,
    /// The entry's term.
    pub term: u64,
    /// Caller-defined type tag. Recovery returns the entries whose tag is
    /// [`crate::Options::marked_kind`].
    pub kind: u8,
    /// The entry's data; at most [`crate::Options::entry_bytes_max`] bytes.
    pub payload: Bytes,
}

/// An address on this node's disk: a slot (log file) and a 16-byte-aligned offset. The address is
/// meaningless on other nodes, and becomes invalid when the file is reused; see
/// [`crate::Reader::pin`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Location(u64);

impl Location {
    /// Creates the location of byte `offset` in log file `slot`.
    ///
    /// Requires: `offset` is a multiple of 16 and below the maximum file size.
    pub fn new(slot: u32, offset: u64) -> Location {
        assert!(offset.is_multiple_of(RECORD_ALIGN_BYTES as u64));
        assert!(offset < SLOT_BYTES_MAX);
        Location((u64::from(slot) << 32) | (offset / RECORD_ALIGN_BYTES as u64))
    }

    /// The number of the log file.
    pub fn slot(self) -> u32 {
        u32::try_from(self.0 >> 32).expect("fits in 32 bits")
    }

    /// The offset in the log file, in bytes.
    pub fn offset(self) -> u64 {
        (self.0 & u64::from(u32::MAX)) * RECORD_ALIGN_BYTES as u64
    }

    /// The location `bytes` further into the same log file. `bytes` must be a multiple of 16.
    #[must_use]
    pub fn plus(self, bytes: usize) -> Location {
        Location::new(self.slot(), self.offset() + bytes as u64)
    }

    /// Encodes the location as an integer for storage.
    pub fn to_u64(self) -> u64 {
        self.0
    }

    /// The inverse of [`Location::to_u64`]. Returns `None` if the offset exceeds the maximum log
    /// file size.
    pub fn from_u64(number: u64) -> Option<Location> {
        let location = Location(number);
        (location.offset() < SLOT_BYTES_MAX).then_some(location)
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "slot {:08x} at {:#x}", self.slot(), self.offset())
    }
}

/// A request to read one value. The key is stored at `location`, and the value follows it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ValueRequest {
    /// The location of the key's first byte.
    pub location: Location,
    /// The key that must be stored at `location`.
    pub key: Bytes,
    /// The length of the value.
    pub value_bytes: u32,
    /// The CRC-32 of the value.
    pub checksum: u32,
}

/// One write to the log. Its fields take effect in declaration order.
#[derive(Clone, Default, Debug)]
pub struct Append {
    /// The write's number, assigned consecutively by the caller.
    /// [`Event::Durable`](crate::Event::Durable) reports it.
    pub write: u64,
    /// The new hard state, if it changes.
    pub hard_state: Option<HardState>,
    /// Drops every entry and continues after this position. Requires a durable checkpoint there.
    pub reset: Option<Position>,
    /// Intact copies of corrupt entries ([`crate::FaultyRange`]), in any order, each with its
    /// original term and payload. Repairs do not truncate the log.
    pub repairs: Vec<Entry>,
    /// Entries with consecutive indices. If the first index is already in the log, that entry and
    /// all later ones are replaced.
    pub entries: Vec<Entry>,
}

/// The source of a checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub enum CheckpointOrigin {
    /// Taken from this node's own state.
    Local,
    /// Received from a peer as a snapshot.
    Installed,
    /// A part of an incoming snapshot, stored so that the transfer can resume after a restart.
    Part,
}

/// A durable, verified checkpoint.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct CheckpointInfo {
    /// The last entry that the checkpoint contains.
    pub at: Position,
    /// Whether the checkpoint was received from a peer.
    pub installed: bool,
    /// The log entries after this position are retained as long as the checkpoint is. The position
    /// is at or before `at`.
    pub keeps_after: Position,
    /// Size of the checkpoint's body.
    pub body_bytes: u64,
    /// Every log write (frame) up to this sequence number was durable when the checkpoint began.
    pub durable_seq: u64,
    /// Number of log files that store the checkpoint's values.
    pub slots_count: u32,
}

impl CheckpointInfo {
    /// Returns the padded size of the slot table, in bytes. The table precedes the checkpoint's
    /// body and lists the log files that store its values.
    pub(crate) fn table_bytes(&self) -> u64 {
        let bytes = u64::from(self.slots_count) * CHECKPOINT_SLOT_BYTES as u64;
        bytes.next_multiple_of(CHECKPOINT_SLOTS_ALIGN_BYTES as u64)
    }

    /// Size of the checkpoint's content: the list of referenced log files plus the body.
    pub(crate) fn stored_bytes(&self) -> u64 {
        self.table_bytes().saturating_add(self.body_bytes)
    }
}

/// The disk space level, which determines the entries that may be appended.
#[derive(Clone, Copy, Default, PartialEq, Eq, Hash, Debug)]
pub enum SpaceLevel {
    /// Free log files are ready or can be created. Any entry may be appended.
    #[default]
    Plenty,
    /// No more log files can be created. The remaining space is for entries that free space or keep
    /// the cluster running.
    Low,
    /// No more log files can be created, and the budget for space-freeing entries is spent until
    /// the next checkpoint.
    Full,
}

/// The producer of a batch of values. Such batches are written to value segments, outside the Raft
/// log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ValuesOwner {
    /// The engine's caller wrote the batch while receiving a peer's snapshot.
    Snapshot,
    /// The engine's caller wrote the batch to replace corrupt values.
    Repair,
    /// The garbage collector.
    Cleaner,
    /// The engine's caller wrote the batch to retain old data for a limited time.
    History,
    /// The engine's caller wrote the batch to replace many small values with a few large ones.
    Packing,
}

/// A token for an application state that the caller captured for a checkpoint. It lists the log
/// files (slots) that stored the state's values at that time. Created by
/// [`crate::Engine::value_slots`]. The default represents a state without values.
#[derive(Clone, Default, Debug)]
pub struct ValueSlots {
    pub(crate) slots: Vec<u32>,
    /// The capture number: counts the calls to [`crate::Engine::value_slots`] since the engine was
    /// opened. The engine uses it to tell whether this state was captured before or after a value
    /// was moved.
    pub(crate) capture_seq: u64,
}

/// The content of `META`: a data directory's identity and the application metadata.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Meta {
    /// The format version of the directory.
    pub format: u16,
    /// Random ID mixed into the header checksum of every log write, so that data from another log
    /// is rejected.
    pub log_id: u128,
    /// The node ID.
    pub node: u64,
    /// A random ID chosen when the directory is created. If the directory is wiped and recreated,
    /// the ID changes.
    pub incarnation: u128,
    /// The size of every log file, in bytes.
    pub slot_bytes: u64,
    /// A lower bound on the number of log files and tombstones, which lets recovery detect missing
    /// ones.
    pub slots_min: u32,
    /// Every log write (frame) up to this sequence number was durable when the log was last closed.
    pub closed_seq: u64,
    /// The key that encrypts all other files; `None` in a plaintext directory.
    pub data_key: Option<WrappedKey>,
    /// Application metadata; opaque to the engine and at most 64 KiB.
    pub application: Vec<u8>,
}

impl Meta {
    /// Whether the format version allows log files to be returned to the file system.
    pub(crate) fn may_have_tombstones(&self) -> bool {
        self.has_feature(FEATURE_TOMBSTONES)
    }

    /// Whether the directory has a tail file.
    pub fn has_tail_file(&self) -> bool {
        self.has_feature(FEATURE_TAIL)
    }

    /// Raises the format version, so that log files may be returned to the file system.
    pub(crate) fn allowing_tombstones(self) -> Meta {
        self.with_feature(FEATURE_TOMBSTONES, true)
    }

    pub(crate) fn has_feature(&self, feature: u16) -> bool {
        (self.format - FORMAT_VERSION) & feature != 0
    }

    /// Changes the format version, so that it states whether the directory uses `feature`.
    pub(crate) fn with_feature(self, feature: u16, is_used: bool) -> Meta {
        let others = (self.format - FORMAT_VERSION) & !feature;
        Meta { format: FORMAT_VERSION + others + if is_used { feature } else { 0 }, ..self }
    }
}

/// The identity of the node that opens a directory. `incarnation` and `log_id` are used only when
/// the directory is created.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The node ID; at least 1.
    pub node: u64,
    /// Random value for [`Meta::incarnation`].
    pub incarnation: u128,
    /// Random value for [`Meta::log_id`].
    pub log_id: u128,
}
