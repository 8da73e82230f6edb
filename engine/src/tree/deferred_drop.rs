//! Frees a tree incrementally, a bounded number of nodes at a time.

use super::key::{Key, StoredKey};
use super::node::{Kind, Node, touch_ref_counts};

/// The nodes of a tree that have yet to be freed; see [`super::Tree::dismantle`].
///
/// Dropping this value frees all remaining nodes immediately.
pub struct DeferredDrop<V, K = Key> {
    /// The stack of nodes to release. For each tree level, it holds the children of at most one
    /// node.
    nodes: Vec<Node<V, K>>,
}

impl<V, K: StoredKey> DeferredDrop<V, K> {
    pub(super) fn new(root: Node<V, K>) -> DeferredDrop<V, K> {
        DeferredDrop { nodes: vec![root] }
    }

    /// Releases up to `nodes_max` nodes, freeing those that are not shared. Returns true when none
    /// remain.
    pub fn release_nodes(&mut self, nodes_max: usize) -> bool {
        for _ in 0..nodes_max {
            match self.nodes.pop() {
                // Only the last owner of a node releases its children.
                Some(node) => {
                    if let Some(Kind::Inner(inner)) = node.into_unshared() {
                        let children = inner.into_children();
                        touch_ref_counts(&children);
                        self.nodes.extend(children);
                    }
                }
                None => break,
            }
        }
        self.nodes.is_empty()
    }
}
