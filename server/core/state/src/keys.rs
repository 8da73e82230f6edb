//! The index of current keys, with incrementally maintained totals.
//!
//! The keys of a [deferred delete](crate::deferred_delete) stay stored until they are purged. Reads
//! skip them, except those whose name says "stored". The size totals include them, because they
//! still take memory and log space.

use std::cmp::Ordering;
use std::mem;

use engine::Location;
use engine::tree::{CompactKey, Entry, Hint, Range};
use protocol::Expiry;

use self::totals::Totals;
use crate::deferred_delete::{DeferredDelete, count_visits};
use crate::deferred_drop::DeferredDrop;
use crate::expiry_index::{ExpiryIndex, SessionRange};
use crate::item::{Item, ItemTree, NewValue, WrittenAt, hash_key};
use crate::layer::{KeyEntry, VisibleItems, merged};
use crate::quota::{Amount, QuotaUsage};
#[cfg(any(test, feature = "simulated"))]
use crate::self_check::BitFlip;
use crate::self_check::{CheckStatus, Pass};
use crate::tuning::StateTuning;
use crate::value::ValueRef;

mod builder;
mod deferred;
mod delete_set;
mod totals;

pub(crate) use builder::{KeysBuilder, KeysChunk};
pub(crate) use deferred::PurgedKey;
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
    /// The deletes whose keys the purge has not all passed, oldest first.
    deferred: Vec<DeferredDelete>,
    pub(crate) tuning: StateTuning,
}

impl Keys {
    pub(crate) fn new() -> Keys {
        KeysBuilder::new(0).finish().0
    }

    pub(crate) fn len(&self) -> u64 {
        self.tree.len().saturating_sub(self.layer().count_hidden(b"", None))
    }

    /// Returns the sum of the items' hashes. Visits the unpurged keys.
    pub(crate) fn sum(&self) -> u128 {
        self.totals.hash.wrapping_sub(self.unpurged_sum())
    }

    pub(crate) fn recompute_sum(&self) -> u128 {
        self.range(b"", None).map(|(key, item)| hash_of(key, item)).fold(0, u128::wrapping_add)
    }

    /// Continues the memory self-check, which recomputes the hashes of about `keys_max` more keys;
    /// see [`super::self_check`].
    pub(crate) fn check(&mut self, keys_max: usize) -> CheckStatus {
        let weigh = |key: &[u8], item: Option<&Item>| match item {
            Some(item) => item.is_valid().then(|| (item.hash(hash_key(key)), 1)),
            None => Some((0, 1)),
        };
        let mut pass = mem::take(&mut self.pass);
        let items = self.stored(pass.next(), None).map(|(key, item)| (key.bytes(), item));
        let status = pass.advance(self.totals.hash, keys_max, items, weigh);
        self.pass = pass;
        status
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
        let detached: u64 = self.ranges().map(|range| range.items.node_bytes()).sum();
        let indexes = self.tree.memory_bytes() + self.expiry_index.memory_bytes();
        indexes + detached + self.totals.inline_bytes
    }

    pub(crate) fn count_copies(&mut self, is_on: bool) {
        self.tree.count_copies(is_on);
    }

    pub(crate) fn copied_bytes(&self) -> u64 {
        self.tree.copied_bytes()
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
        key: &[u8],
        hint: Hint,
        location: Location,
        checksum: u32,
    ) -> bool {
        self.stored_item(key, hint).is_some_and(|item| item.is_stored_at(location, checksum))
    }

    /// Moves the key's value to `to` if it is still at `from`. Returns the item if it moved.
    pub(crate) fn relocate(
        &mut self,
        key: &[u8],
        from: Location,
        to: Location,
        checksum: u32,
    ) -> Option<Item> {
        if !self.is_stored_at(key, Hint::NONE, from, checksum) {
            return None;
        }
        let item = self.stored_item_mut(key).expect("the lookup above found it");
        item.value.set_storage(ValueRef::At(to));
        let (item, bytes) = (item.clone(), item.footprint(key.len()));
        self.totals.live.subtract(from, bytes);
        self.totals.live.add(to, bytes);
        Some(item)
    }

    /// Returns a copy-on-write clone of the index in constant time.
    pub(crate) fn view(&self) -> ItemTree {
        assert!(self.deferred.is_empty(), "a view must not contain unpurged keys");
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

    pub(crate) fn quota_usage_mut(&mut self) -> &mut QuotaUsage {
        &mut self.totals.quotas
    }

    /// Continues the incomplete counts of the quotas, and visits at most `keys_max` keys.
    /// `extra` returns what a key stands for outside the index.
    pub(crate) fn count_quota_usage(
        &mut self,
        keys_max: u64,
        extra: impl Fn(&[u8], &Item) -> Amount,
    ) {
        let mut usage = mem::take(&mut self.totals.quotas);
        usage.count(|start, end| self.stored(start, Some(end)), extra, keys_max);
        self.totals.quotas = usage;
    }

    pub(crate) fn expiry_index_mut(&mut self) -> &mut ExpiryIndex {
        &mut self.expiry_index
    }

    pub(crate) fn dismantle(self) -> DeferredDrop {
        let drop = self.expiry_index.dismantle().with(self.tree);
        self.deferred.into_iter().fold(drop, |drop, delete| delete.dismantle_into(drop))
    }

    pub(crate) fn item(&self, key: &[u8]) -> Option<&Item> {
        self.tree.get(key).filter(|item| !self.has_ended(item.end))
    }

    /// Returns the index position of a key, or the position at which it would be inserted.
    pub(crate) fn position(&self, key: &[u8]) -> Hint {
        self.tree.position(key, Hint::NONE)
    }

    pub(crate) fn item_hinted(&self, key: &[u8], hint: Hint) -> Option<&Item> {
        self.tree.get_hinted(key, hint).filter(|item| !self.has_ended(item.end))
    }

    /// Like [`Keys::item_hinted`], but also sets `hint` to the key's position.
    #[inline]
    pub(crate) fn seek(&self, key: &[u8], hint: &mut Hint) -> Option<&Item> {
        self.tree.seek(key, hint).filter(|item| !self.has_ended(item.end))
    }

    /// Returns the first key from `key` on, and sets `hint` to the position of `key`.
    pub(crate) fn seek_from(&self, key: &[u8], hint: &mut Hint) -> Option<&CompactKey> {
        match self.tree.seek_from(key, hint)? {
            (next, item) if !self.has_ended(item.end) => Some(next),
            _ => self.range(key, None).next().map(|(next, _)| next),
        }
    }

    /// Returns the item of a key, with the index's own copy of the key for sharing.
    pub(crate) fn entry(&self, key: &[u8]) -> Option<(&CompactKey, &Item)> {
        self.tree.get_entry(key).filter(|(_, item)| !self.has_ended(item.end))
    }

    pub(crate) fn stored_item(&self, key: &[u8], hint: Hint) -> Option<&Item> {
        self.tree.get_hinted(key, hint).or_else(|| self.detached_entry(key).map(|(_, item)| item))
    }

    /// Returns the revision of the key's last modification, or 0 if the key does not exist.
    pub(crate) fn mod_revision(&self, key: &[u8]) -> u64 {
        self.item(key).map_or(0, |item| item.mod_revision)
    }

    pub(crate) fn count(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.layer().count(start, end)
    }

    pub(crate) fn range<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> VisibleItems<'a> {
        self.layer().range(start, end, &self.tuning)
    }

    /// Like [`Keys::range`], but in both directions. It yields the unpurged keys of a session
    /// without an item.
    pub(crate) fn scan<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl DoubleEndedIterator<Item = KeyEntry<'a>> + use<'a> {
        let items = self.tree.range(start, end);
        items.map(|(key, item)| (key, (!self.has_ended(item.end)).then_some(item)))
    }

    /// Iterates over all stored items in a range. A key that was purged out of order has no item.
    fn stored<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = KeyEntry<'a>> + use<'a> {
        let indexed = self.tree.range(start, end).map(|(key, item)| (key, Some(item)));
        merged(indexed, self.detached(start, end, Ordering::Less), Ordering::Less)
    }

    /// Iterates over the stored items in a range, except the [detached](Keys::detached) ones.
    pub(crate) fn stored_range<'a>(
        &'a self,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> Range<'a, Item, CompactKey> {
        self.tree.range(start, end)
    }

    /// Iterates over the keys whose expiry is in `first..=last`, ordered by expiry and then by key.
    /// Skips the unpurged keys one by one.
    pub(crate) fn expiring(
        &self,
        first: Expiry,
        last: Expiry,
    ) -> impl Iterator<Item = (Expiry, &[u8])> {
        self.expiry_index.range(first, last).filter(|(expiry, key)| {
            let is_unpurged =
                self.has_ended(expiry.to_word()) || self.detached_entry(key).is_some();
            count_visits(is_unpurged.into());
            !is_unpurged
        })
    }

    /// Iterates over the ephemeral keys of a session in a range, in key order.
    pub(crate) fn of_session<'a>(
        &'a self,
        session: u64,
        start: &[u8],
        end: Option<&[u8]>,
    ) -> impl Iterator<Item = &'a [u8]> + use<'a> {
        self.session_parts(session, start, end).into_iter().flatten()
    }

    /// Counts the ephemeral keys of a session in a range, without visiting them.
    pub(crate) fn count_of_session(&self, session: u64, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.session_parts(session, start, end).iter().map(SessionRange::remaining).sum()
    }

    /// Returns the earliest cluster time at which a key's TTL ends.
    pub(crate) fn first_expiry_ms(&self) -> Option<u64> {
        let mut keys = self.expiring(Expiry::Time(0), Expiry::from_word(u64::MAX));
        let (Expiry::Time(ms), _) = keys.next()? else { return None };
        Some(ms)
    }

    /// Counts the keys that `delete_set` selects. A count of expired keys includes unpurged keys.
    pub(crate) fn count_delete_set(&self, delete_set: DeleteSet<'_>) -> u64 {
        match delete_set {
            DeleteSet::Range(start, end) => self.count(start, end),
            DeleteSet::Session(session) => self.count_of_session(session, b"", None),
            DeleteSet::Expired(ms) => self.expiry_index.count(Expiry::Time(0), Expiry::Time(ms)),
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
            DeleteSet::Session(session) => {
                let keys = self.of_session(session, b"", None).take(keys_max);
                keys.map(|key| (Expiry::Session(session), key)).collect()
            }
            DeleteSet::Expired(ms) => {
                self.expiring(Expiry::Time(0), Expiry::Time(ms)).take(keys_max).collect()
            }
        }
    }

    /// Sets a key. Returns the stored key, and the previous and the new item.
    ///
    /// Requires: the key does not wait for the purge.
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        hint: Hint,
        at: WrittenAt,
        value: NewValue<'_>,
    ) -> (CompactKey, Option<Item>, Item) {
        self.prepare_expiry(key, value.end.unwrap_or(Expiry::Never));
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
        self.prepare_expiry(key, Expiry::from_word(new.end));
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
        let sessions = self.deferred.iter().filter_map(DeferredDelete::session);
        let is_visible = |item: &Item| sessions.into_iter().all(|it| it.keys().end != item.end);
        let (stored, item) = self.tree.remove_if(key, hint, is_visible)?;
        self.subtract(key, &item);
        Some((stored, item))
    }

    /// Removes an item that is no longer stored from the totals and the expiry index.
    fn subtract(&mut self, key: &[u8], item: &Item) {
        self.pass.changed(key, self.totals.replace(key, Some(item), None));
        update_expiry(&mut self.expiry_index, key, item.end, 0);
    }
}

fn hash_of(key: &CompactKey, item: &Item) -> u128 {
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
