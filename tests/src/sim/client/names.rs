//! The names of the keys and locks that workers use.

/// The name of a key.
pub(super) fn key_of(at: usize) -> String {
    format!("k{at}")
}

/// Number of ballast keys, which exist to make the state large.
pub(super) const BALLAST_KEYS: u64 = 150;

/// The name of a ballast key. Ballast keys sort after the regular keys.
pub(super) fn ballast(at: u64) -> String {
    format!("m{at:03}")
}

/// Prefix of the sequential keys, to which the cluster appends an increasing number.
pub(super) const SEQUENTIAL_PREFIX: &str = "n";

/// The name of a lock.
pub(super) fn lock_of(at: usize) -> String {
    format!("l{at}")
}
