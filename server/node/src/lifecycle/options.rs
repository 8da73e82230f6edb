//! Derives the options of the engine and the replica from the configuration.

use std::io;
use std::time::Duration;

use engine::bytes_reader::length_u32;
use engine::disk::open::capacity;
use engine::{Identity, OnDamage};
use raft::{Micros, NodeId};
use replica::log_store::MEMBERSHIP_KIND;
use replica::membership::LocalMembership;
use replica::{HistoryLimits, MemberPolicy, ReplicaOptions, StateReloads, Tuning};
use service::cluster::Attributes;
use support::random::random;

use super::error::NodeError;
use crate::config::{FEED_BYTES_OF_DISK, NodeConfig, log_cache_bytes};

/// A second log write starts once this much is queued. Each write flushes the device's cache, so
/// smaller concurrent writes lower the throughput.
const FURTHER_FRAME_BYTES: usize = 256 << 10;

/// The log that waits in memory for its replay may use the memory budget divided by this number.
/// The state that is being loaded needs the rest.
const REPLAY_DIVISOR: u64 = 8;

pub(super) fn identity(node: u64) -> io::Result<Identity> {
    let incarnation = service::CertificateRule::mark_unified(u128::from_le_bytes(random()?));
    Ok(Identity { node, incarnation, log_id: u128::from_le_bytes(random()?) })
}

pub(super) fn engine_options(config: &NodeConfig) -> io::Result<engine::Options> {
    Ok(engine::Options {
        slot_bytes: config.slot_bytes,
        inflight_frames_max: config.inflight_frames_max,
        further_frame_bytes: FURTHER_FRAME_BYTES,
        tail_bytes_max: config.recent_bytes_max,
        cache_bytes_max: config.cache_bytes_max,
        caches_segments: true,
        clean_below_percent: config.clean_below_percent,
        clean_bytes_per_second: config.clean_bytes_per_second,
        scrub_bytes_per_second: config.scrub_bytes_per_second,
        space_bytes_max: config.space_bytes_max,
        // Without the scrubber, only startup would verify the log before the checkpoint.
        defers_verification: config.scrub_bytes_per_second > 0,
        replay_bytes_max: usize::try_from(config.memory.budget_bytes / REPLAY_DIVISOR)
            .unwrap_or(usize::MAX),
        marked_kind: Some(MEMBERSHIP_KIND),
        // Only peers can repair corrupt entries, so a node without peers refuses to open a corrupt
        // log.
        on_damage: if config.peers.len() > 1 { OnDamage::HandUp } else { OnDamage::Refuse },
        seed: [u64::from_le_bytes(random()?), u64::from_le_bytes(random()?)],
        ..engine::Options::default()
    })
}

/// The name and URLs under which etcd clients see this node; `None` if it has no etcd port.
pub(super) fn attributes(config: &NodeConfig) -> Option<Attributes> {
    config.etcd.listen.as_ref()?;
    let scheme = if config.tls.is_some() { "https" } else { "http" };
    Some(Attributes {
        name: config.etcd.member_name(config.id),
        peer_urls: vec![format!("{scheme}://{}", config.peer_address())],
        client_urls: config.etcd.options.advertise.clone(),
    })
}

/// The number of threads that decode a checkpoint, in addition to the thread that reads it.
pub(super) fn recovery_threads(config: &NodeConfig) -> usize {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    if config.recovery_threads == 0 { cores.min(8) } else { config.recovery_threads }
}

/// Returns the maximum size of a log entry. Fails if an entry of that size cannot hold a value of
/// `--value-bytes-max`.
pub(super) fn entry_bytes_max(
    config: &NodeConfig,
    options: &engine::Options,
) -> Result<u32, NodeError> {
    /// Allowance for the largest key and the headers of a command and an entry.
    const OVERHEAD_BYTES: usize = 8 << 10;
    let default_max = raft::Config::new(NodeId(config.id)).entry_bytes_max;
    let (slot_bytes, value_bytes_max) = (config.slot_bytes, config.value_bytes_max);
    let bytes_max = options.entry_bytes_max().min(default_max as usize);
    if value_bytes_max + OVERHEAD_BYTES > bytes_max {
        return Err(NodeError::SlotTooSmall { slot_bytes, value_bytes_max });
    }
    Ok(length_u32(bytes_max))
}

/// The policy for automatic membership changes; `None` if they are disabled.
fn member_policy(config: &NodeConfig) -> Option<MemberPolicy> {
    let after = micros(config.replace_wiped_after?);
    let add_address = config.auto_add_address.clone();
    Some(MemberPolicy { add_address, ..MemberPolicy::replacing_after(after) })
}

/// Returns the limits of the history. A feed that has only an age limit may take a quarter of the
/// file system, which leaves room for the live data and for other programs.
fn history_limits(config: &NodeConfig) -> io::Result<Option<HistoryLimits>> {
    let Some(mut limits) = config.history else { return Ok(None) };
    if limits.feed_bytes == FEED_BYTES_OF_DISK {
        limits.feed_bytes = capacity(&config.data)?.total_bytes / 4;
    }
    let bytes_min = HistoryLimits::FEED_SLOTS_MIN * config.slot_bytes;
    if limits.feed_bytes < bytes_min {
        tracing::warn!(
            "the history's size limit of {} bytes is below two log files, so the history may take \
             {bytes_min} bytes; raise --history-bytes-max, or use a smaller --slot-bytes for a \
             new data directory",
            limits.feed_bytes
        );
    }
    Ok(Some(limits))
}

pub(super) fn replica_options(
    config: &NodeConfig,
    record: &LocalMembership,
    entry_bytes_max: u32,
    reloads: StateReloads,
) -> io::Result<ReplicaOptions> {
    let ticks = |ms: u64| u32::try_from((ms / config.tick_ms).max(1)).unwrap_or(u32::MAX);
    let mut raft = raft::Config {
        tick: Micros(config.tick_ms * 1000),
        heartbeat_ticks: ticks(config.heartbeat_ms),
        election_ticks: ticks(config.election_timeout_ms),
        entry_bytes_max,
        ..raft::Config::new(NodeId(config.id))
    };
    raft.cache_bytes_max = log_cache_bytes(config.memory, raft.cache_bytes_max);
    // A follower that catches up gets its window from the disk, and each entry is encoded again.
    let window_bytes = log_cache_bytes(config.memory, 2 * raft.window_bytes_max) / 2;
    raft.window_bytes_max = window_bytes.max(raft.append_bytes_max.into());
    raft.lease = config.lease_reads.then(|| raft.lease_max());
    let quota_bytes = if config.space_bytes_max > 0 { config.space_bytes_max } else { u64::MAX };
    Ok(ReplicaOptions {
        raft,
        checkpoint_interval_bytes: config.checkpoint_interval_bytes,
        disk_bytes: capacity(&config.data)?.total_bytes.min(quota_bytes),
        history: history_limits(config)?,
        advertise: config.advertise.clone(),
        cluster_id: record.founding.cluster_id(),
        seed: u64::from_le_bytes(random()?),
        memory: config.memory,
        queue_bytes_max: usize::try_from(config.memory.request_bytes_max).unwrap_or(usize::MAX),
        member_policy: member_policy(config),
        stale_reads_max: config.stale_reads_max.map(micros),
        reloads,
        tuning: Tuning::default(),
    })
}

fn micros(duration: Duration) -> Micros {
    Micros(u64::try_from(duration.as_micros()).unwrap_or(u64::MAX))
}
