//! A large delete that is committed at once, and whose keys are purged afterwards.
//!
//! The commit reserves one position in the change list for each key, in key order. A range delete
//! detaches its keys from the index. The keys of an ended session are scattered, so they stay in
//! the index, where reads [skip](crate::layer) them. The *purge* then moves the keys to the
//! history, a few at a time, while later commands are applied. Which keys a node has purged is
//! local to it, and affects neither outcomes nor reads.
//!
//! The purge passes the keys of a delete in key order. A put to a key that it has not reached
//! purges that key *out of order*. The key stays in its delete as a placeholder, so the position of
//! every key follows from its rank among the keys that the purge has not passed.
//!
//! Invariants:
//! - A key has at most one stored item, in the index or in one range delete.
//! - An unpurged key has no later change, and no tombstone of its delete.
//! - An unpurged key belongs to the earliest delete that covers it. A range delete may hold the keys
//!   of sessions that ended before it, but has no positions for them.

use std::ops;

use engine::tree::{CompactKey, Slice, Tree};

use crate::deferred_drop::DeferredDrop;
use crate::expiry_index::FrozenKeys;
use crate::item::Item;
use crate::layer::Layer;
use crate::session_key::key_of;

#[cfg(feature = "simulated")]
thread_local! {
    /// Counts the unpurged keys that this thread has visited for state hashes and expiry times.
    pub static UNPURGED_VISITS: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Records that a caller visits unpurged keys one by one, so that tests can find such scans.
#[inline]
#[cfg_attr(not(feature = "simulated"), expect(unused_variables, reason = "only tests count"))]
pub(crate) fn count_visits(keys: u64) {
    #[cfg(feature = "simulated")]
    UNPURGED_VISITS.set(UNPURGED_VISITS.get() + keys);
}

/// A committed delete whose keys the purge has not all passed.
#[derive(Clone)]
pub(crate) struct DeferredDelete {
    pub(crate) revision: u64,
    /// The number of the revision's first change, which may precede this delete.
    pub(crate) first_change: u64,
    /// The numbers of the changes that are reserved for the keys that the purge has not passed.
    pub(crate) changes: ops::Range<u64>,
    pub(crate) keys: DeletedKeys,
}

/// The keys of a delete that the purge has not passed.
#[derive(Clone)]
pub(crate) enum DeletedKeys {
    Range(DetachedRange),
    /// The ephemeral keys of a session, or the keys of a lease.
    Session(FrozenKeys),
}

/// The items that a range delete has detached from the index.
#[derive(Clone)]
pub(crate) struct DetachedRange {
    pub(crate) start: Box<[u8]>,
    /// The exclusive end; `None` is unbounded.
    pub(crate) end: Option<Box<[u8]>>,
    /// An [absent](Item::is_absent) item is a placeholder, and keeps only its expiry.
    pub(crate) items: Slice<Item, CompactKey>,
    /// The keys in `items` that belong to sessions which ended before this delete.
    pub(crate) ended: Vec<FrozenKeys>,
    /// The sessions whose entries for `items` have left the expiry index. For any other session,
    /// all entries within the range are those of deleted keys.
    pub(crate) separated: Tree<()>,
}

/// The position in the change list that is reserved for the delete of one key.
#[derive(Clone, Copy)]
pub(crate) struct ReservedPosition {
    pub(crate) number: u64,
    pub(crate) revision: u64,
    /// The number of changes that precede it within the revision.
    pub(crate) offset: u64,
}

impl DeferredDelete {
    /// Returns the number of keys that the purge has not passed.
    pub(crate) fn len(&self) -> u64 {
        match &self.keys {
            DeletedKeys::Range(range) => range.items.len(),
            DeletedKeys::Session(keys) => keys.len(),
        }
    }

    pub(crate) fn range(&self) -> Option<&DetachedRange> {
        if let DeletedKeys::Range(range) = &self.keys { Some(range) } else { None }
    }

    pub(crate) fn range_mut(&mut self) -> Option<&mut DetachedRange> {
        if let DeletedKeys::Range(range) = &mut self.keys { Some(range) } else { None }
    }

    pub(crate) fn session(&self) -> Option<&FrozenKeys> {
        if let DeletedKeys::Session(keys) = &self.keys { Some(keys) } else { None }
    }

    /// Returns whether `item`, the stored item of `key`, is one of this delete's items.
    pub(crate) fn deletes(&self, key: &[u8], item: &Item) -> bool {
        match &self.keys {
            DeletedKeys::Range(range) => range.entry(key).is_some() && !range.has_ended(key),
            DeletedKeys::Session(keys) => keys.keys().end == item.end && keys.keys().contains(key),
        }
    }

    /// Returns the position of a key that this delete [deletes](DeferredDelete::deletes).
    pub(crate) fn position_of(&self, key: &[u8]) -> ReservedPosition {
        let rank = match &self.keys {
            DeletedKeys::Range(range) => range.layer().count(b"", Some(key)),
            DeletedKeys::Session(keys) => keys.keys().count(b"", Some(key)),
        };
        self.position(self.changes.start + rank)
    }

    /// Passes the first key, and returns its position. Also returns its item if this delete stores
    /// it. The key of a session that ended before a range delete has no position.
    pub(crate) fn pass(
        &mut self,
        key: &[u8],
    ) -> (Option<ReservedPosition>, Option<(CompactKey, Item)>) {
        let (is_own, stored) = match &mut self.keys {
            DeletedKeys::Range(range) => {
                let is_own = !range.ended.iter_mut().any(|keys| keys.remove(key));
                (is_own, range.items.remove(key).filter(|(_, item)| !item.is_absent()))
            }
            DeletedKeys::Session(keys) => (keys.remove(key), None),
        };
        let number = if is_own { self.changes.next() } else { None };
        (number.map(|number| self.position(number)), stored)
    }

    /// Adds the keys to `drop`, which frees them in steps.
    pub(crate) fn dismantle_into(self, drop: DeferredDrop) -> DeferredDrop {
        match self.keys {
            DeletedKeys::Range(DetachedRange { items, ended, separated, .. }) => {
                let drop = drop.with_slice(items).with(separated);
                ended.into_iter().fold(drop, |drop, keys| keys.dismantle_into(drop))
            }
            DeletedKeys::Session(keys) => keys.dismantle_into(drop),
        }
    }

    fn position(&self, number: u64) -> ReservedPosition {
        ReservedPosition { number, revision: self.revision, offset: number - self.first_change }
    }
}

impl DetachedRange {
    #[inline]
    pub(crate) fn covers(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_deref().is_none_or(|end| key < end)
    }

    /// Returns the stored key and the item, unless the key has been purged.
    pub(crate) fn entry(&self, key: &[u8]) -> Option<(&CompactKey, &Item)> {
        self.covers(key).then(|| self.items.get_entry(key))?.filter(|(_, item)| !item.is_absent())
    }

    /// Takes the item of a key, and leaves a placeholder.
    pub(crate) fn take(&mut self, key: &[u8]) -> Option<(CompactKey, Item)> {
        let stored = self.entry(key)?.0.clone();
        let item = self.items.get_mut(key)?;
        let placeholder = Item { end: item.end, ..Item::absent(0, 0) };
        Some((stored, std::mem::replace(item, placeholder)))
    }

    /// Returns the items and placeholders that have positions in this delete.
    pub(crate) fn layer(&self) -> Layer<'_> {
        Layer { items: &self.items, ended: self.ended.iter().map(FrozenKeys::keys).collect() }
    }

    /// Returns whether the key belongs to a session that ended before this delete.
    pub(crate) fn has_ended(&self, key: &[u8]) -> bool {
        self.ended.iter().any(|keys| keys.keys().contains(key))
    }

    /// Returns whether the expiry index still has the entries of `items` for the session that `end`
    /// encodes.
    pub(crate) fn is_indexed(&self, end: u64) -> bool {
        self.separated.get(&key_of(end)).is_none()
    }
}
