//! The term-run index: looks up an entry's term without reading the entry.
//!
//! It has one element per distinct term in the log, usually fewer than ten. It serves `term(index)`
//! and the conflict hints of leader and follower, so finding the point where two logs agree takes
//! at most one round trip per distinct term.

use crate::{LogId, LogIndex, Term};

/// The terms of all log entries, run-length encoded. `start` is the entry just before the log's
/// first entry.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub(crate) struct TermRuns {
    /// The entry before the log's first entry. Its term is known, but its payload is purged.
    start: LogId,
    /// Each term in the log with the index of its first entry, in ascending order.
    runs: Vec<(Term, LogIndex)>,
    last: LogIndex,
}

impl TermRuns {
    pub(in crate::core) fn new(start: LogId) -> TermRuns {
        TermRuns { start, runs: Vec::new(), last: start.index }
    }

    pub(crate) fn start(&self) -> LogId {
        self.start
    }

    pub(crate) fn last_index(&self) -> LogIndex {
        self.last
    }

    pub(crate) fn last_id(&self) -> LogId {
        let term = self.runs.last().map_or(self.start.term, |run| run.0);
        LogId { term, index: self.last }
    }

    /// The term of the entry at `index`; `None` before `start` and after the last entry.
    pub(crate) fn term(&self, index: LogIndex) -> Option<Term> {
        if index == self.start.index {
            Some(self.start.term)
        } else if self.start.index < index && index <= self.last {
            Some(self.runs[self.runs_upto(index) - 1].0)
        } else {
            None
        }
    }

    pub(crate) fn contains(&self, id: LogId) -> bool {
        self.term(id.index) == Some(id.term)
    }

    /// Extends the log with entries of `term` up to and including `last`.
    pub(in crate::core) fn extend(&mut self, term: Term, last: LogIndex) {
        assert!(last > self.last);
        let newest = self.runs.last().map(|run| run.0);
        assert!(newest.unwrap_or(self.start.term) <= term);
        if newest != Some(term) {
            self.runs.push((term, self.last.next()));
        }
        self.last = last;
    }

    /// Removes the entries from `from` on.
    pub(super) fn truncate(&mut self, from: LogIndex) {
        assert!(from > self.start.index);
        self.runs.retain(|run| run.1 < from);
        self.last = self.last.min(from.prev());
    }

    /// Removes the entries up to and including `start`.
    pub(super) fn purge(&mut self, start: LogId) {
        assert!(self.contains(start));
        let run_continues = self.run_last(start.index) > start.index;
        self.runs.drain(..self.runs_upto(start.index) - usize::from(run_continues));
        if run_continues {
            self.runs[0].1 = start.index.next();
        }
        self.start = start;
    }

    /// Returns the first index in `first..=last` whose entry has a term other than `term`. The
    /// entry just before the log's first entry is compared too. Other indices outside the log are
    /// ignored.
    pub(super) fn conflict(&self, term: Term, first: LogIndex, last: LogIndex) -> Option<LogIndex> {
        let (mut next, last) = (first.max(self.start.index), last.min(self.last));
        while next <= last && self.term(next) == Some(term) {
            next = self.run_last(next).next();
        }
        (next <= last).then_some(next)
    }

    /// Finds the last entry at which this log may still agree with a log that contains `bound`.
    /// That entry's index is at most `bound.index`, and its term is at most `bound.term`. The
    /// result may be `start`, the entry just before the log's first entry.
    pub(crate) fn last_at_most(&self, bound: LogId) -> Option<LogId> {
        if self.start.index > bound.index || self.start.term > bound.term {
            return None;
        }
        let later = self.runs.partition_point(|run| run.0 <= bound.term);
        let end = self.runs.get(later).map_or(self.last, |next| next.1.prev());
        let index = end.min(bound.index);
        let term = self.term(index).expect("the index lies between the start and the last");
        Some(LogId { term, index })
    }

    /// Returns the last index that has the same term as the entry at `index`. Exception: for the
    /// entry just before the log's first entry (`start`), returns `index` itself.
    pub(super) fn run_last(&self, index: LogIndex) -> LogIndex {
        self.runs.get(self.runs_upto(index)).map_or(self.last, |next| next.1.prev())
    }

    /// How many runs of equal-term entries begin at or before `index`.
    fn runs_upto(&self, index: LogIndex) -> usize {
        self.runs.partition_point(|run| run.1 <= index)
    }

    pub(super) fn assert_invariants(&self) {
        assert!(self.start.index <= self.last);
        assert!(self.runs.is_empty() == (self.start.index == self.last));
        assert!(self.runs.first().is_none_or(|first| first.1 == self.start.index.next()));
        assert!(self.runs.last().is_none_or(|newest| newest.1 <= self.last));
        debug_assert!(self.runs.is_sorted_by(|a, b| a.0 < b.0 && a.1 < b.1));
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn id(term: u64, index: u64) -> LogId {
        LogId { term: Term(term), index: LogIndex(index) }
    }

    /// Builds the run-length encoded terms of a log that starts after `start` and has one entry per
    /// element of `terms`.
    fn build(start: LogId, terms: &[u64]) -> TermRuns {
        let mut runs = TermRuns::new(start);
        for &term in terms {
            runs.extend(Term(term), runs.last_index().next());
        }
        runs
    }

    /// Returns `start`, followed by the IDs of consecutive entries that have the given `terms`.
    fn listed(start: LogId, terms: &[u64]) -> Vec<LogId> {
        let entries = (start.index.0 + 1..).zip(terms).map(|(index, &term)| id(term, index));
        std::iter::once(start).chain(entries).collect()
    }

    fn log() -> impl Strategy<Value = (LogId, Vec<u64>)> {
        (0_u64..3, 0_u64..4, prop::collection::vec(0_u64..3, 0..12)).prop_map(
            |(term, index, steps)| {
                let terms = steps.iter().scan(term, |term, step| {
                    *term += step;
                    Some(*term)
                });
                (id(term, index), terms.collect())
            },
        )
    }

    proptest! {
        #[test]
        fn queries_match_a_plain_list(
            (start, terms) in log(), bound in (0_u64..12, 0_u64..18),
        ) {
            let (runs, list) = (build(start, &terms), listed(start, &terms));
            let bound = id(bound.0, bound.1);
            let of = |index| list.iter().find(|e| e.index == index).map(|e| e.term);
            prop_assert_eq!(runs.term(bound.index), of(bound.index));
            prop_assert_eq!(Some(&runs.last_id()), list.last());
            let at_most =
                list.iter().rev().find(|e| e.index <= bound.index && e.term <= bound.term);
            prop_assert_eq!(runs.last_at_most(bound), at_most.copied());
        }

        #[test]
        fn conflict_is_the_first_entry_of_another_term(
            (start, terms) in log(), term in 0_u64..12, first in 1_u64..18, more in 0_u64..6,
        ) {
            let (runs, list) = (build(start, &terms), listed(start, &terms));
            let (first, last) = (LogIndex(first), LogIndex(first + more));
            let naive = list
                .iter()
                .find(|e| first <= e.index && e.index <= last && e.term != Term(term));
            prop_assert_eq!(runs.conflict(Term(term), first, last), naive.map(|e| e.index));
        }

        #[test]
        fn truncated_and_purged_runs_equal_rebuilt_runs(
            (start, terms) in log(), cut in any::<prop::sample::Index>(),
        ) {
            let at = cut.index(terms.len() + 1);
            let list = listed(start, &terms);
            let mut truncated = build(start, &terms);
            truncated.truncate(list[at].index.next());
            prop_assert_eq!(truncated, build(start, &terms[..at]));
            let mut purged = build(start, &terms);
            purged.purge(list[at]);
            prop_assert_eq!(purged, build(list[at], &terms[at..]));
        }
    }
}
