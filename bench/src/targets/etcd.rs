//! Client for the etcd v3 gRPC API.
//!
//! Reads are linearizable, which is etcd's default. Sessions map to leases, and locks use etcd's
//! lock service.

use std::io;
use std::task::{Context, Poll};

use bytes::Bytes;
use client::Reply;
use etcd_api::client::method::{self, Method};
use etcd_api::client::{Channel, Error};
use etcd_api::{
    Code, LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseRevokeRequest,
    LockRequest, PutRequest, RangeRequest, RangeResponse, StatusResponse, UnlockRequest,
};
use prost::Message;
use protocol::{ErrorCode, RangeItem, Request, Response};
use tokio::task::JoinSet;

use self::kubernetes::{Written, conditional_write};
pub(super) use self::socket::open_channel;
use super::{Connected, Link, Role, get_response, item, txn_response};

pub(crate) mod kubernetes;
mod socket;
pub(crate) mod watch;

struct Etcd {
    channel: Channel,
    calls: JoinSet<io::Result<Reply>>,
    last_id: u64,
}

pub(super) async fn connect(addr: &str) -> io::Result<Connected> {
    let channel = open_channel(addr).await?;
    if !role(&channel).await?.is_leader {
        return Ok(Connected::Follower(None));
    }
    Ok(Connected::Leader(Box::new(Etcd { channel, calls: JoinSet::new(), last_id: 0 })))
}

pub(super) async fn role(channel: &Channel) -> io::Result<Role> {
    let status: StatusResponse = channel.call(method::STATUS, &()).await?;
    let is_leader = status.leader == status.header.unwrap_or_default().member_id;
    Ok(Role { is_leader, term: status.raft_term })
}

impl Etcd {
    /// Starts a gRPC call and returns its request ID. `translate` converts etcd's response message
    /// to a holdfast response. `R` is `()` if the caller needs no field of the message.
    fn call<M: Message + 'static, R: Message + Default + 'static>(
        &mut self,
        method: Method,
        request: &M,
        translate: fn(R) -> Response,
    ) -> u64 {
        self.last_id += 1;
        let (request_id, call) = (self.last_id, self.channel.call(method, request));
        self.calls.spawn(async move {
            let response = call.await.map(translate).or_else(rejection)?;
            Ok(Reply { request_id, response })
        });
        request_id
    }
}

impl Link for Etcd {
    fn submit_put(&mut self, key: &[u8], value: &[u8]) -> u64 {
        self.call(method::PUT, &put_request(key, value), |()| Response::Put { revision: 0 })
    }

    fn submit_get(&mut self, key: &[u8]) -> u64 {
        let get = RangeRequest::new(Bytes::copy_from_slice(key), "");
        self.call(method::RANGE, &get, |found: RangeResponse| {
            let first = found.kvs.into_iter().next();
            get_response(first.map(|kv| item(kv.value, kv.mod_revision.cast_unsigned())))
        })
    }

    fn submit_txn(&mut self, key: &[u8], expected: u64, value: &[u8]) -> u64 {
        let txn = conditional_write(expected.cast_signed(), put_request(key, value), false);
        self.call(method::TXN, &txn, |response| {
            let Written { succeeded, mod_revision } = Written::of(response);
            txn_response(succeeded, mod_revision.cast_unsigned())
        })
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
                self.call(method::LEASE_GRANT, &grant, |lease: LeaseGrantResponse| {
                    Response::SessionOpened {
                        session: lease.id.cast_unsigned(),
                        generation: 0,
                        ttl_ms: 0,
                    }
                })
            }
            Request::SessionKeepAlive { session } => {
                let keep_alive = LeaseKeepAliveRequest { id: session.cast_signed() };
                self.call(method::LEASE_KEEP_ALIVE, &keep_alive, |()| Response::SessionAlive {
                    ttl_ms: 0,
                })
            }
            Request::SessionClose { session } => {
                let revoke = LeaseRevokeRequest { id: session.cast_signed() };
                self.call(method::LEASE_REVOKE, &revoke, |()| Response::SessionClosed {
                    existed: true,
                })
            }
            Request::LockAcquire { origin, name, .. } => {
                let lock = LockRequest { name: name.clone(), lease: origin.session.cast_signed() };
                self.call(method::LOCK, &lock, |()| Response::LockGranted { token: 0 })
            }
            Request::LockRelease { origin, name, .. } => {
                // etcd names the key of a held lock `<name>/<lease ID in hex>`.
                let key = [name, format!("/{:x}", origin.session).as_bytes()].concat();
                self.call(method::UNLOCK, &UnlockRequest { key: key.into() }, |()| {
                    Response::LockReleased
                })
            }
            _ => unreachable!("unsupported request for etcd: {request:?}"),
        }
    }

    fn poll_exchange(
        &mut self,
        cx: &mut Context<'_>,
        replies: &mut Vec<Reply>,
    ) -> Poll<io::Result<()>> {
        let mut state = Poll::Pending;
        while let Poll::Ready(Some(ended)) = self.calls.poll_join_next(cx) {
            replies.push(ended.expect("no call panics or is cancelled")?);
            state = Poll::Ready(Ok(()));
        }
        state
    }
}

pub(super) fn put_request(key: &[u8], value: &[u8]) -> PutRequest {
    PutRequest::new(Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))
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

fn range_response(RangeResponse { kvs, more, .. }: RangeResponse) -> Response {
    let items = kvs
        .into_iter()
        .map(|kv| RangeItem { key: kv.key, item: item(kv.value, kv.mod_revision.cast_unsigned()) });
    Response::Range { revision: 0, items: items.collect(), more }
}
