//! Client for the etcd v3 gRPC API.
//!
//! Reads are linearizable, which is etcd's default. Sessions map to leases, and locks use etcd's
//! lock service.

use std::io;
use std::task::{Context, Poll};

use client::Reply;
use protocol::{RangeItem, Request, Response};
use tokio::task::JoinSet;

use super::grpc::Channel;
use super::protobuf::{Field, Message};
use super::{Connected, Link, get_response, item};

const STATUS: &str = "/etcdserverpb.Maintenance/Status";
const PUT: &str = "/etcdserverpb.KV/Put";
const RANGE: &str = "/etcdserverpb.KV/Range";
const GRANT: &str = "/etcdserverpb.Lease/LeaseGrant";
const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const REVOKE: &str = "/etcdserverpb.Lease/LeaseRevoke";
const LOCK: &str = "/v3lockpb.Lock/Lock";
const UNLOCK: &str = "/v3lockpb.Lock/Unlock";

// The tags of what is read from answers.
const HEADER: u64 = 1;
const HEADER_MEMBER: u64 = 2;
const STATUS_LEADER: u64 = 4;
const RANGE_PAIRS: u64 = 2;
const RANGE_MORE: u64 = 3;
const PAIR_KEY: u64 = 1;
const PAIR_VALUE: u64 = 5;
const LEASE_ID: u64 = 2;

struct Etcd {
    channel: Channel,
    calls: JoinSet<io::Result<Reply>>,
    last_id: u64,
}

pub(super) async fn connect(addr: &str) -> io::Result<Connected> {
    let channel = Channel::connect(addr).await?;
    let status = channel.call(STATUS, &[]).await?.map_err(io::Error::other)?;
    if status.number(STATUS_LEADER)? != Message(status.bytes(HEADER)?).number(HEADER_MEMBER)? {
        return Ok(Connected::Follower(None));
    }
    Ok(Connected::Leader(Box::new(Etcd { channel, calls: JoinSet::new(), last_id: 0 })))
}

impl Etcd {
    fn call(
        &mut self,
        method: &'static str,
        fields: &[Field<'_>],
        decode: fn(Message) -> io::Result<Response>,
    ) -> u64 {
        self.last_id += 1;
        let (request_id, call) = (self.last_id, self.channel.call(method, fields));
        self.calls.spawn(async move {
            let response = match call.await? {
                Ok(message) => decode(message)?,
                Err(refusal) => Response::Error(refusal),
            };
            Ok(Reply { request_id, response })
        });
        request_id
    }
}

impl Link for Etcd {
    fn submit_put(&mut self, key: &[u8], value: &[u8]) -> u64 {
        let fields = [Field::Bytes(1, key), Field::Bytes(2, value)];
        self.call(PUT, &fields, |_| Ok(Response::Put { revision: 0 }))
    }

    fn submit_get(&mut self, key: &[u8]) -> u64 {
        self.call(RANGE, &[Field::Bytes(1, key)], |mut answer| {
            Ok(get_response(
                answer.next(RANGE_PAIRS)?.map(|pair| pair.bytes(PAIR_VALUE)).transpose()?,
            ))
        })
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the plan excludes all other requests")]
    fn submit(&mut self, request: &Request) -> u64 {
        match request {
            Request::Range { range, limit, .. } => {
                let start = Field::Bytes(1, &range.start);
                let end = Field::Bytes(2, range.end.as_deref().unwrap_or(b"\0"));
                self.call(RANGE, &[start, end, Field::Number(3, u64::from(*limit))], page)
            }
            Request::SessionOpen { ttl_ms, .. } => {
                self.call(GRANT, &[Field::Number(1, ttl_ms / 1000)], |lease| {
                    let session = lease.number(LEASE_ID)?;
                    Ok(Response::SessionOpened { session, generation: 0, ttl_ms: 0 })
                })
            }
            Request::SessionKeepAlive { session } => {
                let fields = [Field::Number(1, *session)];
                self.call(KEEP_ALIVE, &fields, |_| Ok(Response::SessionAlive { ttl_ms: 0 }))
            }
            Request::SessionClose { session } => {
                let fields = [Field::Number(1, *session)];
                self.call(REVOKE, &fields, |_| Ok(Response::SessionClosed { existed: true }))
            }
            Request::LockAcquire { origin, name, .. } => {
                let fields = [Field::Bytes(1, name), Field::Number(2, origin.session)];
                self.call(LOCK, &fields, |_| Ok(Response::LockGranted { token: 0 }))
            }
            Request::LockRelease { origin, name, .. } => {
                // etcd names the key of a held lock `<name>/<lease ID in hex>`.
                let key = [name, format!("/{:x}", origin.session).as_bytes()].concat();
                self.call(UNLOCK, &[Field::Bytes(1, &key)], |_| Ok(Response::LockReleased))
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

fn page(mut answer: Message) -> io::Result<Response> {
    let (mut items, more) = (Vec::new(), answer.number(RANGE_MORE)? != 0);
    while let Some(pair) = answer.next(RANGE_PAIRS)? {
        items.push(RangeItem { key: pair.bytes(PAIR_KEY)?, item: item(pair.bytes(PAIR_VALUE)?) });
    }
    Ok(Response::Range { revision: 0, items, more })
}
