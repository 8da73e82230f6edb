//! Watches: reads of the changes to a key range.

#![deny(clippy::indexing_slicing)]

use bytes::{BufMut, Bytes, BytesMut};

use crate::codec::{DecodeError, Reader, put_optional};
use crate::item::Item;
use crate::range::KeyRange;

/// The encoded size of a watch event, in bytes, excluding the bytes of its key and user name and
/// its current and previous items.
pub(crate) const EVENT_BYTES_MIN: usize = 2 * 8 + 2 * 4 + 2;

/// A position in the change history: after a revision, and possibly partway through the next one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct ChangePosition {
    /// The last complete revision: all its changes are before this position.
    pub revision: u64,
    /// How many changes of revision `revision + 1` are before this position. 0 means that the
    /// position is between two revisions.
    pub changes: u64,
}

impl From<u64> for ChangePosition {
    fn from(revision: u64) -> ChangePosition {
        ChangePosition { revision, changes: 0 }
    }
}

/// The kinds of events that the watch delivers.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum EventKind {
    /// Puts and deletes.
    #[default]
    Any,
    /// Only puts.
    Set,
    /// Only deletes.
    Deleted,
}

/// The parameters of a watch on a key range.
///
/// ```
/// use holdfast_protocol::{EventKind, KeyRange, Watch};
///
/// let ended_jobs = Watch {
///     kind: EventKind::Deleted,
///     previous: true,
///     ..Watch::new(KeyRange::prefix("jobs/"))
/// };
/// ```
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Watch {
    /// The range of keys to watch.
    pub range: KeyRange,
    /// The position after which to start; `None` starts at the current revision.
    pub after: Option<ChangePosition>,
    /// The kinds of events that the watch delivers.
    pub kind: EventKind,
    /// Whether events include the key's previous value.
    pub previous: bool,
    /// Whether to return empty values instead of the stored ones.
    pub keys_only: bool,
    /// Whether to wait for a change if none is available. The server responds within 30 s.
    pub wait: bool,
}

impl Watch {
    /// Creates a watch for all future changes in `range`.
    #[must_use]
    pub fn new(range: KeyRange) -> Watch {
        let kind = EventKind::Any;
        Watch { range, after: None, kind, previous: false, keys_only: false, wait: true }
    }

    /// Creates a watch for all changes in `range` after `revision`.
    #[must_use]
    pub fn after(range: KeyRange, revision: u64) -> Watch {
        Watch { after: Some(revision.into()), ..Watch::new(range) }
    }

    pub(crate) fn encode_body(&self, out: &mut BytesMut) {
        self.range.encode_body(out);
        put_optional(out, self.after, |out, after| after.encode_body(out));
        out.put_u8(match self.kind {
            EventKind::Any => 0,
            EventKind::Set => 1,
            EventKind::Deleted => 2,
        });
        out.put_u8(u8::from(self.previous));
        out.put_u8(u8::from(self.keys_only));
        out.put_u8(u8::from(self.wait));
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Watch, DecodeError> {
        Ok(Watch {
            range: KeyRange::read(reader)?,
            after: reader.optional("after", ChangePosition::read)?,
            kind: EventKind::read(reader)?,
            previous: reader.bool("previous")?,
            keys_only: reader.bool("keys_only")?,
            wait: reader.bool("wait")?,
        })
    }
}

impl ChangePosition {
    pub(crate) fn encode_body(self, out: &mut BytesMut) {
        out.put_u64_le(self.revision);
        out.put_u64_le(self.changes);
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<ChangePosition, DecodeError> {
        Ok(ChangePosition { revision: reader.u64("revision")?, changes: reader.u64("changes")? })
    }
}

impl EventKind {
    /// Returns whether this filter matches a put (`is_set` is true) or a delete (`is_set` is
    /// false).
    pub fn includes(self, is_set: bool) -> bool {
        match self {
            EventKind::Any => true,
            EventKind::Set => is_set,
            EventKind::Deleted => !is_set,
        }
    }

    fn read(reader: &mut Reader) -> Result<EventKind, DecodeError> {
        match reader.u8("kind")? {
            0 => Ok(EventKind::Any),
            1 => Ok(EventKind::Set),
            2 => Ok(EventKind::Deleted),
            value => Err(DecodeError::BadField { field: "kind", value: u64::from(value) }),
        }
    }
}

/// A change to one key.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub struct Event {
    /// The revision of the change. Events with the same revision were applied atomically.
    pub revision: u64,
    /// The time of the change on the cluster's clock, in milliseconds since the Unix epoch, with a
    /// resolution of about 100 ms.
    pub time_ms: u64,
    /// The user who made the change; empty if authentication was not required or the cluster made
    /// the change itself.
    pub user: String,
    /// The key that changed.
    pub key: Bytes,
    /// The key's value and metadata after the change; `None` for a delete.
    pub item: Option<Item>,
    /// The key's value and metadata before the change, if requested and if the key existed.
    pub previous: Option<Item>,
}

impl Event {
    pub(crate) fn read(reader: &mut Reader) -> Result<Event, DecodeError> {
        Ok(Event {
            revision: reader.u64("event revision")?,
            time_ms: reader.u64("time_ms")?,
            user: reader.text("user")?,
            key: reader.bytes("key")?,
            item: reader.optional("item", Item::read)?,
            previous: reader.optional("previous", Item::read)?,
        })
    }
}

/// A [`Response::Events`](crate::Response::Events) whose events are still encoded.
///
/// A client can route and buffer the batch without work per event, and leave the decoding to the
/// consumer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EventBatch {
    /// A position in the change history. With this batch, all matching events up to this position
    /// have been sent.
    pub upto: ChangePosition,
    /// Whether more events are already available.
    pub more: bool,
    count: u32,
    events: Bytes,
}

impl EventBatch {
    /// Decodes the fields that precede the events in the body of an [`EVENTS`](crate::kind::EVENTS)
    /// frame.
    pub fn decode(body: Bytes) -> Result<EventBatch, DecodeError> {
        let mut reader = Reader::new(body);
        let upto = ChangePosition::read(&mut reader)?;
        let more = reader.bool("more")?;
        let count = reader.u32("count")?;
        Ok(EventBatch { upto, more, count, events: reader.into_rest() })
    }

    /// Returns whether the batch has no events, and so only reports progress.
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Returns the encoded size of the events, in bytes.
    pub fn encoded_bytes(&self) -> usize {
        self.events.len()
    }

    /// Appends the events to `events`. Their keys and values share the batch's buffer. After an
    /// error, `events` may contain some of them.
    pub fn decode_events(self, events: &mut Vec<Event>) -> Result<(), DecodeError> {
        self.read_events(Reader::new, events)
    }

    /// Like [`EventBatch::decode_events`], but copies each key and value, so that keeping one does
    /// not keep the batch's buffer allocated.
    pub fn decode_events_copied(self, events: &mut Vec<Event>) -> Result<(), DecodeError> {
        self.read_events(Reader::copying, events)
    }

    fn read_events(
        self,
        reader: fn(Bytes) -> Reader,
        events: &mut Vec<Event>,
    ) -> Result<(), DecodeError> {
        // The count is untrusted, so reserve space only for as many events as the encoded bytes can
        // hold.
        events.reserve((self.count as usize).min(self.events.len() / EVENT_BYTES_MIN));
        let mut reader = reader(self.events);
        for _ in 0..self.count {
            events.push(Event::read(&mut reader)?);
        }
        reader.finish()
    }
}
