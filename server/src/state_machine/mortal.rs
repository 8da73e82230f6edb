//! Keys that end by themselves, by what ends them: a session, or a time.
//!
//! The keys of a session go with it. Those whose time has come go by a command of the leader: the entry that holds it
//! says what time it is, so all members remove the same.

use super::remains::Remains;
use engine::tree::Tree;
use protocol::Expiry;

/// Invariant: it holds the end and the key of every key that ends by itself, and nothing else.
#[derive(Clone, Default)]
pub(super) struct Mortal(Tree<()>);

/// In the order of their ends, then of their keys.
#[expect(clippy::big_endian_bytes, reason = "so the order of the bytes is that of the numbers")]
fn place(end: u64, key: &[u8]) -> Vec<u8> {
    [&end.to_be_bytes(), key].concat()
}

/// The inverse of [`place`].
#[expect(clippy::big_endian_bytes, reason = "as they were written")]
fn end_and_key(place: &[u8]) -> (Expiry, &[u8]) {
    let (end, key) = place.split_first_chunk().expect("an end comes before each key");
    (Expiry::from_word(u64::from_be_bytes(*end)), key)
}

/// The places of all that ends from one end to another.
fn reach(first: Expiry, last: Expiry) -> (Vec<u8>, Option<Vec<u8>>) {
    let after = last.to_word().checked_add(1);
    (place(first.to_word(), &[]), after.map(|after| place(after, &[])))
}

impl Mortal {
    /// Requires: it does not end never.
    pub(super) fn insert(&mut self, end: u64, key: &[u8]) {
        self.0.insert(&place(end, key), ());
    }

    /// Does nothing if it is not there, as after a bit has flipped in memory.
    pub(super) fn remove(&mut self, end: u64, key: &[u8]) {
        self.0.remove(&place(end, key));
    }

    /// Those that end from one end to another, each with its own.
    pub(super) fn range(
        &self,
        first: Expiry,
        last: Expiry,
    ) -> impl Iterator<Item = (Expiry, &[u8])> {
        let (start, end) = reach(first, last);
        self.0.range(&start, end.as_deref()).map(|(place, ())| end_and_key(place))
    }

    pub(super) fn count(&self, first: Expiry, last: Expiry) -> u64 {
        let (start, end) = reach(first, last);
        self.0.count(&start, end.as_deref())
    }

    /// When the first key ends that ends at a time.
    pub(super) fn first_time(&self) -> Option<u64> {
        let (first, last) = (Expiry::Time(0), Expiry::from_word(u64::MAX));
        let (Expiry::Time(ms), _) = self.range(first, last).next()? else { return None };
        Some(ms)
    }

    /// Ends it in steps.
    pub(super) fn dismantle(self) -> Remains {
        Remains::default().with(self.0)
    }
}
