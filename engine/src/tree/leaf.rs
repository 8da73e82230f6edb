//! The nodes that hold the items.

use super::fences::Fences;
use super::heads::{FANOUT, Heads};
use super::key::{Key, Keyed};
use super::node::{GROWTH, WIDTH_JOINED_MAX};

/// With values of 48 bytes so many items stay just below 4 KiB, a size of which allocators waste nothing. 64 of them took a
/// quarter more than they need.
pub(super) const ITEMS_MAX: usize = 51;
const _: () = assert!(WIDTH_JOINED_MAX < ITEMS_MAX && ITEMS_MAX <= FANOUT);

#[derive(Clone)]
pub(super) struct Item<V> {
    pub(super) key: Key,
    pub(super) value: V,
}

impl<V> Keyed for Item<V> {
    fn key(&self) -> &Key {
        &self.key
    }
}

#[derive(Clone)]
#[repr(C)]
pub(super) struct Leaf<V> {
    heads: Heads,
    items: Vec<Item<V>>,
}

impl<V> Leaf<V> {
    pub(super) const EMPTY: Leaf<V> = Leaf { heads: Heads::EMPTY, items: Vec::new() };

    /// Requires: `items` ascend between the fences and are at most `ITEMS_MAX`.
    pub(super) fn new(items: Vec<Item<V>>, fences: Fences<'_>) -> Leaf<V> {
        Leaf { heads: Heads::of(&items, fences), items }
    }

    pub(super) fn items(&self) -> &[Item<V>] {
        &self.items
    }

    /// Where the key is, or where it would be.
    #[inline]
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        self.heads.search(&self.items, key)
    }

    /// Reads a word of each cache line of its heads; the last of them, or the one behind it, says where the items are.
    #[inline]
    pub(super) fn touch(&self) -> usize {
        self.heads.touch()
    }

    /// Where a key probably is.
    #[inline]
    pub(super) fn guess(&self, key: &[u8]) -> usize {
        self.heads.guess(key)
    }

    /// Reads the item at a place, and the beginning of the next, where the lines of its value end.
    #[inline]
    pub(super) fn touch_item(&self, at: usize) -> usize {
        self.items.iter().skip(at).take(2).fold(0, |sum, item| sum ^ item.key.touch())
    }

    pub(super) fn value_mut(&mut self, at: usize) -> &mut V {
        &mut self.items[at].value
    }

    /// Adds a key. A full leaf is split, and its upper part returned with the separator.
    ///
    /// Requires: the key is absent.
    pub(super) fn insert(
        &mut self,
        fences: Fences<'_>,
        key: &[u8],
        value: V,
    ) -> Option<(Key, Leaf<V>)> {
        let at = self.search(key).expect_err("the key is absent");
        let item = Item { key: Key::new(key), value };
        if self.items.len() < ITEMS_MAX {
            self.make_room(1);
            self.items.insert(at, item);
            self.heads.insert(at, &self.items, fences);
            return None;
        }
        // Ascending keys leave full leaves behind.
        let kept = if fences.is_rightmost() && at == ITEMS_MAX { ITEMS_MAX } else { ITEMS_MAX / 2 };
        let mut right = Leaf::EMPTY;
        right.make_room(ITEMS_MAX);
        right.items.extend(self.items.drain(kept..));
        match at.checked_sub(kept) {
            Some(at) => right.items.insert(at, item),
            None => self.items.insert(at, item),
        }
        Some((self.separate(&mut right, fences), right))
    }

    pub(super) fn remove(&mut self, at: usize) -> V {
        self.heads.remove(at);
        let item = self.items.remove(at);
        if self.items.len() + GROWTH < self.items.capacity() * 2 / 3 {
            // Some room stays, or a key that comes and goes would move them all each time.
            self.items.shrink_to(self.items.len() + GROWTH);
        }
        item.value
    }

    /// Takes over the items of the sibling to the right. If they are many, both are levelled and one is returned.
    pub(super) fn join(
        &mut self,
        mut right: Leaf<V>,
        fences: Fences<'_>,
    ) -> Option<(Key, Leaf<V>)> {
        let width = self.items.len() + right.items.len();
        if width > WIDTH_JOINED_MAX {
            return Some((self.share(&mut right, width / 2, fences), right));
        }
        self.items.reserve_exact(right.items.len());
        self.items.append(&mut right.items);
        self.set_fences(fences);
        None
    }

    /// Moves items to or from the sibling to the right until this leaf has `width`. Returns their new separator.
    ///
    /// Requires: neither is left empty or overfull; the fences are those around both.
    pub(super) fn share(&mut self, right: &mut Leaf<V>, width: usize, fences: Fences<'_>) -> Key {
        if let Some(taken) = width.checked_sub(self.items.len()) {
            self.make_room(taken);
            self.items.extend(right.items.drain(..taken));
        } else {
            right.make_room(self.items.len() - width);
            right.items.splice(..0, self.items.drain(width..));
        }
        self.separate(right, fences)
    }

    pub(super) fn set_fences(&mut self, fences: Fences<'_>) {
        self.heads = Heads::of(&self.items, fences);
    }

    /// Puts a separator between this leaf and the sibling to the right, within the fences around both.
    fn separate(&mut self, right: &mut Leaf<V>, fences: Fences<'_>) -> Key {
        let last = self.items.last().expect("a leaf with a sibling has an item");
        let separator = Key::between(last.key.as_slice(), right.items[0].key.as_slice());
        let (below, above) = fences.split(&separator);
        self.set_fences(below);
        right.set_fences(above);
        separator
    }

    /// A leaf that grows gets all of its room at once: the blocks that smaller steps leave behind cost more than they save.
    fn make_room(&mut self, more: usize) {
        if self.items.len() + more > self.items.capacity() {
            self.items.reserve_exact(ITEMS_MAX - self.items.len());
        }
    }

    #[cfg(test)]
    pub(super) fn check(&self, fences: Fences<'_>) {
        self.heads.check(&self.items, fences);
        assert!(self.items.capacity() <= ITEMS_MAX);
    }
}
