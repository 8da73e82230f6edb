//! Generates test data: 24-byte keys, and values sliced from a pool of random bytes.

use crate::load::random::Random;

/// The length of every key in bytes.
pub const KEY_BYTES: usize = 24;

/// The prefix of every generated key.
const KEY_PREFIX: &[u8] = b"bench/";

/// Number of distinct values that a [`Values`] pool can return.
const VALUES_COUNT: u64 = 4096;

/// Returns key number `index`: the prefix followed by the zero-padded decimal number.
pub fn key(index: u64) -> [u8; KEY_BYTES] {
    let mut key = [b'0'; KEY_BYTES];
    let (prefix, digits) = key.split_at_mut(KEY_PREFIX.len());
    prefix.copy_from_slice(KEY_PREFIX);
    let mut rest = index;
    for digit in digits.iter_mut().rev() {
        *digit = b'0' + u8::try_from(rest % 10).expect("a digit is below ten");
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    assert!(rest == 0);
    key
}

/// A pool of random bytes. Values are slices of the pool, so generating one needs no allocation or
/// copy.
#[derive(Debug)]
pub struct Values {
    pool: Vec<u8>,
    value_bytes: usize,
}

impl Values {
    /// Creates a pool for values of `value_bytes` bytes.
    pub fn new(value_bytes: usize, seed: u64) -> Values {
        let mut random = Random::new(seed, u64::MAX);
        let words = (value_bytes as u64 + VALUES_COUNT).div_ceil(u64::from(u64::BITS / 8));
        let pool = (0..words).flat_map(|_| random.next_u64().to_le_bytes()).collect();
        Values { pool, value_bytes }
    }

    /// Returns a random value from the pool.
    pub fn draw(&self, random: &mut Random) -> &[u8] {
        let start = random.below(VALUES_COUNT);
        let start = usize::try_from(start).expect("the pool fits in memory");
        &self.pool[start..start + self.value_bytes]
    }
}

/// Overwrites `value` with the value for key number `index`. The bytes are pseudo-random, and
/// depend only on `index`, `seed` and `value_bytes`.
pub fn value_of(index: u64, seed: u64, value_bytes: usize, value: &mut Vec<u8>) {
    let mut random = Random::new(seed, index);
    value.clear();
    while value.len() < value_bytes {
        value.extend_from_slice(&random.next_u64().to_le_bytes());
    }
    value.truncate(value_bytes);
}

/// Returns a value that is unique within a recorded history. The value consists of the client ID
/// and the sequence number, padded to at least `value_bytes`.
pub fn unique_value(client: u64, seq: u64, value_bytes: usize) -> String {
    let mut value = format!("{client}-{seq}");
    while value.len() < value_bytes {
        value.push('.');
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_sort_by_number() {
        assert_eq!(&key(0), b"bench/000000000000000000");
        assert_eq!(&key(1_203), b"bench/000000000000001203");
        assert!(key(9) < key(10));
    }

    #[test]
    fn values_have_their_length_and_differ() {
        for value_bytes in [0, 1, 256, 10_000] {
            let values = Values::new(value_bytes, 1);
            let mut random = Random::new(1, 1);
            assert_eq!(values.draw(&mut random).len(), value_bytes);
            let other = values.draw(&mut random).to_vec();
            assert!(value_bytes < 8 || values.draw(&mut random) != other);
        }
    }

    #[test]
    fn value_depends_only_on_seed_and_key_number() {
        let value = |index, seed| {
            let mut value = vec![1];
            value_of(index, seed, 13, &mut value);
            value
        };
        assert_eq!(value(7, 1), value(7, 1));
        assert_eq!(value(7, 1).len(), 13);
        assert_ne!(value(7, 1), value(8, 1));
        assert_ne!(value(7, 1), value(7, 2));
    }

    #[test]
    fn unique_value_is_never_truncated() {
        assert_eq!(unique_value(12, 3456, 2), "12-3456");
        assert_eq!(unique_value(12, 3, 8), "12-3....");
    }
}
