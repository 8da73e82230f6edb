//! The KV service: Range, `RangeStream`, Put, `DeleteRange` and Txn.
//!
//! [`prepare`] validates a request as etcd validates it, and translates it to one [`KvOp`].
//! [`respond`] encodes that operation's result. The service evaluates the operation; this module
//! adds only what is specific to etcd, such as its encoding of ranges and its sort options.

use std::cell::Cell;

use bytes::Bytes;
use etcd_api::schema::Described;
use etcd_api::{
    DeleteRangeRequest, DeleteRangeResponse, RangeRequest, RangeResponse, ResponseHeader,
    TxnRequest, TxnResponse,
};
use prost::Message;
use protocol::{Certainty, Error, ErrorCode};
use service::OpResult;
use service::kv::{KvOp, KvResult};

pub(crate) use self::request::keys;
pub(crate) use self::response::Reply;
pub(crate) use self::shape::Shape;
use crate::alarm::AlarmCheck;
use crate::call::Call;
use crate::memory::Usage;
use crate::message::{Encoder, Frame};
use crate::options::Options;
use crate::status::{Code, Status};
use crate::{errors, message};

mod duplicates;
mod request;
mod response;
mod shape;
mod sort;
mod stream;
mod validate;
pub(crate) mod wire;

pub(crate) use stream::range_stream;

/// The capacity that each list of [`DECODED_TXN`] keeps between requests.
const KEPT_OPS_MAX: usize = 16;

thread_local! {
    /// An empty message, into which transactions are decoded so that its lists are allocated once.
    static DECODED_TXN: Cell<TxnRequest> = Cell::default();
}

/// A unary method of the KV service that is one [`KvOp`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Method {
    Range,
    Put,
    DeleteRange,
    Txn,
}

/// A valid request.
#[derive(Debug)]
pub(crate) struct Prepared {
    /// The operation, whose keys and values are slices of the request.
    pub(crate) op: KvOp,
    pub(crate) shape: Shape,
    pub(crate) alarm_check: AlarmCheck,
}

/// Decodes and validates a request.
///
/// Requires: [`message::admit`] has accepted the request if it is a transaction of more than 16 KiB.
/// Decoding a smaller one takes at most about 2 MiB, and only during this call.
pub(crate) fn prepare(
    method: Method,
    request: Bytes,
    options: &Options,
) -> Result<Prepared, Status> {
    let (op, shape, alarm_check) = match method {
        Method::Range => {
            let request = message::decode(request)?;
            validate::range(&request)?;
            (KvOp::Range(request::range(&request)), Shape::of_range(&request), AlarmCheck::None)
        }
        Method::Put => {
            let request = message::decode(request)?;
            validate::put(&request)?;
            let bytes = check_size(&request, options)?;
            (KvOp::Put(request::put(request)), Shape::Plain, AlarmCheck::Space(bytes))
        }
        Method::DeleteRange => {
            let request = message::decode(request)?;
            validate::delete_range(&request)?;
            check_size(&request, options)?;
            (KvOp::Delete(request::delete(&request)), Shape::Plain, AlarmCheck::Intact)
        }
        Method::Txn => {
            let mut decoded = DECODED_TXN.take();
            let prepared =
                message::merge(&mut decoded, request).and_then(|()| prepare_txn(&decoded, options));
            decoded.clear();
            decoded.compare.shrink_to(KEPT_OPS_MAX);
            decoded.success.shrink_to(KEPT_OPS_MAX);
            decoded.failure.shrink_to(KEPT_OPS_MAX);
            DECODED_TXN.set(decoded);
            return prepared;
        }
    };
    Ok(Prepared { op, shape, alarm_check })
}

/// Builds the response to a prepared request from the result of its operation. The result's
/// revision replaces that of `header`.
#[expect(clippy::needless_pass_by_value, reason = "a shape serves one response")]
pub(crate) fn respond(shape: Shape, result: KvResult, header: &ResponseHeader) -> Reply {
    Reply::new(&shape, result, header)
}

/// Executes an encoded request.
pub(crate) async fn unary(call: &Call, method: Method, request: Bytes) -> Result<Reply, Status> {
    let Prepared { op, shape, alarm_check } = prepare(method, request, call.options())?;
    alarm_check.run(call).await?;
    let result = execute(call, op).await?;
    Ok(respond(shape, result, &call.header(0).unwrap_or_default()))
}

pub(crate) async fn range(call: Call, request: RangeRequest) -> Result<RangeResponse, Status> {
    typed(&call, Method::Range, request).await
}

pub(crate) async fn delete_range(
    call: Call,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse, Status> {
    typed(&call, Method::DeleteRange, request).await
}

pub(crate) async fn txn(call: Call, request: TxnRequest) -> Result<TxnResponse, Status> {
    typed(&call, Method::Txn, request).await
}

/// Translates the error of a prepared operation.
pub(crate) fn status_of(error: Error) -> Status {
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

fn prepare_txn(request: &TxnRequest, options: &Options) -> Result<Prepared, Status> {
    validate::txn(request, options.txn_ops_max)?;
    let op = KvOp::Transaction(request::transaction(request));
    let alarm_check = if op.stores() {
        AlarmCheck::Space(check_size(request, options)?)
    } else if request::has_only_ranges(request) {
        AlarmCheck::None
    } else {
        check_size(request, options)?;
        AlarmCheck::Intact
    };
    Ok(Prepared { op, shape: Shape::of_txn(request), alarm_check })
}

/// Checks the encoded size of a write request against the limit, and returns the size in bytes.
fn check_size(request: &impl Message, options: &Options) -> Result<usize, Status> {
    let bytes = request.encoded_len();
    if bytes > options.request_bytes_max {
        return Err(errors::REQUEST_TOO_LARGE);
    }
    Ok(bytes)
}

/// Like [`unary`], for the services that are built on the KV service.
async fn typed<R: Message + Described + Default>(
    call: &Call,
    method: Method,
    request: impl Message,
) -> Result<R, Status> {
    let reply = unary(call, method, request.encode_to_vec().into()).await?;
    let _charge = call.memory().charge(Usage::Reply, reply.held_bytes());
    message::decode(Frame::Deferred(Box::new(reply)).into_bytes())
}

async fn execute(call: &Call, op: KvOp) -> Result<KvResult, Status> {
    let reply = call.try_execute(op.into()).await.map_err(status_of)?;
    let OpResult::Kv(result) = reply.response else {
        unreachable!("a key-value operation has a key-value result")
    };
    Ok(result)
}
