//! The hash and the sizes of the stored keys, which every change of a key updates.

use engine::Location;

use crate::hash::ItemHash;
use crate::item::{Item, hash_key};
use crate::quota::QuotaUsage;
use crate::record_size;

/// Totals of the current keys. Invariant: every field is the sum over all items.
#[derive(Clone, Default)]
pub(super) struct Totals {
    /// The sum of the items' hashes.
    pub(super) hash: u128,
    /// The size of the items in a checkpoint, in bytes.
    pub(super) encoded_bytes: u64,
    /// The extra bytes that log-stored values need in a snapshot, compared with a checkpoint. A
    /// snapshot embeds the values; a checkpoint stores only their log locations.
    pub(super) located_bytes: u64,
    /// The bytes that current keys and values occupy in each log slot (log file).
    pub(super) live: SlotBytes,
    /// The heap bytes of the inline values.
    pub(super) inline_bytes: u64,
    /// The usage of each quota. Only [`Totals::replace`] updates it, because a new index counts it.
    pub(super) quotas: QuotaUsage,
}

/// A byte count per log slot (log file), indexed by slot number.
#[derive(Clone, Default)]
pub(crate) struct SlotBytes(Vec<u64>);

impl SlotBytes {
    pub(crate) fn of(&self, slot: u32) -> u64 {
        self.0.get(slot as usize).copied().unwrap_or(0)
    }

    pub(crate) fn add(&mut self, location: Location, bytes: u64) {
        let slot = location.slot() as usize;
        if slot >= self.0.len() {
            self.0.resize(slot + 1, 0);
        }
        self.0[slot] += bytes;
    }

    /// Subtracts `bytes` from the count of the log file that holds `location`.
    ///
    /// Requires: that count is at least `bytes`.
    pub(crate) fn subtract(&mut self, location: Location, bytes: u64) {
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

    /// Iterates over the numbers of the log slots (log files) with a nonzero byte count.
    pub(crate) fn slots(&self) -> impl Iterator<Item = u32> {
        (0..).zip(&self.0).filter(|(_, bytes)| **bytes > 0).map(|(slot, _)| slot)
    }
}

impl Totals {
    #[inline]
    pub(super) fn add(&mut self, key: &[u8], hash: ItemHash, item: &Item) {
        self.hash = self.hash.wrapping_add(item.hash(hash));
        self.encoded_bytes += record_size::item_bytes(key.len(), item);
        self.inline_bytes += item.value.heap_bytes();
        if let Some(location) = item.location() {
            self.located_bytes += record_size::located_bytes(item.value.bytes());
            self.live.add(location, item.footprint(key.len()));
        }
    }

    fn subtract(&mut self, key: &[u8], hash: ItemHash, item: &Item) {
        self.hash = self.hash.wrapping_sub(item.hash(hash));
        self.encoded_bytes -= record_size::item_bytes(key.len(), item);
        self.inline_bytes -= item.value.heap_bytes();
        if let Some(location) = item.location() {
            self.located_bytes -= record_size::located_bytes(item.value.bytes());
            self.live.subtract(location, item.footprint(key.len()));
        }
    }

    /// Updates the hash and size totals when a key's item changes from `before` to `after`. Returns
    /// the change in the sum of item hashes.
    #[inline]
    pub(super) fn replace(
        &mut self,
        key: &[u8],
        before: Option<&Item>,
        after: Option<&Item>,
    ) -> u128 {
        self.quotas.replace(key, before, after);
        let (hash, sum) = (hash_key(key), self.hash);
        if let Some(before) = before {
            self.subtract(key, hash, before);
        }
        if let Some(after) = after {
            self.add(key, hash, after);
        }
        self.hash.wrapping_sub(sum)
    }

    pub(super) fn merge(&mut self, other: &Totals) {
        self.hash = self.hash.wrapping_add(other.hash);
        self.encoded_bytes += other.encoded_bytes;
        self.located_bytes += other.located_bytes;
        self.inline_bytes += other.inline_bytes;
        self.live.merge(&other.live);
    }
}
