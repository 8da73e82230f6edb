//! One connection to whatever is driven.
//!
//! Jobs speak holdfast's requests and answers. The link to a rival translates them, so that every target is given its work,
//! and timed, by the same code.

use std::io;
use std::task::{Context, Poll};

use bytes::Bytes;
use client::{Reply, Tls};
use protocol::{Item, Request, Response};
use tokio::net::TcpStream;

use crate::options::Target;

mod etcd;
mod grpc;
mod holdfast;
mod pipeline;
mod protobuf;
mod redis;
mod zookeeper;

/// A connection to a leader. The ids of its requests grow by one.
pub trait Link: Send {
    /// Queues a put; answers its id.
    fn submit_put(&mut self, key: &[u8], value: &[u8]) -> u64;

    /// Queues a get; answers its id.
    fn submit_get(&mut self, key: &[u8]) -> u64;

    /// Queues another request; answers its id.
    ///
    /// Requires: a rival is asked only about sessions and locks, and for ranges if it [has](Target::has) them.
    fn submit(&mut self, request: &Request) -> u64;

    /// Sends what is queued and appends the replies that have arrived; ready with at least one. An error ends the link.
    fn poll_exchange(
        &mut self,
        cx: &mut Context<'_>,
        replies: &mut Vec<Reply>,
    ) -> Poll<io::Result<()>>;

    /// The node's id, for histories.
    fn node(&self) -> u64 {
        0
    }

    /// How many requests the node takes at a time.
    fn inflight_max(&self) -> usize {
        usize::MAX
    }
}

/// What was found at an address.
pub enum Found {
    /// The leader.
    Leader(Box<dyn Link>),
    /// Another node, with the leader's address if it tells that.
    Follower(Option<String>),
}

/// Connects to `addr` and asks whether it leads. Only holdfast is spoken to in TLS.
pub async fn connect(target: Target, addr: &str, tls: Option<&Tls>) -> io::Result<Found> {
    let found = match target {
        Target::Holdfast => return holdfast::connect(addr, tls).await,
        Target::Etcd => etcd::connect(addr).await,
        Target::Zookeeper => zookeeper::connect(addr).await,
        Target::Redis => redis::connect(addr).await,
    };
    found.map_err(|error| io::Error::new(error.kind(), format!("{target} at {addr}: {error}")))
}

async fn dial(addr: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed {what}"))
}

/// A rival's value. Only histories look at revisions and tokens, and rivals have no histories: all of them are 0.
fn item(value: Bytes) -> Item {
    Item { value, create_revision: 0, mod_revision: 0, version: 0, session: 0 }
}

fn got(value: Option<Bytes>) -> Response {
    Response::Get { revision: 0, item: value.map(item) }
}

/// The answer to a request about a session, for a rival to which a session is no more than a name.
#[expect(clippy::wildcard_enum_match_arm, reason = "the plan lets no other request reach a rival")]
fn nominal_session(request: &Request) -> Response {
    match *request {
        Request::SessionOpen { nonce, ttl_ms, .. } => {
            let session = u64::try_from(nonce % u128::from(u64::MAX)).expect("it is a remainder");
            Response::SessionOpened { session, generation: 0, ttl_ms }
        }
        Request::SessionKeepAlive { .. } => Response::SessionAlive { ttl_ms: 0 },
        Request::SessionClose { .. } => Response::SessionClosed { existed: true },
        _ => unreachable!("a rival is not asked for {request:?}"),
    }
}
