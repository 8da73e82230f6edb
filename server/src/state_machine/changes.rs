//! The list of changes: what became of which key, in the order in which it happened.
//!
//! It only ever grows at its end and shrinks at its beginning, so it is a row of chunks, and nothing is searched to add
//! to it. A clone shares the chunks; a change beside it copies one.
//!
//! Invariants:
//! - revisions never fall from one change to the next, and the changes of one revision follow each other;
//! - every chunk but the last is full;
//! - a change holds its key as it was before and as it was after, so nobody needs another change to understand it.

use super::item::{Item, ItemRef};
use super::key::Key;
use std::collections::VecDeque;
use triomphe::Arc;

/// Changes of a chunk. A clone costs a pointer for each chunk, and the next change the copy of one.
const CHUNK_CHANGES: usize = 128;

/// A key that was set or removed.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) key: Key,
    /// Absent if there was no such key.
    pub(super) before: Item,
    /// Absent if it was removed. Names the revision of the change.
    pub(super) after: Item,
}

/// A change as readers see it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ChangeRef<'a> {
    /// The revision that it belongs to.
    pub revision: u64,
    /// The key.
    pub key: &'a [u8],
    /// What it held; none if it was absent.
    pub before: Option<ItemRef<'a>>,
    /// What it holds since; none if it was removed.
    pub after: Option<ItemRef<'a>>,
}

impl Change {
    pub(super) fn to_ref(&self) -> ChangeRef<'_> {
        fn held(item: &Item) -> Option<ItemRef<'_>> {
            (!item.is_absent()).then(|| item.to_ref())
        }
        ChangeRef {
            revision: self.revision(),
            key: self.key.as_slice(),
            before: held(&self.before),
            after: held(&self.after),
        }
    }

    pub(super) fn revision(&self) -> u64 {
        self.after.mod_revision
    }
}

#[derive(Clone, Debug)]
struct Chunk {
    /// Of its first change.
    revision: u64,
    changes: Arc<Vec<Change>>,
}

/// Changes by their number: they are counted from the first that this state saw, which is another one on each node.
#[derive(Clone, Default, Debug)]
pub(super) struct Changes {
    chunks: VecDeque<Chunk>,
    /// The number of the first change of the first chunk.
    first_in_chunks: u64,
    /// The number of the first change that is there.
    first: u64,
    /// The number that the next one gets.
    end: u64,
}

impl Changes {
    pub(super) fn first(&self) -> u64 {
        self.first
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    pub(super) fn push(&mut self, change: Change) {
        let has_room = |chunk: &Chunk| chunk.changes.len() < CHUNK_CHANGES;
        if !self.chunks.back().is_some_and(has_room) {
            let changes = Arc::new(Vec::with_capacity(CHUNK_CHANGES));
            self.chunks.push_back(Chunk { revision: change.revision(), changes });
        }
        let last = self.chunks.back_mut().expect("one with room was just made");
        Arc::make_mut(&mut last.changes).push(change);
        self.end += 1;
    }

    /// Drops the first change.
    ///
    /// Requires: there is one.
    pub(super) fn drop_first(&mut self) {
        assert!(self.first < self.end);
        self.first += 1;
        if self.first - self.first_in_chunks == CHUNK_CHANGES as u64 {
            self.chunks.pop_front();
            self.first_in_chunks = self.first;
        }
    }

    /// Takes the last change back.
    ///
    /// Requires: there is one.
    pub(super) fn pop(&mut self) -> Change {
        let last = self.chunks.back_mut().expect("there is a last change");
        let change = Arc::make_mut(&mut last.changes).pop().expect("no chunk is empty");
        if last.changes.is_empty() {
            self.chunks.pop_back();
        }
        self.end -= 1;
        change
    }

    /// Drops a chunk of a list that nobody will look at. Whether there was one.
    pub(super) fn drop_chunk(&mut self) -> bool {
        self.chunks.pop_front().is_some()
    }

    pub(super) fn get(&self, number: u64) -> Option<&Change> {
        if number < self.first {
            return None;
        }
        let (chunk, place) = self.place(number);
        self.chunks.get(chunk)?.changes.get(place)
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Change> {
        if number < self.first {
            return None;
        }
        let (chunk, place) = self.place(number);
        Arc::make_mut(&mut self.chunks.get_mut(chunk)?.changes).get_mut(place)
    }

    pub(super) fn last(&self) -> Option<&Change> {
        self.get(self.end.checked_sub(1)?)
    }

    /// The changes from this number on, in order.
    pub(super) fn from(&self, number: u64) -> impl Iterator<Item = &Change> {
        let (chunk, place) = self.place(number.max(self.first));
        let chunks = self.chunks.iter().skip(chunk);
        chunks.flat_map(|chunk| chunk.changes.iter()).skip(place)
    }

    /// The number of the first change of this revision or a later one.
    pub(super) fn first_of(&self, revision: u64) -> u64 {
        let after = self.chunks.partition_point(|chunk| chunk.revision < revision);
        // The chunk before those that begin so late may end with some.
        let Some(chunk) = after.checked_sub(1) else { return self.first };
        let changes = &self.chunks[chunk].changes;
        let place = changes.partition_point(|change| change.revision() < revision);
        (self.first_in_chunks + (chunk * CHUNK_CHANGES + place) as u64).max(self.first)
    }

    /// The number of the change that left the key as this item says, among those before the one with the number `end`.
    ///
    /// Requires: it is there.
    pub(super) fn find(&self, key: &[u8], item: &Item, end: u64) -> u64 {
        /// How many places a revision has before they repeat.
        const PLACES: u64 = 1 << 16;
        let mut number = self.first_of(item.mod_revision) + item.writes.place();
        let mut found = None;
        while number < end && self.begins_before(number, item.mod_revision) {
            let change = self.get(number).filter(|change| change.revision() == item.mod_revision);
            match change {
                Some(change) if change.key.as_slice() == key => found = Some(number),
                Some(_) => {}
                None => break,
            }
            number += PLACES;
        }
        found.expect("an item is kept no longer than the change that made it")
    }

    /// Whether the change with this number may be of the revision. Looks at no change.
    fn begins_before(&self, number: u64, revision: u64) -> bool {
        self.chunks.get(self.place(number).0).is_some_and(|chunk| chunk.revision <= revision)
    }

    /// In which chunk, and where there.
    fn place(&self, number: u64) -> (usize, usize) {
        let number =
            usize::try_from(number - self.first_in_chunks).expect("as many as memory holds");
        (number / CHUNK_CHANGES, number % CHUNK_CHANGES)
    }
}
