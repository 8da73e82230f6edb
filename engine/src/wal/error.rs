//! The errors of a [`Wal`](super::Wal), and their translation from the engine's errors.

use std::fmt::Display;
use std::io;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use crate::disk::health::Shortage;
use crate::disk::open::OpenDiskError;
use crate::format::RECORD_COUNT_MAX;
use crate::keyring::KeyMismatch;
use crate::{CheckpointError, EngineError, OpenError, ReadError};

/// The resources that the logs of this process have run out of, one bit each. Programs match
/// [`Error::Full`] without fields, so that variant cannot carry its own cause. No bit is ever
/// cleared, so the message of an error always includes its cause.
static LACKED: AtomicU8 = AtomicU8::new(0);
const SPACE: u8 = 1;
const INODES: u8 = 2;
const DESCRIPTORS: u8 = 4;

/// Why a call of a [`Wal`](super::Wal) failed.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Data that had been durable is corrupt or missing. The log has changed nothing. Restore the
    /// directory from a copy, or skip or remove the corrupt entries.
    #[error("{what}")]
    Corrupt {
        /// The place and the kind of the corruption.
        what: String,
        /// After a read, the corrupt entries, which include the requested one. A reader can
        /// continue after them.
        entries: Option<RangeInclusive<u64>>,
    },
    /// The disk has no space or no inodes, the logs of this process have used up their share of
    /// its open files, or the log has reached
    /// [`space_bytes_max`](super::Options::space_bytes_max). Nothing is lost.
    ///
    /// The message names every resource that a log of this process has run out of.
    #[error("{}", full_message(LACKED.load(Ordering::Relaxed)))]
    Full,
    /// An I/O operation failed. After a failed write, the log has stopped, and entries that were
    /// not synced may or may not be durable. Open the log again to recover.
    #[error("{what}: {source}")]
    Io {
        /// The operation and its file.
        what: String,
        /// The underlying error.
        source: Arc<io::Error>,
    },
    /// Another `Wal` or a reader, in this or another process, has the directory open.
    #[error("{dir} is in use{holder}; close that log or choose another directory")]
    Locked {
        /// The directory.
        dir: String,
        /// " (pid N)" if the process is known.
        holder: String,
    },
    /// The keyring is missing or wrong, or the log is not encrypted.
    #[error("{dir} {mismatch}")]
    Key {
        /// The directory.
        dir: String,
        /// How the keyring and the directory disagree.
        mismatch: KeyMismatch,
    },
    /// The options are invalid, or do not match the directory.
    #[error("{what}")]
    Options {
        /// What is wrong, and what is allowed.
        what: String,
    },
    /// The payload is larger than an entry or the metadata can be.
    #[error("a payload of {bytes} bytes exceeds the limit of {bytes_max}; split it")]
    TooLarge {
        /// The size of the payload.
        bytes: usize,
        /// The size limit. For an entry, it follows from
        /// [`slot_bytes`](super::Options::slot_bytes).
        bytes_max: usize,
    },
    /// The batch is larger than one write can be, so it cannot be atomic.
    #[error(
        "an atomic batch of {entries} entries and {bytes} bytes exceeds the limit of \
         {RECORD_COUNT_MAX} entries and {bytes_max} bytes; split it"
    )]
    BatchTooLarge {
        /// The number of entries.
        entries: usize,
        /// The size of the batch: 32 bytes for each entry, and its payload padded to a multiple of
        /// 16.
        bytes: usize,
        /// The limit, which follows from [`slot_bytes`](super::Options::slot_bytes).
        bytes_max: usize,
    },
    /// The entry is before the first one, usually because a checkpoint has replaced it.
    #[error(
        "the log starts at entry {first}; earlier entries were trimmed, or are in a checkpoint"
    )]
    Trimmed {
        /// The index of the oldest stored entry.
        first: u64,
    },
    /// The entry has not been appended, or a truncation has removed it.
    #[error("entry {index} does not exist; the log ends at entry {last}")]
    Beyond {
        /// The requested index.
        index: u64,
        /// The index of the last entry.
        last: u64,
    },
    /// A checkpoint at a later index exists.
    #[error("cannot checkpoint or reset at entry {index}, because entry {newest} has a checkpoint")]
    StaleCheckpoint {
        /// The requested index.
        index: u64,
        /// The index of the newest checkpoint.
        newest: u64,
    },
    /// A truncation would remove entries that a checkpoint contains.
    #[error(
        "cannot truncate after entry {index}, because a checkpoint contains entry {checkpoint}"
    )]
    Checkpointed {
        /// The requested last index.
        index: u64,
        /// The index of the checkpoint.
        checkpoint: u64,
    },
    /// A trim would discard entries that are needed to continue from the newest checkpoint.
    #[error(
        "cannot trim before entry {index}, because the newest checkpoint's state ends at entry \
         {checkpoint}; take a later checkpoint first"
    )]
    NotCheckpointed {
        /// The requested first index.
        index: u64,
        /// The index of the newest checkpoint.
        checkpoint: u64,
    },
    /// A reset would leave too few indices for later entries.
    #[error("cannot reset the log to entry {index}; the limit is {index_max}")]
    IndexTooLarge {
        /// The requested index.
        index: u64,
        /// The limit, which is 2^61.
        index_max: u64,
    },
    /// The log was closed before the awaited entry became durable.
    #[error("the log was closed before the entry became durable")]
    Closed,
    /// [`try_append`](super::Wal::try_append) would have to wait for a sync, a truncation or a
    /// reset. Nothing was appended.
    #[error("the append would block; try again after `start_sync` has completed")]
    WouldBlock,
}

impl Error {
    pub(super) fn io(what: &str, source: impl Into<io::Error>) -> Error {
        Error::Io { what: what.to_owned(), source: Arc::new(source.into()) }
    }

    /// The error of a full log. `shortage` is the exhausted resource; `None` means disk space.
    pub(super) fn full(shortage: Option<Shortage>) -> Error {
        let resource = match shortage {
            None => SPACE,
            Some(Shortage::Inodes) => INODES,
            Some(Shortage::Descriptors) => DESCRIPTORS,
        };
        LACKED.fetch_or(resource, Ordering::Relaxed);
        Error::Full
    }

    /// The error for the threads that wait for a thread that has panicked.
    pub(super) fn panicked() -> Error {
        Error::io("the log has stopped", io::Error::other("one of its threads has panicked"))
    }
}

fn full_message(lacked: u8) -> String {
    const TRIM: &str = "trim the log";
    match lacked {
        0 | SPACE => format!("the log is full; {TRIM}, or free disk space"),
        INODES => format!(
            "the log is full, because the disk has no free inodes (`df -i`); {TRIM}, or delete \
             other files"
        ),
        DESCRIPTORS => format!(
            "the log is full, because the process has reached its limit on open files; {TRIM}, \
             close other files, or raise the limit (`ulimit -n`)"
        ),
        _ => {
            let limits = [
                (SPACE, "the limit on space (`df`, `space_bytes_max`)"),
                (INODES, "the limit on inodes (`df -i`)"),
                (DESCRIPTORS, "the limit on open files (`ulimit -n`)"),
            ];
            let reached = limits.iter().filter(|(resource, _)| lacked & resource != 0);
            let reached = reached.map(|(_, name)| *name).collect::<Vec<_>>().join(" and ");
            format!("the log is full, and logs of this process have reached {reached}; {TRIM}")
        }
    }
}

/// Returns the message of an engine's error without its advice, which is for a node with peers.
fn without_advice(error: &dyn Display) -> String {
    let message = error.to_string();
    message.rsplit_once("; ").map_or(message.as_str(), |(finding, _)| finding).to_owned()
}

impl From<OpenError> for Error {
    fn from(error: OpenError) -> Error {
        match error {
            OpenError::Io { what, source } => Error::Io { what, source },
            OpenError::Locked { dir, holder } => Error::Locked { dir, holder },
            OpenError::Key { dir, mismatch } => Error::Key { dir, mismatch },
            OpenError::NoSpace { source, .. } => Error::full(Shortage::of(&source)),
            OpenError::WrongNode { dir, found, .. } => {
                let what = format!("{dir} belongs to Raft node {found}; use another directory");
                Error::Options { what }
            }
            OpenError::Options { .. }
            | OpenError::WrongSlotBytes { .. }
            | OpenError::MetaForeign { .. } => Error::Options { what: error.to_string() },
            OpenError::Unreadable { .. } | OpenError::Unsteady { .. } => {
                Error::io("recover the log", io::Error::other(without_advice(&error)))
            }
            OpenError::SlotLength { .. } => {
                let advice = "restore it, or move it away to read the entries of the other files";
                let what = format!("{}; {advice}", without_advice(&error));
                Error::Corrupt { what, entries: None }
            }
            OpenError::MetaMissing { .. }
            | OpenError::MetaDamaged { .. }
            | OpenError::SlotMissing { .. }
            | OpenError::TailLost { .. } => {
                let what = format!("{}; restore it from a copy", without_advice(&error));
                Error::Corrupt { what, entries: None }
            }
            OpenError::Damaged { .. }
            | OpenError::SegmentMissing { .. }
            | OpenError::SegmentTwice { .. }
            | OpenError::Gap { .. }
            | OpenError::Short { .. }
            | OpenError::CheckpointLost { .. }
            | OpenError::CheckpointUnusable { .. } => {
                Error::Corrupt { what: without_advice(&error), entries: None }
            }
        }
    }
}

impl From<OpenDiskError> for Error {
    fn from(error: OpenDiskError) -> Error {
        match error {
            OpenDiskError::Uring { source } => Error::io("use io_uring", source),
            OpenDiskError::Directory { path, source } => {
                Error::io(&format!("open {}", path.display()), source)
            }
        }
    }
}

impl From<EngineError> for Error {
    fn from(error: EngineError) -> Error {
        match error {
            EngineError::Io { what, source } => {
                Error::Io { what: format!("the log has stopped: {what}"), source }
            }
            EngineError::NoSpace => Error::full(None),
            EngineError::MetaTooLarge { bytes, max } => Error::TooLarge { bytes, bytes_max: max },
        }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        match error {
            ReadError::Gone { log_start } => Error::Trimmed { first: log_start.index + 1 },
            ReadError::Beyond { last } => Error::Beyond { index: last.index + 1, last: last.index },
            ReadError::Io { what, source } => Error::Io { what, source },
            ReadError::Faulty(ref range) => {
                Error::Corrupt { what: error.to_string(), entries: Some(range.first..=range.last) }
            }
            ReadError::Damaged(ref damage) => {
                let entries = damage.indices.map(|(first, last)| first..=last);
                Error::Corrupt { what: error.to_string(), entries }
            }
            ReadError::ValueDamaged { .. }
            | ReadError::CheckpointDamaged { .. }
            | ReadError::NoCheckpoint { .. } => {
                Error::Corrupt { what: error.to_string(), entries: None }
            }
        }
    }
}

impl From<CheckpointError> for Error {
    fn from(error: CheckpointError) -> Error {
        match error {
            CheckpointError::NoSpace { source } => Error::full(Shortage::of(&source)),
            CheckpointError::NotNewer { at, newest } => {
                Error::StaleCheckpoint { index: at.index, newest: newest.index }
            }
            CheckpointError::InProgress
            | CheckpointError::NotDurable { .. }
            | CheckpointError::Unverified { .. }
            | CheckpointError::Aborted => Error::io("write a checkpoint", io::Error::other(error)),
        }
    }
}
