//! The errors of reading a snapshot file.

use std::io;

/// The reason why a snapshot file cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    /// The file is not a bbolt database, or not one that etcd wrote.
    #[error("not an etcd snapshot")]
    NotASnapshot,
    /// The file is shorter than its meta page states.
    #[error("the snapshot is truncated: it has {bytes} bytes instead of {expected}")]
    Truncated {
        /// The length of the file.
        bytes: u64,
        /// The length of the database according to its meta page.
        expected: u64,
    },
    /// The file does not end with a digest.
    #[error("the snapshot has no SHA-256 digest")]
    NoDigest,
    /// The digest at the end of the file does not match the digest computed from the database.
    #[error("the snapshot is corrupt: its SHA-256 digest does not match")]
    WrongDigest,
    /// A page of the database is malformed.
    #[error("the snapshot is corrupt: page {page} {problem}")]
    Page {
        /// The number of the page.
        page: u64,
        /// What is wrong with the page.
        problem: &'static str,
    },
    /// A key, lease, user or role is malformed.
    #[error("the snapshot is corrupt: bucket `{bucket}` has a malformed record")]
    Record {
        /// The name of the bucket that holds the record.
        bucket: &'static str,
    },
    /// Reading the file failed.
    #[error("cannot read the snapshot: {0}")]
    Read(#[from] io::Error),
}
