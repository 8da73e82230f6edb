//! Reads and counts any number of keys at one position of the history, in steps.

use bytes::Bytes;
use protocol::{ChangePosition, Filter, KeyRange, RangeReply, Scan};
use state::{ItemRef as StoredItem, Order, RevisionError};

use crate::kv::{Content, Item, Keys, Range};
use crate::read::count::Counter;
use crate::read::{Page, ScanEnd, View, scan_step};

/// Accumulates the page, scan cost and estimated memory of the range reads that run during one
/// acquisition of the state's read lock.
pub(super) struct Step {
    pub(super) page: Page,
    /// The number of versions, changes and keys visited.
    pub(super) cost: usize,
    /// The estimated memory of the items added to the page, in bytes.
    pub(super) bytes: usize,
}

/// A [`Range`] that is being evaluated.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct RangeRead {
    range: Range,
    at: ChangePosition,
    phase: Phase,
    items: Vec<Item>,
    more: bool,
    /// The number of items listed so far. Once the read is done, the number of selected keys.
    count: u64,
}

#[derive(Clone, PartialEq, Eq, Debug)]
enum Phase {
    Start,
    /// The read is listing the items. The field holds the range of keys that remain to be listed.
    List(KeyRange),
    Count(Box<Counter>),
    Done,
}

impl Step {
    pub(super) fn new() -> Step {
        Step { page: Page::new(0), cost: 0, bytes: 0 }
    }

    /// Adds an item to the page, or returns `None` if the page is full. A value that is not in
    /// memory stays empty, and the page records that it must be fetched.
    fn add(
        &mut self,
        view: &View<'_>,
        key: &[u8],
        item: &StoredItem<'_>,
        content: Content,
    ) -> Option<Item> {
        let has_value = content == Content::Values;
        let value_bytes = if has_value { item.value_bytes as usize } else { 0 };
        if !self.page.try_add(RangeReply::item_bytes(key, value_bytes)) {
            return None;
        }
        self.bytes += size_of::<Item>() + key.len() + value_bytes;
        let protocol::Item { value, create_revision, mod_revision, version, .. } = if has_value {
            view.add_item(key, item, &mut self.page)
        } else {
            View::add_item_without_value(item, &mut self.page)
        };
        let (key, lease) = (Bytes::copy_from_slice(key), view.state.lease_id(item.end));
        Some(Item { key, value, create_revision, mod_revision, version, lease })
    }
}

impl RangeRead {
    /// Creates a read of `range` at the position `at`, which replaces the range's revision.
    pub(super) fn new(range: Range, at: ChangePosition) -> RangeRead {
        RangeRead { range, at, phase: Phase::Start, items: Vec::new(), more: false, count: 0 }
    }

    /// Returns the oldest revision that the read needs.
    pub(super) fn revision(&self) -> u64 {
        self.at.revision
    }

    /// Returns whether the client is likely to request the remaining keys at the same revision.
    pub(super) fn expects_next_page(&self) -> bool {
        self.more && (self.range.is_paged || self.range.revision != 0)
    }

    pub(super) fn is_done(&self) -> bool {
        self.phase == Phase::Done
    }

    pub(super) fn items_mut(&mut self) -> &mut Vec<Item> {
        &mut self.items
    }

    /// Returns the items, whether more keys pass the filter, and the count.
    pub(super) fn finish(self) -> (Vec<Item>, bool, u64) {
        (self.items, self.more, self.count)
    }

    /// Continues the read until it is done or `step` is exhausted. Returns whether it is done.
    pub(super) fn advance(
        &mut self,
        view: &View<'_>,
        step: &mut Step,
    ) -> Result<bool, RevisionError> {
        if self.is_done() {
            return Ok(true);
        }
        view.state.readable(self.at.revision)?;
        if self.phase == Phase::Start {
            self.phase = self.start(view, step);
        }
        if let Phase::List(rest) = &self.phase {
            self.phase = self.list(rest.clone(), view, step);
        }
        if let Phase::Count(counter) = &mut self.phase
            && let Some(count) = counter.advance(view.state, &mut step.cost)?
        {
            (self.count, self.phase) = (count, Phase::Done);
        }
        Ok(self.is_done())
    }

    fn start(&mut self, view: &View<'_>, step: &mut Step) -> Phase {
        let Range { keys, content, filter, .. } = &self.range;
        let key = match keys {
            Keys::One(key) => key,
            Keys::Range(_) if *content == Content::Count => return self.start_count(view),
            Keys::Range(range) => return Phase::List(range.clone()),
        };
        let item = if self.at.changes == 0 {
            view.state.get_at(key, self.at.revision)
        } else {
            let KeyRange { start, end } = &keys.to_range();
            view.state
                .scan_at((start, end.as_deref()), Order::Ascending, self.at)
                .find_map(|it| it.item)
        };
        step.cost += 1;
        self.count = item.is_some().into();
        let is_wanted = |item: &StoredItem<'_>| {
            *content != Content::Count && filter.contains(item.create_revision, item.mod_revision)
        };
        if let Some(item) = item.filter(is_wanted) {
            let Some(item) = step.add(view, key, &item, *content) else { return Phase::Start };
            self.items = vec![item];
        }
        Phase::Done
    }

    /// Lists the items in `rest` until the limit is reached or `step` is exhausted.
    fn list(&mut self, rest: KeyRange, view: &View<'_>, step: &mut Step) -> Phase {
        let Range { order, filter, limit, content, is_paged, .. } = self.range;
        let scan = Scan { order, filter, ..Scan::new(rest) };
        let (listed, mut cost) = (self.count, step.cost);
        let scan_end = scan_step(view.state, (&scan, self.at), &mut cost, |key, item| {
            self.more = limit != 0 && self.count == limit;
            let added = if self.more { None } else { step.add(view, key, &item, content) };
            let is_added = added.is_some();
            self.items.extend(added);
            self.count += u64::from(is_added);
            is_added
        });
        step.cost = cost;
        let after = |key: &[u8]| Phase::List(scan.after_page(0, key).range);
        match (scan_end, self.items.last()) {
            (ScanEnd::Exhausted, _) if filter == Filter::default() => Phase::Done,
            (ScanEnd::Exhausted, _) => self.start_count(view),
            (ScanEnd::CostLimit(key), _) => after(&key),
            (ScanEnd::Full, Some(_)) if self.more || is_paged => {
                self.more = true;
                self.start_count(view)
            }
            (ScanEnd::Full, Some(last)) if self.count > listed => after(&last.key),
            (ScanEnd::Full, _) => Phase::List(scan.range),
        }
    }

    fn start_count(&self, view: &View<'_>) -> Phase {
        if !self.range.is_counted {
            return Phase::Done;
        }
        Phase::Count(Box::new(Counter::new(view.state, self.range.keys.to_range(), self.at)))
    }
}
