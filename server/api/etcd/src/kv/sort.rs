//! The sort options and the limit of a Range.
//!
//! The service returns keys in ascending or descending order, or the first items of another order
//! up to a limit. Without a limit, any other order is established here. Items that compare equal
//! stay in key order.

use std::cmp::Ordering;

use etcd_api::RangeRequest;
use etcd_api::range_request::{SortOrder, SortTarget};
use protocol::{Order, Property};
use service::kv::{Item, List, Ranking};

/// How the items of a Range are ordered and limited.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sort {
    target: SortTarget,
    order: SortOrder,
    /// The maximum number of items in the response; 0 for no limit.
    limit: u64,
    has_filters: bool,
}

impl Sort {
    /// Reads the sort options and the limit of `request`.
    ///
    /// Requires: the request's sort options are valid.
    pub(super) fn of(request: &RangeRequest) -> Sort {
        let filters = [
            request.min_mod_revision,
            request.max_mod_revision,
            request.min_create_revision,
            request.max_create_revision,
        ];
        Sort {
            target: request.sort_target(),
            order: request.sort_order(),
            limit: request.limit.try_into().unwrap_or(0),
            has_filters: filters != [0; 4],
        }
    }

    /// Returns whether the request names an order other than ascending keys.
    pub(super) fn is_custom(self) -> bool {
        self.order != SortOrder::None
            && (self.target, self.order) != (SortTarget::Key, SortOrder::Ascend)
    }

    /// Returns whether the request filters keys by their revisions.
    pub(super) fn has_filters(self) -> bool {
        self.has_filters
    }

    /// Returns whether the items are ordered by their keys, as the service returns them.
    pub(super) fn is_by_key(self) -> bool {
        self.target == SortTarget::Key
    }

    pub(super) fn needs_values(self) -> bool {
        self.target == SortTarget::Value
    }

    /// Returns the order in which the service must read the keys.
    pub(super) fn key_order(self) -> Order {
        let is_descending = (self.target, self.order) == (SortTarget::Key, SortOrder::Descend);
        if is_descending { Order::Descending } else { Order::Ascending }
    }

    /// Returns the order by which the service must select the items, unless that is key order.
    pub(super) fn ranking(self) -> Option<Ranking> {
        let property = match self.target {
            SortTarget::Key => return None,
            SortTarget::Version => Some(Property::Version),
            SortTarget::Create => Some(Property::CreateRevision),
            SortTarget::Mod => Some(Property::ModRevision),
            SortTarget::Value => None,
        };
        let is_descending = self.order == SortOrder::Descend;
        let order = if is_descending { Order::Descending } else { Order::Ascending };
        (self.is_custom() || self.has_filters).then_some(Ranking { property, order })
    }

    /// Returns how many items the service must read; 0 means all.
    pub(super) fn read_limit(self) -> u64 {
        if self.is_by_key() || self.limit == 0 || self.ranking().is_some() {
            self.limit
        } else {
            // Read one key more than the limit. Given a sort target but no order, etcd sorts only
            // that many keys.
            self.limit + 1
        }
    }

    /// Sorts the items that the service has read, and applies the limit. Returns whether the limit
    /// removed any items.
    pub(super) fn apply(self, items: &mut List<Item>) -> bool {
        let ascending: fn(&Item, &Item) -> Ordering = match self.target {
            SortTarget::Key => return false,
            SortTarget::Version => |a, b| a.version.cmp(&b.version),
            SortTarget::Create => |a, b| a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => |a, b| a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => |a, b| a.value.cmp(&b.value),
        };
        match self.order {
            SortOrder::None | SortOrder::Ascend => items.sort_by(ascending),
            SortOrder::Descend => items.sort_by(|a, b| ascending(b, a)),
        }
        let limit =
            usize::try_from(self.limit).ok().filter(|limit| (1..items.len()).contains(limit));
        limit.inspect(|limit| items.truncate(*limit)).is_some()
    }
}
