//! Client for the etcd v3 gRPC API.
//!
//! Reads are linearizable, which is etcd's default. Sessions map to leases, and locks use etcd's
//! lock service.

use std::io::{self, Write};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use client::Reply;
use etcd_api::client::Error;
use etcd_api::client::method::{self, Method};
use etcd_api::{
    Code, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseRevokeRequest,
    LockRequest, RangeRequest, StatusResponse,
};
use prost::Message;
use protocol::{ErrorCode, RangeItem, Request, Response};

use self::grpc::{Connection, Event};
use self::messages::{KeyValue, Page, Written};
use self::protobuf::{Encode, Slice};
use super::{Connected, Link, Role, get_response, item, txn_response};

pub(crate) mod grpc;
pub(crate) mod messages;
pub(crate) mod protobuf;
pub(crate) mod storage;
pub(crate) mod watch;

/// Converts etcd's response message to a holdfast response.
type Translate = fn(&Bytes) -> io::Result<Response>;

struct Etcd {
    /// Each call carries its request ID.
    connection: Connection<(u64, Translate)>,
    last_id: u64,
    /// A reused buffer for the key of a lock.
    lock_key: Vec<u8>,
}

pub(super) async fn connect(addr: &str) -> io::Result<Connected> {
    let mut connection: Connection<(u64, Translate)> = Connection::open(addr).await?;
    let status = connection.call_alone(method::STATUS, &(), (0, put_response)).await?;
    if !role(&StatusResponse::decode(status)?).is_leader {
        return Ok(Connected::Follower(None));
    }
    Ok(Connected::Leader(Box::new(Etcd { connection, last_id: 0, lock_key: Vec::new() })))
}

pub(super) fn role(status: &StatusResponse) -> Role {
    let is_leader = status.header.as_ref().is_some_and(|header| header.member_id == status.leader);
    Role { is_leader, term: status.raft_term }
}

impl Etcd {
    /// Queues a gRPC call and returns its request ID.
    fn call(&mut self, method: Method, request: &dyn Encode, translate: Translate) -> u64 {
        self.last_id += 1;
        self.connection.call(method, request, (self.last_id, translate));
        self.last_id
    }
}

impl Link for Etcd {
    fn submit_put(&mut self, key: &[u8], value: &[u8]) -> u64 {
        self.call(method::PUT, &messages::put(key, value, 0), put_response)
    }

    fn submit_get(&mut self, key: &[u8]) -> u64 {
        self.call(method::RANGE, &messages::get(key), |message| {
            let mut found = None;
            Page::decode(message, |kv| found = Some(item_in(message, kv)))?;
            Ok(get_response(found))
        })
    }

    fn submit_txn(&mut self, key: &[u8], expected: u64, value: &[u8]) -> u64 {
        self.call(
            method::TXN,
            &messages::put_if(key, expected.cast_signed(), value, 0),
            |message| {
                let Written { succeeded, mod_revision } = Written::decode(message)?;
                Ok(txn_response(succeeded, mod_revision.cast_unsigned()))
            },
        )
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the plan excludes all other requests")]
    fn submit(&mut self, request: &Request) -> u64 {
        match request {
            Request::Range { range, limit, .. } => {
                // A `range_end` of one zero byte means that the range is unbounded.
                let range_end = range.end.clone().unwrap_or(Bytes::from_static(b"\0"));
                let range = RangeRequest::new(range.start.clone(), range_end);
                let range = RangeRequest { limit: i64::from(*limit), ..range };
                self.call(method::RANGE, &range, range_response)
            }
            Request::SessionOpen { ttl_ms, .. } => {
                let grant = LeaseGrantRequest { ttl: (ttl_ms / 1000).cast_signed(), id: 0 };
                self.call(method::LEASE_GRANT, &grant, |message| {
                    let session = LeaseGrantResponse::decode(&message[..])?.id.cast_unsigned();
                    Ok(Response::SessionOpened { session, generation: 0, ttl_ms: 0 })
                })
            }
            Request::SessionKeepAlive { session } => {
                let keep_alive = LeaseKeepAliveRequest { id: session.cast_signed() };
                self.call(method::LEASE_KEEP_ALIVE, &keep_alive, |message| {
                    checked(message, Response::SessionAlive { ttl_ms: 0 })
                })
            }
            Request::SessionClose { session } => {
                let revoke = LeaseRevokeRequest { id: session.cast_signed() };
                self.call(method::LEASE_REVOKE, &revoke, |message| {
                    checked(message, Response::SessionClosed { existed: true })
                })
            }
            Request::LockAcquire { origin, name, .. } => {
                let lock = LockRequest { name: name.clone(), lease: origin.session.cast_signed() };
                self.call(method::LOCK, &lock, |it| checked(it, Response::LockGranted { token: 0 }))
            }
            Request::LockRelease { origin, name, .. } => {
                // etcd names the key of a held lock `<name>/<lease ID in hex>`.
                let mut key = std::mem::take(&mut self.lock_key);
                name[..].clone_into(&mut key);
                write!(key, "/{:x}", origin.session).expect("a vector grows");
                let id = self.call(method::UNLOCK, &Slice(1, &key), |it| {
                    checked(it, Response::LockReleased)
                });
                self.lock_key = key;
                id
            }
            _ => unreachable!("unsupported request for etcd: {request:?}"),
        }
    }

    fn poll_exchange(
        &mut self,
        cx: &mut Context<'_>,
        replies: &mut Vec<Reply>,
    ) -> Poll<io::Result<()>> {
        ready!(self.connection.poll_exchange(cx))?;
        while let Some(Event::Ended((request_id, translate), result)) = self.connection.next_event()
        {
            let response = result.map_or_else(rejection, |message| translate(&message))?;
            replies.push(Reply { request_id, response });
        }
        Poll::Ready(Ok(()))
    }
}

/// Maps a gRPC status to a holdfast error. Any other failure ends the connection.
#[expect(clippy::wildcard_enum_match_arm, reason = "the workloads expect no other status")]
fn rejection(error: Error) -> io::Result<Response> {
    let Error::Status { code, message } = error else { return Err(error.into()) };
    let code = match code {
        Code::InvalidArgument => ErrorCode::BadRequest,
        Code::DeadlineExceeded => ErrorCode::Timeout,
        // In the benchmark's workloads, this status can only refer to a missing lease.
        Code::NotFound => ErrorCode::SessionUnknown,
        Code::ResourceExhausted => ErrorCode::ResourceExhausted,
        Code::Unavailable => ErrorCode::Unavailable,
        _ => ErrorCode::Internal,
    };
    Ok(Response::Error(protocol::Error::unknown(code, message)))
}

/// Returns `response` if `message` is well formed and has a header.
fn checked(message: &[u8], response: Response) -> io::Result<Response> {
    messages::revision(message).map(|_| response)
}

fn put_response(message: &Bytes) -> io::Result<Response> {
    Ok(Response::Put { revision: messages::revision(message)?.cast_unsigned() })
}

fn range_response(message: &Bytes) -> io::Result<Response> {
    let mut items = Vec::new();
    let Page { revision, more, .. } = Page::decode(message, |kv| {
        items.push(RangeItem { key: message.slice_ref(kv.key), item: item_in(message, kv) });
    })?;
    Ok(Response::Range { revision: revision.cast_unsigned(), items, more })
}

/// Converts a key of `message` without copying its value.
fn item_in(message: &Bytes, kv: KeyValue<'_>) -> protocol::Item {
    item(message.slice_ref(kv.value), kv.mod_revision.cast_unsigned())
}
