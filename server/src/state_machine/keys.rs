//! The keys as they are now, and what they come to.

#[cfg(any(test, feature = "simulated"))]
use super::check::Flip;
use super::check::{Checked, Pass};
use super::hash::ItemHash;
use super::item::{Item, NewValue, hash_key};
use super::mortal::Mortal;
use super::remains::Remains;
use super::snapshot::records;
use super::value::ValueRef;
use engine::Location;
use engine::tree::{self, Hint, Range, Tree};
use protocol::Expiry;
use std::mem;

/// The key that ends the range of all keys with this prefix: the first one after them. `None` when
/// nothing follows them.
pub fn prefix_end(prefix: &[u8]) -> Option<Vec<u8>> {
    let last = prefix.iter().rposition(|&byte| byte != u8::MAX)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end)
}

/// Keys that go together.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Doomed<'a> {
    /// From a key to before another one; `None` for no end.
    Range(&'a [u8], Option<&'a [u8]>),
    /// Those that end from one end to another.
    Mortal(Expiry, Expiry),
}

impl Doomed<'_> {
    /// The keys that end with a session.
    pub(super) fn of_session(session: u64) -> Self {
        Doomed::Mortal(Expiry::Session(session), Expiry::Session(session))
    }

    /// The keys whose time has come.
    pub(super) fn due(now_ms: u64) -> Self {
        Doomed::Mortal(Expiry::Time(0), Expiry::Time(now_ms))
    }
}

/// What the keys come to. Invariant: every field is the sum over all items.
#[derive(Clone, Default)]
struct Totals {
    /// Of the items' hashes.
    hash: u128,
    /// Bytes of the items in a checkpoint.
    encoded_bytes: u64,
    /// What values that lie in the log would add to that.
    located_bytes: u64,
    /// What keys and values that lie in each slot take there.
    live: SlotBytes,
}

/// What lies in each slot, in bytes.
#[derive(Clone, Default)]
pub(super) struct SlotBytes(Vec<u64>);

impl SlotBytes {
    pub(super) fn of(&self, slot: u32) -> u64 {
        self.0.get(slot as usize).copied().unwrap_or(0)
    }

    pub(super) fn add(&mut self, location: Location, bytes: u64) {
        let slot = location.slot() as usize;
        if slot >= self.0.len() {
            self.0.resize(slot + 1, 0);
        }
        self.0[slot] += bytes;
    }

    /// Requires: they were added.
    pub(super) fn subtract(&mut self, location: Location, bytes: u64) {
        self.0[location.slot() as usize] -= bytes;
    }

    fn merge(&mut self, other: &SlotBytes) {
        if other.0.len() > self.0.len() {
            self.0.resize(other.0.len(), 0);
        }
        for (bytes, more) in self.0.iter_mut().zip(&other.0) {
            *bytes += more;
        }
    }

    /// The slots in which something lies.
    pub(super) fn slots(&self) -> impl Iterator<Item = u32> {
        (0..).zip(&self.0).filter(|(_, bytes)| **bytes > 0).map(|(slot, _)| slot)
    }
}

impl Totals {
    fn add(&mut self, key: &[u8], hash: ItemHash, item: &Item) {
        self.hash = self.hash.wrapping_add(item.hash(hash));
        self.encoded_bytes += records::item_bytes(key.len(), item);
        if let Some(location) = item.location() {
            self.located_bytes += records::located_bytes(item.value.bytes());
            self.live.add(location, item.footprint(key));
        }
    }

    fn subtract(&mut self, key: &[u8], hash: ItemHash, item: &Item) {
        self.hash = self.hash.wrapping_sub(item.hash(hash));
        self.encoded_bytes -= records::item_bytes(key.len(), item);
        if let Some(location) = item.location() {
            self.located_bytes -= records::located_bytes(item.value.bytes());
            self.live.subtract(location, item.footprint(key));
        }
    }

    /// A key holds something else now. Returns by how much that moves the hash.
    #[inline]
    fn replace(&mut self, key: &[u8], before: Option<&Item>, after: Option<&Item>) -> u128 {
        let (hash, sum) = (hash_key(key), self.hash);
        if let Some(before) = before {
            self.subtract(key, hash, before);
        }
        if let Some(after) = after {
            self.add(key, hash, after);
        }
        self.hash.wrapping_sub(sum)
    }

    fn merge(&mut self, other: &Totals) {
        self.hash = self.hash.wrapping_add(other.hash);
        self.encoded_bytes += other.encoded_bytes;
        self.located_bytes += other.located_bytes;
        self.live.merge(&other.live);
    }
}

/// All keys.
#[derive(Clone)]
pub(super) struct Keys {
    tree: Tree<Item>,
    totals: Totals,
    pass: Pass,
    mortal: Mortal,
}

impl Keys {
    pub(super) fn new() -> Keys {
        KeysBuilder::new(0).finish().0
    }

    pub(super) fn len(&self) -> u64 {
        self.tree.len()
    }

    pub(super) fn sum(&self) -> u128 {
        self.totals.hash
    }

    pub(super) fn recompute_sum(&self) -> u128 {
        let hash = |(key, item): (&[u8], &Item)| item.hash(hash_key(key));
        self.tree.iter().map(hash).fold(0, u128::wrapping_add)
    }

    /// Goes on with the pass over all keys; see [`super::check`].
    pub(super) fn check(&mut self, keys_max: usize) -> Checked {
        let weigh =
            |key: &[u8], item: &Item| item.is_sound().then(|| (item.hash(hash_key(key)), 1));
        let items = self.tree.range(self.pass.next(), None);
        self.pass.advance((self.totals.hash, keys_max), items, weigh)
    }

    /// See [`super::State::flip`].
    #[cfg(any(test, feature = "simulated"))]
    pub(super) fn flip(&mut self, flip: Flip, choice: usize) -> bool {
        let is_value = flip == Flip::Value;
        let has_value = |item: &Item| matches!(item.value.to_ref(), ValueRef::Inline(bytes) if !bytes.is_empty());
        let items = self.tree.iter().filter(|(_, item)| !is_value || has_value(item));
        let keys: Vec<Vec<u8>> = items.map(|(key, _)| key.to_vec()).collect();
        let Some(key) = keys.get(choice % keys.len().max(1)) else { return false };
        let item = self.tree.get_mut(key).expect("it was just seen");
        match item.value.to_ref() {
            ValueRef::Inline(bytes) if is_value => {
                let mut flipped = bytes.to_vec();
                flipped[0] ^= 1;
                item.value.place(ValueRef::Inline(&flipped));
            }
            _ if flip == Flip::Revision => item.mod_revision ^= 1 << 62,
            ValueRef::Inline(_) | ValueRef::At(_) => item.end ^= 1 << (choice % 64),
        }
        true
    }

    pub(super) fn encoded_bytes(&self) -> u64 {
        self.totals.encoded_bytes
    }

    pub(super) fn located_bytes(&self) -> u64 {
        self.totals.located_bytes
    }

    /// What the values that lie in each slot take there.
    pub(super) fn live(&self) -> &SlotBytes {
        &self.totals.live
    }

    /// Whether this value of this key lies there.
    pub(super) fn lies_at(
        &self,
        (key, hint): (&[u8], Hint),
        location: Location,
        checksum: u32,
    ) -> bool {
        self.tree.get_hinted(key, hint).is_some_and(|item| item.lies_at(location, checksum))
    }

    /// The value lies at `to` from now on, if it lies at `from` now: then the item is returned.
    pub(super) fn relocate(
        &mut self,
        key: &[u8],
        from: Location,
        to: Location,
        checksum: u32,
    ) -> Option<&Item> {
        if !self.lies_at((key, Hint::NONE), from, checksum) {
            return None;
        }
        let item = self.tree.get_mut(key).expect("it was just seen");
        let bytes = item.footprint(key);
        item.value.place(ValueRef::At(to));
        self.totals.live.subtract(from, bytes);
        self.totals.live.add(to, bytes);
        Some(item)
    }

    /// All items as they are now, at no cost.
    pub(super) fn view(&self) -> Tree<Item> {
        self.tree.clone()
    }

    pub(super) fn warm(&self, keys: &[&[u8]]) -> Vec<Hint> {
        self.tree.warm(keys)
    }

    pub(super) fn mortal(&self) -> &Mortal {
        &self.mortal
    }

    pub(super) fn mortal_mut(&mut self) -> &mut Mortal {
        &mut self.mortal
    }

    pub(super) fn dismantle(self) -> Remains {
        self.mortal.dismantle().with(self.tree)
    }

    pub(super) fn item(&self, key: &[u8]) -> Option<&Item> {
        self.tree.get(key)
    }

    pub(super) fn item_hinted(&self, key: &[u8], hint: Hint) -> Option<&Item> {
        self.tree.get_hinted(key, hint)
    }

    /// 0 when the key does not exist.
    pub(super) fn mod_revision(&self, key: &[u8]) -> u64 {
        self.tree.get(key).map_or(0, |item| item.mod_revision)
    }

    pub(super) fn count(&self, start: &[u8], end: Option<&[u8]>) -> u64 {
        self.tree.count(start, end)
    }

    pub(super) fn range<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Range<'a, Item> {
        self.tree.range(start, end)
    }

    pub(super) fn count_doomed(&self, doomed: Doomed<'_>) -> u64 {
        match doomed {
            Doomed::Range(start, end) => self.count(start, end),
            Doomed::Mortal(first, last) => self.mortal.count(first, last),
        }
    }

    /// The first of them, each with what is to end it.
    pub(super) fn doomed(&self, doomed: Doomed<'_>, keys_max: u64) -> Vec<(Expiry, Box<[u8]>)> {
        let keys_max = usize::try_from(keys_max).unwrap_or(usize::MAX);
        match doomed {
            Doomed::Range(start, end) => {
                let keys = self.range(start, end).take(keys_max);
                keys.map(|(key, item)| (Expiry::from_word(item.end), key.into())).collect()
            }
            Doomed::Mortal(first, last) => {
                let keys = self.mortal.range(first, last).take(keys_max);
                keys.map(|(end, key)| (end, key.into())).collect()
            }
        }
    }

    /// Sets a key by the change at this revision and place. Returns what it was before and what it is now.
    pub(super) fn put(
        &mut self,
        (key, hint): (&[u8], Hint),
        at: (u64, u64),
        value: NewValue<'_>,
    ) -> (Option<Item>, Item) {
        let item = self.tree.get_mut_hinted(key, hint);
        let after = Item::set(item.as_deref(), at, value);
        self.pass.changed(key, self.totals.replace(key, item.as_deref(), Some(&after)));
        let end = item.as_ref().map_or(0, |item| item.end);
        change_end(&mut self.mortal, key, end, after.end);
        if let Some(item) = item {
            return (Some(mem::replace(item, after.clone())), after);
        }
        self.tree.add(key, after.clone());
        (None, after)
    }

    /// Makes a key what it was before a change.
    pub(super) fn undo(&mut self, key: &[u8], before: Option<Item>) {
        let Some(before) = before else {
            self.remove(key).expect("what is undone has set it");
            return;
        };
        let item = self.tree.get_mut(key);
        self.pass.changed(key, self.totals.replace(key, item.as_deref(), Some(&before)));
        let end = item.as_ref().map_or(0, |item| item.end);
        change_end(&mut self.mortal, key, end, before.end);
        match item {
            Some(item) => *item = before,
            None => self.tree.add(key, before),
        }
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Item> {
        let item = self.tree.remove(key)?;
        self.pass.changed(key, self.totals.replace(key, Some(&item), None));
        change_end(&mut self.mortal, key, item.end, 0);
        Some(item)
    }
}

/// Another end is to end the key than before; 0 is none, as of a key that is absent.
#[inline]
fn change_end(mortal: &mut Mortal, key: &[u8], before: u64, after: u64) {
    if before == after {
        return;
    }
    if before != 0 {
        mortal.remove(before, key);
    }
    if after != 0 {
        mortal.insert(after, key);
    }
}

/// Makes keys of items that come in order.
pub(super) struct KeysBuilder {
    tree: tree::Builder<Item>,
    totals: Totals,
    mortal: Mortal,
    count: u64,
    /// Keys that were changed at this revision or later, and how many they are.
    recent_from: u64,
    recent: u64,
    last: Vec<u8>,
}

impl KeysBuilder {
    /// Counts keys that were changed at a revision or later.
    pub(super) fn new(recent_from: u64) -> KeysBuilder {
        let (tree, totals, mortal) = Default::default();
        KeysBuilder { tree, totals, mortal, count: 0, recent_from, recent: 0, last: Vec::new() }
    }

    /// Whether this key may be next.
    fn takes(&self, key: &[u8]) -> bool {
        self.count == 0 || *self.last < *key
    }

    /// Adds a key. Refused if it is not above those before.
    pub(super) fn push(&mut self, key: &[u8], item: Item) -> Result<(), NotAscending> {
        if !self.takes(key) {
            return Err(NotAscending);
        }
        self.totals.add(key, hash_key(key), &item);
        change_end(&mut self.mortal, key, 0, item.end);
        self.recent += u64::from(item.mod_revision >= self.recent_from);
        self.tree.push(key, item);
        self.last.clear();
        self.last.extend_from_slice(key);
        self.count += 1;
        Ok(())
    }

    /// Adds keys that were put together elsewhere. Refused if they are not above those before.
    pub(super) fn push_stretch(&mut self, stretch: KeysStretch) -> Result<(), NotAscending> {
        let KeysStretch { run, totals, mortal, first, last, count, recent, .. } = stretch;
        if !self.takes(&first) {
            return Err(NotAscending);
        }
        self.totals.merge(&totals);
        for (key, end) in mortal {
            self.mortal.insert(end, &key);
        }
        self.tree.push_run(run);
        self.last = last;
        self.count += count;
        self.recent += recent;
        Ok(())
    }

    /// The keys, and how many of them were changed since.
    pub(super) fn finish(self) -> (Keys, u64) {
        let KeysBuilder { tree, totals, mortal, recent, .. } = self;
        (Keys { tree: tree.finish(), totals, pass: Pass::default(), mortal }, recent)
    }
}

/// Keys that come below some that are there.
#[derive(Debug)]
pub(super) struct NotAscending;

/// Consecutive keys, put together on any thread.
pub(super) struct KeysStretch {
    run: tree::Run<Item>,
    totals: Totals,
    /// Keys that end by themselves, with their ends.
    mortal: Vec<(Box<[u8]>, u64)>,
    /// The number of the first key among all.
    pub(super) first_key: u64,
    pub(super) count: u64,
    /// As in [`KeysBuilder`].
    recent_from: u64,
    recent: u64,
    first: Vec<u8>,
    last: Vec<u8>,
}

impl KeysStretch {
    pub(super) fn new(first_key: u64, recent_from: u64) -> KeysStretch {
        KeysStretch {
            run: tree::Run::new(),
            totals: Totals::default(),
            mortal: Vec::new(),
            first_key,
            count: 0,
            recent_from,
            recent: 0,
            first: Vec::new(),
            last: Vec::new(),
        }
    }

    /// Whether this key may be next.
    pub(super) fn takes(&self, key: &[u8]) -> bool {
        self.count == 0 || *self.last < *key
    }

    /// Requires: the keys come in order.
    pub(super) fn push(&mut self, key: &[u8], item: Item) {
        if self.count == 0 {
            self.first.extend_from_slice(key);
        }
        self.totals.add(key, hash_key(key), &item);
        if item.end != 0 {
            self.mortal.push((key.into(), item.end));
        }
        self.recent += u64::from(item.mod_revision >= self.recent_from);
        self.run.push(key, item);
        self.last.clear();
        self.last.extend_from_slice(key);
        self.count += 1;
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
