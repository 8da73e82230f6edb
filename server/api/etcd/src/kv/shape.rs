//! What a response needs from its request, in addition to the result of the operation.

use bytes::Bytes;
use etcd_api::request_op::Request;
use etcd_api::{RangeRequest, RequestOp, TxnRequest};
use service::kv::{Item, List};

use super::sort::Sort;

/// How a response differs from the result of its operation.
#[derive(Debug)]
pub(crate) enum Shape {
    /// The response shows the result unchanged.
    Plain,
    Range {
        sort: Sort,
        keys_only: bool,
    },
    /// The shapes of the operations in the success branch and in the failure branch. Each list
    /// omits the plain shapes at its end.
    Txn(Box<[Vec<Shape>; 2]>),
}

impl Shape {
    pub(super) fn of_range(request: &RangeRequest) -> Shape {
        let (sort, keys_only) = (Sort::of(request), request.keys_only);
        if sort.is_by_key() && !keys_only { Shape::Plain } else { Shape::Range { sort, keys_only } }
    }

    pub(super) fn of_txn(request: &TxnRequest) -> Shape {
        let branches = [&request.success, &request.failure].map(|ops| Shape::of_branch(ops));
        if branches.iter().all(Vec::is_empty) { Shape::Plain } else { Shape::Txn(branches.into()) }
    }

    /// Returns the shape of an operation in the branch that a transaction took.
    pub(super) fn nested(&self, succeeded: bool, index: usize) -> &Shape {
        let Shape::Txn(branches) = self else { return &Shape::Plain };
        branches[usize::from(!succeeded)].get(index).unwrap_or(&Shape::Plain)
    }

    /// Sorts and limits the items of a Range, and removes what the request does not ask for.
    /// Returns whether the limit removed any items.
    pub(super) fn apply(&self, items: &mut List<Item>) -> bool {
        let Shape::Range { sort, keys_only } = *self else { return false };
        let is_truncated = sort.apply(items);
        if keys_only {
            for item in items {
                item.value = Bytes::new();
                // Omit the lease unless the request sorts by value. etcd answers such requests from
                // its index, which does not store leases.
                item.lease = if sort.needs_values() { item.lease } else { 0 };
            }
        }
        is_truncated
    }

    fn of_branch(ops: &[RequestOp]) -> Vec<Shape> {
        let mut shapes = Vec::new();
        for (index, op) in ops.iter().enumerate() {
            let shape = match &op.request {
                Some(Request::RequestRange(request)) => Shape::of_range(request),
                Some(Request::RequestTxn(request)) => Shape::of_txn(request),
                Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => continue,
            };
            if !matches!(shape, Shape::Plain) {
                shapes.resize_with(index, || Shape::Plain);
                shapes.push(shape);
            }
        }
        shapes
    }
}
