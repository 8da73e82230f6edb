//! What one reply has room for, and the values that it lacks until they have come from the disk.

#![expect(clippy::wildcard_enum_match_arm, reason = "few kinds of replies have items")]

use bytes::Bytes;
use engine::{Pin, ReadError, Reader, ValueRequest};
use protocol::{Error, ErrorCode, Item, OperationResult, RangeItem, RangeReply, Response};

use super::{QueryStep, transaction};

/// What reading one value from the disk may bring in besides.
const READ_BYTES_AROUND: usize = 8 << 10;
/// A page that lacks so many values takes nothing more.
const READS_MAX: usize = 1_024;

/// How full a reply is.
#[derive(Debug)]
pub(super) struct Page {
    /// How many entries it may still have.
    left: u32,
    entries: usize,
    bytes: usize,
    /// The items of its entries so far.
    items: usize,
    missing: Vec<Missing>,
}

/// A value that is on the disk.
#[derive(Debug)]
struct Missing {
    /// Which item of the reply has it, counted from 0.
    item: usize,
    wanted: ValueRequest,
}

impl Page {
    /// An empty one, of at most so many entries; 0 is no limit but its size.
    pub(super) fn of(limit: u32) -> Page {
        let mut page = Page { left: 0, entries: 0, bytes: 0, items: 0, missing: Vec::new() };
        page.limit(limit);
        page
    }

    /// From here on it takes at most so many entries.
    pub(super) fn limit(&mut self, limit: u32) {
        self.left = if limit == 0 { u32::MAX } else { limit };
    }

    /// So much of its room is taken by what stands beside its entries.
    pub(super) fn reserve(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    /// Whether it takes another entry, and has room for that much less. An empty one takes any.
    pub(super) fn take(&mut self, bytes: usize) -> bool {
        let has_room = self.left > 0
            && self.missing.len() < READS_MAX
            && RangeReply::has_room(self.entries, self.bytes, bytes);
        if has_room {
            self.left -= 1;
            self.entries += 1;
            self.bytes += bytes;
        }
        has_room
    }

    /// Whether nothing was taken.
    pub(super) fn is_empty(&self) -> bool {
        self.entries == 0
    }

    /// The next item of the last entry lacks this value, or none.
    pub(super) fn note_item(&mut self, missing: Option<ValueRequest>) {
        self.missing.extend(missing.map(|wanted| Missing { item: self.items, wanted }));
        self.items += 1;
    }

    /// How many items its entries have.
    pub(super) fn items(&self) -> usize {
        self.items
    }

    /// The items from this one on are not told.
    pub(super) fn truncate(&mut self, items: usize) {
        self.items = items;
        self.missing.truncate(self.missing.partition_point(|missing| missing.item < items));
    }

    /// The reply with all items that were noted, in their order; or what is to be read for it. The state is guarded still, so
    /// the slots of the values are those of its items until the pin holds them.
    pub(super) fn finish(self, reply: Response, reader: &Reader) -> QueryStep {
        if self.missing.is_empty() {
            return QueryStep::Found(reply);
        }
        let (places, wanted): (Vec<usize>, Vec<ValueRequest>) =
            self.missing.into_iter().map(|missing| (missing.item, missing.wanted)).unzip();
        // Keys and values that were in memory are in the reply already.
        let bytes = self.bytes + wanted.len() * READ_BYTES_AROUND;
        QueryStep::Lacks(Fetch { reply, places, bytes, wanted: Some((wanted, reader.pin())) })
    }
}

/// A reply that lacks values.
#[derive(Debug)]
pub struct Fetch {
    reply: Response,
    /// The items of the reply that lack theirs.
    places: Vec<usize>,
    bytes: usize,
    /// With what holds their slots.
    wanted: Option<(Vec<ValueRequest>, Pin)>,
}

impl Fetch {
    /// The values to be read, with what keeps their slots.
    pub fn take_wanted(&mut self) -> (Vec<ValueRequest>, Pin) {
        self.wanted.take().expect("the values of a read are fetched once")
    }

    /// Bytes that it may hold when the values have come, with the blocks around them.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The reply, with the values in their places.
    pub fn finish(mut self, values: Vec<Result<Bytes, ReadError>>) -> Response {
        let values: Vec<Bytes> = match values.into_iter().collect() {
            Ok(values) => values,
            Err(error) => {
                let reason = format!("a stored value cannot be read on this node: {error}");
                return self.refuse(Error::not_done(ErrorCode::Corrupt, reason));
            }
        };
        assert_eq!(values.len(), self.places.len(), "one value was asked for each that is missing");
        let mut values = self.places.into_iter().zip(values).peekable();
        let mut number = 0;
        for_each_item(&mut self.reply, &mut |item| {
            if let Some((_, value)) = values.next_if(|(place, _)| *place == number) {
                item.value = value;
            }
            number += 1;
        });
        assert!(values.next().is_none(), "the reply has all items that were noted");
        self.reply
    }

    /// What is said instead of the reply: a transaction was carried out, whatever becomes of its reads.
    pub fn refuse(self, error: Error) -> Response {
        Response::Error(match self.reply {
            Response::Transaction { revision, .. } => {
                transaction::forgotten(revision, &error.message)
            }
            _ => error,
        })
    }
}

/// In the order in which a look notes them.
fn for_each_item(reply: &mut Response, see: &mut dyn FnMut(&mut Item)) {
    match reply {
        Response::Get { item, .. } => item.iter_mut().for_each(see),
        Response::Range { items, .. } => items.iter_mut().for_each(|it| see(&mut it.item)),
        Response::History { changes, .. } => {
            changes.iter_mut().filter_map(|change| change.item.as_mut()).for_each(see);
        }
        Response::Events { events, .. } => {
            let items = events.iter_mut().flat_map(|it| [&mut it.item, &mut it.previous]);
            items.flatten().for_each(see);
        }
        Response::Transaction { results, .. } => for_each_read(results, see),
        _ => unreachable!("only these replies have items"),
    }
}

fn for_each_read(results: &mut [OperationResult], see: &mut dyn FnMut(&mut Item)) {
    for result in results {
        match result {
            OperationResult::If { results, .. } => for_each_read(results, see),
            OperationResult::Read { items, .. } => {
                for RangeItem { item, .. } in items {
                    see(item);
                }
            }
            OperationResult::Done
            | OperationResult::Deleted(_)
            | OperationResult::Added(_)
            | OperationResult::Created(_) => {}
        }
    }
}
