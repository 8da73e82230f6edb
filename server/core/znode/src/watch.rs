//! The ZooKeeper watches of one node, and their undelivered events.
//!
//! A watch is a flag on a path, held by a subscriber. A subscriber gets one event per change,
//! however many of its watches match, and gets its events in the order of the changes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter;
use std::ops::BitOr;

use bytes::Bytes;

use crate::acl::{Identities, Permissions};
use crate::change::{EventKind, NodeChange};
use crate::tree::Tree;
use crate::{acl_table, path};

/// The memory of a watch on a path that is already watched.
const WATCH_BYTES: usize = 96;
/// The memory of a watched path, in addition to its bytes. Its oldest subscriber pays for it.
const PATH_BYTES: usize = 288;
/// The memory of an undelivered event in a queue that grows by doubling, without its path.
const EVENT_BYTES: usize = size_of::<Event>() * 3 / 2;

/// A set of kinds of watches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WatchKinds(u8);

/// A notification for a subscriber.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// The revision of the change.
    pub revision: u64,
    /// What happened.
    pub kind: EventKind,
    /// The path of the znode.
    pub path: Bytes,
}

/// The reason why a subscriber cannot be served any longer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Overflow {
    /// Changes were removed from the history before they were matched.
    Compacted,
    /// Too many events are undelivered.
    Events,
    /// The subscriber has too many watches.
    Watches,
}

/// The watches of one subscriber.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WatchUsage {
    /// The number of watched paths.
    pub count: usize,
    /// The memory of the watches.
    pub bytes: usize,
}

/// The watches of all subscribers.
#[derive(Debug, Default)]
pub struct Watches {
    by_path: BTreeMap<Bytes, BTreeMap<u64, WatchKinds>>,
    subscribers: BTreeMap<u64, Subscriber>,
    /// The number of pairs of a path and a subscriber with at least one watch.
    count: usize,
    /// The number of recursive watches. Without any, a change needs no lookup of its ancestors.
    recursive: usize,
    /// The sum of [`Subscriber::event_bytes`], and the number of subscribers that contribute to it.
    event_bytes: usize,
    backlogs: usize,
    /// See [`Watches::limit_events`].
    event_bytes_max: Option<usize>,
}

#[derive(Debug, Default)]
struct Subscriber {
    identities: Identities,
    paths: BTreeSet<Bytes>,
    /// The estimated memory of the watches.
    bytes: usize,
    /// See [`Watches::allow`].
    bytes_max: Option<usize>,
    events: VecDeque<Event>,
    /// The memory of the undelivered events of persistent watches.
    event_bytes: usize,
    overflow: Option<Overflow>,
}

impl WatchKinds {
    /// A one-time watch on a znode's existence and data.
    pub const DATA: WatchKinds = WatchKinds(1);
    /// A one-time watch on a znode's children and deletion.
    pub const CHILDREN: WatchKinds = WatchKinds(2);
    /// A persistent watch on a znode and the list of its children.
    pub const PERSISTENT: WatchKinds = WatchKinds(4);
    /// A persistent watch on the existence and data of a znode and all its descendants.
    pub const RECURSIVE: WatchKinds = WatchKinds(8);
    /// All kinds.
    pub const ANY: WatchKinds = WatchKinds(15);
    const NONE: WatchKinds = WatchKinds(0);

    fn intersects(self, other: WatchKinds) -> bool {
        self.0 & other.0 != 0
    }

    fn without(self, other: WatchKinds) -> WatchKinds {
        WatchKinds(self.0 & !other.0)
    }
}

impl BitOr for WatchKinds {
    type Output = WatchKinds;

    fn bitor(self, other: WatchKinds) -> WatchKinds {
        WatchKinds(self.0 | other.0)
    }
}

impl EventKind {
    /// Returns the one-time and the persistent watches on the znode's own path that the event
    /// triggers.
    fn triggers(self) -> (WatchKinds, WatchKinds) {
        let persistent = WatchKinds::PERSISTENT | WatchKinds::RECURSIVE;
        match self {
            EventKind::Created | EventKind::DataChanged => (WatchKinds::DATA, persistent),
            EventKind::Deleted => (WatchKinds::DATA | WatchKinds::CHILDREN, persistent),
            EventKind::ChildrenChanged => (WatchKinds::CHILDREN, WatchKinds::PERSISTENT),
        }
    }
}

impl Watches {
    /// Returns the number of watches. Several kinds on one path count once per subscriber.
    pub fn count(&self) -> usize {
        self.count
    }

    /// Returns the number of watched paths.
    pub fn paths(&self) -> usize {
        self.by_path.len()
    }

    /// Iterates over the watched paths in order, each with its number of subscribers.
    pub fn watched_paths(&self) -> impl Iterator<Item = (&Bytes, usize)> {
        self.by_path.iter().map(|(path, watchers)| (path, watchers.len()))
    }

    /// Returns the number and the memory of a subscriber's watches.
    pub fn usage(&self, id: u64) -> WatchUsage {
        let usage = |it: &Subscriber| WatchUsage { count: it.paths.len(), bytes: it.bytes };
        self.subscribers.get(&id).map_or_default(usage)
    }

    /// Limits the memory of a subscriber's watches. A watch beyond it is not set, and the subscriber
    /// gets [`Overflow::Watches`].
    pub fn allow(&mut self, id: u64, bytes_max: usize) {
        if let Some(subscriber) = self.subscribers.get_mut(&id) {
            subscriber.bytes_max = Some(bytes_max);
        }
    }

    /// Limits the memory of all undelivered events of persistent watches. At the limit, a subscriber
    /// with at least the average backlog gets [`Overflow::Events`]. One-time watches need no limit,
    /// because each event replaces a watch.
    pub fn limit_events(&mut self, bytes_max: usize) {
        self.event_bytes_max = Some(bytes_max);
    }

    /// Iterates over the subscribers that have a watch.
    pub fn watchers(&self) -> impl Iterator<Item = u64> {
        self.subscribers.iter().filter(|(_, it)| !it.paths.is_empty()).map(|(id, _)| *id)
    }

    /// Adds a subscriber, or replaces the identities that decide which events it may see.
    pub fn subscribe(&mut self, id: u64, identities: Identities) {
        self.subscribers.entry(id).or_default().identities = identities;
    }

    /// Removes a subscriber with its watches and events.
    pub fn unsubscribe(&mut self, id: u64) {
        let subscriber = self.subscribers.remove(&id).unwrap_or_default();
        self.release_events(subscriber.event_bytes);
        for path in subscriber.paths {
            self.remove(id, &path, WatchKinds::ANY);
        }
    }

    /// Takes a subscriber's undelivered events, and appends them to `out`.
    pub fn take_events(&mut self, id: u64, out: &mut VecDeque<Event>) -> Result<(), Overflow> {
        let Some(subscriber) = self.subscribers.get_mut(&id) else { return Ok(()) };
        if let Some(overflow) = subscriber.overflow {
            return Err(overflow);
        }
        let bytes = std::mem::take(&mut subscriber.event_bytes);
        out.extend(std::mem::take(&mut subscriber.events));
        self.release_events(bytes);
        Ok(())
    }

    /// Records that changes could not be matched against a subscriber's watches.
    pub fn lose_events(&mut self, id: u64) {
        if let Some(subscriber) = self.subscribers.get_mut(&id) {
            subscriber.overflow = Some(Overflow::Compacted);
        }
    }

    /// Returns whether a watch matches a change.
    pub fn is_watched(&self, change: &NodeChange) -> bool {
        change.event().is_some_and(|kind| !self.matches(kind, &change.path).is_empty())
    }

    /// Triggers the watches that match a change of `revision`. `tree` must show the keys directly
    /// after that change. Calls `wake` for each subscriber that had no undelivered event before.
    pub fn trigger(
        &mut self,
        revision: u64,
        change: &NodeChange,
        tree: &impl Tree,
        mut wake: impl FnMut(u64),
    ) {
        let Some((kind, node)) = change.event().zip(change.after.or(change.before)) else { return };
        let matches = self.matches(kind, &change.path);
        if matches.is_empty() {
            return;
        }
        let event = Event { revision, kind, path: Bytes::copy_from_slice(&change.path) };
        // The subscribers share the path.
        let bytes = EVENT_BYTES + event.path.len().div_ceil(matches.len());
        for id in matches {
            let is_one_time = self.remove(id, &change.path, kind.triggers().0);
            let Some(subscriber) = self.subscribers.get_mut(&id) else { continue };
            let client = subscriber.identities.as_bytes();
            if acl_table::check(tree, node.record.acl, client, Permissions::READ).is_err() {
                continue;
            }
            if subscriber.overflow.is_some() {
                continue;
            }
            if subscriber.events.is_empty() {
                wake(id);
            }
            subscriber.events.push_back(event.clone());
            if is_one_time {
                continue;
            }
            self.backlogs += usize::from(subscriber.event_bytes == 0);
            subscriber.event_bytes += bytes;
            self.event_bytes += bytes;
            if self.event_bytes_max.is_some_and(|bytes_max| self.event_bytes > bytes_max)
                && subscriber.event_bytes >= self.event_bytes / self.backlogs
            {
                (subscriber.overflow, subscriber.events) =
                    (Some(Overflow::Events), VecDeque::new());
                let bytes = std::mem::take(&mut subscriber.event_bytes);
                self.release_events(bytes);
            }
        }
    }

    pub(crate) fn add(&mut self, id: u64, path: &[u8], kinds: WatchKinds) {
        let held = self.kinds(id, path);
        if held == WatchKinds::NONE
            && let Some(subscriber) = self.subscribers.get_mut(&id)
            && subscriber.bytes_max.is_some_and(|bytes_max| subscriber.bytes >= bytes_max)
        {
            subscriber.overflow.get_or_insert(Overflow::Watches);
            return;
        }
        self.set(id, path, held | kinds);
    }

    /// Returns whether a subscriber has a watch of one of these kinds on `path`.
    pub(crate) fn contains(&self, id: u64, path: &[u8], kinds: WatchKinds) -> bool {
        self.kinds(id, path).intersects(kinds)
    }

    /// Removes a subscriber's watches of these kinds from `path`. Returns whether it had one.
    pub(crate) fn remove(&mut self, id: u64, path: &[u8], kinds: WatchKinds) -> bool {
        let held = self.kinds(id, path);
        self.set(id, path, held.without(kinds));
        held.intersects(kinds)
    }

    fn release_events(&mut self, bytes: usize) {
        self.event_bytes -= bytes;
        self.backlogs -= usize::from(bytes > 0);
    }

    /// Returns the subscribers whose watches match an event, each once.
    fn matches(&self, kind: EventKind, path: &[u8]) -> Vec<u64> {
        let with = |path: &[u8], wanted: WatchKinds| {
            let watchers = self.by_path.get(path).into_iter().flatten();
            watchers.filter(move |(_, kinds)| kinds.intersects(wanted)).map(|(id, _)| *id)
        };
        let (one_time, persistent) = kind.triggers();
        let mut matches: Vec<u64> = with(path, one_time | persistent).collect();
        if self.recursive > 0 && kind != EventKind::ChildrenChanged {
            let lineage = iter::successors(Some(path), |path| {
                path::parent(path).filter(|_| *path != path::ROOT)
            });
            matches.extend(lineage.skip(1).flat_map(|path| with(path, WatchKinds::RECURSIVE)));
            matches.sort_unstable();
            matches.dedup();
        }
        matches
    }

    fn kinds(&self, id: u64, path: &[u8]) -> WatchKinds {
        self.by_path.get(path).and_then(|watchers| watchers.get(&id)).copied().unwrap_or_default()
    }

    /// Replaces the watches of one subscriber on one path, and updates the totals.
    fn set(&mut self, id: u64, path: &[u8], kinds: WatchKinds) {
        let before = self.kinds(id, path);
        if before == kinds {
            return;
        }
        self.recursive += usize::from(kinds.intersects(WatchKinds::RECURSIVE));
        self.recursive -= usize::from(before.intersects(WatchKinds::RECURSIVE));
        let shared = self.by_path.get_key_value(path).map(|(path, _)| path.clone());
        let path = shared.unwrap_or_else(|| Bytes::copy_from_slice(path));
        let subscriber = self.subscribers.get_mut(&id);
        let watchers = self.by_path.entry(path.clone()).or_default();
        let old_payer = watchers.keys().next().copied();
        if kinds == WatchKinds::NONE {
            watchers.remove(&id);
            self.count -= 1;
            if let Some(subscriber) = subscriber {
                subscriber.paths.remove(&path);
                subscriber.bytes -= WATCH_BYTES;
            }
        } else if watchers.insert(id, kinds).is_none() {
            let subscriber = subscriber.expect("only a subscriber adds watches");
            subscriber.paths.insert(path.clone());
            subscriber.bytes += WATCH_BYTES;
            self.count += 1;
        }
        let payer = watchers.keys().next().copied();
        if payer.is_none() {
            self.by_path.remove(&path);
        }
        if payer != old_payer {
            if let Some(subscriber) = old_payer.and_then(|id| self.subscribers.get_mut(&id)) {
                subscriber.bytes -= PATH_BYTES + path.len();
            }
            if let Some(subscriber) = payer.and_then(|id| self.subscribers.get_mut(&id)) {
                subscriber.bytes += PATH_BYTES + path.len();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::Key;
    use crate::record::Node;
    use crate::tree::Entry;

    struct EmptyTree;

    impl Tree for EmptyTree {
        fn get(&self, _: &[u8]) -> Option<Entry<'_>> {
            None
        }

        fn scan(&self, _: &[u8], _: &[u8], _: &mut dyn FnMut(&[u8]) -> bool) {}
    }

    /// Regression test: one revision with more than 65,536 events disconnected an idle watcher.
    #[test]
    fn subscriber_exceeds_its_share_of_events_while_the_total_has_room() {
        let mut watches = Watches::default();
        watches.limit_events(100_000 * EVENT_BYTES);
        watches.subscribe(1, Identities::default());
        watches.add(1, b"/a", WatchKinds::PERSISTENT);
        let change =
            NodeChange { path: Key::from(b"/a"), before: None, after: Some(Node::default()) };
        let mut take_after = |count| {
            for _ in 0..count {
                watches.trigger(2, &change, &EmptyTree, drop);
            }
            let mut events = VecDeque::new();
            watches.take_events(1, &mut events).map(|()| events.len())
        };
        assert_eq!(take_after(70_000), Ok(70_000));
        assert_eq!(take_after(100_000), Err(Overflow::Events));
        watches.unsubscribe(1);
        assert_eq!((watches.event_bytes, watches.backlogs), (0, 0));
    }

    #[test]
    fn shared_path_is_charged_once_for_as_long_as_it_is_watched() {
        let mut watches = Watches::default();
        for id in [2, 1] {
            watches.subscribe(id, Identities::default());
            watches.add(id, b"/a", WatchKinds::DATA);
        }
        let with_path = WATCH_BYTES + PATH_BYTES + 2;
        assert_eq!([1, 2].map(|id| watches.usage(id).bytes), [with_path, WATCH_BYTES]);
        watches.unsubscribe(1);
        assert_eq!(watches.usage(2), WatchUsage { count: 1, bytes: with_path });
        watches.allow(2, with_path);
        watches.add(2, b"/b", WatchKinds::DATA);
        assert_eq!(watches.count(), 1);
        assert_eq!(watches.take_events(2, &mut VecDeque::new()), Err(Overflow::Watches));
    }
}
