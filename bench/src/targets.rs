//! Client connections to the systems under test.
//!
//! The load generator uses holdfast's request and response types throughout. The clients for other
//! systems translate these types, so the same code generates and times the load for every system.

use std::io;
use std::task::{Context, Poll};

use bytes::Bytes;
use clap::ValueEnum;
use client::{Reply, Tls};
use protocol::{Item, Request, Response};
use tokio::net::TcpStream;

use crate::args::display_as_name;

pub(crate) mod etcd;
mod holdfast;
pub mod library;
pub(crate) mod nats;
pub(crate) mod pipeline;
mod redis;
pub(crate) mod resilient;
mod zookeeper;

/// A system that the load generator can drive.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Target {
    /// A holdfast cluster
    Holdfast,
    /// etcd over gRPC, with linearizable reads
    Etcd,
    /// ZooKeeper; reads do not consult a quorum, so they are not linearizable
    Zookeeper,
    /// Redis; durable only if it runs with `appendfsync always`
    Redis,
    /// A NATS stream, which only `compare` creates
    #[value(hide = true)]
    Nats,
}

impl Target {
    /// Whether the target supports range reads.
    pub fn supports_ranges(self) -> bool {
        matches!(self, Target::Holdfast | Target::Etcd)
    }

    /// Whether a watch of a prefix delivers every change with its value and revision.
    pub fn supports_watches(self) -> bool {
        matches!(self, Target::Holdfast | Target::Etcd)
    }

    /// Whether keys have a revision or version that a write can be conditional on.
    pub fn supports_revisions(self) -> bool {
        !matches!(self, Target::Redis | Target::Nats)
    }
}

display_as_name!(Target);

/// A pipelined connection to a leader. Request IDs are consecutive.
pub trait Link: Send {
    /// Queues a put and returns its request ID.
    fn submit_put(&mut self, key: &[u8], value: &[u8]) -> u64;

    /// Queues a get and returns its request ID.
    fn submit_get(&mut self, key: &[u8]) -> u64;

    /// Queues a transaction that writes `key` if its mod revision is `expected`, and otherwise
    /// reads it. Returns the request ID. holdfast responds with [`Response::Transaction`], and
    /// other targets with [`Response::CompareAndSet`].
    ///
    /// Requires: the target supports revisions.
    fn submit_txn(&mut self, key: &[u8], expected: u64, value: &[u8]) -> u64;

    /// Queues any other request and returns its request ID.
    ///
    /// Requires: for targets other than holdfast, `request` is a session or lock request, or a
    /// range read if the target supports ranges.
    fn submit(&mut self, request: &Request) -> u64;

    /// Sends the queued requests, and appends received replies to `replies`. Returns `Poll::Ready`
    /// once at least one reply has arrived. After an error, the connection is unusable.
    fn poll_exchange(
        &mut self,
        cx: &mut Context<'_>,
        replies: &mut Vec<Reply>,
    ) -> Poll<io::Result<()>>;

    /// The ID of the connected node, which is recorded in histories.
    fn node(&self) -> u64 {
        0
    }

    /// The maximum number of requests in flight that the node accepts.
    fn inflight_max(&self) -> usize {
        usize::MAX
    }
}

/// The result of connecting to a node: whether the node is the leader or a follower.
pub enum Connected {
    /// The node is the leader, and the link is ready for requests.
    Leader(Box<dyn Link>),
    /// The node is not the leader. Holds the leader's address if the node reported one.
    Follower(Option<String>),
}

/// A node's own view of its place in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Role {
    pub(crate) is_leader: bool,
    /// The Raft term, or ZooKeeper's epoch.
    pub(crate) term: u64,
}

/// Connects to `addr` and checks whether that node is the leader. `tls` applies only to holdfast.
pub async fn connect(target: Target, addr: &str, tls: Option<&Tls>) -> io::Result<Connected> {
    let found = match target {
        Target::Holdfast => return holdfast::connect(addr, tls).await,
        Target::Etcd => etcd::connect(addr).await,
        Target::Zookeeper => zookeeper::connect(addr).await,
        Target::Redis => redis::connect(addr).await,
        Target::Nats => nats::connect(addr).await,
    };
    found.map_err(|error| io::Error::new(error.kind(), format!("{target} at {addr}: {error}")))
}

pub(crate) async fn dial(addr: &str) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(addr).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn malformed(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("malformed {what}"))
}

/// Wraps a value from another system in an `Item`. The remaining metadata fields are 0, because no
/// workload uses them.
fn item(value: Bytes, mod_revision: u64) -> Item {
    Item { value, create_revision: 0, mod_revision, version: 0, session: 0 }
}

fn get_response(item: Option<Item>) -> Response {
    Response::Get { revision: 0, item }
}

fn txn_response(swapped: bool, mod_revision: u64) -> Response {
    Response::CompareAndSet { revision: 0, swapped, mod_revision }
}

/// Builds the response to a session request locally. Used for Redis and ZooKeeper, where the
/// benchmark's session is only a client-side ID.
#[expect(clippy::wildcard_enum_match_arm, reason = "the plan excludes all other requests")]
fn session_response(request: &Request) -> Response {
    match *request {
        Request::SessionOpen { nonce, ttl_ms, .. } => {
            let session = u64::try_from(nonce % u128::from(u64::MAX))
                .expect("the remainder is below u64::MAX");
            Response::SessionOpened { session, generation: 0, ttl_ms }
        }
        Request::SessionKeepAlive { .. } => Response::SessionAlive { ttl_ms: 0 },
        Request::SessionClose { .. } => Response::SessionClosed { existed: true },
        _ => unreachable!("unsupported request for this target: {request:?}"),
    }
}
