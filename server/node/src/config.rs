//! The configuration of one node, layered from defaults, a file, the environment and flags, in
//! increasing precedence.
//!
//! Every setting is one row of [`SETTINGS`]. Its flag, file key and environment variable are three
//! spellings of one name. An invalid value is an error in any layer, even if a later layer
//! overrides it. A loaded [`NodeConfig`] satisfies all rules of [`NodeConfig::conflicts`].

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use engine::disk::open::Backend;
use replica::membership::ClusterId;
use replica::{HistoryLimits, MemoryLimits};
use tls::IdentityFiles;

mod api_tls;
mod effective;
mod error;
mod etcd;
mod file;
mod foreign;
mod jwt;
mod kafka;
mod layers;
mod listen;
mod memory;
mod origin;
mod settings;
mod tls_files;
mod validate;
mod variables;
mod zookeeper;

pub use self::api_tls::ApiTls;
pub use self::etcd::EtcdConfig;
pub use self::jwt::JwtConfig;
pub use self::kafka::KafkaConfig;
pub use self::zookeeper::ZooKeeperConfig;
pub(crate) use effective::literal;
pub use error::{ConfigError, ConfigErrors};
pub use foreign::etcd_flag_hint;
pub(crate) use foreign::{etcd_absence, existing_data, is_etcd_flag};
use layers::Layers;
pub use layers::{ExplicitValue, Loaded};
pub(crate) use listen::scheme;
pub use listen::{ListenAddress, PortKind};
pub use memory::MemorySettings;
pub(crate) use memory::log_cache_bytes;
pub use origin::Origin;
pub use settings::{SETTINGS, Setting};
pub(crate) use support::address::{is_local, is_localhost, is_wildcard};
pub(crate) use variables::ignored_variables;
pub use variables::unknown_variables;

pub use crate::system_memory::SystemMemory;

const MIB: u64 = 1 << 20;

/// A placeholder for the feed's size limit, which startup derives from the size of the disk.
pub(crate) const FEED_BYTES_OF_DISK: u64 = u64::MAX - 1;

/// Space that one log write needs in addition to the largest value. The space covers the headers
/// and the largest key.
const FRAME_SLACK_BYTES: u64 = 64 << 10;

/// Maximum number of nodes in `--peers` or in a development cluster. Learners that join later do
/// not count toward this limit.
pub const NODES_MAX: usize = 9;

/// The I/O backend for the log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum IoBackend {
    /// `io_uring` if the kernel permits it, otherwise plain system calls.
    #[default]
    Auto,
    /// `io_uring`. The node fails to start if it is unavailable.
    Uring,
    /// Plain system calls.
    Syscall,
}

impl IoBackend {
    /// Converts to the engine's equivalent type.
    pub fn backend(self) -> Backend {
        match self {
            IoBackend::Auto => Backend::Auto,
            IoBackend::Uring => Backend::Uring,
            IoBackend::Syscall => Backend::Syscall,
        }
    }
}

impl FromStr for IoBackend {
    type Err = String;

    fn from_str(text: &str) -> Result<IoBackend, String> {
        match text {
            "auto" => Ok(IoBackend::Auto),
            "uring" => Ok(IoBackend::Uring),
            "syscall" => Ok(IoBackend::Syscall),
            _ => Err("auto, uring or syscall".to_owned()),
        }
    }
}

impl std::fmt::Display for IoBackend {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            IoBackend::Auto => "auto",
            IoBackend::Uring => "uring",
            IoBackend::Syscall => "syscall",
        })
    }
}

/// The format of log messages.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum LogFormat {
    /// Human-readable text.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<LogFormat, String> {
        match text {
            "text" => Ok(LogFormat::Text),
            "json" => Ok(LogFormat::Json),
            _ => Err("text or json".to_owned()),
        }
    }
}

impl std::fmt::Display for LogFormat {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            LogFormat::Text => "text",
            LogFormat::Json => "json",
        })
    }
}

/// The complete configuration of one node.
///
/// Each listen setting is a comma-separated list; [`NodeConfig::addresses`] returns its items.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(clippy::struct_excessive_bools, reason = "each one is an independent setting")]
pub struct NodeConfig {
    /// The node's id in the cluster. Never 0.
    pub id: u64,
    /// The addresses to listen on for clients.
    pub listen: String,
    /// The addresses to listen on for peers.
    pub peer_listen: String,
    /// The addresses of the HTTP server for health, metrics, status and the console. `None`
    /// disables the server.
    pub admin_listen: Option<String>,
    /// The addresses of the HTTP server that serves only health and metrics. `None` disables the
    /// server.
    pub metrics_listen: Option<String>,
    /// The `host:port` at which clients reach this node. It is advertised to clients and peers.
    pub advertise: String,
    /// The data directory. It is created if it does not exist.
    pub data: PathBuf,
    /// The key file of an encrypted data directory. `None` stores plaintext.
    pub data_key_file: Option<PathBuf>,
    /// Whether the node may join without a key file although a member encrypts its data.
    pub joins_unencrypted: bool,
    /// Whether a new store may be created in a data directory of etcd or ZooKeeper.
    pub ignore_foreign_data: bool,
    /// Whether to forget, at startup, the revocations that the installed lists do not have.
    pub resets_revocations: bool,
    /// The peer addresses of all members by id, including this node. Empty for a single-node
    /// cluster.
    pub peers: BTreeMap<u64, String>,
    /// Whether to wait to be added to an existing cluster instead of bootstrapping one with
    /// `peers`.
    pub join: bool,
    /// How long a member must have been disconnected before the leader replaces it with an empty
    /// node. `None` disables all automatic membership changes.
    pub replace_wiped_after: Option<Duration>,
    /// The peer address at which nodes with new IDs are added automatically, with `{id}` in place
    /// of the ID.
    pub auto_add_address: Option<String>,
    /// The only cluster that this node may belong to.
    pub cluster_id: Option<ClusterId>,
    /// The TLS configuration. `None` makes every port plain TCP.
    pub tls: Option<TlsConfig>,
    /// Whether the node may listen on non-loopback addresses without TLS.
    pub insecure: bool,
    /// The only user whose certificate is admitted while authentication is disabled.
    pub initial_admin: Option<String>,
    /// Which names in a client certificate identify its user.
    pub certificate_rule: service::CertificateRule,
    /// The JWTs with which clients may log in.
    pub jwt: JwtConfig,
    /// The port that serves etcd's API.
    pub etcd: EtcdConfig,
    /// The port that serves ZooKeeper's client protocol.
    pub zookeeper: ZooKeeperConfig,
    /// The port that serves Kafka's client protocol.
    pub kafka: KafkaConfig,
    /// The I/O backend for the log.
    pub io: IoBackend,
    /// Maximum size of a value, in bytes. The limit can be set from 1 B to 8 MiB.
    pub value_bytes_max: usize,
    /// Amount of log written between checkpoints. The effective interval is at least twice the size
    /// of the last checkpoint.
    pub checkpoint_interval_bytes: u64,
    /// The size of one log file: a multiple of 1 MiB, from 1 MiB to 1 GiB.
    pub slot_bytes: u64,
    /// Storage quota for the data directory. 0 means no quota.
    pub space_bytes_max: u64,
    /// This node's limits on the MVCC history. `None` retains all history.
    pub history: Option<HistoryLimits>,
    /// Maximum number of concurrent durable writes, from 1 to 64.
    pub inflight_frames_max: usize,
    /// The settings from which the node derives its memory limits while it runs.
    pub memory_settings: MemorySettings,
    /// The memory limits when the configuration was loaded.
    pub memory: MemoryLimits,
    /// Size of the cache for the most recently written part of the log.
    pub recent_bytes_max: usize,
    /// Upper limit for the caches of values, within the memory budget. 0 disables them.
    pub cache_bytes_max: usize,
    /// Garbage collection threshold. It applies to the log files that are kept only because they
    /// hold live values: collection runs while live data is below this percentage of their size. 0
    /// disables garbage collection.
    pub clean_below_percent: u8,
    /// Rate at which garbage collection copies live values on an idle node.
    pub clean_bytes_per_second: u64,
    /// Rate at which the scrubber checks stored data for corruption. 0 disables the scrubber.
    pub scrub_bytes_per_second: u64,
    /// Maximum number of concurrent client connections.
    pub connections_max: usize,
    /// Requests that take at least this long are logged. Zero disables the slow request log.
    pub slow_request: Duration,
    /// The format of log messages.
    pub log_format: LogFormat,
    /// The Raft tick interval.
    pub tick_ms: u64,
    /// The interval between a leader's heartbeats to each peer.
    pub heartbeat_ms: u64,
    /// Whether the leader serves reads under a lease, without a quorum round trip, while its
    /// followers have promised not to elect another leader.
    pub lease_reads: bool,
    /// The bound on the age of the state that stale reads see; `None` if there is no bound.
    pub stale_reads_max: Option<Duration>,
    /// The base election timeout. A follower starts an election after a randomized period of at
    /// least this length without a message from the leader.
    pub election_timeout_ms: u64,
    /// Number of threads that serve clients. 0 means one per core, up to 8.
    pub client_threads: usize,
    /// Number of threads that decode the checkpoint at startup. 0 means one per core, up to 8.
    pub recovery_threads: usize,
}

/// The TLS configuration of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsConfig {
    /// The certificate and key that the node presents to clients.
    pub identity: IdentityFiles,
    /// The CA certificates that verify clients.
    pub ca: PathBuf,
    /// The certificate and key that the node presents to peers.
    pub peer_identity: IdentityFiles,
    /// The CA certificates that verify peers.
    pub peer_ca: PathBuf,
    /// The revocation lists of `ca`. Like all lists, they apply wherever their CA is trusted.
    pub crl: Option<PathBuf>,
    /// The revocation lists of `peer_ca`.
    pub peer_crl: Option<PathBuf>,
    /// Whether the node's ports also accept connections without TLS.
    pub takes_both: bool,
    /// Whether a TLS client of the native port needs a certificate, even with a password or token.
    pub requires_certificates: bool,
    /// Whether the node uses its own certificate files even if they fail verification.
    pub allows_invalid: bool,
}

impl TlsConfig {
    /// The certificate files that this node presents to clients and peers. CA files are not listed:
    /// a node trusts a CA regardless of its validity period, so an expired CA breaks no connection.
    pub(crate) fn presented_files(&self) -> Vec<PathBuf> {
        let mut files = vec![self.identity.cert.clone(), self.peer_identity.cert.clone()];
        files.dedup();
        files
    }
}

impl NodeConfig {
    /// Loads and validates a configuration.
    ///
    /// `file` is the optional TOML file. `env` looks up an environment variable; an empty value
    /// counts as unset. `flags` are pairs of a flag name, without its dashes, and its value.
    pub fn load(
        file: Option<&Path>,
        env: impl Fn(&str) -> Option<OsString>,
        flags: &[(&str, String)],
    ) -> Result<NodeConfig, ConfigErrors> {
        Loaded::from_sources(file, env, flags).map(|loaded| loaded.config)
    }
}

impl Loaded {
    /// Like [`NodeConfig::load`], but also records the origin of each value.
    pub fn from_sources(
        file: Option<&Path>,
        env: impl Fn(&str) -> Option<OsString>,
        flags: &[(&str, String)],
    ) -> Result<Loaded, ConfigErrors> {
        let mut layers = Layers::default();
        if let Some(path) = file {
            file::apply(path, &mut layers);
        }
        for setting in SETTINGS {
            let Some(value) = env(&setting.env_name()).filter(|value| !value.is_empty()) else {
                continue;
            };
            if let Some(text) = value.to_str() {
                layers.set(setting, Origin::Variable, text);
            } else {
                // Describe the non-UTF-8 value for an error message. The lossy text is not used as
                // the setting, because a converted path would name a different directory.
                let (value, allowed) = (value.to_string_lossy(), "valid UTF-8".to_owned());
                layers.reject_value(setting, &Origin::Variable, &value, allowed);
            }
        }
        for (flag, value) in flags {
            let setting = Setting::by_flag(flag).expect("flags are generated from SETTINGS");
            layers.set(setting, Origin::Flag, value);
        }
        layers.finish()
    }
}

#[cfg(test)]
mod document;
#[cfg(test)]
mod tests;
