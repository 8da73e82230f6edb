//! Estimates of heap usage, for the node's memory budget.

use super::Tree;
use super::key::StoredKey;
use super::node::leaf::{ITEMS_MAX, Item};
use super::node::{Kind, Path};

/// The bytes per key for its share of a leaf's header, the inner nodes and allocator overhead.
const NODE_SHARE_BYTES: usize = 16;

impl<V, K: StoredKey> Tree<V, K> {
    /// The heap bytes of the nodes per key, assuming that leaves are 8/9 full.
    pub(super) const NODE_BYTES_PER_KEY: u64 =
        (size_of::<Item<V, K>>() * 9 / 8 + NODE_SHARE_BYTES) as u64;
    /// The heap bytes of a full leaf.
    pub(super) const LEAF_BYTES: u64 =
        (size_of::<Kind<V, K>>() + ITEMS_MAX * size_of::<Item<V, K>>()) as u64;

    /// Estimates the heap bytes of the nodes and keys, in constant time. Excludes the heap that
    /// values own, and old nodes that only a view retains.
    pub fn memory_bytes(&self) -> u64 {
        self.node_bytes() + self.key_bytes
    }

    /// Estimates the heap bytes of the nodes.
    pub fn node_bytes(&self) -> u64 {
        self.len * Self::NODE_BYTES_PER_KEY
    }

    /// Returns the heap bytes of the keys that are too long to be stored inline.
    pub fn key_bytes(&self) -> u64 {
        self.key_bytes
    }

    /// Starts to count [`Tree::copied_bytes`] from 0, or stops. Counting costs each write another
    /// descent through nodes that it has just loaded.
    pub fn count_copies(&mut self, is_on: bool) {
        self.copied_bytes = is_on.then_some(0);
    }

    /// Estimates the heap bytes of the leaves that writes of single keys have copied because a view
    /// shared them. Returns 0 unless they are [counted](Tree::count_copies).
    pub fn copied_bytes(&self) -> u64 {
        self.copied_bytes.unwrap_or(0)
    }

    /// Counts the leaf at `path` if a write would copy it. Must precede that write.
    #[inline]
    pub(super) fn count_copy(&mut self, path: &Path) {
        if let Some(bytes) = &mut self.copied_bytes
            && self.root.shares_leaf(path)
        {
            *bytes += Self::LEAF_BYTES;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Builder, Run};

    #[test]
    fn each_copied_leaf_counts_once_until_the_drain_frees_it() {
        let key = |number: u32| format!("{number:05}").into_bytes();
        let mut tree = Tree::new();
        (0..10_000).for_each(|number| tree.add(&key(number), ()));
        let mut drain = tree.clone().drain();
        tree.count_copies(true);
        for _ in 0..2 {
            tree.insert(&key(0), ());
            tree.insert(b"03000+", ());
            tree.remove(&key(6_000));
            tree.get_mut(&key(9_999));
        }
        assert_eq!(tree.copied_bytes(), 4 * Tree::<()>::LEAF_BYTES);
        assert!(drain.visit_leaf(|_, ()| {}));
        assert_eq!(drain.freed_bytes(), Tree::<()>::LEAF_BYTES);
        while drain.visit_leaf(|_, ()| {}) {}
        tree.insert(&key(8_000), ());
        assert_eq!(tree.copied_bytes(), 4 * Tree::<()>::LEAF_BYTES);
        assert!(drain.freed_bytes() >= tree.copied_bytes());
    }

    #[test]
    fn built_and_edited_trees_count_the_same_key_bytes() {
        let keys: Vec<_> = (1..200).map(|length| vec![7; length]).collect();
        let (mut edited, mut builder, mut run) = (Tree::new(), Builder::new(), Run::new());
        for key in &keys {
            edited.insert(key, ());
            edited.insert(key, ());
            if key.len() < 100 { builder.push(key, ()) } else { run.push(key, ()) }
        }
        builder.push_run(run);
        assert!(edited.key_bytes() > 0);
        assert_eq!(edited.memory_bytes(), builder.finish().memory_bytes());
        for key in &keys {
            edited.remove(key);
        }
        assert_eq!(edited.memory_bytes(), 0);
    }
}
