//! The memory self-check, which detects corruption of the in-memory state.
//!
//! The state hash is a sum that each mutation updates incrementally, so a bit flip in an item does
//! not affect it. A verification pass therefore recomputes the sum in key order, a few items at a
//! time. Mutations continue meanwhile, and update the pass's sum too if the pass has already
//! visited their key. The two sums are equal at the end of a pass unless an item or a sum is
//! corrupt, so the first complete pass after a bit flip detects it.
//!
//! Scalars, change feed consumers and history are not verified. Only comparison with other replicas
//! can detect a wrong scalar, and no command's outcome depends on history.

use std::mem;
use std::ops::Deref;

use engine::tree::Tree;

/// The result of one step of the memory self-check, which verifies the state's items against the
/// state hash.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CheckStatus {
    /// The current pass of the memory self-check has more items to verify.
    More,
    /// A pass of the memory self-check is complete and found no corruption.
    Sound,
    /// The state is corrupt and must not be used.
    Rotten,
}

/// One pass of the memory self-check, which recomputes the hash sum of one table to detect
/// corruption.
///
/// Invariant: `sum` covers the items below `next`. It is the sum of their hashes when they were
/// visited, plus the effect of every later mutation of those items.
#[derive(Clone, Default)]
pub(crate) struct Pass {
    /// The first key that the pass has not visited. Empty before the first step.
    next: Vec<u8>,
    sum: u128,
}

impl Pass {
    pub(crate) fn next(&self) -> &[u8] {
        &self.next
    }

    /// Records that a mutation of `key` has changed the table's hash sum by `by`. The memory
    /// self-check adds `by` to its own sum only if it has already verified `key`.
    #[inline]
    pub(crate) fn changed(&mut self, key: &[u8], by: u128) {
        if !self.next.is_empty() && key < self.next() {
            self.sum = self.sum.wrapping_add(by);
        }
    }

    /// Verifies items until their total weight reaches `weight_max`. `items` starts at the first
    /// unvisited key. `weigh` returns an item's hash and weight, or `None` if the item is
    /// internally inconsistent. `total` is the incrementally maintained sum.
    ///
    /// Requires: `weight_max` is not 0.
    pub(crate) fn advance<I>(
        &mut self,
        total: u128,
        weight_max: usize,
        items: impl Iterator<Item = (impl Deref<Target = [u8]>, I)>,
        weigh: impl Fn(&[u8], I) -> Option<(u128, usize)>,
    ) -> CheckStatus {
        assert!(weight_max > 0, "a step must verify at least one item");
        let mut weight = 0;
        for (key, item) in items {
            let key = &*key;
            if weight >= weight_max {
                // Require the pass to advance in key order, because a corrupt key could otherwise
                // make it loop forever.
                let ascends = self.next() < key;
                key.clone_into(&mut self.next);
                return if ascends { CheckStatus::More } else { CheckStatus::Rotten };
            }
            let Some((hash, more)) = weigh(key, item) else { return CheckStatus::Rotten };
            self.sum = self.sum.wrapping_add(hash);
            weight += more;
        }
        self.next.clear();
        if mem::take(&mut self.sum) == total { CheckStatus::Sound } else { CheckStatus::Rotten }
    }
}

/// The incrementally maintained hash sum of a table, with its verification pass.
#[derive(Clone, Default)]
pub(crate) struct Sum {
    total: u128,
    pass: Pass,
}

impl Sum {
    pub(crate) fn total(&self) -> u128 {
        self.total
    }

    pub(crate) fn add(&mut self, key: &[u8], hash: u128) {
        self.total = self.total.wrapping_add(hash);
        self.pass.changed(key, hash);
    }

    pub(crate) fn subtract(&mut self, key: &[u8], hash: u128) {
        self.add(key, hash.wrapping_neg());
    }

    /// Continues the memory self-check of `table`, which recomputes the table's hash sum. `weigh`
    /// returns an item's hash and its weight, the amount of work that it counts as.
    pub(crate) fn check<V: Clone>(
        &mut self,
        table: &Tree<V>,
        weight_max: usize,
        weigh: impl Fn(&[u8], &V) -> (u128, usize),
    ) -> CheckStatus {
        let items = table.range(self.pass.next(), None);
        self.check_items(weight_max, items, |key, item| Some(weigh(key, item)))
    }

    /// Returns the first key that the memory self-check has not visited.
    pub(crate) fn next_unchecked(&self) -> &[u8] {
        self.pass.next()
    }

    /// Like [`Sum::check`], for `items` that start at [`Sum::next_unchecked`]; see [`Pass::advance`].
    pub(crate) fn check_items<I>(
        &mut self,
        weight_max: usize,
        items: impl Iterator<Item = (impl Deref<Target = [u8]>, I)>,
        weigh: impl Fn(&[u8], I) -> Option<(u128, usize)>,
    ) -> CheckStatus {
        self.pass.advance(self.total, weight_max, items, weigh)
    }
}

/// The target of an injected bit flip, for tests.
#[cfg(any(test, feature = "simulated"))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BitFlip {
    /// The expiry of a key.
    Key,
    /// The `mod_revision` of a key, which then lies far in the future.
    Revision,
    /// A small value that is stored in memory (inline).
    Value,
    /// The TTL of a session.
    Session,
    /// The counter that numbers a lock's waiters, which clients cannot observe.
    Lock,
    /// The cluster time, which the memory self-check does not cover.
    Time,
}
