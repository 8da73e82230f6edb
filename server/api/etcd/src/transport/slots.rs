//! A table with at most one entry for each open stream of a connection.

use http2::StreamId;

/// An empty table keeps its memory up to this many slots.
const KEPT_SLOTS_MAX: usize = 64;

/// Entries indexed by the slot of their stream. A closed stream never finds the entry of a newer
/// stream in the same slot.
#[derive(Debug)]
pub(super) struct Slots<T> {
    slots: Vec<Option<(StreamId, T)>>,
    len: usize,
}

impl<T> Default for Slots<T> {
    fn default() -> Slots<T> {
        Slots { slots: Vec::new(), len: 0 }
    }
}

impl<T> Slots<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The memory of the vacant slots, which one open stream can keep allocated.
    pub(super) fn spare_bytes(&self) -> usize {
        let spare = self.slots.len().saturating_sub(KEPT_SLOTS_MAX.max(self.len));
        spare * size_of::<Option<(StreamId, T)>>()
    }

    /// Adds the entry of `stream`, in place of any entry of a closed stream.
    pub(super) fn insert(&mut self, stream: StreamId, entry: T) {
        if self.slots.len() <= stream.slot() {
            self.slots.resize_with(stream.slot() + 1, || None);
        }
        let replaced = self.slots[stream.slot()].replace((stream, entry));
        self.len += usize::from(replaced.is_none());
    }

    pub(super) fn get_mut(&mut self, stream: StreamId) -> Option<&mut T> {
        let (owner, entry) = self.slots.get_mut(stream.slot())?.as_mut()?;
        (*owner == stream).then_some(entry)
    }

    pub(super) fn remove(&mut self, stream: StreamId) -> Option<T> {
        let (_, entry) = self.slots.get_mut(stream.slot())?.take_if(|(it, _)| *it == stream)?;
        self.len -= 1;
        if self.len == 0 && self.slots.len() > KEPT_SLOTS_MAX {
            self.slots = Vec::new();
        }
        Some(entry)
    }

    /// Returns the stream that has an entry in `slot`.
    pub(super) fn stream_at(&self, slot: usize) -> Option<StreamId> {
        self.slots.get(slot)?.as_ref().map(|(stream, _)| *stream)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (StreamId, &T)> {
        self.slots.iter().flatten().map(|(stream, entry)| (*stream, entry))
    }
}
