//! Leaf nodes, which hold the keys and values.

use std::ops::Range;

use super::{GROWTH, WIDTH_JOINED_MAX};
use crate::tree::fences::Fences;
use crate::tree::heads::{FANOUT, Heads};
use crate::tree::key::{Key, Keyed, StoredKey};

/// The capacity of a leaf. With 48-byte values, the items take just under 4 KiB, a size that
/// allocators serve without waste. A capacity of 64 wasted 25%.
pub(in crate::tree) const ITEMS_MAX: usize = 51;
const _: () = assert!(WIDTH_JOINED_MAX < ITEMS_MAX && ITEMS_MAX <= FANOUT);

#[derive(Clone)]
pub(in crate::tree) struct Item<V, K> {
    pub(in crate::tree) key: K,
    pub(in crate::tree) value: V,
}

impl<V, K: StoredKey> Keyed for Item<V, K> {
    type Key = K;

    fn key(&self) -> &K {
        &self.key
    }
}

#[derive(Clone)]
#[repr(C)]
pub(in crate::tree) struct Leaf<V, K> {
    heads: Heads,
    items: Vec<Item<V, K>>,
}

impl<V, K: StoredKey> Leaf<V, K> {
    pub(in crate::tree) const EMPTY: Leaf<V, K> = Leaf { heads: Heads::EMPTY, items: Vec::new() };

    /// Creates a leaf.
    ///
    /// Requires: `items` is sorted, within the key bounds `fences`, and at most `ITEMS_MAX` long.
    pub(in crate::tree) fn new(items: Vec<Item<V, K>>, fences: Fences<'_>) -> Leaf<V, K> {
        debug_assert!(items.len() <= ITEMS_MAX);
        Leaf { heads: Heads::of(&items, fences), items }
    }

    pub(in crate::tree) fn items(&self) -> &[Item<V, K>] {
        &self.items
    }

    /// Returns the index of `key`, or its insertion index as an error.
    #[inline]
    pub(in crate::tree) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.heads.search(&self.items, key)
    }

    /// Estimates the index of `key` from four of its bytes, without comparing full keys.
    #[inline]
    pub(in crate::tree) fn guess(&self, key: &[u8]) -> usize {
        self.heads.guess(key)
    }

    pub(in crate::tree) fn entry_mut(&mut self, at: usize) -> (&K, &mut V) {
        let Item { key, value } = &mut self.items[at];
        (key, value)
    }

    /// Inserts an item at its index `at`. If the leaf is full, splits it and returns the separator
    /// and the new right leaf.
    pub(in crate::tree) fn insert(
        &mut self,
        fences: Fences<'_>,
        at: usize,
        item: Item<V, K>,
    ) -> Option<(Key, Leaf<V, K>)> {
        debug_assert_eq!(self.search(&item.key.contiguous()), Err(at));
        if self.items.len() < ITEMS_MAX {
            self.reserve(1);
            self.items.insert(at, item);
            self.heads.insert(at, &self.items, fences);
            return None;
        }
        // Split at the end for ascending inserts, so that the leaves stay full.
        let kept = if fences.is_rightmost() && at == ITEMS_MAX { ITEMS_MAX } else { ITEMS_MAX / 2 };
        let mut right = Leaf::EMPTY;
        right.reserve(ITEMS_MAX);
        right.items.extend(self.items.drain(kept..));
        match at.checked_sub(kept) {
            Some(at) => right.items.insert(at, item),
            None => self.items.insert(at, item),
        }
        Some((self.separate(&mut right, fences), right))
    }

    pub(in crate::tree) fn remove(&mut self, at: usize) -> Item<V, K> {
        self.heads.remove(at);
        let item = self.items.remove(at);
        if self.items.len() + GROWTH < self.items.capacity() * 2 / 3 {
            // Keep spare capacity, or repeatedly inserting and removing a key would reallocate each
            // time.
            self.items.shrink_to(self.items.len() + GROWTH);
        }
        item
    }

    /// Removes the items at these indexes, and returns their number.
    pub(in crate::tree) fn remove_run(&mut self, fences: Fences<'_>, run: Range<u64>) -> u64 {
        let index = |rank| usize::try_from(rank).expect("within a leaf");
        self.items.drain(index(run.start)..index(run.end));
        self.set_fences(fences);
        run.end - run.start
    }

    /// Merges the right sibling into this leaf. If the result would have more than
    /// `WIDTH_JOINED_MAX` items, rebalances the two instead, and returns the new separator and the
    /// sibling.
    pub(in crate::tree) fn join(
        &mut self,
        mut right: Leaf<V, K>,
        fences: Fences<'_>,
    ) -> Option<(Key, Leaf<V, K>)> {
        let width = self.items.len() + right.items.len();
        if width > WIDTH_JOINED_MAX {
            return Some((self.redistribute(&mut right, width / 2, fences), right));
        }
        self.items.reserve_exact(right.items.len());
        self.items.append(&mut right.items);
        self.set_fences(fences);
        None
    }

    /// Moves items to or from the right sibling until this leaf has `width` items. Returns the new
    /// separator.
    ///
    /// Requires: neither leaf ends up empty or overfull, and `fences` encloses both.
    pub(in crate::tree) fn redistribute(
        &mut self,
        right: &mut Leaf<V, K>,
        width: usize,
        fences: Fences<'_>,
    ) -> Key {
        if let Some(taken) = width.checked_sub(self.items.len()) {
            self.reserve(taken);
            self.items.extend(right.items.drain(..taken));
        } else {
            right.reserve(self.items.len() - width);
            right.items.splice(..0, self.items.drain(width..));
        }
        debug_assert!(self.items.len() <= ITEMS_MAX && right.items.len() <= ITEMS_MAX);
        self.separate(right, fences)
    }

    pub(in crate::tree) fn set_fences(&mut self, fences: Fences<'_>) {
        self.heads = Heads::of(&self.items, fences);
    }

    /// Computes the separator between this leaf and its right sibling, and rebuilds the search
    /// arrays of both. The key bounds `fences` enclose both leaves.
    fn separate(&mut self, right: &mut Leaf<V, K>, fences: Fences<'_>) -> Key {
        let last = self.items.last().expect("a leaf with a sibling has an item");
        let separator = Key::between(&last.key.contiguous(), &right.items[0].key.contiguous());
        let (below, above) = fences.split(&separator);
        self.set_fences(below);
        right.set_fences(above);
        separator
    }

    /// Ensures capacity for `more` items. A leaf grows to its full capacity in one step, because
    /// smaller steps cost more in fragmentation than they save.
    fn reserve(&mut self, more: usize) {
        if self.items.len() + more > self.items.capacity() {
            self.items.reserve_exact(ITEMS_MAX - self.items.len());
        }
    }

    #[cfg(test)]
    pub(in crate::tree) fn check(&self, fences: Fences<'_>) {
        self.heads.check(&self.items, fences);
        assert!(self.items.capacity() <= ITEMS_MAX);
    }
}
