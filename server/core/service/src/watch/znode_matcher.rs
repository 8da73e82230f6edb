//! Matches changes against the ZooKeeper watches of a node, and tells connections when their
//! sessions have ended.
//!
//! One position in the change list serves all watches. A connection advances it to the current
//! revision before it sets a watch, and before it takes its events. A watch therefore sees exactly
//! the changes after the read that set it, and no reply overtakes an event.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::RwLock;
use protocol::ChangePosition;
use raft::Micros;
use replica::{Availability, ELECTION};
use state::mutant::{self, Mutant};
use state::{ChangeRef, ChangeSlice, ItemRef, Order, State};
use znode::{Entry, Event, Identities, NodeChange, Overflow, Tree, WatchUsage, Watches};

use super::feed::{ChangeFeed, Handover, Matcher, Matching};
use crate::queue::ClientQueue;

/// The maximum number of changes that are matched under one lock of the state.
const STEP_CHANGES_MAX: usize = 2_048;

/// The ZooKeeper connections of a node, with their watches.
#[derive(Debug, Default)]
pub(crate) struct ZnodeMatcher {
    watches: Watches,
    subscriptions: BTreeMap<u64, Arc<Subscription>>,
    /// The availability that the sessions were last checked against, and since when.
    checked: (Availability, Micros),
}

/// The link between the hub and one connection.
#[derive(Debug)]
pub(crate) struct Subscription {
    queue: Arc<ClientQueue>,
    /// The session ID and its generation. A read-only connection to a leaderless node has neither.
    pub(crate) session: Option<(u64, u64)>,
    is_ended: AtomicBool,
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

impl Matcher for ZnodeMatcher {
    const SWEEP_US: u64 = 200_000;

    fn watches(&self) -> usize {
        self.watches.count()
    }
}

impl ChangeFeed<ZnodeMatcher> {
    /// Returns the numbers of watches, of watched paths, and of connections with a watch.
    pub(crate) fn counts(&self) -> (usize, usize, usize) {
        self.as_matched(|watches| (watches.count(), watches.paths(), watches.watchers().count()))
    }

    /// Returns the first `limit` watched paths, each with the number of connections that watch it.
    pub(crate) fn watched_paths(&self, limit: usize) -> Vec<(Bytes, usize)> {
        self.as_matched(|watches| {
            watches.watched_paths().take(limit).map(|(path, count)| (path.clone(), count)).collect()
        })
    }

    /// Registers a connection, or replaces its subscription and identities.
    pub(crate) fn subscribe(&self, subscription: &Arc<Subscription>, identities: Identities) {
        self.update(|it| {
            it.matcher.watches.subscribe(subscription.id(), identities);
            it.matcher.subscriptions.insert(subscription.id(), Arc::clone(subscription));
        });
    }

    /// Limits the memory of the events that the connections have not taken.
    pub(crate) fn limit_events(&self, bytes_max: usize) {
        self.update(|it| it.matcher.watches.limit_events(bytes_max));
    }

    pub(crate) fn unsubscribe(&self, id: u64) {
        self.update(|it| {
            it.matcher.watches.unsubscribe(id);
            it.matcher.subscriptions.remove(&id);
        });
    }

    /// Matches all applied changes, and then calls `use_watches` while the state is still locked.
    pub(crate) fn caught_up<R>(
        &self,
        state: &RwLock<State>,
        use_watches: impl FnOnce(&State, &mut Watches) -> R,
    ) -> R {
        self.update(|it| {
            loop {
                let (state, handovers) = self.read(state);
                if it.match_step(&state, &handovers) {
                    let result = use_watches(&state, &mut it.matcher.watches);
                    // Publish the position before the state is unlocked, so that the replica
                    // announces every later entry.
                    self.publish(it);
                    return result;
                }
            }
        })
    }

    /// Appends a connection's events up to the current revision to `out`. Returns its remaining
    /// watches.
    pub(crate) fn take_events(
        &self,
        subscription: &Subscription,
        state: &RwLock<State>,
        out: &mut VecDeque<Event>,
    ) -> Result<WatchUsage, Overflow> {
        let id = subscription.id();
        let mut take =
            |watches: &mut Watches| watches.take_events(id, out).map(|()| watches.usage(id));
        if mutant::is(Mutant::ReplyOvertakesEvent) {
            return self.as_matched(take);
        }
        self.caught_up(state, |_, watches| take(watches))
    }

    /// Matches one step of changes and, when due, checks the sessions. Returns when the next pass
    /// is due, if there is a connection.
    pub(super) fn run_pass(
        &self,
        now: Micros,
        state: &RwLock<State>,
        availability: Availability,
    ) -> Option<Micros> {
        self.update(|it| {
            if it.matcher.checked.0 != availability {
                it.matcher.checked = (availability, now);
                it.sweep_at = now;
            }
            if it.matcher.subscriptions.is_empty() {
                self.take_handovers();
                return None;
            }
            let (state, handovers) = self.read(state);
            let is_caught_up = it.match_step(&state, &handovers);
            if it.take_sweep(now) {
                it.sweep(&state, now);
            }
            Some(if is_caught_up { it.sweep_at } else { now })
        })
    }

    /// Calls `use_watches` without matching any change first.
    fn as_matched<R>(&self, use_watches: impl FnOnce(&mut Watches) -> R) -> R {
        self.update(|it| use_watches(&mut it.matcher.watches))
    }
}

impl Matching<ZnodeMatcher> {
    /// Matches the next changes. Returns whether all changes of `state` are now matched.
    fn match_step(&mut self, state: &State, handovers: &[Handover]) -> bool {
        for handover in handovers {
            self.match_compacted(&handover.changes, state);
        }
        let current = ChangePosition::from(state.revision());
        if self.matcher.watches.count() == 0 || self.position >= current {
            self.position = current;
            return true;
        }
        let is_readable = !state.is_quarantined() && state.readable(self.position.revision).is_ok();
        let Some(changes) = state.changes_after(self.position).ok().filter(|_| is_readable) else {
            // A snapshot or a compaction has removed changes that were not matched. The clients
            // must reconnect and restore their watches.
            for id in self.matcher.watches.watchers().collect::<Vec<_>>() {
                self.matcher.watches.lose_events(id);
                self.matcher.subscriptions[&id].end();
            }
            self.position = current;
            return true;
        };
        for (count, change) in changes.enumerate() {
            if count == STEP_CHANGES_MAX {
                return false;
            }
            self.position = position_after(self.position, &change);
            if let Some(node) = change.to_node_change() {
                self.trigger(change.revision, &node, &PastTree { state, at: self.position });
            }
        }
        self.position = current;
        true
    }

    /// Matches changes that a compaction has removed from `state`. Their ACLs are looked up in the
    /// current tree, so matching stops at a watched change whose ACL no longer exists.
    fn match_compacted(&mut self, changes: &ChangeSlice, state: &State) {
        let is_gap = changes.start() > self.position;
        let is_needed =
            self.matcher.watches() > 0 && state.readable(self.position.revision).is_err();
        if is_gap || state.is_quarantined() || !is_needed {
            return;
        }
        let (mut position, tree) =
            (changes.start(), PastTree { state, at: state.revision().into() });
        for change in changes.iter() {
            position = position_after(position, &change);
            if let Some(node) = change.to_node_change().filter(|_| position > self.position) {
                if !node.has_acl_in(&tree) && self.matcher.watches.is_watched(&node) {
                    return;
                }
                self.trigger(change.revision, &node, &tree);
            }
            self.position = self.position.max(position);
        }
        self.position = self.position.max(changes.end());
    }

    fn trigger(&mut self, revision: u64, change: &NodeChange, tree: &PastTree<'_>) {
        let ZnodeMatcher { watches, subscriptions, .. } = &mut self.matcher;
        watches.trigger(revision, change, tree, |id| {
            self.woken.extend(subscriptions.get(&id).map(|it| Arc::clone(&it.queue)));
        });
    }

    /// Ends the connections whose sessions have ended or moved, and those that this node cannot
    /// serve. Read-only connections exist only on a leaderless node.
    ///
    /// A session's connection outlasts a third of the session's timeout without a leader. That leaves
    /// the client time to find another node, and spares it a disconnect during a slow election.
    fn sweep(&self, state: &State, now: Micros) {
        let (availability, since) = self.matcher.checked;
        let is_over = |subscription: &Subscription| {
            let Some((session, generation)) = subscription.session else {
                return availability != Availability::Leaderless;
            };
            let session = state.session(session).filter(|it| it.generation == generation);
            session.is_none_or(|session| match availability {
                Availability::Starting | Availability::Serving => false,
                Availability::Leaderless => {
                    now.0 - since.0 + ELECTION.base_us >= session.ttl_ms * 1_000 / 3
                }
                Availability::Restoring | Availability::Behind | Availability::Stopping => true,
            })
        };
        let subscriptions = self.matcher.subscriptions.values();
        subscriptions.filter(|it| !it.is_ended() && is_over(it)).for_each(|it| it.end());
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
