//! Defers deletes, finds their keys, and purges them; see [`crate::deferred_delete`].

use std::cmp::Ordering;
use std::ops;

use engine::tree::{CompactKey, Hint, Tree};
use protocol::Expiry;
use smallvec::SmallVec;

use super::{DeleteSet, Keys, SelectedKeys, hash_of};
use crate::deferred_delete::{
    DeferredDelete, DeletedKeys, DetachedRange, ReservedPosition, count_visits,
};
use crate::expiry_index::SessionRange;
use crate::item::Item;
use crate::layer::{KeyEntry, Layer, merged};
use crate::session_key::key_of;

/// A key that has left the index, and the position at which the history must record its delete.
pub(crate) struct PurgedKey {
    pub(crate) position: ReservedPosition,
    pub(crate) key: CompactKey,
    pub(crate) item: Item,
}

type StoredEntry<'a> = (&'a CompactKey, &'a Item);
/// The keys of one delete, each with its item unless it has been purged.
type DeletedEntries<'a> = Box<dyn Iterator<Item = Option<StoredEntry<'a>>> + Send + 'a>;

/// Finds the keys that belong to reserved positions, which must be requested in ascending order.
pub(crate) struct UnpurgedReader<'a> {
    keys: &'a Keys,
    /// The remaining positions of the delete that was read last, and their keys.
    current: Option<(ops::Range<u64>, DeletedEntries<'a>)>,
}

impl Keys {
    /// Returns the deferred deletes, oldest first.
    #[inline]
    pub(crate) fn deferred(&self) -> &[DeferredDelete] {
        &self.deferred
    }

    /// Returns whether another delete may be deferred.
    pub(crate) fn has_room_to_defer(&self) -> bool {
        self.deferred.len() < self.tuning.deferred_deletes_max
    }

    /// Returns the number of keys that the purge has not passed.
    pub(crate) fn unpurged_count(&self) -> u64 {
        self.deferred.iter().map(DeferredDelete::len).sum()
    }

    /// Deletes the keys of a range or a session in logarithmic time. `changes` are the positions
    /// that are reserved for them in `revision`, which starts at the change `first_change`.
    pub(crate) fn defer(
        &mut self,
        delete_set: DeleteSet<'_>,
        revision: u64,
        first_change: u64,
        changes: ops::Range<u64>,
    ) {
        assert!(!changes.is_empty(), "an empty delete has nothing to purge");
        let keys = match delete_set {
            DeleteSet::Range(start, end) => {
                let sessions = self.deferred.iter().filter_map(DeferredDelete::session);
                let ended = sessions.filter_map(|it| {
                    self.expiry_index.detach(it.keys().end, start, end, &self.tuning)
                });
                DeletedKeys::Range(DetachedRange {
                    start: start.into(),
                    end: end.map(Into::into),
                    ended: ended.collect(),
                    items: self.tree.detach(start, end),
                    separated: Tree::new(),
                })
            }
            DeleteSet::Session(session) => {
                let end = Expiry::Session(session).to_word();
                self.separate(end);
                DeletedKeys::Session(self.expiry_index.of_session(end).freeze())
            }
            DeleteSet::Expired(_) => unreachable!("expired keys are deleted in batches"),
        };
        self.deferred.push(DeferredDelete { revision, first_change, changes, keys });
    }

    /// Returns the delete of a stored item, if the item only waits for the purge.
    #[inline]
    pub(crate) fn delete_of(&self, key: &[u8], item: &Item) -> Option<&DeferredDelete> {
        self.deferred.iter().find(|delete| delete.deletes(key, item))
    }

    /// Purges a key out of order, if it waits for the purge.
    pub(crate) fn purge_key(&mut self, key: &[u8]) -> Option<PurgedKey> {
        // Every put calls this during a purge, so avoid the search of the index if possible.
        let has_sessions = self.deferred.iter().any(|delete| delete.session().is_some());
        let (_, item) =
            if has_sessions { self.stored_entry(key) } else { self.detached_entry(key) }?;
        let position = self.delete_of(key, item)?.position_of(key);
        self.take_stored(key).map(|(key, item)| PurgedKey { position, key, item })
    }

    /// Passes the next `keys_max` keys of the delete with the index `at`, and gives those that were
    /// not yet purged to `record`. Returns the number of keys that it has passed.
    pub(crate) fn purge(
        &mut self,
        at: usize,
        keys_max: u64,
        mut record: impl FnMut(PurgedKey),
    ) -> u64 {
        let keys_max = usize::try_from(keys_max).unwrap_or(usize::MAX);
        let selected: SelectedKeys = match &self.deferred[at].keys {
            DeletedKeys::Range(range) => {
                let items = range.items.iter().take(keys_max);
                items.map(|(key, item)| (Expiry::from_word(item.end), key.bytes())).collect()
            }
            DeletedKeys::Session(keys) => {
                let expiry = Expiry::from_word(keys.keys().end);
                keys.keys().range(b"", None).take(keys_max).map(|key| (expiry, key)).collect()
            }
        };
        for (expiry, key) in selected.iter() {
            if self.deferred[at].range().is_some_and(|range| range.has_ended(key))
                && let Some(purged) = self.purge_key(key)
            {
                record(purged);
            }
            let (position, stored) = self.pass(at, key, expiry.to_word());
            if let Some((position, (key, item))) = position.zip(stored) {
                record(PurgedKey { position, key, item });
            }
        }
        if self.deferred[at].len() == 0 {
            self.deferred.remove(at);
        }
        selected.len()
    }

    /// Returns the deleted keys that precede the first `keys_max` keys whose TTL has passed at
    /// `now_ms`, in the expiry index. Returns at most `deleted_max` of them.
    pub(crate) fn deleted_before_expired(
        &self,
        now_ms: u64,
        keys_max: u64,
        deleted_max: u64,
    ) -> SelectedKeys {
        let (mut deleted, mut visible) = (SelectedKeys::default(), 0);
        if self.ranges().next().is_none() {
            return deleted;
        }
        for (expiry, key) in self.expiry_index.range(Expiry::Time(0), Expiry::Time(now_ms)) {
            if visible == keys_max || deleted.len() == deleted_max {
                break;
            }
            if self.detached_entry(key).is_some() {
                deleted.push(expiry, key);
            } else {
                visible += 1;
            }
        }
        deleted
    }

    /// Iterates over the detached items in `start..end`, in which a key compares to its successor
    /// as `order`. A key that has been purged out of order has no item.
    pub(crate) fn detached<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
        order: Ordering,
    ) -> impl Iterator<Item = KeyEntry<'a>> + use<'a> {
        type Entries<'a> = Box<dyn Iterator<Item = KeyEntry<'a>> + 'a>;
        let ranges = self.ranges().map(|range| range.items.range(start, end));
        let ranges = ranges.filter(|items| items.remaining() > 0).map(|items| -> Entries<'a> {
            let entries = items.map(|(key, item)| (key, (!item.is_absent()).then_some(item)));
            if order == Ordering::Less { Box::new(entries) } else { Box::new(entries.rev()) }
        });
        let all = ranges.reduce(|all, next| Box::new(merged(all, next, order)));
        all.into_iter().flatten()
    }

    pub(crate) fn unpurged_reader(&self) -> UnpurgedReader<'_> {
        UnpurgedReader { keys: self, current: None }
    }

    /// Returns the index without the keys of ended sessions.
    #[inline]
    pub(super) fn layer(&self) -> Layer<'_> {
        let mut layer = Layer { items: &self.tree, ended: SmallVec::new() };
        for keys in self.deferred.iter().filter_map(DeferredDelete::session) {
            layer.ended.push(self.expiry_index.of_session(keys.keys().end));
        }
        layer
    }

    /// Returns whether the session that `end` encodes has a deferred delete.
    #[inline]
    pub(super) fn has_ended(&self, end: u64) -> bool {
        self.deferred.iter().filter_map(DeferredDelete::session).any(|it| it.keys().end == end)
    }

    pub(super) fn ranges(&self) -> impl Iterator<Item = &DetachedRange> {
        self.deferred.iter().filter_map(DeferredDelete::range)
    }

    #[inline]
    pub(super) fn detached_entry(&self, key: &[u8]) -> Option<StoredEntry<'_>> {
        self.ranges().find_map(|range| range.entry(key))
    }

    pub(super) fn stored_item_mut(&mut self, key: &[u8]) -> Option<&mut Item> {
        let mut ranges = self.deferred.iter_mut().filter_map(DeferredDelete::range_mut);
        match ranges.find(|range| range.entry(key).is_some()) {
            Some(range) => range.items.get_mut(key),
            None => self.tree.get_mut(key),
        }
    }

    /// Returns the sum of the hashes of the unpurged items.
    pub(super) fn unpurged_sum(&self) -> u128 {
        count_visits(self.unpurged_count());
        let hidden = self.layer().ended.into_iter().flat_map(|session| {
            let entries = session.range(b"", None).filter_map(|key| self.tree.get_entry(key));
            entries.filter(move |(_, item)| item.end == session.end)
        });
        let detached = self.ranges().flat_map(|range| range.items.iter());
        let detached = detached.filter(|(_, item)| !item.is_absent());
        hidden.chain(detached).map(|(key, item)| hash_of(key, item)).fold(0, u128::wrapping_add)
    }

    /// Returns the keys of a session in `start..end`, as consecutive parts of the expiry index. The
    /// gaps between the parts are deleted ranges.
    pub(super) fn session_parts<'a>(
        &'a self,
        session: u64,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> SmallVec<SessionRange<'a>, 1> {
        let keys = self.expiry_index.of_session(Expiry::Session(session).to_word());
        let mut parts = SmallVec::new();
        if self.has_ended(keys.end) {
            return parts;
        }
        let mut gaps: Vec<_> = self.ranges().filter(|range| range.is_indexed(keys.end)).collect();
        gaps.sort_unstable_by(|one, other| one.start.cmp(&other.start));
        let mut from = start;
        for gap in gaps {
            parts.push(keys.range(from, Some(end.map_or(&gap.start, |end| end.min(&gap.start)))));
            let Some(gap_end) = &gap.end else { return parts };
            from = from.max(gap_end);
        }
        parts.push(keys.range(from, end));
        parts
    }

    /// Must precede a write that gives `key` this expiry, so that the entries of a session within a
    /// deleted range are either all current or all deleted.
    #[inline]
    pub(super) fn prepare_expiry(&mut self, key: &[u8], expiry: Expiry) {
        if let Expiry::Session(_) = expiry
            && self.ranges().any(|range| range.covers(key) && range.is_indexed(expiry.to_word()))
        {
            self.separate(expiry.to_word());
        }
    }

    /// Takes the entries of deleted ranges out of the expiry index, for the session that `end`
    /// encodes.
    fn separate(&mut self, end: u64) {
        for range in self.deferred.iter_mut().filter_map(DeferredDelete::range_mut) {
            if range.separated.insert(&key_of(end), ()).is_none() {
                self.expiry_index.detach(end, &range.start, range.end.as_deref(), &self.tuning);
            }
        }
    }

    fn stored_entry(&self, key: &[u8]) -> Option<StoredEntry<'_>> {
        self.tree.get_entry(key).or_else(|| self.detached_entry(key))
    }

    /// Passes the first key of the delete with the index `at`; `end` encodes the key's expiry.
    /// Returns the key's position, and removes and returns its item unless that has been purged.
    fn pass(
        &mut self,
        at: usize,
        key: &[u8],
        end: u64,
    ) -> (Option<ReservedPosition>, Option<(CompactKey, Item)>) {
        let (position, mut stored) = self.deferred[at].pass(key);
        if let Some((stored, item)) = &stored {
            self.tree.release(stored);
            self.subtract(key, item);
        } else if self.deferred[at].session().is_some() {
            if self.stored_entry(key).is_some_and(|(_, item)| item.end == end) {
                stored = self.take_stored(key);
            } else {
                // The key was purged out of order, or memory corruption has changed its expiry. In
                // that case it was never hidden, so it stays, and its position remains empty.
                self.expiry_index.remove(end, key);
            }
        }
        (position, stored)
    }

    /// Removes the stored item of a key from the index or from a range delete.
    fn take_stored(&mut self, key: &[u8]) -> Option<(CompactKey, Item)> {
        let mut ranges = self.deferred.iter_mut().filter_map(DeferredDelete::range_mut);
        let detached = ranges.find_map(|range| range.take(key));
        let detached = detached.inspect(|(stored, _)| self.tree.release(stored));
        let (stored, item) = detached.or_else(|| self.tree.remove_if(key, Hint::NONE, |_| true))?;
        self.subtract(key, &item);
        Some((stored, item))
    }
}

impl<'a> UnpurgedReader<'a> {
    /// Returns the key and the item whose delete belongs at the reserved position `number`. Returns
    /// `None` only after memory corruption.
    pub(crate) fn get(&mut self, number: u64) -> Option<StoredEntry<'a>> {
        if !self.current.as_ref().is_some_and(|(numbers, _)| numbers.contains(&number)) {
            let delete = self.keys.deferred.iter().find(|it| it.changes.contains(&number))?;
            let entries = self.entries(delete, number - delete.changes.start);
            self.current = Some((number..delete.changes.end, entries));
        }
        let (numbers, entries) = self.current.as_mut()?;
        let filled = usize::try_from(number - numbers.start).ok()?;
        numbers.start = number + 1;
        entries.nth(filled).flatten()
    }

    /// Iterates over the keys of a delete, without the first `skipped` ones.
    fn entries(&self, delete: &'a DeferredDelete, skipped: u64) -> DeletedEntries<'a> {
        let index = self.keys;
        match &delete.keys {
            DeletedKeys::Range(range) => {
                let mut items = range.layer().range(b"", None, &index.tuning);
                items.advance(skipped);
                Box::new(items.map(|entry| Some(entry).filter(|(_, item)| !item.is_absent())))
            }
            DeletedKeys::Session(keys) => {
                let keys = keys.keys().range(b"", None).skipping(skipped);
                Box::new(keys.map(|key| index.stored_entry(key)))
            }
        }
    }
}
