//! The state hash, and the memory self-check that verifies the keys, sessions and locks against it.

use super::State;
use crate::hash::{Domain, ItemHash};
use crate::history::History;
use crate::item::{ItemTree, hash_key};
use crate::rbac::RESERVED_KEYS;
#[cfg(any(test, feature = "simulated"))]
use crate::self_check::BitFlip;
use crate::self_check::CheckStatus;

/// A point-in-time copy of the keys that store users, roles and the znode tree.
pub struct ReservedKeys(ItemTree);

impl ReservedKeys {
    /// Iterates over the contribution of each key to [`State::hash_keys`].
    pub fn hashes(&self) -> impl Iterator<Item = u128> {
        self.0.range(RESERVED_KEYS, None).map(|(key, item)| item.hash(hash_key(&key.bytes())))
    }
}

/// The table that the memory self-check is currently verifying.
#[derive(Clone, Copy, Default)]
enum Table {
    #[default]
    Keys,
    Sessions,
    Leases,
    Locks,
    Logs,
}

/// The progress of the memory self-check, and whether the state has been marked as corrupt.
#[derive(Clone, Default)]
pub(super) struct Check {
    table: Table,
    is_quarantined: bool,
}

impl State {
    /// Returns the state hash, which is equal on replicas that have applied the same entries. It
    /// excludes the applied index and the history. The hash is maintained incrementally, so the
    /// call is cheap unless many keys are [unpurged](State::unpurged).
    pub fn hash(&self) -> u128 {
        self.hash_items().wrapping_add(self.hash_scalars())
    }

    /// Recomputes [`State::hash`] from all items. A different result indicates memory corruption or
    /// a bug.
    pub fn recompute_hash(&self) -> u128 {
        let keys = self.store.keys.recompute_sum().wrapping_add(self.store.logs.recompute_sum());
        let sum = keys.wrapping_add(self.sessions.recompute_sum());
        let sum = sum.wrapping_add(self.sessions.leases.recompute_sum());
        sum.wrapping_add(self.locks.recompute_sum()).wrapping_add(self.hash_scalars())
    }

    /// Returns a hash of the history, which [`State::hash`] excludes. It is equal on replicas that
    /// have applied the same entries. Visits every retained change.
    pub fn hash_history(&self) -> u128 {
        let mut store = self.store.clone();
        store.purge(u64::MAX);
        store.history.as_ref().map_or(0, History::hash)
    }

    /// Returns the contribution of the keys to the state hash. Subtracting the
    /// [differences](crate::ChangeSlice::hash_differences) of all changes after a revision gives
    /// the contribution at that revision.
    pub fn hash_keys(&self) -> u128 {
        self.store.keys.sum()
    }

    /// Returns the reserved keys, in constant time, so that they can be hashed without the state.
    ///
    /// Requires: no key is [unpurged](State::unpurged).
    pub fn reserved_keys(&self) -> ReservedKeys {
        ReservedKeys(self.store.keys.view())
    }

    /// Returns the contribution of keys, logs, sessions and locks to the state hash.
    pub(super) fn hash_items(&self) -> u128 {
        let sessions = self.sessions.sum().wrapping_add(self.sessions.leases.sum());
        let store = self.store.keys.sum().wrapping_add(self.store.logs.sum());
        store.wrapping_add(sessions).wrapping_add(self.locks.sum())
    }

    fn hash_scalars(&self) -> u128 {
        let words = [self.time_ms, self.store.revision, self.locks.grants, self.sessions.opened];
        let scalars = ItemHash::new(Domain::Scalars).words(words);
        // A state without history is at the initial format version (`FIRST_LEVEL`). Its hash must
        // match the hash that the first release computes, so it includes no later fields.
        let Some(history) = &self.store.history else { return scalars.finish() };
        let scalars = scalars.words([self.level.into(), history.floor(), history.kept_from()]);
        let scalars = self.store.hidden_below.map_or(scalars, |revision| scalars.word(revision));
        // The floors are equal below `FEED_LEVEL`, where the hash must match earlier releases'.
        let has_feed = history.feed_from() != history.kept_from();
        let scalars = if has_feed { scalars.words([history.feed_from(), 0]) } else { scalars };
        let forgotten = self.store.logs.forgotten_revision;
        let scalars = if forgotten > 0 { scalars.words([forgotten, 0, 0]) } else { scalars };
        scalars.finish().wrapping_add(self.consumers.sum()).wrapping_add(self.metadata.sum())
    }

    /// Continues the memory self-check, which recomputes item hashes to detect corruption, for
    /// about `items_max` items. After the last item, the next call starts a new pass.
    ///
    /// Requires: `items_max` is not 0.
    pub fn check(&mut self, items_max: usize) -> CheckStatus {
        let (checked, next) = match self.check.table {
            Table::Keys => (self.store.keys.check(items_max), Table::Sessions),
            Table::Sessions => (self.sessions.check(items_max), Table::Leases),
            Table::Leases => (self.sessions.leases.check(items_max), Table::Locks),
            Table::Locks => (self.locks.check(items_max), Table::Logs),
            Table::Logs => (self.store.logs.check(items_max), Table::Keys),
        };
        if checked != CheckStatus::Sound {
            return checked;
        }
        self.check.table = next;
        if matches!(next, Table::Keys) { CheckStatus::Sound } else { CheckStatus::More }
    }

    /// Marks the state as corrupt, so that the node stops serving reads from it.
    pub fn quarantine(&mut self) {
        self.check.is_quarantined = true;
    }

    /// Returns whether the state is marked as corrupt and must not be read.
    pub fn is_quarantined(&self) -> bool {
        self.check.is_quarantined
    }
}

#[cfg(any(test, feature = "simulated"))]
impl State {
    /// Flips one bit of one item without updating the hash, as faulty memory would. Returns `false`
    /// if no suitable item exists.
    pub fn flip(&mut self, flip: BitFlip, choice: usize) -> bool {
        if self.is_within_entry() || self.unpurged() > 0 {
            // A partially applied entry may be deleting keys in a copy-on-write clone of the store,
            // and the bit flip would reach only one of the two copies. The purge of a key would
            // move the bit flip to the history, which the state hash does not cover.
            return false;
        }
        match flip {
            BitFlip::Key | BitFlip::Revision | BitFlip::Value => self.store.keys.flip(flip, choice),
            BitFlip::Session => self.sessions.flip(choice),
            BitFlip::Lock => self.locks.flip(choice),
            BitFlip::Time => {
                self.time_ms ^= 1 << 45;
                true
            }
        }
    }
}
