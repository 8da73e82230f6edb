//! The last observed mod revision of every key, which conditional updates compare against.
//!
//! The table stands in for the watch cache of a Kubernetes API server. A stale entry is harmless:
//! the update fails its comparison, reads the current revision, and is retried.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::error::{Error, usage};

/// Limits the table to 800 MB.
const KEYS_MAX: u64 = 100_000_000;

/// Mod revisions by key number, shared by all workers. For ZooKeeper, these are znode versions.
#[derive(Debug)]
pub struct Revisions(Vec<AtomicU64>);

impl Revisions {
    /// Creates a table for `keys` keys, each with revision 0.
    pub fn new(keys: u64) -> Result<Revisions, Error> {
        if keys > KEYS_MAX {
            return Err(usage(format!("--keys {keys} exceeds the limit of {KEYS_MAX} for txn")));
        }
        Ok(Revisions((0..keys).map(|_| AtomicU64::new(0)).collect()))
    }

    /// Returns the last observed revision of key number `index`.
    pub fn get(&self, index: u64) -> u64 {
        self.entry(index).load(Ordering::Relaxed)
    }

    /// Records the observed revision of key number `index`.
    pub fn set(&self, index: u64, revision: u64) {
        self.entry(index).store(revision, Ordering::Relaxed);
    }

    fn entry(&self, index: u64) -> &AtomicU64 {
        &self.0[usize::try_from(index).expect("the key count is limited")]
    }
}
