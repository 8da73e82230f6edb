//! The key type stored in nodes. Short keys are inline, so comparing them follows no pointer.

use super::memory::allocation_bytes;

/// The maximum length of an inline key: 32 bytes minus the enum tag and the length.
const SHORT_BYTES_MAX: usize = 30;
const _: () = assert!(size_of::<Key>() == 32);

#[derive(Clone)]
pub(super) enum Key {
    /// An inline key: its length, and its bytes padded with zeros.
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Long(Box<[u8]>),
}

impl Key {
    pub(super) fn new(bytes: &[u8]) -> Key {
        let mut short = [0; SHORT_BYTES_MAX];
        let Some(prefix) = short.get_mut(..bytes.len()) else {
            return Key::Long(bytes.into());
        };
        prefix.copy_from_slice(bytes);
        Key::Short(u8::try_from(bytes.len()).expect("at most 30"), short)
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

    /// Prefetches the key by reading both ends of its inline part.
    #[inline]
    pub(super) fn touch(&self) -> usize {
        match self {
            Key::Short(_, bytes) => bytes[SHORT_BYTES_MAX - 1].into(),
            Key::Long(bytes) => bytes.len(),
        }
    }

    #[inline]
    pub(super) fn as_slice(&self) -> &[u8] {
        match self {
            Key::Short(length, bytes) => &bytes[..usize::from(*length)],
            Key::Long(bytes) => bytes,
        }
    }
}

/// Returns the heap bytes that a stored copy of `key` owns: 0 if it is short enough to be inline.
#[inline]
pub fn key_heap_bytes(key: &[u8]) -> u64 {
    if key.len() <= SHORT_BYTES_MAX { 0 } else { allocation_bytes(key.len()) }
}

/// An element that is ordered by a key.
pub(super) trait Keyed {
    fn key(&self) -> &Key;
}

impl Keyed for Key {
    fn key(&self) -> &Key {
        self
    }
}

fn common_prefix(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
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

    proptest! {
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
