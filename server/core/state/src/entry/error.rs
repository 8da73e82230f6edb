//! The reasons why an entry is invalid.

use super::ENTRY_VERSION;
use crate::command::CommandError;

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
    /// The entry contains no commands, and is not an entry that raises the cluster's feature level.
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
    /// A command has an unknown kind or variant, or sets a field that must be empty for its kind.
    #[error("command {position} has an unknown type (kind {kind}, variant {variant})")]
    Form {
        /// The position of the command in the entry.
        position: u32,
        /// The kind byte of the command.
        kind: u8,
        /// The variant byte of the command.
        variant: u8,
    },
    /// A command requires a newer format version (feature level) than the cluster has enabled.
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
