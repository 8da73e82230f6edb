//! The expiry index: the keys that have a TTL or belong to a session, ordered by expiry.
//!
//! Ephemeral keys are deleted when their session ends. Keys with a TTL are deleted by a command
//! from the leader. That command's log entry carries the time, so all members delete the same keys.

use engine::tree::Tree;
use protocol::Expiry;
use smallvec::SmallVec;

use crate::deferred_drop::DeferredDrop;

/// The set of (expiry, key) pairs. Invariant: it contains exactly the keys that can expire.
#[derive(Clone, Default)]
pub(crate) struct ExpiryIndex(Tree<()>);

/// An encoded index key. Typical keys fit on the stack, so an update needs no temporary allocation.
type IndexKey = SmallVec<[u8; 128]>;

/// Encodes an index key that sorts by expiry and then by key.
#[expect(clippy::big_endian_bytes, reason = "big-endian bytes sort like the numbers")]
fn index_key(end: u64, key: &[u8]) -> IndexKey {
    let mut index_key = IndexKey::from_slice(&end.to_be_bytes());
    index_key.extend_from_slice(key);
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

impl ExpiryIndex {
    /// Adds a key with its expiry `end`, encoded by [`Expiry::to_word`].
    ///
    /// Requires: `end` does not encode `Expiry::Never`.
    pub(crate) fn insert(&mut self, end: u64, key: &[u8]) {
        debug_assert_ne!(end, Expiry::Never.to_word(), "only expiring keys are indexed");
        self.0.insert(&index_key(end, key), ());
    }

    /// Removes a key. Tolerates a missing entry, which a bit flip in memory can cause.
    pub(crate) fn remove(&mut self, end: u64, key: &[u8]) {
        self.0.remove(&index_key(end, key));
    }

    /// Iterates over the keys whose expiry is in `first..=last`, each with its expiry.
    pub(crate) fn range(
        &self,
        first: Expiry,
        last: Expiry,
    ) -> impl Iterator<Item = (Expiry, &[u8])> {
        let (start, end) = index_range(first, last);
        self.0.range(&start, end.as_deref()).map(|(index_key, ())| split_index_key(index_key))
    }

    /// Iterates over the ephemeral keys of a session in key order, without the first `skipped` ones.
    pub(crate) fn keys_of_session(
        &self,
        session: u64,
        skipped: u64,
    ) -> impl Iterator<Item = &[u8]> {
        let (start, end) = index_range(Expiry::Session(session), Expiry::Session(session));
        let index_keys = self.0.range(&start, end.as_deref()).skipping(skipped);
        index_keys.map(|(index_key, ())| split_index_key(index_key).1)
    }

    /// Counts the ephemeral keys of a session in `start..end`; an end of `None` is unbounded.
    pub(crate) fn count_of_session(&self, session: u64, start: &[u8], end: Option<&[u8]>) -> u64 {
        let expiry = Expiry::Session(session);
        let end = end.map(|end| index_key(expiry.to_word(), end)).or(index_range(expiry, expiry).1);
        self.0.count(&index_key(expiry.to_word(), start), end.as_deref())
    }

    pub(crate) fn count(&self, first: Expiry, last: Expiry) -> u64 {
        let (start, end) = index_range(first, last);
        self.0.count(&start, end.as_deref())
    }

    pub(crate) fn memory_bytes(&self) -> u64 {
        self.0.memory_bytes()
    }

    /// Converts the index for dropping in steps.
    pub(crate) fn dismantle(self) -> DeferredDrop {
        DeferredDrop::default().with(self.0)
    }
}
