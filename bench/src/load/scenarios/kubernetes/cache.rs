//! An API server's watch cache of one resource: the objects' mod revisions, kept current by a watch.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use etcd_api::event::EventType;
use etcd_api::{Event, RangeRequest, WatchResponse};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::report::Measurements;
use super::resource::{Resource, Revisions, due_ns};
use crate::targets::etcd::kubernetes::{PrefixWatch, Storage, all_of, revision};

/// The interval between progress requests while a consistent list waits.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// The limits of one page of a list. kube-apiserver limits only the keys; the size limit keeps the
/// load generator from stalling while it decodes a page.
const PAGE_KEYS_MAX: usize = 10_000;
const PAGE_BYTES_MAX: usize = 8 << 20;

/// A handle to a watch cache.
pub(super) struct WatchCache {
    resource: Resource,
    storage: Storage,
    contents: watch::Receiver<Contents>,
    /// Makes the watch task send a progress request.
    wants_progress: Arc<Notify>,
}

/// The objects of a resource at one revision.
#[derive(Clone, Debug)]
struct Contents {
    revision: i64,
    objects: Revisions,
}

/// The task that applies the events of a watch.
struct Follower {
    resource: Resource,
    watch: PrefixWatch,
    contents: watch::Sender<Contents>,
    wants_progress: Arc<Notify>,
    measurements: Arc<Measurements>,
}

impl WatchCache {
    /// Lists the resource on a new connection, and starts the watch as a task in `watches`.
    pub(super) async fn start(
        resource: Resource,
        endpoint: &str,
        measurements: &Arc<Measurements>,
        watches: &mut JoinSet<()>,
    ) -> io::Result<WatchCache> {
        let storage = Storage::connect(endpoint).await?;
        let revision = storage.revision(&resource.prefix).await?;
        // Omit the values from this list, which is not measured.
        let objects = list(&storage, &resource, revision, true).await?;
        let (sender, contents) = watch::channel(Contents { revision, objects });
        let wants_progress = Arc::new(Notify::new());
        let follower = Follower {
            resource: resource.clone(),
            watch: storage.watch(&resource.prefix, revision).await?,
            contents: sender,
            wants_progress: Arc::clone(&wants_progress),
            measurements: Arc::clone(measurements),
        };
        watches.spawn(follower.run());
        Ok(WatchCache { resource, storage, contents, wants_progress })
    }

    /// Waits until the cache has reached the store's current revision, as a consistent list does.
    pub(super) async fn catch_up(&self) -> io::Result<()> {
        let revision = self.storage.revision(&self.resource.prefix).await?;
        let mut contents = self.contents.clone();
        while contents.borrow_and_update().revision < revision {
            self.wants_progress.notify_one();
            let reached = contents.wait_for(|contents| contents.revision >= revision);
            if let Ok(Err(_)) = timeout(PROGRESS_INTERVAL, reached).await {
                return Err(io::Error::other("its watch has ended"));
            }
        }
        Ok(())
    }

    /// Counts and lists the resource at the cache's revision, and returns whether the list equals
    /// the cache.
    pub(super) async fn matches_list(&self) -> io::Result<bool> {
        let count = RangeRequest { count_only: true, ..all_of(&self.resource.prefix) };
        self.storage.range(&count).await?;
        // Catch up first, because the revision of a rarely changed resource may be compacted.
        self.catch_up().await?;
        let Contents { revision, objects } = self.contents.borrow().clone();
        Ok(list(&self.storage, &self.resource, revision, false).await? == objects)
    }
}

impl Follower {
    async fn run(mut self) {
        let error = loop {
            let result = tokio::select! {
                response = self.watch.next() => response.map(|response| self.apply(&response)),
                () = self.wants_progress.notified() => self.watch.request_progress(),
            };
            if let Err(error) = result {
                break error;
            }
        };
        self.measurements.abort(&format!("a watch of {} ended: {error}", self.resource.prefix));
    }

    fn apply(&self, response: &WatchResponse) {
        self.contents.send_modify(|contents| {
            if response.events.is_empty() {
                contents.revision = contents.revision.max(revision(response.header.as_ref()));
            }
            for event in &response.events {
                if apply_event(&self.resource, event, contents).is_none() {
                    self.measurements.record_error("a watch lost, repeated or reordered an event");
                }
            }
        });
        let values = response.events.iter().filter_map(|event| event.kv.as_ref());
        self.measurements.record_events(values.filter_map(|kv| due_ns(&kv.value)));
    }
}

/// Applies an event. Returns `None` unless the event is newer than the cache, and its previous
/// version is the cached one.
fn apply_event(resource: &Resource, event: &Event, contents: &mut Contents) -> Option<()> {
    let kv = event.kv.as_ref()?;
    let number = resource.number(&kv.key)?;
    let previous = event.prev_kv.as_ref().map_or(0, |kv| kv.mod_revision);
    // Every write of the run changes one key, so no two events share a revision.
    let follows = kv.mod_revision > contents.revision && previous == contents.objects.get(number);
    let is_delete = event.r#type() == EventType::Delete;
    contents.objects.set(number, if is_delete { 0 } else { kv.mod_revision });
    contents.revision = kv.mod_revision;
    follows.then_some(())
}

/// Lists a resource at `revision`, in pages.
async fn list(
    storage: &Storage,
    resource: &Resource,
    revision: i64,
    keys_only: bool,
) -> io::Result<Revisions> {
    let limit = PAGE_KEYS_MAX.min(PAGE_BYTES_MAX / resource.value_bytes.max(1));
    let limit = i64::try_from(limit).expect("a page is small");
    let mut request = RangeRequest { revision, limit, keys_only, ..all_of(&resource.prefix) };
    let mut objects = Revisions::default();
    loop {
        let page = storage.range(&request).await?;
        for kv in &page.kvs {
            let number = resource.number(&kv.key).ok_or(io::ErrorKind::InvalidData)?;
            objects.set(number, kv.mod_revision);
        }
        // Take the end of the list from the count, as kube-apiserver does.
        match page.kvs.last() {
            Some(last) if page.count > limit => {
                request.key = [&last.key[..], b"\0"].concat().into();
            }
            _ => return Ok(objects),
        }
    }
}

#[cfg(test)]
mod tests {
    use etcd_api::KeyValue;

    use super::*;

    #[test]
    fn missed_or_repeated_event_is_detected() {
        let resource = Resource::events();
        let version =
            |mod_revision| KeyValue { key: resource.key(3), mod_revision, ..KeyValue::default() };
        let follows = |before, after| {
            let mut contents = Contents { revision: 6, objects: Revisions::default() };
            contents.objects.set(3, 5);
            let (kv, prev_kv) = (Some(version(after)), Some(version(before)));
            let event = Event { kv, prev_kv, ..Event::default() };
            apply_event(&resource, &event, &mut contents).is_some()
        };
        assert_eq!([follows(5, 7), follows(7, 8), follows(5, 6)], [true, false, false]);
    }
}
