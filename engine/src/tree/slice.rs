//! Copies or detaches a key range of a tree without visiting its keys.
//!
//! The heap bytes of a range's keys are unknown without a visit. They therefore count toward the
//! original tree only, until the owner [releases](Tree::release) each detached key.

use std::ops::{Deref, Range};

use super::fences::Fences;
use super::key::{Key, StoredKey};
use super::node::leaf::Leaf;
use super::{DeferredDrop, Hint, Tree};

/// The keys of one range of a tree, as a tree that accepts no new keys.
#[derive(Clone)]
pub struct Slice<V, K = Key>(Tree<V, K>);

impl<V: Clone, K: StoredKey> Tree<V, K> {
    /// Returns a copy-on-write view of the keys in `start..end`, in logarithmic time.
    pub fn slice(&self, start: &[u8], end: Option<&[u8]>) -> Slice<V, K> {
        let ranks = self.ranks(start, end);
        let mut slice =
            Tree { root: self.root.clone(), len: self.len, key_bytes: 0, copied_bytes: None };
        slice.remove_ranks(ranks.end..self.len);
        slice.remove_ranks(0..ranks.start);
        Slice(slice)
    }

    /// Moves the keys in `start..end` out of the tree, in logarithmic time.
    pub fn detach(&mut self, start: &[u8], end: Option<&[u8]>) -> Slice<V, K> {
        // The slice shares the removed subtrees, so that removing them frees nothing.
        let slice = self.slice(start, end);
        self.remove_ranks(self.ranks(start, end));
        slice
    }

    /// Subtracts a [detached](Tree::detach) key from the tree's memory estimate.
    pub fn release(&mut self, key: &K) {
        self.key_bytes -= key.heap_bytes();
    }

    /// Removes the items with these ranks. Each round removes the first run of whole subtrees that
    /// a descent finds, so the number of rounds depends only on the tree's height.
    fn remove_ranks(&mut self, mut ranks: Range<u64>) {
        if ranks == (0..self.len) {
            (self.root, self.len) = (Leaf::EMPTY.into(), 0);
            return;
        }
        while !ranks.is_empty() {
            let removed = self.root.remove_run(Fences::NONE, ranks.clone());
            self.root.shrink();
            self.len -= removed;
            ranks.end -= removed;
        }
    }
}

impl<V: Clone, K: StoredKey> Slice<V, K> {
    /// See [`Tree::get_mut`].
    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut V> {
        self.0.get_mut(key)
    }

    /// Removes `key`, and returns the stored key and its value.
    pub fn remove(&mut self, key: &[u8]) -> Option<(K, V)> {
        let path = self.0.locate(key, Hint::NONE).ok()?;
        Some(self.0.remove_at(&path))
    }

    /// See [`Tree::dismantle`].
    pub fn dismantle(self) -> DeferredDrop<V, K> {
        self.0.dismantle()
    }
}

impl<V, K> Deref for Slice<V, K> {
    type Target = Tree<V, K>;

    fn deref(&self) -> &Tree<V, K> {
        &self.0
    }
}
