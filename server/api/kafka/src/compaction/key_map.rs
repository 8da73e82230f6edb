//! The last offset of each key in a range of a partition, within bounded memory.
//!
//! The map stores 128 bits of a hash with a secret seed instead of each key, so no producer can make
//! two keys collide.

#![expect(clippy::disallowed_types, reason = "nothing iterates over the map")]

use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};

type Digest = [u64; 2];

pub(super) struct KeyMap {
    seeds: [RandomState; 2],
    offsets: HashMap<Digest, u64>,
    keys_max: usize,
}

impl KeyMap {
    pub(super) fn new(keys_max: usize) -> KeyMap {
        KeyMap { seeds: Default::default(), offsets: HashMap::new(), keys_max }
    }

    /// Records the next offset of a key. Returns false if the map is full.
    pub(super) fn insert(&mut self, key: &[u8], offset: u64) -> bool {
        let has_room = self.offsets.len() < self.keys_max;
        if has_room {
            self.offsets.insert(self.digest(key), offset);
        }
        has_room
    }

    /// Returns whether the key has a message after `offset`.
    pub(super) fn supersedes(&self, key: &[u8], offset: u64) -> bool {
        self.offsets.get(&self.digest(key)).is_some_and(|last| *last > offset)
    }

    /// Estimates the memory of the map.
    pub(super) fn bytes(&self) -> usize {
        self.offsets.capacity() * (size_of::<(Digest, u64)>() + 1) * 8 / 7
    }

    fn digest(&self, key: &[u8]) -> Digest {
        self.seeds.each_ref().map(|seed| seed.hash_one(key))
    }
}
