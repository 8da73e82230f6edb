//! A page of watch events, which connections share together with its wire encodings.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::{ChangePosition, Event, EventRef};
use smallvec::SmallVec;

/// The events of a watch between two positions, in order.
#[derive(Debug)]
pub struct EventPage {
    events: Vec<Event>,
    upto: ChangePosition,
    more: bool,
    bytes: usize,
    /// The cached wire encodings of this page, by protocol name.
    encodings: Mutex<SmallVec<(&'static str, Bytes), 1>>,
}

impl EventPage {
    pub(crate) fn new(events: Vec<Event>, upto: ChangePosition, more: bool) -> Arc<EventPage> {
        assert!(events.is_sorted_by_key(|event| event.revision), "events are in revision order");
        let bytes = events.iter().map(|event| EventRef::from(event).bytes()).sum();
        Arc::new(EventPage { events, upto, more, bytes, encodings: Mutex::default() })
    }

    /// Returns the events. The events of one revision are never split across pages unless they
    /// exceed the page size limit.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// The position from which the watch continues, on any node.
    pub fn upto(&self) -> ChangePosition {
        self.upto
    }

    /// Whether the page was cut short by its size limit.
    pub fn more(&self) -> bool {
        self.more
    }

    /// The size of the events in the native encoding.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the page's encoding in `protocol`. `encode` runs only for the first caller, so its
    /// result must not depend on the connection or the watch ID.
    pub fn encoded(&self, protocol: &'static str, encode: impl FnOnce(&Self) -> Bytes) -> Bytes {
        let mut encodings = self.encodings.lock();
        if let Some((_, bytes)) = encodings.iter().find(|(name, _)| *name == protocol) {
            return bytes.clone();
        }
        let bytes = encode(self);
        encodings.push((protocol, bytes.clone()));
        bytes
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + size_of_val(&self.events[..])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn page_is_encoded_once_per_protocol() {
        let page = EventPage::new(Vec::new(), 7.into(), false);
        assert_eq!(page.encoded("one", |_| "1".into()), "1");
        assert_eq!(page.encoded("one", |_| unreachable!()), "1");
        assert_eq!(page.encoded("two", |_| "2".into()), "2");
    }
}
