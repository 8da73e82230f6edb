//! Errors of opening a directory, the running log, reads and checkpoints. Each variant documents
//! how the caller should react.

use std::io;
use std::sync::Arc;

use thiserror::Error;

use crate::damage::{Check, Damage, FaultyRange};
use crate::format::{FORMAT_VERSION, FORMAT_VERSION_MAX, META_PATH, TAIL_PATH};
use crate::keyring::KeyMismatch;
use crate::types::{Location, Position};

/// Why a data directory could not be opened. Nothing in it has been deleted. The caller should
/// report the error and exit.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The caller passed invalid options.
    #[error("invalid options: {what}")]
    Options {
        /// The invalid option and its allowed range.
        what: String,
    },
    /// An I/O operation failed.
    #[error("{what}: {source}")]
    Io {
        /// The operation and its file.
        what: String,
        /// The underlying I/O error.
        #[source]
        source: Arc<io::Error>,
    },
    /// Another process has locked the directory.
    #[error(
        "{dir} is in use by another process{holder}; stop that process or choose another directory"
    )]
    Locked {
        /// Path of the data directory.
        dir: String,
        /// " (pid N)" if the lock file names the holder.
        holder: String,
    },
    /// The directory has log or checkpoint files but no `META` file.
    #[error(
        "{dir} contains {found} but no META file, so it is not a complete data directory; restore \
         META or use an empty directory"
    )]
    MetaMissing {
        /// Path of the data directory.
        dir: String,
        /// One of the log or checkpoint files that were found.
        found: String,
    },
    /// Both copies of the metadata in the `META` file are corrupt.
    #[error(
        "{dir}/META fails its {check} check, and so does its second copy, so the owner of this \
         directory is unknown; start the node with --join and an empty directory and run \
         `holdfast member replace ID`, or restore a copy of META"
    )]
    MetaDamaged {
        /// Path of the data directory.
        dir: String,
        /// The check that failed.
        check: Check,
    },
    /// `META` was written by another application or in another format version.
    #[error(
        "{dir}/META is not in format version {FORMAT_VERSION} to \
         {FORMAT_VERSION_MAX}, which this release requires; use the release that \
         wrote it, or an empty directory"
    )]
    MetaForeign {
        /// Path of the data directory.
        dir: String,
    },
    /// The keyring is missing or wrong, or was given for a plaintext directory.
    #[error("{dir} {mismatch}")]
    Key {
        /// Path of the data directory.
        dir: String,
        /// How the keyring and the directory disagree.
        mismatch: KeyMismatch,
    },
    /// The directory belongs to another node.
    #[error(
        "{dir} belongs to node {found}, but this is node {expected}; check the node ID and the \
         data directory"
    )]
    WrongNode {
        /// Path of the data directory.
        dir: String,
        /// The node ID in `META`.
        found: u64,
        /// The ID of the node that is opening the directory.
        expected: u64,
    },
    /// The configured log file size differs from the one that the directory was created with.
    #[error(
        "{dir} was created with log files of {found} bytes, not {expected}; open it with the \
         original size"
    )]
    WrongSlotBytes {
        /// Path of the data directory.
        dir: String,
        /// The log file size recorded in `META`, in bytes.
        found: u64,
        /// The configured log file size, in bytes.
        expected: u64,
    },
    /// A log file (slot) is missing. `META`, a higher-numbered log file or a checkpoint shows that
    /// the file once existed.
    #[error(
        "{dir}/seg/{slot:08x}.seg is missing, and no {slot:08x}.del marks it as deleted; restore \
         the file or rebuild this node from its peers"
    )]
    SlotMissing {
        /// Path of the data directory.
        dir: String,
        /// The number of the missing log file.
        slot: u32,
    },
    /// The tail file is missing, or has no valid record.
    #[error(
        "{dir}/{TAIL_PATH} is missing or corrupt (it fails its {check} check), so the newest \
         writes may be lost; restore the file or rebuild this node from its peers"
    )]
    TailLost {
        /// Path of the data directory.
        dir: String,
        /// The check that failed.
        check: Check,
    },
    /// A slot file was truncated or extended externally.
    #[error(
        "{dir}/seg/{slot:08x}.seg is {found} bytes long instead of {expected}; restore it or rebuild this node from its peers"
    )]
    SlotLength {
        /// Path of the data directory.
        dir: String,
        /// The number of the log file with the wrong length.
        slot: u32,
        /// The file's length in bytes.
        found: u64,
        /// The size of every log file in this directory, in bytes.
        expected: u64,
    },
    /// Log data is corrupt, and other data on disk proves that it had been durable.
    #[error(
        "the log in {dir} is corrupt: {damage}; keep the directory and rebuild this node from its \
         peers"
    )]
    Damaged {
        /// Path of the data directory.
        dir: String,
        /// The location and kind of the corruption.
        damage: Box<Damage>,
    },
    /// A log segment is missing, although the next segment's header refers to it.
    #[error(
        "the log in {dir} is corrupt: segment {number}, the predecessor of segment {successor}, \
         is missing and may contain entries after {log_start}; keep the directory and rebuild \
         this node from its peers"
    )]
    SegmentMissing {
        /// Path of the data directory.
        dir: String,
        /// The number of the missing segment.
        number: u64,
        /// The segment whose header refers to the missing one.
        successor: u64,
        /// The log start. Entries up to this position are not needed.
        log_start: Position,
    },
    /// The device failed to read bytes that recovery needs. A retry may succeed.
    #[error(
        "{path} in {dir} cannot be read at byte {offset}, so its contents are unknown; try again, \
         or {}",
        recovery_advice(.path)
    )]
    Unreadable {
        /// Path of the data directory.
        dir: String,
        /// The unreadable file, relative to the directory.
        path: String,
        /// The first byte that cannot be read.
        offset: u64,
    },
    /// A log file returns different bytes each time it is read, and no version passes verification.
    /// Its content is therefore unknown. Nothing was truncated, and a retry may succeed.
    #[error(
        "seg/{slot:08x}.seg in {dir} returns different data on repeated reads at byte {offset}, \
         so its contents are unknown; try again, or rebuild this node from its peers on another \
         device"
    )]
    Unsteady {
        /// Path of the data directory.
        dir: String,
        /// The number of the log file whose reads are inconsistent.
        slot: u32,
        /// Offset of the affected frame, or 0 for the segment header.
        offset: u64,
    },
    /// The headers of two log files have the same segment number.
    #[error(
        "the log in {dir} is corrupt: seg/{first:08x}.seg and seg/{second:08x}.seg both claim to \
         be segment {number}; keep the directory and rebuild this node from its peers"
    )]
    SegmentTwice {
        /// Path of the data directory.
        dir: String,
        /// The duplicated segment number.
        number: u64,
        /// The first log file with the duplicated segment number.
        first: u32,
        /// The second log file with the duplicated segment number.
        second: u32,
    },
    /// Entries are missing between the newest valid checkpoint and the start of the log.
    #[error(
        "the log in {dir} starts after entry {log_start}, but the newest valid checkpoint ends at \
         entry {checkpoint}; keep the directory and rebuild this node from its peers"
    )]
    Gap {
        /// Path of the data directory.
        dir: String,
        /// Index of the entry before the first stored one.
        log_start: u64,
        /// Index of the newest valid checkpoint; 0 if there is none.
        checkpoint: u64,
    },
    /// The log ends before the position of a local checkpoint.
    #[error(
        "the log in {dir} ends at entry {last}, before the checkpoint at {checkpoint} that was made from it; keep the directory and rebuild this node from its peers"
    )]
    Short {
        /// Path of the data directory.
        dir: String,
        /// Index of the log's last entry.
        last: u64,
        /// Index of the checkpoint's last entry.
        checkpoint: u64,
    },
    /// A checkpoint is corrupt, and the log ends before its index.
    #[error(
        "{dir}/ckpt/{index:016x}.ckpt fails its {check} check, and the log ends before that \
         checkpoint, at entry {last}; keep the directory and rebuild this node from its peers"
    )]
    CheckpointLost {
        /// Path of the data directory.
        dir: String,
        /// The checkpoint's index.
        index: u64,
        /// The check that failed.
        check: Check,
        /// Index of the log's last entry.
        last: u64,
    },
    /// A checkpoint failed verification while being loaded, or the caller's callback rejected its
    /// content.
    #[error("{dir}/ckpt/{index:016x}.ckpt: {what}")]
    CheckpointUnusable {
        /// Path of the data directory.
        dir: String,
        /// The checkpoint's index.
        index: u64,
        /// Why the checkpoint is unusable.
        what: String,
    },
    /// The file system has no space for the first log file of a new directory.
    #[error("no space for the initial log files in {dir}; free at least {bytes} bytes: {source}")]
    NoSpace {
        /// Path of the data directory.
        dir: String,
        /// The space needed, in bytes.
        bytes: u64,
        /// The underlying I/O error.
        #[source]
        source: Arc<io::Error>,
    },
}

/// Returns the operator advice for the unreadable file at `path`. Rebuilding a node from its peers
/// needs the identity stored in `META`. If `META` is the unreadable file, the member must be
/// replaced instead.
fn recovery_advice(path: &str) -> &'static str {
    if path == META_PATH {
        "start the node with --join and an empty directory and run `holdfast member replace ID`"
    } else {
        "rebuild this node from its peers"
    }
}

/// Returns the operator advice for an I/O error that has halted the engine.
fn remedy(error: &io::Error) -> &'static str {
    use io::ErrorKind::{
        NotFound, PermissionDenied, QuotaExceeded, ReadOnlyFilesystem, StorageFull,
    };
    let remedies = [
        (
            StorageFull,
            "free space on the file system, for example by deleting a copy or a snapshot",
        ),
        (QuotaExceeded, "raise the quota, or free space within it"),
        (ReadOnlyFilesystem, "the file system has failed or was remounted; read the kernel log"),
        (NotFound, "restore the files of the data directory, which were deleted or moved"),
        (PermissionDenied, "restore the owner and the permissions of the data directory"),
    ];
    let found = remedies.into_iter().find(|(kind, _)| *kind == error.kind());
    found.map_or("repair or replace the disk (read the kernel log for the cause)", |(_, remedy)| {
        remedy
    })
}

/// An error of the running engine. After [`EngineError::Io`] the engine has halted: pending writes
/// have an unknown outcome, nothing more is acknowledged, and every later call returns the same
/// error. The caller exits, and the next open recovers (pitfall P4).
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum EngineError {
    /// A disk operation that the engine depends on has failed, such as a write, sync, rename or
    /// file removal.
    #[error("{what}: {source}; the log has stopped: {}, then restart this node", remedy(.source))]
    Io {
        /// The operation and its file.
        what: String,
        /// The underlying I/O error.
        #[source]
        source: Arc<io::Error>,
    },
    /// The file system has no space for a new `META`. Nothing has changed; free space and retry.
    #[error("no space to write META: free space on the file system of the data directory")]
    NoSpace,
    /// Caller error: the application metadata exceeds 64 KiB.
    #[error("the application metadata is {bytes} bytes, above the limit of {max}")]
    MetaTooLarge {
        /// Size of the rejected metadata.
        bytes: usize,
        /// The size limit, in bytes.
        max: usize,
    },
}

/// Why a read failed.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum ReadError {
    /// The entries were purged from the log. Use a checkpoint instead.
    #[error("entries up to {log_start} are no longer in the log")]
    Gone {
        /// The entry before the first stored one.
        log_start: Position,
    },
    /// Caller error: the requested entries are beyond the end of the log.
    #[error("the log ends at index {last}")]
    Beyond {
        /// The last entry of the log.
        last: Position,
    },
    /// Recovery found these entries corrupt, and they have not been repaired. Read them from a
    /// peer.
    #[error("entries {} to {} are corrupt: {}", .0.first, .0.last, .0.hole.damage)]
    Faulty(Box<FaultyRange>),
    /// The log frame that stores the entries, or an entry's payload, is corrupt. Read the entries
    /// from a peer.
    #[error("the log is corrupt: {0}")]
    Damaged(Box<Damage>),
    /// The stored value is corrupt. Read it from a peer.
    #[error("the value in {location} is corrupt: it fails its {check} check")]
    ValueDamaged {
        /// The location that was read.
        location: Location,
        /// The check that failed. [`Check::Address`] means that another key is stored there.
        check: Check,
    },
    /// A checkpoint block is corrupt. Use another checkpoint or a peer's snapshot.
    #[error("checkpoint {index} is corrupt: block {block} fails its {check} check")]
    CheckpointDamaged {
        /// The checkpoint's index.
        index: u64,
        /// The number of the corrupt block.
        block: u64,
        /// The check that failed.
        check: Check,
    },
    /// The device failed the read. Read the data from a peer.
    #[error("{what}: {source}")]
    Io {
        /// The operation and its file.
        what: String,
        /// The underlying I/O error.
        #[source]
        source: Arc<io::Error>,
    },
    /// Caller error: the checkpoint does not exist or was deleted. Pin a checkpoint to retain it.
    #[error("there is no checkpoint at log index {index}")]
    NoCheckpoint {
        /// The requested checkpoint index.
        index: u64,
    },
}

impl ReadError {
    /// Returns the first corrupt frame, if corruption of the log has caused the error.
    pub(crate) fn damage(&self) -> Option<&Damage> {
        if let ReadError::Faulty(range) = self {
            return Some(&range.hole.damage);
        }
        if let ReadError::Damaged(damage) = self { Some(damage) } else { None }
    }
}

/// Why a checkpoint could not begin or complete.
#[derive(Clone, Debug, Error)]
#[non_exhaustive]
pub enum CheckpointError {
    /// Caller error: a checkpoint with the same [`crate::CheckpointOrigin`] or the same index is
    /// already being written. Also returned for a new part of an incoming snapshot while dropped
    /// parts are still being deleted.
    #[error("a checkpoint with the same origin or index is already being written")]
    InProgress,
    /// Caller error: a local checkpoint must not be ahead of the durable log.
    #[error("entry {at} is not durable; the log is durable up to entry {durable}")]
    NotDurable {
        /// The requested checkpoint position.
        at: Position,
        /// The last durable entry.
        durable: Position,
    },
    /// A checkpoint at or above the requested index already exists. If `checkpoint_begin` returns
    /// this error, the caller made a mistake. If an event reports it, a concurrent local checkpoint
    /// or snapshot install finished first.
    #[error("checkpoint {at} is not newer than the existing checkpoint {newest}")]
    NotNewer {
        /// The requested checkpoint position.
        at: Position,
        /// The position of the newest checkpoint.
        newest: Position,
    },
    /// The file system is full. Retry later.
    #[error("no space for a checkpoint: {source}")]
    NoSpace {
        /// The underlying I/O error.
        #[source]
        source: Arc<io::Error>,
    },
    /// The file failed verification when it was read back. Retry later.
    #[error("the written checkpoint could not be verified: block {block} fails its {check} check")]
    Unverified {
        /// The number of the failing block, from 0.
        block: u64,
        /// The check that failed.
        check: Check,
    },
    /// The caller aborted the checkpoint. The engine never aborts one on its own.
    #[error("aborted")]
    Aborted,
}

/// Why recovery cannot use a file's content.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Unusable {
    /// The content is readable but corrupt.
    Damaged(Check),
    /// The device failed to read the block at this offset. A retry may succeed.
    Unreadable(u64),
}

impl From<Check> for Unusable {
    fn from(check: Check) -> Unusable {
        Unusable::Damaged(check)
    }
}

/// A failed I/O operation that halts the engine.
#[derive(Debug)]
pub(crate) struct Fault {
    pub(crate) what: String,
    pub(crate) source: io::Error,
}

impl From<Fault> for EngineError {
    fn from(Fault { what, source }: Fault) -> EngineError {
        EngineError::Io { what, source: Arc::new(source) }
    }
}
