//! The names of the keys and locks that workers use.

/// The name of regular key number `at`. The single-key operations of all simulated clients share
/// these keys.
pub(super) fn key_of(at: usize) -> String {
    format!("k{at}")
}

/// Number of ballast keys, which exist to make the state large.
pub(super) const BALLAST_KEYS: u64 = 150;

/// The name of a ballast key, a filler key that exists to make the state large. Ballast keys sort
/// after the regular keys.
pub(super) fn ballast(at: u64) -> String {
    format!("m{at:03}")
}

/// Prefix of the sequential keys, to which the cluster appends an increasing number.
pub(super) const SEQUENTIAL_PREFIX: &str = "n";

/// The name of lock number `at`. All simulated clients compete for these locks.
pub(super) fn lock_of(at: usize) -> String {
    format!("l{at}")
}
