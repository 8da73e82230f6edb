//! A key type that shares its prefix with neighboring keys.
//!
//! A long key stores its last bytes inline, and the rest in a reference-counted prefix. A new key
//! reuses a neighbor's prefix if its own remainder fits inline, and then allocates nothing:
//!
//! ```text
//! shared prefix                             inline suffix
//! /registry/pods/shop/checkout-api-serve ◀─┬─ r-canary-7d9f8c6-4xk2q
//!                                          └─ r-stable-5b6c7d8-mz8wt
//! ```
//!
//! The bytes of a long key are not contiguous. Comparisons work on the parts, and
//! [`CompactKey::bytes`] joins them on the stack.

use std::cmp::Ordering;
use std::fmt;
use std::ops::Deref;

use smallvec::SmallVec;
use triomphe::ThinArc;

use super::allocation::allocation_bytes;
use super::cpu_cache::preload_bytes;
use super::key::{SHORT_BYTES_MAX, StoredKey};

/// The inline bytes of a long key: 32 bytes minus the pointer, the length and a flag.
const SUFFIX_BYTES_MAX: usize = 22;
/// The reference count and the length that precede a prefix.
const PREFIX_HEADER_BYTES: usize = 2 * size_of::<usize>();
/// A key that reuses a prefix is charged this fraction (1/N) of it. The key that allocated the
/// prefix is charged all of it, but may be deleted first.
const REUSE_CHARGE_DIVISOR: u64 = 4;
/// The prefetched part of a prefix, whose length is unknown until it has been loaded.
const TOUCHED_PREFIX_BYTES: usize = 64;

const _: () = assert!(size_of::<CompactKey>() == 32);

/// An owned, immutable key whose prefix may be shared. Cloning it never allocates.
#[derive(Clone)]
pub struct CompactKey(Repr);

#[derive(Clone)]
enum Repr {
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Long(Long),
}

#[derive(Clone)]
struct Long {
    prefix: ThinArc<(), u8>,
    suffix: [u8; SUFFIX_BYTES_MAX],
    suffix_bytes: u8,
    is_reused: bool,
}

/// The contiguous bytes of a [`CompactKey`].
#[derive(Clone, Debug)]
pub struct KeyBytes<'a>(Joined<'a>);

#[derive(Clone, Debug)]
enum Joined<'a> {
    Borrowed(&'a [u8]),
    /// Typical keys fit on the stack.
    Copied(SmallVec<[u8; 128]>),
}

impl CompactKey {
    /// Copies `bytes` into a key that shares no prefix.
    pub fn new(bytes: &[u8]) -> CompactKey {
        if bytes.len() <= SHORT_BYTES_MAX {
            let (length, short) = inline(bytes);
            return CompactKey(Repr::Short(length, short));
        }
        let (prefix, suffix) = bytes.split_at(bytes.len() - SUFFIX_BYTES_MAX);
        let (prefix, (suffix_bytes, suffix)) =
            (ThinArc::from_header_and_slice((), prefix), inline(suffix));
        CompactKey(Repr::Long(Long { prefix, suffix, suffix_bytes, is_reused: false }))
    }

    /// Returns the length in bytes.
    #[inline]
    pub fn len(&self) -> usize {
        let (prefix, suffix) = self.parts();
        prefix.len() + suffix.len()
    }

    /// Returns whether the key has no bytes.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the bytes of the key. A long key is copied.
    #[inline]
    pub fn bytes(&self) -> KeyBytes<'_> {
        KeyBytes(match self.parts() {
            ([], whole) => Joined::Borrowed(whole),
            (prefix, suffix) => {
                let mut joined = SmallVec::from_slice(prefix);
                joined.extend_from_slice(suffix);
                Joined::Copied(joined)
            }
        })
    }

    /// Copies the key into a vector.
    pub fn to_vec(&self) -> Vec<u8> {
        <[&[u8]; 2]>::from(self.parts()).concat()
    }

    /// Returns the prefix, which is empty for a short key, and the inline bytes.
    #[inline]
    pub fn parts(&self) -> (&[u8], &[u8]) {
        match &self.0 {
            Repr::Short(length, bytes) => (&[], &bytes[..usize::from(*length)]),
            Repr::Long(long) => (&long.prefix.slice, &long.suffix[..long.suffix_bytes.into()]),
        }
    }

    /// Creates a key with the prefix of `self`, if the rest of `bytes` fits inline.
    fn with_same_prefix(&self, bytes: &[u8]) -> Option<CompactKey> {
        let Repr::Long(Long { prefix, .. }) = &self.0 else { return None };
        let suffix = bytes.strip_prefix(&prefix.slice).filter(|it| it.len() <= SUFFIX_BYTES_MAX)?;
        let (prefix, (suffix_bytes, suffix)) = (prefix.clone(), inline(suffix));
        Some(CompactKey(Repr::Long(Long { prefix, suffix, suffix_bytes, is_reused: true })))
    }
}

impl StoredKey for CompactKey {
    type Borrowed = CompactKey;

    fn beside<'a, I>(bytes: &[u8], neighbors: impl FnOnce() -> I) -> CompactKey
    where
        I: IntoIterator<Item = &'a CompactKey>,
    {
        if bytes.len() <= SHORT_BYTES_MAX {
            return CompactKey::new(bytes);
        }
        let reused = neighbors().into_iter().find_map(|it| it.with_same_prefix(bytes));
        reused.unwrap_or_else(|| CompactKey::new(bytes))
    }

    #[inline]
    fn borrowed(&self) -> &CompactKey {
        self
    }

    #[inline]
    fn bytes_of(key: &CompactKey) -> impl Deref<Target = [u8]> {
        key.bytes()
    }

    #[inline]
    fn parts(&self) -> (&[u8], &[u8]) {
        CompactKey::parts(self)
    }

    #[inline]
    fn compare(&self, other: &[u8]) -> Ordering {
        match self.parts() {
            ([], whole) => whole.cmp(other),
            (prefix, suffix) => {
                let (start, rest) = other.split_at(prefix.len().min(other.len()));
                prefix.cmp(start).then_with(|| suffix.cmp(rest))
            }
        }
    }

    #[inline]
    fn heap_bytes(&self) -> u64 {
        let Repr::Long(Long { prefix, is_reused, .. }) = &self.0 else { return 0 };
        let bytes = allocation_bytes(PREFIX_HEADER_BYTES + prefix.slice.len());
        if *is_reused { bytes / REUSE_CHARGE_DIVISOR } else { bytes }
    }

    #[inline]
    fn touch(&self) {
        if let Repr::Long(long) = &self.0 {
            preload_bytes(long.prefix.heap_ptr().cast(), TOUCHED_PREFIX_BYTES);
        }
    }
}

impl PartialEq<[u8]> for CompactKey {
    #[inline]
    fn eq(&self, other: &[u8]) -> bool {
        self.len() == other.len() && self.compare(other).is_eq()
    }
}

impl PartialEq for CompactKey {
    fn eq(&self, other: &CompactKey) -> bool {
        *self == *other.bytes()
    }
}

impl Eq for CompactKey {}

impl fmt::Debug for CompactKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "b\"{}\"", self.bytes().escape_ascii())
    }
}

impl Deref for KeyBytes<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match &self.0 {
            Joined::Borrowed(bytes) => bytes,
            Joined::Copied(bytes) => bytes,
        }
    }
}

/// Returns the length of `bytes`, and the bytes padded with zeros.
///
/// Requires: `bytes` is at most `N` bytes long.
fn inline<const N: usize>(bytes: &[u8]) -> (u8, [u8; N]) {
    let mut padded = [0; N];
    padded[..bytes.len()].copy_from_slice(bytes);
    (u8::try_from(bytes.len()).expect("inline bytes fit in a 32-byte key"), padded)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::tree::{Builder, Tree};

    /// Generates keys around the inline limits. Many share a prefix, or are a prefix of another.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let run = prop_oneof![0_usize..45, Just(20), Just(130)];
        (run, vec(0_u8..2, 0..30)).prop_map(|(run, rest)| [vec![1; run], rest].concat())
    }

    fn pod(number: u32) -> Vec<u8> {
        format!("/registry/pods/shop/checkout-api-server-{number:020}").into_bytes()
    }

    #[test]
    fn inserted_and_built_keys_reuse_the_prefix_of_a_neighbor() {
        let (mut inserted, mut builder) = (Tree::<(), CompactKey>::default(), Builder::default());
        for number in 0..1_000 {
            inserted.add(&pod(number * 7_919 % 1_000), ());
            builder.push(&pod(number), ());
        }
        for tree in [inserted, builder.finish()] {
            let prefixes = tree.iter().map(|(key, ())| key.parts().0.as_ptr());
            assert_eq!(prefixes.collect::<BTreeSet<_>>().len(), 1);
        }
    }

    proptest! {
        #[test]
        fn key_compares_like_its_bytes(neighbor in key(), bytes in key(), other in key()) {
            let neighbor = CompactKey::new(&neighbor);
            let key = CompactKey::beside(&bytes, || [&neighbor]);
            prop_assert_eq!((&*key.bytes(), &key.to_vec(), key.len()), (&*bytes, &bytes, bytes.len()));
            prop_assert_eq!(key.compare(&other), bytes.cmp(&other));
            prop_assert_eq!(key == *other, bytes == other);
            prop_assert!(key == CompactKey::new(&bytes));
        }

        #[test]
        fn tree_behaves_like_a_sorted_set(edits in vec((key(), 0_u8..4), 0..600), start in key()) {
            let (mut tree, mut model) = (Tree::<(), CompactKey>::default(), BTreeSet::<Vec<u8>>::new());
            for (key, action) in edits {
                if let Some(next) = model.range(key.clone()..).next().cloned().filter(|_| action == 0) {
                    prop_assert!(tree.remove(&next).is_some() && model.remove(&next));
                } else {
                    prop_assert_eq!(tree.insert(&key, ()).is_none(), model.insert(key));
                }
            }
            let keys = tree.range(&start, None).map(|(key, ())| key.to_vec());
            prop_assert!(keys.eq(model.range(start..).cloned()));
            prop_assert!(model.iter().all(|key| tree.remove(key).is_some()));
            prop_assert_eq!(tree.memory_bytes(), 0);
        }
    }
}
