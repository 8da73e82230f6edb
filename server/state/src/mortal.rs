//! The expiry index: the keys that have a TTL or belong to a session, ordered by expiry.
//!
//! Ephemeral keys are deleted when their session ends. Keys with a TTL are deleted by a command
//! from the leader, whose entry carries the time, so all members delete the same keys.

use engine::tree::Tree;
use protocol::Expiry;

use crate::remains::Remains;

/// The set of (expiry, key) pairs. Invariant: it contains exactly the keys that can expire.
#[derive(Clone, Default)]
pub(crate) struct Mortal(Tree<()>);

/// Encodes an index key that sorts by expiry and then by key.
#[expect(clippy::big_endian_bytes, reason = "big-endian bytes sort like the numbers")]
fn place(end: u64, key: &[u8]) -> Vec<u8> {
    [&end.to_be_bytes(), key].concat()
}

/// Decodes an index key from [`place`] into the expiry and the key.
#[expect(clippy::big_endian_bytes, reason = "the inverse of the big-endian encoding")]
fn end_and_key(place: &[u8]) -> (Expiry, &[u8]) {
    let (end, key) = place.split_first_chunk().expect("an index key starts with the expiry");
    (Expiry::from_word(u64::from_be_bytes(*end)), key)
}

/// Returns the range of index keys whose expiry is in `first..=last`.
fn reach(first: Expiry, last: Expiry) -> (Vec<u8>, Option<Vec<u8>>) {
    let after = last.to_word().checked_add(1);
    (place(first.to_word(), &[]), after.map(|after| place(after, &[])))
}

impl Mortal {
    /// Adds a key with its encoded expiry.
    ///
    /// Requires: `end` does not encode `End::Never`.
    pub(crate) fn insert(&mut self, end: u64, key: &[u8]) {
        self.0.insert(&place(end, key), ());
    }

    /// Removes a key. Tolerates a missing entry, which a bit flip in memory can cause.
    pub(crate) fn remove(&mut self, end: u64, key: &[u8]) {
        self.0.remove(&place(end, key));
    }

    /// Iterates over the keys whose expiry is in `first..=last`, each with its expiry.
    pub(crate) fn range(
        &self,
        first: Expiry,
        last: Expiry,
    ) -> impl Iterator<Item = (Expiry, &[u8])> {
        let (start, end) = reach(first, last);
        self.0.range(&start, end.as_deref()).map(|(place, ())| end_and_key(place))
    }

    pub(crate) fn count(&self, first: Expiry, last: Expiry) -> u64 {
        let (start, end) = reach(first, last);
        self.0.count(&start, end.as_deref())
    }

    /// Returns the earliest cluster time at which a key's TTL ends.
    pub(crate) fn first_time(&self) -> Option<u64> {
        let (first, last) = (Expiry::Time(0), Expiry::from_word(u64::MAX));
        let (Expiry::Time(ms), _) = self.range(first, last).next()? else { return None };
        Some(ms)
    }

    /// Converts the index for dropping in steps.
    pub(crate) fn dismantle(self) -> Remains {
        Remains::default().with(self.0)
    }
}
