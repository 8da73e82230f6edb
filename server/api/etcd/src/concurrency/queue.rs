//! The queue of keys behind a lock or an election.
//!
//! A contender watches only the key directly ahead of it, so a release wakes one waiter.
//!
//! Invariants:
//! - A contender wins only if its key still exists after all older keys are gone. A lease that
//!   expired during the wait therefore never wins.
//! - A contender that stops waiting deletes its key, but only while an older key exists. All calls
//!   under one lease share a key, so a key at the head may be a lock that another call has granted.
//!   A waiter that takes over an existing key rewrites it, which protects the key from the earlier
//!   call's cleanup. A key that is not deleted ends with its lease.

use std::sync::Arc;

use bytes::Bytes;
use etcd_api::compare::{CompareResult, CompareTarget, TargetUnion};
use etcd_api::range_request::{SortOrder, SortTarget};
use etcd_api::request_op::Request;
use etcd_api::response_op::Response;
use etcd_api::{
    Compare, DeleteRangeRequest, KeyValue, LeaseGrantRequest, LeaseRevokeRequest, PutRequest,
    RangeRequest, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use protocol::{EventKind, KeyRange};
use service::jwt::{JwtLogin, login_ended};
use tokio::sync::oneshot;

use super::changes::Changes;
use crate::call::Call;
use crate::status::Status;
use crate::{errors, kv, lease};

/// The TTL, in seconds, of the lease that is granted for a lock or campaign request that names no
/// lease. The server does not renew this lease.
const DEFAULT_TTL_S: i64 = 60;

/// The keys of the clients that hold or await one lock or election.
#[derive(Clone)]
pub(super) struct Queue {
    call: Call,
    /// The common prefix of the contenders' keys: the name of the lock or election, followed by a
    /// slash.
    prefix: Bytes,
}

/// A client's place in the queue of a lock or election. The create revision distinguishes the
/// client's key from a later key with the same name.
#[derive(Clone, Debug)]
pub(super) struct Ticket {
    pub(super) key: Bytes,
    pub(super) create_revision: i64,
    pub(super) lease: i64,
}

/// The client at the head of a queue: the holder of a lock or the leader of an election.
#[derive(Debug)]
pub(super) struct Owner {
    pub(super) ticket: Ticket,
    /// The header of the transaction that joined the queue.
    pub(super) joined: ResponseHeader,
    /// The header of the request that found this client's key at the head of the queue.
    pub(super) confirmed: ResponseHeader,
}

/// The result of joining a queue.
struct Joined {
    ticket: Ticket,
    header: ResponseHeader,
    is_first: bool,
    /// The key's mod revision, which changes if a later call takes the key over.
    mod_revision: i64,
}

/// The result of waiting for a lock or for leadership: `None` if the client's key was deleted
/// before it reached the head of the queue.
type Acquired = Result<Option<Owner>, Status>;

impl Queue {
    pub(super) fn new(call: Call, name: &[u8]) -> Queue {
        Queue { call, prefix: [name, b"/"].concat().into() }
    }

    pub(super) fn call(&self) -> &Call {
        &self.call
    }

    pub(super) fn keys(&self) -> KeyRange {
        KeyRange::prefix(self.prefix.clone())
    }

    /// Joins the queue under `lease`, or under a new lease if `lease` is 0, and waits to reach the
    /// head. A lease that is already queued keeps its place; `value`, if given, replaces the value
    /// of its key.
    ///
    /// Dropping the future removes the contender from the queue, unless it has reached the head.
    pub(super) async fn acquire(self, lease: i64, value: Option<Bytes>) -> Acquired {
        // Join and wait in a separate task, so that the contender's key is still deleted if the
        // client cancels the call.
        let (caller, result) = oneshot::channel();
        tokio::spawn(async move {
            let has_own_lease = lease == 0;
            let lease = match self.unless_behind(self.lease_or_grant(lease)).await {
                Ok(lease) => lease,
                Err(status) => return drop(caller.send(Err(status))),
            };
            let jwt = self.call.jwt();
            let is_delivered = match self.unless_behind(self.join(lease, value)).await {
                Ok(joined) => self.wait(joined, jwt, caller).await,
                Err(status) => {
                    caller.send(Err(status)).ok();
                    false
                }
            };
            if has_own_lease && !is_delivered {
                // No other call shares this lease, and the client does not know it. If the
                // revocation fails, the lease expires.
                lease::revoke(self.call, LeaseRevokeRequest { id: lease }).await.ok();
            }
        });
        result.await.map_err(|_| errors::STOPPED)?
    }

    /// Reads the key at the head of the queue, if any.
    pub(super) async fn head(&self) -> Result<(Option<KeyValue>, ResponseHeader), Status> {
        let mut found = kv::range(self.call.clone(), self.first_by(SortOrder::Ascend)).await?;
        Ok((found.kvs.pop(), found.header.unwrap_or_default()))
    }

    /// Runs `step`, but stops it and its retries once this node is behind or partitioned. The client
    /// then continues at another node, where a late write of this call would disturb it.
    async fn unless_behind<T>(
        &self,
        step: impl Future<Output = Result<T, Status>>,
    ) -> Result<T, Status> {
        tokio::select! {
            biased;
            error = self.call.service().fallen_behind() => Err(error.into()),
            result = step => result,
        }
    }

    async fn lease_or_grant(&self, lease: i64) -> Result<i64, Status> {
        if lease != 0 {
            return Ok(lease);
        }
        let request = LeaseGrantRequest { ttl: DEFAULT_TTL_S, id: 0 };
        Ok(lease::grant(self.call.clone(), request).await?.id)
    }

    async fn join(&self, lease: i64, value: Option<Bytes>) -> Result<Joined, Status> {
        loop {
            if let Some(joined) = self.try_join(lease, value.clone()).await? {
                return Ok(joined);
            }
        }
    }

    /// Creates or takes over the key of `lease`. Returns `None` if an existing key was deleted
    /// before this call could take it over.
    async fn try_join(&self, lease: i64, value: Option<Bytes>) -> Result<Option<Joined>, Status> {
        let sign = if lease < 0 { "-" } else { "" };
        let suffix = format!("{sign}{:x}", lease.unsigned_abs());
        let key = Bytes::from([&self.prefix, suffix.as_bytes()].concat());
        let mut ticket = Ticket { key: key.clone(), create_revision: 0, lease };
        let put = ticket.put(value.clone().unwrap_or_default());
        let own = Request::RequestRange(RangeRequest { key, ..RangeRequest::default() });
        let head = Request::RequestRange(self.first_by(SortOrder::Ascend));
        let request = TxnRequest {
            compare: vec![ticket.is_current()],
            success: operations([put, own.clone(), head.clone()]),
            failure: operations([own, head]),
        };
        let TxnResponse { header, succeeded: is_new, responses } =
            kv::txn(self.call.clone(), request).await?;
        let mut found = responses.into_iter().filter_map(|op| {
            let Some(Response::ResponseRange(mut range)) = op.response else { return None };
            range.kvs.pop()
        });
        let (own, head) = found.next().zip(found.next()).ok_or(errors::KEY_NOT_FOUND)?;
        ticket.create_revision = own.create_revision;
        let (is_first, mut mod_revision) =
            (head.create_revision == own.create_revision, own.mod_revision);
        let value = value.unwrap_or_else(|| own.value.clone());
        if value != own.value || !(is_new || is_first) {
            let updated = ticket.update(&self.call, value).await?;
            if !updated.succeeded {
                return Ok(None);
            }
            mod_revision = updated.header.unwrap_or_default().revision;
        }
        Ok(Some(Joined { ticket, header: header.unwrap_or_default(), is_first, mod_revision }))
    }

    /// Waits until the contender reaches the head, and sends the result to `caller`. Abandons the
    /// contender's key if the wait fails or the caller is dropped. Returns whether the contender
    /// has won and the caller has received that result.
    async fn wait(
        &self,
        joined: Joined,
        jwt: Option<Arc<JwtLogin>>,
        mut caller: oneshot::Sender<Acquired>,
    ) -> bool {
        let Joined { ticket, header, is_first, mod_revision } = joined;
        let confirmed = if is_first {
            Ok(Some(header.clone()))
        } else {
            tokio::select! {
                confirmed = self.unless_behind(self.reach_head(&ticket)) => confirmed,
                () = caller.closed() => Err(errors::CANCELED),
            }
        };
        // The contender's key exists, so an expiry must not look like a refusal of the whole call.
        let has_expired = jwt.is_some_and(|login| login.has_ended());
        let confirmed =
            confirmed.map_err(|status| if has_expired { login_ended().into() } else { status });
        let (has_won, has_failed) = (matches!(confirmed, Ok(Some(_))), confirmed.is_err());
        let owner = |confirmed| Owner { ticket: ticket.clone(), joined: header, confirmed };
        let is_delivered = caller.send(confirmed.map(|it| it.map(owner))).is_ok();
        // Delete the key only after the reply, because an unavailable node may be unable to. The
        // client's next call, at another node, takes the key over.
        if has_failed {
            self.abandon(&ticket, mod_revision).await;
        }
        has_won && is_delivered
    }

    /// Waits until all keys older than the caller's key, which `ticket` identifies, are deleted.
    /// Returns the header of the read that then found the caller's key, or `None` if that key is
    /// gone.
    async fn reach_head(&self, ticket: &Ticket) -> Result<Option<ResponseHeader>, Status> {
        let max_create_revision = ticket.create_revision - 1;
        let ahead = RangeRequest { max_create_revision, ..self.first_by(SortOrder::Descend) };
        loop {
            let mut found = kv::range(self.call.clone(), ahead.clone()).await?;
            let Some(predecessor) = found.kvs.pop() else { break };
            let revision = found.header.unwrap_or_default().revision;
            let key = KeyRange::key(predecessor.key);
            let mut deletes = Changes::after(&self.call, revision, key, EventKind::Deleted).await?;
            deletes.next().await?;
        }
        let own = RangeRequest { key: ticket.key.clone(), ..RangeRequest::default() };
        let own = kv::range(self.call.clone(), own).await?;
        let exists = own.kvs.first().is_some_and(|it| it.create_revision == ticket.create_revision);
        Ok(exists.then(|| own.header.unwrap_or_default()))
    }

    /// Deletes the key of a client that no longer waits for the lock or for leadership, unless that
    /// key has reached the head of the queue or has changed since `mod_revision`.
    async fn abandon(&self, ticket: &Ticket, mod_revision: i64) {
        let RangeRequest { key, range_end, .. } = self.first_by(SortOrder::Ascend);
        let none_is_older = Compare {
            result: CompareResult::Greater as i32,
            target: CompareTarget::Create as i32,
            key,
            range_end,
            target_union: Some(TargetUnion::CreateRevision(ticket.create_revision - 1)),
        };
        let is_unchanged = Compare {
            target: CompareTarget::Mod as i32,
            target_union: Some(TargetUnion::ModRevision(mod_revision)),
            ..ticket.is_current()
        };
        let delete =
            TxnRequest { compare: vec![is_unchanged], ..ticket.if_current(ticket.deletion()) };
        let failure = operations([Request::RequestTxn(delete)]);
        let request = TxnRequest { compare: vec![none_is_older], success: Vec::new(), failure };
        if let Err(status) = kv::txn(self.call.clone(), request).await {
            let error = status.message();
            tracing::warn!(
                error,
                "the key of an abandoned lock or campaign stays until its lease ends"
            );
        }
    }

    /// Builds a read of the key with the lowest or the highest create revision.
    fn first_by(&self, order: SortOrder) -> RangeRequest {
        let KeyRange { start, end } = self.keys();
        RangeRequest {
            key: start,
            range_end: end.expect("a prefix that ends in a slash has an upper bound"),
            limit: 1,
            sort_order: order as i32,
            sort_target: SortTarget::Create as i32,
            ..RangeRequest::default()
        }
    }
}

impl Ticket {
    /// Sets the value of a client's key, if that key is still in the queue.
    pub(super) async fn update(&self, call: &Call, value: Bytes) -> Result<TxnResponse, Status> {
        kv::txn(call.clone(), self.if_current(self.put(value))).await
    }

    /// Deletes a client's key, if that key is still in the queue.
    pub(super) async fn delete(&self, call: &Call) -> Result<TxnResponse, Status> {
        kv::txn(call.clone(), self.if_current(self.deletion())).await
    }

    fn if_current(&self, request: Request) -> TxnRequest {
        let (compare, success) = (vec![self.is_current()], operations([request]));
        TxnRequest { compare, success, failure: Vec::new() }
    }

    fn deletion(&self) -> Request {
        let key = self.key.clone();
        Request::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
    }

    fn is_current(&self) -> Compare {
        Compare {
            result: CompareResult::Equal as i32,
            target: CompareTarget::Create as i32,
            key: self.key.clone(),
            range_end: Bytes::new(),
            target_union: Some(TargetUnion::CreateRevision(self.create_revision)),
        }
    }

    fn put(&self, value: Bytes) -> Request {
        let (key, lease) = (self.key.clone(), self.lease);
        Request::RequestPut(PutRequest { key, value, lease, ..PutRequest::default() })
    }
}

fn operations<const N: usize>(requests: [Request; N]) -> Vec<RequestOp> {
    requests.into_iter().map(|request| RequestOp { request: Some(request) }).collect()
}
