//! Selects the first items of a range in a [`Ranking`], and holds no more items than the limit.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use protocol::{Order, Property};

use crate::api::kv::{Item, Ranking};

/// The best items so far.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Top {
    ranking: Ranking,
    limit: u64,
    items: BTreeMap<(Rank, Bytes), Item>,
    /// The estimated memory of the items.
    bytes: usize,
    /// Whether an item has been left out.
    pub(super) has_more: bool,
    /// Whether all keys of the range have been offered.
    pub(super) is_complete: bool,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
enum Rank {
    Ascending(u64, Bytes),
    Descending(Reverse<(u64, Bytes)>),
}

impl Top {
    pub(super) fn new(ranking: Ranking, limit: u64) -> Top {
        let items = BTreeMap::new();
        Top { ranking, limit, items, bytes: 0, has_more: false, is_complete: false }
    }

    /// Whether the offered items must have their values.
    pub(super) fn compares_values(&self) -> bool {
        self.ranking.property.is_none()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Keeps `item` if it is among the best so far.
    pub(super) fn offer(&mut self, item: &Item) {
        if self.items.len() as u64 == self.limit {
            self.has_more = true;
            let place = self.place_of(item);
            let Some(worst) = self.items.last_entry().filter(|it| place < *it.key()) else {
                return;
            };
            self.bytes -= item_bytes(&worst.remove());
        }
        // The key and the value are slices of a whole page, which they must not keep allocated.
        let (key, value) = (Bytes::copy_from_slice(&item.key), Bytes::copy_from_slice(&item.value));
        let item = Item { key, value, ..*item };
        self.bytes += item_bytes(&item);
        self.items.insert(self.place_of(&item), item);
    }

    /// Returns the best item.
    pub(super) fn first(&self) -> Option<&Item> {
        self.items.values().next()
    }

    /// Removes and returns the best item.
    pub(super) fn pop_first(&mut self) -> Option<Item> {
        self.items.pop_first().map(|(_, item)| item).inspect(|item| self.bytes -= item_bytes(item))
    }

    fn place_of(&self, item: &Item) -> (Rank, Bytes) {
        let (number, value) = match self.ranking.property {
            Some(Property::Version) => (item.version, Bytes::new()),
            Some(Property::CreateRevision) => (item.create_revision, Bytes::new()),
            Some(Property::ModRevision) => (item.mod_revision, Bytes::new()),
            None => (0, item.value.clone()),
        };
        let rank = match self.ranking.order {
            Order::Ascending => Rank::Ascending(number, value),
            Order::Descending => Rank::Descending(Reverse((number, value))),
        };
        (rank, item.key.clone())
    }
}

fn item_bytes(item: &Item) -> usize {
    size_of::<((Rank, Bytes), Item)>() + item.key.len() + item.value.len()
}
