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
//! The keys of znodes start with one of a few 35-byte *known prefixes*. Such a key stores the number
//! of its prefix, and is then inline with up to 30 further bytes.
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
use super::key::{SHORT_BYTES_MAX, StoredKey, compare_after};

/// The inline bytes of a long key: 32 bytes minus the pointer, the length and a flag.
const SUFFIX_BYTES_MAX: usize = 22;
/// The reference count and the length that precede a prefix.
const PREFIX_HEADER_BYTES: usize = 2 * size_of::<usize>();
/// A key that reuses a prefix is charged this fraction (1/N) of it. The key that allocated the
/// prefix is charged all of it, but may be deleted first.
const REUSE_CHARGE_DIVISOR: u64 = 4;
/// The prefetched part of a prefix, whose length is unknown until it has been loaded.
const TOUCHED_PREFIX_BYTES: usize = 64;

/// The prefixes that a key can store as a number: 33 bytes of `0xff`, `z` and one more letter. They
/// affect only how keys are held in memory.
static KNOWN_PREFIXES: [[u8; KNOWN_PREFIX_BYTES]; 4] =
    [known_prefix(b'n'), known_prefix(b'd'), known_prefix(b's'), known_prefix(b'a')];
const KNOWN_PREFIX_BYTES: usize = 35;
/// The low bits of a [`Known`] key's header, which hold the length of its suffix.
const KNOWN_LENGTH_BITS: u32 = 5;
/// The longest key that [`CompactKey::bytes`] joins on the stack.
const JOINED_BYTES_MAX: usize = 128;

const _: () = assert!(size_of::<CompactKey>() == 32 && SHORT_BYTES_MAX >> KNOWN_LENGTH_BITS == 0);

/// An owned, immutable key whose prefix may be shared. Cloning it never allocates.
#[derive(Clone)]
pub struct CompactKey(Repr);

#[derive(Clone)]
enum Repr {
    Short(u8, [u8; SHORT_BYTES_MAX]),
    Known(Known),
    Long(Long),
}

/// A key that starts with one of the [`KNOWN_PREFIXES`].
#[derive(Clone)]
struct Known {
    /// The number of the prefix, and the length of the suffix.
    header: u8,
    suffix: [u8; SHORT_BYTES_MAX],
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
    Copied(SmallVec<u8, JOINED_BYTES_MAX>),
}

impl CompactKey {
    /// Copies `bytes` into a key that shares no prefix.
    pub fn new(bytes: &[u8]) -> CompactKey {
        CompactKey::beside(bytes, || None)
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
        match &self.0 {
            Repr::Short(length, bytes) => {
                KeyBytes(Joined::Borrowed(&bytes[..usize::from(*length)]))
            }
            Repr::Known(_) | Repr::Long(_) => self.joined(),
        }
    }

    /// Copies both parts. Separate, so that [`CompactKey::bytes`] is small enough to inline.
    #[inline(never)]
    fn joined(&self) -> KeyBytes<'_> {
        if let Repr::Known(known) = &self.0 {
            // Copies of a constant length need no call to `memcpy`.
            let mut joined = [0; JOINED_BYTES_MAX];
            joined[..KNOWN_PREFIX_BYTES].copy_from_slice(known.prefix());
            joined[KNOWN_PREFIX_BYTES..][..SHORT_BYTES_MAX].copy_from_slice(&known.suffix);
            return KeyBytes(Joined::Copied(SmallVec::inline_with_length(joined, self.len())));
        }
        let (prefix, suffix) = self.parts();
        let mut joined = SmallVec::from(prefix);
        joined.extend_from_slice_copy(suffix);
        KeyBytes(Joined::Copied(joined))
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
            Repr::Known(known) => (known.prefix(), known.suffix()),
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

impl Known {
    /// Returns `None` unless `bytes` has a known prefix, and the rest fits inline.
    #[inline]
    fn new(bytes: &[u8]) -> Option<Known> {
        let (prefix, rest) =
            bytes.split_first_chunk().filter(|it| it.1.len() <= SHORT_BYTES_MAX)?;
        let (number, _) = (0_u8..).zip(&KNOWN_PREFIXES).find(|(_, known)| *known == prefix)?;
        let (length, suffix) = inline(rest);
        Some(Known { header: number << KNOWN_LENGTH_BITS | length, suffix })
    }

    #[inline]
    fn prefix(&self) -> &'static [u8; KNOWN_PREFIX_BYTES] {
        &KNOWN_PREFIXES[usize::from(self.header >> KNOWN_LENGTH_BITS)]
    }

    #[inline]
    fn suffix(&self) -> &[u8] {
        &self.suffix[..usize::from(self.header % (1 << KNOWN_LENGTH_BITS))]
    }
}

impl StoredKey for CompactKey {
    type Borrowed = CompactKey;

    fn beside<'a, I>(bytes: &[u8], neighbors: impl FnOnce() -> I) -> CompactKey
    where
        I: IntoIterator<Item = &'a CompactKey>,
    {
        if bytes.len() <= SHORT_BYTES_MAX {
            let (length, short) = inline(bytes);
            return CompactKey(Repr::Short(length, short));
        }
        if let Some(known) = Known::new(bytes) {
            return CompactKey(Repr::Known(known));
        }
        if let Some(reused) = neighbors().into_iter().find_map(|it| it.with_same_prefix(bytes)) {
            return reused;
        }
        let (prefix, suffix) = bytes.split_at(bytes.len() - SUFFIX_BYTES_MAX);
        let (prefix, (suffix_bytes, suffix)) =
            (ThinArc::from_header_and_slice((), prefix), inline(suffix));
        CompactKey(Repr::Long(Long { prefix, suffix, suffix_bytes, is_reused: false }))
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
        match &self.0 {
            Repr::Short(length, bytes) => bytes[..usize::from(*length)].cmp(other),
            Repr::Known(known) if other.first_chunk() == Some(known.prefix()) => {
                compare_after(self, other, KNOWN_PREFIX_BYTES)
            }
            Repr::Known(_) | Repr::Long(_) => compare_after(self, other, 0),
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

const fn known_prefix(letter: u8) -> [u8; KNOWN_PREFIX_BYTES] {
    let mut prefix = [0xff; KNOWN_PREFIX_BYTES];
    prefix[KNOWN_PREFIX_BYTES - 2] = b'z';
    prefix[KNOWN_PREFIX_BYTES - 1] = letter;
    prefix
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
    use crate::tree::key::common_prefix;
    use crate::tree::{Builder, Hint, Tree};

    /// Generates keys around the inline limits. Many share a prefix, or are a prefix of another.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        let run = prop_oneof![0_usize..45, Just(20), Just(130)].prop_map(|run| vec![1; run]);
        let length = prop_oneof![30..KNOWN_PREFIX_BYTES, Just(KNOWN_PREFIX_BYTES)];
        let known = (b'a'..b't', length).prop_map(|(it, bytes)| known_prefix(it)[..bytes].to_vec());
        let prefix = prop_oneof![run, known, Just(KNOWN_PREFIXES[0].to_vec())];
        (prefix, vec(0_u8..2, 0..34)).prop_map(|(prefix, rest)| [prefix, rest].concat())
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

    #[test]
    fn key_with_a_known_prefix_is_inline_up_to_30_further_bytes() {
        for (prefix, length) in KNOWN_PREFIXES.iter().flat_map(|it| (0..40).map(move |n| (it, n))) {
            let key = CompactKey::new(&[&prefix[..], &vec![7; length]].concat());
            assert_eq!(key.heap_bytes() == 0, length <= 30, "{key:?}");
        }
    }

    #[test]
    fn seek_yields_the_position_of_a_present_or_absent_key_from_any_hint() {
        let (mut tree, mut hint) = (Tree::<u32, CompactKey>::default(), Hint::NONE);
        for number in (0..400).step_by(2) {
            tree.add(&pod(number), number);
        }
        for number in (0..400).map(|it| it * 7 % 400).flat_map(|it| [it, it]) {
            let found = tree.seek(&pod(number), &mut hint);
            assert_eq!(found, (number % 2 == 0).then_some(&number));
            assert_eq!(hint, tree.position(&pod(number), Hint::NONE));
        }
    }

    proptest! {
        #[test]
        fn key_compares_like_its_bytes(neighbor in key(), bytes in key(), other in key()) {
            let neighbor = CompactKey::new(&neighbor);
            let key = CompactKey::beside(&bytes, || [&neighbor]);
            prop_assert_eq!((&*key.bytes(), &key.to_vec(), key.len()), (&*bytes, &bytes, bytes.len()));
            prop_assert_eq!(key.compare(&other), bytes.cmp(&other));
            for skip in 0..=common_prefix(&bytes, &other) {
                prop_assert_eq!(compare_after(&key, &other, skip), bytes.cmp(&other));
            }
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
