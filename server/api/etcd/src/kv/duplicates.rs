//! Finds the keys that one branch of a transaction may write twice.
//!
//! The rules are etcd's, including their gaps, because clients can observe them:
//!
//! - A put conflicts with another put of its key, and with a delete that covers the key.
//! - The two branches of a nested transaction do not conflict with each other.
//! - A put in a nested transaction does not conflict with a delete in a later nested transaction.
//! - A delete of all keys from some key on conflicts with nothing.

use std::collections::{BTreeMap, BTreeSet};

use etcd_api::RequestOp;
use etcd_api::request_op::Request;

/// Returns whether the operations of one branch conflict.
pub(super) fn exist_in(branch: &[RequestOp]) -> bool {
    let is_trivial = match branch {
        [] => true,
        [only] => !matches!(only.request, Some(Request::RequestTxn(_))),
        _ => false,
    };
    !is_trivial && Writes::of(branch).is_none()
}

/// The keys that a branch may write.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deleted_keys: BTreeSet<&'a [u8]>,
    /// The deleted key ranges, which are disjoint. Maps the start of each range to its exclusive
    /// end.
    deleted_ranges: BTreeMap<&'a [u8], &'a [u8]>,
}

impl<'a> Writes<'a> {
    /// Collects the writes of a branch, or returns `None` if they conflict.
    fn of(branch: &'a [RequestOp]) -> Option<Writes<'a>> {
        let requests = || branch.iter().filter_map(|op| op.request.as_ref());
        let mut writes = Writes::default();
        for request in requests() {
            let Request::RequestDeleteRange(delete) = request else { continue };
            if delete.range_end.is_empty() {
                writes.deleted_keys.insert(&delete.key);
            } else {
                writes.delete_range(&delete.key, &delete.range_end);
            }
        }
        for request in requests() {
            let Request::RequestTxn(txn) = request else { continue };
            writes.add_either(Writes::of(&txn.success)?, Writes::of(&txn.failure)?)?;
        }
        for request in requests() {
            let Request::RequestPut(put) = request else { continue };
            writes.put(&put.key)?;
        }
        Some(writes)
    }

    /// Adds the two branches of a nested transaction, or returns `None` on a conflict.
    fn add_either(&mut self, success: Writes<'a>, failure: Writes<'a>) -> Option<()> {
        success.puts.union(&failure.puts).try_for_each(|key| self.put(key))?;
        for Writes { deleted_keys, deleted_ranges, .. } in [success, failure] {
            self.deleted_keys.extend(deleted_keys);
            for (start, end) in deleted_ranges {
                self.delete_range(start, end);
            }
        }
        Some(())
    }

    /// Adds a put, or returns `None` on a conflict.
    fn put(&mut self, key: &'a [u8]) -> Option<()> {
        let range = self.deleted_ranges.range::<&[u8], _>(..=key).next_back();
        let is_deleted =
            self.deleted_keys.contains(key) || range.is_some_and(|(_, end)| key < *end);
        (!is_deleted && self.puts.insert(key)).then_some(())
    }

    /// Adds a deleted range, and merges the range with all ranges that overlap it.
    fn delete_range(&mut self, mut start: &'a [u8], mut end: &'a [u8]) {
        if end <= start {
            return;
        }
        while let Some((&other_start, &other_end)) =
            self.deleted_ranges.range::<&[u8], _>(..end).next_back()
            && other_end > start
        {
            self.deleted_ranges.remove(other_start);
            (start, end) = (start.min(other_start), end.max(other_end));
        }
        self.deleted_ranges.insert(start, end);
    }
}
