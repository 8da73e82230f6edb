//! Fence keys: the lower and upper bound of a tree node's key range.

use super::key::Key;

/// The separators around a node: `low <= key < high`. `None` means unbounded.
#[derive(Clone, Copy)]
pub(super) struct Fences<'a> {
    pub(super) low: Option<&'a Key>,
    pub(super) high: Option<&'a Key>,
}

impl<'a> Fences<'a> {
    /// The key bounds (fences) of the root, which is unbounded.
    pub(super) const NONE: Fences<'static> = Fences { low: None, high: None };

    /// Returns the key bounds of child `at`. `self` holds the parent's bounds, and `separators` are
    /// the parent's separators.
    pub(super) fn of_child(self, separators: &'a [Key], at: usize) -> Fences<'a> {
        let low = at.checked_sub(1).map(|before| &separators[before]);
        Fences { low: low.or(self.low), high: separators.get(at).or(self.high) }
    }

    /// Returns the key bounds (fences) of the two halves of a node that is split at `separator`.
    pub(super) fn split(self, separator: &'a Key) -> (Fences<'a>, Fences<'a>) {
        (
            Fences { low: self.low, high: Some(separator) },
            Fences { low: Some(separator), high: self.high },
        )
    }

    /// Returns the length of the prefix that is common to all keys within these bounds. Returns
    /// `None` if a bound is missing, as at an edge of the tree.
    pub(super) fn shared_bytes(self) -> Option<usize> {
        Some(self.low?.shared_bytes(self.high?))
    }

    /// Returns whether a search for `key` reaches the node.
    pub(super) fn contain(self, key: &[u8]) -> bool {
        self.low.is_none_or(|low| low.as_slice() <= key)
            && self.high.is_none_or(|high| key < high.as_slice())
    }

    /// Returns whether the node is the last one on its level.
    pub(super) fn is_rightmost(self) -> bool {
        self.high.is_none()
    }
}
