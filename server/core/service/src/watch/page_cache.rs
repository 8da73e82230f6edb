//! A cache that lets identical watches share a page of events.
//!
//! The events between two positions never change. So when many clients watch the same keys, one
//! connection reads and encodes the page, and the others only copy the encoding.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use protocol::Watch;

use crate::api::event_page::EventPage;

const CACHED_PAGES_MAX: usize = 256;
/// Limit on the memory of the cached event pages. Their wire encodings are not counted; each
/// protocol in use adds about the size of the pages again.
const CACHED_BYTES_MAX: usize = 16 << 20;

/// A cache of recently read event pages, keyed by the watch's parameters and start position.
#[derive(Debug, Default)]
pub(crate) struct PageCache(Mutex<Pages>);

#[derive(Debug)]
struct Pages {
    /// The cached pages, newest first.
    entries: VecDeque<(Watch, Arc<EventPage>)>,
    bytes: usize,
    bytes_max: usize,
}

impl Default for Pages {
    fn default() -> Pages {
        Pages { entries: VecDeque::new(), bytes: 0, bytes_max: CACHED_BYTES_MAX }
    }
}

impl Pages {
    fn find(&self, watch: &Watch) -> Option<Arc<EventPage>> {
        // Compare the start positions first, because they are much cheaper to compare than the key
        // ranges.
        let found = self.entries.iter().find(|(key, _)| key.after == watch.after && key == watch);
        found.map(|(_, page)| Arc::clone(page))
    }
}

impl PageCache {
    /// Lowers the size limit, for a node with little memory.
    pub(crate) fn limit(&self, bytes_max: usize) {
        self.0.lock().bytes_max = bytes_max.min(CACHED_BYTES_MAX);
    }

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
        cache.entries.push_front((watch.clone(), Arc::clone(&page)));
        while cache.entries.len() > CACHED_PAGES_MAX || cache.bytes > cache.bytes_max {
            let (_, oldest) =
                cache.entries.pop_back().expect("an empty cache is within its limits");
            cache.bytes -= oldest.memory_bytes();
        }
        page
    }

    pub(crate) fn clear(&self) {
        // The pages are freed after the lock is released.
        let mut cache = self.0.lock();
        let _pages = std::mem::take(&mut cache.entries);
        cache.bytes = 0;
        drop(cache);
    }
}

/// Returns true if `watch` may use a cached page: it has a start position and waits for events. Any
/// other watch needs a page that reaches the current revision.
fn is_shareable(watch: &Watch) -> bool {
    watch.wait && watch.after.is_some()
}

#[cfg(test)]
mod tests {
    use protocol::{Event, KeyRange};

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
}
