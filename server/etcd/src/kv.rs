//! The KV service: Range, `RangeStream`, Put, `DeleteRange` and Txn.
//!
//! Each call is validated as etcd validates it, translated to one [`KvOp`], and answered from that
//! operation's result. The service evaluates the operation; this module adds only what is specific
//! to etcd, such as its encoding of ranges and its sort options.

use etcd_api::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse,
};
use prost::Message;
use protocol::{Certainty, Error, ErrorCode};
use service::OpResult;
use service::kv::{KvOp, KvResult};

pub(crate) use self::request::keys;
use crate::call::Call;
use crate::status::{Code, Status};
use crate::{alarm, errors};

mod duplicates;
mod request;
mod response;
mod sort;
mod stream;
mod validate;

pub(crate) use stream::range_stream;

pub(crate) async fn range(call: Call, request: RangeRequest) -> Result<RangeResponse, Status> {
    validate::range(&request)?;
    let result = execute(&call, KvOp::Range(request::range(&request))).await?;
    Ok(response::range(&request, result, &|revision| call.header(revision)))
}

pub(crate) async fn put(call: Call, request: PutRequest) -> Result<PutResponse, Status> {
    validate::put(&request)?;
    alarm::check_space(&call, check_size(&call, &request)?).await?;
    let result = execute(&call, KvOp::Put(request::put(request))).await?;
    Ok(response::put(result, &|revision| call.header(revision)))
}

pub(crate) async fn delete_range(
    call: Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    validate::delete_range(&request)?;
    check_size(&call, &request)?;
    alarm::check_intact(&call)?;
    let result = execute(&call, KvOp::Delete(request::delete(&request))).await?;
    Ok(response::delete(result, &|revision| call.header(revision)))
}

pub(crate) async fn txn(call: Call, request: TxnRequest) -> Result<TxnResponse, Status> {
    validate::txn(&request, call.options().txn_ops_max)?;
    let op = KvOp::Transaction(request::transaction(&request));
    if op.stores() {
        alarm::check_space(&call, check_size(&call, &request)?).await?;
    } else if !request::has_only_ranges(&request) {
        check_size(&call, &request)?;
        alarm::check_intact(&call)?;
    }
    let result = execute(&call, op).await?;
    Ok(response::txn(&request, result, &|revision| call.header(revision)))
}

/// Checks the encoded size of a write request against the limit, and returns the size in bytes.
fn check_size(call: &Call, request: &impl Message) -> Result<usize, Status> {
    let bytes = request.encoded_len();
    if bytes > call.options().request_bytes_max {
        return Err(errors::REQUEST_TOO_LARGE);
    }
    Ok(bytes)
}

async fn execute(call: &Call, op: KvOp) -> Result<KvResult, Status> {
    let reply = call.try_execute(op.into()).await.map_err(status_of)?;
    let OpResult::Kv(result) = reply.response else {
        unreachable!("a key-value operation has a key-value result")
    };
    Ok(result)
}

fn status_of(error: Error) -> Status {
    match (error.code, error.certainty) {
        // Use the code `Unknown` for a write that took effect, because each of etcd's errors would
        // tell the client that the write failed.
        (_, Certainty::Done) => Status::new(Code::Unknown, error.message),
        (ErrorCode::ConditionFailed, _) => errors::KEY_NOT_FOUND,
        // Pass on holdfast's message for a size limit that etcd lacks, because etcd has no error
        // text for such a limit.
        (ErrorCode::TooLarge, _) => Status::new(Code::InvalidArgument, error.message),
        _ => error.into(),
    }
}
