//! Rejects the requests that etcd rejects before it reads its store. A request with several faults
//! gets the error that etcd reports first.

use etcd_api::range_request::{SortOrder, SortTarget};
use etcd_api::request_op::Request;
use etcd_api::{DeleteRangeRequest, PutRequest, RangeRequest, TxnRequest};

use super::duplicates;
use crate::errors;
use crate::status::Status;

pub(super) fn range(request: &RangeRequest) -> Result<(), Status> {
    require_key(&request.key)?;
    let is_known = SortOrder::try_from(request.sort_order).is_ok()
        && SortTarget::try_from(request.sort_target).is_ok();
    if is_known { Ok(()) } else { Err(errors::INVALID_SORT_OPTION) }
}

pub(super) fn put(request: &PutRequest) -> Result<(), Status> {
    require_key(&request.key)?;
    if request.ignore_value && !request.value.is_empty() {
        return Err(errors::VALUE_PROVIDED);
    }
    if request.ignore_lease && request.lease != 0 {
        return Err(errors::LEASE_PROVIDED);
    }
    Ok(())
}

pub(super) fn delete_range(request: &DeleteRangeRequest) -> Result<(), Status> {
    require_key(&request.key)
}

pub(super) fn txn(request: &TxnRequest, ops_max: usize) -> Result<(), Status> {
    operations(request, ops_max)?;
    if duplicates::exist_in(&request.success) || duplicates::exist_in(&request.failure) {
        return Err(errors::DUPLICATE_KEY);
    }
    Ok(())
}

/// Validates each part of a transaction. The longest of the transaction's three lists may have at
/// most `ops_max` elements, and the unused remainder is the limit for each nested transaction.
fn operations(request: &TxnRequest, ops_max: usize) -> Result<(), Status> {
    let TxnRequest { compare, success, failure } = request;
    let longest = compare.len().max(success.len()).max(failure.len());
    let remainder = ops_max.checked_sub(longest).ok_or(errors::TOO_MANY_OPS)?;
    compare.iter().try_for_each(|compare| require_key(&compare.key))?;
    success.iter().chain(failure).try_for_each(|op| match &op.request {
        Some(Request::RequestRange(request)) => range(request),
        Some(Request::RequestPut(request)) => put(request),
        Some(Request::RequestDeleteRange(request)) => delete_range(request),
        Some(Request::RequestTxn(request)) => operations(request, remainder),
        None => Err(errors::KEY_NOT_FOUND),
    })
}

fn require_key(key: &[u8]) -> Result<(), Status> {
    if key.is_empty() { Err(errors::EMPTY_KEY) } else { Ok(()) }
}
