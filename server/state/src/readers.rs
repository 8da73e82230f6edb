//! Change feed consumers. Each has a name and an offset: the last revision that it has read
//! completely.

use std::collections::BTreeMap;

use crate::hash::{Domain, ItemHash};
use crate::key::Key;
use crate::{Outcome, State};

/// The maximum number of consumers. A listing returns all of them in one response.
pub const READERS_MAX: usize = 1_000;
/// The maximum length of a consumer's name, in bytes.
pub const READER_BYTES_MAX: usize = 255;

#[derive(Clone, Default)]
pub(crate) struct Readers(BTreeMap<Key, u64>);

impl Readers {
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
            ItemHash::new(Domain::Reader).bytes(name.as_slice()).word(revision).finish()
        };
        self.iter().map(hash).fold(0, u128::wrapping_add)
    }
}

impl State {
    /// Iterates over the consumers in name order as (name, offset).
    pub fn readers(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.readers.iter().map(|(name, revision)| (name.as_slice(), revision))
    }

    /// Stores the offset of a consumer. Revision 0 deletes the consumer.
    pub(crate) fn keep_place(&mut self, name: &[u8], revision: u64) -> Outcome {
        let (name, newest) = (Key::new(name), self.store.revision);
        if revision > newest {
            return Outcome::RevisionAhead { revision: newest };
        }
        if revision == 0 {
            self.readers.0.remove(&name);
        } else if self.readers.len() < READERS_MAX || self.readers.0.contains_key(&name) {
            self.readers.insert(name, revision);
        } else {
            return Outcome::TooManyReaders;
        }
        Outcome::PlaceKept
    }
}
