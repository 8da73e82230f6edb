//! The usage of each quota, which every change to the index updates.
//!
//! A new quota, and every quota of a loaded state, is first counted in steps. Changes continue
//! meanwhile, and update the usage only if the count has passed their key.
//!
//! Invariant: `used` is the sum over the scope's stored items below `uncounted_from`, including the
//! unpurged ones. The head of a log also stands for its extents and its producers without a name.

use std::collections::BTreeMap;
use std::ops::{Deref, Range};
use std::sync::Arc;

use protocol::{Quota, QuotaStatus};

use super::{Amount, Table};
use crate::item::Item;
use crate::layer::KeyEntry;

/// The quotas of a state and their usage.
#[derive(Clone, Default)]
pub(crate) struct QuotaUsage {
    /// `None` without quotas.
    table: Option<Arc<Table>>,
    /// One counter for each quota in the table.
    counters: Vec<Counter>,
    /// The version of the reserved keys from which the table was built.
    version: Option<u64>,
    is_counting: bool,
}

#[derive(Clone)]
struct Counter {
    used: Amount,
    freed: Amount,
    /// The first key that the count has not visited, or `None` once it is complete.
    uncounted_from: Option<Vec<u8>>,
}

/// One quota and its usage on this node.
#[derive(Clone, Copy, Debug)]
pub struct QuotaUse<'a> {
    /// The scope and its limits.
    pub quota: &'a Quota,
    /// See [`QuotaStatus::id`].
    pub id: u64,
    /// The keys and bytes in the scope, including those that a large delete has not purged yet.
    pub used: Amount,
    /// The sum of all decreases of the usage since this node began to count it.
    pub freed: Amount,
    /// Whether `used` is still incomplete.
    pub is_counting: bool,
    /// The ranges of the index that the quota counts.
    pub(crate) ranges: &'a [Range<Vec<u8>>],
}

impl QuotaUse<'_> {
    /// Returns the limits. No limit is the highest possible number.
    pub fn limit(&self) -> Amount {
        let limit = |max: Option<u64>| max.and_then(|it| it.try_into().ok()).unwrap_or(i64::MAX);
        Amount { keys: limit(self.quota.keys_max), bytes: limit(self.quota.bytes_max) }
    }

    /// Converts the quota and its usage for clients.
    pub fn to_status(&self) -> QuotaStatus {
        let Amount { keys, bytes } = self.used.max(Amount::ZERO);
        QuotaStatus {
            quota: self.quota.clone(),
            id: self.id,
            keys: keys.cast_unsigned(),
            bytes: bytes.cast_unsigned(),
            is_counting: self.is_counting,
        }
    }
}

impl QuotaUsage {
    pub(crate) fn len(&self) -> usize {
        self.counters.len()
    }

    pub(crate) fn version(&self) -> Option<u64> {
        self.version
    }

    pub(crate) fn is_counting(&self) -> bool {
        self.is_counting
    }

    /// Returns the quota at `position`, which must be below [`QuotaUsage::len`].
    pub(crate) fn get(&self, position: usize) -> QuotaUse<'_> {
        let table = self.table.as_ref().expect("there is a quota");
        let (definition, counter) = (&table.definitions[position], &self.counters[position]);
        QuotaUse {
            quota: &definition.quota,
            id: definition.id,
            used: counter.used,
            freed: counter.freed,
            is_counting: counter.uncounted_from.is_some(),
            ranges: &definition.ranges,
        }
    }

    /// Iterates over the positions of the quotas that count this key of the index.
    pub(crate) fn covering(&self, key: &[u8]) -> impl Iterator<Item = usize> + use<'_> {
        self.table.as_ref().map(|table| table.covering(key)).into_iter().flatten()
    }

    /// Iterates over the positions of the quotas that may count a numbered key in `first..=last`.
    pub(crate) fn covering_any(
        &self,
        first: &[u8],
        last: &[u8],
    ) -> impl Iterator<Item = usize> + use<'_> {
        self.table.as_ref().map(|table| table.covering_any(first, last)).into_iter().flatten()
    }

    /// Records that the stored item of `key` changes from `before` to `after`.
    #[inline]
    pub(crate) fn replace(&mut self, key: &[u8], before: Option<&Item>, after: Option<&Item>) {
        if self.table.is_some() {
            self.record(key, Amount::of_item(key, after) - Amount::of_item(key, before));
        }
    }

    /// Records a change of what `key` stands for outside the index.
    pub(crate) fn add<K: Deref<Target = [u8]>>(&mut self, key: impl FnOnce() -> K, change: Amount) {
        if self.table.is_some() {
            self.record(&key(), change);
        }
    }

    #[inline(never)]
    fn record(&mut self, key: &[u8], change: Amount) {
        let Some(table) = self.table.as_ref().filter(|_| change != Amount::ZERO) else { return };
        for position in table.covering(key) {
            let counter = &mut self.counters[position];
            counter.freed = counter.freed - change.min(Amount::ZERO);
            if counter.uncounted_from.as_deref().is_none_or(|next| key < next) {
                counter.used = counter.used + change;
            }
        }
    }

    /// Replaces the quotas with those that `version` of the reserved keys defines. A scope that
    /// already has a quota keeps its usage.
    pub(crate) fn define(&mut self, quotas: Vec<Quota>, version: u64) {
        let former = self.table.take();
        let scopes = former.iter().flat_map(|it| &it.definitions).map(|it| &it.quota.scope);
        let mut counters: BTreeMap<_, _> = scopes.zip(self.counters.drain(..)).collect();
        let table = Table::new(quotas);
        self.counters.extend(table.definitions.iter().map(|definition| {
            counters.remove(&definition.quota.scope).unwrap_or(Counter {
                used: Amount::ZERO,
                freed: Amount::ZERO,
                uncounted_from: Some(Vec::new()),
            })
        }));
        self.is_counting = self.counters.iter().any(|it| it.uncounted_from.is_some());
        self.table = (!self.counters.is_empty()).then(|| Arc::new(table));
        self.version = Some(version);
    }

    /// Continues the incomplete counts, and visits at most `keys_max` keys. `stored` iterates over
    /// the stored items in a range, and `extra` returns what a key stands for outside the index.
    pub(crate) fn count<'a, I: Iterator<Item = KeyEntry<'a>>>(
        &mut self,
        stored: impl Fn(&[u8], &[u8]) -> I,
        extra: impl Fn(&[u8], &Item) -> Amount,
        mut keys_max: u64,
    ) {
        let definitions = self.table.iter().flat_map(|table| &table.definitions);
        for (definition, counter) in definitions.zip(&mut self.counters) {
            let Some(next) = counter.uncounted_from.take() else { continue };
            for range in definition.ranges.iter().filter(|range| next < range.end) {
                for (key, item) in stored((&range.start).max(&next), &range.end) {
                    if keys_max == 0 {
                        counter.uncounted_from = Some(key.to_vec());
                        return;
                    }
                    let key = &*key.bytes();
                    let extra = item.map_or(Amount::ZERO, |item| extra(key, item));
                    counter.used = counter.used + Amount::of_item(key, item) + extra;
                    keys_max -= 1;
                }
            }
        }
        self.is_counting = false;
    }
}
