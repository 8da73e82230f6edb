//! A differential test of three state machines: a node, a replica and the reference model. The
//! replica is occasionally restored from the node's snapshots and checkpoints. All three must agree
//! after every entry, although the node and the replica mostly have different thresholds.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use protocol::{ChangePosition, Expiry};

use super::budgets::{self, to_model};
use super::generator::{Clients, Random};
use super::harness::{Node, checkpoint, restore, snapshot, trim};
use super::model::{Model, ModelLease};
use crate::{
    APPEND_LEVEL, Applied, ChangeRef, CheckStatus, Claim, Command, HISTORY_LEVEL, ItemRef,
    LEASE_LEVEL, Order, Origin, Restorer, RevisionError, SCALE_LEVEL, StateTuning, ViewProgress,
};

pub mod overlapping_deletes;

pub struct Trial {
    pub clients: Clients,
    model: Model,
    node: Node,
    replica: Node,
    view: Option<Streamed>,
    /// The random source for the replica's work budgets, which limit how many keys each step of
    /// applying an entry may delete or visit.
    sizes: Random,
    /// The hash of the node's keys after each entry, by revision.
    key_hashes: BTreeMap<u64, u128>,
    /// The number of entries after which the replica had unpurged keys.
    pub unpurged_entries: usize,
}

/// A checkpoint that is written piece by piece while further entries are applied.
struct Streamed {
    expected: Vec<u8>,
    bytes: Vec<u8>,
}

impl Trial {
    pub fn new(clients: Clients) -> Trial {
        let (node, replica) = (with_production_tuning(Node::new()), Node::new());
        Trial {
            clients,
            model: Model::new(),
            node,
            replica,
            view: None,
            sizes: Random::new(1),
            key_hashes: BTreeMap::new(),
            unpurged_entries: 0,
        }
    }

    /// Applies a random entry to the node under test and to the reference model, and returns its
    /// outcomes. A second state machine (the replica) applies the entry in steps or is restored
    /// from the node. Asserts that all three agree.
    pub fn step(&mut self) -> Vec<Applied> {
        self.clients.observe(&self.node.state);
        if self.clients.random.below(40) == 0 {
            self.raise();
        }
        let commands = self.clients.entry(6);
        self.apply(&commands)
    }

    fn apply(&mut self, commands: &[(Origin, Command)]) -> Vec<Applied> {
        self.model.time_ms = 1_001 + self.node.state.applied_index();
        let expected = self.model.apply(commands);
        assert_eq!(self.node.apply(commands), expected);
        assert_same(&self.node, &self.model);
        assert_same_leases(&self.node, &self.model);
        assert_same_past(&self.node, &self.model, &mut self.clients.random);
        assert_changes_replay(&self.node, &self.model, &mut self.clients.random);
        self.check_past_hash();
        match self.clients.random.below(20) {
            0 => self.replica = with_production_tuning(restore(&snapshot(&self.node))),
            1 => self.replica = restore(&snapshot(&self.node)),
            2 => self.replica = reopen(&self.node),
            _ => {
                let Trial { replica, model, sizes, .. } = self;
                assert_eq!(budgets::apply(replica, commands, &model.steps, sizes), expected);
            }
        }
        self.check_unpurged();
        assert_eq!(self.replica.state.hash(), self.node.state.hash());
        assert_eq!(self.replica.state.hash_history(), self.node.state.hash_history());
        self.check();
        self.stream();
        expected
    }

    /// Raises the feature level of the model and both state machines. The level may already be as
    /// high as the randomly chosen target.
    fn raise(&mut self) {
        self.model.begin_history();
        let levels = [HISTORY_LEVEL, LEASE_LEVEL, SCALE_LEVEL, APPEND_LEVEL];
        let level = levels[self.clients.random.below_usize(levels.len())];
        for node in [&mut self.node, &mut self.replica] {
            node.raise(level);
        }
    }

    /// Checks that the replica's reads do not depend on its unpurged keys, and then reclaims a
    /// little, so that a purge spans several entries.
    fn check_unpurged(&mut self) {
        let Trial { replica, model, sizes, .. } = self;
        if replica.state.unpurged() == 0 {
            return;
        }
        self.unpurged_entries += 1;
        assert_same(replica, model);
        assert_same_leases(replica, model);
        assert_same_past(replica, model, sizes);
        assert_changes_replay(replica, model, sizes);
        assert_same_at_random_position(replica, &self.node, sizes);
        budgets::relocate_random_value(replica, sizes);
        assert_ne!(replica.state.check(1 + sizes.below_usize(40)), CheckStatus::Rotten);
        replica.state.purge(sizes.below(3) / 2);
        replica.state.trim(sizes.below(20));
    }

    /// Checks that the replica can derive a past hash of the keys. Uses the oldest readable
    /// revision for which the node's hash was recorded.
    fn check_past_hash(&mut self) {
        let state = &self.node.state;
        self.key_hashes.insert(state.revision(), state.hash_keys());
        let state = &self.replica.state;
        let mut readable = self.key_hashes.range(state.oldest_revision()..=state.revision());
        let Some((&revision, &expected)) = readable.next() else { return };
        let later = state.change_slice(revision.into(), usize::MAX);
        assert_eq!(
            later.hash_differences(None).fold(state.hash_keys(), u128::wrapping_sub),
            expected
        );
    }

    fn check(&mut self) {
        let items_max = 1 + self.clients.random.below_usize(20);
        assert_ne!(self.node.state.check(items_max), CheckStatus::Rotten);
    }

    fn stream(&mut self) {
        let bytes_max = 1 + self.clients.random.below_usize(2_000);
        let state = &mut self.node.state;
        let view = self.view.get_or_insert_with(|| {
            let expected = checkpoint(state);
            trim(state);
            state.view_begin();
            Streamed { expected, bytes: Vec::new() }
        });
        if state.view_next(bytes_max, &mut view.bytes) == ViewProgress::Done {
            assert!(view.bytes == view.expected, "the view must match the state at its start");
            assert!(state.view_is_valid());
            state.view_end();
            self.view = None;
        }
    }

    pub fn finish(self) {
        assert_eq!(snapshot(&self.replica), snapshot(&self.node));
    }
}

fn with_production_tuning(node: Node) -> Node {
    Node { state: node.state.with_tuning(StateTuning::default()), ..node }
}

/// Returns the node as it would be after a restart from a checkpoint.
pub fn reopen(node: &Node) -> Node {
    let mut restorer = Restorer::new();
    restorer.push(&checkpoint(&node.state)).unwrap();
    Node::of(restorer.finish().unwrap(), node.log.clone())
}

fn assert_same(node: &Node, model: &Model) {
    let state = &node.state;
    assert_eq!((state.revision(), state.grants()), (model.revision, model.locks.grants));
    assert_eq!(state.sessions().collect::<Vec<_>>(), model.sessions());
    let consumers =
        state.consumers().map(|(name, revision)| (Bytes::copy_from_slice(name), revision));
    assert_eq!(consumers.collect::<BTreeMap<_, _>>(), model.consumers);
    assert!(state.metadata().iter().eq(model.metadata.iter().map(|(key, value)| (*key, &**value))));
    let mut keys = Vec::new();
    state.range(b"", None, usize::MAX, usize::MAX, |key, item| {
        keys.push((Bytes::copy_from_slice(key), to_model(node, key, &item)));
    });
    assert!(keys.iter().map(|(key, item)| (key, item)).eq(&model.keys));
    assert_eq!(state.keys(), keys.len());
    if let Some((middle, _)) = keys.get(keys.len() / 2) {
        assert_eq!(state.count(b"", Some(middle)), keys.len() as u64 / 2);
        assert_eq!(state.count(middle, None), keys.len().div_ceil(2) as u64);
    }
    let times = model.keys.values().filter_map(|item| match item.end {
        Expiry::Time(ms) => Some(ms),
        Expiry::Never | Expiry::Session(_) => None,
    });
    let openings = model.locks.closed.values().copied();
    assert_eq!(state.next_expiry_ms(), times.chain(openings).min());
    let seen = state.locks(b"").map(|(name, lock)| {
        let of = |claim: Claim| (claim.session, claim.sequence);
        let holders = lock.holders.iter().map(|holder| (of(holder.claim), holder.token));
        let waiters = lock.queue().waiters.iter().map(|waiter| of(waiter.claim));
        let name = Bytes::copy_from_slice(name);
        (name, holders.collect(), waiters.collect(), lock.queue().closed_until_ms)
    });
    assert_eq!(seen.collect::<Vec<_>>(), model.locks.seen());
}

/// Checks the live leases, and the lease ID of every current and retained version.
fn assert_same_leases(node: &Node, model: &Model) {
    let state = &node.state;
    assert_eq!(state.leases_count(), model.leases.len());
    for (id, session) in &model.leases {
        let crate::Lease { id, ttl_s, deadline_ms, .. } = state.lease(*id).unwrap();
        assert_eq!(ModelLease { id, ttl_s, deadline_ms }, model.granted[session]);
        let attached = model.keys.iter().filter(|(_, item)| item.end == Expiry::Session(*session));
        assert!(state.lease_keys(*session).eq(attached.map(|(key, _)| &key[..])));
    }
    let Some(floor) = model.floor else { return };
    // Start at the oldest readable revision if its changes are still retained, and at the next
    // revision otherwise.
    let changes = state.changes_after((floor - 1).into());
    let changes = changes.or_else(|_| state.changes_after(floor.into())).unwrap();
    let versions = changes.flat_map(|change| [change.before, change.after]).flatten();
    for item in versions.chain(state.scan(b"", None).map(|(_, item)| item)) {
        let Expiry::Session(session) = item.end else { continue };
        let expected = model.granted.get(&session).map_or(0, |lease| lease.id);
        assert_eq!(state.lease_id(item.end), expected);
    }
}

/// Checks that reads of past revisions match the model.
fn assert_same_past(node: &Node, model: &Model, random: &mut Random) {
    let (state, newest) = (&node.state, model.revision);
    let Some(floor) = model.floor else {
        let refused = state.readable(newest - 1);
        assert!(newest == 1 || refused == Err(RevisionError::NoHistory), "{refused:?}");
        return;
    };
    assert_eq!(state.hidden_below(), model.hidden_below);
    let oldest = floor.max(model.hidden_below.unwrap_or(0));
    assert_eq!(state.visible(oldest), Ok(oldest));
    if let Some(revision) = (1..oldest).next_back() {
        assert_eq!(state.visible(revision), Err(RevisionError::Compacted { revision, oldest }));
    }
    let (oldest, revision) = (floor, newest + 1);
    assert_eq!(state.retained().unwrap().revision, oldest);
    assert_eq!(state.readable(revision), Err(RevisionError::Future { revision, newest }));
    if let Some(revision) = (1..oldest).next_back() {
        assert_eq!(state.readable(revision), Err(RevisionError::Compacted { revision, oldest }));
    }
    let revision = state.readable(oldest + random.below(newest - oldest + 1)).unwrap();
    let expected = &model.past[&revision];
    for order in [Order::Ascending, Order::Descending] {
        let items = state.scan_at((b"", None), order, revision.into());
        let items = items.filter_map(|seen| {
            Some((
                Bytes::copy_from_slice(&seen.key.bytes()),
                to_model(node, &seen.key.bytes(), &seen.item?),
            ))
        });
        let mut items: Vec<_> = items.collect();
        if order == Order::Descending {
            items.reverse();
        }
        assert!(items.iter().map(|(key, item)| (key, item)).eq(expected), "{revision} {order:?}");
    }
    let keys: BTreeSet<_> = model.past.values().flat_map(BTreeMap::keys).collect();
    let Some(&key) = keys.iter().nth(random.below_usize(keys.len().max(1))) else { return };
    let item = state.get_at(key, revision).map(|item| to_model(node, key, &item));
    assert_eq!(item.as_ref(), expected.get(key));
    let before = random.below(newest + 2);
    let versions = state.versions(key, before);
    let versions = versions.map(|(at, item)| (at, item.map(|item| to_model(node, key, &item))));
    let versions: Vec<_> = versions.collect();
    let mut expected = model.versions(key);
    expected.retain(|(at, _)| before == 0 || *at < before && before > floor);
    assert!(versions.iter().map(|(at, item)| (*at, item.as_ref())).eq(expected), "before {before}");
}

/// Checks that two nodes give the same scan, changes and slice at a position within a revision.
fn assert_same_at_random_position(node: &Node, other: &Node, random: &mut Random) {
    let (newest, oldest) = (node.state.revision(), node.state.oldest_revision());
    let revision = newest - random.below(4).min(newest - oldest);
    let changes = if revision < newest { random.below(6) } else { 0 };
    let Ok(later) = other.state.changes_after(revision.into()) else { return };
    let changes = changes.min(later.take_while(|it| it.revision == revision + 1).count() as u64);
    let (at, len_max) = (ChangePosition { revision, changes }, random.below_usize(8));
    let read = |node: &Node| {
        let item = |key: &[u8], item: Option<ItemRef<'_>>| {
            (key.to_vec(), item.map(|item| to_model(node, key, &item)))
        };
        let change =
            |it: ChangeRef<'_>| (it.revision, item(&it.key.bytes(), it.before), it.after.is_some());
        let scan = node.state.scan_at((b"", None), Order::Ascending, at);
        let scan = scan.filter(|it| it.item.is_some()).map(|it| item(&it.key.bytes(), it.item));
        let slice = node.state.change_slice(at, len_max);
        (
            scan.collect::<Vec<_>>(),
            node.state.changes_after(at).unwrap().map(change).collect::<Vec<_>>(),
            (slice.iter().map(change).collect::<Vec<_>>(), slice.end()),
        )
    };
    assert_eq!(read(node), read(other), "{at:?}");
}

/// Checks that replaying the changes from any retained revision reproduces every later state.
fn assert_changes_replay(node: &Node, model: &Model, random: &mut Random) {
    let Some(floor) = model.floor else { return };
    let first = floor + 1 + random.below(model.revision - floor + 1);
    let Ok(changes) = node.state.changes_after((first - 1).into()) else {
        panic!("the changes of revision {first} must be retained");
    };
    let (mut keys, mut at) = (model.past[&(first - 1)].clone(), first - 1);
    for change in changes {
        if change.revision > at {
            assert_eq!(keys, model.past[&at], "revision {at}");
            assert_eq!(change.revision, at + 1);
            at = change.revision;
        }
        let key = Bytes::copy_from_slice(&change.key.bytes());
        let before = change.before.map(|item| to_model(node, &change.key.bytes(), &item));
        assert_eq!(keys.get(&key), before.as_ref());
        match change.after.map(|item| to_model(node, &change.key.bytes(), &item)) {
            Some(item) => keys.insert(key, item),
            None => keys.remove(&key),
        };
    }
    assert_eq!((&keys, at), (&model.keys, model.revision));
}
