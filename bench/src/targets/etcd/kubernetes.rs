//! The calls of etcd's API, in the form in which kube-apiserver makes them.

use std::io;

use bytes::Bytes;
pub(crate) use etcd_api::client::Watch as PrefixWatch;
use etcd_api::client::{Channel, method};
use etcd_api::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd_api::response_op::Response;
use etcd_api::{
    CompactionRequest, Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse,
    PutRequest, RangeRequest, RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
    WatchCreateRequest,
};
use protocol::KeyRange;

use super::open_channel;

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

impl Storage {
    pub(crate) async fn connect(addr: &str) -> io::Result<Storage> {
        open_channel(addr).await.map(Storage)
    }

    /// Writes `put`, or deletes its key if `is_delete` is set, provided that the key has the mod
    /// revision `expected`. Otherwise reads the key.
    pub(crate) async fn write_if(
        &self,
        expected: i64,
        put: PutRequest,
        is_delete: bool,
    ) -> io::Result<Written> {
        let txn = conditional_write(expected, put, is_delete);
        Ok(Written::of(self.0.call(method::TXN, &txn).await?))
    }

    /// Writes all `puts` in one transaction, and returns its revision.
    pub(crate) async fn put_all(&self, puts: Vec<PutRequest>) -> io::Result<i64> {
        let success = puts.into_iter().map(RequestOp::from).collect();
        let response: TxnResponse =
            self.0.call(method::TXN, &TxnRequest { success, ..TxnRequest::default() }).await?;
        Ok(revision(response.header.as_ref()))
    }

    pub(crate) async fn range(&self, request: &RangeRequest) -> io::Result<RangeResponse> {
        Ok(self.0.call(method::RANGE, request).await?)
    }

    /// Returns the current revision, from a linearizable read of the absent key `prefix`.
    pub(crate) async fn revision(&self, prefix: &str) -> io::Result<i64> {
        let request = RangeRequest::new(prefix.to_owned(), "");
        Ok(revision(self.range(&request).await?.header.as_ref()))
    }

    /// Grants a lease, and returns its ID.
    pub(crate) async fn grant(&self, ttl: i64) -> io::Result<i64> {
        let lease: LeaseGrantResponse =
            self.0.call(method::LEASE_GRANT, &LeaseGrantRequest { ttl, id: 0 }).await?;
        Ok(lease.id)
    }

    /// Compacts the history. With `physical`, waits until the server has removed the old revisions.
    pub(crate) async fn compact(&self, revision: i64, physical: bool) -> io::Result<()> {
        Ok(self.0.call(method::COMPACT, &CompactionRequest { revision, physical }).await?)
    }

    /// Watches `prefix` for changes after `revision`, with their previous values. Returns once the
    /// watch exists.
    pub(crate) async fn watch(&self, prefix: &str, revision: i64) -> io::Result<PrefixWatch> {
        let RangeRequest { key, range_end, .. } = all_of(prefix);
        let create = WatchCreateRequest {
            start_revision: revision + 1,
            prev_kv: true,
            progress_notify: true,
            ..WatchCreateRequest::new(key, range_end)
        };
        Ok(self.0.watch(create).await?)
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
    let get = RangeRequest::new(key.clone(), "").into();
    let write = if is_delete { DeleteRangeRequest::new(key, "").into() } else { put.into() };
    TxnRequest { compare, success: vec![write], failure: vec![get] }
}

/// Returns a read of all keys with `prefix`.
pub(crate) fn all_of(prefix: &str) -> RangeRequest {
    let KeyRange { start: key, end } = KeyRange::prefix(prefix.to_owned());
    RangeRequest::new(key, end.expect("a text prefix has an end"))
}

/// Returns the revision in a response's header.
pub(crate) fn revision(header: Option<&ResponseHeader>) -> i64 {
    header.map_or(0, |header| header.revision)
}
