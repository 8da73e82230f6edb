//! Keeps the newest value of each key, and returns the keys in order, in bounded memory.
//!
//! Entries collect in a buffer, which is sorted and written to a scratch file (a *run*) whenever it
//! is full. Reading merges the runs. Of two entries with the same key, the one with the higher
//! revision wins, and within a revision the one that was pushed later.
//!
//! A filter remembers the newest revision of as many keys as fit in it, and drops older entries on
//! arrival. If the caller pushes new revisions first, the size of the runs therefore depends on the
//! number of keys and not on the number of changes. The result does not depend on the filter.

use std::cmp::{Ordering, Reverse};
use std::collections::BinaryHeap;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::Range;

use hashbrown::HashTable;

use crate::scratch::{Entries, Scratch, ScratchFile};

/// The number of runs of one level that are merged into a run of the next level. This bounds the
/// number of open files.
const RUNS_PER_LEVEL: usize = 32;

pub(super) struct Sorter {
    scratch: Scratch,
    /// The size limit of the buffer, and that of the filter.
    bytes_max: usize,
    filter: Filter,
    /// The keys and values of `slots`.
    buffer: Vec<u8>,
    slots: Vec<Slot>,
    /// The runs with their levels, oldest first. Levels never increase along the list.
    runs: Vec<(u32, ScratchFile)>,
}

/// The newest entry of each key, in key order.
pub(super) struct Merge(BinaryHeap<Head>);

/// A key, a revision and a value.
type SortedEntry = (Vec<u8>, u64, Vec<u8>);

/// An entry in the buffer. Its value follows its key.
struct Slot {
    revision: u64,
    start: u32,
    value_start: u32,
    end: u32,
}

#[derive(Default)]
struct Filter {
    hasher: RandomState,
    keys: Vec<u8>,
    /// The position in `keys` and the newest revision of each remembered key.
    newest: HashTable<(Range<u32>, u64)>,
}

/// A run that has a current entry. The greatest head holds the next entry of the merge.
struct Head {
    entries: Box<Entries>,
    run: usize,
}

impl Sorter {
    pub(super) fn new(scratch: Scratch, bytes_max: usize) -> Sorter {
        let (filter, buffer, slots, runs) = Default::default();
        Sorter { scratch, bytes_max, filter, buffer, slots, runs }
    }

    /// Adds an entry. Calls `value` to append the value, unless the key is known to have a newer
    /// entry.
    pub(super) fn push(
        &mut self,
        key: &[u8],
        revision: u64,
        value: impl FnOnce(&mut Vec<u8>),
    ) -> io::Result<()> {
        if !self.filter.admit(key, revision, self.bytes_max) {
            return Ok(());
        }
        let start = end_of(&self.buffer);
        self.buffer.extend_from_slice(key);
        let value_start = end_of(&self.buffer);
        value(&mut self.buffer);
        self.slots.push(Slot { revision, start, value_start, end: end_of(&self.buffer) });
        if self.buffer.len() + size_of_val(&self.slots[..]) >= self.bytes_max {
            self.spill()?;
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> io::Result<Merge> {
        if !self.slots.is_empty() {
            self.spill()?;
        }
        Merge::new(&self.runs)
    }

    fn spill(&mut self) -> io::Result<()> {
        let key = |slot: &Slot| part(&self.buffer, &(slot.start..slot.value_start));
        self.slots.sort_unstable_by_key(|slot| (key(slot), Reverse((slot.revision, slot.start))));
        self.slots.dedup_by_key(|slot| key(slot));
        let mut run = self.scratch.create()?;
        for slot in self.slots.drain(..) {
            run.push(key(&slot), slot.revision, part(&self.buffer, &(slot.value_start..slot.end)))?;
        }
        self.buffer.clear();
        self.runs.push((0, run.finish()?));
        self.merge_full_levels()
    }

    fn merge_full_levels(&mut self) -> io::Result<()> {
        while let Some([(level, _), .., (lowest, _)]) = self.runs.last_chunk::<RUNS_PER_LEVEL>()
            && level == lowest
        {
            let level = level + 1;
            let runs = self.runs.split_off(self.runs.len() - RUNS_PER_LEVEL);
            let (mut merge, mut run) = (Merge::new(&runs)?, self.scratch.create()?);
            while let Some((key, revision, value)) = merge.pop()? {
                run.push(&key, revision, &value)?;
            }
            self.runs.push((level, run.finish()?));
        }
        Ok(())
    }
}

impl Merge {
    fn new(runs: &[(u32, ScratchFile)]) -> io::Result<Merge> {
        let mut merge = Merge(BinaryHeap::new());
        for (run, (_, file)) in runs.iter().enumerate() {
            merge.advance(Head { entries: Box::new(file.entries()?), run })?;
        }
        Ok(merge)
    }

    /// Returns the key of the next entry.
    pub(super) fn peek(&self) -> Option<&[u8]> {
        self.0.peek().map(|head| &head.entries.key[..])
    }

    /// Takes the next entry.
    pub(super) fn pop(&mut self) -> io::Result<Option<SortedEntry>> {
        let Some(mut head) = self.0.pop() else { return Ok(None) };
        let (key, revision) = (head.entries.key.clone(), head.entries.number);
        let value = head.entries.take_value()?;
        self.advance(head)?;
        while self.peek() == Some(&key)
            && let Some(older) = self.0.pop()
        {
            self.advance(older)?;
        }
        Ok(Some((key, revision, value)))
    }

    fn advance(&mut self, mut head: Head) -> io::Result<()> {
        if head.entries.advance()? {
            self.0.push(head);
        }
        Ok(())
    }
}

impl Filter {
    /// Returns `false` if a later revision of `key` is known.
    fn admit(&mut self, key: &[u8], revision: u64, bytes_max: usize) -> bool {
        let Filter { hasher, keys, newest } = self;
        let hash = hasher.hash_one(key);
        if let Some((_, known)) = newest.find_mut(hash, |(range, _)| part(keys, range) == key) {
            *known = revision.max(*known);
            return *known == revision;
        }
        if keys.len() + newest.len() * size_of::<(Range<u32>, u64)>() < bytes_max {
            let start = end_of(keys);
            keys.extend_from_slice(key);
            let rehash = |(range, _): &(Range<u32>, u64)| hasher.hash_one(part(keys, range));
            newest.insert_unique(hash, (start..end_of(keys), revision), rehash);
        }
        true
    }
}

impl Ord for Head {
    fn cmp(&self, other: &Head) -> Ordering {
        let age = |head: &Head| (head.entries.number, head.run);
        other.entries.key.cmp(&self.entries.key).then_with(|| age(self).cmp(&age(other)))
    }
}

impl PartialOrd for Head {
    fn partial_cmp(&self, other: &Head) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Head {
    fn eq(&self, other: &Head) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Head {}

fn end_of(buffer: &[u8]) -> u32 {
    u32::try_from(buffer.len()).expect("the size limit is far below 4 GiB")
}

fn part<'a>(buffer: &'a [u8], range: &Range<u32>) -> &'a [u8] {
    &buffer[range.start as usize..range.end as usize]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;

    use super::*;

    proptest::proptest! {
        #![proptest_config(proptest::test_runner::Config::with_cases(24))]

        /// The smallest limit spills every entry, which fills several levels.
        #[test]
        fn newest_entry_of_each_key_wins_at_any_memory_limit(
            entries in vec((vec(0..4_u8, 1..4), 0..6_u64), 0..1_100),
            bytes_max in proptest::sample::select(&[1, 300, 1 << 20][..]),
        ) {
            let mut sorter = Sorter::new(Scratch::new(std::env::temp_dir(), true), bytes_max);
            let mut expected = BTreeMap::new();
            for (index, (key, revision)) in entries.into_iter().enumerate() {
                let value = index.to_string().into_bytes();
                sorter.push(&key, revision, |out| out.extend_from_slice(&value)).unwrap();
                if expected.get(&key).is_none_or(|(known, _)| *known <= revision) {
                    expected.insert(key, (revision, value));
                }
            }
            assert!(sorter.runs.len() < 2 * RUNS_PER_LEVEL);
            let mut merge = sorter.finish().unwrap();
            for (key, (revision, value)) in expected {
                assert_eq!(merge.pop().unwrap(), Some((key, revision, value)));
            }
            assert_eq!(merge.pop().unwrap(), None);
        }
    }
}
