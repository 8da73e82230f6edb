//! A deterministic hash map for small keys.

use std::hash::{BuildHasherDefault, Hasher};

#[expect(clippy::disallowed_types, reason = "this hasher has no seed, and the tests never iterate")]
pub(crate) type Map<K, V> = std::collections::HashMap<K, V, BuildHasherDefault<Mixer>>;

/// A deterministic hash set for small keys.
#[expect(clippy::disallowed_types, reason = "this hasher has no seed, and the tests never iterate")]
pub(crate) type Set<K> = std::collections::HashSet<K, BuildHasherDefault<Mixer>>;

/// A multiply-and-fold hasher. It is fast, and good enough for IDs that the search assigns itself.
#[derive(Default)]
pub(crate) struct Mixer(u64);

impl Hasher for Mixer {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            let mut word = [0; 8];
            word[..chunk.len()].copy_from_slice(chunk);
            self.write_u64(u64::from_le_bytes(word));
        }
    }

    fn write_u32(&mut self, word: u32) {
        self.write_u64(u64::from(word));
    }

    fn write_u64(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word ^ 0x9E37_79B9_7F4A_7C15) * 0xD6E8_FEB8_6659_FD93;
        self.0 = u64::try_from(product >> 64).unwrap()
            ^ u64::try_from(product & u128::from(u64::MAX)).unwrap();
    }

    fn write_u128(&mut self, word: u128) {
        self.write_u64(u64::try_from(word >> 64).unwrap());
        self.write_u64(u64::try_from(word & u128::from(u64::MAX)).unwrap());
    }

    fn write_usize(&mut self, word: usize) {
        self.write_u64(word as u64);
    }
}
