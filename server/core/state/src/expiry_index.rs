//! The expiry index: the keys that have a TTL or belong to a session, ordered by expiry.
//!
//! Ephemeral keys are deleted when their session ends. Keys with a TTL are deleted by a command
//! from the leader. That command's log entry carries the time, so all members delete the same keys.

use engine::tree::{Range, Slice, Tree};
use protocol::Expiry;
use smallvec::SmallVec;

use crate::deferred_drop::DeferredDrop;
use crate::session_key::key_of;
use crate::tuning::StateTuning;

/// The set of (expiry, key) pairs. Invariant: `entries` has every stored key that can expire,
/// except deleted keys whose entries have been [detached](ExpiryIndex::detach).
#[derive(Clone, Default)]
pub(crate) struct ExpiryIndex {
    entries: Tree<()>,
    /// The detached entries of each session, which the purge frees one by one.
    detached: Tree<Vec<Slice<()>>>,
}

/// The keys of one session, in the index or in a [`FrozenKeys`].
#[derive(Clone, Copy)]
pub(crate) struct SessionKeys<'a> {
    /// The session, encoded by [`Expiry::to_word`].
    pub(crate) end: u64,
    entries: &'a Tree<()>,
}

/// A copy of some keys of one session, which later changes to the index do not affect.
#[derive(Clone)]
pub(crate) struct FrozenKeys {
    end: u64,
    entries: Slice<()>,
}

/// An iterator over keys of one session, in key order.
pub(crate) struct SessionRange<'a>(Range<'a, ()>);

/// An encoded index key. Typical keys fit on the stack, so an update needs no temporary allocation.
type IndexKey = SmallVec<u8, 128>;

/// Encodes an index key that sorts by expiry and then by key.
#[expect(clippy::big_endian_bytes, reason = "big-endian bytes sort like the numbers")]
fn index_key(end: u64, key: &[u8]) -> IndexKey {
    let mut index_key = IndexKey::from(end.to_be_bytes());
    index_key.extend_from_slice_copy(key);
    index_key
}

/// Decodes an index key from [`index_key`] into the expiry and the key.
#[expect(clippy::big_endian_bytes, reason = "the inverse of the big-endian encoding")]
fn split_index_key(index_key: &[u8]) -> (Expiry, &[u8]) {
    let (end, key) = index_key.split_first_chunk().expect("an index key starts with the expiry");
    (Expiry::from_word(u64::from_be_bytes(*end)), key)
}

/// Returns the range of index keys whose expiry is in `first..=last`.
fn index_range(first: Expiry, last: Expiry) -> (IndexKey, Option<IndexKey>) {
    let after = last.to_word().checked_add(1);
    (index_key(first.to_word(), &[]), after.map(|after| index_key(after, &[])))
}

/// Returns the range of the index keys that have the expiry `end` and a key in `from..to`.
fn session_range(end: u64, from: &[u8], to: Option<&[u8]>) -> (IndexKey, Option<IndexKey>) {
    let after_all = || end.checked_add(1).map(|after| index_key(after, &[]));
    (index_key(end, from), to.map(|to| index_key(end, to)).or_else(after_all))
}

impl ExpiryIndex {
    /// Adds a key with its expiry `end`, encoded by [`Expiry::to_word`].
    ///
    /// Requires: `end` does not encode `Expiry::Never`.
    pub(crate) fn insert(&mut self, end: u64, key: &[u8]) {
        debug_assert_ne!(end, Expiry::Never.to_word(), "only expiring keys are indexed");
        self.entries.insert(&index_key(end, key), ());
    }

    /// Removes a key. Tolerates a missing entry, which a bit flip in memory can cause.
    pub(crate) fn remove(&mut self, end: u64, key: &[u8]) {
        let index_key = index_key(end, key);
        if self.entries.remove(&index_key).is_some() {
            return;
        }
        let Some(slices) = self.detached.get_mut(&key_of(end)) else { return };
        if let Some((stored, ())) = slices.iter_mut().find_map(|it| it.remove(&index_key)) {
            self.entries.release(&stored);
        }
        slices.retain(|slice| !slice.is_empty());
        if slices.is_empty() {
            self.detached.remove(&key_of(end));
        }
    }

    /// Iterates over the keys whose expiry is in `first..=last`, each with its expiry.
    pub(crate) fn range(
        &self,
        first: Expiry,
        last: Expiry,
    ) -> impl Iterator<Item = (Expiry, &[u8])> {
        let (start, end) = index_range(first, last);
        self.entries.range(&start, end.as_deref()).map(|(index_key, ())| split_index_key(index_key))
    }

    pub(crate) fn count(&self, first: Expiry, last: Expiry) -> u64 {
        let (start, end) = index_range(first, last);
        self.entries.count(&start, end.as_deref())
    }

    /// Returns the keys of the session that `end` encodes.
    pub(crate) fn of_session(&self, end: u64) -> SessionKeys<'_> {
        SessionKeys { end, entries: &self.entries }
    }

    /// Takes the keys in `from..to` of the session that `end` encodes out of the index, in
    /// logarithmic time. Returns them unless there are none. Each must still be
    /// [removed](ExpiryIndex::remove), to free its memory.
    pub(crate) fn detach(
        &mut self,
        end: u64,
        from: &[u8],
        to: Option<&[u8]>,
        tuning: &StateTuning,
    ) -> Option<FrozenKeys> {
        let (start, after) = session_range(end, from, to);
        if self.entries.count(&start, after.as_deref()) == 0 {
            return None;
        }
        let entries = self.entries.detach(&start, after.as_deref());
        if entries.len() <= tuning.freed_entries_max {
            for (index_key, ()) in entries.iter() {
                let (stored, ()) = entries.get_entry(index_key).expect("the scan found it");
                self.entries.release(stored);
            }
        } else {
            let mut slices = self.detached.remove(&key_of(end)).unwrap_or_default();
            slices.push(entries.clone());
            self.detached.add(&key_of(end), slices);
        }
        Some(FrozenKeys { end, entries })
    }

    /// Estimates the heap bytes, without the nodes of detached entries.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.entries.memory_bytes() + self.detached.memory_bytes()
    }

    /// Converts the index for dropping in steps.
    pub(crate) fn dismantle(self) -> DeferredDrop {
        let slices = self.detached.iter().flat_map(|(_, slices)| slices.iter().cloned());
        slices.fold(DeferredDrop::default(), DeferredDrop::with_slice).with(self.entries)
    }
}

impl<'a> SessionKeys<'a> {
    /// Iterates over the keys in `from..to`; an end of `None` is unbounded.
    pub(crate) fn range(self, from: &[u8], to: Option<&[u8]>) -> SessionRange<'a> {
        let (start, end) = session_range(self.end, from, to);
        SessionRange(self.entries.range(&start, end.as_deref()))
    }

    /// Counts the keys in `from..to` without visiting them.
    pub(crate) fn count(self, from: &[u8], to: Option<&[u8]>) -> u64 {
        self.range(from, to).remaining()
    }

    pub(crate) fn contains(self, key: &[u8]) -> bool {
        self.entries.get(&index_key(self.end, key)).is_some()
    }

    /// Copies the keys, in logarithmic time.
    pub(crate) fn freeze(self) -> FrozenKeys {
        let (start, end) = session_range(self.end, b"", None);
        FrozenKeys { end: self.end, entries: self.entries.slice(&start, end.as_deref()) }
    }
}

impl FrozenKeys {
    pub(crate) fn keys(&self) -> SessionKeys<'_> {
        SessionKeys { end: self.end, entries: &self.entries }
    }

    pub(crate) fn len(&self) -> u64 {
        self.entries.len()
    }

    /// Removes a key from this copy, and returns whether it was there.
    pub(crate) fn remove(&mut self, key: &[u8]) -> bool {
        self.entries.remove(&index_key(self.end, key)).is_some()
    }

    /// Adds the keys to `drop`, which frees them in steps.
    pub(crate) fn dismantle_into(self, drop: DeferredDrop) -> DeferredDrop {
        drop.with_slice(self.entries)
    }
}

impl SessionRange<'_> {
    /// Returns the number of keys that have not been returned yet.
    pub(crate) fn remaining(&self) -> u64 {
        self.0.remaining()
    }

    /// Drops the first `count` keys without visiting them.
    pub(crate) fn skipping(self, count: u64) -> Self {
        SessionRange(self.0.skipping(count))
    }
}

impl<'a> Iterator for SessionRange<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.0.next().map(|(index_key, ())| split_index_key(index_key).1)
    }
}
