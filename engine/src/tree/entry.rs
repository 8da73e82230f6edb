//! The result of one search for a key, which serves both an update and an insert.

use super::Tree;
use super::fences::Fences;
use super::key::StoredKey;
use super::node::Path;
use super::node::leaf::Item;

/// The result of [`Tree::entry`].
pub enum Entry<'a, V, K> {
    /// The stored key, which the caller can share, and its value.
    Occupied(&'a K, &'a mut V),
    /// The key is absent.
    Vacant(Vacancy<'a, V, K>),
}

/// The position at which an absent key belongs.
pub struct Vacancy<'a, V, K> {
    pub(super) tree: &'a mut Tree<V, K>,
    pub(super) key: &'a [u8],
    pub(super) path: Path,
}

impl<V: Clone, K: StoredKey> Vacancy<'_, V, K> {
    /// Creates the stored form of the key. It may share memory with its neighbors.
    pub fn new_key(&self) -> K {
        K::beside(self.key, || self.tree.root.neighbors(&self.path))
    }

    /// Inserts the key.
    ///
    /// Requires: `stored` has the bytes that were searched for.
    pub fn insert(self, stored: K, value: V) {
        let Vacancy { tree, key, path } = self;
        debug_assert!(stored.compare(key).is_eq());
        tree.count_copy(&path);
        tree.key_bytes += stored.heap_bytes();
        let item = Item { key: stored, value };
        if let Some((separator, right)) = tree.root.insert(Fences::NONE, path, 0, key, item) {
            tree.root.grow(separator, right);
        }
        tree.len += 1;
    }
}
