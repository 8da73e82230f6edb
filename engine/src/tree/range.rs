//! Double-ended range scans over the tree.
//!
//! A range is a pair of ranks (positions in key order), computed up front. The scan therefore ends
//! when the two ranks meet, without comparing keys. When one end of the scan runs out of sibling
//! leaves, it finds the next leaf by rank.

use super::key::{Key, StoredKey};
use super::node::leaf::Item;
use super::node::{Kind, Node};
use std::{ops, slice};

/// The items of a range in ascending order; see [`super::Tree::range`].
pub struct Range<'a, V, K = Key> {
    root: &'a Node<V, K>,
    /// The ranks (positions in the tree's key order) of the items not yet returned.
    ranks: ops::Range<u64>,
    front: Side<'a, V, K>,
    back: Side<'a, V, K>,
}

/// The state of one end of a range scan: the remaining items of the current leaf, and the sibling
/// leaves to visit next.
struct Side<'a, V, K> {
    items: slice::Iter<'a, Item<V, K>>,
    leaves: slice::Iter<'a, Node<V, K>>,
}

impl<'a, V, K: StoredKey> Range<'a, V, K> {
    pub(super) fn new(root: &'a Node<V, K>, ranks: ops::Range<u64>) -> Range<'a, V, K> {
        Range { root, ranks, front: Side::of(&[], &[]), back: Side::of(&[], &[]) }
    }

    /// Drops the first `count` items, without visiting them.
    #[must_use]
    pub fn skipping(self, count: u64) -> Range<'a, V, K> {
        let ops::Range { start, end } = self.ranks;
        Range::new(self.root, start.saturating_add(count).min(end)..end)
    }

    /// Returns the number of items that the scan has not yet returned.
    pub fn remaining(&self) -> u64 {
        self.ranks.end - self.ranks.start
    }

    /// Returns a new scan of the items that this one has not yet returned.
    #[must_use]
    pub fn rest(&self) -> Range<'a, V, K> {
        Range::new(self.root, self.ranks.clone())
    }
}

impl<'a, V, K: StoredKey> Iterator for Range<'a, V, K> {
    type Item = (&'a K::Borrowed, &'a V);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let rank = self.ranks.next()?;
        loop {
            if let Some(item) = self.front.items.next() {
                return Some((item.key.borrowed(), &item.value));
            }
            match self.front.leaves.next() {
                Some(leaf) => self.front.items = leaf.leaf().items().iter(),
                None => self.front = Cursor::of(self.root, rank).and_after(),
            }
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl<V, K: StoredKey> DoubleEndedIterator for Range<'_, V, K> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let rank = self.ranks.next_back()?;
        loop {
            if let Some(item) = self.back.items.next_back() {
                return Some((item.key.borrowed(), &item.value));
            }
            match self.back.leaves.next_back() {
                Some(leaf) => self.back.items = leaf.leaf().items().iter(),
                None => self.back = Cursor::of(self.root, rank).and_before(),
            }
        }
    }
}

impl<'a, V, K: StoredKey> Side<'a, V, K> {
    fn of(items: &'a [Item<V, K>], leaves: &'a [Node<V, K>]) -> Side<'a, V, K> {
        Side { items: items.iter(), leaves: leaves.iter() }
    }
}

/// The leaf and index of the item with a given rank, that is, a given position in key order.
struct Cursor<'a, V, K> {
    /// The children of the leaf's parent. Empty if the leaf is the root.
    siblings: &'a [Node<V, K>],
    leaf_at: usize,
    items: &'a [Item<V, K>],
    item_at: usize,
}

impl<'a, V, K: StoredKey> Cursor<'a, V, K> {
    fn of(root: &'a Node<V, K>, rank: u64) -> Cursor<'a, V, K> {
        let (mut node, mut rank) = (root, rank);
        let (mut siblings, mut leaf_at) = (&[][..], 0);
        while let Kind::Inner(inner) = node.kind() {
            siblings = inner.children();
            leaf_at = 0;
            while inner.counts()[leaf_at] <= rank {
                rank -= inner.counts()[leaf_at];
                leaf_at += 1;
            }
            node = &siblings[leaf_at];
        }
        let item_at = usize::try_from(rank).expect("within a leaf");
        Cursor { siblings, leaf_at, items: node.leaf().items(), item_at }
    }

    fn and_after(self) -> Side<'a, V, K> {
        let leaves = self.siblings.get(self.leaf_at + 1..).unwrap_or_default();
        Side::of(&self.items[self.item_at..], leaves)
    }

    fn and_before(self) -> Side<'a, V, K> {
        Side::of(&self.items[..=self.item_at], &self.siblings[..self.leaf_at])
    }
}
