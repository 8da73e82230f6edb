//! The configuration of one node: defaults, then a file, then the environment, then flags.
//!
//! Every setting is one row of [`SETTINGS`]; its flag, its key in the file and its environment
//! variable are the same name in three spellings. A value that cannot be is an error wherever it
//! stands, even where a stronger layer overrides it. What comes out has been checked as a whole:
//! whoever gets a [`NodeConfig`] from here may rely on the rules of [`NodeConfig::conflicts`].

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use engine::disk::open::Backend;
use replica::HistoryLimits;
use tls::IdentityFiles;

mod effective;
mod error;
mod file;
mod layers;
mod origin;
mod settings;
mod tls_files;
mod validate;
mod variables;

pub use error::{ConfigError, Mistakes};
use layers::Layers;
pub use layers::{Given, Loaded};
pub use origin::Origin;
pub use settings::{SETTINGS, Setting};
pub use support::address::check_address;
pub(crate) use support::address::{is_local, is_localhost, is_wildcard};
pub use support::units::{parse_bytes, parse_duration};
pub use variables::unknown_variables;

const MIB: u64 = 1 << 20;

/// The most nodes of a cluster.
pub const NODES_MAX: usize = 9;

/// Which way the log goes to the disk.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum IoBackend {
    /// `io_uring` where the kernel permits it, else plain system calls.
    #[default]
    Auto,
    /// `io_uring`; the node does not start without it.
    Uring,
    /// Plain system calls.
    Syscall,
}

impl IoBackend {
    /// The same in the engine's words.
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

/// How the lines of the log are written.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub enum LogFormat {
    /// For people.
    #[default]
    Text,
    /// One object a line, for programs.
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

/// Everything that one node is told.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeConfig {
    /// Its id in the cluster; not 0.
    pub id: u64,
    /// Where clients connect, `host:port`.
    pub listen: String,
    /// Where peers connect, `host:port`.
    pub peer_listen: String,
    /// Where operators ask for health, metrics and status over HTTP, `host:port`; nowhere if it is not set.
    pub admin_listen: Option<String>,
    /// The same for what anybody may see: health and metrics.
    pub metrics_listen: Option<String>,
    /// The address of `listen` as clients reach it, `host:port`; told to them and to the peers.
    pub advertise: String,
    /// The data directory; created if it is not there.
    pub data: PathBuf,
    /// The peer addresses of all members by id, this node's included; empty for a cluster of one.
    pub peers: BTreeMap<u64, String>,
    /// Waits to be let into a cluster instead of founding one with `peers`.
    pub join: bool,
    /// Its certificates; without them everything is plain.
    pub tls: Option<TlsConfig>,
    /// It may listen to other machines without TLS.
    pub insecure: bool,
    /// Which way the log goes to the disk.
    pub io: IoBackend,
    /// The longest value it takes, in bytes; 1 B to 8 MiB.
    pub value_bytes_max: usize,
    /// A checkpoint is due after this much log, in bytes, or twice the last checkpoint if that is more.
    pub checkpoint_interval_bytes: u64,
    /// The size of one slot of the log, in bytes; whole MiB, 1 MiB to 1 GiB.
    pub slot_bytes: u64,
    /// What the data directory may have, in bytes; 0 is what the file system has.
    pub space_bytes_max: u64,
    /// How much history a leader keeps; all of it without limits.
    pub history: Option<HistoryLimits>,
    /// Durable writes in flight at once; 1 to 64.
    pub inflight_frames_max: usize,
    /// Memory for the newest frames of the log.
    pub recent_bytes_max: usize,
    /// Values that were read from the disk are kept in memory up to this size, in bytes; 0 keeps none.
    pub cache_bytes_max: usize,
    /// Slots are cleaned while less than this much of those that hold nothing but values is live, in hundredths; 0 is never.
    pub clean_below_percent: u8,
    /// What the cleaner copies in a second when nobody writes, in bytes.
    pub clean_bytes_per_second: u64,
    /// How fast what nobody reads is read through for damage, in bytes a second; 0 is not at all.
    pub scrub_bytes_per_second: u64,
    /// Client connections at once.
    pub connections_max: usize,
    /// What all clients together may hold in memory, in bytes: requests in flight and answers that they have not taken.
    pub client_bytes_max: u64,
    /// A request that takes so long is logged; zero is none.
    pub slow_request: Duration,
    /// How the log is written.
    pub log_format: LogFormat,
    /// How often raft's clock ticks, in milliseconds.
    pub tick_ms: u64,
    /// A leader speaks to every peer at least this often, in milliseconds.
    pub heartbeat_ms: u64,
    /// The leader answers reads without asking the others again for as long as they have promised not to elect another one.
    pub lease_reads: bool,
    /// T in milliseconds: a follower without a leader waits for a time drawn from [T, 2T) and then stands for election.
    pub election_timeout_ms: u64,
    /// Threads that serve clients; 0 is by the number of cores.
    pub client_threads: usize,
    /// How long the replica's thread waits without sleeping after something has arrived, in microseconds.
    pub spin_us: u64,
    /// Threads that decode the checkpoint at a start; 0 is by the number of cores.
    pub recovery_threads: usize,
}

/// The certificates of a node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TlsConfig {
    /// What it shows to clients.
    pub identity: IdentityFiles,
    /// The authorities that sign for clients.
    pub ca: PathBuf,
    /// What it shows to the other nodes.
    pub peer_identity: IdentityFiles,
    /// The authorities that sign for nodes.
    pub peer_ca: PathBuf,
    /// Whether its ports also take connections without TLS.
    pub takes_both: bool,
    /// Whether certificates that fail verification are used anyway.
    pub allows_invalid: bool,
}

impl TlsConfig {
    /// The files with what this node shows to others. Those of the authorities are not among them: a node trusts an
    /// authority whatever its dates are, so one that has ended keeps nobody out.
    pub fn shown(&self) -> Vec<PathBuf> {
        let mut files = vec![self.identity.cert.clone(), self.peer_identity.cert.clone()];
        files.dedup();
        files
    }
}

impl NodeConfig {
    /// Puts a configuration together and checks it.
    ///
    /// `file` is the TOML file, if there is one; `env` answers what an environment variable holds
    /// (empty counts as not set); `flags` are pairs of a flag without its dashes and its value.
    pub fn load(
        file: Option<&Path>,
        env: impl Fn(&str) -> Option<OsString>,
        flags: &[(&str, String)],
    ) -> Result<NodeConfig, Mistakes> {
        Loaded::from_places(file, env, flags).map(|loaded| loaded.config)
    }
}

impl Loaded {
    /// The same, with where each value comes from.
    pub fn from_places(
        file: Option<&Path>,
        env: impl Fn(&str) -> Option<OsString>,
        flags: &[(&str, String)],
    ) -> Result<Loaded, Mistakes> {
        let mut layers = Layers::default();
        if let Some(path) = file {
            file::apply(path, &mut layers);
        }
        for setting in SETTINGS {
            let Some(value) = env(&setting.env_name()).filter(|value| !value.is_empty()) else {
                continue;
            };
            if let Some(text) = value.to_str() {
                layers.take(setting, Origin::Variable, text);
            } else {
                // Read as well as may be, a path would be that of another directory.
                let (value, allowed) = (value.to_string_lossy(), "valid UTF-8".to_owned());
                layers.refuse(setting, &Origin::Variable, &value, allowed);
            }
        }
        for (flag, value) in flags {
            let setting = Setting::by_flag(flag).expect("flags are made from the same table");
            layers.take(setting, Origin::Flag, value);
        }
        layers.finish()
    }
}

impl NodeConfig {
    /// Where the other nodes reach this one.
    pub fn peer_address(&self) -> &str {
        self.peers.get(&self.id).unwrap_or(&self.peer_listen)
    }
}

#[cfg(test)]
mod document;
#[cfg(test)]
mod tests;
