//! The index of current keys, with incrementally maintained totals.
//!
//! The index may also store the unpurged keys of a [deferred delete](crate::deferred_delete). Reads
//! skip them, except those whose name says "stored". The size totals include them, because they
//! still take memory and log space.

use std::mem;
use std::ops;

use engine::Location;
use engine::tree::{CompactKey, Entry, Hint, Range};
use protocol::Expiry;

use self::totals::Totals;
use crate::deferred_delete::{DeferredDelete, Indexes, Unpurged, count_visits};
use crate::deferred_drop::DeferredDrop;
use crate::expiry_index::ExpiryIndex;
use crate::item::{Item, ItemTree, NewValue, hash_key};
use crate::quota::QuotaUsage;
#[cfg(any(test, feature = "simulated"))]
use crate::self_check::BitFlip;
use crate::self_check::{CheckStatus, Pass};
use crate::value::ValueRef;

mod builder;
mod delete_set;
mod totals;

pub(crate) use builder::{KeysBuilder, KeysChunk};
pub(crate) use delete_set::{DeleteSet, SelectedKeys};
pub(crate) use totals::SlotBytes;

/// Returns the exclusive end of the range of keys with this prefix, or `None` if the range is
/// unbounded.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// The index of current keys. It also holds their size and hash totals, their expiry index, and the
/// progress of the background check for memory corruption.
#[derive(Clone)]
pub(crate) struct Keys {
    tree: ItemTree,
    totals: Totals,
    pass: Pass,
    expiry_index: ExpiryIndex,
    deferred: Option<Box<DeferredDelete>>,
}

impl Keys {
    pub(crate) fn new() -> Keys {
        KeysBuilder::new(0).finish().0
    }

    pub(crate) fn len(&self) -> u64 {
        self.tree.len() - self.unpurged_count()
    }

    /// Returns the sum of the items' hashes. Visits the unpurged keys.
    pub(crate) fn sum(&self) -> u128 {
        count_visits(self.unpurged_count());
        self.unpurged_from(0).flatten().map(hash_of).fold(self.totals.hash, u128::wrapping_sub)
    }

    pub(crate) fn recompute_sum(&self) -> u128 {
        self.range(b"", None).map(hash_of).fold(0, u128::wrapping_add)
    }

    /// Continues the memory self-check, which recomputes the hashes of about `keys_max` more keys;
    /// see [`super::self_check`].
    pub(crate) fn check(&mut self, keys_max: usize) -> CheckStatus {
        let weigh =
            |key: &[u8], item: &Item| item.is_valid().then(|| (item.hash(hash_key(key)), 1));
        let items = self.tree.range(self.pass.next(), None).map(|(key, item)| (key.bytes(), item));
        self.pass.advance((self.totals.hash, keys_max), items, weigh)
    }

    /// Flips one bit of one key's item, to simulate memory corruption; see [`super::State::flip`].
    #[cfg(any(test, feature = "simulated"))]
    pub(crate) fn flip(&mut self, flip: BitFlip, choice: usize) -> bool {
        let is_value = flip == BitFlip::Value;
        let has_value = |item: &Item| matches!(item.value.to_ref(), ValueRef::Inline(bytes) if !bytes.is_empty());
        let items = self.tree.iter().filter(|(_, item)| !is_value || has_value(item));
        let keys: Vec<Vec<u8>> = items.map(|(key, _)| key.to_vec()).collect();
        let Some(key) = keys.get(choice % keys.len().max(1)) else { return false };
        let item = self.tree.get_mut(key).expect("the lookup above found it");
        match item.value.to_ref() {
            ValueRef::Inline(bytes) if is_value => {
                let mut flipped = bytes.to_vec();
                flipped[0] ^= 1;
                item.value.set_storage(ValueRef::Inline(&flipped));
            }
            _ if flip == BitFlip::Revision => item.mod_revision ^= 1 << 62,
            ValueRef::Inline(_) | ValueRef::At(_) => item.end ^= 1 << (choice % 64),
        }
        true
    }

    /// Estimates the heap bytes of the index, the inline values and the expiry index.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.tree.memory_bytes() + self.totals.inline_bytes + self.expiry_index.memory_bytes()
    }

    pub(crate) fn encoded_bytes(&self) -> u64 {
        self.totals.encoded_bytes
    }

    pub(crate) fn located_bytes(&self) -> u64 {
        self.totals.located_bytes
    }

    /// Returns the bytes that current values occupy in each log slot (log file).
    pub(crate) fn live(&self) -> &SlotBytes {
        &self.totals.live
    }

    /// Returns whether the key's current value has this checksum and is stored at `location`.
    pub(crate) fn is_stored_at(
        &self,
        (key, hint): (&[u8], Hint),
        location: Location,
        checksum: u32,
    ) -> bool {
        self.tree.get_hinted(key, hint).is_some_and(|item| item.is_stored_at(location, checksum))
    }

    /// Moves the key's value to `to` if it is still at `from`. Returns the item if it moved.
    pub(crate) fn relocate(
        &mut self,
        key: &[u8],
        from: Location,
        to: Location,
        checksum: u32,
    ) -> Option<&Item> {
        if !self.is_stored_at((key, Hint::NONE), from, checksum) {
            return None;
        }
        let item = self.tree.get_mut(key).expect("the lookup above found it");
        let bytes = item.footprint(key.len());
        item.value.set_storage(ValueRef::At(to));
        self.totals.live.subtract(from, bytes);
        self.totals.live.add(to, bytes);
        Some(item)
    }

    /// Returns a copy-on-write clone of the index in constant time.
    pub(crate) fn view(&self) -> ItemTree {
        assert!(self.deferred.is_none(), "a view must not contain unpurged keys");
        self.tree.clone()
    }

    pub(crate) fn warm(&self, keys: &[&[u8]]) -> Vec<Hint> {
        self.tree.prefetch(keys)
    }

    /// Returns the item at the position `hint`, which may belong to any key, and prefetches its
    /// inline value into the CPU cache.
    pub(crate) fn warm_value(&self, hint: Hint) -> Option<&Item> {
        self.tree.peek(hint).inspect(|item| item.value.touch())
    }

    /// Prefetches the inline values at the positions `hints` into the CPU cache.
    pub(crate) fn warm_values(&self, hints: impl Iterator<Item = Hint>) {
        for hint in hints {
            self.warm_value(hint);
        }
    }

    pub(crate) fn quota_usage(&self) -> &QuotaUsage {
        &self.totals.quotas
    }

    /// Returns the usage of the quotas, and the stored items that it counts.
    pub(crate) fn quota_usage_mut(&mut self) -> (&mut QuotaUsage, &ItemTree) {
        (&mut self.totals.quotas, &self.tree)
    }

    pub(crate) fn expiry_index_mut(&mut self) -> &mut ExpiryIndex {
        &mut self.expiry_index
    }

    pub(crate) fn dismantle(self) -> DeferredDrop {
        self.expiry_index.dismantle().with(self.tree)
    }

    pub(crate) fn item(&self, key: &[u8]) -> Option<&Item> {
        self.tree.get(key).filter(|item| !self.is_unpurged(key, item))
    }

    /// Returns the index position of a key, or the position at which it would be inserted.
    pub(crate) fn position(&self, key: &[u8]) -> Hint {
        self.tree.position(key, Hint::NONE)
    }

    pub(crate) fn item_hinted(&self, key: &[u8], hint: Hint) -> Option<&Item> {
        self.stored_item(key, hint).filter(|item| !self.is_unpurged(key, item))
    }

    /// Like [`Keys::item_hinted`], but also sets `hint` to the key's position.
    #[inline]
    pub(crate) fn seek(&self, key: &[u8], hint: &mut Hint) -> Option<&Item> {
        self.tree.seek(key, hint).filter(|item| !self.is_unpurged(key, item))
    }

    /// Returns the item of a key, with the index's own copy of the key for sharing.
    pub(crate) fn entry(&self, key: &[u8]) -> Option<(&CompactKey, &Item)> {
        self.tree.get_entry(key).filter(|(_, item)| !self.is_unpurged(key, item))
    }

    pub(crate) fn stored_item(&self, key: &[u8], hint: Hint) -> Option<&Item> {
        self.tree.get_hinted(key, hint)
    }

    /// Returns the revision of the key's last modification, or 0 if the key does not exist.
    pub(crate) fn mod_revision(&self, key: &[u8]) -> u64 {
        self.item(key).map_or(0, |item| item.mod_revision)
    }

    pub(crate) fn count(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        let unpurged = self.deferred().map_or(0, |it| it.keys.count(self.indexes(), start, end));
        self.tree.count(start, end).saturating_sub(unpurged)
    }

    pub(crate) fn range<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a CompactKey, &'a Item)> + use<'a> {
        self.scan(start, end).filter_map(|(key, item)| Some((key, item?)))
    }

    /// Like [`Keys::range`], but takes constant time per step. It skips an unpurged range as a
    /// whole, and yields the unpurged keys of a session without an item.
    pub(crate) fn scan<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = (&'a CompactKey, Option<&'a Item>)> + use<'a> {
        let (before_end, after_start, ended) = match self.deferred().map(|it| &it.keys) {
            Some(Unpurged::Range { start: gap_start, end: gap_end }) => (
                Some(end.map_or(&**gap_start, |end| end.min(gap_start))),
                gap_end.as_deref().map(|gap_end| gap_end.max(start)),
                None,
            ),
            Some(Unpurged::Session(id)) => (end, None, Some(Expiry::Session(*id).to_word())),
            None => (end, None, None),
        };
        let after = after_start.map(|start| self.tree.range(start, end));
        let stored = self.tree.range(start, before_end).chain(after.into_iter().flatten());
        stored.map(move |(key, item)| (key, (Some(item.end) != ended).then_some(item)))
    }

    pub(crate) fn stored_range<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Range<'a, Item, CompactKey> {
        self.tree.range(start, end)
    }

    /// Iterates over the keys whose expiry is in `first..=last`, ordered by expiry and then by key.
    pub(crate) fn expiring(
        &self,
        first: Expiry,
        last: Expiry,
    ) -> impl Iterator<Item = (Expiry, &[u8])> {
        self.expiry_index.range(first, last).filter(|(expiry, key)| {
            let is_unpurged = self.deferred().is_some_and(|it| it.keys.contains(key, *expiry));
            count_visits(is_unpurged.into());
            !is_unpurged
        })
    }

    /// Iterates over the ephemeral keys of a session, in key order.
    pub(crate) fn of_session(&self, session: u64) -> impl Iterator<Item = &[u8]> {
        self.expiring(Expiry::Session(session), Expiry::Session(session)).map(|(_, key)| key)
    }

    /// Returns the earliest cluster time at which a key's TTL ends.
    pub(crate) fn first_expiry_ms(&self) -> Option<u64> {
        let mut keys = self.expiring(Expiry::Time(0), Expiry::from_word(u64::MAX));
        let (Expiry::Time(ms), _) = keys.next()? else { return None };
        Some(ms)
    }

    /// Counts the keys that `delete_set` selects. A count by expiry includes unpurged keys.
    pub(crate) fn count_delete_set(&self, delete_set: DeleteSet<'_>) -> u64 {
        match delete_set {
            DeleteSet::Range(start, end) => self.count(start, end),
            DeleteSet::Expiring(first, last) => self.expiry_index.count(first, last),
        }
    }

    /// Returns the first `keys_max` keys that `delete_set` selects, each with its expiry.
    pub(crate) fn delete_set(&self, delete_set: DeleteSet<'_>, keys_max: u64) -> SelectedKeys {
        let keys_max = usize::try_from(keys_max).unwrap_or(usize::MAX);
        match delete_set {
            DeleteSet::Range(start, end) => {
                let keys = self.range(start, end).take(keys_max);
                keys.map(|(key, item)| (Expiry::from_word(item.end), key.bytes())).collect()
            }
            DeleteSet::Expiring(first, last) => self.expiring(first, last).take(keys_max).collect(),
        }
    }

    /// Sets a key. `at` is the revision and the position of this change within it. Returns the
    /// stored key, and the previous and the new item.
    pub(crate) fn put(
        &mut self,
        (key, hint): (&[u8], Hint),
        at: (u64, u64),
        value: NewValue<'_>,
    ) -> (CompactKey, Option<Item>, Item) {
        debug_assert!(!self.blocks_write(key), "a write must wait until its key is purged");
        let entry = self.tree.entry(key, hint);
        let before = if let Entry::Occupied(_, item) = &entry { Some(&**item) } else { None };
        let after = Item::set(before, at, value);
        self.pass.changed(key, self.totals.replace(key, before, Some(&after)));
        update_expiry(&mut self.expiry_index, key, before.map_or(0, |item| item.end), after.end);
        match entry {
            Entry::Occupied(stored, item) => {
                (stored.clone(), Some(mem::replace(item, after.clone())), after)
            }
            Entry::Vacant(vacancy) => {
                let stored = vacancy.new_key();
                vacancy.insert(stored.clone(), after.clone());
                (stored, None, after)
            }
        }
    }

    /// Returns a copy of `key` that shares memory with the index.
    pub(crate) fn shared_key(&self, key: &[u8]) -> CompactKey {
        self.tree.shared_key(key)
    }

    /// Sets a key to a complete item; `None` removes the key, which must exist.
    pub(crate) fn replace(&mut self, stored: &CompactKey, new: Option<Item>) {
        let key = &*stored.bytes();
        let Some(new) = new else {
            self.remove(key, Hint::NONE).expect("the key exists");
            return;
        };
        let item = self.tree.get_mut(key);
        self.pass.changed(key, self.totals.replace(key, item.as_deref(), Some(&new)));
        let end = item.as_ref().map_or(0, |item| item.end);
        update_expiry(&mut self.expiry_index, key, end, new.end);
        match item {
            Some(item) => *item = new,
            None => self.tree.insert_shared(stored, new),
        }
    }

    /// Removes a key. Returns the stored key and its item.
    pub(crate) fn remove(&mut self, key: &[u8], hint: Hint) -> Option<(CompactKey, Item)> {
        if self.blocks_write(key) { None } else { self.remove_stored(key, hint) }
    }

    fn remove_stored(&mut self, key: &[u8], hint: Hint) -> Option<(CompactKey, Item)> {
        let (stored, item) = self.tree.remove_if(key, hint, |_| true)?;
        self.pass.changed(key, self.totals.replace(key, Some(&item), None));
        update_expiry(&mut self.expiry_index, key, item.end, 0);
        Some((stored, item))
    }
}

/// The deferred delete.
impl Keys {
    pub(crate) fn deferred(&self) -> Option<&DeferredDelete> {
        self.deferred.as_deref()
    }

    /// Hides the keys of a delete until they are purged.
    pub(crate) fn defer(&mut self, delete: DeferredDelete) {
        assert!(self.deferred.is_none(), "the previous delete must be purged first");
        assert!(!delete.changes.is_empty(), "an empty delete has nothing to purge");
        self.deferred = Some(Box::new(delete));
    }

    pub(crate) fn indexes(&self) -> Indexes<'_> {
        (&self.tree, &self.expiry_index)
    }

    pub(crate) fn unpurged_count(&self) -> u64 {
        self.deferred().map_or(0, |deferred| deferred.changes.end - deferred.changes.start)
    }

    /// Returns whether a stored item has been deleted, and only waits for the purge.
    #[inline]
    pub(crate) fn is_unpurged(&self, key: &[u8], item: &Item) -> bool {
        self.deferred().is_some_and(|it| it.keys.contains(key, Expiry::from_word(item.end)))
    }

    /// Returns whether the key must not be written before the purge has passed it.
    #[inline]
    pub(crate) fn blocks_write(&self, key: &[u8]) -> bool {
        self.deferred().is_some_and(|DeferredDelete { keys, .. }| {
            // Every put calls this before its key is prefetched, so avoid the lookup if possible.
            let item = if let Unpurged::Session(_) = keys { self.tree.get(key) } else { None };
            keys.contains(key, Expiry::from_word(item.map_or(0, |item| item.end)))
        })
    }

    /// Returns whether a scan of the range would have to skip unpurged keys one by one.
    pub(crate) fn slows_scan(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        self.deferred().is_some_and(|DeferredDelete { keys, .. }| {
            matches!(keys, Unpurged::Session(_)) && keys.count(self.indexes(), start, end) > 0
        })
    }

    /// Iterates over the unpurged keys whose reserved changes have at least the number `first`.
    pub(crate) fn unpurged_from(
        &self,
        first: u64,
    ) -> impl Iterator<Item = Option<(&CompactKey, &Item)>> {
        let keys = self.deferred().map(|DeferredDelete { keys, changes, .. }| {
            keys.iter(self.indexes(), first.saturating_sub(changes.start))
        });
        keys.into_iter().flatten()
    }

    /// Removes the first `keys_max` unpurged keys from the index. Passes each to `record`, after the
    /// number of its reserved change.
    pub(crate) fn purge(&mut self, keys_max: u64, mut record: impl FnMut(u64, CompactKey, Item)) {
        // Take the delete out, so that its keys are visible to the selection below.
        let Some(mut deferred) = self.deferred.take() else { return };
        let ops::Range { start, end } = deferred.changes;
        let numbers = start..end.min(start.saturating_add(keys_max));
        let keys = self.delete_set(DeleteSet::of_unpurged(&deferred.keys), numbers.end - start);
        for (number, (_, key)) in numbers.clone().zip(keys.iter()) {
            // After memory corruption, a key of the expiry index may have a different expiry. It was
            // never hidden, so it stays, and its reserved change remains empty.
            if let Unpurged::Session(session) = deferred.keys
                && let expiry = Expiry::Session(session).to_word()
                && self.tree.get(key).is_none_or(|item| item.end != expiry)
            {
                self.expiry_index.remove(expiry, key);
                continue;
            }
            let (key, item) =
                self.remove_stored(key, Hint::NONE).expect("the key was selected above");
            record(number, key, item);
        }
        if let Some((_, last)) = keys.iter().last() {
            deferred.keys.advance_past(last);
        }
        deferred.changes.start = numbers.end;
        self.deferred = Some(deferred).filter(|deferred| !deferred.changes.is_empty());
    }
}

fn hash_of((key, item): (&CompactKey, &Item)) -> u128 {
    item.hash(hash_key(&key.bytes()))
}

/// Updates the expiry index when a key's encoded expiry changes. 0 means that the key never expires
/// or does not exist.
#[inline]
fn update_expiry(expiry_index: &mut ExpiryIndex, key: &[u8], before: u64, after: u64) {
    if before == after {
        return;
    }
    if before != 0 {
        expiry_index.remove(before, key);
    }
    if after != 0 {
        expiry_index.insert(after, key);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_the_first_key_after_the_prefix() {
        assert_eq!(prefix_end(b"ab"), Some(b"ac".to_vec()));
        assert_eq!(prefix_end(b"a\xff\xff"), Some(b"b".to_vec()));
        assert_eq!(prefix_end(b"\xff\xff"), None);
        assert_eq!(prefix_end(b""), None);
    }
}
