//! Shorthands that build the common requests.

use bytes::Bytes;

use crate::generated::request_op::Request;
use crate::generated::watch_request::RequestUnion;
use crate::generated::{
    DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCancelRequest,
    WatchCreateRequest, WatchProgressRequest, WatchRequest,
};

impl PutRequest {
    /// A put without a lease.
    pub fn new(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
        PutRequest { key: key.into(), value: value.into(), ..PutRequest::default() }
    }
}

/// Implements `new` for requests that name a key or a range of keys.
macro_rules! with_range {
    ($($request:ident),*) => {$(
        impl $request {
            /// A request for `key..range_end`. An empty `range_end` selects only `key`, and a
            /// single zero byte selects all keys from `key` on.
            pub fn new(key: impl Into<Bytes>, range_end: impl Into<Bytes>) -> $request {
                $request { key: key.into(), range_end: range_end.into(), ..$request::default() }
            }
        }
    )*};
}

with_range!(RangeRequest, DeleteRangeRequest, WatchCreateRequest);

/// Implements `From` for the members of the `oneof` that is a message's only field.
macro_rules! from_members {
    ($message:ident.$field:ident, $($variant:path: $member:ident,)*) => {$(
        impl From<$member> for $message {
            fn from(member: $member) -> $message {
                $message { $field: Some($variant(member)) }
            }
        }
    )*};
}

from_members!(
    RequestOp.request,
    Request::RequestRange: RangeRequest,
    Request::RequestPut: PutRequest,
    Request::RequestDeleteRange: DeleteRangeRequest,
    Request::RequestTxn: TxnRequest,
);

from_members!(
    WatchRequest.request_union,
    RequestUnion::CreateRequest: WatchCreateRequest,
    RequestUnion::CancelRequest: WatchCancelRequest,
    RequestUnion::ProgressRequest: WatchProgressRequest,
);
