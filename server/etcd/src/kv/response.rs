//! Translates the results of key-value operations into responses.
//!
//! As in etcd, the header of an operation inside a transaction holds only the revision, and the
//! header of a nested transaction is empty.

use bytes::{Bytes, BytesMut};
use etcd_api::request_op::Request;
use etcd_api::response_op::Response;
use etcd_api::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use prost::Message;
use service::kv::{Item, KvResult};

use super::sort::Sort;
use crate::status::Status;

/// What a response needs from its request, in addition to the result.
#[derive(Debug)]
pub(crate) enum Shape {
    /// The response shows the result unchanged.
    Plain,
    Range {
        sort: Sort,
        keys_only: bool,
    },
    /// The shapes of the operations in the success branch and in the failure branch.
    Txn(Box<[Vec<Shape>; 2]>),
}

/// A response that is encoded incrementally, without the gRPC prefix.
#[derive(Debug)]
pub(crate) struct Reply {
    encoded: Vec<u8>,
    written: usize,
}

impl Shape {
    pub(super) fn of_range(request: &RangeRequest) -> Shape {
        let (sort, keys_only) = (Sort::of(request), request.keys_only);
        if sort.is_by_key() && !keys_only { Shape::Plain } else { Shape::Range { sort, keys_only } }
    }

    pub(super) fn of_txn(request: &TxnRequest) -> Shape {
        let branch = |ops: &[RequestOp]| {
            let is_plain = |op| matches!(Shape::of_op(op), Shape::Plain);
            let has_nested =
                ops.iter().any(|op| matches!(op.request, Some(Request::RequestTxn(_))));
            if !has_nested && ops.iter().all(is_plain) {
                return Vec::new();
            }
            ops.iter().map(Shape::of_op).collect()
        };
        let branches = [branch(&request.success), branch(&request.failure)];
        if branches.iter().all(Vec::is_empty) { Shape::Plain } else { Shape::Txn(branches.into()) }
    }

    fn of_op(op: &RequestOp) -> Shape {
        match &op.request {
            Some(Request::RequestRange(request)) => Shape::of_range(request),
            Some(Request::RequestTxn(request)) => Shape::of_txn(request),
            Some(Request::RequestPut(_) | Request::RequestDeleteRange(_)) | None => Shape::Plain,
        }
    }

    /// Returns the shape of an operation in the branch that a transaction took.
    fn nested(&self, succeeded: bool, index: usize) -> &Shape {
        let Shape::Txn(branches) = self else { return &Shape::Plain };
        branches[usize::from(!succeeded)].get(index).unwrap_or(&Shape::Plain)
    }
}

impl Reply {
    pub(super) fn new(shape: &Shape, result: KvResult, header: &ResponseHeader) -> Reply {
        let encoded = match response(shape, result, Some(header)) {
            Response::ResponseRange(response) => response.encode_to_vec(),
            Response::ResponsePut(response) => response.encode_to_vec(),
            Response::ResponseDeleteRange(response) => response.encode_to_vec(),
            Response::ResponseTxn(response) => response.encode_to_vec(),
        };
        Reply { encoded, written: 0 }
    }

    /// The size of the whole message.
    pub(crate) fn encoded_len(&self) -> usize {
        self.encoded.len()
    }

    /// The number of bytes that have not been written yet.
    pub(crate) fn remaining(&self) -> usize {
        self.encoded.len() - self.written
    }

    /// The memory that the reply keeps allocated.
    pub(crate) fn held_bytes(&self) -> usize {
        self.encoded.len()
    }

    /// Appends exactly the next `bytes_max` bytes of the message to `out`, or all remaining bytes
    /// if there are fewer. After an error, `out` is unchanged and the message cannot be completed.
    #[expect(clippy::unnecessary_wraps, reason = "the interface allows for unreadable values")]
    pub(crate) fn write(&mut self, out: &mut BytesMut, bytes_max: usize) -> Result<(), Status> {
        let bytes = self.remaining().min(bytes_max);
        out.extend_from_slice(&self.encoded[self.written..][..bytes]);
        self.written += bytes;
        Ok(())
    }
}

/// Converts the items of a Range, and removes what the request does not ask for.
pub(super) fn key_values(shape: &Shape, items: Vec<Item>) -> Vec<KeyValue> {
    let Shape::Range { sort, keys_only: true } = shape else {
        return items.into_iter().map(key_value).collect();
    };
    // Omit the lease for `keys_only` unless the request sorts by value. etcd answers such requests
    // from its index, which does not store leases.
    let lease = |item: &Item| if sort.needs_values() { item.lease } else { 0 };
    let convert = |item: Item| key_value(Item { value: Bytes::new(), lease: lease(&item), ..item });
    items.into_iter().map(convert).collect()
}

fn response(shape: &Shape, result: KvResult, outermost: Option<&ResponseHeader>) -> Response {
    let header = |revision: u64| {
        let header = outermost.cloned().unwrap_or_default();
        Some(ResponseHeader { revision: revision.cast_signed(), ..header })
    };
    match result {
        KvResult::Range { revision, mut items, mut more, count } => {
            if let Shape::Range { sort, .. } = shape {
                more |= sort.apply(&mut items);
            }
            let (kvs, count) = (key_values(shape, items), count.cast_signed());
            Response::ResponseRange(RangeResponse { header: header(revision), kvs, more, count })
        }
        KvResult::Put { revision, previous } => Response::ResponsePut(PutResponse {
            header: header(revision),
            prev_kv: previous.map(key_value),
        }),
        KvResult::Delete { revision, deleted, previous } => {
            Response::ResponseDeleteRange(DeleteRangeResponse {
                header: header(revision),
                deleted: deleted.cast_signed(),
                prev_kvs: previous.into_iter().map(key_value).collect(),
            })
        }
        KvResult::Transaction { revision, succeeded, results } => {
            let nested = |(index, result)| ResponseOp {
                response: Some(response(shape.nested(succeeded, index), result, None)),
            };
            let responses = results.into_iter().enumerate().map(nested).collect();
            let header = header(if outermost.is_some() { revision } else { 0 });
            Response::ResponseTxn(TxnResponse { header, succeeded, responses })
        }
    }
}

fn key_value(item: Item) -> KeyValue {
    KeyValue {
        key: item.key,
        create_revision: item.create_revision.cast_signed(),
        mod_revision: item.mod_revision.cast_signed(),
        version: item.version.cast_signed(),
        value: item.value,
        lease: item.lease,
    }
}
