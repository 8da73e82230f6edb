//! Finds what has changed in memory although nothing was changed.
//!
//! The state hash is a sum that each change moves on by what it takes away and what it adds. A bit that flips by itself
//! leaves it as it was, so the items are added up anew, some at a time and in the order of their keys. They change
//! meanwhile: a change counts in the new sum, too, if the pass has come by its key. So both are equal at the end, unless an
//! item or a sum is not what the changes made of it, and a flipped bit is found by the first whole pass after it.
//!
//! The scalars and the history are not looked at: only other replicas can tell that a scalar is wrong, and no entry's
//! outcome depends on history.

use std::mem;

use engine::tree::Tree;

use super::State;

/// What a part of a pass has shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Checked {
    /// The pass goes on.
    More,
    /// It has come to its end, and everything is as it should be.
    Sound,
    /// Something is not what the entries made of it: nobody may rely on this state.
    Rotten,
}

/// Items of one kind that are added up anew.
///
/// Invariant: `sum` is that of the items below `next` as they were when the pass came by, moved on by every change since.
#[derive(Clone, Default)]
pub(super) struct Pass {
    /// The first that was not passed; empty before the first step.
    next: Vec<u8>,
    sum: u128,
}

impl Pass {
    pub(super) fn next(&self) -> &[u8] {
        &self.next
    }

    /// What is under this key has changed, and the sum over all items with it.
    #[inline]
    pub(super) fn changed(&mut self, key: &[u8], by: u128) {
        if !self.next.is_empty() && key < self.next() {
            self.sum = self.sum.wrapping_add(by);
        }
    }

    /// Passes items that weigh about `weight_max`. `items` begin with the first that was not passed; `weigh` gives the
    /// hash of one and its weight, or nothing if it is not sound by itself. `total` is the sum that changes have kept.
    ///
    /// Requires: `weight_max` is not 0.
    pub(super) fn advance<'a, I>(
        &mut self,
        (total, weight_max): (u128, usize),
        items: impl Iterator<Item = (&'a [u8], I)>,
        weigh: impl Fn(&[u8], I) -> Option<(u128, usize)>,
    ) -> Checked {
        let mut weight = 0;
        for (key, item) in items {
            if weight >= weight_max {
                // A key that has rotted could lead the pass in a circle.
                let ascends = self.next() < key;
                key.clone_into(&mut self.next);
                return if ascends { Checked::More } else { Checked::Rotten };
            }
            let Some((hash, more)) = weigh(key, item) else { return Checked::Rotten };
            self.sum = self.sum.wrapping_add(hash);
            weight += more;
        }
        self.next.clear();
        if mem::take(&mut self.sum) == total { Checked::Sound } else { Checked::Rotten }
    }
}

/// The sum of the hashes of all items of a table, kept up to date with each change, and a pass beside it.
#[derive(Clone, Default)]
pub(super) struct Sum {
    total: u128,
    pass: Pass,
}

impl Sum {
    pub(super) fn total(&self) -> u128 {
        self.total
    }

    pub(super) fn add(&mut self, key: &[u8], hash: u128) {
        self.total = self.total.wrapping_add(hash);
        self.pass.changed(key, hash);
    }

    pub(super) fn subtract(&mut self, key: &[u8], hash: u128) {
        self.add(key, hash.wrapping_neg());
    }

    /// Goes on with the pass over the table; `weigh` gives the hash of an item and its weight.
    pub(super) fn check<V: Clone>(
        &mut self,
        table: &Tree<V>,
        weight_max: usize,
        weigh: impl Fn(&[u8], &V) -> (u128, usize),
    ) -> Checked {
        let items = table.range(self.pass.next(), None);
        self.pass.advance((self.total, weight_max), items, |key, item| Some(weigh(key, item)))
    }
}

/// Which kind of items comes next.
#[derive(Clone, Copy, Default)]
enum Kind {
    #[default]
    Keys,
    Sessions,
    Locks,
}

/// How far the pass has come, and what came of it.
#[derive(Clone, Default)]
pub(super) struct Check {
    kind: Kind,
    is_quarantined: bool,
}

impl State {
    /// Goes on with the pass over all items by about so many of them. After the last one it begins anew.
    ///
    /// Requires: `items_max` is not 0.
    pub fn check(&mut self, items_max: usize) -> Checked {
        let (checked, next) = match self.check.kind {
            Kind::Keys => (self.store.keys.check(items_max), Kind::Sessions),
            Kind::Sessions => (self.sessions.check(items_max), Kind::Locks),
            Kind::Locks => (self.locks.check(items_max), Kind::Keys),
        };
        if checked != Checked::Sound {
            return checked;
        }
        self.check.kind = next;
        if matches!(next, Kind::Keys) { Checked::Sound } else { Checked::More }
    }

    /// This state is not what the entries made of it: nothing is read from it any more.
    pub fn quarantine(&mut self) {
        self.check.is_quarantined = true;
    }

    /// Whether nothing may be read from it.
    pub fn is_quarantined(&self) -> bool {
        self.check.is_quarantined
    }
}

/// What flips in memory, in tests.
#[cfg(any(test, feature = "simulated"))]
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Flip {
    /// What ends a key.
    Key,
    /// The revision of a key's last change: it lies far ahead then.
    Revision,
    /// A value that lies in memory.
    Value,
    /// A number of a session.
    Session,
    /// A number of a lock that no client sees.
    Lock,
    /// The time, which no pass looks at.
    Time,
}

#[cfg(any(test, feature = "simulated"))]
impl State {
    /// Flips a bit of one item without telling anybody, as memory does that fails. Whether there was such an item.
    pub fn flip(&mut self, flip: Flip, choice: usize) -> bool {
        if self.is_within_entry() {
            // A delete under way shares its memory with what is read, and a flip here would be in one of them alone.
            return false;
        }
        match flip {
            Flip::Key | Flip::Revision | Flip::Value => self.store.keys.flip(flip, choice),
            Flip::Session => self.sessions.flip(choice),
            Flip::Lock => self.locks.flip(choice),
            Flip::Time => {
                self.time_ms ^= 1 << 45;
                true
            }
        }
    }
}
