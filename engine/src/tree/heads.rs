//! Key heads, which speed up the search within a tree node. A key's head is the four bytes after
//! the node's common prefix. A node stores the heads of its keys contiguously, and they decide
//! nearly every comparison in a search.

use super::fences::Fences;
use super::key::{Keyed, StoredKey, common_prefix, compare_after};
use std::cmp::Ordering;

/// The maximum number of children of an inner node. This is also the capacity of a node's array of
/// key heads (4-byte key excerpts).
pub(super) const FANOUT: usize = 64;

/// The four bytes of a key after its node's common prefix. Eight bytes would collide less often,
/// but would double the cache lines that a search loads.
type Head = u32;

/// The number of 4-byte key heads per CPU cache line.
const LINE: usize = 64 / size_of::<Head>();
const _: () = assert!(FANOUT.is_multiple_of(LINE));

/// The filler for unused positions in a node's array of key heads (4-byte key excerpts). The filler
/// is never less than a key's head.
const VACANT: Head = Head::MAX;

/// The search array of a tree node. For each key, in order, it holds the key's head: the four bytes
/// after the node's common prefix.
#[derive(Clone)]
pub(super) struct Heads {
    /// The length of the common key prefix that the heads (4-byte key excerpts) omit. The keys may
    /// share a longer prefix.
    skip: u16,
    /// Whether every search key that reaches this node is known to start with the node's common
    /// prefix. The separators on both sides of a node (its fences) guarantee that. A node at an
    /// edge of the tree lacks a fence, so a search must compare the prefix.
    fenced: bool,
    lines: [[Head; LINE]; FANOUT / LINE],
}

impl Heads {
    pub(super) const EMPTY: Heads =
        Heads { skip: 0, fenced: true, lines: [[VACANT; LINE]; FANOUT / LINE] };

    /// Computes the 4-byte key heads of `sorted`, for a node whose keys are bounded by `fences`.
    pub(super) fn of<T: Keyed>(sorted: &[T], fences: Fences<'_>) -> Heads {
        assert!(sorted.len() <= FANOUT);
        let mut heads = Heads::EMPTY;
        let (Some(first), Some(last)) = (sorted.first(), sorted.last()) else {
            return heads;
        };
        let between = fences.shared_bytes();
        let shared = between
            .unwrap_or_else(|| common_prefix(&first.key().contiguous(), &last.key().contiguous()));
        heads.fenced = between.is_some();
        heads.skip = u16::try_from(shared).unwrap_or(u16::MAX);
        for (stored, item) in heads.lines.as_flattened_mut().iter_mut().zip(sorted) {
            *stored = stored_head(item.key(), heads.skip.into());
        }
        heads
    }

    /// Searches for `key` in `sorted`, the node's items. Returns its index, or the insertion index
    /// as an error.
    #[inline]
    pub(super) fn search<T: Keyed>(&self, sorted: &[T], key: &[u8]) -> Result<usize, usize> {
        let Some(own) = sorted.first() else {
            return Err(0);
        };
        if !self.fenced {
            match self.compare_prefix(own, key) {
                Ordering::Less => return Err(0),
                Ordering::Greater => return Err(sorted.len()),
                Ordering::Equal => {}
            }
        }
        let target = head(key, self.skip.into());
        let below = self.count_below(target);
        let equal = self.lines.as_flattened()[below..].iter().take_while(|head| **head == target);
        // Compute the end of the items whose 4-byte key excerpt (head) equals the search key's.
        // Clamp it to the item count: unused positions hold `VACANT`, which would also match a head
        // of four 0xFF bytes.
        let end = sorted.len().min(below + equal.count());
        let compare = |item: &T| compare_after(item.key(), key, self.skip.into());
        match sorted[below..end].binary_search_by(compare) {
            Ok(at) => Ok(below + at),
            Err(at) => Err(below + at),
        }
    }

    /// Updates the search array after a key was inserted at `sorted[at]`, by adding that key's
    /// 4-byte head.
    pub(super) fn insert<T: Keyed>(&mut self, at: usize, sorted: &[T], fences: Fences<'_>) {
        let (key, other) = (sorted[at].key(), sorted.get(usize::from(at == 0)));
        let lacks_prefix = |other| self.compare_prefix(other, &key.contiguous()).is_ne();
        if !self.fenced && other.is_none_or(lacks_prefix) {
            *self = Heads::of(sorted, fences);
            return;
        }
        let words = self.lines.as_flattened_mut();
        words.copy_within(at..FANOUT - 1, at + 1);
        words[at] = stored_head(key, self.skip.into());
    }

    pub(super) fn remove(&mut self, at: usize) {
        let words = self.lines.as_flattened_mut();
        words.copy_within(at + 1.., at);
        words[FANOUT - 1] = VACANT;
    }

    /// Counts the node's heads (4-byte key excerpts) that are less than `target`. The search is
    /// branchless to avoid mispredictions, and first reads one head per cache line so that all
    /// lines load in parallel.
    #[inline]
    fn count_below(&self, target: Head) -> usize {
        let count = |count: usize, head: &Head| count.wrapping_add(usize::from(*head < target));
        let line = self.lines.iter().map(|line| &line[0]).fold(0, count).saturating_sub(1);
        self.lines[line].iter().fold(line * LINE, count)
    }

    /// Estimates the index of `key` in the node from its 4-byte head alone, without comparing full
    /// keys.
    #[inline]
    pub(super) fn guess(&self, key: &[u8]) -> usize {
        let skip = usize::from(self.skip);
        if key.len() < skip { 0 } else { self.count_below(head(key, skip)) }
    }

    /// Compares the start of `key` with the node's common prefix. `own` is any key in the node, and
    /// supplies that prefix.
    fn compare_prefix<T: Keyed>(&self, own: &T, key: &[u8]) -> Ordering {
        let (skip, (first, second)) = (usize::from(self.skip), own.key().parts());
        let key = key.get(..skip).unwrap_or(key);
        let Some(in_second) = skip.checked_sub(first.len()) else { return key.cmp(&first[..skip]) };
        let (start, rest) = key.split_at(first.len().min(key.len()));
        let order = if first.is_empty() { Ordering::Equal } else { start.cmp(first) };
        order.then_with(|| rest.cmp(&second[..in_second]))
    }

    #[cfg(test)]
    pub(super) fn check<T: Keyed>(&self, sorted: &[T], fences: Fences<'_>) {
        let skip = usize::from(self.skip);
        assert!(sorted.is_sorted_by(|a, b| a.key().compare(&b.key().contiguous()).is_lt()));
        assert!(!self.fenced || skip <= fences.shared_bytes().unwrap_or(0));
        for (at, stored) in self.lines.as_flattened().iter().enumerate() {
            let expected =
                sorted.get(at).map_or(VACANT, |item| head(&item.key().contiguous(), skip));
            assert_eq!(*stored, expected);
        }
        for item in sorted {
            let key = &*item.key().contiguous();
            assert!(self.compare_prefix(&sorted[0], key).is_eq());
            assert!(fences.contain(key));
        }
    }
}

/// Returns the [`head`] of a stored key. Copies the key only if the head spans both of its parts.
#[inline]
fn stored_head(key: &impl StoredKey, skip: usize) -> Head {
    let (first, second) = key.parts();
    match skip.checked_sub(first.len()) {
        Some(skip) => head(second, skip),
        None if skip + size_of::<Head>() <= first.len() => head(first, skip),
        None => head(&key.contiguous(), skip),
    }
}

/// Returns the head of `key`: the four bytes after `skip`, zero-padded, as an integer that sorts
/// like those bytes.
///
/// Requires: `skip <= key.len()`.
#[inline]
#[expect(clippy::big_endian_bytes, reason = "heads must sort like bytes, and are never stored")]
fn head(key: &[u8], skip: usize) -> Head {
    let rest = &key[skip..];
    if let Some(bytes) = rest.first_chunk() {
        return Head::from_be_bytes(*bytes);
    }
    let missing =
        u32::try_from(size_of::<Head>() - rest.len()).expect("fewer than four bytes are missing");
    match key.last_chunk() {
        // Fewer than four bytes follow the prefix. Load the key's last four bytes, then shift out
        // the prefix bytes and shift in zeros.
        Some(bytes) => Head::from_be_bytes(*bytes).unbounded_shl(8 * missing),
        None => rest
            .iter()
            .fold(0, |head, byte| (head << 8) | Head::from(*byte))
            .unbounded_shl(8 * missing),
    }
}

#[cfg(test)]
mod tests {
    use super::super::key::Key;
    use super::*;

    #[test]
    fn head_is_zero_padded_bytes_after_prefix() {
        for length in 0..40_u8 {
            let key = (1..=length).collect::<Vec<u8>>();
            for skip in 0..=key.len() {
                let padded = [&key[skip..], &[0; size_of::<Head>()]].concat();
                let expected = padded[..size_of::<Head>()]
                    .iter()
                    .fold(0, |head, byte| head << 8 | Head::from(*byte));
                assert_eq!(head(&key, skip), expected, "{length} {skip}");
            }
        }
    }

    #[test]
    fn search_distinguishes_equal_and_all_ones_heads() {
        let zeros = (0..20).map(|n| vec![0; n]);
        let ones = (0..20).map(|n| vec![255; n + 1]);
        let keys = zeros.chain(ones).map(|bytes| Key::new(&bytes)).collect::<Vec<_>>();
        let heads = Heads::of(&keys, Fences::NONE);
        for (at, key) in keys.iter().enumerate() {
            assert_eq!(heads.search(&keys, key.as_slice()), Ok(at));
        }
        assert_eq!(heads.search(&keys, &[255; 40]), Err(40));
        assert_eq!(heads.search(&keys, &[0; 40]), Err(20));
    }
}
