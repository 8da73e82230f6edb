//! A compact form of a log for the model checker: the terms of its entries, packed into one
//! integer.

use raft::LogId;
use raft::simulated::disk::Image;

/// The terms of a log's entries, four bits each, with the first entry in the lowest bits. The terms
/// are enough to identify a log, because payloads derive from term and index; see
/// `raft/tests/explore/member.rs`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default)]
pub(crate) struct Terms(u128);

impl Terms {
    /// The largest term that fits into the four bits of an entry.
    pub(crate) const TERM_MAX: u64 = 15;
    /// The largest number of four-bit entries that fit into a `u128`.
    pub(crate) const COUNT_MAX: usize = 32;

    pub(crate) fn of(image: &Image) -> Terms {
        assert!(image.entries.len() <= Terms::COUNT_MAX);
        assert!(image.entries.iter().all(|entry| entry.term.0 <= Terms::TERM_MAX));
        let terms = image.entries.iter().map(|entry| u128::from(entry.term.0));
        Terms(terms.enumerate().map(|(at, term)| term << (4 * at)).sum())
    }

    pub(crate) fn count(self) -> u32 {
        self.0.bit_width().div_ceil(4)
    }

    /// The first `count` entries.
    pub(crate) fn front(self, count: u32) -> Terms {
        let cut = u128::MAX.checked_shl(4 * count).unwrap_or(0);
        Terms(self.0 & !cut)
    }

    /// The longest common prefix of two logs.
    pub(crate) fn shared(self, other: Terms) -> Terms {
        self.front((self.0 ^ other.0).trailing_zeros() / 4)
    }

    pub(crate) fn begins_with(self, front: Terms) -> bool {
        self.shared(front) == front
    }

    /// The term of the last entry; 0 if there is none.
    pub(crate) fn last(self) -> u64 {
        self.count().checked_sub(1).map_or(0, |at| self.term(at))
    }

    /// Whether the log contains the entry. Index 0 is always contained.
    pub(crate) fn holds(self, id: LogId) -> bool {
        let at = u32::try_from(id.index.0).unwrap().checked_sub(1);
        at.is_none_or(|at| at < self.count() && self.term(at) == id.term.0)
    }

    /// Log Matching (paper, section 5.3): if both logs contain an entry, they agree on all earlier
    /// entries.
    pub(crate) fn matches(self, other: Terms) -> bool {
        let differ_from = self.shared(other).count();
        let both = self.count().min(other.count());
        (differ_from..both).all(|at| self.term(at) != other.term(at))
    }

    fn term(self, at: u32) -> u64 {
        u64::try_from(self.0 >> (4 * at) & 15).unwrap()
    }
}

impl std::fmt::Debug for Terms {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries((0..self.count()).map(|at| self.term(at))).finish()
    }
}
