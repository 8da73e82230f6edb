//! The key index: an ordered map from byte keys to values, with O(1) read-only views.
//!
//! It is a copy-on-write B+tree of reference-counted nodes. A clone, or *view*, shares all nodes.
//! An update modifies unshared nodes in place and copies the shared nodes on its path, so a view
//! never changes.
//!
//! ```text
//! Inner  heads [4 B; 64] | separators, children, key counts
//! Leaf   heads [4 B; 64] | items (key 32 B, value)
//! ```
//!
//! - All leaves have the same depth. Except for the root, an inner node has at least two children,
//!   and a leaf at least one item. Leaves are about 90% full for any insertion order.
//! - The two separators around a node are its *fences*: `low <= key < high` for every key that
//!   reaches the node, so these keys share the fences' common prefix. A node's *heads* are the four
//!   bytes of each key after that prefix. A node at an edge of the tree lacks a fence. It skips the
//!   common prefix of its own keys instead, and a search compares that prefix first.
//! - Only siblings are merged or rebalanced, so a removed separator is a fence of those two nodes
//!   only. Removing whole subtrees widens the fences along one edge of their neighbor.
//!
//! A search counts the heads below the search key's head, which occupy a few cache lines that load
//! in parallel. It compares full keys only when heads are equal. In a tree much larger than the CPU
//! caches, a search has two cache misses: the leaf's heads, then the item.
//!
//! The tree takes no locks, and knows nothing about revisions, files or the meaning of values.

mod allocation;
mod build;
mod compact_key;
mod cpu_cache;
mod deferred_drop;
mod drain;
mod entry;
mod fences;
mod heads;
mod key;
mod memory;
mod node;
mod prefetch;
mod range;
mod slice;
#[cfg(test)]
mod tests;

pub use allocation::allocation_bytes;
pub use build::{Builder, Run};
pub use compact_key::{CompactKey, KeyBytes};
pub use cpu_cache::{preload, preload_bytes};
pub use deferred_drop::DeferredDrop;
pub use drain::Drain;
pub use entry::{Entry, Vacancy};
pub use key::{Key, StoredKey, common_prefix};
pub use prefetch::Hint;
pub use range::Range;
pub use slice::Slice;

use fences::Fences;
use node::leaf::{Item, Leaf};
use node::{Node, Path};
use std::{mem, ops};

/// An ordered map from byte keys to values. A clone is an O(1) view that later changes do not
/// affect. The key type is [`Key`], or [`CompactKey`] for many long keys with common prefixes.
#[derive(Clone)]
pub struct Tree<V, K = Key> {
    root: Node<V, K>,
    len: u64,
    /// The sum of [`StoredKey::heap_bytes`] over all keys.
    key_bytes: u64,
    /// See [`Tree::copied_bytes`]; `None` while copies are not counted.
    copied_bytes: Option<u64>,
}

impl<V, K: StoredKey> Default for Tree<V, K> {
    fn default() -> Tree<V, K> {
        Tree { root: Leaf::EMPTY.into(), len: 0, key_bytes: 0, copied_bytes: None }
    }
}

impl<V> Tree<V> {
    /// Creates an empty tree with the default key type.
    pub fn new() -> Tree<V> {
        Tree::default()
    }
}

impl<V: Clone, K: StoredKey> Tree<V, K> {
    /// Returns the number of keys.
    pub fn len(&self) -> u64 {
        self.len
    }

    /// Returns whether the tree has no keys.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Returns the value of `key`.
    pub fn get(&self, key: &[u8]) -> Option<&V> {
        self.root.get(key).map(|item| &item.value)
    }

    /// Like [`Tree::get`], but also returns the stored key, which the caller can share.
    pub fn get_entry(&self, key: &[u8]) -> Option<(&K, &V)> {
        self.root.get(key).map(|item| (&item.key, &item.value))
    }

    /// Like [`Tree::get`], but skips the search if `hint` is the key's position.
    #[inline]
    pub fn get_hinted(&self, key: &[u8], hint: Hint) -> Option<&V> {
        let hinted = hint.0.and_then(|path| self.root.follow(&path, key));
        hinted.unwrap_or_else(|| self.root.get(key)).map(|item| &item.value)
    }

    /// Returns the position of `key`, or the position at which it would be inserted. Skips the
    /// search if `hint` is that position.
    pub fn position(&self, key: &[u8], hint: Hint) -> Hint {
        let (Ok(path) | Err(path)) = self.locate(key, hint);
        Hint(Some(path))
    }

    /// Like [`Tree::get_hinted`], but also sets `hint` to the key's [position](Tree::position), so
    /// that a following update needs no search.
    #[inline]
    pub fn seek(&self, key: &[u8], hint: &mut Hint) -> Option<&V> {
        let hinted = hint.0.and_then(|path| self.root.follow(&path, key));
        let search = || {
            let found = self.root.locate(key);
            *hint = Hint(Some(found.unwrap_or_else(|path| path)));
            found.ok().map(|path| self.root.item(&path))
        };
        hinted.unwrap_or_else(search).map(|item| &item.value)
    }

    /// Returns the first entry from `key` on, and sets `hint` to the [position](Tree::position) of
    /// `key`. Skips the search if `hint` is that position already.
    pub fn seek_from(&self, key: &[u8], hint: &mut Hint) -> Option<(&K, &V)> {
        let (Ok(path) | Err(path)) = self.locate(key, *hint);
        *hint = Hint(Some(path));
        self.root.item_from(&path).map(|item| (&item.key, &item.value))
    }

    /// Returns the value at the position `hint`, which may belong to any key.
    #[inline]
    pub fn peek(&self, hint: Hint) -> Option<&V> {
        let (leaf, at) = self.root.leaf_at(&hint.0?)?;
        leaf.items().get(at).map(|item| &item.value)
    }

    /// Prefetches the items of `keys` into the CPU cache, and returns each key's probable position
    /// as a hint for a later lookup, insert or removal.
    ///
    /// A search in a tree much larger than the cache has several cache misses. Searching many keys
    /// together overlaps those misses.
    pub fn prefetch(&self, keys: &[&[u8]]) -> Vec<Hint> {
        prefetch::prefetch(&self.root, keys)
    }

    /// Returns the value of `key` for modification. Copies the shared nodes on its path, but only
    /// if the key is present.
    pub fn get_mut(&mut self, key: &[u8]) -> Option<&mut V> {
        self.get_mut_hinted(key, Hint::NONE)
    }

    /// Like [`Tree::get_mut`], but skips the search if `hint` is the key's position.
    pub fn get_mut_hinted(&mut self, key: &[u8], hint: Hint) -> Option<&mut V> {
        let path = self.locate(key, hint).ok()?;
        self.count_copy(&path);
        Some(self.root.entry_mut(&path).1)
    }

    /// Returns the stored key and its value for modification, or the place at which to insert the
    /// key. Skips the search if `hint` is the key's position.
    pub fn entry<'a>(&'a mut self, key: &'a [u8], hint: Hint) -> Entry<'a, V, K> {
        match self.locate(key, hint) {
            Ok(path) => {
                self.count_copy(&path);
                let (key, value) = self.root.entry_mut(&path);
                Entry::Occupied(key, value)
            }
            Err(path) => Entry::Vacant(Vacancy { tree: self, key, path }),
        }
    }

    /// Sets the value of `key` and returns the previous value.
    pub fn insert(&mut self, key: &[u8], value: V) -> Option<V> {
        match self.entry(key, Hint::NONE) {
            Entry::Occupied(_, present) => Some(mem::replace(present, value)),
            Entry::Vacant(vacancy) => {
                let key = vacancy.new_key();
                vacancy.insert(key, value);
                None
            }
        }
    }

    /// Like [`Tree::insert`], for a key that must be absent.
    pub fn add(&mut self, key: &[u8], value: V) {
        assert!(self.insert(key, value).is_none(), "the key is absent");
    }

    /// Returns a copy of `key` that shares memory with the stored key or with its neighbors.
    pub fn shared_key(&self, key: &[u8]) -> K {
        match self.root.locate(key) {
            Ok(path) => self.root.item(&path).key.clone(),
            Err(path) => K::beside(key, || self.root.neighbors(&path)),
        }
    }

    /// Like [`Tree::insert`], but stores a clone of an absent `key`, which shares its memory.
    pub fn insert_shared(&mut self, key: &K, value: V) {
        match self.entry(&key.contiguous(), Hint::NONE) {
            Entry::Occupied(_, present) => *present = value,
            Entry::Vacant(vacancy) => vacancy.insert(key.clone(), value),
        }
    }

    /// Removes `key` and returns its value. May copy the nodes on its path and one sibling of each.
    pub fn remove(&mut self, key: &[u8]) -> Option<V> {
        self.remove_if(key, Hint::NONE, |_| true).map(|(_, value)| value)
    }

    /// Removes `key` if its value satisfies `condition`, and returns the stored key and the value.
    /// Skips the search if `hint` is the key's position.
    pub fn remove_if(
        &mut self,
        key: &[u8],
        hint: Hint,
        condition: impl FnOnce(&V) -> bool,
    ) -> Option<(K, V)> {
        let path = self.locate(key, hint).ok().filter(|it| condition(&self.root.item(it).value))?;
        let (key, value) = self.remove_at(&path);
        self.key_bytes -= key.heap_bytes();
        Some((key, value))
    }

    /// Returns a double-ended iterator over the keys in `start..end`, in order. It is empty if
    /// `end <= start`.
    pub fn range<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Range<'a, V, K> {
        Range::new(&self.root, self.ranks(start, end))
    }

    /// Returns an iterator over all keys and values, in key order.
    pub fn iter(&self) -> Range<'_, V, K> {
        Range::new(&self.root, 0..self.len)
    }

    /// Returns the number of keys in `start..end`, without visiting them.
    pub fn count(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.rank_of_end(end).saturating_sub(self.root.rank(start))
    }

    /// Consumes the tree so that its nodes can be freed incrementally. Dropping a large tree in one
    /// step is slow.
    pub fn dismantle(self) -> DeferredDrop<V, K> {
        DeferredDrop::new(self.root)
    }

    /// Like [`Node::locate`], but skips the search if `hint` is the key's position.
    #[inline]
    fn locate(&self, key: &[u8], hint: Hint) -> Result<Path, Path> {
        match hint.0.and_then(|path| Some((path, self.root.follow(&path, key)?))) {
            Some((path, Some(_))) => Ok(path),
            Some((path, None)) => Err(path),
            None => self.root.locate(key),
        }
    }

    #[inline]
    fn remove_at(&mut self, path: &Path) -> (K, V) {
        self.count_copy(path);
        let Item { key, value } = self.root.remove(Fences::NONE, path, 0);
        self.root.shrink();
        self.len -= 1;
        (key, value)
    }

    /// Returns the positions in key order of the keys in `start..end`.
    #[inline]
    fn ranks(&self, start: &[u8], end: Option<&[u8]>) -> ops::Range<u64> {
        let first = self.root.rank(start);
        first..self.rank_of_end(end).max(first)
    }

    fn rank_of_end(&self, end: Option<&[u8]>) -> u64 {
        end.map_or(self.len, |end| self.root.rank(end))
    }
}

impl<'a, V: Clone, K: StoredKey> IntoIterator for &'a Tree<V, K> {
    type Item = (&'a K::Borrowed, &'a V);
    type IntoIter = Range<'a, V, K>;

    fn into_iter(self) -> Range<'a, V, K> {
        self.iter()
    }
}
