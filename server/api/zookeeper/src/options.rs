//! The settings of the ZooKeeper port that affect how it answers requests.

use std::time::Duration;

use crate::ensemble::Ensemble;
use crate::sasl::SaslUsers;

/// The release of ZooKeeper whose client protocol the port speaks.
pub const API_VERSION: &str = "3.9.4";

/// The settings of the ZooKeeper port. The default limits are ZooKeeper's.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each one is an independent flag")]
pub struct Options {
    /// The maximum size of a request, in bytes.
    pub packet_bytes_max: usize,
    /// The shortest session timeout that a client gets, in milliseconds.
    pub session_timeout_ms_min: u64,
    /// The longest session timeout that a client gets, in milliseconds.
    pub session_timeout_ms_max: u64,
    /// How long a container znode stays after its last child was deleted, in milliseconds.
    pub container_grace_ms: u64,
    /// Whether requests to create TTL znodes are rejected as unimplemented.
    pub rejects_ttl_znodes: bool,
    /// The servers that `/zookeeper/config` lists.
    pub ensemble: Ensemble,
    /// Whether a node without a leader serves stale reads to clients that accept them.
    pub serves_read_only: bool,
    /// Whether clients need not be users of the cluster, even if it has an administrator.
    pub admits_anonymous: bool,
    /// The identity in the `digest` scheme that bypasses all ACLs.
    pub super_digest: Option<String>,
    /// The users that SASL authenticates.
    pub sasl_users: SaslUsers,
    /// The SASL user that bypasses all ACLs.
    pub sasl_superuser: Option<String>,
    /// Whether every client must authenticate through SASL.
    pub requires_sasl: bool,
    /// Whether the four-letter words `stat` and `cons` list the connections.
    pub lists_clients: bool,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            packet_bytes_max: 0xf_ffff,
            session_timeout_ms_min: 4_000,
            session_timeout_ms_max: 40_000,
            container_grace_ms: 60_000,
            rejects_ttl_znodes: false,
            ensemble: Ensemble::default(),
            serves_read_only: false,
            admits_anonymous: false,
            super_digest: None,
            sasl_users: SaslUsers::default(),
            sasl_superuser: None,
            requires_sasl: false,
            lists_clients: false,
        }
    }
}

/// Converts a duration to milliseconds, the unit of all times on this port.
pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
