//! Tracks the size of a reply, and fills in the values that must be read from disk.

#![expect(clippy::wildcard_enum_match_arm, reason = "few kinds of replies have items")]

use bytes::Bytes;
use engine::{Pin, ReadError, Reader, ValueRequest};
use protocol::{Error, ErrorCode, Item, OperationResult, RangeItem, RangeReply, Response};

use super::{QueryStep, results_unavailable};

/// Extra bytes that reading one value may load, because the disk reads whole blocks.
const READ_OVERHEAD_BYTES: usize = 8 << 10;
/// A page of query results is full once it needs this many values from disk.
const READS_MAX: usize = 1_024;

/// The space used by a reply under construction.
#[derive(Debug)]
pub(super) struct Page {
    /// Number of entries (keys, versions, events or locks) that may still be added to the reply.
    entries_left: u32,
    entries: usize,
    bytes: usize,
    /// Number of key versions (`Item`s) in the reply so far. A watch event can have two: the new
    /// and the previous version.
    items: usize,
    missing: Vec<Missing>,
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
            Page { entries_left: 0, entries: 0, bytes: 0, items: 0, missing: Vec::new() };
        page.limit(limit);
        page
    }

    /// Allows at most `limit` further entries; 0 means that only the size limit applies.
    pub(super) fn limit(&mut self, limit: u32) {
        self.entries_left = if limit == 0 { u32::MAX } else { limit };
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
            && self.missing.len() < READS_MAX
            && RangeReply::has_room(self.entries, self.bytes, bytes);
        if has_room {
            self.entries_left -= 1;
            self.entries += 1;
            self.bytes += bytes;
        }
        has_room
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

    /// Returns the number of key versions (`Item`s) recorded for the reply so far.
    pub(super) fn items(&self) -> usize {
        self.items
    }

    /// Discards all but the first `items` recorded key versions (`Item`s), together with their
    /// pending disk reads.
    pub(super) fn truncate(&mut self, items: usize) {
        self.items = items;
        self.missing.truncate(self.missing.partition_point(|missing| missing.item < items));
    }

    /// Returns `reply`, or a fetch if values must be read from disk. `reply` must contain the
    /// recorded items in order.
    ///
    /// Requires: the state is still locked. Otherwise the values' log files could be reused before
    /// this method pins them.
    pub(super) fn finish(self, reply: Response, reader: &Reader) -> QueryStep {
        match self.into_missing(reader) {
            None => QueryStep::Found(reply),
            Some(missing) => QueryStep::Lacks(Fetch { reply, missing }),
        }
    }

    /// Returns whether a recorded item's value must be read from disk.
    pub(super) fn lacks_values(&self) -> bool {
        !self.missing.is_empty()
    }

    /// Returns the values that must be read from disk, if there are any.
    ///
    /// Requires: the state is still locked; see [`Page::finish`].
    pub(super) fn into_missing(self, reader: &Reader) -> Option<MissingValues> {
        if self.missing.is_empty() {
            return None;
        }
        let (item_indexes, requests): (Vec<usize>, Vec<ValueRequest>) =
            self.missing.into_iter().map(|missing| (missing.item, missing.request)).unzip();
        // `self.bytes` covers all keys and values; add the overhead of the disk reads.
        let bytes = self.bytes + requests.len() * READ_OVERHEAD_BYTES;
        let requests = Some((requests, reader.pin()));
        Some(MissingValues { item_indexes, items: self.items, bytes, requests })
    }
}

/// The values of one page that must be read from disk.
#[derive(Debug)]
pub(crate) struct MissingValues {
    /// Indexes of the page's items whose values are missing.
    item_indexes: Vec<usize>,
    /// The number of items in the page.
    items: usize,
    bytes: usize,
    /// The pending disk reads, and a pin that prevents reuse of the values' log files.
    requests: Option<(Vec<ValueRequest>, Pin)>,
}

impl MissingValues {
    /// See [`Fetch::take_requests`].
    pub(crate) fn take_requests(&mut self) -> (Vec<ValueRequest>, Pin) {
        self.requests.take().expect("the values of a read are fetched once")
    }

    /// See [`Fetch::bytes`].
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Iterates over the positions of the items that lack a value.
    pub(super) fn item_indexes(&self) -> impl Iterator<Item = usize> {
        self.item_indexes.iter().copied()
    }

    /// Iterates over the positions of the items that lack a value, counted backwards: the page's
    /// last item is 1.
    pub(super) fn distances_from_end(&self) -> impl Iterator<Item = usize> {
        self.item_indexes.iter().map(|index| self.items - index)
    }
}

/// Returns the values that were read from disk, or an error if a read failed.
pub(super) fn values_or_error(values: Vec<Result<Bytes, ReadError>>) -> Result<Vec<Bytes>, Error> {
    values.into_iter().collect::<Result<_, _>>().map_err(|error| {
        let reason = format!("a stored value cannot be read on this node: {error}");
        Error::not_done(ErrorCode::Corrupt, reason)
    })
}

/// A reply that is waiting for values from disk.
#[derive(Debug)]
pub struct Fetch {
    reply: Response,
    missing: MissingValues,
}

impl Fetch {
    /// Takes the pending disk reads, together with a pin that prevents reuse of the values' log
    /// files. Panics if called twice.
    pub fn take_requests(&mut self) -> (Vec<ValueRequest>, Pin) {
        self.missing.take_requests()
    }

    /// Returns the estimated peak memory of the fetch, including the disk blocks around the values.
    pub fn bytes(&self) -> usize {
        self.missing.bytes()
    }

    /// Inserts the fetched values into the reply and returns it, or returns an error if a read
    /// failed.
    pub fn finish(mut self, values: Vec<Result<Bytes, ReadError>>) -> Response {
        let values = match values_or_error(values) {
            Ok(values) => values,
            Err(error) => return self.fail(error),
        };
        let item_indexes = self.missing.item_indexes;
        assert_eq!(values.len(), item_indexes.len(), "each missing value was fetched");
        let mut values = item_indexes.into_iter().zip(values).peekable();
        let mut number = 0;
        for_each_item(&mut self.reply, &mut |item| {
            if let Some((_, value)) = values.next_if(|(index, _)| *index == number) {
                item.value = value;
            }
            number += 1;
        });
        assert!(values.next().is_none(), "the reply contains every recorded item");
        self.reply
    }

    /// Returns an error instead of the reply. For a transaction, the error reports that the
    /// transaction was applied although its results are unavailable.
    pub fn fail(self, error: Error) -> Response {
        Response::Error(match self.reply {
            Response::Transaction { revision, .. } => results_unavailable(revision, &error.message),
            _ => error,
        })
    }
}

/// Visits the key versions (`Item`s) in `reply`, in the order in which the query recorded them.
fn for_each_item(reply: &mut Response, visit: &mut dyn FnMut(&mut Item)) {
    match reply {
        Response::Get { item, .. } => item.iter_mut().for_each(visit),
        Response::Range { items, .. } => items.iter_mut().for_each(|it| visit(&mut it.item)),
        Response::History { changes, .. } => {
            changes.iter_mut().filter_map(|change| change.item.as_mut()).for_each(visit);
        }
        Response::Events { events, .. } => {
            let items = events.iter_mut().flat_map(|it| [&mut it.item, &mut it.previous]);
            items.flatten().for_each(visit);
        }
        Response::Transaction { results, .. } => for_each_read(results, visit),
        _ => unreachable!("only these replies have items"),
    }
}

fn for_each_read(results: &mut [OperationResult], visit: &mut dyn FnMut(&mut Item)) {
    for result in results {
        match result {
            OperationResult::If { results, .. } => for_each_read(results, visit),
            OperationResult::Read { items, .. } => {
                for RangeItem { item, .. } in items {
                    visit(item);
                }
            }
            OperationResult::Done
            | OperationResult::Deleted(_)
            | OperationResult::Added(_)
            | OperationResult::Created(_) => {}
        }
    }
}
