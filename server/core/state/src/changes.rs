//! The change list: every put and delete, in the order of execution.
//!
//! The list changes only at its two ends, so it is a queue of chunks, and appending needs no
//! search. Clones share the chunks copy-on-write.
//!
//! Invariants:
//! - Revisions never decrease along the list, so the changes of one revision are adjacent.
//! - Every chunk except the last is full.
//! - A change contains the item before and after, so it can be read without other changes.
//! - A reserved position has its revision and the empty key, which no lookup matches.
//! - A chunk's scattered changes are at reserved positions, and take precedence over them.

use std::collections::VecDeque;
use std::mem;
use std::ops::Range;

use engine::tree::{CompactKey, StoredKey, allocation_bytes, preload};
use protocol::ChangePosition;
use triomphe::Arc;

use crate::heap_size::collection_bytes;
use crate::item::Item;

/// The number of changes per chunk of the change list. Cloning the list copies one pointer per
/// chunk. The first append after a clone copies the last chunk.
///
/// A chunk stays just below 32 KiB. The allocator pads a large request for alignment, so a chunk of
/// exactly a power of two would fall into the next size class and waste 25%.
const CHUNK_CHANGES: usize = 255;

/// A put or delete of one key.
#[derive(Clone, Debug)]
pub(crate) struct Change {
    /// The key. A long key shares its prefix with the index or the key's tombstone.
    pub(crate) key: CompactKey,
    /// The previous item; a tombstone if the key did not exist.
    pub(crate) before: Item,
    /// The new item; a tombstone for a delete. Its `mod_revision` is the revision of the change.
    pub(crate) after: Item,
}

// `CHUNK_CHANGES` is chosen for 128-byte changes.
const _: () = assert!(size_of::<Change>() == 128);

impl Change {
    /// Creates the content of a reserved position, which a purge replaces with a delete.
    fn reserved(revision: u64) -> Change {
        Change {
            key: CompactKey::new(b""),
            before: Item::absent(0, 0),
            after: Item::absent(revision, 0),
        }
    }

    pub(crate) fn is_reserved(&self) -> bool {
        self.after.is_absent() && self.before.is_absent()
    }

    pub(crate) fn revision(&self) -> u64 {
        self.after.mod_revision
    }

    /// Returns the heap bytes that this change removed from the index and still retains: the
    /// previous value and, for a delete, the key.
    pub(crate) fn heap_bytes(&self) -> u64 {
        let key_bytes = if self.after.is_absent() { self.key.heap_bytes() } else { 0 };
        key_bytes + self.before.value.heap_bytes()
    }
}

/// The order in which reserved positions are filled.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum FillOrder {
    /// The following positions are filled next, so their whole chunk is allocated.
    Sequential,
    /// The neighboring positions may stay reserved for long, so only one change is allocated.
    Scattered,
}

#[derive(Clone, Debug)]
struct Chunk {
    /// The revision of the chunk's first change.
    revision: u64,
    changes: Arc<Vec<Change>>,
    /// The positions that were filled without copying `changes`, by ascending offset.
    scattered: Option<Arc<Vec<(usize, Change)>>>,
}

impl Chunk {
    fn new(revision: u64, changes: Arc<Vec<Change>>) -> Chunk {
        Chunk { revision, changes, scattered: None }
    }

    #[inline]
    fn get(&self, offset: usize) -> Option<&Change> {
        self.scattered_at(offset).or_else(|| self.changes.get(offset))
    }

    /// Iterates over the changes from `offset` on.
    fn from(&self, offset: usize) -> impl Iterator<Item = &Change> {
        let changes = (offset..).zip(self.changes.get(offset..).unwrap_or_default());
        changes.map(|(offset, change)| self.scattered_at(offset).unwrap_or(change))
    }

    #[inline]
    fn scattered_at(&self, offset: usize) -> Option<&Change> {
        let scattered = self.scattered.as_ref()?;
        let at = scattered.binary_search_by_key(&offset, |(offset, _)| *offset).ok()?;
        Some(&scattered[at].1)
    }

    /// Returns all changes for modification, and copies them if they are shared.
    fn changes_mut(&mut self) -> &mut Vec<Change> {
        let changes = Arc::make_mut(&mut self.changes);
        for (offset, change) in self.scattered.take().iter().flat_map(|it| it.iter()) {
            changes[*offset] = change.clone();
        }
        changes
    }
}

/// Iterates over the changes of consecutive chunks, from `offset` in the first one.
fn changes_of<'a>(
    chunks: impl Iterator<Item = &'a Chunk>,
    mut offset: usize,
) -> impl Iterator<Item = &'a Change> {
    chunks.flat_map(move |chunk| chunk.from(mem::take(&mut offset)))
}

/// The list of retained puts and deletes. Each change has a sequential number. Numbering starts at
/// the first change that this `State` saw, so numbers differ between nodes.
#[derive(Clone, Default, Debug)]
pub(crate) struct Changes {
    chunks: VecDeque<Chunk>,
    /// The sequential number of the first change stored in the first chunk. That change may already
    /// be dropped from the list.
    first_in_chunks: u64,
    /// The sequential number of the oldest change that has not been dropped.
    first: u64,
    /// The sequential number that the next change will get.
    end: u64,
}

/// A run of consecutive changes that shares the list's memory.
#[derive(Clone, Debug, Default)]
pub(crate) struct SharedChanges {
    chunks: Vec<Chunk>,
    /// The number of changes in the first chunk that precede the run.
    offset: usize,
    len: usize,
}

impl SharedChanges {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Change> {
        changes_of(self.chunks.iter(), self.offset).take(self.len)
    }
}

impl Changes {
    /// Creates an empty list whose numbering leaves room for [`Changes::push_front`].
    pub(crate) fn extensible_at_front() -> Changes {
        const FIRST: u64 = 1 << 48;
        Changes { chunks: VecDeque::new(), first_in_chunks: FIRST, first: FIRST, end: FIRST }
    }

    /// Inserts a change before the oldest one. The other changes keep their numbers.
    ///
    /// Requires: the list is [extensible](Changes::extensible_at_front).
    pub(crate) fn push_front(&mut self, change: Change) {
        if self.first == self.first_in_chunks {
            // Revision 0 keeps the unused positions in order for a binary search.
            let changes = Arc::new(vec![Change::reserved(0); CHUNK_CHANGES]);
            self.chunks.push_front(Chunk::new(0, changes));
            self.first_in_chunks -= CHUNK_CHANGES as u64;
        }
        self.first -= 1;
        let (_, offset) = self.locate(self.first);
        let chunk = self.chunks.front_mut().expect("the first chunk has a free position");
        if offset == 0 {
            chunk.revision = change.revision();
        }
        chunk.changes_mut()[offset] = change;
    }

    /// Returns the sequential number of the first change after the position `after`.
    pub(crate) fn first_after(&self, after: ChangePosition) -> u64 {
        let revision = after.revision.saturating_add(1);
        let first = self.first_of(revision);
        if after.changes == 0 {
            return first;
        }
        first.saturating_add(after.changes).min(self.first_of(revision.saturating_add(1)))
    }

    /// Returns the `len` changes from the number `first` on.
    pub(crate) fn share(&self, first: u64, len: usize) -> SharedChanges {
        let (chunk, offset) = self.locate(first);
        let count = if len == 0 { 0 } else { (offset + len).div_ceil(CHUNK_CHANGES) };
        let chunks = self.chunks.iter().skip(chunk).take(count).cloned().collect();
        SharedChanges { chunks, offset, len }
    }

    /// Returns a copy-on-write clone of the changes from the number `first` on.
    pub(crate) fn since(&self, first: u64) -> Changes {
        let (chunk, offset) = self.locate(first);
        let chunks = self.chunks.iter().skip(chunk).cloned().collect();
        Changes { chunks, first_in_chunks: first - offset as u64, first, end: self.end }
    }

    pub(crate) fn first(&self) -> u64 {
        self.first
    }

    pub(crate) fn end(&self) -> u64 {
        self.end
    }

    /// Estimates the heap bytes of the chunks, without the keys and values that changes own.
    /// Reserved positions count as if they were filled.
    pub(crate) fn memory_bytes(&self) -> u64 {
        let header = allocation_bytes(size_of::<usize>() + size_of::<Vec<Change>>());
        let chunk = header + allocation_bytes(CHUNK_CHANGES * size_of::<Change>());
        self.chunks.len() as u64 * chunk + collection_bytes::<Chunk>(self.chunks.len())
    }

    pub(crate) fn push(&mut self, change: Change) {
        debug_assert!(
            self.last().is_none_or(|last| last.revision() <= change.revision()),
            "revisions must not decrease along the change list"
        );
        let has_room = |chunk: &Chunk| chunk.changes.len() < CHUNK_CHANGES;
        if !self.chunks.back().is_some_and(has_room) {
            assert_eq!(self.locate(self.end), (self.chunks.len(), 0), "all chunks are full");
            let changes = Arc::new(Vec::with_capacity(CHUNK_CHANGES));
            self.chunks.push_back(Chunk::new(change.revision(), changes));
        }
        let last = self.chunks.back_mut().expect("the last chunk has free space");
        Arc::make_mut(&mut last.changes).push(change);
        self.end += 1;
    }

    /// Appends `count` reserved positions for `revision`, and returns their numbers. Full chunks of
    /// them share one allocation until they are filled.
    pub(crate) fn reserve(&mut self, revision: u64, count: u64) -> Range<u64> {
        let numbers = self.end..self.end + count;
        let full_chunk = Arc::new(vec![Change::reserved(revision); CHUNK_CHANGES]);
        while self.end < numbers.end {
            if self.locate(self.end).1 == 0 && numbers.end - self.end >= CHUNK_CHANGES as u64 {
                self.chunks.push_back(Chunk::new(revision, Arc::clone(&full_chunk)));
                self.end += CHUNK_CHANGES as u64;
            } else {
                self.push(Change::reserved(revision));
            }
        }
        numbers
    }

    /// Records a change at its reserved position.
    pub(crate) fn fill(&mut self, number: u64, change: Change, order: FillOrder) {
        let reserved = self.get(number).expect("reserved positions are not trimmed");
        assert!(reserved.is_reserved(), "a position is filled only once");
        let (chunk, offset) = self.locate(number);
        let chunk = &mut self.chunks[chunk];
        if order == FillOrder::Sequential || chunk.changes.is_unique() {
            chunk.changes_mut()[offset] = change;
            return;
        }
        let scattered = Arc::make_mut(chunk.scattered.get_or_insert_with(|| Arc::new(Vec::new())));
        scattered.reserve_exact(1);
        scattered.insert(scattered.partition_point(|(at, _)| *at < offset), (offset, change));
    }

    /// Drops the oldest change.
    ///
    /// Requires: the list is not empty.
    pub(crate) fn drop_first(&mut self) {
        assert!(self.first < self.end);
        self.first += 1;
        if self.first - self.first_in_chunks == CHUNK_CHANGES as u64 {
            self.chunks.pop_front();
            self.first_in_chunks = self.first;
        }
    }

    /// Removes and returns the newest change.
    ///
    /// Requires: the list is not empty.
    pub(crate) fn pop(&mut self) -> Change {
        assert!(self.first < self.end, "a compacted change cannot be rolled back");
        let last = self.chunks.back_mut().expect("the list is not empty");
        let change = Arc::make_mut(&mut last.changes).pop().expect("no chunk is empty");
        if last.changes.is_empty() {
            self.chunks.pop_back();
        }
        self.end -= 1;
        change
    }

    /// Frees one chunk of a list that is being discarded. Returns `false` if no chunk was left.
    pub(crate) fn drop_chunk(&mut self) -> bool {
        self.chunks.pop_front().is_some()
    }

    /// Prefetches the changes with these numbers into the CPU cache.
    ///
    /// Requires: none of them has been dropped.
    pub(crate) fn prefetch(&self, numbers: &[u64]) {
        for chunk in numbers.iter().filter_map(|number| self.chunks.get(self.locate(*number).0)) {
            preload::<Vec<Change>>(&chunk.changes);
        }
        numbers.iter().filter_map(|number| self.get(*number)).for_each(preload);
    }

    #[inline]
    pub(crate) fn get(&self, number: u64) -> Option<&Change> {
        if number < self.first {
            return None;
        }
        let (chunk, offset) = self.locate(number);
        self.chunks.get(chunk)?.get(offset)
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut Change> {
        if number < self.first {
            return None;
        }
        let (chunk, offset) = self.locate(number);
        self.chunks.get_mut(chunk)?.changes_mut().get_mut(offset)
    }

    pub(crate) fn last(&self) -> Option<&Change> {
        self.get(self.end.checked_sub(1)?)
    }

    /// Iterates over the changes from `number` on, in order.
    pub(crate) fn from(&self, number: u64) -> impl Iterator<Item = &Change> {
        let (chunk, offset) = self.locate(number.max(self.first));
        changes_of(self.chunks.iter().skip(chunk), offset)
    }

    /// Returns the number of the first change at or after `revision`.
    pub(crate) fn first_of(&self, revision: u64) -> u64 {
        let after = self.chunks.partition_point(|chunk| chunk.revision < revision);
        // Search the last chunk that starts below `revision`, because it may end with changes at or
        // after `revision`. If there is no such chunk, the result is the first change.
        let Some(chunk) = after.checked_sub(1) else { return self.first };
        let Chunk { revision: lowest, changes, .. } = &self.chunks[chunk];
        let is_before = |change: &Change| change.revision() < revision;
        // Every probe of a binary search misses the cache. Most revisions have one change, so the
        // distance between the revisions is usually the offset.
        let guess = usize::try_from(revision - lowest).unwrap_or(usize::MAX).min(changes.len());
        let offset = if is_before(&changes[guess - 1]) && !changes.get(guess).is_some_and(is_before)
        {
            guess
        } else {
            changes.partition_point(is_before)
        };
        (self.first_in_chunks + (chunk * CHUNK_CHANGES + offset) as u64).max(self.first)
    }

    /// Returns the sequential number of the change that wrote `item` to `key`. Only changes with a
    /// number below `end` are searched.
    ///
    /// Requires: that change is in the list.
    pub(crate) fn find(&self, key: &[u8], item: &Item, end: u64) -> u64 {
        let found = self.try_find(key, item, self.first_of(item.mod_revision)..end);
        found.expect("the change that produced the item is retained")
    }

    /// Like [`Changes::find`], for an item that may be corrupt. `numbers` start with the first
    /// change of the item's revision.
    pub(crate) fn try_find(&self, key: &[u8], item: &Item, numbers: Range<u64>) -> Option<u64> {
        /// An item stores the position of its change within the revision (the sub-revision) modulo
        /// this number.
        const SUB_REVISIONS: u64 = 1 << 16;
        let mut number = numbers.start + item.version_word.sub_revision();
        let mut found = None;
        while number < numbers.end && self.begins_before(number, item.mod_revision) {
            let change = self.get(number).filter(|change| change.revision() == item.mod_revision);
            match change {
                Some(change) if change.key == *key => found = Some(number),
                Some(_) => {}
                None => break,
            }
            number += SUB_REVISIONS;
        }
        found
    }

    /// Returns true if the chunk that holds change `number` starts at or before `revision`. This is
    /// a cheap test of whether the change might belong to `revision`.
    fn begins_before(&self, number: u64, revision: u64) -> bool {
        self.chunks.get(self.locate(number).0).is_some_and(|chunk| chunk.revision <= revision)
    }

    /// Returns the chunk index of a change and its offset within the chunk.
    fn locate(&self, number: u64) -> (usize, usize) {
        let number = usize::try_from(number - self.first_in_chunks)
            .expect("a count of in-memory items fits in a usize");
        (number / CHUNK_CHANGES, number % CHUNK_CHANGES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REVISION: u64 = 2;

    fn change(number: u64) -> Change {
        let key = CompactKey::new(number.to_string().as_bytes());
        Change { key, ..Change::reserved(REVISION) }
    }

    fn keys<'a>(changes: impl Iterator<Item = &'a Change>) -> Vec<Vec<u8>> {
        changes.map(|change| change.key.to_vec()).collect()
    }

    /// Regression: each put into a deleted range allocated a chunk, so that a few scattered puts
    /// took more memory than all deleted keys.
    #[test]
    fn scattered_fills_allocate_no_chunk_and_are_visible_to_all_reads() {
        let mut changes = Changes::default();
        let numbers = changes.reserve(REVISION, 4 * CHUNK_CHANGES as u64);
        let mut expected = vec![Vec::new(); 4 * CHUNK_CHANGES];
        let earlier = changes.share(0, expected.len());
        for number in numbers.clone().rev().step_by(100) {
            changes.fill(number, change(number), FillOrder::Scattered);
            expected[usize::try_from(number).unwrap()] = change(number).key.to_vec();
        }
        let template = &changes.chunks[0].changes;
        assert!(changes.chunks.iter().all(|chunk| Arc::ptr_eq(&chunk.changes, template)));
        assert!(keys(earlier.iter()).iter().all(Vec::is_empty));
        let assert_reads = |changes: &Changes, expected: &[Vec<u8>]| {
            assert_eq!(keys(numbers.clone().filter_map(|number| changes.get(number))), expected);
            assert_eq!(keys(changes.from(300)), expected[300..]);
            assert_eq!(keys(changes.share(300, 500).iter()), expected[300..800]);
        };
        assert_reads(&changes, &expected);

        changes.fill(300, change(300), FillOrder::Sequential);
        expected[300] = b"300".to_vec();
        assert!(changes.chunks[1].scattered.is_none());
        assert_reads(&changes, &expected);
    }
}
