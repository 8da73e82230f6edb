//! Change feed consumers. Each has a name and an offset: the last revision that it has read
//! completely.

use std::collections::BTreeMap;

use engine::tree::Key;

use crate::hash::{Domain, ItemHash};
use crate::outcome::Outcome;

/// The prefix of the names under which backup agents commit their offsets.
pub const BACKUP_READERS: &str = "holdfast/backup/";

/// The maximum number of consumers. A listing returns all of them in one response.
pub const CONSUMERS_MAX: usize = 1_000;

/// The consumer that marks a restored cluster, whose source may have had consumers that this
/// cluster lacks. Its offset precedes the restore, so it retains no history.
pub const RESTORE_MARKER: &str = "holdfast/restored";

/// The offset of each consumer, by name.
#[derive(Clone, Default)]
pub(crate) struct Consumers(BTreeMap<Key, u64>);

impl Consumers {
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Key, u64)> {
        self.0.iter().map(|(name, revision)| (name, *revision))
    }

    pub(crate) fn last(&self) -> Option<&Key> {
        self.0.last_key_value().map(|(name, _)| name)
    }

    pub(crate) fn insert(&mut self, name: Key, revision: u64) {
        self.0.insert(name, revision);
    }

    /// Returns the sum of the hashes of all consumers.
    pub(crate) fn sum(&self) -> u128 {
        let hash = |(name, revision): (&Key, u64)| {
            ItemHash::new(Domain::Consumer).bytes(name.as_slice()).word(revision).finish()
        };
        self.iter().map(hash).fold(0, u128::wrapping_add)
    }

    /// Stores the offset of a consumer. Revision 0 deletes the consumer. `newest` is the store's
    /// current revision.
    pub(crate) fn commit_offset(&mut self, name: &[u8], revision: u64, newest: u64) -> Outcome {
        let name = Key::new(name);
        if revision > newest {
            return Outcome::RevisionAhead { revision: newest };
        }
        if revision == 0 {
            self.0.remove(&name);
        } else if self.len() < CONSUMERS_MAX || self.0.contains_key(&name) {
            self.insert(name, revision);
        } else {
            return Outcome::TooManyReaders;
        }
        Outcome::PlaceKept
    }
}
