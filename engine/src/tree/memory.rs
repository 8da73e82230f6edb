//! Estimates of heap usage, for the node's memory budget.

use super::Tree;
use super::key::StoredKey;
use super::node::leaf::Item;

/// The bytes per key for its share of a leaf's header, the inner nodes and allocator overhead.
const NODE_SHARE_BYTES: usize = 16;

impl<V, K: StoredKey> Tree<V, K> {
    /// Estimates the heap bytes of the nodes and keys, in constant time. Excludes the heap that
    /// values own, and old nodes that only a view retains.
    pub fn memory_bytes(&self) -> u64 {
        self.node_bytes() + self.key_bytes
    }

    /// Estimates the heap bytes of the nodes, assuming that leaves are 8/9 full.
    pub fn node_bytes(&self) -> u64 {
        self.len * (size_of::<Item<V, K>>() * 9 / 8 + NODE_SHARE_BYTES) as u64
    }

    /// Returns the heap bytes of the keys that are too long to be stored inline.
    pub fn key_bytes(&self) -> u64 {
        self.key_bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tree::{Builder, Run};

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
