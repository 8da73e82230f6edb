//! A map for IDs that come from a counter.

use std::collections::{BTreeMap, VecDeque};

/// The ring may span this many IDs per entry, plus `SPAN_MIN`.
const SPAN_PER_ENTRY: usize = 4;
const SPAN_MIN: usize = 64;
/// An empty ring keeps at most this many slots allocated.
const IDLE_SLOTS_MAX: usize = 8_192;

/// An ordered map that takes constant time and no allocation for recent IDs.
///
/// Calls complete roughly in the order of their IDs, so the recent ones are slots of a ring. An
/// entry that outlives most of its successors moves to a tree, which keeps memory linear in the
/// number of entries.
///
/// Invariants: slot 0 of `ring` has the ID `start` and is occupied, unless the ring is empty.
/// `occupied` counts the ring's entries. All IDs in `stragglers` are below `start`.
#[derive(Clone, Debug)]
pub(crate) struct IdMap<T> {
    start: u64,
    ring: VecDeque<Option<T>>,
    occupied: usize,
    stragglers: BTreeMap<u64, T>,
}

impl<T> Default for IdMap<T> {
    fn default() -> IdMap<T> {
        IdMap { start: 0, ring: VecDeque::new(), occupied: 0, stragglers: BTreeMap::new() }
    }
}

impl<T> IdMap<T> {
    pub(crate) fn len(&self) -> usize {
        self.occupied + self.stragglers.len()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub(crate) fn get(&self, id: u64) -> Option<&T> {
        match self.slot_of(id) {
            Some(slot) => self.ring.get(slot)?.as_ref(),
            None => self.stragglers.get(&id),
        }
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: u64) -> Option<&mut T> {
        match self.slot_of(id) {
            Some(slot) => self.ring.get_mut(slot)?.as_mut(),
            None => self.stragglers.get_mut(&id),
        }
    }

    /// Adds an entry, or replaces the entry with this ID.
    #[inline]
    pub(crate) fn insert(&mut self, id: u64, value: T) {
        let Some(slot) = self.make_slot(id) else {
            self.stragglers.insert(id, value);
            return;
        };
        if let Some(entry) = self.ring.get_mut(slot) {
            self.occupied += usize::from(entry.replace(value).is_none());
        } else {
            while self.ring.len() < slot {
                self.ring.push_back(None);
            }
            self.ring.push_back(Some(value));
            self.occupied += 1;
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, id: u64) -> Option<T> {
        let Some(slot) = self.slot_of(id) else { return self.stragglers.remove(&id) };
        let value = self.ring.get_mut(slot)?.take();
        self.occupied -= usize::from(value.is_some());
        if slot == 0 {
            self.trim();
        }
        value
    }

    /// Like [`IdMap::remove`], but drops the value in place, which saves copying a large one.
    #[inline]
    pub(crate) fn delete(&mut self, id: u64) {
        let Some(slot) = self.slot_of(id) else { return drop(self.stragglers.remove(&id)) };
        if let Some(entry @ Some(_)) = self.ring.get_mut(slot) {
            *entry = None;
            self.occupied -= 1;
            self.trim();
        }
    }

    /// Returns the entry with the lowest ID.
    #[inline]
    pub(crate) fn first(&self) -> Option<(u64, &T)> {
        match self.stragglers.first_key_value() {
            Some((id, value)) => Some((*id, value)),
            None => Some((self.start, self.ring.front()?.as_ref()?)),
        }
    }

    /// Returns the highest ID.
    pub(crate) fn last_id(&mut self) -> Option<u64> {
        while self.ring.pop_back_if(|entry| entry.is_none()).is_some() {}
        match self.ring.len() {
            0 => self.stragglers.last_key_value().map(|(id, _)| *id),
            slots => Some(self.start + slots as u64 - 1),
        }
    }

    /// Returns the entries in the order of their IDs.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &T)> {
        let ring = (self.start..).zip(&self.ring);
        let ring = ring.filter_map(|(id, entry)| Some((id, entry.as_ref()?)));
        self.stragglers.iter().map(|(id, value)| (*id, value)).chain(ring)
    }

    /// Returns the position of `id` in the ring, possibly beyond its end. Returns `None` for an ID
    /// that precedes the ring.
    #[inline]
    fn slot_of(&self, id: u64) -> Option<usize> {
        id.checked_sub(self.start).map(|slot| usize::try_from(slot).unwrap_or(usize::MAX))
    }

    /// Like [`IdMap::slot_of`], but first advances the ring until `id` is within its allowed span.
    #[inline]
    fn make_slot(&mut self, id: u64) -> Option<usize> {
        loop {
            let slot = self.slot_of(id)?;
            if self.ring.is_empty() {
                self.start = id;
                return Some(0);
            }
            if slot < self.ring.len().max(SPAN_PER_ENTRY * self.occupied + SPAN_MIN) {
                return Some(slot);
            }
            self.evict_first();
        }
    }

    #[cold]
    fn evict_first(&mut self) {
        let id = self.start;
        let value = self.remove(id).expect("the first slot is occupied");
        self.stragglers.insert(id, value);
    }

    #[inline]
    fn trim(&mut self) {
        while self.ring.front().is_some_and(Option::is_none) {
            self.ring.pop_front();
            self.start += 1;
        }
        if self.ring.is_empty() {
            self.ring.shrink_to(IDLE_SLOTS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn old_entry_does_not_make_the_ring_grow() {
        let mut map = IdMap::default();
        map.insert(1, ());
        for id in 2..100_000 {
            map.insert(id, ());
            map.remove(id);
        }
        assert_eq!((map.len(), map.first()), (1, Some((1, &()))));
        assert!(map.ring.capacity() <= 4 * SPAN_MIN);
    }

    proptest! {
        #[test]
        fn behaves_like_a_tree(
            steps in prop::collection::vec((0..5_u8, 0..40_u64), 1..400),
        ) {
            let (mut map, mut tree, mut newest) = (IdMap::default(), BTreeMap::new(), 0);
            for (value, (action, distance)) in steps.into_iter().enumerate() {
                newest += if action == 0 { distance } else { 0 };
                let id = if action == 0 { newest } else { newest.saturating_sub(distance) };
                match action {
                    0 | 1 => {
                        map.insert(id, value);
                        tree.insert(id, value);
                    }
                    2 => prop_assert_eq!(map.remove(id), tree.remove(&id)),
                    3 => {
                        let first = tree.pop_first();
                        prop_assert_eq!(map.first().map(|(id, value)| (id, *value)), first);
                        map.delete(first.map_or(id, |(id, _)| id));
                    }
                    _ => prop_assert_eq!(map.last_id(), tree.keys().next_back().copied()),
                }
                prop_assert_eq!((map.len(), map.get(id)), (tree.len(), tree.get(&id)));
                prop_assert!(map.iter().eq(tree.iter().map(|(id, value)| (*id, value))));
            }
        }
    }
}
