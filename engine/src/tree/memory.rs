//! Estimates of heap usage, for the node's memory budget.

use super::Tree;
use super::node::leaf::Item;

/// The bytes per key for its share of a leaf's header, the inner nodes and allocator overhead.
const NODE_SHARE_BYTES: usize = 16;

/// Returns the bytes that the allocator reserves for an allocation of `bytes` bytes. It has a size
/// class every 16 bytes up to 128 bytes, and four classes per doubling above.
#[inline]
pub fn allocation_bytes(bytes: usize) -> u64 {
    let step = (bytes.next_power_of_two() / 8).max(16);
    ((bytes + step - 1) & !(step - 1)) as u64
}

impl<V> Tree<V> {
    /// Estimates the heap bytes of the nodes and keys, in constant time. Excludes the heap that
    /// values own, and old nodes that only a view retains.
    pub fn memory_bytes(&self) -> u64 {
        self.node_bytes() + self.key_bytes
    }

    /// Estimates the heap bytes of the nodes, assuming that leaves are 8/9 full.
    pub fn node_bytes(&self) -> u64 {
        self.len * (size_of::<Item<V>>() * 9 / 8 + NODE_SHARE_BYTES) as u64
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
    fn allocations_are_rounded_to_size_classes() {
        let sizes = [0, 1, 64, 68, 128, 129, 257, 4_080].map(allocation_bytes);
        assert_eq!(sizes, [0, 16, 64, 80, 128, 160, 320, 4_096]);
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
