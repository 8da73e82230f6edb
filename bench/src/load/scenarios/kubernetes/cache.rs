//! An API server's watch cache of one resource: the objects' mod revisions, kept current by a watch.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use etcd_api::RangeRequest;
use tokio::sync::watch;
use tokio::time::timeout;

use super::report::Measurements;
use super::resource::{Resource, Revisions, due_ns};
use crate::targets::etcd::messages::{Change, Changes, Page};
use crate::targets::etcd::storage::{Storage, all_of};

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
}

/// The objects of a resource at one revision.
#[derive(Clone, Debug)]
struct Contents {
    revision: i64,
    objects: Revisions,
}

/// Applies the events of a watch.
struct Follower {
    resource: Resource,
    contents: watch::Sender<Contents>,
    measurements: Arc<Measurements>,
}

impl WatchCache {
    /// Lists the resource on a new connection, and starts the watch on the same connection.
    pub(super) async fn start(
        resource: Resource,
        endpoint: &str,
        measurements: &Arc<Measurements>,
    ) -> io::Result<WatchCache> {
        let storage = Storage::connect(endpoint).await?;
        let revision = storage.revision(&resource.prefix).await?;
        // Omit the values from this list, which is not measured.
        let objects = list(&storage, &resource, revision, true).await?;
        let (sender, contents) = watch::channel(Contents { revision, objects });
        let measurements = Arc::clone(measurements);
        let follower = Follower { resource: resource.clone(), contents: sender, measurements };
        storage.watch(&resource.prefix, revision, move |changes| follower.observe(changes)).await?;
        Ok(WatchCache { resource, storage, contents })
    }

    /// Waits until the cache has reached the store's current revision, as a consistent list does.
    pub(super) async fn catch_up(&self) -> io::Result<()> {
        let revision = self.storage.revision(&self.resource.prefix).await?;
        let mut contents = self.contents.clone();
        while contents.borrow_and_update().revision < revision {
            self.storage.request_progress()?;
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
        self.storage.count(&self.resource.prefix).await?;
        // Catch up first, because the revision of a rarely changed resource may be compacted.
        self.catch_up().await?;
        let Contents { revision, objects } = self.contents.borrow().clone();
        Ok(list(&self.storage, &self.resource, revision, false).await? == objects)
    }
}

impl Follower {
    fn observe(&self, changes: io::Result<Changes<'_>>) {
        if let Err(error) = changes.and_then(|changes| self.apply(&changes)) {
            self.measurements.abort(&format!("a watch of {} ended: {error}", self.resource.prefix));
        }
    }

    fn apply(&self, changes: &Changes<'_>) -> io::Result<()> {
        let mut result = Ok(());
        self.contents.send_modify(|contents| {
            if !changes.has_events {
                contents.revision = contents.revision.max(changes.revision);
            }
            result = changes.for_each(|change| {
                if apply_event(&self.resource, &change, contents).is_none() {
                    self.measurements.record_error("a watch lost, repeated or reordered an event");
                }
                if let Some(due_ns) = due_ns(change.kv.value) {
                    self.measurements.record_event(due_ns);
                }
            });
        });
        result
    }
}

/// Applies an event. Returns `None` unless the event is newer than the cache, and its previous
/// version is the cached one.
fn apply_event(resource: &Resource, change: &Change<'_>, contents: &mut Contents) -> Option<()> {
    let Change { is_delete, kv, previous_revision } = *change;
    let number = resource.number(kv.key)?;
    // Every write of the run changes one key, so no two events share a revision.
    let follows =
        kv.mod_revision > contents.revision && previous_revision == contents.objects.get(number);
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
        let response = storage.range(request.clone()).await?;
        let (mut last, mut is_valid) = (None, true);
        let page = Page::decode(&response, |kv| {
            last = Some(kv.key);
            match resource.number(kv.key) {
                Some(number) => objects.set(number, kv.mod_revision),
                None => is_valid = false,
            }
        })?;
        if !is_valid {
            return Err(io::Error::other(format!("{} has a foreign key", resource.prefix)));
        }
        // Take the end of the list from the count, as kube-apiserver does.
        match last {
            Some(last) if page.count > limit => request.key = [last, b"\0"].concat().into(),
            _ => return Ok(objects),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::targets::etcd::messages::KeyValue;

    #[test]
    fn missed_or_repeated_event_is_detected() {
        let resource = Resource::events();
        let follows = |previous_revision, mod_revision| {
            let mut contents = Contents { revision: 6, objects: Revisions::default() };
            contents.objects.set(30, 5);
            let kv = KeyValue { key: &resource.key(30), value: b"", mod_revision };
            let change = Change { is_delete: false, kv, previous_revision };
            apply_event(&resource, &change, &mut contents).is_some()
        };
        assert_eq!([follows(5, 7), follows(7, 8), follows(5, 6)], [true, false, false]);
    }
}
