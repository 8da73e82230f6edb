//! An interval index that finds the values whose key ranges contain a given key.
//!
//! The ranges are stored in a sorted vector, which is searched as an implicit binary tree. Each
//! subtree records its range with the highest end, so a search skips the subtrees that end before
//! the key. Inserting into the vector takes linear time, so new ranges pass through an unsorted
//! buffer and a second, smaller vector, until those are full or [`Ranges::compact`] runs.

use bytes::Bytes;
use protocol::KeyRange;
use smallvec::SmallVec;

/// Capacity of the unsorted buffer, which every lookup scans linearly.
const BUFFERED_MAX: usize = 64;
/// Slack for empty ranges in the index. If the index has more than twice as many ranges as values,
/// plus this number, it drops the empty ranges without waiting for [`Ranges::compact`].
const EMPTY_MAX: usize = 1_024;

/// A multimap from key ranges to values.
#[derive(Debug)]
pub(super) struct Ranges<T> {
    /// The entries by age. Each range is in only one of the three parts.
    old: SortedPart<T>,
    recent: SortedPart<T>,
    buffered: Vec<Entry<T>>,
    count: usize,
}

/// A searchable part of the index.
#[derive(Debug)]
struct SortedPart<T> {
    /// The entries sorted by range, without duplicates.
    sorted: Vec<Entry<T>>,
    /// The search metadata of the implicit binary tree over `sorted`. Element `i` is the index of
    /// the entry with the highest range end in the subtree rooted at `i`.
    max_ends: Vec<usize>,
}

#[derive(Debug)]
struct Entry<T> {
    range: KeyRange,
    values: Vec<T>,
    /// Whether the entry had no values at the last [`Ranges::compact`]. An empty entry is kept
    /// until the following call, because a woken watch usually waits on the same range again soon.
    was_empty: bool,
}

impl<T> Default for Ranges<T> {
    fn default() -> Ranges<T> {
        let part = || SortedPart { sorted: Vec::new(), max_ends: Vec::new() };
        Ranges { old: part(), recent: part(), buffered: Vec::new(), count: 0 }
    }
}

impl<T> Ranges<T> {
    /// Returns the number of values.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns each range that has values, with the number of its values.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (&KeyRange, usize)> {
        let entries = self.old.sorted.iter().chain(&self.recent.sorted).chain(&self.buffered);
        entries.map(|entry| (&entry.range, entry.values.len())).filter(|(_, count)| *count > 0)
    }

    pub(super) fn insert(&mut self, range: &KeyRange, value: T) {
        self.count += 1;
        if let Some(entry) = self.entry(range) {
            return entry.values.push(value);
        }
        // Copy the keys: a slice would keep the whole receive buffer alive.
        let copy = |key: &Bytes| Bytes::copy_from_slice(key);
        let range = KeyRange { start: copy(&range.start), end: range.end.as_ref().map(copy) };
        self.buffered.push(Entry { range, values: vec![value], was_empty: false });
        if self.buffered.len() == BUFFERED_MAX {
            self.recent.merge(&mut self.buffered);
            // This size balances the cost of the two merges.
            if self.recent.sorted.len().pow(2) > BUFFERED_MAX * self.old.sorted.len() {
                self.merge_all();
            }
        }
    }

    /// Moves matching values to `taken`. A value matches if its range contains `key` and `is_taken`
    /// returns true for it.
    pub(super) fn take_containing(
        &mut self,
        key: &[u8],
        mut is_taken: impl FnMut(&T) -> bool,
        taken: &mut Vec<T>,
    ) {
        let before = taken.len();
        for part in [&mut self.old, &mut self.recent] {
            let mut found = SmallVec::new();
            part.find(0, part.sorted.len(), key, &mut found);
            for at in found {
                taken.extend(part.sorted[at].values.extract_if(.., |value| is_taken(value)));
            }
        }
        for entry in self.buffered.iter_mut().filter(|entry| entry.range.contains(key)) {
            taken.extend(entry.values.extract_if(.., |value| is_taken(value)));
        }
        self.count -= taken.len() - before;
    }

    /// Removes and returns the first value that is stored under exactly `range` and satisfies
    /// `is_selected`.
    pub(super) fn remove(
        &mut self,
        range: &KeyRange,
        is_selected: impl Fn(&T) -> bool,
    ) -> Option<T> {
        let values = &mut self.entry(range)?.values;
        let value = values.remove(values.iter().position(is_selected)?);
        self.count -= 1;
        Some(value)
    }

    fn entry(&mut self, range: &KeyRange) -> Option<&mut Entry<T>> {
        for SortedPart { sorted, .. } in [&mut self.old, &mut self.recent] {
            if let Ok(at) = sorted.binary_search_by(|entry| compare(&entry.range, range)) {
                return sorted.get_mut(at);
            }
        }
        self.buffered.iter_mut().find(|entry| entry.range == *range)
    }

    /// Moves the values that `is_taken` selects to `taken`.
    pub(super) fn take(&mut self, mut is_taken: impl FnMut(&mut T) -> bool, taken: &mut Vec<T>) {
        let before = taken.len();
        for entry in
            self.old.sorted.iter_mut().chain(&mut self.recent.sorted).chain(&mut self.buffered)
        {
            taken.extend(entry.values.extract_if(.., |value| is_taken(value)));
        }
        self.count -= taken.len() - before;
    }

    /// Merges the new entries, and drops the entries that were empty at both this call and the
    /// previous one. Call this periodically.
    pub(super) fn compact(&mut self) {
        let count_before = self.old.sorted.len();
        self.old.sorted.retain_mut(|entry| {
            let was_empty_before = std::mem::replace(&mut entry.was_empty, entry.values.is_empty());
            // No watch is charged for the room that canceled watches have left.
            entry.values.shrink_to(2 * entry.values.len() + 1);
            !(was_empty_before && entry.was_empty)
        });
        let has_new = !self.buffered.is_empty() || !self.recent.sorted.is_empty();
        if self.old.sorted.len() < count_before || has_new {
            self.merge_all();
        }
    }

    fn merge_all(&mut self) {
        let Ranges { old, recent, buffered, count } = self;
        recent.sorted.append(buffered);
        recent.max_ends.clear();
        // Drop the ranges without values once there are too many of them. Otherwise a client that
        // opens and cancels watches on new ranges would grow the index without bound.
        if old.sorted.len() + recent.sorted.len() > 2 * *count + EMPTY_MAX {
            old.sorted.retain(|entry| !entry.values.is_empty());
            recent.sorted.retain(|entry| !entry.values.is_empty());
        }
        old.merge(&mut recent.sorted);
    }
}

impl<T> SortedPart<T> {
    /// Moves `entries` into the part.
    fn merge(&mut self, entries: &mut Vec<Entry<T>>) {
        self.sorted.append(entries);
        // The sort is fast, because only the appended entries are out of order.
        self.sorted.sort_by(|a, b| compare(&a.range, &b.range));
        self.max_ends.clear();
        self.max_ends.resize(self.sorted.len(), 0);
        self.index_subtree(0, self.sorted.len());
    }

    fn find(&self, from: usize, to: usize, key: &[u8], found: &mut SmallVec<usize, 8>) {
        if from == to {
            return;
        }
        let middle = from.midpoint(to);
        if is_past_end(key, &self.sorted[self.max_ends[middle]].range) {
            return;
        }
        self.find(from, middle, key, found);
        let range = &self.sorted[middle].range;
        if *range.start <= *key {
            if !is_past_end(key, range) {
                found.push(middle);
            }
            self.find(middle + 1, to, key, found);
        }
    }

    /// Fills `max_ends` for the subtree `from..to`, and returns the index of its entry with the
    /// highest end.
    fn index_subtree(&mut self, from: usize, to: usize) -> Option<usize> {
        if from == to {
            return None;
        }
        let middle = from.midpoint(to);
        let others = [self.index_subtree(from, middle), self.index_subtree(middle + 1, to)];
        let later = |a: usize, b: usize| {
            let (first, second) = (&self.sorted[a].range.end, &self.sorted[b].range.end);
            let is_later = second.is_none() || first.is_some() && second > first;
            if is_later { b } else { a }
        };
        let last = others.into_iter().flatten().fold(middle, later);
        self.max_ends[middle] = last;
        Some(last)
    }
}

fn compare(a: &KeyRange, b: &KeyRange) -> std::cmp::Ordering {
    a.start.cmp(&b.start).then_with(|| a.end.cmp(&b.end))
}

/// Returns whether `range` ends at or before `key`.
fn is_past_end(key: &[u8], range: &KeyRange) -> bool {
    range.end.as_ref().is_some_and(|end| **end <= *key)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use proptest::collection::vec;
    use proptest::{option, proptest};

    use super::*;

    proptest! {
        #[test]
        fn finds_exactly_the_ranges_that_contain_the_key(
            ranges in vec((vec(0_u8..4, 0..4), option::of(vec(0_u8..4, 0..4))), 0..250),
            keys in vec(vec(0_u8..4, 1..5), 1..20),
            first in 0_usize..150,
        ) {
            let range = |(start, end): &(Vec<u8>, Option<Vec<u8>>)| KeyRange {
                start: Bytes::copy_from_slice(start),
                end: end.as_deref().map(Bytes::copy_from_slice),
            };
            let ranges: Vec<KeyRange> = ranges.iter().map(range).collect();
            let mut index = Ranges::default();
            let mut numbered: Vec<(usize, &KeyRange)> = ranges.iter().enumerate().collect();
            let first = first.min(numbered.len());
            for later in [numbered.split_off(first), numbered] {
                // Compact between the two rounds of inserts. The first round's ranges are then in
                // the sorted vector, and most of the second round's ranges are in the unsorted
                // buffer.
                index.compact();
                for (number, range) in &later {
                    index.insert(range, *number);
                }
                for key in &keys {
                    let mut taken = Vec::new();
                    index.take_containing(key, |_| true, &mut taken);
                    let has_key = |number: &usize| ranges[*number].contains(key);
                    assert!(taken.iter().all(has_key));
                    let mut rest = Vec::new();
                    index.take(|_| true, &mut rest);
                    assert!(!rest.iter().any(has_key));
                    assert_eq!(index.len(), 0);
                    for number in taken.iter().chain(&rest) {
                        index.insert(&ranges[*number], *number);
                    }
                }
            }
        }
    }

    /// Regression test: woken watches removed and reinserted their ranges, so every change sorted
    /// the index again.
    #[test]
    fn empty_range_is_kept_for_one_interval() {
        let (range, mut index, mut taken) = (KeyRange::key("a"), Ranges::default(), Vec::new());
        index.insert(&range, 1);
        index.compact();
        index.take_containing(b"a", |_| true, &mut taken);
        index.compact();
        index.insert(&range, 2);
        assert_eq!((index.old.sorted.len(), index.buffered.len(), &taken[..]), (1, 0, &[1][..]));
        index.take_containing(b"a", |_| true, &mut taken);
        (0..3).for_each(|_| index.compact());
        assert_eq!((index.old.sorted.len(), index.len()), (0, 0));
    }

    /// Regression test: canceled watches left their ranges in the index until the second periodic
    /// cleanup, and no limit covered that memory.
    #[test]
    fn ranges_of_removed_values_do_not_accumulate() {
        let mut all = Ranges::default();
        for number in 0..5_000 {
            let range = KeyRange::key(number.to_string());
            all.insert(&range, number);
            assert_eq!(all.remove(&range, |_| true), Some(number));
        }
        assert!(all.old.sorted.len() < 2 * EMPTY_MAX);
    }
}
