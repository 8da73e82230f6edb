//! Clients that outlive a failure of their node, as an application's client library does.
//!
//! Each client starts at the first of its endpoints, which need not be the leader. The native client
//! is the public library. The other two follow the rules of etcd's Go client and ZooKeeper's Java
//! client, but reconnect without their long backoff, so that the results describe the servers.
//!
//! The clients run on one thread, inside a Tokio `LocalSet`.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;

pub(crate) use self::etcd::Etcd;
pub(crate) use self::native::Native;
pub(crate) use self::zookeeper::Zookeeper;
use super::Role;

mod etcd;
mod native;
mod zookeeper;

/// The timeout of sessions and leases. This is kazoo's default.
pub(crate) const SESSION_TIMEOUT: Duration = Duration::from_secs(10);
/// The time after which a request has failed. It exceeds etcd's own limit of 7 s.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The pause before a failed step is repeated.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// The key that the clients watch.
pub(crate) const WATCHED_KEY: &str = "degraded-watched";

const LOCK_NAME: &str = "degraded-lock";
const LOCK_HOLD: Duration = Duration::from_millis(50);
const STATUS_INTERVAL: Duration = Duration::from_millis(200);

/// Something that a client has observed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Observation {
    /// The client acquired the lock.
    Acquired,
    /// The client learned of a newer value of [`WATCHED_KEY`].
    Changed,
    /// An established connection or stream ended.
    Disconnected,
    /// The client's session or lease ended.
    SessionLost,
    /// The client's first node reported its role.
    Role(Role),
}

/// Receives the observations of one client.
pub(crate) type Observer = Rc<dyn Fn(Observation)>;

/// A client of one API. The caller repeats `contend`, `watch` and `monitor` whenever they return.
pub(crate) trait Resilient: Sized + 'static {
    /// Creates a client, which connects in the background or on first use.
    fn new(endpoints: Vec<String>, observer: Observer) -> io::Result<Self>;

    /// Writes a key once. Calls may overlap.
    async fn put(&self, key: &'static str, value: Bytes) -> io::Result<()>;

    /// Acquires, holds and releases a fair lock in a loop.
    async fn contend(&self) -> io::Result<()>;

    /// Watches [`WATCHED_KEY`].
    async fn watch(&self) -> io::Result<()>;

    /// Polls the role of the node at `endpoint`.
    async fn monitor(endpoint: &str, observer: &Observer) -> io::Result<()>;
}
