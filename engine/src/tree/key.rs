//! What a tree needs from its keys, and the default key type, whose bytes are contiguous. Short keys
//! are inline, so comparing them follows no pointer. Long keys are reference-counted, so trees, their
//! views and the tree's users share one allocation.

use std::cmp::Ordering;
use std::ops::Deref;

use triomphe::Arc;

use super::allocation::allocation_bytes;

/// The maximum length of an inline key: 32 bytes minus the enum tag and the length.
pub(super) const SHORT_BYTES_MAX: usize = 30;
const _: () = assert!(size_of::<Key>() == 32);

/// The representation of the keys in a tree's leaves.
pub trait StoredKey: Clone + 'static {
    /// The form in which scans lend a key.
    type Borrowed: ?Sized;

    /// Creates a key. It may share memory with `neighbors`, the keys next to it in the tree.
    fn beside<'a, I>(bytes: &[u8], neighbors: impl FnOnce() -> I) -> Self
    where
        I: IntoIterator<Item = &'a Self>;

    /// Lends the key to a scan.
    fn borrowed(&self) -> &Self::Borrowed;

    /// Returns the bytes of a scanned key, which may require a copy.
    fn bytes_of(key: &Self::Borrowed) -> impl Deref<Target = [u8]>;

    /// Returns the bytes of the key, which may require a copy.
    #[inline]
    fn contiguous(&self) -> impl Deref<Target = [u8]> {
        Self::bytes_of(self.borrowed())
    }

    /// Returns the bytes of the key in two consecutive parts, without a copy. The first part may be
    /// empty.
    fn parts(&self) -> (&[u8], &[u8]);

    /// Compares the bytes of the key with `other`.
    fn compare(&self, other: &[u8]) -> Ordering;

    /// Estimates the heap bytes of the key. The result is the same for all of its clones.
    fn heap_bytes(&self) -> u64;

    /// Prefetches the part of the key that is on the heap; see [`super::preload`].
    fn touch(&self);
}

/// An owned, immutable key. Cloning it never allocates.
#[derive(Clone, Debug)]
pub struct Key(Repr);

#[derive(Clone, Debug)]
enum Repr {
    /// An inline key: its length, and its bytes padded with zeros.
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Long(Arc<[u8]>),
}

impl Key {
    /// Copies `bytes` into a new key.
    pub fn new(bytes: &[u8]) -> Key {
        let mut short = [0; SHORT_BYTES_MAX];
        let Some(prefix) = short.get_mut(..bytes.len()) else {
            return Key(Repr::Long(bytes.into()));
        };
        prefix.copy_from_slice(bytes);
        Key(Repr::Short(u8::try_from(bytes.len()).expect("at most 30"), short))
    }

    /// Returns the shortest key that is greater than `low` and at most `high`.
    ///
    /// Requires: `low < high`.
    pub(super) fn between(low: &[u8], high: &[u8]) -> Key {
        assert!(low < high);
        Key::new(&high[..=common_prefix(low, high)])
    }

    /// Returns the length of the common prefix of two keys.
    pub(super) fn shared_bytes(&self, other: &Key) -> usize {
        common_prefix(self.as_slice(), other.as_slice())
    }

    /// Returns the bytes of the key.
    #[inline]
    pub fn as_slice(&self) -> &[u8] {
        match &self.0 {
            Repr::Short(length, bytes) => &bytes[..usize::from(*length)],
            Repr::Long(bytes) => bytes,
        }
    }
}

impl StoredKey for Key {
    type Borrowed = [u8];

    fn beside<'a, I>(bytes: &[u8], _: impl FnOnce() -> I) -> Key
    where
        I: IntoIterator<Item = &'a Key>,
    {
        Key::new(bytes)
    }

    #[inline]
    fn borrowed(&self) -> &[u8] {
        self.as_slice()
    }

    #[inline]
    fn bytes_of(key: &[u8]) -> impl Deref<Target = [u8]> {
        key
    }

    #[inline]
    fn parts(&self) -> (&[u8], &[u8]) {
        (&[], self.as_slice())
    }

    #[inline]
    fn compare(&self, other: &[u8]) -> Ordering {
        self.as_slice().cmp(other)
    }

    #[inline]
    fn heap_bytes(&self) -> u64 {
        let Repr::Long(bytes) = &self.0 else { return 0 };
        allocation_bytes(size_of::<usize>() + bytes.len())
    }

    #[inline]
    fn touch(&self) {
        if let Repr::Long(bytes) = &self.0 {
            super::cpu_cache::preload_bytes(bytes.as_ptr().cast(), 1);
        }
    }
}

impl Deref for Key {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        self.as_slice()
    }
}

impl PartialEq for Key {
    fn eq(&self, other: &Key) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Key {}

impl PartialOrd for Key {
    fn partial_cmp(&self, other: &Key) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Key {
    #[inline]
    fn cmp(&self, other: &Key) -> Ordering {
        match (&self.0, &other.0) {
            // If the padded bytes are equal, the shorter key sorts first.
            (Repr::Short(length, bytes), Repr::Short(other_length, other_bytes)) => {
                compare_padded(bytes, other_bytes).then(length.cmp(other_length))
            }
            _ => self.as_slice().cmp(other.as_slice()),
        }
    }
}

#[inline]
fn compare_padded(a: &[u8; SHORT_BYTES_MAX], b: &[u8; SHORT_BYTES_MAX]) -> Ordering {
    // Compare eight bytes at a time. The last word overlaps the previous one, which is harmless
    // because the overlapping bytes are equal.
    for place in [0, 8, 16, SHORT_BYTES_MAX - 8] {
        let (a, b) = (ordered_word(a, place), ordered_word(b, place));
        if a != b {
            return a.cmp(&b);
        }
    }
    Ordering::Equal
}

#[inline]
#[expect(clippy::big_endian_bytes, reason = "big-endian words sort like their bytes")]
fn ordered_word(bytes: &[u8; SHORT_BYTES_MAX], place: usize) -> u64 {
    let (word, _) =
        bytes[place..].split_first_chunk().expect("every offset is followed by eight bytes");
    u64::from_be_bytes(*word)
}

/// Like [`StoredKey::compare`], for two keys whose first `skip` bytes are known to be equal.
#[inline]
pub(super) fn compare_after(stored: &impl StoredKey, other: &[u8], skip: usize) -> Ordering {
    let (first, second) = stored.parts();
    let (start, rest) = other.split_at(first.len().min(other.len()));
    match skip.checked_sub(first.len()) {
        Some(skip) => compare_slices_after(second, rest, skip),
        None => compare_slices_after(first, start, skip)
            .then_with(|| compare_slices_after(second, rest, 0)),
    }
}

/// Compares two slices whose first `skip` bytes are equal. A short remainder is compared in words,
/// which is faster than a call to `memcmp`.
#[inline]
#[expect(clippy::big_endian_bytes, reason = "big-endian words sort like their bytes")]
fn compare_slices_after(a: &[u8], b: &[u8], skip: usize) -> Ordering {
    const WORD_BYTES: usize = size_of::<u64>();
    const REMAINDER_BYTES_MAX: usize = 4 * WORD_BYTES;
    let common = a.len().min(b.len());
    if common < WORD_BYTES || common > skip + REMAINDER_BYTES_MAX {
        return a[skip..].cmp(&b[skip..]);
    }
    let mut end = skip;
    while end < common {
        // The last word may overlap bytes that are known to be equal.
        end = common.min(end + WORD_BYTES);
        let word = |bytes: &[u8]| bytes[..end].last_chunk().map(|word| u64::from_be_bytes(*word));
        let order = word(a).cmp(&word(b));
        if order.is_ne() {
            return order;
        }
    }
    a.len().cmp(&b.len())
}

/// An element that is ordered by a key.
pub(super) trait Keyed {
    type Key: StoredKey;

    fn key(&self) -> &Self::Key;
}

impl Keyed for Key {
    type Key = Key;

    fn key(&self) -> &Key {
        self
    }
}

/// Returns the number of leading bytes that `a` and `b` share.
#[inline]
pub fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    let mut bytes = 0;
    for (a, b) in a.as_chunks::<8>().0.iter().zip(b.as_chunks::<8>().0) {
        let difference = u64::from_le_bytes(*a) ^ u64::from_le_bytes(*b);
        if difference != 0 {
            return bytes + difference.trailing_zeros() as usize / 8;
        }
        bytes += 8;
    }
    bytes + a[bytes..].iter().zip(&b[bytes..]).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn key_round_trips_at_every_length() {
        for length in 0..70 {
            let bytes = (0..length).collect::<Vec<u8>>();
            assert_eq!(Key::new(&bytes).as_slice(), bytes);
        }
    }

    #[test]
    fn zeros_at_the_end_of_a_key_are_not_padding() {
        let keys = (0..70).map(|length| Key::new(&vec![0; length])).collect::<Vec<_>>();
        assert!(keys.is_sorted_by(|a, b| a < b));
    }

    #[test]
    fn common_prefix_ends_at_the_first_difference_or_with_the_shorter_key() {
        let key = [7; 27];
        for at in 0..key.len() {
            let mut other = key;
            other[at] ^= 0x80;
            assert_eq!(common_prefix(&key, &other), at);
            assert_eq!(common_prefix(&key, &key[..at]), at);
        }
    }

    proptest! {
        #[test]
        fn keys_sort_like_their_bytes(
            shared in 0_usize..40,
            a in prop::collection::vec(0_u8..3, 0..40),
            b in prop::collection::vec(0_u8..3, 0..40),
        ) {
            let a = [vec![1; shared], a].concat();
            let b = [vec![1; shared], b].concat();
            let (key_a, key_b) = (Key::new(&a), Key::new(&b));
            prop_assert_eq!(key_a.cmp(&key_b), a.cmp(&b));
            prop_assert_eq!(key_a == key_b, a == b);
            prop_assert_eq!((key_a.as_slice(), key_b.as_slice()), (&a[..], &b[..]));
        }

        #[test]
        fn separator_is_shortest_key_above_lower_bound(
            shared in 0_usize..40,
            a in prop::collection::vec(0_u8..3, 0..40),
            b in prop::collection::vec(0_u8..3, 0..40),
        ) {
            prop_assume!(a != b);
            let (a, b) = (a.clone().min(b.clone()), a.max(b));
            let (a, b) = ([vec![1; shared], a].concat(), [vec![1; shared], b].concat());
            let separator = Key::between(&a, &b);
            let separator = separator.as_slice();
            prop_assert!(&a[..] < separator && separator <= &b[..]);
            prop_assert!(separator[..separator.len() - 1] <= a[..]);
        }
    }
}
