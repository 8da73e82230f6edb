//! Tracks the size and the cost of a reply, and the values that it needs from disk.

use engine::{Pin, Reader, ValueRequest};
use protocol::RangeReply;

/// Extra bytes that reading one value may load, because the disk reads whole blocks.
const READ_OVERHEAD_BYTES: usize = 8 << 10;
/// A page of query results is full once it needs this many values from disk.
pub(super) const READS_MAX: usize = 1_024;

/// The space used by a reply under construction.
#[derive(Debug)]
pub(super) struct Page {
    /// Number of entries (keys, versions, events or locks) that may still be added to the reply.
    entries_left: u64,
    entries: usize,
    bytes: usize,
    /// Number of key versions (`Item`s) in the reply so far. A watch event can have two: the new
    /// and the previous version.
    items: usize,
    missing: Vec<Missing>,
    /// The work done for the page, counted in visited versions, changes and skipped keys.
    pub(super) cost: usize,
}

/// The contents of a page that a later step continues.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(super) struct PageSize {
    entries: usize,
    bytes: usize,
    items: usize,
}

impl PageSize {
    pub(super) fn bytes(self) -> usize {
        self.bytes
    }
}

/// A value that must be read from disk.
#[derive(Debug)]
struct Missing {
    /// Zero-based index of the reply item that needs the value.
    item: usize,
    request: ValueRequest,
}

impl Page {
    /// Creates an empty page of at most `limit` entries; 0 means that only the size limit applies.
    pub(super) fn new(limit: u32) -> Page {
        let mut page =
            Page { entries_left: 0, entries: 0, bytes: 0, items: 0, missing: Vec::new(), cost: 0 };
        page.limit(limit);
        page
    }

    /// Continues a page of an earlier step, with new limits on the disk reads and the cost.
    pub(super) fn continuing(PageSize { entries, bytes, items }: PageSize) -> Page {
        Page { entries, bytes, items, ..Page::new(0) }
    }

    pub(super) fn size(&self) -> PageSize {
        PageSize { entries: self.entries, bytes: self.bytes, items: self.items }
    }

    /// Allows at most `limit` further entries; 0 means that only the size limit applies.
    pub(super) fn limit(&mut self, limit: u32) {
        self.allow(if limit == 0 { u64::MAX } else { limit.into() });
    }

    /// Allows at most `entries` further entries, which may be none.
    pub(super) fn allow(&mut self, entries: u64) {
        self.entries_left = entries;
    }

    /// Reserves `bytes` of the reply's size limit for its fixed parts, which are not added with
    /// `try_add`.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Adds an entry of `bytes` bytes if it fits, and returns whether it did. The first entry
    /// always fits.
    pub(super) fn try_add(&mut self, bytes: usize) -> bool {
        let has_room = self.entries_left > 0
            && self.may_read_more()
            && RangeReply::has_room(self.entries, self.bytes, bytes);
        if has_room {
            self.entries_left -= 1;
            self.entries += 1;
            self.bytes += bytes;
        }
        has_room
    }

    /// Returns whether the page may need another value from disk.
    pub(super) fn may_read_more(&self) -> bool {
        self.missing.len() < READS_MAX
    }

    /// Returns whether the page has no entries.
    pub(super) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// Records that one more `Item` was added to the reply. `missing` is the disk read for the
    /// item's value, if the value is not in memory.
    pub(super) fn record_item(&mut self, missing: Option<ValueRequest>) {
        self.missing.extend(missing.map(|request| Missing { item: self.items, request }));
        self.items += 1;
    }

    /// Discards all but the first `items` recorded key versions (`Item`s), together with their
    /// pending disk reads.
    pub(super) fn truncate(&mut self, items: usize) {
        self.items = items;
        self.missing.truncate(self.missing.partition_point(|missing| missing.item < items));
    }

    /// Returns whether a recorded item's value must be read from disk.
    pub(super) fn lacks_values(&self) -> bool {
        !self.missing.is_empty()
    }

    /// Returns the values that must be read from disk, if there are any.
    ///
    /// Requires: the state is still locked. Otherwise the values' log files could be reused before
    /// this method pins them.
    pub(super) fn into_missing(self, reader: &Reader) -> Option<MissingValues> {
        self.into_missing_with(|| reader.pin())
    }

    /// Like [`Page::into_missing`], with a pin that was taken while the state was locked.
    pub(super) fn into_missing_with(self, pin: impl FnOnce() -> Pin) -> Option<MissingValues> {
        if self.missing.is_empty() {
            return None;
        }
        let (item_indexes, requests): (Vec<usize>, Vec<ValueRequest>) =
            self.missing.into_iter().map(|missing| (missing.item, missing.request)).unzip();
        // `self.bytes` covers all keys and values; add the overhead of the disk reads.
        let bytes = self.bytes + requests.len() * READ_OVERHEAD_BYTES;
        let requests = Some((requests, pin()));
        Some(MissingValues { item_indexes, bytes, requests })
    }
}

/// The values of one page that must be read from disk.
#[derive(Debug)]
pub(super) struct MissingValues {
    /// Indexes of the page's items whose values are missing, in ascending order.
    pub(super) item_indexes: Vec<usize>,
    /// The estimated peak memory of the page, including the disk blocks around the values.
    pub(super) bytes: usize,
    /// The pending disk reads, and a pin that prevents reuse of the values' log files.
    pub(super) requests: Option<(Vec<ValueRequest>, Pin)>,
}
