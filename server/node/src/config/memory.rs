//! Derives the memory limits and the default history limits from the system's memory.

use replica::{HistoryLimits, MemoryLimits};
use support::units::parse_bytes;

use super::MIB;
use crate::system_memory::SystemMemory;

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
/// By default, a node accepts one connection for this much of its limit.
const LIMIT_BYTES_PER_CONNECTION: u64 = 128 << 10;

/// The operator's memory settings, from which a running node derives its limits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct MemorySettings {
    pub(super) max: Option<MemoryMax>,
    pub(super) cache_bytes_max: Option<usize>,
    pub(super) client_bytes_max: Option<u64>,
    pub(super) watch_bytes_max: Option<u64>,
}

/// The value of `--memory-max`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MemoryMax {
    Bytes(u64),
    /// A percentage of the default limit and budget.
    Percent(u64),
}

impl MemorySettings {
    /// Returns the limits on `system`. No setting raises the limit above that of the system.
    ///
    /// The default budget is at most half of the machine, which other processes share.
    pub fn limits(&self, system: &SystemMemory) -> MemoryLimits {
        let SystemMemory { machine_bytes, cgroup_bytes, .. } = *system;
        let lowest = |machine: Option<u64>| machine.into_iter().chain(cgroup_bytes).min();
        let limit = lowest(machine_bytes).unwrap_or(u64::MAX);
        let budget = lowest(machine_bytes.map(|bytes| bytes / 2));
        let budget = budget.unwrap_or(FALLBACK_BUDGET_BYTES) / MIB * MIB;
        let [limit, budget] = match self.max {
            None => [limit, budget],
            Some(MemoryMax::Bytes(bytes)) => [bytes.min(limit); 2],
            Some(MemoryMax::Percent(percent)) => [limit, budget].map(|it| share_of(it, percent)),
        };
        // An explicit cache size overrides the default budget, but not the limit.
        let has_large_cache = self.cache_bytes_max.is_some_and(|bytes| bytes as u64 > budget);
        let default = MemoryLimits::new(if limit < u64::MAX { limit } else { budget });
        MemoryLimits {
            limit_bytes: limit,
            budget_bytes: if has_large_cache { limit } else { budget },
            request_bytes_max: self.client_bytes_max.unwrap_or(default.request_bytes_max),
            watch_bytes_max: self.watch_bytes_max.unwrap_or(default.watch_bytes_max),
        }
    }

    /// Returns the size that `--memory-max` names, unless it is absent or a percentage.
    pub fn bytes_max(&self) -> Option<u64> {
        let Some(MemoryMax::Bytes(bytes)) = self.max else { return None };
        Some(bytes)
    }
}

/// Parses `--memory-max`.
pub(super) fn parse_memory_max(text: &str) -> Result<MemoryMax, String> {
    let max = if let Some(percent) = text.strip_suffix('%') {
        percent.parse().ok().filter(|percent| (1..=100).contains(percent)).map(MemoryMax::Percent)
    } else {
        let bytes = parse_bytes(text)
            .map_err(|it| format!("{it}; or a whole percentage from 1% to 100%"))?;
        (bytes >= MEMORY_BYTES_MIN).then_some(MemoryMax::Bytes(bytes))
    };
    max.ok_or_else(|| "a size of at least 256MiB, or a whole percentage from 1% to 100%".to_owned())
}

/// Scales a limit. An unknown limit stays unknown.
fn share_of(bytes: u64, percent: u64) -> u64 {
    match bytes {
        u64::MAX => bytes,
        bytes => (bytes / MIB * percent / 100 * MIB).max(bytes.min(MEMORY_BYTES_MIN)),
    }
}

/// Returns the size of a cache of log data: `bytes_max`, or less if the budget is small.
pub(crate) fn log_cache_bytes(limits: MemoryLimits, bytes_max: u64) -> u64 {
    bytes_max.min(limits.budget_bytes / LOG_CACHE_DIVISOR / MIB * MIB)
}

/// Returns how many connections a node with a limit of `limit_bytes` accepts by default.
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

    /// Returns the limits with the flag `max`, and with these MiB in the machine and the cgroup.
    fn limits(max: Option<&str>, machine: Option<u64>, cgroup: Option<u64>) -> MemoryLimits {
        let max = max.map(|text| parse_memory_max(text).unwrap());
        let [machine_bytes, cgroup_bytes] = [machine, cgroup].map(|mib| mib.map(|mib| mib * MIB));
        let system = SystemMemory { machine_bytes, cgroup_bytes, spare_bytes: 0 };
        MemorySettings { max, ..MemorySettings::default() }.limits(&system)
    }

    fn mib(limits: MemoryLimits) -> (u64, u64) {
        (limits.budget_bytes / MIB, limits.limit_bytes / MIB)
    }

    #[test]
    fn limit_is_the_lowest_of_the_flag_the_cgroup_and_the_machine() {
        assert_eq!(mib(limits(None, Some(16_000), None)), (8_000, 16_000));
        assert_eq!(mib(limits(None, Some(16_000), Some(4_000))), (4_000, 4_000));
        assert_eq!(mib(limits(None, Some(16_000), Some(64_000))), (8_000, 16_000));
        assert_eq!(mib(limits(None, None, None)), (1_024, u64::MAX / MIB));
        assert_eq!(mib(limits(Some("1GiB"), Some(16_000), Some(4_000))), (1_024, 1_024));
        assert_eq!(mib(limits(Some("1GiB"), Some(16_000), Some(512))), (512, 512));
    }

    /// Regression: in a cgroup of 256 MiB, requests could use 512 MiB.
    #[test]
    fn pool_for_requests_is_the_same_for_a_cgroup_and_for_the_flag() {
        let both = [limits(None, Some(16_000), Some(256)), limits(Some("256MiB"), None, None)];
        assert_eq!(both.map(|limits| limits.request_bytes_max / MIB), [64, 64]);
    }

    #[test]
    fn percentage_scales_the_default_limits() {
        assert_eq!(mib(limits(Some("25%"), Some(16_000), None)), (2_000, 4_000));
        assert_eq!(mib(limits(Some("1%"), Some(1_024), None)), (256, 256));
        assert_eq!(limits(Some("50%"), None, None).limit_bytes, u64::MAX);
        for invalid in ["0%", "101%", "-1%", "%", "1.5%", "255MiB"] {
            assert!(parse_memory_max(invalid).is_err(), "{invalid}");
        }
    }

    /// Regression: a node in a cgroup of 512 MiB was killed during a checkpoint.
    #[test]
    fn small_node_keeps_less_history_and_log_data() {
        let changes = [256 << 20, 512 << 20].map(|bytes| history_limits_for(bytes, true).changes);
        assert_eq!(changes, [100_000, 349_525]);
        let cache = |bytes| log_cache_bytes(MemoryLimits::new(bytes), 64 << 20) >> 20;
        assert_eq!([384 << 20, 8 << 30].map(cache), [12, 64]);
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
