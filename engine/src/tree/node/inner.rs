//! Inner nodes, which hold separators, children, and the key count of each child.

use std::ops::Range;

use super::leaf::{ITEMS_MAX, Item};
use super::{
    Edge, Node, Path, WIDTH_JOINED_MAX, WIDTH_MIN, insert_with_linear_growth, touch_ref_counts,
    trim,
};
use crate::tree::fences::Fences;
use crate::tree::heads::{FANOUT, Heads};
use crate::tree::key::{Key, StoredKey};

/// The number of siblings on each side that are checked for free space before a full leaf is split.
const SIBLING_DISTANCE_MAX: usize = 6;
/// The minimum free capacity of a sibling that makes moving items worthwhile.
const FREE_ITEMS_MIN: u64 = 4;

/// An inner node of the B+tree. Each separator is greater than all keys in the child to its left,
/// and less than or equal to all keys in the child to its right.
#[repr(C)]
pub(in crate::tree) struct Inner<V, K> {
    heads: Heads,
    separators: Vec<Key>,
    children: Vec<Node<V, K>>,
    /// The number of keys in each child's subtree.
    counts: Vec<u64>,
}

impl<V, K> Clone for Inner<V, K> {
    fn clone(&self) -> Inner<V, K> {
        touch_ref_counts(&self.children);
        Inner {
            heads: self.heads.clone(),
            separators: self.separators.clone(),
            children: self.children.clone(),
            counts: self.counts.clone(),
        }
    }
}

impl<V, K: StoredKey> Inner<V, K> {
    pub(in crate::tree) fn new(
        separators: Vec<Key>,
        children: Vec<Node<V, K>>,
        fences: Fences<'_>,
    ) -> Inner<V, K> {
        assert!(children.len() == separators.len() + 1);
        let counts = children.iter().map(Node::count).collect();
        Inner { heads: Heads::of(&separators, fences), separators, children, counts }
    }

    pub(in crate::tree) fn children(&self) -> &[Node<V, K>] {
        &self.children
    }

    pub(in crate::tree) fn separators(&self) -> &[Key] {
        &self.separators
    }

    pub(in crate::tree) fn counts(&self) -> &[u64] {
        &self.counts
    }

    pub(in crate::tree) fn into_children(self) -> Vec<Node<V, K>> {
        self.children
    }

    pub(in crate::tree) fn child_mut(&mut self, at: usize) -> &mut Node<V, K> {
        &mut self.children[at]
    }

    /// Returns the index of the child whose range contains `key`.
    #[inline]
    pub(in crate::tree) fn route(&self, key: &[u8]) -> usize {
        self.heads.search(&self.separators, key).map_or_else(|at| at, |at| at + 1)
    }

    /// Splits off the children from `at` on. Returns the separator and the new right node.
    fn split(&mut self, at: usize, fences: Fences<'_>) -> (Key, Inner<V, K>) {
        let children = self.children.split_off(at);
        let separators = self.separators.split_off(at);
        let separator = self.separators.pop().expect("a separator precedes the split point");
        self.counts.truncate(at);
        self.trim();
        let (below, above) = fences.split(&separator);
        self.heads = Heads::of(&self.separators, below);
        let right = Inner::new(separators, children, above);
        (separator, right)
    }

    /// Handles a split of child `at`: inserts the new right node and its separator after that
    /// child.
    fn insert_split(&mut self, at: usize, separator: Key, node: Node<V, K>, fences: Fences<'_>) {
        let count = node.count();
        self.counts[at] -= count;
        insert_with_linear_growth(&mut self.counts, at + 1, count);
        insert_with_linear_growth(&mut self.separators, at, separator);
        self.heads.insert(at, &self.separators, fences);
        insert_with_linear_growth(&mut self.children, at + 1, node);
    }

    fn trim(&mut self) {
        trim(&mut self.separators);
        trim(&mut self.children);
        trim(&mut self.counts);
    }
}

impl<V: Clone, K: StoredKey> Inner<V, K> {
    /// Inserts an item into the subtree; see [`Node::insert`].
    pub(in crate::tree) fn insert(
        &mut self,
        fences: Fences<'_>,
        mut path: Path,
        level: usize,
        key: &[u8],
        item: Item<V, K>,
    ) -> Option<(Key, Inner<V, K>)> {
        let mut at = path.at(level);
        if self.children[at].is_full_leaf() && self.shift_to_sibling(at, fences) {
            at = self.route(key);
            path.set(
                level + 1,
                self.children[at].leaf().search(key).expect_err("the key is absent"),
            );
        }
        self.counts[at] += 1;
        let within = fences.of_child(&self.separators, at);
        let (separator, right) = self.children[at].insert(within, path, level + 1, key, item)?;
        self.insert_split(at, separator, right, fences);
        if self.children.len() <= FANOUT {
            return None;
        }
        // Detect ascending inserts: the last child of the rightmost node has split. The node then
        // splits near its end, so that the left node stays full. The right node gets two children,
        // because an only child would have no sibling to merge with.
        let appended = fences.is_rightmost() && at == FANOUT - 1;
        Some(self.split(if appended { FANOUT - 1 } else { FANOUT / 2 }, fences))
    }

    /// Removes the item at the end of `path`, and rebalances the child if it underflows. This node
    /// is at depth `level`.
    pub(in crate::tree) fn remove(
        &mut self,
        fences: Fences<'_>,
        path: &Path,
        level: usize,
    ) -> Item<V, K> {
        let at = path.at(level);
        self.counts[at] -= 1;
        let item = self.children[at].remove(fences.of_child(&self.separators, at), path, level + 1);
        if self.children[at].width() < WIDTH_MIN {
            self.rebalance_child(at, fences);
        }
        item
    }

    /// See [`Node::remove_run`]. Removes all children that lie within `ranks`. If there is none,
    /// descends into the child that holds the first rank.
    pub(in crate::tree) fn remove_run(&mut self, fences: Fences<'_>, ranks: Range<u64>) -> u64 {
        let (mut at, mut before) = (0, 0);
        while before + self.counts[at] <= ranks.start {
            before += self.counts[at];
            at += 1;
        }
        let (first, mut end_rank) =
            if before == ranks.start { (at, before) } else { (at + 1, before + self.counts[at]) };
        let is_within = |count: &&u64| {
            end_rank += **count;
            end_rank <= ranks.end
        };
        let whole = self.counts[first..].iter().take_while(is_within).count();
        if whole > 0 {
            return self.remove_children(fences, first..first + whole);
        }
        let within = ranks.start - before..self.counts[at].min(ranks.end - before);
        let removed = self.children[at].remove_run(fences.of_child(&self.separators, at), within);
        self.counts[at] -= removed;
        if self.children[at].width() < WIDTH_MIN {
            self.rebalance_child(at, fences);
        }
        removed
    }

    /// See [`Node::widen`].
    pub(super) fn widen(&mut self, fences: Fences<'_>, edge: Edge) {
        let at = match edge {
            Edge::Low => 0,
            Edge::High => self.children.len() - 1,
        };
        self.children[at].widen(fences.of_child(&self.separators, at), edge);
        self.heads = Heads::of(&self.separators, fences);
    }

    /// Removes some but not all children, and returns their number of keys. A neighbor takes over
    /// their key range.
    fn remove_children(&mut self, fences: Fences<'_>, run: Range<usize>) -> u64 {
        let (neighbor, edge) =
            run.start.checked_sub(1).map_or((0, Edge::Low), |left| (left, Edge::High));
        self.separators.drain(neighbor..neighbor + run.len());
        self.children.drain(run.clone());
        let removed = self.counts.drain(run).sum();
        self.trim();
        self.children[neighbor].widen(fences.of_child(&self.separators, neighbor), edge);
        self.heads = Heads::of(&self.separators, fences);
        removed
    }

    /// Merges or rebalances with the right sibling, like [`super::leaf::Leaf::join`]. The parent's
    /// `separator` moves down between the two sets of children.
    pub(in crate::tree) fn join(
        &mut self,
        separator: Key,
        mut right: Inner<V, K>,
        fences: Fences<'_>,
    ) -> Option<(Key, Inner<V, K>)> {
        self.separators.reserve_exact(1 + right.separators.len());
        self.separators.push(separator);
        self.separators.append(&mut right.separators);
        self.children.reserve_exact(right.children.len());
        self.children.append(&mut right.children);
        self.counts.reserve_exact(right.counts.len());
        self.counts.append(&mut right.counts);
        if self.children.len() > WIDTH_JOINED_MAX {
            return Some(self.split(self.children.len() / 2, fences));
        }
        self.heads = Heads::of(&self.separators, fences);
        None
    }

    /// Makes space in the full leaf `at` without splitting it. Shifts items toward the nearest
    /// sibling with free space, through the leaves in between. Returns false if no nearby sibling
    /// has space. If leaves were only ever split, they would stay a third empty.
    fn shift_to_sibling(&mut self, at: usize, fences: Fences<'_>) -> bool {
        let near =
            (1..=SIBLING_DISTANCE_MAX).flat_map(|steps| [at.checked_sub(steps), Some(at + steps)]);
        let has_room = |to: &usize| {
            self.counts.get(*to).is_some_and(|count| count + FREE_ITEMS_MIN <= ITEMS_MAX as u64)
        };
        let Some(to) = near.flatten().find(has_room) else { return false };
        let moved = (ITEMS_MAX - self.children[to].width()) / 2;
        for left in to..at {
            self.redistribute(left, self.children[left].width() + moved, fences);
        }
        for left in (at..to).rev() {
            self.redistribute(left, self.children[left].width() - moved, fences);
        }
        self.heads = Heads::of(&self.separators, fences);
        true
    }

    /// Rebalances leaves `left` and `left + 1` with [`super::leaf::Leaf::redistribute`]. This
    /// changes a separator, so the caller must recompute `self.heads`.
    fn redistribute(&mut self, left: usize, width: usize, fences: Fences<'_>) {
        let low = fences.of_child(&self.separators, left).low;
        let high = fences.of_child(&self.separators, left + 1).high;
        let [first, second] =
            self.children.get_disjoint_mut([left, left + 1]).expect("both siblings exist");
        let separator =
            first.leaf_mut().redistribute(second.leaf_mut(), width, Fences { low, high });
        (self.counts[left], self.counts[left + 1]) = (first.count(), second.count());
        self.separators[left] = separator;
    }

    /// Merges or rebalances the underfull child `at` with a sibling.
    fn rebalance_child(&mut self, at: usize, fences: Fences<'_>) {
        let left = at.saturating_sub(1);
        let separator = self.separators.remove(left);
        self.heads.remove(left);
        let right = self.children.remove(left + 1);
        self.counts[left] += self.counts.remove(left + 1);
        let within = fences.of_child(&self.separators, left);
        if let Some((separator, right)) = self.children[left].join(separator, right, within) {
            self.insert_split(left, separator, right, fences);
        }
        self.trim();
    }
}

#[cfg(test)]
impl<V, K: StoredKey> Inner<V, K> {
    pub(in crate::tree) fn check(&self, fences: Fences<'_>) {
        self.heads.check(&self.separators, fences);
        assert!(self.children.len() == self.separators.len() + 1);
        assert!(self.children.len() == self.counts.len());
        assert!((2..=FANOUT).contains(&self.children.len()));
        for (at, child) in self.children.iter().enumerate() {
            assert_eq!(self.counts[at], child.count());
            assert_ne!(self.counts[at], 0);
            child.check(fences.of_child(&self.separators, at));
        }
    }
}
