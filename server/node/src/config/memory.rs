//! Finds the memory that this process may use, and derives the default history limits from it.

use std::fs;
use std::path::Path;

use replica::HistoryLimits;

/// The memory of one change in the history, with a key of about 80 bytes.
const CHANGE_BYTES: u64 = 256;
/// By default, the history may use the available memory divided by this number.
const HISTORY_DIVISOR: u64 = 8;

/// Returns the memory limit of this process's cgroup in bytes, or `None` if there is no limit.
pub fn cgroup_memory_limit() -> Option<u64> {
    let cgroups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    limit(&cgroups, Path::new("/sys/fs/cgroup"))
}

/// Returns the history limits that suit the memory of this machine or cgroup.
pub(super) fn history_limits_for_memory() -> HistoryLimits {
    let machine = machine_memory(&fs::read_to_string("/proc/meminfo").unwrap_or_default());
    history_limits_for(machine.into_iter().chain(cgroup_memory_limit()).min().unwrap_or(0))
}

/// Sizes the history for a node with `memory_bytes` of memory. Replaced values stay on disk, and
/// may total `memory_bytes`, which allows 2 KiB per change.
fn history_limits_for(memory_bytes: u64) -> HistoryLimits {
    let least = HistoryLimits::default();
    let changes = least.changes.max(memory_bytes / HISTORY_DIVISOR / CHANGE_BYTES);
    HistoryLimits { changes, value_bytes: least.value_bytes.max(memory_bytes), ..least }
}

/// Extracts the machine's memory in bytes from the text of `/proc/meminfo`.
fn machine_memory(meminfo: &str) -> Option<u64> {
    let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    total.trim().strip_suffix(" kB")?.parse::<u64>().ok()?.checked_mul(1 << 10)
}

/// Returns the lowest memory limit in bytes of this process's cgroup and its ancestors, or `None`
/// if there is no limit. Supports cgroup v1 and v2.
fn limit(cgroups: &str, root: &Path) -> Option<u64> {
    /// A limit of at least this value means no limit, for which cgroup v1 reports a number near
    /// `i64::MAX`.
    const UNLIMITED: u64 = 1 << 62;
    let of_hierarchy = |line: &str| {
        let (controllers, path) = line.split_once(':')?.1.split_once(':')?;
        let (mount, file) = match controllers {
            "" => (root.to_owned(), "memory.max"),
            list if list.split(',').any(|name| name == "memory") => {
                (root.join("memory"), "memory.limit_in_bytes")
            }
            _ => return None,
        };
        let read = |dir: &Path| fs::read_to_string(mount.join(dir).join(file)).ok();
        let texts = Path::new(path.trim_start_matches('/')).ancestors().filter_map(read);
        texts.filter_map(|text| text.trim().parse::<u64>().ok()).min()
    };
    cgroups.lines().filter_map(of_hierarchy).min().filter(|limit| *limit < UNLIMITED)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowest_limit_of_the_cgroup_and_its_ancestors_applies() {
        let root = tempfile::tempdir().unwrap();
        for (file, text) in [
            ("a/memory.max", "1000\n"),
            ("a/b/memory.max", "max\n"),
            ("memory/memory.limit_in_bytes", "9223372036854771712\n"),
            ("memory/c/memory.limit_in_bytes", "2000\n"),
        ] {
            let path = root.path().join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        let cgroups = ["0::/a/b\n", "4:memory:/c\n1:cpu:/a\n0::/\n", "4:memory:/\n", ""];
        let limits = cgroups.map(|cgroups| limit(cgroups, root.path()));
        assert_eq!(limits, [Some(1000), Some(2000), None, None]);
    }

    #[test]
    fn history_limits_grow_with_memory_and_have_a_minimum() {
        assert_eq!(history_limits_for(0), HistoryLimits::default());
        assert_eq!(history_limits_for(1 << 30), HistoryLimits::default());
        // With 20 GiB, the history must hold ten minutes of a Kubernetes cluster with 100,000
        // nodes: 15,300 writes/s and 20 MB/s.
        let memory = machine_memory("MemTotal:       20971520 kB\nMemFree: 1 kB\n").unwrap();
        let limits = history_limits_for(memory);
        assert!(limits.changes >= 600 * 15_300 && limits.value_bytes >= 600 * 20_000_000);
    }
}
