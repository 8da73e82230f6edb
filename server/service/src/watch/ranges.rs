//! An interval index that finds the values whose key ranges contain a given key.
//!
//! The ranges are stored in a sorted vector, which is searched as an implicit binary tree. Each
//! subtree records its range with the highest end, so a search skips the subtrees that end before
//! the key. Inserting into the vector takes linear time, so new ranges stay in an unsorted buffer
//! until it is full or [`Ranges::tidy`] runs.

use bytes::Bytes;
use protocol::KeyRange;

/// Capacity of the unsorted buffer, which every lookup scans linearly.
const NEW_MAX: usize = 64;

/// A multimap from key ranges to values.
#[derive(Debug)]
pub(super) struct Ranges<T> {
    /// The entries sorted by range, without duplicates.
    row: Vec<Entry<T>>,
    /// For the root of each implicit subtree, the index of the subtree's entry with the highest
    /// end.
    last_ends: Vec<usize>,
    /// Recent entries in arbitrary order. None of their ranges is in `row`.
    new: Vec<Entry<T>>,
    count: usize,
}

#[derive(Debug)]
struct Entry<T> {
    range: KeyRange,
    values: Vec<T>,
    /// Whether the entry was empty at the last [`Ranges::tidy`]. An empty entry is kept for one
    /// more interval, because a woken watch usually parks again soon.
    is_left: bool,
}

impl<T> Default for Ranges<T> {
    fn default() -> Ranges<T> {
        Ranges { row: Vec::new(), last_ends: Vec::new(), new: Vec::new(), count: 0 }
    }
}

impl<T> Ranges<T> {
    /// Returns the number of values.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns each range that has values, with the number of its values.
    pub(super) fn ranges(&self) -> impl Iterator<Item = (&KeyRange, usize)> {
        let entries = self.row.iter().chain(&self.new);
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
        self.new.push(Entry { range, values: vec![value], is_left: false });
        if self.new.len() == NEW_MAX {
            self.join_row();
        }
    }

    /// Moves to `taken` the values whose range contains `key` and that `is_taken` selects.
    pub(super) fn take_of(
        &mut self,
        key: &[u8],
        mut is_taken: impl FnMut(&T) -> bool,
        taken: &mut Vec<T>,
    ) {
        let (before, mut found) = (taken.len(), Vec::new());
        self.find((0, self.row.len()), key, &mut found);
        for at in found {
            taken.extend(self.row[at].values.extract_if(.., |value| is_taken(value)));
        }
        for entry in self.new.iter_mut().filter(|entry| entry.range.contains(key)) {
            taken.extend(entry.values.extract_if(.., |value| is_taken(value)));
        }
        self.count -= taken.len() - before;
    }

    /// Removes one value that `is_it` selects from exactly this range.
    pub(super) fn remove(&mut self, range: &KeyRange, is_it: impl Fn(&T) -> bool) -> Option<T> {
        let values = &mut self.entry(range)?.values;
        let value = values.remove(values.iter().position(is_it)?);
        self.count -= 1;
        Some(value)
    }

    fn entry(&mut self, range: &KeyRange) -> Option<&mut Entry<T>> {
        match self.row.binary_search_by(|entry| compare(&entry.range, range)) {
            Ok(at) => self.row.get_mut(at),
            Err(_) => self.new.iter_mut().find(|entry| entry.range == *range),
        }
    }

    /// Moves the values that `is_taken` selects to `taken`.
    pub(super) fn take(&mut self, mut is_taken: impl FnMut(&mut T) -> bool, taken: &mut Vec<T>) {
        let before = taken.len();
        for entry in self.row.iter_mut().chain(&mut self.new) {
            taken.extend(entry.values.extract_if(.., |value| is_taken(value)));
        }
        self.count -= taken.len() - before;
    }

    /// Merges the unsorted buffer, and drops the entries that were empty at both this call and the
    /// previous one. Call this periodically.
    pub(super) fn tidy(&mut self) {
        let known = self.row.len();
        self.row.retain_mut(|entry| {
            let was_left = std::mem::replace(&mut entry.is_left, entry.values.is_empty());
            !(was_left && entry.is_left)
        });
        if self.row.len() < known || !self.new.is_empty() {
            self.join_row();
        }
    }

    fn join_row(&mut self) {
        self.row.append(&mut self.new);
        // The sort is fast, because only the appended entries are out of order.
        self.row.sort_by(|a, b| compare(&a.range, &b.range));
        self.last_ends.clear();
        self.last_ends.resize(self.row.len(), 0);
        self.index_stretch(0, self.row.len());
    }

    fn find(&self, (from, to): (usize, usize), key: &[u8], found: &mut Vec<usize>) {
        if from == to {
            return;
        }
        let middle = from.midpoint(to);
        if is_behind(key, &self.row[self.last_ends[middle]].range) {
            return;
        }
        self.find((from, middle), key, found);
        let range = &self.row[middle].range;
        if *range.start <= *key {
            if !is_behind(key, range) {
                found.push(middle);
            }
            self.find((middle + 1, to), key, found);
        }
    }

    /// Fills `last_ends` for the subtree `from..to`, and returns the index of its entry with the
    /// highest end.
    fn index_stretch(&mut self, from: usize, to: usize) -> Option<usize> {
        if from == to {
            return None;
        }
        let middle = from.midpoint(to);
        let others = [self.index_stretch(from, middle), self.index_stretch(middle + 1, to)];
        let later = |a: usize, b: usize| {
            let (first, second) = (&self.row[a].range.end, &self.row[b].range.end);
            let is_later = second.is_none() || first.is_some() && second > first;
            if is_later { b } else { a }
        };
        let last = others.into_iter().flatten().fold(middle, later);
        self.last_ends[middle] = last;
        Some(last)
    }
}

fn compare(a: &KeyRange, b: &KeyRange) -> std::cmp::Ordering {
    a.start.cmp(&b.start).then_with(|| a.end.cmp(&b.end))
}

/// Returns whether `range` ends at or before `key`.
fn is_behind(key: &[u8], range: &KeyRange) -> bool {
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
        fn finds_exactly_the_ranges_that_have_the_key(
            ranges in vec((vec(0_u8..4, 0..4), option::of(vec(0_u8..4, 0..4))), 0..150),
            keys in vec(vec(0_u8..4, 1..5), 1..20),
            first in 0_usize..150,
        ) {
            let range = |(start, end): &(Vec<u8>, Option<Vec<u8>>)| KeyRange {
                start: Bytes::copy_from_slice(start),
                end: end.as_deref().map(Bytes::copy_from_slice),
            };
            let ranges: Vec<KeyRange> = ranges.iter().map(range).collect();
            let mut all = Ranges::default();
            let mut numbered: Vec<(usize, &KeyRange)> = ranges.iter().enumerate().collect();
            let first = first.min(numbered.len());
            for later in [numbered.split_off(first), numbered] {
                // After this call, the ranges of the first round are sorted, and most others stay
                // buffered.
                all.tidy();
                for (number, range) in &later {
                    all.insert(range, *number);
                }
                for key in &keys {
                    let mut taken = Vec::new();
                    all.take_of(key, |_| true, &mut taken);
                    let has_key = |number: &usize| ranges[*number].contains(key);
                    assert!(taken.iter().all(has_key));
                    let mut rest = Vec::new();
                    all.take(|_| true, &mut rest);
                    assert!(!rest.iter().any(has_key));
                    assert_eq!(all.len(), 0);
                    for number in taken.iter().chain(&rest) {
                        all.insert(&ranges[*number], *number);
                    }
                }
            }
        }
    }

    /// Regression test: woken watches removed and reinserted their ranges, so every change sorted
    /// the index again.
    #[test]
    fn range_is_kept_for_a_while_for_who_comes_back() {
        let (range, mut all, mut taken) = (KeyRange::key("a"), Ranges::default(), Vec::new());
        all.insert(&range, 1);
        all.tidy();
        all.take_of(b"a", |_| true, &mut taken);
        all.tidy();
        all.insert(&range, 2);
        assert_eq!((all.row.len(), all.new.len(), &taken[..]), (1, 0, &[1][..]));
        all.take_of(b"a", |_| true, &mut taken);
        (0..3).for_each(|_| all.tidy());
        assert_eq!((all.row.len(), all.len()), (0, 0));
    }
}
