//! Decides whether the reads of a native transaction fit into its reply.
//!
//! The replying node evaluates the reads after the transaction has committed. This module fills the
//! same page by the same rule, from the lengths in the index, while the transaction can still abort.

use protocol::{Order, RangeReply, TRANSACTION_KEYS_MAX};

use crate::CompactKey;
use crate::item::Item;
use crate::keys::Keys;
use crate::operation::PageTerms;

/// The items that the reads of a transaction have returned so far.
#[derive(Clone, Default)]
pub(super) struct ReplyPage {
    items: usize,
    item_bytes: usize,
    /// The number of keys that the reads have examined, including those that a filter rejected.
    visited: u64,
    /// The number of the first read that did not fit.
    overflow: Option<u32>,
}

impl ReplyPage {
    /// Adds the read with this `number`. Returns how many keys it examined.
    pub(super) fn add(
        &mut self,
        keys: &Keys,
        (start, end): (&[u8], Option<&[u8]>),
        terms: PageTerms,
        number: u32,
    ) -> u64 {
        if self.overflow.is_some() {
            return 0;
        }
        let visited_before = self.visited;
        // The order changes the result only with a limit. Neither iterator yields the unpurged keys
        // of an ended session, which differ among nodes.
        if terms.order == Order::Descending && terms.limit > 0 {
            let items = keys.scan(start, end).rev().filter_map(|(key, item)| Some((key, item?)));
            self.fill(items, terms, number);
        } else {
            self.fill(keys.range(start, end), terms, number);
        }
        self.visited - visited_before
    }

    /// Returns the number of the first read that did not fit.
    pub(super) fn overflow(&self) -> Option<u32> {
        self.overflow
    }

    fn fill<'a>(
        &mut self,
        items: impl Iterator<Item = (&'a CompactKey, &'a Item)>,
        terms: PageTerms,
        number: u32,
    ) {
        let items_before = self.items;
        for (key, item) in items {
            let item = item.to_ref();
            if terms.limit > 0 && self.items - items_before == terms.limit as usize {
                break;
            }
            self.visited += 1;
            if self.visited > TRANSACTION_KEYS_MAX {
                self.overflow = Some(number);
                break;
            }
            if !terms.filter.contains(item.create_revision, item.mod_revision) {
                continue;
            }
            let value_bytes = if terms.keys_only { 0 } else { item.value_bytes as usize };
            let bytes = RangeReply::item_bytes(&key.bytes(), value_bytes);
            let page_bytes = terms.reserved_bytes as usize + self.item_bytes;
            if !RangeReply::has_room(self.items, page_bytes, bytes) {
                // The caller of a read with a limit expects a part of the range.
                self.overflow = (terms.limit == 0).then_some(number);
                break;
            }
            (self.items, self.item_bytes) = (self.items + 1, self.item_bytes + bytes);
        }
    }
}
