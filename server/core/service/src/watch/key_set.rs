//! A compact, immutable set of keys, which tells whether a range may contain one of them.
//!
//! The set cuts its keys to a common maximum length, the *depth*, and stores each as the length of
//! the prefix that it shares with its predecessor, the length of the rest, and the rest.
//!
//! Invariant: a range query may give a false positive, but never a false negative.

use protocol::KeyRange;

/// The longest stored key, whose lengths fit in a byte.
const DEPTH_MAX: usize = u8::MAX as usize;
/// The first key of each block of this many keys is stored whole, for a binary search.
const BLOCK_KEYS: usize = 16;

/// See the [module documentation](self).
#[derive(Debug)]
pub(super) struct KeySet {
    depth: usize,
    entries: Box<[u8]>,
    /// The offset of each block in `entries`.
    blocks: Box<[usize]>,
}

impl KeySet {
    /// Builds the set of the `sorted` keys, at the greatest depth that leaves at most `keys_max`
    /// different ones.
    pub(super) fn new(sorted: &[&[u8]], keys_max: usize) -> KeySet {
        let mut differences = [0; DEPTH_MAX];
        for pair in sorted.windows(2).filter(|pair| pair[0] != pair[1]) {
            if let Some(count) = differences.get_mut(shared_bytes(pair[0], pair[1])) {
                *count += 1;
            }
        }
        let mut keys = 1;
        let fitting = differences.iter().take_while(|added| {
            keys += **added;
            keys <= keys_max
        });
        KeySet::at_depth(sorted, fitting.count())
    }

    /// Returns `false` only if no key is in `range`.
    pub(super) fn may_intersect(&self, range: &KeyRange) -> bool {
        // Cutting keeps the order of keys, and makes none of them greater.
        let start = cut(&range.start, self.depth);
        let block = self.blocks.partition_point(|at| self.entry(*at).1 <= start).saturating_sub(1);
        let (mut at, mut buffer) = (self.blocks.get(block).copied().unwrap_or(0), [0; DEPTH_MAX]);
        while at < self.entries.len() {
            let (shared, rest) = self.entry(at);
            buffer[shared..][..rest.len()].copy_from_slice(rest);
            let key = &buffer[..shared + rest.len()];
            if key >= start {
                return range.end.as_deref().is_none_or(|end| key < end);
            }
            at += 2 + rest.len();
        }
        false
    }

    /// Returns the size of the set on the heap.
    pub(super) fn memory_bytes(&self) -> usize {
        self.entries.len() + size_of_val(&*self.blocks)
    }

    fn at_depth(sorted: &[&[u8]], depth: usize) -> KeySet {
        let (mut entries, mut blocks, mut count) = (Vec::new(), Vec::new(), 0_usize);
        let mut previous = None;
        for key in sorted.iter().map(|key| cut(key, depth)) {
            let shared = match previous.replace(key) {
                Some(previous) if previous == key => continue,
                Some(previous) if !count.is_multiple_of(BLOCK_KEYS) => shared_bytes(previous, key),
                Some(_) | None => {
                    blocks.push(entries.len());
                    0
                }
            };
            let lengths = [shared, key.len() - shared];
            entries.extend(lengths.map(|bytes| u8::try_from(bytes).expect("the key was cut")));
            entries.extend_from_slice(&key[shared..]);
            count += 1;
        }
        KeySet { depth, entries: entries.into(), blocks: blocks.into() }
    }

    /// Returns the length of the shared prefix, and the rest of the key at offset `at`.
    fn entry(&self, at: usize) -> (usize, &[u8]) {
        (self.entries[at].into(), &self.entries[at + 2..][..self.entries[at + 1].into()])
    }
}

fn cut(key: &[u8], depth: usize) -> &[u8] {
    &key[..key.len().min(depth)]
}

fn shared_bytes(first: &[u8], second: &[u8]) -> usize {
    first.iter().zip(second).take_while(|(first, second)| first == second).count()
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Keys over a small alphabet, some of which differ only around [`DEPTH_MAX`].
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let byte = prop_oneof![Just(0), Just(1), Just(u8::MAX)];
        (prop_oneof![4 => Just(0), 1 => Just(DEPTH_MAX - 2)], vec(byte, 0..6))
            .prop_map(|(padding, rest)| [vec![1; padding], rest].concat())
    }

    proptest! {
        #[test]
        fn set_misses_no_key_and_is_exact_at_its_full_depth(
            mut keys in vec(key(), 0..80),
            bounds in vec((key(), proptest::option::of(key())), 20),
            keys_max in 1_usize..40,
        ) {
            keys.sort_unstable();
            let sorted: Vec<&[u8]> = keys.iter().map(Vec::as_slice).collect();
            let (full, coarse) = (KeySet::new(&sorted, usize::MAX), KeySet::new(&sorted, keys_max));
            prop_assert!(coarse.blocks.len() <= keys_max.div_ceil(BLOCK_KEYS));
            for (start, end) in bounds {
                let is_short = start.len().max(end.as_ref().map_or(0, Vec::len)) < DEPTH_MAX;
                let between = KeyRange { start: start.clone().into(), end: end.map(Into::into) };
                for range in [between, KeyRange::key(start.clone()), KeyRange::prefix(start)] {
                    if sorted.iter().any(|key| range.contains(key)) {
                        prop_assert!(full.may_intersect(&range) && coarse.may_intersect(&range));
                    } else if is_short {
                        prop_assert!(!full.may_intersect(&range));
                    }
                }
            }
        }
    }
}
