//! Reads and writes etcd's snapshot files: a bbolt database, followed by its SHA-256 digest.
//! `docs/internals/etcd-snapshot.md` describes the format.
//!
//! [`Snapshot`] reads a file, and [`Export`] produces one from a holdfast cluster. Neither holds
//! all keys in memory. This crate opens no files and no connections.

mod bolt;
mod error;
mod export;
#[cfg(any(test, feature = "simulated"))]
mod fuzzing;
mod read;
mod schema;
#[cfg(test)]
mod tests;

pub use self::error::SnapshotError;
pub use self::export::{Export, ExportOptions, ExportSummary, ScanPage, Source};
#[cfg(any(test, feature = "simulated"))]
pub use self::fuzzing::etcd_snapshot_decode;
pub use self::read::{Change, Changes, Snapshot};
pub use self::schema::{Lease, STORAGE_VERSION_MIN};
