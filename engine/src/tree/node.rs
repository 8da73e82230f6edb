//! Reference-counted inner and leaf nodes, and the descents from the root to a leaf.

pub(super) mod inner;
pub(super) mod leaf;

use self::inner::Inner;
use self::leaf::{ITEMS_MAX, Item, Leaf};
use super::cpu_cache::preload_bytes;
use super::fences::Fences;
use super::heads::FANOUT;
use super::key::{Key, StoredKey};
use std::cmp::Ordering;
use std::ops::Range;
use triomphe::{Arc, UniqueArc};

/// The minimum number of items or children in a node. If a removal leaves fewer, the node is merged
/// or rebalanced with a sibling.
pub(super) const WIDTH_MIN: usize = FANOUT / 4;
/// Two siblings are merged only if they have at most this many items or children together. The
/// limit is below a node's capacity, to leave space for inserts.
pub(super) const WIDTH_JOINED_MAX: usize = FANOUT * 3 / 4;
/// The step by which an inner node's vectors grow, so that their capacity stays close to their
/// length.
pub(super) const GROWTH: usize = 8;
/// The maximum tree height. Every node that is not on the right edge has at least `WIDTH_MIN` items
/// or children, so a taller tree would not fit in memory.
const HEIGHT_MAX: usize = 16;

/// A shared pointer to a node. There are no weak references, so one load shows whether the node is
/// shared.
pub(super) struct Node<V, K>(Arc<Kind<V, K>>);

/// The content of a tree node: an inner node or a leaf. One pointer type serves both, so a parent's
/// child list fills few cache lines. Both variants have their search array (`Heads`) at the same
/// offset, so the array can be loaded before the variant is known.
#[derive(Clone)]
#[repr(C)]
pub(super) enum Kind<V, K> {
    Inner(Inner<V, K>),
    Leaf(Leaf<V, K>),
}

/// One end of a node's key range.
#[derive(Clone, Copy)]
pub(super) enum Edge {
    Low,
    High,
}

/// The child index to follow at each level, ending with the item index in the leaf.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Path([u8; HEIGHT_MAX]);

impl Path {
    /// The path to the first key.
    pub(super) const FIRST: Path = Path([0; HEIGHT_MAX]);

    #[inline]
    pub(super) fn at(&self, level: usize) -> usize {
        self.0[level].into()
    }

    #[inline]
    pub(super) fn set(&mut self, level: usize, at: usize) {
        self.0[level] = u8::try_from(at).expect("at most the fanout");
    }
}

impl<V, K> Clone for Node<V, K> {
    fn clone(&self) -> Node<V, K> {
        Node(Arc::clone(&self.0))
    }
}

impl<V, K: StoredKey> From<Leaf<V, K>> for Node<V, K> {
    fn from(leaf: Leaf<V, K>) -> Node<V, K> {
        Node(Arc::new(Kind::Leaf(leaf)))
    }
}

impl<V, K: StoredKey> From<Inner<V, K>> for Node<V, K> {
    fn from(inner: Inner<V, K>) -> Node<V, K> {
        Node(Arc::new(Kind::Inner(inner)))
    }
}

impl<V, K: StoredKey> Node<V, K> {
    #[inline]
    pub(super) fn kind(&self) -> &Kind<V, K> {
        &self.0
    }

    /// Returns whether another tree or a view also refers to this node.
    pub(super) fn is_shared(&self) -> bool {
        !self.0.is_unique()
    }

    /// Returns whether a write at the end of `path` copies its leaf.
    pub(super) fn shares_leaf(&self, path: &Path) -> bool {
        let (mut node, mut level) = (self, 0);
        while let Kind::Inner(inner) = node.kind()
            && !node.is_shared()
        {
            (node, level) = (&inner.children()[path.at(level)], level + 1);
        }
        node.is_shared()
    }

    /// Returns the node's content if this is the last reference to it.
    pub(super) fn into_unshared(self) -> Option<Kind<V, K>> {
        Arc::into_unique(self.0).map(UniqueArc::into_inner)
    }

    /// Returns the leaf for modification, without copying.
    ///
    /// Requires: the node is an unshared leaf.
    pub(super) fn unshared_leaf_mut(&mut self) -> &mut Leaf<V, K> {
        match Arc::get_mut(&mut self.0) {
            Some(Kind::Leaf(leaf)) => leaf,
            _ => unreachable!("a newly built leaf is not shared"),
        }
    }

    /// Returns the node's content as a leaf.
    ///
    /// Requires: the node is a leaf.
    #[inline]
    pub(super) fn leaf(&self) -> &Leaf<V, K> {
        match self.kind() {
            Kind::Leaf(leaf) => leaf,
            Kind::Inner(_) => unreachable!("all leaves have the same depth"),
        }
    }

    /// Returns whether the node is a leaf that one more key would split.
    pub(super) fn is_full_leaf(&self) -> bool {
        matches!(self.kind(), Kind::Leaf(leaf) if leaf.items().len() == ITEMS_MAX)
    }

    /// Returns the number of items or direct children.
    pub(super) fn width(&self) -> usize {
        match self.kind() {
            Kind::Inner(inner) => inner.children().len(),
            Kind::Leaf(leaf) => leaf.items().len(),
        }
    }

    /// Returns the number of keys in the subtree.
    pub(super) fn count(&self) -> u64 {
        match self.kind() {
            Kind::Inner(inner) => inner.counts().iter().sum(),
            Kind::Leaf(leaf) => leaf.items().len() as u64,
        }
    }

    /// Prefetches the node's reference count and search array; see [`super::prefetch`].
    #[inline]
    pub(super) fn touch(&self) {
        preload_bytes(self.0.heap_ptr().cast(), size_of::<usize>() + size_of::<Kind<V, K>>());
    }

    pub(super) fn get(&self, key: &[u8]) -> Option<&Item<V, K>> {
        let mut node = self;
        loop {
            match node.kind() {
                Kind::Inner(inner) => node = &inner.children()[inner.route(key)],
                Kind::Leaf(leaf) => {
                    return leaf.search(key).ok().map(|at| &leaf.items()[at]);
                }
            }
        }
    }

    /// Returns the path to `key`, or the path at which to insert it as an error.
    pub(super) fn locate(&self, key: &[u8]) -> Result<Path, Path> {
        let (mut node, mut path, mut level) = (self, Path::FIRST, 0);
        while let Kind::Inner(inner) = node.kind() {
            let at = inner.route(key);
            path.set(level, at);
            (node, level) = (&inner.children()[at], level + 1);
        }
        let found = node.leaf().search(key);
        path.set(level, found.unwrap_or_else(|at| at));
        found.map(|_| path).map_err(|_| path)
    }

    /// Returns the leaf at the end of `path`, if there is one, and the index that `path` names in it.
    #[inline]
    pub(super) fn leaf_at(&self, path: &Path) -> Option<(&Leaf<V, K>, usize)> {
        let mut node = self;
        for at in path.0.into_iter().map(usize::from) {
            match node.kind() {
                Kind::Inner(inner) => node = inner.children().get(at)?,
                Kind::Leaf(leaf) => return Some((leaf, at)),
            }
        }
        unreachable!("the tree is higher than HEIGHT_MAX");
    }

    /// Returns the item at the end of a path that [`Node::locate`] has found.
    #[inline]
    pub(super) fn item(&self, path: &Path) -> &Item<V, K> {
        let (leaf, at) = self.leaf_at(path).expect("the path is valid");
        &leaf.items()[at]
    }

    /// Iterates over the keys on both sides of an absent key's `path`, within its leaf.
    pub(super) fn neighbors<'a>(
        &'a self,
        path: &Path,
    ) -> impl Iterator<Item = &'a K> + use<'a, V, K> {
        let (leaf, at) = self.leaf_at(path).expect("the path is valid");
        leaf.items().iter().skip(at.saturating_sub(1)).take(2).map(|item| &item.key)
    }

    /// Returns the first item at or after a path that [`Node::locate`] has returned.
    pub(super) fn item_from(&self, path: &Path) -> Option<&Item<V, K>> {
        let (mut node, mut level, mut next) = (self, 0, None);
        while let Kind::Inner(inner) = node.kind() {
            let at = path.at(level);
            next = inner.children().get(at + 1).or(next);
            (node, level) = (&inner.children()[at], level + 1);
        }
        node.leaf().items().get(path.at(level)).or_else(|| Some(next?.item(&Path::FIRST)))
    }

    /// Returns the result of [`Node::get`] if `path` proves it: the path leads to the key, or to
    /// the position at which the key belongs.
    #[inline]
    #[expect(clippy::option_option, reason = "a proven absence differs from a wrong path")]
    pub(super) fn follow(&self, path: &Path, key: &[u8]) -> Option<Option<&Item<V, K>>> {
        let (leaf, at) = self.leaf_at(path)?;
        let (before, after) = leaf.items().split_at_checked(at)?;
        if let Some(item) = after.first() {
            match item.key.compare(key) {
                Ordering::Equal => return Some(Some(item)),
                Ordering::Greater => {}
                Ordering::Less => return None,
            }
        }
        let is_inside = !before.is_empty() && !after.is_empty();
        let follows = before.last().is_none_or(|item| item.key.compare(key).is_lt());
        (follows && (is_inside || self.fences_at(path).contain(key))).then_some(None)
    }

    /// Returns the fences of the leaf at the end of a valid `path`.
    fn fences_at(&self, path: &Path) -> Fences<'_> {
        let (mut node, mut level, mut fences) = (self, 0, Fences::NONE);
        while let Kind::Inner(inner) = node.kind() {
            let at = path.at(level);
            fences = fences.of_child(inner.separators(), at);
            (node, level) = (&inner.children()[at], level + 1);
        }
        fences
    }

    /// Returns the number of keys less than `key`.
    pub(super) fn rank(&self, key: &[u8]) -> u64 {
        let mut before = 0;
        let mut node = self;
        loop {
            match node.kind() {
                Kind::Inner(inner) => {
                    let at = inner.route(key);
                    before += inner.counts()[..at].iter().sum::<u64>();
                    node = &inner.children()[at];
                }
                Kind::Leaf(leaf) => {
                    return before + leaf.search(key).unwrap_or_else(|at| at) as u64;
                }
            }
        }
    }

    /// Makes the tree one level taller after the root has split. The new root has two children: the
    /// old root and the node that was split off.
    pub(super) fn grow(&mut self, separator: Key, right: Node<V, K>) {
        let left = self.clone();
        *self = Inner::new(vec![separator], vec![left, right], Fences::NONE).into();
    }

    /// Removes unnecessary levels at the top of the tree: as long as the root has only one child,
    /// that child becomes the root.
    pub(super) fn shrink(&mut self) {
        while let Kind::Inner(inner) = self.kind()
            && let [only] = inner.children()
        {
            *self = only.clone();
        }
    }

    #[cfg(test)]
    pub(super) fn check(&self, fences: Fences<'_>) {
        match self.kind() {
            Kind::Inner(inner) => inner.check(fences),
            Kind::Leaf(leaf) => leaf.check(fences),
        }
    }

    #[cfg(test)]
    pub(super) fn height(&self) -> usize {
        match self.kind() {
            Kind::Inner(inner) => {
                let height = inner.children()[0].height();
                assert!(inner.children().iter().all(|child| child.height() == height));
                1 + height
            }
            Kind::Leaf(_) => 1,
        }
    }
}

impl<V: Clone, K: StoredKey> Node<V, K> {
    /// Returns the node's content for modification, copying it first if it is shared.
    fn kind_mut(&mut self) -> &mut Kind<V, K> {
        Arc::make_mut(&mut self.0)
    }

    /// Returns the leaf for modification, copying it first if it is shared.
    ///
    /// Requires: the node is a leaf.
    pub(super) fn leaf_mut(&mut self) -> &mut Leaf<V, K> {
        match self.kind_mut() {
            Kind::Leaf(leaf) => leaf,
            Kind::Inner(_) => unreachable!("all leaves have the same depth"),
        }
    }

    /// Returns the key and the mutable value at the end of `path`, and copies the shared nodes
    /// along the path. Checking the reference counts is cheap, because the preceding search has
    /// loaded these nodes into the CPU cache.
    pub(super) fn entry_mut(&mut self, path: &Path) -> (&K, &mut V) {
        let mut node = self;
        for at in path.0 {
            match node.kind_mut() {
                Kind::Inner(inner) => node = inner.child_mut(at.into()),
                Kind::Leaf(leaf) => return leaf.entry_mut(at.into()),
            }
        }
        unreachable!("a path ends in a leaf");
    }

    /// Inserts an item, whose key has the bytes `key`, at the end of `path`. This node is at depth
    /// `level`. If the node overflows, splits it and returns the separator and the new right node.
    pub(super) fn insert(
        &mut self,
        fences: Fences<'_>,
        path: Path,
        level: usize,
        key: &[u8],
        item: Item<V, K>,
    ) -> Option<(Key, Node<V, K>)> {
        match self.kind_mut() {
            Kind::Inner(inner) => {
                inner.insert(fences, path, level, key, item).map(|(key, node)| (key, node.into()))
            }
            Kind::Leaf(leaf) => {
                leaf.insert(fences, path.at(level), item).map(|(key, node)| (key, node.into()))
            }
        }
    }

    /// Removes the item at the end of `path`. This node is at depth `level`.
    pub(super) fn remove(&mut self, fences: Fences<'_>, path: &Path, level: usize) -> Item<V, K> {
        match self.kind_mut() {
            Kind::Inner(inner) => inner.remove(fences, path, level),
            Kind::Leaf(leaf) => leaf.remove(path.at(level)),
        }
    }

    /// Removes a run of adjacent subtrees or items whose ranks within this node are all in `ranks`.
    /// Returns the number of removed keys, which is at least 1.
    ///
    /// Requires: `ranks` selects some of the node's keys, but not all.
    pub(super) fn remove_run(&mut self, fences: Fences<'_>, ranks: Range<u64>) -> u64 {
        match self.kind_mut() {
            Kind::Inner(inner) => inner.remove_run(fences, ranks),
            Kind::Leaf(leaf) => leaf.remove_run(fences, ranks),
        }
    }

    /// Rebuilds the search arrays along one edge of the subtree, whose fence has moved outward.
    fn widen(&mut self, fences: Fences<'_>, edge: Edge) {
        match self.kind_mut() {
            Kind::Inner(inner) => inner.widen(fences, edge),
            Kind::Leaf(leaf) => leaf.set_fences(fences),
        }
    }

    /// Merges the right sibling into this node, or rebalances the two and returns the new separator
    /// and sibling.
    pub(super) fn join(
        &mut self,
        separator: Key,
        right: Node<V, K>,
        fences: Fences<'_>,
    ) -> Option<(Key, Node<V, K>)> {
        match (self.kind_mut(), Arc::unwrap_or_clone(right.0)) {
            (Kind::Inner(left), Kind::Inner(right)) => {
                left.join(separator, right, fences).map(|(key, node)| (key, node.into()))
            }
            (Kind::Leaf(left), Kind::Leaf(right)) => {
                left.join(right, fences).map(|(key, node)| (key, node.into()))
            }
            _ => unreachable!("all leaves have the same depth"),
        }
    }
}

/// Prefetches the reference counts of `nodes` before they are all updated. Prefetches overlap,
/// whereas atomic updates are serialized.
pub(super) fn touch_ref_counts<V, K>(nodes: &[Node<V, K>]) {
    for node in nodes {
        preload_bytes(node.0.heap_ptr().cast(), 1);
    }
}

/// Inserts into a vector, growing its capacity by `GROWTH` instead of doubling it.
pub(super) fn insert_with_linear_growth<T>(vec: &mut Vec<T>, at: usize, new: T) {
    if vec.len() == vec.capacity() {
        vec.reserve_exact(GROWTH);
    }
    vec.insert(at, new);
}

/// Shrinks a vector that has at least two growth steps of spare capacity.
pub(super) fn trim<T>(vec: &mut Vec<T>) {
    if vec.capacity() >= vec.len() + 2 * GROWTH {
        vec.shrink_to(vec.len().next_multiple_of(GROWTH));
    }
}
