//! The parts of a simulated file that have no blocks.

use std::ops::Range;

/// Disjoint ranges of bytes.
#[derive(Clone, Debug, Default)]
pub(super) struct Holes(Vec<Range<u64>>);

impl Holes {
    /// Requires: `range` overlaps no hole.
    pub(super) fn add(&mut self, range: Range<u64>) {
        self.0.push(range);
    }

    pub(super) fn fill(&mut self, range: &Range<u64>) {
        let rests = self.0.iter().flat_map(|hole| {
            [hole.start..hole.end.min(range.start), hole.start.max(range.end)..hole.end]
        });
        self.0 = rests.filter(|rest| !rest.is_empty()).collect();
    }

    pub(super) fn bytes_within(&self, range: &Range<u64>) -> u64 {
        let overlap =
            |hole: &Range<u64>| hole.end.min(range.end).saturating_sub(hole.start.max(range.start));
        self.0.iter().map(overlap).sum()
    }
}
