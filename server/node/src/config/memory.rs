//! Derives the memory budget and the default history limits from the system's memory.

use replica::{HistoryLimits, MemoryLimits};
use support::units::parse_bytes;

use super::MIB;
use crate::system_memory::{cgroup_memory_limit, machine_memory};

/// The smallest value of `--memory-max`.
const MEMORY_BYTES_MIN: u64 = 256 << 20;

/// The budget of a node that cannot determine the size of the memory.
const FALLBACK_BUDGET_BYTES: u64 = 1 << 30;
/// The memory of one change in the history, with a key of about 80 bytes.
const CHANGE_BYTES: u64 = 256;
/// By default, the history may use the available memory divided by this number.
const HISTORY_DIVISOR: u64 = 8;
/// The default history limit of the smallest nodes.
const CHANGES_MIN: u64 = 100_000;
/// By default, each cache of log data may use the budget divided by this number.
const LOG_CACHE_DIVISOR: u64 = 32;
/// By default, a node with a strict limit accepts one connection for this much of it.
const LIMIT_BYTES_PER_CONNECTION: u64 = 128 << 10;

/// Returns the memory limits of a node without `--memory-max`.
pub fn default_memory_limits() -> MemoryLimits {
    limits_for(machine_memory(), cgroup_memory_limit())
}

/// Parses `--memory-max`: a size, which is a strict limit, or a percentage of the default limits.
pub(super) fn parse_memory_limits(text: &str) -> Result<MemoryLimits, String> {
    let limits = if let Some(percent) = text.strip_suffix('%') {
        let percent = percent.parse().ok().filter(|percent| (1..=100).contains(percent));
        percent.map(|percent| share_of(default_memory_limits(), percent))
    } else {
        let bytes =
            parse_bytes(text).map_err(|it| format!("{it}; or a percentage from 1% to 100%"))?;
        (bytes >= MEMORY_BYTES_MIN).then(|| MemoryLimits::strict(bytes))
    };
    limits.ok_or_else(|| "a size of at least 256MiB, or a percentage from 1% to 100%".to_owned())
}

/// Scales the budget and the limit. An unknown limit stays unknown.
fn share_of(limits: MemoryLimits, percent: u64) -> MemoryLimits {
    let share = |bytes: u64| match bytes {
        u64::MAX => bytes,
        bytes => (bytes / MIB * percent / 100 * MIB).max(bytes.min(MEMORY_BYTES_MIN)),
    };
    let (budget_bytes, limit_bytes) = (share(limits.budget_bytes), share(limits.limit_bytes));
    MemoryLimits { budget_bytes, limit_bytes, ..limits }
}

/// The budget is three quarters of a cgroup's limit, which is meant for this node, and at most half
/// of the machine, which other processes share.
fn limits_for(machine: Option<u64>, cgroup: Option<u64>) -> MemoryLimits {
    let shares = [machine.map(|bytes| bytes / 2), cgroup.map(|bytes| bytes / 4 * 3)];
    let budget_bytes = shares.into_iter().flatten().min().unwrap_or(FALLBACK_BUDGET_BYTES);
    let limit_bytes = machine.into_iter().chain(cgroup).min().unwrap_or(u64::MAX);
    MemoryLimits { budget_bytes: budget_bytes / MIB * MIB, limit_bytes, is_strict: false }
}

/// Returns the size of a cache of log data: `bytes_max`, or less if the budget is small.
pub(crate) fn log_cache_bytes(limits: MemoryLimits, bytes_max: u64) -> u64 {
    bytes_max.min(limits.budget_bytes / LOG_CACHE_DIVISOR / MIB * MIB)
}

/// Returns the default of `--watch-bytes-max`. Small nodes get a smaller fraction, because the fixed
/// costs of the process take more of their memory.
pub(super) fn watch_bytes_max(limits: MemoryLimits) -> u64 {
    let bytes =
        if limits.limit_bytes < u64::MAX { limits.limit_bytes } else { limits.budget_bytes };
    let share = (bytes / 8).max(bytes.saturating_sub(1 << 30) / 4);
    (share / MIB).clamp(16, 1 << 20) * MIB
}

/// Returns how many connections a node with a strict limit of `limit_bytes` accepts by default.
pub(super) fn connections_max(limit_bytes: u64) -> usize {
    usize::try_from(limit_bytes / LIMIT_BYTES_PER_CONNECTION).unwrap_or(usize::MAX)
}

/// Returns the default history limits of a node with `memory_bytes` of memory, which is `u64::MAX`
/// if unknown.
///
/// The limits grow with the memory only for etcd clients, which need a long history. Replaced values
/// stay on disk, and may then total `memory_bytes`. Below 1 GiB the history shrinks, because a
/// checkpoint needs the memory for its copy of the index.
pub(super) fn history_limits_for(memory_bytes: u64, serves_etcd: bool) -> HistoryLimits {
    let usual = HistoryLimits { keeps_newest: serves_etcd, ..HistoryLimits::default() };
    let scale_bytes = if serves_etcd && memory_bytes < u64::MAX { memory_bytes } else { 0 };
    let wanted = usual.changes.max(scale_bytes / HISTORY_DIVISOR / CHANGE_BYTES);
    let affordable = memory_bytes.saturating_sub(MEMORY_BYTES_MIN) / (3 * CHANGE_BYTES);
    let changes = wanted.min(affordable.max(CHANGES_MIN));
    HistoryLimits { changes, value_bytes: usual.value_bytes.max(scale_bytes), ..usual }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn budget_is_a_share_of_the_cgroup_or_the_machine() {
        let gib = |machine: Option<u64>, cgroup: Option<u64>| {
            let limits = limits_for(machine.map(|it| it << 30), cgroup.map(|it| it << 30));
            (limits.budget_bytes >> 30, limits.limit_bytes >> 30)
        };
        assert_eq!(gib(Some(16), None), (8, 16));
        assert_eq!(gib(Some(16), Some(4)), (3, 4));
        assert_eq!(gib(Some(16), Some(64)), (8, 16));
        assert_eq!(gib(None, None), (1, u64::MAX >> 30));
    }

    /// Regression: `dev` gave its nodes strict limits, which rejected data that fit in memory.
    #[test]
    fn percentage_scales_the_default_limits_and_is_not_strict() {
        let mib = |limits: MemoryLimits| (limits.budget_bytes >> 20, limits.limit_bytes >> 20);
        assert_eq!(mib(share_of(limits_for(Some(16 << 30), None), 25)), (2_048, 4_096));
        assert_eq!(mib(share_of(limits_for(Some(1 << 30), None), 1)), (256, 256));
        assert_eq!(share_of(limits_for(None, None), 50).limit_bytes, u64::MAX);
        assert!(!parse_memory_limits("33%").unwrap().is_strict);
        for invalid in ["0%", "101%", "-1%", "%", "1.5%", "255MiB"] {
            assert!(parse_memory_limits(invalid).is_err(), "{invalid}");
        }
    }

    /// Regression: a node in a cgroup of 512 MiB was killed during a checkpoint.
    #[test]
    fn small_node_keeps_less_history_and_log_data() {
        let changes = [256 << 20, 512 << 20].map(|bytes| history_limits_for(bytes, true).changes);
        assert_eq!(changes, [100_000, 349_525]);
        let cache = |bytes| log_cache_bytes(MemoryLimits::strict(bytes), 64 << 20) >> 20;
        assert_eq!([384 << 20, 8 << 30].map(cache), [12, 64]);
    }

    #[test]
    fn share_for_watches_grows_with_the_memory() {
        let mib = |limits| watch_bytes_max(limits) >> 20;
        assert_eq!(mib(MemoryLimits::strict(256 << 20)), 32);
        assert_eq!(mib(limits_for(None, None)), 128);
        // Ten million ZooKeeper watches on distinct paths of 55 bytes take 4,187 MiB.
        assert_eq!(mib(limits_for(Some(24 << 30), None)), 5_888);
    }

    #[test]
    fn history_limits_grow_with_memory_only_for_etcd_clients() {
        for (bytes, serves_etcd) in [(1 << 30, true), (u64::MAX, true), (20 << 30, false)] {
            let usual = HistoryLimits { keeps_newest: serves_etcd, ..HistoryLimits::default() };
            assert_eq!(history_limits_for(bytes, serves_etcd), usual);
        }
        // With 20 GiB, the history must hold ten minutes of a Kubernetes cluster with 100,000
        // nodes: 15,300 writes/s and 20 MB/s.
        let limits = history_limits_for(20 << 30, true);
        assert!(limits.changes >= 600 * 15_300 && limits.value_bytes >= 600 * 20_000_000);
    }
}
