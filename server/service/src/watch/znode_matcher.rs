//! Matches changes against the ZooKeeper watches of a node, and tells connections when their
//! sessions have ended.
//!
//! One position in the change list serves all watches. A connection advances it to the current
//! revision before it sets a watch, and before it takes its events. A watch therefore sees exactly
//! the changes after the read that set it, and no reply overtakes an event.
//!
//! Lock order: the hub, then the state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use protocol::ChangePosition;
use raft::Micros;
use replica::{Availability, LEADERLESS_AFTER_US, Notice};
use state::mutant::{self, Mutant};
use state::{ChangeRef, ChangeSlice, ItemRef, Order, State};
use tokio::sync::Notify;
use znode::{Entry, Event, Identities, NodeChange, Overflow, Tree, Watches};

use super::hub::MatchPass;
use crate::queue::ClientQueue;

/// The maximum number of changes that are matched under one lock of the state.
const STEP_CHANGES_MAX: usize = 2_048;
/// The interval between checks for sessions that have ended or moved.
const SWEEP_US: u64 = 200_000;

/// The ZooKeeper connections of a node, with their watches.
#[derive(Debug, Default)]
pub(crate) struct ZnodeHub {
    inner: Mutex<Inner>,
    /// The first revision that has not been fully matched; 0 while there is no watch. The replica's
    /// thread reads it without locking `inner`.
    next_revision: AtomicU64,
    /// The unmatched changes that the replica has handed over before compactions (P47).
    compacted: Mutex<Vec<ChangeSlice>>,
    notified: Notify,
}

/// The link between the hub and one connection.
#[derive(Debug)]
pub(crate) struct Subscription {
    queue: Arc<ClientQueue>,
    /// The session ID and its generation. A read-only connection to a leaderless node has neither.
    pub(crate) session: Option<(u64, u64)>,
    is_ended: AtomicBool,
}

#[derive(Debug, Default)]
struct Inner {
    watches: Watches,
    subscriptions: BTreeMap<u64, Arc<Subscription>>,
    /// The changes up to this position have been matched against all watches.
    matched: ChangePosition,
    sweep_at: Micros,
    /// The node's availability, and when a pass first saw it.
    availability: (Availability, Micros),
    /// The connections that were woken since the last pass.
    woken: BTreeMap<u64, Arc<ClientQueue>>,
}

/// The tree directly after one change.
struct PastTree<'a> {
    state: &'a State,
    at: ChangePosition,
}

impl Subscription {
    pub(crate) fn new(queue: Arc<ClientQueue>, session: Option<(u64, u64)>) -> Arc<Subscription> {
        Arc::new(Subscription { queue, session, is_ended: AtomicBool::new(false) })
    }

    pub(crate) fn id(&self) -> u64 {
        self.queue.client().0
    }

    /// Whether the connection must close: its session has ended or moved, it has lost events, or
    /// the node's availability has changed.
    pub(crate) fn is_ended(&self) -> bool {
        self.is_ended.load(Ordering::Acquire)
    }

    /// Makes the connection close, and wakes it.
    pub(crate) fn end(&self) {
        self.is_ended.store(true, Ordering::Release);
        self.queue.wake();
    }
}

impl ZnodeHub {
    /// Handles a notice from the replica. Runs on the replica's thread.
    pub(crate) fn notify(&self, notice: &Notice) {
        match notice {
            Notice::Compacting { changes, .. } if self.matched_revision().is_some() => {
                self.compacted.lock().push(changes.clone());
            }
            Notice::Applied if self.matched_revision().is_some() => {
                self.notified.notify_one();
            }
            Notice::Availability { .. } => self.notified.notify_one(),
            Notice::Applied | Notice::Term(_) | Notice::Compacting { .. } => {}
        }
    }

    /// The revision up to which changes have been matched; `None` if there is no watch.
    pub(crate) fn matched_revision(&self) -> Option<u64> {
        self.next_revision.load(Ordering::SeqCst).checked_sub(1)
    }

    /// Waits until the replica has applied entries that may trigger a watch.
    pub(crate) async fn notified(&self) {
        self.notified.notified().await;
    }

    /// Returns the numbers of watches, of watched paths, and of connections with a watch.
    pub(crate) fn counts(&self) -> (usize, usize, usize) {
        let watches = &self.inner.lock().watches;
        (watches.count(), watches.paths(), watches.watchers().count())
    }

    /// Returns the first `limit` watched paths, each with the number of connections that watch it.
    pub(crate) fn watched_paths(&self, limit: usize) -> Vec<(Bytes, usize)> {
        let watches = &self.inner.lock().watches;
        watches.watched_paths().take(limit).map(|(path, count)| (path.clone(), count)).collect()
    }

    /// Registers a connection, or replaces its subscription and identities.
    pub(crate) fn subscribe(&self, subscription: &Arc<Subscription>, identities: Identities) {
        let mut inner = self.inner.lock();
        inner.watches.subscribe(subscription.id(), identities);
        inner.subscriptions.insert(subscription.id(), Arc::clone(subscription));
    }

    pub(crate) fn unsubscribe(&self, id: u64) {
        let mut inner = self.inner.lock();
        inner.watches.unsubscribe(id);
        inner.subscriptions.remove(&id);
        self.publish(&inner);
    }

    /// Matches all applied changes, and then calls `use_watches` while the state is still locked.
    pub(crate) fn caught_up<R>(
        &self,
        state: &RwLock<State>,
        use_watches: impl FnOnce(&State, &mut Watches) -> R,
    ) -> R {
        let mut inner = self.inner.lock();
        loop {
            let state = state.read();
            if self.match_step(&mut inner, &state) {
                let result = use_watches(&state, &mut inner.watches);
                // Publish the position before the state is unlocked, so that the replica announces
                // every later entry.
                self.publish(&inner);
                return result;
            }
        }
    }

    /// Appends a connection's events up to the current revision to `out`. Returns the estimated
    /// memory of its remaining watches.
    pub(crate) fn take_events(
        &self,
        subscription: &Subscription,
        state: &RwLock<State>,
        out: &mut VecDeque<Event>,
    ) -> Result<usize, Overflow> {
        let id = subscription.id();
        let mut take =
            |watches: &mut Watches| watches.take_events(id, out).map(|()| watches.bytes_of(id));
        if mutant::is(Mutant::ReplyOvertakesEvent) {
            return take(&mut self.inner.lock().watches);
        }
        self.caught_up(state, |_, watches| take(watches))
    }

    /// Matches one step of changes and, when due, checks the sessions. Adds its results to `pass`.
    pub(crate) fn run_pass(
        &self,
        now: Micros,
        state: &RwLock<State>,
        availability: Availability,
        pass: &mut MatchPass,
    ) {
        let mut inner = self.inner.lock();
        if inner.availability.0 != availability {
            (inner.availability, inner.sweep_at) = ((availability, now), now);
        }
        if inner.subscriptions.is_empty() {
            self.compacted.lock().clear();
            return inner.woken.clear();
        }
        let state = state.read();
        let is_caught_up = self.match_step(&mut inner, &state);
        if now >= inner.sweep_at {
            inner.sweep_at = Micros(now.0 + SWEEP_US);
            inner.sweep(&state, now);
        }
        pass.due = pass.due.min(if is_caught_up { inner.sweep_at } else { now });
        pass.woken.extend(std::mem::take(&mut inner.woken).into_values());
    }

    /// Matches the next changes. Returns whether all changes of `state` are now matched.
    fn match_step(&self, inner: &mut Inner, state: &State) -> bool {
        let compacted = std::mem::take(&mut *self.compacted.lock());
        for changes in compacted {
            inner.match_compacted(&changes, state);
        }
        let is_caught_up = inner.match_step(state);
        self.publish(inner);
        is_caught_up
    }

    fn publish(&self, inner: &Inner) {
        let next = if inner.watches.count() > 0 { inner.matched.revision + 1 } else { 0 };
        self.next_revision.store(next, Ordering::SeqCst);
    }
}

impl Inner {
    /// Matches the next changes. Returns whether all changes of `state` are now matched.
    fn match_step(&mut self, state: &State) -> bool {
        let current = ChangePosition::from(state.revision());
        if self.watches.count() == 0 || self.matched >= current {
            self.matched = current;
            return true;
        }
        let is_readable = !state.is_quarantined() && state.readable(self.matched.revision).is_ok();
        let Some(changes) = state.changes_after(self.matched).ok().filter(|_| is_readable) else {
            // A snapshot or a compaction has removed changes that were not matched. The clients
            // must reconnect and restore their watches.
            for id in self.watches.watchers().collect::<Vec<_>>() {
                self.watches.lose_events(id);
                self.end(id);
            }
            self.matched = current;
            return true;
        };
        for (count, change) in changes.enumerate() {
            if count == STEP_CHANGES_MAX {
                return false;
            }
            self.matched = position_after(self.matched, &change);
            if let Some(node) = change.to_node_change() {
                self.trigger(change.revision, &node, &PastTree { state, at: self.matched });
            }
        }
        self.matched = current;
        true
    }

    /// Matches changes that a compaction has removed from `state`. Their ACLs are looked up in the
    /// current tree, so matching stops at a watched change whose ACL no longer exists.
    fn match_compacted(&mut self, changes: &ChangeSlice, state: &State) {
        let is_gap = changes.start() > self.matched;
        if is_gap || state.is_quarantined() || state.readable(self.matched.revision).is_ok() {
            return;
        }
        let (mut position, tree) =
            (changes.start(), PastTree { state, at: state.revision().into() });
        for change in changes.iter() {
            position = position_after(position, &change);
            if let Some(node) = change.to_node_change().filter(|_| position > self.matched) {
                if !node.has_acl_in(&tree) && self.watches.is_watched(&node) {
                    return;
                }
                self.trigger(change.revision, &node, &tree);
            }
            self.matched = self.matched.max(position);
        }
        self.matched = self.matched.max(changes.end());
    }

    fn trigger(&mut self, revision: u64, change: &NodeChange, tree: &PastTree<'_>) {
        let Inner { watches, subscriptions, woken, .. } = self;
        watches.trigger((revision, change), tree, |id| {
            if let Some(subscription) = subscriptions.get(&id) {
                subscription.queue.wake();
                woken.insert(id, Arc::clone(&subscription.queue));
            }
        });
    }

    /// Ends the connections whose sessions have ended or moved, and those that this node cannot
    /// serve. Read-only connections exist only on a leaderless node.
    ///
    /// A session's connection outlasts a third of the session's timeout without a leader. That leaves
    /// the client time to find another node, and spares it a disconnect during a slow election.
    fn sweep(&mut self, state: &State, now: Micros) {
        let (availability, since) = self.availability;
        let is_over = |subscription: &Subscription| {
            let Some((session, generation)) = subscription.session else {
                return availability != Availability::Leaderless;
            };
            let session = state.session(session).filter(|it| it.generation == generation);
            session.is_none_or(|session| match availability {
                Availability::Starting | Availability::Serving => false,
                Availability::Leaderless => {
                    now.0 - since.0 + LEADERLESS_AFTER_US >= session.ttl_ms * 1_000 / 3
                }
                Availability::Restoring | Availability::Behind | Availability::Stopping => true,
            })
        };
        let over = self.subscriptions.values().filter(|it| is_over(it)).map(|it| it.id());
        for id in over.collect::<Vec<_>>() {
            self.end(id);
        }
    }

    fn end(&mut self, id: u64) {
        if let Some(subscription) = self.subscriptions.get(&id) {
            subscription.is_ended.store(true, Ordering::Release);
            subscription.queue.wake();
            self.woken.insert(id, Arc::clone(&subscription.queue));
        }
    }
}

impl PastTree<'_> {
    fn items<'a>(
        &'a self,
        start: &[u8],
        end: &[u8],
    ) -> impl Iterator<Item = state::ScannedKey<'a>> {
        let keys = self.state.scan_at((start, Some(end)), Order::Ascending, self.at);
        keys.filter(|scanned| scanned.item.is_some())
    }
}

impl Tree for PastTree<'_> {
    fn get(&self, key: &[u8]) -> Option<Entry<'_>> {
        self.items(key, &[key, &[0]].concat()).next()?.item.map(ItemRef::to_tree_entry)
    }

    fn scan(&self, start: &[u8], end: &[u8], visit: &mut dyn FnMut(&[u8]) -> bool) {
        self.items(start, end).all(|scanned| visit(&scanned.key.bytes()));
    }
}

/// Returns the position after `change`, which directly follows `before`.
fn position_after(before: ChangePosition, change: &ChangeRef<'_>) -> ChangePosition {
    let earlier = if before.revision + 1 == change.revision { before.changes } else { 0 };
    ChangePosition { revision: change.revision - 1, changes: earlier + 1 }
}
