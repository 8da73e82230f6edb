//! The open streams of a connection, by slot and by number.
//!
//! A closed stream leaves no state. No lookup uses a hash, so a client cannot choose numbers that
//! collide.

use crate::window::ReceiveWindow;

/// Identifies a stream of one connection. No two streams have the same ID, and IDs sort in the
/// order in which their streams opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StreamId {
    number: u32,
    slot: u32,
}

impl StreamId {
    /// The stream identifier on the wire.
    pub fn number(self) -> u32 {
        self.number
    }

    /// An index for the caller's own table, below the highest number of streams that were open at
    /// once. A later stream reuses the slot of a closed one.
    pub fn slot(self) -> usize {
        self.slot as usize
    }
}

/// A stream whose response has not ended.
#[derive(Debug)]
pub(crate) struct Stream {
    /// The send window minus the client's initial window size, so that a change of that setting
    /// changes no stream.
    pub(crate) send_credit: i64,
    pub(crate) receive_window: ReceiveWindow,
    /// The rest of the request's `content-length`.
    pub(crate) body_bytes_left: Option<u64>,
    /// Whether the stream is half-closed (remote).
    pub(crate) is_request_complete: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Streams {
    /// Each open stream with its number.
    slots: Vec<Option<(u32, Stream)>>,
    free_slots: Vec<u32>,
    /// The IDs of all open streams and of some closed ones. Numbers only ascend, so appending keeps
    /// the list sorted.
    ids: Vec<StreamId>,
}

impl Streams {
    pub(crate) fn len(&self) -> usize {
        self.slots.len() - self.free_slots.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Stream> {
        self.slots.iter().flatten().map(|(_, stream)| stream)
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.slots.capacity() * size_of::<Option<(u32, Stream)>>()
            + self.free_slots.capacity() * size_of::<u32>()
            + self.ids.capacity() * size_of::<StreamId>()
    }

    #[inline]
    pub(crate) fn get(&self, id: StreamId) -> Option<&Stream> {
        let (number, stream) = self.slots.get(id.slot())?.as_ref()?;
        (*number == id.number).then_some(stream)
    }

    #[inline]
    pub(crate) fn get_mut(&mut self, id: StreamId) -> Option<&mut Stream> {
        let (number, stream) = self.slots.get_mut(id.slot())?.as_mut()?;
        (*number == id.number).then_some(stream)
    }

    pub(crate) fn find(&mut self, number: u32) -> Option<(StreamId, &mut Stream)> {
        // Most frames belong to the newest stream.
        let mut id = *self.ids.last()?;
        if id.number != number {
            id = self.ids[self.ids.binary_search_by_key(&number, |id| id.number).ok()?];
        }
        Some((id, self.get_mut(id)?))
    }

    pub(crate) fn insert(&mut self, number: u32, stream: Stream) -> StreamId {
        assert!(self.ids.last().is_none_or(|newest| newest.number < number));
        // Drop the IDs of closed streams once they are the majority, at a constant cost per stream.
        if self.ids.len() > 2 * self.len() {
            let mut ids = std::mem::take(&mut self.ids);
            ids.retain(|id| self.get(*id).is_some());
            self.ids = ids;
        }
        let slot = self.free_slots.pop().unwrap_or_else(|| {
            self.slots.push(None);
            u32::try_from(self.slots.len() - 1).expect("stream numbers have 31 bits")
        });
        let id = StreamId { number, slot };
        self.slots[id.slot()] = Some((number, stream));
        self.ids.push(id);
        id
    }

    pub(crate) fn remove(&mut self, id: StreamId) -> Option<Stream> {
        let slot = self.slots.get_mut(id.slot())?;
        let (_, stream) = slot.take_if(|(number, _)| *number == id.number)?;
        self.free_slots.push(id.slot);
        Some(stream)
    }

    /// Frees the slots above the highest open one.
    pub(crate) fn shrink(&mut self) {
        let end = self.slots.iter().rposition(Option::is_some).map_or(0, |last| last + 1);
        self.slots.truncate(end);
        self.slots.shrink_to_fit();
        self.free_slots.retain(|slot| (*slot as usize) < end);
        self.free_slots.shrink_to_fit();
        self.ids.retain(|id| id.slot() < end);
        self.ids.shrink_to_fit();
    }
}
