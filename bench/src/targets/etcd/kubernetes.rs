//! The calls of etcd's API, in the form in which kube-apiserver makes them.

use std::io;

use bytes::Bytes;
use etcd_api::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd_api::request_op::Request;
use etcd_api::response_op::Response;
use etcd_api::watch_request::RequestUnion;
use etcd_api::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse,
    PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
    WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use prost::Message;
use protocol::KeyRange;

use super::{GRANT, RANGE, TXN, WATCH};
use crate::targets::grpc::{Channel, Streaming};

const COMPACT: &str = "/etcdserverpb.KV/Compact";

/// One connection of an API server.
pub(crate) struct Storage(Channel);

/// The result of a conditional write.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Written {
    /// Whether the key had the expected mod revision.
    pub(crate) succeeded: bool,
    /// The key's mod revision afterward, or 0 if the key does not exist.
    pub(crate) mod_revision: i64,
}

/// One watch of a prefix, with previous values.
pub(crate) struct PrefixWatch(Streaming);

impl Storage {
    pub(crate) async fn connect(addr: &str) -> io::Result<Storage> {
        Channel::connect(addr).await.map(Storage)
    }

    /// Writes `put`, or deletes its key if `is_delete` is set, provided that the key has the mod
    /// revision `expected`. Otherwise reads the key.
    pub(crate) async fn write_if(
        &self,
        expected: i64,
        put: PutRequest,
        is_delete: bool,
    ) -> io::Result<Written> {
        self.call(TXN, &conditional_write(expected, put, is_delete)).await.map(Written::of)
    }

    /// Writes all `puts` in one transaction, and returns its revision.
    pub(crate) async fn put_all(&self, puts: Vec<PutRequest>) -> io::Result<i64> {
        let success = puts.into_iter().map(|put| op(Request::RequestPut(put))).collect();
        let response: TxnResponse =
            self.call(TXN, &TxnRequest { success, ..TxnRequest::default() }).await?;
        Ok(revision(response.header.as_ref()))
    }

    pub(crate) async fn range(&self, request: &RangeRequest) -> io::Result<RangeResponse> {
        self.call(RANGE, request).await
    }

    /// Returns the current revision, from a linearizable read of the absent key `prefix`.
    pub(crate) async fn revision(&self, prefix: &str) -> io::Result<i64> {
        let request = RangeRequest { key: prefix.to_owned().into(), ..RangeRequest::default() };
        Ok(revision(self.range(&request).await?.header.as_ref()))
    }

    /// Grants a lease, and returns its ID.
    pub(crate) async fn grant(&self, ttl: i64) -> io::Result<i64> {
        let lease: LeaseGrantResponse = self.call(GRANT, &LeaseGrantRequest { ttl, id: 0 }).await?;
        Ok(lease.id)
    }

    /// Compacts the history. With `physical`, waits until the server has removed the old revisions.
    pub(crate) async fn compact(&self, revision: i64, physical: bool) -> io::Result<()> {
        self.call(COMPACT, &CompactionRequest { revision, physical }).await
    }

    /// Watches `prefix` for changes after `revision`, and returns once the watch exists.
    pub(crate) async fn watch(&self, prefix: &str, revision: i64) -> io::Result<PrefixWatch> {
        let RangeRequest { key, range_end, .. } = all_of(prefix);
        let create = WatchCreateRequest {
            key,
            range_end,
            start_revision: revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::default()
        };
        let mut watch = PrefixWatch(self.0.stream(WATCH).await?);
        watch.0.send(&WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })?;
        watch.next().await?;
        Ok(watch)
    }

    async fn call<R: Message + Default>(
        &self,
        method: &'static str,
        request: &impl Message,
    ) -> io::Result<R> {
        self.0.call(method, request).await?.map_err(io::Error::other)
    }
}

impl Written {
    /// Interprets the response to a [`conditional_write`].
    pub(super) fn of(TxnResponse { header, succeeded, mut responses }: TxnResponse) -> Written {
        let mod_revision = match responses.pop().and_then(|op| op.response) {
            Some(Response::ResponsePut(_)) => revision(header.as_ref()),
            Some(Response::ResponseRange(found)) => {
                found.kvs.first().map_or(0, |kv| kv.mod_revision)
            }
            _ => 0,
        };
        Written { succeeded, mod_revision }
    }
}

impl PrefixWatch {
    /// Returns the next events or progress report. Fails if the server cancels the watch. This
    /// method is cancel safe.
    pub(crate) async fn next(&mut self) -> io::Result<WatchResponse> {
        let response: WatchResponse = self.0.next().await?;
        if response.canceled {
            let WatchResponse { cancel_reason, compact_revision, .. } = response;
            let text = format!("canceled (`{cancel_reason}`, compacted at {compact_revision})");
            return Err(io::Error::other(text));
        }
        Ok(response)
    }

    pub(crate) fn request_progress(&mut self) -> io::Result<()> {
        let request_union = Some(RequestUnion::ProgressRequest(WatchProgressRequest {}));
        self.0.send(&WatchRequest { request_union })
    }
}

/// Builds the transaction of [`Storage::write_if`].
pub(super) fn conditional_write(expected: i64, put: PutRequest, is_delete: bool) -> TxnRequest {
    let key = put.key.clone();
    let compare = vec![Compare {
        result: CompareResult::Equal as i32,
        target: CompareTarget::Mod as i32,
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(TargetUnion::ModRevision(expected)),
    }];
    let get = Request::RequestRange(RangeRequest { key: key.clone(), ..Default::default() });
    let write = if is_delete {
        Request::RequestDeleteRange(DeleteRangeRequest { key, ..Default::default() })
    } else {
        Request::RequestPut(put)
    };
    TxnRequest { compare, success: vec![op(write)], failure: vec![op(get)] }
}

/// Returns a read of all keys with `prefix`.
pub(crate) fn all_of(prefix: &str) -> RangeRequest {
    let KeyRange { start: key, end } = KeyRange::prefix(prefix.to_owned());
    RangeRequest { key, range_end: end.expect("a text prefix has an end"), ..Default::default() }
}

/// Returns the revision in a response's header.
pub(crate) fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}

fn op(request: Request) -> RequestOp {
    RequestOp { request: Some(request) }
}
