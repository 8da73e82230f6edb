//! The errors that stop a replica.

use std::fmt;

use engine::EngineError;
use engine::bytes_reader::Malformed;
use raft::{LogIndex, RecoverError};
use state::ApplyError;
use thiserror::Error;

use crate::log_store::{StoredError, UnknownKind};

/// A fatal replica error. No further request is acknowledged after it.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum ReplicaError {
    /// The storage engine failed.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// A membership in the log cannot be decoded.
    #[error("invalid membership at entry {index}: {source}")]
    Members {
        /// The log index at which the membership was read.
        index: LogIndex,
        /// The decoding error.
        source: Malformed,
    },
    /// The cluster uses a newer data format (feature level) than this release supports.
    #[error(
        "the cluster has feature level {level}, and this release supports levels up to {supported}: start this node with the release that the other members run"
    )]
    Level {
        /// The cluster's feature level.
        level: u16,
        /// The highest level that this release supports.
        supported: u16,
    },
    /// The stored Raft state is inconsistent.
    #[error("the stored Raft state is inconsistent: {0}")]
    Recover(#[from] RecoverError),
    /// The recovered log cannot be converted to Raft state.
    #[error(transparent)]
    Stored(#[from] StoredError),
    /// A committed entry cannot be decoded.
    #[error("committed entry {index} cannot be applied: {source}")]
    Apply {
        /// Index of the entry.
        index: LogIndex,
        /// The state machine's error.
        source: ApplyError,
    },
    /// An entry cannot be applied, because it compares against a stored value that no member can
    /// read.
    #[error(
        "cannot apply entry {index}: it compares a value that this node cannot read and no other \
         member still has: {source}; if the other members are healthy, run `holdfast member \
         rebuild` to rebuild this node from them"
    )]
    Value {
        /// Index of the entry.
        index: u64,
        /// The local read error.
        source: engine::ReadError,
    },
    /// The in-memory state is corrupt. The caller should start a new replica, which reloads the
    /// state from disk.
    #[error("this node's in-memory state failed verification: {finding}")]
    Quarantined {
        /// How the corruption was detected.
        finding: Finding,
        /// The updated count of state reloads in this process. The caller passes it to the next
        /// replica.
        renewals: StateReloads,
    },
    /// The node's data leaves no room for a snapshot. The caller should call
    /// [`finish_discard`](crate::finish_discard) and start a new replica.
    #[error("this node is discarding its data to make room for a snapshot")]
    Discarding,
    /// This node's state differs from that of a majority of the members, even after a reload from
    /// disk.
    #[error(
        "at entry {index} this node's state differs from that of a majority of the members, even \
         after reloading from its checkpoint and log; run `holdfast member rebuild` to rebuild \
         this node from its peers"
    )]
    Minority {
        /// The index at which the state hashes were compared.
        index: LogIndex,
    },
    /// No majority of the members agrees on the state, even after a reload from disk.
    #[error(
        "at entry {index} no majority of the members agrees on the state, even after all have \
         reloaded it, so the correct state is unknown: stop all nodes and keep their data \
         directories; then restore a backup, or run `holdfast member force-new-cluster` on the node whose \
         data is correct"
    )]
    Split {
        /// The index at which the state hashes were compared.
        index: LogIndex,
    },
    /// A stored entry cannot be read back.
    #[error("cannot read a stored entry: {0}")]
    Read(String),
    /// A stored entry has an unknown kind.
    #[error(transparent)]
    Kind(#[from] UnknownKind),
    /// The checkpoint cannot be read.
    #[error("checkpoint at index {index}: {reason}")]
    Checkpoint {
        /// The checkpoint's log index.
        index: u64,
        /// Why the checkpoint cannot be read.
        reason: String,
    },
}

/// Why a state failed verification.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Finding {
    /// The state's items do not match its hash, because of a memory fault or a bug.
    Rotten,
    /// At this index, a majority of the voters agreed on a state hash that differs from this
    /// node's.
    Minority(LogIndex),
    /// At this index, no majority of the voters agreed on a state hash.
    Split(LogIndex),
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Finding::Rotten => f.write_str("memory corruption was detected"),
            Finding::Minority(index) => {
                write!(f, "at entry {index} a majority of the members has a different state")
            }
            Finding::Split(index) => {
                write!(f, "at entry {index} no majority of the members agrees on the state")
            }
        }
    }
}

/// Tracks how often this process has reloaded its in-memory state from disk after a failed
/// self-check. Each reload starts a new replica, which receives this record from the previous one.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct StateReloads {
    /// How often this process has reloaded its in-memory state after a failed self-check.
    pub count: u64,
    /// Whether the last reload was caused by a state hash mismatch with other members. The flag is
    /// cleared once a majority agrees with the reloaded state.
    pub is_disputed: bool,
}
