//! Reads a view in key order, and releases each leaf once it has been read.
//!
//! A write copies a leaf only while a view shares it. Draining the view therefore spares the writes
//! to keys that have already been read, and frees old copies as early as possible.

use super::Tree;
use super::cpu_cache::preload;
use super::key::{Key, StoredKey};
use super::node::{Kind, Node, touch_ref_counts};

/// The number of items at the start of a leaf that are prefetched. The processor then recognizes the
/// sequential access.
const PREFETCHED_ITEMS: usize = 8;

/// The unread part of a tree; see [`Tree::drain`].
#[derive(Clone)]
pub struct Drain<V, K = Key> {
    /// The unread subtrees, with the lowest keys last.
    nodes: Vec<Node<V, K>>,
    freed_bytes: u64,
}

impl<V, K: StoredKey> Tree<V, K> {
    /// Consumes the tree, so that it can be read once in key order.
    pub fn drain(self) -> Drain<V, K> {
        Drain { nodes: vec![self.root], freed_bytes: 0 }
    }
}

impl<V, K: StoredKey> Drain<V, K> {
    /// Passes the items of the next leaf to `visit`, and releases the leaf. Returns `false` if no
    /// leaf was left.
    pub fn visit_leaf(&mut self, mut visit: impl FnMut(&K::Borrowed, &V)) -> bool {
        while let Some(node) = self.nodes.pop() {
            match node.kind() {
                Kind::Inner(inner) => {
                    touch_ref_counts(inner.children());
                    self.nodes.extend(inner.children().iter().rev().cloned());
                }
                Kind::Leaf(leaf) => {
                    self.prefetch();
                    for item in leaf.items() {
                        visit(item.key.borrowed(), &item.value);
                    }
                    self.freed_bytes += u64::from(!node.is_shared()) * Tree::<V, K>::LEAF_BYTES;
                    return true;
                }
            }
        }
        false
    }

    /// Estimates the heap bytes of the visited leaves that only this view still had; see
    /// [`Tree::copied_bytes`].
    pub fn freed_bytes(&self) -> u64 {
        self.freed_bytes
    }

    /// Prefetches the items of the next leaf, and the node after it. Leaves are scattered in memory.
    fn prefetch(&self) {
        if let [.., later, next] = self.nodes.as_slice() {
            later.touch();
            if let Kind::Leaf(leaf) = next.kind() {
                preload(leaf.items().get(..PREFETCHED_ITEMS).unwrap_or_default());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drained_leaves_are_written_in_place_and_the_others_are_copied() {
        let key = |number: u32| format!("{number:05}").into_bytes();
        let mut tree = Tree::<u32>::default();
        for number in 0..10_000_u32 {
            tree.insert(&key(number), number);
        }
        let (mut drain, mut read) = (tree.clone().drain(), Vec::new());
        while read.len() < 5_000 {
            assert!(drain.visit_leaf(|_, number| read.push(*number)));
        }
        let copied = [100, 9_000].map(key).map(|key| {
            let before = std::ptr::from_ref(tree.get(&key).unwrap());
            tree.insert(&key, 0);
            !std::ptr::eq(before, tree.get(&key).unwrap())
        });
        assert_eq!(copied, [false, true]);
        while drain.visit_leaf(|_, number| read.push(*number)) {}
        assert!(read.into_iter().eq(0..10_000));
    }
}
