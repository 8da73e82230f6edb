//! Derives the memory budget and the default history limits from the system's memory.

use replica::{HistoryLimits, MemoryLimits};

use super::MIB;
use crate::system_memory::{cgroup_memory_limit, machine_memory};

/// The smallest value of `--memory-max`.
pub const MEMORY_BYTES_MIN: u64 = 256 << 20;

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

/// Returns the memory limits of a node without `--memory-max`.
pub fn default_memory_limits() -> MemoryLimits {
    limits_for(machine_memory(), cgroup_memory_limit())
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

/// Returns the most changes that a node with `memory_bytes` of memory retains by default. This
/// limits the history only below 1 GiB, where a checkpoint needs the memory for its copy of the index.
pub(super) fn affordable_changes(memory_bytes: u64) -> u64 {
    (memory_bytes.saturating_sub(MEMORY_BYTES_MIN) / (3 * CHANGE_BYTES)).max(CHANGES_MIN)
}

/// Sizes the history for a node with `memory_bytes` of memory, which is `u64::MAX` if unknown.
/// Replaced values stay on disk, and may total `memory_bytes`, which allows 2 KiB per change.
pub(super) fn history_limits_for(memory_bytes: u64) -> HistoryLimits {
    let least = HistoryLimits::default();
    if memory_bytes == u64::MAX {
        return least;
    }
    let changes = least.changes.max(memory_bytes / HISTORY_DIVISOR / CHANGE_BYTES);
    HistoryLimits { changes, value_bytes: least.value_bytes.max(memory_bytes), ..least }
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

    /// Regression: a node in a cgroup of 512 MiB was killed during a checkpoint.
    #[test]
    fn small_node_keeps_less_history_and_log_data() {
        let changes = [256 << 20, 512 << 20].map(affordable_changes);
        assert_eq!(changes, [100_000, 349_525]);
        assert!(affordable_changes(1 << 30) >= HistoryLimits::default().changes);
        let cache = |bytes| log_cache_bytes(MemoryLimits::strict(bytes), 64 << 20) >> 20;
        assert_eq!([384 << 20, 8 << 30].map(cache), [12, 64]);
    }

    #[test]
    fn history_limits_grow_with_memory_and_have_a_minimum() {
        for memory_bytes in [0, 1 << 30, u64::MAX] {
            assert_eq!(history_limits_for(memory_bytes), HistoryLimits::default());
        }
        // With 20 GiB, the history must hold ten minutes of a Kubernetes cluster with 100,000
        // nodes: 15,300 writes/s and 20 MB/s.
        let limits = history_limits_for(20 << 30);
        assert!(limits.changes >= 600 * 15_300 && limits.value_bytes >= 600 * 20_000_000);
    }
}
