//! Pages of watch events, and a cache that lets identical watches share a page.
//!
//! The events between two positions never change. So when many clients watch the same keys, one
//! connection reads and encodes the page, and the others only copy the encoding.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::{ChangePosition, Event, EventRef, Watch};

const CACHED_PAGES_MAX: usize = 256;
/// Limit on the memory of the cached event pages. Their wire encodings are not counted; each
/// protocol in use adds about the size of the pages again.
const CACHED_BYTES_MAX: usize = 16 << 20;

/// The events of a watch between two positions, in order.
#[derive(Debug)]
pub struct EventPage {
    events: Vec<Event>,
    upto: ChangePosition,
    more: bool,
    bytes: usize,
    /// The cached wire encodings of this page, by protocol name.
    encodings: Mutex<Vec<(&'static str, Bytes)>>,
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

    fn memory_bytes(&self) -> usize {
        self.bytes + size_of_val(&self.events[..])
    }
}

/// A cache of recently read event pages, keyed by the watch's parameters and start position.
#[derive(Debug, Default)]
pub(crate) struct PageCache(Mutex<Pages>);

#[derive(Debug, Default)]
struct Pages {
    /// The cached pages, newest first.
    pages: VecDeque<(Watch, Arc<EventPage>)>,
    bytes: usize,
}

impl Pages {
    fn find(&self, watch: &Watch) -> Option<Arc<EventPage>> {
        // Compare the start positions first, because they are much cheaper to compare than the key
        // ranges.
        let found = self.pages.iter().find(|(key, _)| key.after == watch.after && key == watch);
        found.map(|(_, page)| Arc::clone(page))
    }
}

impl PageCache {
    pub(crate) fn get(&self, watch: &Watch) -> Option<Arc<EventPage>> {
        is_shareable(watch).then(|| self.0.lock().find(watch))?
    }

    /// Caches the page that was read for `watch`, and returns the page to deliver. If an identical
    /// watch has already cached a page, returns that earlier page instead. Both watches then reach
    /// the same position.
    pub(crate) fn share(&self, watch: &Watch, page: Arc<EventPage>) -> Arc<EventPage> {
        if !is_shareable(watch) {
            return page;
        }
        let mut cache = self.0.lock();
        if let Some(earlier) = cache.find(watch) {
            return earlier;
        }
        cache.bytes += page.memory_bytes();
        cache.pages.push_front((watch.clone(), Arc::clone(&page)));
        while cache.pages.len() > CACHED_PAGES_MAX || cache.bytes > CACHED_BYTES_MAX {
            let (_, oldest) = cache.pages.pop_back().expect("an empty cache is within its limits");
            cache.bytes -= oldest.memory_bytes();
        }
        page
    }

    pub(crate) fn clear(&self) {
        // The pages are freed after the lock is released.
        let _pages = std::mem::take(&mut *self.0.lock());
    }
}

/// Returns true if `watch` may use a cached page: it has a start position and waits for events. Any
/// other watch needs a page that reaches the current revision.
fn is_shareable(watch: &Watch) -> bool {
    watch.wait && watch.after.is_some()
}

#[cfg(test)]
mod tests {
    use protocol::KeyRange;

    use super::*;

    fn watch(revision: u64) -> Watch {
        Watch::after(KeyRange::key("a"), revision)
    }

    fn page(key_bytes: usize) -> Arc<EventPage> {
        let (user, key) = (String::new(), vec![7; key_bytes].into());
        let event = Event { revision: 7, time_ms: 0, user, key, item: None, previous: None };
        EventPage::new(vec![event], 7.into(), false)
    }

    #[test]
    fn page_is_shared_only_by_equal_waiting_watches() {
        let cache = PageCache::default();
        let first = cache.share(&watch(5), page(1));
        assert!(Arc::ptr_eq(&cache.share(&watch(5), page(2)), &first));
        assert!(Arc::ptr_eq(&cache.get(&watch(5)).unwrap(), &first));
        assert!(cache.get(&watch(6)).is_none());
        assert!(cache.get(&Watch { previous: true, ..watch(5) }).is_none());
        for current in [Watch { wait: false, ..watch(5) }, Watch { after: None, ..watch(5) }] {
            cache.share(&current, page(1));
            assert!(cache.get(&current).is_none());
        }
    }

    #[test]
    fn oldest_pages_are_evicted_by_size() {
        let cache = PageCache::default();
        for revision in 0..20 {
            cache.share(&watch(revision), page(1 << 20));
        }
        assert!(cache.get(&watch(4)).is_none() && cache.get(&watch(5)).is_some());
    }

    #[test]
    fn page_is_encoded_once_per_protocol() {
        let page = page(1);
        assert_eq!(page.encoded("one", |_| "1".into()), "1");
        assert_eq!(page.encoded("one", |_| unreachable!()), "1");
        assert_eq!(page.encoded("two", |_| "2".into()), "2");
    }
}
