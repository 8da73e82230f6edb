//! The range reader: lists the keys of a range at one position of the history, a page at a time.

use bytes::Bytes;
use protocol::{ChangePosition, RangeItem, RangeReply, Response, Scan};
use state::{CompactKey, ItemRef as StoredItem, Order, RevisionError, ScannedKey, State};

use super::page::Page;
use super::{Query, Reply, STEP_COST_MAX, Step, Usage, View, item_ref, to_item};
use crate::api::sink::ReplySink;

/// Why a walk over a range stopped.
#[derive(PartialEq, Eq)]
pub(super) enum RangeEnd {
    /// The walk reached the end of the range.
    Exhausted,
    /// The callback declined a key, for example because the page is full.
    Full,
    /// The walk stopped after this key, because it had done the maximum work allowed while holding
    /// the state lock.
    CostLimit(Vec<u8>),
}

impl View<'_> {
    /// Adds the keys that match `scan` to `page` while they fit, and passes each to `emit` with its
    /// [loaded](View::load) value. The page's limit and `at` replace those of `scan`.
    #[inline]
    pub(super) fn read_range(
        &self,
        scan: &Scan,
        at: ChangePosition,
        page: &mut Page,
        mut emit: impl FnMut(&[u8], &StoredItem<'_>, Bytes),
    ) -> RangeEnd {
        let mut cost = page.cost;
        let end = walk_range(self.state, scan, at, &mut cost, |key, item| {
            let value = self.add_item(key, &item, scan.keys_only, page);
            value.map(|value| emit(key, &item, value)).is_some()
        });
        page.cost = cost;
        end
    }

    /// Adds one key to `page`, and returns its [loaded](View::load) value, or `None` if the page is
    /// full.
    #[inline]
    pub(super) fn add_item(
        &self,
        key: &[u8],
        item: &StoredItem<'_>,
        keys_only: bool,
        page: &mut Page,
    ) -> Option<Bytes> {
        let value_bytes = if keys_only { 0 } else { item.value_bytes as usize };
        let fits = page.try_add(RangeReply::item_bytes(key, value_bytes));
        fits.then(|| self.load(key, item, keys_only, page))
    }

    /// Like [`View::read_range`], but returns the items in the native format.
    pub(super) fn read_items(
        &self,
        scan: &Scan,
        at: ChangePosition,
        page: &mut Page,
    ) -> (Vec<RangeItem>, RangeEnd) {
        let mut items = Vec::new();
        let end = self.read_range(scan, at, page, |key, item, value| {
            items.push(RangeItem { key: Bytes::copy_from_slice(key), item: to_item(item, value) });
        });
        (items, end)
    }

    /// Reads one page of a native scan. Keys without values are written directly to `sink`.
    pub(super) fn scan(
        &self,
        request_id: u64,
        scan: &Scan,
        sink: &mut impl ReplySink,
        usage: &mut Usage,
    ) -> Result<Step<Reply>, RevisionError> {
        let revision = self.state.readable(scan.revision)?;
        let (at, mut page) = (revision.into(), Page::new(scan.limit));
        // A client continues after a page's last key, so an empty page cannot report more keys.
        let rest = |end: &RangeEnd, page: &Page| match end {
            RangeEnd::CostLimit(key) if page.is_empty() => Some(scan.after_page(revision, key)),
            RangeEnd::CostLimit(_) | RangeEnd::Exhausted | RangeEnd::Full => None,
        };
        if scan.keys_only {
            let mut unread = None;
            sink.keys(request_id, revision, |emit| {
                let end =
                    self.read_range(scan, at, &mut page, |key, it, _| emit(key, item_ref(it, &[])));
                unread = rest(&end, &page);
                unread.is_none().then_some(end != RangeEnd::Exhausted)
            });
            usage.spend(page.cost);
            return Ok(unread
                .map(Query::Scan)
                .map_or(Step::Done(Reply::Written), Step::Unfinished));
        }
        let (items, end) = self.read_items(scan, at, &mut page);
        usage.spend(page.cost);
        if let Some(unread) = rest(&end, &page) {
            return Ok(Step::Unfinished(Query::Scan(unread)));
        }
        let more = end != RangeEnd::Exhausted;
        Ok(self.finish(page, Response::Range { revision, items, more }).map(Reply::of))
    }
}

/// Passes each key that matches `scan` to `take`, until the range ends, `take` returns false or the
/// limit on work under one state lock is reached. `cost` counts that work, and accumulates across
/// the scans that share the limit.
pub(super) fn walk_range(
    state: &State,
    scan: &Scan,
    at: ChangePosition,
    cost: &mut usize,
    mut take: impl FnMut(&[u8], StoredItem<'_>) -> bool,
) -> RangeEnd {
    let order = match scan.order {
        protocol::Order::Ascending => Order::Ascending,
        protocol::Order::Descending => Order::Descending,
    };
    let range = (&scan.range.start[..], scan.range.end.as_deref());
    let mut last = None;
    for ScannedKey { key, item, cost: key_cost } in state.scan_at(range, order, at) {
        if *cost > STEP_COST_MAX
            && let Some(last) = last
        {
            return RangeEnd::CostLimit(CompactKey::to_vec(last));
        }
        let matches_filter =
            |item: &StoredItem<'_>| scan.filter.contains(item.create_revision, item.mod_revision);
        match item.filter(matches_filter) {
            Some(item) if !take(&key.bytes(), item) => return RangeEnd::Full,
            Some(_) => *cost += key_cost,
            None => *cost += key_cost.max(1),
        }
        last = Some(key);
    }
    RangeEnd::Exhausted
}
