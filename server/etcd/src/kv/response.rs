//! Translates the results of key-value operations into responses.
//!
//! As in etcd, the header of an operation inside a transaction holds only the revision, and the
//! header of a nested transaction is empty.

use bytes::Bytes;
use etcd_api::request_op::Request;
use etcd_api::response_op::Response;
use etcd_api::{
    DeleteRangeResponse, KeyValue, PutResponse, RangeRequest, RangeResponse, RequestOp,
    ResponseHeader, ResponseOp, TxnRequest, TxnResponse,
};
use service::kv::{Item, KvResult};

use super::sort::Sort;

/// Builds the header of a response from its revision.
type Header<'a> = &'a dyn Fn(u64) -> Option<ResponseHeader>;

const SAME_KIND: &str = "a result has the kind of its operation";

pub(super) fn range(request: &RangeRequest, result: KvResult, header: Header<'_>) -> RangeResponse {
    let KvResult::Range { revision, mut items, more, count } = result else {
        unreachable!("{SAME_KIND}")
    };
    let is_truncated = Sort::of(request).apply(&mut items);
    let (kvs, more) = (key_values(request, items), more || is_truncated);
    RangeResponse { header: header(revision), kvs, more, count: count.cast_signed() }
}

pub(super) fn put(result: KvResult, header: Header<'_>) -> PutResponse {
    let KvResult::Put { revision, previous } = result else { unreachable!("{SAME_KIND}") };
    PutResponse { header: header(revision), prev_kv: previous.map(key_value) }
}

pub(super) fn delete(result: KvResult, header: Header<'_>) -> DeleteRangeResponse {
    let KvResult::Delete { revision, deleted, previous } = result else {
        unreachable!("{SAME_KIND}")
    };
    let prev_kvs = previous.into_iter().map(key_value).collect();
    DeleteRangeResponse { header: header(revision), deleted: deleted.cast_signed(), prev_kvs }
}

pub(super) fn txn(request: &TxnRequest, result: KvResult, header: Header<'_>) -> TxnResponse {
    let KvResult::Transaction { revision, succeeded, results } = result else {
        unreachable!("{SAME_KIND}")
    };
    let branch = if succeeded { &request.success } else { &request.failure };
    let responses = branch.iter().zip(results).map(|(op, result)| nested(op, result)).collect();
    TxnResponse { header: header(revision), succeeded, responses }
}

/// Converts the items of a Range, and removes what the request does not ask for.
pub(super) fn key_values(request: &RangeRequest, items: Vec<Item>) -> Vec<KeyValue> {
    // Omit the lease for `keys_only` unless the request sorts by value. etcd answers such requests
    // from its index, which does not store leases.
    let has_lease = !request.keys_only || Sort::of(request).needs_values();
    let convert = |item: Item| KeyValue {
        value: if request.keys_only { Bytes::new() } else { item.value },
        lease: if has_lease { item.lease } else { 0 },
        ..key_value(Item { value: Bytes::new(), ..item })
    };
    items.into_iter().map(convert).collect()
}

fn nested(op: &RequestOp, result: KvResult) -> ResponseOp {
    let header = &|revision: u64| {
        Some(ResponseHeader { revision: revision.cast_signed(), ..ResponseHeader::default() })
    };
    let response = op.request.as_ref().map(|request| match request {
        Request::RequestRange(request) => Response::ResponseRange(range(request, result, header)),
        Request::RequestPut(_) => Response::ResponsePut(put(result, header)),
        Request::RequestDeleteRange(_) => Response::ResponseDeleteRange(delete(result, header)),
        Request::RequestTxn(request) => Response::ResponseTxn(txn(request, result, &|_| header(0))),
    });
    ResponseOp { response }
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
