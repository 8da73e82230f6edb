//! Faulty entries: entries that are present in the log but unreadable.
//!
//! They count as present in elections and in the last index. The node acknowledges nothing from the
//! first faulty entry on. The node also avoids campaigning, because as leader it could neither send
//! nor skip that entry. Index and term identify an entry permanently, so any member that has the
//! entry can supply the repair.

use crate::LogIndex;

/// A set of unreadable log entries, as sorted inclusive index ranges.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Default)]
pub(crate) struct Faulty {
    ranges: Vec<(LogIndex, LogIndex)>,
}

impl Faulty {
    pub(crate) fn is_empty(&self) -> bool {
        self.ranges.is_empty()
    }

    pub(crate) fn first(&self) -> Option<LogIndex> {
        self.ranges.first().map(|range| range.0)
    }

    pub(in crate::core) fn ranges(&self) -> impl Iterator<Item = (LogIndex, LogIndex)> + '_ {
        self.ranges.iter().copied()
    }

    /// The ranges of unreadable entries, clipped to `first..=last`.
    pub(crate) fn within(&self, first: LogIndex, last: LogIndex) -> Vec<(LogIndex, LogIndex)> {
        let cut = self.ranges().map(|range| (range.0.max(first), range.1.min(last)));
        cut.filter(|range| range.0 <= range.1).collect()
    }

    pub(in crate::core) fn remove(&mut self, first: LogIndex, last: LogIndex) {
        let around = |range: (LogIndex, LogIndex)| {
            let before = (range.0 < first).then(|| (range.0, range.1.min(first.prev())));
            let after = (last < range.1).then(|| (range.0.max(last.next()), range.1));
            [before, after]
        };
        self.ranges = self.ranges().flat_map(around).flatten().collect();
    }

    pub(super) fn truncate(&mut self, from: LogIndex) {
        self.remove(from, LogIndex(u64::MAX - 1));
    }

    pub(super) fn assert_invariants(&self) {
        debug_assert!(self.ranges.iter().all(|range| range.0 <= range.1));
        debug_assert!(self.ranges.is_sorted_by(|a, b| a.1 < b.0));
    }
}

impl FromIterator<(LogIndex, LogIndex)> for Faulty {
    fn from_iter<I: IntoIterator<Item = (LogIndex, LogIndex)>>(ranges: I) -> Faulty {
        Faulty { ranges: ranges.into_iter().collect() }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Applies the same removals to a `Faulty` set and to a plain list of indices, and compares
        /// the results.
        #[test]
        fn ranges_match_a_list_of_indices(
            removals in prop::collection::vec((1_u64..30, 0_u64..8), 0..8),
            from in 1_u64..40,
            window in (1_u64..30, 0_u64..20),
        ) {
            let start = [(3, 7), (8, 8), (12, 25)].map(|(a, b)| (LogIndex(a), LogIndex(b)));
            let mut faulty = Faulty::from_iter(start);
            let mut plain: Vec<u64> = (3..=8).chain(12..=25).collect();
            for (first, more) in removals {
                faulty.remove(LogIndex(first), LogIndex(first + more));
                plain.retain(|index| !(first..=first + more).contains(index));
            }
            faulty.truncate(LogIndex(from));
            plain.retain(|index| *index < from);
            let listed = |ranges: Vec<(LogIndex, LogIndex)>| -> Vec<u64> {
                ranges.into_iter().flat_map(|(a, b)| a.0..=b.0).collect()
            };
            prop_assert_eq!(listed(faulty.ranges().collect()), plain.clone());
            prop_assert_eq!(faulty.first().map(|index| index.0), plain.first().copied());
            let (first, last) = (window.0, window.0 + window.1);
            plain.retain(|index| (first..=last).contains(index));
            prop_assert_eq!(listed(faulty.within(LogIndex(first), LogIndex(last))), plain);
        }
    }
}
