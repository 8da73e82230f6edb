//! Bulk-loads a tree from sorted keys, filling every leaf and building each node once.

use super::Tree;
use super::fences::Fences;
use super::heads::FANOUT;
use super::key::{Key, StoredKey};
use super::node::Node;
use super::node::inner::Inner;
use super::node::leaf::{ITEMS_MAX, Item, Leaf};

/// A sorted run of leaves that can be passed to a [`Builder`]. Runs can be built on other threads,
/// from keys in ascending order.
pub struct Run<V, K = Key> {
    leaves: Vec<Node<V, K>>,
    /// For each leaf, the separator key that bounds it from above.
    separators: Vec<Key>,
    /// The items that are not yet part of a finished leaf. Empty only if the whole run is empty.
    open: Vec<Item<V, K>>,
    /// The sum of [`StoredKey::heap_bytes`] over all keys.
    key_bytes: u64,
}

/// Builds a tree from ascending keys.
pub struct Builder<V, K = Key> {
    run: Run<V, K>,
}

impl<V, K: StoredKey> Default for Run<V, K> {
    fn default() -> Run<V, K> {
        Run { leaves: Vec::new(), separators: Vec::new(), open: Vec::new(), key_bytes: 0 }
    }
}

impl<V> Run<V> {
    /// Creates an empty run with the default key type.
    pub fn new() -> Run<V> {
        Run::default()
    }
}

impl<V, K: StoredKey> Run<V, K> {
    /// Appends a key.
    ///
    /// Requires: `key` is greater than all previous keys.
    pub fn push(&mut self, key: &[u8], value: V) {
        let last = self.open.last().map(|item| &item.key);
        assert!(last.is_none_or(|last| last.compare(key).is_lt()), "keys must ascend");
        let stored = K::beside(key, || last);
        if let Some(last) = last.filter(|_| self.open.len() == ITEMS_MAX) {
            let separator = Key::between(&last.contiguous(), key);
            self.close(separator);
        }
        if self.open.is_empty() {
            self.open.reserve_exact(ITEMS_MAX);
        }
        self.key_bytes += stored.heap_bytes();
        self.open.push(Item { key: stored, value });
    }

    /// Turns the pending items into a leaf that `separator` bounds from above.
    fn close(&mut self, separator: Key) {
        let mut items = std::mem::take(&mut self.open);
        items.shrink_to_fit();
        let fences = Fences { low: self.separators.last(), high: Some(&separator) };
        self.leaves.push(Leaf::new(items, fences).into());
        self.separators.push(separator);
    }

    /// Turns the pending items into the rightmost leaf.
    fn close_last(&mut self) -> Leaf<V, K> {
        let mut items = std::mem::take(&mut self.open);
        items.shrink_to_fit();
        Leaf::new(items, Fences { low: self.separators.last(), high: None })
    }

    fn append(&mut self, mut next: Run<V, K>) {
        let (Some(last), Some(first)) = (self.open.last(), next.first()) else {
            if self.open.is_empty() {
                *self = next;
            }
            return;
        };
        assert!(last.key.compare(&first.contiguous()).is_lt(), "runs must ascend");
        let separator = Key::between(&last.key.contiguous(), &first.contiguous());
        self.close(separator);
        if let Some(leaf) = next.leaves.first_mut() {
            let fences = Fences { low: self.separators.last(), high: next.separators.first() };
            leaf.unshared_leaf_mut().set_fences(fences);
        }
        self.leaves.append(&mut next.leaves);
        self.separators.append(&mut next.separators);
        self.open = next.open;
        self.key_bytes += next.key_bytes;
    }

    fn first(&self) -> Option<&K> {
        let items = self.leaves.first().map_or(&self.open[..], |leaf| leaf.leaf().items());
        items.first().map(|item| &item.key)
    }
}

impl<V, K: StoredKey> Default for Builder<V, K> {
    fn default() -> Builder<V, K> {
        Builder { run: Run::default() }
    }
}

impl<V> Builder<V> {
    /// Creates an empty builder with the default key type.
    pub fn new() -> Builder<V> {
        Builder::default()
    }
}

impl<V: Clone, K: StoredKey> Builder<V, K> {
    /// Appends a key.
    ///
    /// Requires: `key` is greater than all previous keys.
    pub fn push(&mut self, key: &[u8], value: V) {
        self.run.push(key, value);
    }

    /// Appends the leaves of `run` without rebuilding them.
    ///
    /// Requires: the run's keys are greater than all previous keys.
    pub fn push_run(&mut self, run: Run<V, K>) {
        self.run.append(run);
    }

    /// Estimates the heap bytes of the finished tree if it has `len` keys. Assumes that the keys
    /// not added yet are stored inline; see [`Tree::memory_bytes`].
    pub fn memory_bytes(&self, len: u64) -> u64 {
        len.saturating_mul(Tree::<V, K>::NODE_BYTES_PER_KEY).saturating_add(self.run.key_bytes)
    }

    /// Builds the inner nodes and returns the tree.
    pub fn finish(mut self) -> Tree<V, K> {
        let last = self.run.close_last();
        let Run { leaves: mut level, mut separators, key_bytes, .. } = self.run;
        level.push(last.into());
        while level.len() > 1 {
            (level, separators) = parents(level, separators);
        }
        let root = level.pop().expect("a level is never empty");
        Tree { len: root.count(), root, key_bytes, copied_bytes: None }
    }
}

/// Builds the next tree level above `children`. Uses as few parents as possible, and spreads the
/// children evenly among them. Returns the parents and the separators between them.
fn parents<V, K: StoredKey>(
    children: Vec<Node<V, K>>,
    separators: Vec<Key>,
) -> (Vec<Node<V, K>>, Vec<Key>) {
    let total = children.len();
    let parents_count = total.div_ceil(FANOUT);
    let mut parents = Vec::with_capacity(parents_count);
    let mut between = Vec::<Key>::with_capacity(parents_count - 1);
    let (mut children, mut separators) = (children.into_iter(), separators.into_iter());
    for parent in 0..parents_count {
        let width = total * (parent + 1) / parents_count - total * parent / parents_count;
        let below = children.by_ref().take(width).collect::<Vec<_>>();
        let inside = separators.by_ref().take(width - 1).collect::<Vec<_>>();
        let high = separators.next();
        let fences = Fences { low: between.last(), high: high.as_ref() };
        parents.push(Inner::new(inside, below, fences).into());
        between.extend(high);
    }
    (parents, between)
}
