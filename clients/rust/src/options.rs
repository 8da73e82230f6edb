//! The options of a client.

use std::path::PathBuf;
use std::time::Duration;

use protocol::Login;

use crate::core::Core;
use crate::shared::Timeout;
use crate::tls::Tls;

/// The nodes that serve a client's reads and watches.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub enum ReadFrom {
    /// The leader, wherever it is.
    #[default]
    Leader,
    /// One of the endpoints that the client was given, and another of them if that one fails. A
    /// linearizable read stays linearizable, and a stale read needs no contact with the leader.
    /// Writes, transactions, sessions and locks still go to the leader.
    Endpoints,
}

/// Options for [`Client::connect`](crate::Client::connect).
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct ClientOptions {
    /// A name that identifies this client's connections to operators; at most 255 bytes.
    pub name: String,
    /// The expected cluster ID. With `None`, the client adopts the ID of the first node that
    /// responds and rejects other clusters from then on.
    pub cluster_id: Option<u128>,
    /// The timeout of each call, including its retries and its time in the client's queue. The
    /// default is 5 s, and adapts to a slow cluster; any other value is fixed.
    pub timeout: Duration,
    /// Whether the default timeout grows to at most 30 s while the cluster is slow but not down: a
    /// call then waits while a responsive node works on it or while it is in a backlog that is not
    /// growing, and retries for longer after slow responses. The default is `true`.
    pub adapts_default_timeout: bool,
    /// The TLS configuration. With `None`, connections are not encrypted.
    pub tls: Option<Tls>,
    /// A password or token for authentication, as an alternative to a client certificate. Without
    /// TLS, the client sends it only to loopback addresses.
    pub login: Option<Login>,
    /// A file whose first line is the password or token for `login`. The client rereads it for each
    /// new connection, so the secret can be rotated without a restart. If the read fails, the
    /// client uses the previous secret.
    pub login_file: Option<PathBuf>,
    /// The seed for backoff jitter and session nonces; `None` uses a random seed. Set it only in
    /// tests: clients with the same seed choose the same nonces and would share sessions.
    pub seed: Option<u64>,
    /// The limit on the memory of unfinished reads and writes, in bytes. Each counts its keys and
    /// values plus 512 bytes. Further calls wait for room, in arrival order and within their timeout.
    /// Calls for sessions, locks and elections are exempt. The default is 64 MiB.
    pub queue_bytes_max: usize,
    /// The limit on waiting lock acquisitions, and the separate limit on waiting watches. One more
    /// fails immediately with [`ErrorCode::TooManyRequests`](crate::ErrorCode::TooManyRequests).
    /// The default is 65,536.
    pub waits_max: usize,
    /// The nodes that serve reads and watches; by default the leader. With [`ReadFrom::Endpoints`],
    /// reads have a queue of their own, to which `queue_bytes_max` applies separately.
    pub read_from: ReadFrom,
}

impl ClientOptions {
    const TIMEOUT_DEFAULT: Duration = Duration::from_secs(5);

    pub(crate) fn call_timeout(&self) -> Timeout {
        let adapts = self.adapts_default_timeout && self.timeout == ClientOptions::TIMEOUT_DEFAULT;
        Timeout { duration: self.timeout, adapts }
    }
}

impl Default for ClientOptions {
    fn default() -> ClientOptions {
        ClientOptions {
            name: "holdfast-client".to_owned(),
            cluster_id: None,
            timeout: ClientOptions::TIMEOUT_DEFAULT,
            adapts_default_timeout: true,
            tls: None,
            login: None,
            login_file: None,
            seed: None,
            queue_bytes_max: 64 << 20,
            waits_max: Core::WAITS_MAX_DEFAULT,
            read_from: ReadFrom::Leader,
        }
    }
}
