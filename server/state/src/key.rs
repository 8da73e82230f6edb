//! An owned key or lock name, for use outside of an index.
//!
//! A short key is stored inline and compared word by word, so a search needs no pointer dereference
//! and no function call.

use std::cmp::Ordering;
use std::ops::Deref;

/// The maximum length of an inline key: 32 bytes minus the enum tag and the length.
const SHORT_BYTES_MAX: usize = 30;
const _: () = assert!(size_of::<Key>() == 32);

#[derive(Clone, Debug)]
pub(crate) enum Key {
    /// The length and the zero-padded bytes of the key.
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Long(Box<[u8]>),
}

impl Key {
    pub(crate) fn new(bytes: &[u8]) -> Key {
        let mut short = [0; SHORT_BYTES_MAX];
        let Some(place) = short.get_mut(..bytes.len()) else {
            return Key::Long(bytes.into());
        };
        place.copy_from_slice(bytes);
        Key::Short(u8::try_from(bytes.len()).expect("a short key has at most 30 bytes"), short)
    }

    pub(crate) fn as_slice(&self) -> &[u8] {
        match self {
            Key::Short(length, bytes) => &bytes[..usize::from(*length)],
            Key::Long(bytes) => bytes,
        }
    }
}

impl Deref for Key {
    type Target = [u8];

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
        match (self, other) {
            // If the padded bytes are equal, the shorter key sorts first.
            (Key::Short(length, bytes), Key::Short(other_length, other_bytes)) => {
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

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
    }

    #[test]
    fn zeros_at_the_end_of_a_key_are_not_padding() {
        let keys = (0..70).map(|length| Key::new(&vec![0; length])).collect::<Vec<_>>();
        assert!(keys.is_sorted_by(|a, b| a < b));
    }
}
