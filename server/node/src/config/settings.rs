//! The list of all settings, and the draft configuration that they fill in.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine::disk::offline::OfflineDisk;
use engine::disk::open::capacity;
use replica::{HistoryLimits, MemoryLimits};
use support::address::{is_local, is_name, wildcard_of};

use super::api_tls::ApiTlsFiles;
use super::etcd::{EtcdConfig, default_urls};
use super::jwt::JwtConfig;
use super::kafka::{BATCH_BYTES_MAX, KafkaConfig};
use super::listen::{PortKind, reachable};
use super::memory::{MemorySettings, connections_max, history_limits_for, log_cache_bytes};
use super::tls_files::TlsFiles;
use super::zookeeper::ZooKeeperConfig;
use super::{FEED_BYTES_OF_DISK, FRAME_SLACK_BYTES, IoBackend, LogFormat, MIB, NodeConfig};
use crate::system_memory::SystemMemory;

mod etcd;
mod general;
mod jwt;
mod kafka;
mod members;
mod values;
mod zookeeper;

/// The settings that exist for tests and benchmarks.
const HIDDEN: [&str; 6] = [
    "tick-ms",
    "inflight-frames-max",
    "recent-bytes-max",
    "recovery-threads",
    "clean-below-percent",
    "clean-bytes-per-second",
];

/// One setting of a node.
#[derive(Clone, Copy, Debug)]
pub struct Setting {
    /// The flag name, without the dashes.
    pub flag: &'static str,
    /// The placeholder for the value in the help. Empty for a switch, which takes no value.
    pub value_name: &'static str,
    /// The help text. For a setting that takes a value, the text ends with `[default: ...]`. The
    /// text of a switch names no default.
    pub help: &'static str,
    /// Parses a value and stores it in the configuration being built. On failure, returns a
    /// description of the valid values.
    set: fn(&mut Draft, &str) -> Result<(), String>,
}

impl Setting {
    /// Returns `value` as it may be printed. The superuser's digest would allow guessing its password
    /// offline, so it is replaced with a text that the setting does not accept.
    pub(super) fn displayed(&self, value: &str) -> String {
        if self.flag == "zookeeper-super-digest" { "<hidden>" } else { value }.to_owned()
    }

    /// Finds a setting by its flag name.
    pub fn by_flag(flag: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.flag == flag)
    }

    /// Finds a setting by its key in the configuration file.
    pub(super) fn by_key(key: &str) -> Option<&'static Setting> {
        SETTINGS.iter().find(|setting| setting.key() == key)
    }

    /// The setting's key in the configuration file.
    pub fn key(&self) -> String {
        self.flag.replace('-', "_")
    }

    /// The name of the setting's environment variable.
    pub fn env_name(&self) -> String {
        format!("HOLDFAST_{}", self.key().to_uppercase())
    }

    /// Whether the help and the manual omit the setting. A node accepts it like any other.
    pub fn is_hidden(&self) -> bool {
        HIDDEN.contains(&self.flag)
    }

    /// Whether the value is a comma-separated list. Such a setting also takes a repeated flag and a
    /// TOML array.
    pub fn is_list(&self) -> bool {
        self.value_name.ends_with(",…")
    }

    /// Parses `value` and stores it in `draft`, the configuration being built. On failure, returns
    /// a description of the valid values.
    pub(super) fn set_in(&self, draft: &mut Draft, value: &str) -> Result<(), String> {
        (self.set)(draft, value)
    }

    /// Validates `value` without storing it.
    pub(super) fn check(&self, value: &str) -> Result<(), String> {
        (self.set)(&mut Draft::default(), value)
    }

    /// The setting's default, as the help text describes it. Returns `off` for a switch.
    pub fn default_text(&self) -> &'static str {
        let default = self.help.split_once(" [default: ");
        default.map_or("off", |(_, default)| default.trim_end_matches(']'))
    }
}

/// A configuration under construction. Defaults that depend on other settings are not resolved yet.
pub(super) struct Draft {
    config: NodeConfig,
    id: Option<u64>,
    peer_listen: Option<String>,
    /// For each URL in `--peers`, whether it asks for TLS.
    peer_schemes: Vec<bool>,
    advertise: Option<String>,
    slot_bytes: Option<u64>,
    checkpoint_interval_bytes: Option<u64>,
    value_bytes_max: Option<usize>,
    history_changes_max: Option<u64>,
    history_bytes_max: Option<u64>,
    recent_bytes_max: Option<usize>,
    connections_max: Option<usize>,
    tls: TlsFiles,
    etcd_tls: ApiTlsFiles,
    zookeeper_tls: ApiTlsFiles,
    kafka_tls: ApiTlsFiles,
}

impl Default for Draft {
    fn default() -> Draft {
        let config = NodeConfig {
            id: 1,
            listen: "127.0.0.1:7400".to_owned(),
            peer_listen: "127.0.0.1:7410".to_owned(),
            admin_listen: None,
            metrics_listen: None,
            advertise: String::new(),
            data: PathBuf::from("holdfast-data"),
            data_key_file: None,
            joins_unencrypted: false,
            ignore_foreign_data: false,
            resets_revocations: false,
            peers: BTreeMap::new(),
            join: false,
            replace_wiped_after: None,
            auto_add_address: None,
            cluster_id: None,
            tls: None,
            insecure: false,
            initial_admin: None,
            certificate_rule: service::CertificateRule::Unified,
            jwt: JwtConfig::default(),
            etcd: EtcdConfig::default(),
            zookeeper: ZooKeeperConfig::default(),
            kafka: KafkaConfig::default(),
            io: IoBackend::Auto,
            value_bytes_max: 1 << 20,
            checkpoint_interval_bytes: 256 << 20,
            slot_bytes: 64 << 20,
            space_bytes_max: 0,
            history: Some(general::automatic_history()),
            inflight_frames_max: 4,
            memory_settings: MemorySettings::default(),
            memory: MemoryLimits::NONE,
            recent_bytes_max: 32 << 20,
            cache_bytes_max: 0,
            clean_below_percent: 60,
            clean_bytes_per_second: 8 << 20,
            scrub_bytes_per_second: 4 << 20,
            connections_max: 10_000,
            slow_request: Duration::from_millis(500),
            log_format: LogFormat::Text,
            tick_ms: 10,
            heartbeat_ms: 50,
            lease_reads: false,
            stale_reads_max: None,
            election_timeout_ms: 250,
            client_threads: 0,
            recovery_threads: 0,
        };
        Draft {
            config,
            id: None,
            peer_listen: None,
            peer_schemes: Vec::new(),
            advertise: None,
            slot_bytes: None,
            checkpoint_interval_bytes: None,
            value_bytes_max: None,
            history_changes_max: None,
            history_bytes_max: None,
            recent_bytes_max: None,
            connections_max: None,
            tls: TlsFiles::default(),
            etcd_tls: ApiTlsFiles::default(),
            zookeeper_tls: ApiTlsFiles::default(),
            kafka_tls: ApiTlsFiles::default(),
        }
    }
}

impl Draft {
    /// Resolves the defaults that depend on other settings, and appends any conflicts to
    /// `conflicts`.
    pub(super) fn finish(mut self, conflicts: &mut Vec<String>) -> NodeConfig {
        self.resolve_memory(conflicts);
        let Draft { mut config, id, peer_listen, advertise, .. } = self;
        if id.is_none() && !config.peers.is_empty() {
            let ids = join(config.peers.keys());
            conflicts.push(format!(
                "--id is required with --peers: set it to this node's ID, one of {ids}"
            ));
        }
        // If `--id` is missing, assume the lowest ID in `--peers`, so that validation can continue
        // and find further errors.
        let first = config.peers.keys().next().copied();
        config.id = id.or(first).unwrap_or(config.id);
        let allows_invalid = self.tls.allows_invalid;
        config.tls = self.tls.finish(conflicts);
        conflicts.extend(scheme_conflict(&self.peer_schemes, &config));
        if let Some(peer_listen) = peer_listen {
            config.peer_listen = peer_listen;
        } else if let Some(own) = config.peers.get(&config.id) {
            conflicts.extend(loopback_conflict(own, &config));
            // Listen on all interfaces if this node's address in `--peers` is a host name. The name
            // may resolve differently here than on the peers: many hosts map their own name to a
            // loopback address.
            config.peer_listen = if is_name(own) { wildcard_of(own) } else { own.clone() };
        }
        config.advertise =
            advertise.unwrap_or_else(|| config.main_address(PortKind::Client).to_owned());
        let files = [self.etcd_tls, self.zookeeper_tls, self.kafka_tls];
        let files = files.map(|files| ApiTlsFiles { allows_invalid, ..files });
        resolve_api_ports(&mut config, files, conflicts);
        let slot_bytes = self.slot_bytes.or_else(|| slot_bytes_of(&config.data));
        // Space is freed one log file at a time, so the default interval covers at least one.
        config.checkpoint_interval_bytes =
            config.checkpoint_interval_bytes.max(slot_bytes.unwrap_or(0));
        // Space is freed one log file at a time, after a checkpoint, so the disk and the quota must
        // cover several log files and several checkpoint intervals.
        let quota = (config.space_bytes_max > 0).then_some(config.space_bytes_max);
        for bytes in quota.into_iter().chain(file_system_bytes(&config.data)) {
            config.slot_bytes = config.slot_bytes.min((bytes / 32 / MIB * MIB).max(8 * MIB));
        }
        if config.space_bytes_max > 0 {
            let interval = (config.space_bytes_max / 8).max(slot_bytes.unwrap_or(8 * MIB));
            config.checkpoint_interval_bytes = config.checkpoint_interval_bytes.min(interval);
        }
        let interval = self.checkpoint_interval_bytes;
        config.checkpoint_interval_bytes = interval.unwrap_or(config.checkpoint_interval_bytes);
        // The largest log file size, in whole MiB, that fits in the checkpoint interval. It caps
        // the default size, which applies if `--slot-bytes` is unset and there is no existing log.
        let fitting = config.checkpoint_interval_bytes / MIB * MIB;
        config.slot_bytes = slot_bytes.unwrap_or(config.slot_bytes.min(fitting));
        config.value_bytes_max = self.value_bytes_max.unwrap_or(default_value_bytes_max(&config));
        let (changes, value_bytes) = (self.history_changes_max, self.history_bytes_max);
        let defaults = config.history.map(|limits| default_history_limits(&config, limits));
        config.history = defaults.map(|default| HistoryLimits {
            changes: changes.unwrap_or(default.changes),
            value_bytes: value_bytes.unwrap_or(default.value_bytes),
            feed_bytes: value_bytes.unwrap_or(default.feed_bytes),
            // If the operator sets only a size limit, the default age limit does not apply to the
            // feed.
            is_feed_aged: !default.is_age_automatic || value_bytes.is_none(),
            ..default
        });
        config
    }

    /// Resolves the memory budget and the limits of its parts.
    fn resolve_memory(&mut self, conflicts: &mut Vec<String>) {
        let config = &mut self.config;
        config.memory = config.memory_settings.limits(&SystemMemory::read());
        let budget = usize::try_from(config.memory.budget_bytes).unwrap_or(usize::MAX);
        config.cache_bytes_max = config.memory_settings.cache_bytes_max.unwrap_or(budget);
        let recent = log_cache_bytes(config.memory, config.recent_bytes_max as u64);
        let recent = usize::try_from(recent).expect("at most the default size");
        config.recent_bytes_max = self.recent_bytes_max.unwrap_or(recent);
        if config.recent_bytes_max as u64 > config.memory.limit_bytes / 2 {
            conflicts.push(
                "--recent-bytes-max exceeds half of --memory-max, or of the memory of the cgroup \
                 or the machine: remove it, because this cache does not shrink when memory is short"
                    .to_owned(),
            );
        }
        let affordable = config.connections_max.min(connections_max(config.memory.limit_bytes));
        config.connections_max = self.connections_max.unwrap_or(affordable);
    }
}

/// Resolves the TLS settings and the advertised addresses of the etcd, ZooKeeper and Kafka ports.
/// `files` is in that order.
fn resolve_api_ports(
    config: &mut NodeConfig,
    files: [ApiTlsFiles; 3],
    conflicts: &mut Vec<String>,
) {
    let native_tls = config.tls.as_ref().map(|tls| (&tls.identity, &tls.ca));
    let has_crl = files.each_ref().map(|files| files.crl.is_some());
    let [etcd, zookeeper, kafka] = files;
    config.etcd.finish(etcd, native_tls, conflicts);
    config.zookeeper.finish(zookeeper, native_tls, conflicts);
    config.kafka.finish(kafka, native_tls, conflicts);
    for ((kind, tls), has_crl) in config.api_tls().into_iter().zip(has_crl) {
        conflicts.extend(ApiTlsFiles::crl_conflict(kind.name(), has_crl, tls));
    }
    if config.etcd.options.advertise.is_empty() {
        let urls = default_urls(&config.addresses(PortKind::Etcd), &config.advertise);
        config.etcd.options.advertise = urls;
    }
    if config.kafka.options.advertise.is_empty() {
        let address = reachable(config.main_address(PortKind::Kafka), &config.advertise);
        config.kafka.options.advertise = address;
    }
}

/// Completes the `limits` of `--history` with the defaults of the other limits.
fn default_history_limits(config: &NodeConfig, limits: HistoryLimits) -> HistoryLimits {
    let default = history_limits_for(config.memory.limit_bytes, config.etcd.listen.is_some());
    let limits = HistoryLimits { keeps_newest: default.keeps_newest, ..limits };
    if limits.changes == u64::MAX {
        // `keep` has no limit that the operator has not set.
        return limits;
    }
    let share = (config.space_bytes_max > 0).then_some(config.space_bytes_max / 4);
    // If the operator sets an age limit, the feed's default size limit is replaced by one that
    // depends on the size of the disk.
    let feed_bytes = if limits.is_age_automatic { default.feed_bytes } else { FEED_BYTES_OF_DISK };
    HistoryLimits {
        changes: default.changes,
        value_bytes: default.value_bytes.min(share.unwrap_or(u64::MAX)),
        feed_bytes: feed_bytes.min(share.unwrap_or(u64::MAX)),
        ..limits
    }
}

/// Returns the default size limit for values. The limit admits every request that the etcd port and
/// the ZooKeeper port accept, and Kafka's largest default batch, as far as the log file size allows.
fn default_value_bytes_max(config: &NodeConfig) -> usize {
    let etcd = config.etcd.listen.as_ref().map(|_| config.etcd.options.request_bytes_max);
    // A ZooKeeper request grows in the log, by the client's identities and the expanded ACLs.
    let zookeeper = &config.zookeeper;
    let zookeeper = zookeeper.listen.as_ref().map(|_| 2 * zookeeper.options.packet_bytes_max);
    let kafka = config.kafka.listen.as_ref().map(|_| BATCH_BYTES_MAX);
    let fitting = (config.slot_bytes / 4).saturating_sub(FRAME_SLACK_BYTES);
    let fitting = usize::try_from(fitting).unwrap_or(usize::MAX);
    etcd.max(zookeeper).max(kafka).unwrap_or(0).min(fitting).max(config.value_bytes_max)
}

/// The size of the file system that holds the log files in `data`, or will hold them. `None` if it
/// is unknown.
fn file_system_bytes(data: &Path) -> Option<u64> {
    let data = std::path::absolute(data).ok()?;
    let existing = data.ancestors().find(|dir| dir.is_dir())?;
    Some(capacity(existing).ok()?.total_bytes).filter(|bytes| *bytes > 0)
}

/// The log file size of an existing data directory. `None` if the directory does not exist or is
/// unreadable; opening the log reports that error later.
fn slot_bytes_of(data: &Path) -> Option<u64> {
    let disk = OfflineDisk::open(data, |_| {}).ok()?;
    engine::read_meta(disk, data).ok().map(|meta| meta.slot_bytes)
}

/// Returns a conflict message if remote peers could not reach this node, because its peer address
/// `own` is a loopback address.
fn loopback_conflict(own: &str, config: &NodeConfig) -> Option<String> {
    let remote = config.peers.iter().find(|(_, address)| !is_local(address));
    let (other, _) = remote.filter(|_| is_local(own))?;
    Some(format!(
        "--peers: node {other} is on another machine and cannot reach node {} at the loopback \
         address {own}; use an address that it can reach, or set --peer-listen if {own} is \
         forwarded",
        config.id
    ))
}

/// Returns a conflict message if a URL in `--peers` disagrees with the TLS settings.
fn scheme_conflict(schemes: &[bool], config: &NodeConfig) -> Option<String> {
    let message = match &config.tls {
        None if schemes.contains(&true) => {
            "--peers has a URL that asks for TLS: set --tls-cert, --tls-key and --tls-ca"
        }
        Some(tls) if schemes.contains(&false) && !tls.takes_both => {
            "--peers has a URL that asks for plaintext, but --tls-cert enables TLS between peers"
        }
        Some(_) | None => return None,
    };
    Some(message.to_owned())
}

/// All settings of a node, in the order in which the help lists them.
pub const SETTINGS: &[Setting] = &{
    const GENERAL: &[Setting] = general::SETTINGS;
    const OF_PORTS: usize =
        etcd::SETTINGS.len() + zookeeper::SETTINGS.len() + kafka::SETTINGS.len();
    const OF_CLUSTER: usize = members::SETTINGS.len() + jwt::SETTINGS.len();
    let mut all = [GENERAL[0]; GENERAL.len() + OF_CLUSTER + OF_PORTS];
    let (general, rest) = all.split_at_mut(GENERAL.len());
    general.copy_from_slice(GENERAL);
    let (of_members, rest) = rest.split_at_mut(members::SETTINGS.len());
    of_members.copy_from_slice(members::SETTINGS);
    let (of_jwt, rest) = rest.split_at_mut(jwt::SETTINGS.len());
    of_jwt.copy_from_slice(jwt::SETTINGS);
    let (of_etcd, rest) = rest.split_at_mut(etcd::SETTINGS.len());
    of_etcd.copy_from_slice(etcd::SETTINGS);
    let (of_zookeeper, of_kafka) = rest.split_at_mut(zookeeper::SETTINGS.len());
    of_zookeeper.copy_from_slice(zookeeper::SETTINGS);
    of_kafka.copy_from_slice(kafka::SETTINGS);
    all
};

/// Formats items as a comma-separated list, such as `1, 2, 3`.
pub(super) fn join<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    let texts: Vec<String> = items.into_iter().map(|item| item.to_string()).collect();
    texts.join(", ")
}
