//! Reads a tree of items without the keys of ended sessions, which stay in it until they are
//! [purged](crate::deferred_delete). The cost of a read does not grow with the number of such keys.

use std::cmp::Ordering;
use std::iter;

use engine::tree::{CompactKey, Range, StoredKey};
use smallvec::SmallVec;

use crate::expiry_index::SessionKeys;
use crate::item::{Item, ItemTree};
use crate::tuning::StateTuning;

/// A tree, and the ended sessions whose keys in it are hidden.
pub(crate) struct Layer<'a> {
    pub(crate) items: &'a ItemTree,
    /// For each ended session, exactly its keys in `items`.
    pub(crate) ended: SmallVec<SessionKeys<'a>, 1>,
}

/// An iterator over the visible items of a [`Layer`], in key order.
pub(crate) struct VisibleItems<'a> {
    layer: Layer<'a>,
    items: Range<'a, Item, CompactKey>,
    hidden_steps_max: usize,
}

/// A key, and its item if it has one.
pub(crate) type KeyEntry<'a> = (&'a CompactKey, Option<&'a Item>);

impl<'a> Layer<'a> {
    #[inline]
    pub(crate) fn hides(&self, item: &Item) -> bool {
        self.ended.iter().any(|session| session.end == item.end)
    }

    /// Counts the visible keys in `start..end` without visiting them.
    pub(crate) fn count(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.items.count(start, end).saturating_sub(self.count_hidden(start, end))
    }

    pub(crate) fn count_hidden(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.ended.iter().map(|session| session.count(start, end)).sum()
    }

    pub(crate) fn range(
        self,
        start: &[u8],
        end: Option<&[u8]>,
        tuning: &StateTuning,
    ) -> VisibleItems<'a> {
        let hidden_steps_max = tuning.hidden_steps_max;
        VisibleItems { items: self.items.range(start, end), layer: self, hidden_steps_max }
    }
}

impl VisibleItems<'_> {
    /// Drops the next `count` visible items and the hidden ones around them, without visiting them.
    pub(crate) fn advance(&mut self, count: u64) {
        let VisibleItems { layer, items, .. } = self;
        let key_at = |offset| items.rest().skipping(offset).next().map(|(key, _)| key.bytes());
        let Some(first) = key_at(0) else { return };
        let visible_before =
            |offset| key_at(offset).map_or(u64::MAX, |key| layer.count(&first, Some(&key)));
        // Find the last offset with at most `count` visible keys before it, by exponential search.
        let (mut offset, mut stride) = (count.min(items.remaining() - 1), 1);
        while visible_before(offset + stride) <= count {
            offset += stride;
            stride *= 2;
        }
        while stride > 1 {
            stride /= 2;
            offset += if visible_before(offset + stride) <= count { stride } else { 0 };
        }
        let is_exhausted = visible_before(offset) < count;
        *items = items.rest().skipping(offset + u64::from(is_exhausted));
    }
}

impl<'a> Iterator for VisibleItems<'a> {
    type Item = (&'a CompactKey, &'a Item);

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        loop {
            for _ in 0..self.hidden_steps_max {
                let (key, item) = self.items.next()?;
                if !self.layer.hides(item) {
                    return Some((key, item));
                }
            }
            self.advance(0);
        }
    }
}

/// Merges two sequences in which a key compares to its successor as `order`. A key that is in both
/// is returned once, with the first item that either has.
pub(crate) fn merged<'a>(
    first: impl Iterator<Item = KeyEntry<'a>>,
    second: impl Iterator<Item = KeyEntry<'a>>,
    order: Ordering,
) -> impl Iterator<Item = KeyEntry<'a>> {
    let (mut first, mut second) = (first.peekable(), second.peekable());
    iter::from_fn(move || {
        let (Some((one, _)), Some((other, _))) = (first.peek(), second.peek()) else {
            return first.next().or_else(|| second.next());
        };
        match other.compare(&one.bytes()) {
            Ordering::Equal => {
                let ((key, item), (_, other)) = first.next().zip(second.next())?;
                Some((key, item.or(other)))
            }
            found if found == order => second.next(),
            Ordering::Less | Ordering::Greater => first.next(),
        }
    })
}
