//! A set of key or lock name ranges.

/// A union of ranges. Invariant after [`RangeSet::normalize`]: the ranges are sorted, and neither
/// touch nor overlap.
#[derive(Clone, Debug, Default)]
pub(super) struct RangeSet(Vec<Span>);

#[derive(Clone, PartialEq, Eq, Debug)]
struct Span {
    start: Box<[u8]>,
    /// The exclusive end; `None` is unbounded.
    end: Option<Box<[u8]>>,
}

impl RangeSet {
    pub(super) const NONE: RangeSet = RangeSet(Vec::new());

    /// Adds a range. An empty or inverted range is ignored.
    pub(super) fn add(&mut self, start: &[u8], end: Option<&[u8]>) {
        if end.is_none_or(|end| start < end) {
            self.0.push(Span { start: start.into(), end: end.map(Into::into) });
        }
    }

    /// Sorts the ranges and merges those that touch or overlap.
    pub(super) fn normalize(&mut self) {
        self.0.sort_unstable_by(|a, b| a.start.cmp(&b.start));
        self.0.dedup_by(|next, span| {
            let Some(end) = &span.end else { return true };
            if next.start > *end {
                return false;
            }
            if next.end.as_ref().is_none_or(|next| next > end) {
                span.end = next.end.take();
            }
            true
        });
        debug_assert!(self.0.is_sorted_by(|a, b| a.end.as_ref().is_some_and(|end| *end < b.start)));
    }

    /// Removes the names from `end` on.
    pub(super) fn truncate(&mut self, end: &[u8]) {
        self.0.retain(|span| *span.start < *end);
        if let Some(last) =
            self.0.last_mut().filter(|it| it.end.as_deref().is_none_or(|it| it > end))
        {
            last.end = Some(end.into());
        }
    }

    /// Returns whether a range contains `name`.
    pub(super) fn contains(&self, name: &[u8]) -> bool {
        self.from(name).is_some_and(|span| span.end.as_deref().is_none_or(|end| name < end))
    }

    /// Returns whether the set contains every name in `start..end`. An empty range is treated as
    /// the single name `start`.
    pub(super) fn contains_range(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        if end.is_some_and(|end| end <= start) {
            return self.contains(start);
        }
        self.from(start).is_some_and(|span| match (span.end.as_deref(), end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(last), Some(end)) => start < last && end <= last,
        })
    }

    /// Iterates over the start and the end of each range.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Option<&[u8]>)> {
        self.0.iter().map(|span| (&*span.start, span.end.as_deref()))
    }

    /// Returns the end of the bounded range that contains `name`.
    pub(super) fn end_of(&self, name: &[u8]) -> Option<&[u8]> {
        self.from(name)?.end.as_deref().filter(|end| name < *end)
    }

    /// Returns the last range that starts at or before `name`.
    fn from(&self, name: &[u8]) -> Option<&Span> {
        let after = self.0.partition_point(|span| *span.start <= *name);
        self.0.get(after.checked_sub(1)?)
    }
}
