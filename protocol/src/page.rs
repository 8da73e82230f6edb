//! Encoders for paginated responses. They write borrowed items directly into the connection's
//! buffer.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, BytesMut};

use crate::codec::{put_bytes, put_optional};
use crate::item::{Item, ItemRef};
use crate::limits::RANGE_PAGE_BYTES_MAX;
use crate::watch::{ChangePosition, EVENT_BYTES_MIN, Event};
use crate::{frame, kind};

/// The encoded size of an item (a key's value and metadata), in bytes, excluding the value itself.
const ITEM_BYTES_MIN: usize = 4 * 8 + 4;
/// The encoded size of one item of a range response, in bytes, excluding the key and the value
/// themselves.
const RANGE_ITEM_BYTES_MIN: usize = 4 + ITEM_BYTES_MIN;
/// The encoded size of a history change without an item (a delete), in bytes.
const CHANGE_BYTES_MIN: usize = 8 + 1;

/// Writes the end of a paginated response: the `more` flag and a list that accepts items until the
/// page is full.
struct Page<'a> {
    out: &'a mut BytesMut,
    frame_start: usize,
    items_start: usize,
    count: u32,
}

impl<'a> Page<'a> {
    /// Starts the item list of a paginated response. The response's frame begins at offset
    /// `frame_start` in `out`, and its earlier fields are already written.
    fn begin(frame_start: usize, out: &'a mut BytesMut) -> Page<'a> {
        out.put_u8(0); // Placeholder for the `more` flag.
        out.put_u32_le(0); // Placeholder for the item count.
        let items_start = out.len();
        Page { out, frame_start, items_start, count: 0 }
    }

    fn push(&mut self, item_bytes: usize, write: impl FnOnce(&mut BytesMut)) -> bool {
        let page_bytes = self.out.len() - self.items_start;
        if !has_room(self.count as usize, page_bytes, item_bytes) {
            return false;
        }
        write(self.out);
        self.count += 1;
        true
    }

    fn finish(self, more: bool) {
        let mut fields = [0; 5];
        let [more_field, count_field @ ..] = &mut fields;
        *more_field = u8::from(more);
        *count_field = self.count.to_le_bytes();
        self.out
            .get_mut(self.items_start - fields.len()..self.items_start)
            .expect("`begin` appended these fields")
            .copy_from_slice(&fields);
        frame::finish(self.frame_start, self.out);
    }
}

fn has_room(count: usize, page_bytes: usize, item_bytes: usize) -> bool {
    count == 0 || page_bytes + item_bytes <= RANGE_PAGE_BYTES_MAX
}

/// Writes a [`Response::Range`](crate::Response::Range): a page of a range or of a scan.
///
/// ```
/// # use bytes::BytesMut;
/// # use holdfast_protocol::{ItemRef, RangeReply};
/// # let mut out = BytesMut::new();
/// # let item = ItemRef { value: b"v", create_revision: 2, mod_revision: 2, version: 1, session: 0 };
/// let mut page = RangeReply::begin(7, 2, &mut out);
/// let more = !page.push(b"key", item);
/// page.finish(more);
/// ```
pub struct RangeReply<'a>(Page<'a>);

impl<'a> RangeReply<'a> {
    /// Starts the response to `request_id`, for a page read at `revision`.
    pub fn begin(request_id: u64, revision: u64, out: &'a mut BytesMut) -> RangeReply<'a> {
        let frame_start = frame::begin(kind::RANGE_PAGE, request_id, out);
        out.put_u64_le(revision);
        RangeReply(Page::begin(frame_start, out))
    }

    /// Appends an item. Returns false and appends nothing if the page would exceed
    /// [`RANGE_PAGE_BYTES_MAX`]. An empty page accepts any item.
    #[must_use]
    pub fn push(&mut self, key: &[u8], item: ItemRef<'_>) -> bool {
        self.0.push(RangeReply::item_bytes(key, item.value.len()), |out| {
            put_bytes(out, key);
            item.encode_body(out);
        })
    }

    /// Returns the encoded size of one item of a range response (a key, its value and its
    /// metadata), in bytes.
    pub fn item_bytes(key: &[u8], value_bytes: usize) -> usize {
        RANGE_ITEM_BYTES_MIN + key.len() + value_bytes
    }

    /// Returns true if another item of `item_bytes` fits in a page. The page already has `count`
    /// items, which take `page_bytes` in total.
    pub fn has_room(count: usize, page_bytes: usize, item_bytes: usize) -> bool {
        has_room(count, page_bytes, item_bytes)
    }

    /// Returns the number of items in the page.
    pub fn count(&self) -> u32 {
        self.0.count
    }

    /// Completes the response. `more` indicates that more keys follow the last item.
    pub fn finish(self, more: bool) {
        self.0.finish(more);
    }
}

/// Writes a [`Response::History`](crate::Response::History).
///
/// ```
/// # use bytes::BytesMut;
/// # use holdfast_protocol::{HistoryReply, ItemRef};
/// # let mut out = BytesMut::new();
/// # let item = ItemRef { value: b"v", create_revision: 2, mod_revision: 2, version: 1, session: 0 };
/// let mut page = HistoryReply::begin(7, 5, 1, &mut out);
/// let deleted = page.push(4, None);
/// let more = !(deleted && page.push(2, Some(item)));
/// page.finish(more);
/// ```
pub struct HistoryReply<'a>(Page<'a>);

impl<'a> HistoryReply<'a> {
    /// Starts the response to `request_id`, for a page read at `revision`. `compacted` is the
    /// oldest readable revision.
    pub fn begin(
        request_id: u64,
        revision: u64,
        compacted: u64,
        out: &'a mut BytesMut,
    ) -> HistoryReply<'a> {
        let frame_start = frame::begin(kind::HISTORY_PAGE, request_id, out);
        out.put_u64_le(revision);
        out.put_u64_le(compacted);
        HistoryReply(Page::begin(frame_start, out))
    }

    /// Appends the key's state after `revision`; `None` is a delete. Returns false and appends
    /// nothing if the page is full.
    #[must_use]
    pub fn push(&mut self, revision: u64, item: Option<ItemRef<'_>>) -> bool {
        self.0.push(HistoryReply::change_bytes(item.map(|item| item.value.len())), |out| {
            out.put_u64_le(revision);
            put_optional(out, item, |out, item| item.encode_body(out));
        })
    }

    /// Returns the encoded size of a change, in bytes, given its value's size; `None` is a delete.
    /// Pass the result to [`RangeReply::has_room`].
    pub fn change_bytes(value_bytes: Option<usize>) -> usize {
        CHANGE_BYTES_MIN + value_bytes.map_or(0, |value_bytes| ITEM_BYTES_MIN + value_bytes)
    }

    /// Returns the number of changes in the page.
    pub fn count(&self) -> u32 {
        self.0.count
    }

    /// Completes the response. `more` indicates that older changes exist.
    pub fn finish(self, more: bool) {
        self.0.finish(more);
    }
}

/// An [`Event`] that borrows its data.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct EventRef<'a> {
    /// The revision of the change.
    pub revision: u64,
    /// The time of the change, in milliseconds since the Unix epoch.
    pub time_ms: u64,
    /// The user who made the change.
    pub user: &'a str,
    /// The key that changed.
    pub key: &'a [u8],
    /// The key's value and metadata after the change; `None` for a delete.
    pub item: Option<ItemRef<'a>>,
    /// The key's value and metadata before the change, if requested and if the key existed.
    pub previous: Option<ItemRef<'a>>,
}

impl EventRef<'_> {
    /// Returns the encoded size of the event, in bytes.
    pub fn bytes(&self) -> usize {
        let value_bytes = [self.item, self.previous].map(|item| item.map(|item| item.value.len()));
        EventsReply::event_bytes((self.key, self.user), value_bytes)
    }
}

impl<'a> From<&'a Event> for EventRef<'a> {
    fn from(event: &'a Event) -> EventRef<'a> {
        let Event { revision, time_ms, ref user, ref key, ref item, ref previous } = *event;
        let (item, previous) =
            (item.as_ref().map(Item::as_ref), previous.as_ref().map(Item::as_ref));
        EventRef { revision, time_ms, user, key, item, previous }
    }
}

/// Writes a [`Response::Events`](crate::Response::Events).
pub struct EventsReply<'a>(Page<'a>);

impl<'a> EventsReply<'a> {
    /// Starts the response to `request_id`, which covers all events up to `upto`.
    pub fn begin(request_id: u64, upto: ChangePosition, out: &'a mut BytesMut) -> EventsReply<'a> {
        let frame_start = frame::begin(kind::EVENTS, request_id, out);
        upto.encode_body(out);
        EventsReply(Page::begin(frame_start, out))
    }

    /// Appends an event. Returns false and appends nothing if the page is full.
    #[must_use]
    pub fn push(&mut self, event: EventRef<'_>) -> bool {
        self.0.push(event.bytes(), |out| {
            out.put_u64_le(event.revision);
            out.put_u64_le(event.time_ms);
            put_bytes(out, event.user.as_bytes());
            put_bytes(out, event.key);
            put_optional(out, event.item, |out, item| item.encode_body(out));
            put_optional(out, event.previous, |out, item| item.encode_body(out));
        })
    }

    /// Returns the encoded size of an event, in bytes. `value_bytes` holds the sizes of the current
    /// and the previous value. Pass the result to [`RangeReply::has_room`].
    pub fn event_bytes((key, user): (&[u8], &str), value_bytes: [Option<usize>; 2]) -> usize {
        let items = value_bytes.into_iter().flatten().map(|bytes| ITEM_BYTES_MIN + bytes);
        EVENT_BYTES_MIN + key.len() + user.len() + items.sum::<usize>()
    }

    /// Completes the response. `more` indicates that more events are already available.
    pub fn finish(self, more: bool) {
        self.0.finish(more);
    }
}
