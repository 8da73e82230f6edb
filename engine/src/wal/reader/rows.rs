//! The entry index: where each payload is in its segment, and its checksum.
//!
//! An entry takes 12 bytes, in pages of 1,024 consecutive indices. Above the budget, a clock evicts
//! pages that no read has used since its last round.
//!
//! Invariant: the `spans` ascend without overlap, and each known row is in the span of its segment.

use std::collections::BTreeMap;
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::disk::page_cache::SegmentId;

const PAGE_ROWS: u64 = 1024;
const PAGE_BYTES: u64 = PAGE_ROWS * size_of::<Row>() as u64;
/// An iterator needs the row before its next entry, and its last batch can span several pages.
const PAGES_MIN: u64 = 4;

/// The place of one payload. The default stands for an unknown entry, because a segment starts with
/// its header.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(super) struct Row {
    pub(super) offset: u32,
    pub(super) bytes: u32,
    pub(super) checksum: u32,
}

/// A segment from which entries are read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Source {
    pub(super) segment: SegmentId,
    /// Whether the segment receives no more writes.
    pub(super) is_sealed: bool,
}

pub(super) struct Rows {
    /// The key is an entry's index divided by [`PAGE_ROWS`].
    pages: BTreeMap<u64, Page>,
    pages_max: u64,
    /// The key from which the clock looks for a page to evict.
    hand: u64,
    spans: Vec<Span>,
}

struct Page {
    rows: Box<[Row]>,
    is_used: AtomicBool,
}

/// The lowest and the highest known index in a segment.
struct Span {
    first: u64,
    last: u64,
    source: Source,
}

impl Row {
    pub(super) fn offsets(self) -> Range<u64> {
        u64::from(self.offset)..u64::from(self.offset) + u64::from(self.bytes)
    }

    fn is_known(self) -> bool {
        self.offset != 0
    }
}

impl Rows {
    pub(super) fn new(bytes_max: u64) -> Rows {
        let pages_max = (bytes_max / PAGE_BYTES).max(PAGES_MIN);
        Rows { pages: BTreeMap::new(), pages_max, hand: 0, spans: Vec::new() }
    }

    /// Returns how many consecutive entries fit, wherever they start within a page.
    pub(super) fn capacity(&self) -> u64 {
        (self.pages_max - 1) * PAGE_ROWS
    }

    pub(super) fn get(&self, index: u64) -> Option<(Source, Row)> {
        let (source, mut rows) = self.range(index..=index)?;
        Some((source, rows.next()?))
    }

    /// Returns the rows of `indices`, up to the first that is unknown or in another segment.
    pub(super) fn range(
        &self,
        indices: RangeInclusive<u64>,
    ) -> Option<(Source, impl Iterator<Item = Row>)> {
        let first = *indices.start();
        let span = self.spans.get(self.spans.partition_point(|span| span.last < first))?;
        let last = span.last.min(*indices.end());
        let pages = (first / PAGE_ROWS..=last / PAGE_ROWS).map_while(move |key| {
            let page = self.pages.get(&key)?;
            // An unconditional store would move the cache line between the readers.
            if !page.is_used.load(Ordering::Relaxed) {
                page.is_used.store(true, Ordering::Relaxed);
            }
            let start = key * PAGE_ROWS;
            Some(&page.rows[row_of(first.max(start))..=row_of(last.min(start + PAGE_ROWS - 1))])
        });
        Some((span.source, pages.flatten().copied().take_while(|row| row.is_known())))
    }

    /// Adds the rows of entries in `source`.
    ///
    /// Requires: their indices ascend.
    pub(super) fn insert(&mut self, source: Source, rows: &[(u64, Row)]) {
        let Some(((first, _), (last, _))) = rows.first().zip(rows.last()) else { return };
        self.widen_span(source, *first, *last);
        for rows in rows.chunk_by(|a, b| a.0 / PAGE_ROWS == b.0 / PAGE_ROWS) {
            let page = self.page_mut(rows[0].0 / PAGE_ROWS);
            for (index, row) in rows {
                page.rows[row_of(*index)] = *row;
            }
        }
    }

    pub(super) fn forget_after(&mut self, last: u64) {
        self.pages.split_off(&(last / PAGE_ROWS + 1));
        if let Some(page) = self.pages.get_mut(&(last / PAGE_ROWS)) {
            page.rows[row_of(last) + 1..].fill(Row::default());
        }
        self.spans.retain(|span| span.first <= last);
        if let Some(span) = self.spans.last_mut() {
            span.last = span.last.min(last);
        }
    }

    /// Frees the pages and spans before `first`. Other rows before `first` stay.
    pub(super) fn free_before(&mut self, first: u64) {
        self.pages = self.pages.split_off(&(first / PAGE_ROWS));
        self.spans.retain(|span| span.last >= first);
    }

    fn widen_span(&mut self, source: Source, first: u64, last: u64) {
        if let Some(span) = self.spans.iter_mut().rfind(|it| it.source.segment == source.segment) {
            *span = Span { first: span.first.min(first), last: span.last.max(last), source };
        } else {
            let at = self.spans.partition_point(|span| span.last < first);
            self.spans[..at].iter_mut().for_each(|earlier| earlier.source.is_sealed = true);
            self.spans.insert(at, Span { first, last, source });
        }
    }

    fn page_mut(&mut self, key: u64) -> &mut Page {
        if self.pages.len() as u64 == self.pages_max && !self.pages.contains_key(&key) {
            self.evict();
        }
        self.pages.entry(key).or_insert_with(|| Page {
            rows: (0..PAGE_ROWS).map(|_| Row::default()).collect(),
            is_used: AtomicBool::new(false),
        })
    }

    fn evict(&mut self) {
        let mut clock = self.pages.range(self.hand..).chain(self.pages.iter().cycle());
        if let Some((&key, _)) = clock.find(|(_, it)| !it.is_used.swap(false, Ordering::Relaxed)) {
            self.pages.remove(&key);
            self.hand = key + 1;
        }
    }
}

fn row_of(index: u64) -> usize {
    (index % PAGE_ROWS) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn insert(rows: &mut Rows, slot: u32, indices: RangeInclusive<u64>) {
        let source = Source { segment: SegmentId { slot, salt: 1 }, is_sealed: false };
        let row = |index| Row { offset: u32::try_from(index).unwrap(), bytes: 1, checksum: slot };
        rows.insert(source, &indices.map(|index| (index, row(index))).collect::<Vec<_>>());
    }

    /// Returns the slot of the entry `first`, and how many rows one read can take from there.
    fn known(rows: &Rows, first: u64) -> Option<(u32, usize)> {
        let (source, row) = rows.get(first)?;
        assert_eq!((u64::from(row.offset), row.checksum), (first, source.segment.slot));
        Some((source.segment.slot, rows.range(first..=u64::MAX)?.1.count()))
    }

    #[test]
    fn range_ends_at_an_unknown_row_and_at_the_end_of_a_segment() {
        let mut rows = Rows::new(1 << 20);
        insert(&mut rows, 7, 2_501..=2_600);
        insert(&mut rows, 9, 1_000..=2_500);
        insert(&mut rows, 9, 10..=19);
        let found = [9, 10, 20, 1_000, 2_500, 2_501, 2_601].map(|index| known(&rows, index));
        let expected = [(9, 10), (9, 1_501), (9, 1), (7, 100)].map(Some);
        assert_eq!(found, [None, expected[0], None, expected[1], expected[2], expected[3], None]);
    }

    #[test]
    fn truncation_forgets_exactly_the_later_rows() {
        for last in [1_022, 1_023, 1_024, 1_500] {
            let mut rows = Rows::new(1 << 20);
            insert(&mut rows, 1, 1..=1_500);
            insert(&mut rows, 2, 1_501..=3_000);
            rows.forget_after(last);
            insert(&mut rows, 3, 2_900..=2_999);
            assert_eq!(known(&rows, last), Some((1, 1)));
            assert!((last + 1..2_900).all(|index| known(&rows, index).is_none()));
            assert_eq!(known(&rows, 2_900), Some((3, 100)));
        }
    }

    #[test]
    fn eviction_keeps_the_budget_and_a_page_in_use() {
        let mut rows = Rows::new(8 * PAGE_BYTES);
        insert(&mut rows, 1, 1..=8 * PAGE_ROWS);
        insert(&mut rows, 1, 1..=1);
        for key in 9..40 {
            insert(&mut rows, 1, key * PAGE_ROWS..=key * PAGE_ROWS);
            assert!(rows.get(7 * PAGE_ROWS).is_some(), "{key}");
            assert_eq!(rows.pages.len(), 8);
        }
        rows.free_before(39 * PAGE_ROWS);
        assert_eq!(rows.pages.len(), 1);
    }
}
