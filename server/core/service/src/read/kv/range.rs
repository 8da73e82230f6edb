//! Reads and counts any number of keys at one position of the history, in steps.
//!
//! A read with a [ranking](Range::ranking) lists the whole range, keeps only the best items after
//! each step, and reads their values last.

use std::mem;

use bytes::Bytes;
use engine::Reader;
use engine::tree::Hint;
use protocol::{ChangePosition, Filter, KeyRange, RangeReply, Scan};
use state::{ItemRef as StoredItem, Order, RevisionError};

use super::listing::Listing;
use super::top::Top;
use crate::api::kv::{Content, Item, Keys, List, Range};
use crate::read::page::Page;
use crate::read::range::{RangeEnd, walk_range};
use crate::read::{Count, STEP_COST_MAX, View};

/// A listing with at most this many bytes of keys and values is copied at once. A larger one is
/// copied after the state lock has been released.
const LOCKED_COPY_BYTES_MAX: usize = 16 << 10;

/// The number of items that a ranked read can consider in the time of one key lookup.
const OFFERS_PER_KEY: usize = 8;

/// The progress and the result of a [`Range`].
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct RangeRead {
    phase: Phase,
    pub(super) items: List<Item>,
    /// The keys that the last step has listed, if [`RangeRead::copy_listing`] must still add them.
    listing: Option<Box<Listing>>,
    /// The best items of a ranked read that are not yet in `items`.
    top: Option<Box<Top>>,
    /// The number of items from before the last step.
    old_items: usize,
    /// Whether further keys pass the filter.
    pub(super) more: bool,
    /// The number of items listed so far. Once the read is done, the number of selected keys.
    pub(super) count: u64,
    /// The estimated memory of `items` and `listing`.
    bytes: usize,
}

#[derive(Clone, PartialEq, Eq, Debug, Default)]
enum Phase {
    #[default]
    Start,
    /// The read is listing the items. The field holds the range of keys that remain to be listed.
    List(KeyRange),
    Count(Box<Count>),
    Done,
}

/// A range, and the position to read it at, which replaces the range's revision.
type Target<'a> = (&'a Range, ChangePosition);

impl RangeRead {
    pub(super) fn is_done(&self) -> bool {
        self.phase == Phase::Done && self.listing.is_none() && self.top.is_none()
    }

    /// Returns the estimated memory of the read.
    pub(super) fn bytes(&self) -> usize {
        self.bytes + self.top.as_ref().map_or(0, |top| top.bytes())
    }

    pub(super) fn has_listing(&self) -> bool {
        self.listing.is_some()
    }

    /// Adds the items of the last step's listing, and records them in the empty `page`.
    pub(super) fn copy_listing(&mut self, reader: &Reader, page: &mut Page) {
        let listing = self.listing.take().expect("the last step has left a listing");
        page.reserve(listing.bytes());
        listing.copy(reader, page, &mut self.items);
    }

    /// Returns the items that the last step added.
    pub(super) fn new_items(&mut self) -> &mut [Item] {
        &mut self.items[self.old_items..]
    }

    /// Continues the read until it is done, or `page` has reached its size or cost limit.
    pub(super) fn advance(
        &mut self,
        target @ (_, at): Target<'_>,
        view: &View<'_>,
        page: &mut Page,
    ) -> Result<(), RevisionError> {
        assert!(self.listing.is_none(), "a listing is copied before the next step");
        self.offer_items(page);
        self.old_items = self.items.len();
        if self.is_done() || page.cost > STEP_COST_MAX {
            return Ok(());
        }
        view.state.readable(at.revision)?;
        if self.phase == Phase::Start {
            self.phase = self.start(target, view, page);
        }
        if let Phase::List(rest) = &self.phase {
            self.phase = self.list(rest.clone(), target, view, page);
        }
        if let Phase::Count(count) = &mut self.phase
            && let Some(count) = count.advance(view.state, &mut page.cost)?
        {
            (self.count, self.phase) = (count, Phase::Done);
        }
        if self.top.is_some() && self.listing.is_none() && !page.lacks_values() {
            self.offer_items(page);
            if self.phase == Phase::Done {
                self.take_top(target, view, page);
            }
        }
        Ok(())
    }

    /// Moves the items that a ranked read has listed to its selection.
    fn offer_items(&mut self, page: &mut Page) {
        let Some(top) = self.top.as_mut().filter(|top| !top.is_complete) else { return };
        page.cost += self.items.len() / OFFERS_PER_KEY;
        for item in mem::take(&mut self.items) {
            top.offer(&item);
        }
        page.truncate(0);
        (self.bytes, self.old_items) = (0, 0);
    }

    /// Adds the selected items of a ranked read with their values, as many as fit in `page`.
    fn take_top(&mut self, (range, at): Target<'_>, view: &View<'_>, page: &mut Page) {
        let Some(top) = &mut self.top else { return };
        (top.is_complete, self.more) = (true, top.has_more);
        let has_values = top.compares_values() || range.content == Content::Keys;
        page.allow(u64::MAX);
        while let Some(first) = top.first() {
            if page.cost > STEP_COST_MAX {
                return;
            }
            let mut loaded = None;
            if !has_values {
                let stored = item_at(view, &first.key, at, &mut page.cost);
                let stored = stored.expect("the key was listed at `at`");
                let Some(value) = view.add_item(&first.key, &stored, false, page) else { return };
                self.bytes += stored.value_bytes as usize;
                loaded = Some(value);
            }
            let mut item = top.pop_first().expect("there is a first item");
            page.cost += 1;
            self.bytes += size_of::<Item>() + item.key.len() + item.value.len();
            item.value = loaded.unwrap_or(item.value);
            self.items.push(item);
        }
        self.top = None;
    }

    fn start(&mut self, (range, at): Target<'_>, view: &View<'_>, page: &mut Page) -> Phase {
        let Range { keys, content, filter, .. } = range;
        let key = match keys {
            Keys::One(key) => key,
            Keys::Range(_) if *content == Content::Count => return start_count((range, at)),
            Keys::Range(keys) => {
                let ranking = range.ranking.filter(|_| range.limit > 0);
                self.top = ranking.map(|ranking| Box::new(Top::new(ranking, range.limit)));
                return Phase::List(keys.clone());
            }
        };
        let item = item_at(view, key, at, &mut page.cost);
        self.count = item.is_some().into();
        let is_wanted = |item: &StoredItem<'_>| {
            *content != Content::Count && filter.contains(item.create_revision, item.mod_revision)
        };
        if let Some(item) = item.filter(is_wanted) {
            let keys_only = *content == Content::Keys;
            let Some(value) = view.add_item(key, &item, keys_only, page) else {
                return Phase::Start;
            };
            let value_bytes = if keys_only { 0 } else { item.value_bytes as usize };
            self.bytes += size_of::<Item>() + key.len() + value_bytes;
            self.items.push(view.kv_item(key.clone(), &item, value));
        }
        Phase::Done
    }

    /// Lists the items in `rest` until the range's limit is reached or `page` is exhausted.
    fn list(
        &mut self,
        rest: KeyRange,
        target @ (range, at): Target<'_>,
        view: &View<'_>,
        page: &mut Page,
    ) -> Phase {
        let Range { order, filter, limit, content, is_paged, .. } = *range;
        let keys_only =
            self.top.as_ref().map_or(content == Content::Keys, |top| !top.compares_values());
        let scan = Scan { order, filter, keys_only, ..Scan::new(rest) };
        let limit = if limit == 0 || self.top.is_some() { u64::MAX } else { limit };
        page.allow(limit - self.count);
        let (mut listing, mut cost) = (Listing::new(limit - self.count), page.cost);
        let end = walk_range(view.state, &scan, at, &mut cost, |key, item| {
            let value_bytes = if keys_only { 0 } else { item.value_bytes as usize };
            let fits = listing.has_room() && page.try_add(RangeReply::item_bytes(key, value_bytes));
            if fits {
                listing.push(key, &item, view.state.lease_id(item.end), keys_only);
            }
            fits
        });
        page.cost = cost;
        self.count += listing.len() as u64;
        self.bytes += listing.len() * size_of::<Item>() + listing.bytes();
        let after = |key: &[u8]| Phase::List(scan.after_page(0, key).range);
        let phase = match (end, listing.last_key()) {
            (RangeEnd::Exhausted, _) if filter == Filter::default() => Phase::Done,
            (RangeEnd::Exhausted, _) => start_count(target),
            (RangeEnd::CostLimit(key), _) => after(&key),
            (RangeEnd::Full, _) if self.count == limit || is_paged && self.count > 0 => {
                self.more = true;
                start_count(target)
            }
            (RangeEnd::Full, Some(last)) => after(last),
            (RangeEnd::Full, None) => Phase::List(scan.range),
        };
        if listing.bytes() <= LOCKED_COPY_BYTES_MAX {
            listing.copy(view.reader, page, &mut self.items);
        } else {
            self.listing = Some(Box::new(listing));
        }
        phase
    }
}

impl View<'_> {
    /// Builds the item of a key-value result.
    pub(in crate::read) fn kv_item(&self, key: Bytes, item: &StoredItem<'_>, value: Bytes) -> Item {
        let StoredItem { create_revision, mod_revision, version, end, .. } = *item;
        Item { key, value, create_revision, mod_revision, version, lease: self.state.lease_id(end) }
    }
}

/// Returns the item of one key at a position of the history, and adds the work to `cost`.
fn item_at<'a>(
    view: &View<'a>,
    key: &Bytes,
    at: ChangePosition,
    cost: &mut usize,
) -> Option<StoredItem<'a>> {
    let (item, visited) = if at.changes == 0 {
        view.state.get_with_cost(key, Hint::NONE, at.revision)
    } else {
        let KeyRange { start, end } = &KeyRange::key(key.clone());
        let scanned = view.state.scan_at((start, end.as_deref()), Order::Ascending, at).next();
        scanned.map_or((None, 0), |it| (it.item, it.cost))
    };
    *cost += visited.max(1);
    item
}

fn start_count((range, at): Target<'_>) -> Phase {
    if !range.is_counted {
        return Phase::Done;
    }
    Phase::Count(Box::new(Count::new(range.keys.to_range(), at)))
}
